//! Follows the desired state: saves it, connects to peers, and opens and deletes replicas.

use crate::context::{Context, Replica};
use crate::directory::{self, Saved};
use crate::peers::PeerAccess;
use crate::{CLUSTER, divergence, monitor, quarantine, resync, scrub, write_back};
use base::error::Error;
use base::sync::lock;
use base::types::{GroupId, Incarnation, NodeId};
use block_store::Machine;
use cluster_types::storage::{DesiredState, Group, ReplicaReport, ReplicaState};
use host::BOOTSTRAP_POSITION;
use host::groups::Membership;
use raft::eraftpb::ConfState;
use replica::RemovedBefore;
use rt::{Instant, IoThread};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, watch};

const INTERVAL: Duration = Duration::from_secs(1);
/// A replica that cannot be opened for this time is reported as failed.
const FAILED_AFTER: Duration = Duration::from_secs(30);

pub(crate) struct Reconciler {
    context: Arc<Context>,
    access: PeerAccess,
    state: Saved,
    /// The state on the disk. Replicas are created and deleted only by this one.
    durable: Saved,
    credentials_file: PathBuf,
    credentials_checksum: Option<u32>,
    files_thread: IoThread,
    /// Since when replicas cannot be opened.
    closed: BTreeMap<GroupId, Instant>,
}

impl Reconciler {
    pub(crate) fn new(
        context: &Arc<Context>,
        access: PeerAccess,
        saved: Saved,
        credentials_dir: PathBuf,
        files_thread: IoThread,
    ) -> Self {
        Reconciler {
            context: Arc::clone(context),
            access,
            state: saved.clone(),
            durable: saved,
            credentials_file: credentials_dir.join(identity::credentials_file::NAME),
            credentials_checksum: None,
            files_thread,
            closed: BTreeMap::new(),
        }
    }

    pub(crate) async fn run(mut self) {
        let context = Arc::clone(&self.context);
        // Devices can use the other replicas while the log is being read.
        self.check_files().await;
        self.publish_desired();
        let Ok(stored) = context.groups.list().await else {
            return;
        };
        for id in stored {
            let is_known = self.state.desired.groups.iter().any(|group| group.id == id);
            if !is_known && !self.state.deleting.contains(&id) {
                // The saved state was lost.
                self.state.desired.groups.push(Group {
                    id,
                    ..Group::default()
                });
            }
        }
        self.publish_report();
        context.has_started.send_replace(true);

        let mut received = context.received.subscribe();
        let mut has_changed = true;
        loop {
            if has_changed {
                let update = received.borrow_and_update().clone();
                self.accept(update);
            }
            self.add_split_groups();
            self.save().await;
            self.publish_report();
            self.open_replicas().await;
            self.delete_replicas().await;
            has_changed = context
                .env
                .clock
                .timeout(INTERVAL, received.changed())
                .await
                .is_ok();
            self.check_files().await;
        }
    }

    fn accept(&mut self, update: Option<DesiredState>) {
        let me = self.context.me;
        if let Some(desired) = update
            && desired.identity == Some((me, Incarnation(me.0)))
        {
            tracing::debug!(?desired, "the desired state has changed");
            self.state.merge(desired);
        }
        self.publish_desired();
    }

    fn add_split_groups(&mut self) {
        let groups = std::mem::take(&mut *lock(&self.context.split_off));
        for group in groups {
            self.state.add(group);
            self.publish_desired();
        }
    }

    fn publish_desired(&mut self) {
        let desired = Arc::new(self.state.desired.clone());
        self.access.update(&self.context, &desired);
        self.context.desired.send_replace(desired);
    }

    /// Reads the free space, and the certificate, which the worker renews.
    #[expect(clippy::disallowed_methods, reason = "runs on an I/O thread")]
    async fn check_files(&mut self) {
        let (dir, file) = (self.context.dir.clone(), self.credentials_file.clone());
        let job = self
            .files_thread
            .run(move || (store::disk_space(&dir), std::fs::read(file)));
        let Ok((space, pem)) = job.await else { return };
        if let Ok(space) = space {
            self.context.report.send_modify(|report| {
                (report.disk_bytes, report.disk_free_bytes) = (space.size, space.free);
            });
        }
        let Ok(pem) = pem else { return };
        let checksum = crc32c::crc32c(&pem);
        if self.credentials_checksum.replace(checksum) != Some(checksum) {
            match self.access.install(&pem) {
                Ok(()) => self.publish_desired(),
                Err(error) => tracing::warn!(%error, "cannot use the worker's certificate"),
            }
        }
    }

    async fn save(&mut self) {
        for replica in self.context.replicas() {
            let promotion = *lock(&replica.promotion);
            if let Some(id) = promotion
                && !self.state.deleting.contains(&replica.group)
            {
                self.state.promotions.insert(replica.group, id);
            }
        }
        if self.state == self.durable {
            return;
        }
        let (dir, state) = (self.context.dir.clone(), self.state.clone());
        let job = self.files_thread.run(move || directory::save(&dir, &state));
        match job.await {
            Ok(Ok(())) => self.durable = self.state.clone(),
            Ok(Err(error)) => tracing::warn!(%error, "cannot save the placement of volumes"),
            Err(_) => {}
        }
    }

    /// Updates the list of replicas. The monitor of each running one fills in the rest.
    fn publish_report(&self) {
        let (context, durable) = (&self.context, &self.durable);
        let versions = durable
            .desired
            .groups
            .iter()
            .map(|group| (group.id, group.version));
        let deleting = durable.deleting.iter().map(|id| (*id, 0));
        let versions: BTreeMap<GroupId, u64> = deleting.chain(versions).collect();
        let now = context.env.clock.now();
        context.report.send_modify(|report| {
            let before = std::mem::take(&mut report.replicas);
            for (&group, &version) in &versions {
                let known = before.iter().find(|replica| replica.group == group);
                let known = known.filter(|_| context.replica(group).is_some());
                let mut replica = ReplicaReport {
                    group,
                    version: known.map_or(version, |known| known.version),
                    promotion: durable.promotions.get(&group).copied(),
                    ..known.cloned().unwrap_or_default()
                };
                if let Some(since) = self.closed.get(&group) {
                    if context.is_disk_full.load(Ordering::Relaxed) {
                        replica.state = ReplicaState::DiskFull;
                    } else if now.since(*since) >= FAILED_AFTER {
                        replica.state = ReplicaState::Failed;
                    }
                }
                report.replicas.push(replica);
            }
            report.discarded = &durable.desired.discard - &durable.deleting;
        });
    }

    async fn delete_replicas(&mut self) {
        let context = Arc::clone(&self.context);
        for group in &self.durable.deleting & &self.state.deleting {
            let replica = lock(&context.replicas).remove(&group);
            if let Some(replica) = replica {
                replica.tasks.stop().await;
                context.drain_threads().await;
            }
            assert!(self.durable.deleted.contains(&group), "it could vote again");
            if let Err(error) = context.groups.remove(group).await {
                tracing::warn!(%group, %error, "cannot delete a replica; trying again");
                continue;
            }
            tracing::info!(%group, "deleted a replica");
            self.closed.remove(&group);
            self.state.deleting.remove(&group);
            self.save().await;
            self.publish_report();
        }
    }

    async fn open_replicas(&mut self) {
        for group in &self.durable.desired.groups {
            let id = group.id;
            if self.context.replica(id).is_some() || self.durable.deleting.contains(&id) {
                continue;
            }
            let Err(error) = open(&self.context, &self.durable, group).await else {
                self.closed.remove(&id);
                continue;
            };
            let now = self.context.env.clock.now();
            self.closed.entry(id).or_insert_with(|| {
                tracing::warn!(volume = %group.volume, %error, "cannot open a replica; retrying");
                now
            });
        }
    }
}

async fn open(context: &Arc<Context>, saved: &Saved, group: &Group) -> Result<(), Error> {
    let id = group.id;
    assert!(!saved.deleting.contains(&id), "it may be partly deleted");

    // Restored managers may not know of the deletion. Still, an empty replica must not vote.
    let deleted = saved.deleted.contains(&id).then_some(BOOTSTRAP_POSITION);
    let removed = group.removed_before.max(deleted);
    let removed = removed.map(|(index, term)| RemovedBefore { index, term });
    let mut founders: Vec<NodeId> = group.founders.iter().copied().collect();
    if removed.is_some() || !founders.contains(&context.me) {
        founders.clear();
    }
    let voters: Vec<u64> = founders.iter().map(|node| node.0).collect();
    let machine = Machine::new(block_store::Setup {
        cluster: CLUSTER,
        group: id,
        node: context.me,
        group_dir: context.groups.dir(id),
        first: (BOOTSTRAP_POSITION, ConfState::from((voters, Vec::new()))),
        clock: context.env.clock.clone(),
        checkpoint_bytes: context.knobs.stream_unsaved_bytes / 4,
    });
    let status = machine.subscribe();
    let chores = machine.subscribe_chores();
    let lease = machine.lease_timer();
    let machine = Arc::new(Mutex::new(machine));
    let membership = Membership {
        founders,
        removed,
        is_only_member: false,
    };
    context
        .groups
        .open(id, Arc::clone(&machine), membership)
        .await?;
    tracing::info!(group = %id, volume = %group.volume, "opened a replica");
    let replica = Arc::new(Replica {
        group: id,
        machine,
        status,
        chores,
        lease,
        resync: resync::State::default(),
        offers: watch::Sender::default(),
        has_caught_up: Notify::new(),
        tasks: context.env.tasks(),
        may_lead: AtomicBool::new(false),
        leads_until: Mutex::default(),
        promotion: Mutex::new(saved.promotions.get(&id).copied()),
    });
    let replaced = lock(&context.replicas).insert(id, Arc::clone(&replica));
    assert!(replaced.is_none(), "two replicas would share their files");

    let tasks = &replica.tasks;
    tasks.spawn(write_back::run(Arc::clone(context), Arc::clone(&replica)));
    tasks.spawn(scrub::run(Arc::clone(context), Arc::clone(&replica)));
    tasks.spawn(scrub::repair(Arc::clone(context), Arc::clone(&replica)));
    tasks.spawn(resync::run(Arc::clone(context), Arc::clone(&replica)));
    tasks.spawn(divergence::run(Arc::clone(context), Arc::clone(&replica)));
    tasks.spawn(quarantine::run(Arc::clone(context), id));
    tasks.spawn(monitor::run(Arc::clone(context), Arc::clone(&replica)));
    Ok(())
}
