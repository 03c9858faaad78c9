//! Makes the kernel forward and reset what [`proxy::forwarding`] decides. The worker's rules
//! contain an empty map of names, which the proxy's process fills.

use crate::conntrack::Conntrack;
use crate::gateway::Context;
use crate::handshake::Handshakes;
use crate::names::Names;
use crate::rules;
use crate::subnet::Subnet;
use base::sync::lock;
use proxy::Table;
use proxy::forwarding::{is_reset, target};
use std::io;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Pause before the map is written again, if it may be wrong.
const REPAIR_PAUSE: Duration = Duration::from_secs(1);

pub(crate) struct Forwarder {
    context: Context,
    subnet: Subnet,
    handshakes: Arc<Handshakes>,
    /// Held while the kernel is updated.
    applied: tokio::sync::Mutex<Applied>,
    needs_repair: AtomicBool,
}

#[derive(Default)]
struct Applied {
    /// What has filled the map. None: its content is unknown.
    script: Option<String>,
    /// The last table whose resets are done.
    table: Option<Arc<Table>>,
    failures: u64,
}

impl Forwarder {
    pub(crate) fn new(context: Context, subnet: Subnet, handshakes: Arc<Handshakes>) -> Self {
        Forwarder {
            context,
            subnet,
            handshakes,
            applied: tokio::sync::Mutex::default(),
            needs_repair: AtomicBool::new(false),
        }
    }

    /// Follows the tables of the proxy. When it is dropped, the kernel keeps forwarding.
    pub(crate) async fn run(&self, names: &Mutex<Names>) {
        let (clock, mut tables) = (&self.context.clock, self.context.proxy.tables());
        tables.mark_changed();
        loop {
            let has_changed = clock.timeout(REPAIR_PAUSE, tables.changed()).await.is_ok();
            if has_changed || self.needs_repair.load(Ordering::Relaxed) {
                self.sync(names).await;
            }
        }
    }

    /// Has the map written again soon.
    pub(crate) fn request_repair(&self) {
        self.needs_repair.store(true, Ordering::Relaxed);
    }

    /// Applies the newest table and names. Failures are retried in the background.
    pub(crate) async fn sync(&self, names: &Mutex<Names>) {
        let mut applied = self.applied.lock().await;
        if self.needs_repair.swap(false, Ordering::Relaxed) {
            applied.script = None;
        }
        let table = self.context.proxy.table();
        let script = self.script(&table, &lock(names));
        // The map comes first, or a client could connect to the same container again.
        let written = self.write_map(&mut applied, script).await;
        let reset = self.reset_connections(&mut applied, table).await;
        if let Err(why) = written.and(reset.map_err(|error| format!("conntrack: {error}"))) {
            self.request_repair();
            applied.failures += 1;
            // One failure is normal: the worker may still be writing its rules.
            if applied.failures > 1 && applied.failures.is_power_of_two() {
                tracing::warn!(why, "cannot update which names the kernel forwards");
            }
        }
    }

    fn script(&self, table: &Table, names: &Names) -> String {
        let mut targets = Vec::new();
        for (number, name) in names.iter().enumerate() {
            targets.extend(target(table, name).map(|to| (self.subnet.name(number), to)));
        }
        rules::forward_names(self.subnet, &targets)
    }

    async fn write_map(&self, applied: &mut Applied, script: String) -> Result<(), String> {
        if applied.script.as_ref() != Some(&script) {
            applied.script = None;
            self.context.host.nft(&script).await?;
            applied.script = Some(script);
        }
        Ok(())
    }

    async fn reset_connections(&self, applied: &mut Applied, table: Arc<Table>) -> io::Result<()> {
        let (before, after) = (
            applied.table.clone().unwrap_or_default(),
            Arc::clone(&table),
        );
        let has_ended = |address: &Ipv4Addr| is_reset(&before, &after, *address);
        if applied.table.is_none() || before.attempts.keys().any(has_ended) {
            let (subnet, handshakes) = (self.subnet, Arc::clone(&self.handshakes));
            let reset = move || -> io::Result<()> {
                let mut conntrack = Conntrack::open()?;
                for flow in conntrack.open_flows()? {
                    let is_forwarded = subnet.names().contains(flow.destination.ip())
                        && flow.server != subnet.gateway();
                    if is_forwarded && is_reset(&before, &after, flow.server) {
                        conntrack.delete(&flow)?;
                        handshakes.provoke_reset(flow.client, flow.destination);
                    }
                }
                Ok(())
            };
            self.context.host.on_thread(reset).await?;
        }
        applied.table = Some(table);
        Ok(())
    }
}
