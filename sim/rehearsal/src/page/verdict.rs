//! How bad each effect is, and what all of them come to.

use crate::{Downtime, Effect, Fact, Fault, LimitResult, Outage, OutageResult, Rehearsal, Subject};
use serde::Serialize;

/// Up to this time without service, something has failed over. Beyond it, it was down.
pub(super) const PAUSE_MS_MAX: u64 = 5_000;
/// Further names in a sentence are counted.
pub(super) const NAMES_MAX: usize = 4;

/// How bad the worst run of an effect is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Grade {
    Fine,
    Pause,
    /// It did well in the simulation, but that lacks something that matters.
    Unknown,
    /// It responds, but some requests keep failing.
    Failing,
    Down,
    UntilRepaired,
    DataLost,
}

impl Grade {
    pub(super) fn of(effect: &Effect) -> Grade {
        match effect.downtime.worst {
            _ if effect.data_at_risk.iter().any(|data| data.is_lost) => Grade::DataLost,
            Downtime::UntilRepaired => Grade::UntilRepaired,
            Downtime::Ms(ms) if ms > PAUSE_MS_MAX => Grade::Down,
            _ if failing_percent(effect).is_some() => Grade::Failing,
            _ if !effect.unknown.is_empty() => Grade::Unknown,
            Downtime::Ms(0) if effect.failed_calls.is_none_or(|calls| calls.worst == 0) => {
                Grade::Fine
            }
            Downtime::Ms(_) => Grade::Pause,
        }
    }
}

pub(super) fn failing_percent(effect: &Effect) -> Option<u32> {
    effect.facts.iter().find_map(|fact| match fact {
        Fact::KeepsFailing { percent } => Some(*percent),
        _ => None,
    })
}

/// Orders effects: the greater one is worse.
pub(super) fn harm(effect: &Effect) -> (Grade, Downtime, Option<u64>) {
    let failed = effect.failed_calls.map(|calls| calls.worst);
    // Until a repair, their number shows only how long the run was.
    let failed = failed.filter(|_| effect.downtime.worst != Downtime::UntilRepaired);
    (Grade::of(effect), effect.downtime.worst, failed)
}

/// Outages are judged apart by what one can expect of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Class {
    /// One machine, zone, link or disk. A cluster should survive each.
    Single,
    Rollout,
    /// Pairs, and most or all managers. Most clusters are not built for these.
    Several,
}

impl Class {
    pub(super) const ALL: [Class; 3] = [Class::Single, Class::Rollout, Class::Several];

    pub(super) fn of(outage: &Outage) -> Class {
        match outage.faults[..] {
            [Fault::Majority | Fault::Managers] => Class::Several,
            [Fault::Rollout(_)] => Class::Rollout,
            [_] => Class::Single,
            _ => Class::Several,
        }
    }

    /// As the subject of a sentence.
    pub(super) fn words(self) -> &'static str {
        match self {
            Class::Single => "One failure",
            Class::Rollout => "A bad rollout",
            Class::Several => "Several failures at once",
        }
    }

    /// The worst effect on each subject, with its outage. Empty if no outage is of this class.
    pub(super) fn worst(self, result: &Rehearsal) -> Vec<(&Outage, &Effect)> {
        let is_mine = |row: &&OutageResult| Class::of(&row.outage) == self;
        let worst = |column| {
            // Of equal ones, the first.
            let rows = result.outages.iter().rev().filter(is_mine);
            rows.filter_map(|row| Some((&row.outage, row.effects.get(column)?)))
                .max_by_key(|(_, effect)| harm(effect))
        };
        (0..result.subjects.len()).filter_map(worst).collect()
    }
}

#[derive(Debug, Serialize)]
pub(super) struct Finding {
    pub(super) is_good: bool,
    pub(super) text: String,
}

/// Sentences, the most important first. There is at least one.
pub(super) fn verdict(result: &Rehearsal) -> Vec<Finding> {
    let broken: usize = result.outages.iter().map(|row| row.broken_runs.len()).sum();
    let classes = [Class::Single, Class::Rollout].map(|class| of_class(class, result));
    let mut findings = Vec::from_iter(classes.into_iter().flatten());
    if findings.is_empty() || result.are_chosen {
        findings.extend(of_class(Class::Several, result));
    }
    if broken > 0 || findings.is_empty() {
        let runs = counted(broken, "run");
        let text = match broken {
            0 => "No outage was rehearsed.".to_owned(),
            _ => format!("{runs} failed a check of Seaworthy itself, so figures may be wrong."),
        };
        findings.insert(
            0,
            Finding {
                is_good: false,
                text,
            },
        );
    }
    findings.extend(result.limits.iter().map(|limit| of_limit(limit, result)));
    findings
}

fn of_class(class: Class, result: &Rehearsal) -> Option<Finding> {
    let worst = Vec::from_iter(class.worst(result).into_iter().map(|(_, effect)| effect));
    let longest = worst.iter().map(|effect| effect.downtime.worst).max()?;
    let harms = [
        ("take down", Grade::Down..=Grade::DataLost),
        ("lose data of", Grade::DataLost..=Grade::DataLost),
        ("fail some requests to", Grade::Failing..=Grade::Failing),
    ];
    let parts = Vec::from_iter(harms.iter().filter_map(|(verb, grades)| {
        let is_hit = |effect: &&&Effect| {
            // The volume of one replica may be lost while the others serve.
            let serves = effect.downtime.worst <= Downtime::Ms(PAUSE_MS_MAX);
            grades.contains(&Grade::of(effect)) && !(serves && *grades.start() == Grade::Down)
        };
        let names = Vec::from_iter(
            worst
                .iter()
                .filter(is_hit)
                .map(|effect| name(&effect.subject, result)),
        );
        (!names.is_empty()).then(|| format!("{verb} {}", listed(&names)))
    }));
    let unknown = worst
        .iter()
        .filter(|effect| Grade::of(effect) == Grade::Unknown);
    let unknown = Vec::from_iter(unknown.map(|effect| name(&effect.subject, result)));
    let who = class.words();
    let none = match class {
        Class::Single if result.are_chosen => "None of the chosen single failures",
        Class::Rollout if result.are_chosen => "None of the chosen rollouts",
        Class::Single => "No single failure",
        Class::Rollout => "No bad rollout",
        Class::Several => "None of the combined failures",
    };
    let (harmed, doubted) = (parts.join(", and "), listed(&unknown));
    let text = match longest {
        _ if !parts.is_empty() && unknown.is_empty() => format!("{who} can {harmed}."),
        _ if !parts.is_empty() => {
            format!("{who} can {harmed}. The effect on {doubted} is unknown.")
        }
        _ if !unknown.is_empty() => format!(
            "The effect of {} on {doubted} is unknown.",
            who.to_lowercase()
        ),
        Downtime::Ms(0) => format!("{none} took anything down."),
        _ => format!("{none} took anything down: the longest pause was {longest}."),
    };
    Some(Finding {
        is_good: parts.is_empty() && unknown.is_empty(),
        text,
    })
}

fn of_limit(limit: &LimitResult, result: &Rehearsal) -> Finding {
    let (name, seconds) = (name(&limit.subject, result), limit.max_ms as f64 / 1e3);
    let is_good = limit.exceeded_by.is_empty();
    let exceeds = |effect: &Effect| {
        effect.subject == limit.subject
            && (effect.downtime.worst > Downtime::Ms(limit.max_ms)
                || failing_percent(effect).is_some())
    };
    let measured = result.outages.iter().filter(|row| {
        limit.exceeded_by.contains(&row.outage.name) && row.effects.iter().any(exceeds)
    });
    let measured = Vec::from_iter(measured.map(|row| row.outage.name.clone()));
    let mut counted = result
        .outages
        .iter()
        .filter(|row| result.are_chosen || row.outage.is_single());
    let text = if is_good && counted.any(|row| row.effects.iter().any(exceeds)) {
        format!("The limit of {seconds} s for {name} holds, apart from accepted risks.")
    } else if is_good {
        format!("The limit of {seconds} s for {name} holds.")
    } else if measured.is_empty() {
        format!("The limit of {seconds} s for {name} is not met: its downtime is unknown.")
    } else {
        let outages = listed(&measured);
        format!("The limit of {seconds} s for {name} is exceeded by {outages}.")
    };
    Finding { is_good, text }
}

/// A subject within a sentence.
fn name(subject: &Subject, result: &Rehearsal) -> String {
    match subject {
        Subject::Service(_) => result.label(subject),
        Subject::Ingress => "the ingress".to_owned(),
        Subject::Keys => "the key-value store".to_owned(),
        Subject::Topic(name) => format!("the topic {name}"),
    }
}

/// Such as "a, b and c", or "a, b, c and 7 more".
pub(super) fn listed(names: &[String]) -> String {
    match names {
        [] | [_] => names.concat(),
        [first @ .., last] if names.len() <= NAMES_MAX => {
            format!("{} and {last}", first.join(", "))
        }
        _ => {
            let (first, rest) = names.split_at(NAMES_MAX - 1);
            format!("{} and {} more", first.join(", "), rest.len())
        }
    }
}

pub(super) fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
