//! The settings of a service that only a container can have, and their validation.

use crate::Spec;
use crate::check::{self, LIST_LEN_MAX, SECRET_NAME_PATTERN, not_too_many};
pub use crate::mount::Bind;
use crate::spec::{Health, HealthCheck};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The capabilities that container engines give by default.
const DEFAULT_CAPABILITIES: &str = "AUDIT_WRITE CHOWN DAC_OVERRIDE FOWNER FSETID KILL MKNOD \
    NET_BIND_SERVICE NET_RAW SETFCAP SETGID SETPCAP SETUID SYS_CHROOT";
/// The other capabilities of Linux. Each one has effects outside of the container.
const HOST_CAPABILITIES: &str = "AUDIT_CONTROL AUDIT_READ BLOCK_SUSPEND BPF CHECKPOINT_RESTORE \
    DAC_READ_SEARCH IPC_LOCK IPC_OWNER LEASE LINUX_IMMUTABLE MAC_ADMIN MAC_OVERRIDE NET_ADMIN \
    NET_BROADCAST PERFMON SYSLOG SYS_ADMIN SYS_BOOT SYS_MODULE SYS_NICE SYS_PACCT SYS_PTRACE \
    SYS_RAWIO SYS_RESOURCE SYS_TIME SYS_TTY_CONFIG WAKE_ALARM";
/// In `cap_drop`: all default capabilities.
const ALL: &str = "ALL";
const TMPFS_FLAGS: &str = "rw ro exec noexec suid nosuid nodev noatime nodiratime relatime";
const ULIMITS: [&str; 5] = ["core", "memlock", "nofile", "nproc", "stack"];
/// Longest host name, and longest name or value of a sysctl, bytes.
const TEXT_BYTES_MAX: usize = 253;
/// Longest path in a container, bytes.
const PATH_BYTES_MAX: usize = 1024;
/// In `extra_hosts`: the address under which a container reaches its worker's machine.
pub const HOST_GATEWAY: &str = "host-gateway";
/// Default start period of checks that were written for Docker. It never stops an unhealthy
/// container, so they do not allow for the first start of a database. The first success ends it.
pub const START_PERIOD_MS: u64 = 300_000;
const LOG_FILE_BYTES_MIN: u64 = 1 << 10;
const LOG_FILES_MAX: u32 = 1_000;

/// Settings that need an image.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Container {
    /// Arguments for the image's entrypoint, or for `command`. They replace the image's `CMD`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub args: Vec<String>,
    /// `USER` or `USER:GROUP`: numbers, or names in the image. Default: the image's user.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The name that the container sees as its own. Default: `SERVICE-SLOT`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    /// More names under which the tasks of its stack reach the service, in lower case. The name of
    /// another service of the stack wins.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    #[schemars(length(max = LIST_LEN_MAX))]
    pub aliases: BTreeSet<String>,
    /// These aliases lead only to the healthy tasks that pass their check, and only with TCP.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub alias_checks: BTreeMap<String, crate::names::RoutingCheck>,
    #[serde(skip_serializing_if = "crate::is_default")]
    pub dns: crate::names::Dns,
    /// It reaches only services that share one of these networks. Default: `STACK_default`, or
    /// `default` without a stack.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    #[schemars(length(max = LIST_LEN_MAX))]
    pub networks: BTreeSet<String>,
    /// Whether it reaches nothing but its networks: neither its machine nor the internet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub internal: bool,
    /// Whether the image's files are read-only.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub read_only: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = LIST_LEN_MAX))]
    pub tmpfs: Vec<Tmpfs>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = LIST_LEN_MAX))]
    pub binds: Vec<Bind>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = LIST_LEN_MAX))]
    pub network_volumes: Vec<crate::network_volume::NetworkVolume>,
    /// Read-only directories that contain only the secrets whose targets are below them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = LIST_LEN_MAX))]
    pub secret_dirs: Vec<String>,
    /// Files that are too large or too many for `secrets`, or that a volume gets.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = LIST_LEN_MAX))]
    pub archives: Vec<crate::archive::Archive>,
    /// Whether templates such as `{{.Task.Slot}}` in `env` and `hostname` are replaced.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub templates: bool,
    /// Capabilities to add, such as `NET_ADMIN`. Those that a container does not have by default
    /// need the permission `host-commands`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub cap_add: BTreeSet<String>,
    /// Capabilities to drop, or `ALL`. `cap_add` overrides it.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub cap_drop: BTreeSet<String>,
    /// Switches the seccomp filter off. Needs the permission `host-commands`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unconfined: bool,
    /// Limits of each process: `core`, `memlock`, `nofile`, `nproc` or `stack`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub ulimits: BTreeMap<String, Ulimit>,
    /// Settings of the kernel for the container's own network, such as `net.core.somaxconn`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub sysctls: BTreeMap<String, String>,
    /// A secret with credentials for the image's registry, in the format of Docker's
    /// `config.json`. The task cannot read it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(pattern(SECRET_NAME_PATTERN))]
    pub registry_secret: Option<String>,
    /// More groups of the user: numbers, or names in the image.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = LIST_LEN_MAX))]
    pub group_add: Vec<String>,
    /// Setuid programs and file capabilities have no effect.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub no_new_privileges: bool,
    /// Process 1 is a program that passes signals on and reaps orphans.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub init: bool,
    /// Maximum number of processes and threads.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pids_max: Option<u32>,
    /// Size limit of the files that it writes outside of volumes. Zero: none.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub storage_bytes: u64,
    /// Standard input stays open, instead of being empty.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stdin_open: bool,
    /// The standard streams are a terminal. All output counts as stdout.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub tty: bool,
    /// Size at which the log of a stream continues in a new file. Default: 10 MiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log_file_bytes: Option<u64>,
    /// Files that are kept of each stream. Default: 3.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log_files: Option<u32>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = LIST_LEN_MAX))]
    pub extra_hosts: Vec<ExtraHost>,
    #[serde(skip_serializing_if = "crate::is_default")]
    pub image_health: ImageHealth,
    /// All capabilities and devices, and no filters. Needs the permission `host-commands`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub privileged: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = LIST_LEN_MAX))]
    pub devices: Vec<Device>,
    /// Uses the network of the worker's machine. Needs the permission `host-commands`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub host_network: bool,
    /// Sees the processes of the worker's machine. Needs the permission `host-commands`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub host_pid: bool,
}

/// Changes to the image's `HEALTHCHECK`, which applies to a service without `health`. The times and
/// `retries` mean the same as there.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ImageHealth {
    /// The image's check is not used.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub disable: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub interval_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retries: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_period_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_interval_ms: Option<u64>,
}

/// A line of the container's `/etc/hosts`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExtraHost {
    pub name: String,
    /// An IP address, or `host-gateway` for the worker's machine.
    pub address: String,
}

/// A device of the worker, or a directory of devices. Needs the permission `host-commands`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Device {
    #[schemars(pattern("^/"))]
    pub source: String,
    #[schemars(pattern("^/"))]
    pub target: String,
    /// Some of `r` (read), `w` (write) and `m` (create a node).
    pub permissions: String,
}

/// A directory in memory. It is empty at each start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Tmpfs {
    #[schemars(pattern("^/"))]
    pub target: String,
    /// Zero: half of the worker's memory. The contents count against the task's memory limit.
    #[serde(default)]
    pub size_bytes: u64,
    /// Options of the mount, such as `exec`, `mode=770` or `uid=70`. They override `noexec`,
    /// `nosuid` and `mode=1777`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = LIST_LEN_MAX))]
    pub options: Vec<String>,
}

/// A limit of a process. -1: unlimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Ulimit {
    pub soft: i64,
    pub hard: i64,
}

impl Container {
    /// The capabilities of the container's root, without the prefix `CAP_`.
    pub fn capabilities(&self) -> BTreeSet<&str> {
        let is_kept = |name: &&str| !self.cap_drop.contains(*name) && !self.cap_drop.contains(ALL);
        let kept = DEFAULT_CAPABILITIES.split(' ').filter(is_kept);
        kept.chain(self.cap_add.iter().map(String::as_str))
            .collect()
    }

    /// Whether the container can take control of its worker's machine. In a writable directory it
    /// can leave setuid programs and symbolic links.
    pub fn controls_host(&self) -> bool {
        self.unconfined
            || self.privileged
            || self.host_network
            || self.host_pid
            || !self.devices.is_empty()
            || !self.network_volumes.is_empty()
            || self
                .binds
                .iter()
                .any(|bind| !bind.read_only || bind.create || bind.follow_mounts)
            || self
                .cap_add
                .iter()
                .any(|name| !is_in(DEFAULT_CAPABILITIES, name))
    }

    fn check_limits(&self, faults: &mut Vec<String>) {
        faults.extend(crate::spec::check_size_limit("the container", self.storage_bytes).err());
        if self.pids_max == Some(0) {
            faults.push("`container.pids_max` is 0: for no limit, remove it".to_owned());
        }
        if let Some(bytes) = self
            .log_file_bytes
            .filter(|bytes| *bytes < LOG_FILE_BYTES_MIN)
        {
            faults.push(format!(
                "`container.log_file_bytes` is {bytes}: at least {LOG_FILE_BYTES_MIN}"
            ));
        }
        if let Some(files) = self
            .log_files
            .filter(|files| !(1..=LOG_FILES_MAX).contains(files))
        {
            faults.push(format!(
                "`container.log_files` is {files}: it must be 1 to {LOG_FILES_MAX}"
            ));
        }
        let any = Health::new(HealthCheck::Tcp { port: 1 });
        check::health_times(
            "container.image_health",
            &self.image_health.apply(any),
            faults,
        );
    }

    fn check_lists(&self, faults: &mut Vec<String>) {
        fn each<T>(
            what: &str,
            list: &[T],
            check: fn(&T) -> Result<(), String>,
            faults: &mut Vec<String>,
        ) {
            not_too_many(what, list.len(), faults);
            let errors = list
                .iter()
                .take(LIST_LEN_MAX)
                .filter_map(|item| check(item).err());
            faults.extend(errors.map(|why| format!("`{what}`: {why}")));
        }
        let group = |name: &String| {
            let error = || format!("{name:?} is not the name or number of a group");
            is_word(name).then_some(()).ok_or_else(error)
        };
        each("container.group_add", &self.group_add, group, faults);
        each(
            "container.extra_hosts",
            &self.extra_hosts,
            ExtraHost::check,
            faults,
        );
        each("container.devices", &self.devices, Device::check, faults);
        for tmpfs in self.tmpfs.iter().take(LIST_LEN_MAX) {
            each(
                "container.tmpfs.options",
                &tmpfs.options,
                |option| check_tmpfs_option(option),
                faults,
            );
        }
    }

    fn check_process(&self, faults: &mut Vec<String>) {
        if self.args.iter().any(|word| word.contains('\0')) {
            faults.push("`container.args` contains a zero byte: remove it".to_owned());
        }
        if let Some(user) = &self.user
            && (user.split(':').count() > 2 || !user.split(':').all(is_word))
        {
            faults.push(format!(
                "`container.user` is {user:?}: write USER or USER:GROUP"
            ));
        }
        if let Some(name) = &self.hostname
            && (name.len() > check::NAME_LEN_MAX || !is_word(name))
        {
            faults.push(format!(
                "`container.hostname` is {name:?}: it must be 1 to 63 characters without spaces"
            ));
        }
        let dropped = self.cap_drop.iter().filter(|name| *name != ALL);
        for name in self.cap_add.iter().chain(dropped).take(2 * LIST_LEN_MAX) {
            if !is_in(DEFAULT_CAPABILITIES, name) && !is_in(HOST_CAPABILITIES, name) {
                faults.push(format!(
                    "{name:?} is not a capability: name each one like NET_ADMIN"
                ));
            }
        }
        for (name, Ulimit { soft, hard }) in self.ulimits.iter().take(LIST_LEN_MAX) {
            if !ULIMITS.contains(&name.as_str()) {
                let known = ULIMITS.join(", ");
                faults.push(format!(
                    "`container.ulimits` has {name:?}: use one of {known}"
                ));
            } else if *soft.min(hard) < -1 || soft.cast_unsigned() > hard.cast_unsigned() {
                faults.push(format!(
                    "`container.ulimits.{name}` is {soft} and {hard}: the soft limit must be 0 to the hard one; -1 is unlimited"
                ));
            }
        }
    }
}

impl ImageHealth {
    /// `health` with the values that are set here.
    pub fn apply(&self, health: Health) -> Health {
        Health {
            interval_ms: self.interval_ms.unwrap_or(health.interval_ms),
            timeout_ms: self.timeout_ms.unwrap_or(health.timeout_ms),
            retries: self.retries.unwrap_or(health.retries),
            start_period_ms: self.start_period_ms.unwrap_or(health.start_period_ms),
            start_interval_ms: self.start_interval_ms.unwrap_or(health.start_interval_ms),
            check: health.check,
        }
    }
}

impl ExtraHost {
    /// Parses `NAME=ADDRESS` or `NAME:ADDRESS`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (name, address) = text.split_once(['=', ':']).unwrap_or((text, ""));
        let host = ExtraHost {
            name: name.to_owned(),
            address: address.trim_matches(['[', ']']).to_owned(),
        };
        host.check().map(|()| host)
    }

    fn check(&self) -> Result<(), String> {
        let ExtraHost { name, address } = self;
        if !is_word(name) || name.len() > TEXT_BYTES_MAX {
            return Err(format!("{name:?} is not a host name"));
        }
        if address != HOST_GATEWAY && address.parse::<IpAddr>().is_err() {
            return Err(format!(
                "{name} has the address {address:?}: use an IP address or {HOST_GATEWAY}"
            ));
        }
        Ok(())
    }
}

impl Device {
    /// Parses `SOURCE[:TARGET][:PERMISSIONS]`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (source, rest) = text.split_once(':').unwrap_or((text, "rwm"));
        let (target, permissions) = match rest.split_once(':') {
            Some(both) => both,
            None if rest.starts_with('/') => (rest, "rwm"),
            None => (source, rest),
        };
        let device = Device {
            source: normal_path(source),
            target: normal_path(target),
            permissions: permissions.to_owned(),
        };
        device.check().map(|()| device)
    }

    fn check(&self) -> Result<(), String> {
        let permissions = &self.permissions;
        if let Some(path) = [&self.source, &self.target]
            .iter()
            .find(|path| !is_target(path))
        {
            return Err(format!(
                "{path:?} is not the absolute path of a device, such as /dev/fuse"
            ));
        }
        if !(1..=3).contains(&permissions.len()) || permissions.contains(|c| !"rwm".contains(c)) {
            return Err(format!(
                "the permissions are {permissions:?}: use some of r, w and m"
            ));
        }
        Ok(())
    }
}

impl Tmpfs {
    /// Parses `TARGET` or `TARGET:size=64m,mode=770`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (target, given) = text.split_once(':').unwrap_or((text, ""));
        let (mut size_bytes, mut options) = (0, Vec::new());
        for option in given.split_terminator(',') {
            if let Some(size) = option.strip_prefix("size=") {
                size_bytes = crate::units::bytes(size)?;
            } else {
                check_tmpfs_option(option)?;
                options.push(option.to_owned());
            }
        }
        let target = normal_path(target);
        Ok(Tmpfs {
            target,
            size_bytes,
            options,
        })
    }
}

impl Spec {
    pub(crate) fn check_container(&self, faults: &mut Vec<String>) {
        let container = &self.container;
        let has_read_only = self.volumes.iter().any(|mount| mount.read_only);
        if self.image.is_none()
            && self.builtin.is_none()
            && (!crate::is_default(container) || has_read_only)
        {
            faults.push("the settings of `container` and read-only volumes need an image: set `image`, or remove them".to_owned());
        }
        container.check_process(faults);
        container.check_limits(faults);
        container.check_lists(faults);
        self.check_network(faults);
        self.check_network_names(faults);
        if let Some(name) = &container.registry_secret {
            faults.extend(check::secret_name(name).err());
        }
        self.check_templates(faults);
        let before = faults.len();
        self.check_archives(faults);
        self.check_network_volumes(faults);
        not_too_many("container.tmpfs", container.tmpfs.len(), faults);
        not_too_many("container.binds", container.binds.len(), faults);
        not_too_many("container.secret_dirs", container.secret_dirs.len(), faults);
        if faults.len() == before && self.secrets.len() <= LIST_LEN_MAX {
            self.check_mounts(faults);
        }
    }

    fn check_network(&self, faults: &mut Vec<String>) {
        let (aliases, sysctls) = (&self.container.aliases, &self.container.sysctls);
        self.check_alias_checks(faults);
        self.check_dns(faults);
        not_too_many("container.aliases", aliases.len(), faults);
        not_too_many("container.sysctls", sysctls.len(), faults);
        if self.container.host_network && self.container.internal {
            faults.push("a container in the network of its machine cannot be `internal`: remove one of the two settings".to_owned());
        }
        if self.container.host_network && !sysctls.is_empty() {
            faults.push("`container.sysctls` would change the network of the machine: remove them, or `container.host_network`".to_owned());
        }
        // Otherwise any service could take the calls of all others to a host on the internet.
        if self.stack.is_none() && !aliases.is_empty() {
            faults.push(
                "`container.aliases` are names within a stack: set `stack`, or remove them"
                    .to_owned(),
            );
        }
        for alias in aliases.iter().take(LIST_LEN_MAX) {
            if !is_host_name(alias) {
                faults.push(format!("`container.aliases` has {alias:?}: it must be a host name of `a-z`, `0-9`, `-` and `.`"));
            }
        }
        for (name, value) in sysctls.iter().take(LIST_LEN_MAX) {
            if !is_network_sysctl(name) {
                faults.push(format!(
                    "`container.sysctls` has {name:?}: only names that begin with `net.` can be set"
                ));
            } else if !(1..=TEXT_BYTES_MAX).contains(&value.len())
                || value.contains(char::is_control)
            {
                faults.push(format!("`container.sysctls` has an invalid value for {name}: it must be one line of 1 to {TEXT_BYTES_MAX} bytes"));
            }
        }
    }

    fn check_mounts(&self, faults: &mut Vec<String>) {
        let container = &self.container;
        for Bind { source, .. } in &container.binds {
            if source != "/" && !is_target(source) {
                faults.push(format!("`container.binds` has the source {source:?}: it must be an absolute path without `.`, `..` or a `/` at its end"));
            }
        }
        let files = self.secrets.iter().map(|mount| &mount.target);
        let files: BTreeSet<&String> = files.filter(|path| is_target(path)).collect();
        let volumes = self
            .volumes
            .iter()
            .filter(|mount| mount.worker_path.is_none());
        let mut targets: BTreeSet<&String> = volumes.map(|mount| &mount.target).collect();
        let own = container.tmpfs.iter().map(|mount| &mount.target);
        let own = own.chain(container.binds.iter().map(|mount| &mount.target));
        let own = own.chain(container.network_volumes.iter().map(|mount| &mount.target));
        let copies = container
            .archives
            .iter()
            .filter(|archive| self.volume_for(archive).is_none());
        let own = own.chain(copies.map(|archive| &archive.target));
        for target in own.chain(&container.secret_dirs).chain(files.clone()) {
            if !is_target(target) {
                faults.push(format!("`container` has the target {target:?}: it must be an absolute path without `.`, `..` or a `/` at its end"));
            } else if !targets.insert(target) {
                faults.push(format!(
                    "two mounts have the target {target:?}: use different targets"
                ));
            } else if let Some(file) = files.iter().find(|file| is_below(target, file)) {
                faults.push(format!(
                    "the target {target:?} is below the file {file:?}: use another target"
                ));
            }
        }
        for dir in &container.secret_dirs {
            if !files.iter().any(|file| is_below(file, dir)) {
                faults.push(format!("`container.secret_dirs` has {dir:?}, but no secret has a target below it: remove it"));
            }
        }
    }
}

pub fn is_host_name(name: &str) -> bool {
    name.len() <= TEXT_BYTES_MAX && name.split('.').all(|label| check::name("", label).is_ok())
}

/// Whether `name` is a setting that each network namespace has for itself.
pub fn is_network_sysctl(name: &str) -> bool {
    let is_letter = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    let is_word = |part: &str| !part.is_empty() && part.bytes().all(is_letter);
    name.starts_with("net.") && name.len() <= TEXT_BYTES_MAX && name.split('.').all(is_word)
}

/// The name of a capability as specifications have it: `NET_ADMIN` for `cap_net_admin`.
pub fn capability(text: &str) -> String {
    let upper = text.to_ascii_uppercase();
    upper.strip_prefix("CAP_").unwrap_or(&upper).to_owned()
}

/// An absolute path without `.` and needless slashes. Other paths are returned as they are.
pub fn normal_path(path: &str) -> String {
    let parts: Vec<&str> = path
        .split('/')
        .filter(|part| !matches!(*part, "" | "."))
        .collect();
    if path.starts_with('/') {
        format!("/{}", parts.join("/"))
    } else {
        path.to_owned()
    }
}

/// Whether `path` is absolute, below `/`, and the only way to write this path.
pub fn is_target(path: &str) -> bool {
    let is_name = |part: &str| !matches!(part, "" | "." | "..") && !part.contains('\0');
    let rest = path
        .strip_prefix('/')
        .filter(|_| path.len() <= PATH_BYTES_MAX);
    rest.is_some_and(|rest| rest.split('/').all(is_name))
}

/// Whether the target `path` is inside the directory `dir`.
pub fn is_below(path: &str, dir: &str) -> bool {
    path.strip_prefix(dir)
        .is_some_and(|rest| rest.starts_with('/'))
}

fn is_word(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic())
}

/// Runtimes act on other options: `bind` would mount a path of the worker.
fn check_tmpfs_option(option: &str) -> Result<(), String> {
    let is_valid = match option.split_once('=') {
        Some(("mode", mode)) => u32::from_str_radix(mode, 8).is_ok_and(|mode| mode <= 0o7777),
        Some(("uid" | "gid" | "nr_inodes", number)) => number.parse::<u32>().is_ok(),
        _ => is_in(TMPFS_FLAGS, option),
    };
    is_valid.then_some(()).ok_or_else(|| {
        format!("the option {option:?} is not supported: use size=64m, mode=770, uid=N, gid=N, nr_inodes=N, or one of: {TMPFS_FLAGS}")
    })
}

fn is_in(words: &str, word: &str) -> bool {
    words.split(' ').any(|listed| listed == word)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(rest: &str) -> Spec {
        toml::from_str(&format!("name = 'a'\nimage = 'a'\n{rest}")).unwrap()
    }

    #[test]
    fn invalid_settings_are_refused() {
        for (text, expected) in [
            ("container.pids_max = 0", "no limit"),
            (
                "volumes = [{volume = 'a', target = '/a', subpath = '../b'}]",
                "relative path",
            ),
            (
                "volumes = [{volume = 'a', target = '/a', worker_path = '/b'}]",
                "must mount that",
            ),
            ("container.log_files = 0", "1 to 1000"),
            ("container.image_health.retries = 0", "image_health.retries"),
            (
                "container.tmpfs = [{target = '/a', options = ['bind']}]",
                "not supported",
            ),
            (
                "container.extra_hosts = [{name = 'a', address = 'b'}]",
                "an IP address",
            ),
            ("container.user = ':'", "USER:GROUP"),
            ("container.hostname = 'a b'", "without spaces"),
            (
                "container.dns.servers = ['127.0.0.1']",
                "cannot be a DNS server",
            ),
            ("container.dns.options = ['a b']", "single words"),
            (
                "container.alias_checks.a = {port = 1, path = '/'}",
                "is not in",
            ),
            ("container.aliases = ['db']", "within a stack"),
            ("container.aliases = ['a..b']", "a host name"),
            ("container.sysctls = {'kernel.panic' = '1'}", "`net.`"),
            ("container.sysctls = {'net./../kernel' = '1'}", "`net.`"),
            ("container.sysctls = {'net.a' = ''}", "one line"),
            ("container.cap_add = ['ALL']", "not a capability"),
            (
                "container.ulimits.nofile = {soft = -1, hard = 5}",
                "soft limit",
            ),
            (
                "container.binds = [{source = '/srv/../etc', target = '/a'}]",
                "source",
            ),
            ("container.tmpfs = [{target = '/'}]", "absolute path"),
            (
                "container.tmpfs = [{target = '/a'}, {target = '/a'}]",
                "two mounts",
            ),
            ("container.secret_dirs = ['/a']", "no secret"),
            (
                "secrets = [{secret = 'a', target = '/../../a'}]",
                "absolute path",
            ),
        ] {
            let faults = spec(text).check().unwrap_err().join("; ");
            assert!(faults.contains(expected), "{text}: {faults}");
        }
    }

    #[test]
    fn a_default_capability_can_be_added_again_without_a_permission() {
        let least = spec("container = {cap_drop = ['ALL'], cap_add = ['CHOWN']}").container;
        assert_eq!(least.capabilities(), BTreeSet::from(["CHOWN"]));
        assert!(!least.controls_host());
    }

    #[test]
    fn access_to_the_machine_needs_a_permission() {
        let device = "devices = [{source = '/dev/sda', target = '/dev/sda', permissions = 'r'}]";
        let slave =
            "binds = [{source = '/', target = '/a', read_only = true, follow_mounts = true}]";
        for setting in [
            "privileged = true",
            "host_pid = true",
            slave,
            "host_network = true",
            device,
        ] {
            assert!(
                spec(&format!("container.{setting}"))
                    .container
                    .controls_host()
            );
        }
    }
}
