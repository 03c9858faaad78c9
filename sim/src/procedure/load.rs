//! The clients of a procedure. Each write creates a new key, so each one can be found later.

use super::{Run, script};
use crate::cluster::operator::NoJournal;
use crate::env::task::spawn;
use crate::run::endpoints;
use client::{Client, Options, WriteOptions};
use rt::TaskGroup;
use scenarios::Failure;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// Timeout of a write, with its retries.
const TIMEOUT: Duration = Duration::from_secs(2);

/// An acknowledged write.
#[derive(Clone, Debug)]
pub(super) struct Write {
    pub(super) key: String,
    pub(super) index: u64,
    pub(super) revision: u64,
    /// Whether an earlier attempt was applied, and the session has answered.
    pub(super) is_replayed: bool,
    pub(super) sent: Duration,
    pub(super) acknowledged: Duration,
}

/// Some clients with the same endpoints. A clone is the same clients.
#[derive(Clone, Default)]
pub(super) struct Load(Arc<Mutex<LoadState>>);

#[derive(Default)]
struct LoadState {
    /// In the order of their answers.
    writes: Vec<Write>,
    is_stopped: bool,
    running: u32,
}

impl Load {
    /// Starts the clients `<prefix>1`, ... They use only `managers`.
    pub(super) fn start(run: &Run, prefix: &str, managers: &[String]) -> Load {
        let load = Load::default();
        load.state().running = run.cluster.plan.clients;
        for number in 1..=run.cluster.plan.clients {
            let host = format!("{prefix}{number}");
            let writer = write_repeatedly(run.clone(), load.clone(), host, managers.to_vec());
            spawn(writer);
        }
        load
    }

    /// The writes that were acknowledged since the last call.
    pub(super) fn take_writes(&self) -> Vec<Write> {
        std::mem::take(&mut self.state().writes)
    }

    /// When the first write was acknowledged that was sent after `moment`.
    pub(super) fn first_after(&self, moment: Duration) -> Option<Duration> {
        let state = self.state();
        let first = state.writes.iter().find(|write| write.sent >= moment);
        first.map(|write| write.acknowledged)
    }

    /// The longest time without an acknowledged write between two moments.
    pub(super) fn longest_pause(&self, from: Duration, to: Duration) -> Duration {
        let state = self.state();
        let acknowledged = state.writes.iter().map(|write| write.acknowledged);
        script::longest_pause(acknowledged, from..to)
    }

    /// Returns when the last write has ended.
    pub(super) async fn stop(&self, run: &Run) -> Result<(), Failure> {
        self.state().is_stopped = true;
        let has_ended = || (self.state().running == 0).then_some(());
        run.wait_for("the end of the clients", has_ended).await
    }

    fn state(&self) -> MutexGuard<'_, LoadState> {
        self.0.lock().expect("no panic under this lock")
    }
}

async fn write_repeatedly(run: Run, load: Load, host: String, managers: Vec<String>) {
    let options = Options {
        timeout: TIMEOUT,
        follow_leader: managers == run.cluster.manager_names(),
        ..run.cluster.access.client_options()
    };
    let env = run.cluster.world.env(&host, NoJournal);
    let tasks = TaskGroup::default();
    let client = Client::with_options(&env, &tasks, endpoints(&managers), options);
    for number in 1.. {
        run.pause(40..200).await;
        if load.state().is_stopped {
            break;
        }
        let (key, sent) = (format!("w/{host}/{number}"), run.now());
        let put = client.put(key.as_bytes(), key.clone(), WriteOptions::default());
        let result = put.await;
        run.record_write(sent, &result);
        if let Ok(answer) = result {
            load.state().writes.push(Write {
                key,
                index: answer.place.index.0,
                revision: answer.place.revision.0,
                is_replayed: answer.place.replayed,
                sent,
                acknowledged: run.now(),
            });
        }
    }
    tasks.stop().await;
    load.state().running -= 1;
}
