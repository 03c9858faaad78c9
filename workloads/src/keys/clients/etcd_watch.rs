//! The watcher of the etcd API: one stream, on which it creates and cancels watches and asks for
//! progress. After a failure, it resumes all of them at another manager.

use super::grpc::{Call, Error, WINDOW_BYTES};
use super::{Host, RECONNECT_PAUSE};
use crate::keys::generator::Generator;
use crate::keys::history::{Api, Process, Rejection, Role, Update, Watch};
use etcd::messages::{self as pb, WatchAction, WatchCreateRequest};
use scenarios::failure;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// So small that a watcher that stops reading soon blocks the node's sender.
const SLOW_WINDOW_BYTES: u32 = 2 << 10;
/// After this silence, the watcher checks its connection.
const PING_AFTER: Duration = Duration::from_secs(1);
/// The id in a progress report for the whole stream.
const ALL_WATCHES: i64 = -1;

impl Host {
    pub(super) async fn watch_etcd(&self) {
        let mut requested = VecDeque::new();
        while self.is_running() {
            let mut stream = Stream {
                host: self,
                source: self.process(&self.any_manager()),
                role: self.draw(Generator::role),
                requested,
                open: BTreeMap::new(),
                cancelled: BTreeSet::new(),
                revision: 0,
            };
            if let Err(Error::Status(0, _)) = stream.run().await {
                self.violation(failure!(Watches, "a watch stream ended without an error"));
            }
            requested = stream.requested;
            requested.extend(
                stream
                    .open
                    .values()
                    .filter_map(|(index, _)| self.close_watch(*index)),
            );
            self.pause(RECONNECT_PAUSE).await;
        }
    }
}

struct Stream<'a> {
    host: &'a Host,
    source: Process,
    role: Role,
    /// The watches that the node has yet to confirm, in order.
    requested: VecDeque<WatchCreateRequest>,
    /// By id, each with its index in the history.
    open: BTreeMap<i64, (usize, WatchCreateRequest)>,
    /// The ids that the client has ever cancelled.
    cancelled: BTreeSet<i64>,
    /// The highest in any response.
    revision: i64,
}

impl Stream<'_> {
    async fn run(&mut self) -> Result<(), Error> {
        let (host, clock, profile) = (self.host, &self.host.env.clock, &self.host.group.profile);
        let is_slow = host.option("slow watcher");
        let channel = host
            .connect(
                &self.source.0,
                if is_slow {
                    SLOW_WINDOW_BYTES
                } else {
                    WINDOW_BYTES
                },
            )
            .await?;
        let mut call = host.open(&channel, self.role, "Watch/Watch", None)?;
        for request in &self.requested {
            send(&mut call, WatchAction::Create(request.clone()))?;
        }
        while self.requested.len() < profile.burst_max.div_ceil(3) as usize {
            self.create(&mut call)?;
        }
        // Watches go on after the client's last request.
        let is_half_closed = host.draw(|draw| draw.rare("half-close"));
        if is_half_closed {
            call.send(&pb::WatchRequest { request: None }, true)?;
        }
        let mut last_heard = clock.now();
        loop {
            let pause_ms = if profile.has_options {
                host.draw(|draw| draw.within(1..500))
            } else {
                3_000
            };
            let mut turn = clock.sleep(Duration::from_millis(pause_ms));
            loop {
                tokio::select! {
                    biased; // A busy stream must not keep the client from acting.
                    () = &mut turn => break,
                    response = call.next() => self.receive(response?),
                }
                last_heard = clock.now();
            }
            if clock.now().since(last_heard) >= PING_AFTER {
                host.ping(&channel).await?;
                last_heard = clock.now();
            }
            if !host.is_running() {
                continue;
            }
            if host.draw(|draw| draw.rare("disconnect")) {
                return Ok(());
            }
            if !is_half_closed {
                self.act(&mut call)?;
            }
            if is_slow {
                host.pause_up_to(1_000).await;
            }
        }
    }

    fn act(&mut self, call: &mut Call) -> Result<(), Error> {
        let (host, ids) = (self.host, Vec::from_iter(self.open.keys().copied()));
        if !ids.is_empty() && host.option("cancel") {
            let watch_id = host.draw(|draw| draw.pick(&ids));
            self.cancelled.insert(watch_id);
            host.group.history.lock().watches[self.open[&watch_id].0].awaits_cancellation = true;
            send(
                call,
                WatchAction::Cancel(pb::WatchCancelRequest { watch_id }),
            )?;
        }
        while ids.len() + self.requested.len() < host.group.profile.burst_max as usize
            && (ids.len() + self.requested.len() == 0 || host.option("create"))
        {
            self.create(call)?;
        }
        if host.draw(|draw| draw.pick(&[true, false])) {
            let open = self.open.values().map(|(_, request)| request);
            let mut all = open.chain(&self.requested);
            self.await_progress(all.all(|request| self.has_begun(request)));
            send(call, WatchAction::Progress(pb::AnyRequest {}))?;
        }
        Ok(())
    }

    /// A stream reports no progress while one of its watches starts in the future.
    fn has_begun(&self, request: &WatchCreateRequest) -> bool {
        request.start_revision <= self.revision + 1
    }

    fn await_progress(&self, is_due: bool) {
        for (index, _) in self.open.values() {
            self.host.group.history.lock().watches[*index].awaits_progress = is_due;
        }
    }

    fn create(&mut self, call: &mut Call) -> Result<(), Error> {
        let request = self.host.draw(|draw| draw.watch(Api::Etcd, self.role));
        if !self.has_begun(&request) {
            self.await_progress(false);
        }
        self.requested.push_back(request.clone());
        send(call, WatchAction::Create(request))
    }

    fn receive(&mut self, response: pb::WatchResponse) {
        let revision = response.header.unwrap_or_default().revision;
        self.revision = self.revision.max(revision);
        let is_expected = if response.created {
            self.created(&response, revision)
        } else if response.canceled {
            self.ended(&response)
        } else if response.watch_id == ALL_WATCHES {
            self.host.sometimes("a watch stream reported its progress");
            self.await_progress(false);
            for (index, _) in self.open.values() {
                self.host.update_watch(*index, Update::Complete(revision));
            }
            true
        } else {
            self.events(&response, revision)
        };
        if !is_expected {
            let (count, response) = (
                response.events.len(),
                pb::WatchResponse {
                    events: Vec::new(),
                    ..response
                },
            );
            let watch = self.open.get(&response.watch_id);
            self.host.violation(failure!(
                Watches,
                "unexpected response with {count} events: {response:?}\n  {watch:?}"
            ));
        }
    }

    fn created(&mut self, response: &pb::WatchResponse, revision: i64) -> bool {
        let (host, id) = (self.host, response.watch_id);
        let Some(request) = self.requested.pop_front() else {
            return false;
        };
        host.exercised("Watch/Watch", !response.canceled);
        let index = host.open_watch(Watch {
            api: Api::Etcd,
            role: self.role,
            request: request.clone(),
            sources: vec![self.source.clone()],
            ..Watch::default()
        });
        if response.canceled {
            host.close_watch(index);
            match response.cancel_reason.as_str() {
                "etcdserver: permission denied" => {
                    host.update_watch(index, Update::Rejected(Rejection::Forbidden))
                }
                "etcdserver: too many requests" => {}
                _ => return request.watch_id != 0 && self.open.contains_key(&request.watch_id),
            }
            return true;
        }
        let known = if request.start_revision == 0 {
            revision
        } else {
            request.start_revision - 1
        };
        host.update_watch(index, Update::Complete(known));
        [0, id].contains(&request.watch_id) && self.open.insert(id, (index, request)).is_none()
    }

    fn ended(&mut self, response: &pb::WatchResponse) -> bool {
        let Some((index, _)) = self.open.remove(&response.watch_id) else {
            return false;
        };
        let resumed = self.host.close_watch(index).unwrap_or_default();
        if response.cancel_reason.is_empty() {
            return self.cancelled.contains(&response.watch_id);
        }
        self.host
            .update_watch(index, Update::Rejected(Rejection::Compacted));
        // Clients start again at this revision.
        response.compact_revision > resumed.start_revision
    }

    fn events(&self, response: &pb::WatchResponse, revision: i64) -> bool {
        let Some((index, request)) = self.open.get(&response.watch_id) else {
            return false;
        };
        let (host, mut last) = (self.host, revision);
        for event in &response.events {
            let kv = event.kv.clone().unwrap_or_default();
            last = kv.mod_revision;
            let is_deletion = event.r#type() == pb::EventType::Delete;
            host.update_watch(*index, host.watched(kv, event.prev_kv.clone(), is_deletion));
        }
        if response.fragment {
            host.sometimes("a watch got a revision in fragments");
            return request.fragment;
        }
        host.update_watch(*index, Update::Complete(last));
        last <= revision && (request.progress_notify || !response.events.is_empty())
    }
}

fn send(call: &mut Call, action: WatchAction) -> Result<(), Error> {
    call.send(
        &pb::WatchRequest {
            request: Some(action),
        },
        false,
    )
}
