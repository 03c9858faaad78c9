//! Resource usage of this process, for `/stats` and the load generator. Information only: no
//! behaviour may depend on it.
//!
//! In production the numbers come from the operating system; a simulated process has none.

use serde::Serialize;
use std::path::PathBuf;

/// Resource usage of a process since it started.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Usage {
    /// Process id. Several nodes may share one process.
    pub pid: u32,
    /// CPU time of all threads, user and system, seconds.
    pub cpu_seconds: f64,
    /// Bytes written to disks; unset if the system does not report them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub write_bytes: Option<u64>,
    /// Resident memory, bytes; unset if the system does not report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rss_bytes: Option<u64>,
}

/// CPU time of a thread since it started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ThreadUsage {
    pub id: u32,
    /// At most 15 bytes. Threads may have the same name.
    pub name: String,
    pub user_ms: u64,
    pub system_ms: u64,
    /// Time in which it could run, but had no processor. Zero if the system does not report it.
    pub delayed_ms: u64,
}

/// The resources of a machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostInfo {
    /// CPU, thousandths of a core.
    pub cpu_milli: u64,
    /// Memory, bytes; zero if the system does not report it.
    pub memory_bytes: u64,
    /// Operating system and architecture, such as `linux/amd64`.
    pub platform: String,
}

/// What all processes of a machine use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HostUsage {
    /// CPU time of all cores since boot: in use, and in total. The unit is arbitrary.
    pub busy_ticks: u64,
    pub total_ticks: u64,
    /// Without caches that the kernel can drop.
    pub memory_bytes: u64,
    pub memory_bytes_max: u64,
}

/// The container runtime of a machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerRuntime {
    /// Absolute path of `crun`, `runc`, or a compatible program.
    pub program: PathBuf,
    /// User id of this process.
    pub uid: u32,
    /// Group id of this process.
    pub gid: u32,
}

impl ContainerRuntime {
    pub fn is_root(&self) -> bool {
        self.uid == 0
    }

    /// Whether it is `crun`, which has additional options.
    pub fn is_crun(&self) -> bool {
        self.program.file_name().is_some_and(|name| name == "crun")
    }
}

/// A profile in the format of `pprof`, or why there is none.
pub type Profile = Result<Vec<u8>, String>;
/// Ends the sampling of a profile, also when it is dropped.
pub type ProfileGuard = Box<dyn FnOnce() -> Profile + Send>;

/// Makes profiles of the process. Its functions belong into jobs of an I/O thread.
#[derive(Clone, Copy)]
pub struct Profiler {
    /// Begins to sample the stacks of threads that use the processor.
    pub begin_cpu: fn() -> Result<ProfileGuard, String>,
    /// The stacks that have allocated the memory in use.
    pub heap: fn() -> Profile,
}

/// The sources of the resource usage of a node's process. By default there are none.
#[derive(Clone, Default)]
pub struct ResourceUsage {
    pub process: Option<fn() -> Option<Usage>>,
    /// Lists the threads. It reads files, so it belongs into a job of an I/O thread.
    pub threads: Option<fn() -> Vec<ThreadUsage>>,
    /// Reads files, too.
    pub host: Option<fn() -> Option<HostUsage>>,
    /// Set by the program, which owns the allocator and the signals.
    pub profiler: Option<Profiler>,
    /// When the node was restarted after its latest consecutive crashes, in milliseconds since the
    /// Unix epoch. Unless it is empty, the last one is the start of this process.
    pub crashes_ms: Vec<u64>,
}

impl ResourceUsage {
    /// Resource usage, if known.
    pub fn get(&self) -> Option<Usage> {
        self.process.and_then(|read| read())
    }
}
