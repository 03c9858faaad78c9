//! Administration of topics.

use super::{distinct, fixed_settings, place};
use crate::broker::{Setting, Shape};
use crate::messages::admin::*;
use crate::request::Header;
use crate::server::Context;
use identity::rights::{Kind, Role};
use std::collections::{BTreeMap, BTreeSet};
use stream::ErrorCode;
use stream::topics::{CLEANUP_POLICY, Refusal, refuse};

/// Type of a resource whose settings are meant.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;

/// Where the value of a setting comes from.
const FROM_TOPIC: i8 = 1;
const FROM_DEFAULTS: i8 = 5;

/// Types of values.
const TEXT: i8 = 2;
const NUMBER: i8 = 5;

/// Operations that add values to a list, and remove them.
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

fn may_change(header: &Header, topic: &str) -> Result<(), Refusal> {
    header.caller.check(Role::Operate, Kind::Topic, topic)
}

fn settings(context: &Context, header: &Header, topic: &str) -> Result<Vec<Setting>, Refusal> {
    header.caller.check(Role::Read, Kind::Topic, topic)?;
    all_settings(context, topic)
}

fn all_settings(context: &Context, topic: &str) -> Result<Vec<Setting>, Refusal> {
    let mut settings = context.broker.settings(topic)?;
    settings.extend(
        replicas(context, topic)
            .into_iter()
            .flat_map(fixed_settings::all),
    );
    settings.sort_by_key(|setting| setting.name);
    Ok(settings)
}

fn replicas(context: &Context, topic: &str) -> Option<usize> {
    let found = context.broker.topics(Some(&[topic.to_owned()]));
    found.first().map(fixed_settings::replicas)
}

/// Code and message of a result.
fn outcome<T>(result: &Result<T, Refusal>) -> (i16, Option<String>) {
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
    for topic in request.topics {
        let name = topic.name.clone();
        let created = create_topic(context, header, topic, request.validate_only).await;
        let (error_code, error_message) = outcome(&created);
        let mut answer = CreatedTopic {
            name,
            error_code,
            error_message,
            ..CreatedTopic::default()
        };
        if let Ok((partitions, replicas, settings)) = created {
            answer.num_partitions = i32::try_from(partitions).unwrap_or(-1);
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
) -> Result<(usize, usize, Vec<Setting>), Refusal> {
    may_change(header, &topic.name)?;
    if !topic.assignments.is_empty() {
        let why = "the cluster places the replicas; give their number instead";
        return refuse(ErrorCode::InvalidReplicaAssignment, why);
    }
    let number = |number: i64, code, why: &str| match number {
        -1 => Ok(None),
        number if number > 0 => Ok(usize::try_from(number).ok()),
        _ => refuse(code, why),
    };
    let shape = Shape {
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
    let mut settings = settings_of(topic.configs);
    let (user, fixed) = (header.caller.user(), fixed_settings::take(&mut settings));
    if !fixed.is_empty() {
        // Only the broker knows the default number of replicas.
        let broker = &context.broker;
        let planned = broker.create_topic(user, &topic.name, shape, BTreeMap::new(), true);
        fixed_settings::check(&fixed, fixed_settings::replicas(&planned.await?))?;
    }
    let creating = context
        .broker
        .create_topic(user, &topic.name, shape, settings, check_only);
    let info = creating.await?;
    let settings = if check_only {
        Vec::new()
    } else {
        all_settings(context, &topic.name)?
    };
    let replicas = info
        .partitions
        .first()
        .map_or(0, |partition| partition.replicas.len());
    Ok((info.partitions.len(), replicas, settings))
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
    let (mut response, user) = (DeleteTopicsResponse::default(), header.caller.user());
    for name in request.topic_names {
        let deleted = match may_change(header, &name) {
            Ok(()) => context.broker.delete_topic(user, &name).await,
            refused => refused,
        };
        let (error_code, error_message) = outcome(&deleted);
        response.responses.push(DeletedTopic {
            name,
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
                "the cluster places the replicas",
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
    let (synonyms, texts) = (request.include_synonyms, request.include_documentation);
    let key = |resource: &DescribeConfigsResource| {
        (resource.resource_type, resource.resource_name.clone())
    };
    let resources = distinct(request.resources, key);
    let results = resources.into_iter().map(|resource| {
        let settings = match resource.resource_type {
            TOPIC => settings(context, header, &resource.resource_name),
            // A broker has no settings that clients of this protocol can see.
            BROKER => Ok(Vec::new()),
            _ => refuse(ErrorCode::InvalidRequest, "only topics have settings"),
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
                .map(|setting| described(setting, synonyms, texts))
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
        config_type: if setting.is_number { NUMBER } else { TEXT },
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
        let settings = check_resource(header, kind, &name).map(|()| settings_of(resource.configs));
        let altered = alter(context, header, &name, settings, request.validate_only).await;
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

/// Gives a topic the `wanted` settings, unless they were refused already.
async fn alter(
    context: &Context,
    header: &Header,
    name: &str,
    wanted: Result<BTreeMap<String, String>, Refusal>,
    check_only: bool,
) -> Result<(), Refusal> {
    let mut settings = wanted?;
    let fixed = fixed_settings::take(&mut settings);
    if !fixed.is_empty() {
        let Some(replicas) = replicas(context, name) else {
            return refuse(ErrorCode::UnknownTopicOrPartition, "there is no such topic");
        };
        fixed_settings::check(&fixed, replicas)?;
    }
    context
        .broker
        .set_settings(header.caller.user(), name, settings, check_only)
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
        let allowed = check_resource(header, kind, &name);
        let settings = allowed.and_then(|()| changed(context, &name, resource.configs));
        let altered = alter(context, header, &name, settings, request.validate_only).await;
        response.responses.push(answer(kind, name, &altered));
    }
    response
}

/// The settings of a topic after the changes.
fn changed(
    context: &Context,
    name: &str,
    changes: Vec<ConfigChange>,
) -> Result<BTreeMap<String, String>, Refusal> {
    let now = context.broker.settings(name)?;
    let policy = now.iter().find(|setting| setting.name == CLEANUP_POLICY);
    let policy = policy
        .map(|setting| setting.value.clone())
        .unwrap_or_default();
    let own = now.into_iter().filter(|setting| !setting.is_default);
    let mut settings: BTreeMap<String, String> = own
        .map(|setting| (setting.name.to_owned(), setting.value))
        .collect();
    for change in changes {
        match (change.config_operation, change.value) {
            (0, Some(value)) => drop(settings.insert(change.name, value)),
            (0, None) | (1, _) => drop(settings.remove(&change.name)),
            (operation @ (APPEND | SUBTRACT), Some(value)) if change.name == CLEANUP_POLICY => {
                let list = settings
                    .entry(change.name)
                    .or_insert_with(|| policy.clone());
                *list = edit_list(list, &value, operation == APPEND);
            }
            _ => {
                let message = format!("only {CLEANUP_POLICY} is a list: set or delete the others");
                return refuse(ErrorCode::InvalidConfig, message);
            }
        }
    }
    Ok(settings)
}

/// Adds `items` to a list, or removes them. Both have commas.
fn edit_list(list: &str, items: &str, is_added: bool) -> String {
    let (list, items) = (list.split(','), items.split(','));
    let items: BTreeSet<&str> = items.map(str::trim).collect();
    let others = list.map(str::trim).filter(|item| !items.contains(item));
    let added = items.iter().copied().filter(|_| is_added);
    others.chain(added).collect::<Vec<_>>().join(",")
}
