//! Backups, and the restores from them (`docs/operate/backup.md`).

use super::checks::{self, Promise};
use super::load::Load;
use super::new_cluster::{NewCluster, OldCluster};
use super::{Run, bugs, files};
use crate::cluster::shell::{KEY_FILE, STORAGE, TERMINATED};
use crate::mounts::{check_replicas, wipe_storage};
use crate::run::ending::eventually;
use crate::run::report::Report;
use crate::streams::{CLIENT_TIMEOUT, StreamClients};
use crate::workers;
use backup::log::{LogPart, after, list_log};
use base::types::Role;
use manager_api::Condition;
use scenarios::{Crash, Failure, failure};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use workloads::ledger::TaskProcess;

/// Attempts of a backup that an election may interrupt.
const TRIES: u32 = 3;
/// A restore has the records that were acknowledged so long before the end of the archive.
const ARCHIVE_LAG_MAX: Duration = Duration::from_secs(3);
/// The service that is created after the backup.
const LATE_SERVICE: &str = "late";

pub(super) async fn after_total_loss(run: &Run, load: &Load) -> Result<(), Failure> {
    create_key(run).await?;
    back_up(run).await?;
    run.pause(500..1_500).await;
    run.step("The leader changes during a backup.");
    let (leader, _) = run.leader().await?;
    let change_leader = async {
        run.pause(0..150).await;
        let how = run.pick(&[Crash::Stop, Crash::Kill, Crash::PowerLoss]);
        run.end_process(&leader, how).await;
    };
    let (backed_up, ()) = tokio::join!(back_up(run), change_leader);
    let before = backed_up?;
    run.cluster.start_process(&leader);
    bugs::after_backup(run);
    run.pause(1_000..3_000).await;

    let follows_old_runbook = run.draw(0..2) == 0;
    run.step(if follows_old_runbook {
        "All managers lose power."
    } else {
        "All managers are lost."
    });
    let old = run.end_cluster(load).await;
    if follows_old_runbook {
        restore_by_old_runbook(run, load).await?;
    }
    let first = replace_first(run);
    let new = restore(run, &first, "").await?;
    let returning = (!follows_old_runbook).then(|| run.pick(&run.others(&first)));
    new.add_managers(run, load, returning.as_deref()).await?;
    new.finish(run, load, &old, promise(before, &new)).await
}

pub(super) async fn from_older_backup(run: &Run, load: &Load) -> Result<(), Failure> {
    create_key(run).await?;
    let before = back_up(run).await?;
    run.pause(1_000..2_000).await;
    back_up(run).await?;
    let [older, newest] = &run.storage.backups()[..] else {
        return Err("two commands did not create two backups".into());
    };
    run.step("The newest backup is corrupted, and all managers are lost.");
    run.storage.damage(newest);
    let old = run.end_cluster(load).await;
    let first = replace_first(run);
    run.expect_refusal(
        &format!("backup verify {STORAGE} --recovery-key-file {KEY_FILE}"),
        newest,
    )
    .await?;
    bugs::before_refusal(run, newest);
    run.expect_refusal(&restore_line(&first, ""), newest)
        .await?;
    run.recorder.sometimes("a corrupt backup was refused");
    run.succeed(&format!(
        "backup ls {STORAGE} --recovery-key-file {KEY_FILE}"
    ))
    .await?;
    run.succeed(&format!(
        "backup verify {older} {STORAGE} --recovery-key-file {KEY_FILE}"
    ))
    .await?;
    let new = restore(run, &first, &format!(" {older}")).await?;
    new.add_managers(run, load, None).await?;
    new.finish(run, load, &old, promise(before, &new)).await
}

pub(super) async fn with_topics(run: &Run, load: &Load) -> Result<(), Failure> {
    let done = Arc::new(AtomicBool::new(false));
    let mut clients = StreamClients::start_for_restore(&run.cluster, &done).await;
    create_key(run).await?;
    run.pause(500..1_500).await;
    back_up(run).await?;
    let (has_archive, mut lost) = (run.draw(0..3) > 0, None);
    let lose_all = async {
        run.pause(500..1_500).await;
        let mut kept = clients.knowledge();
        // It builds on the first one, and the archive must continue both.
        let before = back_up(run).await;
        run.pause(0..1_000).await;
        if has_archive {
            kept = clients.knowledge();
            madsim::time::sleep(ARCHIVE_LAG_MAX).await;
            run.recorder
                .sometimes("records were restored from the archive");
        }
        run.step("All managers are lost.");
        lost = Some((kept, before, run.end_cluster(load).await));
    };
    if has_archive {
        archive_until(run, "500ms", lose_all).await?;
    } else {
        lose_all.await;
    }
    let (kept, before, old) = lost.ok_or("the managers were not lost")?;
    let before = before?;
    // A producer records its answers together, when the last one has timed out.
    madsim::time::sleep(CLIENT_TIMEOUT).await;
    let at_loss = clients.knowledge();
    let new = restore(run, &replace_first(run), "").await?;
    new.add_managers(run, load, None).await?;
    run.pause(2_000..4_000).await;
    new.finish(run, load, &old, promise(before, &new)).await?;
    done.store(true, Ordering::Relaxed);
    clients.stop().await;
    let mut report = Report::default();
    clients.check_restored(kept..at_loss, &mut report).await;
    run.progress().report.records = report.records;
    Ok(())
}

/// Archives the log and the topics until `stop` ends.
async fn archive_until(
    run: &Run,
    interval: &str,
    stop: impl Future<Output = ()>,
) -> Result<(), Failure> {
    let line = format!("backup archive {STORAGE} --interval {interval}");
    match run.command_until("archiver", &line, stop).await {
        printed if printed.exit == TERMINATED => Ok(()),
        printed => Err(failure!("`{line}` has ended: {}", printed.text)),
    }
}

pub(super) async fn with_archive(run: &Run, load: &Load) -> Result<(), Failure> {
    create_key(run).await?;
    let before = back_up(run).await?;
    run.step("The log is archived.");
    let mut old = None;
    let lose_all = async {
        run.pause(5_000..8_000).await;
        run.step("All managers are lost.");
        old = Some(run.end_cluster(load).await);
    };
    archive_until(run, "1s", lose_all).await?;
    let old = old.ok_or("the managers were not lost")?;
    let first = replace_first(run);
    let parts = archived_parts(run).await?;
    let end = match run.draw(0..3) {
        0 if parts.len() > 1 => Some(lose_part(run, &first, &parts).await?),
        1 if !parts.is_empty() => {
            let part = run.pick(&parts);
            run.recorder.sometimes("a restore ended at a chosen entry");
            Some(run.draw(part.first.0..part.last.0 + 1))
        }
        _ => None,
    };
    run.succeed(&format!(
        "backup ls {STORAGE} --recovery-key-file {KEY_FILE}"
    ))
    .await?;
    let flags = end.map_or(String::new(), |end| format!(" --to-entry {end}"));
    let new = restore(run, &first, &flags).await?;
    if end.is_some_and(|end| end != new.last_entry) {
        let printed = new.last_entry;
        return Err(failure!(
            RestoreComplete,
            "restore_incomplete: with{flags}, it ends at entry {printed}"
        ));
    }
    let promise = Promise {
        chosen_entry: end.or(parts.last().map(|part| part.last.0)).unwrap_or(0),
        ..promise(before, &new)
    };
    new.add_managers(run, load, None).await?;
    new.finish(run, load, &old, promise).await?;
    if end.is_some() {
        // The operator has chosen this loss.
        run.progress().report.measures.remove("restore_loss_ms");
    }
    Ok(())
}

/// The parts of the archived log after the newest backup.
async fn archived_parts(run: &Run) -> Result<Vec<LogPart>, Failure> {
    let parts = list_log(&run.storage.decrypted(&[]).await?).await;
    let parts = parts.map_err(|error| error.to_string())?;
    let newest = run.storage.backups().pop();
    let newest = newest.and_then(|name| backup::manifest::parse_name(&name));
    let newest = newest.ok_or("the storage has no backup")?;
    Ok(after(&parts, newest.cluster, newest.index))
}

/// Removes or damages a part before the last one. Returns the entry that the refused restore names.
async fn lose_part(run: &Run, first: &str, parts: &[LogPart]) -> Result<u64, Failure> {
    let at = run.draw(0..parts.len() as u64 - 1) as usize;
    let name = &parts[at].object.name;
    if run.draw(0..3) == 0 {
        run.step("An object in the middle of the archive is corrupted.");
        run.storage.damage(name);
    } else {
        run.step("An object in the middle of the archive is lost.");
        run.storage.remove(name);
    }
    let refused = run
        .expect_refusal(&restore_line(first, ""), "--to-entry ")
        .await?;
    run.recorder.sometimes("a restore across a gap was refused");
    let (named, last) = (refused.number_after("--to-entry ")?, parts[at].first.0 - 1);
    if named < last {
        Err(failure!(
            RestoreComplete,
            "restore_incomplete: the refusal names entry {named}, but the archive has entry {last}"
        ))
    } else {
        Ok(named)
    }
}

pub(super) async fn beside_old_cluster(run: &Run, load: &Load) -> Result<(), Failure> {
    create_key(run).await?;
    let before = back_up(run).await?;
    run.pause(500..1_500).await;
    load.stop().await;
    run.step("One manager is lost. The operator believes that all are.");
    let first = run.pick(&run.cluster.manager_names());
    let others = run.others(&first);
    run.end_process(&first, Crash::PowerLoss).await;
    let old_load = run.start_load("old", &others);
    let new_load = run.start_load("new", std::slice::from_ref(&first));
    let lost_at = run.now();
    run.wait_for("a write", || old_load.first_after(lost_at))
        .await?;
    run.replace_disk(&first);

    let began = run.now();
    let new = restore(run, &first, "").await?;
    run.wait_for("a write", || new_load.first_after(began))
        .await?;
    checks::old_members_are_refused(run, &others, 3_000..5_000).await?;
    run.measure(
        "old_cluster_pause_ms",
        old_load.longest_pause(began, run.now()),
    );
    run.recorder.sometimes("both clusters accepted writes");

    run.step("The operator stops the old managers.");
    old_load.stop().await;
    let handles: Vec<_> = others
        .iter()
        .filter_map(|name| run.cluster.handle(name))
        .collect();
    let leader = handles
        .iter()
        .find(|handle| handle.status().role == Role::Leader);
    let keys = checks::read_keys(leader.ok_or("the old cluster has no leader")?).await?;
    let old = OldCluster {
        statuses: handles.iter().map(manager_api::Handle::status).collect(),
        writes: [load.take_writes(), old_load.take_writes()].concat(),
        ended: run.now(),
    };
    checks::all_kept(run, &old.writes, &keys);
    if let Some(write) = new_load.writes().iter().find(|write| write.is_in(&keys)) {
        return Err(failure!(
            OldMembers,
            "old_member_accepted: the old cluster has {write:?}"
        ));
    }
    run.power_off(&others).await;
    new.add_managers(run, &new_load, None).await?;
    new.finish(run, &new_load, &old, promise(before, &new))
        .await
}

pub(super) async fn with_workers(run: &Run, load: &Load, delay: Duration) -> Result<(), Failure> {
    let cluster = &run.cluster;
    create_key(run).await?;
    let before = back_up(run).await?;
    run.step("A service is created after the backup.");
    let spec = service::Spec::new(LATE_SERVICE, &["sim", "ok"]);
    workers::send_command(cluster, fleet::Command::ServiceCreate { spec }).await;
    let has_replicas = cluster.plan.generated.replicated_volumes;
    if has_replicas {
        change_replicas(run).await?;
    }
    workers::wait_converged(cluster, "before the loss").await;

    run.step("All managers are lost.");
    let lost_at = run.now();
    let old = run.end_cluster(load).await;
    let new = restore(run, &replace_first(run), "").await?;
    new.add_managers(run, load, None).await?;
    new.finish(run, load, &old, promise(before, &new)).await?;
    bugs::before_adoption(run).await;
    workers::check_await_adoption(cluster, delay).await?;

    run.step("The operator adopts the workers.");
    let preview = run.succeed("backup adopt").await?;
    let stops = |line: &str| line.contains(LATE_SERVICE) && line.contains("stops");
    check_tasks(run, lost_at, |task| !task.needs_lease)?;
    if !preview.text.lines().any(stops) {
        return Err(failure!(
            "the preview does not name the task that stops: {}",
            preview.text
        ));
    }
    let began = run.now();
    workers::wait_registered_after(cluster, run.succeed("backup adopt --yes")).await?;
    workers::wait_converged(cluster, "after the adoption").await;
    if has_replicas {
        change_replicas(run).await?;
    }
    run.measure("adoption_ms", run.now() - began);
    workers::check_stays_converged(cluster).await;
    run.succeed("node ls").await?;
    run.recorder.sometimes("workers were adopted");
    check_tasks(run, lost_at, |task| {
        !task.needs_lease
            && task.service != LATE_SERVICE
            && (!has_replicas || task.volumes.is_empty())
    })
}

/// Gives the replicated volumes other writers and members, which no backup knows.
async fn change_replicas(run: &Run) -> Result<(), Failure> {
    let cluster = &run.cluster;
    wait_for_replicas(run).await?;
    for _ in 0..run.draw(0..3) {
        let worker = run.pick(&cluster.worker_names());
        if run.draw(0..3) == 0 {
            wipe_storage(cluster, &worker);
        } else {
            let state = workers::newest(cluster);
            let name = run.pick(&Vec::from_iter(state.fleet.view.volumes.keys().cloned()));
            run.command(&format!("volume move {name} {worker}")).await;
        }
        run.pause(3_000..4_000).await;
        wait_for_replicas(run).await?;
    }
    Ok(())
}

async fn wait_for_replicas(run: &Run) -> Result<(), Failure> {
    eventually(async || {
        workers::check_converged(&run.cluster)?;
        check_replicas(&run.cluster)
    })
    .await
}

/// The processes that `must_stay` are the same as at `lost_at`.
fn check_tasks(
    run: &Run,
    lost_at: Duration,
    must_stay: impl Fn(&TaskProcess) -> bool,
) -> Result<(), Failure> {
    let has_changed = |task: &TaskProcess| {
        let changes = [Some(task.started), task.stop_requested, task.ended];
        changes.into_iter().flatten().any(|at| at > lost_at)
    };
    let mut tasks = run.cluster.process_log.runs().into_iter();
    match tasks.find(|task| must_stay(task) && has_changed(task)) {
        Some(task) => Err(failure!(TasksKept, "tasks_not_kept: {task:?}")),
        None => Ok(()),
    }
}

/// Creates the recovery key, and a secret that needs it.
async fn create_key(run: &Run) -> Result<(), Failure> {
    let printed = run.succeed("backup key").await?;
    run.save_file(KEY_FILE, printed.text.lines().next().unwrap_or_default());
    checks::create_secret(run).await
}

/// Creates a backup. Returns when the successful command began.
async fn back_up(run: &Run) -> Result<Duration, Failure> {
    let (line, first_began) = (format!("backup create {STORAGE}"), run.now());
    let mut error = String::new();
    for _ in 0..TRIES {
        let began = run.now();
        let printed = run.command(&line).await;
        if printed.exit == 0 {
            run.measure("backup_ms", run.now() - first_began);
            return Ok(began);
        }
        run.recorder.sometimes("a backup failed and was repeated");
        error = printed.text;
        run.pause(500..1_000).await;
    }
    Err(failure!("`{line}` fails {TRIES} times: {error}"))
}

/// Chooses the machine for the restore, and gives it an empty disk.
fn replace_first(run: &Run) -> String {
    let first = run.pick(&run.cluster.manager_names());
    run.replace_disk(&first);
    first
}

fn restore_line(first: &str, flags: &str) -> String {
    format!("backup restore{flags} {STORAGE} --config {first}.toml --recovery-key-file {KEY_FILE}")
}

async fn restore(run: &Run, first: &str, flags: &str) -> Result<NewCluster, Failure> {
    run.storage.check_encrypted()?;
    run.step("The operator restores a backup.");
    let (new, _) = run
        .create_cluster(first, &restore_line(first, flags))
        .await?;
    run.recorder.sometimes("a backup was restored");
    Ok(new)
}

/// The promise of a backup that began at `before`.
fn promise(before: Duration, new: &NewCluster) -> Promise {
    Promise {
        before,
        chosen_entry: 0,
        printed_entry: new.last_entry,
        ends_there: true,
    }
}

/// Managers that have lost their logs must remember that over any number of starts.
pub(super) async fn without_logs(run: &Run, load: &Load) -> Result<(), Failure> {
    run.step("All managers lose power.");
    run.end_cluster(load).await;
    restore_by_old_runbook(run, load).await?;
    let names = run.cluster.manager_names();
    for _ in 0..run.draw(1..3) {
        run.step("All managers are started again.");
        run.cluster.start_managers();
        expect_no_cluster(run, load, &names).await?;
    }
    Ok(())
}

/// U-3: deletes the log of each manager. U-2: also deletes its store, and gives all the snapshots
/// of one. Then all are started. They must accept no write, and say why.
#[expect(clippy::disallowed_methods, reason = "the disks are simulated")]
async fn restore_by_old_runbook(run: &Run, load: &Load) -> Result<(), Failure> {
    let (names, copies) = (run.cluster.manager_names(), run.draw(0..2) == 0);
    let (text, dirs): (_, &[&str]) = if copies {
        (
            "An older runbook: copy a snapshot to all managers, delete their logs, and start them.",
            &["wal", "store"],
        )
    } else {
        (
            "An older runbook: delete the logs of all managers, and start them.",
            &["wal"],
        )
    };
    run.step(text);
    let mut snapshots = names.iter().map(|name| files::read(name, "snapshots/"));
    let snapshots = snapshots.find(|files| copies && !files.is_empty());
    for name in &names {
        simdisk::disk(name).power_on();
        for dir in dirs {
            let removed = std::fs::remove_dir_all(format!("/simdisk/{name}/manager/{dir}"));
            removed.map_err(|error| failure!("removing {dir} of {name}: {error}"))?;
        }
        files::write(name, snapshots.as_deref().unwrap_or_default());
        run.recorder.clear_id(name);
        run.cluster.start_process(name);
    }
    expect_no_cluster(run, load, &names).await
}

/// The managers `names` run without their logs. They must accept no write, and say why. Then they
/// lose power.
pub(super) async fn expect_no_cluster(
    run: &Run,
    load: &Load,
    names: &[String],
) -> Result<(), Failure> {
    run.pause(3_000..5_000).await;
    for name in names {
        let condition = run
            .cluster
            .handle(name)
            .map(|handle| handle.status().condition);
        let reason = match condition {
            Some(Condition::Rejoining { reason }) => Some(reason),
            Some(Condition::Starting { waiting_for }) => Some(waiting_for),
            _ => run.cluster.exit_reason(name),
        };
        if !reason.as_ref().is_some_and(|reason| reason.contains("log")) {
            return Err(failure!(
                UnsafeSteps,
                "step_not_refused: {name} has no log, and says: {reason:?}"
            ));
        }
    }
    if let Some(write) = load.take_writes().first() {
        return Err(failure!(
            UnsafeSteps,
            "step_not_refused: managers without logs acknowledge {write:?}"
        ));
    }
    run.recorder
        .sometimes("managers without their logs created no cluster");
    let asked = run.now();
    run.expect_refusal("cluster health", "log").await?;
    run.measure("diagnosis_ms", run.now() - asked);
    run.power_off(names).await;
    Ok(())
}
