//! Managers and proxies allocate with mimalloc, which is faster. Other processes keep the system's
//! allocator, which is smaller: a machine has one for each container and each replicated volume.
//!
//! Without the feature `profiling`, all processes use the system's allocator.

use pprof_alloc::{ALLOCATOR_ENV, PprofAlloc};
use std::os::unix::process::CommandExt;
use std::process::Command;

/// It samples stacks for heap profiles only if a variable asks for that.
#[global_allocator]
static ALLOCATOR: PprofAlloc = PprofAlloc::new().with_pprof_sample_rate_from_env(0);

const MIMALLOC: &str = "mimalloc";
const MIMALLOC_OPTIONS: [(&str, &str); 2] = [
    // With huge pages, memory that is never touched would be resident.
    ("MIMALLOC_ALLOW_THP", "0"),
    // Reserved memory counts against `RLIMIT_DATA`, and the default step is 1 GiB.
    ("MIMALLOC_ARENA_RESERVE", "64MiB"),
];

/// Executes this binary again with mimalloc: the environment selects the allocator before the
/// command is known. Does nothing if it has selected one, or if the binary was removed.
pub(crate) fn switch_to_mimalloc(args: &[String]) -> std::io::Result<()> {
    if std::env::var_os(ALLOCATOR_ENV).is_none()
        && let Ok(binary) = std::env::current_exe()
        && binary.exists()
    {
        let mut command = Command::new(binary);
        command.arg0(&args[0]).args(&args[1..]);
        command.env(ALLOCATOR_ENV, MIMALLOC).envs(MIMALLOC_OPTIONS);
        return Err(command.exec());
    }
    Ok(())
}

/// Lets another version select its own allocator. One without mimalloc would refuse to start.
pub(crate) fn reset(command: &mut Command) {
    if std::env::var(ALLOCATOR_ENV).is_ok_and(|name| name == MIMALLOC) {
        command.env_remove(ALLOCATOR_ENV);
    }
}
