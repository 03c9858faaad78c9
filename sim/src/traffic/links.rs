//! Checks resets and relays in generated runs, by the sockets and links of the simulated network.
//! That working connections are never reset is the rule of [`super::pool`].

use crate::cluster::Cluster;
use crate::env::net::PathState;
use futures::future::join;
use madsim::time::{sleep, timeout};
use proxy::tunnel::{Access, Request};
use rt::Stream;
use rt::net::BoxFuture;
use scenarios::{Action, failure};
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(250);
/// How long a connection may outlive its path.
const RESET_MAX: Duration = Duration::from_secs(7);
/// The same if one direction works: the peer's data arrives until that has given up.
const ONE_WAY_RESET_MAX: Duration = Duration::from_secs(11);
/// Time for a server's proxy to learn that its caller's machine answers probes.
const FIRST_PROBE_MAX: Duration = Duration::from_secs(2);
const RELAY_MAX: Duration = Duration::from_secs(5);

pub(crate) async fn check(cluster: &Cluster, done: &AtomicBool) {
    join(check_resets(cluster, done), check_relay(cluster, done)).await;
}

#[derive(Clone, Copy)]
struct Seen {
    path: PathState,
    since: Duration,
    is_watched: bool,
}

/// No proxy keeps either end of a connection that has lost its peer or its link.
async fn check_resets(cluster: &Cluster, done: &AtomicBool) {
    let (recorder, mut before) = (&cluster.recorder, BTreeMap::<_, Seen>::new());
    while !done.load(Ordering::Relaxed) {
        let (now, mut current) = (recorder.now(), BTreeMap::new());
        for end in cluster.world.network.service_sockets() {
            let (key, path) = ((end.id, end.is_accepted), end.path);
            let mut seen = before.remove(&key).unwrap_or(Seen {
                path,
                since: now,
                is_watched: !end.is_accepted,
            });
            if seen.path != path {
                (seen.path, seen.since) = (path, now);
            }
            let age = now - seen.since;
            let limit = if path.working_directions == 0 {
                RESET_MAX
            } else {
                ONE_WAY_RESET_MAX
            };
            if path.working_directions == 2 {
                seen.is_watched |=
                    age >= FIRST_PROBE_MAX && is_tunnel(cluster, &end.host, end.port);
            } else if seen.is_watched && age > limit {
                return recorder.fail(failure!(
                    Connections,
                    "connection_hangs: for {age:?}: {end:?}"
                ));
            }
            current.insert(key, seen);
        }
        let was_reset =
            |seen: &Seen| seen.path.working_directions < 2 && now - seen.since > FIRST_PROBE_MAX;
        if before.values().any(was_reset) {
            recorder.sometimes("a connection on a lost link was ended");
        }
        before = current;
        sleep(INTERVAL).await;
    }
}

/// A task in the network of its machine accepts connections without a proxy.
fn is_tunnel(cluster: &Cluster, host: &str, port: u16) -> bool {
    cluster.traffic.servers().iter().any(|server| {
        let own = &server.program.assignment;
        server.bridge.host == host && own.container.is_some() && own.ports[0] == port
    })
}

/// In a run whose only faults are cuts, a proxy reaches a container behind one.
async fn check_relay(cluster: &Cluster, done: &AtomicBool) {
    let (plan, recorder) = (&cluster.plan, &cluster.recorder);
    let mut actions = plan.steps.iter().map(|planned| &planned.step.action);
    let has_only_cuts =
        actions.all(|it| matches!(it, Action::Partition { .. } | Action::CutOff { .. }));
    if !has_only_cuts || !plan.machines || plan.changes_machines() {
        return;
    }
    let mut since = recorder.now();
    while !done.load(Ordering::Relaxed) {
        match tunnel_across_cut(cluster) {
            None => since = recorder.now(),
            Some((from, _)) if recorder.now() - since > RELAY_MAX => {
                return recorder.fail(failure!(
                    Reachable,
                    "not_relayed: {from} reaches no container behind a cut link"
                ));
            }
            Some((_, opening)) => {
                if let Ok(Ok(_)) = timeout(RELAY_MAX / 2, opening).await {
                    return recorder.sometimes("a tunnel passed a cut link");
                }
            }
        }
        sleep(INTERVAL).await;
    }
}

/// A host and its attempt to reach a container behind a cut, if a third host reaches both.
fn tunnel_across_cut(
    cluster: &Cluster,
) -> Option<(String, BoxFuture<'static, io::Result<Stream>>)> {
    let (network, tables) = (
        &cluster.world.network,
        cluster.traffic.state().tables.clone(),
    );
    let is_cut = |a: &str, b: &str| network.is_blocked(a, b) || network.is_blocked(b, a);
    if tables
        .values()
        .any(|table| table.peers.len() < tables.len())
    {
        return None;
    }
    cluster.traffic.servers().iter().find_map(|server| {
        let (own, to) = (&server.program.assignment, &server.bridge.host);
        let mut callers = tables.iter().filter_map(|(host, table)| {
            let backend = table.services.get(&own.service)?.tasks.get(&own.task)?;
            (!backend.is_local).then_some((host, backend))
        });
        let (from, backend) = callers.clone().find(|(host, _)| is_cut(host, to))?;
        callers.find(|(relay, _)| !is_cut(from, relay) && !is_cut(relay, to))?;
        let Access::Tunnel { worker, port } = backend.access else {
            return None;
        };
        let address = format!("{}:{port}", backend.host);
        let request = Request {
            task: own.task,
            port: 80,
            is_udp: false,
        };
        let proxy = cluster
            .machine(from)?
            .programs()?
            .bridge
            .running_proxy()
            .ok()?;
        Some((from.clone(), proxy.open_tunnel(worker, address, request)))
    })
}
