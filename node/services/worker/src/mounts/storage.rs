//! Keeps the storage process running, gives it the managers' desired state, and reports on it.

use super::{Host, Mounter, Mounts, RETRY_MIN};
use crate::manager_client::outbox::Outbox;
use cluster_types::storage::StorageReport;
use proxy::tunnel::Auth;
use rt::{Instant, Stream};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::sync::watch;

/// After a change, more are likely: the interval between polls begins short, and doubles.
const POLL_MIN: Duration = Duration::from_millis(100);
const POLL_MAX: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// A process that lets so many requests in a row time out is replaced. The number doubles each
/// time, because a start on a slow disk may need longer.
const TIMEOUTS_MAX: u32 = 2;
/// A shorter outage, such as a restart, is not reported.
const OUTAGE_MIN: Duration = Duration::from_secs(5);

struct Link {
    mounts: Mounts,
    mounter: Arc<dyn Mounter>,
    outbox: Arc<Outbox>,
    auth: watch::Receiver<Auth>,
    last_report: Option<(StorageReport, Instant)>,
    last_response: Instant,
    /// Since the last response.
    timeouts: u32,
}

/// Replicas on the disk are served at once, also without managers.
pub(super) async fn run(
    mounts: Mounts,
    mounter: Arc<dyn Mounter>,
    outbox: Arc<Outbox>,
    auth: watch::Receiver<Auth>,
    has_storage: bool,
) {
    let (clock, mut desired) = (mounts.env.clock.clone(), mounts.desired.subscribe());
    desired
        .wait_for(|desired| has_storage || desired.is_some())
        .await
        .ok();
    let mut link = Link {
        mounts,
        mounter,
        outbox,
        auth,
        last_report: None,
        last_response: clock.now(),
        timeouts: 0,
    };
    let scale = clock.time_scale();
    let outage_min = scale.of(OUTAGE_MIN);
    let mut pause = RETRY_MIN;
    loop {
        let began = clock.now();
        let Err(error) = link.serve().await;
        tracing::debug!(error, "no connection to the storage process");
        if began.plus(outage_min) < link.last_response {
            pause = RETRY_MIN;
        }
        let is_reported = link
            .last_report
            .as_ref()
            .is_some_and(|(last, _)| last.error.is_some());
        if clock.now().since(link.last_response) > outage_min && !is_reported {
            tracing::warn!(error, "the storage process is not running");
            link.report(StorageReport {
                error: Some(error),
                ..StorageReport::default()
            });
        }
        clock.sleep(pause).await;
        pause = (pause * 2).min(scale.of(RETRY_MAX));
    }
}

pub(super) async fn connect(host: &dyn Host) -> Result<Stream, String> {
    let (net, address) = host.start_storage().await?;
    let connected = net.connect(&address).await;
    connected.map_err(|error| format!("cannot connect to the storage process: {error}"))
}

impl Link {
    async fn serve(&mut self) -> Result<!, String> {
        let (clock, mut changes) = (
            self.mounts.env.clock.clone(),
            self.mounts.desired.subscribe(),
        );
        let mut control = connect(self.mounter.host()).await?;
        let scale = clock.time_scale();
        let mut interval = POLL_MIN;
        loop {
            let mut desired = changes.borrow_and_update().clone();
            if let Some(desired) = &mut desired {
                desired.allows_plaintext = self.auth.borrow().allows_plaintext;
            }
            let syncing = self.mounter.sync_storage(&mut control, desired.as_ref());
            let synced = clock.timeout(scale.of(REQUEST_TIMEOUT), syncing).await;
            let Ok(synced) = synced else {
                self.timeouts += 1;
                if self.timeouts >= TIMEOUTS_MAX && self.timeouts.is_power_of_two() {
                    tracing::warn!("the storage process hangs; restarting it");
                    self.mounter.host().stop_storage().await;
                }
                return Err("the storage process does not respond".to_owned());
            };
            let mut report = synced?;
            (self.last_response, self.timeouts) = (clock.now(), 0);
            self.add_usage(&mut report);
            if self.report(report) {
                interval = POLL_MIN;
            }
            interval = tokio::select! {
                biased; // The process sends nothing unasked, so the read only notices its exit.
                _ = control.read_u8() => return Err("the storage process has exited".to_owned()),
                _ = changes.changed() => POLL_MIN,
                () = clock.sleep(interval) => (interval * 2).min(scale.of(POLL_MAX)),
            };
        }
    }

    /// Scaled to the volume's size, which a full file system would otherwise never reach.
    fn add_usage(&self, report: &mut StorageReport) {
        for volume in self.mounts.table.borrow().volumes.values() {
            let group = volume.device.as_ref().map(|device| device.config().group);
            let replica = report
                .replicas
                .iter_mut()
                .find(|replica| Some(replica.group) == group);
            if let Some((replica, usage)) = replica.zip(volume.usage) {
                replica.growth_error.clone_from(&volume.growth_error);
                let scaled = u128::from(usage.used) * u128::from(replica.size_bytes);
                let scaled = scaled.checked_div(usage.total.into());
                replica.used_bytes = scaled.and_then(|bytes| bytes.try_into().ok());
            }
        }
    }

    /// Sends the report if it is due, and returns whether it was.
    fn report(&mut self, report: StorageReport) -> bool {
        let now = self.mounts.env.clock.now();
        let is_due = self.last_report.as_ref().is_none_or(|(last, sent)| {
            report
                .due_after(last)
                .is_some_and(|delay| sent.plus(delay) <= now)
        });
        if is_due {
            tracing::debug!(?report, "reporting on storage");
            self.outbox.report_storage(report.clone());
            self.last_report = Some((report, now));
        }
        is_due
    }
}
