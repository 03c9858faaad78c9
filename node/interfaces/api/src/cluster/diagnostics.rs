//! The recent log and the profiles of this manager.

use crate::Api;
use crate::server::reply::content_response;
use crate::server::request::{ApiRequest, invalid};
use api_types::diagnostics::{ManagerLogAnswer, PROFILE_MS_MAX, ProfileAnswer, ThreadProfile};
use api_types::params::{PROFILE_MS, PROFILE_SECONDS};
use axum::response::Response;
use base::error::{Code, Error};
use http::StatusCode;
use rt::process::{Profile, Profiler, ThreadUsage};
use rt::{Env, IoThread, IoThreads, RecentLog};
use std::cmp::Reverse;
use std::num::NonZeroU64;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};

pub(crate) struct Diagnostics {
    log: RecentLog,
    pub(super) io_threads: IoThreads,
    /// One profile runs at a time, because each has a thread.
    profile_permit: Semaphore,
}

impl Diagnostics {
    pub(crate) fn new(env: &Env) -> Self {
        Diagnostics {
            log: env.recent_log.clone(),
            io_threads: env.io_threads.clone(),
            profile_permit: Semaphore::new(1),
        }
    }

    /// The permit and the thread for a profile.
    fn begin(&self) -> Result<(SemaphorePermit<'_>, IoThread), Error> {
        let permit = self.profile_permit.try_acquire().map_err(|_| {
            let error = no_profile("another profile of this node is running".to_owned());
            error.hint("retry when it has finished")
        })?;
        Ok((permit, self.io_threads.open("profile")))
    }
}

pub(crate) async fn log(call: ApiRequest) -> Result<ManagerLogAnswer, Error> {
    let lines = call.api.diagnostics.log.lines();
    Ok(ManagerLogAnswer { lines })
}

/// Reads the counters of the operating system twice. In between it costs nothing.
pub(crate) async fn profile(call: ApiRequest) -> Result<ProfileAnswer, Error> {
    let (api, duration_ms) = (&call.api, call.required(&PROFILE_MS).get());
    if duration_ms > PROFILE_MS_MAX {
        let message = format!("`duration_ms` must be at most {PROFILE_MS_MAX}");
        return Err(invalid(message));
    }
    let Some(threads) = api.process.threads else {
        let message = "this system does not report per-thread CPU time";
        return Err(Error::new(Code::Conflict, message));
    };
    let (_permit, io_thread) = api.diagnostics.begin()?;
    let before = io_thread.run(threads).await.map_err(stopping)?;
    let began = api.clock.now();
    measure_for(api, duration_ms).await?;
    let after = io_thread.run(threads).await.map_err(stopping)?;
    let took = api.clock.now().since(began);
    Ok(ProfileAnswer {
        duration_ms: u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
        threads: difference(&before, after),
    })
}

pub(crate) async fn cpu_profile(call: ApiRequest) -> Result<Response, Error> {
    let (api, most) = (&call.api, PROFILE_MS_MAX / 1_000);
    let seconds = call.get(&PROFILE_SECONDS).map_or(most, NonZeroU64::get);
    if seconds > most {
        return Err(invalid(format!("`seconds` must be at most {most}")));
    }
    let (_permit, io_thread) = api.diagnostics.begin()?;
    let begun = io_thread.run(profiler(api)?.begin_cpu).await;
    let end = begun.map_err(stopping)?.map_err(no_profile)?;
    measure_for(api, seconds * 1_000).await?;
    pprof_response(io_thread.run(end).await.map_err(stopping)?)
}

pub(crate) async fn heap_profile(call: ApiRequest) -> Result<Response, Error> {
    let (_permit, io_thread) = call.api.diagnostics.begin()?;
    let profile = io_thread.run(profiler(&call.api)?.heap).await;
    pprof_response(profile.map_err(stopping)?)
}

fn profiler(api: &Api) -> Result<Profiler, Error> {
    let why = "profiling needs a manager that runs in its own process, with a binary from the \
               packages or from `cargo build --features profiling`";
    api.process
        .profiler
        .ok_or_else(|| no_profile(why.to_owned()))
}

fn pprof_response(profile: Profile) -> Result<Response, Error> {
    let (kind, body) = ("application/octet-stream", profile.map_err(no_profile)?);
    Ok(content_response(StatusCode::OK, kind, body.into()))
}

fn no_profile(why: String) -> Error {
    Error::new(Code::Conflict, why)
}

pub(super) fn stopping<E>(_: E) -> Error {
    Error::new(Code::ShuttingDown, "this node is stopping")
}

async fn measure_for(api: &Api, duration_ms: u64) -> Result<(), Error> {
    let measuring = api.clock.sleep(Duration::from_millis(duration_ms));
    let measured = api.closing.run_until_cancelled(measuring).await;
    measured.ok_or(()).map_err(stopping)
}

/// What each thread has used between two measurements, the busiest first.
fn difference(before: &[ThreadUsage], after: Vec<ThreadUsage>) -> Vec<ThreadProfile> {
    let used = |thread: ThreadUsage| {
        let old = before.iter().find(|old| old.id == thread.id);
        let since = |ms: fn(&ThreadUsage) -> u64| ms(&thread).saturating_sub(old.map_or(0, ms));
        ThreadProfile {
            id: thread.id,
            user_ms: since(|thread| thread.user_ms),
            system_ms: since(|thread| thread.system_ms),
            delayed_ms: since(|thread| thread.delayed_ms),
            name: thread.name,
        }
    };
    let mut threads: Vec<ThreadProfile> = after.into_iter().map(used).collect();
    threads.sort_by_key(|thread| (Reverse(thread.user_ms + thread.system_ms), thread.id));
    threads
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the test builds its runtime")]
mod tests {
    use super::*;
    use crate::test_server::TestServer;

    #[test]
    fn a_profile_has_only_the_time_between_its_measurements() {
        let thread = |id, user_ms| ThreadUsage {
            id,
            name: String::new(),
            user_ms,
            system_ms: 0,
            delayed_ms: 0,
        };
        let before = [thread(1, 900), thread(2, 50)];
        let threads = difference(&before, vec![thread(1, 910), thread(3, 40)]);
        let used: Vec<_> = threads
            .iter()
            .map(|thread| (thread.id, thread.user_ms))
            .collect();
        assert_eq!(used, [(3, 40), (1, 10)]);
    }

    #[tokio::test]
    async fn profiles_are_limited_in_length_and_number() {
        let world = TestServer::new().await;
        let profile = async |ms: u64| {
            let target = format!("/v1/admin/profile?duration_ms={ms}");
            world.request("GET", &target, b"").await.0
        };
        assert_eq!(profile(PROFILE_MS_MAX + 1).await, 400);
        let (first, second) = futures::join!(profile(1_000), profile(1_000));
        assert_eq!((first.min(second), first.max(second)), (200, 409));
        world.stop().await;
    }

    #[test]
    fn the_recent_log_knows_all_kinds_of_credentials() {
        let prefixes = [
            identity::token::PREFIX,
            identity::api_key::PREFIX,
            identity::admin_key::PREFIX,
            ::secrets::recovery::PREFIX,
        ];
        assert_eq!(prefixes, rt::recent_log::CREDENTIAL_PREFIXES);
    }
}
