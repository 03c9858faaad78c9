//! Configuration of a worker. The CLI builds it from flags, without depending on the worker.

use crate::report::MachineInfo;
use ipnet::Ipv4Net;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;

/// Default for the maximum unpacked size of an image, bytes.
pub const IMAGE_BYTES_MAX: u64 = 16 << 30;
/// Default directory for the secrets of tasks.
pub const SECRETS_DIR: &str = "/dev/shm";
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

/// Prefix length of the subnet that each worker of a machine takes.
pub const SUBNET_PREFIX_LEN: u8 = 20;

#[derive(Clone, Debug, Default)]
pub struct NetworkConfig {
    pub mode: NetworkMode,
    /// Whether the operator has chosen where ports are published. Then `0.0.0.0` means only IPv4.
    pub has_publish_address: bool,
}

/// Which network the operator wants for containers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NetworkMode {
    /// A bridge if the machine allows it. Otherwise a worker that runs as root refuses containers,
    /// and any other gives them the network of the machine.
    #[default]
    Auto,
    /// A bridge if the machine allows it, otherwise the network of the machine. For `dev`.
    BridgeOrHost,
    Host,
    /// A bridge with a subnet of this range. The worker does not start if it cannot have one.
    Bridge(Ipv4Net),
}

impl FromStr for NetworkMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_usable = |range: Ipv4Net| {
            (8..=SUBNET_PREFIX_LEN).contains(&range.prefix_len())
                && matches!(range.addr().octets()[0], 1..=126 | 128..=223)
        };
        match (text, text.parse()) {
            ("auto", _) => Ok(NetworkMode::Auto),
            ("host", _) => Ok(NetworkMode::Host),
            (_, Ok(range)) if is_usable(range) => Ok(NetworkMode::Bridge(range.trunc())),
            _ => Err(format!(
                "use auto, host, or unused IPv4 addresses from /8 to /{SUBNET_PREFIX_LEN}, such as 172.30.0.0/16"
            )),
        }
    }
}
