//! A standby and a primary with topics.

use super::*;
use crate::ClusterCommand;
use crate::cluster::{KeySummary, SiteChange};
use base::types::{ClusterId, NodeId};
use cluster_types::site::{Promotion, SiteState};
use cluster_types::site_topics::{Origin, TopicCopy, TopicCounters};
use serde_json::json;
use std::collections::BTreeMap;
use topics::Broker;
use topics::site::{PRODUCER_MARGIN, check_patterns};

const ORIGIN: Origin = Origin {
    cluster_id: ClusterId(8),
    topic_id: 3,
};

fn next(cluster: &ClusterState) -> EntryContext {
    EntryContext {
        index: cluster.index + 1,
        ..EntryContext::default()
    }
}

fn change(cluster: &mut ClusterState, change: SiteChange) -> Result<(), String> {
    let at = next(cluster);
    let changed = cluster.change_site("", &change, KeySummary::default(), at, at.time_ms);
    changed.map_err(|refused| refused.message)
}

fn follow(cluster: &mut ClusterState, topics: TopicChange) -> Result<(), String> {
    change(cluster, SiteChange::Topics(Box::new(topics)))
}

fn pair(is_primary: bool, topics: &[&str], discard: bool) -> SiteChange {
    let pairing = json!({
        "pair": 1, "name": "here", "is_primary": is_primary, "topics": topics, "discard": discard,
        "peer": { "name": "there", "cluster_id": ClusterId(8), "endpoints": ["there:80"] },
        "lease_ms": 3_000, "witness": { "address": "third:1", "loss_max_ms": 20_000 },
    });
    SiteChange::Pair(serde_json::from_value(pairing).unwrap())
}

fn with_topics(names: &[&str]) -> ClusterState {
    let mut cluster = ClusterState::default();
    cluster.streams.brokers.insert(NodeId(1), Broker::default());
    for name in names {
        let create = Command::TopicCreate {
            name: (*name).to_owned(),
            partitions: 1,
            replicas: 1,
            settings: BTreeMap::new(),
            offline: Default::default(),
        };
        cluster.apply(&create.into(), next(&cluster)).unwrap();
    }
    cluster
}

fn names(cluster: &ClusterState) -> Vec<&str> {
    cluster.streams.topics.keys().map(String::as_str).collect()
}

fn site(cluster: &ClusterState) -> &Site {
    cluster.site.as_deref().unwrap()
}

/// A standby that has keys up to the time 100,000 and the topic `a` up to `synced_ms`.
fn standby(synced_ms: u64) -> ClusterState {
    let mut cluster = with_topics(&[]);
    change(&mut cluster, pair(false, &["a"], false)).unwrap();
    let topic = FollowedTopic {
        name: "a".to_owned(),
        origin: ORIGIN,
        partitions: 1,
        replicas: 3,
        settings: BTreeMap::new(),
    };
    follow(&mut cluster, TopicChange::Put(topic)).unwrap();
    let keys = SiteChange::Progress {
        synced_ms: Some(100_000),
        primary_revision: 0,
        lag_bytes: 0,
    };
    change(&mut cluster, keys).unwrap();
    let progress = progress(&cluster, synced_ms);
    follow(&mut cluster, progress).unwrap();
    cluster
}

fn progress(cluster: &ClusterState, synced_ms: u64) -> TopicChange {
    let copy = TopicCopy {
        origin: ORIGIN,
        synced_ms: Some(synced_ms),
        offsets: vec![7],
        lag_records: 0,
        lag_bytes: 0,
    };
    TopicChange::Progress {
        patterns: vec!["a".to_owned()],
        ids: vec![("a".to_owned(), cluster.streams.topic("a").unwrap().id)],
        copies: TopicCopies {
            cut: 1,
            listed_ms: Some(100_000),
            topics: [("a".to_owned(), copy)].into(),
        },
    }
}

#[test]
fn a_pattern_is_a_name_or_its_beginning() {
    let check = |pattern: &str| check_patterns(&[pattern.to_owned()]).is_ok();
    assert!(["*", "a", "a.*"].into_iter().all(check));
    let invalid = ["", "*a", "a**", "a b", topics::OFFSETS];
    assert!(!invalid.into_iter().any(check));
    let patterns = ["a".to_owned(), "b.*".to_owned()];
    let found = ["a", "ab", "b", "b.", "b.c"].map(|name| matches(&patterns, name));
    assert_eq!(found, [true, false, false, true, true]);
}

#[test]
fn a_standby_loses_its_own_topics_only_with_discard() {
    let mut cluster = with_topics(&["a", "b", "c"]);
    let refused = change(&mut cluster, pair(false, &["a"], false)).unwrap_err();
    assert!(refused.contains("has a topic a"), "{refused}");
    change(&mut cluster, pair(false, &["a"], true)).unwrap();
    assert!(change(&mut cluster, pair(false, &["a", "b"], false)).is_err());
    assert_eq!(names(&cluster), ["b", "c"]);
    change(&mut cluster, pair(false, &["a", "b"], true)).unwrap();
    assert!(follow(&mut cluster, TopicChange::Remove("c".to_owned())).is_err());
    assert_eq!(names(&cluster), ["c"]);
}

/// T-31.
#[test]
fn topics_count_for_the_loss_of_an_automatic_failover() {
    assert_eq!(site(&standby(99_000)).automatic_refusal(100_000), None);
    assert!(site(&standby(50_000)).automatic_refusal(100_000).is_some());
}

#[test]
fn a_removed_copy_has_no_progress() {
    let mut cluster = standby(99_000);
    let late = progress(&cluster, 100_000);
    let remove = Command::TopicRemove {
        name: "a".into(),
        id: None,
    };
    cluster.apply(&remove.into(), next(&cluster)).unwrap();
    assert!(follow(&mut cluster, late).is_err());
    assert_eq!(site(&cluster).all_synced_ms(), None);
}

#[test]
fn a_standby_stays_above_the_epochs_and_producers_of_the_primary() {
    let mut cluster = standby(0);
    let mut primary = TopicCounters {
        leader_epoch: 9,
        producer_id: 5_000,
    };
    assert!(!cluster.streams.is_above(cluster.site.as_deref(), primary));
    follow(&mut cluster, TopicChange::Raise(primary)).unwrap();
    primary.leader_epoch += 1_000;
    assert!(cluster.streams.is_above(cluster.site.as_deref(), primary));
    primary.producer_id += PRODUCER_MARGIN;
    assert!(!cluster.streams.is_above(cluster.site.as_deref(), primary));
}

#[test]
fn a_takeover_keeps_its_offsets_and_a_rejoin_keeps_the_followed_topics() {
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
    let remove = Command::TopicRemove { name, id: None };
    assert!(old.apply(&remove.into(), next(&old)).is_err());
    change(&mut old, SiteChange::Rejoin { epoch: 1 }).unwrap();
    assert_eq!(names(&old), ["a", "b"]);
    assert_eq!(site(&old).topics.copies.synced_ms(), None);
    assert!(
        !old.fleet.view.is_standby,
        "its warm services may be lost ones"
    );
    assert!(standby(0).fleet.view.is_standby);
}

#[test]
fn a_cancelled_failover_keeps_the_degradation_level() {
    let mut cluster = standby(99_000);
    let level = service::policy::DegradationLevel::Partial;
    let set = fleet::Command::DegradationSet { level };
    cluster.apply(&set.into(), next(&cluster)).unwrap();
    let switches = cluster.fleet.switches.clone();
    change(
        &mut cluster,
        SiteChange::StartPromotion(Promotion::default()),
    )
    .unwrap();
    change(
        &mut cluster,
        SiteChange::EndPromotion { is_complete: false },
    )
    .unwrap();
    assert_eq!(site(&cluster).state.role, SiteRole::Standby);
    assert_eq!(cluster.fleet.switches, switches);
}

#[test]
fn a_standby_may_remove_its_copy_but_not_change_it() {
    let accepted = |is_primary, name: &str| {
        let mut cluster = if is_primary {
            with_topics(&[])
        } else {
            standby(0)
        };
        change(&mut cluster, pair(is_primary, &["a", "a2"], false)).unwrap();
        let commands = [
            json!({ "type": "topic_create", "name": name, "partitions": 1, "replicas": 1 }),
            json!({ "type": "topic_grow", "name": name, "partitions": 2 }),
            json!({ "type": "topic_set", "name": name }),
            json!({ "type": "topic_remove", "name": name }),
        ];
        commands.map(|command| {
            let command = ClusterCommand::from_json(command.to_string().as_bytes()).unwrap();
            cluster.apply(&command, next(&cluster)).is_ok()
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
    let mut cluster = standby(0);
    let task = scheduler::model::Task {
        secrets: [("db".to_owned(), 2)].into(),
        ..Default::default()
    };
    cluster.fleet.view.tasks.insert(task.id, task);
    // The last one is a new secret of the same name.
    let kept = [1, 2, 3, 4, 1].map(|version| {
        let data = json!({ "key": 0, "bytes": 1, "sealed": "AAAA" });
        let put = SiteChange::PutSecret {
            name: "db".to_owned(),
            version,
            data: serde_json::from_value(data).unwrap(),
            stack: None,
        };
        change(&mut cluster, put).unwrap();
        Vec::from_iter(
            cluster
                .fleet
                .secrets
                .get("db")
                .unwrap()
                .versions
                .keys()
                .copied(),
        )
    });
    assert_eq!(kept, [vec![1], vec![2], vec![2, 3], vec![2, 4], vec![1]]);
}
