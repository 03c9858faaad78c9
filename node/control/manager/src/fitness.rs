//! Decides what each machine is fit for, from the probes of other machines. Pure.
//!
//! The workers form a ring, and each probes the next three. A verdict must not make things worse:
//!
//! - It needs two probers that fail, and none that passes.
//! - A prober counts only if the same probe of another machine passes. So a faulty prober accuses
//!   nobody, and a probe that cannot work in this network has no effect.
//! - No more than a third of the machines are given up.
//! - A verdict stays until the machine has been well for a time, which doubles with each relapse.
//!
//! A machine that sends nothing at all is the subject of `suspects`, and gets no verdict here.

use base::types::WorkerId;
use cluster_types::fitness::{FailedProbe, Fitness, MachineFault};
use fleet::Fleet;
use fleet::command::{AddressProbe, FitnessChange};
use rt::{Instant, TimeScale};
use scheduler::failover::is_mass_failure;
use scheduler::model::{Status, Worker};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;
use worker_protocol::floating_ip::{FloatingIp, FloatingIpPhase};
use worker_protocol::probe::{
    FAILURE_WINDOW, ProbePath, ProbeReport, ProbeStatus, ProbeTarget, TARGETS_MAX,
};

/// Probers that must agree.
const WITNESSES_MIN: usize = 2;
/// A worker is in contact while no more than this many heartbeat intervals pass without one.
pub(super) const HEARTBEATS_MISSED: u32 = 3;
/// How long a machine must be well before a verdict is lifted: the first time, and at most.
const RECOVERY: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(320));
/// A fault within this time after the last one is a relapse.
const RELAPSE_WINDOW: Duration = Duration::from_secs(600);
/// A worker without a probe port for this time is no longer probed. A restart is shorter.
const PORT_GRACE: Duration = Duration::from_secs(10);
/// The first and the longest pause before a floating IP that does not arrive is claimed again.
const RECLAIM_PAUSE: (Duration, Duration) = (Duration::from_secs(15), Duration::from_secs(600));
/// Changes in one entry. Each may have 64 KiB of host paths.
const CHANGES_MAX: usize = 8;

/// What the leader of one term knows about the fitness of machines.
pub(super) struct Assessor {
    scale: TimeScale,
    /// See [`HEARTBEATS_MISSED`].
    silence_max: Duration,
    machines: BTreeMap<WorkerId, Machine>,
    /// The workers that probe and are probed, by id. None: the cluster needs no probes.
    ring: Option<Vec<ProbeTarget>>,
    /// For each floating IP that does not arrive: when it is claimed again, and the last pause.
    reclaims: BTreeMap<IpAddr, (Instant, Duration)>,
}

#[derive(Default)]
struct Machine {
    /// Its last heartbeat.
    status: Option<ProbeStatus>,
    last_heard: Instant,
    /// From the last heartbeat that had them.
    host_paths: Option<BTreeMap<String, bool>>,
    /// Since when it has been in contact, with the same probe port or without any.
    steady_since: Instant,
    tasks: Recovery,
    public: Recovery,
    /// When a probe of it last failed.
    last_failure: Option<Instant>,
}

/// When one verdict on a machine may be lifted.
#[derive(Default)]
struct Recovery {
    last_unwell: Option<Instant>,
    /// The time for which it must be well. Zero before the first verdict of this term.
    wait: Duration,
}

/// What the probes of one path say about a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Evidence {
    Well,
    Unwell(MachineFault),
    Inconclusive,
}

/// A report about a machine.
struct Testimony<'a> {
    from: WorkerId,
    report: &'a ProbeReport,
    /// Whether the same probe of another machine passes.
    is_credible: bool,
}

/// What must be written to the log.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Findings {
    pub(super) workers: Vec<FitnessChange>,
    pub(super) addresses: Vec<AddressProbe>,
}

impl Assessor {
    pub(super) fn new(scale: TimeScale, heartbeat_interval: Duration) -> Self {
        Assessor {
            scale,
            silence_max: heartbeat_interval * HEARTBEATS_MISSED,
            machines: BTreeMap::new(),
            ring: None,
            reclaims: BTreeMap::new(),
        }
    }

    pub(super) fn on_heartbeat(&mut self, worker: WorkerId, mut status: ProbeStatus, now: Instant) {
        let machine = self.machines.entry(worker).or_default();
        let is_same_port = |last: &ProbeStatus| last.port == status.port;
        if now.since(machine.last_heard) > self.silence_max
            || !machine.status.as_ref().is_some_and(is_same_port)
        {
            machine.steady_since = now;
        }
        machine.host_paths = status.host_paths.take().or(machine.host_paths.take());
        machine.status = Some(status);
        machine.last_heard = now;
    }

    /// Whom `worker` must probe, as of the last [`Assessor::assess`]. None: no probes are needed.
    pub(super) fn targets(&self, worker: WorkerId) -> Option<Vec<ProbeTarget>> {
        Some(self.targets_of(worker)?.cloned().collect())
    }

    /// Compares the evidence with what `fleet` has recorded.
    pub(super) fn assess(&mut self, fleet: &Fleet, now: Instant) -> Findings {
        let workers = &fleet.view.workers;
        self.machines.retain(|id, _| workers.contains_key(id));
        self.ring = ring(fleet);

        let testimonies = self.testimonies(now);
        let none = Vec::new();
        let about = |id| testimonies.get(&id).unwrap_or(&none);
        let observed = Vec::from_iter(
            workers
                .values()
                .filter(|worker| is_in_service(worker))
                .map(|worker| (worker, self.observe(worker.id, about(worker.id), now))),
        );
        let arrivals = Vec::from_iter(fleet.enabled_floating_ips().filter_map(|ip| {
            let holder = workers.get(&ip.holder?)?;
            Some((ip, arrival(ip, holder, about(holder.id))?))
        }));

        let mut findings = Findings::default();
        let is_mass_failure = has_mass_failure(fleet, &observed);
        for (worker, observation) in observed {
            let change = self.judge(fleet, worker, observation, is_mass_failure, now);
            findings.workers.extend(change);
        }
        // Verdicts are more urgent than details.
        let has_same_verdicts = |change: &FitnessChange| {
            let known = workers.get(&change.worker).map(|it| &it.fitness);
            known.is_some_and(|it| {
                (it.tasks, it.public) == (change.fitness.tasks, change.fitness.public)
            })
        };
        findings.workers.sort_by_key(has_same_verdicts);
        findings.workers.truncate(CHANGES_MAX);

        self.reclaims
            .retain(|address, _| fleet.floating_ips.contains_key(address));
        for (ip, arrival) in arrivals {
            findings
                .addresses
                .extend(self.judge_address(ip, arrival, now));
        }
        findings
    }

    fn targets_of(&self, worker: WorkerId) -> Option<impl Iterator<Item = &ProbeTarget>> {
        let ring = self.ring.as_ref()?;
        let (before, after) = ring.split_at(ring.partition_point(|it| it.worker <= worker));
        let is_member = before.last().is_some_and(|own| own.worker == worker);
        let count = if is_member { ring.len() - 1 } else { 0 };
        Some(after.iter().chain(before).take(count.min(TARGETS_MAX)))
    }

    /// The current reports, by the machine that they are about.
    fn testimonies(&self, now: Instant) -> BTreeMap<WorkerId, Vec<Testimony<'_>>> {
        let mut all: BTreeMap<WorkerId, Vec<Testimony<'_>>> = BTreeMap::new();
        for (&from, machine) in &self.machines {
            let Some(status) = self.current_status(machine, now) else {
                continue;
            };
            let was_asked = |report: &&ProbeReport| {
                self.targets_of(from).into_iter().flatten().any(|target| {
                    target.worker == report.worker
                        && (report.path != ProbePath::Cluster || report.address == target.address)
                })
            };

            let reports = || status.reports.iter().filter(was_asked);
            for report in reports() {
                let is_credible = reports().any(|other| {
                    other.worker != report.worker
                        && other.fault.is_none()
                        && kind_of(other) == kind_of(report)
                });
                all.entry(report.worker).or_default().push(Testimony {
                    from,
                    report,
                    is_credible,
                });
            }
        }
        all
    }

    fn current_status<'a>(&self, machine: &'a Machine, now: Instant) -> Option<&'a ProbeStatus> {
        let is_current = now.since(machine.last_heard) <= self.silence_max;
        machine.status.as_ref().filter(|_| is_current)
    }

    fn observe(&self, id: WorkerId, testimonies: &[Testimony<'_>], now: Instant) -> Observation {
        let machine = self.machines.get(&id);
        let status = machine.and_then(|machine| self.current_status(machine, now));
        let steady_for = machine.map_or(Duration::ZERO, |it| now.since(it.steady_since));

        // After an outage or a restart, the results of probes are older than its heartbeats.
        let is_steady = status.is_some_and(|status| status.port.is_some())
            && steady_for >= self.scale.of(FAILURE_WINDOW);
        let counts = |testimony: &&Testimony<'_>| match testimony.report.fault {
            None | Some(MachineFault::NoResponse | MachineFault::LargePackets) => true,
            Some(_) => is_steady,
        };
        let counted = Vec::from_iter(testimonies.iter().filter(counts));

        let is_probed = self.ring.iter().flatten().any(|it| it.worker == id);
        let tasks = match status {
            Some(status) if status.has_failed_disk => Evidence::Unwell(MachineFault::DiskFailed),
            Some(_) if !is_probed => Evidence::Well,
            _ => weigh(&counted, (ProbePath::Cluster, "")),
        };
        let has_lost_port = steady_for >= self.scale.of(PORT_GRACE);
        Observation {
            tasks,
            public: weigh_public(&counted, tasks),
            failed_probes: failed_probes(&counted),
            port: status
                .map(|status| status.port)
                .filter(|port| port.is_some() || has_lost_port),
        }
    }

    fn judge(
        &mut self,
        fleet: &Fleet,
        worker: &Worker,
        observation: Observation,
        is_mass_failure: MassFailure,
        now: Instant,
    ) -> Option<FitnessChange> {
        let (scale, known) = (self.scale, &worker.fitness);
        let machine = self.machines.entry(worker.id).or_default();

        // A machine knows that its own disk has failed, however many others have.
        let is_certain = observation.tasks == Evidence::Unwell(MachineFault::DiskFailed);
        let tasks = observation
            .tasks
            .unless(is_mass_failure.tasks && !is_certain);
        let public = observation.public.unless(is_mass_failure.public);
        let mut fitness = Fitness {
            tasks: machine.tasks.verdict(known.tasks, tasks, scale, now),
            public: machine.public.verdict(known.public, public, scale, now),
            failed_probes: observation.failed_probes,
        };

        // A link that flaps must not fill the log, and a verdict keeps its evidence.
        let is_unrefuted = fitness.tasks.is_some() && tasks == Evidence::Inconclusive
            || fitness.public.is_some() && public == Evidence::Inconclusive;
        if !fitness.failed_probes.is_empty() {
            machine.last_failure = Some(now);
        } else if is_unrefuted
            || !known.failed_probes.is_empty()
                && now.since(*machine.last_failure.get_or_insert(now)) < scale.of(FAILURE_WINDOW)
        {
            fitness.failed_probes.clone_from(&known.failed_probes);
        }

        let known_port = fleet.worker_details.get(&worker.id)?.probe_port;
        let probe_port = observation.port.unwrap_or(known_port);
        let host_paths = machine.host_paths.as_ref();
        let host_paths = host_paths.filter(|paths| **paths != worker.host_paths);
        let has_changed = fitness != *known || probe_port != known_port || host_paths.is_some();
        has_changed.then(|| FitnessChange {
            worker: worker.id,
            probe_port,
            fitness,
            host_paths: host_paths.cloned(),
        })
    }

    /// An address that has never arrived is unknown: the network may have no hairpin route.
    fn judge_address(
        &mut self,
        ip: &FloatingIp,
        arrival: Arrival,
        now: Instant,
    ) -> Option<AddressProbe> {
        let is_reached = arrival == Arrival::Reached;
        let mut must_reclaim = false;
        if is_reached {
            self.reclaims.remove(&ip.address);
        } else if ip.is_reached.is_none() {
            return None;
        } else if arrival == Arrival::Misrouted {
            // The first wait lets the probes of the holder's own address fail, too.
            let first = now.plus(self.scale.of(FAILURE_WINDOW) / 2);
            let entry = self.reclaims.entry(ip.address);
            let (due, pause) = entry.or_insert((first, Duration::ZERO));
            must_reclaim = *due <= now;
            if must_reclaim {
                *pause = (2 * *pause).clamp(RECLAIM_PAUSE.0, RECLAIM_PAUSE.1);
                *due = now.plus(self.scale.of(*pause));
            }
        }

        (must_reclaim || ip.is_reached != Some(is_reached)).then_some(AddressProbe {
            address: ip.address,
            generation: ip.generation,
            is_reached,
            must_reclaim,
        })
    }
}

/// What is known about one machine now.
struct Observation {
    tasks: Evidence,
    public: Evidence,
    failed_probes: Vec<FailedProbe>,
    /// The probe port to record. None: it stays.
    port: Option<Option<u16>>,
}

/// For which verdicts too many machines are affected.
#[derive(Clone, Copy)]
struct MassFailure {
    tasks: bool,
    public: bool,
}

/// What the probes of a floating IP say.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Arrival {
    Reached,
    /// It does not arrive, and the holder has a fault of its own.
    HolderFails,
    /// It does not arrive at a holder that seems well.
    Misrouted,
}

impl Evidence {
    fn unless(self, is_doubtful: bool) -> Evidence {
        match self {
            Evidence::Unwell(_) if is_doubtful => Evidence::Inconclusive,
            other => other,
        }
    }

    fn is_unwell(self) -> bool {
        matches!(self, Evidence::Unwell(_))
    }
}

impl Recovery {
    /// The verdict that follows the `recorded` one.
    fn verdict(
        &mut self,
        recorded: Option<MachineFault>,
        evidence: Evidence,
        scale: TimeScale,
        now: Instant,
    ) -> Option<MachineFault> {
        let well_for = self.last_unwell.map(|at| now.since(at));
        match evidence {
            Evidence::Unwell(fault) => {
                // Only once for each verdict, although recording it may take several attempts.
                let has_recovered = well_for.is_none_or(|time| time >= scale.of(self.wait));
                if recorded.is_none() && has_recovered {
                    let is_relapse = well_for.is_some_and(|time| time < scale.of(RELAPSE_WINDOW));
                    let doubled = if is_relapse { 2 } else { 0 } * self.wait;
                    self.wait = doubled.clamp(RECOVERY.0, RECOVERY.1);
                }
                self.last_unwell = Some(now);
                Some(fault)
            }
            _ if recorded.is_none() => None,
            Evidence::Well if well_for >= Some(scale.of(self.wait.max(RECOVERY.0))) => None,
            Evidence::Well if well_for.is_some() => recorded,
            // A new leader does not know for how long the machine has been well.
            Evidence::Well | Evidence::Inconclusive => {
                self.last_unwell = Some(now);
                recorded
            }
        }
    }
}

fn is_in_service(worker: &Worker) -> bool {
    worker.status == Status::Ready && !worker.is_gone() && worker.shutdown_ms.is_none()
}

/// None if there is nothing to serve, or no other machine.
fn ring(fleet: &Fleet) -> Option<Vec<ProbeTarget>> {
    let mut services = fleet.view.services.values();
    if fleet.view.workers.len() < 2 || !services.any(|it| it.current.spec.is_reachable()) {
        return None;
    }

    let workers = fleet.view.workers.values();
    let targets = workers.filter(|it| is_in_service(it)).filter_map(|worker| {
        let details = fleet.worker_details.get(&worker.id)?;
        let (host, _) = details.address.rsplit_once(':')?;
        Some(ProbeTarget {
            worker: worker.id,
            address: format!("{host}:{}", details.probe_port?),
        })
    });
    Some(targets.collect())
}

/// What makes the probes of different machines comparable: the path, and a published port.
fn kind_of(report: &ProbeReport) -> (ProbePath, &str) {
    match report.path {
        ProbePath::Cluster => (report.path, ""),
        _ => (report.path, report.host_and_port().1),
    }
}

fn weigh(testimonies: &[&Testimony<'_>], kind: (ProbePath, &str)) -> Evidence {
    let relevant = || testimonies.iter().filter(|it| kind_of(it.report) == kind);
    if relevant().any(|it| it.report.fault.is_none()) {
        return Evidence::Well;
    }

    let mut witnesses = BTreeMap::new();
    for testimony in relevant().filter(|it| it.is_credible) {
        witnesses.insert(testimony.from, testimony.report.fault);
    }
    match witnesses.values().flatten().next() {
        Some(fault) if witnesses.len() >= WITNESSES_MIN => Evidence::Unwell(*fault),
        _ => Evidence::Inconclusive,
    }
}

/// One closed port is enough. `tasks` is the evidence for the path of tasks.
fn weigh_public(testimonies: &[&Testimony<'_>], tasks: Evidence) -> Evidence {
    let public = testimonies.iter();
    let public = public.filter(|it| it.report.path == ProbePath::Public);
    let by_port = Vec::from_iter(public.map(|it| weigh(testimonies, kind_of(it.report))));

    if let Some(unwell) = by_port.iter().find(|evidence| evidence.is_unwell()) {
        *unwell
    } else if by_port.contains(&Evidence::Well) || by_port.is_empty() && tasks == Evidence::Well {
        Evidence::Well
    } else {
        Evidence::Inconclusive
    }
}

/// A published port that a prober reaches on no machine may be closed on purpose.
fn failed_probes(testimonies: &[&Testimony<'_>]) -> Vec<FailedProbe> {
    let mut failed: Vec<FailedProbe> = Vec::new();
    for testimony in testimonies {
        let is_public = match testimony.report.path {
            ProbePath::Cluster => false,
            ProbePath::Public if testimony.is_credible => true,
            ProbePath::Public | ProbePath::Floating(_) => continue,
        };
        let is_listed = failed.iter().any(|known| known.from == testimony.from);
        if let Some(fault) = testimony.report.fault.filter(|_| !is_listed) {
            failed.push(FailedProbe {
                from: testimony.from,
                address: testimony.report.address.clone(),
                is_public,
                fault,
            });
        }
    }
    failed
}

fn has_mass_failure(fleet: &Fleet, observed: &[(&Worker, Observation)]) -> MassFailure {
    let workers = fleet.view.workers.values();
    let ready = workers.filter(|it| it.status == Status::Ready).count();
    let is_too_many = |is_affected: fn(&Worker, &Observation) -> bool| {
        let well = observed.iter().filter(|(it, seen)| !is_affected(it, seen));
        is_mass_failure(ready - well.count(), ready)
    };

    // A machine that only waits for the end of its recovery time does not count.
    MassFailure {
        tasks: is_too_many(|worker, seen| {
            seen.tasks.is_unwell() || worker.is_unfit() && seen.tasks != Evidence::Well
        }),
        public: is_too_many(|_, seen| seen.public.is_unwell()),
    }
}

/// None without a result.
fn arrival(ip: &FloatingIp, holder: &Worker, testimonies: &[Testimony<'_>]) -> Option<Arrival> {
    let is_meant = |report: &&ProbeReport| {
        report.path == ProbePath::Floating(ip.generation) && report.host_and_port().0 == ip.host()
    };
    let reports = testimonies.iter().map(|it| it.report).filter(is_meant);
    let reports = Vec::from_iter(reports);
    if ip.phase != FloatingIpPhase::Active || reports.is_empty() {
        return None;
    }

    let is_failing = |it: &Testimony<'_>| it.is_credible && it.report.fault.is_some();
    Some(if reports.iter().any(|report| report.fault.is_none()) {
        Arrival::Reached
    } else if !holder.fitness.serves_clients() || testimonies.iter().any(is_failing) {
        Arrival::HolderFails
    } else {
        Arrival::Misrouted
    })
}

#[cfg(test)]
mod tests;
