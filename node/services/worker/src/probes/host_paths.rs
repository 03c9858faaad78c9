//! Finds out which of the paths and devices that services mount exist on this machine.

use crate::executor::Executor;
use crate::traffic::Catalog;
use base::sync::lock;
use rt::Env;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use worker_protocol::probe::{HOST_PATH_LEN_MAX, HOST_PATHS_MAX};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Heartbeats that repeat a change. Any of them may be lost.
const REPETITIONS: u32 = 3;
/// After those, one in so many heartbeats has the paths, for a leader that has missed them.
const HEARTBEATS_PER_REMINDER: u32 = 30;

#[derive(Default)]
pub(crate) struct HostPaths(Mutex<State>);

#[derive(Default)]
struct State {
    /// None until a service has had a host path.
    existing: Option<BTreeMap<String, bool>>,
    /// Heartbeats since that has changed.
    heartbeats: u32,
}

impl HostPaths {
    /// What the next heartbeat says.
    pub(super) fn next_report(&self) -> Option<BTreeMap<String, bool>> {
        let mut state = lock(&self.0);
        state.heartbeats = state.heartbeats.wrapping_add(1);
        let is_due = state.heartbeats <= REPETITIONS
            || state.heartbeats.is_multiple_of(HEARTBEATS_PER_REMINDER);
        state.existing.as_ref().filter(|_| is_due).cloned()
    }

    /// Runs until the worker stops.
    pub(crate) async fn watch(
        self: Arc<Self>,
        env: Env,
        executor: Arc<dyn Executor>,
        mut catalog: watch::Receiver<Catalog>,
    ) {
        if catalog.wait_for(|it| !wanted(it).is_empty()).await.is_err() {
            return;
        }
        // A path may be on a network file system that hangs.
        let io_thread = env.io_threads.open("host paths");

        loop {
            let paths = wanted(&catalog.borrow());
            let (executor, checked) = (Arc::clone(&executor), paths.clone());
            let check = move || {
                let exists = |path: String| executor.has_host_path(&path).map(|has| (path, has));
                checked.into_iter().filter_map(exists).collect()
            };
            let Ok(existing) = io_thread.run(check).await else {
                return;
            };
            self.update(existing);

            let change = async { catalog.wait_for(|it| wanted(it) != paths).await.is_ok() };
            if let Ok(false) = env.clock.timeout(CHECK_INTERVAL, change).await {
                return;
            }
        }
    }

    fn update(&self, existing: BTreeMap<String, bool>) {
        let mut state = lock(&self.0);
        if state.existing.as_ref() != Some(&existing) {
            state.existing = Some(existing);
            state.heartbeats = 0;
        }
    }
}

fn wanted(catalog: &Catalog) -> BTreeSet<String> {
    let paths = catalog.host_paths();
    let paths = BTreeSet::from_iter(paths.filter(|path| path.len() <= HOST_PATH_LEN_MAX));
    paths.into_iter().take(HOST_PATHS_MAX).cloned().collect()
}
