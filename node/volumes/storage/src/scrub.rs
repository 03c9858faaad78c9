//! The tasks of a replica that look for corrupt blocks, and fetch them from its peers.

use crate::context::{Context, Replica};
use crate::resync::{fetch, scrub_time, wait_until_applied, with_machine};
use base::error::Error;
use base::types::NodeId;
use block_store::Machine;
use block_store::peer::Request;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The pause after an extent that no peer could repair. It doubles with each round.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// After this many rounds, the pause no longer grows, and changes of members no longer wait.
const STUCK_ROUNDS: u32 = 5;

pub(crate) async fn run(context: Arc<Context>, replica: Arc<Replica>) {
    let (clock, group) = (&context.env.clock, replica.group);
    loop {
        clock.sleep(context.knobs.stream_scrub_pause).await;
        loop {
            let _turn = context.scrub_turn.lock().await;
            match with_machine(&context, &replica, Machine::scrub).await {
                Ok(Some(bytes)) => clock.sleep(scrub_time(&context, bytes)).await,
                result => {
                    tracing::debug!(%group, ?result, "scrub round finished");
                    break;
                }
            }
        }
    }
}

/// Repairs what reads, the scrub and resyncs have found.
pub(crate) async fn repair(context: Arc<Context>, replica: Arc<Replica>) {
    let (mut status, group) = (replica.status.clone(), replica.group);
    let mut chores = replica.chores.clone();
    let mut failed_rounds: u32 = 0;
    loop {
        chores.wait_for(|due| due.needs_repair).await.ok();
        let before = status.borrow().repaired_blocks;
        let result = repair_all(&context, &replica).await;
        let after = status.borrow().clone();
        let (repaired, corrupt) = (after.repaired_blocks - before, after.corrupt_blocks);
        tracing::debug!(%group, ?result, repaired, corrupt, "repair round finished");
        if repaired > 0 {
            tracing::warn!(%group, repaired, "replaced corrupt blocks from another replica");
        }
        failed_rounds = if corrupt == 0 { 0 } else { failed_rounds + 1 };
        if failed_rounds == STUCK_ROUNDS {
            tracing::warn!(%group, corrupt, "no reachable replica has these corrupt blocks");
        }
        let is_stuck = failed_rounds >= STUCK_ROUNDS;
        (replica.resync.is_repair_stuck).store(is_stuck, Ordering::Relaxed);
        // A read may be waiting for a block that is found meanwhile.
        let more = async { (status.wait_for(|now| now.corrupt_blocks > corrupt).await).is_ok() };
        let pause = RETRY_PAUSE * 2_u32.pow(failed_rounds.min(STUCK_ROUNDS));
        context.env.clock.timeout(pause, more).await.ok();
    }
}

async fn repair_all(context: &Context, replica: &Replica) -> Result<(), Error> {
    let mut has_repaired = false;
    for extent in with_machine(context, replica, Machine::corrupt_extents).await? {
        if repair_extent(context, replica, extent).await? {
            has_repaired = true;
        } else {
            context.env.clock.sleep(RETRY_PAUSE).await;
        }
    }
    if has_repaired {
        with_machine(context, replica, Machine::checkpoint).await?;
    }
    Ok(())
}

/// Returns whether the extent is intact now.
pub(crate) async fn repair_extent(
    context: &Context,
    replica: &Replica,
    extent: u32,
) -> Result<bool, Error> {
    let check = move |machine: &mut Machine| machine.repair_request(extent);
    let mut needed = with_machine(context, replica, check).await?;
    // Twice, because lost checksums must arrive before their blocks can be requested.
    for source in context.sources(replica.group).repeat(2) {
        let Some(request) = &needed else { break };
        let result = repair_from(context, replica, source, request).await;
        tracing::debug!(group = %replica.group, extent, %source, ?result, "requested a repair");
        if result.unwrap_or(false) {
            needed = with_machine(context, replica, check).await?;
        }
    }
    Ok(needed.is_none())
}

async fn repair_from(
    context: &Context,
    replica: &Replica,
    source: NodeId,
    request: &Request,
) -> Result<bool, Error> {
    let response = fetch(context, source, replica.group, request, 1).await?;
    wait_until_applied(context, replica, response.version()).await;
    with_machine(context, replica, move |machine| machine.repair(&response)).await
}
