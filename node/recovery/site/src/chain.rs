//! What the leader of a follower does besides the work of a standby. The rules are in
//! `state/src/cluster/follower.rs`.

use crate::Context;
use crate::peer::{Peer, conflict};
use api_types::Call;
use api_types::operations::ReadSiteState;
use api_types::site::SiteSource;
use base::error::Error;
use cluster_types::site::{Site, SiteRole, SiteState};
use state::cluster::SiteChange;

/// Interval at which a follower notes that a source responds which it cannot follow, milliseconds.
const CONTACT_INTERVAL_MS: u64 = 5_000;

/// Refuses a source whose data may not be the primary's.
pub(crate) fn check_source(own: &Site, state: SiteState, source: &SiteSource) -> Result<(), Error> {
    let SiteState { role, epoch, .. } = state;
    let why = match role {
        SiteRole::Follower | SiteRole::Fenced => format!("is {role}"),
        _ if epoch != own.state.epoch => format!("is {role} in epoch {epoch}"),
        _ if source.synced_ms.is_some() => return Ok(()),
        SiteRole::Primary => "has no lease".to_owned(),
        _ => "has no complete copy".to_owned(),
    };
    let name = &own.peer.name;
    Err(conflict(format!(
        "site {name} {why}: see its `site status`"
    )))
}

/// Commits a failover that the source knows, and this follower does not. Until then,
/// [`check_source`] refuses everything. Also commits the contact, for `site remove`.
pub(crate) async fn observe(context: &Context, peer: &mut Peer<'_>) -> Result<(), Error> {
    let source = peer.call(Call::<ReadSiteState>::new()).await?;
    let (state, epoch) = (peer.check_pair(&source)?, context.site.state.epoch);
    let heard_ms = context.handle.site().and_then(|site| site.source_heard_ms);
    let silence_ms = context.env.clock.wall_ms().abs_diff(heard_ms.unwrap_or(0));
    if silence_ms >= CONTACT_INTERVAL_MS
        || state
            .failover
            .is_some_and(|failover| failover.epoch > epoch)
    {
        context.commit(SiteChange::Observe(state)).await?;
    }
    Ok(())
}
