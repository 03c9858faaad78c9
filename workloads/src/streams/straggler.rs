//! A client that keeps asking a deposed leader or coordinator, as one with stale metadata does.
//!
//! Other clients leave a broker at its first timeout. This one waits for the successor, writes
//! there, and then reads that write at the former broker. Its connection is already open, so a
//! paused broker may get the request before it learns of the election.

use super::client::Client;
use super::fetch::checked_fetch;
use super::history::{REPLICATED, TopicPartition};
use super::producer::Producer;
use super::requests::*;
use kafka::wire::Wire;
use rand::RngExt;
use scenarios::Checker;
use std::collections::BTreeMap;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(120);
/// Short, so that the writer finds the successor while the fault lasts.
const WRITE_TIMEOUT: Duration = Duration::from_millis(250);
/// Outlasts a pause of the former broker.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Straggler {
    writer: Producer,
    reader: Client,
    leaders: BTreeMap<TopicPartition, String>,
    coordinator: Option<String>,
    offset: i64,
    /// Commits with an unknown outcome. They may still arrive at any time.
    unknown: Vec<i64>,
}

impl Straggler {
    pub fn new(mut writer: Producer, mut reader: Client) -> Self {
        (writer.client.timeout, reader.timeout) = (WRITE_TIMEOUT, READ_TIMEOUT);
        Straggler {
            writer,
            reader,
            leaders: BTreeMap::new(),
            coordinator: None,
            offset: 0,
            unknown: Vec::new(),
        }
    }

    pub async fn run(&mut self, is_done: impl Fn() -> bool) {
        // The name decides the coordinator.
        let group = format!("straggler{}", self.writer.rng.random::<u8>());
        let follows_leaders = self.writer.rng.random_bool(0.6);
        while !is_done() {
            if follows_leaders {
                self.follow_leaders(&is_done).await;
            } else {
                self.follow_coordinator(&group).await;
            }
            self.reader.clock.sleep(POLL_INTERVAL).await;
        }
    }

    async fn follow_leaders(&mut self, is_done: &impl Fn() -> bool) -> Option<()> {
        let recorder = self.writer.recorder.clone();
        self.writer.client.refresh(&[]).await.ok()?;
        for place in recorder.places().into_iter().take(4) {
            let Some((leader, _)) = self
                .writer
                .client
                .known_leader(&place)
                .filter(|_| !is_done())
            else {
                continue;
            };
            if let Some(former) = self.leaders.get(&place).filter(|former| **former != leader) {
                self.writer.produce(&place, 1).await.then_some(())?;
                let target = (&place, self.writer.client.topic_id(&place));
                let request = fetch(target, recorder.last_end(&place), -1);
                checked_fetch(&mut self.reader, &recorder, former, request).await;
                recorder.sometimes("a former leader was asked for newer records");
            }
            self.leaders.insert(place, leader.clone());
            self.reader.open(&leader).await?;
        }
        Some(())
    }

    async fn follow_coordinator(&mut self, group: &str) -> Option<()> {
        let (client, recorder) = (&mut self.writer.client, &self.writer.recorder);
        let place = TopicPartition::new(REPLICATED, 0);
        client.leader(&place).await?;
        let (current, target) = (
            client.coordinator(0, group).await?,
            (&place, client.topic_id(&place)),
        );
        if let Some(former) = self
            .coordinator
            .as_ref()
            .filter(|former| **former != current)
        {
            self.offset += 1;
            self.unknown.push(self.offset);
            let offset = message!(CommitPartition, committed_offset: self.offset);
            let topics = vec![commit_topic(target, offset)];
            let request = message!(OffsetCommitRequest, group_id: group.into(), topics);
            (client.call(&current, &request).await.ok()?.error_code() == 0).then_some(())?;
            self.unknown.pop();
            let mut request = fetch_offsets(group, &[target]);
            request.require_stable = self.writer.rng.random_bool(0.3);
            let response = self.reader.call(former, &request).await.ok();
            recorder.sometimes("a former coordinator was asked for newer offsets");
            if let Some(response) = response.filter(|response| response.error_code() == 0) {
                let got = offsets_in(response)[0].partitions[0].committed_offset;
                if !self.unknown.contains(&got) {
                    recorder.same(Checker::GroupOffsets, "a stale offset", got, self.offset);
                }
            }
        }
        self.reader.open(self.coordinator.insert(current)).await
    }
}
