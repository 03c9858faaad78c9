//! A member gives up its data, with a fault at each step; and corruption of the identity file.

use super::*;
use host::datadir::entry_names;
use host::datadir::faults::Fault;
use host::groups::log::{OpenLogError, open_as};
use std::collections::BTreeMap;

const FAULTS: [Fault; 4] = [
    Fault::Error,
    Fault::LateError,
    Fault::Kill,
    Fault::PowerLoss,
];

fn me(incarnation: Incarnation) -> Identity {
    Identity {
        cluster_id: CLUSTER,
        id: NodeId(1),
        incarnation,
        name: "n1".to_owned(),
    }
}

/// The log of a partition in which the member has voted.
fn partitions() -> BTreeMap<GroupId, GroupLog> {
    let log = GroupLog {
        hard_state: Some(wal::HardState {
            term: Term(4),
            vote: NodeId(2),
            commit: Index(0),
        }),
        ..GroupLog::default()
    };
    BTreeMap::from([(GroupId(5), log)])
}

/// Files besides the logs.
const FILES: [&str; 3] = ["groups/5/state", "snapshots/file", "store/db-1/file"];

/// A member with something in each part of its directory.
fn full_member(has_volumes: bool) -> TestDir {
    // The tests make the effects of a power loss themselves, and would mostly wait for syncs.
    let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
    let dir = dir.unwrap();
    let (dirs, starts) = (Dirs::new(dir.path()), 1);
    let dir = TestDir { dir, dirs, starts };
    dir.become_member(Incarnation(1), 1, false);
    let votes = partitions().into_iter().filter_map(|(group, log)| {
        let state = log.hard_state?;
        Some(wal::Record::HardState { group, state })
    });
    open_as(&dir.dirs, me(Incarnation(1)), &Vec::from_iter(votes)).unwrap();
    for file in FILES.map(|file| dir.dirs.root.join(file)) {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, "").unwrap();
    }
    if has_volumes {
        for part in ["wal", "groups"] {
            dir.dirs.faults.mount(dir.dirs.root.join(part));
        }
    }
    dir
}

/// Calls `check` with each step and fault, until it says that there is no such step.
fn for_each_fault(steps_min: usize, check: impl Fn(usize, Fault) -> bool) {
    for fault in FAULTS {
        let steps = (0..).take_while(|step| check(*step, fault)).count();
        assert!(steps >= steps_min, "{steps} steps");
    }
}

/// Corrupts the log, or undoes that. Does nothing if its segment is gone.
fn flip_log(dirs: &Dirs) {
    let segment = dirs.wal.join("00000000000000000001.wal");
    if let Ok(mut bytes) = fs::read(&segment) {
        bytes[100] ^= 1;
        fs::write(&segment, bytes).unwrap();
    }
}

fn files_in_place(dirs: &Dirs) -> usize {
    let exists = |file: &&&str| dirs.root.join(file).exists();
    FILES.iter().filter(exists).count()
}

/// The next start must find the whole member, or nothing of it.
fn check_quarantine(has_volumes: bool, step: usize, fault: Fault) -> bool {
    let case = format!("{fault:?} at step {step}");
    let mut dir = full_member(has_volumes);
    flip_log(&dir.dirs);
    dir.dirs.faults.plan(step, fault);
    drop(dir.start());
    let is_reached = dir.dirs.faults.end();
    // The disk can read the log again.
    flip_log(&dir.dirs);
    match dir.start().unwrap() {
        OpenedDir::Existing(known) => {
            let groups = open_as(&dir.dirs, me(known.genesis.incarnation), &[]);
            assert_eq!(groups.unwrap(), partitions(), "{case}");
            assert_eq!(files_in_place(&dir.dirs), FILES.len(), "{case}");
        }
        OpenedDir::New { incarnation, lost } => {
            assert!(incarnation != Incarnation(1) && lost.is_some(), "{case}");
            assert_eq!(files_in_place(&dir.dirs), 0, "{case}");
            assert_eq!(dir.start_without_data().0, incarnation, "{case}");
            dir.become_member(incarnation, 4, true);
            assert_eq!(dir.start_as_member(), incarnation, "{case}");
            let groups = open_as(&dir.dirs, me(incarnation), &[]);
            assert!(groups.unwrap().is_empty(), "{case}");
        }
    }
    is_reached
}

#[test]
fn an_interrupted_quarantine_leaves_all_of_a_member_or_nothing() {
    for_each_fault(15, |step, fault| check_quarantine(false, step, fault));
}

#[test]
fn an_interrupted_quarantine_of_volumes_leaves_all_of_a_member_or_nothing() {
    for_each_fault(20, |step, fault| check_quarantine(true, step, fault));
}

#[test]
fn a_member_whose_log_is_moved_back_misses_the_log_of_its_partitions() {
    let mut dir = full_member(false);
    flip_log(&dir.dirs);
    let (incarnation, _) = dir.start_without_data();
    let aside = dir.dirs.root.join(format!("damaged-{incarnation}/wal"));
    fs::rename(aside, &dir.dirs.wal).unwrap();
    flip_log(&dir.dirs);
    let old = me(dir.start_as_member());
    let groups = open_as(&dir.dirs, old, &[]);
    assert!(matches!(groups, Err(OpenLogError::Lost(_))));
}

/// Joins after the log was misplaced, with a fault in the first attempt to move the partitions.
fn check_join_without_log(has_volumes: bool, step: usize, fault: Fault) -> bool {
    let case = format!("{fault:?} at step {step}");
    let mut dir = full_member(has_volumes);
    dir.remove("wal");
    let (incarnation, _) = dir.start_without_data();
    assert_eq!(files_in_place(&dir.dirs), FILES.len(), "{case}");
    dir.dirs.faults.plan(step, fault);
    drop(move_former_groups(&dir.dirs, incarnation));
    let is_reached = dir.dirs.faults.end();
    assert_eq!(dir.start_without_data().0, incarnation, "{case}");
    dir.become_member(incarnation, 4, true);
    let aside = dir.dirs.root.join(if has_volumes {
        format!("groups/damaged-{incarnation}")
    } else {
        format!("damaged-{incarnation}/groups")
    });
    assert_eq!(entry_names(&aside).unwrap(), ["5", "log"], "{case}");
    is_reached
}

#[test]
fn an_interrupted_join_keeps_the_partitions_of_the_former_member() {
    for has_volumes in [false, true] {
        for_each_fault(5, |step, fault| {
            check_join_without_log(has_volumes, step, fault)
        });
    }
}

#[test]
fn a_join_keeps_the_partitions_of_a_member_whose_log_is_missing() {
    let mut dir = full_member(false);
    dir.remove("wal");
    let (incarnation, _) = dir.start_without_data();
    dir.become_member(incarnation, 4, true);
    open_as(&dir.dirs, me(incarnation), &[]).unwrap();
    let aside = dir.dirs.root.join(format!("damaged-{incarnation}/groups"));
    assert_eq!(entry_names(&aside).unwrap(), ["5", "log"]);
}

#[test]
fn a_member_that_returns_after_a_join_misses_the_log_of_its_partitions_until_that_returns() {
    let mut dir = full_member(false);
    let elsewhere = dir.dirs.root.join("elsewhere");
    fs::rename(&dir.dirs.wal, &elsewhere).unwrap();
    let (new, _) = dir.start_without_data();
    dir.become_member(new, 4, true);
    open_as(&dir.dirs, me(new), &[]).unwrap();
    dir.remove("wal");
    fs::rename(elsewhere, &dir.dirs.wal).unwrap();
    let old = dir.start_as_member();
    let is_lost = |who| matches!(open_as(&dir.dirs, me(who), &[]), Err(OpenLogError::Lost(_)));
    assert!(is_lost(old) && is_lost(old));
    assert!(!is_lost(new), "its log stays");

    dir.remove("groups");
    let aside = dir.dirs.root.join(format!("damaged-{new}/groups"));
    fs::rename(aside, &dir.dirs.groups).unwrap();
    assert_eq!(open_as(&dir.dirs, me(old), &[]).unwrap(), partitions());
    assert!(is_lost(new));
}

#[test]
fn a_link_is_refused_before_anything_is_changed() {
    let dir = TestDir::new();
    std::os::unix::fs::symlink(dir.dir.path(), &dir.dirs.groups).unwrap();
    assert!(dir.refused().contains("is a symbolic link"));
    assert_eq!(entry_names(&dir.dirs.root).unwrap(), ["groups"]);
}

#[test]
fn the_partitions_of_a_member_are_enough_to_prevent_a_bootstrap() {
    let (old, mut dir) = (full_member(false), full_member(false));
    fs::remove_dir_all(&dir.dirs.root).unwrap();
    fs::create_dir(&dir.dirs.root).unwrap();
    fs::rename(&old.dirs.groups, &dir.dirs.groups).unwrap();
    let refusal = dir.start_as("n1", true).err().expect("it must be refused");
    assert!(refusal.contains("groups/5"), "{refusal}");
    dir.start_without_data();
    assert_eq!(entry_names(&dir.dirs.groups).unwrap(), ["5", "log"]);
}

#[test]
fn a_volume_for_partitions_without_any_is_no_trace_of_a_member() {
    let mut dir = TestDir::new();
    for name in ["lost+found/1", "damaged-1/5", "log/lost+found"] {
        fs::create_dir_all(dir.dirs.groups.join(name)).unwrap();
    }
    let opened = dir.start_as("n1", true);
    assert!(matches!(opened, Ok(OpenedDir::New { lost: None, .. })));
}

#[test]
fn failed_quarantines_leave_one_directory() {
    let mut dir = full_member(false);
    flip_log(&dir.dirs);
    for _ in 0..3 {
        // The rename of the log.
        dir.dirs.faults.plan(3, Fault::Error);
        assert!(dir.start().is_err());
    }
    let mut names = entry_names(&dir.dirs.root).unwrap();
    names.retain(|name| name.starts_with("damaged-"));
    assert_eq!(names.len(), 1);
}

#[test]
fn a_member_with_an_unusable_log_never_returns_under_its_incarnation() {
    for removes_log in [false, true] {
        for_each_fault(16, |step, fault| {
            let case = format!("{fault:?} at step {step}");
            let mut dir = full_member(false);
            dir.dirs.faults.plan(step, fault);
            let marked = mark_log_unusable(&dir.dirs, &me(Incarnation(1)), "it lost entry 9");
            if marked.is_ok() {
                drop(dir.start());
            }
            let is_reached = dir.dirs.faults.end();
            if removes_log && dir.dirs.wal.exists() {
                dir.remove("wal");
            }
            match dir.start().unwrap() {
                // The process ended before it could record anything.
                OpenedDir::Existing(_) => assert!(step == 0 && marked.is_err(), "{case}"),
                OpenedDir::New { incarnation, lost } => {
                    assert!(incarnation != Incarnation(1) && lost.is_some(), "{case}");
                    dir.become_member(incarnation, 4, true);
                    assert_eq!(dir.start_as_member(), incarnation, "{case}");
                }
            }
            is_reached
        });
    }
}

/// Makes reads of the identity file fail with EIO: nothing is mapped at address zero.
fn make_identity_unreadable(dir: &TestDir) {
    dir.remove("identity.json");
    std::os::unix::fs::symlink("/proc/self/mem", &dir.dirs.identity).unwrap();
}

#[test]
fn corruption_to_the_identity_file_does_not_stop_a_member() {
    let mut dir = full_member(false);
    let (note, good) = (dir.note(), fs::read(&dir.dirs.identity).unwrap());
    for bit in 0..good.len() * 8 {
        let mut bytes = good.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        fs::write(&dir.dirs.identity, bytes).unwrap();
        let read = dir.note();
        assert!(read == note || read.name.is_empty(), "bit {bit}: {read:?}");
    }
    make_identity_unreadable(&dir);
    let error = dir.start_as("n2", false).err().unwrap();
    assert!(error.contains("belongs to a node called 'n1'"), "{error}");
    assert_eq!(dir.start_as_member(), Incarnation(1));
    assert_eq!(dir.note(), note);
}

#[test]
fn a_member_that_lost_its_identity_file_misses_the_volume_of_its_partitions() {
    let mut dir = full_member(false);
    make_identity_unreadable(&dir);
    dir.remove("groups/log");
    let opened = open_as(&dir.dirs.clone(), me(dir.start_as_member()), &[]);
    assert!(matches!(opened, Err(OpenLogError::Lost(_))));
}

#[test]
fn the_feature_level_outlives_the_data() {
    let mut dir = full_member(false);
    host::datadir::level::record(&dir.dirs.store, base::feature_level::MAX).unwrap();
    mark_log_unusable(&dir.dirs, &me(Incarnation(1)), "it lost entry 9").unwrap();
    dir.start_without_data();
    assert_eq!(dir.note().feature_level, base::feature_level::MAX);
}

#[test]
fn starts_that_fail_for_other_reasons_do_not_count_against_a_large_store() {
    let mut dir = TestDir::member();
    // It creates the store.
    recover_from_bootstrap(&mut dir);
    let knobs = Knobs {
        store_verify_first_bytes: 0,
        ..Knobs::default()
    };
    let journal = Journal::new(EventLog::default());
    for fails_in_log in [true, false] {
        for _ in 0..3 {
            let Ok(OpenedDir::Existing(mut known)) = dir.start() else {
                panic!("it is a member");
            };
            let mut dirs = dir.dirs.clone();
            if fails_in_log {
                // An entry that cannot be read again.
                let group = known.recovered.groups.get_mut(&CONTROL_GROUP).unwrap();
                group.entries.push(wal::Entry {
                    index: Index(3),
                    ..wal::Entry::default()
                });
                known.recovered.skipped.push(wal::SkippedEntry {
                    term: Term(1),
                    payload_bytes: 0,
                });
            } else {
                // Its volume cannot be found.
                dirs.wal = dirs.identity.join("wal");
            }
            let failed = recover(&dirs, &knobs, *known, &journal);
            assert!(matches!(failed, Err(RecoveryError::Failed(_))));
        }
        assert!(Store::open(&dir.dirs.store, &Knobs::default()).is_ok());
        assert_eq!(entry_names(&dir.dirs.store).unwrap(), ["db-1"]);
    }
}

/// A shortage of file descriptors hides the file from `rename_foreign_snapshots`.
#[test]
fn a_snapshot_of_another_cluster_that_was_not_renamed_is_not_loaded() {
    let mut dir = TestDir::member();
    snapshot_of(&dir.dirs.snapshots, ClusterId(8), 1, 1);
    let Ok(OpenedDir::Existing(mut known)) = dir.start() else {
        panic!("it is a member");
    };
    let mut log = ControlLog {
        wal: &known.wal,
        group: known.recovered.groups.remove(&CONTROL_GROUP).unwrap(),
        skipped: Vec::new(),
    };
    let (knobs, founding) = (Knobs::default(), BootstrapRecord::default());
    let (genesis, journal) = (&known.genesis, Journal::new(EventLog::default()));
    let opened = open_store(&dir.dirs, &knobs, genesis, &founding, &mut log, &journal);
    assert!(opened.is_ok_and(|store| store.belongs_to(CLUSTER).unwrap()));
}
