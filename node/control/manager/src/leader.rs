//! State of one leader's term: what is not in the log, which calls wait, and what to do next.
//!
//! Nothing here blocks. Calls, completed jobs and the time come in. Replies go out immediately, and
//! [`LeaderState::poll_jobs`] hands new jobs to the loop: at most one of each kind at a time,
//! except registrations. `expired_workers` marks workers down, `unfit_workers` marks them unfit,
//! and `passes` runs the reconciler.

mod expired_workers;
mod passes;
mod unfit_workers;

use super::fitness::Assessor;
use super::jobs::{self, Heartbeat, Job, JobResult, PendingReport};
use super::leases::Leases;
use super::liveness::{Liveness, unadopted_contacts};
use super::registration::{self, Decision};
use super::suspects::Suspects;
use super::{Context, leading_term, not_leader};
use crate::metrics::{TaskCounts, reset_fleet};
use base::error::{Code, Error};
use base::knobs::Knobs;
use base::types::{NodeId, Term, WorkerId};
use manager_api::{Answer, QueuedCall};
use rt::Instant;
use scheduler::Reconciler;
use state::ClusterState;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use unfit_workers::must_lose_lease;
use worker_protocol::floating_ip::newest_generation;
use worker_protocol::report::WorkerReports;
use worker_protocol::{Call, HeartbeatCall, RegisterCall, Reply};

/// The manager checks the time this often per worker timeout, to notice when it was stalled.
const CHECKS_PER_TIMEOUT: u32 = 6;

/// If the leader's time advances by more than this between two updates, the wall clock was set. The
/// monotonic clock and a wall clock that is being slewed differ by less between two entries of a
/// busy cluster.
const CLOCK_STEP_MS: u64 = 100;

/// Jobs of the leader that are in flight, at most one of each kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct InFlight {
    /// Waits until everything that earlier leaders committed is applied.
    catching_up: bool,
    /// Confirms its leadership for heartbeats that need a lease.
    confirming: bool,
    /// Proposes reports.
    reporting: bool,
    /// Proposes what a heartbeat says of a disk. Later heartbeats repeat what is missing.
    recording_disk: bool,
    /// Proposes the results of probes. The next assessment repeats what is missing.
    recording_fitness: bool,
    /// Asks other managers about workers that are late.
    comparing_reach: bool,
    /// Computes or proposes a plan.
    planning: bool,
    /// Marks workers down, or asks other managers about them first.
    checking_liveness: bool,
}

/// When the next reconciler pass is due.
#[derive(Debug)]
struct ReconcileTimer {
    /// Index of the fleet that the last pass used. None: no pass yet, or it must be repeated.
    seen_index: Option<u64>,
    not_before: Instant,
    /// When a pass is due although nothing changed, milliseconds of the wall clock.
    wake_ms: Option<u64>,
    /// Whether the last pass produced changes: its plan is in flight or was just applied.
    had_changes: bool,
}

/// State of one leader's term.
pub(super) struct LeaderState {
    context: Context,
    term: Term,
    /// The applied state.
    cluster: Arc<ClusterState>,
    /// Whether everything that earlier leaders committed is applied.
    caught_up: bool,
    in_flight: InFlight,
    /// When `on_state` ran last.
    updated_at: Instant,
    /// A monotonic instant of this term and the time that it corresponds to, milliseconds.
    time: (Instant, u64),
    /// Since when the leader's time has followed the monotonic clock, milliseconds.
    clock_stable_since_ms: u64,
    liveness: Liveness,
    suspects: Suspects,
    next_suspects_check: Instant,
    /// Workers whose mark as unreachable is being set or cleared.
    recording_reachability: BTreeSet<WorkerId>,
    /// When it may next record how far log time is ahead of its wall clock.
    next_clock_record: Instant,
    assessor: Assessor,
    next_assessment: Instant,
    next_reach_check: Instant,
    /// When this manager may try again to give up the leadership because its machine is unfit.
    next_unfit_transfer: Instant,
    leases: Leases,
    /// Calls that arrived before `caught_up`.
    early_calls: Vec<QueuedCall>,
    /// Heartbeats that need a lease and wait for a leadership confirmation.
    unconfirmed: Vec<Heartbeat>,
    /// Confirmed heartbeats that wait for the plan in flight.
    confirmed: Vec<Heartbeat>,
    /// The instant for which the last plan was computed.
    planned_at: Instant,
    /// The workers whose shortened leases that plan may take for expired.
    planned_without: BTreeSet<WorkerId>,
    /// Reports that wait to be proposed, with their sizes in bytes.
    pending_reports: Vec<(PendingReport, usize)>,
    report_bytes: usize,
    /// When the reports must be proposed at the latest.
    report_deadline: Instant,
    /// New jobs that `poll_jobs` hands to the loop.
    new_jobs: Vec<Job>,
    /// Registrations in flight.
    registrations: usize,
    /// Registrations that wait, with their arrival times. If a thousand workers start at once, they
    /// are queued, not rejected.
    queued_registrations: VecDeque<(Instant, RegisterCall, Answer)>,
    /// Replaced by an empty one during a pass.
    reconciler: Reconciler,
    /// Task counts as of the last pass.
    task_counts: TaskCounts,
    reconcile_timer: ReconcileTimer,
    /// The last entry whose events were counted in the metrics.
    counted_index: u64,
    /// Earliest time of the next liveness check.
    next_liveness_check: Instant,
    /// The manager that gets the leadership next.
    transfer_target: Option<NodeId>,
    /// Earliest time of the next attempt after a failure.
    retry_at: Instant,
    /// Errors that were logged, by operation: each is logged once.
    logged_errors: BTreeMap<&'static str, Code>,
    /// When suspicion and the age of the oldest pending task were last published.
    suspicion_published_at: Instant,
    /// When the oldest pending task was created, as of the last pass, milliseconds. None: no task
    /// is pending.
    pending_since_ms: Option<u64>,
}

impl LeaderState {
    /// The state at the beginning of `term`.
    pub(super) fn new(context: Context, term: Term) -> Self {
        let now = context.clock.now();
        LeaderState {
            term,
            cluster: Arc::default(),
            caught_up: false,
            in_flight: InFlight::default(),
            updated_at: now,
            time: (now, context.clock.wall_ms()),
            clock_stable_since_ms: 0,
            liveness: Liveness::new(unheard_extra(&context.knobs)),
            suspects: Suspects::new(context.knobs.worker_unreachable),
            next_suspects_check: now,
            recording_reachability: BTreeSet::new(),
            next_clock_record: now,
            assessor: Assessor::new(
                context.clock.time_scale(),
                context.knobs.worker_heartbeat_interval(),
            ),
            next_assessment: now,
            next_reach_check: now,
            next_unfit_transfer: now,
            leases: Leases::new(context.knobs.worker_lease, now),
            early_calls: Vec::new(),
            unconfirmed: Vec::new(),
            confirmed: Vec::new(),
            planned_at: now,
            planned_without: BTreeSet::new(),
            pending_reports: Vec::new(),
            report_bytes: 0,
            report_deadline: now,
            new_jobs: Vec::new(),
            registrations: 0,
            queued_registrations: VecDeque::new(),
            reconciler: Reconciler::default(),
            task_counts: TaskCounts::default(),
            reconcile_timer: ReconcileTimer {
                seen_index: None,
                not_before: now,
                wake_ms: None,
                had_changes: false,
            },
            counted_index: 0,
            next_liveness_check: now,
            transfer_target: None,
            retry_at: now,
            logged_errors: BTreeMap::new(),
            suspicion_published_at: now,
            pending_since_ms: None,
            context,
        }
    }

    pub(super) fn term(&self) -> Term {
        self.term
    }

    /// Ends the term: rejects all waiting calls. Jobs in flight answer their own callers.
    pub(super) fn end(self) {
        let context = self.context;
        let early = self.early_calls.into_iter().map(|call| call.answer);
        let heartbeats = self.unconfirmed.into_iter().chain(self.confirmed);
        let report_answers = self
            .pending_reports
            .into_iter()
            .map(|(report_answers, _)| report_answers.answer);
        let hellos = self.queued_registrations.into_iter();
        let hellos = hellos.map(|(_, _, answer)| answer);
        let heartbeats = heartbeats.map(|heartbeat| heartbeat.answer);
        for answer in early.chain(heartbeats).chain(report_answers).chain(hellos) {
            answer(Err(not_leader(&context)));
        }
        reset_fleet(&context.metrics);
    }

    /// Takes the applied state and the current time.
    pub(super) fn on_state(&mut self, cluster: Arc<ClusterState>) {
        let now = self.now();
        let knobs = &self.context.knobs;
        let longest =
            knobs.worker_down / CHECKS_PER_TIMEOUT + 2 * knobs.worker_heartbeat_interval();
        let has_changed = !(cluster.fleet.view.workers).is_shared(&self.cluster.fleet.view.workers)
            || cluster.backup.restored != self.cluster.backup.restored;
        let expected_ms = self.time_ms(now);
        self.cluster = cluster;

        // A new origin drops the fraction of a millisecond. With one for each state, this time
        // would fall behind, and the next stamp would look like a step of the wall clock.
        let time_ms = self.time_ms(now);
        if !self.caught_up || time_ms > expected_ms {
            self.time = (now, time_ms);
        }
        if !self.caught_up || time_ms > expected_ms.saturating_add(CLOCK_STEP_MS) {
            self.clock_stable_since_ms = time_ms;
        }
        if !self.caught_up {
            self.updated_at = now;
            return;
        }
        if now.since(self.updated_at) > longest
            && self.liveness.next_expiry(Duration::ZERO).is_some()
        {
            tracing::warn!(
                "the manager task was stalled for {:.1?}: restarting the timeout of every worker",
                now.since(self.updated_at)
            );
            self.liveness.reset_timeouts(now);
        }
        self.updated_at = now;
        if has_changed {
            self.liveness.update_workers(&self.cluster, now);
        }
    }

    /// Handles a call. The reply may come later.
    pub(super) fn on_call(&mut self, asked: QueuedCall) {
        let QueuedCall { call, answer } = asked;
        match call {
            Call::LastContacts => {
                // A new leader has no data yet and returns an empty list immediately.
                let heartbeat = self.context.knobs.worker_heartbeat_interval();
                let now = self.now();
                let mut workers = self.liveness.last_contacts(now, heartbeat);
                workers.extend(unadopted_contacts(&self.cluster, self.time_ms(now)));
                answer(Ok(Reply::LastContacts { workers }));
            }
            call if !self.caught_up => {
                if self.early_calls.len() < self.context.knobs.worker_calls_max {
                    self.early_calls.push(QueuedCall { call, answer });
                } else {
                    answer(Err(overloaded()));
                }
            }
            Call::Register(registration) => {
                let full = self.registrations >= self.context.knobs.worker_registrations_max;
                if full && self.queued_registrations.len() >= self.context.knobs.worker_calls_max {
                    answer(Err(overloaded()));
                } else if full {
                    let waits = (self.now(), *registration, answer);
                    self.queued_registrations.push_back(waits);
                } else {
                    self.register(*registration, answer);
                }
            }
            Call::Heartbeat(call) => self.on_heartbeat(call, answer),
            Call::Report(reports) => self.on_report(reports, answer),
            Call::LastSeen { workers } => answer(Ok(self.context.last_seen_reply(&workers))),
            Call::Probe { .. } | Call::ProbeWorker { .. } => {
                unreachable!("the manager task answers probes itself")
            }
        }
    }

    fn register(&mut self, call: RegisterCall, answer: Answer) {
        debug_assert!(
            self.caught_up,
            "an earlier leader may have removed the worker"
        );
        let now = self.now();
        let cluster = self.context.status.borrow().cluster_id;
        match registration::check_registration(call, cluster, &self.cluster, &self.leases, now) {
            Err(error) => answer(Err(error)),
            Ok(Decision::Unchanged { worker, epoch }) => {
                self.liveness.on_registration(worker, now);
                self.suspects.on_contact(worker);
                answer(Ok(self.context.registration_reply(worker, epoch)));
            }
            Ok(Decision::Removed { worker, reason }) => {
                answer(Ok(Reply::Removed { worker, reason }));
            }
            Ok(Decision::Propose(registration)) => {
                self.registrations += 1;
                let job = jobs::register(self.context.clone(), self.term, registration, answer);
                self.new_jobs.push(job);
            }
        }
    }

    /// Starts queued registrations while there is capacity. Calls that waited longer than the
    /// worker's timeout are rejected: the worker has already retried.
    fn register_next(&mut self, now: Instant) {
        while self.registrations < self.context.knobs.worker_registrations_max {
            let Some((since, call, answer)) = self.queued_registrations.pop_front() else {
                return;
            };
            if now.since(since) < self.context.knobs.worker_call_timeout {
                self.register(call, answer);
            } else {
                answer(Err(overloaded()));
            }
        }
    }

    fn on_heartbeat(&mut self, mut call: HeartbeatCall, answer: Answer) {
        debug_assert!(
            self.caught_up,
            "an earlier leader may have ended the registration"
        );
        let now = self.now();
        self.context.metrics.heartbeats.increment(1);
        let details = match registration::registered_worker(&self.cluster, call.worker, call.epoch)
        {
            Ok(details) if details.incarnation != call.incarnation => {
                return answer(Ok(registration::wrong_incarnation()));
            }
            Ok(details) => details,
            Err(over) => return answer(Ok(*over)),
        };
        self.liveness.on_heartbeat(call.worker, call.authority, now);
        self.suspects.on_contact(call.worker);
        let known = self.cluster.fleet.view.workers.get(&call.worker);
        if known.is_some_and(|known| known.cannot_save != call.cannot_save)
            && !self.in_flight.recording_disk
        {
            self.in_flight.recording_disk = true;
            self.new_jobs
                .push(jobs::record_disk(self.context.clone(), self.term, &call));
        }
        if call.reports <= details.acknowledged {
            let now_ms = self.time_ms(now);
            self.liveness.on_fully_reported(call.worker, now_ms);
        }
        let version = details.assignments_version;
        let probes = std::mem::take(&mut call.probes);
        self.assessor.on_heartbeat(call.worker, probes, now);
        self.assess_fitness(now);
        if is_unreachable(&self.cluster, call.worker) {
            self.record_reachability(call.worker, call.epoch, true);
        }
        if !registration::needs_lease(&self.cluster.fleet, call.worker) {
            return answer(Ok(self.heartbeat_reply(&call, version, 0)));
        }
        if self.unconfirmed.len() + self.confirmed.len() < self.context.knobs.worker_calls_max {
            self.unconfirmed.push(Heartbeat { call, answer });
        } else {
            answer(Err(overloaded()));
        }
    }

    fn heartbeat_reply(&self, call: &HeartbeatCall, version: u64, lease_ms: u64) -> Reply {
        let probes = self.assessor.targets(call.worker);
        let generation = newest_generation(self.cluster.fleet.enabled_floating_ips());
        self.context
            .heartbeat_reply(call, version, lease_ms, probes, generation)
    }

    fn on_report(&mut self, mut reports: WorkerReports, answer: Answer) {
        if self.context.status.borrow().feature_level < base::feature_level::V0_3 {
            reports.unsaved.clear(); // They come again when they are saved.
            if let Some(storage) = &mut reports.storage {
                storage.remove_additions();
            }
        }
        let now = self.now();
        let known = self.cluster.fleet.view.workers.get(&reports.worker);
        let needs_entry = !reports.reports.is_empty()
            || !reports.unsaved.is_empty()
            || !reports.preparations.is_empty()
            || !reports.addresses.is_empty()
            || reports.storage.is_some()
            || reports.is_shutting_down && known.is_some_and(|known| known.shutdown_ms.is_none());
        match registration::registered_worker(&self.cluster, reports.worker, reports.epoch) {
            Ok(note) if note.incarnation == reports.incarnation && needs_entry => {}
            Ok(_) => return answer(Ok(registration::acknowledged(&self.cluster, &reports))),
            Err(over) => return answer(Ok(*over)),
        }
        self.liveness.on_contact(reports.worker, now);
        self.suspects.on_contact(reports.worker);
        if self.pending_reports.len() >= self.context.knobs.worker_calls_max {
            return answer(Err(overloaded()));
        }
        if self.pending_reports.is_empty() {
            self.report_deadline = now.plus(self.context.knobs.report_batch_delay);
        }
        let bytes = serde_json::to_vec(&reports).map_or(0, |json| json.len());
        self.report_bytes += bytes;
        self.pending_reports
            .push((PendingReport { reports, answer }, bytes));
    }

    /// Handles the result of a job of this term.
    pub(super) fn on_job_done(&mut self, what: JobResult) {
        let now = self.now();
        match what {
            JobResult::CaughtUp(result) => {
                self.in_flight.catching_up = false;
                // If another leader answered, this term is over, and the status will say so.
                self.caught_up = self.succeeded("catch up with the log", result);
                if self.caught_up {
                    self.counted_index = self.cluster.index;
                    self.liveness.update_workers(&self.cluster, now);
                    // The last leader may have died with its machine: probe all workers at once.
                    self.suspects
                        .add(self.liveness.expired(now, Duration::ZERO), now);
                    let early = std::mem::take(&mut self.early_calls);
                    early.into_iter().for_each(|asked| self.on_call(asked));
                }
            }
            JobResult::Confirmed(heartbeats, result) => {
                self.in_flight.confirming = false;
                match result {
                    Ok(()) => self.confirmed.extend(heartbeats),
                    Err(error) => heartbeats
                        .into_iter()
                        .for_each(|heartbeat| (heartbeat.answer)(Err(error.clone()))),
                }
            }
            JobResult::Registered => {
                self.registrations -= 1;
                self.register_next(now);
            }
            JobResult::Reported => self.in_flight.reporting = false,
            JobResult::DiskRecorded(result) => {
                self.in_flight.recording_disk = false;
                self.succeeded("record the state of a worker's disk", result);
            }
            JobResult::FitnessRecorded(result) => {
                self.in_flight.recording_fitness = false;
                self.succeeded("record the results of probes", result);
            }
            JobResult::Probed(worker, began, evidence) => {
                if let Some(due) = self.suspects.on_probed(worker, began, evidence, now) {
                    self.next_suspects_check = self.next_suspects_check.min(due);
                }
            }
            JobResult::ReachabilityRecorded(worker, result) => {
                self.recording_reachability.remove(&worker);
                self.succeeded("record whether a worker is reachable", result);
            }
            JobResult::PassDone(passed) => {
                self.in_flight.planning = false;
                if let Some(passed) = passed {
                    self.on_pass_done(*passed, now);
                }
            }
            JobResult::PlanApplied(result) => {
                self.in_flight.planning = false;
                if !self.succeeded("apply a plan", result) {
                    self.reconcile_timer.seen_index = None;
                    self.reconcile_timer.not_before = self.retry_at;
                }
            }
            JobResult::MarkedDown(expired, result) => {
                self.in_flight.checking_liveness = false;
                if self.succeeded("mark expired workers down", result) {
                    self.on_marked_down(&expired, now);
                }
                self.next_liveness_check = now.plus(self.context.knobs.manager_retry);
            }
            JobResult::PeersAnswered(expired, result) => {
                self.in_flight.checking_liveness = false;
                let (result, peer_views) = match result {
                    Ok(peer_views) => (Ok(()), peer_views),
                    Err(error) => (Err(error), Vec::new()),
                };
                if self.succeeded("confirm its leadership before marking workers down", result) {
                    self.on_peer_views(&expired, &peer_views);
                } else {
                    self.next_liveness_check = self.retry_at;
                }
            }
            JobResult::ReachCompared(peer_views) => self.on_reach_compared(&peer_views, now),
            JobResult::LeadershipTransferred(result) => {
                self.succeeded("transfer leadership to a better connected manager", result);
            }
        }
        self.grant_leases();
    }

    /// Returns whether `result` is a success. Errors are logged once per operation and code.
    fn succeeded(&mut self, tried: &'static str, result: Result<(), Error>) -> bool {
        let Err(error) = result else {
            self.logged_errors.remove(tried);
            return true;
        };
        self.retry_at = self.now().plus(self.context.knobs.manager_retry);
        if self.logged_errors.insert(tried, error.code) != Some(error.code) {
            tracing::warn!(%error, "the manager could not {tried}; retrying");
        }
        false
    }

    /// Answers confirmed heartbeats. The term is checked after the confirmation, because a
    /// successor may have answered the read.
    ///
    /// While a plan is computed or in flight, a worker whose lease had expired when the pass began
    /// must wait: the plan may give its volumes to other workers. All other workers are answered,
    /// however long the plan takes.
    fn grant_leases(&mut self) {
        let (leases, planned) = (&self.leases, self.planned_at);
        let waits = |call: &HeartbeatCall| {
            leases.remaining(call.worker, planned).is_zero()
                || self.planned_without.contains(&call.worker)
        };
        let (waiting, granted): (Vec<Heartbeat>, Vec<Heartbeat>) =
            std::mem::take(&mut self.confirmed)
                .into_iter()
                .partition(|heartbeat| self.in_flight.planning && waits(&heartbeat.call));
        self.confirmed = waiting;
        if granted.is_empty() {
            return;
        }
        let cluster = self.context.handle.cluster();
        let leads = leading_term(&self.context.status.borrow()) == Some(self.term);
        for Heartbeat { call, answer } in granted {
            if !leads {
                answer(Err(not_leader(&self.context)));
                continue;
            }
            let version = match registration::registered_worker(&cluster, call.worker, call.epoch) {
                Ok(details) => details.assignments_version,
                Err(over) => {
                    answer(Ok(*over));
                    continue;
                }
            };
            // A plan that relies on the end of a lease may still be committed after a timeout. The
            // entry that clears the mark comes after it.
            if is_unreachable(&cluster, call.worker) || must_lose_lease(&cluster, call.worker) {
                answer(Ok(self.heartbeat_reply(&call, version, 0)));
                continue;
            }
            // The plan in flight may replace the tasks of a worker whose lease had expired.
            debug_assert!(
                !self.in_flight.planning || !self.leases.remaining(call.worker, planned).is_zero()
            );
            let lease_ms = self.context.knobs.worker_lease.as_millis();
            let lease_ms = u64::try_from(lease_ms).unwrap_or(u64::MAX);
            answer(Ok(self.heartbeat_reply(&call, version, lease_ms)));
            self.leases.granted(call.worker, self.now());
        }
    }

    /// Returns the jobs to run now. Liveness is checked only if `all_heard`: no call is waiting.
    pub(super) fn poll_jobs(&mut self, all_heard: bool) -> Vec<Job> {
        let now = self.now();
        let mut jobs = Vec::new();
        if !self.caught_up {
            if !self.in_flight.catching_up && now >= self.retry_at {
                self.in_flight.catching_up = true;
                jobs.push(jobs::catch_up(self.context.clone(), self.term));
            }
            return jobs;
        }
        if !self.in_flight.confirming && !self.unconfirmed.is_empty() {
            self.in_flight.confirming = true;
            let heartbeats = std::mem::take(&mut self.unconfirmed);
            jobs.push(jobs::confirm(self.context.clone(), self.term, heartbeats));
        }
        if !self.in_flight.reporting && self.reports_due(now) {
            self.in_flight.reporting = true;
            let reports = self.take_reports();
            jobs.push(jobs::report(self.context.clone(), self.term, reports));
        }
        if !self.in_flight.checking_liveness && all_heard && now >= self.next_liveness_check {
            jobs.extend(self.check_liveness(now));
        }
        if all_heard && self.suspects_due().is_some_and(|due| now >= due) {
            self.check_suspects(now);
            self.check_reach(now);
        }
        if let Some(target) = self.transfer_target.take() {
            jobs.push(jobs::transfer_leadership(
                self.context.clone(),
                self.term,
                target,
            ));
        }
        jobs.extend(self.check_clock(now));
        if !self.in_flight.planning && self.pass_due(now).is_some_and(|due| now >= due) {
            jobs.push(self.start_pass(now));
        }
        self.publish_suspicion(now);
        jobs.append(&mut self.new_jobs);
        jobs
    }

    fn reports_due(&self, now: Instant) -> bool {
        let full = self.report_bytes >= self.context.knobs.report_bytes_max;
        !self.pending_reports.is_empty() && (full || now >= self.report_deadline)
    }

    /// The oldest reports, as many as fit into one entry.
    fn take_reports(&mut self) -> Vec<PendingReport> {
        let mut bytes = 0;
        let mut fits = |(_, length): &(PendingReport, usize)| {
            bytes += length;
            bytes <= self.context.knobs.report_bytes_max
        };
        let count = self
            .pending_reports
            .iter()
            .take_while(|pending| fits(pending))
            .count()
            .max(1);
        let taken: Vec<_> = self.pending_reports.drain(..count).collect();
        self.report_bytes -= taken.iter().map(|(_, bytes)| bytes).sum::<usize>();
        debug_assert!(!self.pending_reports.is_empty() || self.report_bytes == 0);
        taken.into_iter().map(|(report, _)| report).collect()
    }

    /// The time for stamps: at least the newest stamp, and from there on by the monotonic clock. A
    /// wall clock that is set back changes nothing. A wall clock that is set ahead is followed, so
    /// that people see the right time, but running durations start again
    /// ([`scheduler::LeaderContext::clock_stable_since_ms`]; scenario many-faults, seed 2033).
    fn time_ms(&self, now: Instant) -> u64 {
        let (since, from_ms) = self.time;
        let passed = u64::try_from(now.since(since).as_millis()).unwrap_or(u64::MAX);
        from_ms.saturating_add(passed).max(self.cluster.newest_ms())
    }

    fn publish_suspicion(&mut self, now: Instant) {
        if now.since(self.suspicion_published_at) >= self.context.knobs.worker_heartbeat {
            self.suspicion_published_at = now;
            let phi = self.liveness.highest_phi(now).map_or(0.0, |(_, phi)| phi);
            self.context.metrics.suspicion.set(phi);
            let since_ms = self.pending_since_ms;
            let age_ms = since_ms.map_or(0, |since_ms| self.time_ms(now).saturating_sub(since_ms));
            let age = Duration::from_millis(age_ms);
            self.context.metrics.oldest_pending.set(age.as_secs_f64());
        }
    }

    /// Whether a change of the fleet can wait for the next pass. Only passes need to be woken by
    /// changes; calls always use the newest state.
    pub(super) fn can_wait(&self, now: Instant) -> bool {
        self.caught_up && now < self.reconcile_timer.not_before
    }

    /// When to run again if nothing else happens.
    pub(super) fn next_wake(&self) -> Option<Instant> {
        let now = self.now();
        if !self.caught_up {
            return (!self.in_flight.catching_up).then_some(self.retry_at);
        }
        let bound = self.context.knobs.worker_down;
        let next_expiry = self.liveness.next_expiry(bound);
        let all = [
            // Run often enough to notice a stall while there are workers to watch.
            next_expiry.map(|_| now.plus(bound / CHECKS_PER_TIMEOUT)),
            next_expiry
                .filter(|_| !self.in_flight.checking_liveness)
                .map(|at| at.max(self.next_liveness_check)),
            (!self.in_flight.reporting && !self.pending_reports.is_empty())
                .then_some(self.report_deadline),
            // The age of the oldest pending task grows although nothing happens.
            (self.pending_since_ms).map(|_| {
                self.suspicion_published_at
                    .plus(self.context.knobs.worker_heartbeat)
            }),
            self.suspects_due(),
            self.pass_due(now).filter(|_| !self.in_flight.planning),
            self.can_wait(now)
                .then_some(self.reconcile_timer.not_before),
        ];
        all.into_iter().flatten().min()
    }

    fn now(&self) -> Instant {
        self.context.clock.now()
    }
}

/// Extra time for workers that this leader never heard from. After an outage such a worker may have
/// just begun its longest retry pause, if no leader set its heartbeat interval since it started,
/// and may then try managers that are dead.
fn unheard_extra(knobs: &Knobs) -> Duration {
    let longest = knobs.worker_retry_max + 2 * knobs.worker_call_timeout;
    longest.saturating_sub(knobs.worker_down)
}

/// A job of an earlier term completed: its heartbeats get no lease.
pub(super) fn on_late_job(context: &Context, what: JobResult) {
    if let JobResult::Confirmed(heartbeats, _) = what {
        for heartbeat in heartbeats {
            (heartbeat.answer)(Err(not_leader(context)));
        }
    }
}

fn is_unreachable(cluster: &ClusterState, worker: WorkerId) -> bool {
    let worker = cluster.fleet.view.workers.get(&worker);
    worker.is_some_and(|worker| worker.unreachable_ms.is_some())
}

fn overloaded() -> Error {
    Error::new(
        Code::Overloaded,
        "too many worker requests are waiting for the leader",
    )
    .hint("retry in a moment")
}
