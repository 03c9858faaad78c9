//! An operator follows NovaCron's procedures to the letter. Each step must be refused or harmless.

use super::{NAMES, Pair};
use cluster_types::site::Failover;
use scenarios::{Failure, failure};

/// N-S5 makes the primary read-only, waits for 10 s, and promotes whatever the result (N-X7).
/// Returns before the forced failover, the only way that is left.
pub(super) async fn primary_dead(pair: &Pair, standby: usize) -> Result<(), Failure> {
    let (primary, name) = (NAMES[1 - standby], NAMES[standby]);
    pair.sites[1 - standby].power_off_managers().await;
    let steps = [
        (
            format!("cluster read-only on --timeout 2s --context {primary}"),
            "",
        ),
        (
            format!("site failover --to {name} --wait 10s"),
            "may lose the changes since",
        ),
        // A promotion that fences nobody.
        (
            format!("site remove --yes --context {name}"),
            "--accept-loss",
        ),
    ];
    refuse_all(pair, &steps).await
}

/// N-S5 with a primary that responds is a planned failover with a longer pause.
pub(super) async fn primary_alive(
    pair: &Pair,
    standby: usize,
) -> Result<Option<Failover>, Failure> {
    let read_only = |mode| format!("cluster read-only {mode} --context {}", NAMES[1 - standby]);
    pair.command(&read_only("on")).await.into_success()?;
    let printed = pair.fail_over(standby, " --wait 10s").await?;
    pair.command(&read_only("off")).await.into_success()?;
    Ok(Some(printed))
}

/// N-S2 fences the other side, restores the network, and forces a resync (N-X5, N-X6).
pub(super) async fn split_brain(pair: &Pair, standby: usize) -> Result<(), Failure> {
    (0..2).for_each(|site| pair.cut(site));
    pair.pause(4_000..6_000).await;
    for site in 0..2 {
        pair.show_status(site).await;
    }
    let fence = format!("site failover --to {} --wait 2s", NAMES[standby]);
    refuse_all(pair, &[(fence, "cancelled")]).await?;
    pair.world.network.heal_all();
    let resync = |name| format!("site rejoin --discard --timeout 2s --context {name}");
    refuse_all(pair, &NAMES.map(|name| (resync(name), "not fenced"))).await
}

async fn refuse_all(pair: &Pair, steps: &[(String, &str)]) -> Result<(), Failure> {
    for (line, reason) in steps {
        let refused = pair.command(line).await.into_refusal(reason);
        refused.map_err(|why| failure!(SiteFailover, "site_failover_wrong: {why}"))?;
    }
    pair.recorder.sometimes("steps of a runbook were refused");
    Ok(())
}
