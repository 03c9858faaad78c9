//! `cluster repair`: shows and sets automatic repair.

use crate::args::to_millis;
use crate::cluster::args::Repair;
use crate::{CommandOutput, Error, table};
use api_types::Call;
use api_types::operations::{SetRepair, ShowRepair};
use api_types::repair::{RepairRequest, RepairSettings};
use base::types::NodeId;
use client::remote::{Remote, resolve_member};
use serde_json::Value;
use std::time::Duration;

pub(crate) async fn run(verb: Option<Repair>, remote: &Remote) -> Result<CommandOutput, Error> {
    if let Some(verb) = verb {
        let settings = settings(verb, remote).await?;
        let call = Call::<SetRepair>::new().body(&RepairRequest { settings });
        remote.send(call).await?;
    }
    let (answer, json) = remote.call(Call::<ShowRepair>::new()).await?;
    let (state, mut rows) = (answer.state, Vec::new());
    let time = |ms| humantime::format_duration(Duration::from_millis(ms)).to_string();
    match &state.settings {
        None => rows.push(("automatic repair", "off".to_owned())),
        Some(settings) => {
            let (_, members) = remote.members().await?;
            let spares = settings.spares.iter().map(|id| spare(*id, &members));
            let spares = if settings.spares.is_empty() {
                "none left: run `seaworthy cluster repair on` with a new one".to_owned()
            } else {
                spares.collect::<Vec<_>>().join(", ")
            };
            rows.extend([
                ("automatic repair", "on".to_owned()),
                ("down after", time(settings.down_after_ms)),
                ("pause", time(settings.pause_ms)),
                ("spares", spares),
            ]);
        }
    }
    rows.extend(
        state
            .last_ended_ms
            .map(|ms| ("last repair", table::time(ms))),
    );
    if let Some(repair) = state.current {
        let text = format!("{} replaces {}", repair.spare_name, repair.failed_name);
        rows.push(("in progress", text));
    }
    rows.extend(state.blocked.map(|reason| ("problem", reason)));
    let text = table::pairs(&rows);
    Ok(CommandOutput::new(json, text))
}

async fn settings(verb: Repair, remote: &Remote) -> Result<Option<RepairSettings>, Error> {
    let Repair::On {
        spares: named,
        down_after,
        pause,
    } = verb
    else {
        return Ok(None);
    };
    let mut spares = Vec::new();
    for member in &named {
        spares.push(resolve_member(member, remote).await?);
    }
    Ok(Some(RepairSettings {
        down_after_ms: to_millis(down_after),
        pause_ms: to_millis(pause),
        spares,
    }))
}

/// The name of a spare, and why it cannot be used.
fn spare(id: NodeId, members: &[Value]) -> String {
    let Some(member) = members.iter().find(|member| member["id"] == id.0) else {
        return format!("{id} (no longer a member)");
    };
    let name = table::field(member, "name");
    if member["role"] != "learner" {
        format!("{name} (now a voter)")
    } else if member["active"] == false {
        format!("{name} (unreachable)")
    } else {
        name
    }
}
