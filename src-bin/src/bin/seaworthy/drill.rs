//! `backup drill`: restores a backup to a temporary cluster of one manager on loopback, checks that
//! it works, and reports recovery time and loss.

use crate::drill_copy::{self, CopyDir};
use crate::restore_env::{env, print};
use crate::start::start_copy;
use backup::fetched::FetchedBackup;
use base::types::Consistency;
use cli::args::Output;
use cli::backups::loss::Loss;
use cli::backups::restore::{failed, topics};
use cli::{CommandOutput, Error, Exit, table};
use kv::command::{Get, Put};
use manager_api::Handle;
use restore::{Created, from_backup};
use serde_json::json;
use state::command::{Command, Op};
use std::time::Duration;

/// Maximum wait for the restored manager to accept a write, or to serve a partition.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) async fn run(
    backup: FetchedBackup,
    fetch_time: Duration,
    damaged_volumes: Vec<String>,
    output: Output,
) -> Result<Exit, Error> {
    let env = env()?;
    let began = env.clock.now();
    let local = |error: String| Error::local(error, "");
    let home = CopyDir::create(&backup)?;
    let config = home.config();
    let (created, partitions, replayed) = from_backup(&env, &config, &backup, false)
        .await
        .map_err(failed)?;
    let node = start_copy(drill_copy::isolated(&env), config);
    let node = node.await.map_err(|error| local(error.to_string()))?;
    let mut check = check(&node.handle, &backup, &created).await;
    if check.is_ok() {
        let broker = node.broker.as_ref().expect("it listens for Kafka clients");
        check = broker.check_restored(&partitions, WRITE_TIMEOUT).await;
    }
    if check.is_ok() && !damaged_volumes.is_empty() {
        check = Err(damaged_volumes.join("; "));
    }
    let recovery = fetch_time + env.clock.now().since(began);
    let volumes = Vec::from_iter(node.handle.cluster().fleet.view.volumes.keys().cloned());
    node.handle.stop("the drill has finished").await;
    node.ended().await;

    let (manifest, now_ms) = (&backup.manifest, env.clock.wall_ms());
    let loss = Loss::new(&backup, replayed.entries, replayed.last_ms, now_ms);
    let passed = check.is_ok();
    let result = match &check {
        Ok(()) => "the restored cluster works".to_owned(),
        Err(why) => format!("FAILED: {why}"),
    };
    let text = table::pairs(&[
        ("backup", manifest.object_name()),
        (
            "recovery time (RTO)",
            format!("{:.1} s", recovery.as_secs_f64()),
        ),
        ("data loss if disaster struck now (RPO)", loss.describe()),
        ("keys", created.keys.to_string()),
        ("secrets", created.secrets.0.to_string()),
        ("topics", topics::names(&partitions).len().to_string()),
        ("result", result),
    ]) + &topics::losses(&partitions, "they are not in the backup");
    let mut json = json!({
        "backup": manifest.object_name(),
        "recovery_ms": u64::try_from(recovery.as_millis()).unwrap_or(u64::MAX),
        "keys": created.keys,
        "secrets": created.secrets.0,
        "partitions": topics::to_json(&partitions),
        "passed": passed,
        "reason": check.err(),
    });
    loss.add_to(&mut json);
    let mut answer = CommandOutput::of_check(json, text, passed);
    cli::backups::volumes::describe(&mut answer, manifest, &volumes);
    print(output, &answer)
}

/// Writes a key, counts the others, and opens the data key.
pub(crate) async fn check(
    node: &Handle,
    backup: &FetchedBackup,
    created: &Created,
) -> Result<(), String> {
    let describe_error = |error: base::error::Error| error.to_string();
    let key = bytes::Bytes::from_static(b"seaworthy/drill");
    let put = Op::Put(Put {
        key: key.clone(),
        value: "the restored cluster accepts writes".into(),
        ..Put::default()
    });
    let command = Command {
        op: Some(put),
        ..Command::default()
    };
    let deadline = node.deadline(Some(WRITE_TIMEOUT));
    loop {
        match node.propose(command.clone(), Some(WRITE_TIMEOUT)).await {
            Ok(_) => break,
            // The manager has not elected itself yet.
            Err(error) if error.retryable && node.clock().now() < deadline => {
                node.clock().sleep(Duration::from_millis(50)).await;
            }
            Err(error) => return Err(format!("it does not accept writes: {error}")),
        }
    }
    let all = Get {
        key: vec![0].into(),
        range_end: vec![0].into(),
        count_only: true,
        ..Get::default()
    };
    let (found, _) = node
        .read(all, Consistency::Linearizable, None)
        .await
        .map_err(describe_error)?;
    // The new key, unless an earlier drill's cluster was backed up.
    if !(created.keys..=created.keys + 1).contains(&found.count) {
        let (found, expected) = (found.count, created.keys);
        return Err(format!("it has {found} keys instead of {expected}"));
    }
    let Some(expected) = &backup.data_key else {
        return Ok(());
    };
    let vault = node.vault().map_err(describe_error)?;
    let pair = vault.pair().await.map_err(describe_error)?;
    let key = vault.data_key(&pair, &node.cluster(), node.status().id);
    if key.is_some_and(|key| key.bytes() == expected.bytes()) {
        Ok(())
    } else {
        Err("it cannot decrypt its secrets".to_owned())
    }
}
