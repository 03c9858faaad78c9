//! The x86-64 definitions.

use crate::edges::MAP_BYTES;
use libc::{c_long, ucontext_t};
use std::arch::global_asm;

// The system calls that newer architectures have only in their `at` form.
pub(crate) use libc::{
    SYS_chmod, SYS_chown, SYS_creat, SYS_futimesat, SYS_lchown, SYS_link, SYS_mkdir, SYS_mknod,
    SYS_open, SYS_rename, SYS_rmdir, SYS_symlink, SYS_unlink, SYS_utime, SYS_utimes,
};

/// `AUDIT_ARCH_X86_64` of linux/audit.h.
pub(crate) const AUDIT_ARCH: u32 = 0xC000_003E;
/// Length of a call instruction: one byte for the opcode, four for the distance from its end.
pub(crate) const CALL_BYTES: usize = 5;

/// The number and the first three arguments of the system call that raised SIGSYS.
pub(crate) fn trapped_syscall(context: &ucontext_t) -> (c_long, [usize; 3]) {
    let register = |name: libc::c_int| context.uc_mcontext.gregs[name as usize];
    let arguments = [libc::REG_RDI, libc::REG_RSI, libc::REG_RDX];
    (
        register(libc::REG_RAX),
        arguments.map(|name| register(name) as usize),
    )
}

/// A system call without libc, whose functions the simulated disk has replaced.
pub(crate) unsafe fn raw_syscall(number: c_long, a: usize, b: usize, c: usize) {
    // SAFETY: the caller guarantees valid arguments; the kernel changes only rax, rcx and r11.
    unsafe {
        std::arch::asm!(
            "syscall",
            inlateout("rax") number => _,
            in("rdi") a,
            in("rsi") b,
            in("rdx") c,
            lateout("rcx") _,
            lateout("r11") _,
            options(nostack)
        );
    }
}

/// The target of `instruction`, which ends at the address `end`, if it is a direct call.
pub(crate) fn call_target(instruction: &[u8], end: u64) -> Option<u64> {
    let &[0xe8, a, b, c, d] = instruction else {
        return None;
    };
    Some(end.wrapping_add_signed(i64::from(i32::from_le_bytes([a, b, c, d]))))
}

global_asm!(
    r#"
    .bss
    .p2align 12
storm_edge_map:
    .zero {bytes}
    .p2align 6
storm_edge_count:
    .zero 64
    .text
    .p2align 5
    .globl __sanitizer_cov_trace_pc
__sanitizer_cov_trace_pc:
    incq storm_edge_count(%rip)
    movq (%rsp), %rax
    leaq __sanitizer_cov_trace_pc(%rip), %rcx
    subq %rcx, %rax
    addq ${half}, %rax
    # After a tail call this address is in the function's caller, perhaps in the C library.
    cmpq ${bytes}, %rax
    jae 1f
    leaq storm_edge_map(%rip), %rcx
    movb $1, (%rcx,%rax)
1:  ret
    .globl storm_edges_at
storm_edges_at:
    leaq storm_edge_count(%rip), %rax
    ret
    .globl storm_edge_map_at
storm_edge_map_at:
    leaq storm_edge_map(%rip), %rax
    ret
"#,
    bytes = const MAP_BYTES,
    half = const MAP_BYTES / 2,
    options(att_syntax)
);
