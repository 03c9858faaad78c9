//! Holds `cluster what-if` against the truth. Each seed draws machines, services and topics. Then
//! the operator asks about a fault, the fault happens, and the log of processes and the writes of
//! clients must agree with the answer. Nothing is repaired, so later faults meet a damaged cluster.
//!
//! Each fault is alone, and lasts until the scheduler has nothing left to do. No two services
//! compete for a resource: the winner would depend on which worker is marked down first.

use crate::cluster::Cluster;
use crate::cluster::operator;
use crate::oracle::checks;
use crate::run::report::Report;
use crate::trace::Level;
use crate::workers;
use api_types::what_if::{RisksAnswer, ServiceOutage, WhatIfAnswer};
use base::types::NodeId;
use futures::future::join_all;
use madsim::time::sleep;
use rand::RngExt;
use scenarios::{Crash, Failure, failure};
use scheduler::LeaderContext;
use scheduler::model::{Status, Task};
use serde::de::DeserializeOwned;
use serde_json::json;
use simdisk::CrashMode;
use std::collections::BTreeSet;
use std::time::Duration;
use workloads::ledger::TaskProcess;
use workloads::salt::Salted;

const FAULTS: usize = 3;
const TOPICS: [&str; 2] = ["t1", "t2"];
/// The services of a stack. Each one calls the next.
const CHAIN: [&str; 3] = ["s-front", "s-app", "s-store"];
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Polls until the cluster must be quiet.
const POLLS_MAX: u32 = 120;
/// Tries of a command that must succeed.
const TRIES_MAX: u32 = 10;
/// After this time without managers, the leases of workers and brokers have ended.
const LEASES_END: Duration = Duration::from_secs(31);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WhatIfBug {
    /// Nothing tells which worker is on the machine of which manager.
    SeparateMachines,
}

/// The run, after the workers have joined.
pub(crate) async fn run(cluster: &Cluster, report: &mut Report) {
    let (recorder, start) = (&cluster.recorder, cluster.recorder.now());
    let mut run = Run {
        cluster,
        rng: cluster.world.stream("what-if"),
        bug: cluster.plan.planted_bug.and_then(|bug| bug.of_what_if()),
        machines: Vec::new(),
        without_majority: BTreeSet::new(),
        writes: 0,
    };
    if let Err(failure) = run.ask_and_break().await {
        recorder.fail(failure);
    }
    report.operations = run.writes;
    let evidence = workers::evidence(cluster, (start, recorder.now()));
    checks::check_expectations(
        &cluster.plan.scenario,
        &Default::default(),
        (&Default::default(), &evidence),
        report,
        recorder,
    );
}

#[derive(Clone)]
struct Machine {
    /// Its worker comes first.
    hosts: Vec<String>,
    zone: Option<u32>,
}

struct Run<'a> {
    cluster: &'a Cluster,
    rng: Salted,
    bug: Option<WhatIfBug>,
    machines: Vec<Machine>,
    /// The topics and partitions of which any answer has said so.
    without_majority: BTreeSet<(String, u32)>,
    writes: u64,
}

impl Run<'_> {
    async fn ask_and_break(&mut self) -> Result<(), Failure> {
        self.draw_machines().await?;
        self.draw_services().await;
        self.draw_stack().await;
        self.wait_until_quiet().await?;
        self.check_stack()?;
        for topic in TOPICS {
            let replicas = self.rng.random_range(1..=self.cluster.plan.nodes);
            self.command(&format!("topic create {topic} -p 2 -r {replicas}"))
                .await?;
        }
        self.check_writes(true).await?;
        if self.rng.random_bool(0.3) {
            self.follow_advice().await?;
        }
        for _ in 0..FAULTS {
            if !self.try_fault().await? {
                break;
            }
        }
        Ok(())
    }

    async fn draw_machines(&mut self) -> Result<(), Failure> {
        let (mut managers, zones) = (self.cluster.manager_names(), self.rng.random_range(2..=4));
        for worker in self.cluster.worker_names() {
            let zone = self.rng.random_range(1..=zones);
            let mut line = format!("node label {worker} zone=z{zone}");
            let manager = managers.pop_if(|_| self.rng.random_bool(0.6));
            if self.bug != Some(WhatIfBug::SeparateMachines) {
                line.extend(
                    manager
                        .iter()
                        .map(|name| format!(" seaworthy.manager={name}")),
                );
            }
            self.command(&line).await?;
            let hosts = [worker].into_iter().chain(manager).collect();
            self.machines.push(Machine {
                hosts,
                zone: Some(zone),
            });
        }
        self.machines
            .extend(managers.into_iter().map(|name| Machine {
                hosts: vec![name],
                zone: None,
            }));
        Ok(())
    }

    async fn draw_services(&mut self) {
        let cpu_milli = self.rng.random_range(1_500..=3_000);
        let hosts = self.cluster.worker_names();
        let hosts = &hosts[..self.rng.random_range(1..hosts.len())];
        let source = format!("/only-on/{}", hosts.join("/"));
        let bind = json!({ "source": source, "target": "/site", "read_only": true });
        let specs = [
            json!({ "name": "plain" }),
            json!({ "name": "stop-first", "update": { "order": "stop-first", "unavailable_max": 1 } }),
            json!({ "name": "spread", "placement": { "spread": ["zone"], "replicas_per_node_max": 1 } }),
            json!({ "name": "pinned", "placement": { "constraints": ["node.labels.zone == z1"] } }),
            json!({ "name": "large", "resources": { "reservations": { "cpu_milli": cpu_milli } } }),
            json!({ "name": "port", "ports": [{ "host": 9090, "mode": "host" }] }),
            json!({ "name": "leased", "lease": true }),
            json!({ "name": "shards", "volumes": [{ "volume": "shard", "target": "/data", "per_replica": true }] }),
            json!({ "name": "db", "replicas": 1, "volumes": [{ "volume": "data", "target": "/data" }] }),
            json!({ "name": "site", "image": "sim:10-site", "container": { "binds": [bind] } }),
            json!({ "name": "agent", "replicas": 1, "mode": "global" }),
        ];
        for mut spec in specs {
            if spec["replicas"].is_null() {
                spec["replicas"] = json!(self.rng.random_range(1..=3));
            }
            spec["labels"] = json!({ "seaworthy.state": "none" });
            spec["command"] = json!(["sim", "ok"]);
            spec["update"]["monitor_ms"] = json!(100);
            let spec: service::Spec =
                serde_json::from_value(spec).expect("the specification is valid");
            // Workers of version 0.2 do not report host paths.
            let is_supported = spec.host_paths().is_empty() || !self.cluster.plan.two_versions;
            if self.rng.random_bool(0.6) && is_supported {
                workers::send_command(self.cluster, fleet::Command::ServiceCreate { spec }).await;
            }
        }
    }

    async fn draw_stack(&mut self) {
        if self.rng.random_bool(0.6) {
            return;
        }
        let first = self.rng.random_range(0..CHAIN.len());
        for at in (0..CHAIN.len()).map(|step| (first + step) % CHAIN.len()) {
            let name = CHAIN[at];
            let mut spec = json!({ "name": name, "stack": "s", "command": ["sim", "ok"] });
            spec["update"]["monitor_ms"] = json!(100);
            if let Some(next) = CHAIN.get(at + 1) {
                spec["env"]["NEXT_HOST"] = json!(next);
            }
            if at == 0 {
                spec["replicas"] = json!(2);
            } else if self.rng.random_bool(0.5) {
                spec["volumes"] = json!([{ "volume": name, "target": "/data" }]);
            }
            let spec = serde_json::from_value(spec).expect("the specification is valid");
            workers::send_command(self.cluster, fleet::Command::ServiceCreate { spec }).await;
        }
    }

    /// The single-replica services of the stack must share a machine.
    fn check_stack(&self) -> Result<(), Failure> {
        let processes = self.cluster.process_log.runs();
        let singles = processes.iter().filter(|process| {
            process.ended.is_none() && CHAIN[1..].contains(&process.service.as_str())
        });
        let hosts = BTreeSet::from_iter(singles.map(|process| &process.host));
        if hosts.len() > 1 {
            return Err(failure!(Converged, "stack_scattered: it runs on {hosts:?}"));
        }
        Ok(())
    }

    /// Runs all commands of the list. Their risks must be gone afterwards.
    async fn follow_advice(&self) -> Result<(), Failure> {
        let mut risks = self.ask::<RisksAnswer>("").await?.risks;
        risks.retain(|risk| !risk.commands.is_empty());
        for command in risks.iter().flat_map(|risk| &risk.commands) {
            self.cluster
                .recorder
                .sometimes("the advice of what-if was followed");
            self.command(command.trim_start_matches("seaworthy "))
                .await?;
        }
        self.wait_until_quiet().await?;
        let left = self.ask::<RisksAnswer>("").await?.risks;
        match risks
            .iter()
            .find(|risk| left.iter().any(|other| other.name == risk.name))
        {
            Some(risk) => Err(failure!(
                Predictions,
                "advice_fails: {} is still a risk after {:?}",
                risk.name,
                risk.commands
            )),
            None => Ok(()),
        }
    }

    /// Returns whether another fault can follow.
    async fn try_fault(&mut self) -> Result<bool, Failure> {
        let (cluster, recorder) = (self.cluster, &self.cluster.recorder);
        let (selector, hosts) = self.draw_target();
        let is_drain = self.rng.random_bool(0.3);
        let flags = format!("--{} {selector}", if is_drain { "drain" } else { "down" });
        let answer: WhatIfAnswer = self.ask(&flags).await?;
        let began = recorder.now();
        recorder.log(
            "storm",
            Level::Story,
            format!(
                "— {}. Predicted outages: {:?}",
                answer.faults, answer.outages
            ),
        );
        recorder.count_fault();
        self.inflict(&hosts, is_drain).await?;

        for topic in &answer.topics {
            self.without_majority.extend(
                topic
                    .without_majority
                    .iter()
                    .map(|number| (topic.name.clone(), *number)),
            );
        }
        let has_managers = answer.managers.has_majority;
        if !has_managers {
            recorder.sometimes("the loss of the majority was predicted");
            sleep(LEASES_END).await;
        }
        self.check_writes(has_managers).await?;
        if has_managers {
            self.wait_until_quiet().await?;
        }
        let processes = cluster.process_log.runs();
        for service in BTreeSet::from_iter(processes.iter().map(|process| &process.service)) {
            self.check_service(service, &processes, &answer, began, is_drain)?;
        }
        Ok(has_managers)
    }

    /// A running machine or its zone: the word for it, and its running hosts.
    fn draw_target(&mut self) -> (String, Vec<String>) {
        self.machines
            .retain(|machine| !self.cluster.is_stopped(&machine.hosts[0]));
        let Machine { hosts, zone } =
            self.machines[self.rng.random_range(0..self.machines.len())].clone();
        let Some(number) = zone.filter(|_| self.rng.random_bool(0.4)) else {
            return (hosts[0].clone(), hosts);
        };
        let machines = self.machines.iter().filter(|machine| machine.zone == zone);
        (
            format!("zone=z{number}"),
            machines.flat_map(|machine| machine.hosts.clone()).collect(),
        )
    }

    async fn inflict(&self, hosts: &[String], is_drain: bool) -> Result<(), Failure> {
        let is_worker = |host: &&String| self.cluster.machine(host).is_some();
        if is_drain {
            for host in hosts.iter().filter(is_worker) {
                self.command(&format!("node drain {host}")).await?;
            }
            return Ok(());
        }
        // A killed manager refuses connections. So no failed write is due to a silent endpoint.
        let how = |host| {
            if is_worker(&host) {
                Crash::PowerLoss
            } else {
                Crash::Kill
            }
        };
        join_all(hosts.iter().map(|host| {
            self.cluster
                .end_process(host, how(host), CrashMode::LoseAll)
        }))
        .await;
        Ok(())
    }

    /// Writes a key, and a record to each partition. Exactly the predicted ones must fail.
    async fn check_writes(&mut self, has_managers: bool) -> Result<(), Failure> {
        let mut writes = vec![("kv put key value".to_owned(), has_managers)];
        for (topic, number) in TOPICS
            .into_iter()
            .flat_map(|topic| [(topic, 0), (topic, 1)])
        {
            let works =
                has_managers && !self.without_majority.contains(&(topic.to_owned(), number));
            if has_managers && !works {
                self.cluster
                    .recorder
                    .sometimes("the outage of a partition was predicted");
            }
            writes.push((format!("topic produce {topic} value -p {number}"), works));
        }
        self.writes += writes.len() as u64;
        let cluster = self.cluster;
        let tried = writes.iter().map(async |(line, works)| {
            let tries = if *works { TRIES_MAX } else { 1 };
            match repeat(cluster, &format!("{line} --timeout 3s"), tries).await {
                result if result.is_ok() == *works => Ok(()),
                result => Err(failure!(
                    Predictions,
                    "majority_mispredicted: `{line}` gave {result:?}"
                )),
            }
        });
        join_all(tried).await.into_iter().collect()
    }

    /// Compares the processes of a service since `began` with the answer.
    fn check_service(
        &self,
        name: &str,
        all: &[TaskProcess],
        answer: &WhatIfAnswer,
        began: Duration,
        is_drain: bool,
    ) -> Result<(), Failure> {
        let recorder = &self.cluster.recorder;
        let of = |name: &str| Vec::from_iter(all.iter().filter(|process| process.service == name));
        let processes = of(name);
        let before = processes
            .iter()
            .filter(|process| {
                process.started <= began && process.ended.is_none_or(|at| at >= began)
            })
            .count();
        let (mut outage, after) = observe(&processes, began, recorder.now());
        for needed in CHAIN.into_iter().skip_while(|other| *other != name) {
            let (inherited, _) = observe(&of(needed), began, recorder.now());
            if before > 0 && inherited < outage {
                recorder.sometimes("the outage of a caller was predicted");
                outage = inherited;
            }
        }
        let effect = answer.services.iter().find(|service| service.name == name);
        let predicted = effect.map_or((ServiceOutage::None, before), |effect| {
            (effect.outage, effect.after)
        });
        let unplaced = answer
            .tasks
            .iter()
            .filter(|task| task.service == name && task.to.is_none())
            .count();
        // In a drain, a task without a place may go on where it is.
        if predicted != (outage, after) || !is_drain && before != after + unplaced {
            return Err(failure!(
                Predictions,
                "service_mispredicted: {name} had {before} processes, has {after}, and the outage {outage:?}; predicted were {predicted:?}, and {unplaced} without a place"
            ));
        }
        match outage {
            ServiceOutage::UntilRepaired => recorder.sometimes("a lasting outage was predicted"),
            ServiceOutage::UntilReplaced => recorder.sometimes("a short outage was predicted"),
            ServiceOutage::None if unplaced > 0 => {
                recorder.sometimes("a task without a place was predicted")
            }
            ServiceOutage::None => {}
        }
        Ok(())
    }

    async fn wait_until_quiet(&self) -> Result<(), Failure> {
        for _ in 0..POLLS_MAX {
            sleep(POLL_INTERVAL).await;
            if is_quiet(self.cluster) {
                return Ok(());
            }
        }
        Err(failure!(
            Converged,
            "services_converged: the cluster is still busy after {:?}",
            POLL_INTERVAL * POLLS_MAX
        ))
    }

    async fn ask<T: DeserializeOwned>(&self, flags: &str) -> Result<T, Failure> {
        let output = self
            .command(&format!("cluster what-if {flags} --output json"))
            .await?;
        serde_json::from_str(&output).map_err(|error| failure!("what-if printed {output}: {error}"))
    }

    async fn command(&self, line: &str) -> Result<String, Failure> {
        self.cluster
            .recorder
            .log(operator::HOST, Level::Story, format!("$ seaworthy {line}"));
        repeat(self.cluster, line, TRIES_MAX)
            .await
            .map_err(|output| failure!("`{line}` failed: {output}"))
    }
}

/// The outage that the processes of a service show since `began`, and how many run `now`.
fn observe(processes: &[&TaskProcess], began: Duration, now: Duration) -> (ServiceOutage, usize) {
    let count = |at| {
        processes
            .iter()
            .filter(|process| process.is_running(at))
            .count()
    };
    let mut ends = processes.iter().filter_map(|process| process.ended);
    let outage = match (ends.any(|at| at >= began && count(at) == 0), count(now)) {
        (false, _) => ServiceOutage::None,
        (true, 0) => ServiceOutage::UntilRepaired,
        (true, _) => ServiceOutage::UntilReplaced,
    };
    (outage, count(now))
}

/// Runs a command until it has its answer. Either way, returns the last output.
async fn repeat(cluster: &Cluster, line: &str, mut tries: u32) -> Result<String, String> {
    loop {
        let (code, output) = operator::run(cluster, line).await;
        tries -= 1;
        if code == 0 || code == cli::Exit::CheckFailed.code() {
            return Ok(output);
        } else if tries == 0 {
            return Err(output);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Whether the managers know what is down, and nothing more will happen by itself.
fn is_quiet(cluster: &Cluster) -> bool {
    let Some(leader) = cluster.leader_handle() else {
        return false;
    };
    let state = leader.cluster();
    let view = &state.fleet.view;
    let knows_peers = cluster.statuses().iter().all(|(_, status)| {
        let mut members = status.members.iter().map(|known| &known.member);
        members.all(|member| {
            status.is_connected(NodeId(member.id)) != cluster.is_stopped(&member.name)
        })
    });
    let status = |name| {
        if cluster.is_stopped(name) {
            Status::Down
        } else {
            Status::Ready
        }
    };
    let rests = |task: &Task| task.is_available() || task.is_lost() || !task.state.is_on_worker();
    let much_later = LeaderContext {
        now_ms: state.newest_ms() + 3_600_000,
        ..LeaderContext::default()
    };
    knows_peers
        && state.streams.brokers.len() == cluster.plan.nodes as usize
        && state.streams.counters.rebalance.is_none()
        && !state
            .streams
            .partitions
            .values()
            .any(|partition| partition.is_moving())
        && view
            .workers
            .values()
            .all(|worker| worker.status == status(&worker.name))
        && view.tasks.values().all(rests)
        && scheduler::reconcile(view, &much_later).changes.is_empty()
}
