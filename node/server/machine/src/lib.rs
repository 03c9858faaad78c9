//! `init` and `join`: make this machine a part of a cluster, with a worker and perhaps a manager.
//!
//! They do what an operator would do with `server`, `worker start` and the API. Each step can be
//! repeated, so the same command continues after an interruption. When all steps are done, it only
//! starts the nodes, and needs no other machine for that.
//!
//! Reading order: this file, the steps; [`record`], what the machine remembers; [`network`], its
//! address; [`membership`], who becomes a manager and a voter; [`credentials`].
//! [`preflight`] checks prerequisites; [`relocation`] and [`rejoin`] handle a new address or disk.
//! [`from_backup`] is `init` after a total loss.
//! Afterwards the [`Agent`] follows changes of roles, and keeps [`manager_config`] current.
//!
//! Processes, routes and the terminal belong to the [`Host`]: the binary, or the simulator.
#![expect(
    clippy::disallowed_methods,
    reason = "these commands serve no requests, so they may block on their few small files"
)]

mod agent;
mod credentials;
mod from_backup;
mod manager_config;
mod membership;
mod network;
mod preflight;
mod record;
mod rejoin;
mod relocation;

pub use agent::Agent;
pub use network::Interface;
pub use record::{Record, etcd_port, file_error, kafka_port, write};

use access::{AuthMode, TokenRole, token_hash};
use api_types::Call;
use api_types::machines::{AgentAction, MachineChange};
use api_types::operations::{ShowAuth, ShowCluster, ShowNode};
use api_types::params::{LINEARIZABLE, NODE};
use backup::fetched::FetchedBackup;
use base::error::Code;
use cli::Error;
use cli::daemons::machine::{Join, Machine, invite, parse_worker_flags};
use cli::daemons::worker::WorkerOptions;
use client::remote::Remote;
use credentials::{Login, check_same_cluster};
use identity::token::Invitation;
use identity::{JoinToken, credentials_file};
use operator::backups::total_loss::Restored;
use record::Transition;
use rt::net::BoxFuture;
use rt::{Env, TaskGroup};
use std::net::IpAddr;
use std::time::Duration;

/// The label of a worker on the machine of a manager.
pub const MANAGER_LABEL: (&str, &str) = (service::constraint::ROLE_LABEL, "manager");

const INVITE_HINT: &str = "run the command that `seaworthy cluster invite` prints on a manager";
const INVITATION_TTL: Duration = Duration::from_secs(24 * 3_600);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const STEP_TIMEOUT: Duration = Duration::from_secs(180);
/// A step that takes longer says why.
const STEP_SILENCE: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The operating system of a machine.
pub trait Host: Send + Sync {
    /// Its host name, with or without a domain.
    fn name(&self) -> String;
    /// The source address of its default route.
    fn own_address(&self) -> Option<IpAddr>;
    /// Empty if they cannot be listed.
    fn interfaces(&self) -> Vec<Interface> {
        Vec::new()
    }
    /// The source address of its connections to `manager` (`HOST:PORT`).
    fn address_towards(&self, manager: &str) -> Option<IpAddr>;
    /// What this machine lacks to run containers, each with its remedy. Changes nothing.
    fn missing_prerequisites<'a>(&'a self, _: &'a WorkerOptions) -> BoxFuture<'a, Vec<String>> {
        Box::pin(async { Vec::new() })
    }
    /// Stops nodes that have started by themselves after the loss of the data directory `_dir`, and
    /// moves their files aside.
    fn clear_leftovers(&mut self, _dir: &std::path::Path) -> Result<(), Error> {
        Ok(())
    }
    /// Creates a cluster from `_backup` in the empty data directory of the machine's manager.
    fn restore_manager<'a>(
        &'a self,
        _: &'a Record,
        _backup: &'a FetchedBackup,
    ) -> BoxFuture<'a, Result<Restored, Error>> {
        Box::pin(async { Err(Error::local("this host cannot restore a backup", "")) })
    }
    /// Starts a node with [`Record::manager_config`] or [`Record::worker_arguments`].
    fn start(&mut self, role: TokenRole, record: &Record) -> Result<(), Error>;
    /// Stops a node, also for later boots, and waits until it has exited. A worker stops its tasks.
    fn stop<'a>(
        &'a mut self,
        role: TokenRole,
        record: &'a Record,
    ) -> BoxFuture<'a, Result<(), Error>>;
    /// Restarts the nodes with their new settings. Tasks keep running. This may end the caller.
    fn restart<'a>(&'a mut self, record: &'a Record) -> BoxFuture<'a, Result<(), Error>>;
    /// Keeps `init` and `join` out of a data directory while the result lives.
    fn lock(&self, _dir: &std::path::Path) -> Result<Box<dyn Send + Sync>, Error> {
        Ok(Box::new(()))
    }
    /// Empties the directory of a stopped worker. A host with mounts must spare them.
    fn delete_worker_files(&self, dir: &std::path::Path) -> Result<(), Error> {
        agent::delete_contents(dir)
    }
    /// Gives the machine's CLI context, if it exists, the endpoints and the CA of the record.
    fn update_context<'a>(&'a self, _: &'a Record, _drops_key: bool) -> BoxFuture<'a, ()> {
        Box::pin(async {})
    }
    /// Fails if a node that was started has exited.
    fn check(&mut self) -> Result<(), Error>;
    /// Saves a CLI context, and returns whether that worked. `key` is empty on a mere worker.
    fn save_context<'a>(&'a self, record: &'a Record, key: String) -> BoxFuture<'a, bool>;
    /// Prints a line for the operator.
    fn say(&self, line: &str);
}

/// One run of `init` or `join`. Only one at a time may use a data directory.
pub struct Setup<'a> {
    pub env: Env,
    pub tasks: TaskGroup,
    pub host: &'a mut dyn Host,
    pub invitation: Option<Invitation>,
}

impl<'a> Setup<'a> {
    /// Runs `init`, or with `join` that command. Returns when the machine's nodes run. After an
    /// error, the same call continues.
    pub fn run(
        mut self,
        options: &'a Machine,
        join: Option<&'a Join>,
    ) -> BoxFuture<'a, Result<Record, Error>> {
        Box::pin(async move {
            let mut earlier = Record::load(options, join.is_none())?;
            if let Some(record) = &mut earlier {
                self.check_not_restoring(record)?;
                parse_worker_flags(&record.worker_arguments())?;
                self.relocate(record, Some(options)).await?;
            } else if !options.moved.is_empty() {
                let message = "--moved is for a machine that already belongs to a cluster";
                return Err(Error::usage(message, "check --data-dir"));
            }
            if let Some(record) = &mut earlier {
                self.reconsider_roles(record, join).await?;
            }
            match (earlier, join) {
                (Some(record), _) if record.is_complete => self.resume(record, join).await,
                (earlier, None) => self.init(earlier, options).await,
                (earlier, Some(join)) => self.join(earlier, join).await,
            }
        })
    }

    /// A new invitation lets a machine that was removed or demoted join like a new one.
    async fn reconsider_roles(
        &mut self,
        record: &mut Record,
        join: Option<&Join>,
    ) -> Result<(), Error> {
        if record.transition == Some(Transition::Retiring) {
            agent::retire_manager(self.host, record).await?;
        }
        let is_new = |given: &Invitation| token_hash(&given.worker.reveal()) != record.token_hash;
        let Some((join, invitation)) = join.zip(self.invitation.clone().filter(is_new)) else {
            if record.is_removed {
                return Err(Error::usage(
                    "this machine was removed from its cluster",
                    INVITE_HINT,
                ));
            }
            return Ok(());
        };
        // A unit may have refilled a lost directory, but only a node that has joined is certified.
        let has_joined = |role| credentials::load(role, record).is_ok();
        let needs_manager = record.is_manager && record.transition.is_none();
        let has_manager = has_joined(TokenRole::Manager) && !record.has_lost_log();
        let is_whole = has_joined(TokenRole::Worker) && (!needs_manager || has_manager);
        record.is_complete &= is_whole;
        if !record.is_complete && !record.is_removed {
            return Ok(());
        }
        let login = Login::with_token(&invitation.worker);
        let remote = self.connect(Vec::from_iter(join.manager.clone()), &login);
        check_same_cluster(record, &invitation, &remote).await?;
        // All the managers that it knows may have been replaced while it was off.
        if let Ok(members) = membership::members(&remote).await {
            *record = record.clone().with_managers(members);
            manager_config::update(record)?;
        }
        let may_manage = invitation.manager.is_some() && !join.worker_only;
        let joins_again = record.is_removed || {
            let mut agent = Agent::new(self.env.clone(), self.tasks.clone(), &record.dir);
            let is_removed = agent.catch_up(self.host, record).await?;
            !record.is_manager && is_removed.is_some_and(|is_removed| is_removed || may_manage)
        };
        if joins_again {
            (record.is_complete, record.is_removed) = (false, false);
            record.is_manager = may_manage;
        }
        Ok(())
    }

    async fn resume(&mut self, mut record: Record, join: Option<&Join>) -> Result<Record, Error> {
        let manager = join.and_then(|join| join.manager.clone());
        if let Some((manager, invitation)) = manager.zip(self.invitation.take()) {
            let remote = self.connect(vec![manager], &Login::with_token(&invitation.worker));
            credentials::check_still_member(&record, &invitation, &remote).await?;
            // A worker that was removed needs a new token.
            credentials::offer_worker_token(&mut record, &invitation.worker)?;
        }
        parse_worker_flags(&record.worker_arguments())?;
        record.save()?;
        if record.is_manager {
            self.host.start(TokenRole::Manager, &record)?;
        }
        self.host.start(TokenRole::Worker, &record)?;
        self.host.say(&format!("{} has restarted.", record.name));
        self.host
            .say("To add a machine, run on a manager: seaworthy cluster invite");
        Ok(record)
    }

    async fn init(&mut self, earlier: Option<Record>, options: &Machine) -> Result<Record, Error> {
        let mut record = match earlier {
            Some(record) if !record.managers.is_empty() && !record.has_data(TokenRole::Manager) => {
                let message = "this machine has lost its data, and its cluster has other managers";
                return Err(Error::usage(message, INVITE_HINT));
            }
            Some(record) => record,
            None => self.new_founder(options).await?,
        };
        let remote = self.start_founder(&mut record).await?;
        self.start_first_worker(&mut record, &remote).await?;
        self.print_invitation(&record, &remote).await?;
        Ok(record)
    }

    /// Checks this machine, and returns its record. It saves nothing.
    async fn new_founder(&self, options: &Machine) -> Result<Record, Error> {
        let (address, note) = match options.address {
            Some(given) => (given, None),
            None => {
                let interfaces = self.host.interfaces();
                network::choose_founder_address(self.host.own_address(), &interfaces)?
            }
        };

        let mut record = Record::new(options, &self.host.name(), address, Vec::new())?;
        network::detect_nat(&self.env, &*self.host, &mut record).await?;
        self.check_prerequisites(&record, options, None).await?;
        if let Some(note) = note {
            self.host.say(&note);
        }
        Ok(record)
    }

    /// Starts the first manager, and returns an admin's connection to it.
    async fn start_founder(&mut self, record: &mut Record) -> Result<Remote, Error> {
        parse_worker_flags(&record.worker_arguments())?;
        record.save()?;
        self.host
            .say(&format!("Creating a cluster at {} ...", record.address));
        self.host.start(TokenRole::Manager, record)?;

        let admin = self.admin(record).await?;
        record.authority = admin.authority.iter().map(ToString::to_string).collect();
        let remote = self.connect(record.endpoints(), &admin);
        self.wait("authentication", || requires_auth(&remote))
            .await?;
        Ok(remote)
    }

    async fn start_first_worker(
        &mut self,
        record: &mut Record,
        remote: &Remote,
    ) -> Result<(), Error> {
        let token = || credentials::create_worker_token(record, remote);
        self.wait("a token", token).await?;
        self.finish(record, remote, None).await
    }

    async fn print_invitation(&mut self, record: &Record, remote: &Remote) -> Result<(), Error> {
        let flags = if record.uses_systemd {
            " --systemd"
        } else {
            ""
        };
        let invited = || invite(TokenRole::Manager, INVITATION_TTL, flags, remote);
        let invited = self.wait("an invitation", invited).await?;
        self.host.say(&format!("\n{}", invited.text.trim_end()));
        Ok(())
    }

    async fn join(&mut self, earlier: Option<Record>, join: &Join) -> Result<Record, Error> {
        let (Some(manager), Some(invitation)) = (&join.manager, self.invitation.take()) else {
            return Err(Error::usage(
                "this machine has not joined a cluster",
                INVITE_HINT,
            ));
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
                self.host.clear_leftovers(&join.machine.data_dir)?;
                let routed = self.host.address_towards(manager);
                let address = network::choose_address(join.machine.address, routed)?;
                let mut record =
                    Record::new(&join.machine, &self.host.name(), address, members.clone())?;
                record.is_manager = manager_token.is_some();
                network::detect_nat(&self.env, &*self.host, &mut record).await?;
                let is_given = join.machine.name.is_some();
                self.choose_name(&mut record, is_given, &members, &remote)
                    .await?;
                // With a manager's ports, even if the cluster will only promote it later.
                self.check_prerequisites(&record, &join.machine, Some(&remote))
                    .await?;
                record.is_manager &= membership::has_room(&record, &members);
                record
            }
        };
        parse_worker_flags(&record.worker_arguments())?;
        if record.is_manager && manager_token.is_none() {
            let message = "this machine is a manager, but the invitation only adds workers";
            return Err(Error::usage(
                message,
                "use `seaworthy cluster invite --role manager`",
            ));
        }
        self.host
            .say(&format!("Joining from {} ...", record.address));
        let removed = || check_not_removing(&record, &remote);
        self.wait("the removal of its predecessor", removed).await?;
        if record.is_manager {
            let added = || membership::add_learner(&record, &remote);
            record.is_manager = self.wait("admission as a manager", added).await?;
        }
        if let Some(absent) = members.iter().find(|member| member.incarnation.0 == 0)
            && !record.is_manager
            && manager_token.is_some()
        {
            let name = &absent.name;
            self.host.say(&format!(
                "warning: manager {name} has not started yet. If it never will, and this machine \
                 should take its place, run `seaworthy node rm {name}`"
            ));
        }
        record.authority = invitation.authority.to_string();
        record.save()?;
        if let Some(token) = manager_token.filter(|_| record.is_manager) {
            record::write(&record.token_file(TokenRole::Manager), &token.reveal())?;
            manager_config::update(&record)?;
            let is_readmitted = record.has_lost_log();
            self.host.start(TokenRole::Manager, &record)?;
            if is_readmitted {
                let renewed = || std::future::ready(credentials::check_renewed(&record));
                self.wait("the manager's new certificate", renewed).await?;
            }
            let admin = self.admin(&record).await?;
            remote = self.connect(vec![manager.clone()], &admin);
            let own = self.connect(vec![record.http()], &admin);
            let what = format!("the manager, which other nodes reach at {}", record.peer());
            self.wait(&what, || requires_auth(&own)).await?;
            let promoted = || membership::promote(&remote);
            let status = self.wait("the managers to become voters", promoted).await?;
            self.host.say(&status);
        }
        credentials::offer_worker_token(&mut record, &invitation.worker)?;
        let is_candidate = !record.is_manager && !join.worker_only;
        let candidacy = invitation.manager.as_ref().filter(|_| is_candidate);
        self.finish(&mut record, &remote, candidacy).await?;
        Ok(record)
    }

    async fn admin(&mut self, record: &Record) -> Result<Login, Error> {
        let clock = self.env.clock.clone();
        let dir = record.node_dir(TokenRole::Manager);
        let made = || {
            // A founder creates no cluster while the managers of its former one call it.
            if record.managers.is_empty() && !dir.join(credentials_file::NAME).exists() {
                let message = format!(
                    "it has not created a cluster yet. If this address belongs to a manager of a \
                     running cluster, stop Seaworthy here, move {} away, and {INVITE_HINT}",
                    record.dir.display()
                );
                return std::future::ready(Err(Error::local(message, "")));
            }
            std::future::ready(Login::as_admin(record, clock.wall_ms()))
        };
        self.wait("the manager's certificate", made).await
    }

    /// Starts the worker, and sets up the CLI. `candidacy` is a manager token.
    async fn finish(
        &mut self,
        record: &mut Record,
        remote: &Remote,
        candidacy: Option<&JoinToken>,
    ) -> Result<(), Error> {
        self.host.start(TokenRole::Worker, record)?;
        let joined = || runs_containers(record, remote);
        if !self.wait("the worker", joined).await? {
            self.host
                .say("warning: containers cannot run here: install crun or runc, and start again");
        }
        // The disk of a manager has the keys to everything anyway. That of a worker must not.
        let mut key = String::new();
        if record.is_manager {
            let labelled = || membership::label_as_manager(record, remote);
            self.wait("the worker's role", labelled).await?;
            let made = || credentials::create_machine_key(record, remote);
            key = self.wait("an API key", made).await?;
        }
        let (env, tasks) = (self.env.clone(), self.tasks.clone());
        let registered = || {
            let agent = Agent::new(env.clone(), tasks.clone(), &record.dir);
            register(agent, record, candidacy, remote)
        };
        let is_candidate = self.wait("the machine's registration", registered).await?;
        let has_context = self.host.save_context(record, key).await;
        credentials::erase_tokens(record)?;
        record.is_complete = true;
        record.owns_name = false;
        record.save()?;
        let (name, http) = (&record.name, record.http());
        if !record.is_manager {
            self.host.say(&format!("{name} is ready: it runs tasks."));
            self.host.say(if is_candidate {
                "It becomes a manager when the cluster needs one, for example after `seaworthy \
                 node rm`."
            } else {
                "It becomes a manager only with `seaworthy node promote`."
            });
            self.host
                .say("It stores no API key. Run commands on a manager, or set SEAWORTHY_API_KEY.");
            return Ok(());
        }
        self.host.say(&format!(
            "{name} is ready: it is a manager, and runs tasks.\n"
        ));
        if has_context {
            self.host
                .say("  Commands   as this user: seaworthy node ls");
        } else {
            self.host
                .say("  Commands   need an API key: see `seaworthy api-key admin --help`");
        }
        self.host.say(&format!("  Web UI     https://{http}/"));
        self.host.say(&format!(
            "  Kafka      {}\n  etcd       {}",
            record.kafka(),
            record.etcd()
        ));
        self.host
            .say("  API keys   for these three: seaworthy api-key create NAME --all");
        Ok(())
    }

    /// Repeats `attempt` until it succeeds. Fails at once if a node ends.
    async fn wait<T, F>(&mut self, what: &str, attempt: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let (clock, mut is_reported) = (self.env.clock.clone(), false);
        let began = clock.now();
        loop {
            self.host.check()?;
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
                let hint = "check firewalls, and the log (above, or journalctl -u 'seaworthy-*'); rerun \
                     the command to resume";
                return Err(Error::local(format!("timeout while {line}"), hint));
            }
            if waited >= STEP_SILENCE && !std::mem::replace(&mut is_reported, true) {
                self.host.say(&line);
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
            no_response_hint: Some(
                "check that this manager is running, and that no firewall blocks this machine",
            ),
            ..client::Options::default()
        };
        Remote::new(&self.env, &self.tasks, endpoints, options)
    }
}

/// The error of the first request with an invitation.
fn refused(error: Error) -> Error {
    match error {
        Error::Remote(error) if matches!(error.code.http_status(), 401 | 403) => Error::local(
            format!("the invitation was rejected: {}", error.message),
            "run `seaworthy cluster invite` on a manager to get a new one",
        ),
        other => other,
    }
}

/// Returns whether the machine is a candidate.
async fn register(
    mut agent: Agent,
    record: &Record,
    candidacy: Option<&JoinToken>,
    remote: &Remote,
) -> Result<bool, Error> {
    let call = Call::<ShowCluster>::new().with(&LINEARIZABLE, true);
    let (cluster, _) = remote.call(call).await?;
    let action = candidacy.map(|token| AgentAction::Volunteer {
        manager_token: token.reveal().to_string(),
    });
    let is_of_old_cluster = credentials::load(TokenRole::Worker, record)
        .is_ok_and(|own| own.identity().cluster != cluster.cluster_id);
    let answer = match agent.sync(record, action).await.cloned() {
        Err(_) if is_of_old_cluster => {
            let message = "its worker belongs to the cluster before the restore: run \
                           `seaworthy backup adopt --yes` on a manager";
            return Err(Error::local(message, ""));
        }
        // The manager token alone may have been revoked.
        Err(Error::Remote(error)) if error.code == Code::Forbidden && !error.retryable => {
            agent.sync(record, None).await?.clone()
        }
        result => result?,
    };
    match answer.machine {
        Some(machine) if !answer.is_worker_removed => Ok(machine.is_candidate),
        _ => Err(Error::local("the worker has not joined again yet", "")),
    }
}

/// A removal in progress would also remove a new manager of the same name.
async fn check_not_removing(record: &Record, remote: &Remote) -> Result<(), Error> {
    let call = Call::<ShowNode>::new().with(&NODE, record.name.as_str());
    let machine = match remote.call(call).await {
        Err(Error::Remote(error)) if error.code == Code::NotFound => None,
        found => found?.0.node.machine,
    };
    if machine.is_some_and(|machine| machine.change == Some(MachineChange::Remove)) {
        return Err(Error::local("see `seaworthy node ls` on a manager", ""));
    }
    Ok(())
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
    let answer = match remote.call(call).await {
        Err(Error::Remote(error)) if error.code == Code::NotFound => {
            let message = "a removed machine needs an invitation created after its removal";
            return Err(Error::local(message, ""));
        }
        found => found?.0,
    };
    Ok(answer.node.worker.ok_or_else(missing)?.containers)
}
