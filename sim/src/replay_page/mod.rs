//! `storm replay --html`: one self-contained page that shows a run.
//!
//! A run at `Level::Traffic` captures its connections. After the run, [`Details::of`] turns that
//! into messages (`messages`) and adds terms, client operations and `services`. [`render`] puts the
//! data and the files of `assets` into one page. `ci/browser/replay-page` tests it in a browser.

mod messages;
mod services;

pub use messages::{Class, Message};
pub use services::{Service, ServiceLogs};

use crate::report::Report;
use crate::timeline::Timeline;
use crate::trace::{Level, Recording, micros};
use rt::Event;
use scenarios::{Checker, Failure};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use workloads::check::{Counterexample, counterexample};
use workloads::history::{Consistency, History, Input, Operation};

/// Lines after this many are left out of the page, except for those of the story.
const LINES_MAX: usize = 500_000;

/// The parts of the page's script, in the order in which they run.
const SCRIPT: [&str; 7] = [
    include_str!("assets/model.js"),
    include_str!("assets/failures.js"),
    include_str!("assets/services.js"),
    include_str!("assets/story.js"),
    include_str!("assets/lanes.js"),
    include_str!("assets/chart.js"),
    include_str!("assets/app.js"),
];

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
    pub counterexample: Option<Counterexample>,
    /// The time of the last line.
    pub end_us: u64,
    pub services: BTreeMap<String, Service>,
}

/// A point of the curve that shows when a failure became inevitable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Branches {
    /// When they left the run, in virtual time since the start of the simulation.
    pub at_us: u64,
    pub runs: u32,
    /// Those that failed like the run.
    pub failed: u32,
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
        let history = History {
            operations: recording.clients.history().operations,
        };
        let terms = recording
            .events
            .iter()
            .filter_map(|recorded| match &recorded.event {
                Event::RoleChanged { term, .. } => {
                    Some((micros(recorded.at), recorded.place.clone(), term.0))
                }
                _ => None,
            });
        let is_violation = |failure: &Failure| failure.checker == Some(Checker::Linearizable);
        let is_violated = recording.failures.iter().any(is_violation);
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
            counterexample: is_violated.then(|| counterexample(&history)).flatten(),
        })
    }
}

fn client_operation(operation: &Operation) -> ClientOperation {
    let consistency = match operation.input {
        Input::Get { consistency, .. } => match consistency {
            Consistency::Linearizable => "linearizable ",
            Consistency::Bounded => "bounded ",
            Consistency::Local => "local ",
        },
        _ => "",
    };
    ClientOperation {
        client: operation.client,
        id: operation.id,
        call_us: operation.call_ns / 1_000,
        return_us: operation.return_ns.map(|at| at / 1_000),
        request: format!("{consistency}{}", operation.input),
        answer: operation.output.to_string(),
    }
}

/// The data of the page, as `model.js` reads it.
#[derive(Serialize)]
struct PageData<'a> {
    scenario: &'a str,
    seed: u64,
    profile: &'a str,
    hash: &'a str,
    /// The name of the checker, if the failure has one, and the text.
    failures: Vec<(Option<&'static str>, &'a str)>,
    branches: &'a [Branches],
    /// Places and texts repeat, so lines and messages have their indexes in this list.
    texts: Vec<&'a str>,
    /// Time, place, level and text.
    lines: Vec<(u64, usize, u8, usize)>,
    messages: Vec<MessageRow>,
    /// After this time there are only the lines of the story.
    lines_end_us: Option<u64>,
    /// None if the process of the run was killed. Without its messages.
    details: Option<Details>,
}

/// Times of sending and reading, sender, receiver, class, term and text.
type MessageRow = (u64, Option<u64>, usize, usize, Class, Option<u64>, usize);

#[derive(Default)]
struct Texts<'a> {
    list: Vec<&'a str>,
    indexes: BTreeMap<&'a str, usize>,
}

impl<'a> Texts<'a> {
    fn index(&mut self, text: &'a str) -> usize {
        *self.indexes.entry(text).or_insert_with(|| {
            self.list.push(text);
            self.list.len() - 1
        })
    }
}

/// The page of a run. `branches` may be in any order; without any, the page has no curve.
pub fn render(report: &Report, branches: &[Branches]) -> String {
    let (first, rest) = report.lines.split_at(report.lines.len().min(LINES_MAX));
    let story = rest.iter().filter(|line| line.level == Level::Story as u8);
    let failures = report.failures.iter();
    let failures = failures.map(|failure| (failure.checker.map(Checker::name), &*failure.text));
    let mut details = report.details.clone();
    let messages = details.as_mut().map(|details| &mut details.messages);
    let messages = messages.map(std::mem::take).unwrap_or_default();
    let mut texts = Texts::default();
    let lines = Vec::from_iter(first.iter().chain(story).map(|line| {
        let (place, text) = (texts.index(&line.place), texts.index(&line.text));
        (line.at_us, place, line.level, text)
    }));
    let messages = Vec::from_iter(messages.iter().map(|message| {
        let (from, to) = (texts.index(&message.from), texts.index(&message.to));
        let (sent, read, text) = (message.sent_us, message.read_us, texts.index(&message.text));
        (sent, read, from, to, message.class, message.term, text)
    }));
    let data = PageData {
        scenario: &report.scenario,
        seed: report.seed,
        profile: &report.profile,
        hash: &report.hash,
        failures: failures.collect(),
        branches,
        texts: texts.list,
        lines,
        messages,
        lines_end_us: rest.first().map(|line| line.at_us),
        details,
    };
    let data = serde_json::to_string(&data).expect("all keys are strings");
    include_str!("assets/page.html")
        .replace("/* style */", include_str!("assets/style.css"))
        .replace("/* script */", &SCRIPT.concat())
        // No text of the run may end the element.
        .replace("/* data */", &data.replace('<', "\\u003c"))
}
