//! The process of a task in a live run. It behaves like a simulated task. The program is
//! `storm-live` itself, with another subcommand.
//!
//! [`TaskLauncher::convert`] converts a scenario's service specification to one that real workers
//! can run. The task process sends its events to the [recorder](crate::process_recorder), one JSON
//! line each. The end of the connection shows the end of the process, so a kill is seen too. The
//! process ends when the recorder ends, so no task outlives the run.
//!
//! A healthy process writes its id to a file in its directory, and the health check is a shell
//! command that reads the file. The process holds file locks for its task number and for its
//! single-writer volumes. So the kernel detects two processes that use one at the same time, and no
//! timestamps have to be compared.

use anyhow::{Context, Result, bail};
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};
use service::Spec;
use service::spec::HealthCheck;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep_until};
use workloads::behaviour::{Behaviour, End};
use workloads::ledger::{DONE, STOPPED};

/// Subcommand of `storm live` that runs a task.
pub(crate) const VERB: &str = "as-task";
/// Environment variables with the recorder's address, the lock directory and the task's
/// single-writer volumes.
const RECORDER_VAR: &str = "LIVE_RECORDER";
const LOCKS_VAR: &str = "LIVE_LOCKS";
const VOLUMES_VAR: &str = "LIVE_VOLUMES";
/// Environment variables that the worker sets for every task.
const SERVICE: &str = "SEAWORTHY_SERVICE";
const SLOT: &str = "SEAWORTHY_SLOT";
const MARK: &str = "SEAWORTHY_MARK";
/// File with the process id of a healthy task.
const HEALTHY: &str = "healthy";
/// A program that does not exist, for tasks that no worker can run.
const MISSING_PROGRAM: &str = "/nowhere/no-such-program";
/// Default time from the stop signal to the end.
const STOP_DEFAULT: Duration = Duration::from_millis(50);
/// Exit codes of a task that crashes, and of one without a recorder.
const CRASHED: u8 = 1;
const EXIT_NO_RECORDER: u8 = 3;

/// Messages from a task to the recorder.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub(crate) enum TaskMessage {
    /// The process has started.
    Started(TaskIdentity),
    /// Health checks succeed from now on.
    Ready,
    /// The process got a stop signal.
    StopRequested,
    /// The process ends now.
    Ended { reason: String },
}

/// Identity of a task process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TaskIdentity {
    /// Name of the worker.
    pub(crate) host: String,
    pub(crate) service: String,
    pub(crate) slot: u64,
    /// Task number.
    pub(crate) task: u64,
    pub(crate) attempt: u32,
    pub(crate) pid: u32,
    /// Time from the start until health checks succeed, milliseconds; zero without checks.
    pub(crate) ready_after_ms: u64,
    /// Single-writer volumes.
    pub(crate) volumes: Vec<String>,
    /// Locks that another process already held.
    pub(crate) shared: Vec<String>,
}

/// Settings for task processes.
#[derive(Clone, Debug)]
pub(crate) struct TaskLauncher {
    /// Path of the `storm-live` program.
    pub(crate) program: PathBuf,
    /// Address of the recorder.
    pub(crate) recorder: SocketAddr,
    /// Directory of lock files.
    pub(crate) locks: PathBuf,
}

impl TaskLauncher {
    /// Converts a specification for simulated workers to one for real workers.
    pub(crate) fn convert(&self, spec: &Spec) -> Result<Spec> {
        let behaviour = Behaviour::parse(&spec.command).map_err(anyhow::Error::msg)?;
        if let Some(why) = unsupported_reason(&spec.command) {
            bail!("{}: {why}", spec.name);
        }
        let mut cast = spec.clone();
        let program = match behaviour.refused {
            Some(_) => MISSING_PROGRAM.to_owned(),
            None => self.program.display().to_string(),
        };
        cast.command = vec![program, VERB.to_owned()];
        cast.command.extend(spec.command.iter().cloned());
        let alone = spec.volumes.iter().filter(|mount| !mount.shared);
        let alone: Vec<&str> = alone.map(|mount| mount.volume.as_str()).collect();
        cast.env.extend([
            (RECORDER_VAR.to_owned(), self.recorder.to_string()),
            (LOCKS_VAR.to_owned(), self.locks.display().to_string()),
            (VOLUMES_VAR.to_owned(), alone.join(",")),
        ]);
        if let Some(health) = &mut cast.health {
            health.check = check(behaviour.flaky);
        }
        Ok(cast)
    }
}

/// Builds a health check that succeeds while the process is healthy. `flaky` is the chance that it
/// fails anyway.
fn check(flaky: f64) -> HealthCheck {
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a chance of 65,536"
    )]
    let bound = (flaky * 65_536.0) as u32;
    let dice =
        format!("[ \"$(od -An -N2 -tu2 /dev/urandom | tr -d ' ')\" -lt {bound} ] && exit 1; ");
    let dice = if bound == 0 { String::new() } else { dice };
    let line = format!("{dice}read -r pid <{HEALTHY} && kill -0 \"$pid\"");
    HealthCheck::Exec {
        command: vec!["/bin/sh".to_owned(), "-c".to_owned(), line],
    }
}

/// Why real workers cannot run a command of a scenario; `None` if they can.
pub(crate) fn unsupported_reason(command: &[String]) -> Option<&'static str> {
    let word = |word: &str| command.iter().any(|argument| argument == word);
    if word("refuse-on") {
        return Some("all workers are on one machine and have the same programs");
    }
    [
        "prepare-fails",
        "start-fails",
        "prepare-takes",
        "start-takes",
    ]
    .into_iter()
    .any(word)
    .then_some("how long a process takes to start, and whether that fails, cannot be controlled")
}

/// Runs this process as a task. `argv` is the command in the scenario.
pub(crate) fn run(argv: &[String]) -> ExitCode {
    let played = || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(run_task(argv))
    };
    match played() {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::from(EXIT_NO_RECORDER)
        }
    }
}

/// Runs the task until it ends. Returns the exit code.
async fn run_task(argv: &[String]) -> Result<u8> {
    let start = Instant::now();
    let behaviour = Behaviour::parse(argv).map_err(anyhow::Error::msg)?;
    let mut terminate = signal(SignalKind::terminate())?;
    let env: BTreeMap<String, String> = std::env::vars().collect();
    let var = |name: &str| env.get(name).with_context(|| format!("{name} is not set"));
    let (begins, _locks) = identify(&behaviour, &env)?;
    fs::remove_file(HEALTHY).ok(); // An earlier attempt may have left it.
    let mut recorder = TcpStream::connect(var(RECORDER_VAR)?).await?;
    println!(
        "task {} attempt {} of {}: {}",
        begins.task,
        begins.attempt,
        begins.service,
        argv.join(" ")
    );
    send_message(&mut recorder, &TaskMessage::Started(begins)).await?;
    let at = |after: Option<Duration>| after.map(|after| start + after);
    let mut healthy = at(Some(behaviour.healthy_from));
    let mut unhealthy = at(behaviour.unhealthy_from);
    let ends = at(behaviour.end.map(|(after, _)| after));
    let mut stops: Option<Instant> = None;
    let mut nothing = [0];
    loop {
        tokio::select! {
            biased; // Handle the stop signal first.
            _ = terminate.recv() => {
                send_message(&mut recorder, &TaskMessage::StopRequested).await?;
                if !behaviour.ignores_term {
                    stops.get_or_insert(Instant::now() + behaviour.stop.unwrap_or(STOP_DEFAULT));
                }
            }
            _ = recorder.read(&mut nothing) => return Ok(EXIT_NO_RECORDER),
            () = wait_until(stops) => return report_end(&mut recorder, STOPPED, 0).await,
            () = wait_until(ends) => return end_by_itself(&mut recorder, behaviour.end).await,
            () = wait_until(unhealthy) => {
                unhealthy = None;
                fs::remove_file(HEALTHY)?;
            }
            () = wait_until(healthy) => {
                healthy = None;
                fs::write(HEALTHY, format!("{}\n", std::process::id()))?;
                send_message(&mut recorder, &TaskMessage::Ready).await?;
            }
        }
    }
}

/// Sleeps until `at`, or for ever if there is none.
async fn wait_until(at: Option<Instant>) {
    match at {
        Some(at) => sleep_until(at).await,
        None => std::future::pending().await,
    }
}

/// Determines the identity of this process and takes its locks.
fn identify(
    behaviour: &Behaviour,
    env: &BTreeMap<String, String>,
) -> Result<(TaskIdentity, Vec<File>)> {
    let var = |name: &str| {
        env.get(name)
            .with_context(|| format!("{name} is not set: only `storm live` starts this command"))
    };
    let (dir, task, attempt) = parse_mark(var(MARK)?)
        .with_context(|| format!("{MARK}={} is not a valid mark", env[MARK]))?;
    let volumes: Vec<String> = var(VOLUMES_VAR)?
        .split(',')
        .filter(|volume| !volume.is_empty())
        .map(str::to_owned)
        .collect();
    let mut begins = TaskIdentity {
        host: worker_name(dir),
        service: var(SERVICE)?.clone(),
        slot: var(SLOT)?.parse().context(SLOT)?,
        task,
        attempt,
        pid: std::process::id(),
        ready_after_ms: u64::try_from(behaviour.healthy_from.as_millis()).unwrap_or(u64::MAX),
        volumes,
        shared: Vec::new(),
    };
    let mut locks = Vec::new();
    let own = format!("task {task}");
    let names = begins
        .volumes
        .iter()
        .map(|volume| format!("volume {volume}"));
    for name in names.chain([own]) {
        let file = File::create(Path::new(var(LOCKS_VAR)?).join(&name))?;
        if flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
            begins.shared.push(name);
        }
        locks.push(file);
    }
    Ok((begins, locks))
}

/// Parses worker directory, task and attempt from a mark.
fn parse_mark(mark: &str) -> Option<(&str, u64, u32)> {
    let (dir, attempt) = mark.rsplit_once('#')?;
    let (task, attempt) = attempt.split_once('.')?;
    Some((dir, task.parse().ok()?, attempt.parse().ok()?))
}

/// Returns the worker's name from its data directory, such as `…/w1/data`.
fn worker_name(dir: &str) -> String {
    let home = Path::new(dir).parent().and_then(Path::file_name);
    home.map(|name| name.to_string_lossy().into_owned())
        .unwrap_or_default()
}

/// Ends the process as its command says.
async fn end_by_itself(recorder: &mut TcpStream, end: Option<(Duration, End)>) -> Result<u8> {
    match end {
        Some((_, End::Crash)) => report_end(recorder, "crashed", CRASHED).await,
        Some((_, End::Oom)) => {
            let why = "out of memory".to_owned();
            send_message(recorder, &TaskMessage::Ended { reason: why }).await?;
            // Imitates the kernel's out-of-memory killer. SIGKILL cannot fail on the own process.
            let own = rustix::process::getpid();
            rustix::process::kill_process(own, rustix::process::Signal::KILL)?;
            std::future::pending().await
        }
        Some((_, End::Done)) | None => report_end(recorder, DONE, 0).await,
    }
}

/// Sends the last message and returns the exit code.
async fn report_end(recorder: &mut TcpStream, why: &str, code: u8) -> Result<u8> {
    fs::remove_file(HEALTHY).ok(); // The file is missing if the task was never healthy.
    let why = why.to_owned();
    send_message(recorder, &TaskMessage::Ended { reason: why }).await?;
    Ok(code)
}

/// Sends one message to the recorder.
async fn send_message(recorder: &mut TcpStream, line: &TaskMessage) -> Result<()> {
    let mut text = serde_json::to_string(line)?;
    text.push('\n');
    Ok(recorder.write_all(text.as_bytes()).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stage() -> TaskLauncher {
        TaskLauncher {
            program: PathBuf::from("/bin/storm-live"),
            recorder: "127.0.0.1:9".parse().expect("it is an address"),
            locks: PathBuf::from("/tmp/locks"),
        }
    }

    #[test]
    fn simulated_task_is_converted_for_real_workers() {
        let mut spec = Spec::new("web", &["sim", "slow-start", "1s"]);
        spec.health = serde_json::from_str(r#"{"check":{"tcp":{"port":80}}}"#).expect("it is one");
        let cast = stage().convert(&spec).expect("it is possible");
        let argv = ["/bin/storm-live", VERB, "sim", "slow-start", "1s"];
        assert_eq!(cast.command, argv);
        assert_eq!(cast.env[RECORDER_VAR], "127.0.0.1:9");
        let check = cast.health.expect("it has one").check;
        assert!(matches!(check, HealthCheck::Exec { command } if command[2].contains("kill -0")));
    }

    #[test]
    fn unsupported_command_is_an_error() {
        let spec = Spec::new("web", &["sim", "start-fails", "0.5"]);
        let error = stage()
            .convert(&spec)
            .expect_err("the command is not supported");
        assert!(
            error
                .to_string()
                .starts_with("web: how long a process takes")
        );
        let spec = Spec::new("web", &["sleep", "5"]);
        assert!(stage().convert(&spec).is_err());
        let spec = Spec::new("web", &["sim", "refuse"]);
        let cast = stage()
            .convert(&spec)
            .expect("a missing program is possible");
        assert_eq!(cast.command[0], MISSING_PROGRAM);
    }

    #[test]
    fn mark_is_parsed() {
        let mark = parse_mark("/tmp/storm#1/w2/data#17.3").expect("it is one");
        assert_eq!(mark, ("/tmp/storm#1/w2/data", 17, 3));
        assert_eq!(worker_name(mark.0), "w2");
        assert_eq!(parse_mark("/tmp/w2"), None);
    }
}
