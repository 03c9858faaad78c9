//! What the commands that create a cluster need of the operating system.

use crate::os;
use access::AuthMode;
use backup::fetched::FetchedBackup;
use base::config::Config;
use cli::backups::restore::{failed, recovered, recovery_options, report, restored};
use cli::cluster::args::Recover;
use cli::{CommandOutput, Error, Exit, Output};
use operator::backups::total_loss::{KnownStack, Restored};
use rt::{Env, real};
use rustix::fs::Mode;
use rustix::process::umask;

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

/// The first step of `init --from-backup`.
pub(crate) async fn restore_for_init(
    config: &Config,
    backup: &FetchedBackup,
) -> Result<Restored, Error> {
    let env = os::env("restore")?;

    // The worker and its tasks would inherit a mask that stayed.
    let usual_mask = umask(Mode::RWXG | Mode::RWXO);
    // An old worker that returns is adopted, learns of its removal, and stops its tasks.
    let made = restore::from_backup_with_former(&env, config, backup, true).await;
    umask(usual_mask);

    let made = made.map_err(failed)?;
    let created = &made.created;
    if created.auth == AuthMode::Off {
        return Err(Error::usage(
            "the cluster of this backup had no authentication, which `init` needs",
            "move the data directory away, and use `seaworthy backup restore`",
        ));
    }

    let fleet = &made.former.fleet;
    let stacks = fleet.stacks.iter().map(|(name, stack)| {
        let known = KnownStack {
            id: stack.id,
            release: stack.current,
            newest_release: stack.newest().map(|info| info.number),
            release_fingerprint: fleet.release_fingerprint(name),
            is_stopped: fleet.is_stack_stopped(name),
            is_restoring: fleet.is_restoring(name),
            is_partly_restored: fleet.has_mixture(name),
            is_copy: fleet.is_copy(name),
        };
        (name.clone(), known)
    });
    let now_ms = env.clock.wall_ms();
    Ok(Restored {
        backup: backup.manifest.object_name(),
        lost_cluster: created.from.cluster,
        new_cluster: created.cluster,
        former_clusters: made.former.backup.former.iter().copied().collect(),
        index: created.from.index,
        ignores_later_points: false,
        stacks: stacks.collect(),
        schedule: made.former.backup_status.schedule.clone(),
        report: report(backup, created, &made.partitions, &made.replayed, now_ms),
    })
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
