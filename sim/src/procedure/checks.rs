//! What must hold after a procedure. The evidence is what clients were told, and what commands
//! have printed.

use super::load::Load;
use super::new_cluster::OldCluster;
use super::{OTHER_CLUSTER_REFUSED, Run};
use crate::keys::key_history::read_all;
use crate::recovery::objects;
use base::types::Consistency;
use manager_api::{Handle, Status};
use scenarios::{Failure, failure};
use std::ops::Range;
use std::time::Duration;
use workloads::keys::KeyValue;
use workloads::keys::history::Insert;

/// What a new cluster must have of the old one.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Promise {
    /// Every write that was acknowledged before this time.
    pub(super) before: Duration,
    /// Every write up to this entry, which the operator has chosen.
    pub(super) chosen_entry: u64,
    /// Every write up to this entry, which the command has printed.
    pub(super) printed_entry: u64,
    /// Whether it must have no write after that entry.
    pub(super) ends_there: bool,
}

pub(super) async fn read_keys(leader: &Handle) -> Result<Vec<KeyValue>, Failure> {
    let read = read_all(leader, Consistency::Linearizable).await;
    Ok(read
        .map_err(|error| failure!("reading the keys: {error}"))?
        .kvs)
}

/// A cluster has all writes that it has acknowledged.
pub(super) fn all_kept(run: &Run, writes: &[Insert], keys: &[KeyValue]) {
    if let Some(lost) = writes.iter().find(|write| !write.is_in(keys)) {
        let failure = failure!(Durability, "acknowledged_writes_lost: {lost:?}");
        run.recorder.fail(failure);
    }
}

/// Stops the clients, and checks that all managers agree and have their last writes. Returns these
/// writes, and all keys.
pub(super) async fn final_state(
    run: &Run,
    load: &Load,
) -> Result<(Vec<Insert>, Vec<KeyValue>), Failure> {
    load.stop().await;
    crate::oracle::checks::converge(&run.cluster).await?;
    crate::oracle::checks::compare_fleets(&run.cluster);
    let (writes, keys) = (load.take_writes(), read_keys(&run.leader().await?.1).await?);
    all_kept(run, &writes, &keys);
    Ok((writes, keys))
}

/// A new cluster has what was promised.
pub(super) fn old_writes(run: &Run, old: &OldCluster, promise: Promise, keys: &[KeyValue]) {
    let lost = || old.writes.iter().filter(|write| !write.is_in(keys));
    let is_promised = |write: &&Insert| {
        write.acknowledged < promise.before || write.index <= promise.chosen_entry
    };
    if let Some(write) = lost().find(is_promised) {
        let failure = failure!(
            RestoreComplete,
            "restore_incomplete: {write:?} is lost; {promise:?}"
        );
        run.recorder.fail(failure);
    }
    let entry = promise.printed_entry;
    if let Some(write) = lost().find(|write| write.index <= entry) {
        let failure = failure!(
            RestoreLoss,
            "restore_loss_hidden: {write:?} is lost; printed: entry {entry}"
        );
        run.recorder.fail(failure);
    }
    let is_late = |write: &&Insert| promise.ends_there && write.index > entry && !write.is_replayed;
    let mut late = old.writes.iter().filter(is_late);
    if let Some(write) = late.find(|write| keys.iter().any(|kv| kv.key == write.key)) {
        let failure = failure!(
            RestoreLoss,
            "restore_loss_hidden: {write:?} is there; printed: entry {entry}"
        );
        run.recorder.fail(failure);
    }
    let first_lost = lost().map(|write| write.acknowledged).min();
    if first_lost.is_some() {
        run.recorder
            .sometimes("writes after the printed entry were lost");
    }
    let loss = first_lost.map(|at| old.ended.saturating_sub(at));
    run.measure("restore_loss_ms", loss.unwrap_or_default());
}

/// No number of the old cluster returns with another meaning.
pub(super) fn counters(run: &Run, old: &OldCluster, writes: &[Insert]) {
    let highest = |of: fn(&Status) -> u64| old.statuses.iter().map(of).max().unwrap_or_default();
    let (revision, index) = (
        highest(|status| status.revision.0),
        highest(|status| status.last_index.0),
    );
    let (term, id) = (
        highest(|status| status.term.0),
        highest(|status| status.id.0),
    );
    let is_reused = |write: &&Insert| write.revision <= revision || write.index <= index;
    let mut applied = writes.iter().filter(|write| !write.is_replayed);
    if let Some(write) = applied.find(is_reused) {
        return run.recorder.fail(failure!(Counters, "counters_reused: {write:?}, but the old cluster had revision {revision} and entry {index}"
        ));
    }
    for (name, new) in run.cluster.statuses() {
        let is_old = old
            .statuses
            .iter()
            .any(|status| status.cluster_id == new.cluster_id);
        if is_old || new.term.0 <= term || new.id.0 <= id {
            return run.recorder.fail(failure!(Counters, "counters_reused: {name} is member {} of cluster {} in term {}; the old cluster had member {id} and term {term}",
                new.id, new.cluster_id, new.term
            ));
        }
    }
}

/// Lets managers of the old cluster run beside the new one for `ms` milliseconds. Connections must
/// be refused, and none of them may become a voter of the new cluster.
pub(super) async fn old_members_are_refused(
    run: &Run,
    names: &[String],
    ms: Range<u64>,
) -> Result<(), Failure> {
    let refusals = || {
        let recorder = &run.recorder;
        recorder.read(|recorded| recorded.probes.get(OTHER_CLUSTER_REFUSED).copied())
    };
    let before = refusals();
    run.pause(ms).await;
    let cluster = run.leader().await?.1.status().cluster_id;
    for name in names {
        let status = run.cluster.handle(name).map(|handle| handle.status());
        if run.is_voter(name) || status.is_some_and(|status| status.cluster_id == cluster) {
            return Err(failure!(
                OldMembers,
                "old_member_accepted: {name} has its old data, and is in cluster {cluster}"
            ));
        }
    }
    // TLS hides a refusal from the simulator.
    let is_refused = || (run.cluster.plan.auth || refusals() > before).then_some(());
    run.wait_for("a refusal of the old cluster", is_refused)
        .await
}

/// Creates a secret. A new cluster must have it, and the services that exist now.
pub(super) async fn create_secret(run: &Run) -> Result<(), Failure> {
    let (_, leader) = run.leader().await?;
    let value = b"made before the backup".to_vec().into();
    let created = leader.put_secret("password", &value, true, None).await;
    created.map_err(|error| failure!("creating a secret: {error}"))?;

    run.state().objects = objects(&run.cluster, false).await?;
    Ok(())
}

/// The new cluster has the services of the old one, and can read its secret.
pub(super) async fn old_objects(run: &Run) -> Result<(), Failure> {
    run.leader().await?;
    let found = objects(&run.cluster, false).await?;
    match run.state().objects.difference(&found).next() {
        Some(lost) => Err(failure!(
            RestoreComplete,
            "restore_incomplete: {lost} is lost"
        )),
        None => Ok(()),
    }
}
