//! After an incident, a client of the former primary goes on with its watch and its leases at the
//! site that is the primary now.

use super::load::Write;
use super::{NAMES, Pair};
use crate::cluster::operator::NoJournal;
use base::error::Code;
use base::types::{LeaseId, Revision};
use client::watch::WatchUpdate;
use client::{Client, Range};
use cluster_types::site::Failover;
use rt::TaskGroup;
use scenarios::{Failure, failure};

/// An acknowledged lease that lasts longer than the run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Grant {
    pub(super) site: usize,
    pub(super) id: LeaseId,
    pub(super) acknowledged_ms: u64,
}

/// `former` was the primary before the incident, and `printed` is its failover.
pub(super) async fn check(
    pair: &Pair,
    former: usize,
    printed: Option<Failover>,
) -> Result<(), Failure> {
    let (primary, grants, write) = {
        let mut state = pair.pair_state();
        let write = state.acknowledged.iter().rfind(|it| it.site == former);
        let write = write.cloned();
        (state.primary, std::mem::take(&mut state.grants), write)
    };
    if primary == former {
        return Ok(());
    }
    let host = format!("client-{}-{}", NAMES[former], pair.wall_ms());
    let (env, tasks) = (pair.world.env(&host, NoJournal), TaskGroup::default());
    let client = Client::with_options(
        &env,
        &tasks,
        pair.endpoints(primary),
        pair.sites[primary].access.client_options(),
    );
    if let Some(write) = write {
        resume_watch(pair, &client, &write).await?;
    }
    let loss = printed.and_then(|failover| failover.loss);
    let clock_error_ms = pair.pair_state().clock_error_ms;
    let is_promised = |grant: &&Grant| {
        let latest_ms = grant.acknowledged_ms + clock_error_ms;
        grant.site == former && loss.is_none_or(|loss| latest_ms < loss.since_ms)
    };
    if let Some(grant) = grants.iter().rfind(is_promised) {
        match client.keep_lease(grant.id).await {
            Ok(_) => pair
                .recorder
                .sometimes("a lease was renewed on the other site"),
            Err(error) if error.code.is_retryable() => {}
            Err(error) => {
                return Err(failure!(
                    OldClients,
                    "old_client_misled: {grant:?}: {error}"
                ));
            }
        }
    }
    tasks.stop().await;
    Ok(())
}

/// A watch from the revision of `write` begins with that write, or is refused.
async fn resume_watch(pair: &Pair, client: &Client, write: &Write) -> Result<(), Failure> {
    let (range, from) = (Range::Prefix("w/".into()), Revision(write.revision));
    let watching = async {
        let mut watch = client.watch(&range, Some(from)).await?;
        loop {
            match watch.next().await {
                Ok(WatchUpdate::Progress(revision)) if revision < from => {}
                first => return first,
            }
        }
    };
    let probe = match madsim::time::timeout(super::WAIT_MAX, watching).await {
        Ok(Ok(WatchUpdate::Put(change)))
            if change.record.mod_revision == from
                && change.record.key.as_ref() == Some(&write.key) =>
        {
            "a watch resumed on the other site"
        }
        Ok(Err(error)) if error.code == Code::Compacted => "the other site refused an old watch",
        Ok(Err(error)) if error.code.is_retryable() => return Ok(()),
        other => {
            return Err(failure!(
                OldClients,
                "old_client_misled: a watch from {write:?} gets {other:?}"
            ));
        }
    };
    pair.recorder.sometimes(probe);
    Ok(())
}
