//! After a failover, a client of the former primary resumes its watch at the new one.

use super::{NAMES, Pair};
use crate::run::ending::RECOVERY_MAX;
use base::error::Code;
use base::types::Revision;
use client::watch::WatchUpdate;
use client::{Client, Range};
use rt::TaskGroup;
use scenarios::{Failure, failure};
use workloads::keys::INSERTED_PREFIX;
use workloads::keys::history::Insert;

/// `former` was the primary before the incident.
pub(super) async fn check(pair: &Pair, former: usize) -> Result<(), Failure> {
    let primary = pair.pair_state().primary;
    let write = pair.loads[former].writes().pop();
    let Some(write) = write.filter(|_| primary != former) else {
        return Ok(());
    };
    let host = format!("client-{}-{}", NAMES[former], pair.wall_ms());
    let site = &pair.sites[primary];
    let tasks = TaskGroup::default();
    let client = site.client(&host, &tasks, site.access.client_options());
    resume_watch(pair, &client, &write).await?;
    tasks.stop().await;
    Ok(())
}

/// A watch from the revision of `write` begins with that write, or is refused.
async fn resume_watch(pair: &Pair, client: &Client, write: &Insert) -> Result<(), Failure> {
    let (range, from) = (
        Range::Prefix(INSERTED_PREFIX.into()),
        Revision(write.revision),
    );
    let watching = async {
        let mut watch = client.watch(&range, Some(from)).await?;
        loop {
            match watch.next().await {
                Ok(WatchUpdate::Progress(revision)) if revision < from => {}
                first => return first,
            }
        }
    };
    let probe = match madsim::time::timeout(RECOVERY_MAX, watching).await {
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
