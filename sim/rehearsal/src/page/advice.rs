//! What to change: the remedies of all effects, merged, ranked and put into words.

use super::remedy::{Copies, Remedy, Rollout, remedies, zones};
use super::verdict::{Class, Grade, NAMES_MAX, listed};
use crate::{Fact, OutageResult, Rehearsal, Subject};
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
    let mut found: BTreeMap<Remedy, BTreeSet<Cell>> = BTreeMap::new();
    for (index, row) in result.outages.iter().enumerate() {
        for (column, effect) in row.effects.iter().enumerate() {
            for remedy in remedies(cluster, row, effect) {
                found.entry(remedy).or_default().insert((index, column));
            }
        }
    }
    let mut all = Vec::new();
    for (remedy, cells) in found {
        let mut advice = describe(&remedy, &cells, cluster, result);
        for (index, column) in cells {
            let columns = match remedy {
                Remedy::Backup | Remedy::BackupPath | Remedy::Room => vec![column],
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
            Remedy::Backup | Remedy::BackupPath | Remedy::Managers | Remedy::Worker
        );
        all.push(((can_wait, worst.min(), Reverse(advice.cells.len())), advice));
    }
    all.sort_by_key(|(rank, _)| *rank);
    all.into_iter().map(|(_, advice)| advice).collect()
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
    let effects = || {
        cells
            .iter()
            .map(|&(index, column)| &result.outages[index].effects[column])
    };
    let names = BTreeSet::from_iter(effects().filter_map(|effect| match &effect.subject {
        Subject::Service(name) | Subject::Topic(name) => Some(name.clone()),
        Subject::Entrance | Subject::Keys => None,
    }));
    let names = Vec::from_iter(names);
    let who = listed(&names);
    let mut advice = match remedy {
        Remedy::Copies(change) => copies(change, &names),
        Remedy::Rollout(change) => rollout(change, &names),
        Remedy::Managers => managers(cluster),
        Remedy::Room => room(cells, cluster, result, &who),
        Remedy::Backup => Advice {
            compose: vec!["x-backup: true".to_owned()],
            ..Advice::new(
                format!("Back up the volumes of {who}"),
                "A volume is not replicated: it is lost with its disk. Add this key, and run \
                 `seaworthy backup schedule set --storage URL`.",
            )
        },
        Remedy::BackupPath => Advice::new(
            format!("Move the data of {who} into a named volume, or back it up yourself"),
            "It is in a path of the worker. Such a path is lost with its disk, and backups leave \
             it out, also with `x-backup`.",
        ),
        Remedy::Worker => {
            let place = if zones(cluster.machines.iter()) > 1 {
                " in another zone"
            } else {
                ""
            };
            let why = "When its workers fail together, the cluster has no place for tasks.";
            Advice::new(format!("Add a worker{place}"), why).run("cluster invite")
        }
        Remedy::FittingWorker(constraints) => Advice::new(
            format!("Give {who} a second place to run"),
            &format!(
                "All workers that meet `{}` fail together. Add or label one that does not fail \
                 with them, and describe it with `--machines FILE`.",
                constraints.join("` with `")
            ),
        ),
        Remedy::Replicate => Advice::new(
            format!("Replicate the data of {who}, or accept the outage"),
            "A volume is on one machine, and its tasks wait for that machine. More replicas help \
             only if the program copies its data itself: then give each a volume of its own, with \
             `x-per-replica: true` in the volume.",
        ),
        Remedy::MoveVolume => {
            let volumes = effects().filter_map(|effect| effect.data_at_risk.last()?.volume.clone());
            let volumes = Vec::from_iter(BTreeSet::from_iter(volumes));
            Advice::new(
                format!("Move a volume of {who} away from the others"),
                "The volumes of all replicas are on one machine, or in one zone.",
            )
            .run_each("volume move", &volumes, "NODE")
        }
        Remedy::TopicReplicas => Advice::new(
            format!("Keep three replicas of the records of {who}"),
            "A partition needs a majority of its replicas. With one or two, none may fail.",
        )
        .run_each("topic set", &names, "--replicas 3"),
        Remedy::TopicRebalance => Advice::new(
            format!("Spread the partitions of {who} over three zones"),
            "One zone has the majority of the replicas of a partition.",
        )
        .run("broker rebalance"),
        Remedy::Lease => Advice::new(
            format!("Run {who} without a lease, or accept the outage"),
            "A task with a lease stops without the managers, and is replaced only when its lease \
             has ended. Give the lease up only if the program may run twice.",
        )
        .run_each("service update", &names, "--lease=false"),
    };
    if names.len() > NAMES_MAX {
        advice.why += &format!(" This is about {}.", names.join(", "));
    }
    advice
}

impl Advice {
    fn new(title: String, why: &str) -> Self {
        Advice {
            title,
            why: why.to_owned(),
            ..Advice::default()
        }
    }

    fn run(mut self, command: &str) -> Self {
        self.commands
            .push(format!("seaworthy {}", command.trim_end()));
        self
    }

    fn run_each(self, command: &str, names: &[String], flags: &str) -> Self {
        names.iter().fold(self, |advice, name| {
            advice.run(&format!("{command} {name} {flags}"))
        })
    }
}

/// `lines` under a key of YAML; nothing if there are none.
fn nested(key: &str, lines: Vec<String>) -> Vec<String> {
    let head = (!lines.is_empty()).then(|| format!("{key}:"));
    head.into_iter()
        .chain(lines.into_iter().map(|line| format!("  {line}")))
        .collect()
}

fn copies(change: &Copies, names: &[String]) -> Advice {
    let Copies {
        needs_second,
        spread,
        dropped,
        kept,
    } = change;
    let who = listed(names);
    let mut advice = if !dropped.is_empty() {
        let why = format!(
            "`{}` keeps all copies in one place. Remove it, if they can run elsewhere.",
            dropped.join("` with `")
        );
        Advice::new(format!("Let {who} run on more machines"), &why)
    } else if *needs_second {
        let why = "While a single copy is out of reach, no other takes its calls. Run two, if the \
                   program allows that.";
        Advice::new(format!("Run two copies of {who}"), why)
    } else {
        let why = "All copies are on one machine, or in one zone.";
        Advice::new(format!("Spread the copies of {who}"), why)
    };
    let (mut deploy, mut placement, mut flags) = (Vec::new(), Vec::new(), Vec::new());
    if *needs_second {
        deploy.push("replicas: 2".to_owned());
        flags.push("--replicas 2".to_owned());
    }
    if !dropped.is_empty() {
        placement.push(format!("constraints: {}", serde_json::json!(kept)));
        let quoted = |rule: &String| format!("--constraint-rm '{}'", rule.replace('\'', r"'\''"));
        flags.extend(dropped.iter().map(quoted));
    }
    let preference = |label| format!("- spread: node.labels.{label}");
    placement.extend(nested(
        "preferences",
        spread.iter().map(preference).collect(),
    ));
    flags.extend(spread.iter().map(|label| format!("--spread {label}")));
    deploy.extend(nested("placement", placement));
    advice.compose = nested("deploy", deploy);
    if flags.is_empty() {
        advice.run_each("service rebalance", names, "")
    } else {
        // Another placement starts a rollout, which places all tasks anew.
        advice.run_each("service update", names, &flags.join(" "))
    }
}

fn rollout(change: &Rollout, names: &[String]) -> Advice {
    let (mut health, mut update, mut flags, mut why) =
        (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    if change.needs_check {
        why.push("Without a health check, here or in the image, a broken version counts as good.");
        health.push("test: COMMAND  # fails unless it serves".to_owned());
        flags.push("--health-cmd COMMAND");
    }
    if change.needs_start_first {
        why.push("An old copy stops before the new one works.");
        update.push("order: start-first".to_owned());
        flags.push("--update-order start-first --update-surge 1 --update-unavailable 0");
    }
    if change.needs_rollback {
        why.push("A failed rollout is not undone.");
        update.push("failure_action: rollback".to_owned());
        flags.push("--update-on-failure rollback");
    }
    let who = listed(names);
    let title = if change.stops_first {
        why.push("Old and new task cannot run together, so it is down until the rollback.");
        format!("End bad rollouts of {who} sooner")
    } else {
        format!("Guard the rollouts of {who}")
    };
    let compose = [
        nested("healthcheck", health),
        nested("deploy", nested("update_config", update)),
    ];
    let advice = Advice {
        compose: compose.concat(),
        ..Advice::new(title, &why.join(" "))
    };
    advice.run_each("service update", names, &flags.join(" "))
}

fn managers(cluster: &Blueprint) -> Advice {
    let count = cluster
        .machines
        .iter()
        .filter(|machine| machine.is_manager())
        .count();
    let title = match zones(cluster.machines.iter()) {
        0 | 1 => "Run three managers",
        _ if count <= 3 => "Run three managers in three zones",
        _ => "Run three or five managers in three zones",
    };
    let why = "One failure costs the managers their majority. Tasks go on, but none is replaced, \
               and no key is written.";
    if count < 3 {
        Advice::new(title.to_owned(), why).run("cluster invite")
    } else {
        let how = "No zone may have half of them: at most one of three, or two of five. Add a \
                   manager before you remove one.";
        Advice::new(title.to_owned(), &format!("{why} {how}"))
    }
}

fn room(cells: &BTreeSet<Cell>, cluster: &Blueprint, result: &Rehearsal, who: &str) -> Advice {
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
    let why = format!(
        "After one failure, tasks that reserve up to {} find no room. Add that much where it does \
         not fail with them, or lower `deploy.resources.reservations`.",
        listed(&Vec::from_iter(cpus.into_iter().chain(memory)))
    );
    Advice::new(format!("Keep room for the replacements of {who}"), &why)
}
