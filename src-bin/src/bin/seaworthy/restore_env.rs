//! What the commands that create a cluster need of the operating system.

use cli::Error;
use cli::args::Output;
use cli::backups::restore::Printer;
use rt::{Env, real};
use serde_json::Value;
use std::io::{self, Write};

/// The environment of a command that creates a cluster. Other users cannot read its files.
pub(crate) fn env() -> Result<Env, Error> {
    real::make_files_private();
    real::env("restore").map_err(|error| Error::local(error.to_string(), ""))
}

/// Standard output, in this format.
#[derive(Clone, Copy)]
pub(crate) struct Stdout(pub(crate) Output);

impl Printer for Stdout {
    fn print(self, json: &Value, text: &str) -> io::Result<()> {
        let mut out = io::stdout().lock();
        match self.0 {
            Output::Json => writeln!(out, "{json:#}")?,
            Output::Table => out.write_all(text.as_bytes())?,
        }
        out.flush()
    }
}
