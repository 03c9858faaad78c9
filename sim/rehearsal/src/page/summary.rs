//! The result in a terminal. The verdict comes last, where the reader's eyes are.

use super::advice::{Advice, advice};
use super::verdict::{Class, Grade, failing_percent, harm, verdict};
use crate::{Downtime, Effect, Outage, Rehearsal};
use blueprint::Blueprint;
use std::cmp::Reverse;
use std::collections::BTreeSet;

const LINE_LEN_MAX: usize = 96;
/// The page has the rest.
const ROWS_MAX: usize = 12;
const ITEMS_MAX: usize = 5;

/// Plain text that ends with a newline.
pub fn summary(cluster: &Blueprint, result: &Rehearsal) -> String {
    let mut parts = vec![format!("Rehearsed {}.", super::about(cluster, result))];
    let notes = result.notes.iter().map(|note| wrapped(note, "  "));
    parts.push(first(notes, ROWS_MAX));
    let classes = Class::ALL.map(|class| (class, class.worst(result)));
    let classes = classes.into_iter().filter(|(_, worst)| !worst.is_empty());
    // Whoever names an outage wants its figures.
    for (class, mut worst) in classes.take(if result.are_chosen { usize::MAX } else { 1 }) {
        worst.sort_by_key(|(_, effect)| Reverse(harm(effect)));
        let replay = format!("Replay the worst run:\n  {}", worst[0].1.replay);
        let public = || result.subjects.iter().filter(|watched| watched.is_public);
        worst.sort_by_key(|(_, effect)| {
            public()
                .take_while(|watched| watched.subject != effect.subject)
                .count()
        });
        let title = format!("{}: the longest downtime", class.words());
        parts.push(format!("{title}\n{}", table(&worst, result)));
        parts.push(replay);
    }
    let effects = result.outages.iter().flat_map(|row| &row.effects);
    let unknown = BTreeSet::from_iter(effects.flat_map(|effect| &effect.unknown));
    if !unknown.is_empty() {
        let reasons = unknown.iter().map(|reason| wrapped(reason, "  "));
        parts.push(format!("What is unknown\n{}", first(reasons, ITEMS_MAX)));
    }
    let advice = advice(cluster, result);
    if !advice.is_empty() {
        let items = advice
            .iter()
            .zip(1..)
            .map(|(advice, number)| item(number, advice));
        parts.push(format!("Recommendations\n{}", first(items, ITEMS_MAX)));
    }
    let broken = result.outages.iter().flat_map(|row| &row.broken_runs);
    let broken = broken.map(|run| format!("FAILED: {}\n  {}", run.failure, run.replay));
    parts.push(first(broken, ITEMS_MAX));
    let findings = verdict(result)
        .into_iter()
        .map(|finding| wrapped(&finding.text, ""));
    parts.push(Vec::from_iter(findings).join("\n"));
    parts.push("Not simulated: how your applications behave under load.\n".to_owned());
    parts.retain(|part| !part.is_empty());
    parts.join("\n\n")
}

fn table(worst: &[(&Outage, &Effect)], result: &Rehearsal) -> String {
    let head = ["NAME", "MEDIAN", "WORST", "FAILED REQUESTS", "OUTAGE"].map(str::to_owned);
    let mut rows = vec![head];
    for (outage, effect) in worst {
        let failed = match (effect.failed_calls, failing_percent(effect)) {
            (None, _) => "-".to_owned(),
            _ if effect.downtime.worst == Downtime::UntilRepaired => "all".to_owned(),
            (_, Some(percent)) => format!("{percent} %"),
            (Some(calls), None) => calls.worst.to_string(),
        };
        let cause = match harm(effect) {
            (Grade::Fine | Grade::Unknown, _, None | Some(0)) => "-".to_owned(),
            (Grade::DataLost, ..) => format!("{} (data is lost)", outage.name),
            _ => outage.name.clone(),
        };
        let [usual, worst] =
            [effect.downtime.usual, effect.downtime.worst].map(|time| match time {
                _ if Grade::of(effect) == Grade::Unknown => "unknown".to_owned(),
                Downtime::Ms(_) if !effect.unknown.is_empty() => format!("{time} (uncertain)"),
                _ => time.to_string(),
            });
        rows.push([result.label(&effect.subject), usual, worst, failed, cause]);
    }
    let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
    let lines = rows.iter().map(|row| {
        let cells = row
            .iter()
            .enumerate()
            .map(|(column, cell)| format!("  {cell:0$}", width(column)));
        String::from_iter(cells).trim_end().to_owned()
    });
    first(lines, ROWS_MAX + 1)
}

fn item(number: usize, advice: &Advice) -> String {
    let mut lines = vec![
        format!("  {number}. {}", advice.title),
        wrapped(&advice.why, "     "),
    ];
    let change = if advice.compose.is_empty() {
        &advice.commands
    } else {
        &advice.compose
    };
    lines.extend(change.iter().map(|line| format!("       {line}")));
    lines.join("\n")
}

/// The first `count` lines, and the number of the others.
fn first(mut lines: impl Iterator<Item = String>, count: usize) -> String {
    let mut shown = Vec::from_iter(lines.by_ref().take(count));
    let more = lines.count();
    shown.extend((more > 0).then(|| format!("  The page has {more} more.")));
    shown.join("\n")
}

fn wrapped(text: &str, indent: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < LINE_LEN_MAX => line.extend([" ", word]),
            _ => lines.push(format!("{indent}{word}")),
        }
    }
    lines.join("\n")
}
