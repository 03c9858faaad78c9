//! Divides the disk of this broker among the topics of stacks.

use crate::shared::Shared;
use base::disk_space::{Holding, Ledger, Reserves};
use base::sync::lock;
use base::types::GroupId;
use rt::IoThread;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::DiskSpace;
use stream::topics::stack_of;
use topics::OFFSETS;

/// A full stack may write again when it has this fraction of `Knobs::disk_low_bytes`, and the sizes
/// are reported in steps of at least this much. Each change is an entry in the control log.
const STEP_DIVISOR: u64 = 16;
/// For this many checks after the broker's start, its followers replay their logs and catch up.
/// That is no growth of their stacks. What producers add meanwhile is charged by the leaders.
const RECOVERY_CHECKS: u64 = 60;

/// What the cluster should know: see [`topics::BrokerDetails`].
#[derive(Clone, Default)]
pub(crate) struct StackSpace {
    pub(crate) bytes: BTreeMap<String, u64>,
    pub(crate) full: BTreeSet<String>,
}

#[derive(Default)]
pub(crate) struct Accounts {
    ledger: Ledger<GroupId>,
    /// The last known size of each replica.
    sizes: BTreeMap<GroupId, u64>,
    checks: u64,
}

impl Accounts {
    /// Reads the sizes of the replicas. One whose files are in use keeps its last size, and one
    /// that installs a snapshot has none.
    pub(crate) async fn measure(&mut self, shared: &Shared, thread: &IoThread) {
        let locals: Vec<_> = (lock(&shared.locals).iter())
            .map(|(group, local)| (*group, Arc::clone(local)))
            .collect();
        let mut known = std::mem::take(&mut self.sizes);
        if locals.is_empty() {
            return;
        }

        let measuring = thread.run(move || {
            let sizes = locals.into_iter().filter_map(|(group, local)| {
                let bytes = match local.log.try_lock() {
                    Ok(log) => log.as_ref()?.bytes(),
                    Err(_) => known.remove(&group)?,
                };
                Some((group, bytes))
            });
            sizes.collect()
        });
        self.sizes = measuring.await.unwrap_or_default();
    }

    /// Decides which stacks are full, and leaves that in `shared`.
    pub(crate) fn update(&mut self, shared: &Shared, reserves: Reserves, disk: DiskSpace) {
        let view = shared.control.view();
        let me = shared.control.id();
        self.checks += 1;
        let mut holdings = BTreeMap::new();
        for (group, partition) in view.streams().partitions.iter() {
            if partition.has_replica(me) && partition.topic != OFFSETS {
                let bytes = self.sizes.get(group).copied();
                let is_recovering =
                    self.checks <= RECOVERY_CHECKS && shared.leads(*group).is_none();
                let holding = Holding {
                    stack: stack_of(&partition.topic).unwrap_or_default().to_owned(),
                    bytes: bytes.unwrap_or(0),
                    unwritten_bytes: 0,
                    is_exempt: bytes.is_none() || is_recovering || !partition.voters.contains(&me),
                };
                holdings.insert(*group, holding);
            }
        }
        self.ledger.update(reserves, disk.size, disk.free, holdings);

        let mut published = lock(&shared.stack_space);
        let before = std::mem::take(&mut *published);
        let step = reserves.low_bytes / STEP_DIVISOR;
        for stack in self.ledger.stacks() {
            let held = self.ledger.held(stack);
            let was_full = before.full.contains(stack);
            let quota = view.topic_quota(stack).unwrap_or(u64::MAX);
            let has_space = self.ledger.allowance(stack) > if was_full { step } else { 0 };
            if !has_space || held >= quota {
                published.full.insert(stack.to_owned());
            }

            let reported = before.bytes.get(stack).copied().unwrap_or(0);
            let has_changed = held.abs_diff(reported) > step.max(reported / 8);
            let bytes = if has_changed { held } else { reported };
            if bytes > 0 {
                published.bytes.insert(stack.to_owned(), bytes);
            }
        }
    }
}
