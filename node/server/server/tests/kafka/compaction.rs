//! Compacted topics on three managers.

use crate::NONE;
use crate::client::*;
use crate::cluster::{Cluster, small_log};
use base::knobs::Knobs;
use bytes::Bytes;
use kafka::apis::*;
use kafka::messages::admin::*;
use kafka::messages::records::*;
use std::path::Path;
use std::time::Duration;
use stream::ErrorCode;
use stream_log::batch::Header;
use stream_log::records::{Record, decode, encode};

/// The operations of `IncrementalAlterConfigs`.
const SET: i8 = 0;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

async fn change(cluster: &Cluster<'_>, changes: &[(&str, i8, &str)]) {
    let changes = changes.iter().map(|(name, operation, value)| ConfigChange {
        name: (*name).to_owned(),
        config_operation: *operation,
        value: Some((*value).to_owned()),
    });
    let request = IncrementalAlterConfigsRequest {
        resources: vec![IncrementalResource {
            resource_type: 2,
            resource_name: "a".to_owned(),
            configs: changes.collect(),
        }],
        validate_only: false,
    };
    let is_done = |answer: &AlterConfigsResponse| answer.responses[0].error_code == 0;
    let api = (INCREMENTAL_ALTER_CONFIGS, 1);
    cluster.ask_leader(api, "a", &request, is_done).await;
}

/// Writes a record, or a tombstone. Returns its offset, or the error.
async fn write(cluster: &Cluster<'_>, key: Option<u8>, has_value: bool) -> (i16, i64) {
    let record = Record {
        timestamp: *crate::client::START_MS,
        key: key.map(|key| vec![key].into()),
        value: has_value.then(|| vec![b'x'; 10_000].into()),
        ..Record::default()
    };
    let request = produce("a", encode(&[record], NONE).into());
    let is_done = |answer: &ProduceResponse| {
        [0, ErrorCode::InvalidRecord.number()].contains(&produced(answer).0)
    };
    produced(
        &cluster
            .ask_leader((PRODUCE, 9), "a", &request, is_done)
            .await,
    )
}

/// The offsets of the records in whole batches.
fn offsets(mut batches: Bytes) -> Vec<i64> {
    let mut offsets = Vec::new();
    while let Ok(header) = Header::parse(&batches)
        && header.bytes <= batches.len()
    {
        let records = decode(&batches.split_to(header.bytes)).unwrap();
        offsets.extend(records.into_iter().map(|(offset, _)| offset));
    }
    offsets
}

/// Waits until the segments in `dir` have exactly these records.
async fn wait_for_files(dir: &Path, expected: &[i64]) {
    let mut found = Vec::new();
    for _ in 0..WAIT_TIMEOUT.as_millis() / 50 {
        let files = std::fs::read_dir(dir).into_iter().flatten().flatten();
        let segments = files.filter(|file| {
            file.path()
                .extension()
                .is_some_and(|extension| extension == "log")
        });
        let segments = segments.filter_map(|file| std::fs::read(file.path()).ok());
        found = segments.flat_map(|bytes| offsets(bytes.into())).collect();
        found.sort_unstable();
        if found == expected {
            return;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("{} has {found:?} instead of {expected:?}", dir.display());
}

#[tokio::test]
async fn all_replicas_keep_the_last_record_of_each_key() {
    let home = tempfile::tempdir().unwrap();
    let knobs = Knobs {
        stream_compaction_interval: Duration::from_millis(400),
        ..small_log()
    };
    let mut cluster = Cluster::start(home.path(), knobs).await;
    cluster.create("a", 1).await;
    let settings = [
        ("cleanup.policy", APPEND, "compact"),
        ("cleanup.policy", SUBTRACT, "delete"),
        ("delete.retention.ms", SET, "500"),
        ("min.cleanable.dirty.ratio", SET, "0"),
    ];
    change(&cluster, &settings).await;
    let refused = write(&cluster, None, true).await;
    assert_eq!(refused.0, ErrorCode::InvalidRecord.number());
    // This manager has the value of a key, and misses the tombstone.
    assert_eq!(write(&cluster, Some(9), true).await, (0, 0));
    let group = cluster.group("a").0;
    let dirs = [1, 2, 3].map(|n| home.path().join(format!("n{n}/groups/{group}/partition")));
    wait_for_files(&dirs[2], &[0]).await;
    cluster.stop(2).await;
    let mut expected = Vec::new();
    for number in 0..90 {
        expected.push(write(&cluster, Some(number % 3), true).await.1);
    }
    let mut expected = expected.split_off(87);
    write(&cluster, Some(9), false).await;
    expected.push(write(&cluster, Some(8), true).await.1);
    wait_for_files(&dirs[0], &expected).await;
    cluster.restart(2).await;
    for dir in &dirs {
        wait_for_files(dir, &expected).await;
    }
    let is_done = |answer: &FetchResponse| answer.responses[0].partitions[0].error_code == 0;
    let request = fetch("a", 0, 0);
    let mut answer = cluster
        .ask_leader((FETCH, 12), "a", &request, is_done)
        .await;
    let partition = answer.responses.remove(0).partitions.remove(0);
    assert_eq!(partition.log_start_offset, 0);
    assert_eq!(offsets(partition.records.unwrap())[0], expected[0]);
    let request = DeleteRecordsRequest {
        topics: vec![DeleteRecordsTopic {
            name: "a".to_owned(),
            partitions: vec![DeleteRecordsPartition::default()],
        }],
        timeout_ms: 1_000,
    };
    let is_refused = |answer: &DeleteRecordsResponse| {
        answer.topics[0].partitions[0].error_code == ErrorCode::PolicyViolation.number()
    };
    cluster
        .ask_leader((DELETE_RECORDS, 1), "a", &request, is_refused)
        .await;
    cluster.stop_all().await;
}
