//! Each heartbeat goes to a new coordinator, which knows only what was saved.

use super::*;
use crate::group::{Answer, Join, Options, SavedGroups};
use ErrorCode::*;

struct Cluster {
    saved: SavedGroups,
    topic: TopicShape,
}

impl Cluster {
    fn new(partitions: i32) -> Cluster {
        Cluster {
            saved: SavedGroups::default(),
            topic: TopicShape { id: 1, partitions },
        }
    }

    fn load(&self) -> Groups {
        Groups::load(Options::default(), 1, &self.saved, 0)
    }

    fn save(&mut self, mut groups: Groups) {
        for change in groups.take_changes(&self.saved) {
            self.saved.apply(change.clone());
            self.saved.apply(change);
        }
        groups.check_saved(&self.saved);
    }

    fn send(&mut self, request: Heartbeat) -> Result<(i32, Vec<i32>), ErrorCode> {
        let mut groups = self.load();
        let answer = groups.consumer_heartbeat(request, &|_| Some(self.topic), 0);
        self.save(groups);
        let answer = answer.map_err(|refusal| refusal.code)?;
        let topics = answer.topics.into_iter().flatten();
        Ok((
            answer.epoch,
            topics.flat_map(|topic| topic.partitions).collect(),
        ))
    }

    fn beat(&mut self, id: &str, epoch: i32, owned: &[i32]) -> (i32, Vec<i32>) {
        self.send(request(id, epoch, owned)).unwrap()
    }
}

fn request(id: &str, generation: i32, owned: &[i32]) -> Heartbeat {
    let owned = owned.iter().map(|&partition| PartitionId {
        topic: 1,
        partition,
    });
    Heartbeat {
        sender: Sender {
            group: "g".to_owned(),
            member_id: id.to_owned(),
            instance_id: None,
            generation,
        },
        rebalance_ms: Some(1_000),
        names: Some(vec!["t".to_owned()]),
        owned: Some(owned.collect()),
        ..Heartbeat::default()
    }
}

/// Member `a` was told to give partition 0 to `b`.
fn revoking() -> Cluster {
    let mut cluster = Cluster::new(2);
    assert_eq!(cluster.beat("a", JOIN, &[]), (1, vec![0, 1]));
    assert_eq!(cluster.beat("b", JOIN, &[]), (2, vec![]));
    assert_eq!(cluster.beat("a", 1, &[0, 1]), (1, vec![1]));
    cluster
}

#[test]
fn a_partition_moves_after_its_owner_has_given_it_up() {
    let (mut cluster, old) = (revoking(), request("a", 1, &[]).sender);
    assert_eq!(cluster.beat("b", 2, &[]), (2, vec![]));
    assert_eq!(cluster.load().check_commit(&old, 0), Ok(()));
    assert_eq!(cluster.beat("a", 1, &[1]), (2, vec![1]));
    assert_eq!(cluster.beat("b", 2, &[]), (2, vec![0]));
    assert_eq!(cluster.load().check_commit(&old, 0), Err(StaleMemberEpoch));
    assert_eq!(cluster.send(request("a", 7, &[])), Err(FencedMemberEpoch));
    let listed = &cluster.saved.summaries()["g"];
    assert_eq!((listed.group_type, listed.members), ("consumer", 2));
}

#[test]
fn members_that_keep_partitions_or_are_silent_are_removed() {
    let mut cluster = revoking();
    let mut groups = cluster.load();
    assert_eq!(groups.next_deadline(), Some(1_000));
    groups.tick(1_000);
    cluster.save(groups);
    assert_eq!(cluster.send(request("a", 1, &[])), Err(UnknownMemberId));
    assert_eq!(cluster.beat("b", 2, &[]), (3, vec![0, 1]));
    let mut groups = cluster.load();
    groups.tick(SESSION_MS);
    cluster.save(groups);
    assert_eq!(cluster.saved, SavedGroups::default());
}

#[test]
fn a_static_member_restarts_in_the_same_epoch() {
    let mut cluster = Cluster::new(2);
    let mut send = |id, epoch| {
        let mut request = request(id, epoch, &[]);
        request.sender.instance_id = Some("one".to_owned());
        cluster.send(request)
    };
    assert_eq!(send("a", JOIN), Ok((1, vec![0, 1])));
    assert_eq!(send("b", JOIN), Err(UnreleasedInstanceId));
    assert_eq!(send("a", RESTART), Ok((RESTART, vec![])));
    assert_eq!(send("b", JOIN), Ok((1, vec![0, 1])));
    assert_eq!(send("a", 1), Err(FencedInstanceId));
}

#[test]
fn a_group_has_one_protocol() {
    let join = Join {
        group: "g".to_owned(),
        session_ms: 10_000,
        protocols: vec![Default::default()],
        ..Join::default()
    };
    let refused = Answer::Refused(InconsistentGroupProtocol);
    assert_eq!(revoking().load().join(join.clone(), 1, 0), [(1, refused)]);
    let mut cluster = Cluster::new(1);
    let mut groups = cluster.load();
    groups.join(join, 1, 0);
    cluster.save(groups);
    assert_eq!(cluster.send(request("a", JOIN, &[])), Err(GroupIdNotFound));
}

#[test]
fn uniform_moves_few_partitions_and_range_keeps_them_together() {
    for (assignor, expected) in [
        (UNIFORM, [vec![5, 6, 7], vec![1, 2, 3], vec![0, 4]]),
        (RANGE, [vec![0, 1, 2], vec![3, 4, 5], vec![6, 7]]),
    ] {
        let mut cluster = Cluster::new(8);
        let mut join = |id| {
            let assignor = Some(assignor.to_owned());
            cluster
                .send(Heartbeat {
                    assignor,
                    ..request(id, JOIN, &[])
                })
                .unwrap()
                .1
        };
        let rounds = [(); 3].map(|()| ["a", "b", "c"].map(&mut join));
        assert_eq!(rounds[2], expected);
    }
}

#[test]
fn clients_never_share_a_partition_and_settle_although_answers_are_lost() {
    let (mut cluster, mut random) = (Cluster::new(3), 1_u64);
    let mut below = |bound: u64| {
        random = random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (random >> 33) % bound
    };
    let mut clients = vec![(JOIN, Vec::new()); 4];
    for step in 0..3_000 {
        let (at, has_faults) = (below(4) as usize, step < 2_900);
        cluster.topic.partitions = 3 + step / 300;
        let (epoch, owned) = clients[at].clone();
        if has_faults && epoch != JOIN && below(8) == 0 {
            cluster.beat(&at.to_string(), LEAVE, &[]);
            clients[at] = (JOIN, Vec::new());
            continue;
        }
        let answer = cluster.beat(&at.to_string(), epoch, &owned);
        if !has_faults || below(3) > 0 {
            clients[at] = answer;
        }
        let mut seen = BTreeSet::new();
        assert!(
            clients
                .iter()
                .flat_map(|client| &client.1)
                .all(|partition| seen.insert(partition))
        );
    }
    assert!(
        clients.iter().all(|(_, owned)| owned.len() == 3),
        "{clients:?}"
    );
}
