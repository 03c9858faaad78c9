//! The operators of the generated stacks. One edits and applies the files, while another one works
//! on workers and volumes. Both use the HTTP API.

use super::backups::VolumeBackups;
use super::old_cli;
use super::releases::ReleaseChecker;
use super::transfers::Archive;
use crate::cluster::Cluster;
use crate::cluster::operator::{self, HOST, NoJournal};
use crate::env::task::spawn;
use crate::run::ending::within;
use crate::run::{client_endpoint_names, endpoints};
use crate::trace::Level;
use api_types::etag::{ETag, IfMatch};
use api_types::nodes::LabelsRequest;
use api_types::operations::*;
use api_types::params::{IF_MATCH, NODE, RELEASE, SECRET, SERVICE, STACK};
use api_types::secrets::{SecretRequest, SecretValue};
use api_types::services::ScaleRequest;
use api_types::stacks::{RollbackRequest, StackActionRequest};
use api_types::switches::AdmitRequest;
use api_types::{Call, Operation};
use base::error::Code;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::{Client, ClientRequest, Options, ResponseOf};
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rt::TaskGroup;
use serde_json::json;
use service::Spec;
use service::release::StackAction;
use service::spec::{OnFailure, Order};
use std::cell::{Cell, RefCell, RefMut};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use workloads::injected::{CLUSTER, FaultKind};
use workloads::reporter::{Protocol, Reporter};
use workloads::salt::Salted;
use workloads::stacks::{PASSWORD, Replication, Role, SECRET_MARK, Stacks};
use workloads::swarm::{Scale, Swarm};

/// The label that keeps some services off a worker.
pub(super) const LABEL: &str = "tier";
const EARLY_REPAIR_MAX: Duration = Duration::from_secs(60);
const TIMEOUTS: &str = "--timeout 1500ms --wait-timeout 1500ms";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Edit,
    Break,
    Toggle,
    MovePort,
    Scale,
    Restart,
    Pause,
    RollBack,
    Rebalance,
    Recreate,
    Password,
    Limits,
    Lease,
    Canary,
    Switch,
    Convert,
    RollBackStack,
    StopStack,
    ApplyTwice,
    Run,
    Drain,
    Label,
    RestartWorker,
    Crash,
    Hang,
    FailPulls,
    Rotate,
    StaleWrite,
    RemoveVolume,
    Move,
    Export,
    Import,
    BackUp,
}

const OF_SERVICES: [(Step, u32); 19] = [
    (Step::Run, 3),
    (Step::RollBackStack, 2),
    (Step::StopStack, 1),
    (Step::ApplyTwice, 1),
    (Step::Edit, 5),
    (Step::Break, 3),
    (Step::Toggle, 2),
    (Step::MovePort, 1),
    (Step::Scale, 3),
    (Step::Restart, 2),
    (Step::Pause, 1),
    (Step::RollBack, 2),
    (Step::Rebalance, 1),
    (Step::Recreate, 2),
    (Step::Password, 2),
    (Step::Limits, 3),
    (Step::Lease, 1),
    (Step::Canary, 1),
    (Step::Switch, 1),
];
const OF_WORKERS: [(Step, u32); 13] = [
    (Step::Drain, 1),
    (Step::Label, 1),
    (Step::RestartWorker, 1),
    (Step::Crash, 2),
    (Step::Hang, 1),
    (Step::FailPulls, 2),
    (Step::Rotate, 2),
    (Step::StaleWrite, 1),
    (Step::RemoveVolume, 1),
    (Step::Move, 4),
    (Step::Export, 2),
    (Step::Import, 2),
    (Step::BackUp, 2),
];

pub(super) struct Operator {
    pub(super) cluster: Cluster,
    model: RefCell<Stacks>,
    rng: RefCell<Salted>,
    /// With the managers for which it was created.
    client: RefCell<Option<(Client, TaskGroup, Vec<String>)>>,
    /// Stacks whose last `apply` has not succeeded.
    pub(super) unapplied: RefCell<BTreeSet<&'static str>>,
    /// Whether the cluster may differ from a file that was applied with success: a write with an
    /// unknown outcome can take effect at any later time, and a rollout can be rolled back.
    pub(super) may_drift: Cell<bool>,
    /// The imports whose last part was acknowledged.
    pub(super) uploaded: RefCell<BTreeSet<u64>>,
    /// The transfers that it has tried to cancel.
    pub(super) cancelled: RefCell<BTreeSet<u64>>,
    pub(super) archive: RefCell<Option<Archive>>,
    pub(super) backups: RefCell<Option<VolumeBackups>>,
    /// Whether two machines have lost their replicas at the end. None until that is drawn.
    pub(super) has_wiped_replicas: Cell<Option<bool>>,
    pub(super) releases: Arc<Mutex<ReleaseChecker>>,
}

pub(super) fn service<O: Operation>(name: &str) -> Call<O> {
    Call::new().with(&SERVICE, name)
}

fn of_stack<O: Operation>(name: &str) -> Call<O> {
    Call::new().with(&STACK, name)
}

pub(super) fn node<O: Operation>(name: &str) -> Call<O> {
    Call::new().with(&NODE, name)
}

impl Operator {
    pub(super) fn new(cluster: &Cluster, scale: Scale) -> Self {
        let mut rng = cluster.world.stream("stacks");
        let mut model = Stacks::draw(
            scale,
            cluster.worker_names(),
            cluster.plan.two_versions,
            &mut *rng,
        );
        model.must_drain = cluster.plan.changes_machines();
        for stack in model.names() {
            if cluster.plan.generated.replicated_volumes && rng.random_bool(0.8) {
                model.convert(stack, &mut *rng);
            }
        }
        Operator {
            cluster: cluster.clone(),
            unapplied: model.names().into(),
            model: model.into(),
            rng: rng.into(),
            client: RefCell::default(),
            may_drift: Cell::default(),
            uploaded: RefCell::default(),
            cancelled: RefCell::default(),
            archive: RefCell::default(),
            backups: RefCell::default(),
            has_wiped_replicas: Cell::default(),
            releases: Arc::default(),
        }
    }

    pub(super) fn model(&self) -> RefMut<'_, Stacks> {
        self.model.borrow_mut()
    }

    /// Random numbers for one step.
    pub(super) fn rng(&self) -> ChaCha8Rng {
        ChaCha8Rng::from_rng(&mut **self.rng.borrow_mut())
    }

    pub(super) async fn run(self: Rc<Self>, scale: Scale, done: Arc<AtomicBool>) {
        let pause_max = Duration::from_millis([1_400, 900, 600][scale as usize]);
        let pause = async || {
            madsim::time::sleep(self.rng().random_range(Duration::ZERO..pause_max)).await;
            !done.load(Ordering::Relaxed)
        };
        let deployer = async {
            let steps = Swarm::draw(&[], &OF_SERVICES, &mut self.rng());
            self.apply_unapplied().await;
            while pause().await {
                let (plan, rng) = (&self.cluster.plan, &mut self.rng());
                let converts = plan.generated.replicated_volumes
                    && !plan.two_versions
                    && rng.random_bool(plan.scenario.workload.generated.conversions);
                if plan.generated.replicated_volumes
                    && rng.random_bool(plan.scenario.workload.generated.resizes)
                {
                    self.grow_volume(rng).await;
                    if !plan.two_versions && rng.random_bool(0.3) {
                        self.check_volume(rng).await;
                    }
                }
                let step = if converts {
                    Step::Convert
                } else {
                    steps.pick(rng)
                };
                self.step(step).await;
                self.apply_unapplied().await;
            }
        };
        let administrator = async {
            let steps = Swarm::draw(&[], &OF_WORKERS, &mut self.rng());
            while pause().await {
                self.step(steps.pick(&mut self.rng())).await;
            }
        };
        let kills = super::kills::run(&self.cluster, self.rng(), &done);
        futures::join!(deployer, administrator, kills);

        // The removal of a machine waits for one-off runs, and for tasks whose service has no other
        // healthy one. It must end before the usual repair begins, which judges what fails here.
        if self.model().must_drain {
            let repairing = within(EARLY_REPAIR_MAX, async || self.repair_services().await);
            repairing.await.ok();
        }
    }

    /// None if a request has failed, or the step is not possible now.
    async fn step(&self, step: Step) -> Option<()> {
        let (cluster, rng) = (&self.cluster, &mut self.rng());
        let chosen = self.model().pick(rng);
        let (name, stack) = (&chosen.name(), chosen.stack);
        let worker = &cluster.worker_names().into_iter().choose(rng)?;
        cluster
            .recorder
            .log(HOST, Level::Story, format!("{step:?} ({name}, {worker})"));
        match step {
            Step::Edit | Step::Break => {
                self.edit(stack)
                    .define(stack, chosen.role, step == Step::Break, rng)
            }
            Step::Toggle => self.edit(stack).toggle(stack, *Role::ALL.choose(rng)?, rng),
            Step::Convert => {
                self.model().disturb_volumes();
                self.edit(stack).convert(stack, rng);
            }
            Step::MovePort => self.edit(stack).move_port(name),
            Step::Scale => {
                let replicas = self.model().scale(name, rng)?;
                let scaled = self
                    .call(service::<ScaleService>(name).body(&ScaleRequest { replicas }))
                    .await;
                if scaled.is_none() {
                    // It may take effect after a later one, and scale down.
                    self.edit(stack).disturbed.insert(name.clone());
                }
            }
            Step::Restart => drop(self.call(self.disturb::<RestartService>(name)).await?),
            Step::Rebalance if chosen.role != Role::Agent => {
                drop(self.call(self.disturb::<RebalanceService>(name)).await?)
            }
            Step::Pause | Step::RollBack => {
                // Both need a rollout.
                self.edit(stack).define(stack, chosen.role, false, rng);
                self.apply_unapplied().await;
                madsim::time::sleep(Duration::from_millis(rng.random_range(0..500))).await;
                if step == Step::Pause {
                    self.call(service::<PauseService>(name)).await?;
                } else {
                    self.may_drift.set(true);
                    self.note_change_by_hand(name);
                    self.call(service::<RollBackService>(name)).await?;
                }
            }
            Step::Recreate if rng.random() => {
                self.edit(stack);
                self.note_change_by_hand(name);
                self.call(self.disturb::<RemoveService>(name)).await?;
            }
            Step::Recreate => {
                self.edit(stack).disturb_stack(stack);
                self.may_drift.set(true);
                if rng.random() {
                    self.call(of_stack::<RemoveStack>(stack)).await;
                }
                let line = format!("stack rm {stack} {TIMEOUTS}");
                self.judge_command(operator::run(cluster, &line).await);
                self.remove_volume(rng).await?;
            }
            Step::RollBackStack => self.roll_back_stack(stack, rng).await?,
            Step::StopStack => self.stop_stack(stack, rng).await?,
            Step::Run => self.run_once(name, rng).await?,
            Step::ApplyTwice => {
                // The release of the older file may be the last to arrive.
                self.may_drift.set(true);
                let files = [(); 2].map(|()| {
                    self.edit(stack).define(stack, chosen.role, false, rng);
                    self.file(stack)
                });
                futures::join!(self.apply(stack, &files[0]), self.apply(stack, &files[1]));
            }
            Step::Password => {
                self.set_password().await?;
                self.edit(stack).define(stack, chosen.role, false, rng);
            }
            Step::Limits if !chosen.role.is_job() => {
                self.update(name, |spec| self.draw_limits(spec, rng))
                    .await?
            }
            Step::Lease if !chosen.role.is_job() => {
                self.model().disturbed.insert(name.clone());
                self.update(name, |spec| {
                    spec.lease ^= true;
                    spec.failover.lease_ms = (spec.lease && rng.random_bool(0.5)).then_some(10_000);
                    spec.update.ramp = None;
                })
                .await?;
            }
            Step::Canary if !chosen.role.is_job() => {
                self.model().disturbed.insert(name.clone());
                self.may_drift.set(true);
                self.update(name, |spec| draw_canary(spec, rng)).await?;
            }
            Step::Rebalance | Step::Limits | Step::Lease | Step::Canary => {}
            Step::Switch => {
                let percent = *[0, 50, 100].choose(rng)?;
                self.call(service::<AdmitCalls>(name).body(&AdmitRequest { percent }))
                    .await?;
                self.call(service::<ResetServiceBreakers>(name)).await?;
                self.call(service::<ShowServiceTraffic>(name)).await?;
                self.call(service::<ResumeCalls>(name)).await?;
            }
            Step::Drain => self.drain(worker, rng).await?,
            Step::Label => {
                self.model().disturb_constrained();
                self.label(worker, rng.random_bool(0.6).then_some("slow"))
                    .await?;
            }
            Step::RestartWorker => {
                cluster
                    .recorder
                    .timed_fault(worker, FaultKind::WorkerDown, Duration::ZERO);
                self.call(node::<RestartWorker>(worker)).await?;
            }
            Step::Crash => crate::traffic::crash_task(cluster, name, self.rng()),
            Step::Hang => {
                let state = crate::workers::newest(cluster);
                cluster.process_log.hang(name, |id| {
                    let task = state.fleet.view.tasks.get(&id);
                    task.is_some_and(|task| task.state == service::State::Running)
                });
            }
            Step::FailPulls => {
                let span = Duration::from_millis(rng.random_range(200..2_000));
                cluster
                    .recorder
                    .timed_fault(CLUSTER, FaultKind::ControlPlane, span);
                if rng.random() {
                    cluster.process_log.images.fail_for(span);
                } else {
                    cluster.process_log.images.fill_disk_for(worker, span);
                }
            }
            Step::Rotate => self.set_password().await?,
            Step::StaleWrite => self.write_stale(name, rng).await?,
            Step::RemoveVolume => self.remove_volume(rng).await?,
            Step::Move => self.move_volume(worker, rng).await?,
            Step::BackUp => self.back_up(rng).await?,
            Step::Export => self.export(rng).await?,
            Step::Import => self.import(rng).await?,
        }
        Some(())
    }

    /// The model, for a change to the file of `stack`.
    pub(super) fn edit(&self, stack: &'static str) -> RefMut<'_, Stacks> {
        self.unapplied.borrow_mut().insert(stack);
        self.model()
    }

    fn disturb<O: Operation>(&self, name: &str) -> Call<O> {
        self.model().disturbed.insert(name.to_owned());
        service(name)
    }

    /// Returns the output of a command that has failed.
    pub(super) async fn apply_unapplied(&self) -> Option<String> {
        let needs_password = self.model().needs_password();
        if needs_password
            && self.model().passwords.is_empty()
            && self.set_password().await.is_none()
        {
            return Some("the password is not accepted".to_owned());
        }
        let mut failed = None;
        for stack in self.unapplied.take() {
            let file = self.file(stack);
            let rolls_back = self
                .model()
                .wanted
                .values()
                .any(|service| service.rolls_back);
            self.may_drift.set(self.may_drift.get() || rolls_back);
            if let Some(output) = self.apply(stack, &file).await {
                self.edit(stack);
                failed = Some(output);
            }
        }
        failed
    }

    fn file(&self, stack: &str) -> String {
        let file = super::images::upload(&self.cluster, stack, self.model().file(stack));
        Reporter::log(&self.cluster.recorder, HOST, &|| file.clone());
        file
    }

    /// Returns the output of the command if it fails.
    async fn apply(&self, stack: &str, file: &str) -> Option<String> {
        let traffic = &self.cluster.traffic;
        traffic.allow_unhealthy(self.model().serving_unhealthy());

        let mut flags = format!("--remove-orphans {TIMEOUTS}");
        if self.model().replication.get(stack) == Some(&Replication::Flag) {
            flags += " --replicate-volumes";
        }
        self.judge_command(old_cli::apply(&self.cluster, &flags, file).await)
    }

    /// Whether the cluster has the feature level of releases.
    pub(super) fn has_releases(&self) -> bool {
        let names = self.cluster.member_names().into_iter();
        let mut handles = names.filter_map(|name| self.cluster.handle(&name));
        handles.all(|handle| handle.status().feature_level >= base::feature_level::V0_3)
    }

    fn note_change_by_hand(&self, service: &str) {
        let mut releases = base::sync::lock(&self.releases);
        releases.changed_by_hand.insert(service.to_owned());
    }

    /// Returns to a kept release for a moment. The file stays as it is.
    async fn roll_back_stack(&self, stack: &'static str, rng: &mut impl RngExt) -> Option<()> {
        let history = self
            .call(of_stack::<ShowStack>(stack))
            .await?
            .stack
            .releases;
        let number = history.choose(rng)?.number;
        self.call(of_stack::<ShowRelease>(stack).with(&RELEASE, number))
            .await?;

        self.may_drift.set(true);
        self.edit(stack).disturb_stack(stack);
        let request = RollbackRequest {
            to: rng.random_bool(0.5).then_some(number),
            dry_run: false,
        };
        self.call(of_stack::<RollBackStack>(stack).body(&request))
            .await?;
        madsim::time::sleep(Duration::from_millis(rng.random_range(0..1_500))).await;
        Some(())
    }

    /// The next `apply` starts what is still stopped.
    async fn stop_stack(&self, stack: &'static str, rng: &mut impl RngExt) -> Option<()> {
        self.may_drift.set(true);
        self.edit(stack).disturb_stack(stack);

        let then = *[StackAction::Start, StackAction::Restart].choose(rng)?;
        for action in [StackAction::Stop, then] {
            let request = StackActionRequest { action };
            self.call(of_stack::<ControlStack>(stack).body(&request))
                .await?;
            madsim::time::sleep(Duration::from_millis(rng.random_range(0..700))).await;
        }
        Some(())
    }

    /// Returns the output of a command that has failed.
    fn judge_command(&self, (code, output): (u8, String)) -> Option<String> {
        let recorder = &self.cluster.recorder;
        if code == 0 {
            recorder.acknowledged("");
            return None;
        } else if code == cli::Exit::Usage.code() {
            recorder.fail(format!("file_refused: {output}"));
        }
        self.may_drift.set(true);
        Some(output)
    }

    async fn set_password(&self) -> Option<()> {
        let text = format!("{SECRET_MARK}{PASSWORD}.{}", self.rng().random::<u64>());
        let value = STANDARD.encode(&text);
        let written = if crate::workers::newest(&self.cluster)
            .fleet
            .secrets
            .contains_key(PASSWORD)
        {
            let call = Call::<UpdateSecret>::new().with(&SECRET, PASSWORD);
            self.call(call.body(&SecretValue { value })).await?
        } else {
            let (name, stack) = (PASSWORD.to_owned(), None);
            self.call(Call::<CreateSecret>::new().body(&SecretRequest { name, value, stack }))
                .await?
        };
        self.model().passwords.insert(written.version, text);
        Some(())
    }

    /// Drains a worker for a random time, which is often too short.
    async fn drain(&self, worker: &str, rng: &mut impl RngExt) -> Option<()> {
        let recorder = &self.cluster.recorder;
        recorder.begin_fault(worker, FaultKind::Drained);
        self.call(node::<DrainNode>(worker)).await?;

        let began = recorder.now();
        madsim::time::sleep(Duration::from_millis(rng.random_range(0..1_500))).await;
        let now = recorder.now();
        if recorder.injected(|faults| faults.last_change(now)) > began {
            recorder.sometimes("a fault hit a drain");
        }
        let mut runs = self.cluster.process_log.runs().into_iter();
        if runs.any(|run| run.host == worker && run.is_running(now) && run.volumes.is_empty()) {
            recorder.sometimes("a drain was cancelled before its end");
        }

        self.activate(worker).await
    }

    pub(super) async fn activate(&self, worker: &str) -> Option<()> {
        self.call(node::<ActivateNode>(worker)).await?;
        self.cluster.recorder.end_fault(worker, &FaultKind::Drained);
        Some(())
    }

    pub(super) async fn label(&self, worker: &str, value: Option<&str>) -> Option<()> {
        let labels = [(LABEL.to_owned(), value.map(str::to_owned))].into();
        self.call(node::<LabelNode>(worker).body(&LabelsRequest { labels }))
            .await
            .map(drop)
    }

    /// Writes with the ETag of an earlier version, or of an earlier service with this name.
    async fn write_stale(&self, name: &str, rng: &mut impl RngExt) -> Option<()> {
        let found = self.call(service::<ShowService>(name)).await?.service;
        let (mut id, mut version) = (found.id, found.version);
        if version > 1 && rng.random() {
            version -= 1;
        } else {
            id.0 -= 1;
        }
        let stale = IfMatch::Version(ETag { id, version });
        if rng.random() {
            self.call(
                service::<PutService>(name)
                    .with(&IF_MATCH, stale)
                    .body(&found.spec),
            )
            .await?;
        } else {
            self.call(service::<RemoveService>(name).with(&IF_MATCH, stale))
                .await?;
        }
        self.cluster.recorder.fail(format!(
            "stale_write_accepted: {name} as {id}, version {version}"
        ));
        Some(())
    }

    /// Changes settings for which Compose has no keys.
    pub(super) async fn update(&self, name: &str, change: impl FnOnce(&mut Spec)) -> Option<()> {
        let mut found = self.call(service::<ShowService>(name)).await?.service;
        change(&mut found.spec);
        let (id, version) = (found.id, found.version);
        let call =
            service::<PutService>(name).with(&IF_MATCH, IfMatch::Version(ETag { id, version }));
        self.call(call.body(&found.spec)).await.map(drop)
    }

    fn draw_limits(&self, spec: &mut Spec, rng: &mut impl RngExt) {
        let choices = [
            json!({ "connections_max": rng.random_range(1..6), "waiting_max": rng.random_range(0..4) }),
            json!({ "rate_max": rng.random_range(2..30), "shed": {} }),
            json!({ "breaker": { "failures": 2, "open_ms": 300, "probes": 1, "successes": 1 } }),
            json!({ "outliers": { "errors": 2, "ejection_ms": 500 } }),
            json!({ "timeouts": { "connect_ms": 300, "response_ms": 200, "idle_ms": 700 } }),
            json!({ "retry": (!spec.routes.is_empty()).then(|| json!({ "delay_ms": 10 })) }),
            json!({ "current_percent": spec.update.ramp.is_none().then_some(50) }),
        ];
        let chosen = choices.iter().filter(|_| rng.random_bool(0.4));
        let keys = chosen
            .filter_map(|keys| keys.as_object().cloned())
            .flatten();
        spec.traffic = serde_json::from_value(keys.collect()).expect("the limits are valid");
        if spec.traffic.timeouts.idle_ms.is_some() {
            self.cluster
                .traffic
                .allow_breaks(self.cluster.recorder.now());
        }
    }

    /// Sends a valid request. Faults and the other operator can make it fail all the same.
    pub(super) async fn call<O: Operation>(&self, call: Call<O>) -> Option<ResponseOf<O>> {
        let (client, recorder) = (self.client(), &self.cluster.recorder);
        let request = ClientRequest::from(call.clone());
        let result = Box::pin(client.call(call)).await;
        Reporter::log(recorder, HOST, &|| {
            format!("{request}: {:?}", result.as_ref().map(drop))
        });
        recorder.exercised(Protocol::Http, O::ID.route().name, result.is_ok());
        match &result {
            Ok(_) if request.is_write() => recorder.acknowledged(""),
            Err(error) if error.outcome_unknown => self.may_drift.set(true),
            Err(error) if error.code == Code::InvalidArgument => {
                recorder.fail(format!("request_refused: {request}: {error}"));
            }
            _ => {}
        }
        result.ok()
    }

    fn client(&self) -> Client {
        let (cluster, mut current) = (&self.cluster, self.client.borrow_mut());
        let managers = client_endpoint_names(cluster);
        let tasks = match &*current {
            Some((client, _, known)) if *known == managers => return client.clone(),
            Some((_, tasks, _)) => tasks.clone(),
            None => TaskGroup::default(),
        };
        let options = Options {
            timeout: Duration::from_secs(3),
            ..cluster.access.client_options()
        };
        let env = cluster.world.env(HOST, NoJournal);
        let client = Client::with_options(&env, &tasks, endpoints(&managers), options);
        *current = Some((client.clone(), tasks, managers));
        client
    }

    /// The next request takes the endpoints and the credentials that the cluster has then.
    pub(super) fn disconnect(&self) {
        if let Some((_, tasks, _)) = self.client.take() {
            drop(spawn(async move { tasks.stop().await }));
        }
    }
}

/// Starts a rollout in steps: of the traffic if two versions can run at once, or else of the tasks.
fn draw_canary(spec: &mut Spec, rng: &mut impl RngExt) {
    let has_ramp = !spec.is_always_stop_first() && rng.random();
    spec.restarts += 1;
    spec.traffic.current_percent = None;
    let update = &mut spec.update;
    (update.order, update.surge_max, update.on_failure) =
        (Order::StartFirst, 1, OnFailure::Rollback);
    update.canary_window_ms = 300;
    update.canary_percent = Vec::from_iter((!has_ramp).then_some(50));
    update.ramp = has_ramp.then(|| service::ramp::Ramp {
        steps_percent: vec![50],
        hold_ms: 1_000,
        errors_max_percent: 50,
        calls_min: 0,
    });
}
