//! Two states as primary and standby.

mod follower;
mod import;
mod malformed;
mod seed;

use super::*;
use crate::ClusterState;
use crate::cluster::{Pairing, SiteChange};
use crate::site::{SiteCommand, SiteStep};
use base::view::View;
use cluster_types::site::{Promotion, SitePeer, SiteRole, SiteState, SiteWitness};
use kv::site::{FeedQuery, Phase, feed};
use proptest::prelude::*;
use std::collections::BTreeMap;

const LOSS_MAX_MS: u64 = 30_000;

impl TestState {
    fn paired(mut self, is_primary: bool, lease_ms: Option<u64>) -> Self {
        self.site(SiteChange::Pair(Box::new(Pairing {
            pair: 1,
            name: "here".to_owned(),
            is_primary,
            peer: SitePeer {
                name: "there".to_owned(),
                cluster_id: ClusterId(8),
                endpoints: vec!["there:80".to_owned()],
                authority: None,
            },
            is_follower: false,
            lease_ms,
            witness: lease_ms.map(|_| SiteWitness {
                address: "third:7100".to_owned(),
                loss_max_ms: Some(LOSS_MAX_MS),
            }),
            topics: Vec::new(),
            peer_key: None,
            discard: true,
        })));
        self
    }

    fn try_site(&mut self, step: impl Into<SiteStep>) -> Option<Refusal> {
        let step = Some(step.into());
        refusal(&self.op(Op::Site(SiteCommand {
            step,
            ..SiteCommand::default()
        })))
    }

    fn site(&mut self, step: impl Into<SiteStep>) {
        assert_eq!(self.try_site(step), None);
    }

    fn site_state(&self) -> SiteState {
        ClusterState::load(&self.0).unwrap().site.unwrap().state
    }

    /// Applies the next batch of `primary`. True if this standby is complete.
    fn pull(&mut self, primary: &TestState, bytes_max: usize) -> bool {
        let own = feed(&self.0, &FeedQuery::Position).unwrap();
        let (phase, from) = (own.phase(), own.cursor);
        let step = match feed(&primary.0, &FeedQuery::Keys { from, bytes_max }) {
            _ if phase == Phase::Discarding => SiteStep::Continue(Nothing {}),
            Ok(next) if phase == Phase::Idle && next.revision == own.revision => return true,
            Ok(next) => SiteStep::Keys(Box::new(next.batch)),
            Err(_) if phase.is_installing() => SiteStep::Continue(Nothing {}),
            Err(ReadError::Compacted { .. }) => SiteStep::StartCopy(Nothing {}),
            Err(error) => panic!("{error}"),
        };
        self.site(step);
        false
    }

    fn all_keys(&self) -> Result<(u64, Vec<KeyValue>), ReadError> {
        let get = Get {
            range_end: Bytes::from_static(&[0]),
            ..Get::default()
        };
        read(&self.0, &get, 100).map(|(done, revision, _)| (revision.0, done.kvs))
    }

    fn start_promotion(&mut self, accept_loss: bool) {
        self.site(SiteChange::StartPromotion(Promotion {
            accept_loss,
            ..Promotion::default()
        }));
    }
}

fn synced_pair(lease_ms: Option<u64>) -> (TestState, TestState) {
    let mut primary = TestState::new().paired(true, lease_ms);
    let mut standby = TestState::new().paired(false, lease_ms);
    primary.op(Op::Put(put("a", "1")));
    primary.site(SiteChange::Observe(standby.site_state()));
    while !standby.pull(&primary, 100) {}
    standby.site(SiteChange::Progress {
        synced_ms: Some(5),
        primary_revision: 1,
        lag_bytes: 0,
    });
    (primary, standby)
}

/// A change of the keys whose bits are set in `keys`.
fn write(kind: u8, keys: u8) -> Op {
    let names = ["a", "b", "c", "d", "e", "f", "g", "h"]
        .into_iter()
        .enumerate();
    let names = names
        .filter(|(at, _)| keys >> at & 1 == 1)
        .map(|(_, name)| name);
    let lease = u64::from(kind % 2);
    match kind {
        0 => Op::LeaseGrant(LeaseGrant { ttl_ms: 9, id: 1 }),
        1 => Op::LeaseRevoke(LeaseRevoke { id: 1 }),
        2 => txn(names.map(|name| TxnStep::Delete(delete(name))).collect()),
        _ => txn(names
            .map(|name| {
                TxnStep::Put(Put {
                    lease,
                    ..put(name, "v")
                })
            })
            .collect()),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn standby_shows_only_whole_revisions_of_the_primary(
        steps in prop::collection::vec((0..16u8, any::<u8>()), 0..150),
        history in 1..12u64,
    ) {
        let mut primary = TestState(founded(3, history)).paired(true, None);
        let mut standby = TestState(founded(3, 4)).paired(false, None);
        let mut states = BTreeMap::from([primary.all_keys().unwrap()]);
        for (kind, number) in steps {
            match kind {
                0..6 => drop(primary.op(write(kind, number))),
                6 => drop(standby.op(Op::Compact(Compact { revision: 0 }))),
                _ => drop(standby.pull(&primary, number.into())),
            }
            states.extend(primary.all_keys());
            if let Ok((revision, keys)) = standby.all_keys() {
                prop_assert_eq!(&keys, &states[&revision]);
                let leased = keys.iter().filter(|kv| kv.lease == 1).count();
                prop_assert_eq!(lease_keys(&standby.0, LeaseId(1)).unwrap().len(), leased);
                prop_assert!(leased == 0 || lease(&standby.0, LeaseId(1)).unwrap().is_some());
            }
        }
        prop_assert!((0..500).any(|_| standby.pull(&primary, 100)));
        let (revision, keys) = standby.all_keys().unwrap();
        prop_assert_eq!(&keys, &primary.all_keys().unwrap().1);
        prop_assert_eq!(meta(&standby.0).unwrap().unwrap().keys, keys.len() as u64);
        // Nothing is left over: one event for each key, the last deletions, and nothing staged.
        standby.op(Op::Compact(Compact { revision }));
        let last = kv::history(&standby.0, &HistoryQuery::new(Revision(revision), "", "\0"), 1);
        let deletions = last.iter().flat_map(|last| &last.events).filter(|event| event.deleted);
        prop_assert_eq!(standby.0.scan(&[0x20], &[0x21]).count(), keys.len() + deletions.count());
        prop_assert_eq!(standby.0.scan(&[0x11], &[0x12]).count(), 0);
        prop_assert_eq!(standby.0.scan(&[0x38], &[0x40]).count(), 0);
    }
}

#[test]
fn batch_is_applied_once_and_only_for_its_leader() {
    let (mut primary, mut standby) = synced_pair(None);
    primary.op(Op::Put(put("b", "1")));
    let from = feed(&standby.0, &FeedQuery::Position).unwrap().cursor;
    let batch = feed(
        &primary.0,
        &FeedQuery::Keys {
            from,
            bytes_max: 99,
        },
    )
    .unwrap()
    .batch;
    let step = SiteStep::Keys(Box::new(batch));
    let late = SiteCommand {
        term: 9,
        version: standby.site_state().version,
        step: Some(step.clone()),
    };
    assert_eq!(
        refusal(&standby.op(Op::Site(late))),
        Some(Refusal::Conflict)
    );
    standby.site(step.clone());
    assert_eq!(standby.try_site(step), Some(Refusal::Conflict));
}

#[test]
fn backlog_is_counted_and_beyond_a_limit_estimated() {
    let (mut primary, _) = synced_pair(None);
    let value: &str = "v".repeat(100_000).leak();
    for number in 0..100 {
        primary.op(Op::Put(put(format!("k{}", number % 60).leak(), value)));
    }
    let values = [Some(101), Some(98), Some(1), None].map(|after| {
        let feed = feed(&primary.0, &FeedQuery::Backlog { after }).unwrap();
        (feed.backlog_bytes.unwrap() as f64 / 1e5).round() as u64
    });
    assert_eq!(values, [0, 3, 100, 60]);
}

#[test]
fn standby_has_no_rollout_and_pulls_only_for_prepared_services() {
    use service::spec::Standby;
    let (_, mut standby) = synced_pair(None);
    for image in ["old", "new"] {
        for mode in Standby::ALL {
            let mut spec = service::Spec::new(mode.name(), &[]);
            (spec.image, spec.standby) = (Some(format!("{image}-{}", mode.name())), mode);
            standby.site(SiteChange::PutService(spec.into()));
        }
    }
    let images = |site: &TestState, containers| {
        let mut cluster = ClusterState::load(&site.0).unwrap();
        assert!(
            cluster
                .fleet
                .view
                .services
                .values()
                .all(|service| service.previous.is_none())
        );
        let worker = scheduler::model::Worker {
            containers,
            ..Default::default()
        };
        let id = worker.id;
        cluster.fleet.view.workers.insert(id, worker);
        Vec::from_iter(cluster.fleet.pulls(id).into_iter().map(|pull| pull.image))
    };
    assert_eq!(images(&standby, true), ["new-prepared"]);
    assert!(images(&standby, false).is_empty());
    standby.start_promotion(true);
    standby.site(SiteChange::EndPromotion { is_complete: false });
    assert!(images(&standby, true).is_empty());
}

#[test]
fn late_observation_does_not_resume_a_primary_that_has_yielded() {
    let (mut primary, mut standby) = synced_pair(None);
    let old = standby.site_state();
    standby.start_promotion(false);
    primary.site(SiteChange::Observe(standby.site_state()));
    primary.site(SiteChange::Observe(old));
    assert_eq!(
        refusal(&primary.op(Op::Put(put("a", "2")))),
        Some(Refusal::NotPrimary)
    );
    standby.site(SiteChange::EndPromotion { is_complete: false });
    primary.site(SiteChange::Observe(standby.site_state()));
    assert_eq!(refusal(&primary.op(Op::Put(put("a", "2")))), None);
}

#[test]
fn forced_failover_during_a_copy_keeps_the_old_keys_and_repeats_no_numbers() {
    let (mut primary, mut standby) = synced_pair(None);
    let lost = primary.op(write(4, 0xff)).revision;
    standby.site(SiteStep::StartCopy(Nothing {}));
    standby.pull(&primary, 1);
    standby.start_promotion(true);
    standby.site(SiteChange::EndPromotion { is_complete: false });
    assert_eq!(standby.get("a", 0).unwrap().value, "1");
    assert!(standby.op(Op::Put(put("a", "2"))).revision > lost + 1_000_000);
    let opened = standby.op(Op::SessionOpen(SessionOpen {})).done;
    assert!(matches!(opened, Some(Done::Session(SessionDone { id })) if id > 1_000_000));
    assert_eq!(standby.0.scan(&[0x38], &[0x40]).count(), 0);
    primary.site(SiteChange::Observe(standby.site_state()));
    assert_eq!(primary.site_state().role, SiteRole::Fenced);
    primary.site(SiteChange::Rejoin { epoch: 1 });
    let early = SiteChange::StartPromotion(Promotion::default());
    assert_eq!(primary.try_site(early), Some(Refusal::Conflict));
}

#[test]
fn standby_does_not_take_over_while_a_copy_is_installed() {
    for (accept_loss, is_complete) in [(false, false), (false, true), (true, false), (true, true)] {
        let (primary, mut standby) = synced_pair(None);
        standby.start_promotion(accept_loss);
        standby.site(SiteStep::StartCopy(Nothing {}));
        standby.pull(&primary, 1_000);
        assert_eq!(standby.all_keys(), Err(ReadError::Installing));
        let end = SiteChange::EndPromotion { is_complete };
        if accept_loss || is_complete {
            assert_eq!(standby.try_site(end.clone()), Some(Refusal::Conflict));
            while !standby.pull(&primary, 1_000) {}
        }
        standby.site(end);
        let is_primary = standby.site_state().role == SiteRole::Primary;
        assert_eq!(is_primary, accept_loss || is_complete);
    }
}

#[test]
fn standby_keeps_its_role_and_its_copy_while_that_is_installed() {
    let (primary, mut installing) = synced_pair(None);
    installing.site(SiteStep::StartCopy(Nothing {}));
    installing.pull(&primary, 1_000);
    for step in [
        SiteStep::StartCopy(Nothing {}),
        SiteChange::Observe(primary.site_state()).into(),
        SiteChange::StartPromotion(Promotion::default()).into(),
    ] {
        let mut standby = TestState(installing.0.clone());
        assert_eq!(standby.try_site(step.clone()), Some(Refusal::Conflict));
        while !standby.pull(&primary, 1_000) {}
        standby.site(step);
    }
}

#[test]
fn fenced_site_refuses_only_a_compaction_that_would_shorten_its_history() {
    let (mut primary, mut standby) = synced_pair(None);
    let compact =
        |site: &mut TestState, revision| refusal(&site.op(Op::Compact(Compact { revision })));
    primary.op(Op::Put(put("a", "2")));
    while !standby.pull(&primary, 100) {}
    assert_eq!(compact(&mut primary, 1), None);
    assert_eq!(compact(&mut standby, 2), None);
    standby.start_promotion(true);
    standby.site(SiteChange::EndPromotion { is_complete: false });
    primary.site(SiteChange::Observe(standby.site_state()));
    assert_eq!(compact(&mut primary, 1), Some(Refusal::Compacted));
    assert_eq!(compact(&mut primary, 2), Some(Refusal::NotPrimary));
}

#[test]
fn only_the_barrier_is_read_while_a_copy_is_installed() {
    let (primary, mut standby) = synced_pair(None);
    standby.site(SiteStep::StartCopy(Nothing {}));
    standby.pull(&primary, 1_000);
    let error = |key: &'static str, range_end: &'static str, count_only| {
        let get = Get {
            key: key.into(),
            range_end: range_end.into(),
            count_only,
            ..Get::default()
        };
        read(&standby.0, &get, 10).err()
    };
    assert_eq!(error("\0", "", true), None);
    assert_eq!(error("a", "", true), Some(ReadError::Installing));
    assert_eq!(error("\0", "z", true), Some(ReadError::Installing));
    assert_eq!(error("\0", "", false), Some(ReadError::Installing));
    let watched = history(&standby.0, &HistoryQuery::new(Revision(1_000), "a", ""), 9);
    assert_eq!(watched.err(), Some(ReadError::Installing));
}

#[test]
fn ids_of_a_standby_differ_from_those_of_other_sites_and_are_exact_in_json() {
    let first_id = |cluster_id, is_primary| {
        let mut memory = Memory::default();
        memory.write(&genesis(&Genesis {
            cluster_id: ClusterId(cluster_id),
            members: vec![some_member(1)],
            limits: meta(&TestState::new().0).unwrap().unwrap().limits,
            position: (Index(0), Term(0)),
        }));
        open(&mut TestState(memory).paired(is_primary, None))
    };
    assert_eq!(first_id(7, true), 2);
    let ids = [1, 7, 1 << 60, u64::MAX].map(|cluster_id| first_id(cluster_id, false));
    let allowed = cluster_types::site::REVISION_GAP..1 << 53;
    for (at, id) in ids.iter().enumerate() {
        assert!(allowed.contains(id) && !ids[..at].contains(id), "{ids:?}");
    }
}

#[test]
fn session_does_not_acknowledge_a_write_without_the_lease() {
    let (mut primary, _) = synced_pair(Some(3_000));
    let session = primary.op(Op::SessionOpen(SessionOpen {})).index;
    let refusals = [0, 1, 0].map(|site_lease_epoch| {
        let op = Some(Op::Put(put("a", "2")));
        refusal(&primary.run(Command {
            session,
            seq: 1,
            site_lease_epoch,
            op,
            ..Command::default()
        }))
    });
    assert_eq!(
        refusals,
        [Some(Refusal::NotPrimary), None, Some(Refusal::NotPrimary)]
    );
}

#[test]
fn standby_with_a_copy_leaves_its_pair_only_by_a_failover() {
    let (_, mut standby) = synced_pair(None);
    assert_eq!(
        standby.try_site(SiteChange::Remove),
        Some(Refusal::Conflict)
    );
    let peer = ClusterState::load(&standby.0)
        .unwrap()
        .site
        .unwrap()
        .peer
        .clone();
    let refusals = [9, 8].map(|cluster| {
        standby.try_site(SiteChange::Pair(Box::new(Pairing {
            pair: 2,
            name: "here".to_owned(),
            is_primary: false,
            peer: SitePeer {
                cluster_id: ClusterId(cluster),
                ..peer.clone()
            },
            is_follower: false,
            lease_ms: None,
            witness: None,
            topics: Vec::new(),
            peer_key: None,
            discard: true,
        })))
    });
    assert_eq!(refusals, [Some(Refusal::Conflict), None]);
}

#[test]
fn lost_write_stays_in_the_history_and_is_not_replayed_by_its_session() {
    let (mut primary, mut standby) = synced_pair(None);
    let session = primary.op(Op::SessionOpen(SessionOpen {})).index;
    let revision = primary
        .in_session(session, 1, Op::Put(put("b", "1")))
        .revision;
    standby.start_promotion(true);
    standby.site(SiteChange::EndPromotion { is_complete: false });
    primary.site(SiteChange::Observe(standby.site_state()));
    assert_eq!(
        refusal(&primary.op(Op::Compact(Compact { revision }))),
        Some(Refusal::NotPrimary)
    );
    primary.site(SiteChange::Rejoin { epoch: 1 });
    while !primary.pull(&standby, 100) {}
    primary.site(SiteChange::Progress {
        synced_ms: Some(9),
        primary_revision: 0,
        lag_bytes: 0,
    });
    primary.start_promotion(false);
    primary.site(SiteChange::EndPromotion { is_complete: true });
    let again = primary.in_session(session, 1, Op::Put(put("b", "1")));
    assert_eq!(refusal(&again), Some(Refusal::SessionUnknown));
}

/// Otherwise a read by a client of etcd would make an empty standby skip the first write.
#[test]
fn standby_does_not_raise_its_revision_by_itself() {
    let (_, mut standby) = synced_pair(None);
    let raised = standby.op(Op::FirstRevision(crate::command::Nothing {}));
    assert_eq!(refusal(&raised), Some(Refusal::NotPrimary));
}

#[test]
fn automatic_failover_counts_the_last_lease_as_loss() {
    let (_, mut standby) = synced_pair(Some(10_000));
    let site = ClusterState::load(&standby.0).unwrap().site.unwrap();
    let last_ms = site.synced_ms.unwrap() + LOSS_MAX_MS - 10_000;
    assert_eq!(site.automatic_refusal(last_ms), None);
    assert!(site.automatic_refusal(last_ms + 1).is_some());

    let mut start_at = |wall_ms: u64| {
        let step = Some(SiteChange::StartAutomaticPromotion.into());
        let op = Some(Op::Site(SiteCommand {
            step,
            ..SiteCommand::default()
        }));
        refusal(&standby.run(Command {
            op,
            time_ms: wall_ms + 60_000,
            ahead_ms: 60_000,
            ..Command::default()
        }))
    };
    assert_eq!(start_at(last_ms), None);
    assert_eq!(start_at(last_ms + 1), Some(Refusal::Conflict));
    standby.site(SiteChange::CancelPromotion("no witness".to_owned()));
    let state = standby.site_state();
    assert_eq!((state.role, state.epoch), (SiteRole::Standby, 1));
}
