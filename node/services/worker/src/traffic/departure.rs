//! Sends clients to other machines before this one shuts down, so that no request fails.

use crate::traffic::Catalog;
use crate::traffic::proxy_handle::ProxyHandle;
use proxy::Stage;
use rt::Clock;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Pause between two counts of the open connections.
const COUNT_PAUSE: Duration = Duration::from_millis(100);

/// Why this machine sends its clients away.
#[derive(Default)]
pub(crate) struct Reasons {
    shutdown: Stage,
    /// The floating IPs that it is handing over. The next holder resets open connections.
    moving: BTreeSet<IpAddr>,
}

impl Reasons {
    /// Returns whether that is a change.
    pub(crate) fn set_moving(&mut self, address: IpAddr, is_moving: bool) -> bool {
        if is_moving {
            self.moving.insert(address)
        } else {
            self.moving.remove(&address)
        }
    }

    pub(crate) fn stage(&self, is_drained: bool) -> Stage {
        match self.shutdown {
            _ if !self.moving.is_empty() => Stage::Closing,
            Stage::Serving if is_drained => Stage::Leaving,
            stage => stage,
        }
    }
}

pub(crate) struct Departure {
    pub(crate) clock: Clock,
    pub(crate) catalog: watch::Receiver<Catalog>,
    pub(crate) proxy: Arc<dyn ProxyHandle>,
    pub(crate) reasons: watch::Sender<Reasons>,
}

impl Departure {
    /// Runs `handover`, and returns when a load balancer sends no more requests. That needs no
    /// manager.
    pub(crate) async fn run(&self, handover: impl Future<Output = ()>) {
        let drain_ms = self
            .catalog
            .borrow()
            .balancer
            .as_ref()
            .map(|balancer| balancer.drain_ms);
        let Some(drain) = drain_ms.map(Duration::from_millis) else {
            return handover.await;
        };
        self.reasons
            .send_modify(|reasons| reasons.shutdown = Stage::Leaving);
        let noticed = self.clock.now().plus(drain);
        handover.await;
        self.clock.sleep_until(noticed).await;
        self.close_connections(drain).await;
    }

    async fn close_connections(&self, limit: Duration) {
        self.reasons
            .send_modify(|reasons| reasons.shutdown = Stage::Closing);
        let closed = async {
            loop {
                self.clock.sleep(COUNT_PAUSE).await;
                if self.proxy.traffic().await.unwrap_or_default().connections == 0 {
                    return;
                }
            }
        };
        if self.clock.timeout(limit, closed).await.is_err() {
            tracing::info!(?limit, "some clients have kept their connections open");
        }
    }
}
