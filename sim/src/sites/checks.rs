//! What must hold for two sites.

use super::Pair;
use super::load::Write;
use crate::cluster::Cluster;
use crate::keys::key_history::read_all;
use crate::recovery::shared_objects;
use crate::run::ending::eventually;
use base::types::Consistency;
use cluster_types::site::Failover;
use scenarios::{Failure, Incident, failure};
use std::collections::BTreeSet;
use std::time::Duration;
use workloads::keys::KeyValue;

/// The clients' other leases outlast the run.
const SHORT_LEASE_MS_MAX: u64 = 60_000;

/// Everything that two sites share, apart from topics.
#[derive(PartialEq)]
pub(super) struct Data {
    pub(super) keys: Vec<KeyValue>,
    objects: BTreeSet<String>,
}

pub(super) async fn read(site: &Cluster) -> Option<Data> {
    let objects = shared_objects(site, false).await.ok()?;
    let keys = read_all(&site.leader_handle()?, Consistency::Local).await;
    Some(Data {
        keys: keys.ok()?.kvs,
        objects,
    })
}

/// Without writes, the short leases expire, and both sites have the same data.
pub(super) async fn wait_until_equal(pair: &Pair, primary: usize) -> Result<Data, Failure> {
    eventually(async || {
        pair.pause(400..500).await;
        let is_quiet = pair.pair_state().in_flight == 0;
        let has_short_lease = has_short_lease(&pair.sites[primary]).await;
        let both = read(&pair.sites[primary])
            .await
            .zip(read(&pair.sites[1 - primary]).await);

        let difference = match both.filter(|_| is_quiet) {
            None => "a site cannot be read".to_owned(),
            Some((a, b)) if a.keys != b.keys => "the keys differ".to_owned(),
            Some((a, b)) if a != b => format!("only one has {:?}", &a.objects ^ &b.objects),
            Some(_) if has_short_lease != Some(false) => "a lease does not expire".to_owned(),
            Some((a, _)) => return Ok(a),
        };
        Err(failure!(SitesEqual, "sites_differ: {difference}"))
    })
    .await
}

async fn has_short_lease(site: &Cluster) -> Option<bool> {
    let leases = site.leader_handle()?.leases(None).await.ok()?;
    Some(
        leases
            .iter()
            .any(|lease| lease.ttl_ms <= SHORT_LEASE_MS_MAX),
    )
}

/// Checks the writes of an incident against the final state. `former` was the primary before it.
pub(super) fn check_writes(
    pair: &Pair,
    incident: Incident,
    former: usize,
    printed: Option<Failover>,
    state: &Data,
) -> Result<(), Failure> {
    let writes = pair.take_writes();
    let keeps_roles = matches!(
        incident,
        Incident::WitnessLost
            | Incident::WitnessDiskLost
            | Incident::StandbyLost
            | Incident::LinkLost
            | Incident::ServiceFlaps
            | Incident::RunbookSplitBrain
    );
    if keeps_roles && pair.pair_state().primary != former {
        return Err(failure!(
            SiteFailover,
            "site_failover_wrong: the standby took over in {incident:?}"
        ));
    }
    let loss = printed.and_then(|failover| Some((failover.revision, failover.loss?)));
    let last_old = writes.iter().rfind(|write| write.site == former);
    if let (Some(old), Some(new)) = (last_old, writes.iter().find(|write| write.site != former)) {
        if old.insert.sent > new.insert.acknowledged {
            if pair.has_lease || loss.is_none() {
                return Err(failure!(
                    OnePrimary,
                    "two_primaries: {old:?} was sent after {new:?}"
                ));
            }
            pair.recorder
                .sometimes("both sites accepted writes in mode manual");
        }
        if incident == Incident::Switch {
            let pause_ms = new.acknowledged_ms.saturating_sub(old.acknowledged_ms);
            pair.measure("switch_write_pause_ms", Duration::from_millis(pause_ms));
            pair.recorder.sometimes("sites switched without loss");
        }
    }
    let is_lost = |write: &&Write| !write.insert.is_in(&state.keys);
    let lost: Vec<&Write> = writes.iter().filter(is_lost).collect();
    // The printed time is that of a manager's clock.
    let clock_error_ms = pair.pair_state().clock_error_ms;
    for write in &lost {
        let is_printed = loss.is_some_and(|(revision, loss)| {
            write.site == former
                && write.insert.revision > revision
                && write.acknowledged_ms + clock_error_ms >= loss.since_ms
        });
        if !is_printed {
            return Err(failure!(
                SiteLoss,
                "site_loss_hidden: {write:?} is lost; printed: {printed:?}"
            ));
        }
        pair.recorder.sometimes("a forced failover lost a write");
    }
    if let (Incident::PrimaryLost, Some((_, loss)), Some(last)) = (incident, loss, last_old) {
        // Not the writes that the former primary accepts after its restart.
        let end_ms = printed.map_or(last.acknowledged_ms, |failover| failover.time_ms);
        let times = writes
            .iter()
            .map(|write| write.acknowledged_ms)
            .filter(|ms| *ms < end_ms);
        let window_ms = times.max().unwrap_or(0).saturating_sub(loss.since_ms);
        pair.measure("site_loss_ms", Duration::from_millis(window_ms));
    }
    if let (Some((_, loss)), Some(last)) = (loss, last_old)
        && printed.is_some_and(|failover| failover.is_automatic)
    {
        let window_ms = last.acknowledged_ms.saturating_sub(loss.since_ms);
        pair.measure("automatic_loss_ms", Duration::from_millis(window_ms));
    }
    check_export(pair, &lost)
}

fn check_export(pair: &Pair, lost: &[&Write]) -> Result<(), Failure> {
    let lines = std::mem::take(&mut pair.pair_state().export);
    let history_after = lines
        .first()
        .and_then(|header| header["history_after"].as_u64());
    for write in lost {
        let own = lines
            .iter()
            .filter(|line| line["revision"] == write.insert.revision);
        let keys = |kind: &str| {
            let of_kind = own.clone().filter(|line| line["type"] == kind);
            BTreeSet::from_iter(of_kind.filter_map(|line| line["key"].as_str().map(str::to_owned)))
        };
        let has_all = keys("put") == write.insert.puts && keys("delete") == write.insert.deletes;

        // Of compacted revisions, only the keys that nobody has changed since are left.
        let is_compacted = Some(write.insert.revision) <= history_after;
        if !(has_all || is_compacted && keys("put").contains(&write.insert.key)) {
            return Err(failure!(
                SiteExport,
                "site_export_incomplete: {write:?} is missing"
            ));
        }
    }
    Ok(())
}
