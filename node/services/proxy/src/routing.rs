//! Routing checks: which tasks an alias such as `primary` leads to.
//!
//! Each proxy checks the tasks itself, on the path of its connections, so a failover needs no
//! manager. It does that only while the alias is in use. A task that stops passing also loses its
//! connections: a pool would otherwise stay with a former primary.

use crate::connection;
use crate::listener::{Proxy, Shared};
use crate::pool::{Choice, Target};
use base::sync::lock;
use base::types::{ServiceId, TaskId};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use service::names::RoutingCheck;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;

const INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(2);
/// Checks in a row without a response, after which a task loses its connections.
const MISSES_MAX: u32 = 3;
const RESPONSE_BYTES_MAX: u64 = 64 << 10;

/// The tasks whose last response has passed, each with the number of checks that it has missed
/// since. Pure.
#[derive(Debug, Default)]
pub(crate) struct Passing(BTreeMap<TaskId, u32>);

impl Passing {
    pub(crate) fn accepts_connections(&self, task: TaskId) -> bool {
        self.0.get(&task) == Some(&0)
    }

    fn keeps_connections(&self, task: TaskId) -> bool {
        self.0.contains_key(&task)
    }

    /// `has_passed` is none without a response. Returns whether anything has changed.
    fn record(&mut self, task: TaskId, has_passed: Option<bool>) -> bool {
        let before = self.0.remove(&task);
        let after = match has_passed {
            Some(has_passed) => has_passed.then_some(0),
            None => before
                .map(|misses| misses + 1)
                .filter(|misses| *misses < MISSES_MAX),
        };
        self.0.extend(after.map(|misses| (task, misses)));
        before != after
    }
}

pub(crate) type Routing = watch::Receiver<Passing>;

/// The results of `check`, which runs until the last receiver is dropped.
pub(crate) fn follow(
    proxy: &Proxy,
    shared: &Arc<Shared>,
    service: ServiceId,
    check: &RoutingCheck,
) -> Routing {
    let mut running = lock(&shared.routing);
    if let Some(results) = running.get(check) {
        return results.subscribe();
    }
    let (results, routing) = watch::channel(Passing::default());
    running.insert(check.clone(), results.clone());
    proxy.tasks.spawn(run(
        proxy.clone(),
        Arc::clone(shared),
        service,
        check.clone(),
        results,
    ));
    routing
}

/// Completes when `task` must lose its connections. Without a check, it never does.
pub(crate) async fn failed(routing: Option<Routing>, task: TaskId) {
    let Some(mut routing) = routing else {
        return std::future::pending().await;
    };
    drop(
        routing
            .wait_for(|passing| !passing.keeps_connections(task))
            .await,
    );
}

async fn run(
    proxy: Proxy,
    shared: Arc<Shared>,
    service: ServiceId,
    check: RoutingCheck,
    results: watch::Sender<Passing>,
) {
    let mut tasks: BTreeMap<TaskId, Choice> = BTreeMap::new();
    loop {
        // A task that has left the table is checked for as long as it keeps its connections.
        tasks.retain(|task, _| results.borrow().keeps_connections(*task));
        tasks.extend(healthy_tasks(&proxy, service, check.port));
        let mut round = FuturesUnordered::new();
        for choice in tasks.values() {
            round.push(probe(proxy.clone(), choice.clone(), check.path.clone()));
        }
        while let Some((task, has_passed)) = round.next().await {
            results.send_if_modified(|passing| passing.record(task, has_passed));
        }
        proxy.clock.sleep(INTERVAL).await;
        let mut running = lock(&shared.routing);
        if results.is_closed() {
            running.remove(&check);
            return;
        }
    }
}

fn healthy_tasks(proxy: &Proxy, service: ServiceId, port: u16) -> Vec<(TaskId, Choice)> {
    let table = proxy.table();
    let tasks = table
        .services
        .get(&service)
        .into_iter()
        .flat_map(|service| &service.tasks);
    let choices = tasks.filter_map(|(task, backend)| {
        Some((
            *task,
            Choice::new(*task, backend, Target::any(port), backend.port(port)?),
        ))
    });
    choices.collect()
}

async fn probe(proxy: Proxy, choice: Choice, path: String) -> (TaskId, Option<bool>) {
    let mut status_line = [0_u8; "HTTP/1.0 200".len()];
    let exchange = async {
        let mut stream = connection::open(&proxy, &choice).await?;
        let request = format!("GET {path} HTTP/1.0\r\nhost: localhost\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        stream.flush().await?;
        stream.read_exact(&mut status_line).await?;
        // An unread response would reset the connection, which servers log as an error.
        stream
            .take(RESPONSE_BYTES_MAX)
            .read_to_end(&mut Vec::new())
            .await
    };
    drop(proxy.clock.timeout(TIMEOUT, exchange).await);
    let has_passed = match &status_line {
        [b'H', b'T', b'T', b'P', .., b' ', class, _, b'0'..=b'9'] => Some(*class == b'2'),
        _ => None,
    };
    (choice.task, has_passed)
}

#[test]
fn silence_stops_new_connections_at_once_and_others_later() {
    let (mut passing, task) = (Passing::default(), TaskId(1));
    assert!(!passing.record(task, None) && passing.record(task, Some(true)));
    for _ in 0..MISSES_MAX {
        assert!(passing.keeps_connections(task));
        passing.record(task, None);
        assert!(!passing.accepts_connections(task));
    }
    assert!(!passing.keeps_connections(task));
}
