//! Names of containers: by task and attempt, and by the process of the runtime.

use crate::task::types::ProcessHandle;
use base::types::TaskId;
use rt::processes::ProcessId;

/// First character of a container's handle. Handles of processes begin with a digit.
const KIND: char = 'c';

/// An attempt of a task, from which a container's names are derived.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    pub(crate) task: TaskId,
    pub(crate) attempt: u32,
}

impl Key {
    pub(super) fn new(task: TaskId, attempt: u32) -> Self {
        Key { task, attempt }
    }

    /// Parses `TASK.ATTEMPT`.
    pub(crate) fn parse(text: &str) -> Option<Key> {
        let (task, attempt) = text.split_once('.')?;
        Some(Key::new(TaskId(task.parse().ok()?), attempt.parse().ok()?))
    }
}

impl std::fmt::Display for Key {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "{}.{}", self.task, self.attempt)
    }
}

/// The handle of a container: its attempt and the process of the runtime.
pub(super) fn handle(key: Key, process: ProcessId) -> ProcessHandle {
    ProcessHandle(format!("{KIND}{key}/{process}"))
}

/// Parses a handle; `None` if it is not a container's.
pub(super) fn parse_handle(handle: &ProcessHandle) -> Option<(Key, ProcessId)> {
    let (key, process) = handle.0.strip_prefix(KIND)?.split_once('/')?;
    Some((Key::parse(key)?, process.parse().ok()?))
}
