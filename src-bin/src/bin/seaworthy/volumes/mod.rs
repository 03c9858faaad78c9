//! The processes of replicated volumes, which a worker starts and which outlive it.
//!
//! In the worker's directory:
//!
//! ```text
//! storage/              the replicas and their log
//! daemons/storage/      the lock and the sockets of the storage process
//! daemons/NAME.COPY/    the same for a device process, and its FUSE file
//! daemons/NAME.COPY.*/  the same for an export or a check process, which end with the worker
//! ```

mod local_host;
mod storage_process;

pub(crate) use local_host::LocalHost;

use base::config::LogFormat;
use kernel_device::{
    CheckOptions, DeviceOptions, ExportOptions, RUN_CHECK, RUN_DEVICE, RUN_EXPORT, RUN_GUARD,
};
use std::io;
use std::mem::ManuallyDrop;
use storage_process::{RUN_STORAGE, StorageOptions};
use tokio::runtime::{Builder, Runtime};

const DAEMONS: &str = "daemons";
pub(crate) const SUBCOMMANDS: [&str; 5] =
    [RUN_STORAGE, RUN_DEVICE, RUN_GUARD, RUN_EXPORT, RUN_CHECK];

/// Runs one of [`SUBCOMMANDS`], whose argument is JSON.
pub(crate) fn run(subcommand: &str, options: &str) -> io::Result<()> {
    if subcommand == RUN_STORAGE {
        let options: StorageOptions = serde_json::from_str(options)?;
        let runtime = start(&options.log)?;
        kernel_device::prepare_process("seaworthy-store", options.ends_with_worker);
        return runtime.block_on(options.run());
    }
    if subcommand == RUN_EXPORT {
        let options: ExportOptions = serde_json::from_str(options)?;
        let runtime = start(&options.log)?;
        // It notices the end of the worker by itself, and unmounts first.
        kernel_device::prepare_process("seaworthy-snap", false);
        return runtime.block_on(kernel_device::run_export(options));
    }
    if subcommand == RUN_CHECK {
        let CheckOptions { check: options } = serde_json::from_str(options)?;
        let runtime = start(&options.log)?;
        kernel_device::prepare_process("seaworthy-fsck", false);
        let env = rt::real::env("device")?;
        return runtime.block_on(kernel_device::run_check(&env, options));
    }
    let options: DeviceOptions = serde_json::from_str(options)?;
    let runtime = start(&options.log)?;
    if subcommand == RUN_GUARD {
        std::fs::write("/proc/self/comm", "seaworthy-guard").ok(); // Only for people.
        return runtime.block_on(kernel_device::run_guard(&options.paths));
    }
    kernel_device::prepare_process("seaworthy-disk", options.ends_with_worker);
    let env = rt::real::env("device")?;
    runtime.block_on(kernel_device::run_device(&env, options))
}

/// Starts logging, but no thread. The runtime is never dropped, which could delay the exit.
fn start(log: &str) -> io::Result<ManuallyDrop<Runtime>> {
    // fuser warns of each optional operation that the kernel tries.
    let logging = crate::logs::init(&format!("fuser=error,{log}"), LogFormat::Text, None);
    logging.map_err(|error| io::Error::other(error.to_string()))?;
    Builder::new_current_thread()
        .enable_all()
        .build()
        .map(ManuallyDrop::new)
}
