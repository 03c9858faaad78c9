//! Tests of groups that never release their entries.

use super::*;

/// The only group that releases its entries.
const BUSY: u64 = 0;

/// Writes and releases the entry `index` of the busy group: a quarter of a segment.
fn write_busy(wal: &mut Wal, index: u64) {
    let records = [entries(BUSY, index, 1, 1, 700), mark(BUSY, index, 1)];
    wal.append_and_sync(&records).unwrap();
    wal.release(GroupId(BUSY), Index(index));
}

/// A log whose group 5 has a vote and entries for three segments, the last two of a later term.
fn log_with_closed_group(path: &Path) -> (Wal, GroupLog) {
    let (mut wal, _) = open(path);
    for index in 1..=12 {
        wal.append_and_sync(&[entries(5, index, 1, 1, 700)])
            .unwrap();
    }
    let records = [
        mark(5, 3, 1),
        entries(5, 11, 2, 2, 700),
        hard_state(5, 2, 9),
    ];
    wal.append_and_sync(&records).unwrap();
    drop(wal);
    let (wal, mut recovered) = open(path);
    (wal, recovered.groups.remove(&GroupId(5)).unwrap())
}

/// The same, after enough other entries that those of the group are overdue.
fn overdue_log(path: &Path) -> (Wal, GroupLog) {
    let (mut wal, closed) = log_with_closed_group(path);
    (1..=80).for_each(|index| write_busy(&mut wal, index));
    (wal, closed)
}

#[test]
fn a_closed_group_keeps_everything_and_does_not_hold_back_the_log() {
    let dir = temp_dir();
    let (mut wal, closed) = log_with_closed_group(dir.path());
    for index in 1..=400 {
        write_busy(&mut wal, index);
        wal.trim().unwrap();
        assert!(wal.stats().segments <= 20, "{:?}", wal.stats());
    }
    let written = wal.stats().last_segment;
    assert!(written < 140, "{written} segments for 104 of new entries");
    drop(wal);
    assert_eq!(open(dir.path()).1.groups[&GroupId(5)], closed);
}

/// Entry `index` of `group`, which counts for `bytes`.
fn entry_of(group: u64, index: u64, bytes: u64) -> Record {
    let overhead = trim::entry_bytes(&entry(index, 1, 0));
    entries(group, index, 1, 1, (bytes - overhead) as usize)
}

/// A log in which the entries among `records` are slow, but not overdue. Those that a mark of
/// group 5 covers are released.
fn slow_log(path: &Path, records: &[Record]) -> Wal {
    let (mut wal, _) = open(path);
    wal.append_and_sync(records).unwrap();
    wal.release(GroupId(5), Index(u64::MAX));
    (1..=24).for_each(|index| write_busy(&mut wal, index));
    wal
}

#[test]
fn a_trim_moves_short_entries_up_to_exactly_its_budget() {
    let max = options().rewritten_bytes_max;
    for excess in [0, 1] {
        let alone = vec![entry_of(5, 1, max + excess)];
        let second = vec![entry_of(4, 1, 500), entry_of(5, 1, max - 500 + excess)];
        // The size of the rest is only known after reading.
        let rest = vec![
            entry_of(5, 1, 100),
            entry_of(5, 2, max + excess),
            mark(5, 1, 1),
        ];
        for (case, records) in [alone, second, rest].iter().enumerate() {
            let dir = temp_dir();
            let trimmed = slow_log(dir.path(), records).trim().unwrap();
            let held_by = Vec::from_iter((excess > 0).then_some(GroupId(5)));
            assert_eq!(trimmed.held_by, held_by, "{case} {excess}");
            assert_eq!(trimmed.segments > 0, excess == 0, "{case} {excess}");
        }
    }
}

#[test]
fn a_group_with_long_entries_is_named_without_reading_them() {
    let max = options().rewritten_bytes_max;
    for (bytes, is_long) in [(max - 1, false), (max, false), (max + 1, true)] {
        let dir = temp_dir();
        let mut wal = slow_log(dir.path(), &[entry_of(5, 1, bytes)]);
        let slow = wal.slow_groups(u64::MAX);
        assert_eq!(slow.is_empty(), is_long, "{bytes}");
        let trimmed = wal.trim_with(slow.without_reading()).unwrap();
        let held_by = Vec::from_iter(is_long.then_some(GroupId(5)));
        assert_eq!((trimmed.segments, trimmed.held_by), (0, held_by), "{bytes}");
    }
}

/// Each trim has the budget for the short entries of only one group.
#[test]
fn no_short_group_waits_for_ever_for_its_turn() {
    let dir = temp_dir();
    let (mut wal, _) = open(dir.path());
    for group in 1..=4 {
        wal.append_and_sync(&[entries(group, 1, 2, 1, 700)])
            .unwrap();
    }
    for index in 1..=400 {
        write_busy(&mut wal, index);
        if index % 20 == 0 {
            wal.trim().unwrap();
        }
    }
    assert!(wal.stats().segments <= 20, "{:?}", wal.stats());
    drop(wal);
    let (_, recovered) = open(dir.path());
    (1..=4).for_each(|group| assert_eq!(indexes(&recovered, group), [1, 2]));
}

#[test]
fn overdue_entries_are_moved_with_those_that_arrive_while_they_are_read() {
    // Appended, or in place of the last one that was read.
    for (first, is_moved) in [(13, true), (12, false)] {
        let dir = temp_dir();
        let (mut wal, mut expected) = overdue_log(dir.path());
        let read = wal.slow_groups(u64::MAX).read();
        wal.append_and_sync(&[entries(5, first, 2, 3, 10)]).unwrap();
        assert_eq!(wal.trim_with(read).unwrap().segments > 20, is_moved);
        drop(wal);
        expected.entries.retain(|entry| entry.index.0 < first);
        expected
            .entries
            .extend([entry(first, 3, 10), entry(first + 1, 3, 10)]);
        assert_eq!(open(dir.path()).1.groups[&GroupId(5)], expected);
    }
}

#[test]
fn overdue_entries_stay_if_the_disk_has_no_space_for_them() {
    let dir = temp_dir();
    let (mut wal, _) = overdue_log(dir.path());
    let read = wal.slow_groups(SEGMENT).read();
    let trimmed = wal.trim_with(read).unwrap();
    assert_eq!((trimmed.segments, trimmed.held_by), (0, vec![GroupId(5)]));
}

/// The copy is a chain of batches, one in each new segment.
#[test]
fn a_crash_while_overdue_entries_are_moved_loses_none() {
    let dir = temp_dir();
    let (mut wal, closed) = overdue_log(dir.path());
    let (mut crashed, last) = (image(dir.path()), wal.stats().last_segment);
    wal.trim().unwrap();
    let (after, newest) = (image(dir.path()), wal.stats().last_segment);
    drop(wal);
    assert!(newest >= last + 3);
    for name in (last + 1..=newest).map(segment::name) {
        crashed.insert(name.clone(), after[&name].clone());
        restore(dir.path(), &crashed);
        assert_eq!(open(dir.path()).1.groups[&GroupId(5)], closed, "{name}");
    }
}

/// Bytes that this thread has read from files, in whole segments.
fn segments_read_by<T>(segment_bytes: u64, work: impl FnOnce() -> T) -> (T, u64) {
    let read = || {
        let text = fs::read_to_string("/proc/thread-self/io").unwrap();
        let bytes = text.lines().find_map(|line| line.strip_prefix("rchar: "));
        bytes.unwrap().parse::<u64>().unwrap()
    };
    let before = read();
    let result = work();
    (result, (read() - before) / segment_bytes)
}

#[test]
fn a_trim_reads_the_log_once_for_all_slow_groups() {
    const GROUPS: u64 = 50;
    let options = Options {
        segment_bytes: 16 << 10,
        segments_held_max: 4,
        rewritten_bytes_max: 16 << 10,
        fill_pages: 1,
        prepared_max: 1,
    };
    // One segment: an entry of each slow group, and a long one of the busy group.
    let write = |wal: &mut Wal, index: u64| {
        let mut records = Vec::from_iter((1..=GROUPS).map(|group| entries(group, index, 1, 1, 1)));
        records.extend([entries(BUSY, index, 1, 1, 9_000), mark(BUSY, index, 1)]);
        wal.append_and_sync(&records).unwrap();
        wal.release(GroupId(BUSY), Index(index));
    };
    // Overdue entries, and short ones.
    for segments in [20, 8] {
        let dir = temp_dir();
        let (mut wal, _) = Wal::open(dir.path(), options).unwrap();
        (1..=segments).for_each(|index| write(&mut wal, index));
        let size = options.segment_bytes;
        let (read, first) = segments_read_by(size, || wal.slow_groups(u64::MAX).read());
        (1..=2).for_each(|later| write(&mut wal, segments + later));
        let (trimmed, second) = segments_read_by(size, || wal.trim_with(read).unwrap());
        assert_eq!((first, second), (segments, 2), "segments read");
        assert!(trimmed.segments as u64 > segments, "{trimmed:?}");
        drop(wal);
        let (_, recovered) = Wal::open(dir.path(), options).unwrap();
        let all = Vec::from_iter((1..=segments + 2).map(|index| entry(index, 1, 1)));
        for group in 1..=GROUPS {
            assert_eq!(recovered.groups[&GroupId(group)].entries, all, "{group}");
        }
    }
}

#[test]
fn a_trim_reads_no_segment_without_entries_of_slow_groups() {
    let dir = temp_dir();
    let mut wal = slow_log(dir.path(), &[entry_of(5, 1, 100)]);
    wal.append_and_sync(&[entry_of(5, 2, 100)]).unwrap();
    let (trimmed, read) = segments_read_by(SEGMENT, || wal.trim().unwrap());
    assert_eq!((read, trimmed.segments), (2, 6));
}

#[test]
fn entries_that_arrive_during_a_trim_count_for_its_budget() {
    let max = options().rewritten_bytes_max;
    // The longest group gives way.
    for (later, held_by) in [(max - 200, None), (max - 199, Some(4)), (max, Some(4))] {
        let dir = temp_dir();
        let mut wal = slow_log(dir.path(), &[entry_of(4, 1, 100), entry_of(5, 1, 100)]);
        let read = wal.slow_groups(u64::MAX).read();
        wal.append_and_sync(&[entry_of(4, 2, later)]).unwrap();
        let trimmed = wal.trim_with(read).unwrap();
        assert_eq!(trimmed.held_by, Vec::from_iter(held_by.map(GroupId)));
        assert_eq!(trimmed.segments > 0, held_by.is_none(), "{later}");
    }
}

#[test]
fn an_underestimated_group_does_not_push_out_shorter_ones() {
    let max = options().rewritten_bytes_max;
    let mut records = Vec::from_iter((6..=8).map(|group| entry_of(group, 1, 50)));
    records.extend([entry_of(5, 1, 100), entry_of(5, 2, max - 10)]);
    records.extend([entry_of(5, 3, 100), mark(5, 1, 1)]);
    let dir = temp_dir();
    let trimmed = slow_log(dir.path(), &records).trim().unwrap();
    assert_eq!((trimmed.held_by, trimmed.rewritten), (vec![GroupId(5)], 3));
}

#[test]
fn a_trim_stops_reading_when_all_groups_are_left_out() {
    let max = options().rewritten_bytes_max;
    let records = [entry_of(5, 1, 100), entry_of(5, 2, max + 1), mark(5, 1, 1)];
    let dir = temp_dir();
    let mut wal = slow_log(dir.path(), &records);
    wal.append_and_sync(&[entry_of(5, 3, 100)]).unwrap();
    let (trimmed, read) = segments_read_by(SEGMENT, || wal.trim().unwrap());
    assert_eq!((read, trimmed.held_by), (1, vec![GroupId(5)]));
}
