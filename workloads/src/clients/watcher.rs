//! The watcher that uses the HTTP API.

use super::{HistoryRecorder, value_id};
use crate::check::{WatchRecord, WatchStep};
use crate::history::{Event, EventKind, Key};
use crate::salt::Salted;
use api_types::kv::WatchChange;
use base::error::Code;
use base::types::Revision;
use client::watch::WatchUpdate;
use client::{Client, Range};
use rand::Rng;
use rt::Env;
use std::time::Duration;

/// Draws what a watcher watches: all keys, a prefix, or one key that is the prefix of others.
pub(super) fn draw_watch(env: &Env, name: &str) -> WatchRecord {
    let mut rng = Salted::new(&env.rngs, &format!("watcher {name}"));
    let (prefix, is_single_key) = match rng.random_range(0..6) {
        0 => ("k", false),
        1 => ("k0", false),
        2 => ("k0", true),
        _ => ("", false),
    };
    WatchRecord {
        name: name.to_owned(),
        start_revision: 1,
        prefix: prefix.to_owned(),
        is_single_key,
        steps: Vec::new(),
    }
}

/// Watches some keys from the first revision until `until` returns true.
pub async fn watch_keys(
    client: Client,
    name: String,
    recorder: HistoryRecorder,
    env: Env,
    until: impl Fn() -> bool,
) {
    let record = draw_watch(&env, &name);
    let range = match record.prefix.clone() {
        key if record.is_single_key => Range::Key(key.into()),
        prefix if prefix.is_empty() => Range::All,
        prefix => Range::Prefix(prefix.into()),
    };
    let place = recorder.write(|history| {
        history.watches.push(record);
        history.watches.len() - 1
    });
    let mut from = Revision(1);
    // The last recorded revision and the number of its events. A new watch sends them again.
    let mut last = (0, 0);
    // Compacted history cannot be read again, so the record ends there. The check verifies that the
    // history could be compacted.
    let gone = |from: Revision, last: u64| {
        let next = from.0 + u64::from(from.0 == last);
        let step = WatchStep::Compacted {
            resume_at: next + 1,
        };
        recorder.write(|history| history.watches[place].steps.push(step));
    };
    while !until() {
        let mut watch = match client.watch(&range, Some(from)).await {
            Ok(watch) => watch,
            Err(error) if error.code == Code::Compacted => return gone(from, last.0),
            Err(_) => {
                env.clock.sleep(Duration::from_millis(200)).await;
                continue;
            }
        };
        let mut known = if from.0 == last.0 { last.1 } else { 0 };
        loop {
            let item = match watch.next().await {
                Ok(item) => item,
                Err(error) if error.code == Code::Compacted => {
                    return gone(from, last.0);
                }
                Err(_) => break,
            };
            let (step, next) = match item {
                WatchUpdate::Put(change) => (to_watch_step(&change, false), None),
                WatchUpdate::Delete(change) => (to_watch_step(&change, true), None),
                WatchUpdate::Progress(revision) => (
                    Some(WatchStep::Progress(revision.0)),
                    Some(Revision(revision.0 + 1)),
                ),
            };
            from = next.unwrap_or(from);
            if let Some(WatchStep::Event(event)) = &step {
                if event.revision == last.0 && known > 0 {
                    known -= 1;
                    continue;
                }
                let same = if event.revision == last.0 { last.1 } else { 0 };
                last = (event.revision, same + 1);
                from = Revision(event.revision);
            }
            if let Some(step) = step {
                recorder.write(|history| history.watches[place].steps.push(step));
            }
            if until() {
                return;
            }
        }
    }
}

/// Converts a watched change.
pub fn to_watch_step(change: &WatchChange, deleted: bool) -> Option<WatchStep> {
    let key = Key(change.record.key.clone()?);
    let revision = change.record.mod_revision.0;
    let kind = if deleted {
        EventKind::Delete
    } else {
        EventKind::Put(value_id(change.record.value.as_deref()?))
    };
    Some(WatchStep::Event(Event {
        revision,
        key,
        kind,
    }))
}
