//! The processes that really ran: every process of every task, with its times.
//!
//! Managers and workers may be wrong about a process, this record is not. The part that runs the
//! processes writes it (in simulation the executor), and the checks in [`crate::check`] read it.
//! All times are from one clock, since the start of the run.

use base::types::TaskId;
use service::Spec;
use service::spec::Amounts;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Reason: the process got a stop signal and ended.
pub const STOPPED: &str = "stopped on request";
/// Reason: the process ended by itself with success.
pub const DONE: &str = "done";
/// Reason: the watchdog killed the process at the end of its lease, while its worker was still
/// running.
pub const LEASE_ENDED: &str = "its lease has ended";
/// Reason: the process was killed.
pub const KILLED: &str = "killed";

/// One process of a task.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TaskProcess {
    /// Host of the worker.
    pub host: String,
    pub task: TaskId,
    pub attempt: u32,
    /// Name of the service.
    pub service: String,
    /// Slot. For a global service it is the number of the worker.
    pub slot: u64,
    /// The service version in which the task's template appeared first.
    pub version: u64,
    /// Single-writer volumes.
    pub volumes: Vec<String>,
    /// Whether its service asks for a lease.
    pub needs_lease: bool,
    /// The length of that lease, if the service shortens it.
    pub short_lease: Option<Duration>,
    /// Reserved ports of the machine.
    pub ports: Vec<u16>,
    /// Reserved capacity.
    pub reserved: Amounts,
    pub started: Duration,
    /// Time from the start until the process serves.
    pub ready_after: Duration,
    /// When the process got its first stop signal.
    pub stop_requested: Option<Duration>,
    /// When an operator declared the machine dead (`node rm --force`). From then on another process
    /// may replace this one.
    pub declared_dead: Option<Duration>,
    /// Since when a replicated volume without a lease has frozen the process. A thaw clears this,
    /// so only a process that never runs again may have a successor.
    pub frozen_since: Option<Duration>,
    /// When the process had ended completely.
    pub ended: Option<Duration>,
    /// Why it ended.
    pub reason: String,
}

/// What the worker has given a process.
#[derive(Clone, Debug)]
pub struct Launch {
    pub spec: Arc<Spec>,
    /// The version and the value of each secret, by the name of its file.
    pub secrets: BTreeMap<String, (u64, String)>,
    /// Empty if it got none.
    pub first_signal: &'static str,
    /// Whether its machine was shutting down at that signal.
    pub has_seen_shutdown: bool,
    /// When its health was last checked.
    pub checked: Duration,
    /// The results of the checks before its first signal, since the last start of its worker.
    pub checks: Vec<bool>,
    /// Whether any check has succeeded.
    pub has_passed: bool,
    /// Whether a fault makes all further checks fail.
    pub is_hung: bool,
    /// Whether one of its replicated volumes was unmounted before the next attempt.
    pub has_lost_volume: bool,
    /// Which start of its worker has launched it.
    pub worker_start: u64,
}

impl Launch {
    pub fn new(spec: Arc<Spec>, secrets: BTreeMap<String, (u64, String)>) -> Self {
        Launch {
            spec,
            secrets,
            first_signal: "",
            has_seen_shutdown: false,
            checked: Duration::ZERO,
            checks: Vec::new(),
            has_passed: false,
            is_hung: false,
            has_lost_volume: false,
            worker_start: 0,
        }
    }
}

impl TaskProcess {
    /// Whether the process runs at `at`.
    pub fn is_running(&self, at: Duration) -> bool {
        self.started <= at && self.ended.is_none_or(|to| at < to)
    }

    /// Whether the process has done nothing since `at`.
    pub fn is_frozen(&self, at: Duration) -> bool {
        self.frozen_since.is_some_and(|since| since <= at)
    }

    /// The time in which the process serves: from being ready until its stop signal or its end.
    /// Uses `now` if it has not ended. `None` if it never serves.
    pub fn serving_span(&self, now: Duration) -> Option<(Duration, Duration)> {
        let begin = self.started + self.ready_after;
        let end = self
            .stop_requested
            .into_iter()
            .chain(self.ended)
            .min()
            .unwrap_or(now);
        (begin < end).then_some((begin, end))
    }

    /// Whether this process and `other` may write to the same volume from `at` on, because an
    /// operator removed one of their workers by force.
    pub fn may_share(&self, other: &TaskProcess, at: Duration) -> bool {
        let given_up = |run: &TaskProcess| run.declared_dead.is_some_and(|given_up| given_up <= at);
        given_up(self) || given_up(other)
    }

    /// The time in which both processes run. Uses `now` if they have not ended.
    pub fn overlap(&self, other: &TaskProcess, now: Duration) -> Option<(Duration, Duration)> {
        let begin = self.started.max(other.started);
        let end = self.ended.unwrap_or(now).min(other.ended.unwrap_or(now));
        (begin < end).then_some((begin, end))
    }
}
