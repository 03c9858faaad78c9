//! Automatic repair: the leader replaces a voter that is down by a spare
//! (`docs/operate/repair.md`). The same task changes the roles of machines, so that the leader
//! makes one membership change at a time.
//!
//! Here it observes the members and carries out steps; `decision` and `machines` choose them.
//! Silence is counted anew in each term, and only while this task runs.

mod decision;
mod machines;
#[cfg(test)]
mod machines_tests;
#[cfg(test)]
mod tests;

use crate::leading_term;
use base::error::{Code, Error};
use base::types::{Consistency, NodeId, Role, Term};
use cluster_types::repair::{RepairChange, RepairState};
use decision::{Contact, Member, Replicas, Situation, Step};
use futures::future::join_all;
use kv::command::Get;
use machines::{Action, Roles};
use manager_api::{Handle, MemberStatus, Status};
use rt::Instant;
use state::{ClusterCommand, ClusterState, ControlCommand};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(250);
/// A new leader has heard from all live members after this time.
const SETTLE: Duration = Duration::from_secs(3);
/// Of a longer time between two observations, only this counts: the process may have been stopped.
const OBSERVED_MAX: Duration = Duration::from_secs(5);
/// How long the answers of other managers count.
const PROBE_AGE_MAX: Duration = Duration::from_secs(2);
/// Shortest time between two entries about why a repair waits.
const BLOCKED_PAUSE: Duration = Duration::from_secs(5);
/// Entries that a member may lack and still count as caught up, as for a promotion.
const LAG_MAX: u64 = 100;

/// Runs until the node stops.
pub async fn run(handle: Handle) {
    let (mut states, mut status) = (handle.subscribe_cluster(), handle.subscribe_status());
    while states.wait_for(|cluster| has_work(cluster)).await.is_ok() {
        let term = leading_term(&status.borrow_and_update());
        let Some(term) = term else {
            handle.clock().sleep(INTERVAL).await;
            continue;
        };
        let repairer = Repairer {
            handle: &handle,
            term,
            silence: BTreeMap::new(),
            observed_at: handle.clock().now(),
            next_blocked: Instant::default(),
        };
        tokio::select! {
            biased; // A former leader takes no further step.
            is_stopping = async {
                status.wait_for(|now| leading_term(now) != Some(term)).await.is_err()
            } => if is_stopping {
                return;
            },
            () = repairer.run() => {}
        }
    }
}

fn has_work(cluster: &ClusterState) -> bool {
    is_on(&cluster.repair) || machines::has_work(cluster)
}

fn is_on(state: &RepairState) -> bool {
    state.settings.is_some() || state.current.is_some()
}

/// The repairs of one term.
struct Repairer<'a> {
    handle: &'a Handle,
    term: Term,
    /// The members that do not respond.
    silence: BTreeMap<NodeId, Silence>,
    observed_at: Instant,
    next_blocked: Instant,
}

#[derive(Default)]
struct Silence {
    length: Duration,
    /// The part of it since another manager last reached the member.
    unreached: Duration,
    /// When the other managers last answered, and whether none of them has reached it.
    probe: Option<(Instant, bool)>,
}

impl Silence {
    fn contact(&self, state: &RepairState) -> Contact {
        match self.probe {
            Some((_, true)) if is_long(self.unreached, state) => Contact::Down,
            Some((_, false)) if is_long(self.length, state) => Contact::Unconfirmed,
            _ => Contact::Silent,
        }
    }
}

fn is_long(silence: Duration, state: &RepairState) -> bool {
    let settings = state.settings.as_ref();
    settings.is_some_and(|settings| silence >= Duration::from_millis(settings.down_after_ms))
}

impl Repairer<'_> {
    /// Returns when repair is off, and no machine changes.
    async fn run(mut self) {
        self.handle.clock().sleep(SETTLE).await;
        self.observed_at = self.handle.clock().now();
        while has_work(&self.handle.cluster()) {
            if machines::has_work(&self.handle.cluster())
                && let Err(error) = self.change_machines().await
            {
                tracing::debug!(%error, "cannot change or remove a machine; retrying");
            }
            if is_on(&self.handle.cluster().repair)
                && let Err(error) = self.step().await
            {
                tracing::debug!(%error, "a step of automatic repair failed; retrying");
            }
            self.handle.clock().sleep(INTERVAL).await;
        }
    }

    async fn change_machines(&mut self) -> Result<(), Error> {
        let Some((cluster, situation)) = self.read_situation().await? else {
            return Ok(());
        };
        let roles = Roles {
            cluster: &cluster,
            members: &situation.members,
            hold: situation.hold,
            term: self.term,
            now_ms: situation.now_ms,
        };
        match roles.decide() {
            Some(Action::Propose(command)) => self.handle.command(&*command, None).await.map(drop),
            Some(Action::Change(change)) => self.handle.change_members_in(self.term, change).await,
            None => Ok(()),
        }
    }

    async fn step(&mut self) -> Result<(), Error> {
        let state = Arc::clone(&self.handle.cluster().repair);
        let status = self.observe();
        let silent = self.silent(&status, &state);
        self.probe(&status, &silent).await;
        let is_overdue = |id: &NodeId| is_long(self.silence[id].length, &state);
        if !silent.iter().any(is_overdue) && state.current.is_none() && state.blocked.is_none() {
            return Ok(());
        }
        let Some((_, situation)) = self.read_situation().await? else {
            return Ok(());
        };
        let step = situation.decide();
        if cfg!(debug_assertions) {
            situation.check_budget(&step);
        }
        let command = match step {
            Step::Wait(reason) => return self.record_blocked(reason, &situation.state).await,
            Step::Record(change) => self.record(change),
            Step::MoveReplicas(node) => topics::Command::BrokerLeave {
                node,
                is_leaving: true,
            }
            .into(),
            Step::Change(change) => {
                tracing::info!(?change, "automatic repair is replacing a member");
                let changed = self.handle.change_members_in(self.term, change).await;
                if let (Err(error), Some(repair)) = (&changed, &situation.state.current)
                    && error.code == Code::Conflict
                    && !error.retryable
                {
                    let reason = decision::waits(&repair.failed_name, &error.message);
                    self.record_blocked(Some(reason), &situation.state).await?;
                }
                return changed;
            }
        };
        self.handle.command(&command, None).await.map(drop)
    }

    /// Records why the repair waits, or that it does not, unless `state` says so already.
    async fn record_blocked(
        &mut self,
        reason: Option<String>,
        state: &RepairState,
    ) -> Result<(), Error> {
        let now = self.handle.clock().now();
        if reason == state.blocked || now < self.next_blocked {
            return Ok(());
        }
        self.next_blocked = now.plus(BLOCKED_PAUSE);
        let command = self.record(RepairChange::Blocked(reason));
        self.handle.command(&command, None).await.map(drop)
    }

    fn record(&self, change: RepairChange) -> ClusterCommand {
        let term = self.term;
        ControlCommand::RepairRecord { term, change }.into()
    }

    /// Adds the time since the last call to the silence of the members that do not respond.
    fn observe(&mut self) -> Status {
        let (status, now) = (self.handle.status(), self.handle.clock().now());
        let passed = now.since(self.observed_at).min(OBSERVED_MAX);
        self.observed_at = now;
        let mut before = std::mem::take(&mut self.silence);
        for member in status
            .members
            .iter()
            .filter(|member| member.active != Some(true))
        {
            let id = NodeId(member.member.id);
            let longer = |known: Silence| Silence {
                length: known.length + passed,
                unreached: known.unreached + passed,
                ..known
            };
            let silence = before.remove(&id).map(longer).unwrap_or_default();
            self.silence.insert(id, silence);
        }
        status
    }

    /// The members that do not respond, and matter for a repair.
    fn silent(&self, status: &Status, state: &RepairState) -> Vec<NodeId> {
        let matters = |member: &MemberStatus| {
            let (id, current) = (NodeId(member.member.id), state.current.as_ref());
            let is_involved =
                current.is_some_and(|repair| [repair.failed, repair.spare].contains(&id));
            let matters = is_involved || member.role != Role::Learner;
            (matters && self.silence.contains_key(&id)).then_some(id)
        };
        status.members.iter().filter_map(matters).collect()
    }

    /// Asks all managers that respond whether they reach these members. If only the leader's link
    /// is cut, the member is not down.
    async fn probe(&mut self, status: &Status, silent: &[NodeId]) {
        let (handle, silence) = (self.handle, &self.silence);
        let now = handle.clock().now();
        let is_known = |id: &NodeId| {
            let probe = silence.get(id).and_then(|silence| silence.probe);
            probe.is_some_and(|(at, _)| now.since(at) < PROBE_AGE_MAX)
        };
        let ids = status.members.iter().map(|member| NodeId(member.member.id));
        let others: Vec<NodeId> = ids
            .filter(|id| *id != status.id && !silence.contains_key(id))
            .collect();
        let unknown: Vec<NodeId> = silent.iter().copied().filter(|id| !is_known(id)).collect();
        let mut asked = Vec::new();
        for id in &unknown {
            let probes = others.iter().map(|other| handle.probe_through(*other, *id));
            asked.push(join_all(probes));
        }
        let answers = join_all(asked).await;
        for (id, answers) in unknown.into_iter().zip(answers) {
            let is_down = answers.iter().all(|answer| *answer == Some(false));
            let silence = self.silence.entry(id).or_default();
            silence.probe = Some((handle.clock().now(), is_down));
            if answers.contains(&Some(true)) {
                silence.unreached = Duration::ZERO;
            }
        }
    }

    /// None while an entry that this leader has proposed before is not applied: it may be the last
    /// step, whose outcome was unknown.
    async fn read_situation(&mut self) -> Result<Option<(Arc<ClusterState>, Situation)>, Error> {
        let (handle, last) = (self.handle, self.handle.status().last_index);
        let mut status = handle.subscribe_status();
        let applied = async {
            status
                .wait_for(|now| now.applied_index >= last)
                .await
                .is_ok()
        };
        if !matches!(
            handle.clock().timeout(OBSERVED_MAX, applied).await,
            Ok(true)
        ) {
            return Ok(None);
        }
        let (cluster, _) = handle.read_cluster(Consistency::Linearizable, None).await?;
        let lock = Get {
            key: kv::RESTART_LOCK.into(),
            count_only: true,
            ..Get::default()
        };
        // It follows the read above. A standby refuses linearizable reads of keys.
        let (locks, _) = handle.read(lock, Consistency::Local, None).await?;
        let now_ms = handle.log_time_ms();
        let hold = if locks.count > 0 {
            Some("a restart or an upgrade is in progress")
        } else if cluster.access.settings.is_read_only(now_ms) {
            Some("the cluster is read-only")
        } else {
            None
        };
        let replicas = self.replicas(&cluster);
        let status = self.observe();
        let members = status
            .members
            .iter()
            .map(|member| self.member(member, &cluster.repair));
        let situation = Situation {
            state: (*cluster.repair).clone(),
            members: members.collect(),
            replicas,
            hold,
            now_ms,
        };
        Ok(Some((cluster, situation)))
    }

    fn member(&self, status: &MemberStatus, state: &RepairState) -> Member {
        let (id, is_voter) = (NodeId(status.member.id), status.role != Role::Learner);
        let has_entries = status.match_index.is_some_and(|index| index.0 > 0);
        let is_close = status.replication_lag.is_some_and(|lag| lag <= LAG_MAX);
        let contact = match self.silence.get(&id) {
            None if status.role == Role::Leader || has_entries && is_close => Contact::CaughtUp,
            None => Contact::Behind,
            Some(silence) => silence.contact(state),
        };
        Member {
            id,
            name: status.member.name.clone(),
            peer: status.member.peer.clone(),
            is_voter,
            is_joining: !is_voter && (status.member.token != 0 || status.member.replaces != 0),
            replaces: (status.member.replaces != 0).then_some(NodeId(status.member.replaces)),
            contact,
        }
    }

    fn replicas(&self, cluster: &ClusterState) -> Replicas {
        let Some(failed) = cluster.repair.current.as_ref().map(|repair| repair.failed) else {
            return Replicas::None;
        };
        let is_silent = |node: NodeId| self.silence.contains_key(&node);
        let held = cluster.streams.with_replica(failed);
        let broker = cluster.streams.brokers.get(&failed);
        let stays = broker.is_some_and(|broker| !broker.is_leaving);
        Replicas::of(held, failed, stays, is_silent).unwrap_or(Replicas::None)
    }
}
