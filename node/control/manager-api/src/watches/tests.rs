//! The registry beside a plain list of all events.
#![expect(
    clippy::disallowed_methods,
    reason = "each test builds the runtime it runs on"
)]

use super::registry::{QUEUE_BYTES_MAX, Registry};
use base::types::Revision;
use bytes::Bytes;
use kv::command::KeyEvent;
use kv::{HistoryQuery, WatchBatch};
use rand_core::Rng;
use rt::budget::{Budget, Purpose};
use std::collections::BTreeMap;
use std::sync::Arc;

fn history(log: &[KeyEvent], query: &HistoryQuery, through: Revision) -> WatchBatch {
    let is_wanted = |event: &&KeyEvent| {
        let is_inside = match query.range_end[..] {
            [] => event.kv.key == query.key,
            [0] => event.kv.key >= query.key,
            _ => event.kv.key >= query.key && event.kv.key < query.range_end,
        };
        is_inside && (query.from.0..=through.0).contains(&event.kv.mod_revision)
    };
    let events: Vec<_> = log.iter().filter(is_wanted).cloned().collect();
    WatchBatch {
        previous: vec![None; if query.with_previous { events.len() } else { 0 }],
        events,
        through,
    }
}

/// The test numbers its events by their time.
fn numbers(batch: &WatchBatch) -> Vec<u64> {
    batch.events.iter().map(|event| event.time_ms).collect()
}

#[tokio::test]
async fn each_watch_gets_its_events_once_and_before_the_progress_that_covers_them() {
    let account = Budget::new(&crate::testing::env().clock, 1 << 30).account("test");
    let large = Bytes::from(vec![0; QUEUE_BYTES_MAX / 3]);
    let (mut queued, mut read) = (0, 0);
    for seed in 0..40 {
        let mut rng = rt::Rngs::from_seed([seed; 32]).stream("test");
        let mut draw = |below: u64| rng.next_u64() % below;
        let mut registry = Registry::default();
        let owner = registry.subscribe(account.reservation(Purpose::Answers), Arc::default());
        let mut watches = BTreeMap::<i64, (HistoryQuery, Vec<u64>)>::new();
        let (mut log, mut latest, mut reading) = (Vec::new(), Revision(0), None);
        for _ in 0..400 {
            match draw(5) {
                0 => {
                    latest.0 += 1;
                    for _ in 0..=draw(3) {
                        let mut event = KeyEvent::default();
                        (event.time_ms, event.kv.mod_revision) = (log.len() as u64, latest.0);
                        event.kv.key = draw(10).to_string().into();
                        event.kv.value = if draw(8) == 0 {
                            large.clone()
                        } else {
                            Bytes::new()
                        };
                        log.push(event);
                    }
                }
                1 => {
                    let ends = [String::new(), "\0".to_owned(), draw(10).to_string()];
                    let (id, end) = (draw(16).cast_signed(), ends[draw(3) as usize].clone());
                    let from = Revision((latest.0 + 3).saturating_sub(draw(8)).max(1));
                    let mut query = HistoryQuery::new(from, draw(10).to_string(), end);
                    query.with_previous = draw(12) == 0;
                    registry.remove(owner, id);
                    registry.add(owner, id, query.clone());
                    watches.insert(id, (query, Vec::new()));
                }
                2 | 3 => match reading.take() {
                    None => reading = registry.next_query(latest),
                    Some(_) if draw(10) == 0 => registry.skip_to(latest),
                    Some(query) => {
                        let through = latest.min(Revision(query.from.0 + draw(4)));
                        registry.dispatch(&history(&log, &query, latest), through);
                    }
                },
                _ => {
                    let due = registry.take(owner, false);
                    for (id, (query, got)) in &mut watches {
                        if let Some(batch) = due.events.get(id) {
                            let has_previous = batch.previous.len() == batch.events.len();
                            assert_eq!(has_previous, query.with_previous);
                            got.extend(numbers(batch));
                            queued += 1;
                        }
                        let mut through = due.through;
                        if let Some(&from) = due.behind.get(id) {
                            through = latest.min(Revision(from.0 + draw(6)));
                            let rest = HistoryQuery {
                                from,
                                ..query.clone()
                            };
                            got.extend(numbers(&history(&log, &rest, through)));
                            registry.advance(owner, *id, through);
                            read += 1;
                        }
                        assert!(got.starts_with(&numbers(&history(&log, query, through))));
                        assert!(numbers(&history(&log, query, latest)).starts_with(got));
                    }
                }
            }
        }
        registry.unsubscribe(owner);
        assert!(registry.next_query(Revision(latest.0 + 1)).is_none());
    }
    assert!(queued > 1_000 && read > 1_000, "{queued} {read}");
}
