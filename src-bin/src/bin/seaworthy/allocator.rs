//! The allocator of managers. Other processes keep the system's allocator with its defaults, which
//! is smaller: a machine has one for each container and each replicated volume.
//!
//! With the feature `profiling`, managers and proxies use mimalloc, which is faster. Without it,
//! managers tune the system's allocator to return large buffers.

use std::os::unix::process::CommandExt;
use std::process::Command;

/// It samples stacks for heap profiles only if a variable asks for that.
#[cfg(feature = "profiling")]
#[global_allocator]
static ALLOCATOR: pprof_alloc::PprofAlloc =
    pprof_alloc::PprofAlloc::new().with_pprof_sample_rate_from_env(0);

/// Environment variables. If the first one is set, the allocator is already configured.
#[cfg(feature = "profiling")]
const SETTINGS: &[(&str, &str)] = &[
    (pprof_alloc::ALLOCATOR_ENV, "mimalloc"),
    // With huge pages, memory that is never touched would be resident.
    ("MIMALLOC_ALLOW_THP", "0"),
    // Reserved memory counts against `RLIMIT_DATA`, and the default step is 1 GiB.
    ("MIMALLOC_ARENA_RESERVE", "64MiB"),
];
#[cfg(not(feature = "profiling"))]
const SETTINGS: &[(&str, &str)] = &[
    // By default glibc raises this threshold up to 32 MiB. Each thread's arena then retains the
    // largest buffers it ever had, and a manager uses three times the memory that it needs.
    ("MALLOC_MMAP_THRESHOLD_", "524288"),
    // With a fixed threshold the default is 128 KiB, which costs a system call for most requests.
    ("MALLOC_TRIM_THRESHOLD_", "2097152"),
];

/// Executes this binary again with [`SETTINGS`]: allocators read the environment before the command
/// is known. Does nothing if the allocator is already configured, or if the binary was removed.
pub(crate) fn configure(args: &[String]) -> std::io::Result<()> {
    let (marker, _) = SETTINGS[0];
    if std::env::var_os(marker).is_none()
        && let Ok(binary) = std::env::current_exe()
        && binary.exists()
    {
        let mut command = Command::new(binary);
        command.arg0(&args[0]).args(&args[1..]);
        command.envs(SETTINGS.iter().copied());
        return Err(command.exec());
    }
    Ok(())
}

/// Lets another version configure its own allocator. One without mimalloc would refuse to start.
pub(crate) fn reset(command: &mut Command) {
    let (marker, ours) = SETTINGS[0];
    if std::env::var(marker).is_ok_and(|value| value == ours) {
        command.env_remove(marker);
    }
}
