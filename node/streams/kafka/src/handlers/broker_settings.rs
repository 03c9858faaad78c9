//! How a broker behaves, under the names of Kafka's settings. Clients cannot change them.

use crate::broker::{BrokerInfo, Setting};
use crate::server::Context;
use std::collections::BTreeMap;
use stream::ErrorCode;
use stream::topics::{Refusal, ValueType, refuse};

/// Settings of brokers, and the settings of topics whose defaults they are.
const TOPIC_DEFAULTS: &[(&str, &str)] = &[
    ("compression.type", "compression.type"),
    ("log.cleaner.delete.retention.ms", "delete.retention.ms"),
    ("log.cleaner.max.compaction.lag.ms", "max.compaction.lag.ms"),
    (
        "log.cleaner.min.cleanable.ratio",
        "min.cleanable.dirty.ratio",
    ),
    ("log.cleaner.min.compaction.lag.ms", "min.compaction.lag.ms"),
    ("log.cleanup.policy", "cleanup.policy"),
    ("log.local.retention.bytes", "local.retention.bytes"),
    ("log.local.retention.ms", "local.retention.ms"),
    (
        "log.message.timestamp.after.max.ms",
        "message.timestamp.after.max.ms",
    ),
    (
        "log.message.timestamp.before.max.ms",
        "message.timestamp.before.max.ms",
    ),
    ("log.message.timestamp.type", "message.timestamp.type"),
    ("log.retention.bytes", "retention.bytes"),
    ("log.retention.ms", "retention.ms"),
    ("log.segment.bytes", "segment.bytes"),
    ("log.roll.ms", "segment.ms"),
    ("message.max.bytes", "max.message.bytes"),
    ("min.insync.replicas", "min.insync.replicas"),
    (
        "unclean.leader.election.enable",
        "unclean.leader.election.enable",
    ),
];

const INT: ValueType = ValueType::Int(0, i32::MAX);

/// The settings of the broker with the id `name`. An empty name asks for those that clients have
/// changed for all brokers.
pub(super) fn describe(
    context: &Context,
    brokers: &[BrokerInfo],
    name: &str,
) -> Result<Vec<Setting>, Refusal> {
    if name.is_empty() {
        return Ok(Vec::new());
    }
    let Some(broker) = brokers.iter().find(|broker| broker.id.to_string() == name) else {
        return refuse(ErrorCode::InvalidRequest, "there is no such broker");
    };
    let (defaults, limits) = (context.broker.defaults(), context.limits);
    let mut all = vec![
        fixed(
            "auto.create.topics.enable",
            ValueType::Boolean,
            &defaults.create_on_use,
        ),
        fixed("broker.id", INT, &broker.id),
        fixed(
            "connections.max.idle.ms",
            ValueType::Long(0),
            &limits.idle_max.as_millis(),
        ),
        fixed("default.replication.factor", INT, &defaults.replicas),
        fixed("delete.topic.enable", ValueType::Boolean, &true),
        fixed("fetch.max.bytes", INT, &limits.fetch_bytes_max),
        fixed("log.cleaner.enable", ValueType::Boolean, &true),
        fixed("max.connections", INT, &limits.connections_max),
        fixed("node.id", INT, &broker.id),
        fixed("num.partitions", INT, &defaults.partitions),
        fixed("offsets.topic.replication.factor", INT, &defaults.replicas),
        fixed("socket.request.max.bytes", INT, &limits.request_bytes_max),
        fixed(
            "transaction.max.timeout.ms",
            INT,
            &limits.transaction_ms_max,
        ),
    ];
    all.extend(
        broker
            .rack
            .iter()
            .map(|rack| fixed("broker.rack", ValueType::Text, rack)),
    );
    let of_topics = Setting::all(&BTreeMap::new(), defaults.replicas).into_iter();
    all.extend(of_topics.filter_map(|setting| {
        let (name, _) = TOPIC_DEFAULTS
            .iter()
            .find(|(_, of_topic)| *of_topic == setting.name)?;
        Some(Setting { name, ..setting })
    }));
    all.sort_by_key(|setting| setting.name);
    Ok(all)
}

fn fixed(name: &'static str, value_type: ValueType, value: &dyn ToString) -> Setting {
    Setting {
        name,
        value: value.to_string(),
        is_default: true,
        has_effect: true,
        value_type,
        about: "",
    }
}
