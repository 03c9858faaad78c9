//! Tests of single histories: membership changes, slow disks and terms.

use super::cluster::Cluster;
use crate::raft::core::encode_context;
use base::types::{NodeId, Role};
use raft::eraftpb::{ConfChangeType, Entry, Message, MessageType};

/// A cluster of `founders` founding members and `joiners` that joined later, without an election or
/// a write in between.
fn with_joined_members(founders: u64, joiners: u64) -> Cluster {
    let mut cluster = Cluster::new(founders, 7);
    cluster.run(100);
    for _ in 0..joiners {
        cluster.join(None);
        cluster.run(100);
    }
    assert_eq!(cluster.confirmed.ids.len() as u64, founders + joiners);
    cluster
}

fn role(cluster: &Cluster, id: u64) -> Option<Role> {
    cluster.nodes[&id].core().map(|core| core.role())
}

#[test]
fn a_voter_that_restarts_does_not_count_votes_by_an_old_configuration() {
    let mut cluster = with_joined_members(3, 2);
    let leader = cluster.leader().unwrap();
    let cut: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    for node in &cut {
        for other in (1..=5).filter(|id| !cut.contains(id)) {
            cluster.cuts.extend([(*node, other), (other, *node)]);
        }
    }
    cluster.write();
    cluster.run(10);
    for id in &cut {
        cluster.crash(*id, 0);
        cluster.start(*id);
    }
    cluster.run(1_000);
    for id in cut {
        assert_ne!(
            role(&cluster, id),
            Some(Role::Leader),
            "a node leads with two of five votes"
        );
    }
    assert_eq!(cluster.leader(), Some(leader));
}

#[test]
fn simultaneous_election_timeouts_do_not_split_the_votes() {
    for seed in 0..200 {
        let mut cluster = Cluster::new(3, seed);
        cluster.run(100);
        let leading = |cluster: &Cluster| {
            let core = cluster.nodes[&cluster.leader()?].core()?;
            Some(core.term().0)
        };
        let before = leading(&cluster).unwrap();
        cluster.crash(cluster.leader().unwrap(), 0);
        while leading(&cluster).is_none_or(|term| term == before) {
            cluster.run(1);
        }
        assert_eq!(leading(&cluster), Some(before + 1), "seed {seed}");
    }
}

#[test]
fn joined_members_elect_a_leader_without_the_founding_member() {
    let mut cluster = with_joined_members(1, 2);
    for id in 1..=3 {
        cluster.crash(id, 0);
    }
    cluster.start(2);
    cluster.start(3);
    cluster.run(200);
    assert!(cluster.leader().is_some());
}

#[test]
fn a_promotion_is_confirmed_when_a_majority_has_recorded_it() {
    let mut cluster = Cluster::new(2, 7);
    cluster.run(100);
    cluster.change(ConfChangeType::AddLearnerNode, 3);
    cluster.run(100);
    cluster.change(ConfChangeType::AddNode, 3);
    let leader = cluster.leader().unwrap();
    let core = |cluster: &Cluster, id: u64| {
        let core = cluster.nodes[&id].core().unwrap();
        (
            core.configuration().voters.len(),
            core.is_change_confirmed(),
        )
    };
    cluster.run_until(|cluster| core(cluster, leader).0 == 3);
    // If the leader failed now, no remaining member would know that 3 is a voter.
    assert!(!core(&cluster, leader).1);
    cluster.change(ConfChangeType::AddLearnerNode, 4);
    assert_eq!(cluster.proposed.len(), 1, "the next change must wait");
    cluster.run_until(|cluster| core(cluster, leader).1);
    let knowing = (1..=3).filter(|id| core(&cluster, *id).0 == 3).count();
    assert!(knowing >= 2, "{knowing} of three have recorded it");
    cluster.change(ConfChangeType::AddLearnerNode, 4);
    assert_eq!(cluster.proposed.len(), 2);
}

#[test]
fn a_single_voter_sends_no_entries_before_its_term_is_durable() {
    let mut cluster = Cluster::new(1, 7);
    cluster.run(100);
    cluster.change(ConfChangeType::AddLearnerNode, 2);
    cluster.run(100);
    cluster.crash(1, 0);
    cluster.start(1);
    cluster.stalled = Some(1);
    cluster.run(100);
    assert_eq!(role(&cluster, 1), Some(Role::Leader));
    cluster.write();
    cluster.run(10);
    cluster.crash(1, 0);
    cluster.start(1);
    cluster.stalled = None;
    cluster.run(100);
    cluster.write();
    // The cluster checks that both apply the same entries.
    cluster.run(100);
    let commits = [1, 2].map(|id| cluster.nodes[&id].core().unwrap().commit());
    assert_eq!(commits[0], commits[1]);
}

/// A cluster whose leader crashed while it removed a member, with the ids of both.
fn crash_during_removal(seed: u64) -> (Cluster, u64, u64) {
    let mut cluster = Cluster::new(3, seed);
    cluster.run(100);
    let leader = cluster.leader().unwrap();
    let successor = leader % 3 + 1;
    cluster.remove(successor);
    cluster.round();
    cluster.round();
    cluster.crash(leader, 0);
    (cluster, leader, successor)
}

#[test]
fn a_leader_removed_by_the_previous_leader_steps_down() {
    let mut removed = 0;
    for seed in 0..30 {
        let (mut cluster, leader, successor) = crash_during_removal(seed);
        cluster.is_faulty = true;
        cluster.run(60);
        for _ in 0..100 {
            cluster.write();
            cluster.round();
        }
        cluster.start(leader);
        cluster.run(200);
        let was_leader = cluster.led_later(successor);
        removed += usize::from(was_leader && !cluster.confirmed.ids.contains(&successor));
        assert_ne!(role(&cluster, successor), Some(Role::Leader));
    }
    assert!(removed > 3, "{removed} leaders were removed");
}

#[test]
fn a_leader_demoted_by_the_previous_leader_steps_down() {
    let mut demoted = 0;
    for seed in 0..30 {
        let mut cluster = Cluster::new(3, seed);
        cluster.run(100);
        let leader = cluster.leader().unwrap();
        let successor = leader % 3 + 1;
        cluster.change(ConfChangeType::AddLearnerNode, successor);
        cluster.round();
        cluster.round();
        cluster.crash(leader, 0);
        cluster.run(100);
        cluster.start(leader);
        cluster.run(300);
        assert_eq!(role(&cluster, successor), Some(Role::Learner), "{seed}");
        assert!(cluster.leader().is_some(), "{seed}");
        demoted += usize::from(cluster.led_later(successor));
    }
    assert!(demoted > 3, "{demoted} leaders were demoted");
}

#[test]
fn a_leader_can_apply_its_own_removal_during_a_sync() {
    let (mut cluster, successor) = (0..100)
        .find_map(|seed| {
            let (mut cluster, _, successor) = crash_during_removal(seed);
            // Step by step, so that nothing follows the vote that makes it the leader.
            for _ in 0..400 {
                if cluster.leader().is_some() {
                    break;
                }
                cluster.round();
                if cluster.leader().is_none() {
                    cluster.tick();
                }
            }
            (cluster.leader() == Some(successor)).then_some((cluster, successor))
        })
        .expect("some seed elects the member that is being removed");
    // The entry of its term is durable and being replicated; the sync of the next write does not
    // end.
    cluster.round();
    cluster.stalled = Some(successor);
    cluster.write();
    for _ in 0..10 {
        cluster.round();
    }
    let voters = |cluster: &Cluster| {
        cluster.nodes[&successor]
            .core()
            .unwrap()
            .configuration()
            .voters
    };
    assert!(
        !voters(&cluster).contains(&successor),
        "its removal must be applied"
    );
    assert_ne!(role(&cluster, successor), Some(Role::Leader));
    cluster.stalled = None;
    cluster.run(200);
}

#[test]
fn a_former_leader_does_not_forward_read_index_requests() {
    let mut cluster = Cluster::new(3, 7);
    cluster.run(100);
    let leader = cluster.leader().unwrap();
    let (former, asker) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let mut message = Message {
        from: asker,
        to: former,
        entries: vec![Entry {
            data: encode_context(1, 1).into(),
            ..Entry::default()
        }],
        ..Message::default()
    };
    message.set_msg_type(MessageType::MsgReadIndex);
    let core = cluster.nodes.get_mut(&former).unwrap().core.as_mut();
    let core = core.unwrap();
    assert_eq!(core.leader(), NodeId(leader));
    core.step(message);
    while core.has_ready() {
        let work = core.ready();
        assert!(work.messages.is_empty() && work.persisted_messages.is_empty());
    }
}

#[test]
fn a_leader_survives_syncs_longer_than_an_election_timeout() {
    let mut cluster = Cluster::new(3, 7);
    cluster.run(100);
    let leader = cluster.leader();
    // 250 ms in a profile with election timeouts from 150 to 300 ms.
    cluster.sync_ticks = 25;
    for _ in 0..200 {
        cluster.write();
        cluster.run(10);
        assert_eq!(cluster.leader(), leader);
    }
    assert!(cluster.acknowledged.len() > 150);
}

#[test]
fn a_leader_steps_down_when_the_disks_of_its_followers_stall() {
    let mut cluster = Cluster::new(3, 7);
    cluster.run(100);
    cluster.sync_ticks = u64::MAX;
    cluster.write();
    cluster.run(150);
    assert_eq!(cluster.leader(), None);
}

#[test]
fn a_voter_does_not_campaign_while_it_installs_a_snapshot() {
    let mut cluster = Cluster::new(3, 7);
    cluster.run(100);
    let leader = cluster.leader().unwrap();
    let (behind, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.crash(behind, 0);
    for _ in 0..9 {
        cluster.write();
        cluster.run(1);
    }
    cluster.snapshot(leader, 0);
    cluster.install_ticks = 500;
    cluster.start(behind);
    let newest = cluster.nodes[&leader].core().unwrap().commit();
    cluster.run(20);
    assert_eq!(cluster.nodes[&behind].core().unwrap().commit(), newest);
    // It is asked to take over the leadership, and then there is no leader.
    cluster.transfer(behind);
    cluster.run(5);
    cluster.crash(leader, 0);
    cluster.crash(other, 0);
    cluster.run(100);
    assert_eq!(role(&cluster, behind), Some(Role::Follower));
    // It still votes.
    cluster.start(other);
    cluster.run(100);
    assert_eq!(cluster.leader(), Some(other));
    cluster.crash(other, 0);
    cluster.start(leader);
    cluster.run(1_000);
    assert!(cluster.leader().is_some());
}

#[test]
fn the_last_voter_leads_after_its_log_is_synced() {
    let mut alone = 0;
    for rounds in 0..12 {
        let mut cluster = Cluster::new(2, 7);
        cluster.run(100);
        let stays = cluster.leader().unwrap();
        let leaves = 3 - stays;
        // Its disk stalls, it transfers leadership to the member that it has just removed, and the
        // disk recovers.
        cluster.stalled = Some(stays);
        cluster.remove(leaves);
        cluster.transfer(leaves);
        (0..8).for_each(|_| cluster.round());
        cluster.stalled = None;
        cluster.run_until(|cluster| role(cluster, leaves) == Some(Role::Leader));
        for _ in 0..rounds {
            cluster.write();
            cluster.round();
        }
        cluster.stalled = Some(stays);
        cluster.run(200);
        let voters = cluster.nodes[&stays].core().unwrap().configuration().voters;
        alone += usize::from(voters == [stays]);
        cluster.stalled = None;
        cluster.run(200);
        assert_eq!(cluster.leader(), Some(stays));
    }
    assert!(alone > 3, "{alone} were the last voter with a stalled disk");
}
