//! `storm replay --html`: one self-contained page that shows a run.
//!
//! [`render`] puts the [`Details`] of a run and the files of `assets` into one page.
//! `ci/browser/replay-page` tests it in a browser.

use scenarios::Checker;
use serde::Serialize;
use sim::run::report::Report;
use sim::trace::Level;
use sim::trace::details::{Class, Details};
use std::collections::BTreeMap;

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

/// A point of the curve that shows when a failure became inevitable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Branches {
    /// When they left the run, in virtual time since the start of the simulation.
    pub at_us: u64,
    pub runs: u32,
    /// Those that failed like the run.
    pub failed: u32,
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
