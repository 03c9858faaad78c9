//! `worker start`: runs a worker and handles its signals.
//!
//! TERM and INT stop it gracefully; its tasks keep running unless `--stop-tasks` is set. QUIT is
//! for a shutdown of the machine: tasks move to other workers if they can, and the others stop.
//! A second TERM or INT ends the process immediately. The tasks survive that, too:
//! the worker takes them over at the next start. The same holds for its proxy. A manager can
//! request a restart: the worker stops gracefully without its tasks, and then runs the installed
//! program. A signal cancels a restart that still waits for tasks with a lease.

use crate::crashes::Crashes;
use crate::os::{self, StopSignals};
use crate::volumes::LocalHost;
use crate::{logs, restart};
use base::config::LogFormat;
use base::knobs::Knobs;
use cli::daemons::worker::WorkerOptions;
use cli::{Error, Exit};
use rt::process::ContainerRuntime;
use rt::real;
use rustix::process::{Resource, WaitOptions, getrlimit, setrlimit, wait};
use service::spec::Amounts;
use service::status::HANDOVER_MS_MAX;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::SignalKind;
use worker::container::{ContainerConfig, ContainerExecutor};
use worker::executor::Executor;
use worker::network::NetworkConfig;
use worker::process::ProcessExecutor;
use worker::{ProxyHandle, RunningWorker, WorkerConfig};

/// Runs a worker until a signal stops it.
pub(crate) async fn run(run: WorkerOptions) -> Result<Exit, Error> {
    logs::init(&run.log, LogFormat::Text, None)?;
    let (mut stop, mut quit) = (StopSignals::new()?, os::catch(SignalKind::quit())?);
    let means = ExecutorOptions {
        network: run.network,
        runtime: run.runtime,
        disk_reserve_bytes: run.disk_reserve_bytes,
        registry_credentials: run.registry_credentials,
        image_bytes_max: run.image_bytes_max,
        secrets_dir: run.secrets_dir,
        ends_with_program: false,
        log: run.log,
    };
    // After a restart, the children of the previous program are children of this one. The worker
    // awaits only the tasks that it takes over.
    while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
    let files_at_start = getrlimit(Resource::Nofile);
    crate::machine::follow_address(&run.config.data_dir, &run.config.listen).await?;
    crate::machine::start_agent(&run.config.data_dir)?;
    let (worker, crashes) = start(run.config, &means).await?;
    crashes.arm();
    // After the start, which has recorded the original limit for the tasks. A task uses up to three
    // file descriptors of its worker.
    let open_files = real::raise_open_files();
    tracing::info!(http = worker.http_address, open_files, "worker started");
    let ready_to_restart = async {
        worker.restart_requested().await;
        tracing::info!("restart requested");
        worker.stop_leased_tasks().await;
    };
    let mut is_shutdown = false;
    let (stop_tasks, restarts) = tokio::select! {
        biased; // A worker that has ended needs no signal.
        () = worker.ended() => return Err(Error::local("the worker has stopped", "see its log")),
        _ = stop.next() => (run.stop_tasks, false),
        _ = quit.recv() => {
            is_shutdown = true;
            (true, false)
        }
        () = ready_to_restart => (false, true),
    };
    tracing::info!(stop_tasks, restarts, "stopping");
    crashes.clear();
    let stopping = async {
        if is_shutdown {
            worker
                .hand_over(Duration::from_millis(HANDOVER_MS_MAX))
                .await;
        }
        if stop_tasks {
            worker.stop_with_tasks(Duration::MAX).await
        } else {
            worker.stop().await
        }
    };
    tokio::select! {
        biased; // A graceful stop counts.
        () = stopping => {}
        _ = stop.next() => return Err(forced_stop()),
    }
    if !restarts {
        return Ok(Exit::Ok);
    }
    // The next program gives its tasks the limit that it finds. Lowering a limit does not fail.
    setrlimit(Resource::Nofile, files_at_start).ok();
    let args = without_token_file(std::env::args().skip(1)).into_iter();
    let hint = "its tasks keep running; start the worker";
    Err(restart::run_installed_program(args, hint))
}

/// A worker that has joined needs no token, and the file may be gone, or be standard input.
fn without_token_file(mut args: impl Iterator<Item = String>) -> Vec<String> {
    let mut kept = Vec::new();
    while let Some(word) = args.next() {
        if word == "--token-file" {
            args.next();
        } else if !word.starts_with("--token-file=") {
            kept.push(word);
        }
    }
    kept
}

/// How a worker runs tasks.
#[derive(Debug)]
pub(crate) struct ExecutorOptions {
    pub(crate) network: NetworkConfig,
    /// Container runtime [default: the first one found].
    pub(crate) runtime: Option<PathBuf>,
    /// File with registry credentials.
    pub(crate) registry_credentials: Option<PathBuf>,
    /// Maximum size of an unpacked image, bytes.
    pub(crate) image_bytes_max: u64,
    pub(crate) disk_reserve_bytes: Option<u64>,
    /// Directory for the secrets of tasks.
    pub(crate) secrets_dir: PathBuf,
    /// Whether tasks and proxy end with this process, however it ends.
    pub(crate) ends_with_program: bool,
    /// Log filter of the proxy.
    pub(crate) log: String,
}

impl Default for ExecutorOptions {
    fn default() -> Self {
        ExecutorOptions {
            network: NetworkConfig::default(),
            runtime: None,
            registry_credentials: None,
            disk_reserve_bytes: None,
            image_bytes_max: worker::container::IMAGE_BYTES_MAX,
            secrets_dir: worker::files::secret_files::BASE.into(),
            ends_with_program: false,
            log: "info".to_owned(),
        }
    }
}

/// Starts a worker that runs tasks as processes of this machine and, if there is a container
/// runtime, as containers.
pub(crate) async fn start(
    mut config: WorkerConfig,
    means: &ExecutorOptions,
) -> Result<(RunningWorker, Crashes), Error> {
    let knobs = Knobs::default();
    let called = config.machine.name.clone();
    let wrong = |error: &dyn std::fmt::Display| {
        Error::local(format!("worker {called} cannot start: {error}"), "")
    };
    let mut env = real::env_with_keeper(&config.machine.name).map_err(|error| wrong(&error))?;
    let crashes = Crashes::read(&config.data_dir, env.clock.wall_ms());
    env.process.crashes_ms.clone_from(&crashes.times_ms);
    let host = real::host();
    let dir = std::path::absolute(&config.data_dir).map_err(|error| wrong(&error))?;
    let (machine, name) = (&mut config.machine, config.data_dir.display().to_string());
    machine.platform = host.platform.clone();
    let runtime = container_runtime(means.runtime.as_deref()).map_err(|error| wrong(&error))?;
    machine.containers = runtime.is_some();
    let given = |configured: u64, has: u64| if configured == 0 { has } else { configured };
    machine.capacity = Amounts {
        cpu_milli: given(machine.capacity.cpu_milli, host.cpu_milli),
        memory_bytes: given(machine.capacity.memory_bytes, host.memory_bytes),
    };
    config.data_dir = dir.clone();
    let proxy = proxy_supervisor(&env, &config, means).map_err(|error| wrong(&error))?;
    let networking = bridge::networking(&env, &config, &means.network, &proxy).await;
    let networking = networking.map_err(|error| wrong(&error))?;
    let mut process = ProcessExecutor::new(&env, dir, &knobs)
        .with_networking(networking)
        .with_secrets_dir(&means.secrets_dir);
    if means.ends_with_program {
        process = process.kill_tasks_on_exit();
    }
    let executor: Arc<dyn Executor> = match runtime {
        None => Arc::new(process),
        Some(runtime) => {
            tracing::info!(program = %runtime.program.display(), "using container runtime");
            let containers = ContainerConfig {
                runtime,
                images: registry::images(means.registry_credentials.as_deref())
                    .map_err(|error| wrong(&error))?,
                platform: host.platform,
                image_bytes_max: means.image_bytes_max,
            };
            // This path stays valid when an upgrade replaces the file.
            let shim = format!("/proc/{}/exe", std::process::id());
            let executor = ContainerExecutor::new(&env, process, containers).with_shim(shim);
            Arc::new(executor.with_disk_reserve(means.disk_reserve_bytes))
        }
    };
    let proxy: Arc<dyn ProxyHandle> = Arc::new(proxy);
    let mounter = mounter::new(&env, Arc::new(LocalHost::new(&config, means)));
    let started =
        worker::start_with_mounter(env, config, knobs, executor, Some(proxy), Some(mounter)).await;
    started
        .map(|worker| (worker, crashes))
        .map_err(|error| Error::local(format!("the worker in {name} cannot start: {error}"), ""))
}

/// Finds the container runtime.
#[expect(
    clippy::disallowed_methods,
    reason = "PATH is a setting of the operating system"
)]
pub(crate) fn container_runtime(named: Option<&Path>) -> std::io::Result<Option<ContainerRuntime>> {
    let path = std::env::var("PATH").unwrap_or_default();
    real::container_runtime(named, &path)
}

/// Supervises the proxy's process, which also runs the network of containers.
fn proxy_supervisor(
    env: &rt::Env,
    worker: &WorkerConfig,
    means: &ExecutorOptions,
) -> std::io::Result<bridge::Supervisor> {
    let advertised = if worker.machine.address.is_empty() {
        &worker.listen
    } else {
        &worker.machine.address
    };
    let options = bridge::ProxyOptions {
        dir: worker.data_dir.clone(),
        publish_host: worker.publish_host.clone(),
        log: means.log.clone(),
        ends_with_worker: means.ends_with_program,
        allows_loopback: base::config::is_loopback_address(advertised),
    };
    let is_dual_stack = !means.network.has_publish_address;
    bridge::Supervisor::new(env, options, &worker.listen, is_dual_stack)
}

/// Runs the proxy of the worker that has started this process.
pub(crate) async fn run_proxy(arguments: &[String]) -> std::io::Result<()> {
    let options = bridge::ProxyOptions::parse(arguments)?;
    let logging = logs::init(&options.log, LogFormat::Text, None);
    logging.map_err(|error| std::io::Error::other(error.to_string()))?;
    bridge::run_proxy(options, arguments).await
}

fn forced_stop() -> Error {
    Error::local(
        "a second signal stopped the worker before it had shut down",
        "its tasks keep running; the worker adopts them at the next start",
    )
}

#[cfg(test)]
mod tests {
    use super::without_token_file;

    #[test]
    fn a_restart_does_not_read_the_token_file_again() {
        for flag in ["--token-file -", "--token-file=/run/token"] {
            let line = format!("worker start {flag} --name w1");
            let kept = without_token_file(line.split(' ').map(str::to_owned));
            assert_eq!(kept.join(" "), "worker start --name w1");
        }
    }
}
