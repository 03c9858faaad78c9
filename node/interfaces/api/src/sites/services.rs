//! How ready the services of a standby are. Only the workers know which images they have.

use crate::server::request::ApiRequest;
use crate::services::logs::ask_json;
use crate::services::responses::service_info;
use api_types::site::{SiteServicesAnswer, StandbyService};
use base::error::Error;
use base::types::WorkerId;
use fleet::Fleet;
use fleet::pulls::{ImageHolders, may_run_on};
use futures::{StreamExt, stream};
use scheduler::model::{Service, Status, Worker};
use service::spec::Standby;
use std::collections::BTreeMap;
use worker_protocol::assignment::PullResults;

/// Workers that are asked at the same time.
const ASKED_MAX: usize = 32;

type Reports = BTreeMap<WorkerId, Result<PullResults, Error>>;

pub(crate) async fn list(call: ApiRequest) -> Result<SiteServicesAnswer, Error> {
    let (cluster, _) = call.cluster().await?;
    let fleet = &cluster.fleet;
    if !fleet.view.is_standby {
        return Ok(SiteServicesAnswer::default());
    }
    let services = || {
        fleet
            .view
            .services
            .values()
            .filter(|service| !service.removing)
    };
    let has_images = services().any(|service| service.current.spec.image.is_some());
    let mut asking = Vec::new();
    for worker in fleet.view.workers.values() {
        if has_images && worker.containers && worker.status != Status::Down {
            let report = ask_json(&call.api, fleet, worker.id, "/v1/images".to_owned());
            asking.push(async move { (worker.id, report.await) });
        }
    }
    let reports: Reports = stream::iter(asking).buffered(ASKED_MAX).collect().await;
    let holders = ImageHolders::new(&fleet.view);
    let described = services().map(|service| StandbyService {
        name: service.current.spec.name.clone(),
        standby: service.current.spec.standby,
        problem: problem(fleet, &holders, service, &reports),
    });
    Ok(SiteServicesAnswer {
        services: described.collect(),
    })
}

fn problem(
    fleet: &Fleet,
    holders: &ImageHolders<'_>,
    service: &Service,
    reports: &Reports,
) -> Option<String> {
    let spec = &service.current.spec;
    let is_upload = |image: &&String| service::uploaded::stack_of(image).is_some();
    if let Some(image) = spec.image.as_ref().filter(is_upload)
        && !reports
            .values()
            .flatten()
            .any(|results| results.get(image) == Some(&Ok(())))
    {
        let why = "it cannot start here, because built and pushed images are not copied between \
                   sites: use a registry, or run `image push` against this site too";
        return Some(why.to_owned());
    }
    if spec.standby == Standby::Cold {
        return None;
    }
    let (matches, workers) = (may_run_on(service), fleet.view.workers.values());
    let mut workers: Vec<&Worker> = workers
        .filter(|worker| worker.status != Status::Down && matches(worker))
        .collect();
    if workers.is_empty() {
        return Some("no worker can run it".to_owned());
    }
    if spec.standby == Standby::Warm {
        let info = service_info(fleet, service);
        let (running, desired) = (info.updated_tasks, info.desired_tasks);
        return (running < desired).then(|| format!("{running} of {desired} tasks run"));
    }
    // Workers fetch an upload from each other.
    let image = spec.image.as_ref().filter(|image| !is_upload(image))?;
    workers.retain(|worker| holders.contains(service, worker));
    if workers.is_empty() && spec.replicas > 0 {
        return Some(
            "a failover would start no task now, so no worker gets its registry secret".to_owned(),
        );
    }
    let mut lacking = workers.iter().filter_map(|worker| {
        let report = reports.get(&worker.id).map(Result::as_ref);
        let why = match report.map(|report| report.map(|results| results.get(image))) {
            Some(Ok(Some(Ok(())))) => return None,
            Some(Ok(Some(Err(why)))) => why.as_str(),
            Some(Err(error)) => error.message.as_str(),
            Some(Ok(None)) | None => "not pulled yet",
        };
        Some((&worker.name, why))
    });
    let (name, why) = lacking.next()?;
    let (count, all) = (1 + lacking.count(), workers.len());
    Some(format!(
        "{count} of {all} workers do not have the image; {name}: {why}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prepared_service_is_ready_when_each_matching_worker_has_its_image() {
        let mut spec = service::Spec::new("web", &[]);
        spec.image = Some("web:1".to_owned());
        let (service, mut cluster) = (
            Service::new(base::types::ServiceId(1), spec),
            state::ClusterState::default(),
        );
        let mut reports = Reports::new();
        assert_eq!(
            problem(
                &cluster.fleet,
                &ImageHolders::new(&cluster.fleet.view),
                &service,
                &reports
            )
            .unwrap(),
            "no worker can run it"
        );
        for (id, containers) in [(1, true), (2, true), (3, false)] {
            let worker = Worker {
                id: WorkerId(id),
                name: format!("w{id}"),
                containers,
                ..Worker::default()
            };
            cluster.fleet.view.workers.insert(WorkerId(id), worker);
        }
        let problems =
            [(1, Ok(())), (2, Err("denied".to_owned())), (2, Ok(()))].map(|(id, result)| {
                reports.insert(WorkerId(id), Ok([("web:1".to_owned(), result)].into()));
                problem(
                    &cluster.fleet,
                    &ImageHolders::new(&cluster.fleet.view),
                    &service,
                    &reports,
                )
            });
        let lacks = |why| Some(format!("1 of 2 workers do not have the image; w2: {why}"));
        assert_eq!(problems, [lacks("not pulled yet"), lacks("denied"), None]);
    }

    #[test]
    fn even_a_cold_service_needs_its_upload_on_the_standby() {
        let (mut spec, image) = (service::Spec::new("web", &[]), "seaworthy.local/s/web");
        (spec.image, spec.standby) = (Some(image.to_owned()), Standby::Cold);
        let (service, fleet) = (
            Service::new(base::types::ServiceId(1), spec),
            Fleet::default(),
        );
        for result in [Err(String::new()), Ok(())] {
            let results = PullResults::from([(image.to_owned(), result.clone())]);
            let reports = Reports::from([(WorkerId(1), Ok(results))]);
            let found = problem(&fleet, &ImageHolders::new(&fleet.view), &service, &reports);
            assert_eq!(found.is_some(), result.is_err());
        }
    }
}
