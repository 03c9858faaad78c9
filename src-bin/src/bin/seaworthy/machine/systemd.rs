//! Runs the nodes of a machine with the units of the package, and their files in `/etc/seaworthy`.
//! Without the package, it installs these units and the program.

use access::TokenRole;
use cli::Error;
use machine::{Record, file_error, write};
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;

const MANAGER_UNIT: &str = include_str!("../../../../systemd/seaworthy-manager.service");
const WORKER_UNIT: &str = include_str!("../../../../systemd/seaworthy-worker.service");
const USERS: &str = include_str!("../../../../systemd/seaworthy.sysusers");
/// The paths of the package, so that its installation replaces these files.
const PROGRAM: &str = "/usr/bin/seaworthy";
const UNITS: &str = "/usr/lib/systemd/system";
const USERS_FILE: &str = "/usr/lib/sysusers.d/seaworthy.conf";
/// Makes `systemctl stop` end the tasks, too.
const STOP_TASKS: &str = "/run/systemd/system/seaworthy-worker.service.d/leave.conf";
const SETTINGS: &str = "/etc/seaworthy";

/// Checks that units can be installed, before anything is changed.
pub(super) fn check() -> Result<(), Error> {
    if !Path::new("/run/systemd/system").exists() {
        let hint = "omit --systemd to run in the foreground";
        return Err(Error::usage("systemd is not running on this machine", hint));
    }
    if !rustix::process::geteuid().is_root() {
        return Err(Error::usage(
            "--systemd needs root",
            "run the command with sudo",
        ));
    }
    Ok(())
}

pub(super) fn start(role: TokenRole, record: &Record) -> Result<(), Error> {
    install_program()?;
    let (text, is_changed) = match role {
        TokenRole::Manager => (MANAGER_UNIT, configure_manager(record)?),
        TokenRole::Worker => (WORKER_UNIT, configure_worker(record)?),
    };
    let unit = format!("seaworthy-{role}.service");
    install(&Path::new(UNITS).join(&unit), text)?;
    fs::remove_file(STOP_TASKS).ok(); // Only a machine that has left has it.
    run("systemctl", &["daemon-reload"])?;
    run("systemctl", &["enable", &unit])?;
    // A node of an interrupted attempt has an old token.
    let restarts = is_changed || record.has_moved || !record.is_complete;
    run(
        "systemctl",
        &[if restarts { "restart" } else { "start" }, &unit],
    )
}

/// Does not wait, because the caller may be a part of the unit.
pub(super) fn restart(role: TokenRole) -> Result<(), Error> {
    let unit = format!("seaworthy-{role}.service");
    run("systemctl", &["restart", "--no-block", &unit])
}

/// The units outlive a lost data directory, and fill the new one with files of no cluster, or of an
/// empty one. Units that were set up by hand, and a worker that has joined, are left alone.
pub(super) fn clear_leftovers(dir: &Path, now_ms: u64) -> Result<(), Error> {
    let flags = fs::read_to_string(Path::new(SETTINGS).join("worker.env")).unwrap_or_default();
    let is_generated = flags.contains(&format!("'--token-file={}/worker-token'", dir.display()));
    if !is_generated
        || dir
            .join("worker")
            .join(identity::credentials_file::NAME)
            .exists()
    {
        return Ok(());
    }
    for role in [TokenRole::Worker, TokenRole::Manager] {
        let unit = format!("seaworthy-{role}.service");
        if Path::new(UNITS).join(&unit).exists() {
            run("systemctl", &["disable", "--now", &unit])?;
        }
        let path = dir.join(role.to_string());
        if fs::read_dir(&path).is_ok_and(|mut entries| entries.next().is_some()) {
            let aside = dir.join(format!("{role}.before-{now_ms}"));
            fs::rename(&path, aside).map_err(|error| file_error(&path, error))?;
        }
    }
    Ok(())
}

pub(super) fn stop(role: TokenRole) -> Result<(), Error> {
    let unit = format!("seaworthy-{role}.service");
    if !Path::new(UNITS).join(&unit).exists() {
        return Ok(());
    }
    if role == TokenRole::Worker {
        install(Path::new(STOP_TASKS), "[Service]\nKillSignal=SIGQUIT\n")?;
        run("systemctl", &["daemon-reload"])?;
    }
    run("systemctl", &["disable", "--now", &unit])
}

fn install_program() -> Result<(), Error> {
    let program = Path::new(PROGRAM);
    if program.exists() {
        return Ok(());
    }
    let copy = program.with_added_extension("new");
    fs::copy("/proc/self/exe", &copy).map_err(|error| file_error(&copy, error))?;
    set_mode(&copy, 0o755)?;
    fs::rename(&copy, program).map_err(|error| file_error(program, error))
}

/// Moves the configuration to where the unit reads it. Returns whether that has changed it.
fn configure_manager(record: &Record) -> Result<bool, Error> {
    install(Path::new(USERS_FILE), USERS)?;
    run("systemd-sysusers", &["seaworthy.conf"])?;
    // The manager has its own user. systemd gives it the data directory.
    set_mode(&record.dir, 0o755)?;
    let token = record.token_file(TokenRole::Manager);
    if token.exists() {
        run("chown", &["seaworthy", &token.to_string_lossy()])?;
    }
    let own = record.manager_config()?;
    if own.is_symlink() {
        return Ok(false);
    }
    let text = fs::read_to_string(&own).map_err(|error| file_error(&own, error))?;
    replace_settings(&own, "node.toml", &text).map(|()| true)
}

/// Returns whether the flags have changed. An operator's edits stay, unless there are new flags.
fn configure_worker(record: &Record) -> Result<bool, Error> {
    let own = record.dir.join("worker.env");
    if own.exists() && !record.has_new_flags {
        return Ok(false);
    }
    // The unit sets the data directory.
    let text = environment(&record.worker_arguments()[1..]);
    replace_settings(&own, "worker.env", &text).map(|()| true)
}

/// systemd removes quotes twice: when it reads the file, and when it splits the variable.
fn environment(flags: &[String]) -> String {
    let quoted = |text: &str, quote: char| {
        let text = text
            .replace('\\', "\\\\")
            .replace(quote, &format!("\\{quote}"));
        format!("{quote}{text}{quote}")
    };
    let words = Vec::from_iter(flags.iter().map(|flag| quoted(flag, '\'')));
    format!("WORKER_FLAGS={}\n", quoted(&words.join(" "), '"'))
}

/// Writes a file of [`SETTINGS`], and keeps the previous one. `link` then leads to it, which also
/// marks this step as done.
fn replace_settings(link: &Path, name: &str, text: &str) -> Result<(), Error> {
    let path = Path::new(SETTINGS).join(name);
    if path.exists() {
        let kept = fs::rename(&path, path.with_added_extension("previous"));
        kept.map_err(|error| file_error(&path, error))?;
    }
    install(&path, text)?;
    set_mode(Path::new(SETTINGS), 0o755)?;
    fs::remove_file(link).ok(); // If it stays, the next call fails.
    symlink(&path, link).map_err(|error| file_error(link, error))
}

/// Writes a file that everybody may read, unless it exists.
fn install(path: &Path, text: &str) -> Result<(), Error> {
    if path.exists() {
        return Ok(());
    }
    write(path, text)?;
    set_mode(path, 0o644)
}

fn set_mode(path: &Path, mode: u32) -> Result<(), Error> {
    fs::set_permissions(path, Permissions::from_mode(mode)).map_err(|error| file_error(path, error))
}

fn run(program: &str, args: &[&str]) -> Result<(), Error> {
    let reason = match Command::new(program).args(args).output() {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Err(error) => error.to_string(),
    };
    let message = format!("`{program} {}` has failed: {reason}", args.join(" "));
    Err(Error::local(
        message,
        "fix the cause, then rerun the command to resume",
    ))
}
