//! The agent gives a machine the roles that the cluster has for it.
//!
//! It polls the managers with the certificate of the machine's worker. It starts a manager after a
//! promotion, retires one that is no longer a member, and stops the worker of a removed machine. It
//! also records the current managers, so that the machine outlives those that it has joined, and
//! restarts the nodes when the machine's address has changed.
//!
//! Each transition is written to the [`Record`] before it begins, so the agent may be killed at any
//! point. The nodes do not depend on it: they start from the record alone.

use crate::credentials::{self, Login};
use crate::record::{self, Record, Transition, file_error};
use crate::{Host, Setup, manager_config, network};
use access::{TokenRole, token_hash};
use api_types::Call;
use api_types::machines::{AgentAction, MachineChange, ManagerAdmission, SyncAnswer, SyncRequest};
use api_types::operations::SyncMachine;
use cli::Error;
use cli::daemons::machine::Leave;
use client::remote::Remote;
use identity::{Fingerprint, JoinToken, Subject};
use rand_chacha::ChaCha8Rng;
use rt::net::BoxFuture;
use rt::{Env, TaskGroup};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

const IDLE_INTERVAL: Duration = Duration::from_secs(5);
const BUSY_INTERVAL: Duration = Duration::from_millis(500);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The others may need the vote of a removed manager until its removal is confirmed. So it keeps
/// running until they serve a linearizable read after this time.
const RETIREMENT_DELAY: Duration = Duration::from_secs(5);
const LEAVE_TIMEOUT: Duration = Duration::from_secs(600);

pub struct Agent {
    env: Env,
    tasks: TaskGroup,
    dir: PathBuf,
    rng: ChaCha8Rng,
    /// The client, and the fingerprint of its certificate.
    connection: Option<(Remote, Fingerprint)>,
    /// After a failure, another manager is asked first.
    failures: usize,
    /// From the last response.
    last: SyncAnswer,
    /// The token of a promotion, until it is written to the manager's token file.
    token: Option<JoinToken>,
    /// Whether this agent has started the manager of the current promotion.
    has_started_manager: bool,
    /// The endpoints and the CA that the CLI context and the worker were last given.
    context: (Vec<String>, String),
    /// Whether the machine lacked its address at the last step.
    lacked_address: bool,
}

impl Agent {
    /// `dir` is the machine's data directory.
    pub fn new(env: Env, tasks: TaskGroup, dir: &Path) -> Self {
        Agent {
            rng: env.rngs.stream("machine.agent"),
            env,
            tasks,
            dir: dir.to_owned(),
            connection: None,
            failures: 0,
            last: SyncAnswer::default(),
            token: None,
            has_started_manager: false,
            context: Default::default(),
            lacked_address: false,
        }
    }

    /// Returns when the machine was removed from its cluster, and its nodes have stopped.
    pub fn run(mut self, host: &mut dyn Host) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut reported = None;
            loop {
                let pause = match self.step(host).await {
                    Ok(true) => return,
                    Ok(false) if self.change().is_some() => BUSY_INTERVAL,
                    // The worker reports problems with the managers.
                    Ok(false) | Err(Error::Remote(_)) => IDLE_INTERVAL,
                    Err(error) => {
                        if reported.as_ref() != Some(&error) {
                            host.say(&format!("Cannot update this machine; retrying. {error}"));
                        }
                        reported = Some(error);
                        IDLE_INTERVAL
                    }
                };
                self.env.clock.sleep(pause).await;
            }
        })
    }

    /// Runs `leave`. The machine's own agent may take some of the steps.
    pub fn leave<'a>(
        mut self,
        host: &'a mut dyn Host,
        options: &'a Leave,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let record = Record::read(&self.dir)?;
            let record = record.filter(|record| record.is_complete || record.is_removed);
            let record = record.ok_or_else(|| {
                Error::usage("this machine has not joined a cluster", "check --data-dir")
            })?;
            if !record.is_removed {
                if !network::is_reachable(&self.env, &record.worker()).await {
                    return Err(Error::local(
                        "the worker is not running, so it cannot stop its tasks",
                        "start it with `seaworthy init` or `seaworthy join`, and repeat this \
                         command; a dead machine is removed with `seaworthy node rm` on a manager",
                    ));
                }
                let force = options.force;
                self.sync(&record, Some(AgentAction::Leave { force }))
                    .await?;
            }
            self.wait_until_removed(host).await?;
            let (name, dir) = (&record.name, record.node_dir(TokenRole::Worker));
            if options.delete_volumes {
                let _lock = host.lock(&self.dir)?;
                host.delete_worker_files(&dir)?;
                record.delete()?;
                host.say(&format!(
                    "{name} has left the cluster. Its data is deleted."
                ));
            } else {
                let dir = dir.display();
                host.say(&format!(
                    "{name} has left the cluster. Its volumes remain in {dir}."
                ));
            }
            Ok(())
        })
    }

    /// Sends one request as the machine's worker.
    pub(crate) async fn sync(
        &mut self,
        record: &Record,
        action: Option<AgentAction>,
    ) -> Result<&SyncAnswer, Error> {
        let saved = worker::disk::read_membership(&record.node_dir(TokenRole::Worker));
        let (own, managers) = saved.ok_or_else(|| Error::local("the worker has no state", ""))?;
        let request = SyncRequest {
            cluster: own.cluster,
            worker: own.worker,
            incarnation: own.incarnation,
            action,
        };
        let remote = self.connect(record, managers)?;
        let result = remote.call(Call::<SyncMachine>::new().body(&request)).await;
        // A final refusal comes from a manager that works.
        if matches!(&result, Err(Error::Remote(error)) if error.retryable || error.outcome_unknown)
        {
            self.failures += 1;
        }
        self.last = result?.0;
        Ok(&self.last)
    }

    /// For `join` with a new invitation: retires a manager that was removed while the machine was
    /// off. Returns whether the worker was removed; none without a response, or during a change.
    pub(crate) async fn catch_up(
        &mut self,
        host: &mut dyn Host,
        record: &mut Record,
    ) -> Result<Option<bool>, Error> {
        if self.observe(record, None).await.is_err() || self.change().is_some() {
            return Ok(None);
        }
        if self.must_retire(record) {
            retire_manager(host, record).await?;
        }
        Ok(Some(self.last.is_worker_removed))
    }

    /// Returns whether the machine has left.
    async fn step(&mut self, host: &mut dyn Host) -> Result<bool, Error> {
        let Some(mut record) = Record::read(&self.dir)? else {
            return Ok(false);
        };
        if record.is_removed {
            let _lock = lock(host, &record)?;
            return host.stop(TokenRole::Worker, &record).await.map(|()| true);
        }
        if !record.is_complete {
            return Ok(false);
        }
        if self.follow_address(host, &mut record).await? {
            return Ok(false);
        }
        let admission = self.admission(&record)?;
        self.observe(&record, admission).await?;
        self.record_managers(host, &mut record).await?;
        let is_promoted = self.change() == Some(MachineChange::Promote);
        let is_starting = record.transition == Some(Transition::Starting);
        if self.must_retire(&record) {
            let _lock = lock(host, &record)?;
            retire_manager(host, &mut record).await?;
        } else if self.last.is_worker_removed && !record.is_manager {
            let _lock = lock(host, &record)?;
            (record.is_removed, record.is_complete) = (true, false);
            record.save()?;
            host.say(&format!("{} was removed from the cluster.", record.name));
            return host.stop(TokenRole::Worker, &record).await.map(|()| true);
        } else if is_promoted && record.is_manager && !self.is_member(&record) {
            let _lock = lock(host, &record)?;
            self.set_manager_aside(host, &mut record).await?;
        } else if is_promoted && self.is_member(&record) {
            if self.token.is_some() || is_starting && !self.has_started_manager {
                let _lock = lock(host, &record)?;
                self.start_manager(host, &mut record).await?;
            }
        } else if is_starting && self.change().is_none() {
            self.finish_promotion(host, &mut record).await?;
        }
        Ok(false)
    }

    /// Returns whether the machine lacks its address. It moves at the second such step, because a
    /// network that is being restarted may come back with the same address.
    async fn follow_address(
        &mut self,
        host: &mut dyn Host,
        record: &mut Record,
    ) -> Result<bool, Error> {
        let is_lost = network::has_lost_address(&self.env, record).await;
        let was_lost = std::mem::replace(&mut self.lacked_address, is_lost);
        if !(is_lost && was_lost) {
            return Ok(is_lost);
        }

        let setup = Setup {
            env: self.env.clone(),
            tasks: self.tasks.clone(),
            host: &mut *host,
            invitation: None,
        };
        setup.follow_address(record).await?;
        if record.has_moved {
            self.connection = None;
            host.restart(record).await?;
        }
        Ok(true)
    }

    async fn observe(&mut self, record: &Record, action: Option<AgentAction>) -> Result<(), Error> {
        self.sync(record, action).await?;
        if record.is_manager && !self.is_member(record) {
            self.env.clock.sleep(RETIREMENT_DELAY).await;
            self.sync(record, None).await?;
        }
        Ok(())
    }

    /// What the cluster must know until the manager of a promotion has its certificate. The machine
    /// generates the token, so a lost response loses no secret.
    fn admission(&mut self, record: &Record) -> Result<Option<AgentAction>, Error> {
        let is_promoted = self.change() == Some(MachineChange::Promote);
        let earlier = self.token.take();
        let text = match record.transition {
            None if is_promoted && !record.is_manager => {
                let own = credentials::load(TokenRole::Worker, record)?;
                let authority = own.trust().root.fingerprint();
                let token =
                    earlier.unwrap_or_else(|| JoinToken::generate(authority, &mut self.rng));
                self.token.insert(token).reveal().to_string()
            }
            Some(Transition::Starting)
                if credentials::load(TokenRole::Manager, record).is_err() =>
            {
                let path = record.token_file(TokenRole::Manager);
                fs::read_to_string(&path).map_err(|error| file_error(&path, error))?
            }
            _ => return Ok(None),
        };
        // The placeholder of a used token is no secret.
        Ok(text.parse::<JoinToken>().is_ok().then(|| {
            AgentAction::Admit(ManagerAdmission {
                token_hash: token_hash(&text),
                peer: record.peer(),
                http: record.http(),
            })
        }))
    }

    async fn start_manager(
        &mut self,
        host: &mut dyn Host,
        record: &mut Record,
    ) -> Result<(), Error> {
        self.has_started_manager = false;
        host.stop(TokenRole::Manager, record).await?;
        if let Some(token) = &self.token {
            record::write(&record.token_file(TokenRole::Manager), &token.reveal())?;
        }
        manager_config::update(record)?;
        (record.is_manager, record.transition) = (true, Some(Transition::Starting));
        record.save()?;
        host.start(TokenRole::Manager, record)?;
        self.has_started_manager = true;
        Ok(())
    }

    async fn finish_promotion(&self, host: &dyn Host, record: &mut Record) -> Result<(), Error> {
        let admin = Login::as_admin(record, self.env.clock.wall_ms())?;
        let options = client::Options {
            api_key: Some(admin.key),
            authority: admin.authority,
            ..client_options()
        };
        let remote = Remote::new(&self.env, &self.tasks, record.endpoints(), options);
        let key = credentials::create_machine_key(record, &remote).await?;
        let _lock = lock(host, record)?;
        host.save_context(record, key).await;
        credentials::erase_tokens(record)?;
        record.transition = None;
        record.save()?;
        host.say(&format!("{} is now a manager.", record.name));
        Ok(())
    }

    /// Makes room for a new manager. The old one may belong to the cluster before a restore, and
    /// have data that exists nowhere else.
    async fn set_manager_aside(
        &self,
        host: &mut dyn Host,
        record: &mut Record,
    ) -> Result<(), Error> {
        host.stop(TokenRole::Manager, record).await?;
        let dir = record.node_dir(TokenRole::Manager);
        let aside = dir.with_extension(format!("before-{}", self.env.clock.wall_ms()));
        fs::rename(&dir, &aside).map_err(|error| file_error(&dir, error))?;
        host.say(&format!(
            "The previous manager's data is in {}.",
            aside.display()
        ));
        retire_manager(host, record).await
    }

    async fn record_managers(&mut self, host: &dyn Host, record: &mut Record) -> Result<(), Error> {
        let (members, mut updated) = (&self.last.members, record.clone());
        // A founder that has always been alone has nobody to join.
        let is_alone = members.iter().all(|member| member.name == record.name);
        if !(self.last.is_worker_removed || is_alone && record.managers.is_empty()) {
            updated = updated.with_managers(members.clone());
        }
        if let Some(authority) = &self.last.authority {
            updated.authority.clone_from(authority);
        }
        if updated != *record {
            let _lock = lock(host, record)?;
            manager_config::update(&updated)?;
            updated.save()?;
            *record = updated;
        }
        let context = (record.endpoints(), record.authority.clone());
        if context != self.context {
            host.update_context(record, false).await;
            let path = record
                .node_dir(TokenRole::Worker)
                .join(worker::disk::FALLBACKS);
            // A full disk must not hold back a retirement, which frees space.
            if record::write(&path, &serde_json::json!(context.0).to_string()).is_ok() {
                self.context = context;
            }
        }
        Ok(())
    }

    async fn wait_until_removed(&mut self, host: &mut dyn Host) -> Result<(), Error> {
        let deadline = self.env.clock.now().plus(LEAVE_TIMEOUT);
        let mut shown = None;
        loop {
            let result = self.step(host).await;
            match result {
                Ok(true) => return Ok(()),
                Ok(false) if !self.last.is_worker_removed && self.change().is_none() => {
                    return Err(Error::local(
                        "the removal was cancelled",
                        "see: seaworthy events",
                    ));
                }
                _ if self.env.clock.now() >= deadline => {
                    result?;
                    let hint = "the removal continues in the background; see `seaworthy node ls` on a \
                         manager";
                    return Err(Error::local("the removal is not complete yet", hint));
                }
                _ => {}
            }
            let machine = self.last.machine.as_ref();
            let reason = machine.and_then(|machine| machine.waiting_for.clone());
            if let Some(new) = reason.filter(|reason| shown.as_ref() != Some(reason)) {
                host.say(&format!("Waiting for {new} ..."));
                shown = Some(new);
            }
            self.env.clock.sleep(BUSY_INTERVAL).await;
        }
    }

    fn change(&self) -> Option<MachineChange> {
        self.last.machine.as_ref()?.change
    }

    /// The id identifies a manager that has moved, and the address one that has not joined yet.
    /// But the name and the address of a removed machine may be those of its successor.
    fn is_member(&self, record: &Record) -> bool {
        let own = credentials::load(TokenRole::Manager, record).ok();
        let subject = own.as_ref().map(|own| &own.identity().subject);
        let trusts_address = subject.is_none() || !self.last.is_worker_removed;
        self.last.members.iter().any(|member| {
            subject == Some(&Subject::Manager(member.id))
                || trusts_address && member.name == record.name && member.peer == record.peer()
        })
    }

    /// A cluster can only order the deletion of its own data.
    fn must_retire(&self, record: &Record) -> bool {
        if !record.is_manager || self.is_member(record) {
            return record.transition == Some(Transition::Retiring);
        }
        let cluster = |role| credentials::load(role, record).map(|own| own.identity().cluster);
        match cluster(TokenRole::Manager) {
            Ok(own) => cluster(TokenRole::Worker) == Ok(own),
            Err(_) => record.transition.is_some() || !record.has_data(TokenRole::Manager),
        }
    }

    /// `managers` is the worker's list, which is current also on a machine from version 0.1.
    fn connect(&mut self, record: &Record, mut managers: Vec<String>) -> Result<Remote, Error> {
        let mut endpoints = record.endpoints();
        managers.retain(|manager| !endpoints.contains(manager));
        endpoints.extend(managers);
        let turn = self.failures % endpoints.len().max(1);
        endpoints.rotate_left(turn);
        let own = credentials::load(TokenRole::Worker, record)?;
        let fingerprint = own.certificate().fingerprint();
        if let Some((remote, known)) = &self.connection
            && *known == fingerprint
            && remote.endpoints == endpoints
        {
            return Ok(remote.clone());
        }
        let options = client::Options {
            certificate: Some(own),
            ..client_options()
        };
        let remote = Remote::new(&self.env, &self.tasks, endpoints, options);
        self.connection = Some((remote.clone(), fingerprint));
        Ok(remote)
    }
}

/// Stops the manager and deletes its data: it can never rejoin, and has the keys to the cluster.
pub(crate) async fn retire_manager(host: &mut dyn Host, record: &mut Record) -> Result<(), Error> {
    (record.is_manager, record.transition) = (false, Some(Transition::Retiring));
    record.save()?;
    host.stop(TokenRole::Manager, record).await?;
    delete_contents(&record.node_dir(TokenRole::Manager))?;
    host.update_context(record, true).await;
    record.transition = None;
    record.save()?;
    host.say(&format!("{} is no longer a manager.", record.name));
    Ok(())
}

/// Locks the data directory, unless a command has changed the record since it was read.
pub(crate) fn lock(host: &dyn Host, record: &Record) -> Result<Box<dyn Send + Sync>, Error> {
    let lock = host.lock(&record.dir)?;
    if Record::read(&record.dir)?.as_ref() != Some(record) {
        return Err(Error::local("another command has changed this machine", ""));
    }
    Ok(lock)
}

fn client_options() -> client::Options {
    client::Options {
        timeout: REQUEST_TIMEOUT,
        // A worker's certificate does not permit the query for the leader.
        follow_leader: false,
        ..client::Options::default()
    }
}

/// The directory and its subdirectories may be mount points, which are only emptied.
pub(crate) fn delete_contents(dir: &Path) -> Result<(), Error> {
    let failed = |error: io::Error| file_error(dir, error);
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        read => Vec::from_iter(read.map_err(failed)?),
    };
    for entry in entries {
        let path = entry.map_err(failed)?.path();
        let deleted = if path.is_dir() {
            fs::remove_dir_all(&path)
        } else {
            fs::remove_file(&path)
        };
        if let Err(error) = deleted
            && !fs::read_dir(&path).is_ok_and(|mut rest| rest.next().is_none())
        {
            return Err(file_error(&path, error));
        }
    }
    base::files::sync_dir(dir).map_err(failed)
}
