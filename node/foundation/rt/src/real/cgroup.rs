//! Cgroups: they track the processes of each attempt of a task, and limit their resources.
//!
//! Each process with a marker gets its own cgroup, with or without limits. It enters the
//! group before it becomes the task's program ([`Cgroup::dirs`]). None of its descendants can leave
//! the group by changing its title, session or parent. So the group identifies a task's processes
//! after a restart of the worker, and can kill all of them.
//!
//! ```text
//! /sys/fs/cgroup/seaworthy/           version 2; below /sys/fs/cgroup/unified on hybrid hosts
//!     guards                          watchdogs (`watchdog`), which must outlive the tasks
//!     seaworthy-HASH-TASK.ATTEMPT     one per marker; HASH identifies the marker's owner
//!     sw-HASH-TASK.ATTEMPT            containers, created by the runtime (`worker::container`)
//! ```
//!
//! The groups are at the top of the hierarchy for two reasons: a service manager must not kill the
//! tasks together with their worker, and version 2 does not allow limits below a group that has
//! processes. A worker without write access there creates them below its own group (`Delegate=yes`
//! in a systemd unit). For limits it must then be in a leaf group, [`LEAF`]. It moves itself there,
//! unless it is a systemd service: systemd would start its next run in the original group, and the
//! kernel would refuse that. Version 1 has no such rule: limits are set below the worker's own
//! group. If cgroups are not available, [`Groups::find`] returns the reason.
#![expect(
    clippy::disallowed_methods,
    reason = "a part of the production implementation, which uses the operating system directly"
)]

use crate::processes::Limits;
use crate::real::proc;
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// Mount point of the cgroups.
const MOUNT: &str = "/sys/fs/cgroup";
/// Parent of all groups of this program.
const BASE: &str = "seaworthy";
/// Name prefix of the groups of attempts.
const PREFIX: &str = "seaworthy-";
/// Name prefix of the groups of containers.
const CONTAINER_PREFIX: &str = "sw-";
/// Prefix before the attempt in the marker of a container's health check. The number of the check
/// follows the attempt.
const CHECK: &str = "check.";
/// Group of the watchdogs.
const GUARDS: &str = "guards";
/// Leaf group of a worker below a group that was delegated to it. A systemd unit can name it too
/// (`DelegateSubgroup=`).
const LEAF: &str = "supervisor";
/// Hierarchies of version 1 that can track processes, in order of preference.
const TRACKERS: [&str; 6] = ["unified", "pids", "freezer", "memory", "cpu", "systemd"];
/// CPU quota period, microseconds.
const PERIOD_US: u64 = 100_000;
/// Minimum CPU quota that the kernel accepts, microseconds.
const QUOTA_US_MIN: u64 = 1_000;

/// Where this program can create cgroups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Groups {
    /// Parent of the groups that track processes.
    track: PathBuf,
    /// Parent of the groups that freeze processes, if those that track them cannot (version 1).
    freezer: Option<PathBuf>,
    limits: LimitScope,
}

/// Where limits are set.
#[derive(Clone, Debug, PartialEq, Eq)]
enum LimitScope {
    /// In the same group (version 2).
    Same,
    /// In separate groups below these directories (version 1).
    Apart { memory: PathBuf, cpu: PathBuf },
    /// Limits are not available; with the reason.
    Nowhere(String),
}

impl Groups {
    /// Finds out what this machine allows. The error is a sentence for people.
    pub(super) fn find() -> Result<Groups, String> {
        let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let mount = Path::new(MOUNT);
        if mount.join("cgroup.controllers").exists() {
            find_v2(mount, &own)
        } else {
            find_v1(mount, &own)
        }
    }

    /// The group of the watchdogs.
    pub(super) fn guards(&self) -> PathBuf {
        self.track.join(GUARDS)
    }

    pub(super) fn can_freeze(&self) -> bool {
        let has = |file: &str| self.track.join(file).exists();
        self.freezer.is_some() || has("cgroup.freeze") || has("freezer.state")
    }

    /// Name of the group for a marker.
    pub(super) fn name(mark: &str) -> String {
        let (owner, rest) = split_mark(mark);
        format!("{PREFIX}{:016x}-{rest}", hash(owner))
    }

    /// Creates the groups for the attempt with `mark`. Also returns why its limits are not
    /// enforced, if they are not.
    pub(super) fn make(
        &self,
        limits: &Limits,
        mark: &str,
    ) -> Result<(Cgroup, Option<String>), String> {
        let name = Groups::name(mark);
        let track = make_dir(self.track.join(&name))?;
        let mut cgroup = Cgroup(vec![track.clone()]);
        if let Some(freezer) = &self.freezer {
            cgroup.0.extend(make_dir(freezer.join(&name))); // Without it, a freeze uses signals.
        }
        let limited = match &self.limits {
            _ if *limits == Limits::default() => Ok(()),
            LimitScope::Nowhere(why) => return Ok((cgroup, Some(why.clone()))),
            LimitScope::Same => limit_v2(&track, limits),
            LimitScope::Apart { memory, cpu } => limit_v1(memory, cpu, &name, limits, &mut cgroup),
        };
        Ok((cgroup, limited.err()))
    }

    /// The groups of all markers that begin with `prefix`. The prefix must contain the marker's
    /// owner: everything before the trailing letters, digits and `-_.`.
    pub(super) fn marked(&self, prefix: &str) -> io::Result<Vec<(String, Cgroup)>> {
        let (owner, _) = split_mark(prefix);
        self.named(&format!("{PREFIX}{:016x}-", hash(owner)), prefix)
    }

    /// The same for the groups that a runtime has created for containers. It also removes them.
    pub(super) fn containers(&self, prefix: &str) -> io::Result<Vec<(String, Cgroup)>> {
        match split_mark(prefix).0.strip_suffix('%') {
            Some(worker) => self.named(&container_name(worker, ""), prefix),
            None => Ok(Vec::new()),
        }
    }

    /// The groups whose names begin with `ours`, and whose markers with `prefix`.
    fn named(&self, ours: &str, prefix: &str) -> io::Result<Vec<(String, Cgroup)>> {
        let (owner, rest) = split_mark(prefix);
        let mut found = Vec::new();
        for entry in fs::read_dir(&self.track)? {
            let name = entry?.file_name();
            let Some(end) = name.to_str().and_then(|name| name.strip_prefix(ours)) else {
                continue;
            };
            if end.starts_with(rest) {
                let dirs = self.places().map(|place| place.join(&name));
                let cgroup = Cgroup(dirs.filter(|dir| dir.is_dir()).collect());
                // Another thread may have removed the group since it was listed.
                if !cgroup.0.is_empty() {
                    found.push((format!("{owner}{end}"), cgroup));
                }
            }
        }
        found.sort_by(|(a, _), (b, _)| a.cmp(b));
        Ok(found)
    }

    /// Parent directories of the groups.
    fn places(&self) -> impl Iterator<Item = &PathBuf> {
        let apart = match &self.limits {
            LimitScope::Apart { memory, cpu } => vec![memory, cpu],
            LimitScope::Same | LimitScope::Nowhere(_) => Vec::new(),
        };
        std::iter::once(&self.track)
            .chain(&self.freezer)
            .chain(apart)
    }
}

/// The groups of one attempt. The first tracks the processes; with version 1, others may limit
/// or freeze them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cgroup(Vec<PathBuf>);

impl Cgroup {
    /// The groups of an attempt that the process is in. Excludes groups that this program itself is
    /// in, because this worker may be a task of another worker.
    pub(super) fn of(pid: u32) -> Option<Cgroup> {
        let lines = |of: &str| fs::read_to_string(format!("/proc/{of}/cgroup")).ok();
        let mut cgroup = cgroup_in(Path::new(MOUNT), &lines(&pid.to_string())?)?;
        if let Some(own) = cgroup_in(Path::new(MOUNT), &lines("self")?) {
            cgroup.0.retain(|dir| !own.0.contains(dir));
        }
        Some(cgroup).filter(|cgroup| !cgroup.0.is_empty())
    }

    /// The group that tracks the processes.
    pub(super) fn tracker(&self) -> &Path {
        &self.0[0]
    }

    /// The groups that a process must enter.
    pub(super) fn dirs(&self) -> Vec<String> {
        self.0.iter().map(|dir| dir.display().to_string()).collect()
    }

    /// All processes in the groups, including those that have moved into subgroups.
    pub(super) fn pids(&self) -> BTreeSet<u32> {
        self.0.iter().flat_map(|dir| pids_below(dir)).collect()
    }

    /// Kills all processes.
    pub(super) fn kill(&self) {
        // This fails before Linux 5.14, and with version 1. Some later kernels report success, but
        // skip a process whose main thread has ended.
        fs::write(self.tracker().join("cgroup.kill"), "1").ok();
        for pid in self.pids() {
            proc::send(pid, Signal::KILL);
        }
    }

    /// Whether the kernel has killed a process for lack of memory.
    pub(super) fn was_oom(&self) -> bool {
        let files = ["memory.events", "memory.oom_control"];
        let message = self
            .0
            .iter()
            .flat_map(|dir| files.map(|file| fs::read_to_string(dir.join(file))));
        let count = |line: &str| line.strip_prefix("oom_kill ")?.trim().parse::<u64>().ok();
        message
            .flatten()
            .flat_map(|text| text.lines().filter_map(count).collect::<Vec<_>>())
            .any(|count| count > 0)
    }

    /// Removes the groups. False if one is left, because a killed process has not quite ended.
    pub(super) fn remove(&self) -> bool {
        for dir in self.0.iter().flat_map(|dir| tree(dir)) {
            drop(fs::remove_dir(dir));
        }
        !self.0.iter().any(|dir| dir.exists())
    }
}

/// The processes in a group and its subgroups.
pub(super) fn pids_below(dir: &Path) -> BTreeSet<u32> {
    let mut pids = BTreeSet::new();
    for dir in tree(dir) {
        let listed = fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
        pids.extend(listed.lines().filter_map(|pid| pid.parse::<u32>().ok()));
    }
    pids.remove(&0); // Process 0 stands for a process outside of this PID namespace.
    pids
}

/// A group and all its subgroups, deepest first.
fn tree(dir: &Path) -> Vec<PathBuf> {
    let listed = fs::read_dir(dir).into_iter().flatten().flatten();
    let groups = listed.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    let mut all: Vec<PathBuf> = groups.flat_map(|entry| tree(&entry.path())).collect();
    all.push(dir.to_owned());
    all
}

/// Splits a marker into its owner and the part that can be in a directory name.
fn split_mark(mark: &str) -> (&str, &str) {
    let plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.".contains(byte);
    let rest = mark.bytes().rev().take_while(plain).count();
    mark.split_at(mark.len() - rest)
}

/// Whether [`Groups::name`] created this name. Other groups have the same prefix: that of the
/// worker's own systemd unit, for example.
fn is_attempt(name: &str) -> bool {
    is_named(name, PREFIX)
}

/// Whether `name` consists of `prefix`, a hash, and an attempt.
fn is_named(name: &str, prefix: &str) -> bool {
    let parts = name
        .strip_prefix(prefix)
        .and_then(|rest| rest.split_once('-'));
    parts.is_some_and(|(owner, rest)| {
        owner.len() == 16 && owner.bytes().all(|byte| byte.is_ascii_hexdigit()) && !rest.is_empty()
    })
}

/// Whether a process can really have the marker in its environment. Programs can set any marker
/// there, so a process in the group of another attempt or container is rejected.
pub(super) fn is_mark_plausible(pid: u32, mark: &str) -> bool {
    let lines = |of: &str| fs::read_to_string(format!("/proc/{of}/cgroup")).unwrap_or_default();
    let lines_of_it = lines(&pid.to_string());
    let groups = groups_in(&lines_of_it);
    groups.is_empty() || may_have_mark(&groups, &groups_in(&lines("self")), mark)
}

/// Whether a process in `groups` may have `mark`. `own` are the groups of this program, which may
/// be a task itself.
fn may_have_mark(groups: &BTreeSet<&str>, own: &BTreeSet<&str>, mark: &str) -> bool {
    let mut names = vec![Groups::name(mark)];
    let (owner, rest) = split_mark(mark);
    if let Some(worker) = owner.strip_suffix('%') {
        let check = rest
            .strip_prefix(CHECK)
            .and_then(|rest| rest.rsplit_once('.'));
        let attempt = check.map_or(rest, |(attempt, _)| attempt);
        names.push(Groups::name(&format!("{owner}{attempt}")));
        names.push(container_name(worker, attempt));
    }
    names.iter().any(|name| groups.contains(name.as_str())) || groups.is_subset(own)
}

/// The names of the innermost groups of attempts and containers in the text of `/proc/PID/cgroup`.
fn groups_in(lines: &str) -> BTreeSet<&str> {
    let is_ours = |name: &&str| is_attempt(name) || is_named(name, CONTAINER_PREFIX);
    let paths = lines.lines().filter_map(|line| line.splitn(3, ':').nth(2));
    paths
        .filter_map(|path| path.rsplit('/').find(is_ours))
        .collect()
}

fn container_name(worker: &str, attempt: &str) -> String {
    format!("{CONTAINER_PREFIX}{:016x}-{attempt}", hash(worker))
}

fn hash(owner: &str) -> u64 {
    xxhash_rust::xxh3::xxh3_64(owner.as_bytes())
}

/// A sentence about an error, with the file on which it occurred.
fn failed(path: &Path, error: impl Into<io::Error>) -> String {
    format!("{}: {}", path.display(), error.into())
}

/// Version 2 only: one hierarchy for everything.
fn find_v2(mount: &Path, own: &str) -> Result<Groups, String> {
    let own = below(mount, path_of(own, "").unwrap_or("/"));
    let is_leaf = own.ends_with(LEAF);
    let above = own.parent().filter(|_| is_leaf).map(Path::to_owned);
    let own = above.unwrap_or(own);
    let (track, parent) = match make_base(mount) {
        Ok(track) => (track, mount),
        Err(_) => (make_base(&own)?, own.as_path()),
    };
    let allow = |parent: &Path| match enable(parent) {
        // The group has processes. If it is the worker's own group, the worker can move out of it.
        Err(_) if parent == own && !is_leaf => {
            move_to_leaf(&own, own == mount).and_then(|()| enable(parent))
        }
        enabled => enabled,
    };
    let limits = match allow(parent).and_then(|()| enable(&track)) {
        // If one controller is missing, the other limit is still enforced.
        Err(why) if enabled(&track).is_empty() => LimitScope::Nowhere(why),
        _ => LimitScope::Same,
    };
    Ok(Groups {
        track,
        freezer: None,
        limits,
    })
}

/// Enables the controllers for the groups below `parent`, as far as possible. Returns the first
/// error.
fn enable(parent: &Path) -> Result<(), String> {
    let (control, enabled) = (parent.join("cgroup.subtree_control"), enabled(parent));
    let mut missing = vec!["memory", "cpu"];
    missing.retain(|controller| !enabled.split_whitespace().any(|known| known == *controller));
    // In a group with processes the kernel refuses `+memory`, but accepts `+cpu`. That makes the
    // group threaded, and no process can enter a group below it. The root of the hierarchy is
    // exempt; only it has no type.
    let has_processes = || fs::read(parent.join("cgroup.procs")).is_ok_and(|pids| !pids.is_empty());
    if !missing.is_empty() && parent.join("cgroup.type").exists() && has_processes() {
        return Err(failed(&control, io::ErrorKind::ResourceBusy));
    }
    missing
        .iter()
        .map(|controller| write(&control, &format!("+{controller}")))
        .fold(Ok(()), Result::and)
}

/// Enabled controllers of the groups below `parent`.
fn enabled(parent: &Path) -> String {
    fs::read_to_string(parent.join("cgroup.subtree_control")).unwrap_or_default()
}

/// Moves this program from `own` into a leaf group below it. `is_root`: all other processes there
/// belong to the same container, and are moved too.
fn move_to_leaf(own: &Path, is_root: bool) -> Result<(), String> {
    if own.extension().is_some_and(|kind| kind == "service") {
        return Err(format!(
            "{}: the kernel allows no limits below a cgroup with processes: set DelegateSubgroup={LEAF} in the systemd unit (systemd 254), or run the worker as root",
            own.display()
        ));
    }
    let listed = fs::read_to_string(own.join("cgroup.procs")).unwrap_or_default();
    let this = std::process::id().to_string();
    if !is_root && listed.lines().any(|pid| pid != this) {
        return Err(format!(
            "{}: other processes are in the worker's cgroup",
            own.display()
        ));
    }
    let leaf = make_dir(own.join(LEAF))?;
    for pid in listed.lines() {
        write(&leaf.join("cgroup.procs"), pid)?;
    }
    Ok(())
}

/// Version 1, alone or together with version 2.
fn find_v1(mount: &Path, own: &str) -> Result<Groups, String> {
    let mut track = Err("no cgroups are mounted".to_owned());
    for hierarchy in TRACKERS {
        let root = mount.join(hierarchy);
        if track.is_err() && root.join("cgroup.procs").exists() {
            let own = below(&root, path_of(own, controller(hierarchy)).unwrap_or("/"));
            track = make_base(&root).or_else(|_| make_base(&own));
        }
    }
    let own = |controller: &str| {
        below(
            &mount.join(controller),
            path_of(own, controller).unwrap_or("/"),
        )
    };
    let limits = LimitScope::Apart {
        memory: own("memory"),
        cpu: own("cpu"),
    };
    let (track, root) = (track?, mount.join("freezer"));
    let can_freeze = track.starts_with(&root) || track.join("cgroup.freeze").exists();
    let freezer = Some(root).filter(|root| !can_freeze && root.join("cgroup.procs").exists());
    Ok(Groups {
        track,
        freezer: freezer.and_then(|root| make_base(&root).ok()),
        limits,
    })
}

/// The name in `/proc/PID/cgroup` of the hierarchy that is mounted at `name`.
fn controller(name: &str) -> &str {
    match name {
        "unified" => "",
        "systemd" => "name=systemd",
        other => other,
    }
}

/// Creates the parent group, and checks that a process can enter a group below it.
fn make_base(parent: &Path) -> Result<PathBuf, String> {
    let base = make_dir(parent.join(BASE))?;
    let guards = make_dir(base.join(GUARDS))?;
    let entered = std::process::Command::new("/bin/sh")
        .args(["-c", r#"echo 0 2>/dev/null > "$1/cgroup.procs""#, "sh"])
        .arg(&guards)
        .stderr(std::process::Stdio::null())
        .status();
    match entered {
        Ok(status) if status.success() => Ok(base),
        Ok(_) => Err(failed(&guards, io::ErrorKind::PermissionDenied)),
        Err(error) => Err(failed(&guards, error)),
    }
}

/// Sets limits on a group of version 2.
fn limit_v2(dir: &Path, limits: &Limits) -> Result<(), String> {
    if limits.memory_bytes > 0 {
        write(&dir.join("memory.max"), &limits.memory_bytes.to_string())?;
        // Missing on kernels without swap accounting.
        drop(write(&dir.join("memory.swap.max"), "0"));
    }
    if limits.cpu_milli > 0 {
        let quota = format!("{} {PERIOD_US}", quota_us(limits));
        write(&dir.join("cpu.max"), &quota)?;
    }
    Ok(())
}

/// Creates a group of version 1 for each limit, and adds it to `cgroup`.
fn limit_v1(
    memory: &Path,
    cpu: &Path,
    name: &str,
    limits: &Limits,
    cgroup: &mut Cgroup,
) -> Result<(), String> {
    if limits.memory_bytes > 0 {
        let dir = make_dir(memory.join(name))?;
        let bytes = limits.memory_bytes.to_string();
        // A reused group may have a lower limit for memory plus swap than the new memory limit.
        drop(write(&dir.join("memory.memsw.limit_in_bytes"), "-1"));
        write(&dir.join("memory.limit_in_bytes"), &bytes)?;
        // Missing on kernels without swap accounting.
        drop(write(&dir.join("memory.memsw.limit_in_bytes"), &bytes));
        cgroup.0.push(dir);
    }
    if limits.cpu_milli > 0 {
        let dir = make_dir(cpu.join(name))?;
        write(&dir.join("cpu.cfs_period_us"), &PERIOD_US.to_string())?;
        write(&dir.join("cpu.cfs_quota_us"), &quota_us(limits).to_string())?;
        cgroup.0.push(dir);
    }
    Ok(())
}

fn quota_us(limits: &Limits) -> u64 {
    (limits.cpu_milli * PERIOD_US / 1_000).max(QUOTA_US_MIN)
}

/// The groups of an attempt in the text of `/proc/PID/cgroup`, that of version 2 first.
fn cgroup_in(mount: &Path, lines: &str) -> Option<Cgroup> {
    let mut dirs = Vec::new();
    for line in lines.lines() {
        let (_, rest) = line.split_once(':')?;
        let (controllers, path) = rest.split_once(':')?;
        let parts: Vec<&str> = path.split_inclusive('/').collect();
        // Take the last match: the process may have moved into a subgroup, and the worker may be a
        // task of another worker.
        let is_ours = |word: &&str| is_attempt(word.trim_end_matches('/'));
        let Some(at) = parts.iter().rposition(is_ours) else {
            continue;
        };
        let path = parts[..=at].concat();
        let hierarchy = match controllers.split(',').next() {
            Some("") if mount.join("cgroup.controllers").exists() => mount.to_owned(),
            Some("") => mount.join("unified"),
            Some("name=systemd") => mount.join("systemd"),
            first => mount.join(first.unwrap_or_default()),
        };
        let dir = below(&hierarchy, path.trim_end_matches('/'));
        if controllers.is_empty() {
            dirs.insert(0, dir);
        } else {
            dirs.push(dir);
        }
    }
    (!dirs.is_empty()).then_some(Cgroup(dirs))
}

/// The directory of the group `path` below `root`. In a container, a leading part of the path may
/// not be mounted. Then this returns the longest existing suffix, or `root`, which is the worker's
/// own group.
fn below(root: &Path, path: &str) -> PathBuf {
    let mut rest = path.trim_start_matches('/');
    while !rest.is_empty() {
        if root.join(rest).is_dir() {
            return root.join(rest);
        }
        rest = rest.split_once('/').map_or("", |(_, rest)| rest);
    }
    root.to_owned()
}

/// The path in the line of `controller` in `/proc/PID/cgroup`. The empty name means version 2.
fn path_of<'a>(lines: &'a str, controller: &str) -> Option<&'a str> {
    lines.lines().find_map(|line| {
        let (_, rest) = line.split_once(':')?;
        let (controllers, path) = rest.split_once(':')?;
        controllers
            .split(',')
            .any(|listed| listed == controller)
            .then_some(path)
    })
}

fn make_dir(dir: PathBuf) -> Result<PathBuf, String> {
    match fs::create_dir(&dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(failed(&dir, error)),
        _ => Ok(dir),
    }
}

fn write(path: &Path, text: &str) -> Result<(), String> {
    fs::write(path, text).map_err(|error| failed(path, error))
}

#[cfg(test)]
mod tests;
