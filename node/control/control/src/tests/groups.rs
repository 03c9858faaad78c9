//! Tests of whole nodes with several groups, over real sockets and disks.
#![expect(clippy::disallowed_methods, reason = "tests build their runtime")]

mod entry_size;
mod install;

use crate::testing::Running;
use crate::tests::cluster::{WAIT_TIMEOUT, founder, free, start_with, stop, wait_for_status};
use base::config::MemberConfig;
use base::error::{Code, Error};
use base::knobs::Knobs;
use base::types::Consistency;
use base::types::{CONTROL_GROUP, GroupId, NodeId, Role};
use bytes::Bytes;
use host::BOOTSTRAP_POSITION;
use kv::command::{Delete, Put};
use manager_api::Status;
use raft::eraftpb::ConfState;
use replica::testing::TextMap;
use rt::real;
use state::command::{Command, Op};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const NAMES: [&str; 3] = ["n1", "n2", "n3"];

/// Starts three managers, at new addresses, and waits until they have a leader.
async fn start_three(home: &Path) -> Vec<Running> {
    start_three_with(home, &Knobs::default()).await
}

async fn start_three_with(home: &Path, knobs: &Knobs) -> Vec<Running> {
    let peers = [free(), free(), free()];
    let members: Vec<MemberConfig> = (NAMES.iter().zip(&peers))
        .map(|(name, peer)| founder(name, peer))
        .collect();
    let mut nodes = Vec::new();
    for (name, peer) in NAMES.iter().zip(&peers) {
        nodes.push(start_with(home, (name, peer), &members, false, knobs.clone()).await);
    }
    for node in &nodes {
        let is_ready = |status: &Status| status.leader.0 != 0 && status.members.len() == 3;
        wait_for_status(node, is_ready).await;
    }
    nodes
}

/// Opens `group` on a node, with all managers as founders. Returns its state machine.
async fn open(node: &Running, group: GroupId) -> Arc<Mutex<TextMap>> {
    try_open(node, group).await.unwrap()
}

async fn try_open(node: &Running, group: GroupId) -> Result<Arc<Mutex<TextMap>>, Error> {
    let status = node.handle.subscribe_status().borrow().clone();
    let ids: Vec<u64> = status
        .members
        .iter()
        .map(|member| member.member.id)
        .collect();
    let founders = ids.iter().copied().map(NodeId).collect();
    let conf = ConfState::from((ids, Vec::new()));
    let machine = TextMap::new(status.cluster_id, BOOTSTRAP_POSITION, conf);
    let machine = Arc::new(Mutex::new(machine));
    let opened = node.groups.open(
        group,
        Arc::clone(&machine),
        host::groups::Membership {
            founders,
            ..Default::default()
        },
    );
    opened.await?;
    Ok(machine)
}

/// Executes a command on the node that leads `group`. Returns the previous value.
async fn propose(nodes: &[Running], group: GroupId, command: &str) -> Bytes {
    let clock = real::env("clock").unwrap().clock;
    let executed = clock.timeout(WAIT_TIMEOUT, async {
        loop {
            for node in nodes {
                if let Ok(before) = node.groups.propose(group, command.into()).await {
                    return before;
                }
            }
            clock.sleep(Duration::from_millis(20)).await;
        }
    });
    executed.await.expect("the group has a leader")
}

/// Reads a key of `group` on one node, after everything that was acknowledged before.
async fn read(node: &Running, group: GroupId, machine: &Mutex<TextMap>, key: &str) -> String {
    let recent = node.groups.wait_for_read(group, Consistency::Linearizable);
    recent.await.unwrap();
    let value = machine.lock().unwrap().get(key).unwrap_or_default();
    String::from_utf8(value.into()).unwrap()
}

#[tokio::test]
async fn groups_are_independent_survive_a_restart_and_leave_nothing_when_removed() {
    let home = tempfile::tempdir().unwrap();
    let groups = [GroupId(1), GroupId(2)];
    for round in 0..2 {
        let nodes = start_three(home.path()).await;
        for group in groups {
            let mut machines = Vec::new();
            for node in &nodes {
                machines.push(open(node, group).await);
            }
            let before = propose(&nodes, group, &format!("a={group}-{round}")).await;
            let expected = match round {
                0 => String::new(),
                _ => format!("{group}-0"),
            };
            assert_eq!(before, expected);
            for (node, machine) in nodes.iter().zip(&machines) {
                let value = read(node, group, machine, "a").await;
                assert_eq!(value, format!("{group}-{round}"));
            }
        }
        if round == 1 {
            for node in &nodes {
                node.groups.remove(groups[0]).await.unwrap();
                let gone = node.groups.status(groups[0]).await.unwrap_err();
                assert_eq!(gone.code, Code::NotFound);
                let again = try_open(node, groups[0]).await.unwrap_err();
                assert_eq!(again.code, Code::Conflict, "an id is used once");
                assert!(node.groups.status(groups[1]).await.is_ok());
            }
        }
        for node in nodes {
            stop(node).await;
        }
    }
    for name in NAMES {
        let data = home.path().join(name);
        assert!(!data.join("groups/1").exists() && data.join("groups/2").exists());
        let options = wal::Options::new(base::knobs::Knobs::default().segment_bytes);
        for (log, expected) in [("wal", CONTROL_GROUP), ("groups/log", groups[1])] {
            let (_, recovered) = wal::Wal::open(&data.join(log), options).unwrap();
            let left: Vec<GroupId> = recovered.groups.into_keys().collect();
            assert_eq!(left, [expected]);
        }
    }
}

#[tokio::test]
async fn a_group_with_corrupt_snapshots_gets_its_state_from_the_leader() {
    const GROUP: GroupId = GroupId(1);
    let home = tempfile::tempdir().unwrap();
    let knobs = Knobs {
        snapshot_entries: 20,
        snapshot_margin: 5,
        ..Knobs::default()
    };
    let nodes = start_three_with(home.path(), &knobs).await;
    for node in &nodes {
        open(node, GROUP).await;
    }
    for number in 0..100 {
        propose(&nodes, GROUP, &format!("a{number}=x{number}")).await;
    }
    for node in nodes {
        stop(node).await;
    }
    let snapshots = std::fs::read_dir(home.path().join("n1/groups/1/snapshots")).unwrap();
    let snapshots = Vec::from_iter(snapshots.map(|file| file.unwrap().path()));
    assert!(!snapshots.is_empty());
    for file in snapshots {
        std::fs::write(file, "damaged").unwrap();
    }

    let nodes = start_three_with(home.path(), &knobs).await;
    let mut machines = Vec::new();
    for node in &nodes {
        machines.push(open(node, GROUP).await);
    }
    wait_for_state(&nodes[0], GROUP, WAIT_TIMEOUT).await;
    assert_eq!(read(&nodes[0], GROUP, &machines[0], "a7").await, "x7");
    // The group works without one of the others.
    let [first, second, third] = <[Running; 3]>::try_from(nodes).ok().unwrap();
    stop(third).await;
    let nodes = [first, second];
    propose(&nodes, GROUP, "a7=y").await;
    assert_eq!(read(&nodes[0], GROUP, &machines[0], "a7").await, "y");
    for node in nodes {
        stop(node).await;
    }
}

#[tokio::test]
async fn the_only_member_does_not_start_without_its_state_although_it_is_no_founder() {
    const GROUP: GroupId = GroupId(1);
    let home = tempfile::tempdir().unwrap();
    let peer = free();
    let members = [founder("n1", &peer)];
    let start = || {
        start_with(
            home.path(),
            ("n1", &peer),
            &members,
            false,
            Knobs::default(),
        )
    };
    let nodes = [start().await];
    wait_for_status(&nodes[0], |status| status.members.len() == 1).await;
    let machine = open(&nodes[0], GROUP).await;
    propose(&nodes, GROUP, "a=1").await;
    let [node] = nodes;
    stop(node).await;
    // Without the founders, the log is not enough to rebuild the state.
    let node = start().await;
    let opened = node.groups.open(
        GROUP,
        machine,
        host::groups::Membership {
            is_only_member: true,
            ..Default::default()
        },
    );
    let error = opened.await.unwrap_err().to_string();
    assert!(error.contains("no readable snapshot"), "{error}");
    open(&node, GROUP).await;
    stop(node).await;
}

/// A failed member that won would make the others give up their state for a leader without one.
#[tokio::test]
async fn a_failed_member_gives_up_its_state_without_a_leader() {
    const GROUP: GroupId = GroupId(1);
    let home = tempfile::tempdir().unwrap();
    let nodes = start_three(home.path()).await;
    open(&nodes[0], GROUP).await;
    let groups = &nodes[0].groups;
    let reported = groups.report_corruption(GROUP, "a test".to_owned());
    reported.await.unwrap();
    let read = groups.wait_for_read(GROUP, Consistency::Linearizable).await;
    assert_eq!(read.unwrap_err().code, Code::TooStale);
    for node in nodes {
        stop(node).await;
    }
}

/// Waits until `node` has the state of `group`, and everything that was acknowledged.
async fn wait_for_state(node: &Running, group: GroupId, timeout: Duration) {
    let has_state = gets_state(node, group, timeout).await;
    assert!(has_state, "the state is still lost");
}

async fn gets_state(node: &Running, group: GroupId, timeout: Duration) -> bool {
    let clock = real::env("clock").unwrap().clock;
    let recent = || node.groups.wait_for_read(group, Consistency::Linearizable);
    let restored = clock.timeout(timeout, async {
        while recent().await.is_err() {
            clock.sleep(Duration::from_millis(20)).await;
        }
    });
    restored.await.is_ok()
}

/// Regression of `streams-deleted-segments`, seed 6: each missing segment doubled the pause.
#[tokio::test]
async fn several_reports_about_one_corrupt_state_do_not_delay_its_repair() {
    const GROUP: GroupId = GroupId(1);
    let home = tempfile::tempdir().unwrap();
    let nodes = start_three_with(home.path(), &Knobs::default()).await;
    let follower = &nodes[2];
    open(&nodes[0], GROUP).await;
    open(&nodes[1], GROUP).await;
    propose(&nodes, GROUP, "a=1").await;
    open(follower, GROUP).await;
    wait_for_state(follower, GROUP, WAIT_TIMEOUT).await;
    let report = || {
        follower
            .groups
            .report_corruption(GROUP, "a test".to_owned())
    };
    let reported = tokio::join!(report(), report(), report());
    assert_eq!(reported, (Ok(()), Ok(()), Ok(())));
    wait_for_state(follower, GROUP, Duration::from_secs(8)).await;
    for node in nodes {
        stop(node).await;
    }
}

#[tokio::test]
async fn more_groups_than_a_node_fetches_at_a_time_all_get_their_state() {
    let groups = Vec::from_iter((1..=7).map(GroupId));
    let home = tempfile::tempdir().unwrap();
    let nodes = start_three(home.path()).await;
    for group in &groups {
        open(&nodes[0], *group).await;
        open(&nodes[1], *group).await;
    }
    for group in &groups {
        propose(&nodes, *group, "a=1").await;
        open(&nodes[2], *group).await;
    }
    for group in &groups {
        wait_for_state(&nodes[2], *group, WAIT_TIMEOUT).await;
    }
    for group in &groups {
        let reported = nodes[2]
            .groups
            .report_corruption(*group, "a test".to_owned());
        reported.await.unwrap();
    }
    for group in &groups {
        wait_for_state(&nodes[2], *group, WAIT_TIMEOUT).await;
    }
    for node in nodes {
        stop(node).await;
    }
}

#[tokio::test]
async fn a_member_without_state_ends_its_pause_when_the_shared_memory_is_full() {
    // If a leader sends the large entry again, its own group ends its pause and frees the memory.
    for _ in 0..4 {
        if small_group_ends_its_pause().await {
            return;
        }
    }
    panic!("the state is still lost");
}

/// Fills the memory with an entry of one group. Returns whether another group then gets its state.
async fn small_group_ends_its_pause() -> bool {
    const LARGE: GroupId = GroupId(1);
    const SMALL: GroupId = GroupId(2);
    let home = tempfile::tempdir().unwrap();
    let knobs = Knobs {
        snapshot_log_bytes: 100_000,
        ..Knobs::default()
    };
    let nodes = start_three_with(home.path(), &knobs).await;
    let follower = &nodes[2];
    for group in [LARGE, SMALL] {
        open(&nodes[0], group).await;
        open(&nodes[1], group).await;
        propose(&nodes, group, "a=1").await;
        open(follower, group).await;
    }
    // The second loss is followed by a pause of ten seconds.
    for group in [LARGE, SMALL, LARGE, SMALL] {
        wait_for_state(follower, group, WAIT_TIMEOUT).await;
        let reported = follower
            .groups
            .report_corruption(group, "a test".to_owned());
        reported.await.unwrap();
    }
    let clock = real::env("clock").unwrap().clock;
    let last_index = async || follower.groups.status(LARGE).await.unwrap().last_index;
    let before = last_index().await;
    propose(&nodes, LARGE, &format!("a={}", "x".repeat(150_000))).await;
    while last_index().await == before {
        clock.sleep(Duration::from_millis(5)).await;
    }
    propose(&nodes, SMALL, "a=2").await;
    let has_state = gets_state(follower, SMALL, Duration::from_secs(5)).await;
    for node in nodes {
        stop(node).await;
    }
    has_state
}

#[tokio::test]
async fn a_saved_state_that_is_ahead_of_the_log_closes_all_groups() {
    let (home, peer) = (tempfile::tempdir().unwrap(), free());
    for round in 0..3 {
        let node = start_with(home.path(), ("n1", &peer), &[], false, Knobs::default()).await;
        let status = wait_for_status(&node, |status| status.role == Role::Leader).await;
        let nodes = [node];
        if round == 0 {
            open(&nodes[0], GroupId(1)).await;
            propose(&nodes, GroupId(1), "a=1").await;
        } else if round == 1 {
            open(&nodes[0], GroupId(2)).await;
            let position = (base::types::Index(99), BOOTSTRAP_POSITION.1);
            let ahead = TextMap::new(status.cluster_id, position, ConfState::default()).saved();
            let ahead = Arc::new(Mutex::new(ahead));
            let opened = nodes[0].groups.open(
                GroupId(1),
                ahead,
                host::groups::Membership {
                    founders: vec![status.id],
                    ..Default::default()
                },
            );
            assert!(opened.await.is_err());
            assert_eq!(nodes[0].groups.running().await, Ok([].into()));
        } else {
            assert!(try_open(&nodes[0], GroupId(2)).await.is_err());
        }
        let [node] = nodes;
        stop(node).await;
    }
}

#[tokio::test]
async fn the_first_group_gets_an_error_if_the_log_is_lost() {
    let (home, peer) = (tempfile::tempdir().unwrap(), free());
    let node = start_with(home.path(), ("n1", &peer), &[], false, Knobs::default()).await;
    wait_for_status(&node, |status| status.role == Role::Leader).await;
    // Now nothing says that this member has never had such a log.
    std::fs::write(home.path().join("n1/identity.json"), "unreadable").unwrap();
    let clock = real::env("clock").unwrap().clock;
    let opened = clock.timeout(WAIT_TIMEOUT, try_open(&node, GroupId(1)));
    let error = opened.await.expect("there is an answer").unwrap_err();
    assert!(error.to_string().contains("it is missing"), "{error}");
    stop(node).await;
}

/// Size of the files in `dir`, bytes.
fn bytes_in(dir: &Path) -> u64 {
    let files = std::fs::read_dir(dir).unwrap();
    let sizes = files.map(|file| {
        file.unwrap()
            .metadata()
            .map_or(0, |metadata| metadata.len())
    });
    sizes.sum()
}

#[tokio::test]
async fn idle_groups_do_not_hold_back_the_log() {
    const IDLE: GroupId = GroupId(1);
    const BUSY: GroupId = GroupId(2);
    let home = tempfile::tempdir().unwrap();
    let knobs = Knobs {
        segment_bytes: 64 << 10,
        // Of the control group; the others have a sixteenth.
        snapshot_log_bytes: 8 << 20,
        ..Knobs::default()
    };
    let peer = free();
    let value = "x".repeat(10_000);
    for round in 0..2 {
        let node = start_with(home.path(), ("n1", &peer), &[], false, knobs.clone()).await;
        wait_for_status(&node, |status| status.role == Role::Leader).await;
        let nodes = [node];
        let idle = open(&nodes[0], IDLE).await;
        open(&nodes[0], BUSY).await;
        if round == 1 {
            assert_eq!(read(&nodes[0], IDLE, &idle, "a29").await, value);
        } else {
            for number in 0..30 {
                let put = Put {
                    key: format!("a{number}").into(),
                    value: value.clone().into(),
                    ..Put::default()
                };
                let command = Command {
                    op: Some(Op::Put(put)),
                    ..Command::default()
                };
                nodes[0].handle.propose(command, None).await.unwrap();
                propose(&nodes, IDLE, &format!("a{number}={value}")).await;
            }
            for number in 0..600 {
                propose(&nodes, BUSY, &format!("b{}={value}", number % 10)).await;
            }
            let log = bytes_in(&home.path().join("n1/groups/log"));
            assert!(
                log < 3 << 20,
                "the log has {log} bytes after 6,300,000 were written"
            );
        }
        let [node] = nodes;
        stop(node).await;
    }
}

#[tokio::test]
async fn a_closed_group_does_not_hold_back_the_log() {
    const CLOSED: GroupId = GroupId(1);
    const BUSY: GroupId = GroupId(2);
    let home = tempfile::tempdir().unwrap();
    let knobs = Knobs {
        segment_bytes: 64 << 10,
        snapshot_log_bytes: 4 << 20,
        ..Knobs::default()
    };
    let (peer, value) = (free(), "x".repeat(10_000));
    for round in 0..3 {
        let node = start_with(home.path(), ("n1", &peer), &[], false, knobs.clone()).await;
        wait_for_status(&node, |status| status.role == Role::Leader).await;
        let nodes = [node];
        if round == 0 {
            open(&nodes[0], CLOSED).await;
            for number in 0..10 {
                propose(&nodes, CLOSED, &format!("a{number}={value}")).await;
            }
        } else if round == 1 {
            open(&nodes[0], BUSY).await;
            for _ in 0..500 {
                propose(&nodes, BUSY, &format!("b={value}")).await;
            }
            let log = bytes_in(&home.path().join("n1/groups/log"));
            assert!(log < 3 << 20, "{log} bytes after 5,000,000 were written");
        } else {
            let machine = open(&nodes[0], CLOSED).await;
            for key in ["a0", "a9"] {
                assert_eq!(read(&nodes[0], CLOSED, &machine, key).await, value);
            }
        }
        let [node] = nodes;
        stop(node).await;
    }
}

/// Writes a key of the control group on `node`, which leads it.
async fn put(node: &Running, value: &str) {
    let put = Put {
        key: "key".into(),
        value: value.to_owned().into(),
        ..Put::default()
    };
    let command = Command {
        op: Some(Op::Put(put)),
        ..Command::default()
    };
    node.handle.propose(command, None).await.unwrap();
}

/// A group that still needs old entries, as for a follower that is down, concerns only its own log.
#[tokio::test]
async fn the_log_of_the_control_group_waits_for_no_other_group() {
    const GROUP: GroupId = GroupId(1);
    let home = tempfile::tempdir().unwrap();
    let knobs = Knobs {
        segment_bytes: 64 << 10,
        snapshot_entries: 250,
        snapshot_margin: 5,
        ..Knobs::default()
    };
    let peer = free();
    let node = start_with(home.path(), ("n1", &peer), &[], false, knobs).await;
    wait_for_status(&node, |status| status.role == Role::Leader).await;
    let nodes = [node];
    open(&nodes[0], GROUP).await;
    let value = "x".repeat(10_000);
    for number in 0..200 {
        propose(&nodes, GROUP, &format!("a{number}={value}")).await;
    }
    let logs = || ["wal", "groups/log"].map(|log| bytes_in(&home.path().join("n1").join(log)));
    let before = logs();
    // Changes no state, so that all snapshots are small.
    let delete = Delete {
        key: vec![b'x'; 600].into(),
        ..Delete::default()
    };
    for _ in 0..2_500 {
        let command = Command {
            op: Some(Op::Delete(delete.clone())),
            ..Command::default()
        };
        nodes[0].handle.propose(command, None).await.unwrap();
    }
    let after = logs();
    // The last vote or commit index may be written after the first look.
    assert!(before[1] > 1_900_000 && after[1] >= before[1], "{after:?}");
    assert!(
        after[0] < 1_500_000,
        "{after:?} after 2,560,000 were written"
    );
    let [node] = nodes;
    stop(node).await;
}

/// Changes a byte in the middle of the newest segment that has data.
fn damage(log: &Path) {
    let files = std::fs::read_dir(log).unwrap();
    let mut files = Vec::from_iter(files.map(|file| file.unwrap().path()));
    files.retain(|file| file.extension().is_some_and(|end| end == "wal"));
    files.sort();
    let mut bytes = std::fs::read(&files[0]).unwrap();
    bytes[700] ^= 1;
    std::fs::write(&files[0], bytes).unwrap();
}

/// The manager still votes and writes. Its groups stay closed: it does not know its votes in them.
#[tokio::test]
async fn a_corrupt_log_of_groups_leaves_the_control_group_alone() {
    const GROUP: GroupId = GroupId(1);
    let home = tempfile::tempdir().unwrap();
    let nodes = start_three(home.path()).await;
    for node in &nodes {
        open(node, GROUP).await;
    }
    for number in 0..10 {
        propose(&nodes, GROUP, &format!("a{number}=x")).await;
    }
    for node in nodes {
        stop(node).await;
    }
    damage(&home.path().join("n1/groups/log"));
    for round in 0..2 {
        let mut nodes = start_three(home.path()).await;
        let refused = try_open(&nodes[0], GROUP).await.unwrap_err();
        assert!(refused.message.contains("cannot be used"), "{refused:?}");
        wait_for_status(&nodes[0], |status| status.partitions_lost.is_some()).await;
        for node in &nodes[1..] {
            open(node, GROUP).await;
        }
        propose(&nodes[1..], GROUP, "b=y").await;
        // The corrupt one is needed for a majority of the control group.
        stop(nodes.remove(2)).await;
        wait_for_status(&nodes[0], |status| status.leader.0 != 0).await;
        let clock = real::env("clock").unwrap().clock;
        let written = async {
            loop {
                if let Some(leader) = nodes
                    .iter()
                    .find(|node| node.handle.status().role == Role::Leader)
                {
                    return put(leader, "z").await;
                }
                clock.sleep(Duration::from_millis(20)).await;
            }
        };
        assert!(clock.timeout(WAIT_TIMEOUT, written).await.is_ok());
        for node in nodes {
            stop(node).await;
        }
        if round == 0 {
            // A log that is gone is not taken for a new one.
            std::fs::remove_dir_all(home.path().join("n1/groups/log")).unwrap();
        }
    }
}

/// CPU time of this process so far, of all its threads.
fn processor_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap();
    // The fields after the name, which may contain spaces.
    let fields: Vec<&str> = stat
        .rsplit_once(')')
        .unwrap()
        .1
        .split_whitespace()
        .collect();
    let ticks = [11, 12].map(|place: usize| fields[place].parse::<u64>().unwrap());
    Duration::from_millis((ticks[0] + ticks[1]) * 10)
}

/// Waits until one of `nodes` leads each group; returns how long it took.
async fn wait_for_leaders(nodes: &[Running], groups: u64) -> Duration {
    let clock = real::env("clock").unwrap().clock;
    let start = clock.now();
    for group in (1..=groups).map(GroupId) {
        while !is_led(nodes, group).await {
            if clock.now().since(start) >= WAIT_TIMEOUT {
                let mut statuses = Vec::new();
                for node in nodes {
                    statuses.push(node.groups.status(group).await.unwrap());
                }
                panic!("{group} has no leader: {statuses:#?}");
            }
            clock.sleep(Duration::from_millis(5)).await;
        }
    }
    clock.now().since(start)
}

async fn is_led(nodes: &[Running], group: GroupId) -> bool {
    for node in nodes {
        if node.groups.status(group).await.unwrap().role == Role::Leader {
            return true;
        }
    }
    false
}

/// All three nodes run in this process, so its processor time is that of all of them. For a
/// measurement, set `GROUPS` to 1,000 and run it in release mode with `--nocapture`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[expect(clippy::disallowed_macros, reason = "a measurement prints its results")]
async fn idle_groups_become_quiet_and_a_crash_elects_all_leaders() {
    const GROUPS: u64 = 20;
    let home = tempfile::tempdir().unwrap();
    let mut nodes = start_three(home.path()).await;
    for group in (1..=GROUPS).map(GroupId) {
        for node in &nodes {
            open(node, group).await;
        }
    }
    wait_for_leaders(&nodes, GROUPS).await;
    let clock = real::env("clock").unwrap().clock;
    let start = clock.now();
    for group in (1..=GROUPS).map(GroupId) {
        for node in &nodes {
            while !node.groups.status(group).await.unwrap().is_quiet {
                clock.sleep(Duration::from_millis(5)).await;
            }
        }
    }
    println!("all groups are quiet after {:?}", clock.now().since(start));
    let (before, span) = (processor_time(), Duration::from_secs(1));
    clock.sleep(span).await;
    let share = (processor_time() - before).as_secs_f64() / span.as_secs_f64();
    println!("three idle nodes take {:.1} % of a core", share * 100.0);
    let before = processor_time();
    nodes.remove(0).crash().await;
    let took = wait_for_leaders(&nodes, GROUPS).await;
    let work = processor_time() - before;
    println!("all groups have a leader after {took:?}, with {work:?} of processor time");
    for node in nodes {
        stop(node).await;
    }
}
