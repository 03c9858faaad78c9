//! Tests of whole nodes over real sockets: how members find each other after a restart, and what
//! each reports.
#![expect(
    clippy::disallowed_methods,
    reason = "tests build their runtime, and remove directories"
)]

use crate::testing::put_command;
use crate::testing::{self, Running};
use base::config::{Config, MemberConfig};
use base::error::Code;
use base::knobs::Knobs;
use base::types::Consistency;
use base::types::{NodeId, Revision, Role};
use kv::HistoryQuery;
use kv::command::Get;
use manager_api::{Condition, Status};
use restore::{ArchivedLog, NewCluster, begin_from_snapshot};
use rt::{TaskGroup, real};
use state::MemberChange;
use std::path::Path;
use std::time::Duration;
use transport::wire::{FrameReader, FrameWriter, Kind, Reason, Reject};

/// Longer than any step here takes.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) fn founder(name: &str, peer: &str) -> MemberConfig {
    MemberConfig {
        name: name.to_owned(),
        peer: peer.to_owned(),
        http: format!("{name}:1"),
    }
}

/// An unused address.
pub(crate) fn free() -> String {
    test_ports::address().to_string()
}

/// Starts the node called `name` in `home`, with its peer listener at `peer`.
pub(crate) async fn start(
    home: &Path,
    (name, peer): (&str, &str),
    members: &[MemberConfig],
    joins: bool,
) -> Running {
    start_with(home, (name, peer), members, joins, Knobs::default()).await
}

pub(crate) async fn start_with(
    home: &Path,
    (name, peer): (&str, &str),
    members: &[MemberConfig],
    joins: bool,
    knobs: Knobs,
) -> Running {
    let mut config = Config::single_node(home);
    config.name = name.to_owned();
    config.data_dir = home.join(name);
    config.listen.peer = peer.to_owned();
    config.cluster.join = joins;
    config.cluster.members = members.to_vec();
    let knobs = Knobs {
        peer_idle_timeout: Duration::from_millis(500),
        ..knobs
    };
    // Each process has its own random streams.
    let env = real::env(name).unwrap();
    testing::start(env, config, knobs).await.unwrap()
}

/// Waits until the status of `node` matches `wanted`.
pub(crate) async fn wait_for_status(node: &Running, wanted: impl FnMut(&Status) -> bool) -> Status {
    let mut status = node.handle.subscribe_status();
    let clock = real::env("until").unwrap().clock;
    let met = clock.timeout(WAIT_TIMEOUT, status.wait_for(wanted)).await;
    met.expect("the status is reached in time").unwrap().clone()
}

pub(crate) async fn stop(node: Running) {
    node.handle.stop("test").await;
    node.ended().await;
}

/// The first member of a cluster, which has no other members configured and is the only voter, and
/// a learner that joined it.
async fn with_learner(home: &Path, first: &str, second: &str) -> (Running, Running) {
    let n1 = start(home, ("n1", first), &[], false).await;
    let old = wait_for_status(&n1, |status| status.role == Role::Leader).await;
    let add = MemberChange::Add {
        name: "n2".to_owned(),
        peer: second.to_owned(),
        http: "127.0.0.1:1".to_owned(),
    };
    n1.handle.change_members(add, None).await.unwrap();
    let n2 = start(home, ("n2", second), &[founder("n1", first)], true).await;
    let joined = wait_for_status(&n2, |status| {
        status.leader.0 != 0 && status.applied_index.0 > 0
    })
    .await;
    assert_eq!(joined.cluster_id, old.cluster_id);
    (n1, n2)
}

/// The first member has no other members configured. When its disk is lost, the others still exist.
#[tokio::test]
async fn the_first_member_without_its_disk_does_not_bootstrap_another_cluster() {
    let home = tempfile::tempdir().unwrap();
    let (first, second) = (free(), free());
    let (n1, n2) = with_learner(home.path(), &first, &second).await;
    stop(n1).await;
    std::fs::remove_dir_all(home.path().join("n1")).unwrap();
    let n1 = start(home.path(), ("n1", &first), &[], false).await;
    let decided = wait_for_status(&n1, |status| match &status.condition {
        Condition::Starting { waiting_for } => waiting_for.contains("n2 reports"),
        _ => true,
    });
    let condition = decided.await.condition;
    // It was the only voter: there is no leader that could admit it.
    assert!(
        matches!(condition, Condition::Starting { .. }),
        "{condition:?}"
    );
    stop(n1).await;
    stop(n2).await;
}

/// The other members were down when it started.
#[tokio::test]
async fn a_new_cluster_next_to_an_older_one_refuses_writes_with_the_reason() {
    let home = tempfile::tempdir().unwrap();
    let (first, second) = (free(), free());
    let (n1, n2) = with_learner(home.path(), &first, &second).await;
    stop(n1).await;
    stop(n2).await;
    std::fs::remove_dir_all(home.path().join("n1")).unwrap();
    let n1 = start(home.path(), ("n1", &first), &[], false).await;
    wait_for_status(&n1, |status| status.role == Role::Leader).await;

    let n2 = start(home.path(), ("n2", &second), &[founder("n1", &first)], true).await;
    let contested = |status: &Status| matches!(status.condition, Condition::Contested { .. });
    let message = format!("{:?}", wait_for_status(&n1, contested).await.condition);
    assert!(
        message.contains("n2 at") && !message.contains("  "),
        "{message}"
    );
    let error = n1.handle.propose(put_command(), None).await.unwrap_err();
    assert_eq!(error.code, Code::ReadOnly);

    let third = free();
    let add = MemberChange::Add {
        name: "n3".to_owned(),
        peer: third.clone(),
        http: "127.0.0.1:1".to_owned(),
    };
    assert_eq!(n1.handle.change_members(add, None).await, Err(error));
    let n3 = start(home.path(), ("n3", &third), &[founder("n1", &first)], true).await;
    let is_refused = |status: &Status| format!("{:?}", status.condition).contains("older cluster");
    wait_for_status(&n3, is_refused).await;
    stop(n3).await;
    stop(n1).await;
    stop(n2).await;
}

/// An operator has restored it beside the old cluster.
#[tokio::test]
async fn a_restored_cluster_next_to_the_old_one_accepts_writes() {
    let home = tempfile::tempdir().unwrap();
    let (first, second) = (free(), free());
    let (n1, n2) = with_learner(home.path(), &first, &second).await;
    let taken = n1.handle.snapshot().await.unwrap();
    stop(n1).await;
    stop(n2).await;
    let old = home.path().join("old");
    std::fs::rename(home.path().join("n1"), &old).unwrap();
    let env = real::env("n1").unwrap();
    let new = NewCluster {
        config: &Config::single_node(home.path()),
        knobs: &Knobs::default(),
        now_ms: env.clock.wall_ms(),
        data_key: None,
        adopts_workers: false,
        rng: env.rngs.stream("test"),
    };
    let log = ArchivedLog {
        parts: &mut std::iter::empty(),
        end: Default::default(),
    };
    let (unfinished, _) = begin_from_snapshot(&old.join(taken.file), log, new).unwrap();
    unfinished.finish().unwrap();

    let n1 = start(home.path(), ("n1", &first), &[], false).await;
    wait_for_status(&n1, |status| status.role == Role::Leader).await;
    let n2 = start(home.path(), ("n2", &second), &[founder("n1", &first)], true).await;
    // Longer than n1 needs to find out that n2 has it as a member of another cluster.
    env.clock.sleep(Duration::from_secs(8)).await;
    n1.handle.propose(put_command(), None).await.unwrap();
    stop(n1).await;
    stop(n2).await;
}

#[tokio::test]
async fn managers_find_each_other_after_all_addresses_changed() {
    let home = tempfile::tempdir().unwrap();
    let names = ["n1", "n2", "n3"];
    let mut cluster = None;
    for _ in 0..2 {
        let peers = [free(), free(), free()];
        let members: Vec<MemberConfig> = (names.iter().zip(&peers))
            .map(|(name, peer)| founder(name, peer))
            .collect();
        let mut nodes = Vec::new();
        for (name, peer) in names.iter().zip(&peers) {
            nodes.push(start(home.path(), (name, peer), &members, false).await);
        }
        for node in &nodes {
            let right = wait_for_status(node, |status| {
                let recorded = status.members.iter().map(|member| &member.member.peer);
                status.leader.0 != 0 && recorded.eq(&peers)
            });
            let found = right.await.cluster_id;
            assert_eq!(*cluster.get_or_insert(found), found);
        }
        for node in nodes {
            stop(node).await;
        }
    }
}

#[tokio::test]
async fn a_watch_ends_on_a_node_without_a_leader() {
    let home = tempfile::tempdir().unwrap();
    let (first, second) = (free(), free());
    let (n1, n2) = with_learner(home.path(), &first, &second).await;
    let look = async || {
        let everything = HistoryQuery::new(Revision(1), "a", "b");
        n2.handle.history(everything).await
    };
    assert!(look().await.is_ok());
    stop(n1).await;
    let clock = real::env("clock").unwrap().clock;
    let ended = clock.timeout(WAIT_TIMEOUT, async {
        loop {
            if let Err(error) = look().await {
                return error;
            }
            clock.sleep(Duration::from_millis(50)).await;
        }
    });
    let error = ended.await.expect("the watch ends");
    assert!(error.code == Code::NoLeader && error.retryable, "{error}");
    stop(n2).await;
}

/// Three founding members with their addresses, the leader last.
async fn three_managers(home: &Path) -> (Vec<MemberConfig>, Vec<Running>) {
    let mut members = Vec::new();
    for name in ["n1", "n2", "n3"] {
        members.push(founder(name, &free()));
    }
    let mut nodes = Vec::new();
    for member in &members {
        nodes.push(start(home, (&member.name, &member.peer), &members, false).await);
    }
    let mut leader = NodeId(0);
    for node in &nodes {
        leader = wait_for_status(node, |status| status.leader.0 != 0)
            .await
            .leader;
    }
    let at = nodes
        .iter()
        .position(|node| node.handle.status().id == leader);
    let at = at.expect("the leader is one of them");
    members.rotate_left(at + 1);
    nodes.rotate_left(at + 1);
    (members, nodes)
}

/// Removes a member through `node`. A new leader refuses this with `Conflict` until it has heard of
/// the others and confirmed the configuration.
async fn remove(node: &Running, id: NodeId) {
    let clock = real::env("remove").unwrap().clock;
    let removal = async {
        loop {
            let change = MemberChange::Remove { id };
            match node.handle.change_members(change, None).await {
                Err(error) if error.code == Code::Conflict => {
                    clock.sleep(Duration::from_millis(50)).await;
                }
                result => return result,
            }
        }
    };
    let removed = clock.timeout(WAIT_TIMEOUT, removal).await;
    assert_eq!(removed.expect("it is removed in time"), Ok(id));
}

fn is_removed(status: &Status) -> bool {
    status.condition == Condition::Removed
}

#[tokio::test]
async fn a_manager_that_removes_itself_gets_the_response_and_then_refuses_requests() {
    let home = tempfile::tempdir().unwrap();
    let (_, nodes) = three_managers(home.path()).await;
    let leaves = &nodes[0];
    let id = leaves.handle.status().id;
    remove(leaves, id).await;
    wait_for_status(leaves, is_removed).await;
    let error = leaves
        .handle
        .propose(put_command(), None)
        .await
        .unwrap_err();
    assert!(error.message.contains("was removed"), "{error}");
    assert!(error.retryable && !error.outcome_unknown, "{error:?}");
    let read = leaves
        .handle
        .read(Get::default(), Consistency::Linearizable, None);
    assert_eq!(read.await.unwrap_err(), error);
    for node in nodes {
        stop(node).await;
    }
}

#[tokio::test]
async fn a_manager_that_was_down_learns_of_its_removal_from_its_peers() {
    let home = tempfile::tempdir().unwrap();
    let (members, mut nodes) = three_managers(home.path()).await;
    let id = nodes[0].handle.status().id;
    stop(nodes.remove(0)).await;
    let leader = &nodes[1];
    remove(leader, id).await;
    // A peer that has restarted still knows it.
    stop(nodes.remove(0)).await;
    let place = (&*members[1].name, &*members[1].peer);
    nodes.push(start(home.path(), place, &members, false).await);
    let place = (&*members[0].name, &*members[0].peer);
    let late = start(home.path(), place, &members, false).await;
    wait_for_status(&late, is_removed).await;
    nodes.push(late);
    for node in nodes {
        stop(node).await;
    }
}

/// Listens at `address` and refuses every caller as a former member.
async fn refuse_all(address: &str, tasks: &TaskGroup) {
    let env = real::env("wrong").unwrap();
    let mut listener = env.net.listen(address).await.unwrap();
    tasks.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (read, write) = tokio::io::split(stream);
            let hello = FrameReader::new(read, 1 << 20).next().await;
            if hello.is_ok_and(|frame| frame.is_some_and(|frame| frame.kind == Kind::Hello)) {
                let mut writer = FrameWriter::new(write, 1 << 20);
                let reject = Reject::new(Reason::Removed, "wrong");
                writer.push(Kind::Reject, &reject).unwrap();
                writer.flush(std::future::pending).await.ok();
            }
        }
    });
}

#[tokio::test]
async fn a_mistaken_peer_does_not_take_out_a_member() {
    let home = tempfile::tempdir().unwrap();
    let (members, mut nodes) = three_managers(home.path()).await;
    let leader = nodes.pop().unwrap();
    stop(leader).await;
    let wrong = TaskGroup::default();
    refuse_all(&members[2].peer, &wrong).await;
    // The other two have a majority. They elect a leader, whatever the third says.
    for node in &nodes {
        wait_for_status(node, |status| status.leader.0 != 0).await;
        wait_for_status(node, |status| status.condition == Condition::Running).await;
        node.handle.propose(put_command(), None).await.unwrap();
    }
    // Alone it believes the refusal, but keeps its vote.
    stop(nodes.pop().unwrap()).await;
    wait_for_status(&nodes[0], is_removed).await;
    let place = (&*members[1].name, &*members[1].peer);
    nodes.push(start(home.path(), place, &members, false).await);
    for node in &nodes {
        wait_for_status(node, |status| {
            status.leader.0 != 0 && status.condition == Condition::Running
        })
        .await;
        node.handle.propose(put_command(), None).await.unwrap();
    }
    wrong.stop().await;
    for node in nodes {
        stop(node).await;
    }
}

#[tokio::test]
async fn a_write_without_a_leader_was_not_executed() {
    let home = tempfile::tempdir().unwrap();
    let (members, nodes) = three_managers(home.path()).await;
    // All stop: a leader that stops could make the last one its successor.
    for node in nodes {
        stop(node).await;
    }
    let place = (&*members[0].name, &*members[0].peer);
    let alone = start(home.path(), place, &members, false).await;
    wait_for_status(&alone, |status| status.condition == Condition::Running).await;
    let limit = Some(Duration::from_secs(1));
    let error = alone
        .handle
        .propose(put_command(), limit)
        .await
        .unwrap_err();
    assert_eq!((error.code, error.outcome_unknown), (Code::NoLeader, false));
    stop(alone).await;
}

/// A command that never shares its entry with others.
pub(crate) fn lone_command() -> state::command::Command {
    let delete = kv::command::Delete {
        key: "a".into(),
        ..Default::default()
    };
    state::command::Command {
        op: Some(state::command::Op::Delete(delete)),
        ..Default::default()
    }
}
