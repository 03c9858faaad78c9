//! The operator of the machines. It follows the handbook, and repeats commands that fail.

use super::model::Model;
use crate::cluster::operator::{self, HOST};
use crate::cluster::setup::{self, JoinCommand};
use crate::cluster::{Cluster, hosts};
use crate::run::ending::within;
use crate::streams::has_lost_quorum;
use crate::trace::Level;
use crate::workers::newest;
use api_types::tokens::JOIN_MANAGERS_MAX as MANAGERS;
use base::types::NodeId;
use madsim::time::{sleep, timeout};
use rand::RngExt;
use scenarios::{Crash, Failure, MachineOperation, failure};
use scheduler::model::Status;
use scheduler::replicas::{Redundancy, ReplicaSet};
use service::status::Availability;
use simdisk::CrashMode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use workloads::injected::{CLUSTER, FaultKind};
use workloads::salt::Salted;

/// A command that has not succeeded after this time never will. `join` gives up a little earlier.
const STEP_MAX: Duration = Duration::from_secs(200);
/// Then the operator looks whether `leave` waits for a volume to be moved.
const LEAVE_MAX: Duration = Duration::from_secs(40);

pub(super) struct Operator {
    cluster: Cluster,
    model: Model,
    rng: Salted,
    /// The number in the name of the newest machine.
    last_number: u32,
    /// Whether a machine was removed or destroyed, and with it perhaps replicas of volumes.
    has_lost_machine: bool,
    /// Whether the other workloads have stopped.
    done: Arc<AtomicBool>,
}

impl Operator {
    pub(super) fn new(cluster: &Cluster, done: &Arc<AtomicBool>) -> Self {
        Operator {
            cluster: cluster.clone(),
            model: Model {
                machines: cluster.worker_names().into_iter().collect(),
                manager_count: MANAGERS,
                revoked_keys: Vec::new(),
                has_lost_disks: false,
            },
            rng: cluster.world.stream("machines"),
            last_number: cluster.plan.workers,
            has_lost_machine: false,
            done: Arc::clone(done),
        }
    }

    /// None if an operation has failed the run.
    pub(super) async fn run(mut self) -> Option<Model> {
        let cluster = self.cluster.clone();
        for &operation in &cluster.plan.machine_operations {
            sleep(self.time_up_to(2_500)).await;
            cluster
                .recorder
                .log(HOST, Level::Story, format!("— {operation:?}"));
            cluster.recorder.count_fault();
            if let Err(mut failure) = Box::pin(self.carry_out(operation)).await {
                failure.text += &format!(", in {operation:?}");
                cluster.recorder.fail(failure);
                return None;
            }
        }
        Some(self.model)
    }

    async fn carry_out(&mut self, operation: MachineOperation) -> Result<(), Failure> {
        use MachineOperation::*;
        let cluster = &self.cluster.clone();
        let any = &self.pick(cluster.worker_names());
        let manager = &self.pick(cluster.manager_names());
        // The checker of connections knows by itself that a reboot ends a proxy.
        if super::disturbs_services(operation) && operation != Reboot {
            cluster.traffic.allow_breaks(cluster.recorder.now());
        }
        let serviced = match operation {
            JoinWorker | Promote | Demote => Vec::new(),
            Reboot | ChangeAddress | Remove | Leave | RemoveAndReturn | LoseDisk => {
                vec![any.clone()]
            }
            JoinThenRemove | RemoveThenJoin | ReplaceAndRevive => vec![manager.clone()],
            ReplaceAll => cluster.manager_names(),
        };
        let recorder = &cluster.recorder;
        recorder.begin_fault(CLUSTER, FaultKind::ControlPlane);
        for host in &serviced {
            recorder.begin_fault(host, FaultKind::Maintenance);
        }

        match operation {
            JoinWorker => self.add_machine(false).await?,
            Promote if self.model.manager_count == MANAGERS => self.promote().await?,
            Promote | Demote => {
                self.provide_successor().await?;
                self.revoke_key(manager);
                self.retire(&format!("node demote {manager}"), manager)
                    .await?;
                cluster
                    .hosts
                    .with(manager, |host| host.is_worker_only = true);
                self.model.manager_count = MANAGERS;
            }
            Reboot => self.reboot(any).await?,
            ChangeAddress if self.rng.random_bool(0.5) => {
                cluster.change_address(any);
                recorder.timed_fault(any, FaultKind::NewAddress, Duration::ZERO);
                self.wait_until_moved(any).await?;
                recorder.sometimes("a running machine followed its new address");
            }
            ChangeAddress => {
                self.power_off(any).await;
                cluster.change_address(any);
                recorder.timed_fault(any, FaultKind::NewAddress, Duration::ZERO);
                self.set_up(any, None).await?;
            }
            Remove | Leave => self.remove(any, operation == Leave).await?,
            RemoveAndReturn => {
                self.remove(any, false).await?;
                self.join(any, true).await?;
            }
            JoinThenRemove => self.replace(manager, true).await?,
            RemoveThenJoin => self.replace(manager, false).await?,
            ReplaceAll => {
                for name in cluster.manager_names() {
                    let joins_first = self.rng.random();
                    self.replace(&name, joins_first).await?;
                    self.wait_until_restored().await?;
                }
            }
            ReplaceAndRevive => {
                self.replace(manager, false).await?;
                // Its tasks would write to their old volumes, as the handbook warns.
                if cluster.plan.generated.services.is_none() {
                    self.set_up(manager, None).await?;
                    self.wait_until_stopped(manager).await?;
                }
            }
            LoseDisk => self.lose_disk(any).await?,
        }
        self.wait_until_restored().await?;

        recorder.end_fault(CLUSTER, &FaultKind::ControlPlane);
        for host in &serviced {
            recorder.end_fault(host, &FaultKind::Maintenance);
        }
        Ok(())
    }

    async fn wait_until_restored(&self) -> Result<(), Failure> {
        within(STEP_MAX, async || {
            self.model.check_restored(&self.cluster, false)?;
            self.model.check_responses(&self.cluster).await
        })
        .await
    }

    /// Waits until the worker `name` has registered with the machine's current address.
    async fn wait_until_moved(&self, name: &str) -> Result<(), Failure> {
        let prefix = format!("{}:", self.cluster.address_of(name));
        within(STEP_MAX, async || {
            let state = newest(&self.cluster);
            let worker = state.fleet.worker(name);
            match worker.and_then(|worker| state.fleet.worker_details.get(&worker.id)) {
                Some(details) if details.address.starts_with(&prefix) => Ok(()),
                _ => Err(failure!("{name} has not followed its new address")),
            }
        })
        .await
    }

    async fn add_machine(&mut self, may_manage: bool) -> Result<(), Failure> {
        self.last_number += 1;
        let name = format!("n{}", self.last_number);
        self.cluster.create_machine(&name);
        self.join(&name, may_manage).await
    }

    async fn join(&mut self, name: &str, may_manage: bool) -> Result<(), Failure> {
        let worker_only = !may_manage && self.rng.random_bool(0.5);
        let role = if may_manage || worker_only {
            "manager"
        } else {
            "worker"
        };
        let output = self
            .repeat(&format!("cluster invite --role {role}"))
            .await?;
        let mut command = JoinCommand::printed_in(&output)?;
        command.worker_only = worker_only;
        self.cluster.hosts.with(name, |host| {
            (host.is_worker_only, host.is_founder) = (!may_manage, false);
        });
        self.model.machines.insert(name.to_owned());
        let table = self.cluster.plan.scenario.workload.machines.as_ref();
        let share = table.map_or(0.0, |table| table.interrupted);
        if self.rng.random_bool(share) {
            let limit = self.time_up_to(1_500);
            let joining = setup::set_up(&self.cluster, name, Some(&command));
            if timeout(limit, joining).await.is_err() {
                let probe = "a machine lost power during its join";
                self.cluster.recorder.sometimes(probe);
            }
            self.power_off(name).await;
        }
        self.set_up(name, Some(&command)).await
    }

    /// Boots a machine, and runs `command` or its usual one there.
    async fn set_up(&self, name: &str, command: Option<&JoinCommand>) -> Result<(), Failure> {
        let cluster = &self.cluster;
        within(STEP_MAX, async || {
            let result = setup::set_up(cluster, name, command).await;
            if let Err(failure) = &result {
                cluster
                    .recorder
                    .log(name, Level::Story, failure.text.clone());
                cluster.power_off(name, CrashMode::KeepAll).await;
                sleep(Duration::from_millis(500)).await;
            }
            result.map(drop)
        })
        .await
    }

    /// The machines without a manager.
    fn plain_workers(&self) -> Vec<String> {
        let (mut names, managers) = (self.cluster.worker_names(), self.cluster.manager_names());
        names.retain(|name| !managers.contains(name));
        names
    }

    fn is_manager(&self, name: &str) -> bool {
        let managers = self.cluster.manager_names();
        managers.iter().any(|manager| manager == name)
    }

    fn may_manage(&self, name: &str) -> bool {
        self.cluster.hosts.with(name, |host| !host.is_worker_only)
    }

    /// Makes sure that the cluster can keep its managers if one of them goes.
    async fn provide_successor(&mut self) -> Result<(), Failure> {
        let has_candidate = self
            .plain_workers()
            .iter()
            .any(|name| self.may_manage(name));
        if self.model.manager_count == MANAGERS && !has_candidate {
            self.add_machine(true).await?;
        }
        Ok(())
    }

    async fn promote(&mut self) -> Result<(), Failure> {
        if self.plain_workers().is_empty() {
            let may_manage = self.rng.random();
            self.add_machine(may_manage).await?;
        }
        let name = &self.pick(self.plain_workers());
        self.cluster
            .hosts
            .with(name, |host| host.is_worker_only = false);
        self.model.manager_count += 1;
        let line = format!("node promote {name} --wait-timeout 20s");
        self.repeat(&line).await.map(drop)
    }

    async fn reboot(&mut self, name: &str) -> Result<(), Failure> {
        if self.rng.random_bool(0.5) {
            self.repeat(&format!("node drain {name}")).await?;
            sleep(self.time_up_to(1_500)).await;
        }
        if let Some(machine) = self.cluster.machine(name) {
            machine.begin_shutdown();
        }
        self.cluster
            .end_process(name, Crash::Stop, CrashMode::KeepAll)
            .await;
        self.cluster.power_off(name, CrashMode::KeepAll).await;
        sleep(self.time_up_to(3_000)).await;
        self.set_up(name, None).await?;
        self.repeat(&format!("node activate {name}"))
            .await
            .map(drop)
    }

    /// Removes a running machine, which must lose nothing.
    async fn remove(&mut self, name: &str, leaves: bool) -> Result<(), Failure> {
        self.provide_successor().await?;
        // Placement rules of the stacks need the original number of workers.
        if self.model.machines.len() <= self.cluster.plan.workers as usize {
            self.add_machine(true).await?;
        }
        self.forget(name);
        let target = self.pick(Vec::from_iter(self.model.machines.iter().cloned()));
        within(STEP_MAX, async || {
            // The first attempt must be refused if the machine has volumes.
            let result = if leaves && !self.loses_records(name) {
                let leaving = timeout(LEAVE_MAX, hosts::leave(&self.cluster, name)).await;
                leaving.unwrap_or_else(|_| Err(failure!("`leave` still waits on {name}")))
            } else {
                self.try_retire(&format!("node rm {name}"), name).await
            };
            if let Err(failure) = &result {
                let drain = format!("node drain {name}");
                if failure.text.contains(&drain) {
                    self.command(&drain).await;
                }
                self.move_volumes(name, &target).await;
            }
            result
        })
        .await?;
        self.wait_until_stopped(name).await
    }

    /// Begins to move all volumes away. Whatever fails here makes the removal fail again.
    async fn move_volumes(&self, from: &str, to: &str) {
        let state = newest(&self.cluster);
        let Some(worker) = state.fleet.worker(from) else {
            return;
        };

        // The operator of the stacks may have drained it, and ends that only after this removal.
        let is_active = |name: &&str| {
            let worker = state.fleet.worker(name);
            worker.is_some_and(|worker| worker.availability != Availability::Drain)
        };
        let others = self.model.machines.iter().map(String::as_str);
        let active = [to].into_iter().chain(others).find(is_active);
        let to = active
            .filter(|_| self.done.load(Ordering::Relaxed))
            .unwrap_or(to);

        for volume in state.fleet.view.volumes.values() {
            let line = match volume.transfer {
                Some(transfer) if transfer.is_import && self.done.load(Ordering::Relaxed) => {
                    format!("volume cancel {}", volume.name)
                }
                None if volume.worker == Some(worker.id) && !volume.is_replicated => {
                    format!("volume move {} {to} --detach", volume.name)
                }
                _ => continue,
            };
            self.command(&line).await;
        }
        sleep(Duration::from_secs(1)).await;
    }

    /// Waits until a removed machine has stopped its own processes, and switches it off.
    async fn wait_until_stopped(&mut self, name: &str) -> Result<(), Failure> {
        within(STEP_MAX, async || {
            if self.cluster.all_names().iter().any(|other| other == name) {
                return Err(failure!(
                    Machines,
                    "stays_out: {name} was removed, and still runs"
                ));
            }
            Ok(())
        })
        .await?;
        self.power_off(name).await;
        Ok(())
    }

    /// A volume survives the loss of one replica at a time. So after one machine has gone, the next
    /// is destroyed only when the cluster has rebuilt them.
    async fn wait_for_replicas(&self) -> Result<(), Failure> {
        if !self.has_lost_machine {
            return Ok(());
        }

        within(STEP_MAX, async || {
            let state = newest(&self.cluster);
            let view = &state.fleet.view;
            let mut sets = view
                .volumes
                .values()
                .filter_map(|volume| view.replica_set(volume));
            let is_at_risk = |set: &&ReplicaSet| {
                !matches!(
                    view.redundancy(set),
                    Redundancy::Healthy | Redundancy::Creating
                )
            };
            let Some(set) = sets.find(is_at_risk) else {
                return Ok(());
            };

            // The operator of the stacks may have drained the machine that could take the replica.
            for worker in view.workers.values() {
                if worker.availability == Availability::Drain {
                    self.command(&format!("node activate {}", worker.name))
                        .await;
                }
            }
            Err(failure!(Copies, "replicas_not_restored: {set:?}"))
        })
        .await
    }

    async fn replace(&mut self, name: &str, joins_first: bool) -> Result<(), Failure> {
        self.wait_for_replicas().await?;
        self.forget(name);
        self.destroy(name).await;
        sleep(self.time_up_to(3_000)).await;
        if joins_first {
            self.add_machine(true).await?;
        }
        self.retire(&format!("node rm --force {name}"), name)
            .await?;
        if !joins_first {
            sleep(self.time_up_to(3_000)).await;
            self.add_machine(true).await?;
        }
        self.cluster
            .recorder
            .sometimes("a dead machine was replaced");
        Ok(())
    }

    async fn lose_disk(&mut self, name: &str) -> Result<(), Failure> {
        self.wait_for_replicas().await?;
        // Any other machine must be removed before its name can have another address.
        let is_manager = self.is_manager(name);
        self.revoke_key(name);
        self.destroy(name).await;
        // Until then, checkers compare the worker's last reports with the old disk.
        within(STEP_MAX, async || {
            let state = newest(&self.cluster);
            match state.fleet.worker(name).map(|worker| worker.status) {
                Some(Status::Down) => Ok(()),
                status => Err(failure!("{name} has no power, but is {status:?}")),
            }
        })
        .await?;
        self.cluster.replace_disk(name);
        if is_manager && self.rng.random_bool(0.3) {
            self.cluster.change_address(name);
        }
        self.join(name, self.may_manage(name)).await
    }

    async fn destroy(&mut self, name: &str) {
        self.model.has_lost_disks = true;
        self.has_lost_machine = true;
        let volumes = &self.cluster.process_log.volumes;
        volumes.model().lost_hosts.insert(name.to_owned());
        for kind in [FaultKind::ReplicaLoss, FaultKind::DiskLoss] {
            self.cluster
                .recorder
                .timed_fault(name, kind, Duration::ZERO);
        }
        self.power_off(name).await;
    }

    /// Takes a machine out of the model.
    fn forget(&mut self, name: &str) {
        if self.is_manager(name) {
            self.model.manager_count = MANAGERS;
        }
        self.model.machines.remove(name);
        self.has_lost_machine = true;
        self.revoke_key(name);
    }

    fn revoke_key(&mut self, name: &str) {
        if let Some(key) = self.cluster.hosts.with(name, |host| host.api_key.take()) {
            self.model.revoked_keys.push((name.to_owned(), key));
        }
    }

    /// Repeats a command that takes the manager of `name` away.
    async fn retire(&self, line: &str, name: &str) -> Result<(), Failure> {
        within(STEP_MAX, async || self.try_retire(line, name).await).await
    }

    async fn try_retire(&self, line: &str, name: &str) -> Result<(), Failure> {
        let flag = if self.loses_records(name) {
            " --lose-records"
        } else {
            ""
        };
        let (code, output) = self
            .command(&format!("{line}{flag} --wait-timeout 20s"))
            .await;
        // An earlier attempt may have succeeded. The model checks that.
        if code == 0 || code == cli::Exit::NotFound.code() {
            return Ok(());
        }
        Err(failure!("`{line}` fails: {}", output.replace('\n', " ")))
    }

    /// Whether the manager on `name` has a replica of a partition whose quorum is destroyed.
    fn loses_records(&self, name: &str) -> bool {
        let (cluster, state) = (&self.cluster, newest(&self.cluster));
        let host_of = |id: NodeId| {
            let broker = state.streams.brokers.get(&id)?;
            cluster.world.network.host_of(&broker.address)
        };
        let managers = cluster.manager_names();
        let exists = |id: NodeId| host_of(id).is_some_and(|host| managers.contains(&host));
        let is_meant = |id: &NodeId| host_of(*id).is_some_and(|host| host == name);
        let mut partitions = state.streams.partitions.iter();
        partitions.any(|(group, partition)| {
            let mut brokers = state.streams.brokers.keys();
            brokers.any(|id| partition.has_replica(*id) && is_meant(id))
                && has_lost_quorum(cluster, *group, partition, exists)
        })
    }

    /// Repeats a command until it succeeds, and returns its output.
    async fn repeat(&self, line: &str) -> Result<String, Failure> {
        within(STEP_MAX, async || match self.command(line).await {
            (0, output) => Ok(output),
            (_, output) => Err(failure!("`{line}` fails: {}", output.replace('\n', " "))),
        })
        .await
    }

    async fn command(&self, line: &str) -> (u8, String) {
        let recorder = &self.cluster.recorder;
        recorder.log(HOST, Level::Story, format!("$ seaworthy {line}"));
        let (code, output) = Box::pin(operator::run(&self.cluster, line)).await;
        if code != 0 {
            recorder.log(
                HOST,
                Level::Story,
                format!("exit {code}: {}", output.trim()),
            );
            sleep(Duration::from_millis(300)).await;
        }
        (code, output)
    }

    async fn power_off(&mut self, name: &str) {
        let mode = CrashMode::ALL[self.rng.random_range(0..CrashMode::ALL.len())];
        self.cluster.power_off(name, mode).await;
    }

    fn pick(&mut self, mut names: Vec<String>) -> String {
        let index = self.rng.random_range(0..names.len());
        names.swap_remove(index)
    }

    fn time_up_to(&mut self, ms: u64) -> Duration {
        Duration::from_millis(self.rng.random_range(0..ms))
    }
}
