//! Injects planted bugs of sites: a task does to the managers what the faulty code would do.

use super::Pair;
use cluster_types::site::{Promotion, Site, SiteRole};
use manager_api::Handle;
use state::cluster::SiteChange;
use state::site::SiteCommand;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SiteBug {
    NoWaitForYield,
    EarlyProgress,
    ExportWithoutDeletions,
    NoReturnToCut,
    KeptService,
    WitnessForgets,
    FailoverAboveLimit,
    SkippedHook,
}

pub(super) async fn inject(pair: Pair) {
    let Some(bug) = pair.bug else { return };
    for at in (0..2).cycle() {
        pair.pause(20..80).await;
        let (Some(leader), Some(site)) = (pair.leader(at), pair.site(at)) else {
            continue;
        };
        if let Some(change) = wrong_change(&pair, bug, &leader, &site) {
            let command = SiteCommand {
                step: Some(change.into()),
                ..SiteCommand::default()
            };
            leader.site_command(command, None).await.ok();
        }
    }
}

fn wrong_change(pair: &Pair, bug: SiteBug, leader: &Handle, site: &Site) -> Option<SiteChange> {
    Some(match (bug, site.state.role) {
        (SiteBug::NoReturnToCut, SiteRole::Promoting)
            if site.promotion?.accept_loss && !pair.has_lease =>
        {
            SiteChange::EndPromotion { is_complete: false }
        }
        (SiteBug::FailoverAboveLimit, SiteRole::Standby) if site.witness_problem.is_some() => {
            SiteChange::StartPromotion(Promotion {
                accept_loss: true,
                ..Promotion::default()
            })
        }
        (SiteBug::NoWaitForYield, SiteRole::Promoting) => {
            SiteChange::EndPromotion { is_complete: true }
        }
        (SiteBug::EarlyProgress, SiteRole::Promoting) => SiteChange::Progress {
            synced_ms: Some(pair.wall_ms()),
            primary_revision: 0,
            lag_bytes: 0,
        },
        (SiteBug::KeptService, SiteRole::Standby)
            if leader.cluster().fleet.service("old").is_none() =>
        {
            SiteChange::PutService(service::Spec::new("old", &["run"]).into())
        }
        _ => return None,
    })
}
