//! The production proxy as a process of its own, as on a real machine.
//!
//! This takes the place of the crate `bridge`, and passes tables on by the same rules. Not
//! simulated: the control socket, and the handover of listeners to a new proxy.

use super::bridge::Bridge;
use super::bugs::TrafficBug;
use super::floating_ip::Kernel;
use super::forwarding::Flows;
use super::hang::Hang;
use super::{Traffic, lock};
use crate::env::net::Network;
use crate::env::task::{spawn, spawn_on};
use crate::trace::Level;
use api_types::traffic::WorkerTraffic;
use identity::{Credentials, Fingerprint};
use madsim::runtime::NodeHandle;
use proxy::tunnel::Auth;
use proxy::{Limits, Proxy, Table, WorkerState};
use rt::Env;
use rt::net::BoxFuture;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use worker::ProxyHandle;
use worker::floating_ip::{Addresses, Nat};
use workloads::injected::FaultKind;

/// The limit for file descriptors.
const OPEN_FILES: u64 = 65_536;

/// A clone is the same process.
#[derive(Clone)]
pub(super) struct ProxyProcess {
    pub(super) proxy: Proxy,
    tables: watch::Sender<Arc<Table>>,
    has_ended: watch::Sender<bool>,
    bug: Option<TrafficBug>,
    host: String,
    traffic: Traffic,
    network: Network,
    flows: Flows,
    hang: Hang,
    /// The CAs whose certificates its tunnels accept.
    trusted_cas: Arc<Mutex<BTreeSet<Fingerprint>>>,
}

impl ProxyProcess {
    pub(super) fn start(
        env: &Env,
        host: &str,
        node: &NodeHandle,
        bug: Option<TrafficBug>,
        traffic: Traffic,
        network: Network,
        bridge: &Bridge,
    ) -> Self {
        let tasks = env.tasks();
        let proxy = Proxy::new(env, &tasks, host.to_owned(), Limits::default());
        proxy.set_open_files(OPEN_FILES);
        let (tables, followed) = watch::channel(Arc::default());
        let (has_ended, mut killed) = watch::channel(false);
        let running = proxy.clone().run(followed);
        drop(spawn_on(node, async move {
            tasks.spawn(running);
            killed.changed().await.ok();
            tasks.stop().await;
        }));
        ProxyProcess {
            proxy,
            tables,
            has_ended,
            bug,
            host: host.to_owned(),
            traffic,
            network,
            flows: bridge.flows.clone(),
            hang: bridge.hang.clone(),
            trusted_cas: Arc::default(),
        }
    }

    pub(super) fn kill(&self) {
        self.traffic.state().proxy_ended = Some(self.traffic.recorder.now());
        self.traffic.state().tables.remove(&self.host);
        self.flows.clear();
        self.has_ended.send_replace(true);
    }

    pub(super) fn has_ended(&self) -> bool {
        *self.has_ended.borrow()
    }

    pub(super) async fn ended(&self) {
        let mut has_ended = self.has_ended.subscribe();
        has_ended.wait_for(|has_ended| *has_ended).await.ok();
    }

    fn configure(&self, mut table: Arc<Table>) {
        match table.worker {
            // A proxy from an earlier run of the worker knows more than this table.
            WorkerState::Starting => return,
            WorkerState::Running => {}
            WorkerState::Removed => table = Arc::default(),
        }
        if let Some(bug) = self.bug {
            bug.falsify(Arc::make_mut(&mut table), &self.proxy.table());
        }
        self.traffic.observe(&self.host, &table);
        let before = self.tables.send_replace(Arc::clone(&table));
        self.flows.follow(&before, &table);
    }

    /// Installs credentials, and records whether they end the trust in a CA.
    fn install(&self, auth: Auth) {
        if let Some(pem) = &auth.credentials {
            let credentials = Credentials::from_pem(pem.as_bytes());
            let credentials = credentials.expect("the worker has valid credentials");
            let roots = credentials.trust().roots();
            let cas = BTreeSet::from_iter(roots.map(|root| root.fingerprint()));

            let mut trusted_cas = lock(&self.trusted_cas);
            if !trusted_cas.is_subset(&cas) {
                let recorder = &self.traffic.recorder;
                recorder.log(&self.host, Level::Story, "its proxy drops a retired CA");
                recorder.timed_fault(&self.host, FaultKind::Impaired, Duration::ZERO);
                self.traffic.state().ca_dropped = Some(recorder.now());
            }
            *trusted_cas = cas;
        }

        let installed = self.proxy.tunnels().install(auth);
        installed.expect("the worker has valid credentials");
    }
}

impl ProxyHandle for ProxyProcess {
    fn run(&self, mut tables: watch::Receiver<Arc<Table>>) -> BoxFuture<'static, ()> {
        let this = self.clone();
        Box::pin(async move {
            loop {
                this.configure(Arc::clone(&tables.borrow_and_update()));
                if tables.changed().await.is_err() {
                    return;
                }
            }
        })
    }

    fn follow_auth(&self, mut auth: watch::Receiver<Auth>) {
        let this = self.clone();
        auth.mark_changed();
        drop(spawn(async move {
            while auth.changed().await.is_ok() {
                this.install(auth.borrow_and_update().clone());
            }
        }));
    }

    fn addresses(&self, env: &Env, _: Nat) -> Option<Arc<dyn Addresses>> {
        Some(Arc::new(Kernel {
            host: self.host.clone(),
            network: self.network.clone(),
            traffic: self.traffic.clone(),
            bug: self.bug,
            scale: env.clock.time_scale(),
        }))
    }

    fn listens_on(&self, host: &str, port: u16) -> bool {
        // A real worker opens the sockets itself, so it has them although its proxy hangs.
        self.hang.is_active() || self.proxy.listens_on(host, port)
    }

    fn problems(&self) -> Vec<String> {
        self.proxy.problems()
    }

    fn traffic(&self) -> BoxFuture<'_, Result<WorkerTraffic, String>> {
        ProxyHandle::traffic(&self.proxy)
    }

    fn detach(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    fn stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(async { self.kill() })
    }
}
