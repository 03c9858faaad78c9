//! A consumer that copies each record of the topic to a key, and then commits its offset.
//!
//! - `consumer_skips`: a record before the committed offset has no key, as when a restore takes the
//!   keys back but not the offset.

use super::{App, TOPIC, call_in};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kafka::apis::{FIND_COORDINATOR, OFFSET_COMMIT, OFFSET_FETCH};
use kafka::messages::cluster::{FindCoordinatorRequest, FindCoordinatorResponse};
use kafka::messages::groups::*;
use rt::Stream;
use scenarios::failure;
use serde_json::json;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

const GROUP: &str = "billing";
/// etcd's limit for the operations of a transaction.
const PUTS_MAX: usize = 128;

#[derive(Default)]
pub(crate) struct Consumer {
    /// Makes the metadata of each commit unique.
    commits: Cell<u32>,
    /// The metadata of commits without a response. This consumer is no member of its group, so
    /// nothing fences one that arrives after a restore.
    in_doubt: RefCell<BTreeSet<String>>,
}

impl Consumer {
    /// Handles the next records. It uses only one container, and so ends with it.
    pub(crate) async fn poll(&self, app: &App) -> Option<()> {
        let app = app.in_one_container()?;
        let mut coordinator = app.connect_to_coordinator().await?;
        let offset = self.position(&mut coordinator).await?;

        let mut records = app.read_records(offset).await?;
        records.truncate(PUTS_MAX);
        let (last, _) = records.last()?;
        let puts = records.iter().map(|(_, value)| {
            let (key, value) = (STANDARD.encode(key_of(value)), STANDARD.encode(value));
            json!({ "request_put": { "key": key, "value": value } })
        });
        let transaction = json!({ "success": Vec::from_iter(puts) });
        app.etcd(None, "txn", transaction).await?;

        self.commit(&mut coordinator, last + 1).await
    }

    /// None if the built-in services do not respond. No restore may run meanwhile.
    pub(crate) async fn audit(&self, app: &App) -> Option<()> {
        let mut coordinator = app.connect_to_coordinator().await?;
        let position = self.position(&mut coordinator).await?;
        let records = app.read_records(0).await?;
        let keys = app.read_keys().await?;

        let recorder = &app.cluster.recorder;
        for (offset, value) in records.iter().filter(|(offset, _)| *offset < position) {
            recorder.sometimes("a consumer was audited after a restore");
            if !keys.contains(&format!("{value} at {}", key_of(value))) {
                recorder.fail(failure!(
                    "consumer_skips: {value} at offset {offset}, before {position}"
                ));
            }
        }
        Some(())
    }

    async fn position(&self, coordinator: &mut Stream) -> Option<i64> {
        let topic = OffsetFetchTopic {
            name: TOPIC.to_owned(),
            partition_indexes: vec![0],
            ..Default::default()
        };
        let request = OffsetFetchRequest {
            group_id: GROUP.to_owned(),
            topics: Some(vec![topic]),
            ..Default::default()
        };
        let response: OffsetFetchResponse = call_in(5, coordinator, OFFSET_FETCH, &request).await?;

        let committed = response.topics.first()?.partitions.first()?;
        let metadata = committed.metadata.clone().unwrap_or_default();
        if self.in_doubt.borrow().contains(&metadata) {
            return Some(0);
        }
        Some(committed.committed_offset.max(0))
    }

    async fn commit(&self, coordinator: &mut Stream, offset: i64) -> Option<()> {
        self.commits.update(|count| count + 1);
        let metadata = self.commits.get().to_string();
        let partition = CommitPartition {
            committed_offset: offset,
            committed_metadata: Some(metadata.clone()),
            ..Default::default()
        };
        let topic = CommitTopic {
            name: TOPIC.to_owned(),
            partitions: vec![partition],
            ..Default::default()
        };
        let request = OffsetCommitRequest {
            group_id: GROUP.to_owned(),
            topics: vec![topic],
            ..Default::default()
        };

        self.in_doubt.borrow_mut().insert(metadata.clone());
        call_in::<OffsetCommitResponse>(7, coordinator, OFFSET_COMMIT, &request).await?;
        self.in_doubt.borrow_mut().remove(&metadata);
        Some(())
    }
}

impl App {
    async fn connect_to_coordinator(&self) -> Option<Stream> {
        let mut stream = self.connect(None, "kafka", 9092)?;
        let request = FindCoordinatorRequest {
            key: GROUP.to_owned(),
            ..Default::default()
        };
        let found: FindCoordinatorResponse =
            call_in(2, &mut stream, FIND_COORDINATOR, &request).await?;
        self.connect(None, &found.host, u16::try_from(found.port).ok()?)
    }
}

fn key_of(record: &str) -> String {
    format!("seen/{record}")
}
