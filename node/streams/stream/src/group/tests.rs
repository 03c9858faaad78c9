//! Scripts of a group's life. Times are milliseconds.

use super::*;

const SESSION: u64 = 10_000;
const REBALANCE: u64 = 60_000;

fn groups() -> Groups {
    Groups::new(Options::default(), 1)
}

fn join(id: &str, instance: Option<&str>) -> Join {
    Join {
        group: "g".to_owned(),
        member_id: id.to_owned(),
        instance_id: instance.map(str::to_owned),
        client_id: "c".to_owned(),
        session_ms: SESSION,
        rebalance_ms: REBALANCE,
        protocol_type: "consumer".to_owned(),
        protocols: vec![("range".to_owned(), Bytes::from_static(b"topics"))],
        ..Join::default()
    }
}

fn sender(id: &str, instance: Option<&str>, generation: i32) -> Sender {
    Sender {
        group: "g".to_owned(),
        member_id: id.to_owned(),
        instance_id: instance.map(str::to_owned),
        generation,
    }
}

fn joined(answers: &Responses, ticket: Ticket) -> Joined {
    let found = answers.iter().find(|(answered, _)| *answered == ticket);
    match found {
        Some((_, Answer::Joined(joined))) => joined.clone(),
        other => panic!("ticket {ticket}: {other:?}"),
    }
}

fn assignment(answers: &Responses, ticket: Ticket) -> Bytes {
    let found = answers.iter().find(|(answered, _)| *answered == ticket);
    match found {
        Some((_, Answer::Synced(synced))) => synced.assignment.clone(),
        other => panic!("ticket {ticket}: {other:?}"),
    }
}

/// A stable group of two members at time 1,000: the first one leads, and has `0`, the second `1`.
fn two_members(first: Option<&str>, second: Option<&str>) -> (Groups, String, String) {
    let mut groups = groups();
    assert!(groups.join(join("", first), 1, 0).is_empty());
    assert!(groups.join(join("", second), 2, 100).is_empty());
    let answers = groups.tick(1_000);
    let (one, two) = (joined(&answers, 1), joined(&answers, 2));
    assert_eq!(
        (one.generation, one.members.len(), two.members.len()),
        (1, 2, 0)
    );
    assert_eq!(one.leader, one.member_id);
    let early = groups.sync(&sender(&two.member_id, second, 1), Vec::new(), 3, 1_000);
    assert!(early.is_empty(), "the leader has not assigned yet");
    let plan = vec![
        (one.member_id.clone(), Bytes::from_static(b"0")),
        (two.member_id.clone(), Bytes::from_static(b"1")),
    ];
    let answers = groups.sync(&sender(&one.member_id, first, 1), plan, 4, 1_000);
    assert_eq!(assignment(&answers, 3), "1");
    assert_eq!(assignment(&answers, 4), "0");
    (groups, one.member_id, two.member_id)
}

#[test]
fn a_silent_member_loses_its_partitions_after_its_session() {
    let (mut groups, one, two) = two_members(None, None);
    assert_eq!(groups.heartbeat(&sender(&one, None, 1), 9_000), Ok(()));
    assert_eq!(groups.next_deadline(), Some(11_000));
    assert!(groups.tick(11_000).is_empty());
    let result = groups.heartbeat(&sender(&one, None, 1), 11_000);
    assert_eq!(result, Err(ErrorCode::RebalanceInProgress));
    let again = joined(&groups.join(join(&one, None), 5, 11_100), 5);
    assert_eq!((again.generation, again.members.len()), (2, 1));
    let gone = groups.heartbeat(&sender(&two, None, 1), 11_200);
    assert_eq!(gone, Err(ErrorCode::UnknownMemberId));
}

#[test]
fn members_that_do_not_join_again_in_time_are_removed() {
    let (mut groups, one, two) = two_members(None, None);
    assert!(groups.join(join("", None), 5, 2_000).is_empty());
    assert!(groups.join(join(&one, None), 6, 3_000).is_empty());
    // The second member sends heartbeats, but does not join again.
    for now in (3_000..62_000).step_by(3_000) {
        assert!(groups.tick(now).is_empty());
        let result = groups.heartbeat(&sender(&two, None, 1), now);
        assert_eq!(result, Err(ErrorCode::RebalanceInProgress));
    }
    let answers = groups.tick(62_000);
    assert_eq!(joined(&answers, 6).members.len(), 2);
    assert_eq!(joined(&answers, 5).leader, one);
}

#[test]
fn a_static_member_keeps_its_partitions_when_it_restarts() {
    let (mut groups, one, two) = two_members(Some("a"), Some("b"));
    let again = joined(&groups.join(join("", Some("b")), 5, 2_000), 5);
    assert_eq!((again.generation, again.leader), (1, one.clone()));
    let sync = groups.sync(
        &sender(&again.member_id, Some("b"), 1),
        Vec::new(),
        6,
        2_000,
    );
    assert_eq!(assignment(&sync, 6), "1");
    let old = groups.heartbeat(&sender(&two, Some("b"), 1), 2_100);
    assert_eq!(old, Err(ErrorCode::FencedInstanceId));
    // Also the leader, which then does not take itself for the leader.
    let again = joined(&groups.join(join("", Some("a")), 7, 2_000), 7);
    assert_eq!((again.leader, again.members.len()), (one, 0));
}

#[test]
fn a_new_member_learns_its_id_first() {
    let mut groups = groups();
    let first = Join {
        knows_id_first: true,
        ..join("", None)
    };
    let answers = groups.join(first.clone(), 1, 0);
    let [(1, Answer::MemberIdRequired(id))] = &answers[..] else {
        panic!("{answers:?}");
    };
    let second = Join {
        member_id: id.clone(),
        ..first
    };
    assert!(groups.join(second, 2, 10).is_empty());
    assert_eq!(groups.next_deadline(), Some(510));
    assert_eq!(joined(&groups.tick(510), 2).member_id, *id);
}

#[test]
fn a_member_that_leaves_starts_a_rebalance_at_once() {
    let (mut groups, one, two) = two_members(None, None);
    let (left, _) = groups.leave(&sender(&one, None, -1), 2_000);
    assert_eq!(left, Ok(()));
    let again = joined(&groups.join(join(&two, None), 5, 2_100), 5);
    assert_eq!((again.generation, again.leader), (2, two.clone()));
    let (left, _) = groups.leave(&sender(&two, None, -1), 2_200);
    assert_eq!(left, Ok(()));
    assert!(groups.tick(2_300).is_empty());
    assert_eq!((groups.names().count(), groups.next_deadline()), (0, None));
}

#[test]
fn offsets_are_committed_only_by_the_current_generation() {
    let (mut groups, one, _) = two_members(None, None);
    let mut check =
        |id: &str, generation| groups.check_commit(&sender(id, None, generation), 2_000);
    assert_eq!(check(&one, 1), Ok(()));
    assert_eq!(check(&one, 0), Err(ErrorCode::IllegalGeneration));
    assert_eq!(check("", -1), Err(ErrorCode::UnknownMemberId));
    let other = Sender {
        group: "simple".to_owned(),
        ..sender("", None, -1)
    };
    assert_eq!(groups.check_commit(&other, 0), Ok(()));
}

#[test]
fn a_refused_member_leaves_no_group_behind() {
    let mut groups = groups();
    let without_protocols = Join {
        protocols: Vec::new(),
        ..join("", None)
    };
    let answers = groups.join(without_protocols, 1, 0);
    let refused = Answer::Refused(ErrorCode::InconsistentGroupProtocol);
    assert_eq!(answers, [(1, refused)]);
    assert!(groups.groups.is_empty());
}

#[test]
fn every_request_gets_one_answer() {
    let mut groups = groups();
    let mut random = 0x9e37_79b9_u64;
    let mut below = |bound: u64| {
        random = random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (random >> 33) % bound
    };
    let mut open = std::collections::BTreeSet::new();
    let mut ids: Vec<(String, Option<String>, i32)> = Vec::new();
    let mut saved = SavedGroups::default();
    let mut now = 0;
    for ticket in 0..20_000 {
        now += below(1_500);
        let who = if ids.is_empty() || below(5) == 0 {
            (
                String::new(),
                (below(3) == 0).then(|| below(4).to_string()),
                0,
            )
        } else {
            ids[below(ids.len() as u64) as usize].clone()
        };
        let from = sender(&who.0, who.1.as_deref(), who.2);
        let mut answers = match below(6) {
            0 | 1 => {
                open.insert(ticket);
                groups.join(join(&who.0, who.1.as_deref()), ticket, now)
            }
            2 | 3 => {
                open.insert(ticket);
                groups.sync(&from, vec![(who.0.clone(), Bytes::new())], ticket, now)
            }
            4 => groups.leave(&from, now).1,
            _ => {
                if groups.heartbeat(&from, now).is_ok() {
                    assert!(!from.member_id.is_empty());
                }
                Responses::new()
            }
        };
        answers.extend(groups.tick(now));
        for (ticket, answer) in answers {
            assert!(open.remove(&ticket), "a second answer to {ticket}");
            if let Answer::Joined(joined) = answer {
                ids.push((joined.member_id, who.1.clone(), joined.generation));
            }
        }
        save(&mut groups, &mut saved);
        if below(50) == 0 {
            groups = Groups::load(Options::default(), ticket + 2, &saved, now);
            open.clear();
        }
        if ids.len() > 12 {
            ids.remove(0);
        }
        assert!(groups.next_deadline().is_none_or(|next| next > now));
    }
    for round in 1..10 {
        for (ticket, _) in groups.tick(now + round * 50_000) {
            assert!(open.remove(&ticket), "a second answer to {ticket}");
        }
    }
    assert_eq!(groups.next_deadline(), None, "nothing is left");
    assert!(open.is_empty(), "no answer to {open:?}");
}

/// A client can send long metadata, close its connection, and join as the next member.
#[test]
fn the_memory_of_members_is_limited() {
    let options = Options {
        member_bytes_max: 10_000,
        bytes_max: 50_000,
        ..Options::default()
    };
    let mut groups = Groups::new(options, 1);
    let with = |group: usize, bytes: usize| Join {
        group: group.to_string(),
        protocols: vec![("range".to_owned(), vec![0; bytes].into())],
        ..join("", None)
    };
    let refused = |code| vec![(1, Answer::Refused(code))];
    let long = groups.join(with(0, 10_000), 1, 0);
    assert_eq!(long, refused(ErrorCode::MessageTooLarge));
    for group in 0..5 {
        assert!(groups.join(with(group, 9_000), 1, 0).is_empty());
    }
    let full = refused(ErrorCode::CoordinatorNotAvailable);
    assert_eq!(groups.join(with(5, 9_000), 1, 0), full);
    // Assignments count, too.
    let member = joined(&groups.tick(1_000), 1).member_id;
    let sender = Sender {
        group: "0".to_owned(),
        ..sender(&member, None, 1)
    };
    let plan = vec![(member, vec![0; 9_000].into())];
    assert_eq!(groups.sync(&sender, plan, 1, 1_000), full);
    // Members that are gone need no memory.
    groups.tick(1_000_000);
    assert!(groups.join(with(5, 9_000), 1, 1_000_000).is_empty());
}

#[test]
fn a_stack_leaves_half_of_the_groups_and_of_their_memory_to_others() {
    for (bytes, expected) in [(1, 5), (9_000, 2)] {
        let options = Options {
            groups_max: 10,
            bytes_max: 50_000,
            ..Options::default()
        };
        let mut groups = Groups::new(options, 1);
        let mut is_accepted = |stack: &str, number: usize| {
            let request = Join {
                group: format!("_stack.{stack}.kafka.{number}"),
                protocols: vec![("range".to_owned(), vec![0; bytes].into())],
                ..join("", None)
            };
            groups.join(request, 1, 0).is_empty()
        };

        let accepted = (0..10).filter(|number| is_accepted("hog", *number));
        assert_eq!(accepted.count(), expected);
        assert!(is_accepted("shop", 0));
    }
}

#[test]
fn a_member_without_a_rebalance_timeout_has_time_for_its_assignment() {
    let mut groups = groups();
    let request = Join {
        rebalance_ms: 0,
        ..join("", None)
    };
    let mut answers = groups.join(request, 1, 0);
    answers.extend(groups.tick(1_000));
    let id = joined(&answers, 1).member_id;
    groups.tick(2_000);
    let plan = vec![(id.clone(), Bytes::from_static(b"0"))];
    let answers = groups.sync(&sender(&id, None, 1), plan, 2, 2_000);
    assert_eq!(assignment(&answers, 2), "0");
}

#[test]
fn the_protocols_of_a_member_are_limited() {
    let with = |count: usize| Join {
        protocols: (0..count).map(|n| (n.to_string(), Bytes::new())).collect(),
        ..join("", None)
    };
    let refused = Answer::Refused(ErrorCode::InconsistentGroupProtocol);
    assert_eq!(groups().join(with(33), 1, 0), [(1, refused)]);
    assert!(groups().join(with(32), 1, 0).is_empty());
}

#[test]
fn all_texts_count_as_memory() {
    let options = Options {
        bytes_max: 50_000,
        ..Options::default()
    };
    let setters: [fn(&mut Join, String); 3] = [
        |join, text| join.instance_id = Some(text),
        |join, text| join.group = text,
        |join, text| join.protocol_type = text,
    ];
    for set in setters {
        let mut groups = Groups::new(options, 1);
        let is_accepted = |number: &usize| {
            let mut request = join("", None);
            request.group = number.to_string();
            set(&mut request, number.to_string().repeat(16_000));
            groups.join(request, 1, 0).is_empty()
        };
        assert_eq!((0..10).filter(is_accepted).count(), 3);
    }
}

#[test]
fn a_member_that_waited_for_its_assignment_has_a_session_to_join_again() {
    let mut groups = groups();
    assert!(groups.join(join("", None), 1, 0).is_empty());
    assert!(groups.join(join("", None), 2, 0).is_empty());
    let waiting = sender(&joined(&groups.tick(1_000), 2).member_id, None, 1);
    assert!(groups.sync(&waiting, Vec::new(), 3, 1_000).is_empty());
    // The session of the leader ends.
    let (now, code) = (1_000 + SESSION, ErrorCode::RebalanceInProgress);
    assert_eq!(groups.tick(now), [(3, Answer::Refused(code))]);
    groups.tick(now + 1);
    assert_eq!(groups.heartbeat(&waiting, now + 1), Err(code));
}

fn save(groups: &mut Groups, saved: &mut SavedGroups) {
    for change in groups.take_changes(saved) {
        saved.apply(change);
    }
    groups.check_saved(saved);
}

#[test]
fn members_keep_generation_and_partitions_at_the_next_coordinator() {
    let (mut groups, one, two) = two_members(None, None);
    let (mut saved, now) = (SavedGroups::default(), 500_000);
    save(&mut groups, &mut saved);
    let mut next = Groups::load(Options::default(), 2, &saved, now);
    assert_eq!(next.next_deadline(), Some(now + SESSION));
    assert_eq!(next.heartbeat(&sender(&one, None, 1), now), Ok(()));
    assert_eq!(next.check_commit(&sender(&two, None, 1), now), Ok(()));
    assert_eq!(next.describe("g"), groups.describe("g"));
    assert!(!next.has_changes());
}

#[test]
fn a_static_member_rebalances_only_for_other_topics() {
    let with = |topic: &str, rest: &str| Join {
        protocols: vec![(
            "range".to_owned(),
            format!("\0\0\0\0\0\x01\0\x01{topic}{rest}").into(),
        )],
        can_skip_assignment: true,
        ..join("", Some("a"))
    };
    let mut groups = groups();
    groups.join(with("t", "old"), 1, 0);
    let id = joined(&groups.tick(1_000), 1).member_id;
    groups.sync(&sender(&id, Some("a"), 1), Vec::new(), 2, 1_000);
    let same = joined(&groups.join(with("t", "new"), 3, 2_000), 3);
    assert_eq!(
        (same.generation, same.skips_assignment, same.leader),
        (1, true, same.member_id)
    );
    let other = joined(&groups.join(with("u", "new"), 4, 2_000), 4);
    assert_eq!((other.generation, other.skips_assignment), (2, false));
}

#[test]
fn a_group_fits_into_one_log_entry() {
    let mut groups = groups();
    let large = Join {
        protocols: vec![("range".to_owned(), vec![0; 1_000_000].into())],
        ..join("", None)
    };
    let answers = Vec::from_iter((1..=5).flat_map(|ticket| groups.join(large.clone(), ticket, 0)));
    assert_eq!(
        answers,
        [(5, Answer::Refused(ErrorCode::GroupMaxSizeReached))]
    );
}
