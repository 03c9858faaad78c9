//! The surroundings of a Compose file, and what it defines besides services.

use std::collections::BTreeMap;
use std::fmt;

/// Longest name of a stack. It leaves room for the names of its secrets.
pub const STACK_NAME_LEN_MAX: usize = 40;
/// Maximum size of a file that becomes a secret.
pub const FILE_BYTES_MAX: usize = 64 << 10;

/// How a Compose file is read.
#[derive(Clone, Default)]
pub struct Project<'a> {
    /// Whether unsupported keys are ignored with a note.
    pub ignore_unsupported: bool,
    /// Whether the file is a stack. Otherwise names get no prefix, and there are neither uploads
    /// nor dependencies.
    pub is_stack: bool,
    /// Overrides the name of the stack in the file.
    pub name: Option<&'a str>,
    /// Variables of the shell. They override those of the file `.env`.
    pub variables: BTreeMap<String, String>,
    /// Is read instead of `.env`.
    pub env_file: Option<&'a str>,
    pub files: Option<&'a dyn Files>,
}

/// The files of the machine that reads the Compose file. An error is the reason.
pub trait Files {
    /// None if there is no such file.
    fn read(&self, path: &str) -> Result<Option<Vec<u8>>, String>;
    fn inspect(&self, path: &str) -> Result<Entry, String>;
}

/// What is at a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entry {
    Missing,
    File {
        bytes: u64,
        is_executable: bool,
    },
    /// A directory, with its absolute path.
    Dir {
        path: String,
        entries: Vec<String>,
    },
    /// A symbolic link, a socket or a device.
    Special,
}

/// What a stack needs besides the specifications of its services.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Stack {
    pub name: String,
    /// The absolute path of the file, if the name is only that of its directory. Other projects may
    /// have directories of the same name.
    pub origin: Option<String>,
    /// Values that must be stored as secrets, by the provisional names in the specifications.
    pub uploads: BTreeMap<String, Upload>,
    pub dependencies: Vec<Dependency>,
    /// Volumes that must exist already.
    pub external_volumes: Vec<String>,
}

/// The value of a secret, a config or a mounted file.
#[derive(Clone, PartialEq)]
pub struct Upload {
    /// A short name for people. Not unique.
    pub label: String,
    pub value: Vec<u8>,
}

impl fmt::Debug for Upload {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} ({} bytes)", self.label, self.value.len())
    }
}

/// `service` is created or changed only when `needs` meets the condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dependency {
    pub service: String,
    pub needs: String,
    pub condition: Condition,
    /// Line in the file.
    pub line: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    Started,
    Healthy,
    /// Its tasks have ended with exit code 0.
    Completed,
}
