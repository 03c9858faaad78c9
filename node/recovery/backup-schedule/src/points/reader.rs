//! Reads restore points for the API, on any manager.

use super::changes::Changes;
use super::stored::StoredPoint;
use super::{Points, copy};
use crate::job::Jobs;
use manager_api::Handle;
use manager_api::points::{PointReader, Preview};
use rt::net::BoxFuture;
use service::isolation::Isolation;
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

    fn preview_copy(
        &self,
        handle: Handle,
        stack: String,
        point: u64,
        copy: String,
    ) -> BoxFuture<'static, Result<Preview, String>> {
        let jobs = self.0.clone();
        let work = move |points| preview_copy(points, point, copy);
        Box::pin(async move { Points::run(&jobs, &handle, &stack, TIMEOUT, work).await })
    }

    fn check_writable(
        &self,
        handle: Handle,
        stack: String,
    ) -> BoxFuture<'static, Result<(), String>> {
        let jobs = self.0.clone();
        Box::pin(async move { Points::run(&jobs, &handle, &stack, TIMEOUT, check_writable).await })
    }
}

async fn check_writable(points: Points) -> Result<(), String> {
    crate::storage::check_writable(&points.job, &points.whole.plain).await
}

async fn list(points: Points) -> Result<Vec<PointInfo>, String> {
    let listed = points.list().await;
    let manifests = listed.map_err(|error| format!("cannot list the restore points: {error}"))?;
    Ok(manifests.iter().filter_map(backup::points::info).collect())
}

async fn preview(mut points: Points, id: u64, scope: RestoreScope) -> Result<Preview, String> {
    let stack = &points.stack.clone();
    points.locate(stack, id).await?;
    let stored = StoredPoint::read(&points, id).await?;
    let cluster = points.job.handle.cluster();
    let changes = Changes::new(&points, &cluster, &stored, &scope).await?;
    changes
        .check_consumers(&points.job.connect().await?, stack)
        .await?;

    Ok(Preview {
        effects: changes.describe(&cluster, stack, &stored),
        new_secrets: new_secrets(&changes),
        volumes: changes.shapes(&stored),
        services: changes.services,
    })
}

async fn preview_copy(mut points: Points, id: u64, name: String) -> Result<Preview, String> {
    points.locate(&points.stack.clone(), id).await?;
    let mut stored = StoredPoint::read(&points, id).await?;
    let cluster = points.job.handle.cluster();
    copy::check_unused(&cluster, &points.job.connect().await?, &name).await?;

    let isolation = Isolation::new(&points.stack, &name);
    let changes = copy::changes(&points, &cluster, &mut stored, isolation).await?;
    let volumes = changes.volumes.iter().map(|name| format!("volume {name}"));
    let topics = changes.topics.iter().map(|name| format!("topic {name}"));
    let created = volumes.chain(topics).map(|what| what + " is created");

    Ok(Preview {
        effects: created.collect(),
        new_secrets: new_secrets(&changes),
        volumes: changes.shapes(&stored),
        services: stored.definition.services,
    })
}

fn new_secrets(changes: &Changes) -> Vec<(String, usize)> {
    let new = changes.secrets.iter().filter(|secret| secret.is_new);
    new.map(|it| (it.name.clone(), it.value.len())).collect()
}
