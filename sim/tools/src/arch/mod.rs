//! Everything in the simulator that depends on the CPU architecture.
//!
//! Both files define the same items: system call numbers and conventions for [`crate::seccomp`],
//! the callback of [`crate::edges`], and a decoder of call instructions for [`crate::coverage`].
#![expect(unsafe_code, reason = "assembly")]

#[cfg(target_arch = "aarch64")]
mod aarch64;
#[cfg(target_arch = "x86_64")]
mod x86_64;

#[cfg(target_arch = "aarch64")]
pub(crate) use aarch64::*;
#[cfg(target_arch = "x86_64")]
pub(crate) use x86_64::*;
