//! The images that the workers of a standby site keep for its prepared services.
//!
//! Nothing about them is in the log. A worker gets its list with each poll for assignments, and
//! managers ask the workers what they have.

use crate::Fleet;
use base::types::{ServiceId, WorkerId};
use scheduler::filter::Requirements;
use scheduler::model::{ClusterView, LeaderContext, Service, Worker};
use service::spec::Standby;
use service::status::Availability;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use worker_protocol::assignment::{Pull, SealedSecret};

impl Fleet {
    /// The list of a worker, without the values of secrets. Empty unless this site is a standby.
    pub fn pulls(&self, worker: WorkerId) -> Vec<Pull> {
        let worker = self.view.workers.get(&worker);
        let Some(worker) = worker.filter(|_| self.view.is_standby) else {
            return Vec::new();
        };
        let mut pulls = BTreeMap::<&String, Option<&String>>::new();
        let holders = ImageHolders::new(&self.view);
        for service in self.view.services.values() {
            let spec = &service.current.spec;
            // Any worker may have received an upload. Its pull only finds and keeps that copy.
            if let Some(image) = &spec.image
                && service::uploaded::stack_of(image).is_some()
            {
                pulls.extend(worker.containers.then_some((image, None)));
                continue;
            }
            let is_prepared = spec.standby == Standby::Prepared && !service.removing;
            let image = spec.image.as_ref().filter(|_| is_prepared);
            if let Some(image) = image.filter(|_| holders.contains(service, worker)) {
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
            stack: None,
        };
        pulls.into_iter().map(pull).collect()
    }
}

/// The workers that keep the image of each prepared service: all that may run it, unless it needs a
/// registry secret. As on the primary, a secret goes only where the scheduler puts a task.
pub struct ImageHolders<'a> {
    view: &'a ClusterView,
    /// The placement after a failover now. It costs a scheduler pass, so it is computed on demand.
    placement: OnceCell<BTreeSet<(ServiceId, WorkerId)>>,
}

impl<'a> ImageHolders<'a> {
    pub fn new(view: &'a ClusterView) -> Self {
        ImageHolders {
            view,
            placement: OnceCell::new(),
        }
    }

    pub fn contains(&self, service: &Service, worker: &Worker) -> bool {
        if service.current.spec.container.registry_secret.is_none() {
            return may_run_on(service)(worker);
        }
        let placement = self.placement.get_or_init(|| self.simulate_failover());
        placement.contains(&(service.id, worker.id))
    }

    fn simulate_failover(&self) -> BTreeSet<(ServiceId, WorkerId)> {
        let (mut view, context) = (self.view.clone(), LeaderContext::default());
        (view.is_suspended, view.is_standby) = (false, false);
        for change in scheduler::reconcile(&view, &context).changes {
            view.apply(&change, context.now_ms);
        }
        let live = view.tasks.values().filter(|task| task.is_live());
        live.filter_map(|task| Some((task.service, task.worker?)))
            .collect()
    }
}

/// Whether a worker may get tasks of `service` after a failover.
pub fn may_run_on(service: &Service) -> impl Fn(&Worker) -> bool {
    let needs = Requirements::new(service.id, &service.current.spec);
    move |worker| {
        worker.availability == Availability::Active && needs.matches_constraints(worker).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use scheduler::model::Status;

    #[test]
    fn only_the_workers_of_future_tasks_get_a_registry_secret() {
        for (replicas, secret, holders) in [(0, Some("hub"), 0), (2, Some("hub"), 2), (2, None, 5)]
        {
            let mut fleet = Fleet::default();
            (fleet.view.is_suspended, fleet.view.is_standby) = (true, true);
            fleet.view.secrets.insert("hub".to_owned(), 1);
            let ids = [1, 2, 3, 4, 5].map(WorkerId);
            for id in ids {
                let worker = Worker {
                    id,
                    containers: true,
                    status: Status::Ready,
                    ..Worker::default()
                };
                fleet.view.workers.insert(id, worker);
            }
            let mut spec = service::Spec::new("web", &[]);
            (spec.image, spec.replicas) = (Some("web".to_owned()), replicas);
            spec.container.registry_secret = secret.map(str::to_owned);
            fleet
                .view
                .services
                .insert(ServiceId(1), Service::new(ServiceId(1), spec));

            let pulls = ids.map(|id| fleet.pulls(id)).concat();
            assert_eq!(pulls.len(), holders);
            assert!(
                pulls
                    .iter()
                    .all(|pull| pull.credentials.is_some() == secret.is_some())
            );
        }
    }
}
