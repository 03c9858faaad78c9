//! The API for the simulator: a guard for the world and a handle per disk.
//!
//! Call all of it on the thread that installed the world; it panics on other threads.

use crate::cost::{Costs, Stall};
use crate::disk::Disk;
use crate::durable::SyncedPage;
use crate::fault::{CrashMode, Fault, Rule};
use crate::file::PAGE;
use crate::names::NameMode;
use crate::world::{Inner, WorldCell, set_world, with, world_ptr};
use crate::{Rng, shim_file, shim_name, thread};
use std::collections::BTreeMap;

/// A world of simulated disks. It exists as long as its [`Guard`].
#[derive(Debug)]
pub struct World;

/// Owns the world of this thread. Dropping it removes the world, and the thread uses the real file
/// system again.
///
/// Drop the executor first: values that its tasks hold may close files.
#[derive(Debug)]
pub struct Guard {
    /// Created by `Box::into_raw`.
    world: *const WorldCell,
}

/// A handle to one node's disk. Valid as long as the world exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskHandle {
    index: usize,
}

/// The position of a flipped bit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Flipped {
    /// Path below the node's directory.
    pub path: String,
    /// Offset of the byte in the file.
    pub offset: u64,
    /// Index of the bit, 0 to 7.
    pub bit: u8,
}

/// Damage to stored data while the node is down.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Damage {
    /// Truncate a file to this many bytes.
    Truncate(u64),
    /// Remove a file or a directory tree.
    Remove,
}

impl World {
    /// Installs an empty world on this thread and seeds fastrand. Create one world per executor,
    /// because virtual time in a world never goes back.
    ///
    /// # Panics
    /// If this thread already has one.
    pub fn install(seed: u64) -> Guard {
        assert!(world_ptr().is_null(), "this thread already has a world");
        thread::make_exit_key();
        shim_file::keep();
        std::hint::black_box(shim_file::open as *const ());
        shim_name::keep();
        thread::keep();
        fastrand::seed(Rng::stream(seed, "fastrand").next_u64());
        let world = Box::into_raw(Box::new(WorldCell::new(Inner::new(seed))));
        set_world(world);
        Guard { world }
    }

    /// Pins the calling process to one core, the `nth` of those it may use (modulo their number).
    /// Switching between threads is several times cheaper on one core. The caller chooses the core,
    /// because processes that stay on the core they started on would often share one.
    pub fn pin_to_core(nth: usize) {
        // SAFETY: the sets are plain memory of the size given; on failure nothing changes.
        unsafe {
            let mut allowed: libc::cpu_set_t = std::mem::zeroed();
            if libc::sched_getaffinity(0, size_of::<libc::cpu_set_t>(), &mut allowed) != 0 {
                return;
            }
            let cores: Vec<usize> = (0..libc::CPU_SETSIZE as usize)
                .filter(|core| libc::CPU_ISSET(*core, &allowed))
                .collect();
            pin(cores[nth % cores.len()]);
        }
    }

    /// Pins the calling process to the core that the kernel has chosen for it. For a single run,
    /// which must not compete with those of other commands for the first core.
    pub fn stay_on_core() {
        // SAFETY: has no arguments; a failure is a negative number.
        if let Ok(core) = usize::try_from(unsafe { libc::sched_getcpu() }) {
            pin(core);
        }
    }
}

fn pin(core: usize) {
    if core >= libc::CPU_SETSIZE as usize {
        return;
    }
    // SAFETY: the set is plain memory of the size given; on failure nothing changes.
    unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        libc::CPU_SET(core, &mut set);
        libc::sched_setaffinity(0, size_of::<libc::cpu_set_t>(), &set);
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        let live = live_threads();
        set_world(std::ptr::null());
        // A worker that has not ended still points to the world: leak it instead of freeing it.
        if live == 0 {
            // SAFETY: created by `Box::into_raw` in `install`; no thread points to it any more.
            drop(unsafe { Box::from_raw(self.world.cast_mut()) });
        }
    }
}

/// Runs `f` on the world of this thread.
fn world<T>(f: impl FnOnce(&mut Inner) -> T) -> T {
    with(f).expect("World::install was called on this thread and its guard still exists")
}

/// The disk of `node`, created empty at first use. Its files are below `/simdisk/<node>/`.
///
/// # Panics
/// If the name is not a single path component.
pub fn disk(node: &str) -> DiskHandle {
    let plain = !node.is_empty() && !node.contains('/') && node != "." && node != "..";
    assert!(plain, "a node's name is one path component: {node:?}");
    DiskHandle {
        index: world(|w| w.disk_index(node)),
    }
}

/// Changes all later random choices: of the disks, also of future ones, and the order of threads.
pub fn add_salt(salt: u64) {
    world(|w| {
        w.seed ^= salt;
        let disks = w.disks.iter_mut();
        let of_disks = disks.flat_map(|d| [&mut d.rng, &mut d.faults.rng, &mut d.latency.rng]);
        for rng in of_disks.chain([&mut w.sched.rng]) {
            *rng = Rng::new(rng.next_u64() ^ salt);
        }
    });
}

/// Returns and resets the time that calls on this thread have cost, in nanoseconds.
pub fn take_debt() -> u64 {
    world(|w| {
        w.sched.idle_sleeps = 0;
        std::mem::take(&mut w.debt_ns)
    })
}

/// Resets that time. Call it before each piece of storage work, or the debt of a dead node is
/// charged to the next one.
pub fn clear_debt() {
    take_debt();
}

/// Current time of the running thread, in nanoseconds since the executor's start. For thread 0,
/// this is the clock plus its debt; a simulated thread has its own clock, which may be ahead.
pub fn now_ns() -> u64 {
    world(Inner::caller_time)
}

/// The hash over all calls so far. Two runs that made the same calls have the same hash.
pub fn op_hash() -> u64 {
    world(|w| w.hash.value())
}

/// Number of calls on all disks.
pub fn op_total() -> u64 {
    world(|w| w.ops)
}

/// Starts or stops recording one line per call.
pub fn record_ops(on: bool) {
    world(|w| w.log = on.then(Vec::new));
}

/// Removes and returns the recorded lines.
pub fn take_op_log() -> Vec<String> {
    world(|w| w.log.as_mut().map(std::mem::take).unwrap_or_default())
}

/// Number of simulated threads that have not ended; 0 without a world.
pub fn live_threads() -> usize {
    with(|w| w.sched.live()).unwrap_or(0)
}

/// Number of time slices that simulated threads got.
pub fn thread_slices() -> u64 {
    world(|w| w.sched.slices)
}

/// Number of open descriptors on all disks.
pub fn open_files() -> usize {
    world(|w| w.open_count())
}

/// Real paths that this world's threads opened for writing or changed, and accesses near
/// `/simdisk`. Must be empty in a correct simulation. System calls in inline assembly are not
/// recorded (use strace).
pub fn escapes() -> Vec<String> {
    world(|w| w.escapes.clone())
}

impl DiskHandle {
    fn with<T>(self, f: impl FnOnce(&mut Disk) -> T) -> T {
        world(|w| f(&mut w.disks[self.index]))
    }

    /// Splits a path below the node's directory into components.
    fn parts(path: &str) -> Vec<String> {
        path.split('/')
            .filter(|p| !p.is_empty())
            .map(str::to_owned)
            .collect()
    }

    // ---- power ----

    /// Power loss. All calls fail until `power_on`; open descriptors stay invalid.
    ///
    /// Order: `power_loss`, kill the node's tasks, let 1 ms of virtual time pass (the executor
    /// drops them only then), `power_on`, restart the node. Otherwise an old task that is still
    /// running after `power_on` could change files of the new process by path.
    pub fn power_loss(self, mode: CrashMode) {
        self.with(|d| d.lose_power(mode));
    }

    /// kill -9: descriptors are lost, the page cache stays. Same order as for `power_loss`.
    pub fn kill(self) {
        self.with(Disk::kill);
    }

    /// Gives `dir` a process of its own, which survives the owner of the directory above it.
    pub fn add_owner(self, dir: &str) {
        self.with(|d| {
            d.owned_dirs.entry(dir.to_owned()).or_insert(Some(0));
        });
    }

    /// kill -9 of only the process that owns the directory `dir`. Calls there fail until
    /// [`DiskHandle::release`], which takes the place of `power_on`.
    pub fn kill_owner(self, dir: &str) {
        world(|w| w.kill_owner(self.index, dir));
    }

    /// Lets a new process use `dir`. Threads of the killed one keep getting EIO.
    pub fn release(self, dir: &str) {
        world(|w| {
            if let Some(epoch @ None) = w.disks[self.index].owned_dirs.get_mut(dir) {
                w.epochs += 1;
                *epoch = Some(w.epochs);
            }
        });
    }

    /// Turns the power on. Older threads get EIO, also for calls by path.
    pub fn power_on(self) {
        world(|w| {
            w.disks[self.index].frozen = false;
            if std::mem::take(&mut w.disks[self.index].down) {
                w.begin_epoch(self.index);
            }
        });
    }

    /// Fails every call (EIO) until `power_on`, without losing data.
    pub fn freeze(self) {
        self.with(|d| d.frozen = true);
    }

    /// Whether the power failed (by `power_loss` or an injected crash) and is still off.
    pub fn is_down(self) -> bool {
        self.with(|d| d.down)
    }

    /// Replaces the disk by a new, empty one. As after a power loss, call `power_on`.
    pub fn wipe(self) {
        self.with(Disk::wipe);
    }

    /// Makes file calls at and below `path` reach the root of `other`, until the unmount.
    pub fn mount(self, path: &str, other: DiskHandle) {
        self.with(|d| d.mounts.insert(Self::parts(path), other.index));
    }

    pub fn unmount(self, other: DiskHandle) {
        self.with(|d| d.mounts.retain(|_, index| *index != other.index));
    }

    /// Sets the effect of syncs on names.
    pub fn set_name_mode(self, mode: NameMode) {
        self.with(|d| d.log.mode = mode);
    }

    // ---- faults ----

    /// Plans a fault for the n-th call from now (1 is the next).
    pub fn inject_at(self, n: u64, fault: Fault) {
        self.with(|d| d.faults.at(d.ops + n, fault));
    }

    /// Adds a rule. The oldest rule that fires is used.
    pub fn inject(self, rule: Rule) {
        self.with(|d| d.faults.add(rule));
    }

    /// As ext4 after an I/O error: calls that would change the disk fail with EROFS.
    pub fn set_read_only(self, is_read_only: bool) {
        self.with(|d| d.is_read_only = is_read_only);
    }

    /// Removes planned faults and rules. Damage remains.
    pub fn clear_faults(self) {
        self.with(|d| d.faults.clear());
    }

    /// Flips a bit in a durable page, not all zeros, of a file whose path contains `part`. `None`
    /// if there is no such page.
    pub fn flip_bit(self, part: &str, rng: &mut Rng) -> Option<Flipped> {
        let (path, offset, bit) = self.with(|d| d.flip_bit(part, rng))?;
        Some(Flipped { path, offset, bit })
    }

    /// Makes a durable page, not all zeros, of a file whose path contains `part` unreadable (EIO)
    /// until it is written again. Returns its path and offset; `None` if there is no such page.
    pub fn make_page_unreadable(self, part: &str, rng: &mut Rng) -> Option<(String, u64)> {
        self.with(|d| d.make_page_unreadable(part, rng))
    }

    /// Damages a file or directory durably. Returns false if it does not exist.
    pub fn damage(self, path: &str, damage: Damage) -> bool {
        let parts = Self::parts(path);
        self.with(|d| match damage {
            Damage::Truncate(len) => d.damage_truncate(&parts, len),
            Damage::Remove => d.damage_remove(&parts),
        })
        .is_ok()
    }

    // ---- space and time ----

    /// Sets the capacity, bytes. If it is less than the used space, the disk is full.
    pub fn set_capacity(self, bytes: u64) {
        self.with(|d| d.capacity = bytes / PAGE);
    }

    /// Sets how much of the capacity other programs have taken, bytes.
    pub fn set_foreign_bytes(self, bytes: u64) {
        self.with(|d| d.foreign = bytes / PAGE);
    }

    /// Capacity, bytes.
    pub fn capacity(self) -> u64 {
        self.with(|d| d.capacity * PAGE)
    }

    /// Bytes that can still be allocated.
    pub fn free_bytes(self) -> u64 {
        self.with(|d| d.free_pages() * PAGE)
    }

    /// Sets the cost ranges of calls.
    pub fn set_costs(self, costs: Costs) {
        self.with(|d| d.latency.costs = costs);
    }

    /// Blocks calls until virtual time `until_ns` since the executor's start; 0 ends the stall.
    pub fn stall_until(self, what: Stall, until_ns: u64) {
        self.with(|d| d.latency.stall(what, until_ns));
    }

    /// Multiplies the cost of calls by `factor` until virtual time `until_ns`.
    pub fn slow_down(self, factor: u64, until_ns: u64) {
        self.with(|d| d.latency.slow_down(factor, until_ns));
    }

    // ---- queries ----

    /// Number of crashes and kills. A storage I/O thread can compare it with the value at its
    /// node's start.
    pub fn epoch(self) -> u64 {
        self.with(|d| d.epoch)
    }

    /// Records from now on each page that a sync writes to a file whose path contains `part`.
    pub fn record_syncs(self, part: &'static str) {
        self.with(|d| d.record_syncs(part));
    }

    /// From now on, [`DiskHandle::take_synced`] ignores lying syncs. They then simulate a program
    /// that forgot to sync, not a bad disk.
    pub fn ignore_lying_syncs(self) {
        self.with(|d| d.sync_recorder.ignores_lying_syncs = true);
    }

    /// Whether a recorded sync lied that counts as a disk fault. Pages returned by
    /// [`DiskHandle::take_synced`] may then be lost.
    pub fn has_lied(self) -> bool {
        self.with(|d| d.sync_recorder.lied)
    }

    /// Removes and returns the pages that syncs wrote since the last call, in order.
    pub fn take_synced(self) -> Vec<SyncedPage> {
        self.with(Disk::take_synced)
    }

    /// Removes and returns the pages that a sync was writing when the power failed.
    pub fn take_interrupted(self) -> Vec<SyncedPage> {
        self.with(Disk::take_interrupted)
    }

    /// The file names that would exist after a power loss now, by [`SyncedPage::file`].
    pub fn durable_names(self) -> BTreeMap<u64, String> {
        self.with(|d| d.durable_names())
    }

    /// Names of the files in directory `path` that would be complete after a power loss now.
    pub fn durable_files(self, path: &str) -> Vec<String> {
        self.with(|d| d.durable_files(&Self::parts(path)))
    }

    /// The contents of all such files at or below `path`, by their paths from there.
    pub fn durable_tree(self, path: &str) -> BTreeMap<String, Vec<u8>> {
        self.with(|d| d.durable_tree(&Self::parts(path)))
    }

    /// Every file with its length, sorted by path; without faults and costs.
    pub fn list_files(self) -> Vec<(String, u64)> {
        let len = |d: &Disk, ino| d.file(ino).map_or(0, |f| f.len);
        self.with(|d| {
            d.files("")
                .into_iter()
                .map(|(path, ino)| (path, len(d, ino)))
                .collect()
        })
    }

    /// Every file with those of its pages that are not all zeros; without faults and costs.
    pub fn written_bytes(self) -> Vec<(String, Vec<u8>)> {
        let written = |d: &Disk, ino| {
            let pages = d.file(ino).into_iter().flat_map(|file| file.pages.values());
            Vec::from_iter(pages.filter(|page| !page.is_zeros()).map(|page| &page[..])).concat()
        };
        self.with(|d| {
            d.files("")
                .into_iter()
                .map(|(path, ino)| (path, written(d, ino)))
                .collect()
        })
    }

    /// The visible contents of a file, without faults and costs; `None` if it does not exist.
    pub fn read_file(self, path: &str) -> Option<Vec<u8>> {
        world(|w| w.peek(self.index, &Self::parts(path)).ok())
    }
}
