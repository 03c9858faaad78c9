//! Runs [`workloads::api`] against the cluster.

use crate::cluster::Cluster;
use crate::cluster::operator::NoJournal;
use crate::env::task::{JoinHandle, spawn};
use crate::run::ending::{Attempt, Ending, Workload};
use crate::run::endpoints;
use crate::run::report::Report;
use futures::future::LocalBoxFuture;
use scenarios::Action;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use workloads::api::{Clients, Target};
use workloads::swarm::Scale;

const HOST: &str = "api";

pub(crate) struct Api {
    clients: Arc<Clients>,
    running: JoinHandle<()>,
}

impl Api {
    pub(crate) fn start(cluster: &Cluster, scale: Scale, done: &Arc<AtomicBool>) -> Self {
        cluster.world.network.add_host(HOST);
        let (env, reporter) = (
            cluster.world.env(HOST, NoJournal),
            Arc::new(cluster.recorder.clone()),
        );
        let clients = Arc::new(Clients::new(
            env,
            scale,
            Box::new(cluster.clone()),
            reporter,
        ));
        let (shared, done) = (Arc::clone(&clients), Arc::clone(done));
        let running = spawn(async move { shared.run(&done).await });
        Api { clients, running }
    }
}

impl Target for Cluster {
    fn endpoints(&self) -> Vec<String> {
        endpoints(&self.member_names())
    }

    fn admin_key(&self) -> Option<String> {
        self.access.client_options().api_key.map(|key| key.0)
    }

    fn has_steady_clocks(&self) -> bool {
        let mut actions = self.plan.steps.iter().map(|planned| &planned.step.action);
        !actions.any(|action| {
            matches!(
                action,
                Action::ClockJump { .. }
                    | Action::ClockDrift { .. }
                    | Action::ClockFreeze { .. }
                    | Action::ClockAhead { .. }
                    | Action::DaysPass { .. }
            )
        })
    }
}

impl Workload for Api {
    fn stop(&mut self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async { drop((&mut self.running).await) })
    }

    fn settle(&mut self) -> Attempt<'_> {
        Box::pin(async { Ok(()) })
    }

    fn snapshot(&mut self) -> Attempt<'_> {
        Box::pin(async { Ok(self.clients.read_final_state().await?) })
    }

    fn judge(self: Box<Self>, ending: &Ending<'_>, report: &mut Report) {
        self.running.abort();
        let history = self.clients.finish();
        report.operations += history.requests();
        if let Err(failure) = workloads::api::check(&history) {
            ending.cluster.recorder.fail(failure);
        }
    }
}
