//! `site drill`: starts a copy of the standby as a cluster of its own, and checks it.
//!
//! The copy knows the other site, the witness and the workers, and must disturb none of them. The
//! restore removes its pairing, its configuration has no hook and no remote storage, and its
//! network opens no connections.

use crate::drill::{WRITE_TIMEOUT, check};
use crate::drill_copy::{self, CopyDir};
use crate::restore_env::env;
use crate::start::{Running, start_copy};
use cli::backups::restore::failed;
use cli::{Error, Exit};
use fleet::Fleet;
use identity::{ApiKey, Grants};
use manager_api::Handle;
use operator::sites::drill::{Check, CopyDrill, CopyResult};
use restore::from_backup;
use rt::Env;
use rt::processes::{Command, KillTrigger};
use service::Desired;
use service::spec::Mode;
use state::ClusterState;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

/// Longest wait for the scheduler.
const ASSIGN_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const PATH_DEFAULT: &str = "/usr/local/bin:/usr/bin:/bin";
/// Lines from the end of a failed check's output that are kept, and their length.
const OUTPUT_LINES_MAX: usize = 5;
const OUTPUT_CHARS_MAX: usize = 200;

pub(crate) async fn run(drill: CopyDrill) -> Result<Exit, Error> {
    let (env, backup) = (env()?, &drill.backup);
    let home = CopyDir::create(backup)?;
    let config = home.config();
    let (created, partitions, _) = from_backup(&env, &config, backup, false)
        .await
        .map_err(failed)?;

    let began = env.clock.now();
    let node = start_copy(drill_copy::isolated(&env), config).await;
    let node = node.map_err(|error| Error::local(error.to_string(), ""))?;
    let mut result = CopyResult::default();
    let writes = check(&node.handle, backup, &created).await;
    result.checks.push(Check::new("keys", writes));
    let broker = node.broker.as_ref().expect("it listens for Kafka clients");
    let topics = broker.check_restored(&partitions, WRITE_TIMEOUT).await;
    result.checks.push(Check::new("topics", topics));
    let tasks = wait_for_assignments(&node.handle).await;
    result.checks.push(Check::new("services", tasks));
    result.takeover = env.clock.now().since(began);

    let cluster = node.handle.cluster();
    if backup.data_key.is_some() {
        let secrets = open_secrets(&node.handle, &cluster).await;
        result.checks.push(Check::new("secrets", secrets));
    } else if cluster.fleet.secrets.keys().next().is_some() {
        result.notes.push("secrets were not checked".to_owned());
    }
    result.notes.extend(volume_note(&cluster.fleet));
    for program in &drill.checks {
        let ran = run_check(&env, &node, program, drill.check_timeout, home.path());
        result.checks.push(Check::new(program, ran.await));
    }
    node.handle.stop("the drill has finished").await;
    node.ended().await;
    let removed = home.close().map_err(|error| error.to_string());
    result.checks.push(Check::new("copy removed", removed));
    drop(drill.result.try_send(result)); // The command may have been interrupted.
    Ok(Exit::Ok)
}

/// Waits until the scheduler has found one of the standby's workers for each task.
async fn wait_for_assignments(node: &Handle) -> Result<(), String> {
    let end = node.deadline(Some(ASSIGN_TIMEOUT));
    loop {
        let waiting = without_workers(&node.cluster().fleet);
        if waiting.is_empty() {
            return Ok(());
        }
        if node.clock().now() >= end {
            let names = waiting.join(", ");
            return Err(format!(
                "no worker of the standby fits all tasks of {names}"
            ));
        }
        node.clock().sleep(POLL_INTERVAL).await;
    }
}

/// The services with a task that has no worker, or that lack the tasks which they need now.
fn without_workers(fleet: &Fleet) -> Vec<String> {
    let services = fleet
        .view
        .services
        .values()
        .filter(|service| !service.removing);
    let waiting = services.filter(|service| {
        let spec = &service.current.spec;
        let tasks = || fleet.view.tasks.of_service(service.id);
        let needs_task =
            spec.mode == Mode::Replicated && spec.replicas > 0 && spec.schedule.is_none();
        needs_task && tasks().next().is_none()
            || tasks().any(|task| task.desired == Desired::Run && task.worker.is_none())
    });
    waiting
        .map(|service| service.current.spec.name.clone())
        .collect()
}

async fn open_secrets(node: &Handle, cluster: &ClusterState) -> Result<(), String> {
    for name in cluster.fleet.secrets.keys() {
        let opened = node.open_secret(cluster, name).await;
        let opened = opened.map_err(|error| format!("secret {name}: {error}"))?;
        opened.ok_or_else(|| format!("secret {name} cannot be decrypted"))?;
    }
    Ok(())
}

fn volume_note(fleet: &Fleet) -> Option<String> {
    let specs = fleet
        .view
        .services
        .values()
        .map(|service| &service.current.spec);
    let stateful = specs.filter(|spec| !spec.volumes.is_empty());
    let names: Vec<&str> = stateful.map(|spec| spec.name.as_str()).collect();
    (!names.is_empty()).then(|| {
        let names = names.join(", ");
        format!("the volumes of {names} are not copied: a failover needs --accept-local-volumes")
    })
}

async fn run_check(
    env: &Env,
    node: &Running,
    program: &str,
    timeout: Duration,
    home: &Path,
) -> Result<(), String> {
    let output = tempfile::NamedTempFile::new_in(home).map_err(|error| error.to_string())?;
    let command = Command {
        argv: vec![program.to_owned()],
        env: variables(env, node, home).await?,
        stdout: Some(output.path().to_owned()),
        stderr: Some(output.path().to_owned()),
        kill_with: KillTrigger::Program,
        ..Command::default()
    };
    let Err(mut failure) = site::hook::run_program(env, command, timeout).await else {
        return Ok(());
    };
    let printed = std::fs::read(output.path()).unwrap_or_default();
    let printed = String::from_utf8_lossy(&printed);
    let last: Vec<&str> = printed.lines().rev().take(OUTPUT_LINES_MAX).collect();
    for line in last.into_iter().rev() {
        failure += "\n    ";
        let printable = line.chars().filter(|character| !character.is_control());
        failure.extend(printable.take(OUTPUT_CHARS_MAX));
    }
    Err(failure)
}

/// The environment of a check. It has no context and no key of a real site.
async fn variables(
    env: &Env,
    node: &Running,
    home: &Path,
) -> Result<BTreeMap<String, String>, String> {
    let (all, now) = (Grants::all(), env.clock.now());
    let mut rng = env.rngs.stream(&format!("drill key {now:?}"));
    let user = "drill".parse().expect("this name is valid");
    let created = ApiKey::create(user, all.clone(), &all, None, env.clock.wall_ms(), &mut rng);
    let (text, key) = created.expect("an admin may grant every permission");
    let command = access::Command::ApiKeyCreate { key };
    let stored = node.handle.command(&command, Some(WRITE_TIMEOUT)).await;
    stored.map_err(|error| format!("cannot create its API key: {error}"))?;
    let variables = [
        ("PATH", std::env::var("PATH").unwrap_or(PATH_DEFAULT.into())),
        ("HOME", home.display().to_string()),
        ("SEAWORTHY_ENDPOINTS", node.http_address.clone()),
        ("SEAWORTHY_API_KEY", text.to_string()),
        (
            "KAFKA_BOOTSTRAP_SERVERS",
            node.kafka_address.clone().unwrap_or_default(),
        ),
    ];
    Ok(variables
        .map(|(name, value)| (name.to_owned(), value))
        .into())
}
