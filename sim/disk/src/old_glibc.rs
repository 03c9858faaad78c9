//! Substitutes for the real functions that `dlsym` does not find in an old glibc.
//!
//! Before 2.33, `stat` and its relatives are linked statically, so the shared library has no such
//! symbols. The kernel's `struct stat` is the same as glibc's on x86-64 and aarch64, so the system
//! calls can stand in for them. Before 2.36, `RTLD_NEXT` finds the oldest version of `realpath`,
//! which on x86-64 cannot allocate its result.

use crate::real::syscall;
use libc::{AT_FDCWD, AT_SYMLINK_NOFOLLOW, c_char, c_int, c_void};

/// The function to use for the NUL-terminated `name`, for which `dlsym` returned `found`.
pub(crate) fn substitute(name: &str, found: usize) -> usize {
    match (name, found) {
        ("stat\0" | "stat64\0", 0) => stat as *const () as usize,
        ("lstat\0" | "lstat64\0", 0) => lstat as *const () as usize,
        ("fstat\0" | "fstat64\0", 0) => fstat as *const () as usize,
        ("fstatat\0" | "fstatat64\0", 0) => fstatat as *const () as usize,
        ("realpath\0", _) => {
            let (name, version) = (name.as_ptr().cast(), c"GLIBC_2.3".as_ptr());
            // SAFETY: both strings end with NUL; RTLD_NEXT is a valid pseudo handle.
            let at = unsafe { libc::dlvsym(libc::RTLD_NEXT, name, version) };
            if at.is_null() { found } else { at as usize }
        }
        _ => found,
    }
}

extern "C" fn stat(path: *const c_char, out: *mut c_void) -> c_int {
    fstatat(AT_FDCWD, path, out, 0)
}

extern "C" fn lstat(path: *const c_char, out: *mut c_void) -> c_int {
    fstatat(AT_FDCWD, path, out, AT_SYMLINK_NOFOLLOW)
}

extern "C" fn fstat(fd: c_int, out: *mut c_void) -> c_int {
    syscall(libc::SYS_fstat, [fd as usize, out as usize, 0, 0, 0, 0]) as c_int
}

extern "C" fn fstatat(dir: c_int, path: *const c_char, out: *mut c_void, flags: c_int) -> c_int {
    let (dir, flags) = (dir as usize, flags as usize);
    let args = [dir, path as usize, out as usize, flags, 0, 0];
    syscall(libc::SYS_newfstatat, args) as c_int
}
