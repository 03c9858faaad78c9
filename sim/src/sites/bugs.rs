//! Injects planted bugs of sites: a task does to the managers what the faulty code would do.

use super::{LEASE, Pair};
use cluster_types::site::{Promotion, Site, SiteRole, SiteState};
use cluster_types::site_topics::TopicChange;
use handle::Handle;
use handle::site::SiteLease;
use kv::site::FeedQuery;
use state::cluster::SiteChange;
use state::site::{SiteCommand, SiteStep};
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SiteBug {
    EndlessLease,
    NoWaitForLease,
    NoWaitForYield,
    EarlyProgress,
    SkippedRevision,
    TornRevision,
    NoFencing,
    ExportWithoutDeletions,
    ExportWithoutOffsets,
    NoWaitForTopics,
    NoReturnToCut,
    EarlyTopicProgress,
    KeptService,
    WrongSecret,
    WitnessForgets,
    WitnessNotAsked,
    FailoverWithoutWitness,
    FailoverAboveLimit,
    SkippedHook,
    FollowerNotFenced,
    FollowerIgnoresSourceLag,
}

pub(super) async fn inject(pair: Pair) {
    let Some(bug) = pair.bug else { return };
    for at in (0..2).cycle() {
        pair.pause(20..80).await;
        if let Some(chain) = &pair.chain {
            chain.inject(&pair, bug).await;
        }
        let (Some(leader), Some(site)) = (pair.leader(at), pair.site(at)) else {
            continue;
        };
        if let Some(step) = wrong_step(&pair, bug, at, &leader, &site).await {
            let command = SiteCommand {
                step: Some(step),
                ..SiteCommand::default()
            };
            leader.site_command(command, None).await.ok();
        }
    }
}

async fn wrong_step(
    pair: &Pair,
    bug: SiteBug,
    at: usize,
    leader: &Handle,
    site: &Site,
) -> Option<SiteStep> {
    let forced = SiteChange::StartPromotion(Promotion {
        accept_loss: true,
        ..Promotion::default()
    });
    let lag = site
        .synced_ms
        .map(|ms| Duration::from_millis(pair.wall_ms().saturating_sub(ms)));
    let change = match (bug, site.state.role) {
        (SiteBug::EndlessLease, SiteRole::Primary) => {
            let SiteState { pair, epoch, .. } = site.state;
            let until = leader.clock().now().plus(Duration::from_secs(60));
            leader.set_site_lease(SiteLease { pair, epoch, until });
            return None;
        }
        (SiteBug::NoWaitForLease, SiteRole::Promoting) => {
            SiteChange::EndPromotion { is_complete: false }
        }
        (SiteBug::NoReturnToCut, SiteRole::Promoting)
            if site.promotion?.accept_loss && !pair.has_lease =>
        {
            SiteChange::EndPromotion { is_complete: false }
        }
        (SiteBug::FailoverWithoutWitness, SiteRole::Standby) if lag > Some(LEASE) => forced,
        (SiteBug::FailoverAboveLimit, SiteRole::Standby) if site.witness_problem.is_some() => {
            forced
        }
        (SiteBug::NoWaitForYield, SiteRole::Promoting) => {
            SiteChange::EndPromotion { is_complete: true }
        }
        (SiteBug::EarlyProgress, SiteRole::Promoting) => SiteChange::Progress {
            synced_ms: Some(pair.wall_ms()),
            primary_revision: 0,
            lag_bytes: 0,
        },
        (SiteBug::NoWaitForTopics, SiteRole::Promoting) => {
            // Only the keys are complete.
            let (primary, revision) = (pair.leader(1 - at)?, leader.status().revision);
            let has_yielded = primary.site()?.state.role == SiteRole::Yielding;
            (has_yielded && primary.status().revision == revision).then_some(())?;
            SiteChange::EndPromotion { is_complete: true }
        }
        (SiteBug::EarlyTopicProgress, SiteRole::Promoting) => {
            let mut copies = site.topics.copies.clone();
            for copy in copies.topics.values_mut() {
                copy.synced_ms = Some(pair.wall_ms());
            }
            SiteChange::Topics(Box::new(TopicChange::Progress {
                patterns: site.topics.patterns.clone(),
                ids: Vec::new(),
                copies,
            }))
        }
        (SiteBug::NoFencing, SiteRole::Primary) if site.state.peer_version != u64::MAX => {
            SiteChange::Observe(SiteState {
                version: u64::MAX,
                ..site.state
            })
        }
        (SiteBug::KeptService, SiteRole::Standby)
            if leader.cluster().fleet.service("old").is_none() =>
        {
            SiteChange::PutService(service::Spec::new("old", &["run"]).into())
        }
        (SiteBug::WrongSecret, SiteRole::Standby) => {
            let (name, value) = ("n0".to_owned(), vec![1].into());
            let version = leader
                .cluster()
                .fleet
                .secrets
                .get(&name)
                .filter(|secret| secret.versions.values().all(|data| data.bytes > 1))?
                .newest();
            let data = leader.seal_secret(&name, version, &value).await.ok()?;
            SiteChange::PutSecret {
                name,
                version,
                data,
                stack: None,
            }
        }
        (SiteBug::SkippedRevision | SiteBug::TornRevision, SiteRole::Standby) => {
            let from = leader.site_feed(FeedQuery::Position).await.ok()?.cursor;
            let query = FeedQuery::Keys {
                from,
                bytes_max: 1 << 20,
            };
            let mut batch = pair.leader(1 - at)?.site_feed(query).await.ok()?.batch;
            batch.events.first()?;
            batch
                .events
                .truncate(usize::from(bug == SiteBug::TornRevision));
            return Some(SiteStep::Keys(Box::new(batch)));
        }
        _ => return None,
    };
    Some(change.into())
}
