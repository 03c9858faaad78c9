//! The generated workload for services: Compose stacks, their operators, and their users.
//!
//! ```text
//!   deployer --apply--> managers --> workers --> containers --> volumes
//!   users --route or port--> proxy --> web --name--> proxy --tunnel--> db
//! ```
//!
//! Reading order: `operator`, with `transfers` for volumes and `one_off`; `repair`, what it does
//! after the faults; `users`. The model is [`workloads::stacks`], and tasks are in
//! [`crate::traffic`].
//! `kills` interrupts busy workers, and `reports` checks what the managers record about tasks.
//! `images` checks what is pulled before a task stops, and what is kept for a failover.
//! `releases` checks how releases end, and `old_cli` deploys before an upgrade.
//! `restores` is a workload of its own, for restore points.

mod backups;
pub(crate) mod builtin;
mod images;
mod kills;
pub(crate) mod old_cli;
mod one_off;
mod operator;
mod releases;
mod repair;
mod reports;
pub(crate) mod restores;
mod transfers;
mod users;

use crate::cluster::Cluster;
use crate::env::task::{JoinHandle, spawn};
use crate::run::ending::{Attempt, Ending, Workload};
use crate::run::report::Report;
use crate::workers::{self, newest, state_file, volume_data};
use api_types::balancer::{Balancer, BalancerRequest};
use api_types::operations::SetBalancer;
use futures::future::{LocalBoxFuture, join_all};
use operator::Operator;
use rand::RngExt;
use scenarios::{Action, Failure, failure};
use service::{Desired, State};
use state::ClusterState;
use std::rc::Rc;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use users::Users;
use workloads::stacks::{FailedMove, Observed, is_own};

pub(crate) struct GeneratedStacks {
    operator: Rc<Operator>,
    users: Rc<Users>,
    clients: Vec<JoinHandle<()>>,
    observed: Arc<Mutex<Observed>>,
}

impl GeneratedStacks {
    /// None if the plan has no generated services. The faults must begin when this returns.
    pub(crate) async fn start(cluster: &Cluster, done: &Arc<AtomicBool>) -> Option<Self> {
        let scale = cluster.plan.generated.services?;
        let observed = Arc::<Mutex<Observed>>::default();
        let operator = Rc::new(Operator::new(cluster, scale));
        follow_states(
            cluster,
            Arc::clone(&observed),
            Arc::clone(&operator.releases),
        );
        if operator.rng().random_bool(0.3) {
            let settings = Some(Balancer {
                drain_ms: 200,
                ..Balancer::default()
            });
            let call = api_types::Call::<SetBalancer>::new().body(&BalancerRequest { settings });
            operator.call(call).await;
        }
        // In the other runs, faults hit the first deployment.
        if operator.rng().random_bool(0.7) {
            operator.apply_unapplied().await;
        }
        let users = Rc::new(Users::new(Rc::clone(&operator), scale));
        let clients = vec![
            spawn(Rc::clone(&operator).run(scale, Arc::clone(done))),
            spawn(Rc::clone(&users).run(Arc::clone(done))),
        ];
        Some(GeneratedStacks {
            operator,
            users,
            clients,
            observed,
        })
    }

    /// Whether the workers keep nothing of former tasks, volumes and connections.
    fn check_cleaned_up(&self) -> Result<(), Failure> {
        let cluster = &self.operator.cluster;
        let state = newest(cluster);
        for host in cluster.worker_names() {
            volume_data::check_deleted(&host, &state)?;
            let machine = cluster.machine(&host).ok_or("a worker has no machine")?;
            state_file::check_settled(&host, &state, &cluster.recorder)?;
            let mut kept = machine.tasks_with_data().into_iter();
            if let Some(task) = kept.find(|task| state.fleet.view.tasks.get(task).is_none()) {
                return Err(failure!("task_left_behind: {host} keeps task {task}"));
            }
            machine
                .programs()
                .map_or(Ok(()), |programs| programs.check_idle())?;
        }
        Ok(())
    }
}

/// Compares each change of the replicated state with the disks, at the instant of its commit.
fn follow_states(
    cluster: &Cluster,
    observed: Arc<Mutex<Observed>>,
    releases: Arc<Mutex<releases::ReleaseChecker>>,
) {
    let (log, recorder) = (cluster.process_log.clone(), cluster.recorder.clone());
    let mut steps = cluster.plan.steps.iter();
    let executor_fails =
        steps.any(|planned| matches!(planned.step.action, Action::ExecutorFails { .. }));
    let stops = Mutex::new(images::Stops::default());
    let follow = move |old: &ClusterState, new: &ClusterState| {
        log.volumes.follow(old, new);
        reports::check(old, new, &log, executor_fails)
            .and(reports::check_removals(old, new))
            .and(base::sync::lock(&stops).check(old, new, &log.images))
            .and(reports::check_references(&old.fleet, &new.fleet))
            .and(base::sync::lock(&releases).check(old, new, &log, &recorder))
            .and(state_file::check_reports(old, new, &recorder))
            .and(state_file::check_assignments(old, new))
            .unwrap_or_else(|failure| recorder.fail(failure));

        let (mut observed, view) = (base::sync::lock(&observed), &new.fleet.view);
        for volume in old.fleet.view.volumes.values() {
            if volume.is_replicated && !view.volumes.contains_key(&volume.name) {
                log.replicated_volume_removed(&volume.name);
            }
        }
        for volume in view.volumes.values().filter(|volume| is_own(&volume.name)) {
            if let Some(before) = old.fleet.view.volumes.get(&volume.name)
                && let Some(transfer) = before.transfer.filter(|transfer| !transfer.is_import)
                && let Some(why) = volume.failure.clone()
            {
                let ends = before.worker.into_iter().chain([transfer.to]);
                let replica_set = old.fleet.view.replica_set(before);
                let replicas = replica_set.map(|set| old.fleet.view.replicas(set));
                let voters = replicas.iter().flatten().filter(|replica| replica.is_voter);
                let failed = FailedMove {
                    why,
                    at: recorder.now(),
                    hosts: ends.map(|id| old.fleet.view.worker_name(id)).collect(),
                    voters: voters.map(|replica| replica.worker.name.clone()).collect(),
                };
                observed.failed_moves.insert(transfer.copy.0, failed);
            }
        }
        for task in view.tasks.values() {
            if let Some(service) = view.services.get(&task.service)
                && let Some(worker) = task.worker.and_then(|id| view.workers.get(&id))
            {
                let name = service.current.spec.name.clone();
                let hosts = observed.assigned.entry(name).or_default();
                hosts.insert(worker.name.clone());
            }
        }
        let complete = view
            .tasks
            .values()
            .filter(|task| task.state == State::Complete);
        observed.completed.extend(complete.map(|task| task.id));
        for id in old.fleet.view.tasks.keys() {
            if view
                .tasks
                .get(id)
                .is_none_or(|task| task.desired != Desired::Run)
            {
                observed.unwanted.entry(*id).or_insert(recorder.now());
            }
        }
    };
    let observer = cluster.observer.as_ref();
    observer
        .expect("the plan has workers")
        .on_change(Box::new(follow));
}

impl Workload for GeneratedStacks {
    fn stop(&mut self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async {
            join_all(self.clients.drain(..)).await;
        })
    }

    fn settle(&mut self) -> Attempt<'_> {
        Box::pin(async {
            let cluster = &self.operator.cluster;
            self.users.close();
            self.operator.model().workers = cluster.worker_names();
            self.operator.repair().await?;
            releases::check_ended(&newest(cluster).fleet, self.operator.has_releases())?;
            workers::check_converged(cluster)?;
            self.operator
                .model()
                .check_converged(&cluster.process_log.launches(), cluster.recorder.now())?;
            images::check_standbys(&newest(cluster).fleet.view, &cluster.process_log.images)?;
            crate::traffic::floating_ip::check_settled(cluster)?;
            self.check_cleaned_up()?;
            self.operator.wipe_replicas()
        })
    }

    fn snapshot(&mut self) -> Attempt<'_> {
        Box::pin(self.users.check_reachable())
    }

    fn judge(self: Box<Self>, ending: &Ending<'_>, _: &mut Report) {
        let (cluster, log) = (ending.cluster, &ending.cluster.process_log);
        for place in volume_data::places(&newest(cluster)).values() {
            log.volumes.check(place);
        }
        let mut observed = base::sync::lock(&self.observed);
        observed.faults = cluster.recorder.injected(Clone::clone);
        self.operator.check_moves(&observed);
        let recorder = &cluster.recorder;
        let count = |rule, is_excused| recorder.judged(rule, is_excused);
        for failure in self
            .operator
            .model()
            .check(&log.launches(), &observed, &count)
        {
            cluster.recorder.fail(failure);
        }
        self.users.close();
        self.operator.disconnect();
    }
}
