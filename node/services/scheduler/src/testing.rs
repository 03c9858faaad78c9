//! A simulated cluster for tests: machines that start, fail, stop, disappear and come back, and
//! operators who change services.
//!
//! Time advances in steps. After each step the reconciler runs and its plan is applied (with
//! faults: not always, or only in part). Then the invariants are checked, and that the plan equals
//! the plan of a new reconciler. Disconnected machines keep their tasks, and stop those with a
//! lease when it expires.

use super::change::Change;
use super::model::*;
use super::reconcile::reconcile;
use super::reconciler::Reconciler;
use super::slots::ReplacementPolicy;
use base::types::{Epoch, ServiceId, TaskId, WorkerId};
use service::spec::{Amounts, Mode, Mount, Spec};
use service::status::{Availability, Readiness};
use service::{Desired, State};
use std::collections::{BTreeMap, BTreeSet};

const DOWN_MS: u64 = 30_000;
/// Longer than the timeout for marking a worker down, so that a lost worker may still hold a lease.
const LEASE_MS: u64 = 60_000;

/// How long a new task must run before it counts as good.
const MONITOR_MS: u64 = 2_000;
/// How often a worker restarts the process of a task before the task has failed.
const RESTARTS_MAX: u32 = 5;

pub(super) struct SimulatedCluster {
    pub(super) view: ClusterView,
    pub(super) now_ms: u64,
    clock_stable_since_ms: u64,
    pub(super) machines: BTreeMap<WorkerId, Machine>,
    /// Versions whose tasks fail soon after they start.
    pub(super) bad: BTreeSet<(ServiceId, u64)>,
    /// Versions whose processes end soon after each start. Their workers restart them a few times.
    pub(super) unstable: BTreeSet<(ServiceId, u64)>,
    /// The time that a task needs to pass its health check, milliseconds.
    pub(super) start_ms: u64,
    /// Services whose tasks complete some time after they start.
    pub(super) jobs: BTreeSet<ServiceId>,
    /// Whether tasks crash randomly and plans are applied only in part.
    pub(super) faults: bool,
    /// Extra time for pulling an image, milliseconds.
    pub(super) fetch_ms: u64,
    /// What connected workers report for unfinished preparations. None: nothing is prepared.
    pub(super) readiness: Option<Readiness>,
    /// Number of failed tasks.
    pub(super) failed: u32,
    ever_lost: BTreeSet<TaskId>,
    reconciler: Reconciler,
    pub(super) rng: Rng,
}

#[derive(Default)]
pub(super) struct Machine {
    pub(super) connected: bool,
    heard_ms: u64,
    procs: BTreeMap<TaskId, Proc>,
}

struct Proc {
    service: ServiceId,
    version: u64,
    state: State,
    /// Whether its process has ended and will be started again.
    restarting: bool,
    restarts: u32,
    /// The restarts that managers know.
    reported_restarts: u32,
    next_ms: u64,
    seen_desired: Desired,
    /// What no other process may use: its single-writer volumes and, with a lease, its slot.
    alone: Vec<String>,
    needs_lease: bool,
    cpu_milli: u64,
    ports: Vec<u16>,
}

/// A linear congruential generator: good enough to choose faults.
pub(super) struct Rng(pub(super) u64);

impl Rng {
    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % bound
    }

    pub(super) fn one_in(&mut self, bound: u64) -> bool {
        self.below(bound) == 0
    }
}

pub(super) fn spec(name: &str, replicas: u32) -> Spec {
    let mut spec = Spec::new(name, &["run", "1"]);
    spec.replicas = replicas;
    spec.resources.reservations.cpu_milli = 100;
    spec.update.monitor_ms = MONITOR_MS;
    spec
}

pub(super) fn with_volume(mut spec: Spec, volume: &str) -> Spec {
    spec.volumes = vec![Mount {
        volume: volume.to_owned(),
        target: "/v".to_owned(),
        shared: false,
        ..Default::default()
    }];
    spec
}

impl SimulatedCluster {
    pub(super) fn new(seed: u64, workers: u64) -> Self {
        let mut world = SimulatedCluster {
            view: ClusterView {
                next_task: TaskId(1),
                ..ClusterView::default()
            },
            now_ms: 1_000_000,
            clock_stable_since_ms: 0,
            machines: BTreeMap::new(),
            bad: BTreeSet::new(),
            unstable: BTreeSet::new(),
            start_ms: 0,
            jobs: BTreeSet::new(),
            faults: false,
            fetch_ms: 0,
            readiness: None,
            failed: 0,
            ever_lost: BTreeSet::new(),
            reconciler: Reconciler::default(),
            rng: Rng(seed),
        };
        (1..=workers).for_each(|id| world.join(WorkerId(id)));
        world
    }

    pub(super) fn join(&mut self, id: WorkerId) {
        let worker = Worker {
            id,
            name: format!("w{id}"),
            labels: [("zone".to_owned(), format!("z{}", id.0 % 2))].into(),
            capacity: Amounts {
                cpu_milli: 100_000,
                memory_bytes: 1 << 40,
            },
            status: Status::Ready,
            epoch: Epoch(1),
            ..Worker::default()
        };
        self.view.workers.insert(id, worker);
        let machine = Machine {
            connected: true,
            heard_ms: self.now_ms,
            ..Machine::default()
        };
        self.machines.insert(id, machine);
    }

    pub(super) fn create(&mut self, spec: Spec) -> ServiceId {
        let id = ServiceId(self.view.services.len() as u64 + 1);
        self.view.services.insert(id, Service::new(id, spec));
        id
    }

    pub(super) fn service(&self, id: u64) -> &Service {
        &self.view.services[&ServiceId(id)]
    }

    pub(super) fn revise(&mut self, id: ServiceId, change: impl FnOnce(&mut Spec)) -> u64 {
        let service = self.view.services.get_mut(&id).unwrap();
        let mut spec = Spec::clone(&service.current.spec);
        change(&mut spec);
        service.set_spec(spec, self.now_ms);
        service.current.template_version
    }

    pub(super) fn worker(&mut self, id: WorkerId) -> &mut Worker {
        self.view.workers.get_mut(&id).unwrap()
    }

    pub(super) fn cut(&mut self, id: WorkerId, connected: bool) {
        self.machines.get_mut(&id).unwrap().connected = connected;
    }

    /// A machine loses everything, including its processes.
    pub(super) fn wipe(&mut self, id: WorkerId) {
        self.machines.get_mut(&id).unwrap().procs.clear();
        self.worker(id).status = Status::Joining;
    }

    pub(super) fn run(&mut self, ms: u64) {
        let until = self.now_ms + ms;
        while self.now_ms < until {
            self.step(250);
        }
    }

    /// Completes a running task.
    pub(super) fn complete(&mut self, task: TaskId) {
        let mut machines = self.machines.values_mut();
        let proc = machines.find_map(|machine| machine.procs.get_mut(&task));
        proc.expect("the task runs").state = State::Complete;
    }

    /// Advances time by `ms`, then runs the reconciler.
    pub(super) fn step(&mut self, ms: u64) {
        self.now_ms += ms;
        for id in self.machines.keys().copied().collect::<Vec<_>>() {
            self.machine(id);
        }
        self.report_preparations();
        self.check_volumes();
        self.check_machines();
        self.decide();
    }

    fn report_preparations(&mut self) {
        let Some(readiness) = &self.readiness else {
            return;
        };
        for id in Vec::from_iter(self.view.services.keys().copied()) {
            for known in &mut self.view.services.get_mut(&id).unwrap().preparations {
                let machine = known.key.worker.and_then(|id| self.machines.get(&id));
                if known.readiness != Readiness::Ready
                    && machine.is_some_and(|machine| machine.connected)
                {
                    known.readiness = readiness.clone();
                }
            }
        }
    }

    fn machine(&mut self, id: WorkerId) {
        let mut machine = self.machines.remove(&id).unwrap();
        let worker = self.view.workers.get_mut(&id).unwrap();
        if machine.connected {
            if worker.status == Status::Down {
                worker.epoch.0 += 1;
                worker.status = Status::Joining;
            }
            machine.heard_ms = self.now_ms;
        } else if self.now_ms - machine.heard_ms >= DOWN_MS {
            worker.status = Status::Down;
            worker.unreachable_ms = None;
        }
        if machine.connected && self.view.workers[&id].status == Status::Ready {
            self.deliver(id, &mut machine);
        }
        self.progress(&mut machine);
        if machine.connected {
            self.report(id, &mut machine);
        }
        self.machines.insert(id, machine);
    }

    fn deliver(&self, id: WorkerId, machine: &mut Machine) {
        for (task, proc) in &mut machine.procs {
            let known = self.view.tasks.get(task);
            proc.seen_desired = known.map_or(Desired::Remove, |task| task.desired);
        }
        let here = |task: &&Task| task.worker == Some(id) && !task.state.is_end();
        for task in self.view.tasks.values().filter(here) {
            let alone = task.volumes.iter().filter(|mount| !mount.shared);
            let alone = alone.map(|mount| mount.volume.clone());
            let slot = format!("slot {} of service {}", task.slot, task.service);
            machine.procs.entry(task.id).or_insert(Proc {
                service: task.service,
                version: task.version,
                state: State::Assigned,
                restarting: false,
                restarts: 0,
                reported_restarts: 0,
                next_ms: self.now_ms,
                seen_desired: task.desired,
                alone: alone.chain(task.needs_lease.then_some(slot)).collect(),
                needs_lease: task.needs_lease,
                cpu_milli: task.reservations.cpu_milli,
                ports: task.ports.clone(),
            });
        }
    }

    fn progress(&mut self, machine: &mut Machine) {
        let lease_over = self.now_ms - machine.heard_ms >= LEASE_MS;
        for proc in machine
            .procs
            .values_mut()
            .filter(|proc| !proc.state.is_end())
        {
            if proc.needs_lease && lease_over {
                proc.state = State::Failed;
                continue;
            }
            if proc.seen_desired != Desired::Run && proc.state != State::Stopping {
                proc.state = match proc.state {
                    State::Assigned => State::Stopped,
                    _ => State::Stopping,
                };
                proc.next_ms = self.now_ms + self.rng.below(3_000);
                continue;
            }
            let crash = self.faults && self.rng.one_in(400);
            if crash || self.now_ms >= proc.next_ms {
                let unstable = self.unstable.contains(&(proc.service, proc.version));
                if proc.restarting {
                    proc.restarting = false;
                    proc.restarts += 1;
                    proc.next_ms = self.now_ms + self.rng.below(1_500);
                    continue;
                }
                let ends = proc.state == State::Running && (unstable || crash);
                if ends && proc.restarts < RESTARTS_MAX {
                    proc.restarting = true;
                    proc.next_ms = self.now_ms + (1_000 << proc.restarts);
                    continue;
                }
                let bad = unstable || self.bad.contains(&(proc.service, proc.version));
                let job = self.jobs.contains(&proc.service);
                proc.state = match proc.state {
                    State::Stopping => State::Stopped,
                    State::Assigned if crash => State::Rejected,
                    _ if crash => State::Failed,
                    State::Assigned => State::Preparing,
                    State::Preparing => State::Starting,
                    State::Starting if bad && !unstable && self.rng.one_in(2) => State::Failed,
                    State::Running if bad => State::Failed,
                    State::Running if job && self.rng.one_in(4) => State::Complete,
                    _ => State::Running,
                };
                let busy_ms = match proc.state {
                    State::Preparing => self.fetch_ms,
                    State::Starting => self.start_ms,
                    _ => 0,
                };
                proc.next_ms = self.now_ms + busy_ms + self.rng.below(1_500);
                self.failed += u32::from(proc.state == State::Failed);
            }
        }
    }

    fn report(&mut self, id: WorkerId, machine: &mut Machine) {
        let joining = self.view.workers[&id].status == Status::Joining;
        for task in self
            .view
            .tasks
            .values_mut()
            .filter(|task| task.worker == Some(id))
        {
            let seen = match machine.procs.get_mut(&task.id) {
                Some(proc) => {
                    let reported = std::mem::replace(&mut proc.reported_restarts, proc.restarts);
                    let new_attempt = proc.restarts > reported;
                    task.record_process(proc.restarting, new_attempt, MONITOR_MS, self.now_ms);
                    proc.state
                }
                None if joining => State::Failed,
                None => continue,
            };
            if task.state.may_become(seen) {
                task.state = seen;
                task.changed_ms = self.now_ms;
                if seen == State::Running {
                    task.running_since_ms = Some(self.now_ms);
                }
            }
        }
        self.worker(id).status = Status::Ready;
        machine.procs.retain(|_, proc| !proc.state.is_end());
    }

    /// Sets the leader's wall clock ahead. Nothing else is affected.
    pub(super) fn set_clock(&mut self, ms: u64) {
        self.now_ms += ms;
        self.clock_stable_since_ms = self.now_ms;
        for machine in self.machines.values_mut() {
            machine.heard_ms += ms;
            machine
                .procs
                .values_mut()
                .for_each(|proc| proc.next_ms += ms);
        }
    }

    pub(super) fn context(&self) -> LeaderContext {
        let until = |machine: &Machine| machine.heard_ms + LEASE_MS + LEASE_MS / 100;
        let leases = Leases {
            now_ms: self.now_ms,
            default_until_ms: 0,
            duration_ms: LEASE_MS,
            until_ms: self
                .machines
                .iter()
                .map(|(&id, machine)| (id, until(machine)))
                .collect(),
        };
        LeaderContext {
            now_ms: self.now_ms,
            clock_stable_since_ms: self.clock_stable_since_ms,
            leases,
            limits: Limits {
                allows_preparations: self.readiness.is_some(),
                ..Limits::default()
            },
            reported_ms: self.faults.then(|| {
                let machines = self.machines.iter();
                machines
                    .map(|(&id, machine)| (id, machine.heard_ms))
                    .collect()
            }),
        }
    }

    fn decide(&mut self) {
        let context = self.context();
        let before = self.view.clone();
        let plan = self.reconciler.pass(&before, &context);
        let again = reconcile(&before, &context);
        assert_eq!(
            plan.changes, again.changes,
            "a service that was not checked had changes"
        );
        if let Some(due_ms) = again.wake_ms {
            let wake_ms = plan
                .wake_ms
                .expect("the incremental pass has a wake time too");
            assert!(wake_ms <= due_ms, "it wakes at {wake_ms}, {due_ms} is due");
        }
        let mut applied = plan.changes.len();
        if self.faults && self.rng.one_in(6) {
            applied = self.rng.below(applied as u64 + 1) as usize;
        }
        for change in &plan.changes[..applied] {
            self.check_job(change);
            self.view.apply(change, self.now_ms);
            if let Change::MarkLost { task } = change {
                self.ever_lost.insert(*task);
            }
        }
        self.check_capacity();
        if applied < plan.changes.len() {
            return;
        }
        self.check_service_counts(&before);
        let again = reconcile(&self.view, &context);
        assert_eq!(
            again.changes,
            vec![],
            "an applied plan leaves nothing to do, after {:?}",
            plan.changes
        );
        assert!(again.wake_ms.is_none_or(|wake_ms| wake_ms > self.now_ms));
        let quiet_ms = again
            .wake_ms
            .map_or(600_000, |wake_ms| wake_ms - self.now_ms - 1);
        let mut later = context;
        later.now_ms += quiet_ms;
        later.leases.now_ms += quiet_ms;
        assert_eq!(
            reconcile(&self.view, &later).changes,
            vec![],
            "changes before the wake time"
        );
    }

    /// Number of slots that `service` should have.
    pub(super) fn wanted(view: &ClusterView, service: &Service) -> usize {
        match service.current.spec.mode {
            Mode::Replicated => service.current.spec.replicas as usize,
            Mode::Global => {
                let active = |w: &&Worker| w.availability == Availability::Active;
                view.workers.values().filter(active).count()
            }
        }
    }

    /// Number of wanted slots of the service `id` with a running task.
    pub(super) fn serving(view: &ClusterView, id: ServiceId) -> usize {
        let global = view.services[&id].current.spec.mode == Mode::Global;
        let there = |task: &&Task| {
            let worker = task.worker.and_then(|worker| view.workers.get(&worker));
            worker.is_some_and(|worker| {
                let drained = worker.availability == Availability::Drain;
                !(worker.is_gone() || view.is_evictable(task) || global && drained)
            })
        };
        let tasks = view.tasks.values().filter(|task| task.service == id);
        let serving = tasks.filter(|task| task.is_available()).filter(there);
        serving.map(|task| task.slot).collect::<BTreeSet<_>>().len()
    }

    fn check_service_counts(&self, before: &ClusterView) {
        for service in self
            .view
            .services
            .values()
            .filter(|service| !service.removing)
        {
            let wanted = SimulatedCluster::wanted(&self.view, service);
            let policy = ReplacementPolicy::new(&service.current.spec);
            let had = SimulatedCluster::serving(before, service.id);
            let has = SimulatedCluster::serving(&self.view, service.id);
            let drained = before
                .workers
                .values()
                .any(|w| w.availability == Availability::Drain);
            let pinned = drained && service.current.spec.is_single_writer();
            let is_job = self.jobs.contains(&service.id);
            // A replacement without a worker may cost one copy, so that a full cluster can change
            // at all.
            let mut tasks = before.tasks.of_service(service.id);
            let waits = tasks.any(|task| task.is_live() && task.state == State::Pending);
            let unavailable = policy.unavailable.max(i64::from(waits));
            let least = wanted.saturating_sub(unavailable as usize).min(had);
            assert!(
                pinned || is_job || has >= least,
                "{}: {has} running, at least {least} required",
                service.current.spec.name
            );
            let tasks = self
                .view
                .tasks
                .values()
                .filter(|task| task.service == service.id);
            let standing = tasks.filter(|task| !task.state.is_end() && task.lost_ms.is_none());
            let counted = standing.filter(|task| {
                task.desired != Desired::Remove && !self.ever_lost.contains(&task.id)
            });
            // A ramp keeps the old task of each slot.
            let has_ramp = |version: &ServiceVersion| version.spec.update.ramp.is_some();
            let has_ramp = has_ramp(&service.current) || service.previous.iter().any(has_ramp);
            let most = wanted + policy.surge as usize + if has_ramp { wanted } else { 0 };
            let hands_over = service.current.spec.update.start_first_on_shutdown;
            let is_leaving = |task: &Task| crate::shutdown::shutdown_ms(&self.view, task).is_some();
            let count = counted
                .filter(|task| !(hands_over && is_leaving(task)))
                .count();
            assert!(
                count <= most,
                "{}: {count} of {most}",
                service.current.spec.name
            );
        }
    }

    /// A completed job must not start again.
    fn check_job(&self, change: &Change) {
        let &Change::Create {
            service,
            slot,
            version,
            ..
        } = change
        else {
            return;
        };
        if self.service(service.0).current.spec.schedule.is_some() {
            return;
        }
        let done = |task: &&Task| {
            let same = (task.slot, task.version) == (slot, version);
            same && task.state == State::Complete && task.desired == Desired::Run
        };
        let done = self.view.tasks.of_service(service).find(done);
        assert!(
            done.is_none(),
            "{change:?} repeats the job that {done:?} completed"
        );
    }

    fn check_capacity(&self) {
        for worker in self.view.workers.values() {
            let here = self
                .view
                .tasks
                .values()
                .filter(|task| task.worker == Some(worker.id));
            let here = here.filter(|task| task.state.is_on_worker());
            let cpu: u64 = here.map(|task| task.reservations.cpu_milli).sum();
            assert!(cpu <= worker.capacity.cpu_milli);
        }
    }

    /// No two processes use the same single-writer volume, or the same slot with a lease.
    fn check_volumes(&self) {
        let mut held = BTreeMap::new();
        for machine in self.machines.values() {
            for (task, proc) in &machine.procs {
                if proc.state == State::Assigned || proc.state.is_end() {
                    continue;
                }
                for volume in &proc.alone {
                    assert_eq!(held.insert(volume, task), None, "{volume} has two writers");
                }
            }
        }
    }

    /// The processes of a machine fit into its capacity, and no two of them use the same port.
    fn check_machines(&self) {
        for (id, machine) in &self.machines {
            let there = machine.procs.values().filter(|proc| !proc.state.is_end());
            let mut ports = BTreeSet::new();
            let mut cpu_milli = 0;
            for proc in there {
                cpu_milli += proc.cpu_milli;
                for port in &proc.ports {
                    assert!(ports.insert(port), "port {port} is used twice on {id}");
                }
            }
            assert!(cpu_milli <= self.view.workers[id].capacity.cpu_milli);
        }
    }

    /// What has not converged yet. None: everything has.
    pub(super) fn not_converged(&self) -> Option<String> {
        for service in self.view.services.values() {
            let name = &service.current.spec.name;
            if service.removing {
                return Some(format!("{name} is not deleted yet"));
            }
            let wanted = SimulatedCluster::wanted(&self.view, service);
            let serving = SimulatedCluster::serving(&self.view, service.id);
            let tasks = self
                .view
                .tasks
                .values()
                .filter(|task| task.service == service.id);
            let standing: Vec<&Task> = tasks.filter(|task| !task.state.is_end()).collect();
            let right = |task: &&&Task| task.version == service.current.template_version;
            let right = standing.iter().filter(right).count();
            if self.jobs.contains(&service.id) {
                let tasks: Vec<&Task> = self.view.tasks.of_service(service.id).collect();
                let done = super::count_done(service, &tasks);
                if (done, standing.len()) != (wanted, 0) {
                    return Some(format!("{name}: {done} of {wanted} slots done"));
                }
            } else if (serving, standing.len(), right) != (wanted, wanted, wanted) {
                return Some(format!(
                    "{name}: {serving} running, {} not ended, {right} up to date, {wanted} wanted; {:?}",
                    standing.len(),
                    service.rollout
                ));
            }
            if service.rebalancing {
                return Some(format!("{name} is still rebalancing"));
            }
            if service.rollout.is_moving() {
                return Some(format!("{name}: {:?}", service.rollout));
            }
        }
        None
    }

    pub(super) fn converge(&mut self, bound_ms: u64) {
        let until = self.now_ms + bound_ms;
        self.step(250);
        while let Some(problem) = self.not_converged() {
            assert!(
                self.now_ms < until,
                "not converged: {problem}\n{:#?}",
                self.view.tasks
            );
            self.step(250);
        }
    }
}
