//! Tests of single properties.

use super::*;
use std::os::unix::fs::symlink;

#[test]
fn a_new_log_is_empty_and_clean() {
    let dir = temp_dir();
    let path = dir.path().join("deep/wal");
    let (wal, recovered) = open(&path);
    assert_eq!(recovered.verdict, RecoveryStatus::Clean);
    assert!(recovered.groups.is_empty() && recovered.genesis.is_none());
    assert_eq!(wal.stats().batch, Batch(0));
    drop(wal);
    assert_eq!(open(&path).1.verdict, RecoveryStatus::Clean);
}

#[test]
fn a_full_segment_rolls_over() {
    let dir = temp_dir();
    let (mut wal, _) = open(dir.path());
    for index in 1..=30 {
        wal.append_and_sync(&[entries(0, index, 1, 1, 700)])
            .unwrap();
    }
    // Each batch has two sectors and a segment has eight: four batches per segment.
    assert_eq!(wal.stats().segments, 8);
    drop(wal);
    assert_eq!(indexes(&open(dir.path()).1, 0), Vec::from_iter(1..=30));
}

#[test]
fn a_batch_larger_than_a_segment_is_all_or_nothing() {
    let dir = temp_dir();
    let (mut wal, _) = open(dir.path());
    wal.append_and_sync(&[hard_state(0, 1, 0)]).unwrap();
    let before = image(dir.path());
    wal.append_and_sync(&[entries(0, 1, 20, 1, 900)]).unwrap();
    assert!(wal.stats().segments > 4);
    drop(wal);
    let after = image(dir.path());
    assert_eq!(indexes(&open(dir.path()).1, 0), Vec::from_iter(1..=20));
    // The last part of the chain did not reach the disk, and the sync never returned.
    let mut cut = after.clone();
    cut.insert("anchor".to_owned(), before["anchor"].clone());
    cut.insert(segment::name(6), vec![0; SEGMENT as usize]);
    restore(dir.path(), &cut);
    let (mut wal, recovered) = open(dir.path());
    assert!(matches!(
        recovered.verdict,
        RecoveryStatus::TornTail { batch: 2, .. }
    ));
    assert_eq!(indexes(&recovered, 0), Vec::<u64>::new());
    wal.append_and_sync(&[entries(0, 1, 1, 2, 9)]).unwrap();
    drop(wal);
    assert_eq!(indexes(&open(dir.path()).1, 0), vec![1]);
}

#[test]
fn old_entries_in_recycled_segments_never_come_back() {
    let dir = temp_dir();
    let (mut wal, _) = open(dir.path());
    let mut recycled = 0;
    for index in 1..=200 {
        wal.append_and_sync(&[entries(0, index, 1, 1, 700), hard_state(0, 1, index)])
            .unwrap();
        if index % 10 == 0 {
            wal.append_and_sync(&[mark(0, index, 1)]).unwrap();
            wal.release(GroupId(0), Index(index - 2));
            recycled += wal.trim().unwrap().recycled;
            assert!(wal.stats().segments <= 5);
            let copy = dir.path().join("copy");
            let mut files = image_of_files(dir.path());
            files.retain(|name, _| name != "copy");
            restore(&copy, &files);
            let (_, recovered) = open(&copy);
            let found = indexes(&recovered, 0);
            assert!(found.contains(&index) && found[0] + 15 > index, "{found:?}");
            fs::remove_dir_all(&copy).unwrap();
        }
    }
    assert!(recycled > 20, "{recycled}");
}

fn image_of_files(path: &Path) -> Image {
    let names = fs::read_dir(path)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let files = names.filter(|file| file.is_file());
    files
        .map(|file| {
            let name = file.file_name().unwrap().to_str().unwrap().to_owned();
            (name, fs::read(file).unwrap())
        })
        .collect()
}

#[test]
fn a_removed_group_frees_its_segments_and_never_comes_back() {
    let dir = temp_dir();
    let (mut wal, _) = open(dir.path());
    wal.append_and_sync(&[genesis(4), entries(0, 1, 1, 1, 9)])
        .unwrap();
    wal.append_and_sync(&[hard_state(7, 3, 0)]).unwrap();
    for index in 1..=40 {
        wal.append_and_sync(&[entries(7, index, 1, 1, 700)])
            .unwrap();
    }
    wal.append_and_sync(&[mark(0, 1, 1)]).unwrap();
    wal.release(GroupId(0), Index(1));
    let removal = Record::Removal { group: GroupId(7) };
    wal.append_and_sync(&[removal]).unwrap();
    let groups = |recovered: Recovered| recovered.groups.into_keys().collect::<Vec<_>>();
    let copy = temp_dir();
    restore(copy.path(), &image(dir.path()));
    assert_eq!(groups(open(copy.path()).1), [GroupId(0)]);
    assert!(wal.trim().unwrap().segments > 5);
    drop(wal);
    assert_eq!(groups(open(dir.path()).1), [GroupId(0)]);
}

#[test]
fn entries_are_read_back_while_the_log_is_in_use() {
    let dir = temp_dir();
    let (mut wal, _) = open(dir.path());
    wal.append_and_sync(&[entries(0, 1, 6, 1, 300), entries(7, 1, 6, 9, 300)])
        .unwrap();
    // Larger than a segment: a chain.
    wal.append_and_sync(&[entries(0, 7, 14, 1, 900)]).unwrap();
    wal.append_and_sync(&[entries(0, 21, 9, 1, 300)]).unwrap();
    // Replaces entries 25 to 29.
    wal.append_and_sync(&[entries(0, 25, 10, 2, 300)]).unwrap();
    let read = |wal: &Wal, first, last, bytes_max| {
        let job = wal.read_job(GroupId(0), Index(first), Index(last), bytes_max);
        let entries = job.unwrap().map_or(Vec::new(), |job| job.run().unwrap());
        Vec::from_iter(entries.iter().map(|entry| (entry.index.0, entry.term.0)))
    };
    let expected = |indexes: std::ops::RangeInclusive<u64>| {
        Vec::from_iter(indexes.map(|index| (index, if index < 25 { 1 } else { 2 })))
    };
    assert_eq!(read(&wal, 1, 34, u64::MAX), expected(1..=34));
    assert_eq!(read(&wal, 9, 27, u64::MAX), expected(9..=27));
    assert_eq!(read(&wal, 22, 34, 1), expected(22..=22), "at least one");
    assert_eq!(read(&wal, 22, 34, 600), expected(22..=23));
    assert_eq!(read(&wal, 35, 40, u64::MAX), []);
    let job = wal.read_job(GroupId(0), Index(2), Index(9), u64::MAX);
    wal.append_and_sync(&[mark(0, 34, 2)]).unwrap();
    wal.release(GroupId(0), Index(34));
    wal.append_and_sync(&[mark(7, 6, 9)]).unwrap();
    wal.release(GroupId(7), Index(6));
    wal.trim().unwrap();
    assert!(job.unwrap().unwrap().run().unwrap().is_empty(), "trimmed");
    assert_eq!(read(&wal, 1, 34, u64::MAX), []);
}

#[test]
fn trimming_keeps_promises_marks_and_genesis() {
    let dir = temp_dir();
    let (mut wal, _) = open(dir.path());
    wal.append_and_sync(&[genesis(4), hard_state(9, 3, 0), mark(8, 77, 6)])
        .unwrap();
    for index in 1..=40 {
        wal.append_and_sync(&[entries(0, index, 1, 1, 700)])
            .unwrap();
    }
    wal.append_and_sync(&[mark(0, 40, 1)]).unwrap();
    wal.release(GroupId(0), Index(40));
    let trimmed = wal.trim().unwrap();
    assert!(
        trimmed.segments > 5 && trimmed.rewritten == 3,
        "{trimmed:?}"
    );
    assert_eq!(wal.stats().prepared, options().prepared_max);
    drop(wal);
    let (_, recovered) = open(dir.path());
    assert_eq!(recovered.genesis.as_ref().unwrap().node_id, NodeId(4));
    let state = recovered.groups[&GroupId(9)].hard_state.unwrap();
    assert_eq!(state.term, Term(3));
    let mark = recovered.groups[&GroupId(8)].snapshot.unwrap();
    assert_eq!(mark.index, Index(77));
}

#[test]
fn a_slow_group_does_not_hold_back_the_log() {
    let dir = temp_dir();
    let (mut wal, _) = open(dir.path());
    wal.append_and_sync(&[entries(5, 1, 3, 1, 100)]).unwrap();
    for index in 1..=40 {
        wal.append_and_sync(&[entries(0, index, 1, 1, 700)])
            .unwrap();
    }
    wal.append_and_sync(&[mark(0, 40, 1)]).unwrap();
    wal.release(GroupId(0), Index(40));
    let trimmed = wal.trim().unwrap();
    assert!(trimmed.segments > 5, "{trimmed:?}");
    wal.append_and_sync(&[entries(5, 4, 1, 2, 10)]).unwrap();
    drop(wal);
    assert_eq!(indexes(&open(dir.path()).1, 5), vec![1, 2, 3, 4]);
}

#[test]
fn a_slow_group_with_many_entries_is_named() {
    let dir = temp_dir();
    let (mut wal, _) = open(dir.path());
    wal.append_and_sync(&[entries(5, 1, 4, 1, 700)]).unwrap();
    for index in 1..=40 {
        wal.append_and_sync(&[entries(0, index, 1, 1, 700)])
            .unwrap();
    }
    wal.append_and_sync(&[mark(0, 40, 1)]).unwrap();
    wal.release(GroupId(0), Index(40));
    let trimmed = wal.trim().unwrap();
    assert_eq!((trimmed.segments, trimmed.held_by), (0, vec![GroupId(5)]));
    // It has a snapshot now.
    wal.append_and_sync(&[mark(5, 4, 1)]).unwrap();
    wal.release(GroupId(5), Index(4));
    let trimmed = wal.trim().unwrap();
    assert!(trimmed.segments > 5, "{trimmed:?}");
    assert_eq!(trimmed.held_by, []);
}

/// As while a node is down, and many partitions keep their entries for it.
#[test]
fn short_entries_are_not_written_again_if_they_are_long_together() {
    let dir = temp_dir();
    let (mut wal, _) = open(dir.path());
    for group in 1..=6 {
        wal.append_and_sync(&[entries(group, 1, 2, 1, 900)])
            .unwrap();
    }
    for index in 1..=20 {
        wal.append_and_sync(&[entries(0, index, 1, 1, 700)])
            .unwrap();
    }
    wal.append_and_sync(&[mark(0, 20, 1)]).unwrap();
    wal.release(GroupId(0), Index(20));
    let trimmed = wal.trim().unwrap();
    assert_eq!((trimmed.rewritten, trimmed.held_by.len()), (0, 6));
}

#[test]
fn entries_of_a_single_group_are_not_rewritten() {
    let dir = temp_dir();
    let (mut wal, _) = open(dir.path());
    for index in 1..=60 {
        wal.append_and_sync(&[entries(0, index, 1, 1, 1)]).unwrap();
    }
    assert!(wal.stats().segments > 5);
    assert_eq!(
        wal.trim().unwrap().rewritten,
        0,
        "rewriting would free nothing"
    );
}

#[test]
fn a_mark_that_contradicts_the_log_is_replayed_after_trimming() {
    let dir = temp_dir();
    let (mut wal, _) = open(dir.path());
    for index in 1..=20 {
        wal.append_and_sync(&[entries(0, index, 1, 1, 700)])
            .unwrap();
    }
    // The leader's snapshot has another term at index 12: entries 1 to 20 are void, and most of
    // their segments are trimmed.
    wal.append_and_sync(&[mark(0, 12, 9)]).unwrap();
    assert!(wal.trim().unwrap().segments > 2);
    drop(wal);
    let (mut wal, recovered) = open(dir.path());
    assert_eq!(indexes(&recovered, 0), Vec::<u64>::new());
    wal.append_and_sync(&[entries(0, 13, 1, 9, 1)]).unwrap();
    drop(wal);
    assert_eq!(indexes(&open(dir.path()).1, 0), vec![13]);
}

#[test]
fn only_a_mark_that_voids_entries_restarts_the_log() {
    // Group 0 has the entries 5 to 7 of term 2. Group 1 has none.
    for (snapshot, restarts) in [
        (mark(1, 6, 2), false),
        (mark(0, 4, 1), false),
        (mark(0, 5, 2), false),
        (mark(0, 7, 2), false),
        (mark(0, 5, 3), true),
        (mark(0, 7, 3), true),
        (mark(0, 8, 2), true),
    ] {
        let dir = temp_dir();
        let (mut wal, _) = open(dir.path());
        let records = [mark(0, 4, 1), entries(0, 5, 3, 2, 10), snapshot.clone()];
        wal.append_and_sync(&records).unwrap();
        drop(wal);
        let written = inspect(dir.path()).unwrap().items;
        assert_eq!(written.len(), 3 + usize::from(restarts), "{snapshot:?}");
        let kept = indexes(&open(dir.path()).1, 0);
        assert_eq!(kept.is_empty(), restarts, "{snapshot:?}");
    }
}

#[test]
fn only_entries_that_a_snapshot_covers_are_released() {
    let dir = temp_dir();
    let (mut wal, _) = open(dir.path());
    for index in 1..=40 {
        wal.append_and_sync(&[entries(0, index, 1, 1, 700)])
            .unwrap();
    }
    wal.release(GroupId(0), Index(40));
    assert_eq!(wal.trim().unwrap().segments, 0);
    drop(wal);
    assert_eq!(indexes(&open(dir.path()).1, 0).len(), 40);
}

#[test]
fn rejected_batches_change_nothing() {
    let dir = temp_dir();
    let (mut wal, _) = open(dir.path());
    wal.append_and_sync(&[entries(0, 1, 5, 1, 10), mark(0, 3, 1)])
        .unwrap();
    let good = wal.stats();
    let empty = Record::Entries {
        group: GroupId(0),
        entries: Vec::new(),
    };
    let hole = Record::Entries {
        group: GroupId(0),
        entries: vec![entry(6, 1, 1), entry(8, 1, 1)],
    };
    for wrong in [
        entries(0, 7, 1, 1, 1),
        entries(0, 3, 1, 1, 1),
        mark(0, 2, 1),
        empty,
        hole,
    ] {
        let refused = wal.append(&[hard_state(0, 9, 9), wrong]);
        assert!(matches!(refused, Err(Error::Invalid(_))), "{refused:?}");
    }
    assert_eq!(wal.stats(), good);
    wal.append_and_sync(&[entries(0, 6, 1, 1, 1)]).unwrap();
    drop(wal);
    let (_, recovered) = open(dir.path());
    assert_eq!(indexes(&recovered, 0), Vec::from_iter(1..=6));
    assert_eq!(recovered.groups[&GroupId(0)].hard_state, None);
}

#[test]
fn a_full_disk_writes_nothing_and_can_be_retried() {
    let dir = temp_dir();
    let (mut wal, _) = open(dir.path());
    wal.append_and_sync(&[hard_state(0, 1, 0)]).unwrap();
    let before = image(dir.path());
    // Every write to this file fails with "no space left on device".
    symlink("/dev/full", dir.path().join("next.tmp")).unwrap();
    let refused = wal.append(&[entries(0, 1, 4, 1, 900)]);
    assert!(matches!(refused, Err(Error::Full { .. })), "{refused:?}");
    assert_eq!(image(dir.path()), before);
    wal.append_and_sync(&[hard_state(0, 2, 0)]).unwrap();
    wal.append_and_sync(&[entries(0, 1, 4, 1, 900)]).unwrap();
    drop(wal);
    assert_eq!(indexes(&open(dir.path()).1, 0), vec![1, 2, 3, 4]);
}

#[test]
fn a_failed_write_poisons_the_log_permanently() {
    let dir = temp_dir();
    let (mut wal, _) = open(dir.path());
    wal.append_and_sync(&[hard_state(0, 1, 0)]).unwrap();
    let read_only = wal.dir.file(&segment::name(1), false).unwrap().unwrap();
    wal.segments.back_mut().unwrap().file = read_only;
    let why = |error: Error| match error {
        Error::Poisoned { why } => why,
        other => panic!("{other}"),
    };
    let first = why(wal.append(&[hard_state(0, 2, 0)]).unwrap_err());
    assert!(first.contains("writing a batch"), "{first}");
    assert_eq!(why(wal.sync().unwrap_err()), first);
    assert_eq!(why(wal.append(&[hard_state(0, 3, 0)]).unwrap_err()), first);
    assert_eq!(why(wal.trim().unwrap_err()), first);
    assert_eq!(why(wal.prepare_spare().unwrap_err()), first);
    assert_eq!(wal.poisoned(), Some(first.as_str()));
    drop(wal);
    let state = open(dir.path()).1.groups[&GroupId(0)].hard_state.unwrap();
    assert_eq!(state.term, Term(1));
}

#[test]
fn a_spare_from_another_thread_is_used_next() {
    let dir = temp_dir();
    let (mut wal, _) = open(dir.path());
    let job = wal.spare_job().unwrap().unwrap();
    wal.append_and_sync(&[hard_state(0, 1, 0)]).unwrap();
    let spare = job.run().unwrap();
    wal.adopt_spare(spare).unwrap();
    assert!(wal.spare_job().unwrap().is_none());
    assert_eq!((wal.stats().segments, wal.stats().prepared), (1, 1));
    wal.append_and_sync(&[entries(0, 1, 4, 1, 900)]).unwrap();
    assert_eq!((wal.stats().segments, wal.stats().prepared), (2, 0));
    drop(wal);
    assert_eq!(indexes(&open(dir.path()).1, 0), vec![1, 2, 3, 4]);
}

#[test]
fn a_spare_that_cannot_be_renamed_is_removed() {
    let dir = temp_dir();
    let (mut wal, _) = open(dir.path());
    let spare = wal.spare_job().unwrap().unwrap().run().unwrap();
    let file = dir.path().join(&spare.name);
    std::fs::create_dir(dir.path().join(crate::segment::name(wal.next_number()))).unwrap();
    assert!(file.exists());
    assert!(wal.adopt_spare(spare).is_err() && !file.exists());
}

#[test]
fn opening_keeps_consecutive_spares_of_the_right_size_and_removes_the_others() {
    let dir = temp_dir();
    let (mut wal, _) = open(dir.path());
    wal.append_and_sync(&[hard_state(0, 1, 0)]).unwrap();
    drop(wal);
    for (number, bytes) in [(2, SEGMENT), (3, SEGMENT), (4, 2 * SEGMENT), (5, SEGMENT)] {
        let path = dir.path().join(segment::name(number));
        fs::write(path, vec![0; bytes as usize]).unwrap();
    }
    let (wal, _) = open(dir.path());
    assert_eq!((wal.stats().segments, wal.stats().prepared), (1, 2));
    assert_eq!(inspect(dir.path()).unwrap().files, [1, 2, 3]);
}

#[test]
fn a_newer_format_is_refused_and_left_alone() {
    let dir = temp_dir();
    let (mut wal, _) = open(dir.path());
    wal.append_and_sync(&[hard_state(0, 1, 0)]).unwrap();
    drop(wal);
    let name = dir.path().join(segment::name(1));
    let mut bytes = fs::read(&name).unwrap();
    bytes[4] = 9;
    let crc = crc32c::crc32c(&bytes[4..SECTOR]);
    bytes[..4].copy_from_slice(&crc.to_le_bytes());
    fs::write(&name, &bytes).unwrap();
    let before = image(dir.path());
    let error = Wal::open(dir.path(), options()).unwrap_err();
    assert!(matches!(error, Error::NewerVersion { version: 9, .. }));
    assert!(error.to_string().contains("newer"), "{error}");
    assert_eq!(image(dir.path()), before);
}

#[test]
fn a_new_segment_size_applies_to_new_segments() {
    let dir = temp_dir();
    let (mut wal, _) = open(dir.path());
    wal.append_and_sync(&[entries(0, 1, 3, 1, 900)]).unwrap();
    wal.prepare_spare().unwrap();
    drop(wal);
    let larger = Options::new(4 * SEGMENT);
    let (mut wal, _) = Wal::open(dir.path(), larger).unwrap();
    wal.append_and_sync(&[entries(0, 4, 9, 1, 900)]).unwrap();
    assert_eq!(wal.stats().bytes, 5 * SEGMENT);
    drop(wal);
    assert_eq!(indexes(&open(dir.path()).1, 0), Vec::from_iter(1..=12));
    assert!(Wal::open(dir.path(), Options::new(1000)).is_err());
}

#[test]
fn a_corrupt_log_can_be_set_aside() {
    let dir = temp_dir();
    let path = dir.path().join("wal");
    for round in 1..=2 {
        let (mut wal, _) = open(&path);
        wal.append_and_sync(&[genesis(1)]).unwrap();
        drop(wal);
        fs::remove_file(path.join("anchor")).unwrap();
        assert!(matches!(
            Wal::open(&path, options()),
            Err(Error::Corrupt(_))
        ));
        let aside = quarantine(&path).unwrap();
        assert_eq!(aside, dir.path().join(format!("wal.damaged-{round}")));
        assert_eq!(inspect(&aside).unwrap().items.len(), 1);
    }
    assert_eq!(open(&path).1.genesis, None);
}

#[test]
fn inspection_lists_every_record_and_the_verdict() {
    let dir = temp_dir();
    let (mut wal, _) = open(dir.path());
    wal.append_and_sync(&[genesis(1), hard_state(0, 2, 1)])
        .unwrap();
    wal.append_and_sync(&[entries(0, 1, 2, 2, 10), mark(0, 1, 2)])
        .unwrap();
    drop(wal);
    let seen = inspect(dir.path()).unwrap();
    let lines: Vec<String> = seen.items.iter().map(InspectedRecord::to_string).collect();
    assert_eq!(lines.len(), 4);
    assert!(lines[1].ends_with("batch        1  g0: hard state term 2, vote 2, commit 1"));
    assert!(lines[2].contains("512 batch        2  g0: entries 1..=2"));
    assert_eq!(seen.verdict.to_string(), "clean");
    assert_eq!(seen.files, vec![1]);
    assert!(seen.anchor.contains("segments 1..=1"), "{}", seen.anchor);
}

#[test]
fn a_lack_of_descriptors_or_memory_is_retryable_like_a_full_disk() {
    use rustix::io::Errno;
    for errno in [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::NOSPC] {
        assert!(Error::preparing(errno.into(), 512).is_full(), "{errno}");
    }
    assert!(!Error::preparing(Errno::IO.into(), 512).is_full());
}

#[test]
fn a_tail_and_the_skipped_entries_are_the_whole_log() {
    let dir = temp_dir();
    let (mut wal, _) = open(dir.path());
    let mut skipped = Vec::new();
    let steps = [
        vec![entries(0, 1, 30, 1, 300), entries(4, 1, 30, 1, 300)],
        // Replaces skipped entries, and then all of them.
        vec![entries(0, 10, 2, 2, 300)],
        (12..40).map(|index| entries(0, index, 1, 2, 300)).collect(),
        vec![mark(0, 50, 3)],
        vec![entries(0, 51, 20, 3, 300)],
    ];
    for records in steps {
        wal.append_and_sync(&records).unwrap();
        drop(wal);
        let mut whole = open(dir.path()).1.groups;
        let recovered;
        (wal, recovered) = Wal::open_with_tail(dir.path(), options(), GroupId(0), 1_000).unwrap();
        let all = &mut whole.get_mut(&GroupId(0)).unwrap().entries;
        let older = all
            .drain(..recovered.skipped.len())
            .map(|entry| SkippedEntry {
                term: entry.term,
                payload_bytes: (entry.data.len() + entry.context.len()) as u64,
            });
        assert_eq!(recovered.skipped, Vec::from_iter(older));
        assert!(all.len() <= 5);
        assert_eq!(recovered.groups, whole);
        skipped.push(!recovered.skipped.is_empty());
    }
    assert_eq!(skipped, [true, true, true, false, true]);
}

#[test]
fn bytes_after_the_mark_count_whole_sectors() {
    let dir = temp_dir();
    let (mut wal, _) = open(dir.path());
    for index in 1..=40 {
        wal.append_and_sync(&[entries(0, index, 1, 1, 1)]).unwrap();
    }
    // The segment in which they begin does not count.
    assert_eq!(wal.bytes_after_mark(GroupId(0)), (Index(0), 32 * 512));
    wal.append_and_sync(&[mark(0, 24, 1)]).unwrap();
    assert_eq!(wal.bytes_after_mark(GroupId(0)), (Index(24), 9 * 512));
    wal.append_and_sync(&[mark(0, 40, 1)]).unwrap();
    assert_eq!(wal.bytes_after_mark(GroupId(0)), (Index(40), 0));
}
