//! `volume`: volumes and their files.

use crate::workers::args::Volume;
use crate::workers::fsck;
use crate::{CommandOutput, Context, Error, Exit, Output, table};
use api_types::Call;
use api_types::operations::{
    CancelTransfer, ConvertVolume, CreateVolume, ListVolumes, MoveVolume, PromoteVolume,
    RemoveVolume, ShowVolume,
};
use api_types::params::{ARCHIVE, VOLUME};
use api_types::volumes::{
    ConvertVolumeRequest, ImportRequest, MoveRequest, PromoteVolumeRequest, VolumeInfo,
    VolumeReplication, VolumeRequest,
};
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
            if let Some(replication) = &answer.volume.replication {
                text += &replica_details(replication);
            }
            if let Some(why) = answer.volume.failure {
                text += &format!(
                    "the last move, conversion, import or check has failed: {}\n",
                    crate::printable(&why)
                );
            }
            if let Some(output) = &answer.volume.last_check {
                text += &format!("\nthe last check:\n{}", fsck::printable_lines(output));
            }
            CommandOutput::new(json, text)
        }
        Volume::Create {
            name,
            node,
            stack,
            replicated,
        } => {
            let text = format!("volume {name} created\n");
            let request = VolumeRequest { name, node, stack };
            let json = remote
                .send(Call::<CreateVolume>::new().body(&request))
                .await?;
            if replicated {
                replicate_new(&request.name, remote).await?;
            }
            CommandOutput::new(json, text)
        }
        Volume::Convert { name, kind, size } => {
            let request = ConvertVolumeRequest {
                replicated: kind == "replicated",
                size_bytes: size,
            };
            remote
                .send(of::<ConvertVolume>(&name).body(&request))
                .await?;
            context.err(&copy_note(&name));
            let volume = wait_for_transfer(remote, &name).await?;
            CommandOutput::new(json!(volume), format!("volume {name} is {kind}\n"))
        }
        Volume::Promote {
            name,
            node,
            lose_writes,
        } => {
            let request = PromoteVolumeRequest { node, lose_writes };
            let json = remote
                .send(of::<PromoteVolume>(&name).body(&request))
                .await?;
            CommandOutput::new(
                json,
                format!(
                    "volume {name} continues from one replica; check its data, and add machines for new replicas\n"
                ),
            )
        }
        Volume::Fsck {
            name,
            copy,
            no_restore_point,
        } => fsck::run(&name, copy.as_deref(), no_restore_point, remote, context).await?,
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
                ImportRequest {
                    node,
                    replace,
                    ..ImportRequest::default()
                },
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
            let transfer = transfer.ok_or_else(idle)?;
            let state = if transfer.check {
                "may be partly repaired"
            } else {
                "is unchanged"
            };
            let call = of::<CancelTransfer>(&name).with(&ARCHIVE, transfer.id.0);
            CommandOutput::new(remote.send(call).await?, format!("volume {name} {state}\n"))
        }
        Volume::Rm { name } => {
            let text = format!(
                "volume {name} removed; its files will be deleted, unless its node was \
                 removed or they are in a path that you mounted\n"
            );
            let call = Call::<RemoveVolume>::new().with(&VOLUME, name);
            let json = remote.send(call).await?;
            CommandOutput::new(json, text)
        }
    };
    context.print(output, &answer)
}

/// After a refusal, no local volume must be left under the name.
async fn replicate_new(name: &str, remote: &Remote) -> Result<(), Error> {
    let request = ConvertVolumeRequest {
        replicated: true,
        size_bytes: None,
    };
    let Err(error) = remote.send(of::<ConvertVolume>(name).body(&request)).await else {
        return Ok(());
    };
    if remote.send(of::<RemoveVolume>(name)).await.is_err() {
        let hint =
            format!("it exists, but may be local; run: seaworthy volume convert {name} replicated");
        return Err(error.hint(hint).into());
    }
    Err(error.into())
}

fn copy_note(name: &str) -> String {
    format!("the cluster is copying the files; to cancel: seaworthy volume cancel {name}\n")
}

async fn export(
    name: &str,
    pause_max: Option<Duration>,
    remote: &Remote,
    context: &Context,
) -> Result<Exit, Error> {
    if context.prints_to_terminal {
        return Err(Error::usage(
            "refusing to write an archive to a terminal",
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
    let shown = remote.call(of::<ShowVolume>(name)).await;
    let note = if shown.is_ok_and(|(answer, _)| answer.volume.replication.is_some()) {
        format!("volume {name} is replicated, so its tasks do not wait for it to be copied\n")
    } else {
        copy_note(name)
    };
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
    let mut heading = vec!["name", "node", "services", "tasks"];
    let has_replicas = volumes.iter().any(|volume| volume.replication.is_some());
    if has_replicas {
        heading.extend(["status", "replicas"]);
    }
    let rows = volumes.iter().map(|volume| {
        let mut node = volume.node.clone();
        let state = match &volume.transfer {
            Some(transfer) if transfer.import => Some(format!("importing on {}", transfer.node)),
            Some(transfer) if transfer.check => Some("checking".to_owned()),
            Some(transfer) if transfer.conversion => Some("converting".to_owned()),
            Some(transfer) => Some(format!("moving to {}", transfer.node)),
            None if volume.incomplete => Some("partly restored".to_owned()),
            None if volume.lost && volume.replication.is_none() => Some("files lost".to_owned()),
            None if volume
                .replication
                .as_ref()
                .is_some_and(|state| state.growth_error.is_some()) =>
            {
                Some("cannot grow".to_owned())
            }
            None if volume.node_removed => Some("removed".to_owned()),
            None => volume.worker_path.as_deref().map(crate::printable),
        };
        if let Some(state) = state {
            *node.get_or_insert_default() += &format!(" ({state})");
        }
        let mut row = vec![
            volume.name.clone(),
            table::or_dash(node),
            table::list(&volume.services),
            table::list(&volume.tasks),
        ];
        if let Some(replication) = &volume.replication {
            row.extend([
                replication.status.to_string(),
                crate::printable(&replication.describe_replicas()),
            ]);
        } else if has_replicas {
            row.extend(["local", "-"].map(str::to_owned));
        }
        row
    });
    table::table(&heading, rows)
}

fn replica_details(replication: &VolumeReplication) -> String {
    let rows = replication.replicas.iter().map(|replica| {
        vec![
            replica.node.clone(),
            crate::printable(&replica.describe_state()),
            table::or_dash(replica.state.map(|_| table::size(replica.allocated_bytes))),
            table::or_dash(replica.state.map(|_| replica.corrupt_blocks)),
        ]
    });
    let growth = replication
        .growth_error
        .as_deref()
        .map(|error| format!("cannot grow: {}\n", crate::printable(error)))
        .unwrap_or_default();
    format!(
        "used: {}\n{growth}\n{}",
        table::or_dash(replication.used_bytes.map(table::size)),
        table::table(&["replica", "state", "on disk", "corrupt blocks"], rows)
    )
}
