//! What the leader of a standby does with the primary's lease: it allows the witness to renew it,
//! notices that the primary is silent, and ends the lease for a forced failover.

use crate::peer::conflict;
use crate::witness::{self, Answer, Position, Request};
use crate::{Context, Problems, RETRY_PAUSE};
use base::error::Error;
use cluster_types::site::{Promotion, SiteRole};
use state::cluster::SiteChange;
use std::time::Duration;

/// A forced failover waits for this share of the lease, percent: clocks differ in speed.
const LEASE_WAIT_PERCENT: u32 = 125;

/// Reports to the witness, and starts an automatic failover when it is due. Never ends.
pub(crate) async fn watch(context: &Context) {
    if context.site.witness.is_none() {
        return std::future::pending().await;
    }
    let mut problems = Problems::of_witness();
    loop {
        let result = check(context).await;
        problems.note(context, result.as_ref().err()).await;
        let pause = witness::interval(&context.site);
        context.env.clock.sleep(pause).await;
    }
}

async fn check(context: &Context) -> Result<(), Error> {
    let (cluster, clock) = (context.handle.cluster(), &context.env.clock);
    let site = cluster.site.as_deref();
    let Some(site) = site.filter(|site| site.state.role == SiteRole::Standby) else {
        return Ok(());
    };
    let answer = witness::ask(context, &cluster, Request::report).await?;
    let (Some(lease_ms), Some(synced_ms)) = (site.lease_ms, site.synced_ms) else {
        return Ok(());
    };
    let is_automatic = site
        .witness
        .iter()
        .any(|witness| witness.loss_max_ms.is_some());
    let is_silent = answer.position == Position::of(site)
        && answer.idle_ms >= lease_ms
        && clock.wall_ms().saturating_sub(synced_ms) >= lease_ms
        && !context.has_heard_peer_within(witness::lease(site));
    if !(is_automatic && is_silent) {
        return Ok(());
    }
    let refused = |why| conflict(format!("no automatic failover: {why}"));
    if let Some(why) = site.automatic_refusal(clock.wall_ms()) {
        return Err(refused(why));
    }
    let started = context.commit(SiteChange::StartAutomaticPromotion).await;
    started.map_err(|error| refused(error.message))
}

/// Waits for as long as `promotion` waits for the primary. Returns what ends it then.
pub(crate) async fn wait(context: &Context, promotion: Promotion) -> SiteChange {
    let (clock, site) = (&context.env.clock, &context.site);
    let end = clock.now().plus(Duration::from_millis(promotion.wait_ms));
    if promotion.accept_loss {
        if site.witness.is_some()
            && !promotion.without_witness
            && let Err(reason) = stop_witness(context, end).await
        {
            return SiteChange::CancelPromotion(reason);
        }
        // The role `promoting` is committed and the witness knows it: every lease has started.
        let lease = witness::lease(site);
        clock.sleep(lease * LEASE_WAIT_PERCENT / 100).await;
    }
    clock.sleep_until(end).await;
    SiteChange::EndPromotion { is_complete: false }
}

/// Makes the witness stop renewing. Tries until `end`, and for at least one lease.
async fn stop_witness(context: &Context, end: rt::Instant) -> Result<(), String> {
    let (clock, site) = (&context.env.clock, &context.site);
    let end = end.max(clock.now().plus(witness::lease(site)));
    let Answer { position, idle_ms } = loop {
        match witness::ask(context, &context.cluster, Request::report).await {
            Ok(answer) => break answer,
            Err(error) if clock.now() >= end => return Err(error.message),
            Err(_) => clock.sleep(RETRY_PAUSE).await,
        }
    };
    if position != Position::of(site) {
        return Err("the witness has recorded a newer role for this site".to_owned());
    }
    if !site.is_promotion_automatic {
        return Ok(());
    }
    if Some(idle_ms) < site.lease_ms {
        return Err("the witness has heard from the primary, or has restarted".to_owned());
    }
    let granted_ms = clock.wall_ms().saturating_sub(idle_ms);
    site.automatic_refusal(granted_ms).map_or(Ok(()), Err)
}
