//! The state of each object at each index of the log, rebuilt from the events.
//!
//! The cluster's events only supply the order. `objects` checks that each has a request as its
//! cause, and that each acknowledged change has its event.

use super::history::{Exchange, History, number, text};
use serde_json::Value;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Object {
    /// The index of its creation, which is the id of a service or token.
    pub created: u64,
    /// The index of its latest version.
    pub updated: u64,
    pub version: u64,
    /// A service that is being removed, or a revoked API key.
    pub is_retired: bool,
}

/// An object after each of its changes, by index.
type Versions = BTreeMap<u64, Option<Object>>;

pub(super) struct Log<'a> {
    pub history: &'a History,
    /// By kind and name.
    objects: BTreeMap<&'a str, BTreeMap<&'a str, Versions>>,
    /// Acknowledged writes of objects, by index.
    pub writes: BTreeMap<u64, &'a Exchange>,
}

impl<'a> Log<'a> {
    pub(super) fn new(history: &'a History) -> Self {
        let mut objects: BTreeMap<_, BTreeMap<_, Versions>> = BTreeMap::new();
        for event in &history.events {
            let (index, Some((kind, verb, name))) = (number(&event["index"]), subject(event))
            else {
                continue;
            };
            let versions = objects.entry(kind).or_default().entry(name).or_default();
            let before = versions.values().next_back().copied().flatten();
            let after = match (kind, verb) {
                (_, "created") => Some(Object {
                    created: index,
                    updated: index,
                    version: 1,
                    is_retired: false,
                }),
                (_, "updated" | "scaled" | "rolled_back") => before.map(|old| Object {
                    updated: index,
                    version: old.version + 1,
                    ..old
                }),
                (_, "removed" | "deleted") | ("token", "revoked") => None,
                (_, "removing" | "revoked") => before.map(|old| Object {
                    is_retired: true,
                    ..old
                }),
                _ => continue,
            };
            versions.insert(index, after);
        }
        let writes = history
            .exchanges
            .iter()
            .filter(|write| !write.request.kind().is_empty());
        let writes = writes.filter_map(|write| Some((write.index()?, write)));
        Log {
            history,
            objects,
            writes: writes.collect(),
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        !self.history.events.is_empty()
    }

    pub(super) fn at(&self, kind: &str, name: &str, index: u64) -> Option<Object> {
        *self
            .objects
            .get(kind)?
            .get(name)?
            .range(..=index)
            .next_back()?
            .1
    }

    pub(super) fn all_at(&self, kind: &str, index: u64) -> BTreeMap<&'a str, Object> {
        let names = self.objects.get(kind).into_iter().flat_map(BTreeMap::keys);
        names
            .filter_map(|name| Some((*name, self.at(kind, name, index)?)))
            .collect()
    }

    /// An index that was committed before `time`.
    pub(super) fn committed_before(&self, time: Duration) -> u64 {
        let newest = self.writes.iter().rfind(|(_, write)| write.ended < time);
        newest.map_or(0, |(index, _)| *index)
    }

    /// The state of an object, if it certainly did not change in this period.
    pub(super) fn throughout(
        &self,
        kind: &str,
        name: &str,
        period: Range<Duration>,
    ) -> Option<Option<Object>> {
        let first = self.committed_before(period.start);
        let later = self
            .writes
            .range(first + 1..)
            .find(|(_, write)| write.sent > period.end);
        let mut changes = self
            .objects
            .get(kind)?
            .get(name)?
            .range(first + 1..later.map_or(u64::MAX, |(index, _)| *index));
        changes.next().is_none().then(|| self.at(kind, name, first))
    }
}

/// The kind, the verb and the name or id of an event about a modelled object.
pub(super) fn subject(event: &Value) -> Option<(&str, &str, &str)> {
    let (kind, verb) = text(&event["kind"]).split_once('.')?;
    let mut words = text(&event["message"]).split([' ', ':']);
    let name = match kind {
        "service" => event["service"]
            .as_str()
            .filter(|name| name.starts_with("api")),
        "secret" | "volume" | "topic" => words.find(|word| word.starts_with("api")),
        "token" => words.nth(1),
        "api_key" => words.nth(2),
        _ => None,
    };
    Some((kind, verb, name?))
}
