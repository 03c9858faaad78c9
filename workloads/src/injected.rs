//! What the simulator has done to each machine, and when. Pure.
//!
//! This is the only source of excuses. What a node says about a failure may be the very bug that a
//! checker is looking for, so no checker asks it.

use crate::nemesis::Period;
use scenarios::GrayFailure;
use std::time::Duration;

/// How long after its end a fault can still make the cluster act. A verdict on a machine can be
/// committed after the machine is back, and its tasks then return from their replacements.
pub const AFTERMATH: Duration = Duration::from_secs(20);

/// The host of a fault that has none.
pub const CLUSTER: &str = "";

/// A fault, or an action of an operator that has the same effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FaultKind {
    PowerOff,
    /// The process is killed, stopped or paused. Its machine's kernel still responds.
    ManagerDown,
    WorkerDown,
    /// The same for the storage process or a device of replicated volumes.
    StorageDown,
    /// Packets from the host to this other one are dropped.
    CutTo(String),
    /// The disk stalls, fails or is full, so that its manager may not count for a quorum.
    Impaired,
    /// The host loses or delays messages.
    LossyNetwork,
    /// The machine is half broken.
    Gray(GrayFailure),
    /// No task can start there.
    ExecutorDown,
    /// Its clock has jumped, is frozen, or drifts.
    WrongClock,
    /// Files of the manager were corrupted or deleted.
    ManagerDataLoss,
    /// The same for replicas of volumes.
    ReplicaLoss,
    /// The whole disk is gone, with its local volumes.
    DiskLoss,
    /// The machine has another IP address from now on. The others learn it from the leader.
    NewAddress,
    Drained,
    /// An operator reboots, removes or replaces the machine.
    Maintenance,
    /// Something that delays the managers or deployments, but stops no running task. Its host is
    /// [`CLUSTER`].
    ControlPlane,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    pub host: String,
    pub kind: FaultKind,
    pub begin: Duration,
    /// `Duration::MAX` until it is repaired.
    pub end: Duration,
}

impl Fault {
    pub fn is_active(&self, now: Duration) -> bool {
        self.begin <= now && now < self.end
    }

    pub fn overlaps(&self, (from, to): Period) -> bool {
        self.begin <= to && from <= self.end
    }

    /// Whether it can stop or isolate the tasks, the proxy or the volumes of `host`.
    pub fn disturbs_tasks_on(&self, host: &str) -> bool {
        match &self.kind {
            FaultKind::ManagerDown
            | FaultKind::ManagerDataLoss
            | FaultKind::ControlPlane
            | FaultKind::Gray(GrayFailure::PublicLinkDown)
            | FaultKind::WrongClock => false,
            FaultKind::CutTo(other) => self.host == host || other == host,
            _ => self.host == host,
        }
    }
}

/// All faults of a run, in the order of their beginning.
#[derive(Clone, Debug, Default)]
pub struct InjectedFaults(Vec<Fault>);

impl InjectedFaults {
    /// Adds a fault that lasts until [`InjectedFaults::end`], unless it is already in effect.
    pub fn begin(&mut self, host: &str, kind: FaultKind, now: Duration) {
        if self.unrepaired(host, &kind).is_none() {
            self.add(host, kind, (now, Duration::MAX));
        }
    }

    /// Does nothing if there is no such fault.
    pub fn end(&mut self, host: &str, kind: &FaultKind, now: Duration) {
        if let Some(fault) = self.unrepaired(host, kind) {
            fault.end = now;
        }
    }

    /// Adds a fault whose end is known.
    pub fn add(&mut self, host: &str, kind: FaultKind, (begin, end): Period) {
        let host = host.to_owned();
        self.0.push(Fault {
            host,
            kind,
            begin,
            end,
        });
    }

    /// Ends all cuts.
    pub fn heal_network(&mut self, now: Duration) {
        for fault in &mut self.0 {
            if matches!(fault.kind, FaultKind::CutTo(_)) {
                fault.end = fault.end.min(now);
            }
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = &Fault> + Clone {
        self.0.iter()
    }

    /// When a fault last began or ended, up to `now`.
    pub fn last_change(&self, now: Duration) -> Duration {
        self.last_change_of(now, |_| true)
    }

    pub fn last_change_of(&self, now: Duration, is_meant: impl Fn(&Fault) -> bool) -> Duration {
        let faults = self.iter().filter(|fault| is_meant(fault));
        let changes = faults.flat_map(|fault| [fault.begin, fault.end]);
        changes.filter(|at| *at <= now).max().unwrap_or_default()
    }

    /// Whether a fault is a reason to take a task or an address away from `host` at the time `at`.
    pub fn explains_failover(&self, host: &str, at: Duration) -> bool {
        let recently = (at.saturating_sub(AFTERMATH), at);
        self.iter()
            .any(|fault| fault.overlaps(recently) && fault.disturbs_tasks_on(host))
    }

    /// As [`InjectedFaults::explains_failover`], for the floating IP.
    pub fn explains_address_move(&self, host: &str, at: Duration) -> bool {
        let recently = (at.saturating_sub(AFTERMATH), at);
        let public_link = FaultKind::Gray(GrayFailure::PublicLinkDown);
        self.explains_failover(host, at) || self.had(host, &public_link, recently)
    }

    /// Whether `host` is drained or shut down at the time `at`, and nothing else is wrong.
    pub fn has_only_planned(&self, host: &str, at: Duration) -> bool {
        use FaultKind::{Drained, Maintenance, ManagerDown, WorkerDown};
        let recently = (at.saturating_sub(AFTERMATH), at);
        let mut recent = self.iter().filter(|fault| fault.overlaps(recently));

        let is_shutdown = |stop: &Fault| {
            let period = (
                stop.begin.saturating_sub(Duration::from_millis(1)),
                stop.begin,
            );
            self.had(&stop.host, &Maintenance, period)
        };
        let is_planned = |fault: &Fault| match fault.kind {
            Drained | Maintenance => true,
            ManagerDown | WorkerDown => is_shutdown(fault),
            _ => false,
        };
        recent.clone().any(|fault| fault.host == host) && recent.all(is_planned)
    }

    /// Whether the network may have broken a connection to `host` that was open during `period`.
    /// A cut of another link cannot, unless the connection is relayed after a cut of its own.
    pub fn explains_broken_connection(&self, host: &str, (opened, now): Period) -> bool {
        let period = (opened.saturating_sub(AFTERMATH), now);
        let mut faults = self.iter().filter(|fault| fault.overlaps(period));
        faults.any(|fault| match fault.kind {
            FaultKind::CutTo(_) => fault.disturbs_tasks_on(host),
            FaultKind::Gray(how) => how != GrayFailure::ReadOnlyDisk,
            FaultKind::LossyNetwork => true,
            _ => false,
        })
    }

    /// Whether `host` had a fault of this kind at any time of `period`.
    pub fn had(&self, host: &str, kind: &FaultKind, period: Period) -> bool {
        self.iter()
            .any(|fault| fault.host == host && fault.kind == *kind && fault.overlaps(period))
    }

    fn unrepaired(&mut self, host: &str, kind: &FaultKind) -> Option<&mut Fault> {
        self.0
            .iter_mut()
            .find(|fault| fault.host == host && fault.kind == *kind && fault.end == Duration::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn a_fault_explains_only_its_machines_and_its_interval() {
        let mut faults = InjectedFaults::default();
        faults.begin("n1", FaultKind::CutTo("n2".to_owned()), at(10));
        faults.begin("n3", FaultKind::ManagerDown, at(10));
        faults.heal_network(at(12));

        assert!(faults.explains_failover("n1", at(11)));
        assert!(faults.explains_failover("n2", at(12) + AFTERMATH));
        assert!(!faults.explains_failover("n1", at(9)));
        assert!(!faults.explains_failover("n1", at(13) + AFTERMATH));
        assert!(!faults.explains_failover("n3", at(11)));
    }

    #[test]
    fn a_repeated_fault_is_no_change() {
        let mut faults = InjectedFaults::default();
        faults.begin("n1", FaultKind::PowerOff, at(1));
        faults.begin("n1", FaultKind::PowerOff, at(2));
        faults.add("n2", FaultKind::Impaired, (at(1), at(5)));

        assert_eq!(faults.last_change(at(4)), at(1));
        assert_eq!(faults.last_change(at(6)), at(5));
    }
}
