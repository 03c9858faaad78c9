//! Configuration of a worker.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use worker_protocol::report::MachineInfo;

const NAME_LEN_MAX: usize = 63;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkerConfig {
    /// What the worker reports about its machine. An empty address means the address it listens on.
    pub machine: MachineInfo,
    /// Initial managers, `host:port`. The worker learns the others from them.
    pub join: Vec<String>,
    /// Join token; needed only for the first registration.
    pub token: Option<String>,
    /// Directory for all data. The path must be absolute and must not change.
    pub data_dir: PathBuf,
    /// Listen address of the worker's HTTP server, `host:port`.
    pub listen: String,
    /// Additional host names under which clients reach that server.
    pub hosts: Vec<String>,
    /// Address on which published ports answer, such as `0.0.0.0`.
    pub publish_host: String,
    /// Ports for tasks behind published ports.
    pub task_ports: RangeInclusive<u16>,
    /// Ports of other programs, on which no service is published here.
    pub reserved_ports: Vec<u16>,
}

/// Default of [`WorkerConfig::task_ports`]: below the ports that systems use for outgoing
/// connections.
pub const TASK_PORTS: RangeInclusive<u16> = 20_000..=29_999;

impl WorkerConfig {
    /// Returns the first problem, with a hint how to fix it.
    pub fn validate(&self) -> Result<(), String> {
        let name = &self.machine.name;
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        if name.is_empty() || name.len() > NAME_LEN_MAX || !name.bytes().all(plain) {
            return Err(format!(
                "invalid worker name \"{name}\": use 1 to {NAME_LEN_MAX} letters, digits, \"-\", \"_\" and \".\""
            ));
        }
        if self.join.is_empty() {
            return Err(
                "no manager address is configured: give at least one as host:port".to_owned(),
            );
        }
        if !self.data_dir.is_absolute() {
            let dir = self.data_dir.display();
            return Err(format!(
                "the data directory {dir} must be an absolute path: the worker finds its running tasks by it"
            ));
        }
        if self.machine.capacity.cpu_milli == 0 || self.machine.capacity.memory_bytes == 0 {
            return Err("the worker has no CPU or no memory: set its capacity".to_owned());
        }
        Ok(())
    }
}
