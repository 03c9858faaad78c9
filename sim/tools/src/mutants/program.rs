//! Starts mutated programs with limits: a mutant may allocate, compute or wait without end.

use anyhow::{Context, Result};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// Interval at which a program is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Memory limit of a program.
const MEMORY_KIB: u64 = 8 << 20;

/// A silent command for `program` with the mutant `number` (0: none). Each of its processes has
/// limited memory and, if given, limited CPU time.
pub(super) fn with_mutant(program: &Path, number: u32, cpu_max: Option<Duration>) -> Command {
    let cpu = cpu_max.map_or(String::new(), |max| format!("ulimit -t {};", max.as_secs()));
    let script = format!("ulimit -c 0; ulimit -v {MEMORY_KIB}; {cpu} exec \"$0\" \"$@\"");
    let mut shell = Command::new("sh");
    shell.args(["-c", &script]).arg(program);
    shell.env("STORM_MUTANT", number.to_string());
    shell.stdin(Stdio::null());
    shell.stdout(Stdio::null()).stderr(Stdio::null());
    shell
}

/// How a program ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Passed,
    Failed,
    /// It took too long, or a signal ended it.
    Killed,
}

/// Runs `command` for at most `timeout`. While the file `grows` grows, the time begins again. No
/// process of its group outlives it.
pub(super) fn wait(mut command: Command, timeout: Duration, grows: Option<&Path>) -> Result<End> {
    let started = command.process_group(0).spawn();
    let mut child = started.context("starting a program")?;
    let size = || Some(grows?.metadata().ok()?.len());
    let (mut since, mut last) = (Instant::now(), size());
    while child.try_wait()?.is_none() && since.elapsed() < timeout {
        if size() != last {
            (since, last) = (Instant::now(), size());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    let group = rustix::process::Pid::from_child(&child);
    // Fails if the group has no process left.
    rustix::process::kill_process_group(group, rustix::process::Signal::KILL).ok();
    Ok(match child.wait()?.code() {
        Some(0) => End::Passed,
        Some(_) => End::Failed,
        None => End::Killed,
    })
}

/// Calls `work` for each of `items`, on `threads` threads, with the index of the thread.
pub(super) fn for_each<T: Send>(
    items: Vec<T>,
    threads: usize,
    work: impl Fn(usize, T) -> Result<()> + Sync,
) -> Result<()> {
    let items = Mutex::new(items.into_iter());
    let next = || items.lock().expect("`next` does not panic").next();
    std::thread::scope(|scope| {
        let work = &work;
        let spawn = |thread| {
            scope.spawn(move || std::iter::from_fn(next).try_for_each(|item| work(thread, item)))
        };
        let threads: Vec<_> = (0..threads).map(spawn).collect();
        let mut ends = threads.into_iter().map(|thread| thread.join());
        ends.try_for_each(|end| end.expect("a thread panicked"))
    })
}
