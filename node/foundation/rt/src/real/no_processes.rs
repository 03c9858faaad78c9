//! The process driver on macOS. Tasks need Linux, so it refuses every operation.

use crate::clock::Instant;
use crate::net::BoxFuture;
use crate::processes::{Command, ExitInfo, MarkedProcess, ProcessId, ProcessesDriver, Signal};
use std::io;

pub(super) struct NoProcesses;

impl ProcessesDriver for NoProcesses {
    fn start(&self, _: Command) -> BoxFuture<'static, io::Result<ProcessId>> {
        Box::pin(async { Err(unsupported()) })
    }

    fn lease(&self, _: Instant) -> io::Result<()> {
        Err(unsupported())
    }

    fn signal(&self, _: ProcessId, _: Signal) -> io::Result<()> {
        Err(unsupported())
    }

    fn wait(&self, _: ProcessId) -> BoxFuture<'static, ExitInfo> {
        unreachable!("this driver never returns a process id")
    }

    fn marked(&self, _: &str) -> BoxFuture<'static, io::Result<Vec<MarkedProcess>>> {
        Box::pin(async { Err(unsupported()) })
    }
}

fn unsupported() -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, "tasks run only on Linux")
}
