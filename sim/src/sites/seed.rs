//! A standby that is too far behind gets its keys from a backup of the primary.

use super::incidents::fall_behind;
use super::{NAMES, Pair};
use crate::cluster::shell::STORAGE;
use scenarios::{Failure, failure};

/// Attempts to compact the history. A primary whose lease has ended refuses that (seed 20300).
const ATTEMPTS_MAX: usize = 5;

pub(super) async fn run(pair: &Pair, standby: usize) -> Result<(), Failure> {
    let place = format!("{STORAGE} --context");
    let create = format!(
        "backup create --without-secrets {place} {}",
        NAMES[1 - standby]
    );
    let seed = format!("site seed {place} {}", NAMES[standby]);
    // With a recovery key, `site seed` must get the storage keys from the primary.
    if pair.draw(0..2) == 0 {
        let line = format!("backup key --replace --context {}", NAMES[1 - standby]);
        pair.command(&line).await.into_success()?;
    }
    pair.command(&create).await.into_success()?;
    let status = || pair.leader(1 - standby).map(|primary| primary.status());
    let backed_up = pair
        .wait_for("the primary has no leader", status)
        .await?
        .revision;
    for _ in 0..ATTEMPTS_MAX {
        fall_behind(pair, standby).await;
        if status().is_some_and(|status| status.compacted_revision >= backed_up) {
            break;
        }
    }
    let refused = pair
        .command(&seed)
        .await
        .into_refusal("cannot continue this backup");
    refused.map_err(|why| failure!(SitesEqual, "sites_differ: {why}"))?;
    pair.command(&create).await.into_success()?;
    let crash = async {
        pair.pause(0..500).await;
        if pair.draw(0..2) == 0 {
            pair.sites[standby].power_off_leader().await;
        }
    };
    // The copy over the link may end first, and is newer.
    if tokio::join!(pair.command(&seed), crash).0.exit == 0 {
        pair.recorder
            .sometimes("a standby got its keys from a backup");
        pair.show_status(standby).await;
    }
    Ok(())
}
