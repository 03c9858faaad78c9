//! How a node becomes a member: it bootstraps a cluster together with the other founding members,
//! or joins an existing one.

use crate::Shared;
use crate::startup::join_certificate::PendingCertificate;
use crate::startup::{BootstrapRecord, StartupAborted};
use base::config::MemberConfig;
use base::error::{Code, Error};
use base::feature_level::{self, Release};
use base::member::Member;
use base::types::{ClusterId, ClusterOrigin, Incarnation, NodeId};
use identity::JoinToken;
use manager_api::{Condition, Request};
use prost::Message;
use rt::Event;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use transport::wire::{Join, ProbeAnswer};
use transport::{Identity, Inbound};

/// Pause between two rounds of probes to the other founding members.
const PROBE_PAUSE: Duration = Duration::from_millis(200);

/// What to do with a node that started without data, and that an older cluster calls.
const HOW_TO_REJOIN: &str = "If this node has lost its disk: stop it, list the other managers in cluster.members, set cluster.join = true, \
     and start it, with a token if their cluster requires authentication (seaworthy cluster token create --role manager). \
     If it has created a new cluster meanwhile, save what was written there before the stop, and move its data directory away before the start. \
     If other founding members have lost their disks too, stop all of them before you start the first";

/// The callers that have answered a probe, by peer address. Each has the cluster of which it has
/// ever listed this node as a member, or none.
type Listings = BTreeMap<String, Option<ClusterId>>;

/// The identity of a node in a cluster.
pub struct ClusterIdentity {
    pub cluster: ClusterId,
    /// Id of the node in the cluster.
    pub id: NodeId,
    /// Members at that time: the founding members, or those of the cluster that the node joined.
    pub members: Vec<Member>,
    /// True if the node joined an existing cluster.
    pub joined: bool,
    /// When and by whom the cluster was bootstrapped.
    pub origin: ClusterOrigin,
}

/// Bootstraps a cluster with the other founding members, or joins one. Meanwhile answers probes and
/// rejects requests.
pub(crate) async fn find_cluster(
    shared: &Shared,
    incarnation: Incarnation,
    lost: Option<String>,
    requests: &mut mpsc::Receiver<Request>,
    inbox: &mut mpsc::Receiver<Inbound>,
) -> Result<ClusterIdentity, StartupAborted> {
    if let Some(reason) = &lost {
        shared.host.metrics.data_lost.set(1.0);
        shared.host.metrics.report_corruption("its Raft log");
        shared.host.env.journal.record(Event::Recovered {
            detail: reason.clone(),
        });
        shared.set_condition(Condition::Rejoining {
            reason: reason.clone(),
        });
    }
    let early = startup_probe_answer(shared, incarnation, lost.as_deref());
    let listings = watch::Sender::new(Listings::new());
    let answer = || {
        let mut answer = early.clone();
        if answer.lost.is_empty() {
            // The other founding members may not have been called yet.
            answer.lost = sign_of_old_cluster(shared, &listings.borrow()).unwrap_or_default();
            answer.suspects_old_cluster = !answer.lost.is_empty();
        }
        answer
    };
    // An answer lets the other founding members bootstrap, so it waits for calls as they do.
    let clock = &shared.host.env.clock;
    let is_one_of_several = early.founders.len() > 1 && lost.is_none();
    let answers_from = clock.now().plus(shared.host.knobs.reconnect_max);
    let seek = bootstrap_or_join(shared, incarnation, lost, &listings);
    tokio::pin!(seek);
    loop {
        let next_inbound = async {
            if is_one_of_several && clock.now() < answers_from {
                clock.sleep_until(answers_from).await;
            }
            inbox.recv().await
        };
        tokio::select! {
            biased; // The result first; then requests, which include a stop; then peers.
            identity = &mut seek => return identity.map_err(StartupAborted::Failed),
            request = requests.recv() => reject_during_startup(request)?,
            inbound = next_inbound => respond_during_startup(answer, inbound),
        }
    }
}

/// Probes other nodes until this node has bootstrapped or joined a cluster.
async fn bootstrap_or_join(
    shared: &Shared,
    incarnation: Incarnation,
    lost: Option<String>,
    listings: &watch::Sender<Listings>,
) -> Result<ClusterIdentity, String> {
    let config = &shared.host.config;
    let me = shared.host.config.as_member();
    let founders = founding_members(shared);
    let others: Vec<&MemberConfig> = founders
        .iter()
        .filter(|founder| founder.name != me.name)
        .collect();
    let wait = caller_timeout(shared, &others);
    let founds_from = shared.host.env.clock.now().plus(wait);
    loop {
        let callers = callers(shared, &others);
        let mut answers = Vec::new();
        let mut silent = Vec::new();
        let mut refusals = Vec::new();
        for other in &others {
            match shared.host.transport.probe(&other.peer).await {
                Ok(answer) => answers.push((*other, answer)),
                Err(_) => silent.push(other.name.clone()),
            }
        }
        for caller in &callers {
            // A caller that is starting does not know its members yet.
            let has_members =
                |answer: &ProbeAnswer| answer.cluster_id != 0 && !answer.members.is_empty();
            let probed = shared.host.transport.probe(&caller.peer).await;
            let Some(mut answer) = probed.ok().filter(has_members) else {
                continue;
            };
            if config.requires_auth() {
                // Anybody can answer a probe: only a join, which is verified, gives an identity.
                answer.founders.clear();
            }
            // Some nodes only call this address because another node had it before: use the answer
            // only if it lists this node as a member.
            let is_listed = answer.members.iter().any(|member| member.name == me.name);
            listings.send_modify(|listings| {
                let listing = listings.entry(caller.peer.clone()).or_default();
                *listing = is_listed
                    .then_some(ClusterId(answer.cluster_id))
                    .or(*listing);
            });
            if is_listed && may_join_callers(shared) {
                answers.push((caller, answer));
            } else if is_listed {
                refusals.push(needs_token(caller));
            }
        }
        for (other, answer) in answers.iter().filter(|(_, answer)| answer.cluster_id != 0) {
            // A node that lost its data does not take part in a bootstrap, whatever the others
            // decided.
            let own = own_identity(shared, incarnation, answer);
            if let Some(identity) = own.filter(|_| lost.is_none()) {
                // The others have bootstrapped before this node knew of its older cluster.
                if is_listed_elsewhere(shared, &listings.borrow(), identity.cluster) {
                    let sign = sign_of_old_cluster(shared, &listings.borrow());
                    refusals.extend(sign.map(|sign| format!("it waits for {sign}")));
                    continue;
                }
                return Ok(identity);
            }
            match join(shared, incarnation, &other.peer).await {
                Ok(identity) => return Ok(identity),
                Err(error) => refusals.push(format!("{} reports: {error}", other.name)),
            }
        }
        let all_fresh = answers.len() == others.len()
            && refusals.is_empty()
            && answers.iter().all(|(_, answer)| answer.cluster_id == 0);
        let objection = all_fresh
            .then(|| bootstrap_obstacle(&founders, &answers))
            .flatten();
        // A directory that had data must not bootstrap a cluster: its old cluster may still exist.
        let may_found = all_fresh && !config.cluster.join && lost.is_none() && objection.is_none();
        let old_cluster = sign_of_old_cluster(shared, &listings.borrow());
        if may_found && old_cluster.is_none() && shared.host.env.clock.now() >= founds_from {
            let now_ms = shared.host.env.clock.wall_ms();
            let level = common_level(shared.host.knobs.bootstrap_level(), &answers);
            let mut identity =
                compute_identity(&founders, &me.name, incarnation, &answers, level, now_ms);
            identity.origin.requires_auth = config.requires_auth();
            return Ok(identity);
        }
        let waiting_for = match (old_cluster, objection) {
            _ if all_fresh && lost.is_some() => no_member_with_data(),
            (Some(sign), _) if all_fresh && !config.cluster.join => sign,
            _ if may_found => "a check whether this node belongs to an existing cluster".to_owned(),
            (_, Some(objection)) if !config.cluster.join => objection,
            _ => waiting_for(&silent, &refusals),
        };
        shared.set_condition(match &lost {
            None => Condition::Starting { waiting_for },
            Some(reason) => Condition::Rejoining {
                reason: format!("{reason}; waiting for {waiting_for}"),
            },
        });
        shared.host.env.clock.sleep(PROBE_PAUSE).await;
    }
}

/// How long this node waits for calls before it bootstraps a cluster. The founding members of a
/// cluster that grew may all have lost their disks. The other members call them all the time.
fn caller_timeout(shared: &Shared, others: &[&MemberConfig]) -> Duration {
    if others.is_empty() {
        shared.host.knobs.connect_timeout + shared.host.knobs.reconnect_max
    } else {
        // A call to any of them is enough, and each answers probes only after this time.
        shared.host.knobs.reconnect_max
    }
}

/// What a node that would bootstrap a cluster waits for instead, because it may be a member of
/// one. A caller that has fallen silent still counts: it may only be restarting.
fn sign_of_old_cluster(shared: &Shared, listings: &Listings) -> Option<String> {
    let mut callers = outside_callers(shared).into_iter();
    let caller = callers.find(|caller| listings.get(&caller.peer) != Some(&None))?;
    let sign = if may_join_callers(shared) {
        let MemberConfig { name, peer, .. } = caller;
        format!("{name} at {peer} has contacted this node as a member, and is now unreachable")
    } else {
        needs_token(&caller)
    };
    Some(format!(
        "the cluster that this node may belong to: {sign}. To create a new cluster instead, stop \
         those nodes or change listen.peer, and restart this node"
    ))
}

/// Whether a caller has listed this node as a member of another cluster than `cluster`.
fn is_listed_elsewhere(shared: &Shared, listings: &Listings, cluster: ClusterId) -> bool {
    let listing = |caller: MemberConfig| *listings.get(&caller.peer)?;
    let mut clusters = outside_callers(shared).into_iter().filter_map(listing);
    clusters.any(|theirs| theirs != cluster)
}

/// Callers besides the other founding members, which may spell their addresses differently.
fn outside_callers(shared: &Shared) -> Vec<MemberConfig> {
    let founders = founding_members(shared);
    let others = founders
        .iter()
        .filter(|founder| founder.name != shared.host.config.name);
    let others: Vec<&MemberConfig> = others.collect();
    let mut callers = callers(shared, &others);
    callers.retain(|caller| !others.iter().any(|other| other.name == caller.name));
    callers
}

/// Whether this node may join the cluster of a caller that its configuration does not list. Anybody
/// can call, so a node that requires authentication must be able to verify that cluster.
fn may_join_callers(shared: &Shared) -> bool {
    let token = config_token(shared).parse::<JoinToken>();
    !shared.host.config.requires_auth() || token.is_ok_and(|token| token.authority().is_some())
}

fn needs_token(caller: &MemberConfig) -> String {
    let (name, peer) = (&caller.name, &caller.peer);
    format!(
        "{name} at {peer} has contacted this node as a member, which cannot be verified. \
         {HOW_TO_REJOIN}"
    )
}

/// Nodes that have called this node as a member of their cluster, except `others`, which are probed
/// anyway.
fn callers(shared: &Shared, others: &[&MemberConfig]) -> Vec<MemberConfig> {
    let callers = shared.peer_policy.callers().into_iter();
    let callers = callers.filter(|(_, peer)| !others.iter().any(|other| other.peer == *peer));
    callers
        .map(|(name, peer)| MemberConfig {
            name,
            peer,
            http: String::new(),
        })
        .collect()
}

/// Checks whether members of an older cluster still call this node, although it bootstrapped a new
/// cluster of `founders`. Returns what that means and what to do. It happens if their disks were
/// lost and the other members started later.
pub(crate) async fn find_older_cluster(
    shared: &Shared,
    me: &Identity,
    founders: &[Member],
) -> Option<String> {
    // Another founding member can have another cluster id after an interrupted bootstrap.
    let is_other_founder =
        |name: &str| name != me.name && founders.iter().any(|founder| founder.name == name);
    let mut callers = callers(shared, &[]);
    callers.retain(|caller| !is_other_founder(&caller.name));
    for caller in callers {
        let Ok(answer) = shared.host.transport.probe(&caller.peer).await else {
            continue;
        };
        let theirs = ClusterId(answer.cluster_id);
        let counts = answer.members.iter().any(|member| member.name == me.name);
        if theirs.0 != 0 && theirs != me.cluster_id && counts {
            let (ours, name, other, peer) = (me.cluster_id, &me.name, &caller.name, &caller.peer);
            let all: Vec<&str> = founders
                .iter()
                .map(|founder| founder.name.as_str())
                .collect();
            let all = all.join("', '");
            return Some(format!(
                "this node started without data and created cluster {ours}, but {other} at {peer} has '{name}' as a member of cluster {theirs}. \
                 {HOW_TO_REJOIN}. \
                 To keep the new cluster: remove '{all}' from the older cluster or stop its members, and restart this node"
            ));
        }
    }
    None
}

/// The founding members in this node's configuration, including this node unless it is configured
/// to join.
fn founding_members(shared: &Shared) -> Vec<MemberConfig> {
    let cluster = &shared.host.config.cluster;
    let mut founders = cluster.members.clone();
    if !cluster.join
        && !founders
            .iter()
            .any(|founder| founder.name == shared.host.config.name)
    {
        founders.push(shared.host.config.as_member());
    }
    founders
}

/// Why this node does not bootstrap a cluster with the nodes that answered, none of which is a
/// member of one; none if it may.
fn bootstrap_obstacle(
    founders: &[MemberConfig],
    answers: &[(&MemberConfig, ProbeAnswer)],
) -> Option<String> {
    let mut ours: Vec<&str> = founders
        .iter()
        .map(|founder| founder.name.as_str())
        .collect();
    ours.sort_unstable();
    // That cluster may be alive: the advice for lost data would stop or destroy it.
    let mut reports = answers.iter();
    if let Some((other, answer)) = reports.find(|(_, answer)| answer.suspects_old_cluster) {
        let (name, why) = (&other.name, &answer.lost);
        return Some(format!("{name}, which is waiting for {why}"));
    }
    let lost = |(_, answer): &&(&MemberConfig, ProbeAnswer)| !answer.lost.is_empty();
    if let Some((other, answer)) = answers.iter().find(lost) {
        let (name, why) = (&other.name, &answer.lost);
        return Some(format!("{}; {name} reports: {why}", no_member_with_data()));
    }
    answers.iter().find_map(|(other, answer)| {
        let name = &other.name;
        if answer.name != *name {
            let (peer, found) = (&other.peer, &answer.name);
            return Some(format!("{name}, but the node at {peer} is named {found}"));
        }
        if answer.bootstrap_level < feature_level::MIN {
            return Some(format!(
                "{name}, whose version is too old: install this version there"
            ));
        }
        let theirs = answer.founders.iter().map(|founder| founder.name.as_str());
        let mut theirs: Vec<&str> = theirs.collect();
        theirs.sort_unstable();
        (theirs != ours).then(|| {
            let (ours, theirs) = (ours.join(", "), theirs.join(", "));
            format!(
                "founding members with the same cluster.members: {name} has '{theirs}', this node has '{ours}'"
            )
        })
    })
}

/// What a node waits for if there was a cluster and no founding member has its data.
fn no_member_with_data() -> String {
    "a founding member that still has the cluster's data: none has, and no new cluster is created \
     while data of the old one remains. To restore the old cluster, stop the managers and put \
     back the data directories of a quorum, from where they were moved to or from a backup. To \
     create a new cluster without its data, stop the managers, empty all data directories, and \
     start the managers"
        .to_owned()
}

/// Describes what a node without a cluster waits for.
pub(crate) fn waiting_for(silent: &[String], refusals: &[String]) -> String {
    match (silent, refusals) {
        // All members report the same, because the leader decides.
        (_, [.., last]) => format!("a member that admits it; {last}"),
        ([_, ..], []) => format!("members that do not respond: {}", silent.join(", ")),
        ([], []) => {
            "a cluster to join: every listed member responds, but none belongs to a cluster"
                .to_owned()
        }
    }
}

/// The identity that the founding map has for this data directory.
fn own_identity(
    shared: &Shared,
    incarnation: Incarnation,
    answer: &ProbeAnswer,
) -> Option<ClusterIdentity> {
    let own = answer.founders.iter().find(|founder| {
        founder.name == shared.host.config.name && founder.incarnation == incarnation.0
    })?;
    Some(ClusterIdentity {
        cluster: ClusterId(answer.cluster_id),
        id: NodeId(own.id),
        members: answer.founders.clone(),
        joined: false,
        origin: ClusterOrigin {
            requires_auth: shared.host.config.requires_auth(),
            ..origin_of(&answer.founders, shared.host.env.clock.wall_ms())
        },
    })
}

fn origin_of(members: &[Member], at_ms: u64) -> ClusterOrigin {
    let by = members.iter().map(|member| member.name.clone()).collect();
    ClusterOrigin {
        at_ms,
        by,
        requires_auth: false,
    }
}

/// Asks to join the cluster through `address`.
pub(crate) async fn join(
    shared: &Shared,
    incarnation: Incarnation,
    address: &str,
) -> Result<ClusterIdentity, Error> {
    // In the spelling that the members have recorded, if this node was a member: otherwise it does
    // not get its place back.
    let me = shared.host.config.as_member();
    let release = Release::own(shared.host.knobs.feature_level_max);
    let token = config_token(shared);
    let certificate = PendingCertificate::new(shared, &token);
    let signing_request = certificate.as_ref().map(|pending| pending.request.clone());
    let join = Join {
        name: me.name,
        peer: me.peer,
        http: me.http,
        incarnation: incarnation.0,
        token,
        version: release.version,
        level_max: release.level_max,
        signing_request: signing_request.unwrap_or_default(),
    };
    let now = shared.host.env.clock.now();
    let deadline = now.plus(shared.host.knobs.request_timeout);
    let joined = shared.host.transport.join(address, join, deadline).await?;
    if let Some(certificate) = certificate {
        certificate.accept(shared, &joined).await?;
    }
    Ok(ClusterIdentity {
        cluster: ClusterId(joined.cluster_id),
        id: NodeId(joined.id),
        members: joined.members,
        joined: true,
        origin: ClusterOrigin {
            at_ms: joined.created_ms,
            by: joined.created_by,
            requires_auth: joined.requires_auth,
        },
    })
}

/// The configured token; empty if there is none.
fn config_token(shared: &Shared) -> String {
    let token = shared.host.config.cluster.token.as_ref();
    token.map(|text| text.0.clone()).unwrap_or_default()
}

/// The highest feature level at which this node and the other founding members can bootstrap.
fn common_level(own: u32, answers: &[(&MemberConfig, ProbeAnswer)]) -> u32 {
    let levels = answers.iter().map(|(_, answer)| answer.bootstrap_level);
    levels.fold(own, u32::min)
}

/// The result of the bootstrap, which every founding member computes identically: ids in the order
/// of names, and a cluster id that hashes all of it. Each member's addresses are in its own
/// spelling, because configurations may differ in it.
fn compute_identity(
    founders: &[MemberConfig],
    me: &str,
    incarnation: Incarnation,
    answers: &[(&MemberConfig, ProbeAnswer)],
    level: u32,
    now_ms: u64,
) -> ClusterIdentity {
    let member = |config: &MemberConfig| {
        let answer = answers
            .iter()
            .find(|(founder, _)| founder.name == config.name);
        let (incarnation, own) = answer.map_or((incarnation.0, None), |(_, answer)| {
            let own = answer.founders.iter().find(|own| own.name == config.name);
            (answer.incarnation, own)
        });
        Member {
            name: config.name.clone(),
            peer: own.map_or(&config.peer, |own| &own.peer).clone(),
            http: own.map_or(&config.http, |own| &own.http).clone(),
            incarnation,
            ..Member::default()
        }
    };
    let mut members: Vec<Member> = founders.iter().map(member).collect();
    members.sort_by(|a, b| a.name.cmp(&b.name));
    for (place, member) in members.iter_mut().enumerate() {
        member.id = place as u64 + 1;
    }
    let cluster = cluster_id(&members, level);
    let own = members
        .iter()
        .find(|member| member.name == me)
        .expect("this node is a founding member");
    ClusterIdentity {
        cluster,
        id: NodeId(own.id),
        origin: origin_of(&members, now_ms),
        members,
        joined: false,
    }
}

/// The id of a cluster that `members` bootstrap at the feature level `level`.
///
/// The id covers everything that determines the initial state. Founding members that disagree, for
/// example after an upgrade in the middle of the bootstrap, get different ids and reject each
/// other, instead of applying one log to different states.
fn cluster_id(members: &[Member], level: u32) -> ClusterId {
    // Without the time, which differs between the founding members.
    let record = BootstrapRecord {
        members: members.to_vec(),
        ..BootstrapRecord::default()
    };
    // Level 1 has the seed 0, which gives the ids of version 0.1.
    let seed = u64::from(level - 1);
    ClusterId(xxhash_rust::xxh3::xxh3_64_with_seed(&record.encode_to_vec(), seed) | 1)
}

/// The feature level at which `founders` bootstrapped `cluster`. A node that rebuilds its store
/// from the whole log must start there, whichever version it runs now.
pub(super) fn initial_level(cluster: ClusterId, founders: &[Member]) -> u32 {
    // A cluster that 0.1 has founded began at level 1.
    (1..=feature_level::MAX)
        .find(|level| cluster_id(founders, *level) == cluster)
        .unwrap_or(feature_level::MIN)
}

/// Rejects a request that arrives during startup.
pub(crate) fn reject_during_startup(request: Option<Request>) -> Result<(), StartupAborted> {
    let error = || {
        Error::new(Code::NoLeader, "this node is still starting")
            .hint("/health shows what it waits for")
    };
    match request {
        None => {
            return Err(StartupAborted::Stopped(
                "all handles of the node were dropped".to_owned(),
            ));
        }
        Some(Request::Stop { reason }) => return Err(StartupAborted::Stopped(reason)),
        Some(Request::Propose { reply, .. }) => drop(reply.send(Err(error()))),
        Some(Request::Read { reply, .. }) => drop(reply.send(Err(error()))),
        Some(Request::ReadTxn { reply, .. }) => drop(reply.send(Err(error()))),
        Some(Request::History { reply, .. }) => drop(reply.send(Err(error()))),
        Some(Request::SiteFeed { reply, .. }) => drop(reply.send(Err(error()))),
        Some(Request::Leases { reply, .. }) => drop(reply.send(Err(error()))),
        Some(Request::Change { reply, .. }) => drop(reply.send(Err(error()))),
        Some(Request::Repair(request)) => request.fail(error()),
        Some(Request::Dispatch { reply, .. }) => drop(reply.send(Err(error()))),
        Some(Request::Snapshot { reply }) => drop(reply.send(Err(error()))),
        Some(Request::ReadLog { reply, .. }) => drop(reply.send(Err(error()))),
    }
    Ok(())
}

/// Response to probes during startup.
fn startup_probe_answer(
    shared: &Shared,
    incarnation: Incarnation,
    lost: Option<&str>,
) -> ProbeAnswer {
    let founder = |founder: MemberConfig| Member {
        name: founder.name,
        peer: founder.peer,
        http: founder.http,
        ..Member::default()
    };
    let founders = if shared.host.config.cluster.join {
        Vec::new()
    } else {
        founding_members(shared)
    };
    ProbeAnswer {
        name: shared.host.config.name.clone(),
        incarnation: incarnation.0,
        founders: founders.into_iter().map(founder).collect(),
        lost: lost.unwrap_or_default().to_owned(),
        bootstrap_level: shared.host.knobs.bootstrap_level(),
        ..ProbeAnswer::default()
    }
}

/// Answers a peer during startup.
fn respond_during_startup(answer: impl FnOnce() -> ProbeAnswer, inbound: Option<Inbound>) {
    match inbound {
        Some(Inbound::Probe { reply }) => drop(reply.send(answer())),
        Some(Inbound::Join { reply, .. }) => {
            let error = Error::new(Code::NoLeader, "this node is still starting");
            drop(reply.send(Err(error)));
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::feature_level::{MAX, MIN};

    fn founder(name: &str, peer: &str) -> MemberConfig {
        MemberConfig {
            name: name.to_owned(),
            peer: peer.to_owned(),
            http: format!("{name}:1"),
        }
    }

    /// Response of a new node called `name` whose configuration lists `founders`.
    fn new_node_answer(name: &str, founders: &[MemberConfig]) -> ProbeAnswer {
        let member = |founder: &MemberConfig| Member {
            name: founder.name.clone(),
            peer: founder.peer.clone(),
            http: founder.http.clone(),
            ..Member::default()
        };
        ProbeAnswer {
            name: name.to_owned(),
            incarnation: u64::from(name.as_bytes()[1]),
            founders: founders.iter().map(member).collect(),
            bootstrap_level: MAX,
            ..ProbeAnswer::default()
        }
    }

    #[test]
    fn founding_members_may_spell_addresses_differently() {
        let first = [founder("n1", "10.0.0.1:7"), founder("n2", "two:7")];
        let second = [founder("n1", "one:7"), founder("n2", "10.0.0.2:7")];
        let incarnation = |name: &str| Incarnation(new_node_answer(name, &[]).incarnation);
        let answers = [(&first[1], new_node_answer("n2", &second))];
        assert_eq!(bootstrap_obstacle(&first, &answers), None);
        let at_first = compute_identity(&first, "n1", incarnation("n1"), &answers, MAX, 5);
        let answers = [(&second[0], new_node_answer("n1", &first))];
        let at_second = compute_identity(&second, "n2", incarnation("n2"), &answers, MAX, 6);
        assert_eq!(at_first.cluster, at_second.cluster);
        assert_eq!(at_first.members, at_second.members);
        assert_eq!(at_second.members[0].peer, "10.0.0.1:7", "as n1 spells it");
        assert_eq!((at_first.id, at_second.id), (NodeId(1), NodeId(2)));
        assert_eq!(at_first.origin.by, ["n1", "n2"]);
    }

    #[test]
    fn a_new_cluster_starts_at_the_level_of_its_oldest_founder() {
        let founders = [founder("n1", "a"), founder("n2", "b")];
        let level_with = |bootstrap_level| {
            let answer = ProbeAnswer {
                bootstrap_level,
                ..new_node_answer("n2", &founders)
            };
            let answers = [(&founders[1], answer)];
            let level = common_level(MAX, &answers);
            let identity = compute_identity(&founders, "n1", Incarnation(1), &answers, level, 5);
            initial_level(identity.cluster, &identity.members)
        };
        assert_eq!(level_with(MIN), MIN);
        assert_eq!(level_with(MAX), MAX);
        assert_eq!(level_with(MAX + 1), MAX);
    }

    #[test]
    fn no_bootstrap_with_a_founder_that_is_too_old() {
        let founders = [founder("n1", "a"), founder("n2", "b")];
        let answer = ProbeAnswer {
            bootstrap_level: MIN - 1,
            ..new_node_answer("n2", &founders)
        };
        let obstacle = bootstrap_obstacle(&founders, &[(&founders[1], answer)]).unwrap();
        assert!(obstacle.contains("n2, whose version is too old"));
    }

    #[test]
    fn no_bootstrap_with_different_lists_of_members() {
        let ours = [founder("n1", "a"), founder("n2", "b")];
        let theirs = [ours[0].clone(), ours[1].clone(), founder("n3", "c")];
        let objects = |answer| bootstrap_obstacle(&ours, &[(&ours[1], answer)]).unwrap_or_default();
        let message = objects(new_node_answer("n2", &theirs));
        assert!(
            message.contains("n2 has 'n1, n2, n3', this node has 'n1, n2'"),
            "{message}"
        );
        assert!(
            objects(new_node_answer("n2", &[])).contains("n2 has ''"),
            "it is configured to join"
        );
        assert!(objects(new_node_answer("n9", &ours)).contains("is named n9"));
        let swapped = [ours[1].clone(), ours[0].clone()];
        assert_eq!(objects(new_node_answer("n2", &swapped)), "");
    }

    #[test]
    fn no_bootstrap_with_a_node_that_lost_its_data() {
        let ours = [founder("n1", "a"), founder("n2", "b")];
        let lost = ProbeAnswer {
            lost: "the log is missing".to_owned(),
            ..new_node_answer("n2", &ours)
        };
        let message = bootstrap_obstacle(&ours, &[(&ours[1], lost)]).unwrap();
        assert!(
            message.contains("n2 reports: the log is missing"),
            "{message}"
        );
        assert!(!message.contains("  "), "{message}");
    }
}
