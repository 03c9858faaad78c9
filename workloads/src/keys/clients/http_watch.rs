//! The watcher of the HTTP API. It uses the library's watch, which resumes by itself, or reads the
//! server-sent events as a browser does.

use super::http::{key_value, positive, rejection, with_span};
use super::{Host, RECONNECT_PAUSE};
use crate::keys::history::{Api, Role, Update, Watch};
use crate::keys::{UNBOUNDED, prefix_end};
use crate::reporter::Protocol;
use api_types::kv::WatchChange;
use api_types::operations::WatchKeys;
use api_types::{Call, params};
use base::error::Error;
use base::types::Revision;
use client::watch::WatchUpdate;
use client::{Client, Range};
use etcd::messages::{KeyValue, WatchCreateRequest};
use scenarios::failure;
use std::time::Duration;

/// A watch without events or progress for this time counts as dead.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(6);

impl Host {
    pub(super) async fn watch_http(&self) {
        let (mut resumed, mut role) = (None, Role::Admin);
        while self.is_running() {
            let request = resumed.unwrap_or_else(|| {
                role = self.draw(|draw| draw.role());
                self.draw(|draw| draw.watch(Api::Http, role))
            });
            let is_raw = request.start_revision == 0 || self.option("raw events");
            let mut managers = self.group.target.managers();
            let turn = self.draw(|draw| draw.within(0..managers.len()));
            managers.rotate_left(turn);
            let client = self.new_library(&managers, role, true);
            let index = self.open_watch(Watch {
                api: Api::Http,
                role,
                request: request.clone(),
                sources: managers
                    .iter()
                    .map(|manager| self.process(manager))
                    .collect(),
                ..Watch::default()
            });
            let ended = if is_raw {
                self.read_events(&client, index, &request).await
            } else {
                self.read_updates(&client, index, &request).await
            };
            if let Some(rejection) = ended.err().and_then(|error| rejection(role, &error)) {
                self.update_watch(index, Update::Rejected(rejection));
            }
            resumed = self
                .close_watch(index)
                .filter(|_| !self.option("new watch"));
            self.pause(RECONNECT_PAUSE).await;
        }
    }

    async fn read_updates(
        &self,
        client: &Client,
        index: usize,
        request: &WatchCreateRequest,
    ) -> Result<(), Error> {
        let range = match (request.key.clone(), request.range_end.clone()) {
            (key, end) if end.is_empty() => Range::Key(key),
            (key, _) if key == UNBOUNDED => Range::All,
            (key, end) if end == prefix_end(&key) => Range::Prefix(key),
            (key, end) => Range::Span(key, end),
        };
        let mut watch = client
            .watch(&range, positive(request.start_revision).map(Revision))
            .await?;
        self.group
            .reporter
            .exercised(Protocol::Http, "WatchKeys", true);
        while self.keeps_watching().await {
            let update = match watch.next().await? {
                WatchUpdate::Put(change) => self.event(&change, false),
                WatchUpdate::Delete(change) => self.event(&change, true),
                WatchUpdate::Progress(revision) => Update::Complete(revision.0 as i64),
            };
            self.update_watch(index, update);
        }
        Ok(())
    }

    async fn read_events(
        &self,
        client: &Client,
        index: usize,
        request: &WatchCreateRequest,
    ) -> Result<(), Error> {
        let call = match request.range_end[..] {
            [] => Call::<WatchKeys>::new().with(&params::WATCHED_KEY, request.key.clone()),
            _ => with_span(Call::new(), &request.key, &request.range_end),
        };
        // A browser repeats its first URL, and the header takes precedence.
        let call = match positive(request.start_revision) {
            Some(start) => call
                .with(&params::FROM, Revision(1))
                .with(&params::LAST_EVENT_ID, start - 1),
            None => call,
        };
        let mut stream = client.stream(&call.into()).await?;
        while self.keeps_watching().await
            && let Ok(event) = self.env.clock.timeout(SILENCE_MAX, stream.event()).await
        {
            let event = event?;
            match event.kind.as_str() {
                kind @ ("put" | "delete") => {
                    let change = serde_json::from_str(&event.data).expect("an event has a change");
                    self.update_watch(index, self.event(&change, kind == "delete"));
                }
                "compacted" | "error" => {
                    return Err(
                        serde_json::from_str(&event.data).expect("the last event has an error")
                    );
                }
                _ => {}
            }
            if let Some(id) = event.id {
                self.update_watch(index, Update::Complete(id as i64));
            }
        }
        Ok(())
    }

    /// Now and then, a watcher stops reading for a while, or disconnects.
    async fn keeps_watching(&self) -> bool {
        if self.draw(|draw| draw.rare("slow watcher")) {
            self.pause_up_to(500).await;
        }
        !(self.is_running() && self.draw(|draw| draw.rare("disconnect")))
    }

    fn event(&self, change: &WatchChange, is_deletion: bool) -> Update {
        let prev = KeyValue {
            mod_revision: change.prev_revision.0 as i64,
            ..KeyValue::default()
        };
        self.watched(
            key_value(&change.record),
            (prev.mod_revision > 0).then_some(prev),
            is_deletion,
        )
    }

    pub(super) fn watched(
        &self,
        kv: KeyValue,
        prev: Option<KeyValue>,
        is_deletion: bool,
    ) -> Update {
        self.sometimes("a watcher saw changes");
        if is_deletion != (kv.version == 0) {
            self.violation(failure!(Watches, "an event has the wrong type: {kv:?}"));
        }
        Update::Event { kv, prev }
    }
}
