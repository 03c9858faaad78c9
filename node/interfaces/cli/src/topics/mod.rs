//! `topic`: creates, shows, changes and deletes topics.

pub mod args;
pub(crate) mod broker;
mod consume;
pub mod group;
mod produce;
pub(crate) mod quota;

#[cfg(test)]
mod tests;

use crate::table::or_dash;
use crate::topics::args::Topic;
use crate::{CommandOutput, Context, Error, Exit, Output, table};
use api_types::Call;
use api_types::operations::{
    AddPartitions, CreateTopic, DeleteTopic, ListTopics, RebuildTopic, SetTopic, ShowTopic,
};
use api_types::params::{LOSE_RECORDS, TOPIC};
use api_types::streams::{
    PartitionInfo, PartitionsRequest, SettingsRequest, TopicAnswer, TopicInfo, TopicRequest,
};
use client::remote::Remote;
use serde_json::Value;
use std::collections::BTreeMap;

pub async fn run(
    verb: Topic,
    remote: &Remote,
    output: Output,
    context: &Context,
) -> Result<Exit, Error> {
    let answer = match verb {
        Topic::Create {
            name,
            partitions,
            replicas,
            settings,
        } => {
            let request = TopicRequest {
                settings: to_set(&settings)?,
                name,
                partitions,
                replicas,
            };
            create(&request, remote).await?
        }
        Topic::Ls { prefix } => {
            let call = Call::<ListTopics>::new().with_some(&api_types::params::NAME_PREFIX, prefix);
            let (answer, json) = remote.list(call).await?;
            let text = listing(&answer.topics);
            CommandOutput::new(json, text)
        }
        Topic::Inspect { name } => {
            let call = Call::<ShowTopic>::new().with(&TOPIC, name);
            let (answer, json) = remote.call(call).await?;
            let text = details(&answer);
            CommandOutput::new(json, text)
        }
        Topic::Set {
            name,
            partitions,
            replicas,
            settings,
        } => set(&name, partitions, replicas, &settings, remote).await?,
        Topic::Rebuild { name, lose_records } => {
            let text =
                format!("rebuild started; `seaworthy topic inspect {name}` shows its progress\n");
            let call = Call::<RebuildTopic>::new().with(&TOPIC, name);
            let json = remote.send(call.with(&LOSE_RECORDS, lose_records)).await?;
            CommandOutput::new(json, text)
        }
        Topic::Rm { names } => {
            let (mut json, mut text) = (Vec::new(), String::new());
            for name in names {
                let call = Call::<DeleteTopic>::new().with(&TOPIC, name.clone());
                json.push(remote.send(call).await?);
                text += &format!("topic {name} deleted\n");
            }
            let json = Value::Array(json);
            CommandOutput::new(json, text)
        }
        Topic::Produce(options) => return produce::run(&options, remote, output, context).await,
        Topic::Consume(options) => return consume::run(&options, remote, output, context).await,
    };
    context.print(output, &answer)
}

async fn create(request: &TopicRequest, remote: &Remote) -> Result<CommandOutput, Error> {
    let (made, json) = remote
        .call(Call::<CreateTopic>::new().body(request))
        .await?;
    let text = format!(
        "topic {} created: {}, {}\n",
        made.name,
        count(made.partitions, "partition"),
        replica_count(request.replicas, made.replicas)
    );
    Ok(CommandOutput::new(json, text))
}

/// The number of replicas, with an explanation if replication factor 2 was `requested`.
fn replica_count(requested: Option<u32>, actual: u32) -> String {
    let note = match (requested, actual) {
        (Some(2), 2) => " (they tolerate no failure; a third is added when a broker can take it)",
        (Some(2), 3) => {
            " (instead of 2: writes need a quorum, so it takes 3 to tolerate a failure)"
        }
        _ => "",
    };
    count(actual, "replica") + note
}

/// `1 replica`, `3 replicas`.
pub(crate) fn count(number: u32, noun: &str) -> String {
    let ending = if number == 1 { "" } else { "s" };
    format!("{number} {noun}{ending}")
}

/// Settings of a new topic, `SETTING=VALUE`.
fn to_set(settings: &[String]) -> Result<BTreeMap<String, String>, Error> {
    let pairs = settings.iter().map(|text| {
        let pair = text.split_once('=');
        let pair = pair.filter(|(name, _)| !name.is_empty());
        let (name, value) = pair.ok_or_else(|| invalid_setting(text))?;
        Ok((name.to_owned(), value.to_owned()))
    });
    pairs.collect()
}

fn invalid_setting(text: &str) -> Error {
    let message = format!("invalid setting \"{text}\"");
    Error::usage(message, "use SETTING=VALUE, such as retention.ms=3600000")
}

async fn set(
    name: &str,
    partitions: Option<u32>,
    replicas: Option<u32>,
    settings: &[String],
    remote: &Remote,
) -> Result<CommandOutput, Error> {
    let (mut json, mut text) = (Value::Null, String::new());
    let (removed, changed): (Vec<_>, Vec<_>) = settings
        .iter()
        .partition(|text| text.ends_with('-') && !text.contains('='));
    let changed: Vec<String> = changed.into_iter().cloned().collect();
    let changed = to_set(&changed)?.into_iter();
    let changed = changed.map(|(name, value)| (name, Some(value)));
    let removed = removed.iter().map(|text| text.trim_end_matches('-'));
    let removed = removed.map(|name| (name.to_owned(), None));
    let settings: BTreeMap<String, Option<String>> = changed.chain(removed).collect();
    if !settings.is_empty() {
        let call = Call::<SetTopic>::new().with(&TOPIC, name);
        json = remote
            .send(call.body(&SettingsRequest {
                settings,
                replicas: None,
            }))
            .await?;
        text += &format!("settings of topic {name} changed\n");
    }
    if let Some(mut number) = replicas {
        let (call, settings) = (Call::<SetTopic>::new().with(&TOPIC, name), BTreeMap::new());
        json = remote
            .send(call.body(&SettingsRequest { settings, replicas }))
            .await?;
        if number == 2 {
            // The change is made, so a failed read must not fail the command.
            let shown = remote
                .call(Call::<ShowTopic>::new().with(&TOPIC, name))
                .await;
            number = shown.map_or(number, |(topic, _)| topic.replicas);
        }
        text += &format!("topic {name} gets {}\n", replica_count(replicas, number));
    }
    if let Some(partitions) = partitions {
        let call = Call::<AddPartitions>::new().with(&TOPIC, name);
        json = remote
            .send(call.body(&PartitionsRequest { partitions }))
            .await?;
        text += &format!("topic {name} has {} now\n", count(partitions, "partition"));
    }
    Ok(CommandOutput::new(json, text))
}

fn listing(topics: &[TopicInfo]) -> String {
    let rows = topics.iter().map(|topic| {
        vec![
            topic.name.clone(),
            topic.partitions.to_string(),
            topic.replicas.to_string(),
            match (topic.without_leader, topic.full) {
                (0, full @ 1..) => format!("{full} of {} reject writes", topic.partitions),
                _ => health(
                    topic.partitions,
                    topic.under_replicated,
                    topic.without_leader,
                ),
            },
        ]
    });
    table::table(&["name", "partitions", "replicas", "health"], rows)
}

fn health(partitions: u32, under_replicated: u32, without_leader: u32) -> String {
    match (without_leader, under_replicated) {
        (0, 0) => "ok".to_owned(),
        (0, behind) => format!("{behind} of {partitions} under-replicated"),
        (lost, _) => format!("{lost} of {partitions} without leader"),
    }
}

fn details(topic: &TopicAnswer) -> String {
    let partitions = &topic.partitions;
    let number = |is_so: &dyn Fn(&PartitionInfo) -> bool| {
        partitions
            .iter()
            .filter(|partition| is_so(partition))
            .count() as u32
    };
    let records: Option<i64> = partitions
        .iter()
        .map(|partition| Some(partition.end_offset? - partition.start_offset?))
        .sum();
    let bytes: Option<u64> = partitions.iter().map(|partition| partition.bytes).sum();
    let behind = number(&|partition| {
        partition.in_sync.len() < partition.replicas.len().max(topic.replicas as usize)
    });
    let lost = number(&|partition| partition.leader.is_none());
    let mut pairs = vec![
        ("name", topic.name.clone()),
        ("partitions", partitions.len().to_string()),
        ("replicas", topic.replicas.to_string()),
        ("records", or_dash(records)),
        ("size", or_dash(bytes.map(table::size))),
        ("health", health(partitions.len() as u32, behind, lost)),
    ];
    pairs.extend(remote_storage(partitions).map(|text| ("remote storage", text)));
    let text = table::pairs(&pairs);
    let settings = topic.settings.iter().map(|setting| {
        let source = if setting.is_default {
            "default"
        } else {
            "topic"
        };
        vec![
            setting.name.clone(),
            setting.value.clone(),
            source.to_owned(),
        ]
    });
    let rows = partitions.iter().map(|partition| {
        let leader = partition.leader.as_ref().map(|leader| leader.name.clone());
        vec![
            partition.partition.to_string(),
            or_dash(leader),
            partition.replicas.join(", "),
            partition.in_sync.join(", "),
            or_dash(partition.start_offset),
            or_dash(partition.end_offset),
            or_dash(partition.bytes.map(table::size)),
        ]
    });
    let heading = [
        "partition",
        "leader",
        "replicas",
        "in sync",
        "start",
        "end",
        "size",
    ];
    format!(
        "{text}\n{}\n{}",
        table::table(&["setting", "value", "set by"], settings),
        table::table(&heading, rows)
    )
}

/// The size in remote storage, and the first problem with it.
fn remote_storage(partitions: &[PartitionInfo]) -> Option<String> {
    let remote = partitions
        .iter()
        .filter_map(|partition| partition.remote.as_ref());
    let size = table::size(
        remote
            .map(|remote| remote.bytes)
            .reduce(|all, bytes| all + bytes)?,
    );
    let mut problems = partitions.iter().filter_map(|partition| {
        let problem = partition.remote.as_ref()?.problem.as_ref()?;
        Some(format!("partition {}: {problem}", partition.partition))
    });
    Some(match (problems.next(), problems.count()) {
        (None, _) => format!("{size}, ok"),
        (Some(first), 0) => format!("{size}; {first}"),
        (Some(first), more) => format!("{size}; {first}; and {more} more"),
    })
}
