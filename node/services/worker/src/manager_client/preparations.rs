//! Gets ready for tasks that the worker does not have yet, and tells the executor which images to
//! keep.
//!
//! Nothing is saved: after a restart, managers send the requests again, and the pulls find the
//! images in the cache.

use crate::executor::Executor;
use crate::files::secret_files::{self, open_value};
use crate::image_cache::{ImagePriority, ImageUse};
use crate::manager_client::outbox::Outbox;
use crate::task::types::ExecutorError;
use base::types::WorkerId;
use futures::future::OptionFuture;
use rt::net::BoxFuture;
use rt::{Clock, Instant};
use secrets::seal::KeyPair;
use service::Desired;
use service::status::Readiness;
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::mem::discriminant;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::watch;
use worker_protocol::assignment::{Assignment, Pull};
use worker_protocol::preparation::{
    PreparationId, PreparationReport, PreparationRequest, Preparations,
};

/// Time until a success is checked again, unless images are evicted before.
const REFRESH_INTERVAL: Duration = Duration::from_secs(3_600);
/// Pause after a failure. It doubles up to the maximum.
const RETRY_MIN: Duration = Duration::from_millis(500);
const REPLACEMENT_RETRY_MAX: Duration = Duration::from_secs(30);
const STANDBY_RETRY_MAX: Duration = Duration::from_secs(300);
/// Replacements that are prepared at the same time. A standby pull starts only while nothing else
/// is being prepared, so that it leaves bandwidth for tasks.
const RUNNING_MAX: usize = 8;

type Attempt = BoxFuture<'static, Result<(), ExecutorError>>;

/// What managers want the worker to have.
#[derive(Clone, Default)]
pub(crate) struct Wanted {
    worker: WorkerId,
    requests: Vec<PreparationRequest>,
    /// None before the first assignments, when any image may be needed.
    images: Option<BTreeSet<ImageUse>>,
    /// See [`super::pulls`].
    site_images: BTreeSet<ImageUse>,
}

impl Wanted {
    /// Takes a new version of the assignments. Returns whether there may be something to do.
    pub(crate) fn assign(
        &mut self,
        worker: WorkerId,
        tasks: &[Assignment],
        given: Preparations,
    ) -> bool {
        let mut images = BTreeSet::new();
        for task in tasks {
            let need = match task.desired {
                Desired::Run => ImagePriority::Current,
                // Managers of version 0.1 do not name the rollback image.
                _ if given.retained_images.is_empty() => ImagePriority::Rollback,
                _ => continue,
            };
            images.extend(task.spec.image.clone().map(|image| ImageUse {
                image,
                secret: task.spec.container.registry_secret.clone(),
                stack: task.spec.stack.clone(),
                need,
            }));
        }
        for (kept, need) in [
            (given.retained_images, ImagePriority::Rollback),
            (given.released_images, ImagePriority::History),
        ] {
            images.extend(kept.into_iter().map(|(image, secret)| ImageUse {
                image,
                secret,
                stack: None,
                need,
            }));
        }
        for request in &given.requests {
            let need = request
                .id
                .slot
                .map_or(ImagePriority::Standby, |_| ImagePriority::Current);
            images.extend(request.pull.as_ref().map(|pull| image_use(pull, need)));
        }
        let is_settled = given
            .requests
            .iter()
            .all(|request| request.readiness == Readiness::Ready);
        let is_same = self.images.as_ref() == Some(&images) && self.requests == given.requests;
        (self.worker, self.requests, self.images) = (worker, given.requests, Some(images));
        !(is_same && is_settled)
    }

    /// Returns whether they have changed.
    pub(crate) fn set_site_images(&mut self, pulls: &[Pull]) -> bool {
        let images = pulls
            .iter()
            .map(|pull| image_use(pull, ImagePriority::Standby));
        let before = std::mem::replace(&mut self.site_images, images.collect());
        before != self.site_images
    }
}

fn image_use(pull: &Pull, need: ImagePriority) -> ImageUse {
    ImageUse {
        image: pull.image.clone(),
        secret: pull.credentials.as_ref().map(|(name, _)| name.clone()),
        stack: pull.stack.clone(),
        need,
    }
}

struct Job {
    request: PreparationRequest,
    result: Readiness,
    /// After the next failure.
    pause: Duration,
    due: Instant,
    /// Dropping it cancels the pull.
    attempt: Option<Attempt>,
}

impl Job {
    fn finish(&mut self, result: Result<(), ExecutorError>, now: Instant) {
        self.attempt = None;
        let Err(error) = result else {
            (self.result, self.pause) = (Readiness::Ready, RETRY_MIN);
            self.due = now.plus(REFRESH_INTERVAL);
            return;
        };
        let slot = self.request.id.slot;
        let pause_max = slot.map_or(STANDBY_RETRY_MAX, |_| REPLACEMENT_RETRY_MAX);
        self.due = now.plus(self.pause);
        self.pause = (self.pause * 2).min(pause_max);
        self.result = if error.is_permanent {
            Readiness::Rejected(error.message)
        } else {
            Readiness::Failed(error.message)
        };
    }

    /// Checks a standby image again. If it is gone and does not fit, managers choose a substitute.
    fn on_eviction(&mut self, now: Instant) {
        if self.request.id.slot.is_none() && self.result == Readiness::Ready {
            (self.due, self.attempt) = (now, None);
        }
    }

    /// A retry that fails with another message is not worth an entry in the cluster's log.
    fn take_report(&mut self) -> Option<PreparationReport> {
        let is_known = discriminant(&self.result) == discriminant(&self.request.readiness);
        if is_known || self.result == Readiness::Pending {
            return None;
        }
        self.request.readiness = self.result.clone();
        Some(PreparationReport {
            id: self.request.id,
            readiness: self.result.clone(),
        })
    }
}

pub(crate) struct Preparer {
    pub(crate) clock: Clock,
    pub(crate) executor: Arc<dyn Executor>,
    pub(crate) pair: Arc<KeyPair>,
    pub(crate) outbox: Arc<Outbox>,
}

type Jobs = BTreeMap<PreparationId, Job>;

impl Preparer {
    /// Runs until the worker stops.
    pub(crate) async fn run(self, mut wanted: watch::Receiver<Wanted>) {
        let (mut jobs, mut worker) = (Jobs::new(), WorkerId::default());
        let evictions = self.executor.image_evictions();
        loop {
            let next = self.advance(&mut jobs, worker);
            let due = OptionFuture::from(next.map(|at| self.clock.sleep_until(at)));
            let has_changed = tokio::select! {
                biased; // The new list may lack the job that is done or due.
                changed = wanted.changed() => match changed {
                    Ok(()) => true,
                    Err(_) => return,
                },
                () = poll_fn(|context| poll_attempts(&mut jobs, &self.clock, context)) => false,
                Some(()) = due => false,
                () = evictions.notified() => {
                    for job in jobs.values_mut() {
                        job.on_eviction(self.clock.now());
                    }
                    false
                }
            };
            if has_changed {
                let newest = wanted.borrow_and_update().clone();
                worker = newest.worker;
                self.update(&mut jobs, newest);
            }
        }
    }

    fn update(&self, jobs: &mut Jobs, wanted: Wanted) {
        if let Some(images) = wanted.images {
            let images = images.into_iter().chain(wanted.site_images);
            self.executor.retain_images(images.collect());
        }
        let mut known = std::mem::take(jobs);
        for request in wanted.requests {
            let job = match known.remove(&request.id) {
                Some(job) => Job { request, ..job },
                None => Job {
                    request,
                    result: Readiness::Pending,
                    pause: RETRY_MIN,
                    due: self.clock.now(),
                    attempt: None,
                },
            };
            jobs.insert(job.request.id, job);
        }
    }

    /// Reports results, and starts the jobs that are due. Returns when the next one is.
    fn advance(&self, jobs: &mut Jobs, worker: WorkerId) -> Option<Instant> {
        for report in jobs.values_mut().filter_map(Job::take_report) {
            self.outbox.report_preparation(report);
        }
        let now = self.clock.now();
        let mut running = jobs.values().filter(|job| job.attempt.is_some()).count();
        let mut idle = Vec::from_iter(jobs.values_mut().filter(|job| job.attempt.is_none()));
        idle.sort_by_key(|job| (job.request.id.slot.is_none(), job.due));
        for job in &mut idle {
            if job.due <= now && running < job.request.id.slot.map_or(1, |_| RUNNING_MAX) {
                job.attempt = Some(self.attempt(worker, job.request.clone()));
                running += 1;
            }
        }
        idle.iter()
            .map(|job| job.due)
            .filter(|due| *due > now)
            .min()
    }

    fn attempt(&self, worker: WorkerId, request: PreparationRequest) -> Attempt {
        let (executor, pair) = (Arc::clone(&self.executor), Arc::clone(&self.pair));
        let PreparationRequest { pull, task, .. } = request;
        Box::pin(async move {
            if let Some(Pull {
                image, credentials, ..
            }) = pull
            {
                let mut opened = None;
                if let Some((name, given)) = credentials {
                    let value = open_value(&pair, worker, &name, &given)?;
                    opened = Some((name, value));
                }
                executor.pull(image, opened).await?;
            }
            let Some(task) = task else { return Ok(()) };
            let secrets = secret_files::open(&pair, worker, &task)?;
            let task = Arc::new(task);
            if !task.spec.container.network_volumes.is_empty() {
                executor
                    .check_network_volumes(Arc::clone(&task), secrets)
                    .await?;
            }
            executor.check_mounts(task).await
        })
    }
}

/// Completes when an attempt has ended.
fn poll_attempts(jobs: &mut Jobs, clock: &Clock, context: &mut Context<'_>) -> Poll<()> {
    for job in jobs.values_mut() {
        if let Some(attempt) = &mut job.attempt
            && let Poll::Ready(result) = attempt.as_mut().poll(context)
        {
            job.finish(result, clock.now());
            return Poll::Ready(());
        }
    }
    Poll::Pending
}
