//! The workers of `dev`: creates a token and runs workers w1..wN in this process. Their tasks and
//! proxies end with the process, however it ends.

use crate::worker::{self, ExecutorOptions};
use ::worker::network::{NetworkConfig, NetworkMode};
use ::worker::{RunningWorker, WorkerConfig};
use access::Command;
use base::config::MemberConfig;
use cli::Error;
use manager_api::Handle;
use rt::{Clock, TaskGroup, real};
use service::spec::Amounts;
use std::path::Path;
use std::time::Duration;
use worker_protocol::report::MachineInfo;

/// Lifetime of the token. The workers join immediately.
const TOKEN_TTL: Duration = Duration::from_secs(600);
/// Timeout for creating the token.
const TOKEN_WAIT: Duration = Duration::from_secs(10);

/// Maximum grace period of a task, because the user waits for it after Ctrl-C.
const GRACE_MAX: Duration = Duration::from_secs(5);
/// Maximum time to stop all workers and their tasks.
const STOP_MAX: Duration = Duration::from_secs(15);

/// Listen address of a worker. Its published ports answer on another address: 127.0.0.2 for w2.
pub(crate) fn address(number: u16, base: u16) -> String {
    format!("127.0.0.1:{}", base + 200 + number)
}

/// Creates a token and starts `count` workers, which share the capacity of the machine.
pub(crate) async fn start(
    count: u16,
    base: u16,
    handle: &Handle,
    members: &[MemberConfig],
    home: &Path,
    log: &str,
) -> Result<Vec<RunningWorker>, Error> {
    if count == 0 {
        return Ok(Vec::new());
    }
    let token = token(handle).await?;
    let host = real::host();
    let share = |amount: u64| (amount / u64::from(count)).max(1);
    // These workers are not restarted. A task that survived a `kill -9` of this program would have
    // no owner.
    let means = ExecutorOptions {
        ends_with_program: true,
        log: log.to_owned(),
        network: NetworkConfig {
            mode: NetworkMode::BridgeOrHost,
            has_publish_address: false,
        },
        ..ExecutorOptions::default()
    };
    let mut workers = Vec::new();
    for number in 1..=count {
        let name = format!("w{number}");
        let (key, value) = machine::MANAGER_LABEL;
        let role = (number == 1).then(|| (key.to_owned(), value.to_owned()));
        let config = WorkerConfig {
            machine: MachineInfo {
                name: name.clone(),
                labels: role.into_iter().collect(),
                capacity: Amounts {
                    cpu_milli: share(host.cpu_milli),
                    memory_bytes: share(host.memory_bytes),
                },
                ..MachineInfo::default()
            },
            join: members.iter().map(|member| member.http.clone()).collect(),
            token: Some(token.clone()),
            data_dir: home.join(name),
            listen: address(number, base),
            hosts: Vec::new(),
            publish_host: format!("127.0.0.{number}"),
            task_ports: ::worker::config::TASK_PORTS,
            reserved_ports: Vec::new(),
        };
        let (worker, _) = worker::start(config, &means).await?;
        real::raise_open_files();
        workers.push(worker);
    }
    Ok(workers)
}

/// Stops the workers and their tasks concurrently, within [`STOP_MAX`].
pub(crate) async fn stop(workers: Vec<RunningWorker>, clock: &Clock) {
    let tasks = TaskGroup::default();
    for worker in workers {
        tasks.spawn_unfinished(async move { worker.stop_with_tasks(GRACE_MAX).await });
    }
    let stopping = clock.timeout(STOP_MAX, tasks.finish()).await;
    if stopping.is_err() {
        tracing::error!("some tasks are still running: look for SEAWORTHY_MARK in /proc/*/environ");
    }
}

/// Creates a token in the cluster.
async fn token(handle: &Handle) -> Result<String, Error> {
    let secret = real::secret().map_err(|error| Error::local(error.to_string(), ""))?;
    let token = format!("swt-{secret}");
    let create = Command::TokenCreate {
        hash: access::token_hash(&token),
        ttl_ms: u64::try_from(TOKEN_TTL.as_millis()).unwrap_or(u64::MAX),
        role: access::TokenRole::Worker,
    };
    match handle.command(&create, Some(TOKEN_WAIT)).await {
        Ok(_) => Ok(token),
        Err(error) => Err(Error::local(
            format!("cannot create a token for the workers: {error}"),
            "start again with --log info",
        )),
    }
}
