//! The task of a manager whose cluster is paired with another one: follows the primary, fails over,
//! and keeps the primary's lease.
//!
//! Reading order: [`cluster_types::site`], the roles; [`run`], here; `peer`, requests to the other
//! site; `primary`; `standby` with `catalog`, `leases` and `failover`; `topics` with `rate`; `age`;
//! `chain`, a third site; `discovery`; [`witness`]; [`hook`]. [`state::site`] applies what arrives.
//! `docs/operate/sites.md` is the contract.
//!
//! The task keeps nothing that it cannot read again. It starts anew whenever the role of the site
//! or the leader changes. In a cluster that is not paired, it only waits for changes of the fleet.

mod age;
mod catalog;
mod chain;
mod discovery;
mod failover;
pub mod hook;
mod leases;
mod peer;
mod primary;
mod rate;
mod standby;
mod topics;
pub mod witness;

use base::error::Error;
use base::knobs::Knobs;
use base::sync::lock;
use base::types::{Role, Term};
use broker::ClusterBroker;
use catalog::Catalog;
use cluster_types::site::{PEER_KEY_SECRET, Site, SitePeer, SiteRole, SiteWitness};
use fleet::secret::Secret;
use manager_api::Handle;
use rand_chacha::ChaCha8Rng;
use rand_core::Rng;
use rt::{Env, Instant, TaskGroup};
use state::ClusterState;
use state::cluster::SiteChange;
use state::site::{SiteCommand, SiteStep};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use telemetry::Metrics;

/// Interval at which the task checks its role and updates the metrics.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Failures are reported when they last this long, and then at this interval.
const PROBLEM_DELAY: Duration = Duration::from_secs(3);
/// Longest report of a failure, characters. A part of it comes from the peer.
const PROBLEM_LEN_MAX: usize = 400;

/// Runs until the node stops.
pub async fn run(
    env: Env,
    tasks: TaskGroup,
    knobs: Knobs,
    copy_bytes_per_s: Option<u64>,
    handle: Handle,
    broker: Option<Arc<ClusterBroker>>,
    metrics: Metrics,
) {
    let mut states = handle.subscribe_cluster();
    let (mut catalog, mut catalog_of) = (Catalog::default(), None);
    let nonces = Arc::new(Mutex::new(env.rngs.stream("site.nonces")));
    loop {
        report(&handle, &metrics);
        if states
            .wait_for(|cluster| cluster.site.is_some())
            .await
            .is_err()
        {
            return;
        }
        let cluster = handle.cluster();
        let Some((site, inputs)) = Inputs::of(&handle, &cluster) else {
            continue;
        };
        // Kept when a failover starts, which would otherwise have to read every service again.
        let owner = Some((
            site.state.pair,
            site.peer.cluster_id,
            site.state.epoch,
            inputs.term,
        ));
        if catalog_of != owner {
            (catalog, catalog_of) = (Catalog::default(), owner);
        }
        let context = Context {
            env: env.clone(),
            tasks: tasks.clone(),
            handle: handle.clone(),
            batch_bytes_max: knobs.append_bytes_max,
            copy_bytes_per_s,
            rate_used_until: Mutex::new(env.clock.now()),
            broker: broker.clone(),
            cluster,
            site,
            term: inputs.term,
            peer_heard: Mutex::new(env.clock.now()),
            nonces: Arc::clone(&nonces),
        };
        let changed = async {
            while Inputs::of(&handle, &handle.cluster()).is_some_and(|(_, now)| now == inputs) {
                report(&handle, &metrics);
                env.clock.sleep(CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            biased; // The work never ends by itself.
            () = changed => {}
            () = Box::pin(context.work(&mut catalog)) => {}
            () = Box::pin(discovery::run(&context)) => {}
        }
    }
}

/// What the work of this manager depends on.
#[derive(PartialEq)]
struct Inputs {
    /// Version of the site's role.
    version: u64,
    /// A follower changes its epoch within one role.
    epoch: u64,
    peer: SitePeer,
    witness: Option<SiteWitness>,
    topics: Vec<String>,
    peer_key: Option<Secret>,
    /// The term in which this manager leads.
    term: Option<Term>,
}

impl Inputs {
    fn of(handle: &Handle, cluster: &ClusterState) -> Option<(Arc<Site>, Inputs)> {
        let status = handle.subscribe_status();
        let (site, status) = (cluster.site.clone()?, status.borrow());
        let inputs = Inputs {
            version: site.state.version,
            epoch: site.state.epoch,
            peer: site.peer.clone(),
            witness: site.witness.clone(),
            topics: site.topics.patterns.clone(),
            peer_key: cluster.fleet.secrets.get(PEER_KEY_SECRET).cloned(),
            term: (status.role == Role::Leader).then_some(status.term),
        };
        Some((site, inputs))
    }
}

/// A manager during one role of its site.
struct Context {
    env: Env,
    tasks: TaskGroup,
    handle: Handle,
    batch_bytes_max: u64,
    copy_bytes_per_s: Option<u64>,
    /// What was read so far uses up that rate until this time.
    rate_used_until: Mutex<Instant>,
    /// None if this manager serves no topics.
    broker: Option<Arc<ClusterBroker>>,
    /// The fleet at the start.
    cluster: Arc<ClusterState>,
    /// Its site.
    site: Arc<Site>,
    /// The term in which this manager leads.
    term: Option<Term>,
    /// The last response of the other site, or the start.
    peer_heard: Mutex<Instant>,
    nonces: Arc<Mutex<ChaCha8Rng>>,
}

/// The content of [`PEER_KEY_SECRET`].
struct Credentials {
    api_key: Option<String>,
    witness_token: Option<String>,
}

impl Context {
    async fn work(&self, catalog: &mut Catalog) {
        let (role, leads) = (self.site.state.role, self.term.is_some());
        if role.follows() && leads {
            standby::run(self, catalog).await;
        } else if role.is_active() && (leads || self.site.lease_ms.is_some()) {
            primary::run(self).await;
        }
        std::future::pending().await
    }

    /// Commits a step. It is refused if the leader or the role of the site has changed, so a late
    /// step cannot undo a newer one.
    async fn commit(&self, step: impl Into<SiteStep>) -> Result<(), Error> {
        let command = SiteCommand {
            term: self.term.expect("only the leader commits").0,
            version: self.site.state.version,
            step: Some(step.into()),
        };
        self.handle.site_command(command, None).await.map(drop)
    }

    async fn credentials(&self, cluster: &ClusterState) -> Result<Credentials, Error> {
        let secret = self.handle.open_secret(cluster, PEER_KEY_SECRET).await?;
        let line = |number| {
            let text = str::from_utf8(&secret.as_ref()?.1).ok()?;
            let line = text.lines().nth(number)?;
            (!line.is_empty()).then(|| line.to_owned())
        };
        Ok(Credentials {
            api_key: line(0),
            witness_token: line(1),
        })
    }

    fn has_heard_peer_within(&self, span: Duration) -> bool {
        self.env.clock.now().since(*lock(&self.peer_heard)) < span
    }

    fn nonce(&self) -> [u8; 16] {
        let mut nonce = [0; 16];
        lock(&self.nonces).fill_bytes(&mut nonce);
        nonce
    }
}

/// Writes lasting failures to the state, so that every manager can show them.
#[derive(Default)]
struct Problems {
    /// Start of the failures, or their last report.
    since: Option<Instant>,
    is_witness: bool,
}

impl Problems {
    fn of_witness() -> Self {
        Problems {
            since: None,
            is_witness: true,
        }
    }

    async fn note(&mut self, context: &Context, error: Option<&Error>) {
        let now = context.env.clock.now();
        if error.is_some() && now.since(*self.since.get_or_insert(now)) < PROBLEM_DELAY {
            return;
        }
        self.since = None;
        let problem = error.map(describe);
        let known = context.handle.site().and_then(|site| {
            if self.is_witness {
                site.witness_problem.clone()
            } else {
                site.problem.clone()
            }
        });
        if context.term.is_none() || problem == known {
            return;
        }
        if known.is_none() {
            tracing::warn!(problem, "this site has a problem: see `site status`");
        }
        let change = if self.is_witness {
            SiteChange::WitnessProblem(problem)
        } else {
            SiteChange::Problem(problem)
        };
        // After a failure, a later call reports it.
        context.commit(change).await.ok();
    }
}

/// The report of a failure.
fn describe(error: &Error) -> String {
    let text = error.message.chars();
    let text = text.filter(|character| !character.is_control());
    text.take(PROBLEM_LEN_MAX).collect()
}

fn report(handle: &Handle, metrics: &Metrics) {
    let site = handle.site();
    let standby = site.as_deref().filter(|site| site.state.role.follows());
    let is_fenced = site.iter().any(|site| site.state.role == SiteRole::Fenced);
    let revision = handle.subscribe_status().borrow().revision.0;
    let (seconds, revisions) =
        match standby.map(|site| (site.all_synced_ms(), site.primary_revision)) {
            Some((Some(synced_ms), newest)) => {
                let lag_ms = handle.clock().wall_ms().saturating_sub(synced_ms);
                (lag_ms as f64 / 1e3, newest.saturating_sub(revision))
            }
            Some((None, _)) => (-1.0, 0),
            None if is_fenced => (-1.0, 0),
            None => (0.0, 0),
        };
    metrics.site_lag_seconds.set(seconds);
    metrics.site_lag_revisions.set(revisions as f64);
    let bytes = standby.map_or(0, |site| site.lag_bytes);
    metrics.site_lag_bytes.set(bytes as f64);
    let epoch = site.as_ref().map_or(0, |site| site.state.epoch);
    metrics.site_epoch.set(epoch as f64);
    let has_problem = site.iter().any(|site| site.witness_problem.is_some());
    metrics.site_witness_problem.set(u8::from(has_problem));
    metrics
        .site_primary
        .set(u8::from(site.is_some() && handle.not_primary().is_none()));
}
