//! The leader of a standby follows the primary, and carries out a failover.

use crate::age::Age;
use crate::catalog::Catalog;
use crate::peer::Peer;
use crate::{Context, Problems, RETRY_PAUSE, chain, failover, leases, topics};
use api_types::Call;
use api_types::operations::{ReadSiteKeys, ReadSiteState};
use api_types::site::SiteKeysRequest;
use base::error::{Code, Error};
use cluster_types::site::{SiteRole, SiteState};
use kv::site::{Cursor, Feed, FeedQuery, Phase, is_seeding};
use rt::Instant;
use state::cluster::SiteChange;
use state::command::Nothing;
use state::site::SiteStep;
use std::time::Duration;

/// Interval at which services, secrets and leases are compared, and the progress is committed.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// How long the primary holds a request while no key changes, milliseconds.
const WAIT_MS: u64 = 500;
/// Pause when the standby has all keys, so that a batch has the writes of some time.
const BATCH_PAUSE: Duration = Duration::from_millis(20);
/// Time for the local work of a full copy, before the primary is read again.
const WORK_TIME: Duration = Duration::from_secs(1);
const TIMEOUT_MAX: Duration = Duration::from_secs(60);

pub(crate) async fn run(context: &Context, catalog: &mut Catalog) {
    let clock = &context.env.clock;
    let mut follower = Follower::new(context, catalog);
    let topics = Box::pin(topics::follow(context));
    let Some(promotion) = context.site.promotion else {
        tokio::join!(follower.follow(), topics, failover::watch(context));
        return;
    };
    let complete = async { tokio::join!(follower.follow(), topics) };
    let end = tokio::select! {
        biased; // A failover without loss is better.
        _ = complete => SiteChange::EndPromotion { is_complete: true },
        end = failover::wait(context, promotion) => end,
    };
    if promotion.accept_loss && end == (SiteChange::EndPromotion { is_complete: false }) {
        Box::pin(topics::settle(context)).await;
    }
    while context.commit(end.clone()).await.is_err() {
        // Perhaps a full copy must be installed first.
        work_locally(context).await.ok();
        clock.sleep(BATCH_PAUSE).await;
    }
}

struct Follower<'a> {
    context: &'a Context,
    peer: Peer<'a>,
    catalog: &'a mut Catalog,
    next_checkpoint: Instant,
    /// The limit of the rate allows no read of keys before this.
    next_read: Instant,
    /// Whether the last batch was full. The next one has priority over local work then.
    is_behind: bool,
    /// Whether the last checkpoint lacked keys. The next one follows as soon as they are there.
    checkpoint_was_behind: bool,
    /// Whether a step may still be applied that this follower has not seen.
    is_uncertain: bool,
    /// What the last response with keys says of their age. Only the source of a follower lags.
    source_synced_ms: u64,
    /// Of the keys, by revision. A checkpoint takes its time.
    age: Age<u64>,
}

impl<'a> Follower<'a> {
    fn new(context: &'a Context, catalog: &'a mut Catalog) -> Self {
        Follower {
            context,
            peer: Peer::new(context, TIMEOUT_MAX),
            catalog,
            next_checkpoint: context.env.clock.now(),
            next_read: context.env.clock.now(),
            is_behind: false,
            checkpoint_was_behind: false,
            is_uncertain: true,
            source_synced_ms: u64::MAX,
            age: Age::default(),
        }
    }

    /// Returns when the primary has yielded to this failover, and this site has all its changes.
    async fn follow(&mut self) {
        let mut problems = Problems::default();
        loop {
            let result = self.round().await;
            problems.note(self.context, result.as_ref().err()).await;
            let pause = match result {
                Ok(true) => return,
                Ok(false) if self.is_behind => continue,
                Ok(false) => BATCH_PAUSE,
                Err(error) => {
                    self.is_uncertain |= error.outcome_unknown;
                    self.is_behind = false;
                    if self.context.site.is_follower && error.code == Code::Conflict {
                        let observed = chain::observe(self.context, &mut self.peer).await;
                        self.is_uncertain |= observed.is_err_and(|error| error.outcome_unknown);
                    }
                    RETRY_PAUSE
                }
            };
            self.context.env.clock.sleep(pause).await;
        }
    }

    /// Applies one batch of keys, and makes a checkpoint if one is due. True if nothing can follow.
    async fn round(&mut self) -> Result<bool, Error> {
        let (context, clock) = (self.context, &self.context.env.clock);
        if self.is_uncertain {
            context.commit(SiteStep::Continue(Nothing {})).await?;
            self.is_uncertain = false;
        }
        let own = if self.is_behind {
            context.handle.site_feed(FeedQuery::Position).await?
        } else {
            work_locally(context).await?
        };
        let phase = own.phase();
        if phase != Phase::Idle {
            self.age = Age::default();
        }
        if phase == Phase::Discarding || is_seeding(own.seed_until_ms, clock.wall_ms()) {
            self.is_behind = false;
            return Ok(false);
        }
        if clock.now() < self.next_read {
            clock.sleep_until(self.next_read).await;
        }
        let sent_ms = clock.wall_ms();
        let Some((primary, feed)) = self.read_keys(&own.cursor, phase).await? else {
            self.is_behind = false;
            return Ok(false);
        };
        let (revision, batch) = (feed.revision, feed.batch);
        let applied = batch.revision;
        self.is_behind = applied < revision || phase == Phase::Copying;
        if phase == Phase::Copying
            || !batch.events.is_empty()
            || batch.revision > batch.from.revision
        {
            context.commit(SiteStep::Keys(Box::new(batch))).await?;
        }
        if phase == Phase::Idle {
            let read_ms = sent_ms.min(self.source_synced_ms);
            self.age.advance(applied, revision, read_ms);
        }
        let has_keys = phase == Phase::Idle && !self.is_behind;
        let has_yielded = primary.role == SiteRole::Yielding
            && !context.site.is_follower
            && primary.peer_version == context.site.state.version;
        let is_urgent = has_keys && (has_yielded || self.checkpoint_was_behind);
        if clock.now() < self.next_checkpoint && !is_urgent {
            return Ok(false);
        }
        // The checkpoint became due during the read. The next one counts the backlog.
        let Some(lag_bytes) = feed.backlog_bytes.or((!self.is_behind).then_some(0)) else {
            return Ok(false);
        };
        // Services and leases are read after the keys, so they are at least as new.
        if self.age.synced_ms.is_some() {
            if !self.catalog.follow(context, &mut self.peer).await? {
                return Ok(false);
            }
            leases::follow(context, &mut self.peer).await?;
        }
        let progress = SiteChange::Progress {
            synced_ms: self.age.synced_ms.take(),
            primary_revision: revision,
            lag_bytes,
        };
        context.commit(progress).await?;
        self.checkpoint_was_behind = !has_keys;
        self.next_checkpoint = clock.now().plus(CHECKPOINT_INTERVAL);
        Ok(has_keys && has_yielded)
    }

    /// The next batch. None if the primary no longer has it: then a full copy starts.
    async fn read_keys(
        &mut self,
        cursor: &Cursor,
        phase: Phase,
    ) -> Result<Option<(SiteState, Feed)>, Error> {
        let context = self.context;
        let until_checkpoint = self.next_checkpoint.since(context.env.clock.now());
        let may_wait = phase == Phase::Idle && context.site.promotion.is_none();
        // A failover reads the rest as fast as it can.
        let rate = context.rate();
        let request = SiteKeysRequest {
            revision: cursor.revision,
            held_events: cursor.held_events,
            copied_key_base64: None,
            counts_backlog: until_checkpoint.is_zero(),
            bytes_max: context.batch_bytes_max.min(rate.unwrap_or(u64::MAX) / 2),
            wait_ms: if may_wait && !until_checkpoint.is_zero() {
                WAIT_MS
            } else {
                0
            },
        };
        let request = request.copying_after(cursor.is_copying.then_some(&cursor.copied_key));
        let sent = context.env.clock.now();
        match self
            .peer
            .call(Call::<ReadSiteKeys>::new().body(&request))
            .await
        {
            Err(error) if matches!(error.code, Code::Compacted | Code::FutureRevision) => {
                let source = self.peer.call(Call::<ReadSiteState>::new()).await?;
                self.peer.check_primary(&source)?;
                if error.code == Code::FutureRevision {
                    return Err(error);
                }
                context.commit(SiteStep::StartCopy(Nothing {})).await?;
                tracing::warn!(%error, "this standby is too far behind and starts a full copy");
                Ok(None)
            }
            answer => {
                let answer = answer?;
                let bytes = answer.data_base64.len() as u64;
                context.count_bytes(bytes);
                let span_ms = rate.map_or(0, |rate| bytes * 1_000 / rate);
                self.next_read = sent.plus(Duration::from_millis(span_ms));
                if context.site.is_follower {
                    self.source_synced_ms = answer.source.synced_ms.unwrap_or(0);
                }
                self.peer.feed(answer).map(Some)
            }
        }
    }
}

/// Continues the steps of a full copy that do not need the primary. Returns the position.
async fn work_locally(context: &Context) -> Result<Feed, Error> {
    let end = context.env.clock.now().plus(WORK_TIME);
    loop {
        let own = context.handle.site_feed(FeedQuery::Position).await?;
        if matches!(own.phase(), Phase::Idle | Phase::Copying) || context.env.clock.now() >= end {
            return Ok(own);
        }
        context.commit(SiteStep::Continue(Nothing {})).await?;
    }
}

#[test]
fn keys_that_are_always_behind_still_get_younger() {
    let mut age = Age::default();
    let reads = [(10, 25, 1), (20, 35, 2), (30, 45, 3), (45, 45, 4)];
    let times = reads.map(|(own, newest, sent_ms)| {
        age.advance(own, newest, sent_ms);
        age.synced_ms.take()
    });
    assert_eq!(times, [None, None, Some(1), Some(4)]);
}
