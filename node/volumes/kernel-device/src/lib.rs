//! A replicated volume as a block device of the kernel, with its file system.
//!
//! ```text
//! task -> ext4 -> loop device -> FUSE file -> device process -> storage process
//! ```
//!
//! Each mount has a device process, which outlives the worker and upgrades. **It never touches its
//! own mounts**: a thread that waited for them could not be killed, and would keep `/dev/fuse`
//! open. Child processes do that. So SIGKILL always aborts a device: the kernel then fails all its
//! I/O. No process ever takes a mount over, because it would lack the unflushed writes.
//!
//! Reading order: `process`, the device process; `fuse`; `filesystem`; `guard`, its companion;
//! `protocol`, `handle` and `space`, the worker's side; `daemon`, how processes are found again;
//! `export`, the process that mounts a snapshot; `check`, the one that repairs a file system.
//!
//! The simulator does not link this crate. `ci/real/power-cuts` tests it.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "an adapter to the kernel, which the simulator replaces"
)]

mod check;
mod daemon;
mod export;
mod filesystem;
mod fuse;
mod guard;
mod handle;
mod process;
mod protocol;
mod space;

pub use check::{CheckOptions, RUN_CHECK, check_file_system, run_check};
pub use daemon::{Daemon, DaemonLock, prepare_process};
pub use export::{ExportOptions, RUN_EXPORT, mount_export, run_export, unmount_export};
pub use filesystem::{missing_prerequisite, mount_image};
pub use guard::{RUN_GUARD, run_guard};
pub use handle::DeviceHandle;
pub use process::{RUN_DEVICE, run_device};
pub use protocol::{DeviceOptions, Paths, State, States};
pub use space::limit_space;
