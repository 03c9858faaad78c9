//! Rolling restarts and upgrades while clients write (`docs/operate/install.md`).

use super::load::Load;
use super::{POLL_INTERVAL, Run, checks};
use crate::env::task::spawn;
use crate::run::ending::RECOVERY_MAX;
use crate::trace::Level;
use base::feature_level::{MAX, MIN};
use manager_api::Condition;
use scenarios::{Action, Crash, Failure, failure};

/// Time until the leader knows that a follower does not respond, with every profile.
const SILENCE_MS: std::ops::Range<u64> = 2_500..3_500;

pub(super) async fn restart(run: &Run, load: &Load) -> Result<(), Failure> {
    let names = run.cluster.manager_names();
    let (leader, _) = run.leader().await?;
    // The last follower: the command begins with another one.
    let lagging = run.others(&leader).pop().ok_or("there is no follower")?;
    run.step("A follower is down.");
    run.end_process(&lagging, Crash::Kill).await;
    run.pause(SILENCE_MS).await;
    save_evidence(run, &run.others(&lagging)).await?;
    let check = format!("cluster restart --check {leader}");
    run.expect_refusal(&check, &lagging).await?;

    run.step("The operator restarts all managers. The command waits for the follower.");
    let restart_all = async {
        let start_follower = async {
            run.pause(2_000..4_000).await;
            run.step("The follower is started.");
            run.cluster.start_process(&lagging);
            run.now()
        };
        let (restarted, began) = tokio::join!(run.command("cluster restart"), start_follower);
        // With another leader, it may begin with the follower that is down. It says so.
        if restarted.text.contains(&format!("cannot reach {lagging}")) {
            wait_until_spare(run, &lagging).await?;
            run.succeed("cluster restart").await?;
        } else if restarted.exit != 0 {
            return Err(failure!("`cluster restart` fails: {}", restarted.text));
        }
        run.measure("restart_ms", run.now() - began);
        Ok(())
    };
    measure_pause(run, load, restart_all).await?;
    for name in &names {
        let starts = run.cluster.start_count(name);
        if starts != 2 + u64::from(*name == lagging) {
            return Err(failure!("{name} was started {starts} times"));
        }
    }
    run.recorder.sometimes("a restart waited for a follower");

    // U-7 and U-20: its 30 s are too short if a manager has much to catch up on.
    run.step("An older runbook: restart the leader and all others, without waiting for them.");
    let (leader, _) = run.leader().await?;
    for name in [leader.clone()].into_iter().chain(run.others(&leader)) {
        run.end_process(&name, Crash::Stop).await;
        run.pause(0..300).await;
        run.cluster.start_process(&name);
    }
    let began = run.now();
    run.wait_for("a write", || load.first_after(began)).await?;
    enter_and_leave_read_only(run, load).await?;
    checks::final_state(run, load).await.map(drop)
}

pub(super) async fn upgrade(run: &Run, load: &Load) -> Result<(), Failure> {
    let (leader, _) = run.leader().await?;
    let followers = run.others(&leader);
    let install_all = async {
        let began = run.now();
        run.step("The followers get the new version, one after the other.");
        for name in &followers {
            install(run, name, MAX).await?;
        }
        if run.draw(0..2) == 0 {
            run.step("A follower goes back to the old version, and gets the new one again.");
            install(run, &followers[0], MIN).await?;
            install(run, &followers[0], MAX).await?;
            run.recorder
                .sometimes("a manager went back to its old version");
        }
        wait_until_spare(run, &leader).await?;
        run.succeed("cluster info").await?;
        run.expect_refusal("cluster upgrade", &leader).await?;
        run.step("The last manager gets the new version.");
        install(run, &leader, MAX).await?;
        wait_until_spare(run, &followers[0]).await?;
        run.step("The operator raises the feature level.");
        run.succeed("cluster upgrade --dry-run").await?;
        run.succeed("cluster upgrade").await?;
        run.measure("restart_ms", run.now() - began);
        let is_raised = || {
            let mut statuses = run.cluster.statuses().into_iter();
            statuses
                .all(|(_, status)| status.feature_level == MAX)
                .then_some(())
        };
        run.wait_for("the new feature level", is_raised).await
    };
    measure_pause(run, load, install_all).await?;
    run.recorder.sometimes("the feature level was raised");

    run.step("Too late, a manager goes back to the old version.");
    let name = &run.pick(&followers);
    install(run, name, MIN).await?;
    let exit = || run.cluster.exit_reason(name);
    let refusal = failure!(
        UnsafeSteps,
        "step_not_refused: the old version runs with the new feature level"
    );
    let reason = run
        .wait_for("its exit", exit)
        .await
        .map_err(|_| refusal.clone())?;
    if !reason.contains("level") {
        return Err(failure!(UnsafeSteps, "{refusal}, and ends with: {reason}"));
    }
    run.cluster.levels.install(name, MAX);
    run.end_process(name, Crash::Kill).await;
    run.cluster.start_process(name);
    run.pause(500..1_000).await;
    checks::final_state(run, load).await.map(drop)
}

/// Installs the version that reads `level`. The package restarts the manager.
async fn install(run: &Run, name: &str, level: u32) -> Result<(), Failure> {
    wait_until_spare(run, name).await?;
    let text = format!("gets the version that reads feature level {level}");
    run.recorder.log(name, Level::Story, text);
    run.cluster.levels.install(name, level);
    run.end_process(name, Crash::Stop).await;
    run.cluster.start_process(name);
    // The operator goes to the next machine.
    run.pause(0..1_500).await;
    Ok(())
}

async fn wait_until_spare(run: &Run, name: &str) -> Result<(), Failure> {
    let (line, end) = (
        format!("cluster restart --check {name}"),
        run.now() + RECOVERY_MAX,
    );
    while run.command(&line).await.exit != 0 {
        if run.now() > end {
            return Err(failure!("`{line}` fails for {RECOVERY_MAX:?}"));
        }
        run.pause(500..1_000).await;
    }
    Ok(())
}

/// Runs `procedure` as [`one_at_a_time`] does, and measures the longest pause of writes.
async fn measure_pause(
    run: &Run,
    load: &Load,
    procedure: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    let began = run.now();
    one_at_a_time(run, procedure).await?;
    let ended = run.now();
    let written = run.wait_for("a write", || load.first_after(ended)).await?;
    run.measure("restart_pause_ms", load.longest_pause(began, written));
    Ok(())
}

/// Runs `procedure`, and restarts the managers that exit. Two must never be down at once.
async fn one_at_a_time(
    run: &Run,
    procedure: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    let watch = async {
        loop {
            let mut down = run.cluster.manager_names();
            down.retain(|name| {
                let condition = run
                    .cluster
                    .handle(name)
                    .map(|handle| handle.status().condition);
                condition != Some(Condition::Running)
            });
            if down.len() > 1 {
                return failure!(OneAtATime, "managers_down_at_once: {}", down.join(", "));
            }
            madsim::time::sleep(POLL_INTERVAL).await;
        }
    };
    let supervisor = spawn(crate::run::supervise(run.cluster.clone()));
    tokio::select! {
        biased; // A violation counts, also at the very end.
        failure = watch => return Err(failure),
        result = procedure => result?,
    }
    supervisor.abort();
    Ok(())
}

/// U-19: the evidence of the managers that run can be saved, also while one is down.
async fn save_evidence(run: &Run, running: &[String]) -> Result<(), Failure> {
    let files = run
        .succeed("cluster diagnose /var/tmp/evidence")
        .await?
        .json;
    for name in running {
        let file = format!("{name}-metrics.txt");
        if !files[&file]
            .as_str()
            .is_some_and(|text| text.contains("# TYPE"))
        {
            return Err(failure!("`cluster diagnose` wrote no metrics to {file}"));
        }
    }
    Ok(())
}

/// U-18: read-only mode ends on request, or after its time.
async fn enter_and_leave_read_only(run: &Run, load: &Load) -> Result<(), Failure> {
    run.step("An older runbook: make the cluster read-only.");
    // Its end is a time of day, so a clock that jumps ahead ends it early.
    let mut actions = run
        .cluster
        .plan
        .steps
        .iter()
        .map(|planned| &planned.step.action);
    let ends_by_itself =
        run.draw(0..2) == 0 && !actions.any(|action| matches!(action, Action::ClockJump { .. }));
    let line = if ends_by_itself {
        "cluster read-only on --for 4s"
    } else {
        "site set-readonly"
    };
    run.succeed(line).await?;
    let began = run.now();
    run.pause(1_000..2_000).await;
    if load.first_after(began).is_some() {
        return Err(failure!(
            UnsafeSteps,
            "step_not_refused: a read-only cluster acknowledges writes"
        ));
    }
    if !ends_by_itself {
        // The lock of this command is a key, which cannot be written now.
        let line = format!("cluster restart {}", run.cluster.member_names()[0]);
        one_at_a_time(run, async { run.succeed(&line).await.map(drop) }).await?;
        run.succeed("cluster read-only off").await?;
    }
    let written = run.wait_for("a write", || load.first_after(began)).await?;
    if ends_by_itself {
        run.measure("read_only_ms", written - began);
    }
    Ok(())
}
