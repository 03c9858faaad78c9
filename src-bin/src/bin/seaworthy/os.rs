//! What several commands need of the operating system, with errors as commands report them.

use cli::Error;
use rt::{Env, real};
use std::io::{self, Write};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// The production environment, for a node or a command of this name.
pub(crate) fn env(name: &str) -> Result<Env, Error> {
    real::env(name).map_err(|error| Error::local(error.to_string(), ""))
}

/// Writes to standard output.
pub(crate) fn print(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())?;
    out.flush()
}

/// Catches a signal from now on.
pub(crate) fn catch(kind: SignalKind) -> Result<Signal, Error> {
    signal(kind).map_err(|error| Error::local(format!("cannot listen for signals: {error}"), ""))
}

/// TERM and INT, which stop a node.
pub(crate) struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    pub(crate) fn new() -> Result<Self, Error> {
        Ok(StopSignals {
            terminate: catch(SignalKind::terminate())?,
            interrupt: catch(SignalKind::interrupt())?,
        })
    }

    /// Waits for the next one, and returns its name.
    pub(crate) async fn next(&mut self) -> &'static str {
        tokio::select! {
            biased; // Both have the same effect.
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }
}
