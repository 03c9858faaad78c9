//! Moves the code and the constants of this program to huge pages.
//!
//! A run executes a little of many megabytes of code, and so often misses the TLB. Each forked run
//! also takes page faults on the mapped file, but inherits anonymous memory as it is. Together that
//! is about 8 % of a sweep. Profilers cannot name the functions afterwards.
#![expect(unsafe_code, reason = "std has no API for mappings")]

use libc::{PR_SET_THP_DISABLE, c_int, c_ulong, c_void, dl_phdr_info};

const HUGE_PAGE_BYTES: usize = 2 << 20;

/// No other thread may run. After a failure, the program stays where it is.
pub(crate) fn remap_program() {
    // The allocator has disabled them for the process. Those that exist survive that.
    allow_huge_pages(true);
    // SAFETY: the callback has the required signature, and needs no data.
    unsafe { libc::dl_iterate_phdr(Some(remap_first_object), std::ptr::null_mut()) };
    allow_huge_pages(false);
}

fn allow_huge_pages(is_allowed: bool) {
    let (is_disabled, unused) = (c_ulong::from(!is_allowed), c_ulong::MIN);
    // SAFETY: this option takes only numbers.
    unsafe { libc::prctl(PR_SET_THP_DISABLE, is_disabled, unused, unused, unused) };
}

/// The first object is the program. The result stops the iteration.
unsafe extern "C" fn remap_first_object(
    object: *mut dl_phdr_info,
    _: usize,
    _: *mut c_void,
) -> c_int {
    // SAFETY: the loader passes a valid description, with this many program headers.
    let (base, headers) = unsafe {
        let object = &*object;
        let headers = std::slice::from_raw_parts(object.dlpi_phdr, object.dlpi_phnum.into());
        (object.dlpi_addr as usize, headers)
    };

    for header in headers {
        let start = base + header.p_vaddr as usize;
        let end = (start + header.p_memsz as usize) / HUGE_PAGE_BYTES * HUGE_PAGE_BYTES;
        let start = start.next_multiple_of(HUGE_PAGE_BYTES);
        if header.p_type != libc::PT_LOAD || header.p_flags & libc::PF_W != 0 || start >= end {
            continue;
        }

        let is_code = header.p_flags & libc::PF_X != 0;
        let protection = libc::PROT_READ | if is_code { libc::PROT_EXEC } else { 0 };
        // SAFETY: the range is part of a loaded segment that is not writable.
        unsafe { remap(start as *mut c_void, end - start, protection) };
    }
    1
}

/// Atomically replaces the range by an equal one, so it may contain the running code.
///
/// # Safety
///
/// The range must be readable, and never change. It must consist of whole huge pages.
unsafe fn remap(start: *mut c_void, len: usize, protection: c_int) {
    let writable = libc::PROT_READ | libc::PROT_WRITE;
    let private = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;

    // SAFETY: only the new mapping is written. It has room for an aligned copy.
    unsafe {
        let anywhere = std::ptr::null_mut();
        let mapped = libc::mmap(anywhere, len + HUGE_PAGE_BYTES, writable, private, -1, 0);
        if mapped == libc::MAP_FAILED {
            return;
        }
        let copy = mapped.map_addr(|address| address.next_multiple_of(HUGE_PAGE_BYTES));
        libc::madvise(copy, len, libc::MADV_HUGEPAGE);
        libc::memcpy(copy, start, len);

        if libc::mprotect(copy, len, protection) == 0 {
            let replace = libc::MREMAP_MAYMOVE | libc::MREMAP_FIXED;
            libc::mremap(copy, len, len, replace, start);
        }
    }
}
