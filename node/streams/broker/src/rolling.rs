//! Closes segments by the settings of their topics. Only closed segments are uploaded, and files
//! are deleted whole. So a topic with few records would otherwise keep them on the disks for years.
//!
//! Each replica decides for itself: their segments need not begin at the same offsets.

use crate::local::{LocalPartition, lock};
use crate::retention;
use crate::shared::{Shared, settings_of};
use base::types::GroupId;
use rt::IoThread;
use std::sync::Arc;
use stream::topics::Settings;

/// When the state machine of a replica closes its active segment.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Rolling {
    pub(crate) bytes_max: Option<u64>,
    /// The next save closes it.
    pub(crate) is_due: bool,
    active: Option<ActiveSegment>,
}

#[derive(Clone, Copy, Debug)]
struct ActiveSegment {
    base_offset: i64,
    /// Wall-clock time since which it has records.
    since_ms: i64,
}

/// Runs as long as the broker.
pub(crate) async fn run(shared: Arc<Shared>, thread: IoThread) {
    loop {
        shared.clock.sleep(retention::interval(&shared)).await;
        let (state, now_ms) = (Arc::clone(&shared), shared.wall_ms());
        let job = move || {
            let mut locals = lock(&state.locals).clone();
            locals.retain(|group, local| {
                configure(&state, *group, local)
                    .is_some_and(|settings| mark_if_old(local, &settings, now_ms))
            });
            locals
        };
        let Ok(due) = thread.run(job).await else {
            return;
        };
        for group in due.into_keys() {
            drop(shared.groups.save(group).await); // The node is stopping.
        }
    }
}

/// Tells a replica the length of its segments. Returns the settings of its topic.
pub(crate) fn configure(
    shared: &Shared,
    group: GroupId,
    local: &LocalPartition,
) -> Option<Settings> {
    let view = shared.control.view();
    let settings = settings_of(
        view.streams(),
        &view.streams().partitions.get(&group)?.topic,
    )?;
    lock(&local.rolling).bytes_max = Some(settings.segment_bytes_max());
    Some(settings)
}

/// Returns whether the active segment is due. Blocks while the log is in use.
fn mark_if_old(local: &LocalPartition, settings: &Settings, now_ms: i64) -> bool {
    let log = lock(&local.log);
    let Some(offsets) = log
        .as_ref()
        .map(|log| log.active())
        .filter(|offsets| !offsets.is_empty())
    else {
        return false;
    };
    let arrived_ms = lock(&local.state)
        .partition
        .arrivals
        .earliest_ms(offsets.start);
    let mut rolling = lock(&local.rolling);
    let since_ms = match rolling.active {
        Some(active) if active.base_offset == offsets.start => active.since_ms.min(now_ms),
        Some(_) => now_ms,
        // A restart must not begin the time again.
        None => arrived_ms.unwrap_or(now_ms),
    };
    rolling.active = Some(ActiveSegment {
        base_offset: offsets.start,
        since_ms,
    });
    rolling.is_due = now_ms.saturating_sub(since_ms) >= settings.segment_ms_max();
    rolling.is_due
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remote::retained_from;
    use crate::snapshot::tests::{apply, open};
    use replica::state_machine::StateMachine;
    use stream::partition::{Append, Op};
    use stream_log::Retention;
    use stream_log::records::{ProducerStamp, Record, encode};

    #[test]
    fn a_record_from_the_future_is_closed_and_expires_by_its_arrival() {
        let dir = tempfile::tempdir().unwrap();
        let (mut machine, local) = open(dir.path());
        let record = Record {
            timestamp: i64::MAX,
            ..Record::default()
        };
        let batch = encode(&[record], ProducerStamp::NONE).into();
        apply(&mut machine, 2, Op::Append(Append { batch }));
        let arrived_ms = lock(&local.state)
            .partition
            .arrivals
            .earliest_ms(0)
            .unwrap();
        let settings = Settings {
            segment_ms: 10,
            ..Settings::default()
        };
        let retention = Retention {
            age_ms: Some(80),
            bytes: None,
        };
        for (age_ms, active, start) in [(9, 0..1, None), (10, 1..1, None), (81, 1..1, Some(1))] {
            let now_ms = arrived_ms + age_ms;
            mark_if_old(&local, &settings, now_ms);
            machine.answer(()).unwrap();
            let log = lock(&local.log);
            let log = log.as_ref().unwrap();
            assert_eq!(
                (log.active(), retained_from(&local, log, retention, now_ms)),
                (active, start)
            );
        }
    }
}
