//! A simulated disk under unmodified `std::fs`, fjall, lsm-tree and tempfile.
//!
//! The binary that links this crate has its libc file functions replaced (Linux, dynamically linked
//! glibc). Paths below `/simdisk/<node>/` refer to an in-memory disk, one per node, that can lose
//! power, tear pages, fail, fill up, corrupt data and stall. Its behaviour is determined by a seed.
//! All other paths go to the kernel. Link the crate only into the simulation binary: it replaces
//! `read` and `close` for the whole process.
//!
//! # Modules, in reading order
//!
//! - `rng`, `hash`: random numbers, and the hash by which two runs are compared
//! - `fault`, `cost`: injected faults, and the time that calls take
//! - `file`: the contents of a file, as programs see them and as stored durably
//! - `names`: the log of directory changes
//! - `disk`: files and names together, with capacity and power; `durable`: copies of synced pages,
//!   for checkers
//! - `world`: all disks, descriptors, accounting of calls
//! - `sched`: simulated threads; `pump`: the task that runs them
//! - `calls`: the semantics of each file call
//! - `real`, `shim`, `shim_file`, `shim_name`, `thread`: the libc overrides
//! - `old_glibc`: substitutes for real functions that `dlsym` does not find before glibc 2.36
//! - `handle`: the API for the simulator
//!
//! # Rules for the simulator
//!
//! 1. Run one process per seed, forked from a single-threaded parent. Call `World::install` after
//!    the fork. (fjall numbers its trees with a process-wide counter that becomes part of cache
//!    keys.)
//! 2. Call `Runtime::set_allow_system_thread(true)`, and spawn `pump()` on the supervisor.
//! 3. Run storage work inline in one piece: `clear_debt()`, the work, then sleep for `take_debt()`.
//!    madsim sleeps at least 1 ms.
//! 4. To restart a node: `power_loss` (or `kill`), kill its tasks, wait 1 ms, `power_on`, restart.
//! 5. Enable rustix's feature `use-libc`. Otherwise tempfile's renames go to the kernel.
//! 6. Start real helper threads (a watchdog) before `World::install`; later ones are simulated.
//!
//! # Detecting calls that bypass the simulation
//!
//! `escapes()` must be empty at the end of a run. It only sees calls that go through libc. Other
//! calls that would change a real file are blocked by the kernel: the runner installs a seccomp
//! filter for each run (`sim_tools::seccomp`). Calls that only read are not blocked. So after each
//! change of toolchain or dependencies, check that `nm -D <binary>` imports no file function from
//! libc.
//!
//! # Not simulated
//!
//! mmap (ENODEV), O_DIRECT (ignored), io_uring, symbolic links, permissions, relative paths through
//! chdir, preemption inside a call, and `tokio::fs`. System calls in inline assembly bypass the
//! simulation. Calls of `syscall` on a simulated file abort.
#![cfg(madsim)]

mod calls;
mod cost;
mod disk;
mod durable;
mod fault;
mod file;
mod handle;
mod hash;
mod names;
mod old_glibc;
mod page;
mod pump;
mod real;
mod rng;
mod sched;
mod shim;
mod shim_file;
mod shim_name;
mod thread;
mod world;

pub use cost::{Costs, Stall};
pub use durable::SyncedPage;
pub use fault::{CrashMode, Fault, OpKind, Rule};
pub use handle::{
    Damage, DiskHandle, Flipped, Guard, World, add_salt, clear_debt, disk, escapes, live_threads,
    now_ns, op_hash, op_total, open_files, record_ops, take_debt, take_op_log, thread_slices,
};
pub use names::NameMode;
pub use pump::pump;
pub use rng::Rng;
