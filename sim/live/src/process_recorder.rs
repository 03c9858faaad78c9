//! Records every process of every task in a live run, for the checks.
//!
//! Each task process keeps a connection open while it lives. When the connection ends, the process
//! has ended, even if it was killed. The last message says why. Processes also hold file locks. If
//! a new process gets a lock, no earlier process holds it any more. Earlier processes with that
//! lock are then marked as ended first, so that two ends received in the wrong order do not look
//! like an overlap. If a new process does not get a lock, the run fails.

use crate::clock::RunClock;
use crate::report::RunLog;
use crate::task::{TaskIdentity, TaskMessage};
use anyhow::Result;
use base::types::TaskId;
use rustix::process::{Pid, Signal, kill_process};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use workloads::ledger::{KILLED, TaskProcess};

#[derive(Default)]
struct Processes {
    /// All processes, in order of their start.
    runs: Vec<TaskProcess>,
    /// Process ids of running processes, by their index in `runs`.
    running: BTreeMap<usize, u32>,
    /// Hosts without power. No process may start there.
    hosts_without_power: BTreeSet<String>,
    is_over: bool,
}

/// The recorder. Clones share the same state.
#[derive(Clone)]
pub(crate) struct ProcessRecorder {
    clock: RunClock,
    /// Where failures are reported.
    run_log: RunLog,
    processes: Arc<Mutex<Processes>>,
    pub(crate) address: SocketAddr,
    /// The listener task.
    listener: Arc<JoinHandle<()>>,
}

impl ProcessRecorder {
    /// Starts to listen.
    pub(crate) async fn start(clock: RunClock, run_log: RunLog) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let known = Arc::new(Mutex::new(Processes::default()));
        let accepting = {
            let (known, run_log) = (Arc::clone(&known), run_log.clone());
            tokio::spawn(async move {
                loop {
                    let Ok((stream, _)) = listener.accept().await else {
                        run_log.fail(
                            "the process recorder accepts no connections any more".to_owned(),
                        );
                        return;
                    };
                    let (known, run_log) = (Arc::clone(&known), run_log.clone());
                    tokio::spawn(
                        async move { record_process(stream, clock, &known, &run_log).await },
                    );
                }
            })
        };
        Ok(ProcessRecorder {
            clock,
            run_log,
            processes: known,
            address,
            listener: Arc::new(accepting),
        })
    }

    fn lock(&self) -> MutexGuard<'_, Processes> {
        lock(&self.processes)
    }

    /// Returns all processes so far.
    pub(crate) fn runs(&self) -> Vec<TaskProcess> {
        self.lock().runs.clone()
    }

    /// Simulates a power loss of a worker's machine: kills all its task processes. New ones are
    /// killed until [`ProcessRecorder::restore_power`].
    pub(crate) fn lose_power(&self, host: &str) {
        let mut known = self.lock();
        known.hosts_without_power.insert(host.to_owned());
        let now = self.clock.now();
        for place in known.running_on(host) {
            kill(known.running[&place]);
            known.end_process(place, now, "the machine lost power");
            let run = &known.runs[place];
            let text = format!("task {}.{} ends with its machine", run.task, run.attempt);
            self.run_log.line(now, host, &text);
        }
    }

    /// Ends the power loss of a machine.
    pub(crate) fn restore_power(&self, host: &str) {
        self.lock().hosts_without_power.remove(host);
    }

    /// Kills all running processes and those that start later. The record stays as it is.
    pub(crate) fn stop(&self) {
        let mut known = self.lock();
        known.is_over = true;
        known.running.values().for_each(|pid| kill(*pid));
        known.running.clear();
    }

    /// Sets the service version of each process, from the managers' data.
    pub(crate) fn set_versions(&self, versions: &BTreeMap<TaskId, u64>) {
        for run in &mut self.lock().runs {
            run.version = versions.get(&run.task).copied().unwrap_or(run.version);
        }
    }

    #[cfg(test)]
    fn failures(&self) -> Vec<String> {
        self.run_log.data().failures
    }
}

impl Drop for ProcessRecorder {
    /// The last clone stops listening.
    fn drop(&mut self) {
        if Arc::strong_count(&self.listener) == 1 {
            self.stop();
            self.listener.abort();
        }
    }
}

fn lock(known: &Mutex<Processes>) -> MutexGuard<'_, Processes> {
    known.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Sends SIGKILL. The process exists, because its connection is open.
fn kill(pid: u32) {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
    if let Some(pid) = pid {
        // The process may be ending at this moment.
        kill_process(pid, Signal::KILL).ok();
    }
}

/// Reads the messages of one process until it ends.
async fn record_process(
    stream: TcpStream,
    clock: RunClock,
    known: &Mutex<Processes>,
    run_log: &RunLog,
) {
    let mut lines = BufReader::new(stream).lines();
    let Some(TaskMessage::Started(begins)) = next_message(&mut lines).await else {
        return; // The process was killed before its first message.
    };
    let (host, name) = (begins.host.clone(), describe(&begins));
    let Some(place) = lock(known).start_process(begins, clock.now(), run_log) else {
        return; // Dropping the connection ends the process.
    };
    run_log.line(clock.now(), &host, &format!("{name} starts"));
    let mut why = KILLED.to_owned();
    while let Some(line) = next_message(&mut lines).await {
        match line {
            TaskMessage::Started(_) => {}
            TaskMessage::Ready => lock(known).ready(place, clock.now()),
            TaskMessage::StopRequested => lock(known).request_stop(place, clock.now()),
            TaskMessage::Ended { reason } => why = reason,
        }
    }
    let mut known = lock(known);
    if !known.is_over {
        known.end_process(place, clock.now(), &why);
        run_log.line(clock.now(), &host, &format!("{name} ends: {why}"));
    }
}

/// Reads the next message; `None` when the process has ended.
async fn next_message(lines: &mut Lines<BufReader<TcpStream>>) -> Option<TaskMessage> {
    let line = lines.next_line().await.ok()??;
    serde_json::from_str(&line).ok()
}

/// Describes a process.
fn describe(begins: &TaskIdentity) -> String {
    let TaskIdentity {
        task,
        attempt,
        service,
        slot,
        ..
    } = begins;
    format!("task {task}.{attempt} of {service} slot {slot}")
}

impl Processes {
    /// Returns the indexes of the running processes on `host`.
    fn running_on(&self, host: &str) -> Vec<usize> {
        let there = self.running.keys().copied();
        there
            .filter(|place| self.runs[*place].host == host)
            .collect()
    }

    /// Records a new process and returns its index. Returns `None` if the process must end
    /// immediately.
    fn start_process(
        &mut self,
        begins: TaskIdentity,
        now: Duration,
        run_log: &RunLog,
    ) -> Option<usize> {
        if self.is_over || self.hosts_without_power.contains(&begins.host) {
            kill(begins.pid);
            return None;
        }
        for lock in &begins.shared {
            let process = describe(&begins);
            let host = &begins.host;
            run_log.fail(format!(
                "held_twice: {process} on {host} started while another process still held {lock}"
            ));
        }
        self.end_previous_holders(&begins, now);
        let place = self.runs.len();
        self.running.insert(place, begins.pid);
        self.runs.push(TaskProcess {
            host: begins.host,
            task: TaskId(begins.task),
            attempt: begins.attempt,
            service: begins.service,
            slot: begins.slot,
            version: 0,
            volumes: begins.volumes,
            // Only the simulator sees leases.
            needs_lease: false,
            ports: Vec::new(),
            reserved: service::spec::Amounts::default(),
            started: now,
            ready_after: Duration::from_millis(begins.ready_after_ms),
            stop_requested: None,
            // Live runs do not remove workers by force.
            declared_dead: None,
            ended: None,
            reason: String::new(),
        });
        Some(place)
    }

    /// Marks processes as ended whose lock the new process holds. Their end may not have been
    /// received yet.
    fn end_previous_holders(&mut self, begins: &TaskIdentity, now: Duration) {
        let got = |lock: String| !begins.shared.contains(&lock);
        let runs = self.runs.iter_mut().filter(|run| run.ended.is_none());
        for run in runs {
            let same_task = run.task == TaskId(begins.task) && got(format!("task {}", begins.task));
            let mut volumes = run.volumes.iter();
            let same_volume = volumes
                .any(|volume| begins.volumes.contains(volume) && got(format!("volume {volume}")));
            if same_task || same_volume {
                run.ended = Some(now);
            }
        }
    }

    /// Records that the process is ready.
    fn ready(&mut self, place: usize, now: Duration) {
        let run = &mut self.runs[place];
        run.ready_after = now.saturating_sub(run.started);
    }

    /// Records the stop signal.
    fn request_stop(&mut self, place: usize, now: Duration) {
        self.runs[place].stop_requested.get_or_insert(now);
    }

    /// Records the end of a process, once.
    fn end_process(&mut self, place: usize, now: Duration, why: &str) {
        if self.running.remove(&place).is_none() {
            return;
        }
        let run = &mut self.runs[place];
        run.ended.get_or_insert(now);
        why.clone_into(&mut run.reason);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt;

    /// A process id that the kernel never assigns.
    const NO_PID: u32 = 0x3fff_ffff;

    fn begins(task: u64, host: &str) -> TaskIdentity {
        TaskIdentity {
            host: host.to_owned(),
            service: "db".to_owned(),
            task,
            attempt: 1,
            pid: NO_PID,
            volumes: vec!["data".to_owned()],
            ..TaskIdentity::default()
        }
    }

    async fn recorder() -> ProcessRecorder {
        let started = ProcessRecorder::start(RunClock::start(), RunLog::default()).await;
        started.expect("loopback can be listened on")
    }

    /// Connects and sends messages.
    async fn send_messages(recorder: &ProcessRecorder, lines: &[TaskMessage]) -> TcpStream {
        let mut stream = TcpStream::connect(recorder.address)
            .await
            .expect("the recorder listens");
        for line in lines {
            let text = serde_json::to_string(line).expect("it is data") + "\n";
            stream
                .write_all(text.as_bytes())
                .await
                .expect("the recorder listens");
        }
        stream
    }

    /// Waits until `holds` returns true for the record.
    async fn until(recorder: &ProcessRecorder, holds: impl Fn(&[TaskProcess]) -> bool) {
        for _ in 0..1_000 {
            if holds(&recorder.runs()) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("timeout: {:?}", recorder.runs());
    }

    #[tokio::test]
    async fn process_ends_with_its_connection_and_its_last_message_is_the_reason() {
        let recorder = recorder().await;
        let connection = send_messages(
            &recorder,
            &[
                TaskMessage::Started(begins(1, "w1")),
                TaskMessage::StopRequested,
            ],
        )
        .await;
        until(&recorder, |runs| {
            runs.iter().any(|run| run.stop_requested.is_some())
        })
        .await;
        assert_eq!(recorder.runs()[0].ended, None);
        drop(connection);
        until(&recorder, |runs| runs[0].reason == KILLED).await;
        let why = "done".to_owned();
        send_messages(
            &recorder,
            &[
                TaskMessage::Started(begins(2, "w1")),
                TaskMessage::Ended { reason: why },
            ],
        )
        .await;
        until(&recorder, |runs| {
            runs.len() == 2 && runs[1].reason == "done"
        })
        .await;
        assert!(recorder.failures().is_empty());
    }

    #[tokio::test]
    async fn acquired_lock_ends_its_last_holder_and_missing_lock_fails_the_run() {
        let recorder = recorder().await;
        let _one = send_messages(&recorder, &[TaskMessage::Started(begins(1, "w1"))]).await;
        until(&recorder, |runs| runs.len() == 1).await;
        let _two = send_messages(&recorder, &[TaskMessage::Started(begins(2, "w2"))]).await;
        until(&recorder, |runs| runs.len() == 2).await;
        let runs = recorder.runs();
        assert_eq!(runs[0].ended, Some(runs[1].started));
        assert!(recorder.failures().is_empty());
        let mut three = begins(3, "w3");
        three.shared = vec!["volume data".to_owned()];
        let _three = send_messages(&recorder, &[TaskMessage::Started(three)]).await;
        until(&recorder, |runs| runs.len() == 3).await;
        assert_eq!(recorder.runs()[1].ended, None, "both processes run");
        assert!(recorder.failures()[0].starts_with("held_twice: task 3.1"));
    }

    #[tokio::test]
    async fn no_process_starts_without_power() {
        let recorder = recorder().await;
        let _one = send_messages(&recorder, &[TaskMessage::Started(begins(1, "w1"))]).await;
        until(&recorder, |runs| runs.len() == 1).await;
        recorder.lose_power("w1");
        assert_eq!(recorder.runs()[0].reason, "the machine lost power");
        let mut two = send_messages(&recorder, &[TaskMessage::Started(begins(2, "w1"))]).await;
        // The recorder closes the connection.
        let mut rest = Vec::new();
        tokio::io::AsyncReadExt::read_to_end(&mut two, &mut rest)
            .await
            .ok();
        assert_eq!(recorder.runs().len(), 1);
        recorder.restore_power("w1");
        let _three = send_messages(&recorder, &[TaskMessage::Started(begins(3, "w1"))]).await;
        until(&recorder, |runs| runs.len() == 2).await;
    }
}
