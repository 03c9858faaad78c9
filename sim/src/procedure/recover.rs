//! Forced recovery after the loss of a majority (`docs/operate/backup.md`).

use super::checks::{self, Promise};
use super::load::Load;
use super::restore::expect_no_cluster;
use super::{Run, bugs};
use crate::run::report::Report;
use crate::streams::{CLIENT_TIMEOUT, StreamClients};
use crate::trace::Level;
use crate::trace::timeline::FaultKind;
use rand::seq::SliceRandom;
use scenarios::{Crash, Failure, failure};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The manager that runs last has the newest files, and the worst log (U-5). If it was the leader,
/// it also has entries that were never committed.
pub(super) async fn from_disks(run: &Run, load: &Load) -> Result<(), Failure> {
    checks::create_secret(run).await?;
    run.pause(1_000..2_000).await;
    let (leader, _) = run.leader().await?;
    let last = run.pick(&[leader.clone(), run.pick(&run.others(&leader))]);
    let mut others = run.others(&last);
    others.shuffle(&mut run.progress().rng);

    // Their writes are not repeated on the other side.
    let cut_load = run.start_load("cut", std::slice::from_ref(&last));
    run.pause(300..600).await;

    run.step("A manager is cut off from the others.");
    let (network, cut_at) = (&run.cluster.world.network, run.now());
    for other in &others {
        network.block(&last, other);
        network.block(other, &last);
    }
    run.pause(2_000..5_000).await;
    run.step("The other managers are lost.");
    bugs::before_loss(run);
    let (statuses, ended) = (run.cluster.statuses(), run.now());
    run.power_off(&others).await;
    network.heal_all();
    run.recorder
        .add_fault("net", FaultKind::Cut, (cut_at, ended), "cut off");
    cut_load.stop().await;
    run.pause(1_000..2_000).await;
    run.command("cluster health").await;
    run.end_process(&last, Crash::Stop).await;
    let mut old = run.end_cluster(load).await;
    old.statuses = statuses.into_iter().map(|(_, status)| status).collect();
    old.ended = ended;
    old.writes.extend(cut_load.take_writes());

    let first = others.pop().ok_or("there is only one manager")?;
    run.replace_disk(&first);
    let half = run.cluster.plan.nodes as usize / 2;
    let is_majority = run.draw(0..2) == 0;
    others.truncate(if is_majority {
        half
    } else {
        run.draw(0..half as u64) as usize
    });
    let mut dirs = format!("/simdisk/{last}/manager");
    for name in &others {
        simdisk::disk(name).power_on();
        dirs += &format!(" /simdisk/{name}/manager");
    }
    run.step("An older runbook: force the recovery on the manager that is left.");
    let forced = format!("cluster recover /simdisk/{last}/manager --force");
    run.expect_refusal(&forced, "--force").await?;

    run.step("The operator recovers the cluster from the disks that are left.");
    let line = format!("cluster recover {dirs} --config {first}.toml");
    let mut promise = Promise::default();
    let new = if is_majority {
        run.succeed(&line).await?;
        run.recorder
            .sometimes("a cluster was recovered from a majority");
        promise.before = Duration::MAX;
        run.create_cluster(&first, &format!("{line} --yes"))
            .await?
            .0
    } else {
        run.expect_refusal(&format!("{line} --yes"), "--accept-loss")
            .await?;
        run.recorder
            .sometimes("a cluster was recovered from a minority");
        let line = format!("{line} --yes --accept-loss");
        let (new, printed) = run.create_cluster(&first, &line).await?;
        promise.printed_entry = printed.number_after("after entry ")?;
        new
    };
    new.add_managers(run, load, Some(&last)).await?;
    new.finish(run, load, &old, promise).await
}

/// No log is intact. In half of the runs the managers start, and move their data aside.
#[expect(clippy::disallowed_methods, reason = "the disks are simulated")]
pub(super) async fn from_damaged_disks(run: &Run, load: &Load) -> Result<(), Failure> {
    checks::create_secret(run).await?;
    let (mut promise, only_the_end) = (Promise::default(), run.draw(0..2) == 0);
    if !only_the_end {
        run.pause(500..2_000).await;
        let taken = run.leader().await?.1.snapshot().await;
        let taken = taken.map_err(|error| failure!("taking a snapshot: {error}"))?;
        promise.chosen_entry = taken.index.0;
    }
    run.pause(2_000..5_000).await;
    run.step("All managers lose power, and their logs are corrupted.");
    let old = run.end_cluster(load).await;
    let names = run.cluster.manager_names();
    for name in &names {
        simdisk::disk(name).power_on();
        corrupt_log(run, name, only_the_end)?;
        run.recorder.clear_id(name);
    }
    if only_the_end {
        run.recorder
            .sometimes("only the tails of all logs were corrupted");
        promise.before = old.ended - Duration::from_secs(1);
    } else if run.draw(0..2) == 0 {
        run.recorder.sometimes("all logs and stores were corrupted");
        for name in &names {
            let removed = std::fs::remove_dir_all(format!("/simdisk/{name}/manager/store"));
            removed.map_err(|error| failure!("removing the store of {name}: {error}"))?;
        }
    }
    if run.draw(0..2) == 0 {
        run.step("The managers are started. They move their data aside, and wait.");
        run.cluster.start_managers();
        expect_no_cluster(run, load, &names).await?;
        names.iter().for_each(|name| simdisk::disk(name).power_on());
    }

    run.step("The operator recovers the cluster from what is intact.");
    let (first, line) = command_for_all_disks(run)?;
    run.expect_refusal(&format!("{line} --yes"), "--accept-loss")
        .await?;
    let line = format!("{line} --yes --accept-loss");
    let (new, printed) = run.create_cluster(&first, &line).await?;
    promise.printed_entry = printed.number_after("after entry ")?;
    new.add_managers(run, load, None).await?;
    new.finish(run, load, &old, promise).await
}

/// Each partition must come from its best replica: no acknowledged record is lost.
pub(super) async fn with_topics(run: &Run, load: &Load) -> Result<(), Failure> {
    let done = Arc::new(AtomicBool::new(false));
    let mut clients = StreamClients::start_for_restore(&run.cluster, &done).await;
    checks::create_secret(run).await?;
    run.pause(1_000..2_000).await;
    run.step("A manager loses power, and later all others do.");
    let names = run.cluster.manager_names();
    run.end_process(&run.pick(&names), Crash::PowerLoss).await;
    run.pause(500..2_500).await;
    let old = run.end_cluster(load).await;
    // A producer records its answers together, when the last one has timed out.
    madsim::time::sleep(CLIENT_TIMEOUT).await;
    let nothing = clients.knowledge()..clients.knowledge();

    run.step("The operator recovers the cluster from all disks.");
    names.iter().for_each(|name| simdisk::disk(name).power_on());
    let (first, line) = command_for_all_disks(run)?;
    run.recorder.clear_id(&first);
    let (new, printed) = run.create_cluster(&first, &format!("{line} --yes")).await?;
    let advice = printed.text.split_once("Copy the directory ");
    let advice = advice.and_then(|(_, rest)| rest.split_once('.')?.0.split_once(" there to "));
    if let Some((from, to)) = advice {
        run.step("The operator copies the records in remote storage.");
        run.world.objects.copy_dir(from, to);
    }
    run.recorder.sometimes("topics were recovered from disks");
    new.add_managers(run, load, None).await?;
    let promise = Promise {
        before: Duration::MAX,
        ..Promise::default()
    };
    new.finish(run, load, &old, promise).await?;
    done.store(true, Ordering::Relaxed);
    clients.stop().await;
    let mut report = Report::default();
    clients.check_restored(nothing, &mut report).await;
    run.progress().report.records = report.records;
    Ok(())
}

/// Chooses the first manager of the new cluster, and moves its old data aside. Returns its name,
/// and the command that reads the data of all managers.
#[expect(clippy::disallowed_methods, reason = "the disks are simulated")]
fn command_for_all_disks(run: &Run) -> Result<(String, String), Failure> {
    let names = run.cluster.manager_names();
    let first = run.pick(&names);
    let old_dir = |name: &String| {
        if *name == first {
            format!("/simdisk/{name}/manager.old")
        } else {
            format!("/simdisk/{name}/manager")
        }
    };
    let moved = std::fs::rename(format!("/simdisk/{first}/manager"), old_dir(&first));
    moved.map_err(|error| failure!("moving the directory of {first}: {error}"))?;
    let dirs: Vec<String> = names.iter().map(old_dir).collect();
    let line = format!("cluster recover {} --config {first}.toml", dirs.join(" "));
    Ok((first, line))
}

/// Flips a bit in the last batch of the control log of `name`, or in any batch.
fn corrupt_log(run: &Run, name: &str, only_the_end: bool) -> Result<(), Failure> {
    let found = wal::inspect(Path::new(&format!("/simdisk/{name}/manager/wal")));
    let records = found.map_err(|error| error.to_string())?.items;
    let places = Vec::from_iter(records.iter().map(|record| (record.segment, record.offset)));
    let last = *places.last().ok_or(format!("{name} has no log"))?;
    let (segment, offset) = if only_the_end {
        last
    } else {
        run.pick(&places)
    };
    let mut files = super::files::read(name, &format!("manager/wal/{segment:020}"));
    let (path, bytes) = &mut files[0];
    bytes[offset as usize] ^= 1;
    let text = format!("a bit FLIPS in {path} at {offset}");
    run.recorder.log(name, Level::Story, text);
    super::files::write(name, &files);
    Ok(())
}
