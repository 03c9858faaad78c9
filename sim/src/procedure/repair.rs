//! Automatic repair, with faults that must not start one, and the tools around it
//! (`docs/operate/repair.md`).

use super::bugs::ProcedureBug;
use super::load::Load;
use super::{POLL_INTERVAL, Run, checks};
use crate::run::report::Report;
use crate::streams::{StreamClients, is_moving};
use base::types::Role;
use scenarios::{Crash, Failure, TokenKind, failure};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const DOWN_AFTER: Duration = Duration::from_secs(12);
/// Longer than that time, the first wait of a leader, and its probes.
const LONG_MS: std::ops::Range<u64> = 21_000..23_000;

pub(super) async fn repair(run: &Run, load: &Load) -> Result<(), Failure> {
    let voters: BTreeSet<String> = run.cluster.manager_names().into_iter().collect();
    let spare = add_spare(run).await?;
    let victim = tokio::select! {
        biased; // A violation counts, also at the very end.
        failure = watch(run, |now| check_untouched(run, &voters, now)) => return Err(failure),
        victim = faults_without_repair(run, &spare) => victim?,
    };
    let allowed = |now: &BTreeSet<String>| {
        let is_kept = voters
            .iter()
            .all(|voter| *voter == victim || now.contains(voter));
        if is_kept && now.len() >= voters.len() {
            Ok(())
        } else {
            Err(failure!("the voters {voters:?} became {now:?}"))
        }
    };
    tokio::select! {
        biased; // As above.
        failure = watch(run, allowed) => return Err(failure),
        replaced = replace(run, (&victim, &spare)) => replaced?,
    }
    run.cluster.remove_machine(&victim).await;
    crate::oracle::checks::converge(&run.cluster).await?;
    run.step("The operator checks the cluster while clients write.");
    for line in ["cluster repair", "cluster partitions", "cluster verify"] {
        succeed_soon(run, line).await?;
    }
    checks::final_state(run, load).await.map(drop)
}

/// A repair loses no record. So it must keep a manager that has the only replica of a partition.
pub(super) async fn with_topics(run: &Run, load: &Load) -> Result<(), Failure> {
    let done = Arc::new(AtomicBool::new(false));
    let mut clients = StreamClients::start_for_repair(&run.cluster, &done).await;
    let victim = run.pick(&run.cluster.manager_names());
    add_spare(run).await?;
    run.step("A voter with replicas loses power.");
    run.end_process(&victim, Crash::PowerLoss).await;
    run.pause(0..1_000).await;
    done.store(true, Ordering::Relaxed);
    clients.stop().await;
    let has = |kind: &str| has_event(run, kind, &victim).then_some(());
    run.wait_for("a repair", || has("repair.started")).await?;
    let began = run.now();
    run.wait_for("its end", || has("repair.completed")).await?;
    run.measure("repair_ms", run.now() - began);
    let members = run.leader().await?.1.status().members;
    if members.iter().any(|known| known.member.name == victim) {
        run.step("It has stayed a learner, and is started and promoted again.");
        run.recorder.sometimes("a repair kept the only replica");
        run.cluster.start_process(&victim);
        succeed_soon(run, &format!("cluster members promote {victim}")).await?;
    } else {
        run.recorder.sometimes("a repair moved all replicas");
        run.cluster.remove_machine(&victim).await;
    }
    // The last replica of a manager that has returned moves now.
    run.pause(2_000..3_000).await;
    let have_moved = || {
        let state = run.cluster.leader_handle()?.cluster();
        (!state.streams.partitions.values().any(is_moving)).then_some(())
    };
    run.wait_for("the moves of replicas", have_moved).await?;
    checks::final_state(run, load).await?;
    let mut report = Report::default();
    clients.check(&mut report).await;
    run.progress().report.records = report.records;
    Ok(())
}

async fn add_spare(run: &Run) -> Result<String, Failure> {
    run.step("The operator adds a manager, makes it a spare, and turns automatic repair on.");
    crate::cluster::join::add_manager(&run.cluster, TokenKind::Valid, Duration::ZERO).await;
    let spare = run.cluster.joined.newest().ok_or("no manager was added")?;
    let seconds = DOWN_AFTER.as_secs();
    let on = format!("cluster repair on --spare {spare} --down-after {seconds}s");
    run.expect_refusal(&on, "cannot be a spare").await?;
    run.succeed(&format!("cluster members demote {spare}"))
        .await?;
    succeed_soon(run, &on).await?;
    // Each manager that could lead next has applied the demotion.
    let index = run.leader().await?.1.status().applied_index;
    let has_applied = || {
        let mut statuses = run.cluster.statuses().into_iter();
        statuses
            .all(|(_, status)| status.applied_index >= index)
            .then_some(())
    };
    run.wait_for("all managers", has_applied).await?;
    Ok(spare)
}

/// Ends with a voter that is lost while a restart holds its lock. Returns its name.
async fn faults_without_repair(run: &Run, spare: &str) -> Result<String, Failure> {
    let network = &run.cluster.world.network;
    let (leader, follower) = leader_and_follower(run, spare).await?;
    if run.draw(0..2) == 0 {
        run.step("The link between the leader and a voter is cut for a long time.");
        network.partition(&[&[&leader], &[&follower]]);
        run.pause(LONG_MS).await;
        let broken = format!("{leader} cannot reach {follower}");
        run.expect_refusal("cluster partitions", &broken).await?;
        run.recorder.sometimes("only the leader's link was cut");
    } else {
        run.step("The leader and the spare are cut off from the majority, but not for long.");
        let mut majority = run.others(&leader);
        majority.retain(|name| name != spare);
        let majority: Vec<&str> = majority.iter().map(String::as_str).collect();
        network.partition(&[&[&leader, spare], &majority]);
        run.pause(1_000..2_000).await;
        run.expect_refusal("cluster partitions", "the network is partitioned")
            .await?;
        run.recorder.sometimes("the leader was in a minority");
    }
    network.heal_all();
    succeed_soon(run, "cluster partitions").await?;

    run.step("A restart holds its lock, and a voter loses power for good.");
    let put = format!("kv put {} 1", kv::RESTART_LOCK);
    if run.bug != Some(ProcedureBug::RepairIgnoresLock) {
        succeed_soon(run, &put).await?;
    }
    let (leader, follower) = leader_and_follower(run, spare).await?;
    let victim = run.pick(&[leader, follower]);
    run.end_process(&victim, Crash::PowerLoss).await;
    run.pause(LONG_MS).await;
    let is_blocked =
        || Some(()).filter(|()| has_event(run, "repair.blocked", "upgrade is in progress"));
    run.wait_for("the reason why the repair waits", is_blocked)
        .await?;
    run.succeed("cluster repair").await?;
    Ok(victim)
}

async fn replace(run: &Run, (victim, spare): (&str, &str)) -> Result<(), Failure> {
    run.step("The restart releases its lock.");
    succeed_soon(run, &format!("kv delete {}", kv::RESTART_LOCK)).await?;
    let began = run.now();
    let has = |kind: &str| Some(()).filter(|()| has_event(run, kind, victim));
    run.wait_for("a repair", || has("repair.started")).await?;
    let is_interrupted = run.draw(0..2) == 0;
    if is_interrupted {
        run.pause(0..700).await;
        run.step("The leader crashes during the repair, and starts again.");
        let (leader, _) = run.leader().await?;
        run.end_process(&leader, Crash::Kill).await;
        run.pause(100..2_000).await;
        run.cluster.start_process(&leader);
        run.recorder.sometimes("a leader crashed during a repair");
    }
    run.wait_for("its end", || has("repair.completed")).await?;
    if !is_interrupted {
        run.measure("repair_ms", run.now() - began);
    }
    let is_done = run.is_voter(spare) && has_event(run, "repair.completed", "was removed");
    if is_done {
        Ok(())
    } else {
        Err(failure!(
            SafeRepair,
            "repair_unsafe: {spare} has not replaced {victim}"
        ))
    }
}

/// Gives the voters, as the leader has them, to `check` until it fails.
async fn watch(run: &Run, check: impl Fn(&BTreeSet<String>) -> Result<(), Failure>) -> Failure {
    loop {
        if let Some(leader) = run.cluster.leader_handle() {
            let members = leader.status().members.into_iter();
            let voters = members.filter(|member| member.role != Role::Learner);
            if let Err(failure) = check(&voters.map(|voter| voter.member.name).collect()) {
                return failure!(SafeRepair, "repair_unsafe: {failure}");
            }
        }
        madsim::time::sleep(POLL_INTERVAL).await;
    }
}

fn check_untouched(
    run: &Run,
    before: &BTreeSet<String>,
    now: &BTreeSet<String>,
) -> Result<(), Failure> {
    if before == now && !has_event(run, "repair.started", "") {
        Ok(())
    } else {
        Err(failure!(
            "a repair began that must not: the voters are {now:?}"
        ))
    }
}

fn has_event(run: &Run, kind: &str, text: &str) -> bool {
    run.cluster.leader_handle().is_some_and(|leader| {
        let state = leader.cluster();
        let mut events = state.events.values();
        events.any(|event| event.kind == kind && event.message.contains(text))
    })
}

async fn leader_and_follower(run: &Run, spare: &str) -> Result<(String, String), Failure> {
    let (leader, _) = run.leader().await?;
    let mut followers = run.others(&leader);
    followers.retain(|name| name != spare);
    Ok((leader, run.pick(&followers)))
}

/// Repeats a command while managers connect again, or a dead one is asked first.
async fn succeed_soon(run: &Run, line: &str) -> Result<(), Failure> {
    for _ in 0..4 {
        if run.command(line).await.exit == 0 {
            return Ok(());
        }
        run.pause(1_000..2_000).await;
    }
    run.succeed(line).await.map(drop)
}
