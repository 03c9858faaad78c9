//! Volumes that a directory of a project fills once, before any service mounts them.

use super::find;
use crate::server::request::{ApiRequest, invalid};
use api_types::params::VOLUME;
use api_types::volumes::{SeedResponse, VolumeSeedRequest};
use base::error::Error;
use base::types::ServiceId;
use fleet::Command;
use fleet::command::VolumeSeed;
use manager::dry_run::apply_to_copy;
use scheduler::model::Service;
use state::ClusterState;

pub(crate) async fn show(call: ApiRequest) -> Result<SeedResponse, Error> {
    let (cluster, _) = call.cluster().await?;
    let volume = find(&call, &cluster.fleet)?;
    let manifest = cluster.fleet.seeds.get(&volume.name);
    Ok(SeedResponse {
        has_data: volume.copy.is_some(),
        manifest: manifest.cloned().unwrap_or_default(),
    })
}

/// Places the volume as an import would, if its services existed already.
pub(super) async fn command(call: &ApiRequest, seed: VolumeSeedRequest) -> Result<Command, Error> {
    let name = call.required(&VOLUME);
    let stack = seed.services.first().and_then(|spec| spec.stack.clone());
    let mut copy = ClusterState::clone(&*call.newest_cluster().await?);
    for spec in seed.services {
        spec.check().map_err(|faults| invalid(faults.join("; ")))?;
        copy.index += 1;
        let existing = copy.fleet.service(&spec.name).map(|service| service.id);
        let id = existing.unwrap_or(ServiceId(copy.index));
        copy.fleet.view.services.insert(id, Service::new(id, spec));
    }

    let import = Command::VolumeImport {
        name: name.clone(),
        worker: None,
        replace: true,
        image_bytes: None,
    };
    apply_to_copy(&mut copy, import, call.api.clock.wall_ms())?;

    let transfer = find(call, &copy.fleet)?.transfer.unwrap_or_default();
    let seed = VolumeSeed {
        name,
        stack,
        worker: copy.fleet.view.worker_name(transfer.to),
        is_replicated: transfer.is_replicated,
        size_bytes: transfer.size_bytes,
        manifest: seed.manifest,
    };
    Ok(Command::VolumeSeed {
        seed: Box::new(seed),
    })
}
