//! Reports offsets, under-replicated partitions and the lag of consumer groups as metrics.

use crate::Api;
use crate::sites::topics as site_topics;
use kafka::Broker;
use std::sync::Arc;
use std::time::Duration;
use stream::offsets::TopicPartition;
use telemetry::{LedPartition, StreamReport};

const INTERVAL: Duration = Duration::from_secs(5);

/// Runs as long as the API server.
pub(crate) async fn run(api: Arc<Api>, broker: Arc<dyn Broker>) {
    loop {
        api.clock.sleep(INTERVAL).await;
        let here = i32::try_from(api.handle.status().id.0).unwrap_or(i32::MAX);
        let mut report = report(&*broker, here);
        report.copies = site_topics::lags(api.handle.site().as_deref(), api.clock.wall_ms());
        api.metrics.report_streams(&report);
    }
}

/// What the manager `here` leads and coordinates.
pub(crate) fn report(broker: &dyn Broker, here: i32) -> StreamReport {
    let mut report = StreamReport::default();
    for topic in broker.topics(None) {
        for (partition, info) in (0..).zip(&topic.partitions) {
            let place = TopicPartition {
                topic: topic.name.clone(),
                partition,
            };
            report.without_leader += usize::from(info.leader.is_none());
            let is_led = info.leader == Some(here);
            let Some(position) = broker.known_position(&place).filter(|_| is_led) else {
                continue;
            };
            report.partitions.push(LedPartition {
                topic: place.topic,
                partition,
                start_offset: position.start,
                end_offset: position.end,
                is_under_replicated: info.is_under_replicated(),
            });
        }
    }
    for group in broker
        .groups()
        .into_keys()
        .filter(|group| broker.coordinator(group) == Ok(here))
    {
        for (place, committed) in broker.committed(&group).unwrap_or_default() {
            // Without a replica of the partition, its end is unknown here.
            let Some(position) = broker.known_position(&place) else {
                continue;
            };
            let lag = super::groups::lag(position.end, committed.offset).cast_unsigned();
            *report.lags.entry((group.clone(), place.topic)).or_default() += lag;
        }
    }
    report
}
