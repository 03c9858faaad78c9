//! Tests with a member whose disk stalls: changes that are committed, but not confirmed, demotions,
//! and the shutdown of a leader.
#![expect(clippy::disallowed_methods, reason = "tests build their runtime")]

use crate::testing::{self, Running};
use crate::tests::cluster::{WAIT_TIMEOUT, founder, free, lone_command, stop, wait_for_status};
use base::config::{Config, MemberConfig};
use base::error::{Code, Error};
use base::knobs::Knobs;
use base::types::{NodeId, Role};
use manager_api::Status;
use rt::io_thread::{IoThreadDriver, IoThreadsDriver, Job};
use rt::net::BoxFuture;
use rt::{IoThread, IoThreads, real};
use state::MemberChange;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::RwLock;

/// I/O threads that run no job while somebody holds `stall` for writing.
struct Stalling<T> {
    inner: T,
    stall: Arc<RwLock<()>>,
}

impl IoThreadsDriver for Stalling<IoThreads> {
    fn open(&self, name: &'static str) -> Arc<dyn IoThreadDriver> {
        Arc::new(Stalling {
            inner: self.inner.open(name),
            stall: Arc::clone(&self.stall),
        })
    }
}

impl IoThreadDriver for Stalling<IoThread> {
    fn submit(&self, job: Job) -> BoxFuture<'static, bool> {
        let stall = Arc::clone(&self.stall);
        let running = self.inner.run(move || {
            drop(stall.blocking_read());
            job();
        });
        Box::pin(async move { running.await.is_ok() })
    }
}

async fn start(
    home: &Path,
    own: &MemberConfig,
    all: &[MemberConfig],
    knobs: Knobs,
) -> (Running, Arc<RwLock<()>>) {
    let mut config = Config::single_node(home);
    config.name.clone_from(&own.name);
    config.data_dir = home.join(&own.name);
    config.listen.peer.clone_from(&own.peer);
    config.cluster.members = all.to_vec();
    let (mut env, stall) = (real::env(&own.name).unwrap(), Arc::default());
    env.io_threads = IoThreads::new(Stalling {
        inner: env.io_threads,
        stall: Arc::clone(&stall),
    });
    let node = testing::start(env, config, knobs).await;
    (node.unwrap(), stall)
}

/// Repeats the removal of `id` until its result `is_final`.
async fn remove(node: &Running, id: NodeId, is_final: fn(&Error) -> bool) -> Result<NodeId, Error> {
    change(node, MemberChange::Remove { id }, is_final).await
}

/// Repeats a change until its result `is_final`.
async fn change(
    node: &Running,
    change: MemberChange,
    is_final: fn(&Error) -> bool,
) -> Result<NodeId, Error> {
    let clock = real::env("change").unwrap().clock;
    let attempts = async {
        loop {
            match node.handle.change_members(change.clone(), None).await {
                Err(error) if !is_final(&error) => clock.sleep(Duration::from_millis(20)).await,
                result => return result,
            }
        }
    };
    let ended = clock.timeout(WAIT_TIMEOUT, attempts).await;
    ended.expect("the change ends in time")
}

/// Starts three founders, and waits until they know a leader.
async fn start_three(home: &Path) -> Vec<(Running, Arc<RwLock<()>>)> {
    start_all(home, &["n1", "n2", "n3"], Knobs::default()).await
}

async fn start_all(home: &Path, names: &[&str], knobs: Knobs) -> Vec<(Running, Arc<RwLock<()>>)> {
    let mut members = Vec::new();
    for name in names {
        members.push(founder(name, &free()));
    }
    let mut nodes = Vec::new();
    for member in &members {
        nodes.push(start(home, member, &members, knobs.clone()).await);
    }
    for (node, _) in &nodes {
        wait_for_status(node, |status| {
            status.applied_index.0 > 0 && status.leader.0 != 0
        })
        .await;
    }
    nodes
}

async fn wait_until_replicated(leader: &Running) {
    wait_for_status(leader, |status| {
        let mut members = status.members.iter();
        members.all(|member| member.replication_lag.is_none_or(|lag| lag == 0))
    })
    .await;
}

/// Whether a removal is refused for as long as another voter stalls. On a busy machine, that one
/// looks dead by now, or the leaving one leads.
fn is_refusal(error: &Error) -> bool {
    let reasons = ["have caught up", "would be alive", "is the leader"];
    reasons.iter().any(|reason| error.message.contains(reason))
}

/// Writes so many entries that a member without them has not caught up.
async fn leave_behind(node: &Running) {
    let write = || node.handle.propose(lone_command(), Some(WAIT_TIMEOUT));
    let clock = real::env("write").unwrap().clock;
    let written = || async {
        while write().await.is_err() {
            clock.sleep(Duration::from_millis(20)).await;
        }
    };
    futures::future::join_all((0..120).map(|_| written())).await;
}

#[tokio::test]
async fn a_voter_is_not_removed_while_the_others_are_behind() {
    let home = tempfile::tempdir().unwrap();
    let mut nodes = start_three(home.path()).await;
    let leads = |node: &Running| node.handle.status().leader == node.handle.status().id;
    nodes.sort_by_key(|(node, _)| leads(node));
    let (id, leader) = (nodes[0].0.handle.status().id, &nodes[2].0);

    let stall = nodes[1].1.write().await;
    leave_behind(leader).await;
    assert!(remove(leader, id, is_refusal).await.is_err());
    assert_eq!(leader.handle.status().members.len(), 3);

    drop(stall);
    for (node, _) in nodes {
        stop(node).await;
    }
}

#[tokio::test]
async fn a_removed_member_is_not_found_only_after_the_confirmation() {
    for _ in 0..20 {
        if check_unconfirmed_removal().await {
            return;
        }
    }
    panic!("no removal was committed while a voter stalled");
}

/// False if the cluster did not get into that state: on a busy machine the leader changes, or the
/// stalled voter is behind or looks dead before the removal is accepted.
async fn check_unconfirmed_removal() -> bool {
    let home = tempfile::tempdir().unwrap();
    let mut nodes = start_three(home.path()).await;
    let leads = |node: &Running| node.handle.status().leader == node.handle.status().id;
    nodes.sort_by_key(|(node, _)| leads(node));
    let (id, leader) = (nodes[0].0.handle.status().id, &nodes[2].0);

    wait_until_replicated(leader).await;
    let (has_led, term) = (leads(leader), leader.handle.status().term);

    // The leader and the leaving member commit the change. The third one cannot record it.
    let stall = nodes[1].1.write().await;
    let is_final = |error: &Error| error.code != Code::Conflict || is_refusal(error);
    let is_committed = tokio::select! {
        biased; // The removal must not succeed first.
        ended = remove(leader, id, is_final) => {
            assert!(ended.is_err());
            false
        }
        status = wait_for_status(leader, |status| status.members.len() == 2) => {
            has_led && status.term == term
        }
    };
    if is_committed {
        let early = remove(leader, id, |_| true).await.unwrap_err();
        assert!(early.retryable, "{early:?}");
    }

    drop(stall);
    if is_committed {
        let late = remove(leader, id, |error| error.code == Code::NotFound).await;
        assert!(late.is_err());
    }
    for (node, _) in nodes {
        stop(node).await;
    }
    is_committed
}

#[tokio::test]
async fn a_demotion_keeps_a_majority_and_a_voter() {
    let home = tempfile::tempdir().unwrap();
    let started = start_three(home.path()).await;
    let mut nodes: Vec<Running> = started.into_iter().map(|(node, _)| node).collect();
    let id = |node: &Running| node.handle.status().id;
    nodes.sort_by_key(|node| node.handle.status().leader == id(node));
    let (dead, follower, leader) = (nodes.remove(0), nodes.remove(0), nodes.remove(0));
    let dead_id = id(&dead);
    stop(dead).await;
    // It counts as alive for a moment, even if an older status says otherwise. If it also had all
    // entries, the next demotion would be accepted, and could never be confirmed.
    leave_behind(&leader).await;
    // On a busy machine, other refusals come first, and an attempt can succeed without an answer.
    let demote = |id, is_final| change(&leader, MemberChange::Demote { id }, is_final);
    for alive in [id(&follower), id(&leader)] {
        let refused = demote(alive, |error| error.message.contains("only 1 of 2 voters"));
        assert!(!refused.await.unwrap_err().retryable);
    }
    for voter in [dead_id, id(&follower)] {
        let demoted = demote(voter, |error| error.message.contains("already a learner")).await;
        assert_eq!(demoted.unwrap_or(voter), voter);
    }
    let refused = demote(id(&leader), |error| error.message.contains("last voter"));
    assert!(!refused.await.unwrap_err().retryable);
    stop(follower).await;
    stop(leader).await;
}

#[tokio::test]
async fn a_promoted_member_is_already_a_voter_only_after_the_confirmation() {
    let home = tempfile::tempdir().unwrap();
    let nodes = start_all(home.path(), &["n1", "n2"], Knobs::default()).await;
    let (leader, id) = (&nodes[0].0, nodes[1].0.handle.status().id);
    let is_learner = |error: &Error| error.message.contains("already a learner");
    let demoted = change(leader, MemberChange::Demote { id }, is_learner).await;
    assert_eq!(demoted.unwrap_or(id), id);
    let role = |status: &Status| status.members[1].role;
    wait_for_status(leader, |status| role(status) == Role::Learner).await;

    // The only voter commits the change. The learner cannot record it.
    let promote = |is_final| change(leader, MemberChange::Promote { id }, is_final);
    let stall = loop {
        wait_until_replicated(leader).await;
        let stall = nodes[1].1.write().await;
        tokio::select! {
            biased; // The promotion must not succeed first.
            // On a busy machine, the learner can look dead.
            ended = promote(|error| error.message.contains("not caught up")) => assert!(ended.is_err()),
            _ = wait_for_status(leader, |status| role(status) != Role::Learner) => break stall,
        }
    };
    let early = promote(|_| true).await.unwrap_err();
    assert!(early.retryable, "{early:?}");

    drop(stall);
    let late = promote(|error| error.message.contains("already a voter")).await;
    assert!(late.is_err());
    for (node, _) in nodes {
        stop(node).await;
    }
}

#[tokio::test]
async fn a_stopping_leader_asks_another_voter_if_the_first_does_not_take_over() {
    let home = tempfile::tempdir().unwrap();
    let knobs = Knobs {
        stop_timeout: WAIT_TIMEOUT * 2,
        ..Knobs::default()
    };
    let mut nodes = start_all(home.path(), &["n1", "n2", "n3"], knobs).await;
    let leads = |node: &Running| node.handle.status().leader == node.handle.status().id;
    nodes.sort_by_key(|(node, _)| leads(node));
    let (leader, _) = nodes.pop().unwrap();
    wait_until_replicated(&leader).await;

    // Of two equal followers, the one with the lower id is asked first. It cannot record its vote.
    let stall = nodes[0].1.write().await;
    leader.handle.stop("test").await;
    // As long as it leads and has a successor, it waits for `stop_timeout`.
    let clock = real::env("stop").unwrap().clock;
    let ended = clock.timeout(WAIT_TIMEOUT, leader.ended()).await;

    drop(stall);
    assert!(ended.is_ok(), "it still leads");
    for (node, _) in nodes {
        stop(node).await;
    }
}

/// The others could have another leader by now, and other members.
#[tokio::test]
async fn a_leader_without_its_majority_gives_no_final_refusal() {
    let home = tempfile::tempdir().unwrap();
    let mut nodes = start_all(home.path(), &["n1", "n2"], Knobs::default()).await;
    nodes.sort_by_key(|(node, _)| node.handle.status().role == Role::Leader);
    let (follower, leader) = (nodes.remove(0).0, nodes.remove(0).0);
    let id = follower.handle.status().id;
    let promote = MemberChange::Promote { id };
    let is_voter = |error: &Error| error.message.contains("already a voter");
    assert!(change(&leader, promote.clone(), is_voter).await.is_err());

    stop(follower).await;
    let timeout = Some(Duration::from_millis(100));
    let ask = |change| leader.handle.change_members(change, timeout);
    let answers = tokio::join!(ask(promote), ask(MemberChange::Remove { id: NodeId(9) }));
    for error in [answers.0.unwrap_err(), answers.1.unwrap_err()] {
        assert!(error.retryable, "{error:?}");
    }
    stop(leader).await;
}
