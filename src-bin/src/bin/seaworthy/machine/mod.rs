//! The operating system for `init` and `join`, whose steps are in the crate `machine`. [`network`]
//! finds this machine's address; [`processes`] and [`systemd`] are the two ways to run its nodes.

mod network;
mod prerequisites;
pub(crate) mod processes;
mod systemd;

use crate::os::{self, StopSignals};
use access::TokenRole;
use backup::fetched::FetchedBackup;
use cli::access::contexts;
use cli::backups::total_loss::Source;
use cli::daemons::machine::{Join, Leave, Machine};
use cli::daemons::worker::WorkerOptions;
use cli::{Context, Error, Exit, HostCommand};
use identity::token::Invitation;
use machine::{Agent, Host, Interface, Record, Setup, file_error};
use operator::backups::total_loss::Restored;
use processes::Processes;
use rt::net::BoxFuture;
use rt::{Env, TaskGroup};
use rustix::fs::{FlockOperation, Mode, OFlags, flock, open};
use rustix::process::Signal;
use std::fs;
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use tokio::signal::unix::SignalKind;

/// The command that starts a machine.
#[derive(Clone, Copy)]
pub(crate) enum Start<'a> {
    Init,
    FromBackup(&'a Source),
    Join(&'a Join),
}

pub(crate) async fn run(options: &Machine, start: Start<'_>) -> Result<Exit, Error> {
    let invitation = match start {
        Start::Join(join) => join.invitation.as_deref(),
        Start::Init | Start::FromBackup(_) => None,
    };
    let invitation = invitation.map(read_invitation).transpose()?;
    let (mut stop, mut quit) = (StopSignals::new()?, os::catch(SignalKind::quit())?);
    let mut host = LocalHost::new(&options.log)?;
    host.invitation = invitation;
    let (ended, worker_signal) = tokio::select! {
        biased; // A requested stop is a clean one, even if something fails now.
        _ = stop.next() => (Ok(Exit::Ok), Signal::TERM),
        _ = quit.recv() => (Ok(Exit::Ok), Signal::QUIT),
        ended = host.run(options, start) => (ended, Signal::TERM),
    };
    tokio::select! {
        biased; // After a second signal, the nodes end with this process.
        () = host.processes.stop(worker_signal) => {}
        _ = stop.next() => {}
    }
    ended
}

pub(crate) async fn leave(options: &Leave) -> Result<Exit, Error> {
    let mut host = LocalHost::new("")?;
    host.agent(&options.data_dir)
        .leave(&mut host, options)
        .await?;
    Ok(Exit::Ok)
}

/// Starts the agent if `worker_dir` belongs to a machine under systemd. There it runs in the
/// worker's process, which every machine has, and on its own thread, because `systemctl` blocks.
pub(crate) fn start_agent(worker_dir: &Path) -> Result<(), Error> {
    let Some(record) = record_of_unit(worker_dir) else {
        return Ok(());
    };
    let failed = |error: io::Error| Error::local(format!("cannot start the agent: {error}"), "");
    let run = move || -> Result<(), Error> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        runtime.map_err(failed)?.block_on(async {
            let mut host = LocalHost::new("")?;
            // Units have no HOME, and `--systemd` needs root.
            host.default_home = Some("/root");
            host.agent(&record.dir).run(&mut host).await;
            Ok(())
        })
    };
    let thread = std::thread::Builder::new().name("agent".to_owned());
    let spawned = thread.spawn(move || run().inspect_err(|error| tracing::error!(%error)).ok());
    spawned.map(drop).map_err(failed)
}

/// Under systemd, no `init` or `join` runs at boot, so the worker notices a new address. It then
/// fails, and both units restart with the new settings.
pub(crate) async fn follow_address(worker_dir: &Path, listen: &str) -> Result<(), Error> {
    let Some(mut record) = record_of_unit(worker_dir) else {
        return Ok(());
    };
    let is_recorded = record
        .worker_arguments()
        .contains(&format!("--listen={listen}"));
    let mut host = LocalHost::new("")?;
    host.default_home = Some("/root");
    let setup = Setup {
        env: host.env.clone(),
        tasks: host.tasks.clone(),
        invitation: None,
        host: &mut host,
    };
    let result = setup.follow_address(&mut record).await;
    match result {
        Ok(()) if record.has_moved => Err(Error::local(
            "the worker is restarting at its new address",
            "",
        )),
        // An operator may have edited the settings by hand.
        Err(error) if is_recorded => Err(error),
        _ => Ok(()),
    }
}

fn record_of_unit(worker_dir: &Path) -> Option<Record> {
    let dir = worker_dir
        .parent()
        .filter(|_| worker_dir.ends_with("worker"))?;
    Record::read(dir).ok()?.filter(|record| record.uses_systemd)
}

struct LocalHost {
    env: Env,
    tasks: TaskGroup,
    /// Empty with systemd.
    processes: Processes,
    invitation: Option<Invitation>,
    /// Whether this process has locked the data directory for good.
    holds_lock: bool,
    default_home: Option<&'static str>,
}

impl LocalHost {
    fn new(log: &str) -> Result<Self, Error> {
        let env = os::env("machine")?;
        Ok(LocalHost {
            processes: Processes::new(env.clock.clone(), log),
            env,
            tasks: TaskGroup::default(),
            invitation: None,
            holds_lock: false,
            default_home: None,
        })
    }

    async fn run(&mut self, options: &Machine, start: Start<'_>) -> Result<Exit, Error> {
        if options.systemd {
            systemd::check()?;
        }
        crate::data_mount::verify_machine(&options.data_dir)?;
        let is_new = !options.data_dir.exists();
        let _lock = lock(&options.data_dir)?;
        let setup = Setup {
            env: self.env.clone(),
            tasks: self.tasks.clone(),
            invitation: self.invitation.take(),
            host: self,
        };
        let result = match start {
            Start::Init => setup.run(options, None).await,
            Start::FromBackup(source) => setup.run_from_backup(options, source).await,
            Start::Join(join) => setup.run(options, Some(join)).await,
        };
        let is_restore = matches!(start, Start::FromBackup(_));
        let record = result.inspect_err(|_| remove_unused_lock(&options.data_dir, is_new))?;
        if record.uses_systemd {
            self.say("\nIt runs in the background. Its log: journalctl -u 'seaworthy-*'");
            let has_failed = is_restore && record.is_restoring();
            return Ok(if has_failed {
                Exit::CheckFailed
            } else {
                Exit::Ok
            });
        }
        crate::data_mount::remember_machine(&options.data_dir);
        self.say("\nCtrl-C stops Seaworthy on this machine, and Ctrl-\\ also its tasks.");
        let command = if is_restore {
            "`seaworthy init`"
        } else {
            "The same command"
        };
        self.say(&format!(
            "{command} starts it again; with --systemd, in the background."
        ));
        self.holds_lock = true;
        let (agent, processes) = (self.agent(&record.dir), self.processes.clone());
        tokio::select! {
            biased; // Only the agent ends.
            () = agent.run(self) => Ok(Exit::Ok),
            never = processes.supervise() => never,
        }
    }

    fn agent(&self, dir: &Path) -> Agent {
        Agent::new(self.env.clone(), self.tasks.clone(), dir)
    }

    fn cli_context(&self) -> Context {
        let mut variables = crate::variables();
        variables.retain(|name, _| !name.starts_with("SEAWORTHY_"));
        if let Some(home) = self.default_home {
            variables
                .entry("HOME".to_owned())
                .or_insert_with(|| home.to_owned());
        }
        let save = |command| match command {
            HostCommand::SavePrivate { path, text } => machine::write(Path::new(&path), &text.0),
            _ => unreachable!("contexts only save files"),
        };
        let (out, err) = (Box::new(io::sink()), Box::new(io::stderr()));
        Context::new(self.env.clone(), self.tasks.clone(), out, err)
            .with_discovery()
            .variables(variables)
            .reader(Box::new(crate::read))
            .with_host(Box::new(move |command| {
                Box::pin(async move { save(command).map(|()| Exit::Ok) })
            }))
    }
}

impl Host for LocalHost {
    fn name(&self) -> String {
        fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default()
    }

    fn own_address(&self) -> Option<IpAddr> {
        network::own_address()
    }

    fn interfaces(&self) -> Vec<Interface> {
        network::interfaces()
    }

    fn address_towards(&self, manager: &str) -> Option<IpAddr> {
        network::address_towards(manager)
    }

    fn missing_prerequisites<'a>(
        &'a self,
        options: &'a WorkerOptions,
    ) -> BoxFuture<'a, Vec<String>> {
        Box::pin(prerequisites::missing(&self.env, options))
    }

    fn clear_leftovers(&mut self, dir: &Path) -> Result<(), Error> {
        systemd::clear_leftovers(dir, self.env.clock.wall_ms())
    }

    fn restore_manager<'a>(
        &'a self,
        record: &'a Record,
        backup: &'a FetchedBackup,
    ) -> BoxFuture<'a, Result<Restored, Error>> {
        Box::pin(async move {
            let file = record.manager_config()?.display().to_string();
            let config = cli::daemons::config::of_file(Some(file), &self.cli_context())?;
            crate::restore_env::restore_for_init(&config, backup).await
        })
    }

    fn start(&mut self, role: TokenRole, record: &Record) -> Result<(), Error> {
        if record.uses_systemd {
            systemd::start(role, record)
        } else {
            self.processes.start(role, record)
        }
    }

    fn stop<'a>(
        &'a mut self,
        role: TokenRole,
        record: &'a Record,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            if record.uses_systemd {
                return systemd::stop(role);
            }
            let signal = match role {
                TokenRole::Manager => Signal::TERM,
                TokenRole::Worker => Signal::QUIT,
            };
            self.processes.stop_node(role, signal).await;
            Ok(())
        })
    }

    fn restart<'a>(&'a mut self, record: &'a Record) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let manager = record.is_manager.then_some(TokenRole::Manager);
            for role in manager.into_iter().chain([TokenRole::Worker]) {
                if record.uses_systemd {
                    systemd::restart(role)?;
                } else {
                    self.processes.stop_node(role, Signal::TERM).await;
                    self.processes.start(role, record)?;
                }
            }
            Ok(())
        })
    }

    fn lock(&self, dir: &Path) -> Result<Box<dyn Send + Sync>, Error> {
        Ok(Box::new((!self.holds_lock).then(|| lock(dir)).transpose()?))
    }

    fn delete_worker_files(&self, dir: &Path) -> Result<(), Error> {
        let failed = |error: io::Error| file_error(dir, error);
        for entry in fs::read_dir(dir).map_err(failed)? {
            let path = entry.map_err(failed)?.path();
            if let Some(mount) = worker::tree::remove(&path).map_err(failed)? {
                let message = format!("a file system is mounted at {}", mount.display());
                return Err(Error::local(message, "unmount it, and repeat the command"));
            }
        }
        Ok(())
    }

    fn update_context<'a>(&'a self, record: &'a Record, drops_key: bool) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let (name, endpoints, context) = (&record.name, record.endpoints(), self.cli_context());
            let updated = contexts::update(name, endpoints, &record.authority, drops_key, &context);
            if let Err(error) = updated.await {
                self.say(&error.to_string());
            }
        })
    }

    fn check(&mut self) -> Result<(), Error> {
        self.processes.check()
    }

    /// Runs `context set`. A failure, such as a missing home directory, is only printed.
    fn save_context<'a>(&'a self, record: &'a Record, key: String) -> BoxFuture<'a, bool> {
        let mut context = self.cli_context();
        context.variables.extend([
            ("SEAWORTHY_ENDPOINTS".into(), record.endpoints().join(",")),
            ("SEAWORTHY_AUTHORITY".into(), record.authority.clone()),
            ("SEAWORTHY_API_KEY".into(), key),
        ]);
        let words = ["seaworthy", "context", "set", &record.name].map(str::to_owned);
        Box::pin(async move { cli::run(words.to_vec(), &context).await == Exit::Ok.code() })
    }

    /// Errors are ignored: a closed output must not stop the nodes.
    fn say(&self, line: &str) {
        os::print(&format!("{line}\n")).ok();
    }
}

/// Creates the directory, and keeps other runs of `init` and `join` out while the result lives.
fn lock(dir: &Path) -> Result<OwnedFd, Error> {
    fs::create_dir_all(dir).map_err(|error| file_error(dir, error))?;
    let flags = OFlags::CREATE | OFlags::WRONLY | OFlags::CLOEXEC;
    let file = open(dir.join("machine.lock"), flags, Mode::RUSR | Mode::WUSR);
    let file = file.map_err(|error| file_error(dir, error))?;
    flock(&file, FlockOperation::NonBlockingLockExclusive).map_err(|_| {
        let message = format!("Seaworthy is already running with {}", dir.display());
        Error::local(message, "to add a machine, run: seaworthy cluster invite")
    })?;
    Ok(file)
}

/// A refused first run leaves nothing behind. `is_new`: it has created the directory.
fn remove_unused_lock(dir: &Path, is_new: bool) {
    if fs::read_dir(dir).is_ok_and(|entries| entries.count() == 1) {
        fs::remove_file(dir.join("machine.lock")).ok();
    }
    if is_new {
        fs::remove_dir(dir).ok(); // It stays unless it is empty.
    }
}

/// Reads the invitation from standard input. One in the arguments is moved there first, by
/// executing the command again: all users can read the arguments, and this process runs for long.
fn read_invitation(argument: &str) -> Result<Invitation, Error> {
    let parse = |text: &str| {
        let hint = "copy the whole command that `seaworthy cluster invite` prints on a manager";
        let parsed = text.trim().parse::<Invitation>();
        parsed.map_err(|_| Error::usage("the invitation is incomplete, or from version 0.1", hint))
    };
    if argument == "-" {
        let line = io::stdin().lines().next().and_then(Result::ok);
        return parse(&line.unwrap_or_default());
    }
    parse(argument)?;
    let Err(error) = exec_without(argument);
    let message = format!("cannot hide the invitation from the process list: {error}");
    Err(Error::local(
        message,
        "pass -, and send the invitation to standard input",
    ))
}

fn exec_without(secret: &str) -> io::Result<!> {
    let (reader, mut writer) = io::pipe()?;
    writer.write_all(secret.trim().as_bytes())?;
    drop(writer);
    let mut args = std::env::args().map(|word| if word == secret { "-".to_owned() } else { word });
    let mut command = Command::new(std::env::current_exe()?);
    command.arg0(args.next().unwrap_or_default());
    Err(command.args(args).stdin(reader).exec())
}
