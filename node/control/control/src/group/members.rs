//! Membership: changes by operators, nodes that ask to join, and the return of a member that lost
//! its disk.
//!
//! Membership changes are made one at a time, each as an entry. The next one is proposed, and the
//! change is reported as done, when a majority of the voters has durably recorded that it is
//! committed ([`Core::is_change_confirmed`](replica::raft::Core::is_change_confirmed)). A change
//! that would break the quorum is refused with the reason. Ids are never reused: a node that
//! returns with another incarnation joins as a learner with a new id; once it has caught up, its
//! old id is removed and the new one becomes a voter, without an operator. On another machine it
//! needs a token for that.
//!
//! A node that no operator added can join with a manager token. The token is checked when the
//! node's admission, a cluster command, is applied. Only then does the node become a learner. Its
//! record contains the token, so that any leader promotes it to voter when it has caught up. If the
//! token is revoked between the two entries, the node is not admitted.

mod older_cluster;
#[cfg(test)]
mod promotion_tests;

use super::Control;
use super::responder::Responder;
use crate::Shared;
use access::{AuthMode, token_hash};
use base::error::{Code, Error};
use base::member::Member;
use base::types::{Incarnation, NodeId, Role};
use host::{Host, failure_error};
use prost::Message as _;
use raft::eraftpb::{ConfChange, ConfChangeType};
use replica::raft::core::Progress;
use replica::{Failure, Input};
use rt::Instant;
use state::MemberChange;
use state::command::{ClusterOp, Op};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use transport::wire::{Join, Joined};
use transport::{Addresses, PeerAddress};

/// Timeout of changes that this node proposes by itself.
const OWN_CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest name or address of a member, bytes. All members must fit into the response to a join.
const FIELD_LEN_MAX: usize = 512;

/// The members, and the nodes that ask to become members.
#[derive(Default)]
pub(super) struct Members {
    /// Members in the applied state.
    pub(super) all: Vec<Member>,
    /// Id of the next new member.
    pub(super) next_id: u64,
    /// Founding members, for nodes that probe this one.
    pub(super) founders: Vec<Member>,
    /// Nodes that ask to join, with the channels for the responses.
    waiting: Vec<(Join, oneshot::Sender<Result<Joined, Error>>)>,
    /// No new addresses are recorded before this time: the last ones may not be applied yet.
    next_address_update: Instant,
    /// Next check for callers that have this node as a member of another cluster.
    next_caller_check: Instant,

    /// Why this node refuses writes: an older cluster has it as a member.
    older_cluster: Option<String>,
}

impl Members {
    /// An older member with the name of `learner`. It must be removed before the promotion.
    fn replaced_by(&self, learner: &Member) -> Option<&Member> {
        self.find(|member| member.name == learner.name && member.id < learner.id)
    }

    /// `next_id` as far as known.
    pub(super) fn new(founders: Vec<Member>, next_id: u64) -> Self {
        Members {
            next_id,
            founders,
            ..Members::default()
        }
    }

    pub(super) fn get(&self, id: NodeId) -> Option<&Member> {
        self.find(|member| member.id == id.0)
    }

    pub(super) fn find(&self, is_wanted: impl Fn(&Member) -> bool) -> Option<&Member> {
        self.all.iter().find(|member| is_wanted(member))
    }

    /// The member with the data directory of `join`.
    fn of_join(&self, join: &Join) -> Option<&Member> {
        self.find(|member| member.incarnation == join.incarnation)
    }

    /// Refuses commands and new members if an older cluster has this node as a member. With one
    /// more member, this node would not check for that cluster again after a restart.
    pub(super) fn check_uncontested(&self) -> Result<(), Error> {
        match &self.older_cluster {
            Some(reason) => Err(Error::new(Code::ReadOnly, reason.as_str())),
            None => Ok(()),
        }
    }
}

impl Control {
    /// Handles new members in the applied state.
    pub(super) fn set_members(&mut self, host: &mut Host, members: Vec<Member>) {
        if members.is_empty() {
            return;
        }
        let incarnations = members
            .iter()
            .map(|member| (NodeId(member.id), Incarnation(member.incarnation)));
        self.shared
            .peer_policy
            .set_members(incarnations.collect(), NodeId(self.members.next_id));
        let own = host.shared.config.as_member();
        let listed = &host.shared.config.cluster.members;
        let book: BTreeMap<NodeId, PeerAddress> = members
            .iter()
            // An older id of this node has the same name and address: no other node answers there.
            .filter(|member| {
                member.id != host.identity.id.0
                    && (&member.name, &member.peer) != (&own.name, &own.peer)
            })
            .map(|member| {
                let listed = listed.iter().find(|listed| listed.name == member.name);
                let address = PeerAddress {
                    name: member.name.clone(),
                    peer: member.peer.clone(),
                    listed: listed.map(|listed| listed.peer.clone()).unwrap_or_default(),
                    incarnation: Incarnation(member.incarnation),
                };
                (NodeId(member.id), address)
            })
            .collect();
        host.shared.transport.set_peers(book);
        self.members.all = members;
        self.check_membership(host, host.now());
        // The next report publishes them, even if their progress is not due.
        self.status.publish_soon();
    }

    /// Proposes an operator's change.
    pub(super) fn propose_member_change(
        &mut self,
        host: &mut Host,
        change: MemberChange,
        responder: Responder,
        deadline: Instant,
    ) {
        if let Err(error) = self.members.check_uncontested() {
            return responder.fail(error);
        }
        let planned = match &change {
            MemberChange::Add { name, peer, http } => {
                self.plan_add(name.clone(), peer.clone(), http.clone())
            }
            MemberChange::Promote { id } => self.plan_promote(host, *id),
            MemberChange::Demote { id } => self.plan_demote(host, *id),
            MemberChange::Remove { id } => self.plan_remove(host, *id),
            MemberChange::Transfer { to } => return self.transfer(host, *to, responder),
        };
        match planned {
            Ok(planned) => self.propose_change(host, planned, Some(responder), deadline),
            Err(error) => responder.fail(error),
        }
    }

    /// Transfers leadership. Responds immediately: the status shows the next leader.
    fn transfer(&mut self, host: &mut Host, to: NodeId, responder: Responder) {
        let target = if to.0 == 0 {
            self.group.replica.best_transfer_target(host.now())
        } else {
            Some(to)
        };
        let voters = self.raft().configuration().voters;
        match target.filter(|id| voters.contains(&id.0)) {
            // The target would transfer leadership again immediately.
            Some(id) if self.group.replica.is_read_only(id) && !host.disk.read_only => {
                let message = format!("the disk of member {id} is nearly full: it refuses writes");
                let error = Error::new(Code::Conflict, message)
                    .hint("free disk space on that member, or choose another one");
                responder.fail(error);
            }
            Some(id) => {
                self.step(host, Input::Transfer(id));
                responder.for_member(id).succeed();
            }
            None => {
                let message = "no voter can take over leadership";
                let error = Error::new(Code::Conflict, message).hint(
                    "the target must be a voter other than the leader, reachable and caught up",
                );
                responder.fail(error);
            }
        }
    }

    /// Plans to add a learner.
    fn plan_add(&self, name: String, peer: String, http: String) -> Result<ConfChange, Error> {
        check_lengths(&name, &peer, &http)?;
        let is_same = |member: &Member| member.name == name || member.peer == peer;
        if let Some(known) = self.members.find(is_same) {
            if self.raft().has_pending_change() {
                // A new leader may not have applied a removal that was reported as done.
                return Err(super::demotion::change_in_progress());
            }
            return Err(exists_error(known));
        }
        let member = Member {
            id: self.members.next_id,
            name,
            peer,
            http,
            ..Member::default()
        };
        Ok(conf_change(ConfChangeType::AddLearnerNode, &member))
    }

    /// Plans to promote a learner to voter.
    fn plan_promote(&self, host: &Host, id: NodeId) -> Result<ConfChange, Error> {
        let member = self.member(id)?;
        if !self.raft().configuration().learners.contains(&id.0) {
            return Err(self.same_role_error(id, "voter"));
        }
        let progress = self.progress(host).get(&id).copied();
        if !progress.is_some_and(|follower| self.has_caught_up(&follower)) {
            let message = format!("member {id} has not caught up yet");
            return Err(Error::new(Code::Conflict, message)
                .hint("see LAG in `seaworthy cluster members`; retry when it is below 100"));
        }
        if let Some(old) = self.members.replaced_by(member) {
            let message = format!(
                "member {id} replaces member {}, which is not removed yet",
                old.id
            );
            return Err(Error::new(Code::Conflict, message)
                .hint("the leader removes it by itself; see `seaworthy cluster members`"));
        }
        Ok(promotion(member.clone()))
    }

    /// Plans to remove a member, unless the others would have no majority.
    fn plan_remove(&self, host: &Host, id: NodeId) -> Result<ConfChange, Error> {
        let is_removed = id.0 < self.members.next_id && self.members.get(id).is_none();
        if is_removed && !self.raft().is_change_confirmed() {
            // A caller that repeats a removal takes "not found" for done, and stops the member.
            return Err(failure_error(Failure::Unconfirmed, self.leader_info()));
        }
        let member = self.member(id)?;
        let voters = self.raft().configuration().voters;
        if id == host.identity.id {
            return Err(
                Error::new(Code::Conflict, format!("member {id} is the leader"))
                    .hint("transfer leadership first: seaworthy cluster transfer"),
            );
        }
        if voters.contains(&id.0) {
            self.check_quorum_without(host, id)?;
        }
        Ok(conf_change(ConfChangeType::RemoveNode, member))
    }

    /// Checks that a majority of the voters other than the voter `id` is alive, and has caught up.
    pub(super) fn check_quorum_without(&self, host: &Host, id: NodeId) -> Result<(), Error> {
        let (voters, progress) = (self.raft().configuration().voters, self.progress(host));
        let rest = voters.len() - 1;
        let alive = voters
            .iter()
            .filter(|voter| **voter != id.0)
            .filter(|voter| **voter == host.identity.id.0 || is_active(&progress, NodeId(**voter)))
            .count();
        if alive * 2 <= rest {
            let message = format!(
                "without member {id} only {alive} of {rest} voters would be alive: the cluster would stop"
            );
            return Err(Error::new(Code::Conflict, message)
                .hint("restart other members, or add and promote a new one first"));
        }
        let rest = voters.into_iter().map(NodeId).filter(|voter| *voter != id);
        let last = self.raft().log().last().0;
        super::demotion::check_caught_up(rest.collect(), host.identity.id, &progress, last)
    }

    pub(super) fn member(&self, id: NodeId) -> Result<&Member, Error> {
        if id.0 >= self.members.next_id && self.raft().has_pending_change() {
            // A new leader may not have applied an addition that was reported as done. A caller
            // that removes that member would take "not found" for done.
            return Err(super::demotion::change_in_progress());
        }
        self.members.get(id).ok_or_else(|| {
            Error::new(Code::NotFound, format!("there is no member {id}"))
                .hint("run `seaworthy cluster members`")
        })
    }

    /// Proposes a configuration change.
    fn propose_change(
        &mut self,
        host: &mut Host,
        change: ConfChange,
        responder: Option<Responder>,
        deadline: Instant,
    ) {
        let id = NodeId(change.node_id);
        let request =
            responder.map(|responder| self.requests.responders.add(responder.for_member(id)));
        let input = Input::ProposeChange {
            request,
            change,
            deadline,
        };
        self.step(host, input);
    }

    pub(super) fn progress(&self, host: &Host) -> BTreeMap<NodeId, Progress> {
        self.group.replica.progress(host.now())
    }

    /// Whether a member has nearly all entries.
    fn has_caught_up(&self, progress: &Progress) -> bool {
        progress.has_caught_up(self.raft().log().last().0)
    }

    /// Handles a node that asks to join: the leader admits it, other members forward the request.
    pub(super) fn on_join(
        &mut self,
        host: &mut Host,
        join: Join,
        reply: oneshot::Sender<Result<Joined, Error>>,
    ) {
        if self.raft().role() == Role::Leader {
            return self.admit(host, join, reply);
        }
        let Some(leader) = self.members.get(self.raft().leader()) else {
            let error = Error::new(Code::NoLeader, "there is no leader to admit a new member");
            return drop(reply.send(Err(error)));
        };
        let (transport, address) = (host.shared.transport.clone(), leader.peer.clone());
        let deadline = host.now().plus(host.shared.knobs.request_timeout);
        host.shared.tasks.spawn(async move {
            // The requester may have given up.
            drop(reply.send(transport.join(&address, join, deadline).await));
        });
    }

    /// Admits a node, or returns its identity if it is already a member.
    fn admit(
        &mut self,
        host: &mut Host,
        join: Join,
        reply: oneshot::Sender<Result<Joined, Error>>,
    ) {
        if let Some(known) = self.members.of_join(&join) {
            if known.name != join.name {
                let message = format!("this data directory belongs to member '{}'", known.name);
                let error = Error::new(Code::Conflict, message).hint("use that name");
                return drop(reply.send(Err(error)));
            }
            let created = self.shared.status.borrow().created.clone();
            let created = created.unwrap_or_default();
            let joined = Joined {
                cluster_id: host.identity.cluster_id.0,
                id: known.id,
                members: self.members.all.clone(),
                created_ms: created.at_ms,
                created_by: created.by,
                certificate: String::new(),
                // Until the new member has applied the log, it follows this.
                requires_auth: requires_auth(&self.shared),
            };
            return drop(reply.send(Ok(joined)));
        }
        // The response is sent when the change is applied; a second request of the same node
        // replaces the first.
        self.members
            .waiting
            .retain(|(waiting, _)| waiting.incarnation != join.incarnation);
        self.members.waiting.push((join, reply));
        self.advance_joins(host);
    }

    /// Periodic membership tasks of the leader.
    pub(super) fn run_membership_tasks(&mut self, host: &mut Host, now: Instant) {
        if self.raft().role() != Role::Leader || self.stopping.is_some() {
            self.members.waiting.clear();
            return self.forget_older_cluster();
        }
        self.advance_joins(host);
        self.promote_learners(host, now);
        self.update_addresses(host, now);
        self.check_older_cluster(host, now);
    }

    /// Records new addresses of members: this leader's own, and those that other members advertise
    /// and respond at.
    fn update_addresses(&mut self, host: &mut Host, now: Instant) {
        if now < self.members.next_address_update {
            return;
        }
        let addresses = host.shared.transport.addresses(host.identity.id);
        let moved =
            |member: &Member| with_new_addresses(member, addresses.get(&NodeId(member.id))?);
        let moved: Vec<Member> = self.members.all.iter().filter_map(moved).collect();
        for member in moved {
            self.members.next_address_update = now.plus(OWN_CHANGE_TIMEOUT);
            // Proposals that got lost are repeated by the next leader.
            self.propose_own(host, Op::MemberUpdate(member));
        }
    }

    /// Advances the admission of waiting nodes by one step.
    fn advance_joins(&mut self, host: &mut Host) {
        let waiting = std::mem::take(&mut self.members.waiting);
        for (join, reply) in waiting {
            if reply.is_closed() {
                continue;
            }
            if self.members.of_join(&join).is_some() {
                self.admit(host, join, reply);
                continue;
            }
            match self.propose_join(host, &join) {
                Ok(()) => self.members.waiting.push((join, reply)),
                Err(error) => drop(reply.send(Err(error))),
            }
        }
    }

    /// Proposes the next step that admits `join`: its incarnation, if an operator added it;
    /// otherwise a learner with a new id, which replaces a failed member or has a token.
    fn propose_join(&mut self, host: &mut Host, join: &Join) -> Result<(), Error> {
        self.members.check_uncontested()?;
        if self.is_level_changing() {
            return Ok(()); // Retried by the next periodic run.
        }
        self.check_joiner(join)?;
        check_lengths(&join.name, &join.peer, &join.http)?;
        let deadline = host.now().plus(OWN_CHANGE_TIMEOUT);
        let settings = Arc::clone(&self.shared.cluster.cluster().access.settings);
        if settings.requires_certificates {
            // Also for an expected member, and for one that lost its disk: it gets a certificate.
            check_token(&self.shared, join)?;
        }
        let is_expected = |member: &Member| member.name == join.name && member.incarnation == 0;
        let expected = self.members.find(is_expected).cloned();
        // Only an admission lets a token get a certificate.
        let needs_admission = !join.signing_request.is_empty();
        if let Some(expected) = expected {
            if needs_admission && self.admission(host, join)?.is_none() {
                return Ok(());
            }
            let member = Member {
                incarnation: join.incarnation,
                peer: join.peer.clone(),
                http: join.http.clone(),
                ..expected
            };
            // Proposals that got lost are repeated by the next periodic run.
            self.propose_own(host, Op::MemberUpdate(member));
            return Ok(());
        }
        let progress = self.progress(host);
        let named = || {
            self.members
                .all
                .iter()
                .filter(|member| member.name == join.name)
        };
        let is_alive = |member: &Member| {
            is_active(&progress, NodeId(member.id)) || member.id == host.identity.id.0
        };
        if named().any(is_alive) {
            let message = format!(
                "a member named '{}' is active with another data directory",
                join.name
            );
            return Err(Error::new(Code::Conflict, message)
                .hint("two nodes are configured with the same name"));
        }
        let token = if named().any(|member| member.peer == join.peer) {
            if settings.mode != AuthMode::Off {
                // A name and an address are no secrets, and a member can create any key.
                check_token(&self.shared, join)?;
            }
            // A node that lost its disk before it became a voter still becomes one.
            let earlier = named().map(|member| member.token).find(|token| *token != 0);
            if needs_admission && self.admission(host, join)?.is_none() {
                return Ok(());
            }
            earlier
        } else {
            // A node on another machine may be a copy of one that is only restarting: its name
            // alone is not enough.
            if let Some(known) = named().next().filter(|_| join.token.is_empty()) {
                return Err(other_address_error(known, join));
            }
            let Some(token) = self.admission_token(host, join)? else {
                return Ok(());
            };
            Some(token)
        };
        let member = Member {
            id: self.members.next_id,
            name: join.name.clone(),
            peer: join.peer.clone(),
            http: join.http.clone(),
            incarnation: join.incarnation,
            replaces: self.replaced_voter(&join.name),
            token: token.unwrap_or(0),
            etcd: String::new(), // Follows with the first change of addresses.
        };
        let change = conf_change(ConfChangeType::AddLearnerNode, &member);
        self.propose_change(host, change, None, deadline);
        Ok(())
    }

    /// Returns the token that admits `join`, which no operator added. None until the admission is
    /// applied; proposes it if necessary.
    fn admission_token(&mut self, host: &mut Host, join: &Join) -> Result<Option<u64>, Error> {
        if join.token.is_empty() {
            let message = format!("no member named '{}' is expected", join.name);
            return Err(Error::new(Code::Conflict, message).hint(
                "start it with a token (seaworthy cluster token create --role manager), \
                 or add it first: seaworthy cluster members add NAME --peer ... --http ...",
            ));
        }
        if let Some(known) = self.members.find(|member| member.peer == join.peer) {
            return Err(exists_error(known));
        }
        self.admission(host, join)
    }

    /// Returns the token of `join` once the log has recorded its use; proposes that if necessary.
    fn admission(&mut self, host: &mut Host, join: &Join) -> Result<Option<u64>, Error> {
        let (hash, incarnation) = (token_hash(&join.token), Incarnation(join.incarnation));
        let cluster = self.shared.cluster.cluster();
        if let Some(token) = cluster.access.admission(&hash, &join.name, incarnation) {
            return Ok(Some(token));
        }
        // The entry decides, but what is refused here would be refused there, too.
        check_token(&self.shared, join)?;
        let admission = access::Command::ManagerJoin {
            name: join.name.clone(),
            incarnation,
            token_hash: hash,
        };
        let json = serde_json::to_vec(&admission).expect("commands are plain data");
        // Proposals that got lost are repeated by the next periodic run; a duplicate has no effect.
        self.propose_own(host, Op::Cluster(ClusterOp { json: json.into() }));
        Ok(None)
    }

    /// Promotes learners that have caught up, if they replace a voter of the same name or joined
    /// with a token. The failed id is removed first, so that the quorum never includes a node that
    /// cannot respond.
    fn promote_learners(&mut self, host: &mut Host, now: Instant) {
        let (conf, progress) = (self.raft().configuration(), self.progress(host));
        let is_ready = |member: &&Member| {
            let known = progress.get(&NodeId(member.id));
            conf.learners.contains(&member.id)
                && known.is_some_and(|known| self.has_caught_up(known))
        };
        let ready: Vec<Member> = self.members.all.iter().filter(is_ready).cloned().collect();
        for learner in ready {
            let deadline = now.plus(OWN_CHANGE_TIMEOUT);
            let planned = match self.members.replaced_by(&learner) {
                Some(old) => self.plan_remove(host, NodeId(old.id)),
                None if learner.replaces != 0 || learner.token != 0 => Ok(promotion(learner)),
                None => continue,
            };
            if let Ok(change) = planned {
                self.propose_change(host, change, None, deadline);
            }
        }
    }

    /// Id of the voter called `name`, or of the voter that a learner of that name replaces; zero
    /// for none. It is stored in the new member's record, because the leader that removes the voter
    /// may fail before it promotes the new member.
    fn replaced_voter(&self, name: &str) -> u64 {
        let voters = self.raft().configuration().voters;
        let named = self.members.all.iter().filter(|member| member.name == name);
        let place = |member: &Member| {
            if voters.contains(&member.id) {
                member.id
            } else {
                member.replaces
            }
        };
        named.map(place).find(|id| *id != 0).unwrap_or(0)
    }
}

/// Whether the cluster requires authentication. Until that is in its state, the configuration with
/// which it was created decides.
fn requires_auth(shared: &Shared) -> bool {
    let access = Arc::clone(&shared.cluster.cluster().access.settings);
    let created = shared.status.borrow().created.clone();
    if access.is_set {
        access.mode == AuthMode::Required
    } else {
        created.is_some_and(|created| created.requires_auth)
    }
}

fn check_lengths(name: &str, peer: &str, http: &str) -> Result<(), Error> {
    for (field, len) in [
        ("name", name.len()),
        ("peer", peer.len()),
        ("http", http.len()),
    ] {
        if len > FIELD_LEN_MAX {
            let message = format!("`{field}` has {len} bytes: use at most {FIELD_LEN_MAX}");
            return Err(Error::new(Code::InvalidArgument, message));
        }
    }
    Ok(())
}

/// Checks that a node has a valid manager token, as far as this leader knows.
fn check_token(shared: &Shared, join: &Join) -> Result<(), Error> {
    let cluster = shared.cluster.cluster();
    let now_ms = shared.host.env.clock.wall_ms().max(cluster.newest_ms());
    let (hash, incarnation) = (token_hash(&join.token), Incarnation(join.incarnation));
    let checked = cluster
        .access
        .may_join(&join.name, incarnation, &hash, now_ms);
    checked
        .map(drop)
        .map_err(|refused| Error::new(Code::Forbidden, refused.message))
}

/// The record of `member` with the addresses that it advertises. None if nothing changes, if an
/// address is too long, or if the member has not joined yet.
fn with_new_addresses(member: &Member, named: &Addresses) -> Option<Member> {
    let mut moved = member.clone();
    for (recorded, named) in [
        (&mut moved.peer, &named.peer),
        (&mut moved.http, &named.http),
    ] {
        if !named.is_empty() {
            named.clone_into(recorded);
        }
    }
    moved.etcd.clone_from(&named.etcd);
    let fits = [&moved.peer, &moved.http, &moved.etcd]
        .iter()
        .all(|address| address.len() <= FIELD_LEN_MAX);
    (fits && member.incarnation != 0 && moved != *member).then_some(moved)
}

/// Builds a configuration change that contains the member's record.
pub(super) fn conf_change(kind: ConfChangeType, member: &Member) -> ConfChange {
    let mut change = ConfChange::default();
    change.set_change_type(kind);
    change.node_id = member.id;
    change.context = member.encode_to_vec().into();
    change
}

/// The change that makes `learner` a voter, which replaces nobody any more.
fn promotion(learner: Member) -> ConfChange {
    let voter = Member {
        replaces: 0,
        ..learner
    };
    conf_change(ConfChangeType::AddNode, &voter)
}

fn exists_error(Member { id, name, peer, .. }: &Member) -> Error {
    let message = format!("member {id} already exists: '{name}' at {peer}");
    Error::new(Code::Conflict, message).hint("remove it first")
}

/// Error of a node that has the name of an inactive member but another address, and no token.
fn other_address_error(known: &Member, join: &Join) -> Error {
    let (name, peer, own) = (&known.name, &known.peer, &join.peer);
    let message = format!(
        "member '{name}' is unreachable at {peer}, and this node has a different address, {own}"
    );
    Error::new(Code::Conflict, message).hint(
        "if this machine replaces that member, start it with a token (seaworthy cluster token create --role manager); \
         otherwise use another name",
    )
}

/// Whether the leader was recently in contact with a member.
fn is_active(progress: &BTreeMap<NodeId, Progress>, id: NodeId) -> bool {
    progress.get(&id).is_some_and(|follower| follower.active)
}
