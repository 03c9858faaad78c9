//! A manager of the primary reads the role of the standby.
//!
//! The read is linearizable. If it returns `standby`, no failover had started when the request was
//! sent. A forced failover waits for longer than a lease from its start. So this manager may
//! acknowledge writes for one lease from the time of sending, by its own monotonic clock.

use crate::peer::Peer;
use crate::{Context, Problems};
use api_types::Call;
use api_types::operations::ReadSiteState;
use base::error::Error;
use fleet::site::{SiteChange, SiteRole};
use handle::site::SiteLease;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const TIMEOUT_MAX: Duration = Duration::from_secs(2);

pub(crate) async fn run(context: &Context) {
    // A manager of the standby that does not respond must not use up the lease.
    let share = context
        .site
        .lease_ms
        .map(|ms| Duration::from_millis(ms / 3));
    let mut peer = Peer::new(context, share.unwrap_or(TIMEOUT_MAX).min(TIMEOUT_MAX));
    let mut problems = Problems::default();
    loop {
        let result = poll(context, &mut peer).await;
        problems.note(context, result.as_ref().err()).await;
        context.env.clock.sleep(POLL_INTERVAL).await;
    }
}

async fn poll(context: &Context, peer: &mut Peer<'_>) -> Result<(), Error> {
    let sent = context.env.clock.now();
    let source = peer.call(Call::<ReadSiteState>::new()).await?;
    let state = peer.check_pair(&source)?;
    if let Some(lease_ms) = context
        .site
        .lease_ms
        .filter(|_| state.role == SiteRole::Standby)
    {
        context.handle.set_site_lease(SiteLease {
            pair: state.pair,
            epoch: state.epoch,
            until: sent.plus(Duration::from_millis(lease_ms)),
        });
    }
    let site = context.handle.site();
    if context.term.is_some() && site.is_some_and(|site| site.state.peer_version < state.version) {
        context.commit(SiteChange::Observe(state)).await?;
    }
    Ok(())
}
