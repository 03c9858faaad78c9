//! Finds the new leader while a node does not respond.
//!
//! A node that lost power or network does not close its connections, so a request to it would wait
//! until its timeout. The other nodes know the new leader after a few hundred milliseconds. A
//! request that has waited for [`Options::leader_query_after`](super::Options) therefore queries
//! `/v1/cluster` on another node, over another connection.
//!
//! Rules:
//! - A repeatable request (a read, or a write in a session) is abandoned as soon as another node is
//!   known to be the leader. This also frees a request from a follower that has forwarded it to a
//!   dead leader. If the leader is only slow, all nodes still name it, and the request keeps
//!   waiting.
//! - A request that is not repeatable is abandoned only if its node does not respond on a second
//!   connection either. The outcome is then unknown, and the caller learns that without waiting for
//!   the timeout. A node that responds will report the outcome of the write itself.
//! - A leader of a lower term than the known one is outdated and ignored.
//! - All requests of a client share the result and query in turn: at most one query per quarter of
//!   `leader_query_after`, however many requests wait. Pauses come from the client's own random
//!   stream.

use super::{Client, ClientRequest};
use api_types::Call;
use api_types::cluster::ClusterAnswer;
use api_types::operations::ShowCluster;
use base::error::{Code, Error, Leader};
use base::types::Term;
use bytes::Bytes;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use rt::Instant;
use std::time::Duration;

/// Queries are at least `leader_query_after / QUERY_INTERVAL_DIVISOR` apart.
const QUERY_INTERVAL_DIVISOR: u32 = 4;
/// Timeout of a query, as a multiple of `leader_query_after`: a connection must be opened first.
const QUERY_TIMEOUT_FACTOR: u32 = 2;

/// The known leader.
#[derive(Clone, Debug, PartialEq, Eq)]
struct KnownLeader {
    leader: Leader,
    term: Term,
    /// When this was last confirmed.
    at: Instant,
}

/// What the requests of a client know about the leader.
#[derive(Debug, Default)]
pub(super) struct LeaderDiscovery {
    /// The leader of the highest known term.
    known_leader: Option<KnownLeader>,
    /// Earliest time of the next query.
    not_before: Instant,
    /// Index of the next endpoint to query.
    turn: usize,
}

/// The next step of a waiting request.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// Abandon the request and use this leader.
    SwitchTo(Leader),
    /// Query this node for the leader.
    Query(String),
    /// Wait, then check again.
    Wait(Duration),
}

impl LeaderDiscovery {
    /// The next step of a request that has waited for the node `stalled` since `since`.
    fn step(
        &mut self,
        stalled: &str,
        since: Instant,
        endpoints: &[String],
        now: Instant,
        timeout: Duration,
        rng: &mut ChaCha8Rng,
    ) -> Step {
        let fresh = self.known_leader.as_ref().filter(|known| known.at >= since);
        if let Some(known) = fresh.filter(|known| known.leader.http != stalled) {
            return Step::SwitchTo(known.leader.clone());
        }
        let count = endpoints.len();
        let mut others = (0..count).map(|step| self.turn.wrapping_add(step) % count);
        match others.find(|place| endpoints[*place] != stalled) {
            Some(place) if now >= self.not_before => {
                self.turn = place + 1;
                self.not_before = now.plus(timeout / QUERY_INTERVAL_DIVISOR);
                Step::Query(endpoints[place].clone())
            }
            _ => {
                let whole = u64::try_from((timeout / 2).as_micros()).unwrap_or(u64::MAX);
                let micros = rng.random_range(whole / 2..=whole).max(1_000);
                Step::Wait(Duration::from_micros(micros))
            }
        }
    }

    /// Stores the leader from the response of a node.
    fn update(&mut self, answer: &ClusterAnswer, now: Instant) {
        let known = self
            .known_leader
            .as_ref()
            .map_or(Term(0), |known_leader| known_leader.term);
        let member = answer
            .members
            .iter()
            .find(|member| member.id == answer.leader);
        let Some(leader) = member.filter(|leader| !leader.http.is_empty() && answer.term >= known)
        else {
            return;
        };
        self.known_leader = Some(KnownLeader {
            leader: Leader {
                id: leader.id,
                name: leader.name.clone(),
                http: leader.http.clone(),
            },
            term: answer.term,
            at: now,
        });
    }
}

impl Client {
    /// Resolves when another node than `stalled` is known to be the leader. Never resolves if there
    /// is no other node to query.
    pub(super) async fn wait_for_new_leader(&self, stalled: &str) -> Leader {
        let inner = &self.0;
        let timeout = inner.options.leader_query_after;
        let since = inner.clock.now();
        inner.clock.sleep(timeout).await;
        loop {
            let step = {
                let state = &mut *self.state();
                let (endpoints, now) = (&state.endpoints, inner.clock.now());
                state
                    .leader_discovery
                    .step(stalled, since, endpoints, now, timeout, &mut state.rng)
            };
            match step {
                Step::SwitchTo(leader) => return leader,
                Step::Wait(pause) => inner.clock.sleep(pause).await,
                Step::Query(other) => {
                    if let Some(answer) = self.query_cluster(&other).await {
                        self.state()
                            .leader_discovery
                            .update(&answer, inner.clock.now());
                    }
                }
            }
        }
    }

    /// Resolves when `endpoint` does not respond to a query. The pauses between queries grow.
    pub(super) async fn wait_until_silent(&self, endpoint: &str) {
        let mut pause = self.0.options.leader_query_after;
        let limit = self.0.options.silence_max;
        // A removed manager responds with an error. It can still return the outcome of a request.
        while self.query(endpoint, limit).await.is_some() {
            self.0.clock.sleep(pause).await;
            pause = pause.saturating_mul(2);
        }
    }

    /// The cluster as seen by the node at `endpoint`, if it responds in time.
    async fn query_cluster(&self, endpoint: &str) -> Option<ClusterAnswer> {
        let timeout = self.0.options.leader_query_after;
        let limit = timeout.saturating_mul(QUERY_TIMEOUT_FACTOR);
        serde_json::from_slice(&self.query(endpoint, limit).await?).ok()
    }

    /// The response of the node at `endpoint` to a query for the cluster, if it arrives in time.
    async fn query(&self, endpoint: &str, limit: Duration) -> Option<Bytes> {
        let asked = ClientRequest::from(Call::<ShowCluster>::new());
        Some(self.send_to(endpoint, &asked, limit).await.ok()?.body)
    }

    /// The error of an attempt that was abandoned for another leader. `sent` means that the node
    /// may have received the request.
    pub(super) fn abandoned_error(&self, endpoint: &str, leader: Leader, sent: bool) -> Error {
        let failovers = &mut self.state().failovers;
        *failovers = failovers.saturating_add(1);
        let message = format!(
            "no response from {endpoint}; {} is the leader now",
            leader.name
        );
        let mut error = Error::new(Code::Timeout, message).leader(Some(leader));
        error.outcome_unknown = sent;
        error
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use api_types::cluster::MemberInfo;
    use base::types::{ClusterId, Incarnation, Index, NodeId, Revision, Role};
    use rand_chacha::rand_core::SeedableRng;

    const WAIT_TIMEOUT: Duration = Duration::from_millis(200);

    fn at(ms: u64) -> Instant {
        Instant(Duration::from_millis(ms))
    }

    /// A node's response: `leader` leads in `term`; 0 for no leader.
    fn cluster_answer(leader: u64, term: u64) -> ClusterAnswer {
        let member = |id: u64| MemberInfo {
            id: NodeId(id),
            name: format!("n{id}"),
            peer: String::new(),
            http: format!("n{id}:1"),
            incarnation: Incarnation(1),
            role: Role::Follower,
            match_index: None,
            replication_lag: None,
            active: None,
            release: None,
        };
        ClusterAnswer {
            cluster_id: ClusterId(1),
            created: None,
            id: NodeId(2),
            name: "n2".to_owned(),
            leader: NodeId(leader),
            term: Term(term),
            commit_index: Index(0),
            applied_index: Index(0),
            revision: Revision(0),
            feature_level: 1,
            members: (1..=3).map(member).collect(),
        }
    }

    /// The step at `ms` of a request that has waited for n1 since `since_ms`.
    fn step(discovery: &mut LeaderDiscovery, since_ms: u64, ms: u64) -> Step {
        let mut rng = ChaCha8Rng::seed_from_u64(ms);
        let endpoints = ["n1:1", "n2:1", "n3:1"].map(str::to_owned);
        discovery.step(
            "n1:1",
            at(since_ms),
            &endpoints,
            at(ms),
            WAIT_TIMEOUT,
            &mut rng,
        )
    }

    #[test]
    fn other_nodes_are_queried_in_turn_at_a_limited_rate() {
        let mut discovery = LeaderDiscovery::default();
        assert_eq!(step(&mut discovery, 0, 200), Step::Query("n2:1".to_owned()));
        for ms in [200, 210, 249] {
            let Step::Wait(pause) = step(&mut discovery, 0, ms) else {
                panic!("too early for a query")
            };
            assert!(
                pause >= WAIT_TIMEOUT / 4 && pause <= WAIT_TIMEOUT / 2,
                "{pause:?}"
            );
        }
        assert_eq!(step(&mut discovery, 0, 250), Step::Query("n3:1".to_owned()));
        assert_eq!(step(&mut discovery, 0, 300), Step::Query("n2:1".to_owned()));
    }

    #[test]
    fn request_is_abandoned_only_for_another_leader() {
        let mut discovery = LeaderDiscovery::default();
        discovery.update(&cluster_answer(0, 5), at(210));
        discovery.update(&cluster_answer(1, 5), at(220));
        assert_eq!(step(&mut discovery, 0, 300), Step::Query("n2:1".to_owned()));
        discovery.update(&cluster_answer(3, 6), at(310));
        let Step::SwitchTo(leader) = step(&mut discovery, 0, 310) else {
            panic!("there is another leader")
        };
        assert_eq!((leader.id, &*leader.http), (NodeId(3), "n3:1"));
        let later = step(&mut discovery, 400, 600);
        assert_eq!(
            later,
            Step::Query("n3:1".to_owned()),
            "information from before the attempt is outdated"
        );
    }

    #[test]
    fn leader_of_a_lower_term_is_ignored() {
        let mut discovery = LeaderDiscovery::default();
        discovery.update(&cluster_answer(1, 5), at(210));
        discovery.update(&cluster_answer(3, 4), at(220));
        assert_eq!(step(&mut discovery, 0, 300), Step::Query("n2:1".to_owned()));
        discovery.update(&cluster_answer(3, 6), at(310));
        assert!(matches!(step(&mut discovery, 0, 310), Step::SwitchTo(_)));
    }

    #[test]
    fn client_with_one_endpoint_queries_no_other_node() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let endpoints = ["n1:1".to_owned()];
        let step = LeaderDiscovery::default().step(
            "n1:1",
            at(0),
            &endpoints,
            at(900),
            WAIT_TIMEOUT,
            &mut rng,
        );
        assert!(matches!(step, Step::Wait(_)));
    }
}
