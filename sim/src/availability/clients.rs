//! The clients whose availability is checked. Each sends one request at a time.

use super::application::{Application, Path};
use crate::cluster::Cluster;
use crate::cluster::operator::NoJournal;
use crate::run::ending::eventually;
use crate::run::endpoints;
use crate::stacks::builtin::App;
use crate::streams::{PartitionProbe, PartitionProbes};
use crate::traffic::caller::HOST;
use crate::traffic::{KeptConnection, floating_ip};
use crate::workers::wait_until;
use api_types::Call;
use api_types::operations::{PutService, RemoveService};
use api_types::params::SERVICE;
use base::error::Code;
use client::{Options, ReadOptions, WriteOptions};
use futures::future::LocalBoxFuture;
use madsim::time::timeout;
use rt::{Net, TaskGroup, TimeScale};
use scenarios::{Failure, failure};
use service::Spec;
use std::rc::Rc;
use std::time::Duration;
use workloads::availability::Request;

/// That of the client in the guide's table of downtimes.
pub(super) const TIMEOUT: Duration = Duration::from_secs(2);
/// From the request for a new version until its task runs.
const DEPLOYMENT_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const DEPLOYED_SERVICE: &str = "redeployed";
/// Nobody writes it, so deleting it commits an entry without changing the model of keys.
const KEY: &[u8] = b"availability";
/// In a new topic, each has another leader.
const PARTITIONS: i32 = 3;

pub(super) trait Client {
    fn name(&self) -> String;

    /// One of [`super::MEASURES`].
    fn measure(&self) -> &'static str;

    /// Is hit when it must be served during a fault.
    fn probe(&self) -> &'static str;

    /// What its requests need now. None if their object does not exist.
    fn request(&self) -> Option<Request>;

    /// The services, volumes, topics and addresses that it uses.
    fn objects(&self) -> Vec<String> {
        Vec::new()
    }

    /// From the beginning of one request to that of the next.
    fn interval(&self) -> Duration {
        Duration::from_secs(1)
    }

    /// `pace` shortens the timeout of requests that need no election.
    fn send(&mut self, pace: TimeScale) -> LocalBoxFuture<'_, Result<(), String>>;

    fn close(&mut self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async {})
    }
}

pub(super) fn all(
    cluster: &Cluster,
    application: Option<&Rc<Application>>,
    partitions: Option<&PartitionProbes>,
    builtin: Option<Rc<App>>,
) -> Vec<Box<dyn Client>> {
    let mut clients: Vec<Box<dyn Client>> = Vec::new();
    for via in cluster.member_names().into_iter().map(Some).chain([None]) {
        let api = ApiClient::new(cluster, via);
        clients.push(Box::new(Keys {
            api,
            is_write: false,
        }));
    }
    if let Some(partitions) = partitions {
        for number in 0..PARTITIONS {
            clients.push(Box::new(Records(partitions.probe(number, TIMEOUT))));
        }
    }
    if cluster.plan.workers > 0 {
        let api = ApiClient::new(cluster, None);
        clients.push(Box::new(Deployer { api, version: 0 }));
    }

    if let Some(app) = builtin {
        for host in cluster.worker_names() {
            let app = Rc::clone(&app);
            clients.push(Box::new(Tenant { app, host }));
        }
    }

    let Some(application) = application else {
        return clients;
    };
    for entry in application.entries() {
        for path in Path::ALL {
            clients.push(Box::new(Caller {
                cluster: cluster.clone(),
                application: Rc::clone(application),
                net: Net::new(cluster.world.network.driver(HOST)),
                entry: entry.clone(),
                path,
                connection: KeptConnection::default(),
            }));
        }
    }
    clients
}

pub(super) async fn remove_service(cluster: &Cluster, name: &str) -> Result<(), Failure> {
    let mut api = ApiClient::new(cluster, None);
    let removed = eventually(async || {
        let call = Call::<RemoveService>::new().with(&SERVICE, name);
        match api.client().call(call).await {
            Err(error) if error.code != Code::NotFound => {
                Err(failure!("cannot remove {name}: {error}"))
            }
            _ => Ok(()),
        }
    });
    let result = removed.await;
    api.tasks.stop().await;
    result
}

/// The production client, for one manager or for all.
struct ApiClient {
    cluster: Cluster,
    via: Option<String>,
    tasks: TaskGroup,
    /// With the managers for which it was created.
    current: Option<(client::Client, Vec<String>)>,
}

impl ApiClient {
    fn new(cluster: &Cluster, via: Option<String>) -> Self {
        ApiClient {
            cluster: cluster.clone(),
            via,
            tasks: TaskGroup::default(),
            current: None,
        }
    }

    /// Follows the operator, who updates the endpoints when managers are replaced.
    fn client(&mut self) -> client::Client {
        let managers = match &self.via {
            Some(manager) => vec![manager.clone()],
            None => self.cluster.member_names(),
        };
        self.current.take_if(|(_, known)| *known != managers);

        let (client, _) = self.current.get_or_insert_with(|| {
            let options = Options {
                timeout: TIMEOUT,
                follow_leader: self.via.is_none(),
                ..self.cluster.access.client_options()
            };
            let (env, endpoints) = (
                self.cluster.world.env(HOST, NoJournal),
                endpoints(&managers),
            );
            let client = client::Client::with_options(&env, &self.tasks, endpoints, options);
            (client, managers)
        });
        client.clone()
    }
}

/// Alternates between a write and a linearizable read.
struct Keys {
    api: ApiClient,
    is_write: bool,
}

impl Client for Keys {
    fn name(&self) -> String {
        format!(
            "keys via {}",
            self.api.via.as_deref().unwrap_or("any manager")
        )
    }

    fn measure(&self) -> &'static str {
        "keys_late_ms"
    }

    fn probe(&self) -> &'static str {
        "keys had to be served during a fault"
    }

    fn request(&self) -> Option<Request> {
        let via = self.api.via.clone();
        let is_member = |via: &String| self.api.cluster.member_names().contains(via);
        via.as_ref()
            .is_none_or(is_member)
            .then_some(Request::Keys { via })
    }

    fn send(&mut self, _: TimeScale) -> LocalBoxFuture<'_, Result<(), String>> {
        Box::pin(async {
            self.is_write = !self.is_write;
            let client = self.api.client();
            let result = if self.is_write {
                client.delete(KEY, WriteOptions::default()).await.map(drop)
            } else {
                client.get(KEY, ReadOptions::default()).await.map(drop)
            };
            result.map_err(|error| error.to_string())
        })
    }

    fn close(&mut self) -> LocalBoxFuture<'_, ()> {
        Box::pin(self.api.tasks.stop())
    }
}

/// Produces a record, and waits until a consumer has it.
struct Records(PartitionProbe);

impl Client for Records {
    fn name(&self) -> String {
        format!("records for {}", self.0.place)
    }

    fn measure(&self) -> &'static str {
        "records_late_ms"
    }

    fn probe(&self) -> &'static str {
        "records had to be served during a fault"
    }

    fn request(&self) -> Option<Request> {
        self.0.request()
    }

    fn objects(&self) -> Vec<String> {
        vec![self.0.place.topic.clone()]
    }

    fn send(&mut self, _: TimeScale) -> LocalBoxFuture<'_, Result<(), String>> {
        Box::pin(self.0.pass_record())
    }
}

/// Deploys one new version after another.
struct Deployer {
    api: ApiClient,
    version: u32,
}

impl Client for Deployer {
    fn name(&self) -> String {
        "deployments".to_owned()
    }

    fn measure(&self) -> &'static str {
        "deployments_late_ms"
    }

    fn probe(&self) -> &'static str {
        "a deployment had to succeed during a fault"
    }

    fn request(&self) -> Option<Request> {
        Some(Request::Deployment)
    }

    fn objects(&self) -> Vec<String> {
        vec![DEPLOYED_SERVICE.to_owned()]
    }

    fn interval(&self) -> Duration {
        Duration::from_secs(3)
    }

    fn send(&mut self, _: TimeScale) -> LocalBoxFuture<'_, Result<(), String>> {
        Box::pin(async {
            self.version += 1;
            let mut spec = Spec::new(DEPLOYED_SERVICE, &["sim", "ok"]);
            spec.env
                .insert("VERSION".to_owned(), self.version.to_string());
            let call = Call::<PutService>::new().with(&SERVICE, DEPLOYED_SERVICE);
            let put = self.api.client().call(call.body(&spec)).await;
            put.map_err(|error| error.to_string())?;

            let cluster = &self.api.cluster;
            let has_started = || cluster.process_log.has_launched(|it| it.env == spec.env);
            if wait_until(cluster, DEPLOYMENT_TIMEOUT, has_started).await {
                return Ok(());
            }
            Err(format!("no task after {DEPLOYMENT_TIMEOUT:?}"))
        })
    }

    fn close(&mut self) -> LocalBoxFuture<'_, ()> {
        Box::pin(self.api.tasks.stop())
    }
}

/// A container that writes to the built-in Kafka and etcd of its stack.
struct Tenant {
    app: Rc<App>,
    host: String,
}

impl Client for Tenant {
    fn name(&self) -> String {
        format!("built-in services on {}", self.host)
    }

    fn measure(&self) -> &'static str {
        "builtin_late_ms"
    }

    fn probe(&self) -> &'static str {
        "built-in services had to serve during a fault"
    }

    fn request(&self) -> Option<Request> {
        let host = self.host.clone();
        let has_container = !self.app.containers(Some(&host)).is_empty();
        has_container.then_some(Request::Builtin { host })
    }

    fn interval(&self) -> Duration {
        Duration::from_secs(2)
    }

    fn send(&mut self, _: TimeScale) -> LocalBoxFuture<'_, Result<(), String>> {
        Box::pin(async {
            // Each needs new connections, which may first try the direct path and other managers.
            let (host, limit) = (Some(self.host.as_str()), 2 * TIMEOUT);
            let kafka = timeout(limit, self.app.produce_across_leader_change(host));
            let etcd = timeout(limit, self.app.put(host));
            match futures::join!(kafka, etcd) {
                (Ok(Some(())), Ok(Some(()))) => Ok(()),
                (Ok(Some(())), _) => Err("etcd does not store a key".to_owned()),
                _ => Err("Kafka does not store a record".to_owned()),
            }
        })
    }
}

/// A user of the application, outside of the cluster.
struct Caller {
    cluster: Cluster,
    application: Rc<Application>,
    net: Net,
    entry: Option<String>,
    path: Path,
    connection: KeptConnection,
}

impl Caller {
    fn host(&self) -> &str {
        self.entry.as_deref().unwrap_or(floating_ip::ADDRESS)
    }
}

impl Client for Caller {
    fn name(&self) -> String {
        format!("{:?} via {}", self.path, self.host())
    }

    fn measure(&self) -> &'static str {
        match self.path {
            Path::Write => "volume_writes_late_ms",
            Path::Page | Path::Session => "calls_late_ms",
        }
    }

    fn probe(&self) -> &'static str {
        match (self.path, &self.entry) {
            (Path::Write, _) => "a volume had to be written during a fault",
            (_, None) => "the floating IP had to serve during a fault",
            _ => "a call had to be served during a fault",
        }
    }

    fn request(&self) -> Option<Request> {
        let is_member = |host: &String| self.cluster.worker_names().contains(host);
        let call = self.application.describe(self.entry.clone(), self.path);
        self.entry
            .as_ref()
            .is_none_or(is_member)
            .then_some(Request::Call(call))
    }

    fn objects(&self) -> Vec<String> {
        let mut objects = self.path.objects();
        objects.push(self.host().to_owned());
        objects
    }

    fn send(&mut self, pace: TimeScale) -> LocalBoxFuture<'_, Result<(), String>> {
        let limit = pace.of(TIMEOUT);
        Box::pin(async move {
            let (host, order) = (self.host().to_owned(), self.application.order(self.path));
            let traffic = &self.cluster.traffic;
            let calling = self.connection.call(traffic, &self.net, &host, order);
            let result = timeout(limit, calling).await;
            if self.path != Path::Session {
                self.connection = KeptConnection::default();
            }

            let result = result.map_err(|_| format!("no response within {limit:?}"))?;
            result.map_err(|error| error.to_string())
        })
    }
}
