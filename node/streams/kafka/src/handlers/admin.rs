//! Administration of topics.

use super::{broker_settings, distinct, names_of, place};
use crate::broker::{Setting, SettingsEdit, TopicInfo, TopicLayout};
use crate::messages::admin::*;
use crate::request::Header;
use crate::server::Context;
use futures::StreamExt;
use identity::permissions::{Kind, Role};
use std::collections::{BTreeMap, BTreeSet};
use stream::ErrorCode;
use stream::topics::{Refusal, SETTINGS, SettingInfo, TopicId, ValueType, items, refuse};

/// Topics of one request that are created at a time. Each waits for an election.
pub(super) const CREATIONS_MAX: usize = 64;

/// Type of a resource whose settings are meant.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;

/// Where the value of a setting comes from.
const FROM_TOPIC: i8 = 1;
const FROM_DEFAULTS: i8 = 5;

/// The operation that returns a setting to its default.
const DELETE: i8 = 1;
/// Operations that add values to a list, and remove them.
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

pub(super) fn may_change(header: &Header, topic: &str) -> Result<(), Refusal> {
    header.caller.check(Role::Operate, Kind::Topic, topic)
}

fn settings(context: &Context, header: &Header, topic: &str) -> Result<Vec<Setting>, Refusal> {
    if !header.caller.writes(topic) {
        header.caller.check(Role::Read, Kind::Topic, topic)?;
    }
    context.broker.settings(topic)
}

/// Code and message of a result.
pub(super) fn outcome<T>(result: &Result<T, Refusal>) -> (i16, Option<String>) {
    match result {
        Ok(_) => (0, None),
        Err(refusal) => (refusal.code.number(), Some(refusal.message.clone())),
    }
}

pub(crate) async fn create_topics(
    context: &Context,
    header: &Header,
    request: CreateTopicsRequest,
) -> CreateTopicsResponse {
    let mut response = CreateTopicsResponse::default();
    let check_only = request.validate_only;
    let creating = futures::stream::iter(request.topics).map(|topic| async move {
        let name = topic.name.clone();
        (name, create_topic(context, header, topic, check_only).await)
    });
    let mut results = creating.buffered(CREATIONS_MAX);
    while let Some((name, created)) = results.next().await {
        let (error_code, error_message) = outcome(&created);
        let mut answer = CreatedTopic {
            name,
            error_code,
            error_message,
            ..CreatedTopic::default()
        };
        if let Ok((info, settings)) = created {
            let replicas = info
                .partitions
                .first()
                .map_or(0, |partition| partition.replicas.len());
            answer.topic_id = info.id;
            answer.num_partitions = i32::try_from(info.partitions.len()).unwrap_or(-1);
            answer.replication_factor = i16::try_from(replicas).unwrap_or(-1);
            let configs = settings.into_iter().map(|setting| CreatedConfig {
                name: setting.name.to_owned(),
                config_source: source(&setting),
                value: Some(setting.value),
                ..CreatedConfig::default()
            });
            answer.configs = Some(configs.collect());
        }
        response.topics.push(answer);
    }
    response
}

async fn create_topic(
    context: &Context,
    header: &Header,
    topic: NewTopic,
    check_only: bool,
) -> Result<(TopicInfo, Vec<Setting>), Refusal> {
    may_change(header, &topic.name)?;
    if !topic.assignments.is_empty() {
        let why = "manual replica assignment is not supported: specify a replication factor";
        return refuse(ErrorCode::InvalidReplicaAssignment, why);
    }
    let number = |number: i64, code, why: &str| match number {
        -1 => Ok(None),
        number if number > 0 => Ok(usize::try_from(number).ok()),
        _ => refuse(code, why),
    };
    let mut shape = TopicLayout {
        partitions: number(
            i64::from(topic.num_partitions),
            ErrorCode::InvalidPartitions,
            "a topic needs at least one partition",
        )?,
        replicas: number(
            i64::from(topic.replication_factor),
            ErrorCode::InvalidReplicationFactor,
            "a partition needs at least one replica",
        )?,
    };
    // The application chose its factor for the containers that the built-in service replaces. One
    // replica would be lost with one machine, and three would be refused on a single machine.
    if header.session.tenant().is_some() {
        shape.replicas = shape.replicas.filter(|count| *count > 3);
    }
    let (user, settings) = (header.caller.user(), settings_of(topic.configs));
    let creating = context
        .broker
        .create_topic(user, &topic.name, shape, settings, check_only);
    let info = creating.await?;
    let settings = if check_only {
        Vec::new()
    } else {
        context.broker.settings(&topic.name)?
    };
    Ok((info, settings))
}

/// A setting without value has its default.
fn settings_of(configs: Vec<ConfigValue>) -> BTreeMap<String, String> {
    let configs = configs.into_iter();
    configs
        .filter_map(|config| Some((config.name, config.value?)))
        .collect()
}

pub(crate) async fn delete_topics(
    context: &Context,
    header: &Header,
    request: DeleteTopicsRequest,
) -> DeleteTopicsResponse {
    let by_name = request
        .topic_names
        .into_iter()
        .map(|name| (Some(name), TopicId::NONE));
    let names = names_of(context, request.topics.iter().map(|topic| topic.topic_id));
    let topics = distinct(request.topics, |topic| (topic.name.clone(), topic.topic_id));
    let mut response = DeleteTopicsResponse::default();
    for (name, topic_id) in
        by_name.chain(topics.into_iter().map(|topic| (topic.name, topic.topic_id)))
    {
        let known = names
            .get(&topic_id)
            .filter(|name| header.caller.sees(Kind::Topic, name));
        let deleted = match (&name, topic_id, known) {
            (Some(name), TopicId::NONE, _) | (None, _, Some(name)) => {
                match may_change(header, name) {
                    Ok(()) => {
                        context
                            .broker
                            .delete_topic(header.caller.user(), name, topic_id)
                            .await
                    }
                    refused => refused,
                }
            }
            (None, ..) => refuse(ErrorCode::UnknownTopicId, "there is no topic with this id"),
            (Some(_), ..) => refuse(
                ErrorCode::InvalidRequest,
                "specify a topic name or a topic id, not both",
            ),
        };
        let (error_code, error_message) = outcome(&deleted);
        let name = name.or_else(|| known.cloned());
        response.responses.push(DeletedTopic {
            name,
            topic_id,
            error_code,
            error_message,
        });
    }
    response
}

pub(crate) async fn create_partitions(
    context: &Context,
    header: &Header,
    request: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let mut response = CreatePartitionsResponse::default();
    for topic in request.topics {
        let total = usize::try_from(topic.count).unwrap_or(0);
        let grown = match (may_change(header, &topic.name), topic.assignments) {
            (Err(refusal), _) => Err(refusal),
            (_, Some(assignments)) if !assignments.is_empty() => refuse(
                ErrorCode::InvalidReplicaAssignment,
                "manual replica assignment is not supported",
            ),
            _ => {
                let growing = context.broker.grow_topic(
                    header.caller.user(),
                    &topic.name,
                    total,
                    request.validate_only,
                );
                growing.await
            }
        };
        let (error_code, error_message) = outcome(&grown);
        response.results.push(TopicResult {
            name: topic.name,
            error_code,
            error_message,
        });
    }
    response
}

pub(crate) async fn delete_records(
    context: &Context,
    header: &Header,
    request: DeleteRecordsRequest,
) -> DeleteRecordsResponse {
    let mut response = DeleteRecordsResponse::default();
    for topic in request.topics {
        let allowed = header.caller.may_operate(Kind::Topic, &topic.name);
        let mut partitions = Vec::new();
        for partition in topic.partitions {
            let place = place(&topic.name, partition.partition_index);
            let offset = Some(partition.offset).filter(|offset| *offset != -1);
            let start = match allowed {
                Ok(()) => context.broker.delete_records(&place, offset).await,
                Err(code) => Err(code),
            };
            partitions.push(DeletedRecords {
                partition_index: partition.partition_index,
                error_code: super::code(&start),
                low_watermark: start.unwrap_or(-1),
            });
        }
        response.topics.push(DeletedRecordsTopic {
            name: topic.name,
            partitions,
        });
    }
    response
}

pub(crate) async fn describe_configs(
    context: &Context,
    header: &Header,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    context.broker.catch_up().await;
    let (synonyms, texts) = (request.include_synonyms, request.include_documentation);
    let key = |resource: &DescribeConfigsResource| {
        (resource.resource_type, resource.resource_name.clone())
    };
    let resources = distinct(request.resources, key);
    let brokers = context.broker.cluster(None).brokers;
    let results = resources.into_iter().map(|resource| {
        let settings = match resource.resource_type {
            TOPIC => settings(context, header, &resource.resource_name),
            BROKER => broker_settings::describe(context, &brokers, &resource.resource_name),
            _ => refuse(
                ErrorCode::InvalidRequest,
                "only topics and brokers have settings",
            ),
        };
        let (error_code, error_message) = outcome(&settings);
        let wanted = resource.configuration_keys.filter(|keys| !keys.is_empty());
        let is_wanted = |setting: &Setting| {
            let mut keys = wanted.iter().flatten();
            wanted.is_none() || keys.any(|key| key == setting.name)
        };
        let settings = settings.unwrap_or_default().into_iter();
        DescribedConfigs {
            error_code,
            error_message,
            resource_type: resource.resource_type,
            resource_name: resource.resource_name,
            configs: settings
                .filter(is_wanted)
                .map(|setting| DescribedConfig {
                    read_only: resource.resource_type == BROKER,
                    ..described(setting, synonyms, texts)
                })
                .collect(),
        }
    });
    DescribeConfigsResponse {
        results: results.collect(),
        ..DescribeConfigsResponse::default()
    }
}

fn source(setting: &Setting) -> i8 {
    if setting.is_default {
        FROM_DEFAULTS
    } else {
        FROM_TOPIC
    }
}

fn described(setting: Setting, with_synonyms: bool, with_text: bool) -> DescribedConfig {
    let source = source(&setting);
    let synonym = ConfigSynonym {
        name: setting.name.to_owned(),
        value: Some(setting.value.clone()),
        source,
    };
    DescribedConfig {
        name: setting.name.to_owned(),
        value: Some(setting.value),
        config_source: source,
        synonyms: Vec::from_iter(with_synonyms.then_some(synonym)),
        config_type: match setting.value_type {
            ValueType::Boolean => 1,
            ValueType::Word(_) | ValueType::Text => 2,
            ValueType::Int(..) => 3,
            ValueType::Long(_) => 5,
            ValueType::Ratio => 6,
            ValueType::List => 7,
        },
        is_default: setting.is_default,
        documentation: with_text.then(|| setting.about.to_owned()),
        ..DescribedConfig::default()
    }
}

/// Replaces all settings of topics.
pub(crate) async fn alter_configs(
    context: &Context,
    header: &Header,
    request: AlterConfigsRequest,
) -> AlterConfigsResponse {
    let mut response = AlterConfigsResponse::default();
    for resource in request.resources {
        let (kind, name) = (resource.resource_type, resource.resource_name);
        let wanted = settings_of(resource.configs);
        let edit = |settings: &mut BTreeMap<String, String>| {
            settings.clone_from(&wanted);
            Ok(())
        };
        let altered = alter(context, header, kind, &name, &edit, request.validate_only).await;
        response.responses.push(answer(kind, name, &altered));
    }
    response
}

/// Whether the caller may change the settings of a resource.
fn check_resource(header: &Header, resource_type: i8, name: &str) -> Result<(), Refusal> {
    if resource_type != TOPIC {
        let why = "only the settings of topics can be changed";
        return refuse(ErrorCode::InvalidRequest, why);
    }
    may_change(header, name)
}

async fn alter(
    context: &Context,
    header: &Header,
    resource_type: i8,
    name: &str,
    edit: SettingsEdit<'_>,
    check_only: bool,
) -> Result<(), Refusal> {
    check_resource(header, resource_type, name)?;
    context
        .broker
        .set_settings(header.caller.user(), name, edit, check_only)
        .await
}

fn answer(resource_type: i8, name: String, altered: &Result<(), Refusal>) -> AlteredResource {
    let (error_code, error_message) = outcome(altered);
    AlteredResource {
        error_code,
        error_message,
        resource_type,
        resource_name: name,
    }
}

/// Changes single settings of topics.
pub(crate) async fn change_configs(
    context: &Context,
    header: &Header,
    request: IncrementalAlterConfigsRequest,
) -> AlterConfigsResponse {
    let mut response = AlterConfigsResponse::default();
    for resource in request.resources {
        let (kind, name) = (resource.resource_type, resource.resource_name);
        // No client has set any. Kafka's tool for reassignments deletes its throttles in any case.
        if kind == BROKER
            && resource
                .configs
                .iter()
                .all(|change| change.config_operation == DELETE)
        {
            response.responses.push(answer(kind, name, &Ok(())));
            continue;
        }
        let edit = |settings: &mut BTreeMap<String, String>| change(settings, &resource.configs);
        let altered = alter(context, header, kind, &name, &edit, request.validate_only).await;
        response.responses.push(answer(kind, name, &altered));
    }
    response
}

fn change(
    settings: &mut BTreeMap<String, String>,
    changes: &[ConfigChange],
) -> Result<(), Refusal> {
    // Each change of a list reads all of it.
    if changes.len() > 2 * SETTINGS.len() {
        return refuse(
            ErrorCode::InvalidRequest,
            "too many changes: specify each setting only once",
        );
    }
    for change in changes.iter().cloned() {
        let list =
            SettingInfo::find(&change.name).filter(|info| info.value_type == ValueType::List);
        match (change.config_operation, change.value, list) {
            (0, Some(value), _) => drop(settings.insert(change.name, value)),
            (0, None, _) | (DELETE, ..) => drop(settings.remove(&change.name)),
            (operation @ (APPEND | SUBTRACT), Some(value), Some(info)) => {
                let edited = edit_list(info.value(settings), &value, operation == APPEND);
                settings.insert(change.name, edited);
            }
            _ => {
                let message = format!("{} is not a list: set or delete it", change.name);
                return refuse(ErrorCode::InvalidConfig, message);
            }
        }
    }
    Ok(())
}

/// Adds the `changed` items to a list, or removes them. Both have commas.
fn edit_list(list: &str, changed: &str, is_added: bool) -> String {
    let changed: BTreeSet<&str> = items(changed).collect();
    let others = items(list).filter(|item| !changed.contains(item));
    let added = changed.iter().copied().filter(|_| is_added);
    others.chain(added).collect::<Vec<_>>().join(",")
}
