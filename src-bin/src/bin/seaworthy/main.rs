//! The program `seaworthy`: async runtime, operating system, signals and logs around the command
//! line in `cli`.
//!
//! Reading order: this file; [`node`], the commands that need Linux; [`server`], a manager;
//! [`worker`]; [`init`], process 1 of a container; [`dev`] with [`dev_workers`], a development
//! cluster; [`start`], the start of a node; [`restore_env`] and [`drill`], restored clusters;
//! [`site_drill`] and [`drill_copy`]; [`restart`]; [`witness`]; [`os`]; [`logs`]; [`profiles`];
//! [`wal`]; [`shim`]; [`terminal`]; [`machine`], the commands `init` and `join`; [`data_mount`];
//! [`volumes`], the processes of replicated volumes; [`allocator`]; [`archiver`];
//! [`helper`] and [`copy`], for `cp` and `port-forward`.
//!
//! Every command that a scenario can run is in the crate `cli`.
#![expect(
    clippy::disallowed_methods,
    reason = "only the program uses the operating system directly: runtime, files, environment"
)]

mod archiver;
mod builder;
mod copy;
mod terminal;

// The node. The macOS build is only a client.
#[cfg(target_os = "linux")]
mod allocator;
#[cfg(target_os = "linux")]
mod crashes;
#[cfg(target_os = "linux")]
mod data_mount;
#[cfg(target_os = "linux")]
mod dev;
#[cfg(target_os = "linux")]
mod dev_workers;
#[cfg(target_os = "linux")]
mod drill;
#[cfg(target_os = "linux")]
mod drill_copy;
#[cfg(target_os = "linux")]
mod helper;
#[cfg(target_os = "linux")]
mod init;
#[cfg(target_os = "linux")]
mod logs;
#[cfg(target_os = "linux")]
mod machine;
#[cfg(target_os = "linux")]
mod node;
#[cfg(target_os = "linux")]
mod os;
#[cfg(all(target_os = "linux", feature = "profiling"))]
mod profiles;
#[cfg(target_os = "linux")]
mod restart;
#[cfg(target_os = "linux")]
mod restore_env;
#[cfg(target_os = "linux")]
mod server;
#[cfg(target_os = "linux")]
mod shim;
#[cfg(target_os = "linux")]
mod site_drill;
#[cfg(target_os = "linux")]
mod start;
#[cfg(target_os = "linux")]
mod volume_image;
#[cfg(target_os = "linux")]
mod volumes;
#[cfg(target_os = "linux")]
mod wal;
#[cfg(target_os = "linux")]
mod webhooks;
#[cfg(target_os = "linux")]
mod witness;
#[cfg(target_os = "linux")]
mod worker;

use cli::Context;
use cli::context::Entry;
#[cfg(target_os = "linux")]
use node::host;
use object_storage::Access;
use rt::{TaskGroup, real};
use std::collections::BTreeMap;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{SignalKind, signal};

/// Longest time for removing temporary files after a command.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);

fn main() -> ExitCode {
    abort_on_panic();
    let args: Vec<String> = std::env::args().collect();
    match run(args) {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            print_error(&format!("error: {error}\n"));
            ExitCode::FAILURE
        }
    }
}

/// Opens a storage of backups.
fn open_storage(
    location: &str,
    variables: &BTreeMap<String, String>,
    writes: bool,
) -> Result<rt::storage::Storage, String> {
    let access = if writes { Access::Write } else { Access::Read };
    object_storage::open(location, variables, access)
}

/// A panic ends the process in every build, because a node must not continue without one of its
/// tasks.
fn abort_on_panic() {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        usual(panic);
        std::process::abort();
    }));
}

fn run(args: Vec<String>) -> io::Result<u8> {
    #[cfg(target_os = "linux")]
    if let Some(code) = node::run_without_cli(&args)? {
        return Ok(code);
    }
    let runtime = runtime(&args)?;
    let world = Context::new(
        real::env("cli")?,
        TaskGroup::default(),
        Box::new(io::stdout()),
        Box::new(io::stderr()),
    )
    .variables(variables())
    .input(Box::new(io::stdin()))
    .reader(Box::new(read))
    .with_discovery()
    .inspector(inspect)
    .with_terminal(terminal::raw)
    .printing_to_terminal(io::IsTerminal::is_terminal(&io::stdout()))
    .with_registries(Some(registry::images(None).map_err(io::Error::other)?))
    .with_archiver(archiver::stream)
    .with_copier(copy::LOCAL)
    .with_interrupts(|| Box::pin(catch_stop()))
    .with_builder(builder::export)
    .with_storage(Box::new(open_storage))
    .with_host(Box::new(|command| Box::pin(host(command))));
    let is_site_drill = has_command(&args, &["site"]) && args.iter().any(|word| word == "drill");
    let has_private_copies = has_command(&args, &["backup"]) || is_site_drill;
    let code = runtime.block_on(async {
        if !has_private_copies {
            return Ok(cli::run(args, &world).await);
        }
        // Before the command runs: its first step may already create files.
        let interrupted = catch_interrupt()?;
        tokio::select! {
            biased; // A command that has ended was not interrupted.
            code = cli::run(args, &world) => Ok(code),
            code = interrupted => Ok(code),
        }
    });
    // Remaining tasks belong to the command that has ended.
    if has_private_copies {
        // They remove its files.
        runtime.shutdown_timeout(CLEANUP_TIMEOUT);
    } else {
        runtime.shutdown_background();
    }
    code
}

/// Catches INT, TERM, HUP and QUIT from now on. The future returns the exit code, as shells define
/// it. A command that is dropped then removes its temporary files, such as a copy of all keys.
fn catch_interrupt() -> io::Result<impl Future<Output = u8>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let hangup = catch_unless_ignored(SignalKind::hangup())?;
    let quit = catch_unless_ignored(SignalKind::quit())?;
    Ok(async move {
        tokio::select! {
            biased; // Any order: the command ends.
            _ = terminate.recv() => 128 + 15,
            _ = interrupt.recv() => 128 + 2,
            () = hangup => 128 + 1,
            () = quit => 128 + 3,
        }
    })
}

/// Catches INT and TERM from now on. HUP still ends this process, and leaves the cluster alone.
fn catch_stop() -> impl Future<Output = ()> {
    let signals = [SignalKind::interrupt(), SignalKind::terminate()].map(signal);
    async move {
        let [Ok(mut interrupt), Ok(mut terminate)] = signals else {
            return std::future::pending().await;
        };
        tokio::select! {
            biased; // Both have the same effect.
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    }
}

/// The future ends with the signal. One that is ignored, as HUP is by `nohup`, stays ignored.
fn catch_unless_ignored(kind: SignalKind) -> io::Result<impl Future<Output = ()>> {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok());
    let is_ignored = mask.is_none_or(|mask| mask & (1 << (kind.as_raw_value() - 1)) != 0);
    let caught = (!is_ignored).then(|| signal(kind)).transpose()?;
    Ok(async move {
        match caught {
            Some(mut caught) => _ = caught.recv().await,
            None => std::future::pending().await,
        }
    })
}

/// Up to this number of cores, one thread serves all connections of a node. The I/O threads of the
/// storage already keep these cores busy, and more threads would only pass work to each other
/// (docs/reference/performance.md).
const SINGLE_THREAD_CORES_MAX: usize = 2;

/// Nodes use all cores. Other commands use one thread, to leave the cores to a node on the same
/// machine.
fn runtime(args: &[String]) -> io::Result<Runtime> {
    let runs_nodes = has_command(args, &["server", "worker", "dev", "run-proxy"]);
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let mut builder = if runs_nodes && cores > SINGLE_THREAD_CORES_MAX {
        Builder::new_multi_thread()
    } else if has_command(args, &["server"]) {
        // With the other scheduler, each answer of consensus would take a system call.
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(1);
        builder
    } else {
        Builder::new_current_thread()
    };
    builder.enable_all().build()
}

/// Whether the command in `args` (the program's name first) is one of `commands`.
fn has_command(args: &[String], commands: &[&str]) -> bool {
    let mut words = args.iter().skip(1);
    while let Some(word) = words.next() {
        if !word.starts_with("--") {
            return commands.contains(&word.as_str());
        }
        // Every global option has a value.
        if !word.contains('=') {
            words.next();
        }
    }
    false
}

fn variables() -> BTreeMap<String, String> {
    std::env::vars_os().filter_map(text).collect()
}

/// A variable in UTF-8. Ours always are.
fn text((name, value): (std::ffi::OsString, std::ffi::OsString)) -> Option<(String, String)> {
    Some((name.into_string().ok()?, value.into_string().ok()?))
}

fn read(name: &str) -> io::Result<Vec<u8>> {
    if name != "-" {
        return std::fs::read(name);
    }
    let mut bytes = Vec::new();
    io::stdin().read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn inspect(path: &str) -> io::Result<Entry> {
    let found = std::fs::symlink_metadata(path)?;
    let access = cli::context::Access {
        mode: found.mode() & 0o777,
        uid: found.uid(),
        gid: found.gid(),
    };
    if found.is_file() {
        return Ok(Entry::File {
            bytes: found.len(),
            access,
        });
    }
    if !found.is_dir() {
        return Ok(Entry::Special);
    }
    let entries =
        std::fs::read_dir(path)?.map(|entry| Ok(entry?.file_name().display().to_string()));
    Ok(Entry::Dir {
        path: std::fs::canonicalize(path)?.display().to_string(),
        entries: entries.collect::<io::Result<_>>()?,
        access,
    })
}

#[cfg(not(target_os = "linux"))]
async fn host(command: cli::HostCommand) -> Result<cli::Exit, cli::Error> {
    match command {
        cli::HostCommand::SavePrivate { path, text } => save_private(&path, &text.0),
        cli::HostCommand::Write { dir, files } => write(&dir, &files),
        _ => Err(cli::daemons::platform::linux_required()),
    }
}

fn save_private(path: &str, text: &str) -> Result<cli::Exit, cli::Error> {
    let saved = base::files::save_private(Path::new(path), text);
    let failed = |error| cli::Error::local(format!("cannot write {path}: {error}"), "");
    saved.map(|()| cli::Exit::Ok).map_err(failed)
}

/// Writes files to a directory, and creates it if necessary.
fn write(dir: &str, files: &[(String, Vec<u8>)]) -> Result<cli::Exit, cli::Error> {
    let failed = |path: &Path, error: std::io::Error| {
        let message = format!("cannot write {}: {error}", path.display());
        cli::Error::local(message, "use a directory that you can write to")
    };
    let dir = Path::new(dir);
    std::fs::create_dir_all(dir).map_err(|error| failed(dir, error))?;
    for (name, content) in files {
        let file = dir.join(name);
        std::fs::write(&file, content).map_err(|error| failed(&file, error))?;
    }
    Ok(cli::Exit::Ok)
}

/// Writes to standard error. Errors are ignored: there is no other place to report them.
fn print_error(text: &str) {
    drop(io::Write::write_all(&mut io::stderr(), text.as_bytes()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_command_itself_starts_a_node() {
        let starts_worker = |line: &str| {
            let args: Vec<String> = line.split(' ').map(str::to_owned).collect();
            has_command(&args, &["worker", "dev"])
        };
        assert!(starts_worker("seaworthy worker start --name w1"));
        assert!(starts_worker("seaworthy --output json --timeout=5s dev"));
        assert!(!starts_worker("seaworthy kv put worker dev"));
        assert!(!starts_worker("seaworthy --output worker kv get a"));
        assert!(!starts_worker("seaworthy"));
    }
}
