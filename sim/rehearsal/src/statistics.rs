//! From the figures of many runs to effects and limits.

use crate::{Downtime, Effect, Fact, Figures, LimitResult, OutageResult, Spread, Stage, Subject};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

impl<T: Copy + Ord> Spread<T> {
    /// None without values. Of two in the middle, the worse one is the usual one.
    fn of(values: impl Iterator<Item = T>) -> Option<Self> {
        let mut values = Vec::from_iter(values);
        values.sort();
        Some(Spread {
            best: *values.first()?,
            usual: values[values.len() / 2],
            worst: *values.last()?,
        })
    }
}

/// Downtimes agree if they differ by no more than this, or by a fifth.
const TOLERANCE_MS: u64 = 1_000;

/// Whether the last of these runs agrees with an earlier one, so that more would show little.
pub fn have_converged(runs: &[&[Figures]]) -> bool {
    runs.split_last().is_some_and(|(last, earlier)| {
        earlier
            .iter()
            .any(|run| run.iter().zip(*last).all(|(a, b)| agree(a, b)))
    })
}

fn agree(a: &Figures, b: &Figures) -> bool {
    let are_close = match (a.downtime, b.downtime) {
        (Downtime::Ms(a), Downtime::Ms(b)) => a.abs_diff(b) <= TOLERANCE_MS.max(a.max(b) / 5),
        (a, b) => a == b,
    };
    are_close && a.facts.iter().any(keeps_failing) == b.facts.iter().any(keeps_failing)
}

/// The effects in these runs, which are by seed. None without runs.
pub fn effects(
    stage: &Stage,
    runs: &BTreeMap<u64, Vec<Figures>>,
    replay: &dyn Fn(u64) -> String,
) -> Option<Vec<Effect>> {
    let mut effects = Vec::new();
    for (place, watched) in stage.subjects().into_iter().enumerate() {
        let all = || runs.values().map(|figures| &figures[place]);
        let by_seed = runs.keys().zip(all());
        let (seed, worst) =
            by_seed.max_by_key(|(seed, it)| (it.downtime, it.failed_calls, Reverse(**seed)))?;
        let risks = BTreeSet::from_iter(all().flat_map(|it| it.data_at_risk.clone()));
        let mut facts = worst.facts.clone();
        if !facts.iter().any(keeps_failing) {
            facts.extend(
                all()
                    .flat_map(|it| &it.facts)
                    .find(|it| keeps_failing(it))
                    .cloned(),
            );
        }
        effects.push(Effect {
            subject: watched.subject,
            downtime: Spread::of(all().map(|it| it.downtime))?,
            unknown: Vec::from_iter(BTreeSet::from_iter(
                all().flat_map(|run| run.unknown.clone()),
            )),
            failed_calls: Spread::of(all().filter_map(|it| it.failed_calls)),
            after_repair_ms: Spread::of(all().filter_map(|it| it.after_repair_ms)),
            data_at_risk: Vec::from_iter(risks),
            facts,
            worst_seed: *seed,
            replay: replay(*seed),
        });
    }
    Some(effects)
}

fn keeps_failing(fact: &Fact) -> bool {
    matches!(fact, Fact::KeepsFailing { .. })
}

impl LimitResult {
    /// Parses `web=5s`, `keys=3s` or `topic:orders=10s`. A time alone is a limit for all others.
    pub fn parse_all(texts: &[String], stage: &Stage) -> Result<Vec<LimitResult>, String> {
        let (named, general): (Vec<_>, Vec<_>) = texts.iter().partition(|it| it.contains('='));
        let mut limits: Vec<LimitResult> = Vec::new();
        for text in general.into_iter().chain(named) {
            for limit in LimitResult::parse(text, stage)? {
                limits.retain(|it| it.subject != limit.subject);
                limits.push(limit);
            }
        }
        // Clients reach a public service only through the ingress.
        let subjects = stage.subjects();
        let of_public = limits.iter().filter(|limit| {
            subjects
                .iter()
                .any(|watched| watched.is_public && watched.subject == limit.subject)
        });
        let strictest = of_public.map(|limit| limit.max_ms).min();
        if let Some(max_ms) = strictest
            && subjects
                .iter()
                .any(|watched| watched.subject == Subject::Ingress)
            && !texts.iter().any(|text| text.starts_with("ingress="))
        {
            limits.retain(|limit| limit.subject != Subject::Ingress);
            limits.push(LimitResult {
                subject: Subject::Ingress,
                max_ms,
                exceeded_by: Vec::new(),
            });
        }
        Ok(limits)
    }

    fn parse(text: &str, stage: &Stage) -> Result<Vec<LimitResult>, String> {
        let wrong = |why: String| format!("--max-outage {text}: {why}");
        let mut subjects = Vec::from_iter(stage.subjects().into_iter().map(|it| it.subject));
        let mut time = text;
        if let Some((name, rest)) = text.split_once('=') {
            time = rest;
            subjects.retain(|subject| subject.to_string() == name);
            // A service `keys` or `ingress` shares this limit.
            if matches!(subjects[..], [Subject::Keys | Subject::Ingress]) {
                subjects.extend(stage.service_name(name).map(Subject::Service));
            }
            if subjects.is_empty() {
                if let Some(topic) = name.strip_prefix("topic:") {
                    return Err(wrong(format!("the cluster has no topic '{topic}'")));
                }
                subjects.push(Subject::Service(stage.service_name(name).map_err(wrong)?));
            }
        }
        let max_ms = service::units::time_ms(time)
            .map_err(|why| wrong(format!("{why}; a limit looks like web=5s")))?;
        Ok(Vec::from_iter(subjects.into_iter().map(|subject| {
            LimitResult {
                subject,
                max_ms,
                exceeded_by: Vec::new(),
            }
        })))
    }

    /// Finds the outages that exceed it. `are_chosen` says that the user has named them.
    pub fn judge(&mut self, outages: &[OutageResult], are_chosen: bool) {
        let exceeds = |it: &Effect| {
            it.subject == self.subject
                && (it.downtime.worst > Downtime::Ms(self.max_ms)
                    || !it.unknown.is_empty()
                    || it.facts.iter().any(keeps_failing))
        };
        let counted = outages
            .iter()
            .filter(|it| are_chosen || it.outage.is_single());
        self.exceeded_by = counted
            .filter(|it| it.effects.iter().any(exceeds))
            .map(|it| it.outage.name.clone())
            .collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_continue_until_one_repeats_an_earlier_one() {
        let [short, long, similar, endless] = [
            Downtime::Ms(0),
            Downtime::Ms(8_000),
            Downtime::Ms(9_500),
            Downtime::UntilRepaired,
        ]
        .map(|downtime| {
            [Figures {
                downtime,
                unknown: Vec::new(),
                failed_calls: None,
                after_repair_ms: None,
                data_at_risk: Vec::new(),
                facts: Vec::new(),
            }]
        });
        assert!(!have_converged(&[&long]));
        assert!(!have_converged(&[&long, &short, &endless]));
        assert!(have_converged(&[&long, &short, &similar]));
    }
}
