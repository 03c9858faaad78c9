//! The worker as a client of managers, over HTTP and JSON (`worker_protocol`).
//!
//! ```text
//!   connect -> register -> heartbeats and reports on one connection,
//!      ^                   long polls for assignments on another,
//!      |                   and for the tasks behind published ports on a third
//!      +------- disconnect <- registration over, refused, or no answer for `worker_silence_max`
//! ```
//!
//! A registration belongs to the cluster, not to one manager. If a manager does not answer or
//! cannot help, the worker sends the same heartbeats and reports to the next one, without a new
//! registration. It registers again only when no manager has answered for a while, or when a
//! manager says that the registration is over. So an election or the loss of a manager adds no
//! entries to the cluster's log.
//!
//! A removed worker learns about its removal when it registers: it stops its tasks, and then
//! registers only rarely, in case the cluster is restored to an older state.
//!
//! Each of the connections tries the managers round robin by itself, with the pool and the pauses
//! of [`client`]. This module makes no decisions: it sends the messages of the core
//! ([`Outbox`]), and returns the answers as inputs of the core ([`ManagerEvent`]).

pub(crate) mod managers;
pub(crate) mod outbox;
pub(crate) mod preparations;
pub(crate) mod pulls;
pub(crate) mod security;

mod endpoints;
mod long_poll;
mod reports;

use crate::core::types::{Heartbeat, Input};
use crate::disk::Disk;
use crate::manager_client::managers::Managers;
use crate::manager_client::outbox::{Message, Outbox};
use crate::manager_client::security::Security;
use crate::task::types::millis;
use crate::traffic::Catalog;
use api_types::operation::Response as ResponseType;
use api_types::operations::{PollAssignments, RegisterWorker, SendHeartbeat, SendReports};
use api_types::params::{
    ASSIGNMENTS_VERSION, CLUSTER, EPOCH, INCARNATION, TIMEOUT_MS, WAIT_MS, WORKER,
};
use api_types::{Call, Operation};
use base::error::{Code, Error};
use base::knobs::Knobs;
use base::sync::lock;
use base::types::{ClusterId, Epoch, Incarnation, WorkerId};
use client::{Attempts, Pool, Retry, request};
use rand_chacha::ChaCha8Rng;
use rand_core::Rng;
use rt::connection::{Connection, RawResponse};
use rt::{Clock, Instant, Net, TaskGroup};
use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use worker_protocol::report::{MachineInfo, Registration, Report, WorkerReports};
use worker_protocol::{AssignmentsAnswer, HeartbeatCall, RegisterCall, Reply};

/// Distinct reasons that are logged between two registrations.
const REASONS_MAX: usize = 16;

/// Delays before the next registration with busy managers.
const BUSY_PAUSES: u32 = 2;
/// Delays between two registrations of a removed worker. They double up to the maximum.
const REMOVED_PAUSES: u32 = 16;

/// An event for the worker's main loop.
#[derive(Debug)]
pub(crate) enum ManagerEvent {
    /// A connection to a manager was opened.
    Connected { manager: String },
    /// The registration, or an attempt to begin one, has ended.
    Disconnected { reason: String },
    /// An input for the core.
    Input(Input),
}

/// Why a request failed.
#[derive(Debug)]
enum Failure {
    /// Another manager may help, or the same one later.
    TryNext(String),
    /// The managers are overloaded.
    Busy(String),
    /// The registration is over or never began.
    Over(String),
    /// The cluster has removed this worker.
    Removed(String),
    /// The worker's main loop has ended.
    Gone,
}

/// The worker as the cluster has registered it.
struct Registered {
    cluster: ClusterId,
    /// The worker's id in the cluster.
    worker: WorkerId,
    epoch: Epoch,
    /// Version of the worker's assignments when the registration began.
    assignments_version: u64,
    /// Incarnation of the worker's disk.
    incarnation: Incarnation,
    /// Newest version of the assignments that a heartbeat response has named.
    announced: watch::Sender<u64>,
    working: watch::Sender<long_poll::Working>,
}

impl Registered {
    fn empty_reports(&self) -> WorkerReports {
        WorkerReports {
            worker: self.worker,
            epoch: self.epoch,
            incarnation: self.incarnation,
            ..WorkerReports::default()
        }
    }

    /// A heartbeat response names version `assignments_version` of the assignments.
    fn announce_version(&self, assignments_version: u64) {
        self.announced.send_if_modified(|announced| {
            let has_changed = assignments_version > *announced;
            *announced = (*announced).max(assignments_version);
            has_changed
        });
    }
}

/// Registers the worker and exchanges messages with managers.
pub(crate) struct ManagerClient {
    pub(crate) net: Net,
    /// For timeouts and delays.
    pub(crate) clock: Clock,
    /// Runs the connections.
    pub(crate) tasks: TaskGroup,
    /// Stores the list of managers.
    pub(crate) disk: Disk,
    /// Messages to send.
    pub(crate) outbox: Arc<Outbox>,
    /// Events for the main loop.
    pub(crate) events: mpsc::Sender<ManagerEvent>,
    /// What the worker reports about its machine.
    pub(crate) machine: MachineInfo,
    /// The join token.
    pub(crate) token: Option<String>,
    pub(crate) managers: Mutex<Managers>,
    pub(crate) security: Security,
    pub(crate) mounts: crate::mounts::Mounts,
    pub(crate) image_peers: crate::image_peers::ImagePeers,
    /// The tasks behind published ports.
    pub(crate) catalog: watch::Sender<Catalog>,
    /// When managers last responded to a heartbeat.
    pub(crate) last_heartbeat: watch::Sender<Instant>,
    /// The newest generation among the floating IPs, according to that response.
    pub(crate) floating_ip_generation: watch::Sender<u64>,
    pub(crate) probes: Arc<crate::probes::Probes>,
    pub(crate) rng: Mutex<ChaCha8Rng>,
    pub(crate) pulls: watch::Sender<crate::manager_client::pulls::Wanted>,
    pub(crate) preparations: watch::Sender<preparations::Wanted>,
    pub(crate) knobs: Knobs,
    /// Heartbeat interval that the leader asks for, if it needs a shorter one than usual.
    pub(crate) heartbeat_interval: Mutex<Option<Duration>>,
}

/// One of the connections of a registration, with its position in the list of managers.
struct Channel {
    /// Position in the round robin over the managers.
    turn: u64,
    /// The manager that it was last connected to, `host:port`.
    manager: String,
    /// Has the connection between two requests. Channels share none, so a heartbeat never waits for
    /// a new connection because a long poll took the idle one.
    pool: Pool,
    attempts: Attempts,
    affinity: long_poll::Affinity,
    /// Whether a registration began since this flag was last reset.
    is_registered: bool,
}

impl ManagerClient {
    /// Registers again whenever a registration ends, with delays, until the worker's main loop
    /// ends.
    pub(crate) async fn run(self) {
        // Random, so that not all workers begin with the same manager.
        let turn = lock(&self.rng).next_u64();
        let mut calls = self.channel(turn);
        let (mut polls, mut endpoints) = (self.channel(turn), self.channel(turn));
        let mut logged = BTreeSet::new();
        let mut failures: usize = 0;
        loop {
            let failure = self
                .run_registration(&mut calls, &mut polls, &mut endpoints)
                .await;
            polls.disconnect(false);
            endpoints.disconnect(false);
            let is_busy = matches!(failure, Failure::Busy(_));
            let (reason, moves_on, pauses) = match failure {
                Failure::TryNext(reason) => (reason, true, 1),
                // All managers forward to the same leader: wait, and keep the manager.
                Failure::Busy(reason) => (reason, false, BUSY_PAUSES),
                Failure::Over(reason) => (reason, false, 1),
                Failure::Removed(reason) => (reason, true, REMOVED_PAUSES),
                Failure::Gone => return,
            };
            if std::mem::take(&mut calls.is_registered) {
                logged.clear();
                failures = 0;
            }
            if logged.len() < REASONS_MAX && logged.insert(reason.clone()) {
                // Log each reason once until the next registration, because every retry fails with
                // the same one.
                let (worker, manager) = (&self.machine.name, self.manager(&calls));
                if is_busy {
                    tracing::info!(worker, manager, reason, "managers are busy, retrying");
                } else {
                    tracing::warn!(worker, manager, reason, "not registered with the cluster");
                }
            }
            let event = ManagerEvent::Disconnected { reason };
            if self.send_event(event).await.is_err() {
                return;
            }
            calls.disconnect(moves_on);
            failures += 1;
            let known = lock(&self.managers).count();
            if failures > known {
                // All of them may have been replaced since the last response to a poll.
                let fallbacks = self.disk.fallback_managers().await;
                lock(&self.managers).fallbacks = fallbacks;
                failures = 0;
            }
            for _ in 0..pauses {
                self.pause(&mut calls).await;
            }
        }
    }

    /// Registers, then exchanges messages until the registration ends.
    async fn run_registration(
        &self,
        calls: &mut Channel,
        polls: &mut Channel,
        endpoints: &mut Channel,
    ) -> Failure {
        let registered = match self.register(calls).await {
            Ok(registered) => registered,
            Err(failure) => return failure,
        };
        calls.attempts.reset();
        calls.is_registered = true;
        polls.affinity = Default::default();
        endpoints.affinity = Default::default();
        tokio::select! {
            // The first failure is the reason. If both fail together, that of the calls is more
            // precise.
            biased;
            failure = self.send_messages(calls, &registered) => failure,
            failure = self.poll_assignments(polls, &registered) => failure,
            failure = self.poll_endpoints(endpoints, &registered) => failure,
        }
    }

    /// Registers with the current manager.
    async fn register(&self, calls: &mut Channel) -> Result<Registered, Failure> {
        let connection = self.connect(calls).await?;
        let manager = calls.manager.clone();
        calls.pool.release(&manager, connection);
        self.outbox.begin();
        self.send_event(ManagerEvent::Connected { manager }).await?;
        // The core answers immediately, unless the disk is stalled.
        let timeout = self.knobs.worker_call_timeout;
        let registration = self.clock.timeout(timeout, self.outbox.next_registration());
        let registration: Box<Registration> = registration
            .await
            .map_err(|_| Failure::TryNext("this worker's state cannot be written".to_owned()))?;
        let incarnation = registration.identity.incarnation;
        let (old_epoch, old_version) = (registration.epoch, registration.assignments_version);
        let pending = self.security.request_certificate();
        let call = Call::<RegisterWorker>::new().body(&RegisterCall {
            token: self.token.clone(),
            signing_request: pending.as_ref().map(|pending| pending.request.clone()),
            machine: self.machine.clone(),
            worker_state: *registration,
        });
        // Registrations may have to queue.
        let reply = self.call(calls, call, timeout).await;
        let reply = reply.map_err(|failure| match failure {
            // This manager may belong to another cluster, restored from a backup of the worker's.
            Failure::Over(reason) => Failure::TryNext(reason),
            other => other,
        })?;
        let (cluster, worker, epoch, managers, certificate, adopted_from) = match reply {
            Reply::Registered {
                cluster,
                worker,
                epoch,
                managers,
                certificate,
                adopted_from,
            } => (cluster, worker, epoch, managers, certificate, adopted_from),
            Reply::Removed { worker, reason } => {
                *lock(&self.heartbeat_interval) = None; // No leader waits for its heartbeats.
                self.send_input(Input::Removed { worker }).await?;
                return Err(Failure::Removed(reason));
            }
            other => return Err(unexpected(&other)),
        };
        self.learn(&managers).await;
        if let Some(pending) = pending {
            let certificate = certificate.as_deref();
            let accepting = self.security.accept(pending, certificate, cluster, worker);
            accepting.await;
            // The next connection shows the certificate.
            calls.disconnect(false);
            calls.manager = self.manager(calls);
        }
        let assignments_version = if epoch == old_epoch { old_version } else { 0 };
        for from in adopted_from {
            self.send_input(Input::Adopted { from, by: cluster })
                .await?;
        }
        self.send_input(Input::Registered {
            cluster,
            worker,
            epoch,
        })
        .await?;
        Ok(Registered {
            cluster,
            worker,
            epoch,
            assignments_version,
            incarnation,
            announced: watch::Sender::new(0),
            working: watch::Sender::new(long_poll::Working::of(calls)),
        })
    }

    /// Sends heartbeats and reports as they arrive in the outbox.
    async fn send_messages(&self, calls: &mut Channel, registered: &Registered) -> Failure {
        let (mut last_response, len_max) = (self.clock.now(), self.knobs.worker_report_len_max);
        loop {
            let failure = match self.outbox.next_message(len_max).await {
                Message::RegistrationRejected(why) => return Failure::Over(why),
                Message::Heartbeat(heartbeat) => {
                    self.send_heartbeat(calls, registered, heartbeat).await
                }
                Message::Reports(reports) => self.send_reports(calls, registered, reports).await,
                Message::Unsaved(reports) => self.send_unsaved(calls, registered, reports).await,
                Message::Preparations(results) => {
                    self.send_preparations(calls, registered, results).await
                }
                Message::Addresses(reports) => {
                    self.send_addresses(calls, registered, reports).await
                }
                Message::Storage(report) => self.send_storage(calls, registered, report).await,
                Message::Shutdown => self.send_shutdown(calls, registered).await,
            };
            match failure {
                Ok(()) => {
                    last_response = self.clock.now();
                    registered.on_response(calls);
                    calls.attempts.reset();
                }
                Err(Failure::TryNext(reason) | Failure::Busy(reason)) => {
                    // After a change of the list, the next turn could be the same manager.
                    calls.turn = lock(&self.managers).turn_of(&calls.manager, calls.turn);
                    if self.clock.now().since(last_response) >= self.knobs.worker_silence_max {
                        return Failure::TryNext(reason);
                    }
                    tracing::debug!(
                        manager = self.manager(calls),
                        reason,
                        "trying the next manager"
                    );
                    calls.disconnect(true);
                    self.pause(calls).await;
                }
                Err(failure) => return failure,
            }
        }
    }

    async fn send_heartbeat(
        &self,
        calls: &mut Channel,
        registered: &Registered,
        heartbeat: Heartbeat,
    ) -> Result<(), Failure> {
        let call = Call::<SendHeartbeat>::new().with(&CLUSTER, registered.cluster);
        let call = call.body(&HeartbeatCall {
            worker: registered.worker,
            number: heartbeat.number,
            epoch: heartbeat.epoch,
            incarnation: registered.incarnation,
            assignments_version: heartbeat.assignments_version,
            reports: heartbeat.reports,
            authority: 0,
            cannot_save: self.outbox.cannot_save(),
            probes: self.probes.status(),
        });
        match self.call(calls, call, self.request_timeout()).await? {
            Reply::Heartbeat {
                number,
                epoch,
                assignments_version,
                lease_ms,
                heartbeat_interval_ms,
                managers,
                probes,
                floating_ip_generation,
            } => {
                registered.announce_version(assignments_version);
                self.probes.follow(probes.as_deref());
                self.floating_ip_generation
                    .send_replace(floating_ip_generation);
                self.last_heartbeat.send_replace(self.clock.now());
                *lock(&self.heartbeat_interval) = heartbeat_interval_ms.map(Duration::from_millis);
                let answered = Input::HeartbeatAnswered {
                    heartbeat: number,
                    epoch,
                    assignments_version,
                    lease_ms,
                    heartbeat_interval_ms,
                };
                self.send_input(answered).await?;
                // A stalled disk must not delay the next heartbeat. The write stays queued.
                let (limit, learning) = (self.knobs.worker_retry_min, self.learn(&managers));
                self.clock.timeout(limit, learning).await.ok();
                Ok(())
            }
            other => Err(unexpected(&other)),
        }
    }

    async fn send_reports(
        &self,
        calls: &mut Channel,
        registered: &Registered,
        reports: Vec<Report>,
    ) -> Result<(), Failure> {
        let oldest = reports.first().map_or(0, |report| report.number);
        let call = Call::<SendReports>::new().with(&CLUSTER, registered.cluster);
        let call = call.body(&WorkerReports {
            reports,
            ..registered.empty_reports()
        });
        match self.call(calls, call, self.request_timeout()).await? {
            Reply::Acknowledged {
                incarnation,
                number,
            } if incarnation == registered.incarnation && number >= oldest => {
                self.outbox.acknowledged(number);
                let acknowledged = Input::Acknowledged {
                    incarnation,
                    number,
                };
                self.send_input(acknowledged).await
            }
            Reply::Acknowledged { number, .. } => Err(Failure::TryNext(format!(
                "sent reports from number {oldest} on, but the acknowledged number is {number}"
            ))),
            other => Err(unexpected(&other)),
        }
    }

    /// Polls for assignments in a loop. Stores the list of managers from each response.
    async fn poll_assignments(&self, polls: &mut Channel, registered: &Registered) -> Failure {
        let mut assignments_version = registered.assignments_version;
        loop {
            let asked = self.clock.now();
            let asking = async {
                tokio::select! {
                    biased; // If both are ready, the response contains the new assignments.
                    answer = self.poll(polls, registered, assignments_version) => answer,
                    () = self.poll_is_stale(registered, assignments_version) => Err(Failure::TryNext(
                        "this manager does not return the newest assignments".to_owned(),
                    )),
                }
            };
            let answer = match asking.await {
                Ok(answer) => answer,
                Err(Failure::TryNext(reason) | Failure::Busy(reason)) => {
                    tracing::debug!(
                        manager = self.manager(polls),
                        reason,
                        "cannot fetch assignments"
                    );
                    polls.disconnect(true);
                    self.pause(polls).await;
                    continue;
                }
                Err(failure) => return failure,
            };
            self.learn(&answer.managers).await;
            self.security.hear(&answer);
            if let Some(reason) = self.security.renewal_reason() {
                return Failure::Over(reason.to_owned());
            }
            self.preparations
                .send_if_modified(|wanted| wanted.set_site_images(&answer.pulls));
            self.pulls.send_replace((registered.worker, answer.pulls));
            let changed = answer.assignments.filter(|given| {
                given.epoch == registered.epoch && given.assignments_version > assignments_version
            });
            if let Some(given) = changed {
                assignments_version = given.assignments_version;
                self.mounts.assign(answer.storage, &answer.preparations);
                lock(&self.image_peers.sources).clone_from(&answer.preparations.image_sources);
                self.preparations.send_if_modified(|wanted| {
                    wanted.assign(registered.worker, &given.tasks, answer.preparations)
                });
                if let Err(failure) = self.send_input(Input::Assigned(given)).await {
                    return failure;
                }
                polls.attempts.reset();
            } else if self.is_too_soon(asked) {
                // An empty response without a wait: pause, to avoid a tight loop with such a
                // manager.
                self.pause(polls).await;
            } else {
                polls.attempts.reset();
            }
        }
    }

    /// Completes some time after a heartbeat response has named assignments newer than
    /// `assignments_version`. The polled manager is then behind or dead, and without this check the
    /// worker would notice only after the whole poll timeout (deploy-and-scale, seed 153).
    async fn poll_is_stale(&self, registered: &Registered, assignments_version: u64) {
        let mut announced = registered.announced.subscribe();
        if announced
            .wait_for(|announced| *announced > assignments_version)
            .await
            .is_err()
        {
            return std::future::pending().await;
        }
        // A manager that has the newest assignments answers within this time, even over a slow
        // connection.
        self.clock.sleep(self.request_timeout()).await;
    }

    /// Whether a response to a request sent at `asked` arrived too early to have waited for news.
    fn is_too_soon(&self, asked: Instant) -> bool {
        self.clock.now().since(asked) < self.knobs.worker_retry_min
    }

    /// Polls once for assignments newer than `assignments_version`.
    async fn poll(
        &self,
        polls: &mut Channel,
        registered: &Registered,
        assignments_version: u64,
    ) -> Result<AssignmentsAnswer, Failure> {
        let call = Call::<PollAssignments>::new()
            .with(&WORKER, registered.worker)
            .with(&CLUSTER, registered.cluster)
            .with(&EPOCH, registered.epoch)
            .with(&INCARNATION, registered.incarnation)
            .with(&ASSIGNMENTS_VERSION, assignments_version)
            .with(&WAIT_MS, millis(self.knobs.worker_poll_wait));
        let limit = self.knobs.worker_poll_wait + self.knobs.worker_call_timeout;
        self.long_poll(polls, registered, call, limit).await
    }

    async fn call<O>(
        &self,
        channel: &mut Channel,
        call: Call<O>,
        limit: Duration,
    ) -> Result<Reply, Failure>
    where
        O: Operation,
        O::Response: ResponseType<Value = Reply>,
    {
        // The manager's timeout is a little shorter than the worker's, so that the worker receives
        // its error.
        let node_limit = NonZeroU64::new(millis(limit * 9 / 10));
        let call = call.with_some(&TIMEOUT_MS, node_limit);
        match self.send_request(channel, call, limit).await? {
            Reply::RegistrationEnded { reason } => Err(Failure::Over(reason)),
            reply => Ok(reply),
        }
    }

    /// Sends a request and reads the response.
    async fn send_request<O: Operation>(
        &self,
        channel: &mut Channel,
        call: Call<O>,
        limit: Duration,
    ) -> Result<<O::Response as ResponseType>::Value, Failure> {
        let connection = self.connect(channel).await?;
        let (manager, pool, call) = (&channel.manager, &channel.pool, call.into_parts());
        let path = call.route.path;
        let request = request::build(manager, call, None).map_err(no_response)?;
        // All calls of workers may be repeated, so an unknown outcome does not matter.
        let sending = pool.exchange(manager, connection, request, limit, false);
        let raw = sending.await.map_err(no_response)?;
        if !raw.status.is_success() {
            return Err(refused(path, &raw));
        }
        let decoded = O::Response::decode(&raw.body);
        decoded.map_err(|error| Failure::TryNext(format!("{path}: {error}")))
    }

    /// Takes the channel's connection, or opens one to the manager whose turn it is.
    async fn connect(&self, channel: &mut Channel) -> Result<Connection, Failure> {
        if let Some(connection) = channel.pool.take(&channel.manager) {
            return Ok(connection);
        }
        channel.manager = self.manager(channel);
        let (manager, pool) = (&channel.manager, &channel.pool);
        let open = || self.security.connect(&self.net, &self.tasks, manager);
        let opening = pool.connection(manager, self.request_timeout(), open);
        opening.await.map_err(no_response)
    }

    fn channel(&self, turn: u64) -> Channel {
        let retry = Retry::unlimited(self.knobs.worker_retry_min, self.knobs.worker_retry_max);
        Channel {
            turn,
            manager: String::new(),
            pool: Pool::new(self.clock.clone()),
            attempts: Attempts::idempotent(&retry),
            affinity: Default::default(),
            is_registered: false,
        }
    }

    /// The manager whose turn it is.
    fn manager(&self, channel: &Channel) -> String {
        lock(&self.managers).at(channel.turn)
    }

    /// Updates the list of managers, and saves it for the next start of the worker.
    async fn learn(&self, managers: &[String]) {
        let has_changed = lock(&self.managers).update(managers);
        if has_changed && let Err(error) = self.disk.save_managers(managers).await {
            tracing::warn!(%error, "cannot save the list of managers");
        }
    }

    /// Waits before the next attempt on a channel.
    async fn pause(&self, channel: &mut Channel) {
        // A leader that asks for frequent heartbeats also marks a worker down quickly.
        let longest = lock(&self.heartbeat_interval).unwrap_or(Duration::MAX);
        let pause = channel.attempts.pause(longest, &mut lock(&self.rng));
        self.clock.sleep(pause).await;
    }

    /// Timeout of connecting, and of a request within a registration. After a dead manager, the
    /// worker must reach another one before it is marked down (`Knobs::worker_heartbeat_interval`).
    fn request_timeout(&self) -> Duration {
        let pace = *lock(&self.heartbeat_interval);
        let usual = self.knobs.worker_call_timeout;
        pace.map_or(usual, |pace| usual.min(2 * pace))
    }

    /// Sends an event to the worker's main loop.
    async fn send_event(&self, event: ManagerEvent) -> Result<(), Failure> {
        self.events.send(event).await.map_err(|_| Failure::Gone)
    }

    async fn send_input(&self, input: Input) -> Result<(), Failure> {
        self.send_event(ManagerEvent::Input(input)).await
    }
}

impl Channel {
    /// Closes the connection; switches to the next manager if `moves_on`.
    fn disconnect(&mut self, moves_on: bool) {
        self.pool.clear();
        self.turn = self.turn.wrapping_add(u64::from(moves_on));
    }
}

fn no_response(error: Error) -> Failure {
    Failure::TryNext(error.message)
}

/// Converts an error response. A conflict that is not retryable concerns the registration.
fn refused(path: &str, raw: &RawResponse) -> Failure {
    match serde_json::from_slice::<Error>(&raw.body) {
        Ok(error) if error.code == Code::Conflict && !error.retryable => {
            Failure::Over(error.to_string())
        }
        Ok(error) if error.code == Code::Overloaded => Failure::Busy(error.to_string()),
        Ok(error) => Failure::TryNext(error.to_string()),
        Err(_) => Failure::TryNext(format!("{path} returned {}", raw.status)),
    }
}

/// A response of the wrong type.
fn unexpected(reply: &Reply) -> Failure {
    Failure::TryNext(format!("unexpected response: {reply:?}"))
}
