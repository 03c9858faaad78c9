//! The parts of a container's configuration that depend on its machine: devices, the init program,
//! resource limits, and the capabilities of a privileged container.

use super::{PATH, permanent_error, temporary_error};
use crate::task::types::ExecutorError;
use rustix::fs::{major, minor};
use rustix::process::{Resource, getrlimit};
use serde_json::{Value, json};
use service::Spec;
use service::container::{Container, Device};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

/// Init programs that are linked statically, so that they run in any image.
const INIT_PROGRAMS: [&str; 3] = ["catatonit", "tini-static", "docker-init"];
/// Where packages put them, besides [`PATH`].
const INIT_DIRS: [&str; 3] = [
    "/usr/libexec/catatonit",
    "/usr/libexec/podman",
    "/usr/libexec/docker",
];
/// In `/dev`, so that it leaves no file in the container's root file system.
const INIT_TARGET: &str = "/dev/init";
/// One of these exists if the kernel counts swap. Otherwise runtimes fail on a limit for it.
const SWAP_FILES: [&str; 2] = [
    "/sys/fs/cgroup/seaworthy/memory.swap.max",
    "/sys/fs/cgroup/memory/memory.memsw.limit_in_bytes",
];
/// The limits that Docker's systemd units give containers.
const RLIMITS: [(&str, Resource, u64); 3] = [
    ("RLIMIT_NOFILE", Resource::Nofile, 1 << 20),
    ("RLIMIT_NPROC", Resource::Nproc, u64::MAX),
    ("RLIMIT_CORE", Resource::Core, u64::MAX),
];
/// Each container has these for itself.
const OWN_DEVICES: [&str; 5] = [
    "/dev/console",
    "/dev/mqueue",
    "/dev/ptmx",
    "/dev/pts",
    "/dev/shm",
];
/// The capabilities of Linux, in the order of their numbers.
const CAPABILITIES: &str = "CHOWN DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID KILL SETGID SETUID \
    SETPCAP LINUX_IMMUTABLE NET_BIND_SERVICE NET_BROADCAST NET_ADMIN NET_RAW IPC_LOCK IPC_OWNER \
    SYS_MODULE SYS_RAWIO SYS_CHROOT SYS_PTRACE SYS_PACCT SYS_ADMIN SYS_BOOT SYS_NICE SYS_RESOURCE \
    SYS_TIME SYS_TTY_CONFIG MKNOD LEASE AUDIT_WRITE AUDIT_CONTROL SETFCAP MAC_OVERRIDE MAC_ADMIN \
    SYSLOG WAKE_ALARM BLOCK_SUSPEND AUDIT_READ PERFMON BPF CHECKPOINT_RESTORE";

/// Completes the runtime's `config`.
pub(super) fn configure(
    spec: &Spec,
    is_root: bool,
    config: &mut Value,
) -> Result<(), ExecutorError> {
    if spec.container.init {
        add_init(config)?;
    }
    if let Some(Value::Array(masked)) = config["linux"].get_mut("maskedPaths") {
        masked.extend(thermal_counters().map(|path| json!(path)));
    }
    if !is_root {
        return check_rootless(spec);
    }
    limit_swap(spec, config);
    add_devices(&spec.container, &mut config["linux"])
}

/// Otherwise a container inherits the worker's soft limits, such as 1,024 open files. The worker
/// may lack the capability to exceed its own hard limits.
pub(super) fn with_default_rlimits(mut rlimits: Vec<Value>) -> Vec<Value> {
    for (kind, resource, wanted) in RLIMITS {
        if rlimits.iter().all(|limit| limit["type"] != kind) {
            let limit = getrlimit(resource).maximum.unwrap_or(u64::MAX).min(wanted);
            rlimits.push(json!({ "type": kind, "soft": limit, "hard": limit }));
        }
    }
    rlimits
}

/// They are a side channel that tells what other programs compute.
fn thermal_counters() -> impl Iterator<Item = PathBuf> {
    let cpus = fs::read_dir("/sys/devices/system/cpu")
        .into_iter()
        .flatten()
        .flatten();
    cpus.map(|cpu| cpu.path().join("thermal_throttle"))
        .filter(|path| path.exists())
}

/// The capabilities that this process can pass on.
pub(super) fn capabilities() -> BTreeSet<&'static str> {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let hex = status.lines().find_map(|line| line.strip_prefix("CapBnd:"));
    let bits = hex
        .and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok())
        .unwrap_or(u64::MAX);
    let all = CAPABILITIES.split(' ').enumerate();
    all.filter_map(|(bit, name)| (bits & (1 << bit) != 0).then_some(name))
        .collect()
}

/// Whether the kernel has killed a process of the container `id` for memory. Its cgroup must still
/// exist.
pub(super) fn was_out_of_memory(id: &str) -> bool {
    let files = [
        format!("/sys/fs/cgroup/seaworthy/{id}/memory.events"),
        format!("/sys/fs/cgroup/memory/seaworthy/{id}/memory.oom_control"),
    ];
    let text: String = files.iter().flat_map(fs::read_to_string).collect();
    text.lines()
        .filter_map(|line| line.strip_prefix("oom_kill "))
        .any(|count| count != "0")
}

fn check_rootless(spec: &Spec) -> Result<(), ExecutorError> {
    let container = &spec.container;
    let settings = [
        ("`pid: host`", container.host_pid),
        (
            "a mount of a directory inside a volume",
            spec.volumes.iter().any(|mount| mount.subpath.is_some()),
        ),
        ("`privileged`", container.privileged),
        ("`devices`", !container.devices.is_empty()),
        ("`group_add`", !container.group_add.is_empty()),
        ("a limit of processes", container.pids_max.is_some()),
    ];
    match settings.iter().find(|(_, is_set)| *is_set) {
        Some((name, _)) => Err(permanent_error(format!(
            "{name} needs a worker that runs as root: remove it, or run the worker as root"
        ))),
        None => Ok(()),
    }
}

fn add_init(config: &mut Value) -> Result<(), ExecutorError> {
    let dirs = PATH.split(':').chain(INIT_DIRS);
    let mut files = dirs.flat_map(|dir| INIT_PROGRAMS.map(|name| Path::new(dir).join(name)));
    let program = files.find(|file| file.is_file()).ok_or_else(|| {
        temporary_error(
            "`init` needs an init program: install the package catatonit on this worker",
        )
    })?;
    let options = ["bind", "ro", "nosuid"];
    let mount = json!({ "destination": INIT_TARGET, "type": "bind", "source": program, "options": options });
    list(&mut config["mounts"]).push(mount);
    list(&mut config["process"]["args"]).splice(..0, [json!(INIT_TARGET), json!("--")]);
    Ok(())
}

fn limit_swap(spec: &Spec, config: &mut Value) {
    let bytes = spec.resources.limits.memory_bytes;
    if bytes == 0 {
        return;
    }
    if SWAP_FILES.iter().any(|file| Path::new(file).exists()) {
        // The limit for memory and swap together.
        config["linux"]["resources"]["memory"]["swap"] = json!(bytes);
    } else if fs::read_to_string("/proc/swaps").is_ok_and(|table| table.lines().count() > 1) {
        tracing::warn!(
            service = spec.name,
            "a container can exceed its memory limit through swap: boot with swapaccount=1, or switch swap off"
        );
    }
}

fn add_devices(container: &Container, linux: &mut Value) -> Result<(), ExecutorError> {
    let mut nodes = BTreeMap::new();
    if container.privileged {
        let dev = Path::new("/dev");
        nodes.extend(devices_at(dev, dev));
    }
    for Device {
        source,
        target,
        permissions,
    } in &container.devices
    {
        let found = devices_at(Path::new(source), Path::new(target));
        if found.is_empty() {
            return Err(temporary_error(format!(
                "this worker has no device {source}: connect it, or use a constraint"
            )));
        }
        for (_, node) in found.iter().filter(|_| !container.privileged) {
            list(&mut linux["resources"]["devices"]).push(json!({
                "allow": true, "access": permissions,
                "type": node["type"], "major": node["major"], "minor": node["minor"],
            }));
        }
        nodes.extend(found);
    }
    linux["devices"] = nodes.into_values().collect();
    Ok(())
}

/// The device `source`, or those below it, by their paths in the container.
fn devices_at(source: &Path, target: &Path) -> Vec<(PathBuf, Value)> {
    if let Some(node) = fs::metadata(source)
        .ok()
        .and_then(|file| node(target, &file))
    {
        return vec![(target.to_owned(), node)];
    }
    let is_shared = |path: &Path| !path.is_symlink() && !OWN_DEVICES.map(Path::new).contains(&path);
    let entries = fs::read_dir(source).into_iter().flatten().flatten();
    entries
        .filter(|entry| is_shared(&entry.path()))
        .flat_map(|entry| devices_at(&entry.path(), &target.join(entry.file_name())))
        .collect()
}

/// An entry of `linux.devices`. None if `file` is no device.
fn node(target: &Path, file: &Metadata) -> Option<Value> {
    let kind = match file.file_type() {
        kind if kind.is_char_device() => "c",
        kind if kind.is_block_device() => "b",
        _ => return None,
    };
    Some(json!({
        "path": target.to_str()?, "type": kind,
        "major": major(file.rdev()), "minor": minor(file.rdev()),
        "fileMode": file.mode() & 0o777, "uid": file.uid(), "gid": file.gid(),
    }))
}

fn list(value: &mut Value) -> &mut Vec<Value> {
    value.as_array_mut().expect("every bundle has this list")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_gets_a_node_and_only_its_permissions() {
        let configured = |device: &str, is_root| {
            let mut spec = Spec::new("web", &[]);
            spec.container.devices = vec![Device::parse(device).unwrap()];
            let mut config = json!({ "linux": { "resources": { "devices": [] } } });
            configure(&spec, is_root, &mut config).map(|()| config["linux"].take())
        };
        let linux = configured("/dev/null:/dev/other:r", true).unwrap();
        assert_eq!(linux["devices"][0]["path"], "/dev/other");
        let rule = json!({ "allow": true, "access": "r", "type": "c", "major": 1, "minor": 3 });
        assert_eq!(linux["resources"]["devices"], json!([rule]));
        assert!(configured("/etc/passwd", true).is_err());
        assert!(configured("/dev/null", false).is_err());
    }
}
