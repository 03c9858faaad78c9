//! The topics and clients of [`scenarios::Streams`], and members that come and go.

use super::observer::{StreamObserver, spawn_on_new_host};
use super::{SESSION_MS, StreamClients};
use madsim::time;
use rand::RngExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use workloads::streams::admin::Admin;
use workloads::streams::fetch::Fetcher;
use workloads::streams::history::TopicPartition;
use workloads::streams::load;
use workloads::streams::member::Member;

/// Name of the group whose members never leave by themselves, and beginning of their names.
pub(super) const STEADY: &str = "steady";
/// Name of the topic with the scenario's number of partitions.
const WIDE: &str = "wide";
/// Number of the first producer that fills segments.
const FIRST_BULK: u32 = 30;
/// Pause between two of its batches.
const BULK_PAUSE: Duration = Duration::from_millis(250);
/// How long members wait for an answer.
const TIMEOUT: Duration = Duration::from_secs(3);

impl StreamClients {
    pub(super) fn start_further(&mut self, observer: &StreamObserver, done: &Arc<AtomicBool>) {
        let wanted = self.cluster.plan.scenario.streams.clone();
        let is_done = || {
            let done = Arc::clone(done);
            move || done.load(Ordering::Relaxed)
        };
        if wanted.partitions > 0 {
            let ((client, rng), is_done) = (self.client("creator"), is_done());
            let mut admin = Admin {
                tombstone_ms: 6_000,
                client,
                recorder: self.recorder.clone(),
                rng,
                replicas: self.replicas(),
                retention_bytes: 0,
                speedup: 1,
            };
            let topic = (WIDE, wanted.partitions.cast_signed(), admin.replicas);
            self.spawn("creator", async move {
                admin.create(topic, None, &is_done).await;
            });
        }
        for number in 1..=wanted.members {
            let name = format!("{STEADY}{number}");
            let (mut member, is_done) = (observer.member(&name), is_done());
            self.spawn(&name, async move { member.stay(WIDE, is_done).await });
        }
        for (number, topic) in (FIRST_BULK..).zip(wanted.bulk) {
            let (name, is_done) = (format!("producer{number}"), is_done());
            let value_bytes = self.rng.random_range(400..1_200);
            let mut producer = self.producer(&name, (number, true), value_bytes);
            self.spawn(&name, async move {
                let place = TopicPartition::new(topic.name(), 0);
                load::write_steadily(&mut producer, (&place, BULK_PAUSE), || {}, is_done).await;
            });
        }
        let slow = wanted.slow.into_iter().map(|topic| (topic, true));
        let consumers = slow.chain(wanted.replay.into_iter().map(|topic| (topic, false)));
        for (number, (topic, is_slow)) in consumers.enumerate() {
            let (name, is_done) = (format!("consumer{number}"), is_done());
            let (client, rng) = self.client(&name);
            let mut fetcher = Fetcher::new(client, self.recorder.clone(), None);
            self.spawn(&name, async move {
                let place = TopicPartition::new(topic.name(), 0);
                if is_slow {
                    load::read_slowly(&mut fetcher, &place, rng, is_done).await
                } else {
                    load::replay(&mut fetcher, &place, is_done).await
                }
            });
        }
    }
}

impl StreamObserver {
    /// For `span`, new members join the group all the time. Each leaves soon, or dies without a
    /// word.
    pub async fn churn_members(&self, span: Duration, mut rng: impl RngExt) {
        let end = self.recorder.now() + span;
        let mut guests = Vec::new();
        while self.recorder.now() < end {
            let now = self.recorder.now();
            let name = format!("guest{}", now.as_micros());
            let life = Duration::from_millis(rng.random_range(50..3_000)).min(end - now);
            let (mut member, recorder) = (self.member(&name), self.recorder.clone());
            let leaves_at = now + life.mul_f64(rng.random_range(0.3..1.7));
            guests.push(spawn_on_new_host(&name, async move {
                let staying = member.stay(WIDE, || recorder.now() >= leaves_at);
                recorder.sometimes(match time::timeout(life, staying).await {
                    Ok(()) => "a member left its group",
                    Err(_) => "a member died without leaving its group",
                });
            }));
            let pause = Duration::from_millis(rng.random_range(20..900));
            time::sleep(pause.min(end - now)).await;
        }
        for guest in guests {
            guest.await.ok();
        }
    }

    fn member(&self, name: &str) -> Member {
        let (client, rng) = self.client(name, TIMEOUT);
        let fetcher = Fetcher::new(client, self.recorder.clone(), Some(STEADY.to_owned()));
        Member::new(fetcher, rng, STEADY, SESSION_MS)
    }
}
