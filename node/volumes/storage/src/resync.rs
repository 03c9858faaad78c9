//! Brings the image of a replica up to a snapshot that its leader offers.
//!
//! Raft discards its log when it accepts a snapshot, so it gets the offer only when the image
//! durably has all writes up to there. By then the leader may have trimmed its log again, and
//! offers a later one. Each such miss doubles the rate of the next pass. If that is not enough, the
//! source slows its writer down, so a resync ends under any load.

use crate::context::{Context, Offer, Replica, Service};
use crate::divergence;
use base::error::{Code, Error};
use base::sync::lock;
use base::types::{GroupId, Index, NodeId};
use block_store::peer::{Request, Response};
use block_store::{Machine, Pass};
use bytes::Bytes;
use prost::Message;
use rt::Instant;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;

/// The rate from one source, as a multiple of the scrub's: 128 MiB/s by default.
const RATE_FACTOR: u64 = 16;
/// The delay of each write, by the number of missed snapshots.
const WRITE_DELAYS_MS: [u32; 7] = [0, 0, 0, 2, 10, 40, WRITE_DELAY_MS_MAX];
const WRITE_DELAY_MS_MAX: u32 = 150;
/// A source delays writes for this time after each request for it.
const WRITE_DELAY_SPAN: Duration = Duration::from_secs(2);
/// Pause after a failure, and between passes that only wait for the next offer.
const PAUSE: Duration = Duration::from_millis(500);
/// A resync ends after this many times `Knobs::snapshot_timeout` without an offer.
const OFFER_TIMEOUTS: u32 = 3;

#[derive(Default)]
pub(crate) struct State {
    /// What a peer has asked for, and until when.
    write_delay: Mutex<(Duration, Instant)>,
    /// True if the peers were asked for the corrupt blocks several times, in vain.
    pub is_repair_stuck: AtomicBool,
}

impl State {
    /// How long a write must wait before it is proposed.
    pub(crate) fn write_delay(&self, now: Instant) -> Duration {
        let (delay, until) = *lock(&self.write_delay);
        if now < until { delay } else { Duration::ZERO }
    }
}

pub(crate) async fn run(context: Arc<Context>, replica: Arc<Replica>) {
    let mut resync = Resync {
        context: &context,
        replica: &replica,
        offers: replica.offers.subscribe(),
        offered: (Index(0), Instant::default()),
        misses: 0,
        has_passed: false,
    };
    // An offer may have arrived before this task started.
    resync.offers.mark_changed();
    let mut ended_at = Instant::default();
    while resync.offers.changed().await.is_ok() {
        if context.env.clock.now().since(ended_at) > resync.timeout() {
            (resync.misses, resync.has_passed) = (0, false);
        }
        if let Some(offer) = resync.take_offer() {
            resync.catch_up(offer).await;
            let end = |machine: &mut Machine| {
                machine.end_resync();
                Ok(())
            };
            with_machine(&context, &replica, end).await.ok();
            ended_at = context.env.clock.now();
        }
    }
}

struct Resync<'a> {
    context: &'a Context,
    replica: &'a Replica,
    offers: watch::Receiver<Option<Offer>>,
    /// Index and time of the last offer.
    offered: (Index, Instant),
    /// Snapshots that the leader has replaced although a pass was completed for them.
    misses: usize,
    /// Whether a pass was completed for the last snapshot.
    has_passed: bool,
}

impl Resync<'_> {
    fn timeout(&self) -> Duration {
        self.context.knobs.snapshot_timeout * OFFER_TIMEOUTS
    }

    fn take_offer(&mut self) -> Option<Offer> {
        let offer = self.offers.borrow_and_update().clone()?;
        if offer.index != self.offered.0 && std::mem::take(&mut self.has_passed) {
            self.misses = (self.misses + 1).min(WRITE_DELAYS_MS.len() - 1);
        }
        self.offered = (offer.index, self.context.env.clock.now());
        Some(offer)
    }

    /// Returns when the latest offer is applied, or the leader makes no more.
    async fn catch_up(&mut self, mut offer: Offer) {
        let (context, replica) = (self.context, self.replica);
        let (clock, group) = (&context.env.clock, replica.group);
        let (mut is_released, mut must_verify, mut has_warned) = (false, true, false);
        let mut is_compared = false;
        loop {
            if self.offers.has_changed().unwrap_or(false)
                && let Some(newer) = self.take_offer()
            {
                (offer, is_released) = (newer, false);
            }
            let (index, source) = (offer.index, offer.from);
            let is_abandoned = clock.now().since(self.offered.1) > self.timeout();

            // Extents are compared by their versions, which mean nothing in another history.
            if !is_compared && let Err(error) = divergence::check(context, replica, source).await {
                tracing::debug!(%group, %source, %error, "cannot compare with a resync's source");
                if is_abandoned {
                    return;
                }
                clock.sleep(PAUSE).await;
                continue;
            }
            is_compared = true;

            let status = replica.status.borrow().clone();
            if !is_released && status.covered >= index {
                tracing::debug!(%group, %index, term = %offer.term, "releasing a snapshot");
                context.release_offer(offer.clone()).await;
                is_released = true;
            }
            if is_released && wait_until_applied(context, replica, index).await || is_abandoned {
                return;
            }
            let result = if status.applied >= index {
                with_machine(context, replica, Machine::checkpoint).await
            } else {
                // Also after the release: if that came too late, the next offer needs little more.
                let passed = self.pass(source, index, must_verify).await;
                must_verify = passed.is_err();
                self.has_passed |= passed.is_ok();
                passed
            };
            if let Err(error) = result {
                tracing::debug!(%group, %source, %error, "a resync pass failed");
                if error.code == Code::ReadOnly && !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(%group, %error, "a resync is waiting for disk space");
                }
                clock.sleep(PAUSE).await;
            }
        }
    }

    async fn pass(&self, source: NodeId, index: Index, must_verify: bool) -> Result<(), Error> {
        let (context, replica, misses) = (self.context, self.replica, self.misses);
        let group = replica.group;
        tracing::debug!(%group, %source, %index, misses, "starting a resync pass");
        let (mut pass, mut response) = (Pass::new(must_verify), None::<Response>);
        loop {
            check_space(context).await?;
            let step = with_machine(context, replica, move |machine| {
                if let Some(response) = response {
                    pass.accept(machine, response)?;
                }
                Ok(pass.request(machine)?.map(|request| (pass, request)))
            });
            let Some((next, mut request)) = step.await? else {
                break;
            };
            request.write_delay_ms = WRITE_DELAYS_MS[misses];
            pass = next;
            response = Some(fetch(context, source, group, &request, 1 << misses).await?);
        }
        if replica.status.borrow().covered < index {
            return Err(internal(
                "the source has not applied its snapshot again yet",
            ));
        }
        Ok(())
    }
}

/// Sends a request, at `speedup` times the usual rate. All volumes take turns at one source: their
/// responses share a connection with Raft's heartbeats.
pub(crate) async fn fetch(
    context: &Context,
    source: NodeId,
    group: GroupId,
    request: &Request,
    speedup: u64,
) -> Result<Response, Error> {
    let turns = Arc::clone(lock(&context.fetch_turns).entry(source).or_default());
    let _turn = turns.lock().await;
    let (start, request) = (context.env.clock.now(), request.encode_to_vec());
    let bytes = context
        .call(source, group, Service::Store, &request)
        .await?;
    let span = scrub_time(context, bytes.len() as u64 / (RATE_FACTOR * speedup));
    context.env.clock.sleep_until(start.plus(span)).await;
    Response::decode(bytes).map_err(internal)
}

pub(crate) async fn on_peer_request(
    context: Arc<Context>,
    from: NodeId,
    group: GroupId,
    request: Bytes,
) -> Result<Bytes, Error> {
    let replica = local_replica(&context, group)?;
    let request = Request::decode(request).map_err(internal)?;
    if request.write_delay_ms > 0 {
        let delay = Duration::from_millis(request.write_delay_ms.min(WRITE_DELAY_MS_MAX).into());
        tracing::debug!(%group, %from, ?delay, "delaying writes for a resync");
        let until = context.env.clock.now().plus(WRITE_DELAY_SPAN);
        *lock(&replica.resync.write_delay) = (delay, until);
    }
    let response = with_machine(&context, &replica, move |machine| machine.respond(&request));
    Ok(response.await?.encode_to_vec().into())
}

pub(crate) fn local_replica(context: &Context, group: GroupId) -> Result<Arc<Replica>, Error> {
    context.replica(group).ok_or_else(|| {
        let message = format!("this machine has no open replica of {group}");
        Error::new(Code::NotFound, message)
    })
}

/// Runs `work` on the thread for copies, between two batches of entries.
pub(crate) async fn with_machine<T: Send + 'static>(
    context: &Context,
    replica: &Replica,
    work: impl FnOnce(&mut Machine) -> Result<T, block_store::Error> + Send + 'static,
) -> Result<T, Error> {
    let machine = Arc::clone(&replica.machine);
    let job = context.copy_thread.run(move || work(&mut lock(&machine)));
    job.await.map_err(internal)?.map_err(internal)
}

/// Gives up after a short time, and then returns false.
pub(crate) async fn wait_until_applied(context: &Context, replica: &Replica, index: Index) -> bool {
    let mut status = replica.status.clone();
    let applied = async move { (status.wait_for(|now| now.applied >= index).await).is_ok() };
    context.env.clock.timeout(PAUSE, applied).await == Ok(true)
}

/// Fails unless a copy may write more. It must never make the logs refuse writes.
async fn check_space(context: &Context) -> Result<(), Error> {
    let (reserves, disk) = crate::space::measure_disk(context).await?;
    let free = disk.free;
    let free_bytes_min = reserves.images_and_backups();
    if free < free_bytes_min {
        let (dir, free, needed) = (context.dir.display(), free >> 20, free_bytes_min >> 20);
        let message = format!("{dir} has {free} MiB free, but a copy needs {needed} MiB");
        return Err(Error::new(Code::ReadOnly, message).hint("free space on that disk"));
    }
    Ok(())
}

/// The time in which the scrub may read `bytes`.
pub(crate) fn scrub_time(context: &Context, bytes: u64) -> Duration {
    Duration::from_micros(bytes * 1_000_000 / context.knobs.stream_scrub_bytes_per_s.max(1))
}

pub(crate) fn internal(error: impl std::fmt::Display) -> Error {
    Error::new(Code::Internal, error.to_string())
}
