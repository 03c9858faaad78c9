//! A consumer with `isolation.level=read_committed`. It skips aborted records as Kafka's clients
//! do.

use super::client::Client;
use super::history::{RecordId, TopicPartition};
use super::transactional::TOPIC;
use kafka::apis::FETCH;
use kafka::messages::records::*;
use std::collections::BTreeSet;
use std::time::Duration;
use stream_log::batch::Header;
use stream_log::records::decode;

const RETRY_PAUSE: Duration = Duration::from_millis(300);
/// A few batches, so that answers begin and end inside transactions.
const FETCH_BYTES: i32 = 400;
/// The key of the marker of an aborted transaction.
const ABORT: &[u8] = &[0; 4];

/// Reads one partition of the topic for transactions from its start.
pub struct CommittedReader {
    client: Client,
    place: TopicPartition,
    offset: i64,
    pub records: Vec<RecordId>,
}

impl CommittedReader {
    pub fn new(client: Client, partition: i32) -> Self {
        CommittedReader {
            client,
            place: TopicPartition::new(TOPIC, partition),
            offset: 0,
            records: Vec::new(),
        }
    }

    /// Reads once. Returns whether it has reached the end, so that no transaction is open.
    pub async fn poll(&mut self) -> bool {
        let Some(fetched) = self.fetch().await else {
            self.client.forget_leader(&self.place);
            self.client.clock.sleep(RETRY_PAUSE).await;
            return false;
        };
        let mut batches = fetched.records.unwrap_or_default();
        let mut listed = fetched.aborted_transactions.unwrap_or_default();
        let mut aborted = BTreeSet::new();
        while let Ok(header) = Header::parse(&batches) {
            let records = decode(&batches.split_to(header.bytes)).expect("batches are valid");
            self.offset = header.next_offset();
            let begun = listed.extract_if(.., |transaction| transaction.first_offset < self.offset);
            aborted.extend(begun.map(|transaction| transaction.producer_id));
            for (_, record) in records {
                if header.is_control() && record.key.as_deref() == Some(ABORT) {
                    aborted.remove(&header.producer_id);
                } else if !header.is_control() && !aborted.contains(&header.producer_id) {
                    self.records
                        .extend(RecordId::parse(&record.value.unwrap_or_default()));
                }
            }
        }
        self.offset >= fetched.high_watermark
    }

    async fn fetch(&mut self) -> Option<FetchedPartition> {
        let (address, current_leader_epoch) = self.client.leader(&self.place).await?;
        let partitions = vec![FetchPartition {
            partition: self.place.partition,
            current_leader_epoch,
            fetch_offset: self.offset,
            // More later on, so that a long partition needs few requests.
            partition_max_bytes: FETCH_BYTES.max(self.offset as i32 * 10),
            ..FetchPartition::default()
        }];
        let request = FetchRequest {
            max_wait_ms: 1_000,
            min_bytes: 1,
            isolation_level: 1,
            topics: vec![FetchTopic {
                topic_id: Default::default(),
                topic: TOPIC.to_owned(),
                partitions,
            }],
            ..FetchRequest::default()
        };
        let mut answer: FetchResponse = self.client.call(&address, FETCH, &request).await.ok()?;
        let fetched = answer.responses.pop()?.partitions.pop();
        fetched.filter(|fetched| fetched.error_code == 0)
    }
}
