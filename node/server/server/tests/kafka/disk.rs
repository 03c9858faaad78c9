//! Partitions and their disk: missing files, little space, and the size of their log.

use crate::client::*;
use crate::{NONE, create};
use base::config::Config;
use base::knobs::Knobs;
use kafka::apis::*;
use kafka::messages::admin::*;
use std::path::Path;
use std::time::Duration;

const SEGMENT_BYTES: u64 = 64 << 10;

fn small_log() -> Knobs {
    Knobs {
        stream_unsaved_bytes: 50_000,
        segment_bytes: SEGMENT_BYTES,
        snapshot_log_bytes: 4 * SEGMENT_BYTES,
        ..Knobs::default()
    }
}

async fn start(dir: &Path, knobs: Knobs) -> (Node, Client) {
    let node = Node::start_with(Config::single_node(dir), knobs).await;
    node.wait_until_running().await;
    let client = node.connect().await;
    (node, client)
}

/// Writes records of 10 KB.
async fn fill(client: &mut Client, topic: &str, records: usize) {
    create(client, topic).await;
    let request = produce(topic, batch(&[&"x".repeat(10_000)], NONE));
    for _ in 0..records {
        assert_eq!(produced(&client.call(PRODUCE, 8, &request).await).0, 0);
    }
}

fn bytes_in(dir: &Path) -> u64 {
    let files = std::fs::read_dir(dir).unwrap().flatten();
    files
        .filter_map(|file| Some(file.metadata().ok()?.len()))
        .sum()
}

#[tokio::test]
async fn an_idle_partition_does_not_hold_back_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let (node, mut client) = start(dir.path(), small_log()).await;
    fill(&mut client, "idle", 6).await;
    fill(&mut client, "busy", 300).await;
    let bytes = bytes_in(&dir.path().join("n1/groups/log"));
    assert!(bytes < 24 * SEGMENT_BYTES, "{bytes}");
    node.stop().await;
    let (_node, mut client) = start(dir.path(), small_log()).await;
    create(&mut client, "idle").await;
    let (code, end, _) = fetched(client.call(FETCH, 11, &fetch("idle", 0, 0)).await);
    assert_eq!((code, end), (0, 6));
}

#[tokio::test]
async fn records_stay_if_the_state_of_their_partition_is_missing() {
    let dir = tempfile::tempdir().unwrap();
    let (node, mut client) = start(dir.path(), small_log()).await;
    fill(&mut client, "a", 150).await;
    node.stop().await;
    let partition = dir.path().join("n1/groups/2/partition");
    std::fs::remove_file(partition.join("state")).unwrap();
    let before = bytes_in(&partition);
    let (_node, mut client) = start(dir.path(), small_log()).await;
    // Partitions are opened in the order of their creation.
    create(&mut client, "b").await;
    assert_eq!(bytes_in(&partition), before);
}

#[tokio::test]
async fn topics_can_be_read_and_removed_while_the_disk_is_nearly_full() {
    let dir = tempfile::tempdir().unwrap();
    let (node, mut client) = start(dir.path(), Knobs::default()).await;
    fill(&mut client, "a", 1).await;
    node.stop().await;
    let knobs = Knobs {
        disk_low_bytes: 2 * store::disk_space(dir.path()).unwrap().free,
        ..Knobs::default()
    };
    let (node, mut client) = start(dir.path(), knobs).await;
    let is_served = async {
        while !node.running.handle.status().read_only
            || fetched(client.call(FETCH, 11, &fetch("a", 0, 0)).await).0 != 0
        {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    node.env
        .clock
        .timeout(WAIT_TIMEOUT, is_served)
        .await
        .unwrap();
    let request = DeleteTopicsRequest {
        topics: Vec::new(),
        topic_names: vec!["a".to_owned()],
        timeout_ms: 1_000,
    };
    let answer: DeleteTopicsResponse = client.call(DELETE_TOPICS, 5, &request).await;
    assert_eq!(answer.responses[0].error_code, 0);
}
