//! Workers and services of a live run: starts `seaworthy worker start` processes, creates the
//! scenario's services and sends operators' commands.
//!
//! Commands go to the public API and are retried until they are accepted, as in simulation. A
//! refused command fails the run.

use crate::cluster::Cluster;
use crate::observer::{Observer, POLL_INTERVAL};
use crate::plan::Plan;
use crate::process_recorder::ProcessRecorder;
use crate::proxy::Proxies;
use crate::task::TaskLauncher;
use anyhow::{Context, Result, bail};
use api_types::Call;
use api_types::etag::{ETag, IfAbsent, IfMatch};
use api_types::nodes::LabelsRequest;
use api_types::operations::{
    ActivateNode, ContinueService, CreateService, CreateToken, CreateVolume, DrainNode, LabelNode,
    PauseService, PutService, RebalanceService, RemoveNode, RemoveService, RemoveVolume,
    RollBackService, ScaleService,
};
use api_types::params::{FORCE, IF_MATCH, IF_NONE_MATCH, NODE, SERVICE, VOLUME};
use api_types::services::ScaleRequest;
use api_types::tokens::{TokenCreated, TokenRequest};
use api_types::volumes::VolumeRequest;
use client::ClientRequest;
use fleet::{Command, PutCondition};
use scheduler::model::Status;
use service::Spec;
use service::status::Availability;
use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use workloads::service_measures::{self, Evidence};

/// Timeout until all workers have joined, and until services have converged, at the start and after
/// the faults. The same as in simulation.
pub(crate) const SERVICES_CONVERGE_MAX: Duration = Duration::from_secs(180);
/// How long services must stay converged after the faults. For a shorter plan it is the length of
/// the plan.
pub(crate) const STABLE_TIME: Duration = Duration::from_secs(15);
/// Number of tries of a command, and the pause between two.
const TRIES: (u32, Duration) = (40, Duration::from_millis(500));
/// For this long after a fault, two tasks in one slot are allowed, as in simulation.
const SLOT_OVERLAP_GRACE: Duration = Duration::from_secs(30);

/// Workers and services of a run. Clones share the same state.
#[derive(Clone)]
pub(crate) struct Workers {
    cluster: Cluster,
    /// Records the processes of all tasks.
    pub(crate) recorder: ProcessRecorder,
    /// Polls the managers' API.
    observer: Observer,
    /// Proxies between workers and managers, if the plan cuts workers off.
    pub(crate) proxies: Option<Proxies>,
    /// Converts service specifications for real workers.
    launcher: TaskLauncher,
    /// The polling task of the observer.
    poll_task: Arc<JoinHandle<()>>,
}

impl Workers {
    /// Prepares workers and services for `cluster`. Starts no process.
    pub(crate) async fn create(cluster: &Cluster, dir: &Path) -> Result<Self> {
        let recorder = ProcessRecorder::start(cluster.clock, cluster.run_log.clone()).await?;
        let locks = dir.join("locks");
        fs::create_dir(&locks)?;
        let program =
            std::env::current_exe().context("cannot determine the path of this program")?;
        let launcher = TaskLauncher {
            program,
            recorder: recorder.address,
            locks,
        };
        let gates = match cluster.proxies() {
            ways if ways.is_empty() => None,
            ways => {
                let of = cluster.clone();
                Some(Proxies::start(&ways, Arc::new(move || of.worker_pids())).await?)
            }
        };
        let observer = Observer::new(cluster.clone());
        let polling = Arc::new(tokio::spawn(observer.clone().poll_forever()));
        Ok(Workers {
            cluster: cluster.clone(),
            recorder,
            observer,
            proxies: gates,
            launcher,
            poll_task: polling,
        })
    }

    /// Starts the workers and creates the scenario's services.
    pub(crate) async fn start(&self, plan: &Plan) -> Result<()> {
        let token: TokenCreated = self.create_token().await?;
        for number in 1..=plan.workers {
            let zone = format!("zone=z{}", (number - 1) % workloads::targets::ZONES + 1);
            let argv = ["--token", &token.token, "--label", &zone];
            self.cluster
                .add_worker(&format!("w{number}"), &argv.map(OsString::from));
        }
        let ready = || {
            let state = self.observer.newest();
            let workers = &state.fleet.view.workers;
            let ready = workers
                .values()
                .filter(|worker| worker.status == Status::Ready);
            ready.count() == plan.workers as usize
        };
        if !self.wait_until(ready).await {
            bail!("workers did not join within {SERVICES_CONVERGE_MAX:?}");
        }
        self.log("All workers are ready.");
        for table in &plan.scenario.service {
            let spec: Spec = table.clone().try_into()?;
            self.command(&Command::ServiceCreate { spec }).await;
        }
        self.wait_converged("at the start").await;
        Ok(())
    }

    /// Creates the token for all workers.
    async fn create_token(&self) -> Result<TokenCreated> {
        for _ in 0..TRIES.0 {
            for endpoint in self.cluster.endpoints() {
                let call = Call::<CreateToken>::new().body(&TokenRequest::default());
                if let Ok(token) = self.cluster.client.call_at(&endpoint, call).await {
                    return Ok(token);
                }
            }
            tokio::time::sleep(TRIES.1).await;
        }
        bail!("no manager created a token")
    }

    fn log(&self, text: &str) {
        let now = self.cluster.clock.now();
        self.cluster.run_log.line(now, "storm", text);
    }

    /// Waits until all services have converged. Returns the time it took.
    pub(crate) async fn wait_converged(&self, when: &str) -> Option<Duration> {
        let begin = self.cluster.clock.now();
        // Poll once first, so that services that were just created are known.
        self.observer.poll().await;
        if self.wait_until(|| self.not_converged().is_empty()).await {
            return Some(self.cluster.clock.now() - begin);
        }
        let why = self.not_converged().join("; ");
        self.cluster.run_log.fail(format!(
            "services_converged: not converged {when}, after {SERVICES_CONVERGE_MAX:?}: {why}"
        ));
        None
    }

    /// Checks that all services stay converged for `span` and that no task is started needlessly.
    pub(crate) async fn check_stays_converged(&self, span: Duration) {
        let (begin, starts) = (self.cluster.clock.now(), self.recorder.runs().len());
        while self.cluster.clock.now() - begin < span {
            tokio::time::sleep(POLL_INTERVAL).await;
            let wrong = self.not_converged();
            if !wrong.is_empty() {
                let wrong = wrong.join("; ");
                return self.cluster.run_log.fail(format!("services_stay: {wrong}"));
            }
        }
        let begun = &self.recorder.runs()[starts..];
        if let Some(wrong) = service_measures::needless_start(&self.observer.newest(), begun) {
            self.cluster.run_log.fail(format!("services_stay: {wrong}"));
        }
    }

    /// Describes everything that has not converged.
    fn not_converged(&self) -> Vec<String> {
        let (runs, now) = (self.recorder.runs(), self.cluster.clock.now());
        let is_off = |name: &str| self.cluster.is_off(name);
        service_measures::not_converged(&self.observer.newest(), &runs, now, is_off)
    }

    /// Waits up to [`SERVICES_CONVERGE_MAX`] until `holds` returns true.
    async fn wait_until(&self, holds: impl Fn() -> bool) -> bool {
        let end = self.cluster.clock.now() + SERVICES_CONVERGE_MAX;
        while !holds() {
            if self.cluster.clock.now() >= end {
                return false;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        true
    }

    /// Sends a command until it is accepted. A refused command fails the run, unless an earlier try
    /// may have been accepted without an answer.
    pub(crate) async fn command(&self, command: &Command) {
        let run_log = &self.cluster.run_log;
        let request = match self.request(command) {
            Ok(request) => request,
            Err(error) => {
                return run_log.fail(format!("the command cannot be converted: {error:#}"));
            }
        };
        let mut in_doubt = false;
        for turn in 0..TRIES.0 {
            let up = self.cluster.running();
            let place = turn as usize % up.len().max(1);
            let endpoint = up.get(place).and_then(|name| self.cluster.endpoint(name));
            if let Some(endpoint) = endpoint {
                match self.cluster.client.send_at(&endpoint, &request).await {
                    Ok(_) => return self.log(&format!("{request} is accepted")),
                    Err(error) if error.outcome_unknown => in_doubt = true,
                    Err(error) if error.retryable => {}
                    Err(_) if in_doubt => return,
                    Err(error) => return run_log.fail(format!("{request} was refused: {error}")),
                }
            }
            tokio::time::sleep(TRIES.1).await;
        }
        run_log.fail(format!("{request} was not accepted in {} tries", TRIES.0));
    }

    /// Converts a command of the log to an API request.
    fn request(&self, command: &Command) -> Result<ClientRequest> {
        Ok(match command {
            Command::ServiceCreate { spec } => Call::<CreateService>::new()
                .body(&self.launcher.convert(spec)?)
                .into(),
            Command::ServicePut { spec, condition } => {
                let call = Call::<PutService>::new().with(&SERVICE, &spec.name);
                let call = match *condition {
                    PutCondition::None => call,
                    PutCondition::Absent => call.with(&IF_NONE_MATCH, IfAbsent),
                    PutCondition::Exists => call.with(&IF_MATCH, IfMatch::Any),
                    PutCondition::Version { id, version } => {
                        call.with(&IF_MATCH, IfMatch::Version(ETag { id, version }))
                    }
                };
                call.body(&self.launcher.convert(spec)?).into()
            }
            Command::ServiceScale { name, replicas } => {
                let replicas = *replicas;
                let call = Call::<ScaleService>::new().with(&SERVICE, name);
                call.body(&ScaleRequest { replicas }).into()
            }
            Command::ServiceRollBack { name } => {
                Call::<RollBackService>::new().with(&SERVICE, name).into()
            }
            Command::ServicePause { name, paused: true } => {
                Call::<PauseService>::new().with(&SERVICE, name).into()
            }
            Command::ServicePause { name, .. } => {
                Call::<ContinueService>::new().with(&SERVICE, name).into()
            }
            Command::ServiceRebalance { name } => {
                Call::<RebalanceService>::new().with(&SERVICE, name).into()
            }
            Command::ServiceRemove { name, .. } => {
                Call::<RemoveService>::new().with(&SERVICE, name).into()
            }
            Command::WorkerSet {
                name,
                availability: Some(availability),
                ..
            } => match availability {
                Availability::Active => Call::<ActivateNode>::new().with(&NODE, name).into(),
                Availability::Drain => Call::<DrainNode>::new().with(&NODE, name).into(),
            },
            Command::WorkerSet { name, labels, .. } => {
                let labels = labels.clone();
                let call = Call::<LabelNode>::new().with(&NODE, name);
                call.body(&LabelsRequest { labels }).into()
            }
            Command::WorkerRemove { name, force } => Call::<RemoveNode>::new()
                .with(&NODE, name)
                .with(&FORCE, *force)
                .into(),
            Command::VolumeCreate {
                name,
                worker,
                stack,
            } => {
                let request = VolumeRequest {
                    name: name.clone(),
                    node: worker.clone(),
                    stack: stack.clone(),
                };
                Call::<CreateVolume>::new().body(&request).into()
            }
            Command::VolumeRemove { name } => {
                Call::<RemoveVolume>::new().with(&VOLUME, name).into()
            }
            other => bail!("the API has no request for this command: {other:?}"),
        })
    }

    /// Collects the data for measures. `fault_span` is the part with faults.
    pub(crate) fn evidence(&self, fault_span: (Duration, Duration)) -> Evidence {
        self.recorder.set_versions(&self.observer.versions());
        let seen = self.observer.seen();
        Evidence {
            runs: self.recorder.runs(),
            samples: seen.samples,
            events: seen.events,
            specs: service_measures::specs(&seen.newest),
            capacity: None,
            slot_tasks: seen.slot_tasks,
            // Live runs have no users that call services, and no alerts.
            calls: Vec::new(),
            alerts: None,
            fault_span,
            end: self.cluster.clock.now(),
        }
    }

    /// Checks the processes that ran and returns the measures. Two processes in one slot are
    /// allowed during `faults` and for a while after them.
    pub(crate) fn check(
        &self,
        evidence: &Evidence,
        faults: &[(Duration, Duration)],
    ) -> std::collections::BTreeMap<String, f64> {
        let excused = faults.iter();
        let excused: Vec<_> = excused
            .map(|(begin, end)| (*begin, *end + SLOT_OVERLAP_GRACE))
            .collect();
        let judged = service_measures::check_processes(evidence, &excused);
        let run_log = &self.cluster.run_log;
        judged
            .failures
            .into_iter()
            .for_each(|failure| run_log.fail(failure.text));
        judged
            .probes
            .into_iter()
            .for_each(|probe| run_log.probe(probe));
        judged.measures
    }

    /// Adds the cluster's events to the run's log.
    pub(crate) async fn log_events(&self) {
        if let Err(error) = self.observer.log_events().await {
            self.log(&format!("cannot read the cluster's events: {error:#}"));
        }
    }

    /// Stops polling and kills all tasks.
    pub(crate) fn stop(&self) {
        self.poll_task.abort();
        self.recorder.stop();
    }
}
