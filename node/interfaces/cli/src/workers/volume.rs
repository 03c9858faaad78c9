//! `volume`: volumes and their files.

use crate::workers::args::Volume;
use crate::{CommandOutput, Context, Error, Exit, Output, table};
use api_types::Call;
use api_types::operations::{
    CancelTransfer, CreateVolume, ListVolumes, MoveVolume, RemoveVolume, ShowVolume,
};
use api_types::params::{ARCHIVE, VOLUME};
use api_types::volumes::{ImportRequest, MoveRequest, VolumeInfo, VolumeRequest};
use client::remote::Remote;
use operator::volumes::{Export, ExportMethod, Import, of, wait_for_transfer};
use serde_json::json;
use std::time::Duration;
use worker_protocol::volume::ARCHIVE_END;

pub async fn run(
    verb: Volume,
    remote: &Remote,
    output: Output,
    context: &Context,
) -> Result<Exit, Error> {
    let answer = match verb {
        Volume::Ls => {
            let (answer, json) = remote.list(Call::<ListVolumes>::new()).await?;
            let text = listing(&answer.volumes);
            CommandOutput::new(json, text)
        }
        Volume::Inspect { name } => {
            let call = Call::<ShowVolume>::new().with(&VOLUME, name);
            let (answer, json) = remote.call(call).await?;
            let mut text = listing(std::slice::from_ref(&answer.volume));
            if answer.volume.size_bytes > 0 {
                text += &format!("size limit: {}\n", table::size(answer.volume.size_bytes));
            }
            if let Some(why) = answer.volume.failure {
                text += &format!(
                    "the last move or import has failed: {}\n",
                    crate::printable(&why)
                );
            }
            CommandOutput::new(json, text)
        }
        Volume::Create { name, node, stack } => {
            let text = format!("volume {name} created\n");
            let call = Call::<CreateVolume>::new().body(&VolumeRequest { name, node, stack });
            let json = remote.send(call).await?;
            CommandOutput::new(json, text)
        }
        Volume::Export { name, max_pause } => {
            return export(&name, max_pause, remote, context).await;
        }
        Volume::Import {
            name,
            node,
            replace,
            empty,
        } => {
            import(
                &name,
                ImportRequest { node, replace },
                empty,
                remote,
                context,
            )
            .await?
        }
        Volume::Move { name, node, detach } => {
            let request = MoveRequest {
                node: Some(node),
                size_bytes: None,
            };
            copy(&name, request, detach, remote, context).await?
        }
        Volume::Resize { name, size } => {
            let request = MoveRequest {
                node: None,
                size_bytes: Some(size),
            };
            copy(&name, request, false, remote, context).await?
        }
        Volume::Cancel { name } => {
            let transfer = remote
                .call(of::<ShowVolume>(&name))
                .await?
                .0
                .volume
                .transfer;
            let idle = || Error::local(format!("volume {name} is not being moved or imported"), "");
            let call = of::<CancelTransfer>(&name).with(&ARCHIVE, transfer.ok_or_else(idle)?.id.0);
            CommandOutput::new(
                remote.send(call).await?,
                format!("volume {name} stays as it was\n"),
            )
        }
        Volume::Rm { name } => {
            let text = format!(
                "volume {name} removed; its node deletes the files, unless that was removed or they are in a path that you mounted\n"
            );
            let call = Call::<RemoveVolume>::new().with(&VOLUME, name);
            let json = remote.send(call).await?;
            CommandOutput::new(json, text)
        }
    };
    context.print(output, &answer)
}

async fn export(
    name: &str,
    pause_max: Option<Duration>,
    remote: &Remote,
    context: &Context,
) -> Result<Exit, Error> {
    if context.prints_to_terminal {
        return Err(Error::usage(
            "an archive is not for a terminal",
            format!("add: > {name}.tar"),
        ));
    }
    let mut export =
        Export::start(remote, name, ExportMethod::Snapshot { pause_max }, None).await?;
    while let Some(part) = export.next_part().await? {
        context.out_bytes(&part)?;
    }
    if export.pause_ms > 0 {
        context.err(&format!("writers paused for {} ms\n", export.pause_ms));
    }
    Ok(Exit::Ok)
}

async fn import(
    name: &str,
    request: ImportRequest,
    is_empty: bool,
    remote: &Remote,
    context: &Context,
) -> Result<CommandOutput, Error> {
    // Before the start, so that a command that waits for a keyboard holds nothing up.
    let mut part = if is_empty {
        ARCHIVE_END.to_vec()
    } else {
        context.read_input()?
    };
    if part.is_empty() {
        return Err(Error::usage(
            "standard input is empty",
            format!("add: < {name}.tar"),
        ));
    }
    let mut import = Import::start(remote, name, &request).await?;
    let writing = async {
        while !part.is_empty() {
            import.write(&part).await?;
            part = if is_empty {
                Vec::new()
            } else {
                context.read_input()?
            };
        }
        Ok(())
    };
    let written = writing.await;
    let volume = import.finish(written).await?;
    let text = format!(
        "volume {name} imported on {}\n",
        table::or_dash(volume.node.as_ref())
    );
    Ok(CommandOutput::new(json!(volume), text))
}

async fn copy(
    name: &str,
    request: MoveRequest,
    detach: bool,
    remote: &Remote,
    context: &Context,
) -> Result<CommandOutput, Error> {
    let (started, json) = remote.call(of::<MoveVolume>(name).body(&request)).await?;
    let note =
        format!("the cluster copies the files; to give that up: seaworthy volume cancel {name}\n");
    if detach {
        return Ok(CommandOutput::new(json, note));
    }
    context.err(&note);
    let mut text = String::new();
    for name in &started.volumes {
        let volume = wait_for_transfer(remote, name).await?;
        text += &format!("volume {name} is on {}", table::or_dash(volume.node));
        if volume.size_bytes > 0 {
            text += &format!(", with a limit of {}", table::size(volume.size_bytes));
        }
        text += "\n";
    }
    Ok(CommandOutput::new(json, text))
}

fn listing(volumes: &[VolumeInfo]) -> String {
    let rows = volumes.iter().map(|volume| {
        let mut node = volume.node.clone();
        let state = match &volume.transfer {
            Some(transfer) if transfer.import => Some(format!("importing on {}", transfer.node)),
            Some(transfer) => Some(format!("moving to {}", transfer.node)),
            None if volume.lost => Some("files lost".to_owned()),
            None if volume.node_removed => Some("removed".to_owned()),
            None => volume.worker_path.as_deref().map(crate::printable),
        };
        if let Some(state) = state {
            *node.get_or_insert_default() += &format!(" ({state})");
        }
        vec![
            volume.name.clone(),
            table::or_dash(node),
            table::list(&volume.services),
            table::list(&volume.tasks),
        ]
    });
    table::table(&["name", "node", "services", "tasks"], rows)
}
