//! Reads restore points for the API, on any manager.

use super::Points;
use super::changes::Changes;
use super::stored::StoredPoint;
use crate::job::Jobs;
use manager_api::Handle;
use manager_api::points::{PointReader, Preview};
use rt::net::BoxFuture;
use service::restore::{PointInfo, RestoreScope};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(40);

/// It has jobs of its own, so that requests cannot keep the leader from taking points.
pub(crate) struct Reader(pub(crate) Jobs);

impl PointReader for Reader {
    fn list(
        &self,
        handle: Handle,
        stack: String,
    ) -> BoxFuture<'static, Result<Vec<PointInfo>, String>> {
        let jobs = self.0.clone();
        Box::pin(async move { Points::run(&jobs, &handle, &stack, TIMEOUT, list).await })
    }

    fn preview(
        &self,
        handle: Handle,
        stack: String,
        point: u64,
        scope: RestoreScope,
    ) -> BoxFuture<'static, Result<Preview, String>> {
        let jobs = self.0.clone();
        let work = move |points| preview(points, point, scope);
        Box::pin(async move { Points::run(&jobs, &handle, &stack, TIMEOUT, work).await })
    }
}

async fn list(points: Points) -> Result<Vec<PointInfo>, String> {
    let cluster = points.job.handle.status().cluster_id;
    let listed = backup::points::list(&points.repository.storage, cluster).await;
    let manifests = listed.map_err(|error| format!("cannot list the restore points: {error}"))?;
    Ok(manifests.iter().filter_map(backup::points::info).collect())
}

async fn preview(points: Points, id: u64, scope: RestoreScope) -> Result<Preview, String> {
    let stack = &points.stack;
    let stored = StoredPoint::read(&points, id).await?;
    let cluster = points.job.handle.cluster();
    let changes = Changes::new(&points, &cluster, &stored, &scope).await?;
    changes
        .check_consumers(&points.job.connect().await?, stack)
        .await?;

    let new_secrets = changes.secrets.iter().filter(|secret| secret.is_new);
    Ok(Preview {
        effects: changes.describe(&cluster, stack, &stored),
        new_secrets: new_secrets
            .map(|it| (it.name.clone(), it.value.len()))
            .collect(),
        services: changes.services,
    })
}
