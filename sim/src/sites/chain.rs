//! A third cluster that follows one of the two sites: its faults, its operator, and its checks.

use super::checks::{self, Data};
use super::{NAMES, Pair};
use crate::cluster::Cluster;
use crate::env::task::spawn;
use crate::keys::key_history::read_all;
use crate::run::ending::RECOVERY_MAX;
use crate::run::set_limits;
use crate::trace::Level;
use base::types::Consistency;
use cluster_types::site::{Site, SiteRole};
use kv::command::Put;
use manager_api::Handle;
use scenarios::{Failure, failure};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use workloads::keys::KeyValue;

const NAME: &str = "north";
const EXPORT: &str = "north.jsonl";

/// A clone is the same cluster.
#[derive(Clone)]
pub(super) struct Chain {
    cluster: Cluster,
    state: Arc<Mutex<ChainState>>,
}

#[derive(Default)]
struct ChainState {
    /// The site that it follows. None before the first `site follow`.
    source: Option<usize>,
    /// The site that was the primary before this incident.
    primary: usize,
    /// The keys of writes that the follower has shown since the last incident.
    shown: BTreeSet<String>,
    /// Those that it lacked, although they were older than the age that it stated.
    lacked: BTreeSet<String>,
    /// The last file of its `site rejoin`.
    export: String,
}

impl Chain {
    pub(super) fn start(first: &Cluster) -> Self {
        Chain {
            cluster: first.start_copy(&first.plan, NAME),
            state: Arc::default(),
        }
    }

    /// Makes it follow the standby, and starts its checks.
    pub(super) async fn join(&self, pair: &Pair, delay: Duration) -> Result<(), Failure> {
        if crate::cluster::setup::form(&self.cluster).await.is_err() {
            return Err("the third site has no leader at the start".into());
        }
        set_limits(&self.cluster).await;
        for (from, to) in self.links(pair) {
            let hour = Duration::from_secs(3_600);
            pair.world.network.slow(&from, &to, delay, hour);
        }
        let standby = 1 - pair.pair_state().primary;
        self.state().primary = 1 - standby;
        self.follow(pair, standby).await?;
        spawn(self.clone().watch(pair.clone()));
        let failure = failure!(SitesEqual, "sites_differ: the follower gets no copy");
        pair.wait_for(failure.clone(), || self.site()?.synced_ms)
            .await?;
        pair.pause(2_000..3_000).await;
        let synced_ms = pair.wait_for(failure, || self.site()?.synced_ms).await?;
        let lag_ms = pair.wall_ms().saturating_sub(synced_ms);
        pair.measure("follower_lag_ms", Duration::from_millis(lag_ms));
        self.show_status(pair).await;
        for (line, reason) in [
            ("site failover --accept-loss --to", "cannot be promoted"),
            ("site remove --yes --context", "second primary"),
        ] {
            let printed = pair.command(&format!("{line} {NAME}")).await;
            printed
                .into_refusal(reason)
                .map_err(|why| failure!(OnePrimary, "two_primaries: {why}"))?;
        }
        Ok(())
    }

    async fn follow(&self, pair: &Pair, source: usize) -> Result<(), Failure> {
        let line = format!("site follow --source {} --follower {NAME}", NAMES[source]);
        pair.command(&line).await.into_success()?;
        self.state().source = Some(source);
        Ok(())
    }

    async fn show_status(&self, pair: &Pair) {
        let line = format!("site status --context {NAME}");
        pair.command(&line).await;
    }

    /// Records what the follower shows, and tries to write to it.
    async fn watch(self, pair: Pair) {
        loop {
            pair.pause(100..300).await;
            let Some(leader) = self.cluster.leader_handle() else {
                continue;
            };
            // Before the keys, which must be at least this new.
            let synced_ms = leader.site().and_then(|site| site.synced_ms);
            let Ok(keys) = read_all(&leader, Consistency::Local).await else {
                continue;
            };
            self.note(&pair, &names(&keys.kvs), synced_ms);
            if pair.draw(0..10) == 0 && write(&leader).await {
                return pair.recorder.fail(failure!(
                    OnePrimary,
                    "two_primaries: the follower accepts a write"
                ));
            }
        }
    }

    fn note(&self, pair: &Pair, keys: &BTreeSet<String>, synced_ms: Option<u64>) {
        let mut own = self.state();
        for write in pair.writes() {
            // In mode `manual`, its source may be an old primary that does not know of the new one.
            let is_known = pair.has_lease || write.site == own.primary;
            if keys.contains(&write.insert.key) {
                own.shown.insert(write.insert.key.clone());
            } else if is_known && Some(write.acknowledged_ms) < synced_ms {
                own.lacked.insert(write.insert.key.clone());
            }
        }
    }

    /// After the pair has become equal with `data`: ends the faults of the follower, lets it
    /// rejoin, and checks it.
    pub(super) async fn settle(&self, pair: &Pair, data: &Data) -> Result<(), Failure> {
        let Some(source) = self.state().source else {
            return Ok(());
        };
        self.cluster.start_managers();
        pair.wait_for("no leader", || self.site()).await?;
        if pair.draw(0..4) == 0 && self.follow(pair, 1 - source).await.is_ok() {
            pair.recorder.sometimes("a follower changed its source");
        }
        let (end, primary) = (
            pair.recorder.now() + RECOVERY_MAX,
            pair.pair_state().primary,
        );
        let began_ms = pair.wall_ms();
        loop {
            pair.pause(400..500).await;
            let site = self.site();
            if site.iter().any(|site| site.state.role == SiteRole::Fenced) {
                pair.recorder.sometimes("a follower was fenced");
                self.show_status(pair).await;
                let line = format!("site rejoin --context {NAME} --export {EXPORT}");
                if let Some(text) = pair.command(&line).await.json[EXPORT].as_str() {
                    self.state().export = text.to_owned();
                }
            } else if site.iter().any(|site| site.synced_ms > Some(began_ms)) {
                let own = checks::read(&self.cluster).await;
                if own.is_some() && own == checks::read(&pair.sites[primary]).await {
                    self.state().primary = primary;
                    return self.check(&names(&data.keys));
                }
            }
            if pair.recorder.now() > end {
                return Err(failure!(
                    SitesEqual,
                    "sites_differ: the follower differs: {site:?}"
                ));
            }
        }
    }

    /// `kept` are the keys that the pair has after the incident.
    fn check(&self, kept: &BTreeSet<String>) -> Result<(), Failure> {
        let mut state = self.state();
        let (shown, lacked) = (
            std::mem::take(&mut state.shown),
            std::mem::take(&mut state.lacked),
        );
        let export = std::mem::take(&mut state.export);
        if let Some(key) = lacked.intersection(kept).next() {
            return Err(failure!(
                SiteLoss,
                "site_loss_hidden: the follower lacked {key}, which was older than its stated age"
            ));
        }
        let mut lost = shown.difference(kept);
        match lost.find(|key| !export.contains(&format!("\"{key}\""))) {
            Some(key) => Err(failure!(
                SiteExport,
                "site_export_incomplete: the follower had the lost {key}, and did not export it"
            )),
            None => Ok(()),
        }
    }

    /// The links between its managers and those of the pair, in both directions.
    fn links(&self, pair: &Pair) -> Vec<(String, String)> {
        let mut links = Vec::new();
        for own in self.cluster.manager_names() {
            for other in pair.sites.iter().flat_map(Cluster::manager_names) {
                links.extend([(own.clone(), other.clone()), (other, own.clone())]);
            }
        }
        links
    }

    fn site(&self) -> Option<Arc<Site>> {
        self.cluster.leader_handle()?.site()
    }

    fn state(&self) -> MutexGuard<'_, ChainState> {
        self.state.lock().expect("no panic under this lock")
    }
}

/// In half of all incidents, the follower has a fault too.
pub(super) async fn disturb(pair: &Pair) {
    let Some(chain) = &pair.chain else { return };
    pair.pause(0..3_000).await;
    match pair.draw(0..6) {
        0 => chain.cluster.power_off_managers().await,
        1 => chain.cluster.power_off_leader().await,
        2 => {
            let text = "is CUT OFF from the other sites";
            pair.recorder.log(NAME, Level::Story, text);
            for (from, to) in chain.links(pair) {
                pair.world.network.block(&from, &to);
            }
        }
        _ => {}
    }
}

fn names(keys: &[KeyValue]) -> BTreeSet<String> {
    let name = |kv: &KeyValue| String::from_utf8_lossy(&kv.key).into_owned();
    keys.iter().map(name).collect()
}

/// Whether a write succeeds.
async fn write(leader: &Handle) -> bool {
    let put = Put {
        key: NAME.into(),
        ..Put::default()
    };
    let command = state::command::Command {
        op: Some(state::command::Op::Put(put)),
        ..Default::default()
    };
    let outcome = leader.propose(command, Some(Duration::from_secs(1))).await;
    outcome.is_ok_and(|outcome| !matches!(outcome.done, Some(state::command::Done::Refused(_))))
}
