//! The event loop: takes one input, then does everything that follows from it.
//!
//! It is the only owner of the replicas, so they need no locks. While it runs it never waits for
//! the disk or the network: such work goes to I/O threads and tasks, and comes back as an input. A
//! blocked loop would miss heartbeats and cause elections.

use crate::Shared;
use crate::group::Control;
use crate::group::control_state::{ControlState, StoreThreads};
use crate::inputs::LoopInput;
use crate::startup::StartupState;
use access::AuthMode;
use base::error::{Code, Error};
use base::types::CONTROL_GROUP;
use host::applier::Applier;
use host::datadir::Dirs;
use host::group::Group;
use host::groups::GroupRequest;
use host::groups::log::GroupsLog;
use host::groups::set::GroupSet;
use host::limits::disk::DiskState;
use host::limits::stall::{LEADER_ANNOUNCEMENT_TIME, SLOW};
use host::log_writer::{LogWriter, Persisted, WriteResult};
use host::snapshots::files::SnapshotFiles;
use host::{Ended, Host, TaskResult};
use manager_api::Request;
use rand_core::Rng;
use replica::state_machine::Applied;
use replica::{DiskReport, Input, Replica};
use rt::clock::{Deadline, Sleep};
use rt::{Event, Instant};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use store::Reclaimed;
use tokio::sync::mpsc;
use transport::Inbound;

/// Interval of the periodic tasks.
const PERIODIC_INTERVAL: Duration = Duration::from_millis(50);

/// Maximum number of committed entries in one iteration, so that replaying a long log does not
/// block inputs.
const COMMITTED_MAX: usize = 4_096;

/// Longest time for which a running sync holds back new proposals and, on a follower, applying. The
/// next tick checks again.
const SYNC_WAIT_MAX: Duration = Duration::from_millis(5);

/// Capacity of the queue of task results.
const RESULTS_LEN_MAX: usize = 64;

/// The loop that owns the groups of a node and what they share.
pub(crate) struct EventLoop {
    pub(super) host: Host,
    pub(super) control: Control,
    /// All other groups.
    pub(super) groups: GroupSet,
    pub(super) results: mpsc::Receiver<TaskResult>,
    pub(super) requests: mpsc::Receiver<Request>,
    pub(super) group_requests: mpsc::Receiver<GroupRequest>,
    pub(super) inbox: mpsc::Receiver<Inbound>,
    /// True if the last iteration left work behind.
    pub(super) has_more: bool,
    pub(super) tick: Sleep,
    /// When to send the commit index to the followers, unless an append carries it first.
    pub(super) commit_due: Deadline,
    /// Next run of the periodic tasks.
    next_periodic_run: Instant,
}

impl EventLoop {
    /// The event loop of a node that has completed its startup.
    pub(crate) fn new(
        shared: Shared,
        started: StartupState,
        requests: mpsc::Receiver<Request>,
        group_requests: mpsc::Receiver<GroupRequest>,
        inbox: mpsc::Receiver<Inbound>,
    ) -> Result<Self, String> {
        let StartupState {
            identity,
            data,
            wal_thread,
            store_thread,
        } = started;
        let founders = data.founders();
        let clock = shared.host.env.clock.clone();
        let (now, timing) = (clock.now(), shared.host.config.profile.timing());
        let incarnation = identity.incarnation;
        let rngs = &shared.host.env.rngs;
        let last = data.log.last().0;
        let setup = replica::Setup {
            group: CONTROL_GROUP,
            id: identity.id,
            profile: shared.host.config.profile,
            knobs: shared.host.knobs.clone(),
            log: data.log,
            applied: data.applied,
            has_state: true,
            // The stream's name includes the time, so that each start gets a different nonce even
            // if the random streams have the same seed.
            nonce: rngs
                .stream(&format!("nonce {:?} {}", now, clock.wall_ms()))
                .next_u64(),
            rng: rngs.stream(&format!("election {incarnation}")),
            may_be_quiet: false,
        };
        let process_start = format!("process start {:?} {}", now, clock.wall_ms());
        let process_start = rngs.stream(&process_start).next_u64();
        let mut replica = Replica::<ControlState>::new(setup, now)?;
        // Report the state's size before the first entry is applied. Otherwise a log that is short
        // for a large state would look long enough to trigger a snapshot.
        let report = DiskReport {
            state_bytes: data.store.disk_bytes(),
            ..DiskReport::default()
        };
        let effects = replica.step(Input::DiskChecked(report), now);
        assert!(effects.is_empty(), "the replica knows no snapshot yet");
        shared.host.env.journal.record(Event::Started {
            id: identity.id,
            cluster: identity.cluster_id,
            incarnation,
            applied: data.applied,
            last,
            term: data.term,
        });
        let spare_thread = shared.host.env.io_threads.open("spare");
        let writer = LogWriter::new(data.wal, wal_thread, spare_thread, clock.clone());
        let dirs = Dirs::new(&shared.host.config.data_dir);
        let verification = data.store.verification();
        let threads = StoreThreads::open(&shared.host.env.io_threads);
        let state = ControlState::new(data.store, dirs.store, threads, &shared.host.knobs);
        let groups_volume = data.volumes.groups.clone();
        shared.host.groups_volume.send_replace(groups_volume);
        let disk = DiskState::new(now, state.space_keeper(), data.volumes);
        let (result_sender, results) = mpsc::channel(RESULTS_LEN_MAX);
        let group = Group {
            id: CONTROL_GROUP,
            replica,
            applier: Applier::new(
                Arc::new(Mutex::new(state)),
                store_thread,
                clock.clone(),
                &shared.host.knobs,
            ),
            failure: None,
            files: SnapshotFiles::new(dirs.snapshots),
        };
        let groups_log = GroupsLog::new(&shared.host, &identity);
        let mut host = Host::new(
            shared.host.clone(),
            identity,
            Some(writer),
            groups_log,
            disk,
            result_sender,
        );
        if data.has_groups_log {
            host.open_groups_log();
        }
        let control = Control::new(
            shared,
            group,
            &mut host,
            founders,
            data.members,
            data.next_id,
        );
        if let Some(verification) = verification {
            control.verify_store(&host, verification);
        }
        Ok(EventLoop {
            host,
            control,
            groups: GroupSet::new(process_start),
            results,
            requests,
            group_requests,
            inbox,
            has_more: false,
            tick: clock.sleep(timing.tick),
            commit_due: Deadline::new(&clock),
            next_periodic_run: now,
        })
    }

    /// Runs until the node stops or fails.
    pub(crate) async fn run(mut self) -> Ended {
        // The recovered log may have committed entries to apply before any input arrives.
        self.process();
        loop {
            let input = self.next().await;
            let is_tick = matches!(input, LoopInput::Tick);
            for progress in self.control.group.transfer_progress() {
                self.control.step(&mut self.host, progress);
            }
            self.handle_input(input);
            // Whatever the input was, read the peers' messages too: during a long replay, other
            // inputs would always win and starve the heartbeats.
            self.drain_inbox();
            self.process();
            self.control.publish_status(&self.host);
            if is_tick {
                // Counted from the end of the iteration: if an iteration takes longer than a tick,
                // the next tick would already be due, and no other input would ever be taken.
                self.tick = self.next_tick();
            }
            if let Some(end) = self.host.end.take() {
                return self.finish(end).await;
            }
        }
    }

    fn handle_input(&mut self, input: LoopInput) {
        let (control, host) = (&mut self.control, &mut self.host);
        match input {
            LoopInput::Tick => {
                self.on_tick();
                self.drain_all_requests();
            }
            LoopInput::CommitDue => {
                control.step(host, Input::SendCommit);
                self.groups.send_commits(host);
            }
            LoopInput::Requests(requests) => {
                for request in requests {
                    control.on_request(host, request);
                }
            }
            LoopInput::GroupRequest(request) => {
                self.groups.on_request(host, request);
                self.drain_requests();
            }
            LoopInput::Inbound(inbound) => {
                inbound
                    .into_iter()
                    .for_each(|message| self.handle_inbound(message));
            }
            LoopInput::Written(WriteResult::Done(persisted)) => self.on_persisted(&persisted),
            LoopInput::Written(WriteResult::DiskFull) => host.on_log_disk_full(),
            LoopInput::Written(WriteResult::Failed(reason)) => host.fail(&format!("log: {reason}")),
            LoopInput::GroupsWritten(result) => self.groups.on_written(host, result),
            LoopInput::Applied(Ok((applied, took))) => self.on_applied(applied, took),
            LoopInput::Applied(Err(reason)) => host.fail(&format!("store: {reason}")),
            LoopInput::Served(served) => Control::on_served(host, served),
            LoopInput::Result(result) => self.on_result(result),
            LoopInput::ControlResult(result) => control.on_result(result),
            LoopInput::Continue => {}
            LoopInput::HandlesDropped => {
                control.stop(host, "all handles of the node were dropped".to_owned());
            }
        }
    }

    /// Carries out all work that follows from the last inputs, up to `COMMITTED_MAX` entries.
    fn process(&mut self) {
        let mut handed = 0;
        self.has_more = false;
        // Commands that arrive during a sync would wait for it anyway, so keep collecting them into
        // one entry.
        if !self.waits_for_sync() {
            self.control.close_bundle(&mut self.host);
        }
        // One step can enable another: a write without records completes at once, which can give
        // Raft more work. Repeat until nothing moves.
        loop {
            let advanced = self.control.advance(&mut self.host);
            let others = self.groups.advance(&mut self.host);
            let mut idle = advanced.is_none() && others.is_none();
            handed += advanced.unwrap_or(0) + others.unwrap_or(0);
            if let Some(persisted) = self.host.writer.as_mut().and_then(LogWriter::start) {
                idle = false;
                self.on_persisted(&persisted);
            }
            idle &= !self.groups.start_write(&mut self.host);
            self.has_more = !idle && handed >= COMMITTED_MAX;
            if idle || self.has_more || self.host.end.is_some() {
                break;
            }
        }
        self.control.step(&mut self.host, Input::AnswerChanges);
        self.schedule_commit();
        self.start_applier();
        self.control.serve_reads(&self.host);
        if self.host.end.is_none()
            && let Some(reason) = self.control.stop_reason(&self.host, &self.groups)
        {
            self.host.end = Some(Ended {
                reason,
                poisoned: false,
            });
        }
    }

    /// Makes sure that followers get the commit index soon, even if no append carries it. They
    /// cannot apply an entry, or serve a read that waits for it, until they know that it is
    /// committed.
    fn schedule_commit(&mut self) {
        let within = self.host.shared.knobs.commit_broadcast_delay;
        let control = self.control.group.replica.raft();
        if control.has_unsent_commit() || self.groups.has_unsent_commits() {
            self.commit_due.set_once(within);
        } else {
            self.commit_due.clear();
        }
    }

    /// Starts the applier's next batch. A leader starts at once, because clients wait for the
    /// result. A follower first waits for its current sync, unless that takes long, and so applies
    /// fewer and larger batches.
    fn start_applier(&mut self) {
        if self.control.group.replica.leads() || !self.waits_for_sync() {
            self.control.group.applier.start();
        }
    }

    fn waits_for_sync(&self) -> bool {
        let running = self.host.control_log().running_for(self.host.now());
        running.is_some_and(|running| running < SYNC_WAIT_MAX)
    }

    fn next_tick(&self) -> Sleep {
        let tick = self.host.shared.config.profile.timing().tick;
        self.host.shared.env.clock.sleep(tick)
    }

    /// Handles a tick. A node that was paused does not make up for missed ticks: a burst of them
    /// would run out its election timeout before it had read the leader's waiting heartbeats.
    fn on_tick(&mut self) {
        let (control, host) = (&mut self.control, &mut self.host);
        let now = host.now();
        control.step(host, Input::Tick);
        self.groups.tick(host, || control.peers());
        if now >= self.next_periodic_run {
            self.next_periodic_run = now.plus(PERIODIC_INTERVAL);
            control.run_periodic_tasks(host, now);
            let yield_reason = if control.is_stopping() {
                Some("the node is stopping")
            } else {
                host.groups_unhealthy_reason(now)
            };
            self.groups.check(host, yield_reason);
            let leaderless = control.group.replica.leaderless_since(SLOW, now);
            // With authentication required, this node needs the control group's leader to confirm
            // the API keys of producers.
            let needs_leader =
                || control.shared.cluster.cluster().access.settings.mode == AuthMode::Required;
            // The broker learns of a new partition leadership through the control group. If that is
            // stuck here, a partition that this node has just won would never be served, so it must
            // hand its leadership on.
            if control.cannot_call_leader(now) || leaderless.is_some() && needs_leader() {
                self.groups.on_control_stalled(host, Instant::default());
            } else if let Some(since) = control.group.applier.stalled_since(now) {
                self.groups.on_control_stalled(host, since);
            } else if let Some(since) = leaderless {
                // This affects only partitions whose leadership was won after the last contact. If
                // the control group has no leader anywhere, transferring the others would only
                // interrupt their writes.
                let since = since.plus(LEADER_ANNOUNCEMENT_TIME);
                self.groups.on_control_stalled(host, since);
            }
        }
        host.create_spare_segments();
        host.check_disk(now);
    }

    /// Handles a batch of writes that became durable.
    fn on_persisted(&mut self, persisted: &Persisted) {
        let (control, host) = (&mut self.control, &mut self.host);
        // A batch without records had no sync, and would distort the latency metric.
        if !persisted.took.is_zero() {
            host.shared.metrics.observe_sync(persisted.took);
            host.warn_if_slow(persisted.took);
        }
        if let Some(number) = persisted.numbers.get(&CONTROL_GROUP) {
            control.step(host, Input::Persisted(*number));
        }
        // A follower's applier may have been waiting for this sync (`start_applier`).
        control.group.applier.start();
    }

    /// Handles a batch of applied entries.
    fn on_applied(&mut self, mut applied: Applied<ControlState>, took: Duration) {
        let (control, host) = (&mut self.control, &mut self.host);
        let is_read_short = applied.changes.is_read_short;
        host.disk.set_reads_failing(is_read_short, host.now());
        // Nothing was applied, so the replica must not hear of it. The applier retries by itself.
        if applied.shortage.is_some() {
            if !is_read_short {
                host.on_disk_full();
            }
            return;
        }
        // The order matters. Publish the state first, so that a client that gets its response also
        // finds its write. Then respond, and only then wake the subscribers.
        let cluster = applied.changes.cluster.take();
        let published = cluster.map(|cluster| {
            let (settings, shared) = (&cluster.access.settings, &control.shared);
            let setting = settings.is_set.then_some(settings.requires_certificates);
            let update = |known: &mut _| std::mem::replace(known, setting) != setting;
            shared.requires_certificates.send_if_modified(update);
            shared.cluster.publish(cluster)
        });
        let input = control.group.on_applied(applied, took, host);
        control.step(host, input);
        control.finish_loading(host);
        if let Some(published) = published {
            control.shared.cluster.notify(published);
        }
    }

    fn on_result(&mut self, result: TaskResult) {
        let (control, host) = (&mut self.control, &mut self.host);
        match result {
            TaskResult::Group(group, result) if group == CONTROL_GROUP => {
                control.on_group_result(host, result);
            }
            // Drop the result if the replica that started the task no longer runs.
            TaskResult::Replica(owner, result) => {
                if let Some(group) = owner.running_group() {
                    self.on_result(TaskResult::Group(group, result));
                }
            }
            TaskResult::LogTrimmed(CONTROL_GROUP, Err(reason)) => {
                host.fail(&format!("log: {reason}"));
            }
            TaskResult::DiskChecked(found) => {
                if host.on_disk_checked(found) {
                    control.free_space(host);
                }
                if let Some(report) = found.map(|found| host.disk_report(found)) {
                    control.on_disk_checked(host, report);
                }
            }
            TaskResult::SpaceReclaimed { took, result } => {
                host.on_space_reclaimed(took, &result);
                if host.disk.read_only && result == Ok(Reclaimed::All) {
                    // A new snapshot replaces an older, larger one and lets the log shrink. If
                    // there is no space for it, the older one is removed first.
                    control.step(host, Input::TakeSnapshot);
                }
            }
            other => self.groups.on_result(host, other),
        }
    }

    /// Responds to all pending requests and closes the store.
    async fn finish(mut self, end: Ended) -> Ended {
        // The outcome is unknown either way: the other members may still commit what this node has
        // proposed.
        let error = if end.poisoned {
            self.control.shared.publish_failure(&end);
            Error::new(
                Code::Poisoned,
                format!("this node has failed: {}", end.reason),
            )
            .with_unknown_outcome()
        } else {
            Error::new(Code::ShuttingDown, "this node is stopping").with_unknown_outcome()
        };
        self.control.fail_all(&self.host, &error);
        self.groups.fail_all(&mut self.host, &error);
        if end.poisoned {
            // Record what was lost before exiting. A log that lacks acknowledged entries looks
            // intact, and the next start would vote with it.
            self.control.abandon_corrupt_store().await;
            self.host.record_lost_entries().await;
            self.host.record_lost_groups_log(&mut self.results).await;
            return end;
        }
        self.host.record_lost_groups_log(&mut self.results).await;
        self.control.close().await;
        end
    }
}

#[cfg(test)]
pub(crate) mod tests;
