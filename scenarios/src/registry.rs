//! Every scenario, by name. A file that is not listed here fails the tidy check.

use super::Scenario;

/// The name and the text of each file.
macro_rules! files {
    ($($name:literal,)*) => {
        &[$(($name, include_str!(concat!("../files/", $name, ".toml"))),)*]
    };
}

/// The files, in the order of the handbook.
const FILES: &[(&str, &str)] = files![
    "leader-crash",
    "follower-crash",
    "partition-heal",
    "partition-runbook",
    "disk-stall",
    "disk-full",
    "empty-disk",
    "clock-skew",
    "power-loss",
    "power-loss-in-election",
    "paused-leader",
    "task-crash",
    "machine-lost",
    "volume-failover",
    "volume-replica-lost",
    "worker-crash",
    "fast-failover",
    "worker-cut-off",
    "mass-false-down",
    "worker-lease",
    "rolling-update",
    "drain",
    "deploy-and-scale",
    "bad-version",
    "no-room",
    "full-cluster",
    "workers-split",
    "autonomy",
    "cut-off-for-a-day",
    "service-traffic",
    "calls-rollout",
    "calls-canary",
    "calls-ramp",
    "calls-outliers",
    "calls-task-crash",
    "calls-worker-lost",
    "floating-ip",
    "gray-failure",
    "calls-pool-reset",
    "calls-link-cut",
    "calls-without-managers",
    "machine-shutdown",
    "reboot-balancer",
    "reboot-floating-ip",
    "cascade",
    "cascade-no-breaker",
    "cascade-hang",
    "overload",
    "overload-shedding",
    "calls-many-faults",
    "rack-loss",
    "one-rack",
    "manager-list",
    "stuck-tasks",
    "node-churn",
    "canary-drop",
    "clock-set",
    "secrets",
    "certificates-expire",
    "off-for-a-year",
    "clock-past-expiry",
    "rotate-keys",
    "stolen-certificate",
    "lost-identity",
    "require-auth",
    "many-faults",
    "add-a-manager",
    "forced-removal",
    "grown-from-one",
    "first-disk-lost",
    "first-disk-lost-auth",
    "replaced-but-on",
    "lost-majority",
    "grown-then-cut",
    "refused-but-done",
    "large-values",
    "reads-at-handover",
    "removed-endpoint",
    "read-only-clock",
    "removed-while-elected",
    "removed-on-slow-disks",
    "snapshots-overlap",
    "snapshot-with-stalled-log",
    "single-voter",
    "late-promotion",
    "deposed-leader",
    "join-with-disk-errors",
    "join-over-slow-link",
    "lost-logs",
    "untrusted-but-votes",
    "restore",
    "restore-damaged",
    "restore-archive",
    "restore-old-cluster",
    "restore-workers",
    "restore-replicas",
    "restore-topics",
    "recover-topics",
    "repair-topics",
    "forced-recovery",
    "all-logs-damaged",
    "automatic-repair",
    "rolling-restart",
    "rolling-upgrade",
    "site-switch",
    "site-lost",
    "site-cut-off",
    "site-topics",
    "site-far-behind",
    "site-seed",
    "site-chain",
    "site-runbook",
    "site-witness",
    "site-automatic",
    "site-automatic-clock",
    "site-not-automatic",
    "chaos",
    "streams-leader-crash",
    "streams-partition",
    "streams-removed-while-cut-off",
    "streams-replaced-topic",
    "streams-stale-coordinator",
    "site-flapping-service",
    "streams-power-loss",
    "streams-disk-full",
    "streams-disk-rot",
    "streams-deleted-partition",
    "streams-stateless-voter",
    "streams-stateless-of-two",
    "streams-deleted-segments",
    "streams-copied-data",
    "streams-broker-lost",
    "streams-two-of-five",
    "streams-drain",
    "streams-moves",
    "streams-uneven-brokers",
    "streams-retention",
    "streams-rebalance",
    "streams-long-stall",
    "remedy-calls",
    "remedy-services",
    "low-disk-failover",
    "remedy-full-keys",
    "remedy-full-topics",
    "store-stall",
    "streams-broken-link",
    "streams-long-broken-link",
    "streams-slow-disk",
    "streams-rolling-restart",
    "streams-many-partitions",
    "worker-quick-restarts",
    "worker-power-blip",
    "route-certificates",
    "webhooks",
    "builtin",
    "two-voters",
    "streams-saved-power-loss",
    "streams-removed-restarts",
    "machines",
    "volume-storage-fails",
    "short-keys",
    "short-managers",
    "short-members",
    "short-workers",
    "short-what-if",
    "short-callers",
    "short-proxy",
    "short-volumes",
    "short-streams",
    "short-backups",
    "short-standby",
    "short-sites",
    "short-site-topics",
    "short-witness",
    "short-procedures",
];

/// Returns all scenarios, in the order of the handbook.
pub fn all() -> Vec<Scenario> {
    FILES.iter().map(|(name, text)| read(name, text)).collect()
}

/// Returns the scenarios that have a handbook page.
pub fn with_handbook_page() -> Vec<Scenario> {
    let mut all = all();
    all.retain(|scenario| scenario.handbook);
    all
}

pub fn find(name: &str) -> Option<Scenario> {
    FILES
        .iter()
        .find(|(known, _)| *known == name)
        .map(|(name, text)| read(name, text))
}

/// Parses a file. The files are part of the program, so an invalid one is a bug that the tests
/// find.
fn read(name: &str, text: &str) -> Scenario {
    let scenario = Scenario::parse(text).unwrap_or_else(|error| panic!("{name}.toml: {error}"));
    assert_eq!(
        scenario.name, name,
        "the name of a scenario must be its file name"
    );
    scenario
}

#[cfg(test)]
mod tests {
    use crate::Action;
    use std::collections::BTreeSet;

    /// Words of commands that change nothing.
    const READS: &str = "check describe diagnose events explain health info inspect logs ls \
        partitions ps status verify wal";
    /// Commands that the simulator runs by itself: in procedures and sites, with auth, and in the
    /// steps `transfer`, `add_manager` and `remove_manager`, and in `workload.machines`.
    const BUILT_IN: [&str; 15] = [
        "backup ",
        "cluster invite",
        "cluster members",
        "cluster recover",
        "cluster repair",
        "cluster restart",
        "cluster token",
        "cluster transfer",
        "cluster upgrade",
        "init ",
        "join ",
        "leave ",
        "node demote",
        "node promote",
        "site ",
    ];

    /// The first two words of a command, with the alias `key` resolved.
    fn verb(line: &str) -> String {
        let words = line.split(|character: char| character.is_whitespace() || character == '`');
        let mut words: Vec<&str> = words.filter(|word| !word.is_empty()).take(2).collect();
        if words.first() == Some(&"key") {
            words[0] = "api-key";
        }
        words.join(" ")
    }

    #[test]
    fn a_scenario_runs_each_command_that_a_page_advises() {
        let mut run = BTreeSet::new();
        for step in super::all().into_iter().flat_map(|scenario| scenario.step) {
            match step.action {
                Action::Command { line, .. } => drop(run.insert(verb(&line))),
                Action::Remedy(remedy) => run.extend(remedy.lines.iter().map(|line| verb(line))),
                _ => {}
            }
        }
        let mut untried = Vec::new();
        for page in super::with_handbook_page() {
            let advised = page.what_to_do.split("`seaworthy").skip(1).map(verb);
            // Not a metric, and not a flag.
            let advised = advised.filter(|verb| verb.starts_with(char::is_alphabetic));
            untried.extend(advised.filter(|verb| {
                let reads = verb
                    .split(' ')
                    .any(|word| READS.split(' ').any(|read| read == word));
                !(reads
                    || run.contains(verb)
                    || BUILT_IN.iter().any(|prefix| verb.starts_with(prefix)))
            }));
        }
        assert_eq!(untried, [""; 0], "add a step `remedy` for each");
    }

    #[test]
    fn every_scenario_is_complete() {
        for scenario in super::all() {
            assert!(
                !scenario.expect.is_empty() || scenario.workload.is_standalone(),
                "{} has no expectations",
                scenario.name
            );
            let prose = [
                &scenario.symptoms,
                &scenario.what_happens,
                &scenario.what_to_do,
            ];
            assert!(
                !scenario.handbook || prose.iter().all(|text| !text.is_empty()),
                "the page of {} lacks a section",
                scenario.name
            );
            assert!(
                !scenario.covers.is_empty() || !scenario.handbook,
                "{} covers nothing",
                scenario.name
            );
            assert!(
                !scenario.probes.is_empty(),
                "{} has no probes",
                scenario.name
            );
        }
    }
}
