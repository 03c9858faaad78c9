//! Init (process 1) for a worker that is the first process of a container.
//!
//! A process whose parent has ended becomes a child of process 1, and remains a zombie until
//! process 1 waits for it. Health checks and the watchdogs of tasks often leave such orphans. The
//! worker itself cannot wait for all processes, because it would take exit codes away from the code
//! that needs them. So process 1 runs this program again as its child, forwards signals, and reaps
//! zombies.
#![expect(
    clippy::disallowed_methods,
    reason = "process 1 deals with the operating system's processes"
)]

use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait};
use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;
use tokio::signal::unix::{SignalKind, signal};

/// Exit code of a process that was killed by a signal, minus the number of the signal, as in
/// shells.
const SIGNAL_EXIT_BASE: i32 = 128;

/// Runs this program as a child and returns its exit code.
pub(crate) async fn run(args: &[String]) -> io::Result<u8> {
    let mut ended = signal(SignalKind::child())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut quit = signal(SignalKind::quit())?;
    let mut command = Command::new(std::env::current_exe()?);
    command.args(args.iter().skip(1));
    // In its own process group: a terminal sends ^C to the whole foreground group, and the child
    // would receive it twice.
    let child = Pid::from_child(&command.process_group(0).spawn()?);
    loop {
        if let Some(code) = reap(child) {
            return Ok(code);
        }
        let received = tokio::select! {
            biased; // A child that has ended needs no signal.
            _ = ended.recv() => continue,
            _ = terminate.recv() => Signal::TERM,
            _ = interrupt.recv() => Signal::INT,
            _ = quit.recv() => Signal::QUIT,
        };
        kill_process(child, received).ok(); // It may have just ended; the next loop reaps it.
    }
}

/// Reaps all ended processes. Returns the exit code of `child` if it is one of them.
fn reap(child: Pid) -> Option<u8> {
    while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
        if pid == child {
            let signalled = || SIGNAL_EXIT_BASE + status.terminating_signal().unwrap_or_default();
            let code = status.exit_status().unwrap_or_else(signalled);
            return Some(u8::try_from(code).unwrap_or(u8::MAX));
        }
    }
    None
}
