//! Every scenario, by name. A file that is not listed here fails the tidy check.

use super::Scenario;

/// The files, in the order of the handbook.
const FILES: &[(&str, &str)] = &[
    ("leader-crash", include_str!("../files/leader-crash.toml")),
    (
        "follower-crash",
        include_str!("../files/follower-crash.toml"),
    ),
    (
        "partition-heal",
        include_str!("../files/partition-heal.toml"),
    ),
    (
        "partition-runbook",
        include_str!("../files/partition-runbook.toml"),
    ),
    ("disk-stall", include_str!("../files/disk-stall.toml")),
    ("disk-full", include_str!("../files/disk-full.toml")),
    ("empty-disk", include_str!("../files/empty-disk.toml")),
    ("clock-skew", include_str!("../files/clock-skew.toml")),
    ("power-loss", include_str!("../files/power-loss.toml")),
    (
        "power-loss-in-election",
        include_str!("../files/power-loss-in-election.toml"),
    ),
    ("paused-leader", include_str!("../files/paused-leader.toml")),
    ("task-crash", include_str!("../files/task-crash.toml")),
    ("worker-crash", include_str!("../files/worker-crash.toml")),
    ("fast-failover", include_str!("../files/fast-failover.toml")),
    (
        "worker-cut-off",
        include_str!("../files/worker-cut-off.toml"),
    ),
    (
        "mass-false-down",
        include_str!("../files/mass-false-down.toml"),
    ),
    ("volume-lease", include_str!("../files/volume-lease.toml")),
    (
        "rolling-update",
        include_str!("../files/rolling-update.toml"),
    ),
    ("drain", include_str!("../files/drain.toml")),
    (
        "deploy-and-scale",
        include_str!("../files/deploy-and-scale.toml"),
    ),
    ("bad-version", include_str!("../files/bad-version.toml")),
    ("no-room", include_str!("../files/no-room.toml")),
    ("full-cluster", include_str!("../files/full-cluster.toml")),
    ("workers-split", include_str!("../files/workers-split.toml")),
    ("autonomy", include_str!("../files/autonomy.toml")),
    (
        "cut-off-for-a-day",
        include_str!("../files/cut-off-for-a-day.toml"),
    ),
    ("service-edits", include_str!("../files/service-edits.toml")),
    (
        "service-traffic",
        include_str!("../files/service-traffic.toml"),
    ),
    ("calls-rollout", include_str!("../files/calls-rollout.toml")),
    ("calls-canary", include_str!("../files/calls-canary.toml")),
    ("calls-ramp", include_str!("../files/calls-ramp.toml")),
    (
        "calls-outliers",
        include_str!("../files/calls-outliers.toml"),
    ),
    (
        "calls-task-crash",
        include_str!("../files/calls-task-crash.toml"),
    ),
    (
        "calls-worker-lost",
        include_str!("../files/calls-worker-lost.toml"),
    ),
    (
        "calls-without-managers",
        include_str!("../files/calls-without-managers.toml"),
    ),
    (
        "machine-shutdown",
        include_str!("../files/machine-shutdown.toml"),
    ),
    ("cascade", include_str!("../files/cascade.toml")),
    (
        "cascade-no-breaker",
        include_str!("../files/cascade-no-breaker.toml"),
    ),
    ("cascade-hang", include_str!("../files/cascade-hang.toml")),
    ("overload", include_str!("../files/overload.toml")),
    (
        "overload-shedding",
        include_str!("../files/overload-shedding.toml"),
    ),
    (
        "calls-many-faults",
        include_str!("../files/calls-many-faults.toml"),
    ),
    ("rack-loss", include_str!("../files/rack-loss.toml")),
    ("one-rack", include_str!("../files/one-rack.toml")),
    ("manager-list", include_str!("../files/manager-list.toml")),
    ("stuck-tasks", include_str!("../files/stuck-tasks.toml")),
    ("node-churn", include_str!("../files/node-churn.toml")),
    ("canary-drop", include_str!("../files/canary-drop.toml")),
    ("clock-set", include_str!("../files/clock-set.toml")),
    ("secrets", include_str!("../files/secrets.toml")),
    (
        "certificates-expire",
        include_str!("../files/certificates-expire.toml"),
    ),
    (
        "off-for-a-year",
        include_str!("../files/off-for-a-year.toml"),
    ),
    (
        "clock-past-expiry",
        include_str!("../files/clock-past-expiry.toml"),
    ),
    ("rotate-keys", include_str!("../files/rotate-keys.toml")),
    (
        "stolen-certificate",
        include_str!("../files/stolen-certificate.toml"),
    ),
    ("lost-identity", include_str!("../files/lost-identity.toml")),
    ("require-auth", include_str!("../files/require-auth.toml")),
    ("many-faults", include_str!("../files/many-faults.toml")),
    ("add-a-manager", include_str!("../files/add-a-manager.toml")),
    (
        "forced-removal",
        include_str!("../files/forced-removal.toml"),
    ),
    (
        "grown-from-one",
        include_str!("../files/grown-from-one.toml"),
    ),
    (
        "first-disk-lost",
        include_str!("../files/first-disk-lost.toml"),
    ),
    (
        "first-disk-lost-auth",
        include_str!("../files/first-disk-lost-auth.toml"),
    ),
    (
        "replaced-but-on",
        include_str!("../files/replaced-but-on.toml"),
    ),
    ("lost-majority", include_str!("../files/lost-majority.toml")),
    (
        "grown-then-cut",
        include_str!("../files/grown-then-cut.toml"),
    ),
    (
        "refused-but-done",
        include_str!("../files/refused-but-done.toml"),
    ),
    ("short-history", include_str!("../files/short-history.toml")),
    ("large-values", include_str!("../files/large-values.toml")),
    (
        "reads-at-handover",
        include_str!("../files/reads-at-handover.toml"),
    ),
    (
        "removed-endpoint",
        include_str!("../files/removed-endpoint.toml"),
    ),
    (
        "removed-while-elected",
        include_str!("../files/removed-while-elected.toml"),
    ),
    (
        "removed-on-slow-disks",
        include_str!("../files/removed-on-slow-disks.toml"),
    ),
    (
        "snapshots-overlap",
        include_str!("../files/snapshots-overlap.toml"),
    ),
    ("single-voter", include_str!("../files/single-voter.toml")),
    (
        "late-promotion",
        include_str!("../files/late-promotion.toml"),
    ),
    (
        "deposed-leader",
        include_str!("../files/deposed-leader.toml"),
    ),
    (
        "join-with-disk-errors",
        include_str!("../files/join-with-disk-errors.toml"),
    ),
    (
        "join-over-slow-link",
        include_str!("../files/join-over-slow-link.toml"),
    ),
    ("lost-logs", include_str!("../files/lost-logs.toml")),
    (
        "untrusted-but-votes",
        include_str!("../files/untrusted-but-votes.toml"),
    ),
    ("restore", include_str!("../files/restore.toml")),
    (
        "restore-damaged",
        include_str!("../files/restore-damaged.toml"),
    ),
    (
        "restore-archive",
        include_str!("../files/restore-archive.toml"),
    ),
    (
        "restore-old-cluster",
        include_str!("../files/restore-old-cluster.toml"),
    ),
    (
        "restore-workers",
        include_str!("../files/restore-workers.toml"),
    ),
    (
        "forced-recovery",
        include_str!("../files/forced-recovery.toml"),
    ),
    (
        "all-logs-damaged",
        include_str!("../files/all-logs-damaged.toml"),
    ),
    (
        "automatic-repair",
        include_str!("../files/automatic-repair.toml"),
    ),
    (
        "rolling-restart",
        include_str!("../files/rolling-restart.toml"),
    ),
    (
        "rolling-upgrade",
        include_str!("../files/rolling-upgrade.toml"),
    ),
    ("site-switch", include_str!("../files/site-switch.toml")),
    ("site-lost", include_str!("../files/site-lost.toml")),
    ("site-cut-off", include_str!("../files/site-cut-off.toml")),
    ("site-topics", include_str!("../files/site-topics.toml")),
    (
        "site-far-behind",
        include_str!("../files/site-far-behind.toml"),
    ),
    ("site-seed", include_str!("../files/site-seed.toml")),
    ("site-chain", include_str!("../files/site-chain.toml")),
    ("site-runbook", include_str!("../files/site-runbook.toml")),
    ("site-witness", include_str!("../files/site-witness.toml")),
    (
        "site-automatic",
        include_str!("../files/site-automatic.toml"),
    ),
    (
        "site-not-automatic",
        include_str!("../files/site-not-automatic.toml"),
    ),
    ("chaos", include_str!("../files/chaos.toml")),
    (
        "streams-leader-crash",
        include_str!("../files/streams-leader-crash.toml"),
    ),
    (
        "streams-partition",
        include_str!("../files/streams-partition.toml"),
    ),
    (
        "streams-replaced-topic",
        include_str!("../files/streams-replaced-topic.toml"),
    ),
    (
        "streams-stale-coordinator",
        include_str!("../files/streams-stale-coordinator.toml"),
    ),
    (
        "site-flapping-service",
        include_str!("../files/site-flapping-service.toml"),
    ),
    (
        "streams-power-loss",
        include_str!("../files/streams-power-loss.toml"),
    ),
    (
        "streams-disk-full",
        include_str!("../files/streams-disk-full.toml"),
    ),
    (
        "streams-disk-rot",
        include_str!("../files/streams-disk-rot.toml"),
    ),
    (
        "streams-deleted-partition",
        include_str!("../files/streams-deleted-partition.toml"),
    ),
    (
        "streams-stateless-voter",
        include_str!("../files/streams-stateless-voter.toml"),
    ),
    (
        "streams-stateless-of-two",
        include_str!("../files/streams-stateless-of-two.toml"),
    ),
    (
        "streams-deleted-segments",
        include_str!("../files/streams-deleted-segments.toml"),
    ),
    (
        "streams-copied-data",
        include_str!("../files/streams-copied-data.toml"),
    ),
    (
        "streams-broker-lost",
        include_str!("../files/streams-broker-lost.toml"),
    ),
    (
        "streams-two-of-five",
        include_str!("../files/streams-two-of-five.toml"),
    ),
    ("streams-drain", include_str!("../files/streams-drain.toml")),
    ("streams-moves", include_str!("../files/streams-moves.toml")),
    (
        "streams-uneven-brokers",
        include_str!("../files/streams-uneven-brokers.toml"),
    ),
    (
        "streams-retention",
        include_str!("../files/streams-retention.toml"),
    ),
    (
        "streams-rebalance",
        include_str!("../files/streams-rebalance.toml"),
    ),
    (
        "streams-long-stall",
        include_str!("../files/streams-long-stall.toml"),
    ),
    ("store-stall", include_str!("../files/store-stall.toml")),
    (
        "streams-broken-link",
        include_str!("../files/streams-broken-link.toml"),
    ),
    (
        "streams-slow-disk",
        include_str!("../files/streams-slow-disk.toml"),
    ),
    (
        "streams-rolling-restart",
        include_str!("../files/streams-rolling-restart.toml"),
    ),
    (
        "streams-many-partitions",
        include_str!("../files/streams-many-partitions.toml"),
    ),
];

/// Returns all scenarios, in the order of the handbook.
pub fn all() -> Vec<Scenario> {
    FILES.iter().map(|(name, text)| read(name, text)).collect()
}

/// Returns the scenarios that have a handbook page.
pub fn with_handbook_page() -> Vec<Scenario> {
    let mut all = all();
    all.retain(|one| one.handbook);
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
    #[test]
    fn every_scenario_is_complete() {
        for scenario in super::all() {
            assert!(
                !scenario.expect.is_empty(),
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
