//! A standby and a primary with topics.

use super::*;
use crate::site::{KeySummary, Promotion, SiteChange, SiteState};
use crate::site_topics::{Origin, TopicCopy, check_patterns};
use crate::streams::Broker;
use base::types::{ClusterId, NodeId};
use serde_json::json;
use std::collections::BTreeMap;

const ORIGIN: Origin = Origin {
    cluster_id: ClusterId(8),
    topic_id: 3,
};

fn next(fleet: &Fleet) -> EntryContext {
    EntryContext {
        index: fleet.index + 1,
        ..EntryContext::default()
    }
}

fn change(fleet: &mut Fleet, change: SiteChange) -> Result<(), String> {
    let changed = fleet.change_site("", &change, KeySummary::default(), next(fleet));
    changed.map_err(|refused| refused.message)
}

fn follow(fleet: &mut Fleet, topics: TopicChange) -> Result<(), String> {
    change(fleet, SiteChange::Topics(Box::new(topics)))
}

fn pair(is_primary: bool, topics: &[&str], discard: bool) -> SiteChange {
    let pairing = json!({
        "pair": 1, "name": "here", "is_primary": is_primary, "topics": topics, "discard": discard,
        "peer": { "name": "there", "cluster_id": ClusterId(8), "endpoints": ["there:80"] },
        "lease_ms": 3_000, "witness": { "address": "third:1", "loss_max_ms": 20_000 },
    });
    SiteChange::Pair(serde_json::from_value(pairing).unwrap())
}

fn with_topics(names: &[&str]) -> Fleet {
    let mut fleet = Fleet::default();
    fleet.streams.brokers.insert(NodeId(1), Broker::default());
    for name in names {
        let created = fleet.create_topic(name, (1, 1), &BTreeMap::new(), next(&fleet));
        assert!(created.is_ok());
    }
    fleet
}

fn names(fleet: &Fleet) -> Vec<&str> {
    fleet.streams.topics.keys().map(String::as_str).collect()
}

fn site(fleet: &Fleet) -> &Site {
    fleet.site.as_deref().unwrap()
}

/// A standby that has keys up to the time 100,000 and the topic `a` up to `synced_ms`.
fn standby(synced_ms: u64) -> Fleet {
    let mut fleet = with_topics(&[]);
    change(&mut fleet, pair(false, &["a"], false)).unwrap();
    let topic = FollowedTopic {
        name: "a".to_owned(),
        origin: ORIGIN,
        partitions: 1,
        replicas: 3,
        settings: BTreeMap::new(),
    };
    follow(&mut fleet, TopicChange::Put(topic)).unwrap();
    let keys = SiteChange::Progress {
        synced_ms: Some(100_000),
        primary_revision: 0,
        lag_bytes: 0,
    };
    change(&mut fleet, keys).unwrap();
    let progress = progress(&fleet, synced_ms);
    follow(&mut fleet, progress).unwrap();
    fleet
}

fn progress(fleet: &Fleet, synced_ms: u64) -> TopicChange {
    let copy = TopicCopy {
        origin: ORIGIN,
        synced_ms: Some(synced_ms),
        offsets: vec![7],
        lag_records: 0,
        lag_bytes: 0,
    };
    TopicChange::Progress {
        patterns: vec!["a".to_owned()],
        ids: vec![("a".to_owned(), fleet.streams.topic("a").unwrap().id)],
        copies: TopicCopies {
            listed_ms: Some(100_000),
            topics: [("a".to_owned(), copy)].into(),
        },
    }
}

#[test]
fn a_pattern_is_a_name_or_its_beginning() {
    let check = |pattern: &str| check_patterns(&[pattern.to_owned()]).is_ok();
    assert!(["*", "a", "a.*"].into_iter().all(check));
    let invalid = ["", "*a", "a**", "a b", crate::streams::OFFSETS];
    assert!(!invalid.into_iter().any(check));
    let patterns = ["a".to_owned(), "b.*".to_owned()];
    let found = ["a", "ab", "b", "b.", "b.c"].map(|name| matches(&patterns, name));
    assert_eq!(found, [true, false, false, true, true]);
}

#[test]
fn a_standby_loses_its_own_topics_only_with_discard() {
    let mut fleet = with_topics(&["a", "b", "c"]);
    let refused = change(&mut fleet, pair(false, &["a"], false)).unwrap_err();
    assert!(refused.contains("has a topic a"), "{refused}");
    change(&mut fleet, pair(false, &["a"], true)).unwrap();
    assert!(change(&mut fleet, pair(false, &["a", "b"], false)).is_err());
    assert_eq!(names(&fleet), ["b", "c"]);
    change(&mut fleet, pair(false, &["a", "b"], true)).unwrap();
    assert!(follow(&mut fleet, TopicChange::Remove("c".to_owned())).is_err());
    assert_eq!(names(&fleet), ["c"]);
}

/// T-31.
#[test]
fn topics_count_for_the_loss_of_an_automatic_failover() {
    assert_eq!(site(&standby(99_000)).automatic_refusal(100_000), None);
    assert!(site(&standby(50_000)).automatic_refusal(100_000).is_some());
}

#[test]
fn a_removed_copy_has_no_progress() {
    let mut fleet = standby(99_000);
    let late = progress(&fleet, 100_000);
    assert!(fleet.remove_topic("a", next(&fleet)).is_ok());
    assert!(follow(&mut fleet, late).is_err());
    assert_eq!(site(&fleet).all_synced_ms(), None);
}

#[test]
fn a_standby_stays_above_the_epochs_and_producers_of_the_primary() {
    let mut fleet = standby(0);
    let mut primary = TopicCounters {
        leader_epoch: 9,
        producer_id: 5_000,
    };
    assert!(!fleet.is_above(primary));
    follow(&mut fleet, TopicChange::Raise(primary)).unwrap();
    primary.leader_epoch += 1_000;
    assert!(fleet.is_above(primary));
    primary.producer_id += PRODUCER_MARGIN;
    assert!(!fleet.is_above(primary));
}

#[test]
fn a_takeover_keeps_its_offsets_and_a_rejoin_removes_the_followed_topics() {
    let mut new = standby(99_000);
    let promotion = Promotion {
        accept_loss: true,
        ..Promotion::default()
    };
    change(&mut new, SiteChange::StartPromotion(promotion)).unwrap();
    change(&mut new, SiteChange::EndPromotion { is_complete: false }).unwrap();
    let takeover = site(&new).topics.takeover.as_ref().unwrap();
    assert_eq!(takeover.topics["a"].offsets, [7]);

    let mut old = with_topics(&["a", "b"]);
    change(&mut old, pair(true, &["a"], false)).unwrap();
    let state: SiteState = site(&new).state;
    change(&mut old, SiteChange::Observe(state)).unwrap();
    assert_eq!(names(&old), ["a", "b"], "the export needs them");
    let name = "a".to_owned();
    let remove = Command::TopicRemove { name };
    assert!(old.apply(&remove, next(&old)).is_err());
    change(&mut old, SiteChange::Rejoin { epoch: 1 }).unwrap();
    assert_eq!(names(&old), ["b"]);
    assert!(!old.view.is_standby, "its warm services may be lost ones");
    assert!(standby(0).view.is_standby);
}

#[test]
fn a_cancelled_failover_keeps_the_degradation_level() {
    let mut fleet = standby(99_000);
    let level = service::policy::DegradationLevel::Partial;
    let set = Command::DegradationSet { level };
    fleet.apply(&set, next(&fleet)).unwrap();
    let switches = fleet.switches.clone();
    change(&mut fleet, SiteChange::StartPromotion(Promotion::default())).unwrap();
    change(&mut fleet, SiteChange::EndPromotion { is_complete: false }).unwrap();
    assert_eq!(site(&fleet).state.role, crate::site::SiteRole::Standby);
    assert_eq!(fleet.switches, switches);
}

#[test]
fn a_standby_may_remove_its_copy_but_not_change_it() {
    let accepted = |is_primary, name: &str| {
        let mut fleet = if is_primary {
            with_topics(&[])
        } else {
            standby(0)
        };
        change(&mut fleet, pair(is_primary, &["a", "a2"], false)).unwrap();
        let commands = [
            json!({ "type": "topic_create", "name": name, "partitions": 1, "replicas": 1 }),
            json!({ "type": "topic_grow", "name": name, "partitions": 2 }),
            json!({ "type": "topic_set", "name": name }),
            json!({ "type": "topic_remove", "name": name }),
        ];
        commands.map(|command| {
            let command = serde_json::from_value(command).unwrap();
            fleet.apply(&command, next(&fleet)).is_ok()
        })
    };
    assert_eq!(accepted(false, "a"), [false, false, false, true]);
    assert_eq!(accepted(false, "a2"), [false; 4]);
    assert_eq!(accepted(false, "b"), [true; 4]);
    assert_eq!(accepted(true, "a"), [true; 4]);
}

#[test]
fn a_follower_gets_no_topics() {
    let SiteChange::Pair(mut pairing) = pair(false, &["a"], false) else {
        unreachable!("it is a pairing");
    };
    pairing.is_follower = true;
    let refused = change(&mut with_topics(&[]), SiteChange::Pair(pairing));
    assert_eq!(refused.unwrap_err(), "a follower cannot follow topics");
}

#[test]
fn a_standby_keeps_the_versions_of_secrets_that_its_tasks_use() {
    let mut fleet = standby(0);
    let task = scheduler::model::Task {
        secrets: [("db".to_owned(), 2)].into(),
        ..Default::default()
    };
    fleet.view.tasks.insert(task.id, task);
    // The last one is a new secret of the same name.
    let kept = [1, 2, 3, 4, 1].map(|version| {
        let data = json!({ "key": 0, "bytes": 1, "sealed": "AAAA" });
        let put = SiteChange::PutSecret {
            name: "db".to_owned(),
            version,
            data: serde_json::from_value(data).unwrap(),
        };
        change(&mut fleet, put).unwrap();
        Vec::from_iter(fleet.secrets.get("db").unwrap().versions.keys().copied())
    });
    assert_eq!(kept, [vec![1], vec![2], vec![2, 3], vec![2, 4], vec![1]]);
}
