//! The operators and users of services in a run, and their part of its ending.

use super::{alert, editors, secrets, service_client};
use crate::cluster::Cluster;
use crate::oracle::checks;
use crate::run::ending::{Attempt, Ending, Workload};
use crate::run::report::Report;
use crate::run::{client_endpoint_names, endpoints};
use crate::traffic;
use fleet::{Command, PutCondition};
use futures::future::LocalBoxFuture;
use futures::future::join_all;
use madsim::task::{JoinHandle, spawn};
use scenarios::failure;
use service::status::Availability;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use workloads::churn::Churn;

/// The service that must get a task while a minority is broken.
const PROBE: &str = "majority";

pub(crate) struct Services {
    cluster: Cluster,
    clients: Vec<JoinHandle<()>>,
    editors: Option<editors::Editors>,
    churning: JoinHandle<Churn>,
    churn: Option<Churn>,
    converged: Option<Duration>,
}

impl Services {
    pub(crate) fn start(cluster: &Cluster, done: &Arc<AtomicBool>) -> Self {
        let workload = &cluster.plan.scenario.workload;
        let churn = super::churn(
            cluster.clone(),
            workload.churn_pause_s,
            workload.node_churn,
            Arc::clone(done),
        );
        let managers = endpoints(&client_endpoint_names(cluster));
        let mut clients = Vec::from_iter(traffic::start_callers(cluster, done));
        for service in &workload.calls {
            clients.push(spawn(service_client::call_repeatedly(
                cluster.clone(),
                service.clone(),
                Arc::clone(done),
            )));
        }
        if alert::is_expected(&cluster.plan.scenario) {
            clients.push(spawn(alert::evaluate_rule(
                cluster.clone(),
                Arc::clone(done),
            )));
        }
        Services {
            cluster: cluster.clone(),
            clients,
            editors: editors::start(cluster, &managers, workload.editors, done),
            churning: spawn(churn),
            churn: None,
            converged: None,
        }
    }
}

impl Workload for Services {
    fn stop(&mut self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async {
            join_all(self.clients.drain(..)).await;
            if let Some(editors) = self.editors.take() {
                editors.finish(&self.cluster).await;
            }
            self.churn = (&mut self.churning).await.ok();
        })
    }

    fn serves<'a>(&'a mut self, majority: &'a [String]) -> Attempt<'a> {
        Box::pin(async {
            let mut handles = majority.iter().filter_map(|name| self.cluster.handle(name));
            let handle = handles.next_back().ok_or("no manager runs")?;
            let (state, condition) = (handle.cluster(), PutCondition::None);
            let Some(service) = state.fleet.service(PROBE) else {
                let spec = serde_json::json!({ "name": PROBE, "command": ["sim", "ok"] });
                let spec = serde_json::from_value(spec).expect("the specification is valid");
                let put = handle
                    .command(&Command::ServicePut { spec, condition }, None)
                    .await;
                return Err(failure!("no new service: {:?}", put.err()));
            };
            let mut workers = state.fleet.view.workers.values();
            let mut tasks = state.fleet.view.tasks.of_service(service.id);
            if workers.any(|worker| worker.availability == Availability::Active)
                && !tasks.any(|task| task.is_available())
            {
                return Err("no task of a new service".into());
            }
            let name = PROBE.to_owned();
            super::send_command(&self.cluster, Command::ServiceRemove { name, condition }).await;
            Ok(())
        })
    }

    fn settle(&mut self) -> Attempt<'_> {
        Box::pin(async {
            let wrong = super::not_converged(&self.cluster).join("; ");
            if !wrong.is_empty() {
                return Err(failure!(Converged, "services_converged: {wrong}"));
            }
            self.converged.get_or_insert(self.cluster.recorder.now());
            Ok(())
        })
    }

    fn snapshot(&mut self) -> Attempt<'_> {
        Box::pin(async {
            let cluster = &self.cluster;
            if !cluster.process_log.runs().is_empty() {
                super::check_stays_converged(cluster).await;
            }
            traffic::check_reachable(cluster, "after the faults").await;
            traffic::networks::check_settled(cluster).await;
            traffic::authority::check_renewed(cluster).await;
            Ok(())
        })
    }

    fn judge(self: Box<Self>, ending: &Ending<'_>, report: &mut Report) {
        let (cluster, recorder) = (&self.cluster, &self.cluster.recorder);
        if let Some((churn, converged)) = self.churn.zip(self.converged) {
            let took_ms = (converged - ending.calm).as_secs_f64() * 1e3;
            report
                .measures
                .insert("services_converged_after_faults_ms".to_owned(), took_ms);
            let fleet = super::newest(cluster);
            for wrong in churn.differences(&fleet, &super::expected_workers(cluster, &fleet)) {
                recorder.fail(format!("services_as_wanted: {wrong}"));
            }
        }
        let period = (ending.start, ending.calm);
        cluster.process_log.check_leases(None, recorder.now());
        secrets::search_disks(cluster);
        checks::check_tasks(
            &super::evidence(cluster, period),
            ending.happened,
            report,
            recorder,
        );
        traffic::check_requests(cluster, ending.happened, period, report);
    }
}
