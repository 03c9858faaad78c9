//! `service logs`: prints the output of the tasks of a service, of one slot, or of one task.

use crate::args::to_millis;
use crate::services::args::Logs;
use crate::services::silent_workers::{SilentWorkers, TIMEOUT_MIN};
use crate::{Context, Error, Exit, Output, stacks, table};
use api_types::logs::{KeptLog, KeptLogsResponse, OutputStream, PAGE_BYTES_MAX};
use api_types::operations::{ListKeptLogs, ListServiceTasks, ShowKeptLog, ShowTask, ShowTaskLogs};
use api_types::params::{
    NAME_PREFIX, NODE, OF_TASK, SERVICE, SINCE_MS_AGO, SINCE_OFFSET, STREAM, TAIL, TASK, TIMESTAMPS,
};
use api_types::services::TaskInfo;
use api_types::{Call, Operation};
use base::error;
use base::error::Code;
use base::types::TaskId;
use client::remote::Remote;
use service::name_and_slot;
use std::collections::BTreeMap;
use std::time::Duration;

/// Poll interval of `--follow`.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Default of `--tail`.
const TAIL_LINES: u64 = 100;

/// Prints the output, and keeps polling with `--follow`.
pub(crate) async fn run(
    options: &Logs,
    remote: &Remote,
    output: Output,
    context: &Context,
) -> Result<Exit, Error> {
    let mut reading = LogReader {
        options,
        remote,
        output,
        context,
        next: BTreeMap::new(),
        errors: BTreeMap::new(),
        lines: Vec::new(),
        silent: SilentWorkers::default(),
        kept: None,
    };
    loop {
        let tasks = reading.sources().await?;
        let many = tasks.len() > 1;
        let (mut has_changes, mut any_read) = (false, false);
        let mut failed = Vec::new();
        for task in &tasks {
            let mut failure = None; // The streams of a task fail for the same reason.
            for stream in streams(options) {
                match reading.read_stream(task, stream, many).await {
                    Ok(more) => {
                        has_changes |= more;
                        any_read = true;
                    }
                    Err(Error::Remote(error)) if !options.follow => failure = Some(error),
                    Err(error) => return Err(error),
                }
            }
            failed.extend(failure.map(|error| (task, error)));
        }
        reading.print()?;
        let is_complete = !tasks.is_empty() && tasks.iter().all(|task| task.is_kept);
        if !options.follow || is_complete && !options.all {
            return reading.report_failed(failed, any_read);
        }
        if !has_changes {
            remote.clock.sleep(POLL_INTERVAL).await;
        }
    }
}

/// The selected streams.
fn streams(options: &Logs) -> &'static [&'static str] {
    match options.stream.as_deref() {
        Some("stdout") => &["stdout"],
        Some("stderr") => &["stderr"],
        _ => &["stdout", "stderr"],
    }
}

/// The tasks of a service, or else of the stack with this name.
async fn tasks_of(name: &str, is_stack: bool, remote: &Remote) -> Result<Vec<TaskInfo>, Error> {
    if is_stack {
        return stacks::all_tasks(name, remote).await;
    }
    match remote
        .list(Call::<ListServiceTasks>::new().with(&SERVICE, name))
        .await
    {
        // The API key of a stack may not ask for a service with the stack's name.
        Err(Error::Remote(error))
            if matches!(
                error.code,
                base::error::Code::NotFound | base::error::Code::Forbidden
            ) =>
        {
            stacks::all_tasks(name, remote).await.or(Err(error.into()))
        }
        answer => Ok(answer?.0.tasks),
    }
}

/// The error for a slot that the service does not have.
fn no_slot(service: &str, slot: u64, tasks: &[TaskInfo]) -> Error {
    let mut slots: Vec<u64> = tasks.iter().map(|task| task.slot).collect();
    slots.sort_unstable();
    slots.dedup();
    let listed: Vec<String> = slots.iter().take(10).map(u64::to_string).collect();
    let hint = match slots.len() {
        0 => "it has no tasks; for the reason run: seaworthy service explain NAME".to_owned(),
        1..=10 => format!("its slots are {}", listed.join(", ")),
        more => format!("it has {more} slots, the first are {}", listed.join(", ")),
    };
    let message = format!("service {service} has no slot {slot}");
    Error::Remote(error::Error::new(Code::NotFound, message).hint(hint))
}

/// A line of output, or a part of one.
struct Line {
    /// RFC 3339 with a fixed length, so that it sorts as text.
    time: String,
    text: Vec<u8>,
}

impl Line {
    /// Parses `TIME TEXT`.
    fn parse(bytes: &[u8]) -> Self {
        let (time, text) = match bytes.iter().position(|byte| *byte == b' ') {
            Some(at) => (&bytes[..at], &bytes[at + 1..]),
            None => (&[][..], bytes),
        };
        Line {
            time: String::from_utf8_lossy(time).into_owned(),
            text: text.to_vec(),
        }
    }
}

/// The position in each stream.
struct LogReader<'a> {
    options: &'a Logs,
    remote: &'a Remote,
    output: Output,
    context: &'a Context,
    /// Next offset of each stream, and its last line if that is still incomplete.
    next: BTreeMap<(TaskId, &'static str), (u64, Option<Line>)>,
    /// The lines of this round, as they will be printed.
    lines: Vec<Line>,
    /// Tasks whose output could not be read, and why; each error is printed once.
    errors: BTreeMap<TaskId, String>,
    silent: SilentWorkers,
    /// The logs of deleted tasks, once they were listed.
    kept: Option<Vec<Source>>,
}

/// A task whose log is read.
#[derive(Clone)]
pub(super) struct Source {
    id: TaskId,
    service: String,
    slot: u64,
    pub(super) node: Option<String>,
    /// Whether the managers miss its worker.
    pub(super) is_node_silent: bool,
    /// Whether the task was deleted.
    is_kept: bool,
}

impl From<TaskInfo> for Source {
    fn from(task: TaskInfo) -> Self {
        Source {
            id: task.id,
            is_node_silent: task.lost_ms.or(task.node_last_seen_ms_ago).is_some(),
            service: task.service,
            slot: task.slot,
            node: task.node,
            is_kept: false,
        }
    }
}

impl From<KeptLog> for Source {
    fn from(log: KeptLog) -> Self {
        Source {
            id: log.task,
            service: log.service,
            slot: log.slot,
            node: Some(log.node),
            is_node_silent: false,
            is_kept: true,
        }
    }
}

impl LogReader<'_> {
    /// The selected tasks. Deleted ones count with `--all`, and if there are no others.
    async fn sources(&mut self) -> Result<Vec<Source>, Error> {
        let tasks = self.tasks().await;
        let is_missing = match &tasks {
            Ok(_) => false,
            Err(Error::Remote(error)) => matches!(error.code, Code::NotFound | Code::Forbidden),
            Err(_) => true,
        };
        let is_first_round = self.next.is_empty();
        if self.kept.is_none() && is_first_round && (is_missing || self.options.all) {
            self.kept = Some(self.kept_logs().await);
        }

        // Their logs do not grow, so `--follow` reads them once.
        let mut sources = self.kept.as_mut().map(std::mem::take).unwrap_or_default();
        match tasks {
            Ok(tasks) => sources.extend(tasks.into_iter().map(Source::from)),
            Err(_) if is_missing && !sources.is_empty() => {}
            Err(error) => return Err(error),
        }
        Ok(sources)
    }

    /// The selected logs of deleted tasks: the last one of each slot, or all.
    async fn kept_logs(&self) -> Vec<Source> {
        let name = &self.options.name;
        let task = name.parse().ok().filter(|_| !self.options.is_stack);
        let (service, slot) = match name_and_slot(name) {
            Some((service, slot)) => (service, Some(slot)),
            None => (name.as_str(), None),
        };
        let call = match task {
            Some(id) => Call::<ListKeptLogs>::new().with(&OF_TASK, TaskId(id)),
            None => Call::new().with(&NAME_PREFIX, service),
        };

        // The error about the name is more useful than one of this request.
        let mut remote = self.remote.clone();
        remote.timeout = remote.timeout.max(TIMEOUT_MIN);
        let Ok((KeptLogsResponse { mut logs, errors }, _)) = remote.call(call).await else {
            return Vec::new();
        };
        logs.retain(|log| {
            let is_named = log.service == service && !self.options.is_stack
                || log.stack.as_deref() == Some(service);
            task.is_some() || is_named && slot.is_none_or(|slot| slot == log.slot)
        });
        for error in errors
            .iter()
            .filter(|_| self.options.all || !logs.is_empty())
        {
            let note = format!("warning: logs of deleted tasks may be missing: {error}");
            self.context.note(&note);
        }

        if !self.options.all {
            let by_slot = logs
                .into_iter()
                .map(|log| ((log.service.clone(), log.slot), log));
            logs = BTreeMap::from_iter(by_slot).into_values().collect();
        }
        logs.into_iter().map(Source::from).collect()
    }

    /// The selected tasks: one task, or those of a service or slot that have a node.
    async fn tasks(&self) -> Result<Vec<TaskInfo>, Error> {
        let name = &self.options.name;
        if let Ok(id) = name.parse::<u64>()
            && !self.options.is_stack
        {
            let call = Call::<ShowTask>::new().with(&TASK, TaskId(id));
            let (answer, _) = self.remote.call(call).await?;
            return Ok(vec![answer.task]);
        }
        let parts = name_and_slot(name);
        let (service, slot) = parts.map_or((name.as_str(), None), |(service, slot)| {
            (service, Some(slot))
        });
        let mut tasks = tasks_of(service, self.options.is_stack, self.remote).await?;
        if let Some(slot) = slot {
            // A slot that disappears while it is followed was scaled down; one that never existed
            // is an error.
            if self.next.is_empty() && !tasks.iter().any(|task| task.slot == slot) {
                return Err(no_slot(service, slot, &tasks));
            }
            tasks.retain(|task| task.slot == slot);
        }
        tasks.retain(|task| task.node.is_some());
        if !self.options.follow && tasks.iter().all(|task| task.state.is_end()) {
            // The last run of a job.
            tasks = super::visible_tasks(tasks, self.options.all);
        } else {
            tasks.retain(|task| self.options.all || !task.state.is_end());
        }
        tasks.sort_by_key(|task| task.id);
        if tasks.is_empty() && !self.options.follow {
            let message = format!("{name} has no running tasks");
            let hint = format!("for the reason run: seaworthy service explain {service}");
            return Err(Error::local(message, hint));
        }
        Ok(tasks)
    }

    /// Reads a stream: all of it with `--since`, otherwise one page. Returns whether
    /// there was new output.
    async fn read_stream(
        &mut self,
        task: &Source,
        stream: &'static str,
        many: bool,
    ) -> Result<bool, Error> {
        let mut length = self.read_page(task, stream, many).await?;
        let has_changes = length > 0;
        if self.options.follow {
            return Ok(has_changes);
        }
        // A page that is not full is the last one. So a task that writes without end cannot keep
        // this loop busy.
        while self.options.since.is_some() && length >= PAGE_BYTES_MAX {
            length = self.read_page(task, stream, many).await?;
        }
        // No more output follows: also print a last line without a newline.
        if let Some((_, Some(rest))) = self.next.remove(&(task.id, stream)) {
            self.add(task, stream, many, rest);
        }
        Ok(has_changes)
    }

    /// Reads the next page of a stream and adds its complete lines. Returns its size in bytes.
    async fn read_page(
        &mut self,
        task: &Source,
        stream: &'static str,
        many: bool,
    ) -> Result<u64, Error> {
        let key = (task.id, stream);
        let read = if task.is_kept {
            let node = task.node.clone().unwrap_or_default();
            let call = Call::<ShowKeptLog>::new().with(&NODE, node);
            let call = self.page_request(call, task, stream);
            self.silent.read(task, call, self.remote).await
        } else {
            let call = self.page_request(Call::<ShowTaskLogs>::new(), task, stream);
            self.silent.read(task, call, self.remote).await
        };
        let (page, json) = match read {
            Ok(answer) => answer,
            Err(Error::Remote(error)) => {
                let previous = self.errors.insert(task.id, error.message.clone());
                if self.options.follow && previous.as_ref() != Some(&error.message) {
                    self.context.err(&format!("{error}\n"));
                }
                // A task without output or with an unreachable node must not stop the others.
                let passes = error.retryable || error.code == Code::NotFound;
                return if self.options.follow && passes {
                    Ok(0)
                } else {
                    Err(error.into())
                };
            }
            Err(error) => return Err(error),
        };
        self.errors.remove(&task.id);
        let bytes = table::bytes(&json, "text").unwrap_or_default();
        let (_, mut rest) = self.next.remove(&key).unwrap_or_default();
        for part in bytes
            .split_inclusive(|byte| *byte == b'\n')
            .map(Line::parse)
        {
            match &mut rest {
                Some(line) => line.text.extend(part.text),
                None => rest = Some(part),
            }
            if let Some(line) = rest.take_if(|line| line.text.ends_with(b"\n")) {
                self.add(task, stream, many, line);
            }
        }
        self.next.insert(key, (page.next_offset, rest));
        Ok(page.next_offset.saturating_sub(page.from_offset))
    }

    fn page_request<O: Operation>(
        &self,
        call: Call<O>,
        task: &Source,
        stream: &'static str,
    ) -> Call<O> {
        let name = match stream {
            "stderr" => OutputStream::Stderr,
            _ => OutputStream::Stdout,
        };
        let call = call.with(&TASK, task.id).with(&STREAM, name);
        let call = match (self.next.get(&(task.id, stream)), self.options.since) {
            (Some((offset, _)), _) => call.with(&SINCE_OFFSET, *offset),
            (None, Some(since)) => call.with(&SINCE_MS_AGO, to_millis(since)),
            (None, None) => call.with(&TAIL, self.options.tail.unwrap_or(TAIL_LINES)),
        };
        call.with(&TIMESTAMPS, true)
    }

    /// Prints an error for each task that could not be read, except for the last one: that error is
    /// returned. If other tasks have logs, a task without logs is only a warning.
    fn report_failed(
        &self,
        failed: Vec<(&Source, error::Error)>,
        any_read: bool,
    ) -> Result<Exit, Error> {
        let mut last: Option<error::Error> = None;
        for (task, mut error) in failed {
            error.message = format!("{}.{}: {}", task.service, task.slot, error.message);
            if any_read && error.code == Code::NotFound {
                self.context.err(&format!("warning: {}\n", error.message));
            } else if let Some(earlier) = last.replace(error) {
                self.context.err(&format!("error: {}\n", earlier.message));
            }
        }
        last.map_or(Ok(Exit::Ok), |error| Err(error.into()))
    }

    fn add(&mut self, task: &Source, stream: &str, many: bool, line: Line) {
        let (time, line) = (
            line.time,
            line.text.strip_suffix(b"\n").unwrap_or(&line.text),
        );
        let text = if self.output == Output::Json {
            let json = serde_json::json!({
                "service": task.service, "slot": task.slot, "task": task.id, "node": task.node,
                "stream": stream, "time": time, "line": String::from_utf8_lossy(line),
            });
            format!("{json}\n").into_bytes()
        } else {
            let node = task.node.as_deref().unwrap_or("-");
            let mut head = String::new();
            head.extend(many.then(|| format!("{}.{} {node} | ", task.service, task.slot)));
            head.extend(self.options.timestamps.then(|| format!("{time} ")));
            [head.as_bytes(), line, b"\n"].concat()
        };
        self.lines.push(Line { time, text });
    }

    /// Prints the lines of all tasks and streams in the order of their times.
    fn print(&mut self) -> Result<(), Error> {
        self.lines.sort_by(|a, b| a.time.cmp(&b.time));
        self.lines
            .drain(..)
            .try_for_each(|line| self.context.out_bytes(&line.text))
    }
}
