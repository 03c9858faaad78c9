//! Which files and entries a member keeps after its start.

use super::*;
use raft::eraftpb::MessageType;

/// Long after the start, so that no snapshot is kept for being new.
const NOW: Instant = Instant(Duration::from_secs(3_600));

/// A follower with the entries up to 10, all of term 1, whose state is at entry 7.
fn restarted<const SAVES: bool>() -> Replica<Position<SAVES>> {
    let entry = |index| Entry {
        index,
        term: 1,
        ..Entry::default()
    };
    let hard_state = HardState {
        term: 1,
        commit: 7,
        ..HardState::default()
    };
    let founded = (Index(1), Term(1));
    let setup = Setup {
        group: GroupId(1),
        id: NodeId(1),
        profile: Profile::Lan,
        knobs: Knobs {
            snapshot_margin: 0,
            snapshots_kept: 2,
            ..Knobs::default()
        },
        log: Log::new(founded, (2..=10).map(entry), hard_state, voters()),
        applied: Index(7),
        has_state: true,
        nonce: 1,
        rng: ChaCha8Rng::seed_from_u64(1),
        may_be_quiet: false,
    };
    Replica::new(setup, NOW).unwrap()
}

fn found<M: StateMachine>(files: &[(u64, u64)]) -> Input<M> {
    let files = files.iter();
    let files = files.map(|(index, term)| meta((Index(*index), Term(*term))));
    Input::FoundSnapshots(files.collect())
}

/// What `input` does to the log on disk and to the files.
fn on_disk<M: StateMachine>(replica: &mut Replica<M>, input: Input<M>) -> String {
    let effects = replica.step(input, NOW).into_iter();
    let words = effects.filter_map(|effect| match effect {
        Effect::MarkSnapshot(index, _) => Some(format!("mark {index}")),
        Effect::ReleaseLog(index) => Some(format!("release {index}")),
        Effect::VerifySnapshot(index, _) => Some(format!("verify {index}")),
        Effect::RemoveSnapshots { keep, .. } => Some(format!("keep {keep}")),
        _ => None,
    });
    Vec::from_iter(words).join(", ")
}

fn offered<M: StateMachine>(replica: &Replica<M>) -> Option<u64> {
    let snapshot = replica.raft().log().snapshot_for(NodeId(2));
    snapshot.map(|snapshot| snapshot.get_metadata().index)
}

#[test]
fn the_newest_file_that_matches_log_and_state_is_offered_again_after_a_start() {
    let mut replica = restarted::<false>();
    assert_eq!(on_disk(&mut replica, found(&[(8, 1), (7, 2)])), "");
    assert_eq!(offered(&replica), None);
    let files = found(&[(8, 1), (7, 2), (7, 1), (4, 1), (3, 1)]);
    // The log on disk goes back to the previous file.
    assert_eq!(on_disk(&mut replica, files), "release 3");
    assert_eq!(offered(&replica), Some(7));
    assert_eq!(replica.raft().log().base().0, Index(7));
}

#[test]
fn a_full_disk_removes_the_older_file_if_there_is_one_and_the_newest_is_intact() {
    for is_being_sent in [false, true] {
        let mut replica = restarted::<false>();
        if is_being_sent {
            let transfers = &mut replica.snapshots.transfers;
            transfers.begin(NodeId(2), Index(4), NOW);
        }
        on_disk(&mut replica, found(&[(7, 1), (4, 1)]));
        let mut free_space = |is_corrupt| {
            assert_eq!(on_disk(&mut replica, Input::FreeSpace), "verify 7");
            let index = Index(7);
            on_disk(&mut replica, Input::SnapshotVerified { index, is_corrupt })
        };
        assert_eq!(free_space(None), "");
        if is_being_sent {
            assert_eq!(free_space(Some(false)), "keep 1, release 4");
            assert_eq!(on_disk(&mut replica, Input::FreeSpace), "verify 7");
        } else {
            assert_eq!(free_space(Some(false)), "keep 1, release 6");
            assert_eq!(on_disk(&mut replica, Input::FreeSpace), "");
        }
    }
}

#[test]
fn a_later_save_trims_the_log_and_removes_a_file_only_if_there_is_one() {
    for (files, removal) in [(&[][..], ""), (&[(7, 1)], ", keep 0")] {
        let mut replica = restarted::<true>();
        on_disk(&mut replica, found(files));
        let mut heartbeat = Message {
            from: 2,
            to: 1,
            term: 1,
            commit: 10,
            ..Message::default()
        };
        heartbeat.set_msg_type(MessageType::MsgHeartbeat);
        replica.core.step(heartbeat);
        replica.step(Input::Advance, NOW);
        let mut save = |index| {
            let applied = Applied {
                position: (Index(10), Term(1)),
                durable: Some(Index(index)),
                ..Applied::default()
            };
            on_disk(&mut replica, Input::Applied(applied))
        };
        assert_eq!(save(7), "");
        assert_eq!(save(8), format!("mark 8, release 8{removal}"));
        assert_eq!(save(8), "");
        assert_eq!(save(9), "mark 9, release 9");
        assert_eq!(offered(&replica), None);
    }
}

#[test]
fn the_only_file_is_replaced_after_corruption_even_if_the_first_attempt_fails() {
    let mut replica = restarted::<false>();
    on_disk(&mut replica, found(&[(7, 1), (4, 1)]));
    on_disk(&mut replica, Input::FreeSpace);
    for is_corrupt in [Some(false), Some(true)] {
        let index = Index(7);
        on_disk(&mut replica, Input::SnapshotVerified { index, is_corrupt });
    }
    on_disk(
        &mut replica,
        Input::SnapshotTaken(Err(TakeSnapshotError::Failed)),
    );
    let position = (Index(7), Term(1));
    let freezes_after = |replica: &mut Replica<Position<false>>, seconds| {
        let applied = Applied {
            position,
            ..Applied::default()
        };
        let now = NOW.plus(Duration::from_secs(seconds));
        let effects = replica.step(Input::Applied(applied), now);
        effects
            .iter()
            .any(|effect| matches!(effect, Effect::Freeze))
    };
    assert!(!freezes_after(&mut replica, 4));
    assert!(freezes_after(&mut replica, 5));
    on_disk(&mut replica, Input::SnapshotTaken(Ok(meta(position))));
    assert!(!freezes_after(&mut replica, 6));
}

/// The offer of a snapshot at `index` by the leader of `term`.
fn offer(term: u64, index: u64) -> Message {
    let mut message = Message {
        from: 2 + term % 2,
        to: 1,
        term,
        ..Message::default()
    };
    message.set_msg_type(MessageType::MsgSnapshot);
    let snapshot = message.snapshot.get_or_insert_default();
    let (size, checksum) = (SNAPSHOT_BYTES, 0);
    snapshot.data = crate::message::SnapshotFile { size, checksum }.to_data();
    let meta = snapshot.mut_metadata();
    (meta.index, meta.term) = (index, 2);
    meta.set_conf_state(voters());
    message
}

/// If `message` starts a fetch, the entry after which files are removed.
fn unused_after(replica: &mut Replica<Position<false>>, message: Message) -> Option<u64> {
    let input = Input::Messages {
        from: NodeId(message.from),
        messages: vec![message],
        read_only: false,
    };
    let mut effects = replica.step(input, NOW).into_iter();
    effects.find_map(|effect| match effect {
        Effect::FetchSnapshot { unused_after, .. } => Some(unused_after.0),
        _ => None,
    })
}

#[test]
fn a_fetch_removes_a_file_that_raft_has_ignored_but_none_that_it_has_accepted() {
    let mut replica = restarted::<false>();
    let fetched = |message| {
        let is_here = true;
        Input::SnapshotFetched { message, is_here }
    };
    assert_eq!(unused_after(&mut replica, offer(2, 20)), Some(10));
    let mut heartbeat = offer(3, 0);
    heartbeat.set_msg_type(MessageType::MsgHeartbeat);
    replica.core.step(heartbeat);
    replica.step(fetched(offer(2, 20)), NOW);
    assert_eq!(unused_after(&mut replica, offer(3, 30)), Some(10));
    let (message, is_here) = (offer(3, 30), false);
    replica.step(Input::SnapshotFetched { message, is_here }, NOW);
    assert_eq!(unused_after(&mut replica, offer(3, 20)), Some(10), "again");
    // Accepted, but not even queued for the log.
    replica.step(fetched(offer(3, 20)), NOW);
    assert_eq!(unused_after(&mut replica, offer(3, 40)), Some(20));
    let effects = replica.step(Input::Advance, NOW);
    assert!(
        !effects
            .iter()
            .any(|effect| matches!(effect, Effect::Fail(_)))
    );
}
