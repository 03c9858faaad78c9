//! The registry of a run, and the image cache of each machine.
//!
//! Every machine has the image `sim`. `sim:MS-NAME` takes MS milliseconds to pull, and other images
//! do not exist. Caches are under constant disk pressure: they drop at once whatever their worker
//! does not retain.

use crate::traffic::networks::IMAGE;
use base::sync::lock;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use worker::image_cache::ImageUse;
use worker::task::types::ExecutorError;

/// A clone shares the state.
#[derive(Clone, Default)]
pub struct Images(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// Zero: the registry was never down.
    down_until: Duration,
    /// Host and image.
    cached: BTreeSet<(String, String)>,
}

impl Images {
    pub(crate) fn fail_for(&self, span: Duration) {
        lock(&self.0).down_until = now() + span;
    }

    pub(crate) fn has(&self, host: &str, image: &str) -> bool {
        let entry = (host.to_owned(), image.to_owned());
        image == IMAGE || lock(&self.0).cached.contains(&entry)
    }

    /// Whether a pull of `image` can have failed so far.
    pub(crate) fn may_have_failed(&self, image: &str) -> bool {
        image != IMAGE && (pull_time(image).is_none() || !lock(&self.0).down_until.is_zero())
    }

    pub(super) async fn pull(&self, host: &str, image: String) -> Result<(), ExecutorError> {
        if self.has(host, &image) {
            return Ok(());
        }
        let time = pull_time(&image).ok_or_else(|| ExecutorError {
            is_permanent: true,
            message: format!("the image {image} does not exist"),
        })?;
        madsim::time::sleep(time).await;
        let mut state = lock(&self.0);
        if now() < state.down_until {
            return Err(ExecutorError {
                is_permanent: false,
                message: format!("the registry of {image} does not respond"),
            });
        }
        state.cached.insert((host.to_owned(), image));
        Ok(())
    }

    pub(super) fn retain(&self, host: &str, kept: &[ImageUse]) {
        let cached = &mut lock(&self.0).cached;
        cached
            .retain(|(owner, image)| owner != host || kept.iter().any(|used| used.image == *image));
    }
}

fn pull_time(image: &str) -> Option<Duration> {
    let (ms, _) = image.strip_prefix("sim:")?.split_once('-')?;
    ms.parse().ok().map(Duration::from_millis)
}

fn now() -> Duration {
    madsim::time::TimeHandle::current().elapsed()
}
