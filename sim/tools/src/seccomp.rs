//! A seccomp filter around a run: a system call that would change a real file, or reach the real
//! network, ends the run and is reported.
//!
//! The simulated disk replaces libc's file functions and counts what bypasses it
//! (`simdisk::escapes`). It does not see inline assembly, functions that it does not know, or
//! libraries that make their own system calls. The kernel sees all of them: [`install`] gives it a
//! filter, which each thread of the run inherits. A forbidden call is not executed. Its thread gets
//! SIGSYS instead, whose handler writes one line into the pipe on which the parent waits for the
//! report, and ends the process; [`violation`] finds that line again.
//!
//! Allowed is what a run needs: reading real files (symbols for a backtrace), memory, threads,
//! waiting, and writing to the pipe, standard output and standard error. The filter has no
//! measurable cost: the kernel caches which calls are allowed whatever their arguments are.
//!
//! Not filtered: `ioctl` and `mmap` with descriptors that are open for writing (a run has none).
#![expect(
    unsafe_code,
    reason = "std has no safe API for seccomp, signal handlers and system calls"
)]

use crate::arch::{self, raw_syscall};
use libc::{c_int, c_long, c_void, siginfo_t, sock_filter, sock_fprog, ucontext_t};
use std::io;
use std::sync::atomic::{AtomicI32, Ordering};

/// Prefix of the handler's line. No report begins so: reports are JSON.
const MARK: &str = "fence: ";
/// Exit code of a process that the filter ended.
const STATUS: usize = 97;
/// Longest path that is reported, in bytes.
const PATH_LEN_MAX: usize = 256;
/// Numbers from here on are calls of the x32 ABI, a second set of numbers for the same calls.
/// aarch64 has no calls in this range.
const X32: u32 = 0x4000_0000;
/// Offset of the system call number in the filter's input, in bytes.
const NUMBER: u32 = 0;
/// Offset of the architecture.
const ARCH: u32 = 4;

/// Calls that are forbidden with any arguments; with the index of the path argument.
const FORBIDDEN_CALLS: [(c_long, &str, Option<usize>); 50] = [
    (arch::SYS_creat, "creat", Some(0)),
    (libc::SYS_openat2, "openat2", Some(1)),
    (arch::SYS_unlink, "unlink", Some(0)),
    (libc::SYS_unlinkat, "unlinkat", Some(1)),
    (arch::SYS_rename, "rename", Some(0)),
    (libc::SYS_renameat, "renameat", Some(1)),
    (libc::SYS_renameat2, "renameat2", Some(1)),
    (arch::SYS_mkdir, "mkdir", Some(0)),
    (libc::SYS_mkdirat, "mkdirat", Some(1)),
    (arch::SYS_rmdir, "rmdir", Some(0)),
    (arch::SYS_link, "link", Some(0)),
    (libc::SYS_linkat, "linkat", Some(1)),
    (arch::SYS_symlink, "symlink", Some(1)),
    (libc::SYS_symlinkat, "symlinkat", Some(2)),
    (arch::SYS_mknod, "mknod", Some(0)),
    (libc::SYS_mknodat, "mknodat", Some(1)),
    (libc::SYS_truncate, "truncate", Some(0)),
    (libc::SYS_ftruncate, "ftruncate", None),
    (libc::SYS_fallocate, "fallocate", None),
    (libc::SYS_copy_file_range, "copy_file_range", None),
    (libc::SYS_sendfile, "sendfile", None),
    (libc::SYS_splice, "splice", None),
    (libc::SYS_fsync, "fsync", None),
    (libc::SYS_fdatasync, "fdatasync", None),
    (libc::SYS_sync, "sync", None),
    (libc::SYS_syncfs, "syncfs", None),
    (libc::SYS_sync_file_range, "sync_file_range", None),
    (libc::SYS_flock, "flock", None),
    (arch::SYS_chmod, "chmod", Some(0)),
    (libc::SYS_fchmod, "fchmod", None),
    (libc::SYS_fchmodat, "fchmodat", Some(1)),
    (arch::SYS_chown, "chown", Some(0)),
    (arch::SYS_lchown, "lchown", Some(0)),
    (libc::SYS_fchown, "fchown", None),
    (libc::SYS_fchownat, "fchownat", Some(1)),
    (arch::SYS_utime, "utime", Some(0)),
    (arch::SYS_utimes, "utimes", Some(0)),
    (arch::SYS_futimesat, "futimesat", Some(1)),
    (libc::SYS_utimensat, "utimensat", Some(1)),
    (libc::SYS_setxattr, "setxattr", Some(0)),
    (libc::SYS_lsetxattr, "lsetxattr", Some(0)),
    (libc::SYS_fsetxattr, "fsetxattr", None),
    (libc::SYS_removexattr, "removexattr", Some(0)),
    (libc::SYS_io_uring_setup, "io_uring_setup", None),
    (libc::SYS_io_setup, "io_setup", None),
    (libc::SYS_socket, "socket", None),
    (libc::SYS_socketpair, "socketpair", None),
    (libc::SYS_connect, "connect", None),
    (libc::SYS_execve, "execve", Some(0)),
    (libc::SYS_execveat, "execveat", Some(1)),
];

/// Calls that open a file, with the index of their flags: forbidden with a flag of [`WRITE_FLAGS`].
const OPEN_CALLS: [(c_long, &str, usize); 2] =
    [(arch::SYS_open, "open", 1), (libc::SYS_openat, "openat", 2)];

/// Flags with which opening a file can change it.
const WRITE_FLAGS: c_int = libc::O_ACCMODE | libc::O_CREAT | libc::O_TRUNC;

/// Calls that write to a descriptor, their first argument: allowed for the descriptors that the
/// parent gave the run.
const WRITE_CALLS: [(c_long, &str); 5] = [
    (libc::SYS_write, "write"),
    (libc::SYS_pwrite64, "pwrite64"),
    (libc::SYS_writev, "writev"),
    (libc::SYS_pwritev, "pwritev"),
    (libc::SYS_pwritev2, "pwritev2"),
];

/// Descriptor for the signal handler, which gets no argument of ours; the process does only one
/// run.
static PIPE: AtomicI32 = AtomicI32::new(-1);

/// Installs the filter for this thread and all threads that it starts later; it cannot be removed.
/// `pipe` stays open for writing.
pub fn install(pipe: c_int) -> io::Result<()> {
    PIPE.store(pipe, Ordering::Relaxed);
    let mut filter = program(pipe);
    let program = sock_fprog {
        len: u16::try_from(filter.len()).map_err(io::Error::other)?,
        filter: filter.as_mut_ptr(),
    };
    // SAFETY: the handler has the type that SA_SIGINFO requires, and makes only raw system calls;
    // `len` is the length of the program, which the kernel copies.
    let done = unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_sigaction = on_sigsys as *const () as usize;
        action.sa_flags = libc::SA_SIGINFO;
        libc::sigaction(libc::SIGSYS, &action, std::ptr::null_mut()) == 0
            && libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0
            && libc::syscall(
                libc::SYS_seccomp,
                libc::SECCOMP_SET_MODE_FILTER,
                // Mitigations against speculative execution would slow the run down, and are not
                // needed here.
                libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW,
                &raw const program,
            ) == 0
    };
    if done {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}

/// The report of the filter in a child's output, if there is one.
pub fn violation(output: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(output);
    let (_, call) = text.split_once(MARK)?;
    let call = call.lines().next().unwrap_or_default();
    Some(format!(
        "the system call {call} left the simulation; the kernel blocked it"
    ))
}

/// Target of a jump.
#[derive(Clone, Copy)]
enum JumpTarget {
    /// Skips this number of instructions.
    Skip(u8),
    Allow,
    Trap,
}

/// An instruction whose jumps have no distances yet.
enum Step {
    /// Loads the word at an offset.
    Load(u32),
    /// Compares the loaded word with a number: operation, number, and targets if it holds and if
    /// not.
    Jump(u32, u32, JumpTarget, JumpTarget),
}

fn program(pipe: c_int) -> Vec<sock_filter> {
    use JumpTarget::{Allow, Skip, Trap};
    let equal = |number: c_long, yes, no| Step::Jump(libc::BPF_JEQ, number as u32, yes, no);
    let mut steps = vec![
        Step::Load(ARCH),
        Step::Jump(libc::BPF_JEQ, arch::AUDIT_ARCH, Skip(0), Trap),
        Step::Load(NUMBER),
        Step::Jump(libc::BPF_JGE, X32, Trap, Skip(0)),
    ];
    for (number, _, flags) in OPEN_CALLS {
        steps.extend([
            equal(number, Skip(0), Skip(2)),
            Step::Load(argument(flags)),
            Step::Jump(libc::BPF_JSET, WRITE_FLAGS as u32, Trap, Allow),
        ]);
    }
    for (number, _) in WRITE_CALLS {
        steps.extend([
            equal(number, Skip(0), Skip(4)),
            Step::Load(argument(0)),
            equal(c_long::from(libc::STDOUT_FILENO), Allow, Skip(0)),
            equal(c_long::from(libc::STDERR_FILENO), Allow, Skip(0)),
            equal(c_long::from(pipe), Allow, Trap),
        ]);
    }
    steps.extend(FORBIDDEN_CALLS.map(|(number, _, _)| equal(number, Trap, Skip(0))));
    assemble(&steps)
}

/// Offset of the lower half of an argument in the filter's input.
fn argument(place: usize) -> u32 {
    16 + 8 * place as u32
}

/// The instructions, followed by "allow" and "trap".
fn assemble(steps: &[Step]) -> Vec<sock_filter> {
    let instruction = |code: u32, k, jt, jf| sock_filter {
        code: code as u16,
        jt,
        jf,
        k,
    };
    let load = libc::BPF_LD | libc::BPF_W | libc::BPF_ABS;
    let end = libc::BPF_RET | libc::BPF_K;
    let mut filter: Vec<sock_filter> = Vec::with_capacity(steps.len() + 2);
    for (place, step) in steps.iter().enumerate() {
        let to_end = steps.len() - place - 1;
        let distance = |goal| match goal {
            JumpTarget::Skip(count) => count,
            JumpTarget::Allow => u8::try_from(to_end).expect("the filter is short"),
            JumpTarget::Trap => u8::try_from(to_end + 1).expect("the filter is short"),
        };
        filter.push(match step {
            Step::Load(offset) => instruction(load, *offset, 0, 0),
            Step::Jump(operation, k, yes, no) => {
                let code = libc::BPF_JMP | libc::BPF_K | *operation;
                instruction(code, *k, distance(*yes), distance(*no))
            }
        });
    }
    filter.push(instruction(end, libc::SECCOMP_RET_ALLOW, 0, 0));
    filter.push(instruction(end, libc::SECCOMP_RET_TRAP, 0, 0));
    filter
}

/// The name of a forbidden call, and the index of its path argument.
fn name_of(number: c_long) -> (&'static str, Option<usize>) {
    let mut forbidden = FORBIDDEN_CALLS.iter();
    if let Some((_, name, path)) = forbidden.find(|call| call.0 == number) {
        return (name, *path);
    }
    if let Some((_, name, flags)) = OPEN_CALLS.iter().find(|call| call.0 == number) {
        return (name, Some(flags - 1));
    }
    let writing = WRITE_CALLS.iter().find(|call| call.0 == number);
    (
        writing.map_or("of another architecture", |call| call.1),
        None,
    )
}

/// Handler of SIGSYS: reports the call and ends the process. Makes only raw system calls, since any
/// lock may be held.
extern "C" fn on_sigsys(_: c_int, _: *mut siginfo_t, context: *mut c_void) {
    let pipe = PIPE.load(Ordering::Relaxed) as usize;
    // SAFETY: the kernel gives a signal handler a valid context. The path is a pointer that the
    // caller passed to the kernel, and is read up to its end.
    unsafe {
        let (number, arguments) = arch::trapped_syscall(&*context.cast::<ucontext_t>());
        let (name, path) = name_of(number);
        write_pipe(pipe, MARK.as_bytes());
        write_pipe(pipe, name.as_bytes());
        let path = path.map(|place| arguments[place] as *const u8);
        if let Some(path) = path.filter(|path| !path.is_null()) {
            let length = (0..PATH_LEN_MAX)
                .take_while(|at| *path.add(*at) != 0)
                .count();
            write_pipe(pipe, b" ");
            write_pipe(pipe, std::slice::from_raw_parts(path, length));
        }
        write_pipe(pipe, b"\n");
        raw_syscall(libc::SYS_exit_group, STATUS, 0, 0);
    }
}

/// Writes to the pipe; an error cannot be reported anywhere.
unsafe fn write_pipe(pipe: usize, text: &[u8]) {
    // SAFETY: the bytes outlive the call.
    unsafe { raw_syscall(libc::SYS_write, pipe, text.as_ptr() as usize, text.len()) };
}
