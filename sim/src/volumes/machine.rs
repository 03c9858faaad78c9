//! A machine with its storage process, and the part of a worker that talks to it.

use super::{Shared, host_name};
use crate::env::io_thread::{SimIoThreads, slow_down_some_syncs};
use crate::env::net::Owner;
use crate::env::task::{spawn, spawn_on};
use crate::mounts::Journal;
use crate::oracle::polls::{PollCounter, TaskCounts};
use crate::trace::Level;
use base::sync::lock;
use madsim::runtime::Handle;
use madsim::time::sleep;
use rand::RngExt;
use rt::{IoThreads, Net, Spawner};
use simdisk::{CrashMode, NameMode};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use workloads::salt::Salted;

pub(super) const PEER_PORT: u16 = 7100;
pub(super) const DEVICE_PORT: u16 = 7101;
pub(super) const CONTROL_PORT: u16 = 7102;
pub(super) const DISK_BYTES: u64 = 1 << 30;
const DIR: &str = "storage";
const SYNC_INTERVAL: Duration = Duration::from_millis(200);
const RESTART_PAUSE: Duration = Duration::from_millis(200);
/// Two clocks may differ by twice this much, which the margin of a lease must cover.
const DRIFT_PPM: i64 = 30_000;

pub(super) fn address(machine: usize, port: u16) -> String {
    format!("{}:{port}", host_name(machine))
}

pub(super) fn storage_dir(machine: usize) -> PathBuf {
    PathBuf::from(format!("/simdisk/{}/{DIR}", host_name(machine)))
}

struct Process {
    node: madsim::task::NodeId,
    sigterm: Arc<Notify>,
    exited: oneshot::Receiver<()>,
    tasks: PollCounter,
}

pub(super) struct Machine {
    shared: Arc<Shared>,
    number: usize,
    name: String,
    process: Option<Process>,
    pub(super) has_power: bool,
    /// The process does not start before this time.
    pub(super) down_until: Duration,
}

impl Machine {
    pub(super) fn new(shared: &Arc<Shared>, number: usize, rng: &mut Salted) -> Self {
        let name = host_name(number);
        shared.world.network.add_host(&name);
        shared
            .world
            .clocks
            .set_drift(&name, rng.random_range(-DRIFT_PPM..=DRIFT_PPM));
        let disk = simdisk::disk(&name);
        disk.set_capacity(DISK_BYTES);
        disk.record_syncs("");
        if shared.plan.strict_names {
            disk.set_name_mode(NameMode::Strict);
        }
        if shared.plan.storage_threads {
            slow_down_some_syncs(&name);
        }
        Machine {
            shared: Arc::clone(shared),
            number,
            name,
            process: None,
            has_power: false,
            down_until: Duration::ZERO,
        }
    }

    /// Whether the power has failed in a disk call.
    pub(super) fn has_lost_power(&self) -> bool {
        self.has_power && simdisk::disk(&self.name).is_down()
    }

    pub(super) fn tasks(&self) -> TaskCounts {
        let process = self.process.as_ref();
        process
            .map(|process| process.tasks.alive())
            .unwrap_or_default()
    }

    pub(super) fn supervise(&mut self) {
        let now = self.shared.recorder.now();
        if let Some(process) = &mut self.process {
            if process.exited.try_recv().is_ok() {
                self.kill();
                self.down_until = now + RESTART_PAUSE;
            }
        } else if now >= self.down_until {
            self.start();
        }
    }

    pub(super) fn kill(&mut self) {
        if self.process.is_some() {
            self.shared
                .world
                .network
                .process_killed(&self.name, Owner::Storage);
            simdisk::disk(&self.name).kill_owner(DIR);
            self.end_process();
        }
    }

    pub(super) fn cut_power(&mut self, mode: CrashMode) {
        if !std::mem::take(&mut self.has_power) {
            return;
        }
        self.shared
            .recorder
            .log(&self.name, Level::Story, "LOSES POWER");
        self.shared.world.network.host_power_loss(&self.name);
        let disk = simdisk::disk(&self.name);
        if !disk.is_down() {
            disk.power_loss(mode);
        }
        self.end_process();
    }

    pub(super) fn terminate(&self) {
        if let Some(process) = &self.process {
            process.sigterm.notify_one();
        }
    }

    pub(super) fn set_paused(&self, is_paused: bool) {
        match &self.process {
            Some(process) if is_paused => Handle::current().pause(process.node),
            Some(process) => Handle::current().resume(process.node),
            None => {}
        }
    }

    fn end_process(&mut self) {
        // The executor drops the tasks of a node only when it would run them.
        self.set_paused(false);
        if let Some(process) = self.process.take() {
            Handle::current().kill(process.node);
        }
        lock(&self.shared.placement).forget_report(self.number);
        lock(&self.shared.checks).collect_syncs();
    }

    fn start(&mut self) {
        let (shared, number) = (Arc::clone(&self.shared), self.number);
        let disk = simdisk::disk(&self.name);
        if !std::mem::replace(&mut self.has_power, true) {
            disk.power_on();
            shared.world.network.host_up(&self.name);
            lock(&shared.checks).on_boot(number);
        }
        disk.release(DIR);
        shared.recorder.log(&self.name, Level::Story, "is started");
        let node = Handle::current().create_node().name(&self.name).build();
        let (sigterm, (exit, exited)) = (Arc::new(Notify::new()), oneshot::channel());
        let tasks = PollCounter::new(&self.name, &shared.recorder);
        let spawner = Spawner::new(tasks.clone());
        self.process = Some(Process {
            node: node.id(),
            sigterm: Arc::clone(&sigterm),
            exited,
            tasks,
        });
        drop(spawn_on(&node, async move {
            let result = run(&shared, number, spawner, sigterm).await;
            shared.recorder.log(
                &host_name(number),
                Level::Story,
                format!("exits: {result:?}"),
            );
            exit.send(()).ok();
        }));
    }
}

async fn run(
    shared: &Arc<Shared>,
    machine: usize,
    spawner: Spawner,
    sigterm: Arc<Notify>,
) -> io::Result<()> {
    let name = host_name(machine);
    let journal = Journal::new(&shared.recorder, &name, DIR);
    let mut env = shared.world.env(&name, journal);
    let net = Net::new(shared.world.network.driver_of(&name, Owner::Storage));
    let disk = simdisk::disk(&name);
    let threads = SimIoThreads::new(env.rngs.clone(), simdisk::take_debt)
        .with_threads(shared.plan.storage_threads)
        .with_power_check(move || !disk.is_down());
    (env.net, env.io_threads) = (net.clone(), IoThreads::new(threads));
    env.spawner = spawner;
    let setup = storage::Setup {
        peers: net.listen(&address(machine, PEER_PORT)).await?,
        devices: net.listen(&address(machine, DEVICE_PORT)).await?,
        control: net.listen(&address(machine, CONTROL_PORT)).await?,
        env,
        knobs: shared.plan.knobs.clone(),
        profile: shared.plan.profile,
        name,
        dir: storage_dir(machine),
        credentials_dir: storage_dir(machine),
    };
    drop(spawn(relay(Arc::clone(shared), machine, net)));
    let stop = async move { sigterm.notified().await };
    storage::run(setup, stop).await.map_err(io::Error::other)
}

/// Passes desired states down and reports up, until the process ends.
async fn relay(shared: Arc<Shared>, machine: usize, net: Net) -> Option<()> {
    let mut stream = net.connect(&address(machine, CONTROL_PORT)).await.ok()?;
    let mut sent = None;
    loop {
        let desired = lock(&shared.placement).desired(machine);
        let changed = desired.as_ref().filter(|_| desired != sent);
        let report = storage::control::sync(&mut stream, changed).await.ok()?;
        sent = desired;
        let observed = lock(&shared.placement).observe(machine, report);
        if let Err(failure) = observed {
            shared.recorder.fail(failure);
            return None;
        }
        sleep(SYNC_INTERVAL).await;
    }
}
