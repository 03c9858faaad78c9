//! The manager task: worker liveness, leases, and the loop that runs the reconciler.
//!
//! One task per manager. On the leader it answers workers (registrations, heartbeats, reports),
//! marks expired workers down, runs the scheduler and proposes its plans. On other nodes it only
//! reports when its node last heard from each worker, for a leader that asks.
//!
//! # Overview
//!
//! ```text
//!  workers ──▶ HTTP API of any node ──▶ replica loop ──▶ manager task of the leader ──▶ leader state
//!                    │                                      ▲      │
//!                    ▼                                      │      ▼
//!             last-seen table                         completions ◀── jobs (proposals, reads,
//!                                                                     requests to other managers)
//! ```
//!
//! [`run`] owns a `LeaderState` while its node leads, and nothing otherwise: state that is not in
//! the log is rebuilt in each term. All waiting happens in jobs, so heartbeats are answered while a
//! plan is computed or committed. The reconciler has its own thread.
//!
//! # Invariants
//!
//! - *Only a leader grants leases.* A heartbeat that needs a lease waits for a linearizable read
//!   that began after the heartbeat arrived. If a successor had been elected before, that read
//!   would have failed in this term. A successor that is elected later starts its lease wait later
//!   than the worker started its lease. The term is checked after the read, because the successor
//!   may answer the read of a deposed leader.
//! - *No grant between a decision and its entry.* While a plan is computed or in flight, a worker
//!   whose lease had expired gets no new one: the plan may rely on the expiry.
//! - *A leader acts on everything that earlier leaders committed.* It starts with a linearizable
//!   read, and calls wait for that read.
//! - *One reconciler pass at a time*, each on a state that includes the previous plan.
//! - *Silence counts only while the leader listened.* If this task was stalled, every worker gets a
//!   full timeout again. A leader without a majority steps down (check quorum), so a leader that
//!   led during the whole silence also had a majority during all of it.
//!
//! # Reading order
//!
//! - `registration`: validates registrations, heartbeats and reports
//! - `liveness` with `failure_detector`: last contact of each worker, and which workers have
//!   expired
//! - `suspects` with `prober`: which silent workers are unreachable, long before they expire
//! - `fitness`: what each machine is fit for, from the probes between workers
//! - `leases`: when leases expire
//! - `assignments`: the tasks that a worker must run
//! - `leader`: the state of one leader's term
//! - `jobs`: everything that waits
//! - [`repair`]: a task of its own, which replaces voters that are down
//! - [`calls`]: verdicts on ramps, also a task of its own; error budgets; roots of cascades
//! - [`acme`]: another task, which orders and renews the certificates of routes
//! - [`dry_run`]: what a change of a service would do
//!
//! # Caveats
//!
//! - A worker is marked down only after the whole timeout. Suspicion (phi) is only a metric.
//! - The check before a mass failure asks managers, not workers. If the leader's side of the
//!   network carries all traffic between managers but none from workers, and no worker reaches
//!   another manager, the workers are marked down.

pub mod acme;
pub mod assignments;
pub mod calls;
pub mod dry_run;
pub mod endpoints;
mod failure_detector;
mod fitness;
pub mod image_sources;
mod jobs;
mod leader;
mod leases;
mod liveness;
mod metrics;
mod prober;
pub mod registration;
pub mod repair;
mod suspects;
#[cfg(test)]
mod tests;

use base::error::{Code, Error};
use base::knobs::Knobs;
use base::types::{Epoch, Role, Term, WorkerId};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use jobs::Completion;
use leader::LeaderState;
use manager_api::{Condition, Handle, QueuedCall, Status, manager_addresses};
use rt::clock::Sleep;
use rt::{Clock, Env, Instant, IoThread, Journal};
use std::sync::Arc;
use telemetry::Metrics;
use tokio::sync::{mpsc, watch};
use worker_protocol::probe::ProbeTarget;
use worker_protocol::{Call, HeartbeatCall, Reply};

/// Everything that the manager and its jobs use. Clones share the same state.
#[derive(Clone)]
struct Context {
    clock: Clock,
    knobs: Arc<Knobs>,
    handle: Handle,
    status: watch::Receiver<Status>,
    metrics: Metrics,
    /// Records decisions that this node takes by itself.
    journal: Journal,
    /// Runs the reconciler.
    io_thread: IoThread,
    prober: Arc<prober::Prober>,
}

/// What wakes the manager task.
enum Wake {
    JobDone(Completion),
    Called(QueuedCall),
    /// The status, the fleet or the time has changed.
    StateChanged,
    /// The node is stopping.
    NodeStopping,
}

/// Runs the manager task until the node stops.
pub async fn run(
    env: Env,
    knobs: Knobs,
    handle: Handle,
    metrics: Metrics,
    mut calls: mpsc::Receiver<QueuedCall>,
) {
    metrics::reset_fleet(&metrics);
    let context = Context {
        clock: env.clock.clone(),
        knobs: Arc::new(knobs),
        status: handle.subscribe_status(),
        handle,
        metrics,
        journal: env.journal.clone(),
        io_thread: env.io_threads.open("reconciler"),
        prober: Arc::new(prober::Prober::new(env.net.clone())),
    };
    let (mut status, mut states) = (
        context.handle.subscribe_status(),
        context.handle.subscribe_cluster(),
    );
    let mut jobs = FuturesUnordered::new();
    let probes = env.tasks();
    if context.probes_workers() {
        probes.spawn(context.clone().verify_addresses());
    }
    let mut workers = base::map::PersistentMap::new();
    let mut timer = Timer::default();
    let mut leader: Option<LeaderState> = None;
    let mut wake = Wake::StateChanged;
    loop {
        // Check the role first, so that calls are answered for the current role.
        let term = leading_term(&status.borrow_and_update());
        if leader.as_ref().map(LeaderState::term) != term {
            if let Some(over) = leader.take() {
                over.end();
            }
            leader = term.map(|term| LeaderState::new(context.clone(), term));
        }
        let cluster = Arc::clone(&states.borrow_and_update());
        if !cluster.fleet.view.workers.is_shared(&workers) {
            workers.clone_from(&cluster.fleet.view.workers);
            context.prober.workers_changed.notify_one();
        }
        if let Some(leader) = &mut leader {
            leader.on_state(cluster);
        }
        match wake {
            Wake::JobDone(finished) => match &mut leader {
                Some(leader) if leader.term() == finished.term => {
                    leader.on_job_done(finished.result)
                }
                _ => leader::on_late_job(&context, finished.result),
            },
            Wake::Called(asked) => match (&asked.call, &mut leader) {
                (Call::LastSeen { workers }, _) => {
                    let reply = context.last_seen_reply(workers);
                    (asked.answer)(Ok(reply));
                }
                (&Call::Probe { manager }, _) => {
                    // Only a leader asks, and it waits for the answers.
                    let handle = context.handle.clone();
                    probes.spawn(async move {
                        let is_reached = handle.probe(manager, &[]).await.is_ok();
                        (asked.answer)(Ok(Reply::Probed { is_reached }));
                    });
                }
                (&Call::ProbeWorker { worker }, _) => {
                    let context = context.clone();
                    probes.spawn(async move {
                        let evidence = context.probe(worker).await;
                        (asked.answer)(evidence.into_reply());
                    });
                }
                (_, Some(leader)) => leader.on_call(asked),
                (_, None) => (asked.answer)(Err(not_leader(&context))),
            },
            Wake::StateChanged => {}
            Wake::NodeStopping => return,
        }
        if let Some(leader) = &mut leader {
            jobs.extend(leader.poll_jobs(calls.is_empty()));
        }
        timer.set(
            &context.clock,
            leader.as_ref().and_then(LeaderState::next_wake),
        );
        let rests = leader
            .as_ref()
            .is_some_and(|leader| leader.can_wait(context.clock.now()));
        wake = tokio::select! {
            biased; // Completions free capacity, so they go first; then calls; then state changes.
            Some(finished) = jobs.next() => Wake::JobDone(finished),
            asked = calls.recv() => asked.map_or(Wake::NodeStopping, Wake::Called),
            turned = status.wait_for(|status| leading_term(status) != term) => {
                turned.map_or(Wake::NodeStopping, |_| Wake::StateChanged)
            }
            changed = states.changed(), if !rests => changed.map_or(Wake::NodeStopping, |()| Wake::StateChanged),
            () = timer.fired() => Wake::StateChanged,
        };
    }
}

/// The current term, if this node leads.
fn leading_term(status: &Status) -> Option<Term> {
    let leads = status.role == Role::Leader && status.condition == Condition::Running;
    leads.then_some(status.term)
}

/// The error for a call that reached a node that does not lead.
fn not_leader(context: &Context) -> Error {
    let leader = context.status.borrow().leader_info();
    Error::new(Code::NotLeader, "this manager is no longer the leader")
        .leader(leader)
        .hint("retry with any manager")
}

impl Context {
    /// The reply to a successful registration.
    fn registration_reply(&self, worker: WorkerId, epoch: Epoch) -> Reply {
        let status = self.status.borrow();
        Reply::Registered {
            cluster: status.cluster_id,
            worker,
            epoch,
            managers: manager_addresses(&status),
            certificate: None,
            adopted_from: self.handle.cluster().backup.adopted().collect(),
        }
    }

    /// The reply to a heartbeat.
    fn heartbeat_reply(
        &self,
        call: &HeartbeatCall,
        assignments_version: u64,
        lease_ms: u64,
        probes: Option<Vec<ProbeTarget>>,
        floating_ip_generation: u64,
    ) -> Reply {
        let pace = self.knobs.worker_heartbeat_interval();
        let is_usual = pace == self.knobs.worker_heartbeat;
        let heartbeat_interval_ms = u64::try_from(pace.as_millis()).unwrap_or(u64::MAX);
        Reply::Heartbeat {
            number: call.number,
            epoch: call.epoch,
            assignments_version,
            lease_ms,
            heartbeat_interval_ms: (!is_usual).then_some(heartbeat_interval_ms),
            managers: manager_addresses(&self.status.borrow()),
            probes,
            floating_ip_generation,
        }
    }

    /// How long ago this node's own API heard from `workers`.
    fn last_seen_reply(&self, workers: &[WorkerId]) -> Reply {
        let ago = self.handle.last_seen().ago(workers, self.clock.now());
        let ms = |span: std::time::Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
        Reply::LastSeen {
            ago_ms: ago.into_iter().map(|(id, ago)| (id, ms(ago))).collect(),
        }
    }
}

/// A timer that is only ever moved to an earlier time. It may fire without need.
#[derive(Default)]
struct Timer {
    /// The deadline and its sleep.
    set: Option<(Instant, Sleep)>,
}

impl Timer {
    /// Fires at `at` or earlier.
    fn set(&mut self, clock: &Clock, at: Option<Instant>) {
        let Some(at) = at else { return };
        if self.set.as_ref().is_none_or(|(set, _)| at < *set) {
            self.set = Some((at, clock.sleep_until(at)));
        }
    }

    /// Completes when the timer fires. Cancel safe.
    async fn fired(&mut self) {
        match &mut self.set {
            Some((_, sleep)) => sleep.await,
            None => std::future::pending().await,
        }
        self.set = None;
    }
}
