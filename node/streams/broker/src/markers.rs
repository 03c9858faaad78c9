//! Ends transactions: writes the markers of decided ones, and aborts those that take too long.
//!
//! What is left to do follows from the coordinator's replicated state, and every step can be
//! repeated. So a new leader continues where the previous one stopped.

use crate::command::Op as Command;
use crate::fences;
use crate::local::lock;
use crate::shared::{Led, Shared};
use crate::site_feed::LastCut;
use crate::transactions::propose;
use base::types::GroupId;
use futures::StreamExt;
use rt::{Clock, Instant, TaskGroup};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use stream::cut::Decision;
use stream::follow::Append;
use stream::isolation::{End, Serial};
use stream::transactions::{Op, Transaction, Transactions};
use stream::{ErrorCode, partition};
use tokio::sync::{Notify, watch};

/// How often the coordinator looks for transactions that have timed out.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Pause before markers are sent again.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Missing markers are logged after this time. Also the pause between two warnings.
const WARN_AFTER: Duration = Duration::from_secs(10);
/// How long an answer waits for the markers of decided transactions.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// Partitions that get a command of one transaction at once.
const PARALLEL_MAX: usize = 16;

#[derive(Default)]
pub(crate) struct Markers {
    /// Tells [`run`] of a decision.
    pub(crate) decided: Notify,
    /// What a standby site has read last. Locked after the state of the coordinator.
    pub(crate) last_cut: Mutex<Option<LastCut>>,
    /// Changes when a transaction is complete.
    completed: watch::Sender<()>,
    /// The transactions that a task is ending.
    ending: Mutex<BTreeSet<Serial>>,
    warned: Mutex<Option<Instant>>,
    /// Locked after the state of the coordinator.
    pauses: Mutex<[Pause; 2]>,
}

/// Each has its own pause: the archive must not end that of a backup.
#[derive(Clone, Copy)]
pub(crate) enum PausedFor {
    Backup,
    Archive,
}

/// Delays markers while a backup takes the checkpoints of the partitions.
#[derive(Default)]
struct Pause {
    until: Instant,
    /// The transactions that were decided before it. They end as usual, so pauses in a row delay no
    /// decision twice.
    decided: BTreeSet<u64>,
}

impl Markers {
    /// Delays the markers of the transactions that are decided after `transactions`.
    pub(crate) fn pause(&self, owner: PausedFor, transactions: &Transactions, until: Instant) {
        let open = transactions.open.values();
        let decided = open.filter(|transaction| transaction.is_committed.is_some());
        let decided = decided.map(|transaction| transaction.number).collect();
        lock(&self.pauses)[owner as usize] = Pause { until, decided };
    }

    pub(crate) fn resume(&self, owner: PausedFor) {
        lock(&self.pauses)[owner as usize] = Pause::default();
        self.decided.notify_one();
    }

    fn is_paused(&self, number: u64, now: Instant) -> bool {
        let delays = |pause: &Pause| now < pause.until && !pause.decided.contains(&number);
        lock(&self.pauses).iter().any(delays)
    }

    /// Whether a transaction must be aborted, or get its markers. A pause delays only markers:
    /// pauses in a row would keep an undecided transaction open.
    fn is_due(&self, open: &Transaction, is_late: bool, now: Instant) -> bool {
        match open.is_committed {
            None => is_late,
            Some(_) => !self.is_paused(open.number, now),
        }
    }

    /// The time until the next look at the transactions, unless one is decided.
    fn next_check(&self, now: Instant) -> Duration {
        let ends = lock(&self.pauses).each_ref().map(|pause| pause.until);
        let ahead = ends.into_iter().filter(|until| now < *until);
        ahead
            .map(|until| until.since(now))
            .fold(CHECK_INTERVAL, Duration::min)
    }

    /// Waits for a while until the end of a transaction makes `is_done` true. False otherwise.
    pub(crate) async fn wait_until(&self, clock: &Clock, is_done: impl Fn() -> bool) -> bool {
        let mut completed = self.completed.subscribe();
        let waiting = async move { completed.wait_for(move |()| is_done()).await.is_ok() };
        clock.timeout(WAIT_MAX, waiting).await.unwrap_or(false)
    }

    /// Limits the warnings about transactions that wait.
    pub(crate) fn may_warn(&self, now: Instant) -> bool {
        let mut warned = lock(&self.warned);
        let is_due = warned.is_none_or(|at| now.since(at) >= WARN_AFTER);
        if is_due {
            *warned = Some(now);
        }
        is_due
    }
}

/// Runs as long as the broker.
pub(crate) async fn run(shared: Arc<Shared>, markers: Arc<Markers>, tasks: TaskGroup) {
    // Time-outs begin again with each leader, so they depend on no wall clock.
    let mut first_seen: BTreeMap<Serial, Instant> = BTreeMap::new();
    let mut next_orphans = shared.clock.now();
    loop {
        let interval = markers.next_check(shared.clock.now());
        shared
            .clock
            .timeout(interval, markers.decided.notified())
            .await
            .ok();
        let view = shared.control.view();
        // After a failover, consumers wait for the end of the former primary's transactions.
        let takeover = view.site().filter(|site| site.topics.takeover.is_some());
        if takeover.is_some() && shared.clock.now() >= next_orphans {
            next_orphans = shared.clock.now().plus(CHECK_INTERVAL);
            let shared = Arc::clone(&shared);
            tasks.spawn(async move { abort_orphans(&shared).await });
        }
        let Ok(led) = shared.offsets() else {
            continue;
        };
        // The other site has aborted them. They must not commit after a failback.
        let is_standby = view.is_copy(led.group);
        let (known, now) = (std::mem::take(&mut first_seen), shared.clock.now());
        for (id, open) in &lock(&led.local.state).transactions.open {
            let serial = Serial {
                coordinator: led.group.0,
                number: open.number,
            };
            let since = known.get(&serial).copied().unwrap_or(now);
            first_seen.insert(serial, since);
            let is_late =
                is_standby || now.since(since) >= Duration::from_millis(open.timeout_ms.into());
            if markers.is_due(open, is_late, now) && lock(&markers.ending).insert(serial) {
                let (shared, markers) = (Arc::clone(&shared), Arc::clone(&markers));
                let (led, id) = (led.clone(), id.clone());
                tasks.spawn(async move {
                    end(&shared, &markers, &led, &id, serial).await;
                    lock(&markers.ending).remove(&serial);
                    markers.completed.send_replace(());
                });
            }
        }
    }
}

/// Ends a transaction. `None` if it has to be tried again, perhaps by another leader.
async fn end(
    shared: &Shared,
    markers: &Markers,
    led: &Led,
    id: &str,
    serial: Serial,
) -> Option<()> {
    let current = || -> Option<Transaction> {
        let state = lock(&led.local.state);
        let open = state.transactions.open.get(id);
        open.filter(|open| open.number == serial.number).cloned()
    };
    if current()?.is_committed.is_none() {
        tracing::info!(?id, "a transaction has timed out");
        propose(shared, led, id, None, Op::TimeOut(serial.number))
            .await
            .ok()?;
    }
    let decided = current()?;
    if markers.is_paused(serial.number, shared.clock.now()) {
        return None;
    }
    let cut = lock(&markers.last_cut).as_ref().map(LastCut::last_commit);
    let end = partition::Op::End(End {
        serial,
        producer: decided.producer,
        commit: decided.is_committed?,
        decision: decided.commit_number.map(|number| Decision { number, cut }),
    });
    let (mut left, began) = (decided.partitions, shared.clock.now());
    while shared.leads(led.group) == Some(led.term) {
        let mut failed = disown_in_copies(shared, &mut left).await;
        failed.extend(send_all(shared, left, &end).await);
        let failed = failed.into_iter();
        // The partitions of a deleted topic need no marker.
        let failed = failed.filter(|(_, code)| *code != ErrorCode::UnknownTopicOrPartition);
        left = failed.map(|(group, _)| group).collect();
        if left.is_empty() {
            return propose(shared, led, id, None, Op::Complete(serial.number))
                .await
                .ok()
                .map(drop);
        }
        let (now, view) = (shared.clock.now(), shared.control.view());
        if let Some(partition) = view.streams().partitions.get(&GroupId(left[0]))
            && now.since(began) >= WARN_AFTER
            && markers.may_warn(now)
        {
            let (number, topic) = (partition.number, &partition.topic);
            tracing::warn!(
                ?id,
                "a transaction cannot complete while partition {number} of topic {topic} is \
                 unavailable: start its managers, or delete the topic"
            );
        }
        shared.clock.sleep(RETRY_PAUSE).await;
    }
    None
}

/// Takes the copies out of `groups`: they get their markers from the other site. If that is lost
/// first, [`abort_orphans`] ends only transactions without a coordinator. Returns the failures.
async fn disown_in_copies(shared: &Shared, groups: &mut Vec<u64>) -> Vec<(u64, ErrorCode)> {
    let view = shared.control.view();
    let version = view.site().map(|site| site.state.version);
    let (copies, own): (Vec<u64>, _) = groups
        .iter()
        .partition(|group| view.is_copy(GroupId(**group)));
    *groups = own;
    // No partition ends there, so it appends nothing.
    let op = Command::Follow(Append {
        from: -1,
        ..Append::default()
    });
    let mut failed = Vec::new();
    for group in copies {
        let fence = version.map(fences::of_version);
        let sent = shared.propose_fenced(GroupId(group), op.clone(), fence);
        // It is late if the copying has begun, whose first command does the same.
        let code = sent
            .await
            .err()
            .filter(|code| *code != fences::refusal(&op));
        failed.extend(code.map(|code| (group, code)));
    }
    failed
}

/// Executes a command in several partitions. Returns those in which it has failed.
pub(crate) async fn send_all(
    shared: &Shared,
    groups: Vec<u64>,
    op: &partition::Op,
) -> Vec<(u64, ErrorCode)> {
    let sending = futures::stream::iter(groups).map(|group| async move {
        let sent = shared.propose_on_leader(GroupId(group), op.clone()).await;
        sent.err().map(|code| (group, code))
    });
    let results: Vec<_> = sending.buffer_unordered(PARALLEL_MAX).collect().await;
    results.into_iter().flatten().collect()
}

/// Aborts transactions whose coordinator's state was lost with its managers. Nobody knows their
/// decision any more, and they would stop consumers for ever. The same holds for those that were
/// open in a copy when its site took over, except that it commits those of its cut.
pub(crate) async fn abort_orphans(shared: &Shared) {
    let view = shared.control.view();
    let Some((GroupId(coordinator), _)) = view.streams().offsets() else {
        return;
    };
    let groups: Vec<GroupId> = lock(&shared.locals).keys().copied().collect();
    for group in groups.into_iter().filter(|group| !view.is_copy(*group)) {
        let Ok(led) = shared.led(group) else { continue };
        let mut open: Vec<_> = lock(&led.local.state)
            .partition
            .transactions
            .open()
            .collect();
        open.retain(|begin| begin.serial.coordinator < coordinator);
        for begin in open {
            let commit = lock(&led.local.state)
                .partition
                .has_copied_commit(begin.producer.id);
            tracing::warn!(%group, commit, "ending a transaction whose coordinator was lost");
            let end = End {
                serial: begin.serial,
                producer: begin.producer,
                commit,
                decision: None,
            };
            if shared
                .propose_to(group, partition::Op::End(end))
                .await
                .is_err()
            {
                break;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_delays_only_later_decisions() {
        let at = |ms| Instant(Duration::from_millis(ms));
        let (markers, mut transactions) = (Markers::default(), Transactions::default());
        for (number, is_committed) in [(1, Some(true)), (2, None)] {
            let mut open = Transaction::default();
            (open.number, open.is_committed) = (number, is_committed);
            transactions.open.insert(number.to_string(), open);
        }
        markers.pause(PausedFor::Backup, &transactions, at(1_200));
        markers.pause(PausedFor::Archive, &transactions, at(2_000));
        markers.resume(PausedFor::Archive);
        let paused = |ms| [1, 2, 3].map(|number| markers.is_paused(number, at(ms)));
        assert_eq!(paused(1_199), [false, true, true]);
        assert_eq!(paused(1_200), [false; 3]);
        let mut late = transactions.open["2"].clone();
        assert!(
            markers.is_due(&late, true, at(0)),
            "it times out in a pause"
        );
        late.is_committed = Some(false);
        assert!(!markers.is_due(&late, true, at(0)), "its markers wait");
        assert_eq!(markers.next_check(at(1_000)), Duration::from_millis(200));
        assert_eq!(markers.next_check(at(1_200)), CHECK_INTERVAL);
    }
}
