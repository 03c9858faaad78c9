//! A manager of the primary reads the role of the standby.
//!
//! The read is linearizable. If it returns `standby`, no failover had started when the request was
//! sent. A forced failover waits for longer than a lease from its start. So this manager may
//! acknowledge writes for one lease from the time of sending, by its own monotonic clock.
//! A witness gives the same promise on behalf of the standby.

use crate::peer::{Peer, conflict};
use crate::witness::{self, Request};
use crate::{Context, Problems};
use api_types::Call;
use api_types::operations::ReadSiteState;
use base::error::Error;
use base::types::Consistency;
use cluster_types::site::{SiteRole, SiteState};
use manager_api::site::SiteLease;
use state::cluster::SiteChange;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const TIMEOUT_MAX: Duration = Duration::from_secs(2);

pub(crate) async fn run(context: &Context) {
    tokio::join!(watch_standby(context), watch_witness(context));
}

async fn watch_standby(context: &Context) {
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

    // The standby reports this too, but its version may be too old to show it in its health.
    let level = source.feature_level;
    if level < context.handle.subscribe_status().borrow().feature_level {
        return Err(conflict(format!(
            "site {} has feature level {level}, and copies nothing until it is upgraded",
            context.site.peer.name
        )));
    }
    Ok(())
}

async fn watch_witness(context: &Context) {
    let mut problems = Problems::of_witness();
    while context.site.witness.is_some() {
        let result = renew(context).await;
        problems.note(context, result.as_ref().err()).await;
        let pause = witness::interval(&context.site);
        context.env.clock.sleep(pause).await;
    }
}

async fn renew(context: &Context) -> Result<(), Error> {
    let (handle, sent) = (&context.handle, context.env.clock.now());
    // Linearizable: a manager without a majority must not keep the standby from taking over, and
    // none may ask a witness that was replaced.
    let timeout = Some(witness::lease(&context.site) / 3);
    let (cluster, _) = handle
        .read_cluster(Consistency::Linearizable, timeout)
        .await?;
    let site = cluster.site.as_deref();
    let Some(site) = site.filter(|site| site.state.role.is_active()) else {
        return Ok(());
    };
    let position = witness::ask(context, &cluster, Request::renew)
        .await?
        .position;
    let (pair, epoch) = (site.state.pair, site.state.epoch);
    if position.grants(epoch) {
        let until = sent.plus(witness::lease(site));
        handle.set_site_lease(SiteLease { pair, epoch, until });
        // The standby has cancelled a failover, and the link may be down.
        let has_yielded = site.state.role == SiteRole::Yielding && context.term.is_some();
        if has_yielded && position.version > site.state.peer_version {
            let standby = SiteState {
                role: SiteRole::Standby,
                version: position.version,
                ..site.state
            };
            context.commit(SiteChange::Observe(standby)).await?;
        }
    } else if site.needs_lease() {
        let why = match position.version {
            _ if position.epoch > epoch => "has taken over",
            0 => "has not reached it yet",
            _ => "has started a failover",
        };
        let peer = &site.peer.name;
        return Err(conflict(format!(
            "the witness grants no lease: site {peer} {why}"
        )));
    }
    Ok(())
}
