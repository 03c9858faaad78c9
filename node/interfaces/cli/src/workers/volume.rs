//! `volume`: creates, lists and removes volumes.

use crate::workers::args::Volume;
use crate::{CommandOutput, Error, table};
use api_types::Call;
use api_types::operations::{CreateVolume, ListVolumes, RemoveVolume, ShowVolume};
use api_types::params::VOLUME;
use api_types::volumes::{VolumeInfo, VolumeRequest};
use client::remote::Remote;

pub async fn run(verb: Volume, remote: &Remote) -> Result<CommandOutput, Error> {
    let answer = match verb {
        Volume::Ls => {
            let (answer, json) = remote.list(Call::<ListVolumes>::new()).await?;
            let text = listing(&answer.volumes);
            CommandOutput::new(json, text)
        }
        Volume::Inspect { name } => {
            let call = Call::<ShowVolume>::new().with(&VOLUME, name);
            let (answer, json) = remote.call(call).await?;
            let text = listing(&[answer.volume]);
            CommandOutput::new(json, text)
        }
        Volume::Create { name, node } => {
            let text = format!("volume {name} created\n");
            let call = Call::<CreateVolume>::new().body(&VolumeRequest { name, node });
            let json = remote.send(call).await?;
            CommandOutput::new(json, text)
        }
        Volume::Rm { name } => {
            let text = format!(
                "volume {name} removed; its files stay on the node\n\
                 if that node was removed by force, a task may still run there and write to them\n"
            );
            let call = Call::<RemoveVolume>::new().with(&VOLUME, name);
            let json = remote.send(call).await?;
            CommandOutput::new(json, text)
        }
    };
    Ok(answer)
}

fn listing(volumes: &[VolumeInfo]) -> String {
    let rows = volumes.iter().map(|volume| {
        let mut node = volume.node.clone();
        if volume.node_removed {
            *node.get_or_insert_default() += " (removed)";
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
