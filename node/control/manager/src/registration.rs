//! Validates worker registrations, heartbeats and reports against the applied state. Pure.

use super::leases::Leases;
use access::token_hash;
use base::error::{Code, Error};
use base::types::{ClusterId, Epoch, WorkerId};
use fleet::command::WorkerRegistration;
use fleet::{Fleet, WorkerDetails};
use rt::Instant;
use scheduler::model::{Status, Worker};
use state::ClusterState;
use worker_protocol::report::{MachineInfo, WorkerReports};
use worker_protocol::{RegisterCall, Reply};

/// What the manager does with a registration.
#[derive(Debug, PartialEq)]
pub(super) enum Decision {
    /// Answer immediately: the cluster already has exactly this registration.
    Unchanged {
        worker: WorkerId,
        /// Epoch of its registration.
        epoch: Epoch,
    },
    /// Reject: the worker was removed.
    Removed {
        worker: WorkerId,
        /// Why, and how the worker can join again.
        reason: String,
    },
    /// Propose it to the log.
    Propose(Box<WorkerRegistration>),
}

/// Checks a registration. A worker's name is not given to another data directory while the old one
/// may hold a lease.
pub(super) fn check_registration(
    mut call: RegisterCall,
    cluster: ClusterId,
    state: &ClusterState,
    leases: &Leases,
    now: Instant,
) -> Result<Decision, Error> {
    let identity = call.worker_state.identity;
    if state.backup.adopts_from(identity.cluster) {
        // A new registration, so that the worker gets all its assignments from this cluster.
        call.worker_state.process_restarted = true;
    } else if identity.cluster.0 != 0 && identity.cluster != cluster {
        if state.backup.former.contains(&identity.cluster) {
            let message = format!(
                "worker {} belongs to cluster {}, from which cluster {cluster} was restored; it keeps its tasks",
                call.machine.name, identity.cluster
            );
            let hint =
                "to accept the workers of the old cluster, run `seaworthy backup adopt --yes`";
            return Err(Error::new(Code::Conflict, message).hint(hint));
        }
        let message = format!(
            "worker {} belongs to cluster {}, but this is cluster {cluster}",
            call.machine.name, identity.cluster
        );
        let mut hint = "use the addresses of the right cluster's managers, or give the worker an empty data directory".to_owned();
        if state.backup.restored.is_some() {
            hint += &format!(
                "; if its cluster was restored from the same backup as this one, run `seaworthy backup adopt --from {} --yes`",
                identity.cluster
            );
        }
        return Err(Error::new(Code::Conflict, message).hint(hint));
    }
    let token_hash = call.token.as_deref().map(token_hash);
    // A committed removal is final, so this answer is right even if this node no longer leads. The
    // worker's tasks ended when it was removed.
    let (name, hash) = (&call.machine.name, token_hash.as_deref());
    if let Some(reason) = state
        .fleet
        .removal_reason(identity, name, hash, &state.access)
    {
        let worker = identity.worker;
        return Ok(Decision::Removed { worker, reason });
    }
    let workers = &state.fleet.view.workers;
    let found = workers.get(&identity.worker);
    let found = found.or_else(|| state.fleet.worker(&call.machine.name));
    let details = found.and_then(|worker| state.fleet.worker_details.get(&worker.id));
    let mut needs_new_id = false;
    if let (Some(worker), Some(details)) = (found, details) {
        if details.incarnation != identity.incarnation {
            // Without a token the log rejects the registration anyway, so waiting is pointless.
            if call.token.is_some() {
                check_replacement(worker, state, leases, now)?;
                needs_new_id = state.machine(&worker.name).is_some();
            }
        } else if worker.id == identity.worker
            && worker.status == Status::Ready
            && worker.epoch == call.worker_state.epoch
            && !call.worker_state.process_restarted
            && call.worker_state.newest_report >= details.acknowledged
            && is_unchanged(worker, details, &call.machine)
        {
            return Ok(Decision::Unchanged {
                worker: worker.id,
                epoch: worker.epoch,
            });
        }
    }
    Ok(Decision::Propose(Box::new(WorkerRegistration {
        needs_new_id,
        token_hash,
        machine: call.machine,
        worker_state: call.worker_state,
    })))
}

/// Whether the machine is unchanged. Its name stays the one with which it joined, and operators set
/// its labels.
fn is_unchanged(worker: &Worker, details: &WorkerDetails, machine: &MachineInfo) -> bool {
    worker.platform == machine.platform
        && worker.containers == machine.containers
        && worker.shares_network == machine.shares_network
        && worker.capacity == machine.capacity
        && details.address == machine.address
        && details.public_key == machine.public_key
}

/// Whether another data directory may replace `worker` now.
fn check_replacement(
    worker: &Worker,
    cluster: &ClusterState,
    leases: &Leases,
    now: Instant,
) -> Result<(), Error> {
    let later = |message: String, hint: &str| {
        let mut error = Error::new(Code::Conflict, message).hint(hint);
        error.retryable = true;
        error
    };
    let name = &worker.name;
    // Also if it is down: a replacement keeps the id, so nothing would watch its heartbeats.
    if cluster.backup.awaits_adoption(worker.id) {
        return Err(later(
            format!(
                "worker {name} of the old cluster has another data directory, and may still run"
            ),
            "if its disk is lost, remove it with `seaworthy node rm --force`, or run `seaworthy backup adopt --yes` and wait until it is marked down",
        ));
    }
    if cluster.machines.change(name) == Some(cluster_types::machine::MachineChange::Remove) {
        return Err(later(
            format!("machine {name} is being removed"),
            "see `seaworthy node ls`",
        ));
    }
    if worker.status == Status::Ready {
        return Err(later(
            format!("a worker named {name} is already running with another data directory"),
            "choose another name; if this is the same machine with a new disk, wait until the old worker is marked down",
        ));
    }
    let left = leases.remaining(worker.id, now);
    if !left.is_zero() && needs_lease(&cluster.fleet, worker.id) {
        let message = format!(
            "the previous worker {name} may run tasks with a lease for another {} s",
            left.as_secs() + 1
        );
        let hint =
            "retry after that time, or use `node rm --force` if its machine is certainly dead";
        return Err(later(message, hint));
    }
    Ok(())
}

/// Whether a worker has an unfinished task that needs a lease.
pub(super) fn needs_lease(fleet: &Fleet, worker: WorkerId) -> bool {
    let mut tasks = fleet.view.tasks.of_worker(worker);
    tasks.any(|task| !task.state.is_end() && task.needs_lease)
}

/// The record of a worker whose registration `epoch` is valid; otherwise the reply that it is not.
pub(super) fn registered_worker(
    cluster: &ClusterState,
    worker: WorkerId,
    epoch: Epoch,
) -> Result<&WorkerDetails, Box<Reply>> {
    let over = |reason: String| Box::new(Reply::RegistrationEnded { reason });
    let found = cluster.fleet.view.workers.get(&worker);
    let Some((known, details)) = found.zip(cluster.fleet.worker_details.get(&worker)) else {
        return Err(over(format!(
            "the cluster has no worker {worker}: register again"
        )));
    };
    if known.epoch != epoch {
        return Err(over(format!(
            "worker {} has registration {}, not {epoch}: register again",
            known.name, known.epoch
        )));
    }
    if known.status == Status::Down {
        return Err(over(format!(
            "worker {} was marked down because its heartbeats stopped: register again",
            known.name
        )));
    }
    Ok(details)
}

/// The reply to reports that were applied or had no effect.
pub(super) fn acknowledged(cluster: &ClusterState, reports: &WorkerReports) -> Reply {
    match registered_worker(cluster, reports.worker, reports.epoch) {
        Ok(details) if details.incarnation == reports.incarnation && reports.is_shutting_down => {
            Reply::Handover {
                tasks_left: scheduler::shutdown::tasks_left(&cluster.fleet.view, reports.worker)
                    + usize::from(cluster.fleet.is_handing_over_address(reports.worker)),
            }
        }
        Ok(details) if details.incarnation == reports.incarnation => Reply::Acknowledged {
            incarnation: details.incarnation,
            number: details.acknowledged,
        },
        Ok(_) => wrong_incarnation(),
        Err(over) => *over,
    }
}

/// The reply to a caller with a worker's id and epoch but another incarnation of its data
/// directory.
pub(super) fn wrong_incarnation() -> Reply {
    Reply::RegistrationEnded {
        reason: "the worker's data directory has changed: register again".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::types::{Incarnation, TaskId};
    use scheduler::model::Task;
    use service::State;
    use service::spec::Mount;
    use std::collections::BTreeMap;
    use std::time::Duration;
    use worker_protocol::report::{Identity, Registration};

    const CLUSTER: ClusterId = ClusterId(7);

    fn at(secs: u64) -> Instant {
        Instant(Duration::from_secs(secs))
    }

    fn machine() -> MachineInfo {
        MachineInfo {
            name: "w1".to_owned(),
            address: "w1:8200".to_owned(),
            ..MachineInfo::default()
        }
    }

    fn cluster(status: Status) -> ClusterState {
        let mut cluster = ClusterState::default();
        let worker = Worker {
            id: WorkerId(5),
            name: "w1".to_owned(),
            status,
            epoch: Epoch(2),
            ..Worker::default()
        };
        let details = WorkerDetails {
            address: "w1:8200".to_owned(),
            incarnation: Incarnation(9),
            acknowledged: 4,
            ..WorkerDetails::default()
        };
        let mount = Mount {
            volume: "data".to_owned(),
            target: "/data".to_owned(),
            shared: false,
            ..Default::default()
        };
        let task = Task {
            id: TaskId(1),
            worker: Some(WorkerId(5)),
            state: State::Running,
            volumes: vec![mount],
            needs_lease: true,
            ..Task::default()
        };
        cluster.fleet.view.workers.insert(worker.id, worker);
        cluster.fleet.worker_details.insert(WorkerId(5), details);
        cluster.fleet.view.tasks.insert(task.id, task);
        cluster
    }

    fn register_call(worker: u64, incarnation: u64) -> RegisterCall {
        RegisterCall {
            token: Some("let me in".to_owned()),
            signing_request: None,
            machine: machine(),
            worker_state: Registration {
                identity: Identity {
                    cluster: ClusterId(0),
                    worker: WorkerId(worker),
                    incarnation: Incarnation(incarnation),
                },
                epoch: Epoch(2),
                assignments_version: 3,
                process_restarted: false,
                tasks: BTreeMap::new(),
                newest_report: 4,
            },
        }
    }

    fn judge(call: RegisterCall, cluster: &ClusterState, secs: u64) -> Result<Decision, Error> {
        let leases = Leases::new(Duration::from_secs(10), at(0));
        check_registration(call, CLUSTER, cluster, &leases, at(secs))
    }

    #[test]
    fn only_the_hash_of_a_token_is_proposed() {
        let hash = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(token_hash("abc"), hash);
        let Ok(Decision::Propose(proposed)) =
            judge(register_call(0, 1), &ClusterState::default(), 0)
        else {
            panic!("the registration of an unknown worker is proposed");
        };
        assert_eq!(proposed.token_hash, Some(token_hash("let me in")));
    }

    #[test]
    fn unchanged_registration_needs_no_entry() {
        let cluster = cluster(Status::Ready);
        let known = Decision::Unchanged {
            worker: WorkerId(5),
            epoch: Epoch(2),
        };
        assert_eq!(judge(register_call(5, 9), &cluster, 0).unwrap(), known);
        let mut restarted = register_call(5, 9);
        restarted.worker_state.process_restarted = true;
        let mut older = register_call(5, 9);
        older.worker_state.epoch = Epoch(1);
        let mut moved = register_call(5, 9);
        moved.machine.address = "elsewhere:1".to_owned();
        let mut restored = register_call(5, 9);
        restored.worker_state.newest_report = 3;
        for call in [restarted, older, moved, restored] {
            let decision = judge(call, &cluster, 0).unwrap();
            assert!(matches!(decision, Decision::Propose(_)));
        }
        let down = judge(register_call(5, 9), &self::cluster(Status::Down), 0).unwrap();
        assert!(
            matches!(down, Decision::Propose(_)),
            "the same data directory need not wait"
        );
    }

    #[test]
    fn name_is_not_reused_while_its_lease_may_be_valid() {
        for worker in [0, 5] {
            let error = judge(register_call(worker, 1), &cluster(Status::Ready), 99).unwrap_err();
            assert!(error.retryable, "{error}");
            let error = judge(register_call(worker, 1), &cluster(Status::Down), 4).unwrap_err();
            assert!(error.retryable && error.message.contains(" 7 s"), "{error}");
            let late = judge(register_call(worker, 1), &cluster(Status::Down), 11).unwrap();
            assert!(matches!(late, Decision::Propose(_)));
            let mut ended = cluster(Status::Down);
            let task = ended.fleet.view.tasks.get_mut(&TaskId(1)).unwrap();
            task.state = State::Failed;
            assert!(judge(register_call(worker, 1), &ended, 4).is_ok());
        }
    }

    #[test]
    fn new_data_directory_without_token_does_not_wait() {
        let mut call = register_call(5, 1);
        call.token = None;
        let decision = judge(call, &cluster(Status::Ready), 0).unwrap();
        assert!(matches!(decision, Decision::Propose(_)));
    }

    #[test]
    fn a_worker_of_another_cluster_is_refused() {
        let mut call = register_call(5, 9);
        call.worker_state.identity.cluster = ClusterId(8);
        let error = judge(call, &cluster(Status::Ready), 0).unwrap_err();
        assert_eq!((error.code, error.retryable), (Code::Conflict, false));
    }

    #[test]
    fn workers_of_the_old_cluster_are_refused_until_they_are_adopted() {
        let mut state = cluster(Status::Ready);
        state.backup.restored = Some(cluster_types::backup::RestoredFrom {
            cluster: ClusterId(8),
            index: base::types::Index(1),
            time_ms: 1,
            adopts_workers: false,
        });
        // The backup is from a cluster that was itself restored, and had not adopted all workers.
        state.backup.former.extend([8, 6].map(ClusterId));
        let register = |state: &ClusterState, cluster| {
            let mut call = register_call(5, 9);
            call.worker_state.identity.cluster = ClusterId(cluster);
            judge(call, state, 0)
        };
        for cluster in [8, 6] {
            let hint = register(&state, cluster).unwrap_err().hint.unwrap();
            assert!(hint.contains("backup adopt --yes"), "{hint}");
        }
        state.backup.restored.as_mut().unwrap().adopts_workers = true;
        for cluster in [8, 6] {
            let Ok(Decision::Propose(proposed)) = register(&state, cluster) else {
                panic!("the registration is proposed");
            };
            let gets_new_epoch = proposed.worker_state.process_restarted;
            assert!(gets_new_epoch, "its assignments are those of this cluster");
        }
        let hint = register(&state, 9).unwrap_err().hint.unwrap();
        assert!(hint.contains("adopt --from 0000000000000009"), "{hint}");
    }

    #[test]
    fn an_old_worker_is_not_replaced_before_the_adoption() {
        let mut state = cluster(Status::Down);
        state.backup.restored = Some(cluster_types::backup::RestoredFrom {
            cluster: ClusterId(8),
            index: base::types::Index(5),
            time_ms: 1,
            adopts_workers: false,
        });
        let error = judge(register_call(0, 1), &state, 99).unwrap_err();
        assert!(error.retryable && error.message.contains("old cluster"));
        state.backup.restored.as_mut().unwrap().adopts_workers = true;
        let decision = judge(register_call(0, 1), &state, 99).unwrap();
        assert!(matches!(decision, Decision::Propose(_)));
    }

    #[test]
    fn registration_ends_with_a_new_epoch_or_when_marked_down() {
        let ready = cluster(Status::Ready);
        assert_eq!(
            registered_worker(&ready, WorkerId(5), Epoch(2))
                .unwrap()
                .acknowledged,
            4
        );
        assert!(registered_worker(&ready, WorkerId(5), Epoch(1)).is_err());
        assert!(registered_worker(&ready, WorkerId(6), Epoch(2)).is_err());
        assert!(registered_worker(&cluster(Status::Down), WorkerId(5), Epoch(2)).is_err());
        let reports = |incarnation| WorkerReports {
            worker: WorkerId(5),
            epoch: Epoch(2),
            incarnation: Incarnation(incarnation),
            reports: Vec::new(),
            ..WorkerReports::default()
        };
        let taken = Reply::Acknowledged {
            incarnation: Incarnation(9),
            number: 4,
        };
        assert_eq!(acknowledged(&ready, &reports(9)), taken);
        assert!(matches!(
            acknowledged(&ready, &reports(8)),
            Reply::RegistrationEnded { .. }
        ));
    }

    #[test]
    fn a_volume_alone_needs_no_lease() {
        let mut cluster = cluster(Status::Ready);
        assert!(needs_lease(&cluster.fleet, WorkerId(5)));
        let task = cluster.fleet.view.tasks.get_mut(&TaskId(1)).unwrap();
        task.needs_lease = false;
        assert!(!needs_lease(&cluster.fleet, WorkerId(5)));
    }
}
