//! The service `Watch`: one stream with any number of watches.
//!
//! Events come from the manager's dispatcher ([`manager_api::watches`]). A watch that is behind
//! reads the next batch of history only after the client has taken the last answer, and shares that
//! read with the others of its stream. If the client is too slow, the history that it needs is
//! compacted, and the watch is cancelled with the revision from which it can start again.
//!
//! All events of a revision are in one answer, unless the client accepts fragments.

use crate::Call;
use crate::batch::Batch;
use crate::encoding::{Answer, Requests};
use crate::gateway::WATCH_PING_INTERVAL;
use crate::kv::signed;
use crate::messages::{
    Event, EventType, KeyValue, WatchAction, WatchCreateRequest, WatchFilter, WatchRequest,
    WatchResponse,
};
use crate::status::{NO_LEADER, PERMISSION_DENIED, STOPPED, Status, TOO_MANY_REQUESTS};
use base::error::{Code, Error};
use base::types::Revision;
use bytes::Bytes;
use kv::{Access, HistoryQuery, PREVIOUS_BYTES_MAX};
use manager_api::Condition;
use manager_api::watches::Subscription;
use prost::Message;
use rt::budget::{Purpose, Reservation};
use rt::clock::Deadline;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tokio::sync::watch;

/// Maximum number of watches of one stream.
const WATCHES_MAX: usize = 10_000;
/// The memory of a watch besides its keys, bytes.
const WATCH_BYTES: usize = 768;
/// Other tasks run after so many events were selected for the watches of a stream.
const YIELD_EVENTS: usize = 10_000;
/// An answer ends after the event that makes it exceed this size, bytes. Several client libraries
/// refuse answers above 4 MiB.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Pause before history is read again after an error that passes.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// A stream that requires a leader ends after this time without one, as in etcd. Its client then
/// uses another manager.
const LEADERLESS_MAX: Duration = Duration::from_secs(3);
/// The id in answers that are about all watches of a stream, or about none.
const NO_WATCH: i64 = -1;

struct Watch {
    key: Bytes,
    /// End of the key range, as in [`HistoryQuery`].
    range_end: Bytes,
    /// All events before this revision were sent. It follows the dispatcher only when needed.
    next: Revision,
    /// The client has everything up to this revision. It continues after a progress report, so an
    /// earlier one would repeat events.
    known: Revision,
    with_previous: bool,
    without_puts: bool,
    without_deletes: bool,
    /// The client wants to know the progress of a silent watch.
    reports_progress: bool,
    /// True if nothing was sent since the last report.
    is_silent: bool,
    /// The client accepts answers with a part of a revision's events.
    accepts_fragments: bool,
    _memory: Reservation,
}

impl Watch {
    fn query(&self) -> HistoryQuery {
        HistoryQuery {
            with_previous: self.with_previous,
            ..HistoryQuery::new(self.next, self.key.clone(), self.range_end.clone())
        }
    }

    /// Whether the client has all events up to `revision`, and none after it.
    fn is_at(&self, revision: Revision) -> bool {
        (self.known..self.next).contains(&revision)
    }
}

struct Watches {
    call: Call,
    all: BTreeMap<i64, Watch>,
    next_id: i64,
    /// The client wants to know when all watches have reached this revision.
    progress_requested: Option<Revision>,
    subscription: Subscription,
    /// Only read: to wait for it would wake this stream for each commit.
    status: watch::Receiver<manager_api::Status>,
}

/// Serves the watches of a stream until the client ends it.
pub(crate) async fn watch(
    call: Call,
    requests: &mut Requests,
    answer: &mut Answer,
) -> Result<(), Status> {
    answer.open()?;
    let clock = call.node.clock.clone();
    let interval = call.node.watch_progress;
    let mut watches = Watches {
        status: call.node.handle.subscribe_status(),
        subscription: Subscription::new(
            &call.node.handle,
            call.account.reservation(Purpose::Answers),
        ),
        call,
        all: BTreeMap::new(),
        next_id: 0,
        progress_requested: None,
    };
    let mut tick = clock.sleep(interval);
    let mut leaderless = Deadline::new(&clock);
    let mut staleness_check = Deadline::new(&clock);
    let mut ping = Deadline::new(&clock);
    // Watches continue after the client's last request.
    let mut has_requests = true;
    loop {
        watches.call.node.handle.check_site_watch()?;
        watches.check_running()?;
        if watches.progress_requested.is_some() {
            watches.deliver(true, answer).await?;
            watches.answer_progress_request(answer).await?;
        }
        if watches.call.requires_leader && watches.status.borrow().leader.0 == 0 {
            leaderless.set_once(LEADERLESS_MAX);
        } else {
            leaderless.clear();
        }
        if watches.call.requires_leader {
            staleness_check.set_once(LEADERLESS_MAX);
        }
        if answer.is_json() {
            ping.set_once(WATCH_PING_INTERVAL);
        }
        tokio::select! {
            biased; // Requests first, so that a client can cancel a busy watch.
            request = requests.next(), if has_requests => match request? {
                Some(request) => {
                    watches.handle(request.decode()?, answer).await?;
                    // Many requests may have arrived, and some await nothing.
                    tokio::task::yield_now().await;
                }
                None => has_requests = false,
            },
            status = answer.cancelled(), if !has_requests => return Err(status),
            () = leaderless.passed() => return Err(NO_LEADER),
            () = staleness_check.passed() => watches.check_not_stale().await?,
            () = ping.passed() => watches.progress_requested = Some(watches.revision()),
            () = &mut tick => {
                watches.deliver(true, answer).await?;
                watches.report_progress(answer).await?;
                tick = clock.sleep(interval);
            }
            () = watches.subscription.changed() => watches.deliver(false, answer).await?,
        }
    }
}

/// A query that the replica answers without reading its store.
fn no_events() -> HistoryQuery {
    HistoryQuery::new(Revision(u64::MAX), Bytes::from_static(&[0]), Bytes::new())
}

impl Watches {
    /// An error if this node will publish no more changes.
    fn check_running(&self) -> Result<(), Status> {
        self.status.has_changed().map_err(|_| STOPPED)?;
        match self.status.borrow().condition {
            Condition::Stopping | Condition::Removed | Condition::Poisoned { .. } => Err(STOPPED),
            _ => Ok(()),
        }
    }

    async fn handle(&mut self, request: WatchRequest, answer: &mut Answer) -> Result<(), Status> {
        match request.request {
            Some(WatchAction::Create(create)) => {
                let create = self.call.namespace().request(create);
                self.create(create, answer).await
            }
            Some(WatchAction::Cancel(cancel)) => {
                self.subscription.remove(cancel.watch_id);
                if self.all.remove(&cancel.watch_id).is_none() {
                    return Ok(());
                }
                let response = WatchResponse {
                    canceled: true,
                    ..self.response(cancel.watch_id, self.revision())
                };
                answer.send(&response).await
            }
            Some(WatchAction::Progress(_)) => {
                if !self.all.is_empty() {
                    let latest = self.latest_revision().await;
                    self.progress_requested.get_or_insert(latest);
                }
                Ok(())
            }
            None => Ok(()),
        }
    }

    async fn create(
        &mut self,
        request: WatchCreateRequest,
        answer: &mut Answer,
    ) -> Result<(), Status> {
        let revision = self.latest_revision().await;
        self.call.check_again()?;
        let created = match self.new_watch(&request, revision) {
            Ok((id, watch)) => {
                self.subscription.add(id, watch.query());
                self.all.insert(id, watch);
                WatchResponse {
                    created: true,
                    ..self.response(id, revision)
                }
            }
            Err(reason) => WatchResponse {
                created: true,
                canceled: true,
                cancel_reason: reason.into_owned(),
                ..self.response(NO_WATCH, revision)
            },
        };
        answer.send(&created).await
    }

    /// A watch with its id, or the reason why there cannot be one.
    fn new_watch(
        &mut self,
        request: &WatchCreateRequest,
        revision: Revision,
    ) -> Result<(i64, Watch), std::borrow::Cow<'static, str>> {
        let (key, range_end) = span(request);
        let longest = self.call.node.limits.key_bytes_max;
        if key.len().max(range_end.len()) > longest {
            return Err(crate::status::REQUEST_TOO_LARGE.message);
        }
        if !range_end.is_empty() && range_end[..] != [0] && range_end <= key {
            return Err("mvcc: watcher range is empty".into());
        }
        if self
            .call
            .check_keys(Access::Read, &key, &range_end)
            .is_err()
        {
            return Err(PERMISSION_DENIED.message);
        }
        if self.all.len() >= WATCHES_MAX {
            return Err(TOO_MANY_REQUESTS.message);
        }
        let bytes = WATCH_BYTES + 2 * key.len() + range_end.len();
        let memory = self.call.account.try_reserve(Purpose::Calls, bytes);
        let memory = memory.map_err(|_| TOO_MANY_REQUESTS.message)?;
        if request.watch_id != 0 && self.all.contains_key(&request.watch_id) {
            return Err("mvcc: duplicate watch ID provided on the WatchStream".into());
        }
        let id = match request.watch_id {
            0 => self.free_id(),
            id => id,
        };
        let filters = |filter: WatchFilter| request.filters.contains(&(filter as i32));
        let known = match u64::try_from(request.start_revision) {
            Ok(0) | Err(_) => revision,
            Ok(start) => Revision(start - 1),
        };
        let watch = Watch {
            key,
            range_end,
            next: Revision(known.0 + 1),
            known,
            with_previous: request.prev_kv,
            without_puts: filters(WatchFilter::NoPut),
            without_deletes: filters(WatchFilter::NoDelete),
            reports_progress: request.progress_notify,
            is_silent: false,
            accepts_fragments: request.fragment,
            _memory: memory,
        };
        Ok((id, watch))
    }

    fn free_id(&mut self) -> i64 {
        while self.all.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    /// The latest revision of this node. The replica is asked for it, because the status may be
    /// older than the answer to the client's last write.
    async fn latest_revision(&self) -> Revision {
        match self.call.node.handle.history(no_events()).await {
            Ok(batch) => batch.through,
            Err(_) => self.revision(),
        }
    }

    /// An error if this node may miss new events. A follower whose store hangs still knows a
    /// leader, so the status does not show that.
    async fn check_not_stale(&self) -> Result<(), Status> {
        match self.call.node.handle.history(no_events()).await {
            Err(error) if error.code == Code::NoLeader => Err(NO_LEADER),
            _ => Ok(()),
        }
    }

    fn revision(&self) -> Revision {
        self.status.borrow().revision
    }

    /// Sends the events that are due. With `updates_silent`, the watches without events learn how
    /// far they are, for a report of progress.
    async fn deliver(&mut self, updates_silent: bool, answer: &mut Answer) -> Result<(), Status> {
        let due = self.subscription.take(self.progress_requested.is_some());
        self.call.check_again()?;
        // Answers have their own memory.
        due.memory.force(due.memory.bytes() / 2);
        for (id, batch) in due.events {
            self.deliver_batch(vec![id], Some(Batch::new(batch)), answer)
                .await?;
        }
        drop(due.memory);
        if updates_silent {
            for (id, watch) in &mut self.all {
                if !due.behind.contains_key(id) {
                    watch.next = watch.next.max(Revision(due.through.0 + 1));
                }
            }
        }
        for (id, next) in &due.behind {
            if let Some(watch) = self.all.get_mut(id) {
                watch.next = watch.next.max(*next);
            }
        }
        let behind = Vec::from_iter(due.behind.into_keys());
        self.catch_up(&behind, answer).await?;
        for (id, watch) in behind.iter().filter_map(|id| self.all.get_key_value(id)) {
            self.subscription.advance(*id, Revision(watch.next.0 - 1));
        }
        Ok(())
    }

    /// Sends the next events of these watches from history. Those at nearby revisions share a read.
    async fn catch_up(&mut self, ids: &[i64], answer: &mut Answer) -> Result<(), Status> {
        let watches = ids.iter().filter_map(|id| self.all.get_key_value(id));
        let Some(covering) = covering(watches.clone().map(|(_, watch)| watch)) else {
            return Ok(());
        };
        let mut behind: VecDeque<_> = watches.map(|(id, watch)| (watch.next, *id)).collect();
        behind.make_contiguous().sort_unstable();
        // Watches for which the shared read lacked old records. Their own may be small.
        let mut alone = Vec::new();
        while let Some(&(from, _)) = behind.front() {
            let query = HistoryQuery {
                from,
                ..covering.clone()
            };
            let Some(batch) = self.read(query).await? else {
                return Ok(());
            };
            let through = batch
                .as_ref()
                .map_or(from, |batch| batch.through().max(from));
            let served = behind.partition_point(|(next, _)| *next <= through);
            let ids = behind.drain(..served).map(|(_, id)| id).collect();
            alone.extend(self.deliver_batch(ids, batch, answer).await?);
        }
        for id in alone {
            let Some(batch) = self.read(self.all[&id].query()).await? else {
                return Ok(());
            };
            if !self
                .deliver_batch(vec![id], batch, answer)
                .await?
                .is_empty()
            {
                let reason = format!(
                    "etcdserver: one revision has replaced more than {} MiB of this watch's keys: watch without prev_kv",
                    PREVIOUS_BYTES_MAX >> 20
                );
                self.cancel(id, 0, &reason, answer).await?;
            }
        }
        Ok(())
    }

    /// Reads history. None if that must be tried again; no batch if the history is compacted.
    async fn read(&mut self, query: HistoryQuery) -> Result<Option<Option<Batch>>, Status> {
        let Call { node, memory, .. } = &self.call;
        let read = node.handle.history_within(memory, query).await;
        // After the read: permissions may have ended since the last event, and the state that was
        // read includes that.
        self.call.check_again()?;
        match read {
            Ok(batch) => Ok(Some(Some(Batch::new(batch)))),
            Err(error) if error.code == Code::Compacted => Ok(Some(None)),
            Err(error) => self.wait_after(error).await.map(|()| None),
        }
    }

    /// Without a batch, the history that these watches need is compacted. Returns the watches that
    /// have not got all their events, because the batch lacks old records.
    async fn deliver_batch(
        &mut self,
        ids: Vec<i64>,
        batch: Option<Batch>,
        answer: &mut Answer,
    ) -> Result<Vec<i64>, Status> {
        // The batch waits for the client, too. Its answers have their own memory.
        let memory = self.call.memory.take();
        memory.force(memory.bytes() / 2);
        let (mut selected, mut incomplete) = (0, Vec::new());
        for id in ids {
            let watch = &self.all[&id];
            let Watch { key, range_end, .. } = watch;
            if self.call.check_keys(Access::Read, key, range_end).is_err() {
                let reason = PERMISSION_DENIED.message;
                self.cancel(id, 0, &reason, answer).await?;
            } else if let Some(batch) = &batch {
                let (mut positions, mut through) =
                    (batch.positions(key, range_end), batch.through());
                let lacks = |last: &usize| watch.with_previous && *last >= batch.previous_len();
                if positions.last().is_some_and(lacks) {
                    // Only the last revision can be that large.
                    positions.retain(|at| batch.event(*at).0.kv.mod_revision < through.0);
                    through = Revision(through.0 - 1);
                    incomplete.push(id);
                }
                selected += positions.len();
                self.send_events(id, batch, through, positions, answer)
                    .await?;
            } else {
                // The first revision that can still be watched. The status may be older than the
                // store, and must not send the client back to a revision that has just failed.
                let after = Revision(watch.next.0 + 1);
                let first = {
                    let status = self.status.borrow();
                    let own = status.namespace(key).map_or(0, |keys| keys.state.compacted);
                    status.history_from.max(Revision(own)).max(after)
                };
                let reason = crate::status::COMPACTED.message;
                self.cancel(id, first.0, &reason, answer).await?;
            }
            if selected >= YIELD_EVENTS {
                selected = 0;
                tokio::task::yield_now().await;
            }
        }
        Ok(incomplete)
    }

    /// Waits before a retry, unless the client wants to know that there is no leader.
    async fn wait_after(&self, error: Error) -> Result<(), Status> {
        if !error.retryable {
            return Err(error.into());
        }
        if self.call.requires_leader && error.code == Code::NoLeader {
            return Err(NO_LEADER);
        }
        self.call.node.clock.sleep(RETRY_PAUSE).await;
        Ok(())
    }

    async fn cancel(
        &mut self,
        id: i64,
        compacted: u64,
        reason: &str,
        answer: &mut Answer,
    ) -> Result<(), Status> {
        self.all.remove(&id);
        self.subscription.remove(id);
        let response = WatchResponse {
            canceled: true,
            compact_revision: signed(compacted),
            cancel_reason: reason.to_owned(),
            ..self.response(id, self.revision())
        };
        answer.send(&response).await
    }

    async fn send_events(
        &mut self,
        id: i64,
        batch: &Batch,
        through: Revision,
        positions: Vec<usize>,
        answer: &mut Answer,
    ) -> Result<(), Status> {
        let Some(watch) = self.all.get_mut(&id) else {
            return Ok(());
        };
        let events = events(watch, batch, positions);
        watch.next = watch.next.max(Revision(through.0.saturating_add(1)));
        if events.is_empty() {
            return Ok(());
        }
        watch.is_silent = false;
        let last = events.last().and_then(|event| event.kv.as_ref());
        watch.known = last.map_or(through, |kv| Revision(kv.mod_revision.unsigned_abs()));
        for (events, fragment) in answers(events, watch.accepts_fragments) {
            let response = WatchResponse {
                events,
                fragment,
                ..self.response(id, through)
            };
            let response = self.call.namespace().response(response);
            answer.send(&response).await?;
        }
        Ok(())
    }

    /// Answers as soon as one revision is true for all watches.
    async fn answer_progress_request(&mut self, answer: &mut Answer) -> Result<(), Status> {
        let Some(wanted) = self.progress_requested else {
            return Ok(());
        };
        let read = self.all.values().map(|watch| Revision(watch.next.0 - 1));
        let reached = read.fold(self.revision(), Revision::min);
        if reached < wanted || !self.all.values().all(|watch| watch.is_at(reached)) {
            return Ok(());
        }
        self.progress_requested = None;
        // The client would apply it to a watch that it has just asked for.
        if self.all.is_empty() {
            return Ok(());
        }
        answer.send(&self.response(NO_WATCH, reached)).await
    }

    /// Tells the client how far its silent watches are.
    async fn report_progress(&mut self, answer: &mut Answer) -> Result<(), Status> {
        let latest = self.revision();
        let mut silent = Vec::new();
        for (id, watch) in &mut self.all {
            // In a busy cluster there is a newer revision after each read.
            let reached = latest.min(Revision(watch.next.0 - 1));
            if watch.reports_progress && watch.is_silent && watch.is_at(reached) {
                watch.known = reached; // A later report for all watches must not go back.
                silent.push((*id, reached));
            }
            watch.is_silent = true;
        }
        for (id, reached) in silent {
            answer.send(&self.response(id, reached)).await?;
        }
        Ok(())
    }

    fn response(&self, watch_id: i64, revision: Revision) -> WatchResponse {
        WatchResponse {
            header: self.call.header(revision.0),
            watch_id,
            ..WatchResponse::default()
        }
    }
}

/// The key and the range end of a watch. They are copies: a slice would keep the whole request.
fn span(request: &WatchCreateRequest) -> (Bytes, Bytes) {
    // An empty key stands for the first one.
    let key = if request.key.is_empty() {
        Bytes::from_static(&[0])
    } else {
        Bytes::copy_from_slice(&request.key)
    };
    (key, Bytes::copy_from_slice(&request.range_end))
}

/// A query for the events of all these watches; none without a watch.
fn covering<'w>(watches: impl Iterator<Item = &'w Watch> + Clone) -> Option<HistoryQuery> {
    let key = watches.clone().map(|watch| &watch.key).min()?;
    let last = watches
        .clone()
        .map(|watch| (&watch.key).max(&watch.range_end))
        .max()?;
    let range_end = if watches.clone().any(|watch| watch.range_end[..] == [0]) {
        vec![0]
    } else {
        // Includes `last`, which may be a single key.
        [&last[..], &[0]].concat()
    };
    Some(HistoryQuery {
        with_previous: watches.clone().any(|watch| watch.with_previous),
        ..HistoryQuery::new(
            watches.map(|watch| watch.next).min()?,
            key.clone(),
            range_end,
        )
    })
}

/// Those of the events at `positions` that the watch wants.
fn events(watch: &Watch, batch: &Batch, positions: Vec<usize>) -> Vec<Event> {
    let events = positions.into_iter().map(|position| batch.event(position));
    let new = events.filter(|(event, _)| event.kv.mod_revision >= watch.next.0);
    let wanted = new.filter(|(event, _)| {
        if event.deleted {
            !watch.without_deletes
        } else {
            !watch.without_puts
        }
    });
    let events = wanted.map(|(event, before)| Event {
        r#type: if event.deleted {
            EventType::Delete as i32
        } else {
            EventType::Put as i32
        },
        kv: Some(KeyValue::from(event.kv.clone())),
        prev_kv: before
            .filter(|_| watch.with_previous)
            .cloned()
            .map(KeyValue::from),
    });
    events.collect()
}

/// Splits events into answers, each with whether the rest of its last revision follows.
fn answers(events: Vec<Event>, accepts_fragments: bool) -> Vec<(Vec<Event>, bool)> {
    let revision = |event: &Event| event.kv.as_ref().map(|kv| kv.mod_revision);
    let mut answers = Vec::new();
    let (mut answer, mut bytes) = (Vec::new(), 0);
    for event in events {
        let is_within = answer.last().map(revision) == Some(revision(&event));
        if bytes >= RESPONSE_BYTES_MAX && (accepts_fragments || !is_within) {
            answers.push((std::mem::take(&mut answer), is_within));
            bytes = 0;
        }
        bytes += event.encoded_len();
        answer.push(event);
    }
    answers.push((answer, false));
    answers
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(revision: i64, bytes: usize) -> Event {
        Event {
            kv: Some(KeyValue {
                mod_revision: revision,
                value: vec![0; bytes].into(),
                ..KeyValue::default()
            }),
            ..Event::default()
        }
    }

    #[test]
    fn a_watch_does_not_keep_its_request() {
        let message = Bytes::from(b"\x0a\x01a\x12\x01b".to_vec());
        let (key, range_end) = span(&WatchCreateRequest::decode(message.clone()).unwrap());
        assert!(message.is_unique());
        assert_eq!((key, range_end), ("a".into(), "b".into()));
    }

    #[test]
    fn only_fragments_split_a_revision() {
        let events = [event(1, 10), event(2, 2 << 20), event(2, 10), event(3, 10)];
        let shape = |accepts| {
            let answers = answers(events.to_vec(), accepts).into_iter();
            answers
                .map(|(events, fragment)| (events.len(), fragment))
                .collect::<Vec<_>>()
        };
        assert_eq!(shape(false), [(3, false), (1, false)]);
        assert_eq!(shape(true), [(2, true), (2, false)]);
    }
}
