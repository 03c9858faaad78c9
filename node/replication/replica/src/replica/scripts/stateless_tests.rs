//! Groups with a member that has lost its state.

use super::cluster::Cluster;

/// Runs `commands`, which commas separate. Returns the effects of the last one.
fn run(cluster: &mut Cluster, commands: &str) -> String {
    let effects: Vec<String> = commands
        .split(',')
        .map(|command| cluster.run(command))
        .collect();
    effects.last().cloned().unwrap_or_default()
}

/// Whether `leader` gets elected, and `key` has `value` then.
fn leads_with(cluster: &mut Cluster, leader: u64, (key, value): (&str, &str)) -> bool {
    let commands = format!("idle 1500, pass 10, idle 200, propose {leader} {key}=z, settle");
    run(cluster, &commands).contains(&format!("done, the previous value was '{value}'"))
}

#[test]
fn a_candidate_gets_entries_that_a_member_without_state_has_only_on_disk() {
    let mut cluster = Cluster::default();
    run(&mut cluster, "group 1 2 3, idle 100");
    run(&mut cluster, "propose 1 a=1, lose 3, deliver 2, sync 2");
    run(&mut cluster, "sync 1, deliver 1, commit 1, lose 3, stop 1");
    run(&mut cluster, "settle, release 2, lose-state 2 0");
    assert!(leads_with(&mut cluster, 3, ("a", "1")));
}

#[test]
fn a_candidate_leaves_its_term_before_it_replaces_entries() {
    let mut cluster = Cluster::default();
    run(&mut cluster, "group 1 2 3, idle 100");
    // Only n1 has these entries of term 2. n2 leads term 3, and commits others with n3.
    run(&mut cluster, "propose 1 a=1, propose 1 a=2, propose 1 a=3");
    run(&mut cluster, "sync 1, lose 2, lose 3, stop 1");
    run(&mut cluster, "tick 3 30, lose 2, restart 3, wait 2, settle");
    run(&mut cluster, "propose 2 a=4, settle, stop 2");
    run(&mut cluster, "lose-state 3 0, tick 3 30, restart 1");
    let effects = run(&mut cluster, "wait 1, settle");
    assert!(effects.contains("n1 is follower in term 4\n"), "{effects}");
    assert!(leads_with(&mut cluster, 1, ("a", "4")));
}

#[test]
fn a_request_for_a_snapshot_does_not_reach_the_next_leader() {
    let mut cluster = Cluster::default();
    run(&mut cluster, "group 1 2 3, idle 100, propose 1 a=1");
    run(&mut cluster, "deliver 2, deliver 3, sync 2, sync 3, stop 1");
    // n2 gets no tick between its vote and the first append of n3.
    run(&mut cluster, "lose-state 2 0, tick 2 30, settle");
    run(&mut cluster, "wait 3, settle");
    assert!(leads_with(&mut cluster, 3, ("a", "1")));
}

#[test]
fn the_entry_of_a_requested_snapshot_is_acknowledged_again() {
    let mut cluster = Cluster::default();
    run(&mut cluster, "group 1 2, idle 100, propose 1 a=1");
    run(&mut cluster, "deliver 2, sync 2, lose 1, lose-state 2 0");
    let effects = run(&mut cluster, "tick 2, settle, pass 10");
    assert_eq!(effects, "", "a snapshot would be too old");
    assert!(leads_with(&mut cluster, 1, ("a", "1")));
}

#[test]
fn leadership_is_not_transferred_to_a_member_without_state() {
    let mut cluster = Cluster::default();
    run(&mut cluster, "group 1 2 3, lose-state 2 5000, idle 100");
    let effects = run(&mut cluster, "yield 1");
    assert_eq!(effects, "  n1 sends n3: become leader now\n");
}

#[test]
fn a_candidate_that_loses_its_state_does_not_win() {
    let mut cluster = Cluster::default();
    let effects = run(&mut cluster, "members 1 2, wait 1, lose-state 1 0, settle");
    assert!(!effects.contains("is leader"), "{effects}");
}

/// Whether n1 accepts a command after it was asked to transfer its leadership to n2.
fn ignores_transfer(cluster: &mut Cluster) -> bool {
    run(cluster, "transfer 1 2, propose 1 z=1").contains("n1 writes")
}

#[test]
fn a_partition_accepts_commands_while_the_target_of_a_transfer_cannot_lead() {
    let has_no_state = "lose-state 2 5000, idle 100";
    let is_behind = format!("stop 2, {}settle", "propose 1 a=1, ".repeat(101));
    for (commands, is_ignored) in [(has_no_state, true), (&is_behind, true), ("settle", false)] {
        let mut cluster = Cluster::default();
        run(&mut cluster, "partition, group 1 2 3, idle 100");
        run(&mut cluster, commands);
        assert_eq!(ignores_transfer(&mut cluster), is_ignored, "{commands}");
    }
}

/// n2 has lost its state, and has accepted a snapshot at the entry that it had applied.
fn installing(setup: &str) -> Cluster {
    let mut cluster = Cluster::default();
    run(&mut cluster, setup);
    run(&mut cluster, "group 1 2 3, idle 100, snapshot 1, settle");
    run(&mut cluster, "lose-state 2 0, tick 2, deliver 1, deliver 2");
    run(&mut cluster, "sync 2, deliver 1");
    run(&mut cluster, "wait 1, deliver 2, deliver 1");
    cluster
}

#[test]
fn a_member_does_not_campaign_before_its_snapshot_is_installed() {
    let mut cluster = installing("settle");
    let effects = run(&mut cluster, "transfer 1 2");
    assert!(effects.contains("become leader now"), "{effects}");
    let effects = run(&mut cluster, "deliver 2");
    assert!(!effects.contains("candidate"), "{effects}");
    let effects = run(&mut cluster, "apply 2, idle 1000, transfer 1 2, settle");
    assert!(effects.contains("n2 is leader"), "{effects}");
}

#[test]
fn a_leader_knows_when_a_member_installs_its_snapshot() {
    let mut cluster = installing("partition, allow-quiet");
    assert_eq!(run(&mut cluster, "transfer 1 2"), "");
    // The installation ends just before the group would become quiet.
    run(&mut cluster, "pass 1000, apply 2, idle 100");
    let effects = run(&mut cluster, "transfer 1 2, settle");
    assert!(effects.contains("n2 is leader"), "{effects}");
}

#[test]
fn a_candidate_gets_the_entries_of_a_member_that_installs_its_snapshot() {
    let mut cluster = installing("partition");
    let effects = run(&mut cluster, "propose 1 a=1, lose 3, deliver 2");
    assert!(effects.contains("n2 writes"), "{effects}");
    run(&mut cluster, "sync 2, stop 1");
    // Without `apply 2`, the installation does not end.
    let round = "tick 2, tick 3, deliver 2, sync 2, deliver 3, sync 3, apply 3".split(',');
    let effects: String = (round
        .cycle()
        .take(2_000)
        .map(|command| cluster.run(command)))
    .collect();
    assert!(effects.contains("n3 is leader"), "{effects}");
    assert!(leads_with(&mut cluster, 3, ("a", "1")));
}
