//! Startup after every kind of data loss and interruption. Real files; no network.
#![expect(
    clippy::disallowed_methods,
    reason = "corrupts data directories on purpose"
)]

mod interrupted;

use super::*;
use base::knobs::Knobs;
use base::types::{ClusterId, ClusterOrigin, GroupId, NodeId};
use base::view::Memory;
use host::datadir::{lock_dir, mark_log_unusable};
use rt::Journal;
use rt::journal::JournalSink;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::{Arc, Mutex};
use transport::PeerPolicy;
use transport::wire::Hello;

const CLUSTER: ClusterId = ClusterId(7);

/// So short that most entries of these tests are only on disk at first.
const TAIL_BYTES: u64 = 500;

fn options() -> wal::Options {
    wal::Options::new(16 << 10)
}

/// A data directory of the founding member n1. `starts` counts its starts, each of which draws a
/// new incarnation.
struct TestDir {
    dir: tempfile::TempDir,
    dirs: Dirs,
    starts: u64,
}

impl TestDir {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let dirs = Dirs::new(dir.path());
        TestDir {
            dir,
            dirs,
            starts: 0,
        }
    }

    /// A directory that bootstrapped [`CLUSTER`] in its first incarnation, and was stopped.
    fn member() -> Self {
        let mut dir = TestDir::new();
        let OpenedDir::New { incarnation, lost } = dir.start().unwrap() else {
            panic!("a new directory belongs to no member");
        };
        assert_eq!((incarnation, lost), (Incarnation(1), None));
        dir.become_member(incarnation, 1, false);
        dir
    }

    fn start(&mut self) -> Result<OpenedDir, String> {
        self.start_as("n1", false)
    }

    fn start_as(&mut self, name: &str, alone: bool) -> Result<OpenedDir, String> {
        self.starts += 1;
        open(
            &self.dirs,
            name,
            options(),
            TAIL_BYTES,
            Incarnation(self.starts),
            alone,
        )
    }

    /// Starts a directory that must be refused; returns why.
    fn refused(&self) -> String {
        let opened = open(
            &self.dirs,
            "n1",
            options(),
            TAIL_BYTES,
            Incarnation(9),
            false,
        );
        opened.err().expect("the directory must be refused")
    }

    /// Starts a member; returns its incarnation.
    fn start_as_member(&mut self) -> Incarnation {
        match self.start().unwrap() {
            OpenedDir::Existing(known) => known.genesis.incarnation,
            OpenedDir::New { lost, .. } => panic!("not started as a member: {lost:?}"),
        }
    }

    /// Starts a directory that must not bootstrap a cluster; returns the incarnation with which it
    /// asks to join, and why.
    fn start_without_data(&mut self) -> (Incarnation, String) {
        match self.start().unwrap() {
            OpenedDir::New {
                incarnation,
                lost: Some(lost),
            } => (incarnation, lost),
            OpenedDir::New { lost: None, .. } => panic!("it would bootstrap a new cluster"),
            OpenedDir::Existing(_) => panic!("it has no log, but started as a member"),
        }
    }

    fn become_member(&self, incarnation: Incarnation, id: u64, joined: bool) {
        let member = Member {
            id,
            name: "n1".to_owned(),
            incarnation: incarnation.0,
            ..Member::default()
        };
        let identity = ClusterIdentity {
            cluster: CLUSTER,
            id: NodeId(id),
            members: vec![member],
            joined,
            origin: ClusterOrigin::default(),
        };
        let first = BOOTSTRAP_POSITION;
        persist_identity(&self.dirs, "n1", options(), incarnation, &identity, first).unwrap();
    }

    fn note(&self) -> IdentityFile {
        read_identity_file(&self.dirs).unwrap().unwrap()
    }

    fn remove(&self, part: &str) {
        let path = self.dir.path().join(part);
        if path.is_dir() {
            fs::remove_dir_all(path).unwrap();
        } else {
            fs::remove_file(path).unwrap();
        }
    }
}

/// Writes a snapshot of an almost empty state of `cluster` at an entry.
fn snapshot_of(dir: &Path, cluster: ClusterId, index: u64, term: u64) {
    let mut memory = Memory::default();
    memory.write(&state::genesis(&Genesis {
        cluster_id: cluster,
        members: Vec::new(),
        limits: shared_limits(),
        position: (Index(index), Term(term)),
    }));
    fs::create_dir_all(dir).unwrap();
    snapshot::write(dir, GroupId(0), 0, &memory, 0).unwrap();
}

#[test]
fn a_log_continues_the_leader_s_snapshot_that_it_follows() {
    let dir = tempfile::tempdir().unwrap();
    let entry = |index| wal::Entry {
        index: Index(index),
        term: Term(3),
        kind: 0,
        context: bytes::Bytes::new(),
        data: bytes::Bytes::new(),
    };
    let group = GroupLog {
        hard_state: None,
        snapshot: Some(wal::SnapshotMark {
            index: Index(12),
            term: Term(3),
        }),
        entries: (8..=15).map(entry).collect(),
    };
    for (index, term, fits) in [(7, 2, true), (6, 2, false), (7, 4, false), (9, 3, false)] {
        snapshot_of(dir.path(), CLUSTER, index, term);
        let path = dir.path().join(snapshot::file_name(index, term));
        let meta = snapshot::read_meta(&path).unwrap();
        let continues = continues_snapshot(&group, meta.index, meta.term);
        assert_eq!(continues, fits, "{index} {term}");
    }
}

#[test]
fn an_interrupted_bootstrap_continues_with_the_same_incarnation() {
    let mut dir = TestDir::new();
    for _ in 0..3 {
        let opened = dir.start().unwrap();
        assert!(matches!(
            opened,
            OpenedDir::New {
                incarnation: Incarnation(1),
                lost: None
            }
        ));
    }
}

#[test]
fn a_member_without_its_log_never_bootstraps_a_cluster() {
    let mut dir = TestDir::member();
    dir.remove("wal");
    let (incarnation, lost) = dir.start_without_data();
    assert_eq!(incarnation, Incarnation(2), "the old one may have voted");
    assert!(
        lost.contains("the log of this member is missing")
            && lost.contains("it was member 1 of cluster 0000000000000007"),
        "{lost}"
    );
    for _ in 0..3 {
        assert_eq!(dir.start_without_data(), (incarnation, lost.clone()));
    }
    dir.remove("wal");
    assert_eq!(dir.start_without_data(), (incarnation, lost));
}

#[test]
fn any_trace_of_a_member_prevents_a_bootstrap() {
    // Only its snapshots.
    let mut dir = TestDir::member();
    dir.remove("wal");
    dir.remove("identity.json");
    snapshot_of(&dir.dirs.snapshots, CLUSTER, 42, 1);
    let (_, lost) = dir.start_without_data();
    assert!(
        lost.contains("a snapshot of cluster 0000000000000007"),
        "{lost}"
    );
    // They stay: the log may be restored to them.
    assert_eq!(snapshot::list(&dir.dirs.snapshots).unwrap().len(), 1);
    dir.start_without_data();

    // Only a directory with corrupt data, and an identity file without a loss.
    let mut dir = TestDir::new();
    fs::create_dir(dir.dir.path().join("damaged-00000000000000aa")).unwrap();
    write_identity_file(&dir.dirs, &IdentityFile::fresh("n1", Incarnation(0xaa))).unwrap();
    let (_, lost) = dir.start_without_data();
    assert!(lost.contains("damaged-00000000000000aa"), "{lost}");

    // Only the store.
    let mut dir = TestDir::new();
    fs::create_dir_all(dir.dirs.store.join("db-1")).unwrap();
    dir.start_without_data();

    // Only an identity file that cannot be read.
    let mut dir = TestDir::new();
    fs::write(&dir.dirs.identity, "{").unwrap();
    let (incarnation, lost) = dir.start_without_data();
    assert!(lost.contains("identity.json cannot be read"), "{lost}");
    assert_eq!(dir.start_without_data(), (incarnation, lost));
}

/// The format of the log's commands and of the state changed. Old ones must not be read.
#[test]
fn data_directory_of_an_older_format_is_refused_unchanged() {
    let dir = TestDir::new();
    let old = r#"{"format":1,"name":"n1","incarnation":"00000000000000aa","member":true,"seat":{"cluster":"0000000000000007","id":1}}"#;
    fs::write(&dir.dirs.identity, old).unwrap();
    let error = dir.refused();
    assert!(
        error.starts_with(&format!("the data directory {}", dir.dir.path().display()))
            && error.contains("has format 1, written by a development build")
            && error.contains("start with an empty data directory"),
        "{error}"
    );
    assert_eq!(fs::read_to_string(&dir.dirs.identity).unwrap(), old);
    assert_eq!(fs::read_dir(dir.dir.path()).unwrap().count(), 1);

    fs::write(&dir.dirs.identity, r#"{"format":99,"made_by":"9.0"}"#).unwrap();
    assert!(dir.refused().contains("run that version or a newer one"));
}

#[test]
fn log_of_an_older_format_is_refused_without_its_identity_file() {
    let dir = TestDir::new();
    let record = BootstrapRecord {
        format: 1,
        ..BootstrapRecord::default()
    };
    let genesis = wal::Genesis {
        cluster_id: CLUSTER,
        node_id: NodeId(1),
        incarnation: Incarnation(1),
        extra: record.encode_to_vec().into(),
    };
    let (mut wal, _) = Wal::open(&dir.dirs.wal, options()).unwrap();
    wal.append_and_sync(&[Record::Genesis(genesis)]).unwrap();
    drop(wal);
    assert!(dir.refused().contains("has format 1"));
    assert!(!dir.dirs.identity.exists());
}

#[test]
fn files_of_a_new_file_system_are_not_traces_of_a_member() {
    let mut dir = TestDir::new();
    for part in [&dir.dirs.root, &dir.dirs.snapshots, &dir.dirs.store] {
        fs::create_dir_all(part.join("lost+found")).unwrap();
    }
    let opened = dir.start().unwrap();
    assert!(matches!(opened, OpenedDir::New { lost: None, .. }));
}

#[test]
fn files_of_others_in_the_directory_keep_their_mode() {
    let dir = TestDir::new();
    let root = &dir.dirs.root;
    let set = |path: &Path, mode| fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    let (site, page) = (root.join("site"), root.join("site/index.html"));
    fs::create_dir_all(&site).unwrap();
    fs::create_dir_all(&dir.dirs.wal).unwrap();
    fs::write(&page, "hello").unwrap();
    for (path, mode) in [(&page, 0o644), (&site, 0o755), (&dir.dirs.wal, 0o755)] {
        set(path, mode);
    }
    set(root, 0o755);
    drop(lock_dir(root).unwrap());
    assert_eq!(
        [mode(root), mode(&site), mode(&page), mode(&dir.dirs.wal)],
        [0o755, 0o755, 0o644, 0o700]
    );
    // Without other files the node restricts the directory itself.
    fs::remove_dir_all(&site).unwrap();
    drop(lock_dir(root).unwrap());
    assert_eq!(mode(root), 0o700);
}

#[test]
fn a_log_identifies_its_member_without_the_identity_file() {
    let mut dir = TestDir::member();
    dir.remove("identity.json");
    let error = dir.start_as("n2", false).err().unwrap();
    assert!(error.contains("belongs to a node called 'n1'"), "{error}");
    assert_eq!(dir.start_as_member(), Incarnation(1));
    dir.remove("wal");
    dir.start_without_data();
}

#[test]
fn an_identity_file_without_a_format_is_corrupt() {
    let mut dir = TestDir::member();
    fs::write(&dir.dirs.identity, "{}").unwrap();
    assert_eq!(dir.start_as_member(), Incarnation(1));
}

/// The wrong volume is mounted at `wal` for one start.
#[test]
fn a_log_of_another_node_or_cluster_is_refused_and_changes_nothing() {
    for (name, cluster, reason) in [
        ("n2", CLUSTER, "belongs to a node called 'n2', not 'n1'"),
        ("n1", ClusterId(8), "belongs to cluster 0000000000000008"),
    ] {
        let (mut dir, other) = (TestDir::member(), TestDir::new());
        let identity = ClusterIdentity {
            cluster,
            id: NodeId(2),
            members: vec![Member {
                id: 2,
                name: name.to_owned(),
                ..Member::default()
            }],
            joined: false,
            origin: ClusterOrigin::default(),
        };
        let (incarnation, first) = (Incarnation(5), BOOTSTRAP_POSITION);
        persist_identity(&other.dirs, name, options(), incarnation, &identity, first).unwrap();
        let (before, own) = (dir.note(), other.dir.path().join("own"));
        fs::rename(&dir.dirs.wal, &own).unwrap();
        fs::rename(&other.dirs.wal, &dir.dirs.wal).unwrap();
        let error = dir.refused();
        assert!(error.contains(reason), "{error}");
        assert_eq!(dir.note(), before);
        dir.remove("wal");
        fs::rename(&own, &dir.dirs.wal).unwrap();
        assert_eq!(dir.start_as_member(), Incarnation(1));
    }
}

#[test]
fn the_directory_of_a_worker_is_refused() {
    let dir = TestDir::new();
    fs::write(dir.dir.path().join("worker.state"), "").unwrap();
    assert!(dir.refused().contains("belongs to a worker"));
}

#[test]
fn a_bootstrap_without_its_identity_file_is_completed() {
    let mut dir = TestDir::member();
    // The state after a crash between the log and the identity file.
    write_identity_file(&dir.dirs, &IdentityFile::fresh("n1", Incarnation(1))).unwrap();
    assert_eq!(dir.start_as_member(), Incarnation(1));
    assert!(dir.note().member().is_some());
    // It took part in the cluster. With an empty log it must not do so with the same incarnation.
    dir.remove("wal");
    assert_ne!(dir.start_without_data().0, Incarnation(1));
}

#[test]
fn a_log_that_was_moved_back_is_used_again() {
    let mut dir = TestDir::member();
    let (wal, elsewhere) = (&dir.dirs.wal.clone(), dir.dir.path().join("elsewhere"));
    fs::rename(wal, &elsewhere).unwrap();
    dir.start_without_data();
    dir.start_without_data();
    fs::remove_dir_all(wal).unwrap();
    fs::rename(&elsewhere, wal).unwrap();
    assert_eq!(dir.start_as_member(), Incarnation(1));
    assert_eq!(dir.note().lost(), None);
}

#[test]
fn a_node_that_joined_again_is_a_member_without_its_identity_file() {
    let mut dir = TestDir::member();
    dir.remove("wal");
    let (incarnation, _) = dir.start_without_data();
    let lost = dir.note();
    dir.become_member(incarnation, 4, true);
    write_identity_file(&dir.dirs, &lost).unwrap();
    assert_eq!(dir.start_as_member(), incarnation);
    let note = dir.note();
    assert_eq!((note.lost(), note.member().unwrap().id), (None, NodeId(4)));
}

#[test]
fn a_log_that_lost_acknowledged_entries_is_never_used_again() {
    let mut dir = TestDir::member();
    let me = Identity {
        cluster_id: CLUSTER,
        id: NodeId(1),
        incarnation: Incarnation(1),
        name: "n1".to_owned(),
    };
    mark_log_unusable(&dir.dirs, &me, "it lost entry 9").unwrap();
    let (incarnation, lost) = dir.start_without_data();
    assert_ne!(incarnation, Incarnation(1));
    assert!(lost.contains("it lost entry 9"), "{lost}");
    assert_eq!(dir.start_without_data(), (incarnation, lost));
    // Not even if it is moved back.
    let aside = dir
        .dir
        .path()
        .join(format!("damaged-{incarnation}"))
        .join("wal");
    dir.remove("wal");
    fs::rename(aside, &dir.dirs.wal).unwrap();
    dir.start_without_data();

    // If the identity file cannot be written, the log itself is moved: a member without a log does
    // not vote either.
    let mut dir = TestDir::member();
    fs::create_dir(dir.dirs.identity.with_extension("json.new")).unwrap();
    mark_log_unusable(&dir.dirs, &me, "it lost entry 9").unwrap();
    assert!(!dir.dirs.wal.exists());
    dir.remove("identity.json.new");
    dir.start_without_data();
}

#[test]
fn a_corrupt_log_is_moved_aside_with_its_snapshots() {
    let mut dir = TestDir::member();
    snapshot_of(&dir.dirs.snapshots, CLUSTER, 1, 1);
    let segment = dir.dirs.wal.join("00000000000000000001.wal");
    let mut bytes = fs::read(&segment).unwrap();
    bytes[100] ^= 1;
    fs::write(&segment, bytes).unwrap();
    // A single-node cluster keeps everything as it is, and reports the corruption at each start.
    for _ in 0..2 {
        let error = dir.start_as("n1", true).err().unwrap();
        assert!(error.contains("no other member is configured"), "{error}");
        assert!(segment.exists() && dir.note().lost().is_none());
    }
    let (incarnation, lost) = dir.start_without_data();
    assert!(lost.contains("the log is corrupt"), "{lost}");
    let aside = dir.dir.path().join(format!("damaged-{incarnation}"));
    assert!(aside.join("wal").exists() && aside.join("snapshots").exists());
    assert_eq!(dir.start_without_data(), (incarnation, lost));
}

#[test]
fn a_node_without_a_state_accepts_members_that_joined_later() {
    let mut dir = TestDir::new();
    let Ok(OpenedDir::New { incarnation, .. }) = dir.start() else {
        panic!("a new directory belongs to no member");
    };
    dir.become_member(incarnation, 4, true);
    let Ok(OpenedDir::Existing(known)) = dir.start() else {
        panic!("it has joined");
    };
    let journal = Journal::new(EventLog::default());
    let Ok(rebuilt) = recover(&dir.dirs, &Knobs::default(), *known, &journal) else {
        panic!("it has nothing to lose");
    };
    let policy = PeerPolicy::default();
    policy.set_identity(Identity {
        cluster_id: CLUSTER,
        id: NodeId(4),
        incarnation,
        name: "n1".to_owned(),
    });
    let incarnations = rebuilt.members.iter();
    let incarnations =
        incarnations.map(|member| (NodeId(member.id), Incarnation(member.incarnation)));
    policy.set_members(incarnations.collect(), NodeId(rebuilt.next_id));
    let hears = |from| {
        let hello = Hello {
            cluster_id: CLUSTER.0,
            from,
            to: 4,
            ..Hello::default()
        };
        policy.admit(&hello).is_ok()
    };
    assert!(hears(5), "it may be the leader now");
    assert!(!hears(3), "it was removed earlier");
}

/// Collects the events of a node.
#[derive(Clone, Default)]
struct EventLog(Arc<Mutex<Vec<Event>>>);

impl JournalSink for EventLog {
    fn record(&self, event: &Event) {
        self.0.lock().unwrap().push(event.clone());
    }
}

/// Starts a founding member whose log has its snapshot mark at entry `mark` and contains the
/// entries `first` to 62, all of term 2; returns the result of the recovery, and the events.
fn recover_with_log(
    dir: &mut TestDir,
    mark: u64,
    first: u64,
) -> (Result<RecoveredData, RecoveryError>, String) {
    let Ok(OpenedDir::Existing(mut known)) = dir.start() else {
        panic!("it is a member");
    };
    let entry = |index| wal::Entry {
        index: Index(index),
        term: Term(2),
        kind: 0,
        context: bytes::Bytes::new(),
        data: bytes::Bytes::new(),
    };
    let group = known
        .recovered
        .groups
        .get_mut(&CONTROL_GROUP)
        .expect("the cluster was bootstrapped");
    group.entries = (first..=62).map(entry).collect();
    if mark > BOOTSTRAP_POSITION.0.0 {
        group.snapshot = Some(wal::SnapshotMark {
            index: Index(mark),
            term: Term(2),
        });
    }
    let logged = EventLog::default();
    let journal = Journal::new(logged.clone());
    let rebuilt = recover(&dir.dirs, &Knobs::default(), *known, &journal);
    let logged = format!("{:?}", logged.0.lock().unwrap());
    (rebuilt, logged)
}

/// Starts a founding member whose log goes back to the bootstrap; returns the index of its state,
/// and the events.
fn recover_from_bootstrap(dir: &mut TestDir) -> (Index, String) {
    let (rebuilt, logged) = recover_with_log(dir, 1, 2);
    let Ok(rebuilt) = rebuilt else {
        panic!("the state can be built");
    };
    (rebuilt.applied, logged)
}

/// Corrupts the records of a snapshot, which is only found when the file is read to its end.
fn corrupt_snapshot(dirs: &Dirs, index: u64) {
    let path = dirs.snapshots.join(snapshot::file_name(index, 2));
    let mut bytes = fs::read(&path).unwrap();
    let at = bytes.len() - 50;
    bytes[at] ^= 1;
    fs::write(&path, bytes).unwrap();
    assert!(snapshot::read_meta(&path).is_ok() && snapshot::verify(&path).is_err());
}

#[test]
fn an_older_snapshot_is_used_if_the_newest_is_corrupt() {
    let mut dir = TestDir::member();
    snapshot_of(&dir.dirs.snapshots, CLUSTER, 30, 2);
    snapshot_of(&dir.dirs.snapshots, CLUSTER, 42, 2);
    corrupt_snapshot(&dir.dirs, 42);
    let (rebuilt, logged) = recover_with_log(&mut dir, 42, 28);
    let Ok(RecoveredData { applied, log, .. }) = rebuilt else {
        panic!("the older one is intact: {logged}");
    };
    assert_eq!((applied, log.base().0), (Index(30), Index(28)));
    let left = snapshot::list(&dir.dirs.snapshots).unwrap();
    assert_eq!(
        left.len(),
        1,
        "the damaged one would displace the intact one"
    );

    // There is no older snapshot than the first one, but the log goes back to the bootstrap.
    corrupt_snapshot(&dir.dirs, 30);
    let (rebuilt, logged) = recover_with_log(&mut dir, 30, 2);
    let Ok(RecoveredData { applied, log, .. }) = rebuilt else {
        panic!("the log is complete: {logged}");
    };
    assert_eq!(
        (applied, log.base()),
        (BOOTSTRAP_POSITION.0, BOOTSTRAP_POSITION)
    );
}

#[test]
fn the_old_store_stays_until_a_snapshot_is_verified() {
    let mut dir = TestDir::member();
    snapshot_of(&dir.dirs.snapshots, CLUSTER, 20, 2);
    snapshot_of(&dir.dirs.snapshots, CLUSTER, 42, 2);
    corrupt_snapshot(&dir.dirs, 42);
    let old = dir.dirs.store.join("db-7");
    fs::create_dir_all(&old).unwrap();
    let (rebuilt, _) = recover_with_log(&mut dir, 42, 28);
    assert!(
        matches!(rebuilt, Err(RecoveryError::Lost(_))),
        "entries are missing"
    );
    assert!(old.exists(), "it may be the last copy");
    assert_eq!(snapshot::list(&dir.dirs.snapshots).unwrap().len(), 2);
}

/// Writes a store of [`CLUSTER`] whose last entry is `index`.
fn store_at(dirs: &Dirs, index: u64) {
    let store = Store::create(&dirs.store, &Knobs::default()).unwrap();
    let genesis = state::genesis(&Genesis {
        cluster_id: CLUSTER,
        members: Vec::new(),
        limits: shared_limits(),
        position: (Index(index), Term(2)),
    });
    store.write(genesis).unwrap();
    store.close().unwrap();
}

/// The disk had reported a sync of the log that it did not make. With this log the node would vote
/// for a candidate without entries that it has acknowledged.
#[test]
fn a_store_ahead_of_the_log_proves_lost_entries() {
    let mut dir = TestDir::member();
    store_at(&dir.dirs, 62);
    let (rebuilt, logged) = recover_with_log(&mut dir, 1, 2);
    let Ok(rebuilt) = rebuilt else {
        panic!("the log has all entries: {logged}");
    };
    assert_eq!(
        (rebuilt.applied, logged.contains("StoreRebuilt")),
        (Index(62), false)
    );
    drop(rebuilt);
    store_at(&dir.dirs, 63);
    let (rebuilt, _) = recover_with_log(&mut dir, 1, 2);
    let Err(RecoveryError::Lost(reason)) = rebuilt else {
        panic!("it would vote");
    };
    assert!(reason.contains("the log ends at entry 62"), "{reason}");
    assert!(Store::open(&dir.dirs.store, &Knobs::default()).is_ok());
    // It is the only copy of the lost entries on this node, so it is kept.
    let (incarnation, lost) = dir.start_without_data();
    assert_eq!(lost, reason);
    let aside = dir.dir.path().join(format!("damaged-{incarnation}"));
    assert!(aside.join("wal").exists() && aside.join("store").exists());
}

#[test]
fn a_new_member_does_not_compare_its_log_with_an_old_store() {
    let mut dir = TestDir::member();
    store_at(&dir.dirs, 63);
    dir.remove("wal");
    let (incarnation, _) = dir.start_without_data();
    dir.become_member(incarnation, 4, true);
    let Ok(OpenedDir::Existing(known)) = dir.start() else {
        panic!("it has joined");
    };
    let journal = Journal::new(EventLog::default());
    let rebuilt = recover(&dir.dirs, &Knobs::default(), *known, &journal);
    assert!(rebuilt.is_ok_and(|rebuilt| rebuilt.applied == Index(0)));
}

#[test]
fn a_snapshot_of_a_newer_version_stops_the_start_and_changes_nothing() {
    let mut dir = TestDir::member();
    snapshot_of(&dir.dirs.snapshots, CLUSTER, 42, 2);
    let path = dir.dirs.snapshots.join(snapshot::file_name(42, 2));
    let mut bytes = fs::read(&path).unwrap();
    bytes[7] = 2;
    bytes[8..].fill(0);
    fs::write(&path, bytes).unwrap();
    let old = dir.dirs.store.join("db-7");
    fs::create_dir_all(&old).unwrap();
    let (rebuilt, _) = recover_with_log(&mut dir, 1, 2);
    let Err(RecoveryError::Failed(reason)) = rebuilt else {
        panic!("it would continue without the newest state");
    };
    assert!(reason.contains("newer version"), "{reason}");
    assert!(old.exists() && path.exists());
}

#[test]
fn a_snapshot_of_another_cluster_is_reported_and_not_loaded() {
    let mut dir = TestDir::member();
    snapshot_of(&dir.dirs.snapshots, ClusterId(8), 42, 2);
    let (applied, logged) = recover_from_bootstrap(&mut dir);
    assert_eq!(applied, BOOTSTRAP_POSITION.0);
    assert!(
        logged.contains("belongs to cluster 0000000000000008"),
        "{logged}"
    );
    let name = format!("{}.unrelated", snapshot::file_name(42, 2));
    assert!(dir.dirs.snapshots.join(name).exists());
    assert_eq!(snapshot::list(&dir.dirs.snapshots).unwrap().len(), 0);
}

#[test]
fn a_snapshot_that_contradicts_the_log_is_not_loaded() {
    let mut dir = TestDir::member();
    snapshot_of(&dir.dirs.snapshots, CLUSTER, 30, 2);
    snapshot_of(&dir.dirs.snapshots, CLUSTER, 42, 3);
    snapshot_of(&dir.dirs.snapshots, CLUSTER, 99, 3);
    let (applied, logged) = recover_from_bootstrap(&mut dir);
    assert_eq!(applied, Index(30), "{logged}");
    assert!(
        logged.contains("entry 42 in the log is not of term 3"),
        "{logged}"
    );
    assert_eq!(snapshot::list(&dir.dirs.snapshots).unwrap().len(), 3);
}

/// The log has lost the batch that replaced its entries.
#[test]
fn a_store_with_another_term_than_the_log_proves_lost_entries() {
    let mut dir = TestDir::member();
    store_at(&dir.dirs, BOOTSTRAP_POSITION.0.0);
    let (rebuilt, _) = recover_with_log(&mut dir, 1, 2);
    let Err(RecoveryError::Lost(reason)) = rebuilt else {
        panic!("it would vote");
    };
    assert!(
        reason.contains("of term 1, not of the applied term 2"),
        "{reason}"
    );
    assert_eq!(dir.start_without_data().1, reason);
}
