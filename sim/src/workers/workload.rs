//! The workers of a run with the services, callers and churn of its scenario. Its checks of
//! processes and requests also cover the generated workload, [`crate::stacks`].

use super::secrets;
use crate::cluster::Cluster;
use crate::env::task::{JoinHandle, spawn};
use crate::oracle::{checks, failover};
use crate::run::ending::{Attempt, Ending, Workload};
use crate::run::report::Report;
use crate::traffic;
use futures::future::LocalBoxFuture;
use futures::future::join_all;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use workloads::churn::Churn;
use workloads::injected::FaultKind;

pub(crate) struct Services {
    cluster: Cluster,
    clients: Vec<JoinHandle<()>>,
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
        drop(spawn(failover::watch(cluster.clone(), Arc::clone(done))));
        Services {
            cluster: cluster.clone(),
            clients: traffic::start_callers(cluster, done),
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
            self.churn = (&mut self.churning).await.ok();
        })
    }

    fn settle(&mut self) -> Attempt<'_> {
        Box::pin(async {
            let (cluster, state) = (&self.cluster, super::newest(&self.cluster));
            super::check_ready(&state, super::split_force_removed(cluster, &state).1)?;
            super::check_converged(cluster)?;
            self.converged.get_or_insert(cluster.recorder.now());
            crate::mounts::check_replicas(cluster)?;
            traffic::networks::check_settled(cluster)?;
            traffic::authority::check_renewed(cluster)
        })
    }

    fn snapshot(&mut self) -> Attempt<'_> {
        Box::pin(async {
            traffic::check_reachable(&self.cluster).await?;
            // A generated request with an unknown outcome can still change a service.
            if !self.cluster.plan.scenario.service.is_empty() {
                super::check_stays_converged(&self.cluster).await;
            }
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
        let mut happened = ending.happened.clone();
        if cluster.plan.heals_majority {
            happened.faults.push((ending.calm, recorder.now()));
        }
        let now = recorder.now();
        recorder.injected(|faults| {
            let operations = faults.iter().filter(|it| it.kind == FaultKind::Maintenance);
            let periods = operations.map(|fault| (fault.begin, fault.end.min(now)));
            happened.faults.extend(periods);
        });
        if traffic::floating_ip::is_planned(&cluster.plan)
            && let Err(failure) = traffic::floating_ip::check_moves(cluster)
        {
            recorder.fail(failure);
        }
        checks::check_tasks(
            &super::evidence(cluster, period),
            &happened,
            &cluster.process_log.freezes(),
            report,
            recorder,
        );
        traffic::check_requests(cluster, ending.happened, period, report);
        cluster.traffic.hang_up();
    }
}
