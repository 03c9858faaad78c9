//! Forced recovery after the loss of a majority (`docs/backup.md`).

use super::checks::{self, Promise};
use super::load::Load;
use super::{Run, bugs};
use crate::timeline::FaultKind;
use rand::seq::SliceRandom;
use scenarios::Crash;
use std::time::Duration;

/// The manager that runs last has the newest files, and the worst log (U-5). If it was the leader,
/// it also has entries that were never committed.
pub(super) async fn from_disks(run: &Run, load: &Load) -> Result<(), String> {
    checks::create_secret(run).await?;
    run.pause(1_000..2_000).await;
    let (leader, _) = run.leader().await?;
    let last = run.pick(&[leader.clone(), run.pick(&run.others(&leader))]);
    let mut others = run.others(&last);
    others.shuffle(&mut run.state().rng);

    // Their writes are not repeated on the other side.
    let cut_load = Load::start(run, "cut", std::slice::from_ref(&last));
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
    cut_load.stop(run).await?;
    run.pause(1_000..2_000).await;
    run.end_process(&last, Crash::Stop).await;
    let mut old = run.end_cluster(load).await;
    old.statuses = statuses.into_iter().map(|(_, status)| status).collect();
    old.ended = ended;
    old.writes.extend(cut_load.take_writes());

    let first = others.pop().ok_or("there is only one manager")?;
    run.replace_disk(&first);
    let half = run.cluster.plan.nodes as usize / 2;
    let is_majority = run.draw(0..2) == 0;
    others.truncate(match is_majority {
        true => half,
        false => run.draw(0..half as u64) as usize,
    });
    let mut dirs = format!("/simdisk/{last}/data");
    for name in &others {
        simdisk::disk(name).power_on();
        dirs += &format!(" /simdisk/{name}/data");
    }
    run.step("An older runbook: force the recovery on the manager that is left.");
    let forced = format!("cluster recover /simdisk/{last}/data --force");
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
