//! Metrics of topics and consumer groups.

use super::{Metrics, float, labelled};
use crate::table::Family;
use base::sync::lock;
use metrics::{Counter, Gauge, Label};
use std::collections::BTreeMap;
use std::sync::Mutex;

/// Series of topics and groups. A lookup in the recorder would build and hash a key with all
/// labels.
#[derive(Default)]
pub(crate) struct StreamSeries {
    topics: Mutex<BTreeMap<String, TopicCounters>>,
    /// The gauges of the last report, by name and labels.
    gauges: Mutex<BTreeMap<(&'static str, Vec<Label>), Gauge>>,
}

struct TopicCounters {
    records_in: Counter,
    bytes_in: Counter,
    records_out: Counter,
    bytes_out: Counter,
}

/// What a manager knows about the partitions that it leads, and about the groups that it
/// coordinates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamReport {
    pub partitions: Vec<LedPartition>,
    /// Number of partitions without a leader, on any manager.
    pub without_leader: usize,
    /// Unread records by group and topic.
    pub lags: BTreeMap<(String, String), u64>,
    /// On a standby site: the followed topics, by name.
    pub copies: BTreeMap<String, ReplicationLag>,
}

/// What a standby site lacks of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicationLag {
    pub records: u64,
    pub bytes: u64,
    /// None before the first complete copy.
    pub age_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LedPartition {
    pub topic: String,
    pub partition: i32,
    pub start_offset: i64,
    pub end_offset: i64,
    pub is_under_replicated: bool,
}

impl Metrics {
    /// Counts records that a client has written.
    pub fn count_records_in(&self, topic: &str, records: u64, bytes: usize) {
        self.with_topic(topic, |counters| {
            counters.records_in.increment(records);
            counters.bytes_in.increment(bytes as u64);
        });
    }

    /// Counts records that a client has read.
    pub fn count_records_out(&self, topic: &str, records: u64, bytes: usize) {
        self.with_topic(topic, |counters| {
            counters.records_out.increment(records);
            counters.bytes_out.increment(bytes as u64);
        });
    }

    fn with_topic(&self, topic: &str, count: impl FnOnce(&TopicCounters)) {
        let mut topics = lock(&self.0.streams.topics);
        if let Some(counters) = topics.get(topic) {
            return count(counters);
        }
        let counter = |family| self.counter(family, &[("topic", topic.to_owned())]);
        let counters = TopicCounters {
            records_in: counter(labelled::STREAM_RECORDS_IN),
            bytes_in: counter(labelled::STREAM_BYTES_IN),
            records_out: counter(labelled::STREAM_RECORDS_OUT),
            bytes_out: counter(labelled::STREAM_BYTES_OUT),
        };
        count(&counters);
        topics.insert(topic.to_owned(), counters);
    }

    /// Replaces the last report. Series that the new one does not have become zero, because another
    /// manager reports them now, or nobody.
    pub fn report_streams(&self, report: &StreamReport) {
        let behind = report
            .partitions
            .iter()
            .filter(|partition| partition.is_under_replicated);
        self.partitions_led.set(report.partitions.len() as f64);
        self.under_replicated.set(behind.count() as f64);
        self.partitions_without_leader
            .set(report.without_leader as f64);
        let mut gauges = lock(&self.0.streams.gauges);
        let mut outdated = std::mem::take(&mut *gauges);
        let mut set = |family: &Family, labels: &[Label], value| {
            let series = (family.name, labels.to_vec());
            let known = outdated.remove(&series);
            let gauge = known.unwrap_or_else(|| self.gauge(family, labels.to_vec()));
            gauge.set(value);
            gauges.insert(series, gauge);
        };
        let of_topic = |topic: &str| Label::new("topic", topic.to_owned());
        for partition in &report.partitions {
            let number = Label::new("partition", partition.partition.to_string());
            let labels = &[of_topic(&partition.topic), number];
            let (start, end) = (partition.start_offset as f64, partition.end_offset as f64);
            set(labelled::STREAM_START_OFFSET, labels, start);
            set(labelled::STREAM_END_OFFSET, labels, end);
        }
        for ((group, topic), lag) in &report.lags {
            let labels = &[of_topic(topic), Label::new("group", group.clone())];
            set(labelled::STREAM_GROUP_LAG_RECORDS, labels, float(*lag));
        }
        for (topic, lag) in &report.copies {
            let seconds = lag.age_ms.map_or(-1.0, |ms| float(ms) / 1e3);
            let labels = &[of_topic(topic)];
            set(labelled::SITE_TOPIC_LAG_RECORDS, labels, float(lag.records));
            set(labelled::SITE_TOPIC_LAG_BYTES, labels, float(lag.bytes));
            set(labelled::SITE_TOPIC_LAG_SECONDS, labels, seconds);
        }
        for gauge in outdated.values() {
            gauge.set(0.0);
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn report() -> StreamReport {
        let led = LedPartition {
            topic: "orders".to_owned(),
            partition: 1,
            start_offset: 4,
            end_offset: 9,
            is_under_replicated: true,
        };
        let lag = (("readers".to_owned(), "orders".to_owned()), 6);
        let copy = ReplicationLag {
            records: 3,
            bytes: 70,
            age_ms: Some(1_500),
        };
        StreamReport {
            partitions: vec![led],
            without_leader: 2,
            lags: [lag].into(),
            copies: [("orders".to_owned(), copy)].into(),
        }
    }

    #[test]
    fn series_end_with_the_leadership() {
        let metrics = Metrics::new();
        metrics.count_records_in("orders", 3, 100);
        metrics.count_records_in("orders", 2, 50);
        metrics.count_records_out("orders", 5, 150);
        metrics.report_streams(&report());
        let page = metrics.render();
        for line in [
            "seaworthy_stream_records_in_total{topic=\"orders\"} 5",
            "seaworthy_stream_bytes_out_total{topic=\"orders\"} 150",
            "seaworthy_stream_start_offset{topic=\"orders\",partition=\"1\"} 4",
            "seaworthy_stream_end_offset{topic=\"orders\",partition=\"1\"} 9",
            "seaworthy_stream_group_lag_records{topic=\"orders\",group=\"readers\"} 6",
            "seaworthy_site_topic_lag_seconds{topic=\"orders\"} 1.5",
            "seaworthy_stream_under_replicated_partitions 1",
            "seaworthy_stream_partitions_led 1",
            "seaworthy_stream_partitions_without_leader 2",
        ] {
            assert!(page.contains(&format!("{line}\n")), "{line}: {page}");
        }
        metrics.report_streams(&StreamReport::default());
        let page = metrics.render();
        for line in [
            "seaworthy_stream_end_offset{topic=\"orders\",partition=\"1\"} 0",
            "seaworthy_stream_group_lag_records{topic=\"orders\",group=\"readers\"} 0",
            "seaworthy_stream_partitions_led 0",
        ] {
            assert!(page.contains(&format!("{line}\n")), "{line}: {page}");
        }
    }
}
