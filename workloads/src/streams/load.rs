//! Clients of one partition that only some scenarios have.

use super::fetch::{Fetcher, Position};
use super::history::{StreamRecorder, TopicPartition};
use super::producer::Producer;
use crate::salt::Salted;
use rand::RngExt;
use rt::Clock;
use std::time::Duration;

/// Pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Pause between two readings of a whole partition.
const REPLAY_PAUSE: Duration = Duration::from_secs(2);

/// Waits until clients know that `topic` exists. False if `is_done` before.
pub async fn wait_for_topic(
    recorder: &StreamRecorder,
    clock: &Clock,
    topic: &str,
    is_done: &impl Fn() -> bool,
) -> bool {
    while !is_done() {
        if recorder.topics().iter().any(|known| known.name == topic) {
            return true;
        }
        clock.sleep(RETRY_PAUSE).await;
    }
    false
}

/// Writes a batch after each `pause`, and calls `on_written` if it is acknowledged.
pub async fn write_steadily(
    producer: &mut Producer,
    (place, pause): (&TopicPartition, Duration),
    on_written: impl Fn(),
    is_done: impl Fn() -> bool,
) {
    let clock = producer.client.clock.clone();
    wait_for_topic(&producer.recorder, &clock, &place.topic, &is_done).await;
    while !is_done() {
        if producer.produce(place, 1).await {
            on_written();
        }
        clock.sleep(pause).await;
    }
}

/// Reads a partition from its start to its end, again and again.
pub async fn replay(fetcher: &mut Fetcher, place: &TopicPartition, is_done: impl Fn() -> bool) {
    while begin(fetcher, place, &is_done).await {
        while !is_done() && fetcher.fetch(Duration::ZERO).await > 0 {}
        fetcher.client.clock.sleep(REPLAY_PAUSE).await;
    }
}

/// Reads a partition with pauses of seconds.
pub async fn read_slowly(
    fetcher: &mut Fetcher,
    place: &TopicPartition,
    mut rng: Salted,
    is_done: impl Fn() -> bool,
) {
    begin(fetcher, place, &is_done).await;
    while !is_done() {
        fetcher.fetch(Duration::ZERO).await;
        let pause = Duration::from_millis(rng.random_range(2_000..7_000));
        fetcher.client.clock.sleep(pause).await;
    }
    let mut losses = fetcher.recorder.edit().losses.clone();
    losses.retain(|loss| loss.place == *place && loss.is_old);
    if !losses.is_empty() {
        fetcher.recorder.sometimes("retention overtook a consumer");
    }
}

/// Sets the position to the start of the partition. False if `is_done` before that is possible.
async fn begin(fetcher: &mut Fetcher, place: &TopicPartition, is_done: &impl Fn() -> bool) -> bool {
    let (recorder, clock) = (fetcher.recorder.clone(), fetcher.client.clock.clone());
    while wait_for_topic(&recorder, &clock, &place.topic, is_done).await {
        if let Some(start) = fetcher.find(place, -2).await {
            let position = Position::new(start, -1, recorder.now());
            fetcher.positions.insert(place.clone(), position);
            return true;
        }
        clock.sleep(RETRY_PAUSE).await;
    }
    false
}
