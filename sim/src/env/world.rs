//! The simulated environment of every host: clock, network, I/O threads and random numbers,
//! combined in an [`Env`].
//!
//! Clocks and the network belong to the host and outlive its processes; I/O threads, random streams
//! and the incarnation of its sockets belong to one process. So call [`SimWorld::env`] again for
//! each start of a node, inside or outside of the node's madsim context (an I/O thread starts its
//! task in the context that opens it).
//!
//! To stop a process: [`Network::host_killed`] or [`Network::host_power_loss`], then the disk's
//! crash, then madsim's `kill`, without waiting in between. To start it again: [`Network::host_up`]
//! after a power loss, then madsim's `restart`, whose `init` creates a new environment. To end a
//! run: kill all nodes, call [`Network::shutdown`], sleep 1 ms; then nothing leaks.

use crate::env::clock::Clocks;
use crate::env::io_thread::{SimIoThreads, TakeDiskCost};
use crate::env::net::{NetConfig, NetTrace, Network};
use crate::env::objects::SimObjects;
use crate::sites::hooks::Hooks;
use rand_core::Rng;
use rt::journal::JournalSink;
use rt::net::BoxFuture;
use rt::processes::{Command, ExitInfo, MarkedProcess, ProcessId, ProcessesDriver, Signal};
use rt::{Clock, Env, Instant, IoThreads, Journal, Net, ResourceUsage, Rngs, Spawner};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use workloads::salt::Salted;

/// Everything that the hosts of one simulation share. A clone shares it, too.
#[derive(Clone)]
pub struct SimWorld {
    pub network: Network,
    pub clocks: Clocks,
    pub objects: SimObjects,
    pub(crate) hooks: Hooks,
    /// Random streams of the seed.
    rngs: Rngs,
    /// Cost of disk work.
    take_debt: TakeDiskCost,
    /// Number of starts of each host.
    boots: Arc<Mutex<BTreeMap<String, u64>>>,
}

impl SimWorld {
    /// An environment for `seed`. Call inside the runtime, on the simulator's own madsim node: the
    /// network's pump runs there.
    pub fn new(
        seed: [u8; 32],
        config: NetConfig,
        trace: NetTrace,
        take_debt: TakeDiskCost,
    ) -> Self {
        let rngs = Rngs::from_seed(seed);
        SimWorld {
            network: Network::new(config, &rngs, trace),
            clocks: Clocks::new(),
            objects: SimObjects::new(&rngs),
            hooks: Hooks::default(),
            rngs,
            take_debt,
            boots: Arc::default(),
        }
    }

    /// A random stream for the simulator itself (choose a name that no host has).
    pub fn stream(&self, name: &str) -> Salted {
        Salted::new(&self.rngs, name)
    }

    /// The same streams without branches, for what must stay the same during a run.
    pub fn rngs(&self) -> &Rngs {
        &self.rngs
    }

    /// The environment for a process that starts on `host` now. A new host is added to the network.
    pub fn env(&self, host: &str, journal: impl JournalSink + 'static) -> Env {
        let rngs = self.boot_rngs(host);
        Env {
            clock: Clock::new(self.clocks.start(host)),
            net: Net::new(self.network.driver(host)),
            io_threads: IoThreads::new(SimIoThreads::new(rngs.clone(), self.take_debt)),
            rngs,
            journal: Journal::new(journal),
            recent_log: rt::RecentLog::default(),
            process: ResourceUsage::default(),
            processes: Arc::new(NoProcesses),
            spawner: Spawner::default(),
        }
    }

    /// Random streams for the next process of `host`: independent of earlier ones, like the entropy
    /// of a new process.
    fn boot_rngs(&self, host: &str) -> Rngs {
        let mut boots = self.boots.lock().expect("no panic under this lock");
        let boot = boots.entry(host.to_owned()).or_default();
        *boot += 1;
        let mut seed = [0; 32];
        self.stream(&format!("world.{host}.boot{boot}"))
            .fill_bytes(&mut seed);
        Rngs::from_seed(seed)
    }
}

/// Cannot start any process.
struct NoProcesses;

impl ProcessesDriver for NoProcesses {
    fn start(&self, _: Command) -> BoxFuture<'static, io::Result<ProcessId>> {
        Box::pin(async { Err(io::Error::from(io::ErrorKind::Unsupported)) })
    }

    fn lease(&self, _: Instant) -> io::Result<()> {
        Ok(())
    }

    fn signal(&self, _: ProcessId, _: Signal) -> io::Result<()> {
        Ok(())
    }

    fn wait(&self, _: ProcessId) -> BoxFuture<'static, ExitInfo> {
        Box::pin(async { ExitInfo::default() })
    }

    fn marked(&self, _: &str) -> BoxFuture<'static, io::Result<Vec<MarkedProcess>>> {
        Box::pin(async { Ok(Vec::new()) })
    }
}
