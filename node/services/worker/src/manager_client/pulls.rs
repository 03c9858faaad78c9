//! Keeps the images of prepared services on a worker of a standby site (`fleet::pulls`).
//!
//! One image is pulled at a time, so that tasks can pull theirs. Nothing is saved: after a restart,
//! managers send the list again, and the pulls find the images in the cache.

use crate::executor::Executor;
use crate::files::secret_files::open_value;
use base::types::WorkerId;
use rt::{Clock, Instant};
use secrets::seal::KeyPair;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use worker_protocol::assignment::{Pull, PullResults};

/// Time until an image is pulled again. That follows a tag, and keeps the image in the cache.
const REFRESH_INTERVAL: Duration = Duration::from_secs(3_600);
/// Pause after a failure. It doubles up to the maximum.
const RETRY_MIN: Duration = Duration::from_secs(5);
const RETRY_MAX: Duration = Duration::from_secs(300);

/// The id of the worker, and the images that managers want it to have.
pub(crate) type Wanted = (WorkerId, Vec<Pull>);

/// The images of the list that were tried. Pure.
#[derive(Default)]
struct Schedule(BTreeMap<String, Tried>);

struct Tried {
    result: Result<(), String>,
    pause: Duration,
    next: Instant,
}

impl Schedule {
    /// Forgets other images. Returns the next pull and its time; none for one that was never tried.
    fn next<'a>(&mut self, wanted: &'a [Pull]) -> Option<(Option<Instant>, &'a Pull)> {
        let mut known = std::mem::take(&mut self.0);
        let kept = wanted
            .iter()
            .filter_map(|pull| known.remove_entry(&pull.image));
        self.0 = kept.collect();
        let timed = |pull: &'a Pull| (self.0.get(&pull.image).map(|tried| tried.next), pull);
        wanted.iter().map(timed).min_by_key(|(at, _)| *at)
    }

    fn record(&mut self, image: String, result: Result<(), String>, now: Instant) {
        let failed = self.0.get(&image).filter(|tried| tried.result.is_err());
        let pause = match result {
            Ok(()) => REFRESH_INTERVAL,
            Err(_) => failed.map_or(RETRY_MIN, |tried| (tried.pause * 2).min(RETRY_MAX)),
        };
        let next = now.plus(pause);
        self.0.insert(
            image,
            Tried {
                result,
                pause,
                next,
            },
        );
    }

    fn results(&self) -> PullResults {
        let all = self.0.iter();
        all.map(|(image, tried)| (image.clone(), tried.result.clone()))
            .collect()
    }
}

/// Runs until the worker stops.
pub(crate) async fn run(
    clock: Clock,
    executor: Arc<dyn Executor>,
    pair: Arc<KeyPair>,
    mut wanted: watch::Receiver<Wanted>,
    results: watch::Sender<PullResults>,
) {
    let mut schedule = Schedule::default();
    loop {
        let (worker, pulls) = wanted.borrow_and_update().clone();
        let next = schedule.next(&pulls);
        results.send_replace(schedule.results());
        let due = async {
            match next {
                None => std::future::pending().await,
                Some((None, pull)) => pull,
                Some((Some(at), pull)) => {
                    clock.sleep_until(at).await;
                    pull
                }
            }
        };
        let Pull {
            image, credentials, ..
        } = tokio::select! {
            biased; // The new list may lack the image that is due.
            changed = wanted.changed() => match changed {
                Ok(()) => continue,
                Err(_) => return,
            },
            pull = due => pull.clone(),
        };
        let opened = credentials.map(|(name, given)| {
            open_value(&pair, worker, &name, &given).map(|value| (name, value))
        });
        let result = match opened.transpose() {
            Ok(credentials) => executor.pull(image.clone(), credentials).await,
            Err(error) => Err(error),
        };
        let result = result.map_err(|error| error.message);
        if let Err(why) = &result {
            tracing::warn!(image, why, "cannot pull the image of a prepared service");
        }
        schedule.record(image, result, clock.now());
    }
}

#[test]
fn new_images_come_first_failures_back_off_and_others_are_refreshed() {
    let wanted = ["bad", "good"].map(|image| Pull {
        image: image.to_owned(),
        credentials: None,
        stack: None,
    });
    let (mut schedule, start) = (Schedule::default(), Instant::default());
    let (mut now, mut log) = (start, Vec::new());
    while now.since(start) < REFRESH_INTERVAL {
        let (at, pull) = schedule.next(&wanted).unwrap();
        now = at.unwrap_or(now);
        log.push(format!("{} {}", pull.image, now.since(start).as_secs()));
        let result = (pull.image == "good").then_some(()).ok_or_else(String::new);
        schedule.record(pull.image.clone(), result, now);
    }
    assert_eq!(log[..5], ["bad 0", "good 0", "bad 5", "bad 15", "bad 35"]);
    assert_eq!(log[log.len() - 2..], ["bad 3315", "good 3600"]);
    schedule.next(&wanted[1..]);
    assert_eq!(schedule.results(), [("good".to_owned(), Ok(()))].into());
}
