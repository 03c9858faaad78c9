//! The default filter for the system calls of a container. Pure.
//!
//! It lists what is refused: calls that are not limited to a namespace, and parts of the kernel
//! that services do not need and that have often been used to leave containers.

use serde_json::{Value, json};
use std::collections::BTreeSet;

const EPERM: u32 = 1;
/// Libraries then use an older call.
const ENOSYS: u32 = 38;
/// In a new user namespace a process has all capabilities.
const CLONE_NEWUSER: u64 = 0x1000_0000;
/// Sockets to the hypervisor, which belong to no network namespace.
const AF_VSOCK: u64 = 40;
/// Sockets to the kernel's ciphers.
const AF_ALG: u64 = 38;

/// Calls that are refused unless the container has one of these capabilities.
const REFUSED: [(&[&str], &str); 12] = [
    (
        &[],
        "add_key keyctl request_key userfaultfd uselib ustat sysfs vm86 vm86old",
    ),
    (&[], "io_uring_setup io_uring_enter io_uring_register"),
    (&[], "kexec_load kexec_file_load swapon swapoff"),
    (
        &["SYS_ADMIN"],
        "mount umount umount2 pivot_root fsopen fsconfig fsmount fspick move_mount open_tree \
        mount_setattr setns unshare quotactl quotactl_fd fanotify_init lookup_dcookie",
    ),
    (&["SYS_ADMIN", "BPF"], "bpf"),
    (&["SYS_ADMIN", "PERFMON"], "perf_event_open"),
    (&["SYS_ADMIN", "SYSLOG"], "syslog"),
    (&["SYS_MODULE"], "init_module finit_module delete_module"),
    (
        &["SYS_TIME"],
        "settimeofday stime clock_settime clock_settime64",
    ),
    (&["SYS_RAWIO"], "iopl ioperm"),
    (&["SYS_PTRACE"], "kcmp pidfd_getfd process_madvise"),
    (&["DAC_READ_SEARCH"], "open_by_handle_at"),
];

/// The section `linux.seccomp` for a container with these capabilities.
pub(super) fn profile(capabilities: &BTreeSet<&str>) -> Value {
    let refuse = |names: &str, errno: u32| json!({ "names": Vec::from_iter(names.split(' ')), "action": "SCMP_ACT_ERRNO", "errnoRet": errno });
    let refuse_if = |name: &str, mask: u64, first_argument: u64| {
        let mut rule = refuse(name, EPERM);
        rule["args"] = json!([{ "index": 0, "op": "SCMP_CMP_MASKED_EQ", "value": mask, "valueTwo": first_argument }]);
        rule
    };
    let refused = REFUSED.iter().filter(|(any, _)| {
        !any.iter()
            .any(|capability| capabilities.contains(capability))
    });
    let mut rules: Vec<Value> = refused.map(|(_, names)| refuse(names, EPERM)).collect();
    rules.extend([AF_VSOCK, AF_ALG].map(|family| refuse_if("socket", u32::MAX.into(), family)));
    if !capabilities.contains("SYS_ADMIN") {
        rules.push(refuse_if("clone", CLONE_NEWUSER, CLONE_NEWUSER));
        rules.push(refuse("clone3", ENOSYS)); // A filter cannot read its flags.
    }
    // The machine's own architecture is always included. Calls of unlisted ones kill the process.
    let architectures: &[&str] = match std::env::consts::ARCH {
        "x86_64" => &["SCMP_ARCH_X86_64", "SCMP_ARCH_X86"],
        "aarch64" => &["SCMP_ARCH_AARCH64", "SCMP_ARCH_ARM"],
        _ => &[],
    };
    json!({ "defaultAction": "SCMP_ACT_ALLOW", "architectures": architectures, "syscalls": rules })
}
