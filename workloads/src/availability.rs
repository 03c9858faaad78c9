//! Which requests a cluster must serve under given faults, and from when on. Pure.
//!
//! This restates docs/operate/failover.md. Its inputs are the injected faults, the configuration,
//! and where processes really ran. It is cautious: if a request could be served only with a lucky
//! choice of the leader or of a task's machine, nothing is promised.

use crate::injected::{CLUSTER, Fault, FaultKind, InjectedFaults};
use rt::TimeScale;
use scenarios::GrayFailure;
use std::collections::BTreeSet;
use std::time::Duration;

/// Added to each documented time, whatever the time scale. It covers split votes, TCP's
/// retransmission backoff after a repair, and a client's own timeouts.
pub const GRACE: Duration = Duration::from_secs(4);
/// An election with the profile `edge`, until clients have found the new leader.
const ELECTION: Duration = Duration::from_secs(2);
/// From the loss of a machine until its tasks and its floating IP serve elsewhere.
const FAILOVER: Duration = Duration::from_secs(5);
/// From the beginning of a gray failure until the probes have found it.
const GRAY_DETECTION: Duration = Duration::from_secs(5);
/// The same if it shows only on some calls.
const SLOW_GRAY_DETECTION: Duration = Duration::from_secs(10);
/// An election, and then the proxies' probes of managers.
const BUILTIN_FAILOVER: Duration = Duration::from_secs(5);
/// A replica that has lost its data has it back after this time without further faults.
const RESTORE: Duration = Duration::from_secs(15);
/// The next writer of a replicated volume also waits for the lease of the last one.
const VOLUME_LEASE: Duration = Duration::from_secs(4);
/// A storage process that hangs on a running machine is given up after this time.
const STORAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// After a planned move of the floating IP, open connections are reset within this time.
const ADDRESS_DRAIN: Duration = Duration::from_secs(15);
/// From the change of a machine's address until all others have learned it.
const ANNOUNCEMENT: Duration = Duration::from_secs(10);
/// A manager that has run for this time has connected to each running worker.
const FIRST_PROBE: Duration = Duration::from_secs(2);

/// The machines and the configuration of a cluster.
#[derive(Clone, Debug, Default)]
pub struct Layout {
    pub managers: Vec<String>,
    pub workers: Vec<String>,
    pub time_scale: TimeScale,
    /// `workers.down_after_ms`, as the managers have it.
    pub down_after: Duration,
    /// Whether the feature level has allowed probes between machines, and the rest of version 0.3,
    /// from the start.
    pub has_probes: bool,
}

/// What a request needs.
#[derive(Clone, Debug)]
pub enum Request {
    /// A read or write of a key, sent to one manager or to any.
    Keys {
        via: Option<String>,
    },
    /// A record for a partition. `replicas` has the hosts of those that run.
    Records {
        replicas: Vec<String>,
        replica_count: usize,
    },
    /// A new version of a service, until its task runs.
    Deployment,
    /// A write to the built-in Kafka or etcd, by a container on `host`.
    Builtin {
        host: String,
    },
    Call(Call),
}

impl Request {
    /// Whether the beginning or the end of such a fault can interrupt it.
    fn depends_on(&self, kind: &FaultKind) -> bool {
        use FaultKind::*;
        match (self, kind) {
            (_, WrongClock) => false,
            (Request::Call(call), Gray(GrayFailure::PublicLinkDown)) => call.entry.is_none(),
            (_, Gray(GrayFailure::PublicLinkDown)) => false,
            (Request::Keys { .. } | Request::Records { .. }, Gray(GrayFailure::HungProxy)) => false,
            (Request::Call(call), StorageDown | ReplicaLoss) => {
                call.volume == Some(Volume::Replicated)
            }
            (_, StorageDown | ReplicaLoss) => false,
            (
                Request::Keys { .. } | Request::Records { .. },
                WorkerDown | ExecutorDown | Drained,
            ) => false,
            _ => true,
        }
    }
}

/// An HTTP request to an application.
#[derive(Clone, Debug, Default)]
pub struct Call {
    /// The machine to which the client connects. None: the floating IP.
    pub entry: Option<String>,
    /// The machines that have ever had the floating IP, or a task that the request needs.
    pub hosts: BTreeSet<String>,
    pub volume: Option<Volume>,
    /// The lease of one of those tasks.
    pub lease: Option<Duration>,
    /// Its `x-failover.delay`.
    pub delay: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Volume {
    Local { host: String },
    Replicated,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Promise {
    /// No fault has touched anything that the request needs.
    Always,
    /// It is served from this time on, by the documentation. [`GRACE`] is not included.
    From(Duration),
    /// The faults leave no way to serve it, or no certain one.
    None,
}

impl Promise {
    /// Whether a request that is sent at `began` must succeed.
    pub fn covers(self, began: Duration) -> bool {
        match self {
            Promise::Always => true,
            Promise::From(due) => began >= due + GRACE,
            Promise::None => false,
        }
    }
}

/// A cluster under the faults of one instant.
pub struct Situation<'a> {
    pub layout: &'a Layout,
    pub faults: &'a InjectedFaults,
    /// When the managers last elected a leader.
    pub elected: Duration,
    pub now: Duration,
}

impl Situation<'_> {
    pub fn promise(&self, request: &Request) -> Promise {
        if let Request::Call(call) = request
            && self.is_undisturbed(call)
        {
            return Promise::Always;
        }

        let (Some(detection), Some(failover)) = (
            self.gray_detection_time(request),
            self.documented_downtime(request),
        ) else {
            return Promise::None;
        };
        let downtime = detection + failover;
        let is_relevant = |fault: &Fault| request.depends_on(&fault.kind);
        let changed = self.faults.last_change_of(self.now, is_relevant);
        if !matches!(request, Request::Deployment | Request::Call(_)) {
            return Promise::From(changed + downtime);
        }

        // The documented time includes an election, which the time scale does not shorten.
        let election = self.elected.saturating_sub(changed).min(ELECTION);
        let unscaled = election - self.layout.time_scale.of(election);
        Promise::From(changed + downtime + unscaled)
    }

    /// Whether there is a gray failure in a cluster that, like version 0.2, has no probes.
    pub fn has_undetectable_fault(&self) -> bool {
        let is_gray = |fault: &Fault| matches!(fault.kind, FaultKind::Gray(_));
        !self.layout.has_probes && self.active().any(is_gray)
    }

    /// Whether a disk accepts no writes in a cluster that, like version 0.2, takes only saved
    /// reports. A task that was about to start there cannot be replaced.
    fn has_unreportable_tasks(&self) -> bool {
        let is_impaired = |fault: &Fault| fault.kind == FaultKind::Impaired;
        !self.layout.has_probes && self.active().any(is_impaired)
    }

    /// The machines that an operator would have to look at.
    pub fn faulty_hosts(&self) -> BTreeSet<&str> {
        let mut hosts = BTreeSet::new();
        for fault in self.active() {
            hosts.insert(fault.host.as_str());
            if let FaultKind::CutTo(other) = &fault.kind {
                hosts.insert(other.as_str());
            }
        }
        hosts.remove(CLUSTER);
        hosts
    }

    /// Running tasks need no managers, unless they have a lease.
    fn is_undisturbed(&self, call: &Call) -> bool {
        let mut hosts = Vec::from_iter(call.hosts.iter().chain(&call.entry));
        if call.volume == Some(Volume::Replicated) {
            hosts.extend(&self.layout.workers);
        }

        let disturbs = |fault: &Fault| {
            let is_public = fault.kind == FaultKind::Gray(GrayFailure::PublicLinkDown);
            call.lease.is_some()
                || is_public && call.entry.is_none()
                || hosts.iter().any(|host| fault.disturbs_tasks_on(host))
        };
        !self.faults.iter().any(disturbs)
    }

    /// The time until the cluster knows of the gray failure that affects `request`, if there is
    /// one. None if it may never know: a verdict needs two other machines without faults.
    fn gray_detection_time(&self, request: &Request) -> Option<Duration> {
        let gray = self.active().find_map(|fault| match fault.kind {
            FaultKind::Gray(how) if request.depends_on(&fault.kind) => Some(how),
            _ => None,
        });
        let Some(how) = gray else {
            return Some(Duration::ZERO);
        };

        let time = match how {
            GrayFailure::LargePacketsLost | GrayFailure::ReadOnlyDisk => SLOW_GRAY_DETECTION,
            _ => GRAY_DETECTION,
        };
        let can_judge =
            self.layout.has_probes && self.active().count() == 1 && self.layout.workers.len() >= 3;
        can_judge.then(|| self.layout.time_scale.of(time))
    }

    /// The time from the last change of the faults until `request` is served.
    fn documented_downtime(&self, request: &Request) -> Option<Duration> {
        if let Request::Call(call) = request
            && self.needs_only_relay(call)
        {
            return Some(self.layout.time_scale.of(FAILOVER));
        }

        let managers = &self.layout.managers;
        if self.has(CLUSTER, &FaultKind::ControlPlane) || !self.has_quorum(managers, managers.len())
        {
            return None;
        }

        match request {
            Request::Keys { via } => {
                let is_usable = via.as_ref().is_none_or(|via| self.reaches_leader(via));
                is_usable.then_some(ELECTION)
            }
            Request::Records {
                replicas,
                replica_count,
            } => self
                .has_quorum(replicas, *replica_count)
                .then_some(ELECTION),
            Request::Deployment if self.has_unreportable_tasks() => None,
            Request::Deployment => self.failover_time(),
            Request::Builtin { host } => {
                let mut running = managers.iter().filter(|other| self.manager_runs(other));
                let is_connected = running.all(|manager| {
                    self.is_silent(manager) || self.reaches_with_relay(host, manager)
                });
                (self.is_good(host) && is_connected).then_some(BUILTIN_FAILOVER)
            }
            Request::Call(call) => self.call_downtime(call),
        }
    }

    fn call_downtime(&self, call: &Call) -> Option<Duration> {
        let scale = self.layout.time_scale;
        let is_entry_usable = call.entry.as_ref().is_none_or(|host| self.is_good(host));
        if !is_entry_usable || !self.are_tasks_connected() {
            return None;
        }

        let lease_end = call.lease.unwrap_or_default() + scale.of(FAILOVER);
        let mut downtime = self.failover_time()?.max(lease_end) + call.delay;
        match &call.volume {
            None => {}
            Some(Volume::Local { host }) if self.is_good(host) && self.has_working_disk(host) => {}
            Some(Volume::Replicated) if self.has_volume_quorum() => {
                downtime += scale.of(VOLUME_LEASE);
                let hits_storage = |fault: &Fault| {
                    use GrayFailure::{LargePacketsLost, ReadOnlyDisk};
                    matches!(
                        fault.kind,
                        FaultKind::StorageDown | FaultKind::Gray(LargePacketsLost | ReadOnlyDisk)
                    )
                };
                if self.active().any(hits_storage) {
                    downtime += scale.of(STORAGE_TIMEOUT);
                }
            }
            Some(_) => return None,
        }

        let is_planned = |fault: &Fault| {
            matches!(fault.kind, FaultKind::Drained | FaultKind::Maintenance)
                && fault.overlaps((
                    self.now.saturating_sub(scale.of(ADDRESS_DRAIN) * 2),
                    self.now,
                ))
        };
        if call.entry.is_none() && self.faults.iter().any(is_planned) {
            downtime += scale.of(ADDRESS_DRAIN);
        }
        Some(downtime)
    }

    /// The time until all movable tasks run on good workers. None if there is no good one.
    fn failover_time(&self) -> Option<Duration> {
        let workers = &self.layout.workers;
        let starts_tasks = |host: &&String| !self.has(host, &FaultKind::ExecutorDown);
        let mut usable = workers.iter().filter(starts_tasks);
        usable.find(|host| self.is_good(host))?;

        let failed = Vec::from_iter(workers.iter().filter(|host| !self.is_managed(host)));
        let is_mass_failure = failed.len() * 3 > workers.len();
        let is_early = |host: &&String| self.is_silent(host) && self.was_probed(host);
        let failover = self.layout.time_scale.of(FAILOVER);
        if !is_mass_failure && failed.iter().all(is_early) {
            Some(failover)
        } else {
            Some(self.layout.down_after + failover)
        }
    }

    /// Whether one of `voters` reaches a majority of the `count` that their Raft group has.
    fn has_quorum(&self, voters: &[String], count: usize) -> bool {
        let working = || voters.iter().filter(|host| self.manager_works(host));
        working().any(|leader| {
            let followers = working().filter(|host| self.is_linked(leader, host));
            2 * followers.count() > count
        })
    }

    /// Whether the manager on `host` works, and reaches whichever manager is elected.
    fn reaches_leader(&self, host: &str) -> bool {
        let managers = &self.layout.managers;
        let running = || managers.iter().filter(|host| self.manager_runs(host));
        let mut candidates = running().filter(|candidate| {
            let voters = running().filter(|voter| self.is_linked(candidate, voter));
            2 * voters.count() > managers.len()
        });
        self.manager_works(host) && candidates.all(|leader| self.is_linked(host, leader))
    }

    /// Whether the machines on which tasks may stay reach each other, directly or through a relay.
    fn are_tasks_connected(&self) -> bool {
        let workers = &self.layout.workers;
        let hosts = || {
            let keeps_tasks =
                |host: &&String| !self.is_silent(host) && !self.has(host, &FaultKind::WorkerDown);
            workers.iter().filter(keeps_tasks)
        };
        hosts().all(|a| hosts().all(|b| self.reaches_with_relay(a, b)))
    }

    fn reaches_with_relay(&self, a: &str, b: &str) -> bool {
        let relays = |relay: &String| {
            self.is_managed(relay) && self.is_linked(a, relay) && self.is_linked(relay, b)
        };
        self.is_linked(a, b) || self.layout.workers.iter().any(relays)
    }

    /// Whether all managers are down, and otherwise only one link has ever been cut. Then no task
    /// has to move, and relays need no managers.
    fn needs_only_relay(&self, call: &Call) -> bool {
        let workers = &self.layout.workers;
        let mut ends = BTreeSet::new();
        for fault in self.faults.iter() {
            if let FaultKind::CutTo(other) = &fault.kind {
                ends.extend([&fault.host, other]);
            } else if workers.iter().any(|host| fault.disturbs_tasks_on(host)) {
                return false;
            }
        }

        let has_relay = ends.len() == 2 && workers.len() > 2;
        let has_managers = self.layout.managers.iter().any(|it| self.manager_runs(it));
        has_relay
            && !has_managers
            && call.lease.is_none()
            && call.volume != Some(Volume::Replicated)
    }

    /// The hosts that have lost data of this kind, and may not have it back yet.
    fn emptied(&self, kind: FaultKind) -> impl Iterator<Item = &String> {
        let is_restored = |loss: &Fault| {
            let restored = loss.end.saturating_add(RESTORE);
            let mut others = self.faults.iter().filter(|other| *other != loss);
            let is_brief = |other: &Fault| other.end < restored - 2 * RESTORE / 3;
            restored <= self.now && others.all(|other| is_brief(other) || other.begin > restored)
        };
        let losses = self.faults.iter().filter(move |fault| fault.kind == kind);
        losses
            .filter(move |loss| !is_restored(loss))
            .map(|loss| &loss.host)
    }

    /// Three replicas survive the loss of one machine or of one link, wherever they are.
    fn has_volume_quorum(&self) -> bool {
        let workers = &self.layout.workers;
        let is_down =
            |host: &&String| !self.is_managed(host) || self.has(host, &FaultKind::StorageDown);
        let mut lost = BTreeSet::from_iter(workers.iter().filter(is_down));
        lost.extend(self.emptied(FaultKind::ReplicaLoss));

        let rest = Vec::from_iter(workers.iter().filter(|host| !lost.contains(host)));
        let pairs = rest.iter().flat_map(|a| rest.iter().map(move |b| (a, b)));
        let cut_links = pairs.filter(|(a, b)| a < b && !self.is_linked(a, b));
        lost.len() + cut_links.count() <= 1 && rest.iter().any(|host| self.is_good(host))
    }

    fn has_working_disk(&self, host: &str) -> bool {
        let ever = (Duration::ZERO, self.now);
        !self.faults.had(host, &FaultKind::DiskLoss, ever) && !self.has(host, &FaultKind::Impaired)
    }

    /// Whether tasks can be placed on `host`, and stay there.
    fn is_good(&self, host: &str) -> bool {
        self.is_managed(host) && !self.has(host, &FaultKind::Drained) && !self.is_unfit(host)
    }

    /// Whether `host` has a gray failure that affects its tasks.
    fn is_unfit(&self, host: &str) -> bool {
        let is_gray = |fault: &Fault| matches!(fault.kind, FaultKind::Gray(_));
        self.active()
            .any(|fault| is_gray(fault) && fault.disturbs_tasks_on(host))
    }

    /// Whether the worker on `host` runs, and reaches the leader through some manager.
    fn is_managed(&self, host: &str) -> bool {
        use FaultKind::{Maintenance, WorkerDown};
        let mut managers = self.layout.managers.iter();
        self.layout.workers.iter().any(|worker| worker == host)
            && !self.has(host, &WorkerDown)
            && !self.has(host, &Maintenance)
            && managers.any(|manager| self.is_linked(host, manager) && self.reaches_leader(manager))
    }

    /// Whether no other manager gets a response from the kernel of `host`.
    fn is_silent(&self, host: &str) -> bool {
        let managers = self.layout.managers.iter();
        let mut others = managers.filter(|other| *other != host && self.manager_runs(other));
        others.all(|other| !self.is_linked(host, other))
    }

    /// Managers trust only the silence of another manager's machine, or of one to which they have
    /// connected since their own start. Otherwise a firewall could be the cause.
    fn was_probed(&self, host: &str) -> bool {
        if self.layout.managers.iter().any(|manager| manager == host) {
            return true;
        }

        let of_host = self.active().filter(|fault| fault.disturbs_tasks_on(host));
        let failed_at = of_host.map(|fault| fault.begin).min().unwrap_or(self.now);
        let period = (failed_at.saturating_sub(FIRST_PROBE), self.now);

        let managers = self.layout.managers.iter();
        let mut others = managers.filter(|other| *other != host && self.reaches_leader(other));
        others.any(|other| !self.faults.had(other, &FaultKind::ManagerDown, period))
    }

    fn manager_works(&self, host: &str) -> bool {
        let mut emptied = self.emptied(FaultKind::ManagerDataLoss);
        self.manager_runs(host)
            && !self.has(host, &FaultKind::Impaired)
            && !self.has(host, &FaultKind::LossyNetwork)
            && (!self.is_unfit(host) || self.has(host, &FaultKind::Gray(GrayFailure::HungProxy)))
            && emptied.all(|other| other != host)
    }

    fn manager_runs(&self, host: &str) -> bool {
        self.layout.managers.iter().any(|manager| manager == host)
            && !self.has(host, &FaultKind::ManagerDown)
            && !self.has(host, &FaultKind::PowerOff)
    }

    /// TCP needs both directions.
    fn is_linked(&self, a: &str, b: &str) -> bool {
        let breaks_link = |fault: &Fault| match &fault.kind {
            FaultKind::PowerOff => fault.host == a || fault.host == b,
            FaultKind::CutTo(to) => (fault.host == a && to == b) || (fault.host == b && to == a),
            _ => false,
        };
        !self.active().any(breaks_link) && self.knows_address(a, b) && self.knows_address(b, a)
    }

    /// A machine with a cut link may not hear the leader, and so misses the new address of `other`.
    fn knows_address(&self, host: &str, other: &str) -> bool {
        let is_cut = |fault: &&Fault| {
            matches!(fault.kind, FaultKind::CutTo(_)) && fault.disturbs_tasks_on(host)
        };
        let is_missed = |cut: &Fault| {
            let period = (cut.begin.saturating_sub(ANNOUNCEMENT), self.now);
            self.faults.had(other, &FaultKind::NewAddress, period)
        };
        host == other || !self.active().filter(is_cut).any(is_missed)
    }

    fn has(&self, host: &str, kind: &FaultKind) -> bool {
        self.active()
            .any(|fault| fault.host == host && fault.kind == *kind)
    }

    fn active(&self) -> impl Iterator<Item = &Fault> {
        self.faults.iter().filter(|fault| fault.is_active(self.now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use FaultKind::*;

    const FAULT_AT: Duration = Duration::from_secs(10);
    const DOWN_AFTER: Duration = Duration::from_secs(30);

    /// The promise of the reference deployment under lasting faults.
    fn promise(faults: &[(&str, FaultKind)], request: &Request) -> Promise {
        let machines = ["n1", "n2", "n3"].map(str::to_owned).to_vec();
        let layout = Layout {
            managers: machines.clone(),
            workers: machines,
            time_scale: TimeScale::default(),
            down_after: DOWN_AFTER,
            has_probes: true,
        };
        let mut injected = InjectedFaults::default();
        for (host, kind) in faults {
            injected.begin(host, kind.clone(), FAULT_AT);
        }

        let situation = Situation {
            layout: &layout,
            faults: &injected,
            elected: Duration::ZERO,
            now: 2 * FAULT_AT,
        };
        situation.promise(request)
    }

    /// A call that enters at n2, for a task that has run on n1.
    fn call(volume: Option<Volume>) -> Request {
        Request::Call(Call {
            entry: Some("n2".to_owned()),
            hosts: ["n1".to_owned()].into(),
            volume,
            ..Call::default()
        })
    }

    fn cut(from: &'static str, to: &str) -> (&'static str, FaultKind) {
        (from, CutTo(to.to_owned()))
    }

    #[test]
    fn a_silent_machine_is_replaced_sooner_than_a_dead_worker() {
        let early = Promise::From(FAULT_AT + FAILOVER);
        assert_eq!(promise(&[("n1", PowerOff)], &call(None)), early);
        let isolated = [cut("n1", "n2"), cut("n3", "n1")];
        assert_eq!(promise(&isolated, &call(None)), early);

        let late = Promise::From(FAULT_AT + DOWN_AFTER + FAILOVER);
        assert_eq!(promise(&[("n1", WorkerDown)], &call(None)), late);
    }

    #[test]
    fn a_full_disk_excuses_only_its_local_volumes() {
        let full = ("n1", Impaired);
        let local = Volume::Local {
            host: "n1".to_owned(),
        };
        let alone = [full.clone()];
        assert_ne!(promise(&alone, &call(None)), Promise::None);
        let replicated = call(Some(Volume::Replicated));
        assert_ne!(promise(&alone, &replicated), Promise::None);
        assert_eq!(promise(&alone, &call(Some(local))), Promise::None);
        let drained = [full, ("n1", Drained)];
        assert_ne!(promise(&drained, &call(None)), Promise::None);
    }

    #[test]
    fn a_gray_failure_is_survived_only_alone() {
        let gray = || ("n1", Gray(GrayFailure::NoConnections));
        let due = Promise::From(FAULT_AT + GRAY_DETECTION + FAILOVER);
        assert_eq!(promise(&[gray()], &call(None)), due);
        let faults = [gray(), ("n3", WorkerDown)];
        assert_eq!(promise(&faults, &call(None)), Promise::None);

        let public = [("n1", Gray(GrayFailure::PublicLinkDown))];
        assert_eq!(promise(&public, &call(None)), Promise::Always);
        assert_eq!(promise(&public, &Request::Call(Call::default())), due);
    }

    #[test]
    fn running_tasks_need_no_managers() {
        let faults = [("n1", ManagerDown), ("n2", ManagerDown), ("n3", PowerOff)];
        assert_eq!(promise(&faults, &call(None)), Promise::Always);
        assert_eq!(promise(&faults, &Request::Deployment), Promise::None);
    }

    #[test]
    fn a_relay_needs_no_managers() {
        let mut faults = ["n1", "n2", "n3"].map(|host| (host, ManagerDown)).to_vec();
        faults.push(cut("n1", "n2"));
        let relayed = Promise::From(FAULT_AT + FAILOVER);
        assert_eq!(promise(&faults, &call(None)), relayed);

        faults.push(("n3", WorkerDown));
        assert_eq!(promise(&faults, &call(None)), Promise::None);
    }

    #[test]
    fn one_cut_link_is_bridged() {
        let faults = [cut("n1", "n2")];
        let via = |host: &str| Request::Keys {
            via: Some(host.to_owned()),
        };
        assert_ne!(promise(&faults, &call(None)), Promise::None);
        assert_ne!(promise(&faults, &via("n3")), Promise::None);
        // The leader may be on the other side.
        assert_eq!(promise(&faults, &via("n1")), Promise::None);
    }

    #[test]
    fn a_machine_behind_a_cut_link_may_miss_a_new_address() {
        assert_ne!(promise(&[("n1", NewAddress)], &call(None)), Promise::None);
        let faults = [("n1", NewAddress), cut("n3", "n2")];
        assert_eq!(promise(&faults, &call(None)), Promise::None);
    }

    #[test]
    fn only_a_replicated_volume_survives_its_machine_and_only_one_loss() {
        let host = "n1".to_owned();
        let (local, replicated) = (Some(Volume::Local { host }), Some(Volume::Replicated));
        let off = || ("n1", PowerOff);

        assert_eq!(promise(&[off()], &call(local)), Promise::None);
        assert_ne!(promise(&[off()], &call(replicated.clone())), Promise::None);
        assert_eq!(
            promise(&[off(), ("n3", ReplicaLoss)], &call(replicated)),
            Promise::None
        );
    }
}
