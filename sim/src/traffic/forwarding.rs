//! The connections that a machine's kernel forwards between containers, in place of conntrack.
//!
//! A real client may never see the FIN of a dead container. So each connection that its container
//! has left behind must be reset before the address is used again or released.

use super::lock;
use crate::env::task::spawn;
use crate::trace::Recorder;
use madsim::time::sleep;
use proxy::forwarding::is_reset;
use proxy::{Table, WorkerState};
use rt::Stream;
use scenarios::failure;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{DuplexStream, copy_bidirectional};
use tokio::sync::watch;

/// The time that `nft` and conntrack take.
const RESET_DELAY: Duration = Duration::from_millis(50);

/// A clone is the same kernel.
#[derive(Clone)]
pub(super) struct Flows {
    recorder: Recorder,
    /// By container. Dropping the sender resets its connections.
    resets: Arc<Mutex<BTreeMap<Ipv4Addr, watch::Sender<()>>>>,
}

impl Flows {
    pub(super) fn new(recorder: Recorder) -> Self {
        Flows {
            recorder,
            resets: Arc::default(),
        }
    }

    /// Passes bytes between a client and the container at `to`.
    pub(super) fn forward(&self, to: Ipv4Addr, mut client: DuplexStream, mut server: Stream) {
        self.recorder.sometimes("the kernel forwarded a connection");
        let mut reset = lock(&self.resets).entry(to).or_default().subscribe();
        drop(spawn(async move {
            let resetting = async {
                reset.changed().await.ok();
                sleep(RESET_DELAY).await;
            };
            tokio::select! {
                biased; // Nothing passes after the reset.
                () = resetting => {}
                _ = copy_bidirectional(&mut client, &mut server) => {}
            }
        }));
    }

    /// The proxy gets `table` after `before`.
    pub(super) fn follow(&self, before: &Table, table: &Table) {
        lock(&self.resets).retain(|to, _| !is_reset(before, table, *to));
        let addresses = Vec::from_iter(lock(&self.resets).keys().copied());
        for to in addresses {
            let is_released = !table.containers.contains_key(&IpAddr::V4(to));
            if is_released && table.worker == WorkerState::Running {
                self.check_reset(to);
            }
        }
    }

    /// The container that had this address has ended.
    pub(super) fn check_reset(&self, address: Ipv4Addr) {
        if lock(&self.resets).contains_key(&address) {
            self.recorder.fail(failure!(
                Connections,
                "not_reset: forwarded connections have outlived the container at {address}"
            ));
        }
    }

    /// All containers of the machine have ended with its proxy.
    pub(super) fn clear(&self) {
        lock(&self.resets).clear();
    }
}
