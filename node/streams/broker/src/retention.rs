//! Gives up records that their topic does not keep any more, and the offsets of deleted topics and
//! of unused groups. The leader of a partition decides, and its command tells the other replicas.
//!
//! Also saves partitions without much traffic, so that the log of the node does not have to keep
//! their last commands.

use crate::command::{Op, Topics};
use crate::local::lock;
use crate::remote;
use crate::shared::Shared;
use base::types::{GroupId, Term};
use cluster_types::backup::RestoredFrom;
use rt::{Instant, IoThread};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use stream::offsets::Expire;
use stream::partition::{self, AdvanceStart};
use stream::topics::Settings;
use stream_log::Retention;

/// Old records are looked for at least this often, and at least as often as keys to compact.
const INTERVAL_MAX: Duration = Duration::from_secs(10);

/// A partition that is in use all the time is saved after so many intervals.
const SAVED_AFTER: u32 = 6;

/// The offsets of a group that nobody uses are kept for so long, as in Kafka.
const OFFSETS_KEPT_MS: i64 = 7 * 24 * 3_600_000;

/// How often the use of a group is recorded, if it does not commit anything.
const USE_RECORDED_MS: i64 = 24 * 3_600_000;

/// A new coordinator removes no offsets for this time: the members of groups must find it first,
/// perhaps after the whole cluster was down.
const COORDINATOR_GRACE: Duration = Duration::from_secs(3_600);

/// Runs as long as the broker.
pub(crate) async fn run(shared: Arc<Shared>, thread: IoThread) {
    let interval = interval(&shared);
    let mut rounds = 0_u32;
    let mut coordinates = None;
    loop {
        shared.clock.sleep(interval).await;
        rounds = rounds.wrapping_add(1);
        save(&shared, rounds.is_multiple_of(SAVED_AFTER)).await;
        let (state, now_ms) = (Arc::clone(&shared), shared.wall_ms());
        let Ok(expired) = thread.run(move || expired(&state, now_ms)).await else {
            return;
        };
        for (group, offset) in expired {
            let op = partition::Op::AdvanceStart(AdvanceStart { offset });
            if let Err(code) = shared.propose_to(group, op).await {
                tracing::warn!(%group, "cannot apply retention to a partition; will retry: \
                    {code:?}");
            }
        }
        forget_topics(&shared).await;
        crate::markers::abort_orphans(&shared).await;
        expire_offsets(&shared, &mut coordinates).await;
    }
}

/// Removes the offsets of groups that were not used for long. `coordinates` says since when this
/// node leads the offsets, and in which term.
async fn expire_offsets(shared: &Shared, coordinates: &mut Option<(Term, Instant)>) {
    // A standby site does not know which groups have members.
    let led = shared.offsets().ok();
    let Some(led) = led.filter(|led| !shared.control.view().is_copy(led.group)) else {
        return *coordinates = None;
    };
    let now = shared.clock.now();
    let (term, since) = *coordinates.get_or_insert((led.term, now));
    if term != led.term {
        return *coordinates = Some((led.term, now));
    }
    if now.since(since) < COORDINATOR_GRACE {
        return;
    }
    let time_ms = shared.wall_ms();
    let expired = {
        let state = lock(&led.local.state);
        let is_due = |name: &&str| {
            let used = state.offsets.used_ms(name);
            used.is_some_and(|used| used < time_ms - USE_RECORDED_MS)
        };
        let expire = Expire {
            used: state
                .groups
                .names()
                .filter(is_due)
                .map(str::to_owned)
                .collect(),
            time_ms,
            before_ms: time_ms - OFFSETS_KEPT_MS,
        };
        let is_needed = state.offsets.must_expire(&expire);
        is_needed.then(|| shared.propose(led.group, Op::ExpireOffsets(expire)))
    };
    if let Some(expired) = expired
        && let Err(code) = expired.await
    {
        tracing::debug!("cannot expire unused offsets; will retry: {code:?}");
    }
}

/// Saves the partitions that are idle, or all of them.
async fn save(shared: &Shared, all: bool) {
    let locals = lock(&shared.locals).clone();
    for (group, local) in locals {
        let is_busy = local.is_busy.swap(false, Ordering::Relaxed);
        if local.is_unsaved.load(Ordering::Relaxed) && (all || !is_busy) {
            drop(shared.groups.save(group).await); // The node is stopping.
        }
    }
}

pub(crate) fn interval(shared: &Shared) -> Duration {
    shared.knobs.stream_compaction_interval.min(INTERVAL_MAX)
}

/// The partitions with records that their topics do not keep any more, and their new starts.
fn expired(shared: &Shared, now_ms: i64) -> Vec<(GroupId, i64)> {
    let view = shared.control.view();
    let mut expired = Vec::new();
    for topic in view.streams().topics.values() {
        let Ok(settings) = Settings::read(&topic.settings) else {
            // A newer version knows more settings.
            continue;
        };
        if !settings.has_retention {
            continue;
        }
        let retention = retention_of(topic, &settings, view.restored(), now_ms);
        // A copy begins where the primary site's partition does. A primary without its lease may
        // have to export its records.
        let has_refusal = !shared.control.is_primary();
        let is_kept = |group| view.is_copy(group) || has_refusal && view.site_of(group).is_some();
        for group in topic.partitions.iter().filter(|group| !is_kept(**group)) {
            let Ok(led) = shared.led(*group) else {
                continue;
            };
            let log = lock(&led.local.log);
            let retained_from = |log| remote::retained_from(&led.local, log, retention, now_ms);
            let start = log.as_ref().map(retained_from);
            expired.extend(start.flatten().map(|start| (*group, start)));
        }
    }
    expired
}

/// The age of records in a restored topic counts from the restore. Otherwise those of an old backup
/// would be removed before anybody can read them.
fn retention_of(
    topic: &topics::Topic,
    settings: &Settings,
    restored: Option<RestoredFrom>,
    now_ms: i64,
) -> Retention {
    let restored = restored.filter(|from| topic.id <= from.index.0);
    let restored_ms = restored.map(|from| from.time_ms).max(topic.restored_ms);
    // In both directions: a wrong clock during the restore must not stop retention for years.
    let since_ms = restored_ms.map(|time_ms| time_ms.abs_diff(now_ms.unsigned_abs()));
    let has_passed = |age: &i64| since_ms.is_none_or(|since| since >= age.unsigned_abs());
    Retention {
        age_ms: settings.retention_ms.filter(has_passed),
        bytes: settings.retention_bytes,
    }
}

/// Removes committed offsets of topics that do not exist any more.
async fn forget_topics(shared: &Shared) {
    let Ok(led) = shared.offsets() else {
        return;
    };
    let mut ids = lock(&led.local.state).offsets.topics();
    let view = shared.control.view();
    // This node may not know the newest topics yet.
    ids.retain(|id| *id <= view.index());
    for topic in view.streams().topics.values() {
        ids.remove(&topic.id);
    }
    if !ids.is_empty() {
        let ids = ids.into_iter().collect();
        let forgotten = shared.propose(led.group, Op::ForgetTopics(Topics { ids }));
        if let Err(code) = forgotten.await {
            tracing::debug!("cannot remove the offsets of deleted topics; will retry: {code:?}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::types::{ClusterId, Index};

    #[test]
    fn restored_records_are_kept_for_their_retention_time_again() {
        let own = [("retention.ms", "1000"), ("retention.bytes", "5")];
        let own = own.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let settings = Settings::read(&own.into()).unwrap();
        let from = RestoredFrom {
            cluster: ClusterId(1),
            index: Index(9),
            time_ms: 50_000,
            adopts_workers: false,
        };
        for (topic_id, restored, now_ms, age_ms) in [
            (9, Some(from), 50_999, None),
            (9, Some(from), 49_990, None),
            (9, Some(from), 51_000, Some(1_000)),
            (9, Some(from), 7, Some(1_000)),
            (10, Some(from), 50_001, Some(1_000)),
            (9, None, 50_001, Some(1_000)),
        ] {
            let topic = topics::Topic {
                id: topic_id,
                ..Default::default()
            };
            let retention = retention_of(&topic, &settings, restored, now_ms);
            assert_eq!((retention.age_ms, retention.bytes), (age_ms, Some(5)));
        }
    }
}
