//! The program that managers run when the role of their site changes. It is often slow, and
//! sometimes it hangs until it is killed.

use super::bugs::SiteBug;
use super::{NAMES, Pair};
use crate::planted::PlantedBug;
use crate::run::plan::Plan;
use rand::RngExt;
use rt::net::BoxFuture;
use rt::processes::{Command, ExitInfo, MarkedProcess, ProcessId, ProcessesDriver, Signal};
use rt::{Clock, Env, Instant, Processes};
use scenarios::{Failure, failure};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;
use workloads::salt::Salted;

pub(crate) const TIMEOUT_MS: u64 = 1_000;

/// For each site, role and epoch of the last hook that has started. A clone shares them.
#[derive(Clone, Default)]
pub(crate) struct Hooks(Arc<Mutex<BTreeMap<String, String>>>);

struct Driver {
    hooks: Hooks,
    rng: Mutex<Salted>,
    killed: Arc<Notify>,
    clock: Clock,
    /// Whether [`SiteBug::SkippedHook`] is planted.
    skips: bool,
    started: Mutex<Option<Instant>>,
}

impl Hooks {
    /// The processes of a manager that starts with `env`.
    pub(crate) fn processes(&self, env: &Env, plan: &Plan) -> Processes {
        Arc::new(Driver {
            hooks: self.clone(),
            rng: Mutex::new(Salted::new(&env.rngs, "hooks")),
            killed: Arc::default(),
            clock: env.clock.clone(),
            skips: plan.planted_bug.and_then(PlantedBug::of_sites) == Some(SiteBug::SkippedHook),
            started: Mutex::default(),
        })
    }
}

impl Pair {
    /// Waits until the last hook of each site was for its current role, and has been reported.
    pub(super) async fn wait_for_hooks(&self) -> Result<(), Failure> {
        let is_current = |at: usize| {
            let (site, hooks) = (self.site(at)?, &self.world.hooks.0);
            let last = hooks
                .lock()
                .expect("no panic under this lock")
                .get(NAMES[at])
                .cloned()?;
            let wanted = format!("{} in epoch {}", site.state.role, site.state.epoch);
            let state = self.leader(at)?.cluster();
            let mut events = state.events.values();
            let event = events.rfind(|event| event.kind.starts_with("site.hook_"))?;
            if event.message.contains("killed") {
                self.recorder.sometimes("a hook was killed");
            }
            (last == wanted && event.message.contains(&wanted)).then_some(())
        };
        let failure = failure!(
            SiteHook,
            "site_hook_missed: no hook has run for the current role"
        );
        self.wait_for(failure, || is_current(0).and(is_current(1)))
            .await
    }
}

impl ProcessesDriver for Driver {
    fn start(&self, command: Command) -> BoxFuture<'static, io::Result<ProcessId>> {
        let variable = |name: &str| command.env[name].clone();
        let role = format!(
            "{} in epoch {}",
            variable("SITE_ROLE"),
            variable("SITE_EPOCH")
        );
        let mut last = self.hooks.0.lock().expect("no panic under this lock");
        let (now, timeout) = (self.clock.now(), Duration::from_millis(TIMEOUT_MS));
        let before = self
            .started
            .lock()
            .expect("no panic under this lock")
            .replace(now);
        if !(self.skips && before.is_some_and(|before| now.since(before) < timeout)) {
            last.insert(variable("SITE_NAME"), role);
        }
        Box::pin(std::future::ready(Ok(ProcessId {
            pid: 1,
            group: 1,
            started: 0,
            boot: 0,
        })))
    }

    fn lease(&self, _: Instant) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn signal(&self, _: ProcessId, _: Signal) -> io::Result<()> {
        self.killed.notify_waiters();
        Ok(())
    }

    fn wait(&self, _: ProcessId) -> BoxFuture<'static, ExitInfo> {
        let mut rng = self.rng.lock().expect("no panic under this lock");
        let (hangs, ms) = (rng.random_bool(0.2), rng.random_range(1..TIMEOUT_MS / 2));
        let killed = Arc::clone(&self.killed);
        Box::pin(async move {
            if hangs {
                killed.notified().await;
            } else {
                madsim::time::sleep(Duration::from_millis(ms)).await;
            }
            ExitInfo {
                code: (!hangs).then_some(0),
                ..ExitInfo::default()
            }
        })
    }

    fn marked(&self, _: &str) -> BoxFuture<'static, io::Result<Vec<MarkedProcess>>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }
}
