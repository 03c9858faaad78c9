//! Everything that the handbook needs without a simulated run. `storm handbook` also measures.
#![expect(clippy::disallowed_macros, reason = "a command uses the terminal")]

use anyhow::{Result, bail};
use handbook::files::{self, DIR};
use std::path::Path;
use std::process::ExitCode;

const USAGE: &str = "\
usage, in the root of the repository:
  cargo run -p handbook                    update the pages after a change to a scenario
  cargo run -p handbook -- --check         list the stale files; exit code 1 if there are any
  cargo run -p handbook -- --publish DIR   copy `docs` to a new directory, and add the evidence";

fn main() -> ExitCode {
    match run() {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::from(2)
        }
    }
}

/// Returns false if a file is stale.
fn run() -> Result<bool> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let dir = Path::new(DIR);
    if !dir.is_dir() {
        bail!("{USAGE}");
    }

    let scenarios = scenarios::with_handbook_page();
    match args[..] {
        [] => {
            let changed = files::update(dir, &files::load(dir, &scenarios)?)?;
            println!("{changed} files in {DIR} have changed");
        }
        ["--check"] => {
            let check = files::check(dir, &scenarios)?;
            println!("{check}");
            return Ok(check.problems.is_empty());
        }
        ["--publish", out] => files::publish(Path::new("docs"), Path::new(out), &scenarios)?,
        _ => bail!("{USAGE}"),
    }
    Ok(true)
}
