//! What the replay page shows of a run besides its log: messages, terms, client operations and
//! services. Only a run at `Level::Traffic` captures them.

mod messages;
mod services;

pub use messages::{Class, Message};
pub use services::{Service, ServiceLogs};

use crate::trace::timeline::Timeline;
use crate::trace::{Recording, micros};
use rt::Event;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use workloads::keys::history::{Operation, Outcome};

/// What the page needs besides the lines of a report.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Details {
    /// Unlike the timeline of a report, it also exists after a panic.
    pub timeline: Timeline,
    /// Time, manager and term of each change of a role in the control group.
    pub terms: Vec<(u64, String, u64)>,
    /// The last id of each manager.
    pub ids: BTreeMap<String, u64>,
    pub messages: Vec<Message>,
    /// Messages after this time are missing: there were too many.
    pub messages_end_us: Option<u64>,
    pub operations: Vec<ClientOperation>,
    /// The time of the last line.
    pub end_us: u64,
    pub services: BTreeMap<String, Service>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ClientOperation {
    pub client: u64,
    pub id: u64,
    pub call_us: u64,
    pub return_us: Option<u64>,
    pub request: String,
    pub answer: String,
}

impl Details {
    /// The details of a run that has ended; none unless it captured its traffic.
    pub(crate) fn of(recording: &Recording<'_>) -> Option<Details> {
        let (flows, full_at) = recording.capture?.take();
        let history = recording.clients.lock();
        let terms = recording
            .events
            .iter()
            .filter_map(|recorded| match &recorded.event {
                Event::RoleChanged { term, .. } => {
                    Some((micros(recorded.at), recorded.place.clone(), term.0))
                }
                _ => None,
            });
        let ids = recording.ids.iter();
        let end = recording
            .lines
            .last()
            .map_or(Duration::ZERO, |line| line.at);
        let services = recording.service_logs.map(|logs| logs.services(end));
        Some(Details {
            end_us: micros(end),
            services: services.unwrap_or_default(),
            timeline: recording.timeline?.clone(),
            terms: terms.collect(),
            ids: ids.map(|(name, id)| (name.clone(), id.0)).collect(),
            messages: messages::messages(&flows),
            messages_end_us: full_at.map(micros),
            operations: history.operations.iter().map(client_operation).collect(),
        })
    }
}

fn client_operation(operation: &Operation) -> ClientOperation {
    ClientOperation {
        client: operation.client,
        id: operation.id,
        call_us: micros(operation.called),
        return_us: (operation.outcome != Outcome::Unknown).then(|| micros(operation.returned)),
        request: operation.request_text(),
        answer: operation.outcome.to_string(),
    }
}
