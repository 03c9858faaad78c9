//! Deletes the objects that are not used: those before the start of their partition, uploads that
//! were never added, and all of deleted topics.
//!
//! It compares a list of the store with committed state, so nothing must be remembered. What is
//! garbage by an old state is garbage by every later one, so a former leader does no harm.

use super::{INTERVAL, Store};
use crate::local::lock;
use crate::shared::Led;
use base::types::GroupId;
use rt::objects::Error;
use std::collections::BTreeMap;
use stream::remote::ObjectId;

/// Everything is listed again after so many intervals: an upload may arrive late.
const ROUNDS: u32 = 1_200;

pub(crate) struct Sweeper {
    store: Store,
    /// The leader epoch and the first object of each partition at its last sweep.
    swept: BTreeMap<GroupId, (i32, Option<ObjectId>)>,
    /// The number of deleted partitions at their last sweep.
    deleted: Option<u64>,
}

impl Sweeper {
    pub(crate) fn new(store: Store) -> Self {
        Sweeper {
            store,
            swept: BTreeMap::new(),
            deleted: None,
        }
    }

    /// Runs as long as the broker.
    pub(crate) async fn run(mut self) {
        loop {
            for _ in 0..ROUNDS {
                self.store.shared.clock.sleep(INTERVAL).await;
                let mut results = vec![self.sweep_deleted().await];
                for (group, _) in self.store.led() {
                    if let Ok(led) = self.store.shared.led(group) {
                        results.push(self.sweep(&led).await);
                    }
                }
                if let Some(error) = results.into_iter().find_map(Result::err) {
                    tracing::debug!(%error, "cannot delete unused remote objects; will retry");
                }
            }
            (self.swept, self.deleted) = Default::default();
        }
    }

    async fn sweep(&mut self, led: &Led) -> Result<(), Error> {
        let now = {
            let partition = &lock(&led.local.state).partition;
            let first = partition.remote.segments().first();
            (partition.leader_epoch, first.map(|segment| segment.id))
        };
        if self.swept.get(&led.group) != Some(&now) {
            let is_garbage = |id| lock(&led.local.state).partition.is_garbage(id);
            self.delete(led.group, is_garbage).await?;
            self.swept.insert(led.group, now);
        }
        Ok(())
    }

    /// The coordinator of consumer groups does this for the cluster.
    async fn sweep_deleted(&mut self) -> Result<(), Error> {
        let view = self.store.shared.control.view();
        let streams = view.streams();
        let existing = streams.partitions.len() as u64;
        let deleted = Some(streams.counters.groups.saturating_sub(existing));
        if self.deleted == deleted || self.store.shared.offsets().is_err() {
            return Ok(());
        }
        let names = self.store.list(&self.store.cluster_dir()).await?;
        let groups = names.iter().filter_map(|name| name.parse().ok());
        for group in groups.map(GroupId).collect::<Vec<_>>() {
            // This node may not know the newest topics yet.
            if group.0 <= streams.counters.groups && !streams.partitions.contains_key(&group) {
                self.delete(group, |_| true).await?;
            }
        }
        self.deleted = deleted;
        Ok(())
    }

    /// Objects with names that no manager writes stay.
    async fn delete(
        &self,
        group: GroupId,
        is_garbage: impl Fn(ObjectId) -> bool,
    ) -> Result<(), Error> {
        let dir = self.store.dir(group);
        for name in self.store.list(&dir).await? {
            let finished = name.split_once('#').map_or(&*name, |(name, _)| name);
            if ObjectId::parse(finished).is_some_and(&is_garbage) {
                self.store.delete(&format!("{dir}/{name}")).await?;
            }
        }
        Ok(())
    }
}
