//! Clients that write while nodes end, and the check that no acknowledged write is lost.

use super::{Server, ask, until};
use api_types::kv::{GetAnswer, PutAnswer};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// Number of concurrent writers.
pub(crate) const WRITERS: usize = 4;

/// What the writers have observed.
#[derive(Default)]
pub(crate) struct Record {
    /// Revision of every acknowledged write, by key.
    pub(crate) acknowledged: BTreeMap<String, u64>,
    /// Highest acknowledged version of the key that all writers use.
    pub(crate) shared_version: u64,
    /// Number of writes with an unknown outcome.
    pub(crate) unknown: usize,
    /// When the last write was acknowledged.
    last: Option<Instant>,
    /// Longest time without an acknowledged write.
    pub(crate) gap: Duration,
}

impl Record {
    fn acknowledge(&mut self, key: &str, answer: &PutAnswer) {
        match key {
            "shared" => self.shared_version = self.shared_version.max(answer.done.version),
            _ => drop(
                self.acknowledged
                    .insert(key.to_owned(), answer.place.revision.0),
            ),
        }
        let now = Instant::now();
        self.gap = self.last.map_or(self.gap, |last| self.gap.max(now - last));
        self.last = Some(now);
    }
}

/// Writes one key after the other, to changing nodes, until `done`. Pauses after each write.
pub(crate) fn write(
    writer: usize,
    pause: Duration,
    nodes: &[SocketAddr],
    record: &Mutex<Record>,
    done: &AtomicBool,
) {
    for number in 0.. {
        if done.load(Ordering::Relaxed) {
            return;
        }
        let key = if number % 10 == 9 {
            "shared".to_owned()
        } else {
            format!("w{writer}/{number}")
        };
        let to = nodes[(writer + number) % nodes.len()];
        let answer = ask::<PutAnswer>(to, "PUT", &format!("/v1/kv/{key}"), &value(&key));
        let mut record = record.lock().unwrap();
        match answer {
            Ok(answer) => record.acknowledge(&key, &answer),
            Err(_) => record.unknown += 1,
        }
        drop(record);
        thread::sleep(pause);
    }
}

/// Waits until more than `count` writes are acknowledged: too few would prove nothing.
pub(crate) fn wait_for_writes(record: &Mutex<Record>, count: usize) {
    until(Duration::from_secs(120), "enough writes", || {
        (record.lock().unwrap().acknowledged.len() > count).then_some(())
    });
}

fn value(key: &str) -> String {
    format!("value of {key}")
}

/// Checks that every acknowledged write exists, reading from changing nodes.
pub(crate) fn verify(servers: &[Server], record: &Record) {
    for (at, (key, revision)) in record.acknowledged.iter().enumerate() {
        let path = format!("/v1/kv/{key}?consistency=linearizable");
        let answer: GetAnswer = ask(servers[at % servers.len()].http, "GET", &path, "")
            .unwrap_or_else(|error| {
                panic!("{key} was acknowledged at revision {revision} and is lost: {error}")
            });
        assert_eq!(
            answer.record.value,
            Some(value(key)),
            "{key} has another value"
        );
        assert_eq!(
            answer.record.mod_revision.0, *revision,
            "{key} has another revision"
        );
    }
    let shared: GetAnswer = ask(servers[0].http, "GET", "/v1/kv/shared", "").unwrap();
    let (found, expected) = (shared.record.version, record.shared_version);
    assert!(
        found >= expected,
        "version {expected} was acknowledged, but the key has version {found}"
    );
}

/// Checks that no two writes have the same revision, which would mean two histories.
pub(crate) fn revisions_differ(record: &Record) {
    let mut keys = BTreeMap::new();
    for (key, revision) in &record.acknowledged {
        if let Some(other) = keys.insert(revision, key) {
            panic!("{key} and {other} were both acknowledged at revision {revision}");
        }
    }
}

/// Stops the writers, also when the test panics. Otherwise the scope would wait for them forever.
pub(crate) struct Stop<'a>(pub(crate) &'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
