//! The registry of a run, and the image cache of each machine.
//!
//! Every machine has the image `sim`. `sim:MS-NAME` takes MS milliseconds to pull, and other images
//! do not exist. Caches are under constant disk pressure: they drop at once whatever their worker
//! does not retain. An uploaded image comes only from a running worker that has it.

use crate::traffic::networks::IMAGE;
use base::sync::lock;
use service::uploaded;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use worker::image_cache::ImageUse;
use worker::task::types::ExecutorError;

/// For an uploaded image, between two workers.
const COPY_TIME: Duration = Duration::from_millis(50);

/// A clone shares the state.
#[derive(Clone, Default)]
pub struct Images(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// Zero: the registry was never down.
    down_until: Duration,
    /// Host and image.
    cached: BTreeSet<(String, String)>,
    /// The entries of `cached` that an upload has put there. They outlast any run.
    held: BTreeSet<(String, String)>,
    /// Hosts whose worker runs.
    running: BTreeSet<String>,
    /// Until when each host has no space for another image.
    full_until: BTreeMap<String, Duration>,
}

impl Images {
    pub(crate) fn fail_for(&self, span: Duration) {
        lock(&self.0).down_until = now() + span;
    }

    pub(crate) fn fill_disk_for(&self, host: &str, span: Duration) {
        lock(&self.0)
            .full_until
            .insert(host.to_owned(), now() + span);
    }

    pub(crate) fn upload(&self, host: &str, image: &str) {
        let (mut state, entry) = (lock(&self.0), (host.to_owned(), image.to_owned()));
        state.held.insert(entry.clone());
        state.cached.insert(entry);
    }

    pub(crate) fn wipe(&self, host: &str) {
        lock(&self.0).cached.retain(|(owner, _)| owner != host);
    }

    pub(super) fn set_running(&self, host: &str, is_running: bool) {
        let running = &mut lock(&self.0).running;
        running.remove(host);
        running.extend(is_running.then(|| host.to_owned()));
    }

    pub(crate) fn has(&self, host: &str, image: &str) -> bool {
        let entry = (host.to_owned(), image.to_owned());
        image == IMAGE || lock(&self.0).cached.contains(&entry)
    }

    /// Whether a pull of `image` can have failed so far.
    pub(crate) fn may_have_failed(&self, image: &str) -> bool {
        let state = lock(&self.0);
        let had_faults = !state.down_until.is_zero() || !state.full_until.is_empty();
        image != IMAGE && (pull_time(image).is_none() || had_faults)
    }

    pub(super) async fn pull(&self, host: &str, image: String) -> Result<(), ExecutorError> {
        if self.has(host, &image) {
            return Ok(());
        }
        let is_uploaded = uploaded::stack_of(&image).is_some();
        let time = is_uploaded.then_some(COPY_TIME).or(pull_time(&image));
        let time = time.ok_or_else(|| ExecutorError {
            is_permanent: true,
            message: format!("the image {image} does not exist"),
        })?;
        madsim::time::sleep(time).await;
        let mut state = lock(&self.0);
        let has_source = if is_uploaded {
            let mut copies = state.cached.iter();
            copies.any(|(owner, copy)| *copy == image && state.running.contains(owner))
        } else {
            state.down_until <= now()
        };
        if !has_source || state.full_until.get(host).is_some_and(|end| now() < *end) {
            return Err(ExecutorError {
                is_permanent: false,
                message: format!("no source of {image} responds, or the disk is full"),
            });
        }
        state.cached.insert((host.to_owned(), image));
        Ok(())
    }

    pub(super) fn retain(&self, host: &str, kept: &[ImageUse]) {
        let State { cached, held, .. } = &mut *lock(&self.0);
        cached.retain(|entry @ (owner, image)| {
            owner != host || held.contains(entry) || kept.iter().any(|used| used.image == *image)
        });
    }
}

fn pull_time(image: &str) -> Option<Duration> {
    let (ms, _) = image.strip_prefix("sim:")?.split_once('-')?;
    ms.parse().ok().map(Duration::from_millis)
}

fn now() -> Duration {
    madsim::time::TimeHandle::current().elapsed()
}
