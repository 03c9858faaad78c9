//! The world of one simulation: all disks, the descriptor table, and the accounting of calls.
//!
//! A world belongs to the OS thread that installed it and to the simulated threads that this thread
//! started. Only the thread that holds the run token accesses it (see `sched`), so the busy flag
//! detects re-entry, not races. Code in this file must not call a file function or take a std lock.

use crate::disk::{Disk, Errno, Path, Res};
use crate::fault::{Fault, OpKind};
use crate::hash::OpHash;
use crate::names::Ino;
use crate::sched::Scheduler;
use libc::{EBADF, EIO, ENOENT, ENOSPC, c_int};
use std::cell::{Cell, UnsafeCell};
use std::sync::atomic::{AtomicBool, Ordering};

/// The first simulated descriptor. Real ones are far smaller.
pub(crate) const FD_BASE: c_int = 1 << 20;
/// Prefix of simulated paths.
pub(crate) const PREFIX: &str = "/simdisk/";
/// Maximum number of escapes to record.
const ESCAPES_MAX: usize = 1000;

/// A world, and a flag that it is in use.
#[derive(Debug)]
pub(crate) struct WorldCell {
    /// Set while `inner` is borrowed.
    busy: AtomicBool,
    inner: UnsafeCell<Inner>,
}

/// An open file description.
#[derive(Debug, Clone)]
pub(crate) struct Open {
    pub(crate) disk: usize,
    /// Epoch of the disk in which it was opened.
    pub(crate) epoch: u64,
    pub(crate) ino: Ino,
    /// Read and write position, bytes.
    pub(crate) pos: u64,
    /// Flags of open(2).
    pub(crate) flags: c_int,
    /// Number of descriptors that share it.
    pub(crate) refs: u32,
    /// Path below the node's directory when it was opened.
    pub(crate) path: String,
}

/// One call, for accounting.
#[derive(Debug)]
pub(crate) struct Op<'a> {
    /// For faults and costs.
    pub(crate) kind: OpKind,
    /// For the log and the hash.
    pub(crate) name: &'static str,
    /// Path below the node's directory.
    pub(crate) path: &'a str,
    /// Offset, or another argument.
    pub(crate) offset: u64,
    /// Length, bytes.
    pub(crate) len: u64,
    /// Bytes to write.
    pub(crate) content: &'a [u8],
}

/// The contents of a world.
#[derive(Debug, Default)]
pub(crate) struct Inner {
    /// Seed of all random streams.
    pub(crate) seed: u64,
    /// In order of first use.
    pub(crate) disks: Vec<Disk>,
    /// Index into `opens` by descriptor.
    fds: Vec<Option<usize>>,
    /// Open file descriptions.
    opens: Vec<Option<Open>>,
    /// Hash over all calls.
    pub(crate) hash: OpHash,
    /// Number of calls.
    pub(crate) ops: u64,
    /// One line per call, if enabled.
    pub(crate) log: Option<Vec<String>>,
    /// Time debt of the simulation thread, nanoseconds.
    pub(crate) debt_ns: u64,
    /// Incremented by each `power_on` after a crash or kill. Threads created before are invalid.
    pub(crate) epochs: u64,
    pub(crate) sched: Scheduler,
    /// Real paths that the simulation should not have accessed.
    pub(crate) escapes: Vec<String>,
}

thread_local! {
    /// The world of this thread, or null.
    static WORLD: Cell<*const WorldCell> = const { Cell::new(std::ptr::null()) };
}

impl WorldCell {
    pub(crate) fn new(inner: Inner) -> Self {
        Self {
            busy: AtomicBool::new(false),
            inner: UnsafeCell::new(inner),
        }
    }
}

/// Sets the world of this thread. Returns the previous one.
pub(crate) fn set_world(world: *const WorldCell) -> *const WorldCell {
    WORLD.replace(world)
}

/// The world of this thread, or null.
pub(crate) fn world_ptr() -> *const WorldCell {
    WORLD.get()
}

/// Runs `f` on the world of this thread; `None` if there is none.
pub(crate) fn with<T>(f: impl FnOnce(&mut Inner) -> T) -> Option<T> {
    match try_with(f) {
        Ok(result) => Some(result),
        Err(NoWorld::None) => None,
        Err(NoWorld::Busy) => abort_with("the world was entered twice"),
    }
}

/// Why `try_with` did nothing.
pub(crate) enum NoWorld {
    None,
    /// The world is borrowed further up the stack.
    Busy,
}

/// Runs `f` on the world of this thread, if possible. For calls that a panic may make.
pub(crate) fn try_with<T>(f: impl FnOnce(&mut Inner) -> T) -> Result<T, NoWorld> {
    let world = WORLD.get();
    if world.is_null() {
        return Err(NoWorld::None);
    }
    // SAFETY: the guard that installed the world, or the scheduler that passed it to this thread,
    // keeps it alive until the pointer is removed.
    let cell = unsafe { &*world };
    if cell.busy.swap(true, Ordering::Acquire) {
        return Err(NoWorld::Busy);
    }
    // SAFETY: the busy flag was clear, so there is no other reference.
    let result = f(unsafe { &mut *cell.inner.get() });
    cell.busy.store(false, Ordering::Release);
    Ok(result)
}

/// Prints the reason to standard error and aborts. For states that no caller can handle.
pub(crate) fn abort_with(why: &str) -> ! {
    let line = format!("simdisk: {why}\n");
    // SAFETY: the buffer is valid for its length; a failed write to stderr is ignored.
    unsafe {
        libc::write(2, line.as_ptr().cast(), line.len());
        libc::abort()
    }
}

impl Inner {
    /// A world without disks.
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            seed,
            sched: Scheduler::new(seed),
            ..Self::default()
        }
    }

    /// The index of a node's disk, created if necessary.
    pub(crate) fn disk_index(&mut self, node: &str) -> usize {
        if let Some(i) = self.disks.iter().position(|d| d.name == node) {
            return i;
        }
        self.disks.push(Disk::new(node, self.seed));
        self.disks.len() - 1
    }

    /// Resolves `/simdisk/<node>/<path>` to a disk and path components.
    pub(crate) fn resolve(&mut self, path: &str) -> Res<(usize, Vec<String>)> {
        let mut parts: Vec<String> = Vec::new();
        for part in path.strip_prefix(PREFIX).ok_or(ENOENT)?.split('/') {
            match part {
                "" | "." => {}
                // `..` does not leave the node's directory.
                ".." if parts.len() > 1 => drop(parts.pop()),
                ".." => {}
                name if name.len() > 255 => return Err(libc::ENAMETOOLONG),
                name => parts.push(name.into()),
            }
        }
        if parts.is_empty() {
            return Err(ENOENT);
        }
        let node = parts.remove(0);
        let disk = self.disk_index(&node);
        let mut mounts = self.disks[disk].mounts.iter();
        match mounts.find(|(point, _)| parts.starts_with(point)) {
            Some((point, mounted)) => Ok((*mounted, parts.split_off(point.len()))),
            None => Ok((disk, parts)),
        }
    }

    /// Whether the running thread was created before the disk's current epoch.
    pub(crate) fn is_stale_thread(&self, disk: usize) -> bool {
        self.sched.created_at_epoch() < self.disks[disk].started_at_epoch
    }

    /// Whether a call on `path` comes from a process that [`Inner::kill_owner`] has killed.
    fn is_killed(&self, disk: usize, path: &str) -> bool {
        let disk = &self.disks[disk];
        let killed = disk.owner_of(path).map(|dir| disk.owned_dirs[dir]);
        killed.is_some_and(|epoch| epoch.is_none_or(|epoch| self.sched.created_at_epoch() < epoch))
    }

    /// Invalidates the descriptors below `dir`, and releases their locks.
    pub(crate) fn kill_owner(&mut self, index: usize, dir: &str) {
        let disk = &mut self.disks[index];
        disk.owned_dirs.insert(dir.to_owned(), None);
        for open in self.opens.iter_mut().flatten() {
            if open.disk == index
                && open.epoch == disk.epoch
                && disk.owner_of(&open.path) == Some(dir)
            {
                open.epoch = u64::MAX;
                disk.adjust(open.ino, |inode| {
                    inode.opens -= 1;
                    inode.locks.clear();
                });
            }
        }
    }

    /// Records that a new epoch of `disk` starts now.
    pub(crate) fn begin_epoch(&mut self, disk: usize) {
        self.epochs += 1;
        self.disks[disk].started_at_epoch = self.epochs;
    }

    // ---- accounting of calls ----

    /// Counts, hashes and charges a call, and applies a fault if one is due, including a crash.
    pub(crate) fn admit(&mut self, disk: usize, op: &Op<'_>) -> Res<()> {
        match self.decide(disk, op)? {
            None | Some(Fault::Short | Fault::Lie) => Ok(()),
            Some(fault) => Err(self.apply_fault(disk, fault)),
        }
    }

    /// Like `admit`, but the caller must apply the fault.
    pub(crate) fn decide(&mut self, disk: usize, op: &Op<'_>) -> Res<Option<Fault>> {
        self.ops += 1;
        let dead = self.is_stale_thread(disk) || self.is_killed(disk, op.path);
        self.record(disk, op, dead);
        if self.disks[disk].frozen || dead {
            return Err(EIO);
        }
        if self.disks[disk].is_read_only && op.needs_write_access() {
            return Err(libc::EROFS);
        }
        let now = self.caller_time();
        let d = &mut self.disks[disk];
        let wait = d.latency.wait_for_file(op.path, now);
        let cost = wait.saturating_add(d.latency.cost(op.kind, op.len, now + wait));
        d.ops += 1;
        let fault = d.faults.take(d.ops, op.kind, op.path);
        self.charge(cost);
        Ok(fault)
    }

    /// Applies a fault that ends a call. Returns its error number.
    pub(crate) fn apply_fault(&mut self, disk: usize, fault: Fault) -> Errno {
        match fault {
            Fault::Enospc => return ENOSPC,
            Fault::Emfile => return libc::EMFILE,
            Fault::Crash(mode) => self.disks[disk].lose_power(mode),
            Fault::Eio | Fault::Short | Fault::Lie => {}
        }
        EIO
    }

    /// Adds a call to the hash and the log.
    fn record(&mut self, disk: usize, op: &Op<'_>, dead: bool) {
        let d = &self.disks[disk];
        let content = OpHash::of(op.content);
        let state = u64::from(d.frozen) | u64::from(dead) << 1;
        for part in [d.name.as_bytes(), op.name.as_bytes(), op.path.as_bytes()] {
            self.hash.add_bytes(part);
        }
        for number in [op.offset, op.len, content, state] {
            self.hash.add(number);
        }
        if let Some(log) = &mut self.log {
            let refused = if state == 0 { "" } else { " refused" };
            let (node, name, path) = (&d.name, op.name, op.path);
            let (at, len) = (op.offset, op.len);
            log.push(format!(
                "{node} {name} {path} at={at} len={len} content={content:x}{refused}"
            ));
        }
    }

    /// Adds a call's result to the hash and to its log line.
    pub(crate) fn note_result(&mut self, result: Res<i64>) {
        let value = result.unwrap_or_else(|errno| -i64::from(errno));
        self.hash.add(value as u64);
        if let Some(line) = self.log.as_mut().and_then(|l| l.last_mut()) {
            line.push_str(&format!(" = {value}"));
        }
    }

    // ---- descriptors ----

    /// Opens a file description. Returns its descriptor.
    pub(crate) fn open_fd(&mut self, open: Open) -> c_int {
        self.disks[open.disk].adjust(open.ino, |i| i.opens += 1);
        let index = lowest_free(&mut self.opens);
        self.opens[index] = Some(open);
        self.new_fd(index)
    }

    /// Adds a descriptor for a description.
    fn new_fd(&mut self, index: usize) -> c_int {
        let fd = lowest_free(&mut self.fds);
        self.fds[fd] = Some(index);
        FD_BASE + fd as c_int
    }

    /// dup(2).
    pub(crate) fn dup(&mut self, fd: c_int) -> Res<c_int> {
        let index = self.index_of(fd)?;
        self.open_mut(fd)?.refs += 1;
        Ok(self.new_fd(index))
    }

    /// The index of a descriptor's description. It also identifies the owner of locks.
    pub(crate) fn index_of(&self, fd: c_int) -> Res<usize> {
        let slot = usize::try_from(fd - FD_BASE).map_err(|_| EBADF)?;
        self.fds.get(slot).copied().flatten().ok_or(EBADF)
    }

    /// The description of a descriptor.
    pub(crate) fn open_mut(&mut self, fd: c_int) -> Res<&mut Open> {
        let index = self.index_of(fd)?;
        self.opens[index].as_mut().ok_or(EBADF)
    }

    /// The description of a descriptor; EIO if it was opened in an earlier epoch.
    pub(crate) fn live_open(&mut self, fd: c_int) -> Res<Open> {
        let open = self.open_mut(fd)?.clone();
        if self.disks[open.disk].epoch == open.epoch {
            Ok(open)
        } else {
            Err(EIO)
        }
    }

    /// The path of each file that is open on `disk`.
    pub(crate) fn open_paths(&self, disk: usize) -> std::collections::BTreeMap<Ino, String> {
        let is_live = |open: &&Open| open.disk == disk && open.epoch == self.disks[disk].epoch;
        let live = self.opens.iter().flatten().filter(is_live);
        live.map(|open| (open.ino, open.path.clone())).collect()
    }

    /// close(2). Also works on invalid descriptors.
    pub(crate) fn close(&mut self, fd: c_int) -> Res<()> {
        let index = self.index_of(fd)?;
        self.fds[(fd - FD_BASE) as usize] = None;
        let Some(open) = &mut self.opens[index] else {
            return Err(EBADF);
        };
        open.refs -= 1;
        if open.refs > 0 {
            return Ok(());
        }
        let (disk, epoch, ino) = (open.disk, open.epoch, open.ino);
        self.opens[index] = None;
        let disk = &mut self.disks[disk];
        if disk.epoch == epoch {
            disk.adjust(ino, |i| {
                i.opens -= 1;
                i.locks.retain(|(holder, _)| *holder != index);
            });
        }
        Ok(())
    }

    pub(crate) fn open_count(&self) -> usize {
        self.fds.iter().flatten().count()
    }

    // ---- escapes ----

    /// Records an access to a real path, unless it is harmless.
    pub(crate) fn note_escape(&mut self, what: &str, path: &str, writes: bool) {
        let harmless = ["/dev/", "/proc/", "/sys/"]
            .iter()
            .any(|p| path.starts_with(p));
        let near_miss = path.starts_with("/simdisk");
        let wrong = near_miss || (writes && !harmless);
        if wrong && self.escapes.len() < ESCAPES_MAX {
            self.escapes.push(format!("{what} {path}"));
        }
    }
}

/// The index of the first empty slot. Adds one if necessary.
fn lowest_free<T>(slots: &mut Vec<Option<T>>) -> usize {
    slots.iter().position(Option::is_none).unwrap_or_else(|| {
        slots.push(None);
        slots.len() - 1
    })
}

/// Joins the components of a path.
pub(crate) fn join(path: Path<'_>) -> String {
    path.join("/")
}
