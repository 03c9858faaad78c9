//! The settings of a service that only a container can have, and their validation.

use crate::Spec;
use crate::check::{self, LIST_LEN_MAX, SECRET_NAME_PATTERN, not_too_many};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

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
const ULIMITS: [&str; 5] = ["core", "memlock", "nofile", "nproc", "stack"];
/// Longest host name, and longest name or value of a sysctl, bytes.
const TEXT_BYTES_MAX: usize = 253;
/// Longest path in a container, bytes.
const PATH_BYTES_MAX: usize = 1024;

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
    /// need the right `host-commands`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub cap_add: BTreeSet<String>,
    /// Capabilities to drop, or `ALL`. `cap_add` overrides it.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub cap_drop: BTreeSet<String>,
    /// Switches the seccomp filter off. Needs the right `host-commands`.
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
}

/// A file or directory of the worker. Needs the right `host-paths`, and for writing also
/// `host-commands`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Bind {
    /// Path on the worker. It must exist.
    #[schemars(pattern("^/"))]
    pub source: String,
    #[schemars(pattern("^/"))]
    pub target: String,
    #[serde(default)]
    pub read_only: bool,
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
            || self.binds.iter().any(|bind| !bind.read_only)
            || self
                .cap_add
                .iter()
                .any(|name| !is_in(DEFAULT_CAPABILITIES, name))
    }

    fn check_process(&self, faults: &mut Vec<String>) {
        if self.args.iter().any(|word| word.contains('\0')) {
            faults.push("`container.args` contains a zero byte: remove it".to_owned());
        }
        let is_word = |part: &str| !part.is_empty() && part.bytes().all(|c| c.is_ascii_graphic());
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

impl Tmpfs {
    /// Parses `TARGET` or `TARGET:size=64m`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (target, options) = text.split_once(':').unwrap_or((text, "rw"));
        let mut size_bytes = 0;
        for option in options.split(',') {
            match option.strip_prefix("size=") {
                Some(size) => size_bytes = crate::units::bytes(size)?,
                None if is_in("rw noexec nosuid nodev mode=1777", option) => {} // Always set.
                None => {
                    return Err(format!(
                        "the option {option:?} is not supported: write TARGET or TARGET:size=64m"
                    ));
                }
            }
        }
        let target = normal_path(target);
        Ok(Tmpfs { target, size_bytes })
    }
}

impl Spec {
    pub(crate) fn check_container(&self, faults: &mut Vec<String>) {
        let container = &self.container;
        let has_read_only = self.volumes.iter().any(|mount| mount.read_only);
        if self.image.is_none() && (!crate::is_default(container) || has_read_only) {
            faults.push("the settings of `container` and read-only volumes need an image: set `image`, or remove them".to_owned());
        }
        container.check_process(faults);
        self.check_network(faults);
        self.check_network_names(faults);
        if let Some(name) = &container.registry_secret {
            faults.extend(check::secret_name(name).err());
        }
        self.check_templates(faults);
        let before = faults.len();
        self.check_archives(faults);
        not_too_many("container.tmpfs", container.tmpfs.len(), faults);
        not_too_many("container.binds", container.binds.len(), faults);
        not_too_many("container.secret_dirs", container.secret_dirs.len(), faults);
        if faults.len() == before && self.secrets.len() <= LIST_LEN_MAX {
            self.check_mounts(faults);
        }
    }

    fn check_network(&self, faults: &mut Vec<String>) {
        let (aliases, sysctls) = (&self.container.aliases, &self.container.sysctls);
        not_too_many("container.aliases", aliases.len(), faults);
        not_too_many("container.sysctls", sysctls.len(), faults);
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
        let mut targets: BTreeSet<&String> =
            self.volumes.iter().map(|mount| &mount.target).collect();
        let own = container.tmpfs.iter().map(|mount| &mount.target);
        let own = own.chain(container.binds.iter().map(|mount| &mount.target));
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
            ("container.user = ':'", "USER:GROUP"),
            ("container.hostname = 'a b'", "without spaces"),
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
    fn a_default_capability_can_be_added_again_without_a_right() {
        let least = spec("container = {cap_drop = ['ALL'], cap_add = ['CHOWN']}").container;
        assert_eq!(least.capabilities(), BTreeSet::from(["CHOWN"]));
        assert!(!least.controls_host());
    }
}
