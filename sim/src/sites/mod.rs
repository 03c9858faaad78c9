//! A run with two clusters, a primary and its standby, which an operator controls with the
//! production command line. It judges what needs clients on both sites: one primary, the printed
//! loss, the export and the witness. [`crate::recovery`] judges the copy itself.
//!
//! Reading order: [`simulate`], here; `operator`; `incidents`; `load`, the clients; `checks`;
//! `resume`; `witness`; `hooks`; `chain`, a third site; `seed`; `runbook`; `topics`; `bugs`,
//! planted ones.

pub(crate) mod bugs;
mod chain;
mod checks;
pub(crate) mod hooks;
mod incidents;
mod load;
mod operator;
mod resume;
mod runbook;
mod seed;
mod topics;
mod witness;

use crate::cluster::Cluster;
use crate::env::task::spawn;
use crate::env::world::SimWorld;
use crate::procedure::load::Load;
use crate::procedure::script::Script;
use crate::run::plan::Plan;
use crate::run::report::Report;
use crate::trace::monitoring::{Monitor, SCRAPE_INTERVAL};
use crate::trace::timeline::FaultKind;
use crate::trace::{Level, Recorder};
use cluster_types::site::{Site, SiteRole};
use manager_api::Handle;
use rand::RngExt;
use scenarios::{Failure, Incident, Sites, failure};
use serde_json::Value;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// Measures of these runs: the worst value of all failovers of a kind.
pub(crate) const MEASURES: [&str; 9] = [
    "standby_ready_ms",
    "follower_lag_ms",
    "outage_write_pause_ms",
    "automatic_failover_ms",
    "automatic_loss_ms",
    "switch_write_pause_ms",
    "forced_failover_ms",
    "site_loss_ms",
    "sites_equal_ms",
];
/// Names of the sites. Their managers are `east1`, `east2`, ...
const NAMES: [&str; 2] = ["east", "west"];
const LEASE: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Both sites. A clone is the same pair.
#[derive(Clone)]
struct Pair {
    script: Script,
    sites: [Cluster; 2],
    loads: Arc<[Load; 2]>,
    chain: Option<chain::Chain>,
    settings: Sites,
    has_lease: bool,
    witness: Option<madsim::task::NodeId>,
    bug: Option<bugs::SiteBug>,
    pair_state: Arc<Mutex<PairState>>,
}

impl std::ops::Deref for Pair {
    type Target = Script;

    fn deref(&self) -> &Script {
        &self.script
    }
}

#[derive(Default)]
struct PairState {
    /// The site that was the primary after the last incident.
    primary: usize,
    /// Whether clients write.
    is_writing: bool,
    /// Requests for topics, services and secrets that have not ended.
    in_flight: u32,
    topics: topics::History,
    /// Since when the link between the sites is cut.
    cut_at: Option<Duration>,
    /// The lines of the last file of `site rejoin`.
    export: Vec<Value>,
    /// The most that the wall clock of a manager has been wrong.
    clock_error_ms: u64,
}

pub(crate) async fn simulate(
    plan: &Plan,
    sites: &Sites,
    world: SimWorld,
    recorder: Recorder,
    monitor: Option<Monitor>,
) -> Report {
    let plan = Plan {
        streams: sites.topics,
        two_versions: plan.two_versions || sites.incidents.concat().contains(&Incident::Upgrade),
        ..plan.clone()
    };
    let first = Cluster::start(&plan, NAMES[0], world.clone(), recorder.clone());
    let second = first.start_copy(&plan, NAMES[1]);
    let script = Script::new("sites", first.clone());
    let has_lease = script.progress().rng.random::<f64>() < sites.lease_share || sites.witness;
    let pair = Pair {
        chain: sites.follower.then(|| chain::Chain::start(&first)),
        loads: Arc::new([
            load::of_site(&script, 0, &first),
            load::of_site(&script, 1, &second),
        ]),
        sites: [first, second],
        settings: sites.clone(),
        has_lease,
        witness: sites.witness.then(|| witness::start(&world, &recorder)),
        bug: plan
            .planted_bug
            .and_then(crate::planted::PlantedBug::of_sites),
        script,
        pair_state: Arc::new(Mutex::new(PairState {
            is_writing: true,
            ..PairState::default()
        })),
    };

    pair.follow(&pair.sites, pair.run(sites, monitor)).await;
    pair.rest().await;
    pair.stop_witness();
    pair.finish(&pair.sites).await
}

impl Pair {
    async fn run(&self, sites: &Sites, monitor: Option<Monitor>) -> Result<(), Failure> {
        let delay = Duration::from_millis(sites.delay_ms.at(self.progress().rng.random()) as u64);
        let links = [0, 1].map(|site| [self.links(site), self.witness_links(site)].concat());
        for (from, to) in links.concat() {
            self.world
                .network
                .slow(&from, &to, delay, Duration::from_secs(3_600));
        }
        self.start_clients(0);
        self.linger(200..1_500).await;
        self.pair("").await?;
        self.start_clients(1);
        spawn(self.clone().watch_roles_and_clocks());
        self.settle().await?;
        self.resume();
        if let Some(chain) = &self.chain {
            chain.join(self, delay).await?;
        }
        if let Some(monitor) = &monitor {
            monitor.start(
                [0, 1]
                    .map(|at| (Some(NAMES[at]), self.sites[at].clone()))
                    .into(),
            );
        }
        spawn(bugs::inject(self.clone()));
        for choices in sites.incidents.iter().filter(|choices| !choices.is_empty()) {
            let incident = self.pick(choices);
            self.linger(1_000..2_500).await;
            self.recorder.log(
                "storm",
                Level::Story,
                format!("— {}", incidents::describe(incident)),
            );
            self.recorder.count_fault();
            let looking = spawn(self.clone().look_at_standby());
            let (printed, ()) = tokio::join!(incidents::run(self, incident), chain::disturb(self));
            looking.abort();
            let printed = printed?;
            self.linger(500..1_500).await;
            let former = self.pair_state().primary;
            let state = self.settle().await?;
            if let Err(failure) = resume::check(self, former).await {
                self.recorder.fail(failure);
            }
            checks::check_writes(self, incident, former, printed, &state)?;
            self.resume();
        }
        if monitor.is_some() {
            // Alerts must end.
            madsim::time::sleep(2 * SCRAPE_INTERVAL).await;
        }
        Ok(())
    }

    /// Ends all faults, lets a fenced site rejoin, and waits until both sites are equal. The
    /// clients rest from then on, so the result has all their writes.
    async fn settle(&self) -> Result<checks::Data, Failure> {
        let (healed, cut_at) = (self.recorder.now(), self.pair_state().cut_at.take());
        if let Some(cut_at) = cut_at {
            self.recorder
                .log("storm", Level::Story, "— The network heals.");
            self.recorder.add_fault(
                "net",
                FaultKind::Cut,
                (cut_at, healed),
                "sites are cut apart",
            );
        }
        self.world.network.heal_all();
        self.sites.iter().for_each(Cluster::start_managers);
        self.power_on_witness();
        let (primary, other) = self
            .wait_for(
                failure!(SitesEqual, "sites_differ: no single primary"),
                || {
                    let roles = [self.site(0)?.state, self.site(1)?.state];
                    let primary = roles
                        .iter()
                        .position(|state| state.role == SiteRole::Primary)?;
                    let other = roles[1 - primary].role;
                    matches!(other, SiteRole::Standby | SiteRole::Fenced)
                        .then_some((primary, other))
                },
            )
            .await?;
        let former = std::mem::replace(&mut self.pair_state().primary, primary);
        if other == SiteRole::Fenced {
            self.rejoin(1 - primary).await?;
        }
        self.wait_until_synced(1 - primary).await?;
        self.measure("standby_ready_ms", self.recorder.now() - healed);
        self.rest().await;
        let began = self.recorder.now();
        let state = checks::wait_until_equal(self, primary).await?;
        self.measure("sites_equal_ms", self.recorder.now() - began);
        Box::pin(topics::check(self, former, primary)).await?;
        if let Some(chain) = &self.chain {
            chain.settle(self, &state).await?;
        }
        self.wait_for_hooks().await?;
        Ok(state)
    }

    async fn watch_roles_and_clocks(self) {
        let mut known = [None; 2];
        let names = self.sites.iter().flat_map(Cluster::manager_names);
        let clocks = Vec::from_iter(names.map(|name| rt::Clock::new(self.world.clocks.of(&name))));
        loop {
            for clock in &clocks {
                let error_ms = clock.wall_ms().abs_diff(self.wall_ms());
                let mut state = self.pair_state();
                state.clock_error_ms = state.clock_error_ms.max(error_ms);
            }
            for (at, known) in known.iter_mut().enumerate() {
                let role = self
                    .site(at)
                    .map(|site| (site.state.role, site.state.epoch));
                if let Some((role, epoch)) = role.filter(|role| Some(*role) != *known) {
                    *known = Some((role, epoch));
                    self.recorder.log(
                        NAMES[at],
                        Level::Story,
                        format!("is {role} in epoch {epoch}"),
                    );
                }
            }
            madsim::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the standby says that it has everything up to now.
    async fn wait_until_synced(&self, standby: usize) -> Result<(), Failure> {
        let now_ms = self.wall_ms();
        let is_synced = || {
            self.site(standby)?
                .all_synced_ms()
                .filter(|ms| *ms + self.pair_state().clock_error_ms > now_ms)
        };
        self.wait_for(
            failure!(SitesEqual, "sites_differ: the standby does not catch up"),
            is_synced,
        )
        .await
        .map(drop)
    }

    async fn wait_for<T>(
        &self,
        failure: impl Into<Failure>,
        find: impl Fn() -> Option<T>,
    ) -> Result<T, Failure> {
        self.poll(POLL_INTERVAL, find).await.ok_or_else(|| {
            let mut failure = failure.into();
            failure.text += &format!(": {:?}", [self.site(0), self.site(1)]);
            failure
        })
    }

    fn leader(&self, site: usize) -> Option<Handle> {
        self.sites[site].leader_handle()
    }

    /// The site according to its leader, once that has applied its whole log.
    fn site(&self, site: usize) -> Option<Arc<Site>> {
        let leader = self.leader(site)?;
        let status = leader.status();
        leader
            .site()
            .filter(|_| status.applied_index == status.last_index)
    }

    /// The links from the managers of `site` to those of the other one.
    fn links(&self, site: usize) -> Vec<(String, String)> {
        let [own, other] = [site, 1 - site].map(|site| self.sites[site].manager_names());
        let from = |from: &String| {
            other
                .iter()
                .map(|to| (from.clone(), to.clone()))
                .collect::<Vec<_>>()
        };
        own.iter().flat_map(from).collect()
    }

    /// The links between the managers of `site` and the witness, in both directions.
    fn witness_links(&self, site: usize) -> Vec<(String, String)> {
        let names = self.sites[site].manager_names().into_iter();
        let host = || witness::HOST.to_owned();
        let names = names.filter(|_| self.witness.is_some());
        names
            .flat_map(|name| [(name.clone(), host()), (host(), name)])
            .collect()
    }

    /// A pause between the stages of an incident. Short runs make it shorter.
    async fn linger(&self, ms: std::ops::Range<u64>) {
        madsim::time::sleep(Duration::from_millis(self.draw(ms)) / self.speedup()).await;
    }

    fn speedup(&self) -> u32 {
        self.cluster.plan.scenario.speedup()
    }

    fn pair_state(&self) -> MutexGuard<'_, PairState> {
        self.pair_state.lock().expect("no panic under this lock")
    }
}
