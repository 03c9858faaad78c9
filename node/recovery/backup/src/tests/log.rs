//! Verification of the archived log.

use super::World;
use crate::log::{Gap, newest_stored, store_part, verify_log};
use base::types::{ClusterId, Index};
use prost::Message;
use raft::eraftpb::Entry;
use state::command::Command;
use std::ops::RangeInclusive;

/// Later than all backups. An entry has this time plus its index.
const START_MS: u64 = 4_000_000_000_000;

async fn archive(world: &World, cluster: u64, indexes: RangeInclusive<u64>) -> String {
    let entries = indexes.flat_map(|index| {
        let command = Command {
            time_ms: START_MS + index,
            ..Command::default()
        };
        let entry = Entry {
            index,
            data: command.encode_to_vec().into(),
            ..Entry::default()
        };
        entry.encode_length_delimited_to_vec()
    });
    let stored = store_part(&world.storage, ClusterId(cluster), entries.collect());
    stored.await.unwrap()
}

#[tokio::test]
async fn log_is_restorable_up_to_its_first_gap_or_corruption() {
    let world = World::new();
    let backup = world.back_up(1, 10, None).await;
    let verify = async || verify_log(&world.storage, &backup).await.unwrap();
    let log = verify().await;
    assert_eq!((log.last, log.last_ms), (Index(10), backup.time_ms));
    // Parts before the backup, and those of other clusters, do not count.
    archive(&world, 1, 2..=4).await;
    archive(&world, 2, 50..=60).await;
    archive(&world, 1, 9..=12).await;
    archive(&world, 1, 11..=11).await;
    let middle = archive(&world, 1, 12..=15).await;
    archive(&world, 1, 16..=20).await;
    let log = verify().await;
    assert!(log.is_intact() && log.gaps.is_empty(), "{log:?}");
    assert_eq!((log.last, log.last_ms), (Index(20), START_MS + 20));

    let mut content = world.objects.lock().unwrap()[&middle].to_vec();
    content[3] ^= 1;
    for content in [content, Vec::new()] {
        let replaced = (middle.clone(), content.into());
        world.objects.lock().unwrap().extend([replaced]);
        let log = verify().await;
        assert!(!log.is_intact() && log.damaged[0].to_string().contains(&middle));
        assert_eq!((log.last, log.last_ms), (Index(12), START_MS + 12));
    }

    world.storage.delete(&middle).await.unwrap();
    let log = verify().await;
    let gap = Gap {
        first: Index(13),
        last: Index(15),
        is_in_backup: false,
    };
    assert!(!log.is_intact());
    assert_eq!((log.last, log.gaps), (Index(12), vec![gap]));
    let newest = newest_stored(&world.storage, &backup).await.unwrap();
    assert_eq!(newest, (Index(20), START_MS + 20));
    // The archive has continued after a newer backup.
    world.back_up(1, 14, None).await;
    assert!(!verify().await.is_intact());
    world.back_up(1, 15, None).await;
    let log = verify().await;
    assert!(log.is_intact() && log.last == Index(12), "{log:?}");
}
