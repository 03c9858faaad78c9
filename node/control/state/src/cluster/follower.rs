//! The rules for a follower: a third site that copies one site of a pair, its source.
//!
//! The pair does not know it, so it renews no lease and must never take over. It has a prefix of
//! its source's history. If a forced failover loses a part of that prefix, the follower is fenced,
//! as a former primary is. It may have the last copy of these changes.

use super::{ClusterState, Pairing, SiteChange};
use base::error::Refusal;
use base::records::{EntryContext, Refused, refuse};
use cluster_types::site::{Loss, REVISION_GAP, Site, SiteRole, SiteState};

/// A follower leaves its pair only if its source has been silent for this time, milliseconds.
const REMOVAL_SILENCE_MS: u64 = 60_000;

/// Refuses a change that would make a follower a member of its pair, or the other way round.
pub(super) fn check(site: &Site, change: &SiteChange, at: EntryContext) -> Result<(), Refused> {
    let (name, peer) = (&site.name, &site.peer.name);
    let silence_ms = at.time_ms.saturating_sub(site.source_heard_ms.unwrap_or(0));
    let has_contact = site.problem.is_none() || silence_ms < REMOVAL_SILENCE_MS;
    let message = match change {
        SiteChange::Pair(new) if new.pair == site.state.pair && !keeps_place(site, new) => {
            if site.is_follower {
                format!("site {name} is a follower, so it cannot be a site of this pair")
            } else {
                format!("site {name} is paired with {peer}: run `site remove` first")
            }
        }
        _ if !site.is_follower => return Ok(()),
        SiteChange::StartPromotion(_) | SiteChange::StartAutomaticPromotion => format!(
            "site {name} is a follower and cannot be promoted: fail over to the standby of the pair"
        ),
        SiteChange::Remove if site.state.role == SiteRole::Fenced => format!(
            "site {name} has writes that were lost in a failover, and would become a second primary: run `site rejoin` first"
        ),
        SiteChange::Remove if has_contact => format!(
            "site {name} was in contact with site {peer} within the last minute, and would become a second primary: remove it only if both sites of the pair are lost"
        ),
        _ => return Ok(()),
    };
    refuse(Refusal::Conflict, message)
}

/// Notes the changes that follow a response of the source.
pub(super) fn note_contact(site: &mut Site, change: &SiteChange, at: EntryContext) {
    use SiteChange::{Observe, Pair, Progress, PutSecret, PutService};
    if site.is_follower && matches!(change, Pair(_) | Observe(_) | Progress { .. }) {
        site.source_heard_ms = Some(at.time_ms);
    }
    if site.is_follower && matches!(change, PutService(_) | PutSecret { .. }) {
        site.catalog_changed_ms = Some(at.time_ms);
    }
}

/// Only a follower may get another peer: the two sites of a pair must watch each other.
fn keeps_place(site: &Site, new: &Pairing) -> bool {
    new.is_follower == site.is_follower
        && (site.is_follower || new.peer.cluster_id == site.peer.cluster_id)
}

impl ClusterState {
    /// Reacts to a failover that the source knows. `revision` is the follower's.
    pub(super) fn observe_source(
        &mut self,
        site: &mut Site,
        source: &SiteState,
        revision: u64,
        at: EntryContext,
    ) {
        let own = &mut site.state;
        let is_following = source.pair == own.pair && own.role == SiteRole::Follower;
        let failover = source
            .failover
            .filter(|failover| failover.epoch > own.epoch);
        let Some(failover) = failover.filter(|_| is_following) else {
            return;
        };
        own.failover = Some(failover);
        let had_copy = site.synced_ms.is_some();
        let lost = failover.revision + 1..failover.revision + REVISION_GAP;
        // Services and secrets have no revisions. What it got later may be lost.
        let changed_ms = site.catalog_changed_ms.take();
        let has_lost = |loss: Loss| lost.contains(&revision) || changed_ms > Some(loss.since_ms);
        if had_copy && failover.loss.is_some_and(has_lost) {
            (own.role, site.synced_ms, site.problem) = (SiteRole::Fenced, None, None);
            return;
        }
        let mut message = format!("site {} follows in epoch {}", site.name, failover.epoch);
        if had_copy && failover.epoch > own.epoch + 1 {
            // The former primary has rejoined since, so its export has what was lost.
            message += ": it has missed a failover, and drops the changes that this has lost";
            site.synced_ms = None;
        }
        own.epoch = failover.epoch;
        self.emit("site.epoch", message, at);
    }
}
