//! Injects faults into real processes, and repairs everything at the end.

use crate::cluster::Cluster;
use crate::plan::{random_stream, supported_crashes};
use crate::workers::Workers;
use api_types::cluster::ClusterAnswer;
use base::types::Role;
use futures::future::join_all;
use rand::Rng;
use rand_chacha::ChaCha8Rng;
use scenarios::{Action, Crash, CutDirection, Span, Target, Trigger};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use workloads::nemesis::Host;
use workloads::sampling::{PlannedStep, seconds};
use workloads::targets::Nodes;

/// Time between damaging a store and restarting the node.
const DAMAGE_DOWN: Duration = Duration::from_millis(100);

/// Injects the faults of one run into real processes.
pub(crate) struct Faults {
    cluster: Cluster,
    /// Workers and services, if the run has any.
    workers: Option<Workers>,
    /// Random numbers for decisions within steps.
    rng: Mutex<ChaCha8Rng>,
}

impl Host for Faults {
    const TRIGGER_POLL: Duration = Duration::from_millis(2);
    const RECOVERY_POLL: Duration = Duration::from_millis(200);

    fn now(&self) -> Duration {
        self.cluster.clock.now()
    }

    async fn sleep(&self, time: Duration) {
        tokio::time::sleep(time).await;
    }

    /// As far as the nodes' API shows it.
    async fn is_triggered(&self, trigger: Trigger) -> bool {
        let managers = self.cluster.names().len();
        match trigger {
            Trigger::VoterRemoved => self.cluster.statuses().await.iter().any(|(_, status)| {
                status.members.len() == managers && voters(status) < status.members.len()
            }),
            other => unreachable!("a plan that waits for {other:?} is refused before it begins"),
        }
    }

    async fn has_recovered(&self) -> bool {
        let statuses = self.cluster.statuses().await;
        let managers = self.cluster.names().len();
        let committed = statuses.iter().map(|(_, status)| status.commit_index).max();
        managers >= 3
            && statuses.len() == managers
            && statuses.iter().all(|(_, status)| {
                voters(status) == managers
                    && status.members.len() == managers
                    && Some(status.applied_index) >= committed
            })
    }

    fn on_begin(&self, planned: &PlannedStep) {
        self.log("storm", &format!("— {}", planned.step.text));
    }

    async fn execute(&self, planned: &PlannedStep) {
        self.inject(planned).await;
    }
}

/// Number of voters among the members that a manager lists.
fn voters(status: &ClusterAnswer) -> usize {
    let members = status.members.iter();
    members
        .filter(|member| member.role != Role::Learner)
        .count()
}

impl Faults {
    pub(crate) fn new(cluster: Cluster, workers: Option<Workers>, seed: u64) -> Self {
        Faults {
            cluster,
            workers,
            rng: Mutex::new(random_stream(seed, b"thestorm")),
        }
    }

    fn with_rng<T>(&self, draw: impl FnOnce(&mut ChaCha8Rng) -> T) -> T {
        draw(&mut self.rng.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Ends all faults and starts all nodes.
    pub(crate) fn heal(&self) {
        self.log("storm", "— All faults have ended.");
        if let Some(workers) = &self.workers {
            let names = self.cluster.workers();
            names
                .iter()
                .for_each(|worker| workers.recorder.restore_power(worker));
            workers
                .proxies
                .iter()
                .for_each(|proxies| proxies.heal_all());
        }
        self.cluster.restore_all();
    }

    fn log(&self, place: &str, what: &str) {
        self.cluster.run_log.line(self.now(), place, what);
    }

    /// Carries out one action. Plans with impossible actions were refused before.
    async fn inject(&self, planned: &PlannedStep) {
        let span = |span: &Span, share: usize| seconds(span, planned.shares[share]);
        match &planned.step.action {
            Action::Crash { who, how, down_s } => {
                let how = *planned.pick(&supported_crashes(who, how), 0);
                self.crash(self.resolve_target(who).await, how, span(down_s, 1))
                    .await;
            }
            Action::Pause { who, for_s } => {
                self.pause(self.resolve_target(who).await, span(for_s, 0))
                    .await
            }
            Action::StoreDamage { who } => self.damage_store(self.resolve_target(who).await).await,
            Action::Wipe { who, down_s, .. } => {
                self.wipe(self.resolve_target(who).await, span(down_s, 0))
                    .await
            }
            Action::CutOff {
                who, flow, for_s, ..
            } => {
                let flow = *planned.pick(flow, 0);
                self.cut_off(self.resolve_target(who).await, flow, span(for_s, 1))
                    .await;
            }
            Action::FleetCommand { command } => self.send_command(command).await,
            Action::Transfer => self.run_command("cluster transfer", None).await,
            Action::Command { line, exit } => self.run_command(line, *exit).await,
            other => unreachable!("a plan with {other:?} is refused before it begins"),
        }
    }

    /// Resolves the targets of a step against the current cluster.
    async fn resolve_target(&self, target: &Target) -> Vec<String> {
        let runs = self.workers.as_ref().map(|workers| workers.recorder.runs());
        let runs = runs.unwrap_or_default().into_iter();
        let running = runs.filter(|run| run.ended.is_none());
        let nodes = Nodes {
            managers: self.cluster.names(),
            running_managers: self.cluster.running(),
            leader: self.cluster.leader().await,
            workers: self.cluster.workers(),
            tasks: running.map(|run| (run.service, run.host)).collect(),
            ..Nodes::default()
        };
        self.with_rng(|rng| nodes.resolve(target, rng))
    }

    /// Cuts workers off from all managers, in one or both directions.
    async fn cut_off(&self, names: Vec<String>, flow: CutDirection, span: Duration) {
        let Some(proxies) = self
            .workers
            .as_ref()
            .and_then(|workers| workers.proxies.as_ref())
        else {
            return self
                .cluster
                .run_log
                .fail("this run has no proxies that can cut workers off".to_owned());
        };
        for name in &names {
            let text = match flow {
                CutDirection::Symmetric => "is CUT OFF from all managers",
                CutDirection::Outbound => "is CUT OFF: managers receive nothing from it",
                CutDirection::Inbound => "is CUT OFF: it receives nothing from managers",
            };
            self.log(name, text);
            self.cluster.run_log.probe("a worker was cut off");
            proxies.cut(name, flow);
        }
        tokio::time::sleep(span).await;
        for name in &names {
            self.log(name, "is reached again");
            proxies.heal(name);
        }
    }

    /// Sends an orchestration command.
    async fn send_command(&self, table: &toml::Table) {
        let Some(workers) = &self.workers else {
            return self
                .cluster
                .run_log
                .fail("this run has no workers".to_owned());
        };
        let read = serde_json::to_value(table).map_err(|error| error.to_string());
        match read.and_then(|given| state::ClusterCommand::from_person(&given)) {
            Ok(state::ClusterCommand::Fleet(command)) => workers.command(&command).await,
            Ok(other) => {
                let why = format!("the command cannot be converted: {other:?}");
                self.cluster.run_log.fail(why);
            }
            Err(error) => {
                let why = format!("invalid command: {error}");
                self.cluster.run_log.fail(why);
            }
        }
    }

    /// Ends one process. If a worker's machine loses power, its tasks end too.
    async fn crash_one(&self, name: &str, how: Crash) {
        let is_worker = self.cluster.workers().iter().any(|worker| worker == name);
        self.cluster.run_log.probe(match (how, is_worker) {
            (Crash::PowerLoss, true) => "a worker lost power",
            (Crash::Kill, true) => "a worker was killed",
            (Crash::Stop, true) => "a worker got a stop signal",
            (Crash::Stop, false) => "a node got a stop signal",
            (_, false) => "a node was killed",
        });
        self.cluster.end_process(name, how).await;
        if let Some(workers) = self.workers.as_ref().filter(|_| is_worker)
            && how == Crash::PowerLoss
        {
            workers.recorder.lose_power(name);
        }
    }

    /// Ends processes and starts each again after a random part of `down`.
    async fn crash(&self, names: Vec<String>, how: Crash, down: Duration) {
        let each = names.iter().map(|name| async move {
            if self.cluster.is_off(name) {
                return;
            }
            let share = self.with_rng(|rng| rng.random_range(0.5..1.0));
            self.crash_one(name, how).await;
            tokio::time::sleep(down.mul_f64(share)).await;
            if let Some(workers) = &self.workers {
                workers.recorder.restore_power(name);
            }
            self.cluster.start(name);
        });
        join_all(each).await;
    }

    /// Pauses processes for `span`.
    async fn pause(&self, names: Vec<String>, span: Duration) {
        for name in &names {
            self.cluster.run_log.probe("a process was paused");
            self.cluster.pause(name);
        }
        tokio::time::sleep(span).await;
        for name in &names {
            self.cluster.resume(name);
        }
    }

    /// Stops nodes, truncates or removes a file of their stores, and starts them again.
    async fn damage_store(&self, names: Vec<String>) {
        for name in names.iter().filter(|name| !self.cluster.is_off(name)) {
            let how = *self.choose(&[Crash::Stop, Crash::Kill]);
            self.cluster.end_process(name, how).await;
            match self.damage(name) {
                Ok(what) => self.log(name, &what),
                Err(error) => {
                    let why = format!("the store of {name} cannot be damaged: {error}");
                    self.cluster.run_log.fail(why);
                }
            }
            tokio::time::sleep(DAMAGE_DOWN).await;
            self.cluster.start(name);
        }
    }

    /// Damages one file of a node's store. Returns a description.
    fn damage(&self, name: &str) -> io::Result<String> {
        let home = self.cluster.home(name).ok_or(io::ErrorKind::NotFound)?;
        let mut files = Vec::new();
        files_under(&home.join("data"), &mut files)?;
        files.retain(|(path, size)| *size > 0 && path.iter().any(|part| part == "store"));
        files.sort();
        if files.is_empty() {
            return Ok("its store has no files to damage".to_owned());
        }
        let (path, size) = self.choose(&files);
        self.cluster.run_log.probe("a store was damaged");
        let shown = path.strip_prefix(&home).unwrap_or(path).display();
        if *self.choose(&[true, false]) {
            fs::remove_file(path)?;
            return Ok(format!("its store is damaged: {shown} is removed"));
        }
        let left = self.with_rng(|rng| rng.random_range(0..*size));
        File::options().write(true).open(path)?.set_len(left)?;
        Ok(format!(
            "its store is damaged: {shown} is truncated to {left} of {size} bytes"
        ))
    }

    /// Picks a random element.
    fn choose<'a, T>(&self, from: &'a [T]) -> &'a T {
        &from[self.with_rng(|rng| rng.random_range(0..from.len()))]
    }

    /// Removes the data directories of nodes and starts them again.
    async fn wipe(&self, names: Vec<String>, down: Duration) {
        for name in names.iter().filter(|name| !self.cluster.is_off(name)) {
            self.cluster.end_process(name, Crash::Kill).await;
            self.log(name, "its data directory is REMOVED");
            self.cluster.run_log.probe("a disk was replaced");
            let data = self.cluster.home(name).map(|home| home.join("data"));
            if let Some(Err(error)) = data.map(fs::remove_dir_all) {
                let why = format!("the data of {name} cannot be removed: {error}");
                self.cluster.run_log.fail(why);
            }
            tokio::time::sleep(down).await;
            self.cluster.start(name);
        }
    }

    /// Runs an operator's command with the real program. It gets the addresses of all managers.
    async fn run_command(&self, line: &str, exit: Option<u8>) {
        let mut command = Command::new(&self.cluster.program);
        let endpoints: Vec<String> = self.cluster.endpoints();
        let urls: Vec<String> = endpoints
            .iter()
            .map(|endpoint| format!("http://{endpoint}"))
            .collect();
        command.args(line.split_whitespace());
        command.arg("--endpoints").arg(urls.join(","));
        command.env_clear().stdin(Stdio::null());
        let ran = tokio::task::spawn_blocking(move || command.output()).await;
        let output = match ran {
            Ok(Ok(output)) => output,
            Ok(Err(error)) => return self.cluster.run_log.fail(format!("`{line}`: {error}")),
            Err(error) => return self.cluster.run_log.fail(format!("`{line}`: {error}")),
        };
        let code = output.status.code();
        let shown = code.map_or_else(|| output.status.to_string(), |code| format!("exit {code}"));
        self.log("operator", &format!("$ seaworthy {line}  -> {shown}"));
        self.cluster.run_log.probe("an operator's command ran");
        if let Some(right) = exit.filter(|right| code != Some(i32::from(*right))) {
            self.cluster.run_log.fail(format!(
                "`seaworthy {line}` ended with {shown} instead of exit {right}:\n{}{}",
                String::from_utf8_lossy(&output.stdout),
                String::from_utf8_lossy(&output.stderr)
            ));
        }
    }
}

/// Collects all files under a directory, with their sizes.
fn files_under(dir: &Path, into: &mut Vec<(PathBuf, u64)>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let kind = entry.metadata()?;
        if kind.is_dir() {
            files_under(&entry.path(), into)?;
        } else {
            into.push((entry.path(), kind.len()));
        }
    }
    Ok(())
}
