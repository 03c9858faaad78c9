//! Injects the planted bugs of access (`planted::access_bugs`): with commands that no correct
//! manager sends, and by changes of a worker's disk and machine.

use super::{POLL_INTERVAL, certificates, newest_fleet};
use crate::cluster::{Cluster, NodeKind, ProcessName};
use crate::trace::Level;
use crate::workers::send_command;
use access::{AuthMode, Command};
use simdisk::Damage;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AccessBug {
    /// The mode `required` only warns.
    RequiredIsWarn,
    /// The mode `required` checks nothing.
    RequiredIsOff,
    /// The mode `warn` refuses.
    WarnIsRequired,
    /// An expired certificate of a worker does not allow its renewal.
    RefusesExpired,
    /// A worker that starts deletes its expired certificate.
    DeletesExpired,
    /// A worker whose certificate has expired ends its tasks.
    ExpiryEndsTasks,
    /// The replaced authority is refused before all nodes have new certificates.
    EarlyRetirement,
    /// A worker's certificate counts as that of a manager. The thief injects it.
    WorkerIsManager,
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
        let expired_worker = || {
            let mut names = cluster.worker_names().into_iter();
            names.find_map(|name| {
                Some((
                    certificates::expired(cluster, &ProcessName::worker(&name))?,
                    name,
                ))
            })
        };
        let replace_mode = |from, mode| {
            (newest_fleet(cluster)?.access.settings.mode == from)
                .then_some(Command::AuthModeSet { mode })
        };
        let command = match self {
            AccessBug::RequiredIsWarn => replace_mode(AuthMode::Required, AuthMode::Warn)?,
            AccessBug::RequiredIsOff => replace_mode(AuthMode::Required, AuthMode::Off)?,
            AccessBug::WarnIsRequired => replace_mode(AuthMode::Warn, AuthMode::Required)?,
            AccessBug::RefusesExpired => {
                let (credentials, _) = expired_worker()?;
                Command::CertificateRevoke {
                    serial: credentials.certificate().serial().clone(),
                    holder: credentials.identity().subject.to_string(),
                    until_ms: None,
                }
            }
            AccessBug::EarlyRetirement => {
                newest_fleet(cluster)?
                    .access
                    .usable_authority()?
                    .previous
                    .as_ref()?;
                Command::AuthorityRetire
            }
            AccessBug::DeletesExpired => {
                let (_, name) = expired_worker().filter(|(_, name)| cluster.is_stopped(name))?;
                let path = certificates::path(NodeKind::Worker);
                return simdisk::disk(&name)
                    .damage(&path, Damage::Remove)
                    .then_some(());
            }
            AccessBug::ExpiryEndsTasks => {
                cluster.machine(&expired_worker()?.1)?.power_lost();
                return Some(());
            }
            AccessBug::WorkerIsManager | AccessBug::WorkerIsAnyWorker => return Some(()),
        };
        send_command(cluster, command).await;
        Some(())
    }
}
