//! What happens to two sites, and what their operator does.

use super::{LEASE, Pair, load, runbook, seed, witness};
use crate::cluster::operator::HOST;
use crate::trace::Level;
use cluster_types::site::{Failover, Site, SiteRole};
use kv::command::Compact;
use kv::site::{FeedQuery, Phase};
use scenarios::{Failure, Incident, failure};
use state::command::{Command, Op};
use std::time::Duration;
use workloads::injected::FaultKind;

/// Returns the failover that the operator has seen, if any. Faults may remain.
pub(super) async fn run(pair: &Pair, incident: Incident) -> Result<Option<Failover>, Failure> {
    let primary = pair.pair_state().primary;
    let standby = 1 - primary;
    match incident {
        Incident::Switch => return switch(pair, standby).await,
        Incident::CutDuringSwitch | Incident::CrashesDuringSwitch => {
            let (printed, ()) = tokio::join!(pair.fail_over(standby, ""), disturb(pair, incident));
            if printed
                .as_ref()
                .is_err_and(|error| error.text.contains("cancelled"))
            {
                pair.recorder.sometimes("a failover was cancelled");
            }
            return Ok(printed.ok());
        }
        Incident::BothRestart => {
            tokio::join!(
                pair.sites[0].power_off_managers(),
                pair.sites[1].power_off_managers()
            );
            pair.sites[pair.draw(0..2) as usize].start_managers();
            pair.linger(0..5_000).await;
            return Ok(None);
        }
        Incident::AllLinksLost => {
            for site in 0..2 {
                pair.cut(site);
                pair.cut_from_witness(site);
            }
            pair.outage().await;
            return Ok(None);
        }
        Incident::Upgrade => {
            crate::cluster::levels::upgrade(&pair.sites[standby]).await;
            pair.wait_until_synced(standby).await?;
            pair.recorder
                .sometimes("a standby followed a lower feature level");
            // The old primary could not follow afterwards.
            let line = format!("site failover --to {}", super::NAMES[standby]);
            let refused = pair.command(&line).await.into_refusal("could not follow");
            refused.map_err(|why| failure!(SiteFailover, "site_failover_wrong: {why}"))?;
            crate::cluster::levels::upgrade(&pair.sites[primary]).await;
            return Ok(None);
        }
        Incident::StandbyFarBehind => {
            fall_behind(pair, standby).await;
            pair.sites[pair.draw(0..2) as usize]
                .power_off_leader()
                .await;
            return Ok(None);
        }
        Incident::ServiceFlaps => return load::flap_service(pair, primary).await.map(|()| None),
        Incident::StandbySeeded => return seed::run(pair, standby).await.map(|()| None),
        Incident::RunbookPrimaryDead => runbook::primary_dead(pair, standby).await?,
        Incident::RunbookPrimaryAlive => return runbook::primary_alive(pair, standby).await,
        Incident::RunbookSplitBrain => {
            return runbook::split_brain(pair, standby).await.map(|()| None);
        }
        Incident::PrimaryLostDuringCopy => {
            fall_behind(pair, standby).await;
            pair.sites[primary].power_off_managers().await;
        }
        Incident::PrimaryLost => pair.sites[primary].power_off_managers().await,
        Incident::PrimaryCutOff => {
            (0..2).for_each(|site| pair.cut(site));
            let (printed, ()) = tokio::join!(force(pair, standby, ""), pair.restart_witness());
            return printed.map(Some);
        }
        Incident::LinkLostAfterYield => return cut_after_yield(pair, standby).await,
        Incident::WitnessHalfAdded => add_witness_to_primary(pair, standby).await?,
        Incident::PairRemoved => {
            let line = format!("site remove --yes --context {}", super::NAMES[primary]);
            pair.command(&line).await.into_success()?;
            pair.outage().await;
            let site = pair.wait_for("no leader", || pair.site(standby)).await?;
            if site.state.failover.is_some() {
                return Err(failure!(
                    SiteFailover,
                    "site_failover_wrong: the primary has only left the pair"
                ));
            }
            return pair.pair(" --discard").await.map(|()| None);
        }
        Incident::WitnessLost
        | Incident::WitnessDiskLost
        | Incident::StandbyLost
        | Incident::LinkLost => return survive(pair, incident, standby).await.map(|()| None),
        Incident::PrimaryIsolated | Incident::PrimaryFails | Incident::PrimaryLosesMajority => {
            return leave_alone(pair, incident, standby).await.map(Some);
        }
        Incident::PrimaryLostWhileBehind => lose_while_behind(pair, standby).await?,
        Incident::PrimaryAndWitnessLost => return lose_with_witness(pair, standby).await.map(Some),
    }
    force(pair, standby, "").await.map(Some)
}

/// The incident in the words of the handbook.
pub(super) fn describe(incident: Incident) -> &'static str {
    match incident {
        Incident::Switch => "An operator starts a planned failover.",
        Incident::CutDuringSwitch => "The link fails during a planned failover.",
        Incident::CrashesDuringSwitch => "Both leaders crash during a planned failover.",
        Incident::PrimaryLost | Incident::PrimaryFails => "The primary loses power.",
        Incident::PrimaryCutOff | Incident::LinkLost => "The link between the sites fails.",
        Incident::StandbyFarBehind => "The standby is off until it needs a full copy.",
        Incident::PrimaryLostDuringCopy => "The standby needs a full copy, and loses the primary.",
        Incident::ServiceFlaps => "A service is created and removed again and again.",
        Incident::StandbySeeded => "The standby needs a full copy, and gets a backup.",
        Incident::RunbookPrimaryDead => "The primary loses power. An operator follows N-S5.",
        Incident::RunbookPrimaryAlive => "The primary works. An operator follows N-S5.",
        Incident::RunbookSplitBrain => "The link fails. An operator follows N-S2.",
        Incident::BothRestart => "Both sites lose power.",
        Incident::AllLinksLost => "All links between the sites and the witness fail.",
        Incident::Upgrade => "The standby is upgraded, then the primary.",
        Incident::PairRemoved => "An operator removes the pair, and later creates it again.",
        Incident::LinkLostAfterYield => "The link fails when the primary has stopped writes.",
        Incident::WitnessHalfAdded => "Only the primary gets a witness. Then the link fails.",
        Incident::WitnessLost => "The witness loses power.",
        Incident::WitnessDiskLost => "The witness loses its disk.",
        Incident::StandbyLost => "The standby loses power, and the witness restarts.",
        Incident::PrimaryIsolated => "The primary is cut off from the standby and the witness.",
        Incident::PrimaryLosesMajority => "All but one of the primary's managers lose power.",
        Incident::PrimaryLostWhileBehind => "The link fails, and later the primary.",
        Incident::PrimaryAndWitnessLost => "The primary and the witness lose power.",
    }
}

/// A planned failover must succeed, unless messages take longer than it waits.
async fn switch(pair: &Pair, standby: usize) -> Result<Option<Failover>, Failure> {
    let began = pair.recorder.now();
    let result = pair.fail_over(standby, "").await;

    let period = (began, pair.recorder.now());
    let was_lossy = pair.recorder.injected(|faults| {
        (faults.iter()).any(|fault| fault.kind == FaultKind::LossyNetwork && fault.overlaps(period))
    });
    match result {
        Err(error) if was_lossy && error.text.contains("cancelled") => Ok(None),
        result => result.map(Some),
    }
}

async fn force(pair: &Pair, standby: usize, flags: &str) -> Result<Failover, Failure> {
    pair.linger(0..1_000).await;
    let began = pair.recorder.now();
    let flags = format!(" --accept-loss --wait 1s{flags}");
    let printed = pair.fail_over(standby, &flags).await?;
    pair.measure("forced_failover_ms", pair.recorder.now() - began);
    Ok(printed)
}

/// An outage during which the primary must continue.
async fn survive(pair: &Pair, incident: Incident, standby: usize) -> Result<(), Failure> {
    let began = pair.now();
    let outage = pair.outage();
    match incident {
        Incident::StandbyLost => {
            pair.sites[standby].power_off_managers().await;
            pair.restart_witness().await;
        }
        Incident::LinkLost => (0..2).for_each(|site| pair.cut(site)),
        _ => pair.power_off_witness().await,
    }
    outage.await;
    let pause = pair.loads[1 - standby].longest_pause(began, pair.now());
    pair.measure("outage_write_pause_ms", pause);
    pair.show_status(1 - standby).await;
    if incident == Incident::WitnessDiskLost {
        simdisk::disk(witness::HOST).wipe();
        pair.power_on_witness();
        pair.pair("").await?;
        pair.recorder.sometimes("a witness was replaced");
    } else if incident != Incident::WitnessLost {
        pair.recorder
            .sometimes("only the witness renewed the lease");
    }
    Ok(())
}

/// The primary fails, and the standby must take over by itself.
async fn leave_alone(pair: &Pair, incident: Incident, standby: usize) -> Result<Failover, Failure> {
    let (primary, began) = (1 - standby, pair.recorder.now());
    match incident {
        Incident::PrimaryIsolated => {
            (0..2).for_each(|site| pair.cut(site));
            pair.cut_from_witness(primary);
        }
        Incident::PrimaryLosesMajority => {
            let mut names = pair.sites[primary].manager_names();
            names.remove(pair.draw(0..names.len() as u64) as usize);
            for name in names {
                pair.sites[primary].lose_power(&name).await;
            }
        }
        _ => pair.sites[primary].power_off_managers().await,
    }
    let has_taken_over = || {
        let has_written = pair.loads[standby].first_after(began).is_some();
        pair.site(standby)?.state.failover.filter(|_| has_written)
    };
    let failure = failure!(
        SiteFailover,
        "site_failover_wrong: the standby does not take over"
    );
    let failover = pair.wait_for(failure, has_taken_over).await?;
    pair.measure("automatic_failover_ms", pair.recorder.now() - began);
    pair.recorder.sometimes("the standby took over by itself");
    pair.show_status(standby).await;
    Ok(failover)
}

async fn lose_while_behind(pair: &Pair, standby: usize) -> Result<(), Failure> {
    (0..2).for_each(|site| pair.cut(site));
    pair.outage().await;
    pair.sites[1 - standby].power_off_managers().await;
    madsim::time::sleep(3 * LEASE).await;
    let site = pair.wait_for("no leader", || pair.site(standby)).await?;
    pair.show_status(standby).await;
    let is_explained = site
        .witness_problem
        .iter()
        .any(|text| text.contains("could lose"));
    if site.state.role != SiteRole::Standby || !is_explained {
        return Err(failure!(
            SiteFailover,
            "site_failover_wrong: the loss is above the limit: {site:?}"
        ));
    }
    pair.recorder
        .sometimes("the loss was too large for an automatic failover");
    Ok(())
}

async fn lose_with_witness(pair: &Pair, standby: usize) -> Result<Failover, Failure> {
    tokio::join!(
        pair.sites[1 - standby].power_off_managers(),
        pair.power_off_witness()
    );
    match pair.fail_over(standby, " --accept-loss --wait 1s").await {
        Err(error) if error.text.contains("--without-witness") => {}
        other => {
            return Err(failure!(
                SiteFailover,
                "site_failover_wrong: without the witness: {other:?}"
            ));
        }
    }
    pair.recorder
        .sometimes("a failover waited for the witness in vain");
    let printed = force(pair, standby, " --without-witness").await?;
    // The witness must hear of the new epoch before the old primary starts.
    pair.power_on_witness();
    madsim::time::sleep(LEASE).await;
    Ok(printed)
}

async fn cut_after_yield(pair: &Pair, standby: usize) -> Result<Option<Failover>, Failure> {
    let cut = async {
        as_soon_as(pair, 1 - standby, |site| {
            site.state.role == SiteRole::Yielding
        })
        .await;
        (0..2).for_each(|site| pair.cut(site));
    };
    let (printed, ()) = tokio::join!(pair.fail_over(standby, ""), cut);
    if printed.is_err() {
        let continues = || {
            pair.leader(1 - standby)?
                .not_primary()
                .is_none()
                .then_some(())
        };
        pair.wait_for(
            failure!(
                SiteFailover,
                "site_failover_wrong: the primary does not resume"
            ),
            continues,
        )
        .await?;
        pair.recorder.sometimes("the witness ended a yield");
    }
    Ok(printed.ok())
}

async fn add_witness_to_primary(pair: &Pair, standby: usize) -> Result<(), Failure> {
    let [first, second] = [1 - standby, standby].map(|site| super::NAMES[site]);
    pair.command(&format!(
        "site pair --primary {first} --standby {second} --no-witness"
    ))
    .await
    .into_success()?;
    let names = pair.sites[standby].manager_names();
    let interrupt = async {
        as_soon_as(pair, 1 - standby, |site| site.witness.is_some()).await;
        names
            .iter()
            .for_each(|name| pair.world.network.block(HOST, name));
    };
    if tokio::join!(pair.pair(""), interrupt).0.is_err() {
        pair.recorder.sometimes("only the primary got the witness");
    }
    pair.world.network.rejoin(HOST);
    (0..2).for_each(|site| pair.cut(site));
    Ok(())
}

/// Returns within a millisecond after the leader of `site` has this state, or after ten seconds.
async fn as_soon_as(pair: &Pair, site: usize, is_wanted: impl Fn(&Site) -> bool) {
    for _ in 0..10_000 {
        if pair
            .leader(site)
            .and_then(|leader| leader.site())
            .is_some_and(|site| is_wanted(&site))
        {
            return;
        }
        madsim::time::sleep(Duration::from_millis(1)).await;
    }
}

async fn disturb(pair: &Pair, incident: Incident) {
    let first = pair.draw(0..2) as usize;
    for site in [first, 1 - first] {
        pair.pause(0..800).await;
        match incident {
            Incident::CutDuringSwitch => pair.cut(site),
            _ => pair.sites[site].power_off_leader().await,
        }
    }
}

/// Returns at a random moment of the standby's full copy.
pub(super) async fn fall_behind(pair: &Pair, standby: usize) {
    pair.sites[standby].power_off_managers().await;
    pair.linger(2_000..4_000).await;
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
    pair.sites[standby].start_managers();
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
    pub(super) fn cut(&self, site: usize) {
        self.pair_state().cut_at.get_or_insert(self.recorder.now());
        self.recorder.log(
            super::NAMES[site],
            Level::Story,
            "is CUT OFF from the other site",
        );
        for (from, to) in self.links(site) {
            self.world.network.block(&from, &to);
        }
    }

    fn cut_from_witness(&self, site: usize) {
        let name = super::NAMES[site];
        self.recorder
            .log(name, Level::Story, "is CUT OFF from the witness");
        for (from, to) in self.witness_links(site) {
            self.world.network.block(&from, &to);
        }
    }

    /// Completes at the end of an outage that starts now.
    fn outage(&self) -> madsim::time::Sleep {
        let seconds = self.settings.outage_s.at(self.draw(0..1_000) as f64 / 1e3);
        madsim::time::sleep(Duration::from_secs_f64(seconds))
    }
}
