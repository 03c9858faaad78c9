//! The aarch64 definitions.
#![expect(non_upper_case_globals, reason = "libc's names for system calls")]

use crate::edges::MAP_BYTES;
use libc::{c_long, ucontext_t};
use std::arch::global_asm;

/// Stands for a system call that aarch64 has only in its `at` form. No real call has this number.
const ABSENT: c_long = -1;
pub(crate) const SYS_chmod: c_long = ABSENT;
pub(crate) const SYS_chown: c_long = ABSENT;
pub(crate) const SYS_creat: c_long = ABSENT;
pub(crate) const SYS_futimesat: c_long = ABSENT;
pub(crate) const SYS_lchown: c_long = ABSENT;
pub(crate) const SYS_link: c_long = ABSENT;
pub(crate) const SYS_mkdir: c_long = ABSENT;
pub(crate) const SYS_mknod: c_long = ABSENT;
pub(crate) const SYS_open: c_long = ABSENT;
pub(crate) const SYS_rename: c_long = ABSENT;
pub(crate) const SYS_rmdir: c_long = ABSENT;
pub(crate) const SYS_symlink: c_long = ABSENT;
pub(crate) const SYS_unlink: c_long = ABSENT;
pub(crate) const SYS_utime: c_long = ABSENT;
pub(crate) const SYS_utimes: c_long = ABSENT;

/// `AUDIT_ARCH_AARCH64` of linux/audit.h.
pub(crate) const AUDIT_ARCH: u32 = 0xC000_00B7;
/// Length and alignment of every instruction.
pub(crate) const CALL_BYTES: usize = 4;

/// The number and the first three arguments of the system call that raised SIGSYS.
pub(crate) fn trapped_syscall(context: &ucontext_t) -> (c_long, [usize; 3]) {
    let registers = &context.uc_mcontext.regs;
    (
        registers[8].cast_signed(),
        std::array::from_fn(|index| registers[index] as usize),
    )
}

/// A system call without libc, whose functions the simulated disk has replaced.
pub(crate) unsafe fn raw_syscall(number: c_long, a: usize, b: usize, c: usize) {
    // SAFETY: the caller guarantees valid arguments; the kernel changes only x0.
    unsafe {
        std::arch::asm!(
            "svc 0",
            in("x8") number,
            inlateout("x0") a => _,
            in("x1") b,
            in("x2") c,
            options(nostack)
        );
    }
}

/// The target of `instruction`, which ends at the address `end`, if it is a direct call.
pub(crate) fn call_target(instruction: &[u8], end: u64) -> Option<u64> {
    // `bl` has a 6-bit opcode, and a signed 26-bit distance from its start, in instructions.
    let word = u32::from_le_bytes(instruction.try_into().ok()?);
    if word >> 26 != 0b10_0101 || !end.is_multiple_of(CALL_BYTES as u64) {
        return None;
    }
    let distance = i64::from((word << 6).cast_signed() >> 6);
    Some(end.wrapping_add_signed((distance - 1) * CALL_BYTES as i64))
}

// The map is replaced with `mmap`, so it is aligned to the largest page size, 64 KiB.
global_asm!(
    r#"
    .bss
    .p2align 16
storm_edge_map:
    .zero {bytes}
    .p2align 6
storm_edge_count:
    .zero 64
    .text
    .p2align 5
    .globl __sanitizer_cov_trace_pc
    .type __sanitizer_cov_trace_pc, %function
__sanitizer_cov_trace_pc:
2:  adrp x9, storm_edge_count
    ldr x10, [x9, :lo12:storm_edge_count]
    add x10, x10, #1
    str x10, [x9, :lo12:storm_edge_count]
    adr x9, 2b
    sub x9, x30, x9
    mov x10, #{half}
    add x9, x9, x10
    // After a tail call this address is in the function's caller, perhaps in the C library.
    mov x10, #{bytes}
    cmp x9, x10
    b.hs 3f
    adrp x10, storm_edge_map
    add x10, x10, :lo12:storm_edge_map
    mov w11, #1
    strb w11, [x10, x9]
3:  ret
    .globl storm_edges_at
    .type storm_edges_at, %function
storm_edges_at:
    adrp x0, storm_edge_count
    add x0, x0, :lo12:storm_edge_count
    ret
    .globl storm_edge_map_at
    .type storm_edge_map_at, %function
storm_edge_map_at:
    adrp x0, storm_edge_map
    add x0, x0, :lo12:storm_edge_map
    ret
"#,
    bytes = const MAP_BYTES,
    half = const MAP_BYTES / 2,
);
