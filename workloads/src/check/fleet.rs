//! Checks every state of services, tasks and workers that a manager has, and every change between
//! two states, against the contract (docs/reference/orchestration.md).
//!
//! | rule | section |
//! |---|---|
//! | observed and desired state of a task only move forward | 2 |
//! | a task never changes its worker, service, slot or version | 2 |
//! | an epoch never falls | 1 |
//! | a task's worker matches: constraints, images, copies per worker, volumes | 4 |
//! | no task is assigned to a worker that is drained or down, and none is on a removed worker | 4 |
//! | a removed worker joins again only with a token that was created after the removal | 3 |
//! | a slot has few tasks, ended ones included | 1 |
//! | reservations never exceed the capacity of a worker | 7 |
//! | every change of a task's state has an event | 7 |
//!
//! These functions implement the contract independently of the scheduler.

use super::{Finding, Rule};
use base::types::{ServiceId, TaskId, WorkerId};
use fleet::Fleet;
use scheduler::model::{Status, Task, Worker};
use service::Spec;
use service::status::Availability;
use state::ClusterState;
use std::collections::BTreeMap;

/// Maximum number of tasks of one slot: the ended ones that are kept, those on workers that are
/// down, and a reserve for tasks that ended between two passes.
pub const SLOT_TASKS_MAX: usize = 16;

/// Returns the slot with the most tasks, ended ones included, and their number.
pub fn fullest_slot(now: &ClusterState) -> Option<((ServiceId, u64), usize)> {
    let mut slots: BTreeMap<(ServiceId, u64), usize> = BTreeMap::new();
    for task in now.fleet.view.tasks.values() {
        *slots.entry((task.service, task.slot)).or_default() += 1;
    }
    slots.into_iter().max_by_key(|(_, tasks)| *tasks)
}

/// Checks one state.
pub fn fleet(now: &ClusterState) -> Vec<Finding> {
    let mut found = Vec::new();
    if let Some(((service, slot), tasks)) =
        fullest_slot(now).filter(|(_, most)| *most > SLOT_TASKS_MAX)
    {
        found.push(new_finding(
            Rule::SlotBounded,
            format!("slot {slot} of service {service} has {tasks} tasks, ended ones included"),
        ));
    }
    let mut reserved: BTreeMap<WorkerId, (u64, u64)> = BTreeMap::new();
    for task in now
        .fleet
        .view
        .tasks
        .values()
        .filter(|task| task.state.is_on_worker())
    {
        let Some(worker) = task.worker else {
            found.push(new_finding(
                Rule::TaskPlace,
                format!("task {} is {} and has no worker", task.id, task.state),
            ));
            continue;
        };
        let sum = reserved.entry(worker).or_default();
        sum.0 += task.reservations.cpu_milli;
        sum.1 += task.reservations.memory_bytes;
    }
    for (id, (cpu, memory)) in reserved {
        let Some(worker) = now.fleet.view.workers.get(&id) else {
            found.push(new_finding(
                Rule::TaskPlace,
                format!("tasks are on worker {id}, which does not exist"),
            ));
            continue;
        };
        let (has_cpu, has_memory) = (worker.capacity.cpu_milli, worker.capacity.memory_bytes);
        if cpu > has_cpu || memory > has_memory {
            found.push(new_finding(
                Rule::Reservations,
                format!(
                    "{}: {cpu} milli-CPU and {memory} bytes are reserved, but it has {has_cpu} milli-CPU and {has_memory} bytes",
                    worker.name
                ),
            ));
        }
    }
    found.extend(rejoined(now));
    found
}

/// Finds removed workers that joined again without permission.
fn rejoined(now: &ClusterState) -> Vec<Finding> {
    let mut found = Vec::new();
    for (id, removed) in &now.fleet.view.removed {
        if now.fleet.view.workers.contains_key(id) {
            let text = format!("worker {id} was removed but still exists under its old id");
            found.push(new_finding(Rule::StaysOut, text));
        }
        let mut workers = now.fleet.worker_details.iter();
        let same = workers.find(|(_, note)| note.incarnation == removed.incarnation);
        if let Some((again, note)) = same.filter(|(_, note)| note.token <= removed.index) {
            let text = format!(
                "{}, removed at entry {}, has joined again as worker {again}, with token {}",
                removed.name, removed.index, note.token
            );
            found.push(new_finding(Rule::StaysOut, text));
        }
    }
    found
}

/// Checks the change from one state to a later one of the same manager.
pub fn steps(old: &ClusterState, new: &ClusterState) -> Vec<Finding> {
    let mut found = Vec::new();
    if new.index < old.index {
        return found; // The manager restarted from an older state and will reach the same entries again.
    }
    for (id, after) in new.fleet.view.tasks.iter() {
        match old.fleet.view.tasks.get(id) {
            Some(before) => found.extend(task_step(before, after)),
            None if *id < old.fleet.view.next_task => {
                found.push(new_finding(
                    Rule::Forward,
                    format!("task {id} was deleted and exists again"),
                ));
            }
            None => {}
        }
        let had = old
            .fleet
            .view
            .tasks
            .get(id)
            .and_then(|before| before.worker);
        if had.is_none() && !after.state.is_end() {
            found.extend(on_unsuitable_worker(old, new, after));
            found.extend(on_unavailable_worker(old, new, after));
        }
        let moved = old
            .fleet
            .view
            .tasks
            .get(id)
            .is_none_or(|before| before.state != after.state);
        if moved && !has_event(old, new, *id) {
            found.push(new_finding(
                Rule::Explained,
                format!(
                    "task {id} became {} between entries {} and {}, without an event",
                    after.state, old.index, new.index
                ),
            ));
        }
    }
    for (id, after) in &new.fleet.view.workers {
        let before = old.fleet.view.workers.get(id);
        if let Some(before) = before.filter(|before| after.epoch < before.epoch) {
            found.push(new_finding(
                Rule::Forward,
                format!(
                    "{}: epoch {} after {}",
                    after.name, after.epoch, before.epoch
                ),
            ));
        }
    }
    found
}

/// Checks the change of one task.
fn task_step(before: &Task, after: &Task) -> Vec<Finding> {
    let mut found = Vec::new();
    let id = after.id;
    if before.state != after.state && !before.state.may_become(after.state) {
        found.push(new_finding(
            Rule::Forward,
            format!("task {id} went from {} to {}", before.state, after.state),
        ));
    }
    if after.desired < before.desired {
        found.push(new_finding(
            Rule::Forward,
            format!(
                "the desired state of task {id} went from {:?} back to {:?}",
                before.desired, after.desired
            ),
        ));
    }
    let place = |task: &Task| (task.service, task.slot, task.version);
    if place(before) != place(after) || (before.worker.is_some() && before.worker != after.worker) {
        found.push(new_finding(
            Rule::Forward,
            format!(
                "task {id} has moved: {:?} {:?}, then {:?} {:?}",
                place(before),
                before.worker,
                place(after),
                after.worker
            ),
        ));
    }
    found
}

/// Whether an event between the two states mentions the task.
fn has_event(old: &ClusterState, new: &ClusterState, task: TaskId) -> bool {
    let later = new.events.range((old.index + 1, 0)..);
    let mut event_task = later.filter_map(|(_, event)| event.task);
    event_task.any(|event_task| event_task == task)
}

/// Finds a task that was assigned to a worker that was drained or down all the time from `old` to
/// `new`.
fn on_unavailable_worker(old: &ClusterState, new: &ClusterState, task: &Task) -> Option<Finding> {
    let id = task.worker?;
    let worker = new.fleet.view.workers.get(&id)?;
    let before = old.fleet.view.workers.get(&id)?;
    let later = new.events.range((old.index + 1, 0)..);
    let of_worker = later.filter(|(_, event)| event.worker == Some(id));
    let mut changes = of_worker.map(|(_, event)| event.kind.as_str());
    let took = changes.any(|kind| ["node.activated", "node.ready", "node.joined"].contains(&kind));
    let drained = |worker: &Worker| worker.availability == Availability::Drain;
    let down = |worker: &Worker| worker.status == Status::Down;
    let both = |is: &dyn Fn(&Worker) -> bool| is(before) && is(worker);
    let says_no = both(&drained) || both(&down);
    (says_no && !took).then(|| {
        let why = if drained(worker) { "drained" } else { "down" };
        new_finding(
            Rule::TaskPlace,
            format!(
                "task {} was assigned to {}, which is {why}",
                task.id, worker.name
            ),
        )
    })
}

/// Checks the worker to which a task was assigned between `old` and `fleet`. Constraints are not
/// checked if the worker's labels changed in between, because the order is unknown: a manager that
/// comes back shows its state of many entries at once.
fn on_unsuitable_worker(old: &ClusterState, cluster: &ClusterState, task: &Task) -> Vec<Finding> {
    let Some(worker) = task
        .worker
        .and_then(|id| cluster.fleet.view.workers.get(&id))
    else {
        return Vec::new();
    };
    let Some(spec) = cluster.fleet.specs.get(&(task.service, task.version)) else {
        return vec![new_finding(
            Rule::TaskPlace,
            format!("task {} has no specification", task.id),
        )];
    };
    let mut violations = Vec::new();
    let mut later = cluster.events.range((old.index + 1, 0)..);
    let relabelled =
        later.any(|(_, event)| event.worker == task.worker && event.kind == "node.labelled");
    for rule in spec.placement.constraints.iter().filter(|_| !relabelled) {
        if meets_constraint(worker, rule) == Some(false) {
            violations.push(format!("constraint {rule} does not hold"));
        }
    }
    if spec.image.is_some() && !worker.containers {
        violations.push("the worker cannot run images".to_owned());
    }
    violations.extend(too_many_copies(&cluster.fleet, task, spec));
    for mount in &task.volumes {
        let lies = cluster
            .fleet
            .view
            .volumes
            .get(&mount.volume)
            .and_then(|volume| volume.worker);
        // Both the assignment and the loss of the task may lie between the two states.
        let mut later = cluster.events.range((old.index + 1, 0)..);
        let is_fenced = mount.replicated
            && !task.is_live()
            && later.any(|(_, event)| {
                event.kind == "volume.failover" && event.message.contains(&mount.volume)
            });
        if !is_fenced && lies.is_some_and(|lies| Some(lies) != task.worker) {
            violations.push(format!("its volume {} is on another worker", mount.volume));
        }
    }
    let name = |wrong: String| {
        new_finding(
            Rule::TaskPlace,
            format!("task {} was assigned to {}: {wrong}", task.id, worker.name),
        )
    };
    violations.into_iter().map(name).collect()
}

/// Describes a violation of `replicas_per_node_max`.
fn too_many_copies(fleet: &Fleet, task: &Task, spec: &Spec) -> Option<String> {
    let most = spec.placement.replicas_per_node_max;
    let mine = fleet.view.tasks.values().filter(|other| {
        // A later task of another version was placed by the limit of that one.
        (other.version == task.version || other.id < task.id)
            && other.service == task.service
            && other.worker == task.worker
            && other.state.is_on_worker()
            && other.is_live()
    });
    let copies = mine.count();
    (most > 0 && copies > most as usize)
        .then(|| format!("{copies} copies on the worker, at most {most} allowed"))
}

/// Whether a worker meets a constraint; `None` if the constraint cannot be parsed.
fn meets_constraint(worker: &Worker, rule: &str) -> Option<bool> {
    let (left, wanted, value) = match (rule.split_once("=="), rule.split_once("!=")) {
        (Some((left, value)), _) => (left.trim(), true, value.trim()),
        (_, Some((left, value))) => (left.trim(), false, value.trim()),
        _ => return None,
    };
    let has = match left {
        "node.name" => worker.name.as_str(),
        "node.platform" => worker.platform.as_str(),
        other => worker
            .labels
            .get(other.strip_prefix("node.labels.")?)
            .map_or("", String::as_str),
    };
    Some((has == value) == wanted)
}

fn new_finding(rule: Rule, text: String) -> Finding {
    Finding::new(rule, text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::records::Event;
    use base::types::{Epoch, Incarnation};
    use fleet::WorkerDetails;
    use scheduler::model::RemovedWorker;
    use service::spec::{Amounts, Mount};
    use service::{Desired, State};
    use std::sync::Arc;

    /// A correct state with one worker and one task on it.
    fn sound() -> ClusterState {
        let mut cluster = ClusterState::default();
        let worker = Worker {
            id: WorkerId(1),
            name: "w1".to_owned(),
            epoch: Epoch(2),
            capacity: Amounts {
                cpu_milli: 1_000,
                memory_bytes: 1_000,
            },
            labels: BTreeMap::from([("zone".to_owned(), "north".to_owned())]),
            ..Worker::default()
        };
        cluster.index = 10;
        cluster.fleet.view.workers.insert(worker.id, worker);
        let task = Task {
            id: TaskId(1),
            service: ServiceId(1),
            slot: 1,
            version: 1,
            worker: Some(WorkerId(1)),
            state: State::Running,
            reservations: Amounts {
                cpu_milli: 1_000,
                memory_bytes: 10,
            },
            ..Task::default()
        };
        cluster.fleet.view.tasks.insert(task.id, task);
        cluster.fleet.view.next_task = TaskId(2);
        let spec = Arc::new(Spec::new("web", &["sim", "ok"]));
        cluster.fleet.specs.insert((ServiceId(1), 1), spec);
        cluster
    }

    /// Returns the rules that are violated when `change` is applied to the correct state.
    fn broken(change: impl FnOnce(&mut ClusterState)) -> Vec<Rule> {
        let (old, mut new) = (sound(), sound());
        new.index = 11;
        change(&mut new);
        let found = fleet(&new).into_iter().chain(steps(&old, &new));
        found.map(|finding| finding.rule).collect()
    }

    fn task(cluster: &mut ClusterState) -> &mut Task {
        cluster.fleet.view.tasks.get_mut(&TaskId(1)).unwrap()
    }

    /// Adds an event at entry 11 that mentions a task.
    fn tell(cluster: &mut ClusterState, task: u64) {
        let event = Event {
            user: None,
            topic: None,
            time_ms: 0,
            kind: "task.changed".to_owned(),
            service: None,
            service_name: None,
            task: Some(TaskId(task)),
            worker: None,
            message: String::new(),
        };
        cluster.events.insert((11, 0), event);
    }

    #[test]
    fn correct_state_has_no_findings() {
        assert!(broken(|_| {}).is_empty());
        let forward = broken(|cluster| {
            task(cluster).state = State::Stopping;
            tell(cluster, 1);
        });
        assert!(forward.is_empty(), "{forward:?}");
    }

    #[test]
    fn backward_step_is_reported() {
        let back = |cluster: &mut ClusterState| {
            task(cluster).state = State::Starting;
            tell(cluster, 1);
        };
        assert_eq!(broken(back), [Rule::Forward]);
        assert_eq!(broken(|cluster| task(cluster).slot = 2), [Rule::Forward]);
        let older = |cluster: &mut ClusterState| {
            cluster
                .fleet
                .view
                .workers
                .get_mut(&WorkerId(1))
                .unwrap()
                .epoch = Epoch(1);
        };
        assert_eq!(broken(older), [Rule::Forward]);
        let (mut old, new) = (sound(), sound());
        task(&mut old).desired = Desired::Stop;
        assert_eq!(steps(&old, &new).len(), 1);
    }

    #[test]
    fn task_change_without_event_is_reported() {
        let silent = broken(|cluster| task(cluster).state = State::Stopping);
        assert_eq!(silent, [Rule::Explained]);
    }

    #[test]
    fn too_many_tasks_in_a_slot_are_reported() {
        let piled = |many: u64| {
            broken(move |cluster| {
                let ended = Task {
                    state: State::Failed,
                    ..task(cluster).clone()
                };
                for id in 0..many {
                    let id = TaskId(100 + id);
                    cluster.fleet.view.tasks.insert(
                        id,
                        Task {
                            id,
                            ..ended.clone()
                        },
                    );
                    let event = Event {
                        user: None,
                        topic: None,
                        time_ms: 0,
                        kind: "task.failed".to_owned(),
                        service: None,
                        service_name: None,
                        task: Some(id),
                        worker: None,
                        message: String::new(),
                    };
                    cluster
                        .events
                        .insert((11, u32::try_from(id.0).unwrap()), event);
                }
            })
        };
        assert!(piled(15).is_empty());
        assert_eq!(piled(16), [Rule::SlotBounded]);
    }

    #[test]
    fn excess_reservation_is_reported() {
        let more = broken(|cluster| task(cluster).reservations.cpu_milli += 1);
        assert_eq!(more, [Rule::Reservations]);
    }

    /// Returns the rules that are violated when a second task with this specification is assigned
    /// to the worker.
    fn given(change: impl FnOnce(&mut Spec), mounts: Vec<Mount>) -> Vec<Rule> {
        broken(|cluster| {
            let mut spec = Spec::new("db", &["sim", "ok"]);
            change(&mut spec);
            cluster
                .fleet
                .specs
                .insert((ServiceId(2), 1), Arc::new(spec));
            let second = Task {
                id: TaskId(2),
                service: ServiceId(2),
                state: State::Assigned,
                reservations: Amounts::default(),
                volumes: mounts,
                ..task(cluster).clone()
            };
            cluster.fleet.view.tasks.insert(second.id, second);
            let elsewhere = scheduler::model::Volume {
                name: "data".to_owned(),
                worker: Some(WorkerId(9)),
                ..Default::default()
            };
            cluster
                .fleet
                .view
                .volumes
                .insert("data".to_owned(), elsewhere);
            tell(cluster, 2);
        })
    }

    #[test]
    fn constraints_are_not_checked_after_a_label_change() {
        let labelled = |kind: &str| {
            broken(|cluster| {
                let mut spec = Spec::new("db", &["sim", "ok"]);
                spec.placement.constraints = vec!["node.labels.zone == south".to_owned()];
                cluster
                    .fleet
                    .specs
                    .insert((ServiceId(2), 1), Arc::new(spec));
                let second = Task {
                    id: TaskId(2),
                    service: ServiceId(2),
                    state: State::Assigned,
                    reservations: Amounts::default(),
                    ..task(cluster).clone()
                };
                cluster.fleet.view.tasks.insert(second.id, second);
                tell(cluster, 2);
                let event = Event {
                    user: None,
                    topic: None,
                    kind: kind.to_owned(),
                    task: None,
                    worker: Some(WorkerId(1)),
                    ..Event::clone(&cluster.events[&(11, 0)])
                };
                cluster.events.insert((11, 1), event);
            })
        };
        assert!(labelled("node.labelled").is_empty());
        assert_eq!(labelled("node.ready"), [Rule::TaskPlace]);
    }

    #[test]
    fn task_on_drained_or_down_worker_is_reported() {
        let given = |change: fn(&mut Worker), kind: &str| {
            let (mut old, mut new) = (sound(), sound());
            new.index = 11;
            for cluster in [&mut old, &mut new] {
                change(cluster.fleet.view.workers.get_mut(&WorkerId(1)).unwrap());
            }
            task(&mut old).worker = None;
            tell(&mut new, 1);
            let event = Event {
                user: None,
                topic: None,
                kind: kind.to_owned(),
                task: None,
                worker: Some(WorkerId(1)),
                ..Event::clone(&new.events[&(11, 0)])
            };
            new.events.insert((11, 1), event);
            let found = steps(&old, &new).into_iter();
            found.map(|finding| finding.rule).collect::<Vec<Rule>>()
        };
        let drained = |worker: &mut Worker| worker.availability = Availability::Drain;
        let down = |worker: &mut Worker| worker.status = Status::Down;
        assert_eq!(given(drained, "node.labelled"), [Rule::TaskPlace]);
        assert_eq!(given(down, "node.labelled"), [Rule::TaskPlace]);
        assert!(given(drained, "node.activated").is_empty());
        assert!(given(|_| {}, "node.labelled").is_empty());
        let nobody =
            broken(|cluster| cluster.fleet.view.workers = base::map::PersistentMap::default());
        assert_eq!(nobody, [Rule::TaskPlace]);
    }

    #[test]
    fn removed_worker_that_joins_again_is_reported() {
        let back = |token: u64, incarnation: u64| {
            broken(|cluster| {
                let removed = RemovedWorker {
                    index: 7,
                    incarnation: Incarnation(3),
                    ..RemovedWorker::default()
                };
                cluster.fleet.view.removed.insert(WorkerId(9), removed);
                let note = WorkerDetails {
                    incarnation: Incarnation(incarnation),
                    token,
                    ..WorkerDetails::default()
                };
                cluster.fleet.worker_details.insert(WorkerId(1), note);
            })
        };
        assert_eq!(back(6, 3), [Rule::StaysOut]);
        assert!(back(8, 3).is_empty(), "an operator made a token for it");
        assert!(back(6, 4).is_empty(), "an empty disk is another worker");
        let as_it_was = broken(|cluster| {
            let removed = RemovedWorker::default();
            cluster.fleet.view.removed.insert(WorkerId(1), removed);
        });
        assert_eq!(as_it_was, [Rule::StaysOut]);
    }

    #[test]
    fn task_on_unsuitable_worker_is_reported() {
        assert!(given(|_| {}, Vec::new()).is_empty());
        let ruled = |rule: &str| {
            let rule = rule.to_owned();
            given(
                move |spec| spec.placement.constraints.push(rule),
                Vec::new(),
            )
        };
        assert!(ruled("node.labels.zone == north").is_empty());
        assert_eq!(ruled("node.labels.zone == south"), [Rule::TaskPlace]);
        assert_eq!(ruled("node.name != w1"), [Rule::TaskPlace]);
        let image = |spec: &mut Spec| spec.image = Some("web:1".to_owned());
        assert_eq!(given(image, Vec::new()), [Rule::TaskPlace]);
        let mount = Mount {
            volume: "data".to_owned(),
            target: "/data".to_owned(),
            shared: false,
            ..Default::default()
        };
        assert_eq!(given(|_| {}, vec![mount]), [Rule::TaskPlace]);
    }
}
