//! Sends clients to other machines before this one shuts down, so that no request fails.

use crate::traffic::Catalog;
use crate::traffic::proxy_handle::ProxyHandle;
use proxy::Stage;
use rt::Clock;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Pause between two counts of the open connections. The first one lets the proxy get its table,
/// and handshakes complete.
const COUNT_PAUSE: Duration = Duration::from_millis(100);

pub(crate) struct Departure {
    pub(crate) clock: Clock,
    pub(crate) catalog: watch::Receiver<Catalog>,
    pub(crate) proxy: Arc<dyn ProxyHandle>,
    pub(crate) stage: watch::Sender<Stage>,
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
        self.stage.send_replace(Stage::Leaving);
        let noticed = self.clock.now().plus(drain);
        handover.await;
        self.clock.sleep_until(noticed).await;
        self.close_connections(drain).await;
    }

    async fn close_connections(&self, limit: Duration) {
        self.stage.send_replace(Stage::Closing);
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
