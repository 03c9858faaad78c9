//! Runs in which the cluster requires authentication: nodes have certificates, clients and
//! operators have an API key, and all connections use TLS.
//!
//! Reading order: this file, which runs these are and how they get their first key; `tokens`, join
//! tokens; `certificates`, their expiry; `stranger` and `thief`, callers that must be refused;
//! `bugs`, planted bugs.

mod bugs;
mod certificates;
mod stranger;
mod thief;
mod tokens;

pub(crate) use bugs::AccessBug;
pub(crate) use certificates::{let_days_pass, set_clocks_ahead};
pub(crate) use thief::steal_certificate;
pub(crate) use tokens::{join_token, withhold_tokens};

use crate::cluster::{Cluster, ProcessName};
use crate::env::task::{JoinHandle, spawn};
use crate::run::ending::{Attempt, Ending, RECOVERY_MAX, Workload};
use crate::run::plan::Plan;
use crate::run::report::Report;
use base::config::TokenText;
use futures::future::LocalBoxFuture;
use identity::{Fingerprint, admin_key};
use scenarios::{Auth, Failure, failure};
use state::ClusterState;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Numbers of requests that must be refused.
pub const MEASURES: [&str; 4] = [
    "stranger_accepted",
    "stranger_refused",
    "thief_accepted",
    "thief_refused",
];

/// The variable that replaces the drawn auth mode of all runs.
const OVERRIDE: &str = "STORM_AUTH";
pub(crate) const API_KEY: &str = "SEAWORTHY_API_KEY";
const AUTHORITY: &str = "SEAWORTHY_AUTHORITY";
/// Longest time from the first leader until all managers have certificates, and until they know the
/// first API key.
const SETUP_MAX: Duration = Duration::from_secs(30);
const ADMIN_KEY_LIFETIME_MS: u64 = 3_600_000;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The credentials of a run, and what callers without them achieved. A clone shares them.
#[derive(Clone, Default)]
pub struct Access(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The operator's environment. Clients use the same credentials.
    variables: BTreeMap<String, String>,
    stranger: Tally,
    thief: Tally,
    /// Until then, operators give no tokens to managers that have lost their data.
    no_tokens_until: Duration,
    /// Tasks that run until the end.
    tasks: Vec<JoinHandle<()>>,
}

/// Answers to requests that must be refused.
#[derive(Clone, Copy, Default)]
struct Tally {
    accepted: u32,
    refused: u32,
}

impl Access {
    /// The operator's environment variables.
    pub(crate) fn variables(&self) -> BTreeMap<String, String> {
        self.lock().variables.clone()
    }

    /// Exports the API key and the CA, if the output of a command says so.
    pub(crate) fn export(&self, output: &str) {
        for line in output.lines() {
            let assignment = line.trim().strip_prefix("export ");
            if let Some((name @ (API_KEY | AUTHORITY), value)) =
                assignment.and_then(|text| text.split_once('='))
            {
                self.set(name, value);
            }
        }
    }

    pub(crate) fn log_in(&self, key: &str, authority: &str) {
        self.set(API_KEY, key);
        self.set(AUTHORITY, authority);
    }

    /// Default options, with the operator's API key and CA.
    pub(crate) fn client_options(&self) -> client::Options {
        let api_key = self.lock().variables.get(API_KEY).cloned();
        client::Options {
            api_key: api_key.map(TokenText),
            authority: self.authority(),
            ..client::Options::default()
        }
    }

    /// The CA that the operator knows.
    fn authority(&self) -> Option<Fingerprint> {
        self.lock().variables.get(AUTHORITY)?.parse().ok()
    }

    fn set(&self, name: &str, value: &str) {
        let mut state = self.lock();
        state.variables.insert(name.to_owned(), value.to_owned());
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let task = spawn(task);
        self.lock().tasks.push(task);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The auth mode in the environment, if it has one.
pub fn read_override() -> Result<Option<Auth>, String> {
    let value = std::env::var_os(OVERRIDE).unwrap_or_default();
    match &*value.to_string_lossy() {
        "" => Ok(None),
        "off" => Ok(Some(Auth::Off)),
        "required" => Ok(Some(Auth::Required)),
        other => Err(format!("{OVERRIDE} is `{other}`: use `off` or `required`")),
    }
}

/// Replaces a drawn auth mode by that in the environment.
pub(crate) fn apply_override(plan: &mut Plan) {
    // `storm` has refused an invalid value at its start.
    if let Ok(Some(auth)) = read_override()
        && plan.scenario.may_draw_auth()
        && !plan.machines
    {
        plan.auth = auth == Auth::Required;
    }
}

/// Whether the cluster requires authentication at the end of the run.
pub(crate) fn has_auth(plan: &Plan) -> bool {
    plan.auth || plan.scenario.has_auth()
}

/// Starts the stranger, and gets the first API key. Call it when the cluster has its first leader.
pub(crate) async fn start(cluster: &Cluster) -> Result<(), Failure> {
    if !has_auth(&cluster.plan) {
        return Ok(());
    }
    let access = &cluster.access;
    if stranger::is_expected(cluster) {
        cluster.world.network.add_host(stranger::HOST);
        access.spawn(stranger::try_repeatedly(cluster.clone()));
    }
    if cluster.plan.auth {
        cluster.recorder.sometimes("the cluster required TLS");
        let created = create_first_key(cluster).await;
        created.map_err(|why| failure!("no first API key: {why}"))?;
    }
    // `join` and the agents must get their tokens without such help.
    if !cluster.plan.changes_machines() {
        access.spawn(tokens::give_on_request(cluster.clone()));
    }
    if let Some(bug) = AccessBug::of(cluster) {
        access.spawn(bug.inject(cluster.clone()));
    }
    Ok(())
}

/// Makes an admin key with the data directory of a manager.
async fn log_in_as_manager(cluster: &Cluster) -> Result<(), String> {
    if !wait_for_all(cluster, |state| state.access.settings.requires_certificates).await {
        return Err(format!("managers have no certificates after {SETUP_MAX:?}"));
    }
    let name = &cluster.manager_names()[0];
    let credentials = certificates::on_disk(&ProcessName::manager(name));
    let credentials = credentials.ok_or_else(|| format!("{name} has saved no certificate"))?;
    let end_ms = certificates::wall_ms(cluster, name) + ADMIN_KEY_LIFETIME_MS;
    let authority = credentials.trust().root.fingerprint();
    let access = &cluster.access;
    access.log_in(
        &admin_key::create(&credentials, end_ms),
        &authority.to_string(),
    );
    Ok(())
}

/// Creates an admin API key that does not depend on a machine.
async fn create_first_key(cluster: &Cluster) -> Result<(), String> {
    // `init` and `join` have saved a context.
    if !cluster.plan.machines {
        log_in_as_manager(cluster).await?;
    }
    let line = "api-key create operator --all";
    let created = crate::cluster::join::run_until_success(cluster, line, &[]).await;
    created.ok_or("the admin key did not create one")?;
    let has_key = |state: &ClusterState| {
        state
            .access
            .api_keys
            .values()
            .any(|key| key.user.as_str() == "operator")
    };
    if wait_for_all(cluster, has_key).await {
        Ok(())
    } else {
        Err(format!("managers do not know it after {SETUP_MAX:?}"))
    }
}

/// Waits until the state of each manager `holds`; false if that takes too long.
async fn wait_for_all(cluster: &Cluster, holds: impl Fn(&ClusterState) -> bool) -> bool {
    let end = cluster.recorder.now() + SETUP_MAX;
    let has = |name: &String| {
        cluster
            .handle(name)
            .is_some_and(|handle| holds(&handle.cluster()))
    };
    while !cluster.manager_names().iter().all(has) {
        if cluster.recorder.now() >= end {
            return false;
        }
        madsim::time::sleep(POLL_INTERVAL).await;
    }
    true
}

/// The newest state that a running manager has.
fn newest_fleet(cluster: &Cluster) -> Option<Arc<ClusterState>> {
    let names = cluster.member_names().into_iter();
    let states = names.filter_map(|name| Some(cluster.handle(&name)?.cluster()));
    states.max_by_key(|state| state.index)
}

/// The part of the ending for certificates, the stranger and the thief.
pub(crate) struct Authentication(pub(crate) Cluster);

impl Workload for Authentication {
    fn stop(&mut self) -> LocalBoxFuture<'_, ()> {
        // A manager may need a join token to recover.
        Box::pin(async {})
    }

    fn settle(&mut self) -> Attempt<'_> {
        Box::pin(async { certificates::check(&self.0) })
    }

    fn snapshot(&mut self) -> Attempt<'_> {
        Box::pin(stranger::check(&self.0))
    }

    fn judge(self: Box<Self>, ending: &Ending<'_>, report: &mut Report) {
        // A missing certificate may be why an earlier workload has never settled.
        if self.0.recorder.now() >= ending.calm + RECOVERY_MAX
            && let Err(failure) = certificates::check(&self.0)
        {
            self.0.recorder.fail(failure);
        }
        let mut state = self.0.access.lock();
        state.tasks.drain(..).for_each(|task| task.abort());
        let counts = [state.stranger, state.thief].map(|counts| [counts.accepted, counts.refused]);
        for (name, count) in MEASURES.iter().zip(counts.as_flattened()) {
            report.measures.insert((*name).to_owned(), (*count).into());
        }
    }
}

/// A restored cluster has the API keys of its source, and the CA that this had at the backup.
pub(crate) fn log_in_to_copy(copy: &Cluster, source: &Cluster) -> Result<(), Failure> {
    if let Some(key) = source.access.client_options().api_key {
        let own = certificates::on_disk(&ProcessName::manager(&copy.manager_names()[0]));
        let own = own.ok_or("the restored manager has no certificate")?;
        copy.access
            .log_in(&key.0, &own.trust().root.fingerprint().to_string());
    }
    Ok(())
}
