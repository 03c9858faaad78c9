//! The workers from which a worker may fetch the images that it is waiting for.

use base::types::WorkerId;
use fleet::Fleet;
use scheduler::model::{Service, Status};
use service::status::Readiness;
use std::collections::BTreeSet;
use worker_protocol::image_source::{ImageSource, ImageTicket};

/// Sources for one version of a service.
const SOURCES_MAX: usize = 4;

/// Only the reader's own tasks and preparations count: it gets no image that it may not run.
pub(crate) fn of_worker(fleet: &Fleet, reader: WorkerId) -> Vec<ImageSource> {
    let (view, mut awaited) = (&fleet.view, BTreeSet::new());
    for task in view.tasks.of_worker(reader) {
        if !task.state.is_end() && task.running_since_ms.is_none() {
            awaited.insert((task.service, task.version));
        }
    }
    for service in view.services.values() {
        for known in &service.preparations {
            if known.key.worker == Some(reader) && known.readiness != Readiness::Ready {
                awaited.insert((service.id, known.key.version));
            }
        }
    }
    let mut sources = Vec::new();
    for (id, version) in awaited {
        if let Some(service) = view.services.get(&id) {
            sources.extend(of_version(fleet, service, version, reader));
        }
    }
    sources
}

fn of_version(
    fleet: &Fleet,
    service: &Service,
    version: u64,
    reader: WorkerId,
) -> Vec<ImageSource> {
    let image_of = |version: u64| {
        let spec = fleet.specs.get(&(service.id, version))?;
        Some((
            spec.image.as_deref()?,
            spec.container.registry_secret.as_deref(),
        ))
    };
    // Without a digest, the reader could not verify what it gets.
    let Some((image, secret)) = image_of(version).filter(|(image, _)| image.contains('@')) else {
        return Vec::new();
    };
    // Those that are still pulling come last, but do count: the list is not sent again when they
    // finish.
    let mut candidates = BTreeSet::new();
    for task in fleet.view.tasks.of_service(service.id) {
        candidates.insert((task.running_since_ms.is_none(), task.worker, task.version));
    }
    for known in &service.preparations {
        let is_pulling = known.readiness != Readiness::Ready;
        candidates.insert((is_pulling, known.key.worker, known.key.version));
    }
    let mut seen = BTreeSet::from([reader]);
    let sources = candidates.into_iter().filter_map(|(_, worker, version)| {
        let holder = worker.filter(|_| image_of(version) == Some((image, secret)))?;
        let details = fleet.worker_details.get(&holder)?;
        let is_up = fleet.view.workers.get(&holder)?.status != Status::Down;
        (is_up && seen.insert(holder)).then(|| ImageSource {
            holder,
            address: details.address.clone(),
            ticket: ImageTicket::new(reader, image, secret, details.incarnation),
        })
    });
    sources.take(SOURCES_MAX).collect()
}
