//! Carries out the steps of a plan at their times. A [`Host`] injects the faults.

use crate::sampling::PlannedStep;
use futures::future::{join, join_all};
use scenarios::Trigger;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Longest time that a step waits for its trigger, or until it may destroy data.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The nodes and the environment of one run. Times are those of the run's clock.
pub trait Host {
    /// Poll interval of a step that waits for its trigger. Some last only milliseconds.
    const TRIGGER_POLL: Duration;
    /// Poll interval of a step that waits until it may destroy data.
    const RECOVERY_POLL: Duration;

    fn now(&self) -> Duration;
    fn sleep(&self, time: Duration) -> impl Future<Output = ()>;
    /// Whether the situation that a step waits for exists now.
    fn is_triggered(&self, trigger: Trigger) -> impl Future<Output = bool>;
    /// Whether at least three managers vote, and all of them have everything that is committed.
    fn has_recovered(&self) -> impl Future<Output = bool>;
    /// Reports that a step begins.
    fn on_begin(&self, step: &PlannedStep);
    /// Carries out a step, from its beginning to its end.
    fn execute(&self, step: &PlannedStep) -> impl Future<Output = ()>;
}

/// When a part of a run began and ended.
pub type Period = (Duration, Duration);

/// What the steps of a run have done so far.
#[derive(Clone, Debug, Default)]
pub struct FaultLog {
    /// Each labelled step. While a step is under way, its end is its beginning.
    pub labels: BTreeMap<String, Period>,
    /// Each step that injected a fault.
    pub faults: Vec<Period>,
    destroyed: Destroyed,
}

/// Limits the destruction of acknowledged data to one node at a time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Destroyed {
    #[default]
    Nothing,
    /// A step that destroys data is under way.
    Now,
    /// Data was destroyed; the cluster may have recovered, or not.
    Before,
}

/// Carries out the steps of one run.
pub struct Nemesis<H> {
    pub host: H,
    /// Number of managers at the start.
    managers: u32,
    log: Mutex<FaultLog>,
}

impl<H: Host> Nemesis<H> {
    pub fn new(host: H, managers: u32) -> Self {
        Nemesis {
            host,
            managers,
            log: Mutex::default(),
        }
    }

    pub fn fault_log(&self) -> FaultLog {
        self.log().clone()
    }

    fn log(&self) -> MutexGuard<'_, FaultLog> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Carries out all steps. Returns when they have ended, but not before `duration` is over. Both
    /// count from `start`.
    pub async fn run(&self, steps: &[PlannedStep], start: Duration, duration: Duration) {
        let each = steps.iter().map(|step| async move {
            self.sleep_until(start + step.at).await;
            self.run_step(step).await;
        });
        join(join_all(each), self.sleep_until(start + duration)).await;
    }

    async fn sleep_until(&self, time: Duration) {
        let wait = time.saturating_sub(self.host.now());
        self.host.sleep(wait).await;
    }

    async fn run_step(&self, planned: &PlannedStep) {
        if let Some(trigger) = planned.step.when
            && !self.wait_for_trigger(trigger).await
        {
            return;
        }
        let destroys = planned.is_destructive();
        if destroys && !self.may_destroy().await {
            return;
        }
        self.host.on_begin(planned);
        let begin = self.host.now();
        self.record_label(planned, (begin, begin));
        self.host.execute(planned).await;
        let period = (begin, self.host.now());
        self.record_label(planned, period);
        let mut log = self.log();
        if destroys {
            log.destroyed = Destroyed::Before;
        }
        if planned.step.action.is_fault() {
            log.faults.push(period);
        }
    }

    fn record_label(&self, planned: &PlannedStep, period: Period) {
        if let Some(label) = planned.step.label.clone() {
            self.log().labels.insert(label, period);
        }
    }

    /// Returns false if the situation does not occur in time.
    async fn wait_for_trigger(&self, trigger: Trigger) -> bool {
        let end = self.host.now() + WAIT_MAX;
        loop {
            let is_triggered = self.host.is_triggered(trigger).await;
            if is_triggered || self.host.now() >= end {
                return is_triggered;
            }
            self.host.sleep(H::TRIGGER_POLL).await;
        }
    }

    /// Allows only one node at a time to lose data: what a majority acknowledged must stay on a
    /// majority. The first loss is allowed if there are three managers; the next one only once the
    /// cluster has recovered, if that happens in time.
    async fn may_destroy(&self) -> bool {
        let end = self.host.now() + WAIT_MAX;
        loop {
            let has_recovered = self.host.has_recovered().await;
            if self.begin_to_destroy(has_recovered) {
                return true;
            }
            if self.host.now() >= end {
                return false;
            }
            self.host.sleep(H::RECOVERY_POLL).await;
        }
    }

    fn begin_to_destroy(&self, has_recovered: bool) -> bool {
        let mut log = self.log();
        let may = match log.destroyed {
            Destroyed::Nothing => self.managers >= 3 || has_recovered,
            Destroyed::Now => false,
            Destroyed::Before => has_recovered,
        };
        if may {
            log.destroyed = Destroyed::Now;
        }
        may
    }
}
