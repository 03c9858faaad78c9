//! The clients: they draw requests, send them, and record the outcomes.
//!
//! `steps` has what a client does in one turn; `elections` and `maintenance` the turns that only
//! the etcd API has. `http` and `etcd` translate requests and responses, and `grpc` carries the
//! latter, or else the `gateway`. `http_watch` and `etcd_watch` are the watchers.

mod elections;
mod etcd;
mod etcd_watch;
mod gateway;
mod grpc;
mod http;
mod http_watch;
mod maintenance;
mod steps;

use super::generator::Generator;
use super::history::{
    Api, HistoryRecorder, Operation, Outcome, Process, Rejection, Reply, Request, Role, Update,
    Watch,
};
use super::{ChangeLog, Profile};
use crate::reporter::SharedReporter;
use crate::salt::Salted;
use base::config::TokenText;
use base::sync::lock;
use futures::FutureExt;
use rt::{Env, TaskGroup};
use scenarios::Failure;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

pub const ETCD_PORT: u16 = 2379;
const HTTP_PORT: u16 = 8001;
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Pause before a watcher connects again.
const RECONNECT_PAUSE: Duration = Duration::from_millis(200);

/// The cluster that clients use. They ask before each request, so all of it may change.
pub trait Target: Send + Sync {
    /// Host names.
    fn managers(&self) -> Vec<String>;
    /// Options with an admin API key and the CA, if the cluster needs them.
    fn credentials(&self) -> client::Options;
    fn start_count(&self, manager: &str) -> u64;
}

/// What the clients of one profile share.
pub struct Group {
    profile: Profile,
    target: Arc<dyn Target>,
    history: HistoryRecorder,
    reporter: SharedReporter,
    generator: Mutex<Generator>,
    api_keys: Mutex<BTreeMap<Role, TokenText>>,
    tasks: TaskGroup,
    /// Has no tasks. It is stopped when the load ends.
    load: TaskGroup,
}

impl Group {
    pub fn new(
        profile: Profile,
        target: Arc<dyn Target>,
        history: HistoryRecorder,
        reporter: SharedReporter,
        rng: Salted,
    ) -> Arc<Group> {
        Arc::new(Group {
            generator: Mutex::new(Generator::new(profile.clone(), rng)),
            profile,
            target,
            history,
            reporter,
            api_keys: Mutex::default(),
            tasks: TaskGroup::default(),
            load: TaskGroup::default(),
        })
    }

    /// Prepares the clients for a copy of another cluster, which begins with `log`.
    pub fn inherit(&self, log: &ChangeLog) {
        lock(&self.generator).inherit(&self.history.lock(), log);
    }

    /// Starts the clients of a host. The first host also does what the group needs only once.
    pub fn start_clients(self: &Arc<Self>, number: u64, env: Env, is_first: bool) {
        let host = Host::new(self, number, env);
        for _ in 0..self.profile.clients_per_host {
            host.spawn(Host::run);
        }
        if is_first && self.profile.has_roles {
            host.spawn(Host::manage_api_keys);
        }
        if is_first && self.profile.has_bulk {
            host.spawn(Host::write_bulk);
        }
    }

    pub fn start_watcher(self: &Arc<Self>, number: u64, env: Env) {
        let host = Host::new(self, number, env);
        self.tasks.spawn(async move {
            // Their API keys do not exist at once.
            if host.group.profile.has_roles {
                host.pause_up_to(1_000).await;
            }
            match host.draw(Generator::api) {
                Api::Http => host.watch_http().await,
                Api::Etcd => host.watch_etcd().await,
            }
        });
    }

    /// Waits until all requests have ended. Open watches go on.
    pub async fn stop(&self) {
        self.load.stop().await;
        self.tasks.finish().await;
    }

    /// Ends the watchers and all connections.
    pub fn close(&self) {
        // The first poll cancels the tasks.
        self.tasks.stop().now_or_never();
    }
}

/// A machine with clients, which share its connections.
struct Host {
    group: Arc<Group>,
    number: u64,
    env: Env,
    last_id: AtomicU64,
    /// The manager for requests that go to a known one. It changes after a failure.
    manager: Mutex<Option<String>>,
    libraries: Mutex<http::Libraries>,
    channels: tokio::sync::Mutex<BTreeMap<String, grpc::Channel>>,
    gateways: client::Pool,
}

impl Host {
    fn new(group: &Arc<Group>, number: u64, env: Env) -> Arc<Host> {
        Arc::new(Host {
            group: Arc::clone(group),
            number,
            gateways: client::Pool::new(env.clock.clone()),
            env,
            last_id: AtomicU64::new(0),
            manager: Mutex::default(),
            libraries: Mutex::default(),
            channels: tokio::sync::Mutex::default(),
        })
    }

    /// Starts a task that [`Group::stop`] waits for.
    fn spawn<F: Future<Output = ()> + Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(Arc<Host>) -> F,
    ) {
        self.group.tasks.spawn_unfinished(work(Arc::clone(self)));
    }

    fn draw<T>(&self, draw: impl FnOnce(&mut Generator) -> T) -> T {
        draw(&mut lock(&self.group.generator))
    }

    fn option(&self, name: &'static str) -> bool {
        self.draw(|draw| draw.option(name))
    }

    fn is_running(&self) -> bool {
        !self.group.load.is_stopped()
    }

    /// Returns false, and early, if the load ends.
    async fn pause(&self, span: Duration) -> bool {
        self.env
            .clock
            .timeout(span, self.group.load.stopped())
            .await
            .is_err()
    }

    async fn pause_up_to(&self, ms: u64) -> bool {
        self.pause(Duration::from_millis(self.draw(|draw| draw.within(0..=ms))))
            .await
    }

    fn timeout(&self) -> Duration {
        self.group.profile.config.timeout
    }

    fn any_manager(&self) -> String {
        let managers = self.group.target.managers();
        self.draw(|draw| draw.pick(&managers))
    }

    fn usual_manager(&self) -> String {
        lock(&self.manager)
            .get_or_insert_with(|| self.any_manager())
            .clone()
    }

    fn process(&self, manager: &str) -> Process {
        (manager.to_owned(), self.group.target.start_count(manager))
    }

    fn credentials(&self, role: Role) -> client::Options {
        let mut options = self.group.target.credentials();
        if role != Role::Admin {
            options.api_key = lock(&self.group.api_keys).get(&role).cloned();
        }
        options
    }

    fn sometimes(&self, probe: &'static str) {
        self.group.reporter.sometimes(probe);
    }

    fn violation(&self, failure: Failure) {
        self.group.history.lock().violations.push(failure);
    }

    /// Sends a request and records it. `route` applies to HTTP.
    async fn send(&self, mut operation: Operation, route: http::Route) -> Outcome {
        self.begin(&mut operation);
        let manager = match (operation.api, &route) {
            (_, http::Route::Direct(manager)) => Some(manager.clone()),
            (Api::Etcd, _) => Some(self.usual_manager()),
            (Api::Http, _) => None,
        };
        operation.source = manager.as_ref().map(|manager| self.process(manager));
        let outcome = match (operation.api, manager) {
            (Api::Etcd, Some(manager)) => Box::pin(self.send_etcd(&manager, &operation)).await,
            _ => Box::pin(self.send_http(&operation, &route)).await,
        };
        self.finish(operation, outcome)
    }

    /// Sends a request as the admin.
    async fn request(&self, api: Api, request: Request) -> Outcome {
        self.request_as(Role::Admin, api, request).await
    }

    async fn request_as(&self, role: Role, api: Api, request: Request) -> Outcome {
        let operation = Operation {
            api,
            role,
            request,
            ..Operation::default()
        };
        self.send(operation, http::Route::Library).await
    }

    fn begin(&self, operation: &mut Operation) {
        operation.client = self.number;
        operation.id = self.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        operation.called = self.group.reporter.now();
        operation.is_measured = self.group.profile.is_measured();
    }

    fn finish(&self, mut operation: Operation, outcome: Outcome) -> Outcome {
        let reporter = &self.group.reporter;
        (operation.returned, operation.outcome) = (reporter.now(), outcome.clone());
        operation
            .source
            .take_if(|source| *source != self.process(&source.0));
        self.draw(|draw| draw.learn(&operation));
        if operation.has_failed() {
            *lock(&self.manager) = None;
        }
        let is_acknowledged = operation.is_write() && operation.response().is_some();
        if is_acknowledged {
            let address = operation
                .source
                .as_ref()
                .map(|(manager, _)| http::address(manager));
            reporter.acknowledged(&address.unwrap_or_default());
        }
        if let Some(probe) = probe(&outcome) {
            self.sometimes(probe);
        }
        let mut history = self.group.history.lock();
        if is_acknowledged && operation.is_measured {
            let span = [operation.called, operation.returned].map(|time| time.as_nanos() as u64);
            history.acknowledged.push(span.into());
        }
        history.operations.push(operation);
        outcome
    }

    /// Records a new watch, and returns its index.
    fn open_watch(&self, watch: Watch) -> usize {
        let mut history = self.group.history.lock();
        history.watches.push(watch);
        history.watches.len() - 1
    }

    fn update_watch(&self, index: usize, update: Update) {
        match &update {
            Update::Event { kv, .. } => self.draw(|draw| draw.see(kv)),
            Update::Rejected(Rejection::Compacted) => {
                self.sometimes("a watcher fell behind the compacted history")
            }
            _ => {}
        }
        let now = self.group.reporter.now();
        let watch = &mut self.group.history.lock().watches[index];
        if watch.request.start_revision == 0 {
            watch.request.start_revision = match &update {
                Update::Event { kv, .. } => kv.mod_revision,
                Update::Complete(revision) => revision + 1,
                Update::Rejected(_) => 0,
            };
        }
        watch.updates.push((now, update));
    }

    /// Ends a watch. Returns the request that resumes it, unless it was rejected.
    fn close_watch(&self, index: usize) -> Option<::etcd::messages::WatchCreateRequest> {
        let watch = &mut self.group.history.lock().watches[index];
        watch.sources.clear();
        let mut request = watch.request.clone();
        match watch.updates.last() {
            Some((_, Update::Event { kv, .. })) => request.start_revision = kv.mod_revision,
            Some((_, Update::Complete(revision))) => request.start_revision = revision + 1,
            Some((_, Update::Rejected(_))) => return None,
            None => {}
        }
        Some(request)
    }
}

fn probe(outcome: &Outcome) -> Option<&'static str> {
    Some(match outcome {
        Outcome::Ok(response) => match response.reply {
            _ if response.is_partial => "a session replayed a response without its records",
            _ if response.is_replayed => "a session replayed a response",
            Reply::Put { prev: Some(_), .. } => "a write returned a previous value",
            Reply::Range { count: 100.., .. } => "a range had 100 keys",
            Reply::Elected(_) => "a lock or an election was won",
            _ => return None,
        },
        Outcome::Rejected(Rejection::Forbidden) => "a request for keys lacked permission",
        Outcome::Rejected(Rejection::Compacted) => "a request needed a compacted revision",
        _ => return None,
    })
}
