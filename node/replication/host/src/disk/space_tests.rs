//! What a node does when its disk is nearly full.
#![expect(clippy::disallowed_methods, reason = "tests build their runtime")]

use super::*;
use crate::host::event_loop::tests::ManualNode;
use state::command::{Command, Delete, Op, Put};

impl DiskUse {
    /// A disk without any state.
    pub(in crate::host) fn with_free(free: u64) -> Self {
        DiskUse {
            free,
            ..DiskUse::default()
        }
    }
}

/// Writes a key and deletes it.
async fn delete_key(node: &mut ManualNode) {
    let put = Put {
        key: "a".into(),
        ..Put::default()
    };
    let delete = Delete {
        key: "a".into(),
        ..Delete::default()
    };
    let handle = node.handle.clone();
    for op in [Op::Put(put), Op::Delete(delete)] {
        let command = Command {
            op: Some(op),
            ..Command::default()
        };
        node.answer(handle.propose(command, None)).await.unwrap();
    }
}

#[tokio::test]
async fn space_is_freed_when_deletions_have_ended_and_one_attempt_at_a_time() {
    let mut node = ManualNode::start().await;
    let is_due = |node: &mut ManualNode| {
        let (_, host) = node.parts();
        host.disk.is_reclaim_due(host.now())
    };
    assert!(!is_due(&mut node), "nothing was deleted");
    for _ in 0..RECLAIM_CHECKS_MAX {
        delete_key(&mut node).await;
        assert!(!is_due(&mut node), "more deletions may follow");
    }
    delete_key(&mut node).await;
    assert!(is_due(&mut node), "it has waited long enough");
    node.parts().1.disk.deletions = (0, 0);
    assert!(!is_due(&mut node));
    assert!(is_due(&mut node), "no more deletions have followed");

    node.parts().1.disk.is_reclaiming = true;
    assert!(!is_due(&mut node), "an attempt is running");
    let ms = Duration::from_millis;
    for (result, pause) in [
        (Ok(Reclaimed::All), ms(700)),
        (Err("a test".to_owned()), RECLAIM_PAUSE),
    ] {
        node.parts().1.on_space_reclaimed(ms(700), &result);
        node.pass(pause - ms(1));
        assert!(!is_due(&mut node), "{result:?}");
        node.pass(ms(1));
        assert!(is_due(&mut node), "{result:?}");
    }
}

#[tokio::test]
async fn an_old_snapshot_makes_room_only_if_deleted_records_cannot() {
    let mut node = ManualNode::start().await;
    let low = node.parts().1.shared.knobs.disk_low_bytes;
    let must_remove = |node: &mut ManualNode, after, free| {
        node.pass(after);
        let (_, host) = node.parts();
        host.on_disk_checked(Some(DiskUse::with_free(free)))
    };
    let (pause, ms) = (RECLAIM_PAUSE, Duration::from_millis(1));
    assert!(!must_remove(&mut node, pause, low), "there is space");
    assert!(must_remove(&mut node, ms, low - 1), "nothing was deleted");
    assert!(!must_remove(&mut node, pause - ms, low - 1));
    assert!(must_remove(&mut node, ms, low + low / 4 - 1));
    assert!(!must_remove(&mut node, pause, low + low / 4));

    delete_key(&mut node).await;
    // The deletion stays pending.
    node.parts().1.disk.is_reclaiming = true;
    assert!(!must_remove(&mut node, pause, low / 4));
    assert!(must_remove(&mut node, pause, low / 4 - 1), "no reserve");
    node.parts().1.disk.reclaim_failed = true;
    assert!(must_remove(&mut node, pause, low / 4));
}

#[tokio::test]
async fn a_full_volume_stops_only_what_is_written_to_it() {
    let mut node = ManualNode::start().await;
    let (_, host) = node.parts();
    let low = host.shared.knobs.disk_low_bytes;
    let (plenty, group) = (100 * low, GroupId(5));
    let disk = |log_free, groups_free| DiskUse {
        log_free: Some(log_free),
        groups_free: Some(groups_free),
        state: 10 * low,
        ..DiskUse::with_free(plenty)
    };
    host.on_disk_checked(Some(disk(2 * low, 0)));
    assert!(
        !host.disk.read_only,
        "no copy of the state is next to the log"
    );
    assert!(!host.accepts_entries() && !host.has_reserve_space(group));
    assert!(host.is_short_for_groups() && host.space_for_trim(group) == 0);
    assert!(host.has_reserve_space(CONTROL_GROUP) && host.space_for_trim(CONTROL_GROUP) > 0);
    assert_eq!(host.disk.free(), Some(0));

    host.on_disk_checked(Some(disk(0, plenty)));
    assert!(host.disk.read_only && !host.has_reserve_space(CONTROL_GROUP));
    assert_eq!(host.disk.missing, low + low / 4);
    assert!(host.accepts_entries() && !host.is_short_for_groups());
    assert_eq!(host.disk.free(), Some(0));
}

#[tokio::test]
async fn a_full_log_leaves_no_space_for_the_groups_on_its_volume() {
    let mut node = ManualNode::start().await;
    let (_, host) = node.parts();
    // As if the store had a volume of its own.
    host.disk.groups_free = Some(u64::MAX);
    let group = GroupId(5);
    host.on_disk_full();
    assert!(host.has_reserve_space(group));
    host.on_log_disk_full();
    assert!(!host.has_reserve_space(group));
}
