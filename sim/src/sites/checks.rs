//! What must hold for two sites.

use super::Pair;
use super::load::Write;
use crate::run::ending::eventually;
use base::types::Consistency;
use bytes::Bytes;
use cluster_types::site::Failover;
use kv::command::{Get, KeyValue};
use manager_api::Handle;
use scenarios::{Failure, Incident, failure};
use service::Spec;
use std::collections::BTreeMap;
use std::time::Duration;

/// Everything that two sites share.
#[derive(PartialEq)]
pub(super) struct Data {
    pub(super) keys: Vec<KeyValue>,
    /// Ids and times to live.
    leases: Vec<(u64, u64)>,
    services: BTreeMap<String, Spec>,
    /// Versions and values.
    secrets: BTreeMap<String, (u64, Vec<u8>)>,
}

pub(super) async fn read_keys(
    handle: &Handle,
    start: &'static str,
    end: &'static str,
) -> Option<Vec<KeyValue>> {
    let get = Get {
        key: start.into(),
        range_end: end.into(),
        // Without a limit.
        selection: Some(Default::default()),
        ..Get::default()
    };
    Some(handle.read(get, Consistency::Local, None).await.ok()?.0.kvs)
}

pub(super) async fn read(handle: Option<Handle>) -> Option<Data> {
    let handle = handle?;
    let (state, _) = handle
        .read_cluster(Consistency::Linearizable, None)
        .await
        .ok()?;
    let services = state
        .fleet
        .view
        .services
        .values()
        .filter(|service| !service.removing);
    let services = services.map(|service| {
        (
            service.current.spec.name.clone(),
            (*service.current.spec).clone(),
        )
    });
    let leases = handle.leases(None).await.ok()?;
    let mut secrets = BTreeMap::new();
    for name in state
        .fleet
        .secrets
        .keys()
        .filter(|name| !cluster_types::is_internal_secret(name))
    {
        let (version, value) = handle.open_secret(&state, name).await.ok()??;
        secrets.insert(name.clone(), (version, value.to_vec()));
    }
    Some(Data {
        keys: read_keys(&handle, "a", "z").await?,
        leases: leases
            .iter()
            .map(|lease| (lease.id.0, lease.ttl_ms))
            .collect(),
        services: services.collect(),
        secrets,
    })
}

/// Without writes, the short leases expire, and both sites have the same data.
pub(super) async fn wait_until_equal(pair: &Pair, primary: usize) -> Result<Data, Failure> {
    eventually(async || {
        pair.pause(400..500).await;
        let is_quiet = pair.pair_state().in_flight == 0;
        let both = read(pair.leader(primary))
            .await
            .zip(read(pair.leader(1 - primary)).await);
        let difference = match both.filter(|_| is_quiet) {
            None => "a site cannot be read",
            Some((a, b)) if a.keys != b.keys => "the keys differ",
            Some((a, b)) if a.leases != b.leases => "the leases differ",
            Some((a, b)) if a != b => "the services or secrets differ",
            Some((a, _)) if a.keys.iter().any(|kv| kv.lease != 0) => "a lease does not expire",
            Some((a, _)) => return Ok(a),
        };
        Err(failure!(SitesEqual, "sites_differ: {difference}"))
    })
    .await
}

/// Checks the writes of an incident against the final state. `former` was the primary before it.
pub(super) fn check_writes(
    pair: &Pair,
    incident: Incident,
    former: usize,
    printed: Option<Failover>,
    state: &Data,
) -> Result<(), Failure> {
    let writes = std::mem::take(&mut pair.pair_state().acknowledged);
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
        if old.sent_ms > new.acknowledged_ms {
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
    let kept: BTreeMap<&Bytes, u64> = state
        .keys
        .iter()
        .map(|kv| (&kv.key, kv.mod_revision))
        .collect();
    let is_lost =
        |write: &&Write| kept.get(&Bytes::from(write.key.clone())) != Some(&write.revision);
    let lost: Vec<&Write> = writes.iter().filter(is_lost).collect();
    // The printed time is that of a manager's clock.
    let clock_error_ms = pair.pair_state().clock_error_ms;
    for write in &lost {
        let is_printed = loss.is_some_and(|(revision, loss)| {
            write.site == former
                && write.revision > revision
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
        let has = |kind: &str, key: &str| {
            let mut own = lines
                .iter()
                .filter(|line| line["revision"] == write.revision);
            own.any(|line| line["type"] == kind && line["key"] == key)
        };
        let has_rest =
            has("put", "t/1") && has("put", "t/2") && has("delete", "toggle") == write.has_deleted;
        let is_compacted = Some(write.revision) <= history_after;
        if !(has("put", &write.key) && (has_rest || is_compacted)) {
            return Err(failure!(
                SiteExport,
                "site_export_incomplete: {write:?} is missing"
            ));
        }
    }
    Ok(())
}
