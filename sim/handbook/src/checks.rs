//! What the simulator checks in every run, in the words of the evidence pages.

use scenarios::Scenario;

/// Checks of every run, whatever the scenario.
const CHECKS: [&str; 10] = [
    "Each term had at most one leader, and no node voted for two candidates in one term, even across restarts.",
    "All nodes applied the same entry at each log index, and reached the same state.",
    "No node applied an entry before a majority of the voters had it on disk.",
    "No commit index went back, and no node skipped an entry.",
    "No acknowledged write was lost.",
    "A write that a client retried within its session was applied only once.",
    "The history of every key was linearizable. A write with an unknown outcome may or may not have happened.",
    "No stale read was older than the age that it reported.",
    "Watchers received every change, in order and without gaps.",
    "After the faults had ended, all nodes followed one leader and had the same state.",
];

/// Further checks of every run of a scenario about streams.
const STREAM_CHECKS: [&str; 5] = [
    "Every acknowledged record was at its offset, once, unless retention or compaction had removed it, or most of its replicas were lost for good.",
    "Consumers read only records that producers had written and that stayed, without gaps.",
    "Committed offsets of consumer groups never went back, and no group skipped a record.",
    "Transactions were complete or invisible.",
    "After the faults had ended, each partition accepted records, and its replicas had equal segments.",
];

/// How many of [`CHECKS`] are about Raft. They come first.
const RAFT_CHECKS: usize = 4;

/// The other checks of every run with two sites.
const SITE_CHECKS: [&str; 6] = [
    "In mode `lease`, the old primary acknowledged no write that was sent after the new one had acknowledged one.",
    "A failover lost no write but those that it printed. A planned one lost none.",
    "Every lost write was in the export.",
    "No site showed a part of a transaction.",
    "The hook of each site ran for its last role.",
    "After each incident, both sites had the same keys, leases, services and secrets.",
];

/// The further checks of every run with a third site.
const FOLLOWER_CHECKS: [&str; 4] = [
    "The follower accepted no write, and refused to take over.",
    "It had every write that was older than the age that it stated, unless a failover lost it.",
    "Every lost write that it had was in its own export.",
    "After each incident, it had the same keys, leases, services and secrets as the primary.",
];

/// Those of a run in which the sites share topics.
const SITE_TOPIC_CHECKS: [&str; 3] = [
    "The same held for records and for commits of groups. Kept records had their offsets.",
    "No record of an aborted transaction was read, and none twice.",
    "After each incident, both sites had the same topics, settings, records and committed offsets.",
];

/// The other checks of every run with a procedure: its clients only write.
const PROCEDURE_CHECKS: [&str; 4] = [
    "No acknowledged write was lost, except after the entry that a restore or a forced recovery printed.",
    "If a cluster was restored, it had a new id and the secrets of the old one. Its revisions, entries, terms and member ids were above the old ones.",
    "Each unsafe step lost nothing, or was refused with its reason.",
    "At the end, all nodes followed one leader and had the same state.",
];

/// The checks that apply to every run of `scenario`.
pub(crate) fn of(scenario: &Scenario) -> Vec<&'static str> {
    let raft = &CHECKS[..RAFT_CHECKS];
    let mut checks = match (&scenario.sites, scenario.procedure.first()) {
        (Some(sites), _) if sites.follower => [raft, &SITE_CHECKS, &FOLLOWER_CHECKS].concat(),
        (Some(sites), _) if sites.topics => [raft, &SITE_CHECKS, &SITE_TOPIC_CHECKS].concat(),
        (Some(_), _) => [raft, &SITE_CHECKS].concat(),
        (_, Some(_)) => [raft, &PROCEDURE_CHECKS].concat(),
        _ => CHECKS.to_vec(),
    };

    if scenario.workload.streams {
        checks.extend(STREAM_CHECKS);
    }
    checks
}
