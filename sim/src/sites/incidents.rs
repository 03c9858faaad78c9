//! What happens to two sites, and what their operator does.

use super::Pair;
use crate::trace::Level;
use fleet::site::Failover;
use scenarios::{Crash, Incident};
use simdisk::CrashMode;
use state::command::{Command, Compact, Op};
use state::site::{FeedQuery, Phase};

/// Returns the failover that the operator has seen, if any. Faults may remain.
pub(super) async fn run(pair: &Pair, incident: Incident) -> Result<Option<Failover>, String> {
    let primary = pair.pair_state().primary;
    let standby = 1 - primary;
    match incident {
        Incident::Switch => return pair.fail_over(standby, "").await.map(Some),
        Incident::CutDuringSwitch | Incident::CrashesDuringSwitch => {
            let (printed, ()) = tokio::join!(pair.fail_over(standby, ""), disturb(pair, incident));
            if printed
                .as_ref()
                .is_err_and(|error| error.contains("cancelled"))
            {
                pair.recorder.sometimes("a failover was cancelled");
            }
            return Ok(printed.ok());
        }
        Incident::BothRestart => {
            tokio::join!(pair.power_off(0), pair.power_off(1));
            pair.power_on(pair.draw(0..2) as usize);
            pair.pause(0..5_000).await;
            return Ok(None);
        }
        Incident::StandbyFarBehind => {
            fall_behind(pair, standby).await;
            pair.crash_leader(pair.draw(0..2) as usize).await;
            return Ok(None);
        }
        Incident::PrimaryLostDuringCopy => {
            fall_behind(pair, standby).await;
            pair.power_off(primary).await;
        }
        Incident::PrimaryLost => pair.power_off(primary).await,
        Incident::PrimaryCutOff => (0..2).for_each(|site| pair.cut(site)),
    }
    pair.pause(0..1_000).await;
    let began = pair.recorder.now();
    let printed = pair.fail_over(standby, " --accept-loss --wait 1s").await?;
    pair.measure("forced_failover_ms", pair.recorder.now() - began);
    Ok(Some(printed))
}

async fn disturb(pair: &Pair, incident: Incident) {
    let first = pair.draw(0..2) as usize;
    for site in [first, 1 - first] {
        pair.pause(0..800).await;
        match incident {
            Incident::CutDuringSwitch => pair.cut(site),
            _ => pair.crash_leader(site).await,
        }
    }
}

/// Returns at a random moment of the standby's full copy.
async fn fall_behind(pair: &Pair, standby: usize) {
    pair.power_off(standby).await;
    pair.pause(2_000..4_000).await;
    if let Some(primary) = pair.leader(1 - standby) {
        let revision = primary.status().revision.0;
        let op = Some(Op::Compact(Compact { revision }));
        primary
            .propose(
                Command {
                    op,
                    ..Command::default()
                },
                None,
            )
            .await
            .ok();
    }
    pair.power_on(standby);
    for _ in 0..300 {
        pair.pause(10..30).await;
        if let Some(leader) = pair.leader(standby)
            && let Ok(position) = leader.site_feed(FeedQuery::Position).await
            && position.phase() != Phase::Idle
        {
            pair.recorder.sometimes("a standby was too far behind");
            return pair.pause(0..400).await;
        }
    }
}

impl Pair {
    /// Drops everything that the managers of `site` send to the other site.
    fn cut(&self, site: usize) {
        self.recorder.log(
            super::NAMES[site],
            Level::Story,
            "is CUT OFF from the other site",
        );
        for (from, to) in self.links(site) {
            self.world.network.block(&from, &to);
        }
    }

    async fn crash_leader(&self, site: usize) {
        if let Some(name) = self.sites[site].leader() {
            self.sites[site]
                .end_process(&name, Crash::PowerLoss, CrashMode::LoseAll)
                .await;
        }
    }

    pub(super) async fn power_off(&self, site: usize) {
        for name in self.sites[site].manager_names() {
            self.sites[site]
                .end_process(&name, Crash::PowerLoss, CrashMode::LoseAll)
                .await;
        }
    }

    pub(super) fn power_on(&self, site: usize) {
        for name in self.sites[site].manager_names() {
            self.sites[site].start_process(&name);
        }
    }
}
