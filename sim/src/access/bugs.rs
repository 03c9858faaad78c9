//! Injects the planted bugs of access (`planted::access_bugs`): with commands that no correct
//! manager sends.

use super::{POLL_INTERVAL, certificates, newest_fleet};
use crate::cluster::{Cluster, ProcessName};
use crate::trace::Level;
use crate::workers::send_command;
use access::{AuthMode, Command};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AccessBug {
    /// The mode `required` only warns.
    RequiredIsWarn,
    /// An expired certificate of a worker does not allow its renewal.
    RefusesExpired,
    /// A worker's certificate counts as that of another worker. The thief injects it.
    WorkerIsAnyWorker,
}

impl AccessBug {
    /// The active bug of the run, if it is one of these.
    pub(super) fn of(cluster: &Cluster) -> Option<Self> {
        cluster.plan.planted_bug?.of_access()
    }

    /// Waits for the situation in which the bug shows, and injects it once.
    pub(super) async fn inject(self, cluster: Cluster) {
        while self.try_inject(&cluster).await.is_none() {
            madsim::time::sleep(POLL_INTERVAL).await;
        }
        let text = format!("PLANTED BUG: {self:?}");
        cluster.recorder.log("storm", Level::Story, text);
    }

    async fn try_inject(self, cluster: &Cluster) -> Option<()> {
        let command = match self {
            AccessBug::RequiredIsWarn => {
                let is_required = newest_fleet(cluster)?.access.settings.mode == AuthMode::Required;
                is_required.then_some(Command::AuthModeSet {
                    mode: AuthMode::Warn,
                })?
            }
            AccessBug::RefusesExpired => {
                let expired =
                    |name: &String| certificates::expired(cluster, &ProcessName::worker(name));
                let credentials = cluster.worker_names().iter().find_map(expired)?;
                Command::CertificateRevoke {
                    serial: credentials.certificate().serial().clone(),
                    holder: credentials.identity().subject.to_string(),
                    until_ms: None,
                }
            }
            AccessBug::WorkerIsAnyWorker => return Some(()),
        };
        send_command(cluster, command).await;
        Some(())
    }
}
