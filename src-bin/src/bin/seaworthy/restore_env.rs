//! What the commands that create a cluster need of the operating system.

use crate::os;
use backup::fetched::FetchedBackup;
use base::config::Config;
use cli::backups::restore::{failed, recovered, recovery_options, restored};
use cli::cluster::args::Recover;
use cli::{CommandOutput, Error, Exit, Output};
use rt::{Env, real};

/// The environment of a command that creates a cluster. Other users cannot read its files.
pub(crate) fn env() -> Result<Env, Error> {
    real::make_files_private();
    os::env("restore")
}

/// `backup restore`.
pub(crate) async fn restore(
    config: &Config,
    backup: &FetchedBackup,
    adopts_workers: bool,
) -> Result<CommandOutput, Error> {
    let env = env()?;
    let made = restore::from_backup(&env, config, backup, adopts_workers).await;
    Ok(restored(
        config,
        backup,
        made.map_err(failed)?,
        env.clock.wall_ms(),
    ))
}

/// `cluster recover`.
pub(crate) async fn recover(config: &Config, flags: &Recover) -> Result<CommandOutput, Error> {
    let made = restore::from_directories(&env()?, config, recovery_options(flags)).await;
    Ok(recovered(config, flags, made.map_err(failed)?))
}

/// Prints a result, and returns its exit code. A closed output is not a failure.
pub(crate) fn print(output: Output, answer: &CommandOutput) -> Result<Exit, Error> {
    let printed = match output {
        Output::Json => os::print(&format!("{:#}\n", answer.json)),
        Output::Table => os::print(&answer.text),
    };
    printed
        .map(|()| answer.exit)
        .map_err(|_| Error::OutputClosed)
}
