//! `init` and `join`: make this machine a part of a cluster, with a worker and perhaps a manager.
//!
//! They do what an operator would do with `server`, `worker start` and the API. Each step can be
//! repeated, so the same command continues after an interruption. When all steps are done, it only
//! starts the nodes, and needs no other machine for that.
//!
//! Reading order: this file, the steps; [`record`], what the machine remembers; [`network`], its
//! address; [`membership`], who becomes a manager and a voter; [`credentials`]; [`processes`] and
//! [`systemd`], the two ways to run the nodes.

mod credentials;
mod membership;
mod network;
pub(crate) mod processes;
mod record;
mod systemd;

use crate::os::{self, StopSignals};
use access::{AuthMode, TokenRole};
use api_types::Call;
use api_types::operations::{ShowAuth, ShowNode};
use api_types::params::NODE;
use cli::access::discovery::follow_context;
use cli::daemons::machine::{Join, Machine, check_worker_flags, invite};
use cli::{Context, Error, Exit, HostCommand};
use client::remote::Remote;
use credentials::{Login, check_same_cluster};
use identity::credentials_file;
use identity::token::Invitation;
use processes::Processes;
use record::Record;
use rt::{Env, TaskGroup};
use rustix::process::Signal;
use std::io;
use std::path::Path;
use std::time::Duration;
use tokio::signal::unix::SignalKind;

/// The label of a worker on the machine of a manager.
pub(crate) const MANAGER_LABEL: (&str, &str) = (service::constraint::ROLE_LABEL, "manager");

const INVITATION_TTL: Duration = Duration::from_secs(24 * 3_600);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const STEP_TIMEOUT: Duration = Duration::from_secs(180);
/// A step that takes longer says why.
const STEP_SILENCE: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Runs `init`, or with `join` that command.
pub(crate) async fn run(options: &Machine, join: Option<&Join>) -> Result<Exit, Error> {
    let invitation = join.and_then(|join| join.invitation.as_deref());
    let invitation = invitation.map(credentials::read_invitation).transpose()?;
    let (mut stop, mut quit) = (StopSignals::new()?, os::catch(SignalKind::quit())?);
    let (env, tasks) = (os::env("machine")?, TaskGroup::default());
    let processes = Processes::new(env.clock.clone(), &options.log);
    let mut setup = Setup {
        env,
        tasks,
        processes,
        invitation,
    };
    let (ended, worker_signal) = tokio::select! {
        biased; // A requested stop is a clean one, even if something fails now.
        _ = stop.next() => (Ok(()), Signal::TERM),
        _ = quit.recv() => (Ok(()), Signal::QUIT),
        ended = Box::pin(setup.run(options, join)) => (ended, Signal::TERM),
    };
    tokio::select! {
        biased; // After a second signal, the nodes end with this process.
        () = setup.processes.stop(worker_signal) => {}
        _ = stop.next() => {}
    }
    ended.map(|()| Exit::Ok)
}

struct Setup {
    env: Env,
    tasks: TaskGroup,
    /// Empty with systemd.
    processes: Processes,
    invitation: Option<Invitation>,
}

impl Setup {
    async fn run(&mut self, options: &Machine, join: Option<&Join>) -> Result<(), Error> {
        if options.systemd {
            systemd::check()?;
        }
        let _lock = record::lock(&options.data_dir)?;
        let record = match (Record::load(options, join.is_none())?, join) {
            (Some(record), _) if record.is_complete => self.resume(record, join).await?,
            (earlier, None) => self.init(earlier, options).await?,
            (earlier, Some(join)) => self.join(earlier, join).await?,
        };
        if record.uses_systemd {
            say("\nIt runs in the background. Its log: journalctl -u 'seaworthy-*'");
            return Ok(());
        }
        say("\nCtrl-C stops Seaworthy on this machine, and Ctrl-\\ also its tasks.");
        say("The same command starts it again; with --systemd, in the background.");
        let context = self.cli_context();
        tokio::select! {
            biased; // Neither ends.
            never = self.processes.supervise() => never,
            never = follow_context(&record.name, &context), if record.is_manager => never,
        }
    }

    async fn resume(&mut self, mut record: Record, join: Option<&Join>) -> Result<Record, Error> {
        let manager = join.and_then(|join| join.manager.clone());
        if let Some((manager, invitation)) = manager.zip(self.invitation.take()) {
            let remote = self.connect(vec![manager], &Login::with_token(&invitation.worker));
            check_same_cluster(&record, &invitation, &remote).await?;
            credentials::check_still_member(&record, &invitation, &remote).await?;
            // A worker that was removed needs a new token.
            credentials::offer_worker_token(&mut record, &invitation.worker)?;
        }
        check_worker_flags(&record.worker_arguments())?;
        record.save()?;
        if record.is_manager {
            self.start(TokenRole::Manager, &record)?;
        }
        self.start(TokenRole::Worker, &record)?;
        say(&format!("{} has started again.", record.name));
        say("To add a machine, run on a manager: seaworthy cluster invite");
        Ok(record)
    }

    async fn init(&mut self, earlier: Option<Record>, options: &Machine) -> Result<Record, Error> {
        let mut record = match earlier {
            Some(record) => record,
            None => {
                let address = options.address.map_or_else(network::own_address, Ok)?;
                let record = Record::new(options, address, Vec::new())?;
                network::check_free(&self.env, &record).await?;
                record
            }
        };
        check_worker_flags(&record.worker_arguments())?;
        record.save()?;
        say(&format!("Creating a cluster at {} ...", record.address));
        self.start(TokenRole::Manager, &record)?;
        let admin = self.admin(&record).await?;
        record.authority = admin.authority.iter().map(ToString::to_string).collect();
        let remote = self.connect(record.endpoints(), &admin);
        self.wait("authentication", || requires_auth(&remote))
            .await?;
        let token = || credentials::create_worker_token(&record, &remote);
        self.wait("a token", token).await?;
        self.finish(&mut record, &remote).await?;
        let flags = if record.uses_systemd {
            " --systemd"
        } else {
            ""
        };
        let invited = || invite(TokenRole::Manager, INVITATION_TTL, flags, &remote);
        let invited = self.wait("an invitation", invited).await?;
        say(&format!("\n{}", invited.text.trim_end()));
        Ok(record)
    }

    async fn join(&mut self, earlier: Option<Record>, join: &Join) -> Result<Record, Error> {
        let (Some(manager), Some(invitation)) = (&join.manager, self.invitation.take()) else {
            let hint = "run the command that `seaworthy cluster invite` prints on a manager";
            return Err(Error::usage("this machine has not joined a cluster", hint));
        };
        let is_worker_only = earlier
            .as_ref()
            .map_or(join.worker_only, |record| !record.is_manager);
        let manager_token = invitation.manager.as_ref().filter(|_| !is_worker_only);
        let login = Login::with_token(manager_token.unwrap_or(&invitation.worker));
        let mut remote = self.connect(vec![manager.clone()], &login);
        let members = membership::members(&remote).await.map_err(refused)?;
        if let Some(record) = &earlier
            && record.has_data(TokenRole::Manager)
        {
            check_same_cluster(record, &invitation, &remote).await?;
        }
        let mut record = match earlier {
            Some(record) => record.with_managers(members.clone()),
            None => {
                let address = network::address_towards(manager, join.machine.address)?;
                let mut record = Record::new(&join.machine, address, members.clone())?;
                membership::choose_name(
                    &mut record,
                    join.machine.name.is_some(),
                    &members,
                    &remote,
                )
                .await?;
                record.is_manager =
                    manager_token.is_some() && membership::has_room(&record, &members);
                network::check_free(&self.env, &record).await?;
                record
            }
        };
        check_worker_flags(&record.worker_arguments())?;
        if record.is_manager && manager_token.is_none() {
            let message = "this machine is a manager, but the invitation only adds workers";
            return Err(Error::usage(
                message,
                "use `seaworthy cluster invite --role manager`",
            ));
        }
        say(&format!("Joining from {} ...", record.address));
        if record.is_manager {
            let added = || membership::add_learner(&record, &remote);
            record.is_manager = self.wait("a place among the managers", added).await?;
        }
        if let Some(absent) = members.iter().find(|member| member.incarnation.0 == 0)
            && !record.is_manager
            && manager_token.is_some()
        {
            let (name, dir) = (&absent.name, record.dir.display());
            say(&format!(
                "warning: manager {name} has not started yet. If it never will, and this machine \
                 should take its place, run `seaworthy cluster members remove {name}`, move {dir} \
                 away, and join again"
            ));
        }
        record.authority = invitation.authority.to_string();
        record.save()?;
        if let Some(token) = manager_token.filter(|_| record.is_manager) {
            record::write(&record.token_file(TokenRole::Manager), &token.reveal())?;
            self.start(TokenRole::Manager, &record)?;
            let admin = self.admin(&record).await?;
            remote = self.connect(vec![manager.clone()], &admin);
            let own = self.connect(vec![record.http()], &admin);
            let what = format!("the manager, which the others call at {}", record.peer());
            self.wait(&what, || requires_auth(&own)).await?;
            let promoted = || membership::promote(&remote);
            say(&self.wait("the votes of the managers", promoted).await?);
        }
        credentials::offer_worker_token(&mut record, &invitation.worker)?;
        self.finish(&mut record, &remote).await?;
        Ok(record)
    }

    async fn admin(&mut self, record: &Record) -> Result<Login, Error> {
        let clock = self.env.clock.clone();
        let made = || std::future::ready(Login::as_admin(record, clock.wall_ms()));
        self.wait("the manager's certificate", made).await
    }

    /// Starts the worker, and sets up the command line.
    async fn finish(&mut self, record: &mut Record, remote: &Remote) -> Result<(), Error> {
        self.start(TokenRole::Worker, record)?;
        let joined = || runs_containers(record, remote);
        if !self.wait("the worker", joined).await? {
            say("warning: containers cannot run here: install crun or runc, and start again");
        }
        // The disk of a manager has the keys to everything anyway. That of a worker must not.
        let mut key = String::new();
        if record.is_manager {
            let labelled = || membership::label_as_manager(record, remote);
            self.wait("the worker's role", labelled).await?;
            let made = || credentials::create_machine_key(record, remote);
            key = self.wait("an API key", made).await?;
        }
        let has_context = self.save_context(record, key).await;
        credentials::erase_tokens(record)?;
        record.is_complete = true;
        record.save()?;
        let (name, http) = (&record.name, record.http());
        if !record.is_manager {
            say(&format!("{name} is ready: it runs tasks."));
            say("It stores no API key. Run commands on a manager, or set SEAWORTHY_API_KEY.");
            return Ok(());
        }
        say(&format!(
            "{name} is ready: it is a manager, and runs tasks.\n"
        ));
        if has_context {
            say("  Commands   as this user: seaworthy node ls");
        } else {
            say("  Commands   need a key: see `seaworthy key admin --help`");
        }
        say(&format!("  Web page   https://{http}/"));
        say(&format!(
            "  Kafka      {}\n  etcd       {}",
            record.kafka(),
            record.etcd()
        ));
        say("  API keys   for these three: seaworthy key create NAME --all");
        Ok(())
    }

    fn start(&mut self, role: TokenRole, record: &Record) -> Result<(), Error> {
        if record.uses_systemd {
            systemd::start(role, record)
        } else {
            self.processes.start(role, record)
        }
    }

    /// Repeats `attempt` until it succeeds. Fails at once if a node ends.
    async fn wait<T, F>(&mut self, what: &str, attempt: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let (clock, mut is_reported) = (self.env.clock.clone(), false);
        let began = clock.now();
        loop {
            self.processes.check()?;
            let error = match attempt().await {
                Ok(done) => return Ok(done),
                Err(error @ Error::Usage { .. }) => return Err(error),
                Err(error) => error.json(),
            };
            let reason = error["error"]["message"].as_str().unwrap_or_default();
            let (line, waited) = (
                format!("waiting for {what}: {reason}"),
                clock.now().since(began),
            );
            if waited >= STEP_TIMEOUT {
                let hint = "check firewalls, and the log (above, or journalctl -u 'seaworthy-*'); \
                            the same command continues";
                return Err(Error::local(format!("timeout while {line}"), hint));
            }
            if waited >= STEP_SILENCE && !std::mem::replace(&mut is_reported, true) {
                say(&line);
            }
            clock.sleep(POLL_INTERVAL).await;
        }
    }

    fn connect(&self, endpoints: Vec<String>, login: &Login) -> Remote {
        let options = client::Options {
            timeout: REQUEST_TIMEOUT,
            silence_max: REQUEST_TIMEOUT / 3,
            api_key: Some(login.key.clone()),
            authority: login.authority,
            no_response_hint: Some("does that manager run, and do firewalls let this machine in?"),
            ..client::Options::default()
        };
        Remote::new(&self.env, &self.tasks, endpoints, options)
    }

    /// Runs `context set`. A failure, such as a missing home directory, is only printed.
    async fn save_context(&self, record: &Record, key: String) -> bool {
        let mut context = self.cli_context();
        context.variables.extend([
            ("SEAWORTHY_ENDPOINTS".into(), record.endpoints().join(",")),
            ("SEAWORTHY_AUTHORITY".into(), record.authority.clone()),
            ("SEAWORTHY_API_KEY".into(), key),
        ]);
        let words = ["seaworthy", "context", "set", &record.name].map(str::to_owned);
        cli::run(words.to_vec(), &context).await == Exit::Ok.code()
    }

    fn cli_context(&self) -> Context {
        let mut variables = crate::variables();
        variables.retain(|name, _| !name.starts_with("SEAWORTHY_"));
        let save = |command| match command {
            HostCommand::SavePrivate { path, text } => record::write(Path::new(&path), &text.0),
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

/// The error of the first request with an invitation.
fn refused(error: Error) -> Error {
    match error {
        Error::Remote(error) if matches!(error.code.http_status(), 401 | 403) => Error::local(
            format!("the invitation is refused: {}", error.message),
            "`seaworthy cluster invite` on a manager prints a new one",
        ),
        other => other,
    }
}

/// Succeeds when a manager serves reads, and its cluster is closed to strangers.
async fn requires_auth(remote: &Remote) -> Result<(), Error> {
    let (auth, _) = remote.call(Call::<ShowAuth>::new()).await?;
    if auth.mode == AuthMode::Off {
        return Err(Error::local("the cluster requires no authentication", ""));
    }
    Ok(())
}

/// Fails until the worker has joined. The cluster may still list an earlier worker of this name,
/// but only one that has joined has a certificate.
async fn runs_containers(record: &Record, remote: &Remote) -> Result<bool, Error> {
    let dir = record.node_dir(TokenRole::Worker);
    let missing = || Error::local("the managers have not accepted it yet", "");
    if !dir.join(credentials_file::NAME).exists() {
        return Err(missing());
    }
    let call = Call::<ShowNode>::new().with(&NODE, record.name.as_str());
    let (answer, _) = remote.call(call).await?;
    Ok(answer.node.worker.ok_or_else(missing)?.containers)
}

/// Prints a line. Errors are ignored: a closed output must not stop the nodes.
fn say(line: &str) {
    os::print(&format!("{line}\n")).ok();
}
