//! The images that the workers of a standby site keep for its prepared services.
//!
//! Nothing about them is in the log. A worker gets its list with each poll for assignments, and
//! managers ask the workers what they have.

use crate::Fleet;
use base::types::WorkerId;
use scheduler::filter::Requirements;
use scheduler::model::{Service, Worker};
use service::spec::Standby;
use service::status::Availability;
use std::collections::BTreeMap;
use worker_protocol::assignment::{Pull, SealedSecret};

impl Fleet {
    /// The list of a worker, without the values of secrets. Empty unless this site is a standby.
    pub fn pulls(&self, worker: WorkerId) -> Vec<Pull> {
        let worker = self.view.workers.get(&worker);
        let Some(worker) = worker.filter(|_| self.view.is_standby) else {
            return Vec::new();
        };
        let mut pulls = BTreeMap::new();
        for service in self.view.services.values() {
            let spec = &service.current.spec;
            let is_prepared = spec.standby == Standby::Prepared && !service.removing;
            let image = spec.image.as_ref().filter(|_| is_prepared);
            if let Some(image) = image.filter(|_| may_run_on(service)(worker)) {
                let secret = pulls.entry(image).or_insert(None);
                *secret = secret.or(spec.container.registry_secret.as_ref());
            }
        }
        let unsealed = |name: &String| SealedSecret {
            version: self.view.secrets.get(name).copied().unwrap_or(0),
            sealed: None,
            reason: None,
        };
        let pull = |(image, secret): (&String, Option<&String>)| Pull {
            image: image.clone(),
            credentials: secret.map(|name| (name.clone(), unsealed(name))),
        };
        pulls.into_iter().map(pull).collect()
    }
}

/// Whether a worker may get tasks of `service` after a failover.
pub fn may_run_on(service: &Service) -> impl Fn(&Worker) -> bool {
    let needs = Requirements::new(service.id, &service.current.spec);
    move |worker| {
        worker.availability == Availability::Active && needs.matches_constraints(worker).is_ok()
    }
}
