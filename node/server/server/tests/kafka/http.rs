//! Topics and consumer groups of three managers over HTTP.

use crate::cluster::Cluster;
use api_types::Call;
use api_types::operations::*;
use api_types::params::{GROUP, PARTITION, TOPIC};
use api_types::streams::*;
use base::knobs::Knobs;
use client::Client;
use rt::{Env, TaskGroup};
use std::time::Duration;

async fn produce(client: &Client, partition: u32, value: &str) -> i64 {
    let request = ProduceRequest {
        partition: Some(partition),
        records: vec![NewRecord::new(None, Some(value.as_bytes()))],
    };
    let call = Call::<ProduceRecords>::new().with(&TOPIC, "orders");
    client.call(call.body(&request)).await.unwrap().offset
}

async fn reset(client: &Client, to: ResetTo) -> Vec<i64> {
    let request = ResetRequest {
        to,
        topic: Some("orders".to_owned()),
        partitions: Vec::new(),
        dry_run: false,
    };
    let call = Call::<ResetGroup>::new().with(&GROUP, "readers");
    let answer = client.call(call.body(&request)).await.unwrap();
    answer.offsets.iter().map(|offset| offset.offset).collect()
}

/// Waits until the group has this lag: its coordinator learns of new records from their leaders.
async fn wait_for_lag(env: &Env, client: &Client, expected: i64) {
    let waiting = async {
        loop {
            let call = Call::<ShowGroup>::new().with(&GROUP, "readers");
            if client.call(call).await.unwrap().lag == Some(expected) {
                return;
            }
            env.clock.sleep(Duration::from_millis(20)).await;
        }
    };
    let waited = env.clock.timeout(Duration::from_secs(10), waiting).await;
    waited.expect("the lag is known in time");
}

#[tokio::test]
async fn every_partition_is_reached_over_http() {
    let home = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(home.path(), Knobs::default()).await;
    let (env, tasks) = (cluster.any().env.clone(), TaskGroup::default());
    let endpoints = cluster.members.iter().map(|member| member.http.clone());
    let client = Client::new(&env, &tasks, endpoints.collect());
    let topic = TopicRequest {
        name: "orders".to_owned(),
        partitions: Some(3),
        ..TopicRequest::default()
    };
    let created = client.call(Call::<CreateTopic>::new().body(&topic)).await;
    let created = created.unwrap();
    assert_eq!((created.partitions, created.replicas), (3, 3));
    for partition in 0..3_u32 {
        assert_eq!(produce(&client, partition, &partition.to_string()).await, 0);
        let call = Call::<ReadRecords>::new()
            .with(&TOPIC, "orders")
            .with(&PARTITION, u64::from(partition));
        let read = client.call(call).await.unwrap();
        assert_eq!(read.records[0].value, Some(partition.to_string()));
    }
    assert_eq!(reset(&client, ResetTo::End).await, [1, 1, 1]);
    produce(&client, 2, "late").await;
    wait_for_lag(&env, &client, 1).await;
    // Only the leaders know the offset for a time.
    assert_eq!(reset(&client, ResetTo::TimeMs(0)).await, [0, 0, 0]);
    wait_for_lag(&env, &client, 4).await;

    // Every manager knows every partition.
    let mut sizes = Vec::new();
    for member in &cluster.members {
        let call = Call::<ShowTopic>::new().with(&TOPIC, "orders");
        let shown = client.call_at(&member.http, call).await.unwrap();
        let ends = shown
            .partitions
            .iter()
            .map(|partition| partition.end_offset);
        assert!(ends.into_iter().all(|end| end >= Some(1)), "{shown:?}");
        sizes.extend(shown.partitions.iter().map(|partition| partition.bytes));
    }
    // The size is unknown while an I/O thread uses the log.
    assert!(sizes.iter().any(|bytes| *bytes != Some(0)), "{sizes:?}");
    cluster.stop(2).await;
    let noticed = async {
        loop {
            let listed = client.call(Call::<ListTopics>::new()).await.unwrap();
            if listed.topics[0].under_replicated == 3 {
                return;
            }
            env.clock.sleep(Duration::from_millis(50)).await;
        }
    };
    let noticed = env.clock.timeout(Duration::from_secs(30), noticed).await;
    noticed.expect("the missing copies are noticed in time");
    assert!(produce(&client, 0, "more").await >= 1);
    cluster.stop_all().await;
    tasks.stop().await;
}
