//! Injects a planted bug into a run: into a node's environment when it starts, and into its disk
//! between two runs of its process.

use super::client_proxy::ClientProxy;
use super::data_dir::{self, NodeDataDir};
use super::executor::{FaultyExecutor, SharedExecutor};
use super::kafka_proxy::BrokerProxy;
use super::peer_proxy::{PeerProxy, PeerProxyState};
use super::probes::FaultyProbes;
use super::{Injection, PlantedBug, partition_files};
use crate::env::clock::Clocks;
use crate::trace::{Level, Recorder};
use base::knobs::Knobs;
use base::types::{CONTROL_GROUP, Role};
use rt::journal::{Event, JournalSink};
use rt::{Env, Journal, Net};
use scenarios::Crash;
use simdisk::{CrashMode, Fault, OpKind, Rule};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

/// A worker's state file on its machine's disk; also the prefix of its temporary file.
const WORKER_FILE: &str = "worker/worker.state";

/// The planted bug of one run. A clone is the same bug.
#[derive(Clone)]
pub struct BugInjector {
    injection: Injection,
    /// What a power loss leaves on disk, if the bug needs a fixed behaviour.
    crash_mode: Option<CrashMode>,
    /// Sizes of the nodes' files.
    knobs: Knobs,
    recorder: Recorder,
    /// State per node, by name.
    nodes: Arc<Mutex<BTreeMap<String, NodeState>>>,
}

/// State per node, across restarts.
#[derive(Clone, Default)]
struct NodeState {
    /// Whether the current process considers itself the leader.
    leads: Arc<AtomicBool>,
    /// Shared state of the proxies on peer connections.
    peer_proxy: Arc<Mutex<PeerProxyState>>,
    /// How the last process ended, until the next one starts.
    ended: Option<Crash>,
}

impl BugInjector {
    pub fn new(planted: PlantedBug, knobs: &Knobs, recorder: &Recorder) -> Self {
        BugInjector {
            injection: if planted.is_active {
                planted.bug.injection
            } else {
                Injection::Nothing
            },
            crash_mode: planted.bug.crash_mode,
            knobs: knobs.clone(),
            recorder: recorder.clone(),
            nodes: Arc::default(),
        }
    }

    /// What a power loss leaves on disk, if that is fixed.
    pub fn crash_mode(&self) -> Option<CrashMode> {
        self.crash_mode
    }

    /// The environment for a manager's process that starts.
    pub fn manager_env(&self, name: &str, env: Env) -> Env {
        let spot = self.nodes().entry(name.to_owned()).or_default().clone();
        let forged = |bug| {
            Net::new(PeerProxy::new(
                env.net.clone(),
                bug,
                spot.peer_proxy.clone(),
            ))
        };
        let edited = |edit| Net::new(ClientProxy::new(env.net.clone(), edit, spot.leads.clone()));
        let net = match self.injection {
            Injection::PeerProtocol(bug) => forged(bug),
            Injection::ClientApi(edit) => edited(edit),
            Injection::Broker(bug) => Net::new(BrokerProxy::new(env.net.clone(), bug)),
            Injection::Probes(bug) => Net::new(FaultyProbes(env.net.clone(), bug)),
            _ => return env,
        };
        spot.leads.store(false, Ordering::Relaxed);
        let watch = RoleTracker {
            inner: env.journal.clone(),
            leads: spot.leads.clone(),
        };
        Env {
            net,
            journal: Journal::new(watch),
            ..env
        }
    }

    /// Environment and executor for a worker's process that starts.
    pub fn worker_env(
        &self,
        name: &str,
        env: Env,
        executor: SharedExecutor,
    ) -> (Env, SharedExecutor) {
        match self.injection {
            Injection::Executor(bug) => {
                let faulty = FaultyExecutor::new(executor, bug, name, &env);
                (env, Arc::new(faulty))
            }
            _ => (env, executor),
        }
    }

    /// Called when the services have converged, at the start of the fault phase.
    pub fn on_workers_ready(&self, workers: &[String]) {
        for name in workers {
            match self.injection {
                Injection::UnsyncedVolumeCopy => {
                    self.log(name, "does not sync new copies of volumes from now on");
                    simdisk::disk(name).inject(Rule::always(OpKind::Sync, "partial", Fault::Lie));
                }
                Injection::UnsyncedWorkerFile => {
                    self.log(name, "writes its state file without a sync from now on");
                    let lie = Rule::always(OpKind::Sync, WORKER_FILE, Fault::Lie);
                    simdisk::disk(name).inject(lie);
                }
                _ => {}
            }
        }
    }

    /// Called when the cluster has formed, before the fault phase.
    pub fn on_cluster_ready(&self, names: &[String], clocks: &Clocks) {
        for name in names {
            match self.injection {
                Injection::UnsyncedLog => {
                    self.log(name, "acknowledges without a sync from now on");
                    let disk = simdisk::disk(name);
                    disk.ignore_lying_syncs();
                    disk.inject(Rule::always(OpKind::Sync, "/wal/", Fault::Lie));
                    // A store with entries that the log has lost would keep the node from voting.
                    disk.inject(Rule::always(OpKind::Sync, "/store/", Fault::Lie));
                }
                Injection::ManagerClockDrift { ppm } => {
                    self.log(name, "has a fast clock from now on");
                    clocks.set_drift(name, ppm);
                }
                _ => {}
            }
        }
    }

    /// A process of `name` has been ended.
    pub fn on_process_ended(&self, name: &str, how: Crash) {
        self.nodes().entry(name.to_owned()).or_default().ended = Some(how);
    }

    /// The next process of `name` is about to start; its disk has power.
    pub fn before_start(&self, name: &str) {
        let ended = self
            .nodes()
            .get_mut(name)
            .and_then(|spot| spot.ended.take());
        if ended.is_none() {
            return;
        }
        let data_dir = NodeDataDir::of(name, &self.knobs);
        let what = match self.injection {
            Injection::ForgottenVote => data_dir.edit(data_dir::forget_vote),
            Injection::SkippedEntries => data_dir.skip_entries(),
            Injection::Partition(bug) => partition_files::inject(bug, name),
            _ => None,
        };
        if let Some(what) = what {
            self.log(name, &what);
        }
    }

    fn log(&self, name: &str, what: &str) {
        self.recorder
            .log(name, Level::Story, format!("PLANTED BUG: {what}"));
    }

    fn nodes(&self) -> MutexGuard<'_, BTreeMap<String, NodeState>> {
        self.nodes
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

/// A journal that also tracks whether its node considers itself the leader.
struct RoleTracker {
    inner: Journal,
    /// Whether the node considers itself the leader.
    leads: Arc<AtomicBool>,
}

impl JournalSink for RoleTracker {
    fn record(&self, event: &Event) {
        if let Event::RoleChanged {
            group: CONTROL_GROUP,
            role,
            ..
        } = event
        {
            self.leads.store(*role == Role::Leader, Ordering::Relaxed);
        }
        self.inner.record(event.clone());
    }
}
