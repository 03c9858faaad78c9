//! A caller without credentials. It tries to write a key, at one manager after the other: with and
//! without TLS, and with an API key that it has made up.
//!
//! It runs only in scenarios whose expectations count its attempts. Generated runs have such
//! callers for every operation: see [`workloads::api`].

use super::{POLL_INTERVAL, newest_fleet};
use crate::cluster::Cluster;
use crate::cluster::operator::NoJournal;
use access::AuthMode;
use api_types::Call;
use api_types::operations::{GetKey, PutKey};
use api_types::params::KEY;
use base::config::TokenText;
use base::error::Code;
use bytes::Bytes;
use client::{Client, Options};
use rand::RngExt;
use rt::TaskGroup;
use scenarios::{Failure, failure};
use std::time::Duration;
use workloads::salt::Salted;

pub(super) const HOST: &str = "stranger";
/// The key that callers without permissions try to write. No client uses it.
const FORBIDDEN_KEY: &str = "forbidden";
/// Number of attempts in the fault phase, and the shortest pause between two.
const ATTEMPTS: (u32, Duration) = (20, Duration::from_secs(1));
const TIMEOUT: Duration = Duration::from_secs(3);
/// A manager may check a change against permissions that are a second old. With a reserve.
const PERMISSIONS_AGE_MAX: Duration = Duration::from_secs(2);

pub(super) fn is_expected(cluster: &Cluster) -> bool {
    let mut expectations = cluster.plan.scenario.expect.iter();
    expectations.any(|expectation| expectation.measure.starts_with("stranger_"))
}

/// The write that callers without permissions try.
pub(super) fn write() -> Call<PutKey> {
    let call = Call::<PutKey>::new().with(&KEY, Bytes::from(FORBIDDEN_KEY));
    call.body(&Bytes::from("1"))
}

/// Makes attempts from when on auth is `required` until the run ends.
pub(super) async fn try_repeatedly(cluster: Cluster) {
    if !cluster.plan.auth {
        let mode = || newest_fleet(&cluster).map(|state| state.access.settings.mode);
        while mode() != Some(AuthMode::Required) {
            madsim::time::sleep(POLL_INTERVAL).await;
        }
        madsim::time::sleep(PERMISSIONS_AGE_MAX).await;
    }
    let mut rng = cluster.world.stream(HOST);
    loop {
        let names = cluster.manager_names();
        let name = &names[rng.random_range(0..names.len())];
        attempt(&cluster, name, draw_options(&cluster, &mut rng)).await;
        madsim::time::sleep(ATTEMPTS.1.max(cluster.plan.duration / ATTEMPTS.0)).await;
    }
}

fn draw_options(cluster: &Cluster, rng: &mut Salted) -> Options {
    let known = cluster.access.client_options();
    // The id of a key is no secret. This is the right key, except for its last character.
    let guess = |TokenText(mut key): TokenText| {
        let other = if key.pop() == Some('0') { '1' } else { '0' };
        key.push(other);
        TokenText(key)
    };
    let api_key = known
        .api_key
        .filter(|key| !key.0.starts_with(identity::admin_key::PREFIX));
    Options {
        api_key: api_key.filter(|_| rng.random_bool(0.3)).map(guess),
        authority: known.authority.filter(|_| rng.random_bool(0.5)),
        ..Options::default()
    }
}

async fn attempt(cluster: &Cluster, name: &str, options: Options) {
    let (env, tasks) = (cluster.world.env(HOST, NoJournal), TaskGroup::default());
    let options = Options {
        timeout: TIMEOUT,
        ..options
    };
    let client = Client::with_options(&env, &tasks, Vec::new(), options);
    match client.call_at(&format!("{name}:8001"), write()).await {
        Ok(_) => {
            cluster.access.lock().stranger.accepted += 1;
            let failure = failure!(
                Strangers,
                "stranger_accepted: {name} wrote a key without a valid API key"
            );
            cluster.recorder.fail(failure);
        }
        Err(error) if error.code == Code::Forbidden => {
            cluster.access.lock().stranger.refused += 1;
            cluster.recorder.sometimes("a stranger was refused");
        }
        // A write with an unknown outcome is found at the end.
        Err(_) => {}
    }
    tasks.stop().await;
}

/// Checks that the key was never written.
pub(super) async fn check(cluster: &Cluster) -> Result<(), Failure> {
    if !is_expected(cluster) {
        return Ok(());
    }
    let leader = cluster.leader().ok_or("no leader at the end")?;
    attempt(cluster, &leader, Options::default()).await;
    let (env, tasks) = (cluster.world.env(HOST, NoJournal), TaskGroup::default());
    let client = Client::with_options(&env, &tasks, Vec::new(), cluster.access.client_options());
    let call = Call::<GetKey>::new().with(&KEY, Bytes::from(FORBIDDEN_KEY));
    let read = client.call_at(&format!("{leader}:8001"), call).await;
    tasks.stop().await;
    match read {
        Err(error) if error.code == Code::NotFound => {}
        Err(error) => return Err(failure!("cannot read the stranger's key: {error}")),
        Ok(_) => cluster
            .recorder
            .fail(failure!(Strangers, "stranger_accepted: its key exists")),
    }
    Ok(())
}
