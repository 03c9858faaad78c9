//! `group`: shows consumer groups, sets their offsets and deletes them.

use crate::args::to_millis;
use crate::table::or_dash;
use crate::topics::args::{Group, ResetOffsets};
use crate::{CommandOutput, Context, Error, table};
use api_types::Call;
use api_types::operations::{DeleteGroup, ListGroups, ResetGroup, ShowGroup};
use api_types::params::GROUP;
use api_types::streams::{GroupAnswer, GroupInfo, ResetRequest, ResetTo};
use client::remote::Remote;
use serde_json::Value;

pub async fn run(verb: Group, remote: &Remote, context: &Context) -> Result<CommandOutput, Error> {
    let answer = match verb {
        Group::Ls { prefix } => {
            let call = Call::<ListGroups>::new().with_some(&api_types::params::NAME_PREFIX, prefix);
            let (answer, json) = remote.list(call).await?;
            let text = listing(&answer.groups);
            CommandOutput::new(json, text)
        }
        Group::Inspect { name } => {
            let call = Call::<ShowGroup>::new().with(&GROUP, name);
            let (answer, json) = remote.call(call).await?;
            let text = details(&answer);
            CommandOutput::new(json, text)
        }
        Group::ResetOffsets(options) => reset(&options, remote, context).await?,
        Group::Rm { names } => {
            let (mut json, mut text) = (Vec::new(), String::new());
            for name in names {
                let call = Call::<DeleteGroup>::new().with(&GROUP, name.clone());
                json.push(remote.send(call).await?);
                text += &format!("group {name} deleted\n");
            }
            let json = Value::Array(json);
            CommandOutput::new(json, text)
        }
    };
    Ok(answer)
}

fn listing(groups: &[GroupInfo]) -> String {
    let rows = groups.iter().map(|group| {
        let (members, topics) = (group.members.to_string(), table::list(&group.topics));
        vec![group.name.clone(), group.state.clone(), members, topics]
    });
    table::table(&["name", "state", "members", "topics"], rows)
}

fn details(group: &GroupAnswer) -> String {
    let assignor = Some(&group.assignor).filter(|name| !name.is_empty());
    let text = table::pairs(&[
        ("name", group.name.clone()),
        ("state", group.state.clone()),
        ("assignor", or_dash(assignor)),
        ("members", group.members.len().to_string()),
        ("lag", or_dash(group.lag)),
    ]);
    let rows = group.offsets.iter().map(|offset| {
        let member = offset.member.as_ref();
        let member = member.and_then(|id| group.members.iter().find(|member| member.id == *id));
        vec![
            offset.topic.clone(),
            offset.partition.to_string(),
            or_dash(offset.offset),
            or_dash(offset.end_offset),
            or_dash(offset.lag),
            or_dash(member.map(|member| &member.id)),
            or_dash(member.map(|member| &member.client_id)),
            or_dash(member.map(|member| &member.host)),
        ]
    });
    let heading = [
        "topic",
        "partition",
        "offset",
        "end",
        "lag",
        "member",
        "client",
        "host",
    ];
    format!("{text}\n{}", table::table(&heading, rows))
}

async fn reset(
    options: &ResetOffsets,
    remote: &Remote,
    context: &Context,
) -> Result<CommandOutput, Error> {
    let call = Call::<ResetGroup>::new().with(&GROUP, options.name.clone());
    let request = ResetRequest {
        to: target(options, context)?,
        topic: options.topic.clone(),
        partitions: options.partitions.clone(),
        dry_run: options.dry_run,
    };
    let (answer, json) = remote.call(call.body(&request)).await?;
    let rows = answer.offsets.iter().map(|offset| {
        vec![
            offset.topic.clone(),
            offset.partition.to_string(),
            or_dash(offset.before),
            offset.offset.to_string(),
        ]
    });
    let mut text = table::table(&["topic", "partition", "before", "after"], rows);
    if answer.dry_run {
        text += "dry run: nothing was changed\n";
    }
    Ok(CommandOutput::new(json, text))
}

fn target(options: &ResetOffsets, context: &Context) -> Result<ResetTo, Error> {
    if let Some(since) = options.since {
        let now_ms = context.env.clock.wall_ms();
        let time_ms = now_ms.saturating_sub(to_millis(since));
        return Ok(ResetTo::TimeMs(i64::try_from(time_ms).unwrap_or(i64::MAX)));
    }
    let text = options.to.as_deref().unwrap_or_default();
    match text {
        "start" | "earliest" => Ok(ResetTo::Start),
        "end" | "latest" => Ok(ResetTo::End),
        _ => match text.parse::<i64>() {
            Ok(offset) if offset >= 0 => Ok(ResetTo::Offset(offset)),
            _ => {
                let message = format!("invalid offset \"{text}\"");
                Err(Error::usage(message, "use start, end, or a number"))
            }
        },
    }
}
