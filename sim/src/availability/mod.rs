//! Checks availability while faults last.
//!
//! Clients send requests all the time, without retries of their own. [`workloads::availability`]
//! says from the injected faults alone which of them must succeed.
//!
//! - `unavailable`: such a request fails. The cluster was too slow to work around a fault, has not
//!   stayed up, or has failed without one.
//! - `keeps_moving`: leaders, tasks or the floating IP still move long after the last fault began.
//! - `health_hides_failures`: a client has failed for long, and health names no cause.
//!
//! Reading order: `application`, the stack that is called; `clients`; this file, the judgement.

mod application;
mod clients;
mod retention;

pub(crate) use application::{Application, STACK};
pub(crate) use retention::Retention;

use crate::cluster::Cluster;
use crate::env::task::{JoinHandle, spawn};
use crate::oracle::health;
use crate::run::report::Report;
use crate::stacks::builtin::App;
use crate::streams::PartitionProbes;
use crate::trace::Level;
use application::Path;
use clients::Client;
use futures::future::join_all;
use madsim::time::sleep;
use rand::RngExt;
use rt::TimeScale;
use scenarios::{Failure, failure};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use workloads::availability::{GRACE, Layout, Promise, Request, Situation};
use workloads::injected::{CLUSTER, FaultKind};

/// By how much the last failure of each kind of request has missed its documented time.
pub(crate) const MEASURES: [&str; 6] = [
    "keys_late_ms",
    "records_late_ms",
    "deployments_late_ms",
    "builtin_late_ms",
    "calls_late_ms",
    "volume_writes_late_ms",
];

/// One election can be bad luck, and a second one can return a partition to its preferred leader.
const ELECTIONS_MAX: usize = 2;

/// The running clients of one run.
pub(crate) struct Availability {
    checker: Rc<Checker>,
    clients: Vec<JoinHandle<()>>,
}

struct Checker {
    cluster: Cluster,
    application: Option<Rc<Application>>,
    /// From this time on, no other workload moves anything.
    idle_from: Duration,
    is_done: Cell<bool>,
    /// The latest time from which any client had to be served.
    last_due: Cell<Duration>,
    lateness: RefCell<BTreeMap<&'static str, Duration>>,
    requests: Cell<u64>,
}

impl Availability {
    /// Starts the clients. The other workloads must end within `load`.
    pub(crate) fn start(
        cluster: &Cluster,
        application: Option<Application>,
        partitions: Option<&PartitionProbes>,
        builtin: Option<Rc<App>>,
        load: Duration,
    ) -> Self {
        let checker = Rc::new(Checker {
            cluster: cluster.clone(),
            application: application.map(Rc::new),
            idle_from: cluster.recorder.now() + load,
            is_done: Cell::default(),
            last_due: Cell::default(),
            lateness: RefCell::default(),
            requests: Cell::default(),
        });

        let mut rng = cluster.world.stream("availability");
        let all = clients::all(cluster, checker.application.as_ref(), partitions, builtin);
        let start = |client: Box<dyn Client>| {
            let offset = client.interval().mul_f64(rng.random());
            spawn(Rc::clone(&checker).run(client, offset))
        };
        let clients = all.into_iter().map(start).collect();
        Availability { checker, clients }
    }

    /// Stops the clients after `span`, when the faults must still be in effect.
    pub(crate) async fn run_for(self, span: Duration, report: &mut Report) {
        sleep(span).await;
        let checker = &self.checker;
        checker.is_done.set(true);
        if let Err(failure) = checker.check_stable() {
            checker.cluster.recorder.fail(failure);
        }
        join_all(self.clients).await;

        if let Some(application) = &checker.application {
            application.close_connections();
        }
        report.calls += checker.requests.get();
        for (measure, late) in checker.lateness.take() {
            let late_ms = late.as_secs_f64() * 1e3;
            report.measures.insert(measure.to_owned(), late_ms);
        }
    }
}

/// Removes what the other workloads do not expect. Call it after the repair.
pub(crate) async fn clean_up(cluster: &Cluster) -> Result<(), Failure> {
    let plan = &cluster.plan;
    if plan.workers > 0 {
        clients::remove_service(cluster, clients::DEPLOYED_SERVICE).await?;
    }

    // A task whose local volume was destroyed with its machine would be pending for ever.
    let mut operations = plan.machine_operations.iter().copied();
    if !plan.generated.replicated_volumes && operations.any(crate::machines::destroys_disk) {
        clients::remove_service(cluster, application::DB).await?;
    }
    Ok(())
}

impl Checker {
    async fn run(self: Rc<Self>, mut client: Box<dyn Client>, offset: Duration) {
        let recorder = &self.cluster.recorder;
        let mut failing_since = None;
        sleep(offset).await;

        while !self.is_done.get() {
            let began = recorder.now();
            let pace = self.pace(&*client, began);
            let result = client.send(pace).await;
            if let Err(failure) = self.judge(&*client, began, &result) {
                recorder.fail(failure);
                break;
            }

            let is_failing = result.is_err() && client.request().is_some();
            failing_since = is_failing.then(|| failing_since.unwrap_or(began));
            if failing_since.is_some_and(|since| began - since >= health::bound(&self.cluster)) {
                failing_since = None;
                if let Err(failure) = self.check_health(&*client, began).await {
                    recorder.fail(failure);
                    break;
                }
            }

            let pace = if result.is_ok() {
                TimeScale::default()
            } else {
                pace
            };
            sleep((began + pace.of(client.interval())).saturating_sub(recorder.now())).await;
        }
        client.close().await;
    }

    /// Around the documented time, a failure is only measured. Clients then follow the time scale,
    /// or their own timeouts would hide a slow failover.
    fn pace(&self, client: &dyn Client, now: Duration) -> TimeScale {
        match self.promise(client) {
            Promise::From(due) if (due..due + GRACE).contains(&(now + clients::TIMEOUT)) => {
                self.cluster.plan.time_scale()
            }
            _ => TimeScale::default(),
        }
    }

    fn promise(&self, client: &dyn Client) -> Promise {
        match client.request() {
            Some(request) => self.with_situation(|situation| situation.promise(&request)),
            None => Promise::None,
        }
    }

    fn judge(
        &self,
        client: &dyn Client,
        began: Duration,
        result: &Result<(), String>,
    ) -> Result<(), Failure> {
        let (recorder, name) = (&self.cluster.recorder, client.name());
        let promise = self.promise(client);
        let is_due = promise.covers(began);
        self.requests.set(self.requests.get() + 1);
        recorder.judged("availability", !is_due);

        if let Promise::From(due) = promise {
            self.last_due.set(self.last_due.get().max(due));
            let mut lateness = self.lateness.borrow_mut();
            let worst = lateness.entry(client.measure()).or_default();
            if result.is_err() {
                *worst = began.saturating_sub(due).max(*worst);
            }
            if is_due && self.with_situation(|situation| !situation.faulty_hosts().is_empty()) {
                recorder.sometimes(client.probe());
            }
        }

        let Err(why) = result else {
            return Ok(());
        };
        let text = format!("{name}: the request from {began:.3?} fails: {why}");
        recorder.log(
            "availability",
            Level::Detail,
            format!("{text}; {promise:.3?}"),
        );
        match promise {
            Promise::Always => Err(failure!(
                Availability,
                "unavailable: {text}. No fault explains that"
            )),
            Promise::From(due) if is_due => Err(failure!(
                Availability,
                "unavailable: {text}. It was due from {due:.3?}, with {}",
                self.describe_faults()
            )),
            _ => Ok(()),
        }
    }

    /// Health must name a faulty machine, or an object that the client needs. Its last failed
    /// request was sent at `began`.
    async fn check_health(&self, client: &dyn Client, began: Duration) -> Result<(), Failure> {
        let faulty = self.with_situation(|situation| {
            Vec::from_iter(situation.faulty_hosts().into_iter().map(str::to_owned))
        });
        let asked = self.cluster.recorder.now();
        let health = health::ask(&self.cluster).await;

        // If no manager responds, nobody thinks that the cluster is healthy. It may be so after a
        // repair, and while an operator removes the machine that the client uses.
        let now = self.cluster.recorder.now();
        let is_steady = self.cluster.recorder.injected(|faults| {
            let has_operator = faults.had(CLUSTER, &FaultKind::ControlPlane, (asked, now));
            faults.last_change(now) + GRACE <= began && !has_operator
        });
        let is_undetectable = self.with_situation(|situation| situation.has_undetectable_fault());
        let health = health.filter(|_| is_steady && !is_undetectable);
        self.cluster.recorder.judged("health", health.is_none());
        let Some(health) = health else {
            return Ok(());
        };

        let causes = [faulty, client.objects()].concat();
        let mut named = health.conditions.iter().map(|condition| &condition.object);
        if named.any(|object| causes.contains(object)) {
            let recorder = &self.cluster.recorder;
            recorder.sometimes("health named the cause of a lasting outage");
            return Ok(());
        }
        Err(failure!(
            Health,
            "health_hides_failures: {} has failed for {:?}, but health names none of {causes:?}: {}",
            client.name(),
            health::bound(&self.cluster),
            health.headline
        ))
    }

    /// Once the cluster has worked around the faults, nothing may move any more.
    fn check_stable(&self) -> Result<(), Failure> {
        let (cluster, recorder) = (&self.cluster, &self.cluster.recorder);
        let promise = self.with_situation(|situation| situation.promise(&Request::Deployment));
        let from = self.last_due.get().max(self.idle_from) + GRACE;
        let is_judged = promise != Promise::None && from < recorder.now();
        recorder.judged("nothing keeps moving", !is_judged);
        if !is_judged {
            return Ok(());
        }

        let application = self.application.iter();
        let settled = Vec::from_iter(application.flat_map(|it| self.servable_services(it)));
        let mut moves = Vec::new();
        for run in cluster.process_log.runs() {
            let changed = run.stop_requested.unwrap_or(run.started);
            if changed > from && settled.contains(&run.service.as_str()) {
                moves.push(format!(
                    "task {} of {} at {changed:.3?}",
                    run.task, run.service
                ));
            }
        }
        if let Some(at) = cluster.traffic.last_address_move().filter(|at| *at > from) {
            moves.push(format!("the floating IP at {at:.3?}"));
        }
        for (group, count) in recorder.elections_since(from) {
            if count > ELECTIONS_MAX {
                moves.push(format!("the leader of group {group}, {count} times"));
            }
        }

        if moves.is_empty() {
            return Ok(());
        }
        Err(failure!(
            Availability,
            "keeps_moving: after {from:.3?}: {}; with {}",
            moves.join(", "),
            self.describe_faults()
        ))
    }

    /// The others wait for a repair, and may return whenever a part of it happens by itself.
    fn servable_services(&self, application: &Application) -> Vec<&'static str> {
        let is_servable = |path: &Path| {
            let request = Request::Call(application.describe(None, *path));
            self.with_situation(|situation| situation.promise(&request)) != Promise::None
        };
        let paths = Path::ALL.into_iter().filter(is_servable);
        paths.flat_map(Path::services).copied().collect()
    }

    fn with_situation<T>(&self, read: impl FnOnce(&Situation<'_>) -> T) -> T {
        let (cluster, plan) = (&self.cluster, &self.cluster.plan);
        let layout = Layout {
            managers: cluster.member_names(),
            workers: cluster.worker_names(),
            time_scale: plan.time_scale(),
            down_after: plan.down_after().unwrap_or(plan.knobs.worker_down),
            has_probes: !plan.two_versions,
        };
        let elected = cluster.recorder.last_election();
        let now = cluster.recorder.now();
        cluster.recorder.injected(|faults| {
            read(&Situation {
                layout: &layout,
                faults,
                elected,
                now,
            })
        })
    }

    fn describe_faults(&self) -> String {
        let faults = self.with_situation(|situation| {
            let all = situation.faults.iter();
            let active = all.filter(|fault| fault.is_active(situation.now));
            Vec::from_iter(active.map(|fault| format!("{} {:?}", fault.host, fault.kind)))
        });
        if faults.is_empty() {
            "no fault".to_owned()
        } else {
            faults.join(", ")
        }
    }
}
