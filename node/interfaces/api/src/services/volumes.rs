//! Volume routes: create, list and remove volumes. A volume never moves to another node.

use crate::server::lists::{is_called, page};
use crate::server::request::{ApiRequest, not_found};
use crate::services::responses::{VolumeUsers, volume_info};
use api_types::header::WriteHeader;
use api_types::params::{NAME_PREFIX, ON_NODE, VOLUME};
use api_types::volumes::{VolumeAnswer, VolumeInfo, VolumeRequest, VolumesAnswer};
use base::error::Error;
use fleet::Command;

pub(crate) async fn list(call: ApiRequest) -> Result<VolumesAnswer, Error> {
    let (cluster, fresh) = call.cluster().await?;
    let users = VolumeUsers::of(&cluster.fleet);
    let volumes = cluster.fleet.view.volumes.values();
    let volumes = volumes.map(|volume| volume_info(&cluster.fleet, &users, volume));
    let prefix = call.get(&NAME_PREFIX).unwrap_or_default();
    let node = call.get(&ON_NODE);
    let is_on = |volume: &VolumeInfo, wanted: &String| match (volume.node_id, &volume.node) {
        (Some(id), Some(name)) => is_called(wanted, id.0, name),
        _ => false,
    };
    let volumes = volumes.filter(|volume| {
        volume.name.starts_with(&prefix) && node.as_ref().is_none_or(|node| is_on(volume, node))
    });
    let (volumes, next_page) = page(&call, volumes.map(|volume| (volume.name.clone(), volume)))?;
    Ok(VolumesAnswer {
        volumes,
        next_page,
        fresh,
    })
}

pub(crate) async fn show(call: ApiRequest) -> Result<VolumeAnswer, Error> {
    let name = call.required(&VOLUME);
    let (cluster, fresh) = call.cluster().await?;
    let volumes = &cluster.fleet.view.volumes;
    let volume = volumes.get(&name);
    let volume =
        volume.ok_or_else(|| not_found("volume", &name, volumes.keys().map(|key| &**key)))?;
    let volume = volume_info(&cluster.fleet, &VolumeUsers::of(&cluster.fleet), volume);
    Ok(VolumeAnswer { volume, fresh })
}

pub(crate) async fn create(call: ApiRequest, body: VolumeRequest) -> Result<WriteHeader, Error> {
    let VolumeRequest { name, node } = body;
    call.commit(Command::VolumeCreate { name, worker: node })
        .await
}

pub(crate) async fn remove(call: ApiRequest) -> Result<WriteHeader, Error> {
    let name = call.required(&VOLUME);
    call.commit(Command::VolumeRemove { name }).await
}
