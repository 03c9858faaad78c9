//! Event routes: lists events or the audit log, and streams them as server-sent events.
//!
//! An event is identified by the log entry that caused it and a number within that entry. Lists and
//! streams resume after a whole entry: only the last event of an entry carries an `id`, so a client
//! that disconnects within an entry receives the whole entry again.

use crate::access::stacks::Visibility;
use crate::keys::watch::format_event;
use crate::server::lists::is_called;
use crate::server::request::ApiRequest;
use crate::services::fleet_stream::{Source, respond};
use crate::services::responses::{event_info, event_service};
use api_types::events::EventsAnswer;
use api_types::operations::Id;
use api_types::params::{AFTER_EVENT, EVENTS_LIMIT, LAST_EVENT_ID, OF_SERVICE, OF_TASK, ON_NODE};
use axum::response::Response;
use base::error::Error;
use base::records::Event;
use base::types::TaskId;
use serde_json::json;
use state::ClusterState;
use state::cluster::EVENTS_MAX;
use state::cluster::audit::Events;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of events in one response.
const LIMIT_MAX: u64 = 1_000;

/// Selects events.
#[derive(Clone, Debug)]
struct Filter {
    visible: Visibility,
    /// Whether they come from the audit log.
    is_audit: bool,
    /// Name or id of a service.
    service: Option<String>,
    /// Name or id of a node.
    node: Option<String>,
    task: Option<TaskId>,
}

impl Filter {
    fn of(call: &ApiRequest) -> Result<Self, Error> {
        let is_audit = matches!(call.route.id, Id::ListAudit | Id::FollowAudit);
        Ok(Filter {
            visible: Visibility::of(call)?,
            is_audit,
            service: call.get(&OF_SERVICE),
            node: call.get(&ON_NODE),
            task: (!is_audit).then(|| call.get(&OF_TASK)).flatten(),
        })
    }

    fn matches(&self, cluster: &ClusterState, event: &Event) -> bool {
        let service = self.service.as_ref().is_none_or(|wanted| {
            let id = event.service;
            let name = event_service(cluster, event).unwrap_or_default();
            id.is_some_and(|id| is_called(wanted, id.0, &name))
        });
        let node = self.node.as_ref().is_none_or(|wanted| {
            let id = event.worker;
            id.is_some_and(|id| is_called(wanted, id.0, &cluster.fleet.view.worker_name(id)))
        });
        service
            && node
            && (self.task.is_none() || event.task == self.task)
            && self.visible.includes_service(&cluster.fleet, event.service)
    }

    /// Where the events are, each with the number that it keeps.
    fn sources<'a>(&self, cluster: &'a ClusterState) -> Vec<(&'a Events, usize)> {
        if self.is_audit {
            cluster.audit.parts().to_vec()
        } else {
            vec![(&cluster.events, EVENTS_MAX)]
        }
    }

    /// Matching events after the entry `after`, oldest first.
    fn after<'a>(&self, cluster: &'a ClusterState, after: u64) -> Vec<((u64, u32), &'a Event)> {
        let sources = self.sources(cluster).into_iter();
        let newer = sources.flat_map(|(events, _)| events.range((after.saturating_add(1), 0)..));
        let matching = newer.filter(|(_, event)| self.matches(cluster, event));
        let mut found: Vec<_> = matching.map(|(&key, event)| (key, event)).collect();
        found.sort_by_key(|(key, _)| *key);
        found
    }

    /// The oldest entry whose events are all stored, if events after the entry `after` may have
    /// been dropped.
    fn oldest_complete_entry(&self, cluster: &ClusterState, after: u64) -> Option<u64> {
        let sources = self.sources(cluster).into_iter();
        let full = sources.filter(|(events, len_max)| events.len() >= *len_max);
        let &(index, number) = full.filter_map(|(events, _)| events.keys().next()).max()?;
        let oldest = if number == 0 { index } else { index + 1 };
        (after.saturating_add(1) < oldest).then_some(oldest)
    }
}

/// The newest events, or with `after` the next ones.
pub(crate) async fn list(call: ApiRequest) -> Result<EventsAnswer, Error> {
    let filter = Filter::of(&call)?;
    let after = call.get(&AFTER_EVENT);
    let limit = call
        .get(&EVENTS_LIMIT)
        .map_or(LIMIT_MAX, |limit| limit.get());
    let limit = usize::try_from(limit.min(LIMIT_MAX)).unwrap_or(usize::MAX);
    let (cluster, fresh) = call.cluster().await?;
    let mut found = filter.after(&cluster, after.unwrap_or(0));
    let more = after.is_some() && found.len() > limit;
    match after {
        Some(_) => truncate_to_entry(&mut found, limit),
        None => drop(found.drain(..found.len().saturating_sub(limit))),
    }
    let events = found
        .into_iter()
        .map(|(key, event)| event_info(&cluster, key, event))
        .collect();
    Ok(EventsAnswer {
        events,
        more,
        gap: after.is_some_and(|after| filter.oldest_complete_entry(&cluster, after).is_some()),
        fresh,
    })
}

/// Keeps about `limit` events: whole entries, at least one, so that a client can continue with
/// `after=` without a gap.
fn truncate_to_entry(found: &mut Vec<((u64, u32), &Event)>, limit: usize) {
    let Some(&((cut, _), _)) = found.get(limit) else {
        return;
    };
    let before = found.iter().position(|((index, _), _)| *index == cut);
    match before {
        Some(before) if before > 0 => found.truncate(before),
        _ => found.retain(|((index, _), _)| *index == cut),
    }
}

/// The events that a client has not received.
struct NewEvents {
    filter: Filter,
    /// The last entry that was sent or skipped.
    after: u64,
}

pub(crate) async fn follow(call: ApiRequest) -> Result<Response, Error> {
    let filter = Filter::of(&call)?;
    let (seen, asked) = (call.get(&LAST_EVENT_ID), call.get(&AFTER_EVENT));
    let now = call.api.handle.cluster().index;
    let after = seen.or(asked).unwrap_or(now);
    Ok(respond(call.api, NewEvents { filter, after }, false))
}

impl Source for NewEvents {
    const PAUSE: Duration = Duration::ZERO;

    /// New events as text. If events were dropped before they were sent, a `gap` event comes first.
    fn new_events(&mut self, cluster: &Arc<ClusterState>) -> Result<String, Error> {
        let mut text = String::new();
        if let Some(oldest) = self.filter.oldest_complete_entry(cluster, self.after) {
            let data = json!({ "after": self.after, "oldest": oldest });
            text += &format_event(None, "gap", &data);
        }
        let mut found = self
            .filter
            .after(cluster, self.after)
            .into_iter()
            .peekable();
        while let Some((key, event)) = found.next() {
            let last = found.peek().is_none_or(|((next, _), _)| *next != key.0);
            let data = event_info(cluster, key, event);
            text += &format_event(last.then_some(key.0), &event.kind, &data);
        }
        let sources = self.filter.sources(cluster).into_iter();
        let newest = sources.filter_map(|(events, _)| events.last_key_value());
        self.after = newest.fold(self.after, |after, (key, _)| after.max(key.0));
        Ok(text)
    }

    fn progress(&self) -> String {
        let data = json!({ "index": self.after });
        format_event(Some(self.after), "progress", &data)
    }
}
