//! Checks resets in generated runs, by the sockets and links of the simulated network.
//! That working connections are never reset is the rule of [`super::pool`].

use crate::cluster::Cluster;
use crate::env::net::PathState;
use madsim::time::sleep;
use scenarios::{GrayFailure, failure};
use std::collections::BTreeMap;
use std::time::Duration;
use workloads::injected::FaultKind;
use workloads::keys::clients::ETCD_PORT;
use workloads::streams::client::PORT as KAFKA_PORT;

const API_PORT: u16 = 8_001;
const INTERVAL: Duration = Duration::from_millis(250);
/// How long a connection may outlive its path.
const RESET_MAX: Duration = Duration::from_secs(7);
/// The same if one direction works: the peer's data arrives until that has given up. A server's end
/// gets this time too: a request that it reads late from its buffer counts as a sign of life.
const ONE_WAY_RESET_MAX: Duration = Duration::from_secs(11);
/// The same for a manager's built-in service. Its probe must fail twice, after up to two pauses.
/// A connection that is still being opened has a timeout that no time scale shortens.
const BUILTIN_RESET_MAX: Duration = Duration::from_secs(9);
/// Time for a server's proxy to learn that its caller's machine answers probes.
const FIRST_PROBE_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
struct Seen {
    path: PathState,
    since: Duration,
    is_watched: bool,
}

/// No proxy keeps either end of a connection that has lost its peer or its link. Runs until it is
/// aborted.
pub(crate) async fn check(cluster: Cluster) {
    let cluster = &cluster;
    let (recorder, mut before) = (&cluster.recorder, BTreeMap::<_, Seen>::new());
    let scale = cluster.plan.time_scale();
    loop {
        let (now, mut current) = (recorder.now(), BTreeMap::new());
        // The machine's own commands, such as `join`, call the API.
        let sockets = cluster.world.network.service_sockets().into_iter();
        for end in sockets.filter(|end| end.port != API_PORT) {
            let (key, path) = ((end.id, end.is_accepted), end.path);
            let mut seen = before.remove(&key).unwrap_or(Seen {
                path,
                since: now,
                is_watched: !end.is_accepted,
            });
            // A relay outlives its worker, but only that probes the callers.
            let is_unprobed = end.is_accepted && !cluster.is_worker_running(&end.host);
            let is_hung = recorder.injected(|faults| {
                let kind = FaultKind::Gray(GrayFailure::HungProxy);
                faults.had(&end.host, &kind, (now, now))
            });
            if seen.path != path || is_unprobed || is_hung {
                (seen.path, seen.since) = (path, now);
            }
            let age = now - seen.since;
            let limit = match (path.working_directions, end.port) {
                (0, ETCD_PORT | KAFKA_PORT) => BUILTIN_RESET_MAX,
                (_, ETCD_PORT | KAFKA_PORT) => ONE_WAY_RESET_MAX,
                (0, _) if !end.is_accepted => scale.of(RESET_MAX),
                _ => scale.of(ONE_WAY_RESET_MAX),
            };
            if path.working_directions == 2 {
                seen.is_watched |=
                    age >= scale.of(FIRST_PROBE_MAX) && is_tunnel(cluster, &end.host, end.port);
            } else if seen.is_watched && age > limit {
                return recorder.fail(failure!(
                    Connections,
                    "connection_hangs: for {age:?}: {end:?}"
                ));
            }
            current.insert(key, seen);
        }
        let was_reset = |seen: &Seen| {
            seen.path.working_directions < 2 && now - seen.since > scale.of(FIRST_PROBE_MAX)
        };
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
