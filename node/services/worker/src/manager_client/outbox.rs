//! Messages for managers that are not sent yet.
//!
//! Not a queue: a new registration or heartbeat replaces the older one, and a new report replaces
//! the older one of the same task. So the size is bounded by the number of the worker's tasks,
//! however long managers are unavailable, and the worker's loop never waits for the network.

use crate::core::types::Heartbeat;
use base::sync::lock;
use cluster_types::storage::StorageReport;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::{Notify, watch};
use worker_protocol::floating_ip::AddressReport;
use worker_protocol::preparation::PreparationReport;
use worker_protocol::report::{Registration, Report};

/// The next message of a registration.
#[derive(Debug, PartialEq)]
pub(crate) enum Message {
    /// The core has rejected this registration.
    RegistrationRejected(String),
    Heartbeat(Heartbeat),
    /// Oldest first. They are sent again until they are acknowledged.
    Reports(Vec<Report>),
    /// Reports that are not on disk. They are sent again until managers have responded.
    Unsaved(Vec<Report>),
    /// Sent again until they are acknowledged.
    Preparations(Vec<PreparationReport>),
    Addresses(Vec<AddressReport>),
    /// Sent again until it is acknowledged.
    Storage(Box<StorageReport>),
    /// The machine shuts down.
    Shutdown,
}

/// Unsent messages.
#[derive(Default)]
struct Unsent {
    registration: Option<Box<Registration>>,
    /// The newest heartbeat.
    heartbeat: Option<Heartbeat>,
    /// By number.
    reports: BTreeMap<u64, Report>,
    /// Reports that are not on disk, at most one per task.
    unsaved: Vec<Report>,
    /// Why the core rejected the newest registration.
    rejected: Option<String>,
    /// At most one per preparation.
    preparations: Vec<PreparationReport>,
    announces_shutdown: bool,
    addresses: BTreeMap<IpAddr, AddressReport>,
    /// The newest report. It stays, because each registration needs it again.
    storage: Option<StorageReport>,
    is_storage_acknowledged: bool,
}

/// The worker's loop writes messages, the manager client takes them.
#[derive(Default)]
pub(crate) struct Outbox {
    /// The lock is never held across an await.
    unsent: Mutex<Unsent>,
    /// Notified when a message was added.
    changed: Notify,
    /// Sent with each heartbeat: a report would have to be saved first.
    cannot_save: AtomicBool,
    /// The last response to [`Message::Shutdown`].
    pub(crate) tasks_left: watch::Sender<usize>,
}

impl Outbox {
    /// Starts a new registration: drops the messages of the previous one.
    pub(crate) fn begin(&self) {
        let mut unsent = lock(&self.unsent);
        // A registration does not contain these.
        let preparations = std::mem::take(&mut unsent.preparations);
        let storage = unsent.storage.take().map(|last| StorageReport {
            number: last.number + 1,
            ..last
        });
        *unsent = Unsent {
            storage,
            preparations,
            ..Unsent::default()
        };
    }

    pub(crate) fn report_storage(&self, report: StorageReport) {
        self.put(|waiting| {
            let number = waiting.storage.as_ref().map_or(0, |last| last.number) + 1;
            waiting.storage = Some(StorageReport { number, ..report });
            waiting.is_storage_acknowledged = false;
        });
    }

    pub(crate) fn storage_acknowledged(&self, number: u64) {
        let mut unsent = lock(&self.unsent);
        let newest = unsent.storage.as_ref().map(|report| report.number);
        unsent.is_storage_acknowledged = newest == Some(number);
    }

    pub(crate) fn report_preparation(&self, report: PreparationReport) {
        self.put(|waiting| {
            waiting.preparations.retain(|older| older.id != report.id);
            waiting.preparations.push(report);
        });
    }

    pub(crate) fn preparations_acknowledged(&self, sent: &[PreparationReport]) {
        lock(&self.unsent)
            .preparations
            .retain(|waiting| !sent.contains(waiting));
    }

    /// Replaces or withdraws the report about a floating IP. It is sent once.
    pub(crate) fn report_address(&self, address: IpAddr, report: Option<AddressReport>) {
        match report {
            Some(report) => self.put(|waiting| drop(waiting.addresses.insert(address, report))),
            None => drop(lock(&self.unsent).addresses.remove(&address)),
        }
    }

    /// Sent once. The caller repeats it.
    pub(crate) fn announce_shutdown(&self) {
        self.put(|waiting| waiting.announces_shutdown = true);
    }

    /// Also drops reports that have arrived since [`Outbox::begin`], because they had waited for
    /// the disk. Managers acknowledge a number with all lower ones, so none may be sent without its
    /// predecessors. The core adds all reports again after the registration.
    pub(crate) fn register(&self, registration: Box<Registration>) {
        self.put(|waiting| {
            waiting.reports.clear();
            waiting.unsaved.clear();
            waiting.registration = Some(registration);
        });
    }

    pub(crate) fn heartbeat(&self, heartbeat: Heartbeat) {
        self.put(|waiting| waiting.heartbeat = Some(heartbeat));
    }

    pub(crate) fn set_cannot_save(&self, cannot_save: bool) {
        self.cannot_save.store(cannot_save, Ordering::Relaxed);
    }

    pub(crate) fn cannot_save(&self) -> bool {
        self.cannot_save.load(Ordering::Relaxed)
    }

    pub(crate) fn report(&self, report: Report) {
        self.put(|waiting| {
            waiting.reports.retain(|_, older| older.task != report.task);
            waiting.reports.insert(report.number, report);
        });
    }

    pub(crate) fn report_unsaved(&self, report: Report) {
        self.put(|waiting| {
            waiting.unsaved.retain(|older| older.task != report.task);
            waiting.unsaved.push(report);
        });
    }

    pub(crate) fn unsaved_received(&self, sent: &[Report]) {
        lock(&self.unsent)
            .unsaved
            .retain(|waiting| !sent.contains(waiting));
    }

    /// The core has rejected the newest registration.
    pub(crate) fn reject_registration(&self, why: String) {
        self.put(|waiting| waiting.rejected = Some(why));
    }

    /// Managers have received all reports up to `number`.
    pub(crate) fn acknowledged(&self, number: u64) {
        lock(&self.unsent)
            .reports
            .retain(|waiting, _| *waiting > number);
    }

    pub(crate) async fn next_registration(&self) -> Box<Registration> {
        self.next(|waiting| waiting.registration.take()).await
    }

    /// Returns the next message. Heartbeats come first, because the lease depends on them; then at
    /// most `len_max` reports.
    pub(crate) async fn next_message(&self, len_max: usize) -> Message {
        let due = |waiting: &mut Unsent| {
            if let Some(why) = waiting.rejected.take() {
                return Some(Message::RegistrationRejected(why));
            }
            if let Some(heartbeat) = waiting.heartbeat.take() {
                return Some(Message::Heartbeat(heartbeat));
            }
            let oldest = waiting.reports.values().take(len_max).cloned();
            let reports: Vec<Report> = oldest.collect();
            if !reports.is_empty() {
                return Some(Message::Reports(reports));
            }
            if !waiting.unsaved.is_empty() {
                let oldest = waiting.unsaved.iter().take(len_max).cloned();
                return Some(Message::Unsaved(oldest.collect()));
            }
            if !waiting.addresses.is_empty() {
                let all = std::mem::take(&mut waiting.addresses);
                return Some(Message::Addresses(all.into_values().collect()));
            }
            if std::mem::take(&mut waiting.announces_shutdown) {
                return Some(Message::Shutdown);
            }
            if !waiting.is_storage_acknowledged
                && let Some(report) = &waiting.storage
            {
                return Some(Message::Storage(Box::new(report.clone())));
            }
            let results = Vec::from_iter(waiting.preparations.iter().take(len_max).cloned());
            (!results.is_empty()).then_some(Message::Preparations(results))
        };
        self.next(due).await
    }

    /// Waits until `take` returns a message. At most one caller waits at a time.
    async fn next<T>(&self, mut take: impl FnMut(&mut Unsent) -> Option<T>) -> T {
        loop {
            // `Notify` keeps one permit, so a message that is added between the check and the wait
            // is not missed.
            if let Some(found) = take(&mut lock(&self.unsent)) {
                return found;
            }
            self.changed.notified().await;
        }
    }

    /// Changes the messages and notifies the manager client.
    fn put(&self, change: impl FnOnce(&mut Unsent)) {
        change(&mut lock(&self.unsent));
        self.changed.notify_one();
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "#[tokio::test] builds a runtime")]
mod tests {
    use super::*;
    use base::types::{Epoch, TaskId};
    use futures::FutureExt as _;
    use service::State;
    use worker_protocol::report::{Identity, Observation};

    fn report(number: u64, task: u64) -> Report {
        Report {
            number,
            task: TaskId(task),
            observation: Observation {
                state: State::Running,
                restarting: false,
                attempts: 1,
                exit: None,
                message: String::new(),
                ports: Vec::new(),
                container: None,
            },
        }
    }

    fn test_heartbeat(number: u64) -> Heartbeat {
        Heartbeat {
            number,
            epoch: Epoch(1),
            assignments_version: 1,
            reports: 0,
        }
    }

    #[tokio::test]
    async fn newer_messages_replace_older_ones_and_heartbeats_go_first() {
        let outbox = Outbox::default();
        for (number, task) in [(1, 1), (2, 2), (3, 1)] {
            outbox.report(report(number, task));
        }
        outbox.heartbeat(test_heartbeat(1));
        outbox.heartbeat(test_heartbeat(2));
        assert_eq!(
            outbox.next_message(9).await,
            Message::Heartbeat(test_heartbeat(2))
        );
        let both = Message::Reports(vec![report(2, 2), report(3, 1)]);
        assert_eq!(outbox.next_message(9).await, both);
        assert_eq!(
            outbox.next_message(9).await,
            both,
            "until they are acknowledged"
        );
        outbox.acknowledged(2);
        let rest = Message::Reports(vec![report(3, 1)]);
        assert_eq!(outbox.next_message(1).await, rest);
        outbox.begin();
        outbox.heartbeat(test_heartbeat(3));
        assert_eq!(
            outbox.next_message(9).await,
            Message::Heartbeat(test_heartbeat(3))
        );
    }

    #[tokio::test]
    async fn a_late_report_of_the_previous_registration_does_not_overtake_older_ones() {
        let outbox = Outbox::default();
        outbox.report(report(1, 1));
        outbox.begin();
        outbox.report(report(2, 2));
        outbox.register(Box::new(Registration {
            identity: Identity::default(),
            epoch: Epoch(1),
            assignments_version: 1,
            process_restarted: false,
            tasks: BTreeMap::new(),
            newest_report: 2,
        }));
        assert_eq!(outbox.next_message(9).now_or_never(), None);
    }
}
