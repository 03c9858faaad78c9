//! Reads processes from `/proc`: their identity, whether they are alive, and their markers.
//!
//! A read error never counts as the end of a process. Otherwise a program without free file
//! descriptors would kill processes that it can no longer see.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a part of the production implementation, which uses the operating system directly"
)]

use crate::processes::{ProcessId, Usage};
use crate::real::labelled;
use rustix::process::{Pid, Signal, kill_process};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex, oneshot};

/// The environment variable with the marker.
pub(super) const MARK: &str = "SEAWORTHY_MARK";
/// Length of a clock tick in `/proc`.
const TICK_MS: u64 = 10;
/// Maximum reads of the environment of a process that is executing a new program.
const EXEC_LOOKS: u32 = 300;
/// Maximum reads of an environment that exists but reads as empty. Each new program can spoil one
/// read, but a process can also make its environment unreadable for good.
const EMPTY_LOOKS: u32 = 8;
/// The pause between `EXEC_LOOKS` reads grows by this much. Together they last nine seconds.
const EXEC_PAUSE_STEP: Duration = Duration::from_micros(200);

/// Identifies the boot of the machine: a checksum; zero without `/proc`.
pub(super) fn boot() -> u64 {
    let id = fs::read("/proc/sys/kernel/random/boot_id");
    id.map_or(0, |id| xxhash_rust::xxh3::xxh3_64(&id))
}

/// The contents of `/proc/PID/stat`.
#[derive(Clone, Debug)]
pub(super) struct Stat {
    /// One letter, such as `Z` for a zombie.
    state: char,
    /// Includes the main thread, even if that has ended.
    threads: u32,
    /// Process id of the parent.
    pub(super) parent: u32,
    pub(super) group: u32,
    /// Start time, clock ticks since boot.
    pub(super) started: u64,
    /// CPU time of the process and of the children that it has awaited.
    cpu_ticks: u64,
    /// Whether it has memory but no environment yet: it is executing a new program.
    is_executing: bool,
    /// Whether its environment has any variable.
    has_environment: bool,
}

impl Stat {
    /// The process with this id, alive or a zombie; `None` if there is none.
    pub(super) fn of(pid: u32) -> io::Result<Option<Self>> {
        match read_text(pid, "stat") {
            Ok(stat) if is_reaped(&stat) => Ok(None),
            Ok(stat) => Stat::parse(&stat)
                .map(Some)
                .ok_or_else(|| io::Error::other(format!("cannot parse /proc/{pid}/stat"))),
            Err(error) if is_gone(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// This exact process, alive or a zombie; `None` if it has ended, even if its id was reused.
    pub(super) fn of_process(process: ProcessId, boot: u64) -> io::Result<Option<Self>> {
        let stat = Stat::of(process.pid)?;
        Ok(stat.filter(|stat| stat.started == process.started && boot == process.boot))
    }

    fn parse(stat: &str) -> Option<Self> {
        // The second field, the name, may contain anything and ends at the last bracket.
        let (_, after) = stat.rsplit_once(") ")?;
        let words: Vec<&str> = after.split(' ').collect();
        let (memory, code_start) = (words.get(20), words.get(23));
        let (environment_start, environment_end) = (words.get(47), words.get(48));
        Some(Stat {
            state: words.first()?.chars().next()?,
            threads: words.get(17)?.parse().ok()?,
            parent: words.get(1)?.parse().ok()?,
            group: words.get(2)?.parse().ok()?,
            started: words.get(19)?.parse().ok()?,
            cpu_ticks: words
                .get(11..15)?
                .iter()
                .flat_map(|word| word.parse::<u64>())
                .sum(),
            // Linux sets the start of the code only after the environment is complete.
            is_executing: memory != Some(&"0")
                && [code_start, environment_end].contains(&Some(&"0")),
            has_environment: environment_start != environment_end,
        })
    }

    /// Whether it has ended and waits for its parent. The state is only that of the main thread.
    pub(super) fn is_dead(&self) -> bool {
        matches!(self.state, 'Z' | 'X') && self.threads <= 1
    }

    /// The permanent id of the process with this `pid`.
    pub(super) fn process(&self, pid: u32, boot: u64) -> ProcessId {
        ProcessId {
            pid,
            group: self.group,
            started: self.started,
            boot,
        }
    }
}

/// Reads a file that contains the name of a process. The name need not be UTF-8: programs choose
/// it, and Linux cuts it after 15 bytes.
fn read_text(pid: u32, file: &str) -> io::Result<String> {
    let bytes = fs::read(format!("/proc/{pid}/{file}"))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Whether the process was reaped while its `stat` was read. Linux then shows the group -1.
fn is_reaped(stat: &str) -> bool {
    let fields = stat.rsplit_once(") ").map(|(_, fields)| fields);
    fields.and_then(|fields| fields.split(' ').nth(2)) == Some("-1")
}

/// Whether an error means that the process has ended.
fn is_gone(error: &io::Error) -> bool {
    let gone = rustix::io::Errno::SRCH.raw_os_error();
    error.kind() == io::ErrorKind::NotFound || error.raw_os_error() == Some(gone)
}

/// Whether it is certain that no process with this id is alive.
pub(super) fn has_ended(pid: u32) -> bool {
    Stat::of(pid).is_ok_and(|stat| stat.as_ref().is_none_or(Stat::is_dead))
}

/// Ids of all processes.
pub(super) fn all() -> io::Result<Vec<u32>> {
    ids_in("/proc")
}

fn ids_in(dir: &str) -> io::Result<Vec<u32>> {
    let mut pids = Vec::new();
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        pids.extend(name.to_str().and_then(|name| name.parse::<u32>().ok()));
    }
    Ok(pids)
}

/// The children of each process, with their processor time in ticks.
fn children() -> io::Result<BTreeMap<u32, Vec<(u32, u64)>>> {
    let mut children: BTreeMap<u32, Vec<(u32, u64)>> = BTreeMap::new();
    for pid in all()? {
        // An unreadable process, such as one of another user, is left out.
        if let Ok(Some(stat)) = Stat::of(pid) {
            children
                .entry(stat.parent)
                .or_default()
                .push((pid, stat.cpu_ticks));
        }
    }
    Ok(children)
}

pub(super) fn with_descendants(mut open: Vec<u32>) -> io::Result<BTreeSet<u32>> {
    let (mut children, mut found) = (children()?, BTreeSet::new());
    while let Some(parent) = open.pop() {
        found.insert(parent);
        let below = children.remove(&parent).unwrap_or_default();
        open.extend(below.into_iter().map(|(pid, _)| pid));
    }
    Ok(found)
}

/// Whether each thread of a process is stopped or has ended.
pub(super) fn is_stopped(pid: u32) -> io::Result<bool> {
    let threads = match ids_in(&format!("/proc/{pid}/task")) {
        Err(error) if is_gone(&error) => return Ok(true),
        threads => threads?,
    };
    for thread in threads {
        if Stat::of(thread)?.is_some_and(|stat| !matches!(stat.state, 'T' | 't' | 'Z' | 'X')) {
            return Ok(false);
        }
    }
    Ok(true)
}

pub(super) fn pid_of(number: u32) -> Option<Pid> {
    i32::try_from(number).ok().and_then(Pid::from_raw)
}

/// Signals a process, unless it has ended.
pub(super) fn send(pid: u32, signal: Signal) {
    if let Some(pid) = pid_of(pid) {
        kill_process(pid, signal).ok();
    }
}

pub(super) fn kill_descendants(root: ProcessId) -> io::Result<()> {
    let mut children = children()?;
    let mut open = Vec::from_iter(Stat::of_process(root, boot())?.map(|_| root.pid));
    while let Some(parent) = open.pop() {
        for (pid, _) in children.remove(&parent).unwrap_or_default() {
            open.push(pid);
            send(pid, Signal::KILL);
        }
    }
    Ok(())
}

/// What each of `roots` and its descendants use.
pub(super) fn usage(roots: &[ProcessId]) -> io::Result<BTreeMap<ProcessId, Usage>> {
    let mut children = children()?;
    let (mut found, boot) = (BTreeMap::new(), boot());
    for &root in roots {
        let Ok(Some(stat)) = Stat::of_process(root, boot) else {
            continue;
        };
        let (mut usage, mut shared_bytes) = (Usage::default(), 0);
        let mut open = vec![(root.pid, stat.cpu_ticks)];
        while let Some((pid, cpu_ticks)) = open.pop() {
            let status = read_text(pid, "status").unwrap_or_default();
            let bytes = |name: &str| labelled(&status, name).unwrap_or(0) << 10;
            usage.cpu_ms += cpu_ticks * TICK_MS;
            usage.memory_bytes += bytes("RssAnon:");
            usage.processes += 1;
            shared_bytes = shared_bytes.max(bytes("RssFile:") + bytes("RssShmem:"));
            open.extend(children.remove(&pid).unwrap_or_default());
        }
        usage.memory_bytes += shared_bytes;
        found.insert(root, usage);
    }
    Ok(found)
}

/// The id of a process, and the marker in its environment.
pub(super) type MarkedPid = (u32, String);

/// Reads the environments of all processes, which takes up to 20 us per process. Concurrent callers
/// share a scan.
#[derive(Clone, Default)]
pub(super) struct ProcessScanner {
    /// Number of requests so far.
    asked: Arc<AtomicU64>,
    /// The last scan, and the number of requests when it began.
    last: Arc<Mutex<(u64, Arc<Vec<MarkedPid>>)>>,
}

impl ProcessScanner {
    /// All live processes of this user with a marker. The scan begins after the call.
    pub(super) async fn scan(&self) -> io::Result<Arc<Vec<MarkedPid>>> {
        let number = self.asked.fetch_add(1, Ordering::SeqCst) + 1;
        let mut last = self.last.lock().await;
        if last.0 < number {
            let asked = self.asked.load(Ordering::SeqCst);
            *last = (asked, Arc::new(on_thread(marked_processes).await?));
        }
        Ok(Arc::clone(&last.1))
    }
}

/// Runs blocking work on its own thread. It runs to its end, even if the caller stops waiting.
pub(super) async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (done, result) = oneshot::channel();
    let thread = std::thread::Builder::new().name("processes".to_owned());
    // The caller may have stopped waiting.
    thread.spawn(move || drop(done.send(work())))?;
    result.await.map_err(io::Error::other)?
}

pub(super) fn marked_processes() -> io::Result<Vec<MarkedPid>> {
    let mut found = Vec::new();
    for pid in all()? {
        // `None`: a process of another user, or one that has ended meanwhile.
        found.extend(mark_of(pid)?.map(|mark| (pid, mark)));
    }
    Ok(found)
}

/// The marker of a process. While a process executes a new program, its environment is empty for a
/// moment, even after its parent knows that it runs. Under load that can last seconds. Such a
/// process has the marker of the leader of its group. Without another leader this reads again, and
/// returns an error if the state lasts.
pub(super) fn mark_of(pid: u32) -> io::Result<Option<String>> {
    let mut empty_looks = 0;
    for look in 1..=EXEC_LOOKS {
        let environ = match environment_of(pid) {
            Ok(environ) => environ,
            Err(error) if is_gone(&error) => return Ok(None),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Ok(None),
            Err(error) => return Err(error),
        };
        if !environ.is_empty() {
            return Ok(mark_in(&environ));
        }
        let group = match Stat::of(pid)? {
            Some(stat) if stat.is_executing => stat.group,
            // The new program has started since the read.
            Some(stat) if stat.has_environment && empty_looks < EMPTY_LOOKS => {
                empty_looks += 1;
                continue;
            }
            _ => return Ok(None),
        };
        // The group is 0 if its leader is outside this namespace.
        let leads = |leader: Stat| leader.group == group && !leader.is_dead();
        if group == 0 || (group != pid && Stat::of(group)?.is_some_and(leads)) {
            return mark_of(group);
        }
        std::thread::sleep(EXEC_PAUSE_STEP * look);
    }
    Err(io::Error::other(format!(
        "cannot read the marker of process {pid}: it has been starting for too long"
    )))
}

/// The whole environment of a process, or nothing if it executes a new program meanwhile.
fn environment_of(pid: u32) -> io::Result<Vec<u8>> {
    let mut file = File::open(format!("/proc/{pid}/environ"))?;
    let mut environ = Vec::new();
    file.read_to_end(&mut environ)?;
    // The file ends early once the memory of the old program is freed, and is then empty.
    if !environ.is_empty() && file.read_at(&mut [0], 0)? == 0 {
        environ.clear();
    }
    Ok(environ)
}

/// The marker in an environment.
fn mark_in(environ: &[u8]) -> Option<String> {
    let mut variables = environ.split(|byte| *byte == 0);
    let mark = variables
        .find_map(|variable| variable.strip_prefix(MARK.as_bytes())?.strip_prefix(b"="))?;
    String::from_utf8(mark.to_vec()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stat_line_is_parsed_after_a_name_with_brackets() {
        let line = "7 (a) b) S 1 77 7 0 -1 4194560 93 0 0 0 250 50 0 0 20 0 1 0 345 8 1";
        let stat = Stat::parse(line).unwrap();
        assert_eq!((stat.state, stat.parent, stat.group), ('S', 1, 77));
        assert_eq!((stat.started, stat.cpu_ticks), (345, 300));
        assert!(Stat::parse("nonsense").is_none());
    }

    #[test]
    fn a_process_lives_until_its_last_thread_has_ended() {
        let is_dead = |threads: u32| {
            let line = format!("7 (a) Z 1 7 7 0 -1 4227084 93 0 0 0 5 2 0 0 20 0 {threads} 0 345");
            Stat::parse(&line).unwrap().is_dead()
        };
        assert!(!is_dead(2));
        assert!(is_dead(1));
    }

    #[test]
    fn a_process_that_is_being_reaped_is_gone() {
        assert!(is_reaped("12707 (true) X 0 -1 -1 0 -1 4227084 93"));
        assert!(!is_reaped("7 (a) X 0 -1 ) S 1 7 7 0 -1 4227084 93"));
    }

    #[test]
    fn a_process_id_can_be_formatted_and_parsed() {
        let (pid, boot) = (std::process::id(), boot());
        let process = Stat::of(pid).unwrap().unwrap().process(pid, boot);
        assert_eq!(process.to_string().parse(), Ok(process));
        let there = Stat::of_process(process, boot).unwrap().unwrap();
        assert!(!there.is_dead());
        let other = ProcessId {
            started: process.started + 1,
            ..process
        };
        assert!(Stat::of_process(other, boot).unwrap().is_none());
        assert!(Stat::of_process(process, boot + 1).unwrap().is_none());
        for bad in ["", "1.2.3", "1.2.3.x", "a.2.3.4", "1.2.3.4.5"] {
            assert!(bad.parse::<ProcessId>().is_err(), "{bad}");
        }
    }

    #[tokio::test]
    async fn concurrent_callers_share_a_scan_that_began_after_their_calls() {
        let scanner = ProcessScanner::default();
        // A scan is running that began after the first request only.
        let mut under_way = scanner.last.lock().await;
        scanner.asked.store(1, Ordering::SeqCst);
        under_way.0 = 1;
        let first = Arc::clone(&under_way.1);
        let ends = async move { drop(under_way) };
        let (second, third, ()) = tokio::join!(scanner.scan(), scanner.scan(), ends);
        let (second, third) = (second.unwrap(), third.unwrap());
        assert!(Arc::ptr_eq(&second, &third) && !Arc::ptr_eq(&first, &second));
        let later = scanner.scan().await.unwrap();
        assert!(!Arc::ptr_eq(&later, &third));
    }
}
