//! `cluster`: shows and changes the leader, the members and their health.

pub mod args;
mod diagnose;
mod export;
mod health;
mod partitions;
mod repair;
mod restart;
mod verify;
pub mod webhook;
mod what_if;

use crate::cluster::args::{Cluster, Members};
use crate::{CommandOutput, Context, Error, Exit, HostCommand, Output, daemons, table};
use api_types::Call;
use api_types::cluster::{MemberRequest, TransferRequest};
use api_types::operations::{
    AddMember, DemoteMember, PromoteMember, RemoveMember, TakeSnapshot, TransferLeadership,
};
use api_types::params::{LOSE_RECORDS, MEMBER};
use base::error;
use base::feature_level::Release;
use base::types::NodeId;
use client::remote::{Remote, leader_of, resolve_member};
use client::{Attempts, Retry};
use rand_chacha::ChaCha8Rng;
use serde::Deserialize;
use serde_json::Value;
use std::time::Duration;

/// Timeout of a removal.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(600);
/// Timeout of one attempt. A manager needs 5 s to decide that a member does not respond.
const REMOVAL_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);
/// Shortest and longest pause between two attempts.
const REMOVAL_PAUSES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));

pub async fn run(
    verb: Cluster,
    remote: &Remote,
    output: Output,
    context: &Context,
) -> Result<Exit, Error> {
    let answer = match verb {
        Cluster::Info => info(remote).await?,
        Cluster::Health => health::run(remote).await?,
        Cluster::WhatIf(options) => what_if::run(options, remote).await?,
        Cluster::Partitions => partitions::run(remote).await?,
        Cluster::Verify(options) => Box::pin(verify::run(&options, remote)).await?,
        Cluster::Repair { verb } => repair::run(verb, remote).await?,
        Cluster::Diagnose { dir, profile } => {
            return diagnose::run(dir, profile, remote, context).await;
        }
        Cluster::Export => Box::pin(export::run(remote, context)).await?,
        Cluster::Members { verb } => {
            members(verb.unwrap_or(Members::List), remote, context).await?
        }
        Cluster::Transfer { to } => transfer(to.as_deref(), remote).await?,
        Cluster::Upgrade(command) => restart::upgrade(command, remote, context).await?,
        Cluster::Restart(command) => restart::restart(command, remote, context).await?,
        Cluster::Snapshot => snapshot(remote).await?,
        Cluster::Invite { role, ttl } => {
            // Without the flag, a pasted command would not survive the next reboot.
            let has_systemd = context
                .read("/proc/1/comm")
                .is_ok_and(|name| name == b"systemd\n");
            let flags = if has_systemd { " --systemd" } else { "" };
            daemons::machine::invite(role, ttl, flags, remote).await?
        }
        Cluster::Token { verb } => {
            return crate::access::token::run(verb, remote, output, context).await;
        }
        Cluster::Auth { mode } => crate::access::auth(mode, remote).await?,
        Cluster::Ca => crate::access::authority(remote).await?,
        Cluster::ReadOnly { mode, ttl } => crate::access::read_only(mode, ttl, remote).await?,
        Cluster::Balancer { verb } => crate::traffic::balancer::run(verb, remote).await?,
        Cluster::Degradation(options) => {
            crate::traffic::switches::degradation(options, remote).await?
        }
        Cluster::RotateKeys { finish } => crate::access::rotate_keys(finish, remote).await?,
        Cluster::Recover(options) => {
            let config = Box::new(daemons::config::of_file(options.config.clone(), context)?);
            if options.paths().contains(&config.data_dir) {
                let dir = config.data_dir.display();
                let message = format!("the new data directory {dir} is one of the old ones");
                let hint = "set another data_dir in the configuration";
                return Err(Error::usage(message, hint));
            }
            let command = HostCommand::Recover {
                config,
                options,
                output,
            };
            return context.host(command).await;
        }
    };
    context.print(output, &answer)
}

async fn info(remote: &Remote) -> Result<CommandOutput, Error> {
    let (json, members) = remote.members().await?;
    let leader = match leader_of(&json, &members) {
        Some(leader) => format!(
            "{} ({}) at {}",
            table::field(&leader, "name"),
            table::field(&leader, "id"),
            table::field(&leader, "http")
        ),
        None => "none".to_owned(),
    };
    let mut rows = vec![("cluster", table::field(&json, "cluster_id"))];
    if let Some(created) = json.get("created") {
        rows.push(("created", creation_text(created)));
    }
    rows.push(("leader", leader));
    for name in [
        "term",
        "commit_index",
        "applied_index",
        "revision",
        "feature_level",
        "read_only",
    ] {
        if json.get(name).is_some() {
            rows.push((name, table::field(&json, name)));
        }
    }
    let text = format!("{}\n{}", table::pairs(&rows), listing(&members));
    Ok(CommandOutput::new(json, text))
}

/// When and by which members the cluster was created.
fn creation_text(created: &Value) -> String {
    let at = created.get("at_ms").and_then(Value::as_u64);
    let by = created.get("by").and_then(Value::as_array);
    let by = by.into_iter().flatten().filter_map(Value::as_str);
    let by: Vec<&str> = by.collect();
    format!("{} by {}", table::time(at.unwrap_or(0)), by.join(", "))
}

fn listing(members: &[Value]) -> String {
    let row = |member: &Value| {
        let active = match member.get("active").and_then(Value::as_bool) {
            Some(true) => "yes",
            Some(false) => "no",
            None => "-",
        };
        vec![
            table::field(member, "id"),
            table::field(member, "name"),
            table::field(member, "role"),
            table::field(member, "replication_lag"),
            active.to_owned(),
            table::release(Release::deserialize(&member["release"]).ok().as_ref()),
            table::field(member, "http"),
            table::field(member, "peer"),
        ]
    };
    table::table(
        &[
            "id", "name", "role", "lag", "active", "version", "http", "peer",
        ],
        members.iter().map(row),
    )
}

pub(crate) async fn members(
    verb: Members,
    remote: &Remote,
    context: &Context,
) -> Result<CommandOutput, Error> {
    match verb {
        Members::List => {
            let (json, members) = remote.members().await?;
            let text = listing(&members);
            Ok(CommandOutput::new(json, text))
        }
        Members::Add { name, peer, http } => {
            let member = MemberRequest { name, peer, http };
            let json = remote.send(Call::<AddMember>::new().body(&member)).await?;
            let name = member.name;
            let id = table::field(&json, "id");
            let text = format!(
                "member {name} added as a learner with id {id}\nStart it. When it has caught up, run: seaworthy cluster members promote {id}\n"
            );
            Ok(CommandOutput::new(json, text))
        }
        Members::Remove {
            member,
            lose_records,
        } => {
            let id = resolve_member(&member, remote).await?;
            let rng = context.env.rngs.stream("member removal");
            let json = remove_member(id, lose_records, remote, rng).await?;
            let text = format!("member {id} removed; you can now stop its process\n");
            Ok(CommandOutput::new(json, text))
        }
        Members::Promote { member } => {
            let id = resolve_member(&member, remote).await?;
            let json = remote
                .send(Call::<PromoteMember>::new().with(&MEMBER, id))
                .await?;
            let text = format!("member {id} is now a voter\n");
            Ok(CommandOutput::new(json, text))
        }
        Members::Demote { member } => {
            let id = resolve_member(&member, remote).await?;
            let call = Call::<DemoteMember>::new().with(&MEMBER, id);
            let json = remote.send(call).await?;
            let text = format!(
                "member {id} is now a learner; to undo this, run: seaworthy cluster members promote {id}\n"
            );
            Ok(CommandOutput::new(json, text))
        }
    }
}

/// Removes a member. Replicas of topics may have to be copied first. One long request would not
/// notice that its manager has lost power, so this repeats short ones.
async fn remove_member(
    id: NodeId,
    lose_records: bool,
    remote: &Remote,
    mut rng: ChaCha8Rng,
) -> Result<Value, Error> {
    let end = remote.clock.now().plus(remote.timeout.max(REMOVAL_TIMEOUT));
    let mut remote = remote.clone();
    remote.timeout = REMOVAL_ATTEMPT_TIMEOUT;
    let (pause_min, pause_max) = REMOVAL_PAUSES;
    let mut attempts = Attempts::idempotent(&Retry::unlimited(pause_min, pause_max));
    let mut may_be_done = false;
    loop {
        let mut call = Call::<RemoveMember>::new().with(&MEMBER, id);
        if lose_records {
            call = call.with(&LOSE_RECORDS, true);
        }
        let mut error = match remote.send(call).await {
            Ok(json) => return Ok(json),
            Err(error) => error,
        };
        let can_repeat = match error.code {
            // The leader says so only when the removal is confirmed.
            error::Code::NotFound if may_be_done => return Ok(serde_json::json!({ "id": id })),
            error::Code::Conflict => error.retryable,
            code => code == error::Code::Timeout || error.outcome_unknown,
        };
        may_be_done |= error.outcome_unknown;
        if !can_repeat || remote.clock.now() >= end {
            error.outcome_unknown = may_be_done;
            return Err(error.into());
        }
        remote
            .clock
            .sleep(attempts.pause(pause_max, &mut rng))
            .await;
    }
}

async fn transfer(to: Option<&str>, remote: &Remote) -> Result<CommandOutput, Error> {
    let to = match to {
        Some(member) => resolve_member(member, remote).await?,
        None => NodeId::default(),
    };
    let call = Call::<TransferLeadership>::new().body(&TransferRequest { to });
    let json = remote.send(call).await?;
    let text = format!("member {} is now the leader\n", table::field(&json, "id"));
    Ok(CommandOutput::new(json, text))
}

async fn snapshot(remote: &Remote) -> Result<CommandOutput, Error> {
    let json = remote.send(Call::<TakeSnapshot>::new()).await?;
    let bytes = json.get("bytes").and_then(Value::as_u64);
    let rows = [
        ("index", table::field(&json, "index")),
        ("revision", table::field(&json, "revision")),
        ("size", bytes.map_or("-".to_owned(), table::size)),
        ("checksum", table::field(&json, "checksum")),
        ("file", table::field(&json, "snapshot")),
    ];
    let text = table::pairs(&rows);
    Ok(CommandOutput::new(json, text))
}
