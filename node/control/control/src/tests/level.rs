//! Managers of two versions in one cluster: the feature level is raised only when all of them read
//! it, and a version that does not read it refuses the data.
#![expect(clippy::disallowed_methods, reason = "tests build their runtime")]

use crate::testing::Running;
use crate::tests::cluster::{WAIT_TIMEOUT, founder, free, start_with, stop, wait_for_status};
use base::config::MemberConfig;
use base::error::{Code, Error};
use base::feature_level::{MAX, MIN};
use base::knobs::Knobs;
use manager_api::{Condition, Status};
use rt::real;
use state::MemberChange;
use state::command::{Command, Done, LevelDone, Op, Outcome, RaiseLevel};
use std::path::Path;
use std::time::Duration;

/// Starts a manager whose version reads levels up to `level_max`.
async fn start(
    home: &Path,
    member: &MemberConfig,
    members: &[MemberConfig],
    level_max: u32,
) -> Running {
    let knobs = Knobs {
        feature_level_max: level_max,
        ..Knobs::default()
    };
    let joins = !members.contains(member);
    start_with(home, (&member.name, &member.peer), members, joins, knobs).await
}

async fn raise(node: &Running, dry_run: bool) -> Result<Outcome, Error> {
    let raise = RaiseLevel {
        dry_run,
        ..RaiseLevel::default()
    };
    let command = Command {
        op: Some(Op::RaiseLevel(raise)),
        ..Command::default()
    };
    node.handle.propose(command, None).await
}

/// Repeats a dry run until its result satisfies `wanted`: a leader needs a moment to connect to all
/// members.
async fn until_checked(node: &Running, wanted: impl Fn(&Result<Outcome, Error>) -> bool) {
    let clock = real::env("check").unwrap().clock;
    let checked = clock.timeout(WAIT_TIMEOUT, async {
        while !wanted(&raise(node, true).await) {
            clock.sleep(Duration::from_millis(20)).await;
        }
    });
    checked.await.expect("the check has the result in time");
}

#[tokio::test]
async fn the_level_follows_the_oldest_manager() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let mut members = Vec::new();
    for name in ["n1", "n2", "n3"] {
        members.push(founder(name, &free()));
    }
    let mut nodes = Vec::new();
    for (member, level_max) in members.iter().zip([MAX, MAX, MIN]) {
        nodes.push(start(home, member, &members, level_max).await);
    }
    until_checked(&nodes[0], |result| {
        let refused = result.as_ref().err();
        refused.is_some_and(|error| {
            let names_one = error.message.contains("manager n3 (version")
                && !error.message.contains("manager n2");
            error.code == Code::Conflict && names_one
        })
    })
    .await;
    assert!(raise(&nodes[1], false).await.is_err());
    let newer = Command {
        next_level: true,
        ..crate::testing::put_command()
    };
    let early = nodes[0].handle.propose(newer.clone(), None).await;
    assert!(early.unwrap_err().message.contains("needs feature level"));

    // The last manager gets the new version.
    stop(nodes.pop().unwrap()).await;
    nodes.push(start(home, &members[2], &members, MAX).await);
    until_checked(&nodes[0], Result::is_ok).await;
    let raised = raise(&nodes[0], false).await.unwrap();
    let (before, level) = (MIN, MAX);
    assert_eq!(raised.done, Some(Done::Level(LevelDone { before, level })));
    for node in &nodes {
        wait_for_status(node, |status| status.feature_level == MAX).await;
    }
    nodes[0].handle.propose(newer, None).await.unwrap();

    // The old version refuses the data and changes nothing.
    stop(nodes.pop().unwrap()).await;
    let old = start(home, &members[2], &members, MIN).await;
    let ended = old.ended().await;
    assert!(ended.poisoned && ended.reason.contains("has feature level"));
    assert!(ended.reason.contains("nothing was changed"));
    let back = start(home, &members[2], &members, MAX).await;
    wait_for_status(&back, |status| status.leader.0 != 0).await;
    nodes.push(back);

    // A new member with the old version is not admitted.
    let late = founder("n4", &free());
    let add = MemberChange::Add {
        name: late.name.clone(),
        peer: late.peer.clone(),
        http: late.http.clone(),
    };
    nodes[0].handle.change_members(add, None).await.unwrap();
    let old = start(home, &late, &members, MIN).await;
    let refused = |status: &Status| match &status.condition {
        Condition::Starting { waiting_for } => waiting_for.contains("manager n4 is too old"),
        _ => false,
    };
    wait_for_status(&old, refused).await;
    stop(old).await;
    for node in nodes {
        stop(node).await;
    }
}
