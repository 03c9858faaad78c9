//! What to change: the remedies of all effects, merged, ranked and put into words.

use super::remedy::remedies;
use super::verdict::{Class, Grade, NAMES_MAX, listed};
use crate::accept::is_accepted;
use crate::{Fact, OutageResult, Rehearsal, Subject};
use advice::{OverrideFile, Remedy};
use blueprint::Blueprint;
use serde::Serialize;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The indexes of an outage and of a subject.
type Cell = (usize, usize);

#[derive(Debug, Default, Serialize)]
pub(super) struct Advice {
    pub(super) title: String,
    pub(super) why: String,
    /// Lines for each of the services in its Compose file.
    pub(super) compose: Vec<String>,
    /// For a running cluster. With `compose`, they do the same. Capitals are placeholders.
    pub(super) commands: Vec<String>,
    /// The effects that it is for, also those on services that need the changed ones.
    pub(super) cells: BTreeSet<Cell>,
}

/// Single failures come first, and among them the worst and then the most frequent effects.
pub(super) fn advice(cluster: &Blueprint, result: &Rehearsal) -> Vec<Advice> {
    let mut all = Vec::new();
    for (remedy, cells) in needed(cluster, result) {
        let mut advice = describe(&remedy, &cells, cluster, result);
        for (index, column) in cells {
            let columns = match remedy {
                Remedy::Backup | Remedy::BackupPath | Remedy::Room(_) => vec![column],
                _ => with_dependants(&result.outages[index], column),
            };
            advice
                .cells
                .extend(columns.into_iter().map(|column| (index, column)));
        }
        let worst = advice.cells.iter().map(|&(index, column)| {
            let row = &result.outages[index];
            (
                Class::of(&row.outage),
                Reverse(Grade::of(&row.effects[column])),
            )
        });
        // Other changes need the machines, and lost data is worse than any outage.
        let can_wait = !matches!(
            remedy,
            Remedy::Backup
                | Remedy::BackupPath
                | Remedy::SeparateData
                | Remedy::Managers { .. }
                | Remedy::Worker(_)
        );
        all.push(((can_wait, worst.min(), Reverse(advice.cells.len())), advice));
    }
    all.sort_by_key(|(rank, _)| *rank);
    all.into_iter().map(|(_, advice)| advice).collect()
}

/// The advice for the services of the Compose file as an override file. None if it has no keys.
pub fn override_file(cluster: &Blueprint, result: &Rehearsal) -> Option<String> {
    let mut file = OverrideFile::default();
    for (remedy, cells) in needed(cluster, result) {
        for subject in subjects(&cells, result) {
            if let Subject::Service(name) = subject
                && cluster.compose_services.contains(name)
                && let Ok(service) = cluster.service(name)
            {
                file.add(service.key(), &service.spec, &remedy);
            }
        }
    }
    file.text()
}

fn needed(cluster: &Blueprint, result: &Rehearsal) -> BTreeMap<Remedy, BTreeSet<Cell>> {
    let mut found: BTreeMap<Remedy, BTreeSet<Cell>> = BTreeMap::new();
    for (index, row) in result.outages.iter().enumerate() {
        for (column, effect) in row.effects.iter().enumerate() {
            for remedy in remedies(cluster, row, effect) {
                // Whoever accepts an outage has not accepted the loss of data.
                let saves_data = matches!(
                    remedy,
                    Remedy::Backup | Remedy::BackupPath | Remedy::SeparateData
                );
                if saves_data || !is_accepted(cluster, row, effect) {
                    found.entry(remedy).or_default().insert((index, column));
                }
            }
        }
    }
    found
}

/// A subject, and the services that were out because they need it, also through others.
fn with_dependants(row: &OutageResult, column: usize) -> Vec<usize> {
    let (mut columns, mut next) = (vec![column], 0);
    while let Some(Subject::Service(name)) = columns.get(next).map(|at| &row.effects[*at].subject) {
        let needs = Fact::Needs {
            service: name.clone(),
        };
        for (column, effect) in row.effects.iter().enumerate() {
            if effect.facts.contains(&needs) && !columns.contains(&column) {
                columns.push(column);
            }
        }
        next += 1;
    }
    columns
}

fn describe(
    remedy: &Remedy,
    cells: &BTreeSet<Cell>,
    cluster: &Blueprint,
    result: &Rehearsal,
) -> Advice {
    let subjects = subjects(cells, result);
    let names = Vec::from_iter(subjects.iter().filter_map(|subject| match subject {
        Subject::Service(name) | Subject::Topic(name) => Some(name.clone()),
        _ => None,
    }));
    let labels = Vec::from_iter(subjects.iter().map(|subject| result.label(subject)));
    let who = listed(&labels);
    let mut advice = match remedy {
        Remedy::Room(_) => Remedy::Room(missing_room(cells, cluster, result)).advice(&who, &names),
        _ => remedy.advice(&who, &names),
    };
    if labels.len() > NAMES_MAX {
        advice.why += &format!(" Applies to {}.", labels.join(", "));
    }
    Advice {
        compose: advice.compose(),
        title: advice.title,
        why: advice.why,
        commands: advice.commands,
        cells: BTreeSet::new(),
    }
}

fn subjects<'a>(cells: &BTreeSet<Cell>, result: &'a Rehearsal) -> BTreeSet<&'a Subject> {
    let cells = cells.iter();
    cells
        .map(|&(index, column)| &result.outages[index].effects[column].subject)
        .collect()
}

fn missing_room(cells: &BTreeSet<Cell>, cluster: &Blueprint, result: &Rehearsal) -> String {
    let mut missing: BTreeMap<usize, [u64; 2]> = BTreeMap::new();
    for &(index, column) in cells {
        let effect = &result.outages[index].effects[column];
        let service = cluster.service(&effect.subject.to_string());
        let spec = service.ok().map(|service| &service.spec);
        for fact in &effect.facts {
            if let (Fact::Pending { tasks, .. }, Some(spec)) = (fact, spec) {
                let [cpu_milli, memory_bytes] = missing.entry(index).or_default();
                *cpu_milli += u64::from(*tasks) * spec.resources.reservations.cpu_milli;
                *memory_bytes += u64::from(*tasks) * spec.resources.reservations.memory_bytes;
            }
        }
    }
    let most = |at: usize| {
        missing
            .values()
            .map(|sums| sums[at])
            .max()
            .filter(|most| *most > 0)
    };
    let cpus = most(0).map(|milli| format!("{} CPUs", milli as f64 / 1e3));
    let memory = most(1).map(|bytes| format!("{} MiB", bytes.div_ceil(1 << 20)));
    listed(&Vec::from_iter(cpus.into_iter().chain(memory)))
}
