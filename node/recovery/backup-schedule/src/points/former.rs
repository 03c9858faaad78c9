//! The restore points of the clusters from which this one was restored. They stay in the storages
//! of those clusters ([`backup::successors`]), which this one only reads.
//!
//! A restored cluster continues its log far beyond the lost one's. So the id of a point is unique
//! among all of them, and their order is that of time.

use super::Points;
use crate::job::Job;
use backup::Manifest;
use backup::successors::former_locations;
use base::types::ClusterId;
use operator::backups::{Repository, prune};
use state::ClusterState;
use std::collections::BTreeMap;

pub(super) struct Storages {
    /// The id of this cluster, and those of the former ones.
    lineage: Vec<ClusterId>,
    /// Newest first. They are opened only for a read, so they cannot keep a point from being taken.
    locations: Vec<String>,
    variables: BTreeMap<String, String>,
}

impl Storages {
    pub(super) fn new(
        job: &Job,
        cluster: &ClusterState,
        location: &str,
        variables: &BTreeMap<String, String>,
    ) -> Self {
        let mut lineage = vec![job.handle.status().cluster_id];
        lineage.extend(&cluster.backup.former);

        let locations = former_locations(location, &lineage).into_iter();
        Storages {
            locations: locations.map(str::to_owned).collect(),
            lineage,
            variables: variables.clone(),
        }
    }
}

impl Points {
    /// The points of this stack, oldest first.
    ///
    /// A former storage that is unreadable must not hide the newer points. The list then ends
    /// before that storage, so a restore by time never chooses an older point than it should.
    pub(super) async fn list(&self) -> Result<Vec<Manifest>, String> {
        let own = self.job.handle.status().cluster_id;
        let listed = backup::points::list(&self.repository.storage, own).await;
        let mut manifests = listed.map_err(|error| error.to_string())?;

        for location in &self.former.locations {
            match self.list_former(location).await {
                Ok(older) => manifests.extend(older),
                Err(error) if manifests.is_empty() => return Err(format!("{location}: {error}")),
                Err(error) => {
                    tracing::warn!(%error, location, "cannot list a former cluster's points");
                    break;
                }
            }
        }
        manifests.sort_by_key(|manifest| manifest.index);
        Ok(manifests)
    }

    /// Makes [`Points::repository`] the part of a storage that has the point `id` of `stack`.
    pub(super) async fn locate(&mut self, stack: &str, id: u64) -> Result<(), String> {
        self.repository = self.whole.of_stack(stack);
        for location in &self.former.locations {
            if self.find(id).await?.is_some() {
                break;
            }
            self.repository = self.open_former(location, stack)?;
        }
        Ok(())
    }

    /// The point `id` in [`Points::repository`], unless it was pruned.
    pub(super) async fn find(&self, id: u64) -> Result<Option<Manifest>, String> {
        for cluster in &self.former.lineage {
            let found = backup::points::find(&self.repository.storage, *cluster, id).await;
            if let Some(manifest) = found.map_err(|error| error.to_string())? {
                return Ok(Some(manifest));
            }
        }
        Ok(None)
    }

    async fn list_former(&self, location: &str) -> Result<Vec<Manifest>, String> {
        let repository = self.open_former(location, &self.stack)?;
        let clusters = prune::clusters(&repository).await;

        let mut manifests = Vec::new();
        for cluster in clusters.map_err(|error| error.to_string())? {
            if self.former.lineage.contains(&cluster) {
                let listed = backup::points::list(&repository.storage, cluster).await;
                manifests.extend(listed.map_err(|error| error.to_string())?);
            }
        }
        Ok(manifests)
    }

    fn open_former(&self, location: &str, stack: &str) -> Result<Repository, String> {
        let storage = (self.job.open)(location, &self.former.variables)?;
        let temp_parent = self.whole.temp_parent.clone();
        let whole = Repository::new(storage, temp_parent, self.whole.env.clone());

        whole.keys.add(self.whole.keys.all());
        Ok(whole.of_stack(stack))
    }
}
