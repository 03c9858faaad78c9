//! The followed topics in the export of a fenced site.

use api_types::Call;
use api_types::operations::{ReadSiteOffsets, ReadSiteRecords, ReadSiteTopics, ShowSite};
use api_types::site::Failover;
use api_types::site_topics::{
    SiteOffset, SiteOffsetsRequest, SitePartition, SiteRecords, SiteRecordsRequest, SiteTopic,
    TopicCopies, TopicCopy, decode_data,
};
use api_types::text::to_text;
use bytes::Bytes;
use client::remote::{Error, Remote};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use stream::follow::{OffsetsPage, Records};
use stream_log::batch::Header;
use stream_log::records::{Record, decode, is_commit_marker};

const READ_BYTES: u64 = 1 << 20;
/// An export tries each read so often: the partitions of a site that has just started have no
/// leaders yet.
const ATTEMPTS: u32 = 20;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// What the new primary had of the topics when it took over in `failover`.
pub(crate) async fn takeover(primary: &Remote, failover: Failover) -> Result<TopicCopies, Error> {
    let (answer, _) = primary.call(Call::<ShowSite>::new()).await?;
    let site = answer
        .site
        .filter(|site| site.state.failover == Some(failover));
    let takeover = site.and_then(|site| site.topics?.takeover);
    // Without it, every record may be lost.
    Ok(takeover.unwrap_or_default())
}

/// Passes the lines about topics to `add`. Returns the number of records.
pub(crate) async fn export(
    remote: &Remote,
    takeover: &TopicCopies,
    add: &mut (dyn FnMut(&Value) -> Result<(), Error> + Send),
) -> Result<u64, Error> {
    let (list, _) = remote.call(Call::<ReadSiteTopics>::new()).await?;
    let mut count = 0;
    for (name, topic) in &list.topics {
        let offsets = kept_offsets(takeover.topics.get(name), topic);
        let settings = &topic.settings;
        add(&json!({ "type": "topic", "name": name, "settings": settings, "offsets": offsets }))?;
        for (number, mut offset) in offsets.into_iter().enumerate() {
            let (mut partition, mut gap_end) = (topic.partitions[number], 0);
            loop {
                let mut records = read(remote, name, number, &mut partition, offset).await?;
                if let Some(gap) = gap(&records, offset.max(gap_end)) {
                    add(&json!({
                        "type": "gap", "topic": name, "partition": number,
                        "offset": gap.start, "end_offset": gap.end,
                    }))?;
                    gap_end = gap.end;
                }
                offset = offset.max(records.start);
                while let Ok(header) = Header::parse(&records.batches) {
                    let length = header.bytes.min(records.batches.len());
                    let batch = records.batches.split_to(length);
                    for mut line in lines(&header, &batch, offset) {
                        (line["topic"], line["partition"]) = (json!(name), json!(number));
                        count += u64::from(line["type"] == "record");
                        add(&line)?;
                    }
                    offset = header.next_offset();
                }
                if offset >= records.end {
                    break;
                }
            }
        }
    }
    let (mut after, mut has_more) = (None, !list.topics.is_empty());
    while has_more {
        let page = read_offsets(remote, after).await?;
        for group in &page.groups {
            for commit in &group.commits {
                add(&json!({
                    "type": "offset", "group": group.name, "topic": commit.topic,
                    "partition": commit.partition, "offset": commit.committed.offset,
                }))?;
            }
        }
        (has_more, after) = (page.last.is_some(), page.last);
    }
    Ok(count)
}

/// The offsets from `from` on in which retention or compaction may have removed records.
fn gap(records: &Records, from: i64) -> Option<Range<i64>> {
    let end = records.start.max(records.compaction.end);
    (from < end).then_some(from..end)
}

/// For each partition of `topic`, the offset before which the new primary has its records.
fn kept_offsets(copy: Option<&TopicCopy>, topic: &SiteTopic) -> Vec<i64> {
    let copy = copy.filter(|copy| copy.origin == topic.origin);
    let mut offsets = copy.map(|copy| copy.offsets.clone()).unwrap_or_default();
    offsets.resize(topic.partitions.len(), 0);
    offsets
}

/// The lines of a batch from `from` on, without topic and partition.
fn lines(header: &Header, batch: &Bytes, from: i64) -> Vec<Value> {
    let (offset, producer_id) = (header.base_offset, header.producer_id);
    if header.is_control() {
        let is_commit = is_commit_marker(batch) == Some(true);
        let kind = if is_commit { "commit" } else { "abort" };
        return vec![json!({ "type": kind, "offset": offset, "producer_id": producer_id })];
    }
    let Ok(records) = decode(batch) else {
        let mut line = json!({ "type": "batch", "offset": offset });
        put_bytes(&mut line, "data", Some(batch));
        return vec![line];
    };
    let records = records.iter().filter(|(offset, _)| *offset >= from);
    let lines = records.map(|(offset, record)| {
        let mut line = record_line(*offset, record);
        if header.is_transactional() {
            line["producer_id"] = json!(producer_id);
        }
        line
    });
    lines.collect()
}

fn record_line(offset: i64, record: &Record) -> Value {
    let mut line = json!({ "type": "record", "offset": offset, "time_ms": record.timestamp });
    put_bytes(&mut line, "key", record.key.as_ref());
    put_bytes(&mut line, "value", record.value.as_ref());
    let headers = record.headers.iter().map(|(name, value)| {
        let mut header = json!({ "name": name });
        put_bytes(&mut header, "value", value.as_ref());
        header
    });
    if !record.headers.is_empty() {
        line["headers"] = headers.collect();
    }
    line
}

pub(super) fn put_bytes(line: &mut Value, name: &str, bytes: Option<&Bytes>) {
    match bytes.map(|bytes| to_text(bytes)) {
        None => {}
        Some((Some(text), _)) => line[name] = json!(text),
        Some((_, base64)) => line[format!("{name}_base64")] = json!(base64),
    }
}

/// Finds the new leader of `partition` after a failure.
async fn read(
    remote: &Remote,
    topic: &str,
    number: usize,
    partition: &mut SitePartition,
    offset: i64,
) -> Result<Records, Error> {
    let (group, mut reason) = (partition.group, String::new());
    for _ in 0..ATTEMPTS {
        let request = SiteRecordsRequest {
            leader: Some(partition.leader),
            partitions: vec![SiteOffset { group, offset }],
            bytes_max: READ_BYTES,
            fence: None,
            cut_base64: None,
        };
        let answer = remote.call(Call::<ReadSiteRecords>::new().body(&request));
        reason = match answer.await.map(|(mut answer, _)| answer.partitions.pop()) {
            Ok(Some(SiteRecords::DataBase64(data))) => {
                return Records::from_bytes(decode_data(data)?).map_err(unreadable);
            }
            Ok(Some(SiteRecords::Error(reason))) => reason,
            Ok(None) => "it is missing from the response".to_owned(),
            Err(Error::Remote(error)) => error.message,
            Err(error) => return Err(error),
        };
        remote.clock.sleep(RETRY_PAUSE).await;
        let (list, _) = remote.call(Call::<ReadSiteTopics>::new()).await?;
        let all = list.topics.values().flat_map(|topic| &topic.partitions);
        let leaders = BTreeMap::from_iter(all.map(|partition| (partition.group, partition.leader)));
        partition.leader = leaders.get(&group).copied().unwrap_or_default();
    }
    Err(unreadable(format!(
        "partition {number} of topic {topic}: {reason}"
    )))
}

async fn read_offsets(remote: &Remote, after: Option<String>) -> Result<OffsetsPage, Error> {
    let request = SiteOffsetsRequest {
        after,
        ..SiteOffsetsRequest::default()
    };
    let mut reason = String::new();
    for _ in 0..ATTEMPTS {
        let answer = remote.call(Call::<ReadSiteOffsets>::new().body(&request));
        reason = match answer.await {
            Ok((answer, _)) => {
                let data = decode_data(answer.data_base64.unwrap_or_default())?;
                return OffsetsPage::from_bytes(data).map_err(unreadable);
            }
            Err(Error::Remote(error)) => error.message,
            Err(error) => return Err(error),
        };
        remote.clock.sleep(RETRY_PAUSE).await;
    }
    Err(unreadable(reason))
}

fn unreadable(reason: String) -> Error {
    Error::local(
        format!("the topics cannot be exported: {reason}"),
        "nothing was removed; start all managers of this site and try again, or rejoin with --discard",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use api_types::site_topics::Origin;
    use base::types::{ClusterId, GroupId, NodeId};
    use stream_log::batch::{set_transactional, stamp};
    use stream_log::records::{ProducerStamp, encode, encode_marker};

    fn origin(topic_id: u64) -> Origin {
        Origin {
            cluster_id: ClusterId(1),
            topic_id,
        }
    }

    #[test]
    fn a_new_partition_or_topic_is_exported_from_its_start() {
        let copy = TopicCopy {
            origin: origin(1),
            synced_ms: None,
            offsets: vec![7],
            lag_records: 0,
            lag_bytes: 0,
        };
        let (group, leader) = (GroupId(1), NodeId(1));
        let topic = |id| SiteTopic {
            id,
            origin: origin(id),
            replicas: 1,
            settings: BTreeMap::new(),
            partitions: vec![SitePartition { group, leader }; 2],
        };
        assert_eq!(kept_offsets(Some(&copy), &topic(1)), [7, 0]);
        assert_eq!(kept_offsets(Some(&copy), &topic(2)), [0, 0]);
    }

    #[test]
    fn the_export_says_which_lost_records_are_gone() {
        let mut records = Records {
            start: 500,
            ..Records::default()
        };
        assert_eq!(gap(&records, 100), Some(100..500));
        assert_eq!(gap(&records, 500), None);
        records.compaction.end = 600;
        assert_eq!(gap(&records, 500), Some(500..600));
    }

    #[test]
    fn the_export_says_how_a_transaction_has_ended() {
        let lines = |mut batch: Vec<u8>, offset| {
            stamp(&mut batch, offset, 1);
            lines(&Header::parse(&batch).unwrap(), &batch.into(), 5)
        };
        let record = Record {
            key: Some(vec![0xff].into()),
            ..Record::default()
        };
        let producer = ProducerStamp {
            id: 9,
            ..ProducerStamp::NONE
        };
        let mut batch = encode(&[record.clone(), record], producer);
        set_transactional(&mut batch);
        let expected = json!({
            "type": "record", "offset": 5, "time_ms": 0, "key_base64": "/w==", "producer_id": 9,
        });
        assert_eq!(lines(batch, 4), [expected]);
        let expected = json!({ "type": "abort", "offset": 6, "producer_id": 9 });
        assert_eq!(lines(encode_marker(9, 0, false, 0), 6), [expected]);
    }
}
