//! The application of the reference deployment, which nobody edits during a run.
//!
//! ```text
//!   client --route--> web (several replicas) --name--> api (one replica)
//!   client --port---> api                    --name--> db  (one replica, with a volume)
//! ```
//!
//! The generated stacks are broken, paused and limited on purpose, so their requests may always
//! fail. These may not. Its tasks run [`crate::traffic::Application`], whose pools have no read
//! timeout: a connection that no proxy resets makes all later requests fail.

use crate::cluster::Cluster;
use crate::run::ending::eventually;
use crate::stacks::old_cli;
use crate::traffic::{Order, floating_ip};
use crate::workers;
use rand::RngExt;
use rand::seq::IndexedRandom;
use scenarios::{Failure, failure};
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use workloads::availability::{Call, Volume};
use workloads::stacks::{Destination, Ingress};

pub(crate) const STACK: &str = "uptime";
const WEB: &str = "uptime-web";
const API: &str = "uptime-api";
pub(super) const DB: &str = "uptime-db";
pub(super) const VOLUME: &str = "uptime-data";
const API_PORT: u16 = 7_900;
const ROUTE: &str = "uptime.test";
/// The shortest lease that a service may have.
const LEASE: Duration = Duration::from_secs(10);
const DELAY: Duration = Duration::from_secs(2);

/// A way through the application.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Path {
    /// A new connection to `web`, which calls `api`.
    Page,
    /// A new connection to `web`, which writes to `db`.
    Write,
    /// One connection to `api` for all requests.
    Session,
}

/// What the file says about the failover of `api`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Policy {
    Default,
    HealthCheck,
    Lease,
    Delay,
}

pub(crate) struct Application {
    cluster: Cluster,
    policy: Policy,
    /// By [`Path`]. Tasks keep one pool for each of these values.
    orders: [Arc<Order>; 3],
}

impl Application {
    /// Returns when each path works on each machine, and the volume has all its replicas.
    pub(crate) async fn deploy(cluster: &Cluster) -> Result<Self, Failure> {
        let mut rng = cluster.world.stream("availability.application");
        let policies = [
            Policy::Default,
            Policy::Default,
            Policy::HealthCheck,
            Policy::Lease,
            Policy::Delay,
        ];
        let application = Application {
            cluster: cluster.clone(),
            policy: *policies.choose(&mut rng).expect("there are policies"),
            orders: [
                request(Ingress::Route, WEB, Some(request(Ingress::Name, API, None))),
                request(Ingress::Route, WEB, Some(request(Ingress::Name, DB, None))),
                request(Ingress::Port, API, None),
            ],
        };

        let file = application.file(rng.random_range(2..=3));
        eventually(async || match old_cli::apply(cluster, "", &file).await {
            (0, _) => Ok(()),
            (_, output) => Err(failure!("cannot apply {STACK}: {output}")),
        })
        .await?;
        eventually(async || application.check_ready().await).await?;
        Ok(application)
    }

    /// Where clients connect. None is the floating IP.
    pub(super) fn entries(&self) -> Vec<Option<String>> {
        let mut entries = Vec::from_iter(self.cluster.worker_names().into_iter().map(Some));
        if floating_ip::is_planned(&self.cluster.plan) {
            entries.push(None);
        }
        entries
    }

    pub(super) fn order(&self, path: Path) -> Arc<Order> {
        Arc::clone(&self.orders[path as usize])
    }

    /// What a request on `path` depends on.
    pub(super) fn describe(&self, entry: Option<String>, path: Path) -> Call {
        let mut runs = self.cluster.process_log.runs();
        runs.retain(|run| path.services().contains(&run.service.as_str()));
        let mut hosts = BTreeSet::from_iter(runs.iter().map(|run| run.host.clone()));
        if entry.is_none() {
            hosts.extend(self.cluster.traffic.former_address_holders());
            hosts.extend(self.cluster.world.network.floating_target());
        }

        let writer = runs.iter().rfind(|run| run.service == DB);
        let volume = writer.map(|run| {
            if self.is_replicated() {
                Volume::Replicated
            } else {
                let host = run.host.clone();
                Volume::Local { host }
            }
        });

        let has = |policy| self.policy == policy && path.services().contains(&API);
        let lease = LEASE.min(self.cluster.plan.knobs.worker_lease);
        Call {
            entry,
            hosts,
            volume,
            lease: has(Policy::Lease).then_some(lease),
            delay: if has(Policy::Delay) {
                DELAY
            } else {
                Duration::ZERO
            },
        }
    }

    /// Closes the pools, so that the proxies become idle.
    pub(super) fn close_connections(&self) {
        for server in self.cluster.traffic.servers() {
            if let Some(application) = &server.application {
                application.close_connections();
            }
        }
    }

    fn is_replicated(&self) -> bool {
        self.cluster.plan.generated.replicated_volumes
    }

    /// JSON is YAML's flow style.
    fn file(&self, web_replicas: u32) -> String {
        let task =
            json!({ "image": "sim", "entrypoint": ["sim"], "command": ["ok"], "expose": [80] });
        let (mut web, mut api, mut db) = (task.clone(), task.clone(), task);
        web["scale"] = json!(web_replicas);
        web["x-routes"] = json!([format!("{ROUTE}=80")]);
        db["volumes"] = json!(["data:/data"]);
        api["ports"] = json!([format!("{API_PORT}:80")]);
        match self.policy {
            Policy::Default => {}
            Policy::HealthCheck => {
                api["healthcheck"] = json!({ "test": ["CMD", "check"], "interval": "1s" });
            }
            Policy::Lease => api["x-failover"] = json!({ "lease": format!("{LEASE:?}") }),
            Policy::Delay => api["x-failover"] = json!({ "delay": format!("{DELAY:?}") }),
        }

        let services = json!({ "web": web, "api": api, "db": db });
        let volumes = json!({ "data": { "x-replicated": self.is_replicated() } });
        format!("name: {STACK}\nservices: {services}\nvolumes: {volumes}\n")
    }

    async fn check_ready(&self) -> Result<(), Failure> {
        let cluster = &self.cluster;
        workers::check_converged(cluster)?;
        crate::mounts::check_replicas(cluster)?;

        let net = rt::Net::new(cluster.world.network.driver(crate::traffic::caller::HOST));
        let calls = cluster.worker_names().into_iter().flat_map(|host| {
            Path::ALL.map(|path| {
                let (net, host) = (&net, host.clone());
                async move {
                    cluster
                        .traffic
                        .call_once(net, &host, self.order(path))
                        .await
                }
            })
        });
        if futures::future::join_all(calls).await.contains(&false) {
            return Err(failure!(Reachable, "service_unreachable: {STACK}"));
        }
        Ok(())
    }
}

impl Path {
    pub(super) const ALL: [Path; 3] = [Path::Page, Path::Write, Path::Session];

    pub(super) fn services(self) -> &'static [&'static str] {
        match self {
            Path::Page => &[WEB, API],
            Path::Write => &[WEB, DB],
            Path::Session => &[API],
        }
    }

    /// The names under which health may report that it does not work.
    pub(super) fn objects(self) -> Vec<String> {
        let volume = (self == Path::Write).then_some(VOLUME);
        let names = self.services().iter().copied().chain(volume);
        names.map(str::to_owned).collect()
    }
}

fn request(ingress: Ingress, service: &str, next: Option<Arc<Order>>) -> Arc<Order> {
    let (host, port) = match ingress {
        Ingress::Route | Ingress::Http2 => (ROUTE.to_owned(), 80),
        Ingress::Port => (service.to_owned(), API_PORT),
        Ingress::Name => (format!("{service}{}", proxy::table::DOMAIN), 80),
    };
    Arc::new(Order {
        to: Destination {
            ingress,
            host,
            port,
            targets: Some(vec![(service.to_owned(), 80)]),
            ..Destination::default()
        },
        method: "POST",
        is_post: true,
        needs: Vec::from_iter(next.map(|order| vec![order])),
        ..Order::default()
    })
}
