//! The phases of the benchmark: workers join, the cluster idles, services of several sizes start
//! and stop, many small services are created, updated and removed. At the end everything is
//! removed.

use crate::Options;
use crate::clients::Clients;
use crate::connection::Dialer;
use crate::report::{Report, Row};
use crate::worker::{LABEL, Worker};
use crate::worker_pool::{Progress, WorkerPool};
use api_types::header::ConsistencyName;
use api_types::operations::{
    CreateService, CreateToken, ListNodes, ListServices, PutService, RemoveNode, RemoveService,
    RevokeToken, ShowService,
};
use api_types::params::{CONSISTENCY, FORCE, NAME_PREFIX, NODE, SERVICE, TOKEN};
use api_types::tokens::TokenRequest;
use api_types::{Call, CallParts};
use base::error::Code;
use bench::cost::{Cost, Costs};
use bench::report::Tally;
use client::remote::{Error, Remote, address};
use rand_core::RngCore;
use rt::{Env, Instant, TaskGroup};
use service::Spec;
use std::sync::Arc;
use std::time::Duration;

/// Rounds with a service of one task. One round is short and says little.
const ROUNDS_OF_ONE: u32 = 20;
/// Poll interval while one service is being removed.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Poll interval while many services are being removed, which is an expensive query.
const POLL_ALL_INTERVAL: Duration = Duration::from_millis(100);
/// Lifetime of the token, milliseconds. Workers send the token with each registration.
const TOKEN_MS: u64 = 3_600_000;

/// A running benchmark.
struct FleetBench<'a> {
    options: &'a Options,
    remote: &'a Remote,
    env: &'a Env,
    nodes: Vec<String>,
    dialer: Dialer,
    pool: Arc<WorkerPool>,
    rows: Vec<Row>,
}

/// Runs the benchmark against the cluster `remote`.
pub(crate) async fn run(
    options: &Options,
    remote: &Remote,
    env: &Env,
    tasks: &TaskGroup,
) -> Result<Report, Error> {
    refuse_services(remote).await?;
    let (_, members) = remote.members().await?;
    let http = members
        .iter()
        .filter_map(|member| member.get("http")?.as_str());
    let nodes: Vec<String> = http.filter_map(|http| address(http).ok()).collect();
    let request = TokenRequest {
        ttl_ms: Some(TOKEN_MS),
        ..TokenRequest::default()
    };
    let (token, _) = remote
        .call(Call::<CreateToken>::new().body(&request))
        .await?;
    // The tasks of the mock workers are stopped before the cluster removes the workers.
    let workers = TaskGroup::default();
    let tag = env.rngs.stream("fleet-load").next_u64() & 0xffff;
    let tag = format!("bench-{tag:04x}");
    let managers = remote.endpoints.clone();
    let mut bench = FleetBench {
        options,
        remote,
        env,
        nodes,
        dialer: Dialer {
            net: env.net.clone(),
            clock: env.clock.clone(),
            tasks: tasks.clone(),
            timeout: remote.timeout,
        },
        pool: Arc::new(WorkerPool::new(tag, token.token, managers)),
        rows: Vec::new(),
    };
    let measured = bench.measure(&workers).await;
    let troubles = bench.pool.take_errors();
    workers.stop().await;
    let cleaned = bench.clean_up(token.id).await;
    measured?;
    cleaned?;
    Ok(Report {
        workers: options.workers,
        clients: options.clients,
        rows: bench.rows,
        worker_errors: troubles,
    })
}

/// Fails if the cluster has services, because mock workers would accept their tasks.
async fn refuse_services(remote: &Remote) -> Result<(), Error> {
    let names = services(remote, ConsistencyName::Linearizable).await?;
    if names.is_empty() {
        return Ok(());
    }
    let message = format!(
        "the cluster has services ({}): the benchmark's workers would accept their tasks without running them",
        names.iter().take(5).cloned().collect::<Vec<_>>().join(", ")
    );
    let hint = "use a cluster without services, such as a new one from `seaworthy dev`";
    Err(Error::local(message, hint))
}

async fn services(remote: &Remote, consistency: ConsistencyName) -> Result<Vec<String>, Error> {
    let call = Call::<ListServices>::new().with(&CONSISTENCY, consistency);
    let (answer, _) = remote.list(call).await?;
    let names = answer.services.into_iter().map(|service| service.name);
    Ok(names.collect())
}

/// A request to remove a service.
fn remove_service(name: &str) -> Call<RemoveService> {
    Call::new().with(&SERVICE, name)
}

impl FleetBench<'_> {
    async fn measure(&mut self, tasks: &TaskGroup) -> Result<(), Error> {
        self.join(tasks).await?;
        let idle_since = self.measure_idle().await;
        for size in &self.options.tasks {
            self.measure_service(*size).await?;
        }
        if self.options.services > 0 {
            self.measure_requests(self.options.services).await?;
        }
        let heartbeats = self.pool.take_heartbeats();
        let took = self.now().since(idle_since);
        self.add(
            "heartbeats during the phases after that",
            heartbeats,
            took,
            Cost::default(),
        );
        Ok(())
    }

    /// Registers all workers at the same time.
    async fn join(&mut self, tasks: &TaskGroup) -> Result<(), Error> {
        let (began, before) = (self.now(), self.costs().await);
        for number in 0..self.options.workers as usize {
            let dialer = Dialer {
                tasks: tasks.clone(),
                ..self.dialer.clone()
            };
            let worker = Worker::new(number, Arc::clone(&self.pool), dialer, self.env);
            tasks.spawn(worker.run());
        }
        let all = u64::from(self.options.workers);
        self.wait_until("all workers have joined", |seen| seen.joined >= all)
            .await?;
        let (took, cost) = self.time_and_cost(began, &before).await;
        let joined = self.pool.take_joined();
        self.add("workers joined", joined, took, cost);
        Ok(())
    }

    /// Measures heartbeats on the idle cluster, after the first second. Returns the end of the
    /// measurement.
    async fn measure_idle(&mut self) -> Instant {
        let clock = self.dialer.clock.clone();
        clock.sleep(Duration::from_secs(1)).await;
        let (began, before) = (self.now(), self.costs().await);
        self.pool.take_heartbeats();
        clock.sleep(self.options.duration).await;
        let heartbeats = self.pool.take_heartbeats();
        let (took, cost) = self.time_and_cost(began, &before).await;
        self.add("heartbeats on the idle cluster", heartbeats, took, cost);
        began.plus(took)
    }

    /// Measures a service of `size` tasks: from its creation until all tasks run, and from its
    /// removal until it is gone.
    async fn measure_service(&mut self, size: u32) -> Result<(), Error> {
        let rounds = if size == 1 { ROUNDS_OF_ONE } else { 1 };
        let (mut up, mut down) = (Tally::new(), Tally::new());
        let mut took = (Duration::ZERO, Duration::ZERO);
        let before = self.costs().await;
        let mut between = None;
        for round in 0..rounds {
            let name = format!("{}-{size}-{round}", self.pool.tag);
            let began = self.start_count();
            let spec = self.spec(&name, size, 1);
            self.remote
                .send(Call::<CreateService>::new().body(&spec))
                .await?;
            let all = u64::from(size);
            self.wait_until("all tasks run", |seen| seen.running >= all)
                .await?;
            took.0 += self.now().since(began);
            up.add(&self.pool.running());
            if between.is_none() && rounds == 1 {
                between = Some(self.costs().await);
            }
            let began = self.start_count();
            self.remote.send(remove_service(&name)).await?;
            self.wait_until("all tasks have stopped", |seen| seen.stopped >= all)
                .await?;
            self.wait_until_removed(&name).await?;
            took.1 += self.now().since(began);
            down.add(&self.pool.stopped());
        }
        let after = self.costs().await;
        let (cost_up, cost_down) = match between {
            Some(between) => (between.since(&before), after.since(&between)),
            None => (after.since(&before), Cost::default()),
        };
        let what = |verb: &str| match size {
            1 => format!("1 task {verb}, {rounds} times"),
            _ => format!("{size} tasks {verb}"),
        };
        self.add(&what("running"), up, took.0, cost_up);
        self.add(&what("stopped, service removed"), down, took.1, cost_down);
        Ok(())
    }

    /// Measures many services with few or no tasks: several clients create, update and remove them.
    async fn measure_requests(&mut self, count: u32) -> Result<(), Error> {
        let clients = self.clients(self.options.clients);
        let (all, replicas) = (u64::from(count), self.options.replicas);
        let tasks = all * u64::from(replicas);
        let name = |number: u64| format!("{}-s-{number}", self.pool.tag);
        let spec = |number, version| self.spec(&name(number), replicas, version);
        let mut lines = Vec::new();
        for (verb, then) in [
            ("created", "their tasks running"),
            ("updated", "their tasks replaced"),
            ("removed", "all removed"),
        ] {
            let before = self.costs().await;
            let began = self.start_count();
            let request = |number| match verb {
                "created" => Call::<CreateService>::new()
                    .body(&spec(number, 1))
                    .into_parts(),
                "updated" => Call::<PutService>::new()
                    .with(&SERVICE, name(number))
                    .body(&spec(number, 2))
                    .into_parts(),
                _ => remove_service(&name(number)).into_parts(),
            };
            let sent = clients.send(all, request).await?;
            let sent_in = self.now().since(began);
            let done = match verb {
                "created" => {
                    self.wait_until("all tasks run", |seen| seen.running >= tasks)
                        .await?;
                    self.pool.running()
                }
                "updated" => {
                    let both = |seen: Progress| seen.running >= tasks && seen.stopped >= tasks;
                    self.wait_until("all tasks are replaced", both).await?;
                    self.pool.running()
                }
                _ => {
                    self.wait_until("all tasks have stopped", |seen| seen.stopped >= tasks)
                        .await?;
                    self.wait_until_all_removed().await?;
                    self.pool.stopped()
                }
            };
            let (took, cost) = self.time_and_cost(began, &before).await;
            lines.push((format!("services {verb}"), sent, sent_in, Cost::default()));
            if replicas > 0 {
                lines.push((format!("... {then}"), done, took, cost));
            }
        }
        for (what, tally, took, cost) in lines {
            self.add(&what, tally, took, cost);
        }
        Ok(())
    }

    fn clients(&self, count: u32) -> Clients {
        Clients {
            dialer: self.dialer.clone(),
            managers: self.remote.endpoints.clone(),
            rngs: self.env.rngs.clone(),
            count,
        }
    }

    /// A service of `replicas` tasks for the benchmark's own workers. A different `version`
    /// replaces its tasks.
    fn spec(&self, name: &str, replicas: u32, version: u32) -> Spec {
        let mut spec = Spec::new(name, &["mock"]);
        spec.replicas = replicas;
        spec.env = [("VERSION".to_owned(), version.to_string())].into();
        spec.update.monitor_ms = 0;
        let constraint = format!("node.labels.{LABEL} == {}", self.pool.tag);
        spec.placement.constraints = vec![constraint];
        spec
    }

    /// Removes everything that the benchmark has created. Its workers have ended.
    async fn clean_up(&self, token: u64) -> Result<(), Error> {
        let names = services(self.remote, ConsistencyName::Linearizable).await?;
        let ours = |name: &String| name.starts_with(&self.pool.tag);
        let ours: Vec<String> = names.into_iter().filter(ours).collect();
        let is_whole = ours.is_empty();
        let clients = self.clients(self.options.clients.max(16));
        let service = |number: u64| {
            let name = &ours[usize::try_from(number).unwrap_or(0)];
            remove_service(name).into_parts()
        };
        clients.send(ours.len() as u64, service).await?;
        self.remote
            .send(Call::<RevokeToken>::new().with(&TOKEN, token))
            .await?;
        // After a failure the cluster may still list tasks on the workers. They do not exist, so
        // force is safe.
        let joined = self.worker_names().await?;
        let worker = |number: u64| -> CallParts {
            let name = joined[usize::try_from(number).unwrap_or(0)].clone();
            let call = Call::<RemoveNode>::new().with(&NODE, name);
            call.with(&FORCE, !is_whole).into_parts()
        };
        clients.send(joined.len() as u64, worker).await?;
        Ok(())
    }

    /// Names of this benchmark's workers that the cluster lists.
    async fn worker_names(&self) -> Result<Vec<String>, Error> {
        let prefix = format!("{}-", self.pool.tag);
        let call = Call::<ListNodes>::new().with(&NAME_PREFIX, prefix);
        let (answer, _) = self.remote.list(call).await?;
        let names = answer.nodes.into_iter().map(|node| node.name);
        Ok(names.collect())
    }

    /// Starts a new count of tasks and returns the current time.
    fn start_count(&self) -> Instant {
        let now = self.now();
        self.pool.reset_tasks(now);
        now
    }

    /// Waits until `is` returns true for the workers' counts.
    async fn wait_until(&self, what: &str, is: impl Fn(Progress) -> bool) -> Result<(), Error> {
        let timeout = self.options.task_timeout;
        let waited = self
            .dialer
            .clock
            .timeout(timeout, self.pool.wait_until(is))
            .await;
        waited.map_err(|_| {
            let seen = self.pool.progress();
            let message =
                format!("timeout after {timeout:.0?}, expected: {what}; counted: {seen:?}");
            Error::local(message, "increase the timeout with --task-timeout")
        })
    }

    async fn wait_until_removed(&self, name: &str) -> Result<(), Error> {
        let ask = Call::<ShowService>::new().with(&SERVICE, name);
        let ask = ask.with(&CONSISTENCY, ConsistencyName::Local);
        let end = self.now().plus(self.options.task_timeout);
        while self.now() < end {
            match self.remote.send(ask.clone()).await {
                Err(error) if error.code == Code::NotFound => return Ok(()),
                Err(error) => return Err(error.into()),
                Ok(_) => self.dialer.clock.sleep(POLL_INTERVAL).await,
            }
        }
        Err(self.removal_timeout(name))
    }

    async fn wait_until_all_removed(&self) -> Result<(), Error> {
        let end = self.now().plus(self.options.task_timeout);
        while self.now() < end {
            if services(self.remote, ConsistencyName::Local)
                .await?
                .is_empty()
            {
                return Ok(());
            }
            self.dialer.clock.sleep(POLL_ALL_INTERVAL).await;
        }
        Err(self.removal_timeout("services"))
    }

    fn removal_timeout(&self, what: &str) -> Error {
        let timeout = self.options.task_timeout;
        let message = format!("timeout after {timeout:.0?}, expected: {what} removed");
        Error::local(message, "increase the timeout with --task-timeout")
    }

    async fn costs(&self) -> Costs {
        Costs::read(self.remote, &self.nodes).await
    }

    /// Time since `began`, and resources used since `before`.
    async fn time_and_cost(&self, began: Instant, before: &Costs) -> (Duration, Cost) {
        let took = self.now().since(began);
        (took, self.costs().await.since(before))
    }

    fn add(&mut self, what: &str, tally: Tally, took: Duration, cost: Cost) {
        self.rows.push(Row {
            what: what.to_owned(),
            tally,
            took,
            cost,
        });
    }

    fn now(&self) -> Instant {
        self.dialer.clock.now()
    }
}
