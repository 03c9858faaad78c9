//! The route for the dry run of a service change ([`manager::dry_run`]).

use crate::server::request::ApiRequest;
use api_types::explain::PlanAnswer;
use base::error::{Code, Error};
use manager::dry_run::DryRun;
use service::Spec;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;

/// Longest wait for a permit while other plans are computed.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Waits until no other dry run is computed.
pub(crate) async fn permit(call: &ApiRequest) -> Result<OwnedSemaphorePermit, Error> {
    let wait = call.timeout().unwrap_or(PERMIT_TIMEOUT).min(PERMIT_TIMEOUT);
    let permit = Arc::clone(&call.api.plan_permits).acquire_owned();
    // The semaphore is never closed, so an error is a timeout.
    let Ok(Ok(permit)) = call.api.clock.timeout(wait, permit).await else {
        return Err(
            Error::new(Code::Overloaded, "this node is busy with another plan")
                .hint("retry later, or use another node"),
        );
    };
    Ok(permit)
}

pub(crate) async fn plan(call: ApiRequest, spec: Spec) -> Result<PlanAnswer, Error> {
    let _permit = permit(&call).await?;
    let (cluster, fresh) = call.cluster().await?;
    crate::services::check_on_manager(&spec, &call.api)?;
    let now_ms = call.api.clock.wall_ms().max(cluster.newest_ms());
    let mut forecast = DryRun::new(&cluster, spec, now_ms)?;
    drop(cluster);
    while forecast.step() {
        // A long rollout takes many passes: let other requests run in between.
        tokio::task::yield_now().await;
    }
    Ok(forecast.answer(fresh))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_plan_of_a_ramp_includes_all_its_holds() {
        let mut spec = Spec::new("web", &["sleep", "2"]);
        (spec.expose, spec.update.ramp) = (vec![80], Some(Default::default()));
        let mut cluster = crate::services::tests::sample_fleet();
        let id = cluster.fleet.service("web").unwrap().id;
        let old = &mut cluster
            .fleet
            .view
            .services
            .get_mut(&id)
            .unwrap()
            .current
            .spec;
        std::sync::Arc::make_mut(old).expose = vec![80];
        let mut run = DryRun::new(&cluster, spec, 1_000).unwrap();
        while run.step() {}
        let answer = run.answer(Default::default());
        assert_eq!((answer.complete, answer.starts, answer.stops), (true, 1, 1));
        assert!(answer.duration_ms_min >= 5 * 60_000);
    }
}
