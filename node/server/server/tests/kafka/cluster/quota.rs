//! The size quota of streams on three managers.

use super::*;
use api_types::operations::{PutKey, SetTopic, ShowHealth};
use api_types::params::{KEY, TOPIC};
use api_types::streams::SettingsRequest;

const FULL: i16 = ErrorCode::KafkaStorageError as i16;

impl Cluster<'_> {
    async fn wait_for_refusal(&self) {
        let request = produce("a", batch(&["x"], NONE));
        let is_done = |answer: &ProduceResponse| produced(answer).0 == FULL;
        self.ask_leader((PRODUCE, 9), "a", &request, is_done).await;
    }

    async fn health(&self, at: usize) -> String {
        let call = Call::<ShowHealth>::new();
        let health = self.http().call_at(&self.members[at].http, call).await;
        health.unwrap().components.storage.message
    }
}

#[tokio::test]
async fn the_quota_of_a_follower_stops_producers_until_retention_makes_space() {
    let home = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(home.path(), small_log()).await;
    let limited = cluster.stop_follower().await;
    cluster.configure = |config| config.storage.stream_bytes_max = Some(400_000);
    cluster.restart(limited).await;
    cluster.fill(16).await;
    assert!(!cluster.health(limited).await.contains("stream_bytes_max"));
    let request = produce("a", batch(&[&"x".repeat(45_000)], NONE));
    let is_done = |answer: &ProduceResponse| produced(answer).0 == 0;
    cluster
        .ask_leader((PRODUCE, 9), "a", &request, is_done)
        .await;
    cluster.wait_for_refusal().await;
    let is_so = async || cluster.health(limited).await.contains("stream_bytes_max");
    cluster.eventually("the health says why", is_so).await;
    let metrics = cluster.nodes[limited]
        .as_ref()
        .unwrap()
        .running
        .handle
        .metrics_text();
    for line in ["full 1\n", "quota_bytes 400000\n", "quota_used_bytes 3"] {
        assert!(
            metrics.contains(&format!("\nseaworthy_stream_{line}")),
            "{line}"
        );
    }

    // Everything else goes on.
    assert_eq!(cluster.read("a").await[0], "first");
    cluster.commit("g", "a", 1).await;
    let put = Call::<PutKey>::new().with(&KEY, "k".to_owned());
    cluster.http().call(put).await.unwrap();

    // A manager that is down stops nobody.
    cluster.stop(limited).await;
    cluster.produce("a", "more", NONE).await;
    cluster.restart(limited).await;
    cluster.wait_for_refusal().await;

    let settings = [("retention.bytes".to_owned(), Some("1".to_owned()))].into();
    let set = Call::<SetTopic>::new().with(&TOPIC, "a");
    cluster
        .http()
        .call(set.body(&SettingsRequest {
            settings,
            replicas: None,
        }))
        .await
        .unwrap();
    let is_so = async || !cluster.health(limited).await.contains("stream_bytes_max");
    cluster.eventually("retention makes space", is_so).await;
    cluster.produce("a", "last", NONE).await;
    cluster.stop_all().await;
}
