//! Dry run of a service change. Applies the change to a copy of the fleet and runs the scheduler
//! repeatedly, as if each task ran as soon as it is assigned and ended as soon as it is stopped.

use api_types::explain::{NodePlan, PendingTask, PlanAnswer};
use api_types::header::ReadHeader;
use base::error::Error;
use base::records::EntryContext;
use base::types::{ServiceId, Term, WorkerId};
use fleet::{Command, PutCondition};
use kv::command::Refused;
use manager_api::refusal;
use scheduler::Change;
use scheduler::model::{ClusterView, LeaderContext, Leases, Service, Task};
use scheduler::ramp::RampKind;
use service::{Desired, Spec, State};
use state::ClusterState;
use std::collections::BTreeMap;
use what_if::forecast::{simulate_workers, suspend_schedules};

/// Maximum number of passes of the scheduler.
const PASSES_MAX: u64 = 2_000;
/// Maximum number of tasks visited in all passes together: one or two seconds of work.
const VISITED_TASKS_MAX: u64 = 4_000_000;
/// Maximum number of pending tasks that are listed.
const LISTED_TASKS_MAX: usize = 100;
/// Simulated time after which the dry run ends, milliseconds: one week. Every rollout that ends by
/// itself takes less.
const HORIZON_MS: u64 = 7 * 24 * 3_600_000;

/// Duration assumed for leases whose end this node does not know, milliseconds: 34 years, which no
/// sum of times overflows.
const LEASE_MS: u64 = 1 << 40;

/// Applies `command` to a private copy of the state, as if it were the next entry of the log.
pub fn apply_to_copy(copy: &mut ClusterState, command: Command, now_ms: u64) -> Result<(), Error> {
    let at = EntryContext {
        index: copy.index.saturating_add(1),
        term: Term(0),
        time_ms: now_ms,
        feature_level: base::feature_level::MAX,
    };
    copy.apply(&command.into(), at).map_err(refusal_error)?;
    // The index becomes the id of a new service, so the next command needs another one.
    copy.index = at.index;
    Ok(())
}

/// The error that a client gets when the state machine refuses its command.
pub fn refusal_error(refused: base::records::Refused) -> Error {
    refusal(Refused {
        reason: refused.why as i32,
        message: refused.message,
        current: None,
    })
}

/// The state of a dry run.
pub struct DryRun {
    /// A copy of the fleet that the dry run changes.
    cluster: ClusterState,
    service: ServiceId,
    /// The response; its counters are updated with each pass.
    answer: PlanAnswer,
    nodes: BTreeMap<WorkerId, NodePlan>,
    /// Simulated time.
    leader_context: LeaderContext,
    /// Simulated time at the start, milliseconds.
    began_ms: u64,
    passes: u64,
    /// Tasks visited in all passes.
    visited_tasks: u64,
}

impl DryRun {
    pub fn new(cluster: &ClusterState, spec: Spec, now_ms: u64) -> Result<Self, Error> {
        let mut copy = cluster.clone();
        let name = spec.name.clone();
        let before = cluster
            .fleet
            .service(&name)
            .map(|service| &service.current.spec);
        let spec = before
            .into_iter()
            .fold(spec, |spec, before| spec.replacing(before));
        let action = match before {
            None => "create",
            Some(before) if **before == spec => "none",
            Some(_) => "update",
        };
        let rollout = before.is_some_and(|before| before.needs_rollout(&spec));
        let command = Command::ServicePut {
            spec,
            condition: PutCondition::None,
        };
        if action != "none" {
            apply_to_copy(&mut copy, command, now_ms)?;
        }
        suspend_schedules(&mut copy.fleet.view);
        let service = copy.fleet.service(&name);
        let (service, version) = service.map_or_else(Default::default, |service| {
            (service.id, service.current.version)
        });
        let mut nodes: BTreeMap<WorkerId, NodePlan> = BTreeMap::new();
        for worker in live_nodes(&cluster.fleet.view, service) {
            nodes.entry(worker).or_default().before += 1;
        }
        Ok(DryRun {
            cluster: copy,
            service,
            answer: PlanAnswer {
                service: name,
                action: action.to_owned(),
                version,
                rollout,
                starts: 0,
                stops: 0,
                others: 0,
                nodes: Vec::new(),
                pending: Vec::new(),
                pending_count: 0,
                duration_ms_min: 0,
                complete: false,
                fresh: ReadHeader::default(),
            },
            nodes,
            leader_context: leader_clock(now_ms),
            began_ms: now_ms,
            passes: 0,
            visited_tasks: 0,
        })
    }

    /// Runs one pass of the scheduler and applies its changes. Returns false at the end of the dry
    /// run.
    pub fn step(&mut self) -> bool {
        let tasks = u64::try_from(self.cluster.fleet.view.tasks.len()).unwrap_or(u64::MAX);
        self.passes += 1;
        self.visited_tasks = self.visited_tasks.saturating_add(tasks);
        if self.passes > PASSES_MAX || self.visited_tasks > VISITED_TASKS_MAX {
            return false;
        }
        let plan = scheduler::reconcile(&self.cluster.fleet.view, &self.leader_context);
        for change in &plan.changes {
            self.count(change);
            self.cluster
                .fleet
                .view
                .apply(change, self.leader_context.now_ms);
        }
        let moved = simulate_workers(&mut self.cluster.fleet.view, self.leader_context.now_ms);
        if moved || !plan.changes.is_empty() || self.pass_ramp_step() {
            return true;
        }
        let horizon_ms = self.began_ms.saturating_add(HORIZON_MS);
        match plan.wake_ms {
            Some(wake_ms) if wake_ms > self.leader_context.now_ms && wake_ms <= horizon_ms => {
                self.leader_context.now_ms = wake_ms;
                true
            }
            _ => {
                self.answer.complete = true;
                false
            }
        }
    }

    /// Lets the step of the service's ramp pass after its hold. False if none is held.
    fn pass_ramp_step(&mut self) -> bool {
        let is_held =
            |service: &&mut Service| service.holds().any(|hold| hold.kind == RampKind::Rollout);
        let services = &mut self.cluster.fleet.view.services;
        let Some(service) = services.get_mut(&self.service).filter(is_held) else {
            return false;
        };
        self.leader_context.now_ms += service.ramp_settings().hold_ms;
        service.rollout.pass_step();
        true
    }

    /// Counts a change that starts or stops a task on a node.
    fn count(&mut self, change: &Change) {
        let tasks = &self.cluster.fleet.view.tasks;
        match *change {
            Change::Assign { task, worker, .. } => {
                let ours = tasks
                    .get(&task)
                    .is_some_and(|task| task.service == self.service);
                if ours {
                    self.answer.starts += 1;
                    self.nodes.entry(worker).or_default().starts += 1;
                } else {
                    self.answer.others += 1;
                }
            }
            Change::SetDesired { task, .. } => {
                let Some(task) = tasks.get(&task).filter(|task| would_stop(task)) else {
                    return;
                };
                match task.worker {
                    Some(worker) if task.service == self.service => {
                        self.answer.stops += 1;
                        self.nodes.entry(worker).or_default().stops += 1;
                    }
                    _ => self.answer.others += 1,
                }
            }
            _ => {}
        }
    }

    pub fn answer(mut self, fresh: ReadHeader) -> PlanAnswer {
        for worker in live_nodes(&self.cluster.fleet.view, self.service) {
            self.nodes.entry(worker).or_default().after += 1;
        }
        let snapshot = &self.cluster.fleet.view;
        let mut explainer = scheduler::Explainer::new(snapshot, &self.leader_context);
        let tasks = snapshot.tasks.of_service(self.service);
        for task in
            tasks.filter(|task| task.state == State::Pending && task.desired == Desired::Run)
        {
            self.answer.pending_count += 1;
            if self.answer.pending.len() < LISTED_TASKS_MAX {
                self.answer.pending.push(PendingTask {
                    slot: task.slot,
                    reason: explainer.explain(task).summary.clone(),
                });
            }
        }
        let nodes = self.nodes.into_iter().map(|(worker, node)| NodePlan {
            node: self.cluster.fleet.view.worker_name(worker),
            ..node
        });
        self.answer.nodes = nodes.collect();
        self.answer.duration_ms_min = self.leader_context.now_ms.saturating_sub(self.began_ms);
        self.answer.fresh = fresh;
        self.answer
    }
}

/// True if the task runs on a node and would begin to stop now.
fn would_stop(task: &Task) -> bool {
    task.desired == Desired::Run && task.state.is_on_worker()
}

/// The nodes of the service's tasks that should run.
fn live_nodes(snapshot: &ClusterView, service: ServiceId) -> impl Iterator<Item = WorkerId> {
    let tasks = snapshot.tasks.of_service(service);
    tasks
        .filter(|task| task.is_live())
        .filter_map(|task| task.worker)
}

/// Input for the scheduler. Only the leader knows the leases, so a lost task is assumed to hold its
/// volume still.
pub fn leader_clock(now_ms: u64) -> LeaderContext {
    LeaderContext {
        now_ms,
        leases: Leases {
            default_until_ms: LEASE_MS,
            ..Leases::default()
        },
        ..LeaderContext::default()
    }
}
