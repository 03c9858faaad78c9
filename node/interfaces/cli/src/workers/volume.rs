//! `volume`: creates, lists and removes volumes.

use crate::Error;
use crate::args::Output;
use crate::context::{CommandOutput, Context};
use crate::exit::Exit;
use crate::table;
use crate::workers::args::Volume;
use api_types::Call;
use api_types::operations::{CreateVolume, ListVolumes, RemoveVolume, ShowVolume};
use api_types::params::VOLUME;
use api_types::volumes::{VolumeInfo, VolumeRequest};
use client::remote::Remote;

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
            CommandOutput { json, text }
        }
        Volume::Inspect { name } => {
            let call = Call::<ShowVolume>::new().with(&VOLUME, name);
            let (answer, json) = remote.call(call).await?;
            let text = listing(&[answer.volume]);
            CommandOutput { json, text }
        }
        Volume::Create { name, node } => {
            let text = format!("volume {name} created\n");
            let call = Call::<CreateVolume>::new().body(&VolumeRequest { name, node });
            let json = remote.send(call).await?;
            CommandOutput { json, text }
        }
        Volume::Rm { name } => {
            let text = format!(
                "volume {name} removed; its files stay on the node\n\
                 if that node was removed by force, a task may still run there and write to them\n"
            );
            let call = Call::<RemoveVolume>::new().with(&VOLUME, name);
            let json = remote.send(call).await?;
            CommandOutput { json, text }
        }
    };
    context.print(output, &answer)?;
    Ok(Exit::Ok)
}

fn listing(volumes: &[VolumeInfo]) -> String {
    let rows = volumes.iter().map(|volume| {
        let tasks: Vec<String> = volume.tasks.iter().map(ToString::to_string).collect();
        let or_dash = |text: String| {
            if text.is_empty() {
                "-".to_owned()
            } else {
                text
            }
        };
        let mut node = volume.node.clone().unwrap_or_default();
        if volume.node_removed {
            node += " (removed)";
        }
        vec![
            volume.name.clone(),
            or_dash(node),
            or_dash(volume.services.join(", ")),
            or_dash(tasks.join(", ")),
        ]
    });
    table::table(&["name", "node", "services", "tasks"], rows)
}
