//! Clients that change the same services at the same time, and a client that follows all changes.
//!
//! An [`Editor`] reads a service, and writes it back with the condition that nobody has changed it
//! since (`If-Match`), or creates it with the condition that nobody else has (`If-None-Match`).
//! From time to time it removes the service, so that others hold the version of a predecessor.
//! [`check_edits`] says whether two clients were told that they had made the same change.
//!
//! [`mirror`] lists the services once and then only watches them. It must never see an older state,
//! and must end with the same services as a new list.
//!
//! The services have no copies, so they need no workers.

use crate::check::{Finding, Rule};
use api_types::Call;
use api_types::etag::{ETag, IfAbsent, IfMatch};
use api_types::operations::{ListServices, PutService, RemoveService, ShowService, WatchServices};
use api_types::params::{AFTER_INDEX, IF_MATCH, IF_NONE_MATCH, SERVICE};
use api_types::services::{ServiceInfo, ServiceRemoved};
use base::error::{Code, Error};
use base::types::{Index, ServiceId};
use client::Client;
use client::watch::{Event, Stream};
use rand::Rng;
use rt::Clock;
use service::Spec;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Number of services that all editors share.
const SERVICES: u32 = 2;
/// Longest pause between two edits, milliseconds.
const PAUSE_MS_MAX: u64 = 400;
/// Pause after an error, and how long the mirror waits for an event.
const WAIT: Duration = Duration::from_millis(500);
/// How often the mirror compares itself with a new list until it must be equal.
const COMPARISONS: u32 = 60;
/// Number of [`WAIT`]s without an event after which a connection is dead. A node sends `progress`
/// at least every 3 s.
const SILENT_MAX: u32 = 10;

/// An acknowledged change of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Edit {
    /// The version that was replaced; none for a creation.
    pub replaced: Option<ETag>,
    pub written: ETag,
}

/// What an editor did.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Edits {
    pub acknowledged: Vec<Edit>,
    /// Number of edits that were refused because somebody else had changed the service.
    pub refused: u64,
}

/// A client that changes services.
pub struct Editor {
    pub client: Client,
    pub clock: Clock,
    /// Unique among the editors.
    pub number: u64,
}

impl Editor {
    /// Changes services until `done`.
    pub async fn run(self, rng: &mut impl Rng, done: impl Fn() -> bool) -> Edits {
        let mut edits = Edits::default();
        let mut count = 0;
        while !done() {
            count += 1;
            let name = format!("edited-{}", rng.random_range(0..SERVICES));
            let removes = rng.random_range(0..8) == 0;
            match self.edit(&name, count, removes).await {
                Ok(edit) => edits.acknowledged.extend(edit),
                Err(error) if error.code == Code::PreconditionFailed => edits.refused += 1,
                // No leader, a timeout, or the service is being removed.
                Err(_) => self.clock.sleep(WAIT).await,
            }
            let pause = Duration::from_millis(rng.random_range(0..PAUSE_MS_MAX));
            self.clock.sleep(pause).await;
        }
        edits
    }

    /// Changes `name`, or creates it. Returns nothing for a removal.
    async fn edit(&self, name: &str, count: u64, removes: bool) -> Result<Option<Edit>, Error> {
        let shown = Call::<ShowService>::new().with(&SERVICE, name);
        let found = match self.client.call(shown).await {
            Ok(answer) => Some(answer.service),
            Err(error) if error.code == Code::NotFound => None,
            Err(error) => return Err(error),
        };
        if removes && found.is_some() {
            let call = Call::<RemoveService>::new().with(&SERVICE, name);
            return self.client.call(call).await.map(|_| None);
        }
        let mut spec = Spec::new(name, &["sim", "ok"]);
        spec.replicas = 0;
        // Every edit differs from all others, so each one makes a new version.
        let label = format!("{}-{count}", self.number);
        spec.labels.insert("edit".to_owned(), label);
        let replaced = found.map(|service| ETag {
            id: service.id,
            version: service.version,
        });
        let call = Call::<PutService>::new().with(&SERVICE, name).body(&spec);
        let call = match replaced {
            Some(tag) => call.with(&IF_MATCH, IfMatch::Version(tag)),
            None => call.with(&IF_NONE_MATCH, IfAbsent),
        };
        let done = self.client.call(call).await?;
        let written = ETag {
            id: done.id,
            version: done.version,
        };
        Ok(Some(Edit { replaced, written }))
    }
}

/// Finds acknowledged edits that contradict each other.
pub fn check_edits(edits: &[Edit]) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut written = BTreeSet::new();
    for edit in edits {
        let new = edit.written;
        let follows = match edit.replaced {
            Some(old) => new.id == old.id && new.version == old.version + 1,
            None => new.version == 1,
        };
        if !follows {
            let text = format!("{:?} was replaced by {new}", edit.replaced);
            found.push(Finding::new(Rule::EditOnce, text));
        }
        if !written.insert((new.id, new.version)) {
            let text = format!("two clients were told that they had written {new}");
            found.push(Finding::new(Rule::EditOnce, text));
        }
    }
    found
}

/// What a mirror saw.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mirrored {
    pub events: u64,
    /// How often it continued after a lost connection.
    pub resumed: u64,
}

/// The services that a watch has told of.
#[derive(Default)]
struct Mirror {
    services: BTreeMap<ServiceId, ServiceInfo>,
    removed: BTreeSet<ServiceId>,
    /// Everything up to this entry is known.
    index: Index,
}

/// Follows the services until `done`, and then until a new list shows the same. The error says what
/// was wrong.
pub async fn mirror(
    client: &Client,
    clock: &Clock,
    done: impl Fn() -> bool,
) -> Result<Mirrored, String> {
    let (mut seen, mut left) = (Mirrored::default(), COMPARISONS);
    let mut mirror = Mirror::default();
    let mut is_listed = false;
    loop {
        if !is_listed {
            match client.call(Call::<ListServices>::new()).await {
                Ok(list) => mirror = Mirror::of(list.services, list.fresh.applied_index),
                Err(_) => {
                    clock.sleep(WAIT).await;
                    continue;
                }
            }
            is_listed = true;
        }
        let call = Call::<WatchServices>::new().with(&AFTER_INDEX, mirror.index);
        let mut stream = match client.stream(&call.into()).await {
            Ok(stream) => stream,
            Err(error) => {
                is_listed = error.code != Code::Compacted;
                clock.sleep(WAIT).await;
                continue;
            }
        };
        let mut silent = 0;
        while let Some(received) = next(&mut stream, clock).await {
            let is_quiet = received
                .as_ref()
                .is_none_or(|event| event.kind == "progress");
            silent = if received.is_none() { silent + 1 } else { 0 };
            if silent == SILENT_MAX {
                break; // The node has lost power or is cut off.
            }
            if let Some(event) = received {
                seen.events += 1;
                mirror.apply(&event)?;
            }
            if is_quiet && done() {
                let list = client.call(Call::<ListServices>::new()).await;
                let difference = list.map(|list| mirror.difference(&list.services));
                if let Ok(None) = difference {
                    return Ok(seen);
                }
                left -= 1;
                if left == 0 {
                    return Err(format!(
                        "the mirror still differs at the end: {difference:?}"
                    ));
                }
            }
        }
        seen.resumed += 1;
    }
}

/// The next event, or nothing for a while. `None`: the stream has ended.
async fn next(stream: &mut Stream, clock: &Clock) -> Option<Option<Event>> {
    match clock.timeout(WAIT, stream.event()).await {
        Ok(Ok(event)) if event.kind == "error" => None,
        Ok(Ok(event)) => Some(Some(event)),
        Ok(Err(_)) => None,
        Err(_) => Some(None),
    }
}

impl Mirror {
    fn of(services: Vec<ServiceInfo>, index: Index) -> Self {
        let services = services.into_iter().map(|service| (service.id, service));
        Mirror {
            services: services.collect(),
            removed: BTreeSet::new(),
            index,
        }
    }

    fn apply(&mut self, event: &Event) -> Result<(), String> {
        let wrong = |error: serde_json::Error| format!("event {}: {error}", event.data);
        match event.kind.as_str() {
            "put" => {
                let service: ServiceInfo = serde_json::from_str(&event.data).map_err(wrong)?;
                let known = self.services.get(&service.id);
                let is_older = known.is_some_and(|known| known.version > service.version);
                if is_older || self.removed.contains(&service.id) {
                    let (name, id, version) = (service.name, service.id, service.version);
                    return Err(format!(
                        "the watch went back to version {version} of {name}, id {id}"
                    ));
                }
                self.services.insert(service.id, service);
            }
            "delete" => {
                let gone: ServiceRemoved = serde_json::from_str(&event.data).map_err(wrong)?;
                self.services.remove(&gone.id);
                self.removed.insert(gone.id);
            }
            _ => {}
        }
        if let Some(id) = event.id {
            self.index = Index(id);
        }
        Ok(())
    }

    /// The first difference to a list.
    fn difference(&self, list: &[ServiceInfo]) -> Option<String> {
        let differs = |service: &&ServiceInfo| self.services.get(&service.id) != Some(service);
        if let Some(service) = list.iter().find(differs) {
            let known = self.services.get(&service.id).map(|known| known.version);
            let (name, version) = (&service.name, service.version);
            return Some(format!("{name} has version {version}, mirrored: {known:?}"));
        }
        let (listed, mirrored) = (list.len(), self.services.len());
        (listed != mirrored).then(|| format!("{listed} services, mirrored: {mirrored}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tag(id: u64, version: u64) -> ETag {
        ETag {
            id: ServiceId(id),
            version,
        }
    }

    fn edit(replaced: Option<ETag>, written: ETag) -> Edit {
        Edit { replaced, written }
    }

    #[test]
    fn edits_in_one_order_are_right() {
        let edits = [
            edit(None, tag(5, 1)),
            edit(Some(tag(5, 1)), tag(5, 2)),
            edit(None, tag(9, 1)),
            edit(Some(tag(5, 2)), tag(5, 3)),
        ];
        assert_eq!(check_edits(&edits), []);
    }

    #[test]
    fn lost_update_is_found() {
        let both = [
            edit(Some(tag(5, 1)), tag(5, 2)),
            edit(Some(tag(5, 1)), tag(5, 2)),
        ];
        assert_eq!(check_edits(&both).len(), 1);
        let late = [edit(Some(tag(5, 1)), tag(5, 3))];
        assert_eq!(check_edits(&late).len(), 1);
        let successor = [edit(Some(tag(5, 1)), tag(9, 2))];
        assert_eq!(check_edits(&successor).len(), 1);
    }
}
