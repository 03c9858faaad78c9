//! The production storage process of a machine. Its worker starts it, and it outlives that.

use super::Host;
use crate::env::net::Owner;
use crate::env::task::spawn_on;
use crate::trace::Level;
use base::sync::lock;
use madsim::runtime::Handle;
use madsim::time::{sleep, timeout};
use scenarios::{Action, failure};
use std::io;
use std::time::Duration;
use tokio::sync::watch;

/// Its directory on the machine's disk.
pub(crate) const DIR: &str = "worker/storage";
const PEER_PORT: u16 = 8_301;
/// These two stand for Unix sockets.
pub(super) const DEVICES_ADDRESS: &str = "127.0.0.1:1";
pub(super) const CONTROL_ADDRESS: &str = "127.0.0.1:2";
/// The executor drops the tasks of a killed process within this time.
const EXIT_TIME: Duration = Duration::from_millis(1);
const STOP_MAX: Duration = Duration::from_secs(3);

pub(super) struct StorageProcess {
    host: Host,
    pub(super) node: madsim::task::NodeId,
    /// Closed when the process has exited.
    sigterm: watch::Sender<()>,
}

impl StorageProcess {
    pub(super) async fn ensure_running(host: &Host) -> io::Result<()> {
        let (mounts, recorder) = (host.machine.mounts(), &host.cluster.recorder);
        let exited = lock(&mounts.storage).take_if(|process| process.sigterm.is_closed());
        if let Some(process) = exited {
            process.kill(Duration::ZERO);
        }
        sleep(EXIT_TIME).await;
        if lock(&mounts.storage).is_some() {
            return Ok(());
        }
        if recorder.now() < *lock(&mounts.storage_down_until) {
            return Err(io::Error::other("the storage process exits at once"));
        }
        let (env, disk) = (host.env(Owner::Storage), simdisk::disk(&host.name));
        disk.add_owner(DIR);
        disk.release(DIR);
        let address = if host.cluster.plan.machines {
            host.cluster.address_of(&host.name).to_string()
        } else {
            host.name.clone()
        };
        let setup = storage::Setup {
            knobs: host.cluster.plan.knobs.clone(),
            profile: base::knobs::Profile::Edge,
            name: host.name.clone(),
            dir: format!("/simdisk/{}/{DIR}", host.name).into(),
            credentials_dir: format!("/simdisk/{}/worker", host.name).into(),
            peers: env.net.listen(&format!("{address}:{PEER_PORT}")).await?,
            devices: env.net.listen(DEVICES_ADDRESS).await?,
            control: env.net.listen(CONTROL_ADDRESS).await?,
            env,
        };
        recorder.log(&host.name, Level::Story, "starts its storage process");
        let node = Handle::current().create_node().name("storage").build();
        let (sigterm, signals) = watch::channel(());
        drop(spawn_on(&node, run(host.clone(), setup, signals)));
        let (host, node) = (host.clone(), node.id());
        *lock(&mounts.storage) = Some(StorageProcess {
            host,
            node,
            sigterm,
        });
        Ok(())
    }

    /// Sends SIGTERM. The result waits for the exit, for a limited time.
    pub(super) fn terminate(&self) -> impl Future<Output = ()> + use<> {
        let sigterm = self.sigterm.clone();
        sigterm.send_replace(());
        async move {
            timeout(STOP_MAX, sigterm.closed()).await.ok();
        }
    }

    /// No other one starts for the time `down`.
    pub(super) fn kill(self, down: Duration) {
        let Host {
            cluster,
            machine,
            name,
            ..
        } = &self.host;
        cluster.world.network.process_killed(name, Owner::Storage);
        simdisk::disk(name).kill_owner(DIR);
        // The executor drops the tasks of a node only when it would run them.
        Handle::current().resume(self.node);
        Handle::current().kill(self.node);
        *lock(&machine.mounts().storage_down_until) = cluster.recorder.now() + down.max(EXIT_TIME);
    }
}

async fn run(host: Host, setup: storage::Setup, signals: watch::Receiver<()>) {
    let mut signal = signals.clone();
    let stop = async move { signal.changed().await.unwrap_or(()) };
    let result = Box::pin(storage::run(setup, stop)).await;
    let (plan, recorder) = (&host.cluster.plan, &host.cluster.recorder);
    recorder.log(
        &host.name,
        Level::Story,
        format!("its storage process exits: {result:?}"),
    );
    let mut actions = plan.steps.iter().map(|planned| &planned.step.action);
    let has_bad_disks = plan.trial.is_some()
        || actions.any(|action| {
            matches!(
                action,
                Action::DiskFull { .. } | Action::DiskSyncError { .. }
            )
        });
    if let (Err(error), false) = (result, has_bad_disks)
        && !error.contains("Read-only file system")
    {
        recorder.fail(failure!("storage_halted: on {}: {error}", host.name));
    }
}
