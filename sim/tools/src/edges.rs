//! Counts the control-flow edges that the code of the node executes, and records their addresses.
//!
//! Only the build for `storm coverage` counts (`sim/launch/count-edges`):
//! there LLVM's pass `sancov-module` calls `__sanitizer_cov_trace_pc` at each edge of the node's
//! crates. The callback increments a counter and marks its return address in a map with one byte
//! per byte of code. It is written in assembly (`arch`), so that no flag can instrument it. In
//! every other build nothing calls it, and all functions here return zero.
//!
//! The counter is not atomic: only one thread of a run executes at a time (`simdisk::sched`). The
//! same run gives the same number in every process.
#![expect(unsafe_code, reason = "the callback and its memory are symbols")]

/// Size of the map. It covers code that is at most half as far before or behind the callback.
pub(crate) const MAP_BYTES: usize = 256 << 20;

unsafe extern "C" {
    /// Address of the counter.
    safe fn storm_edges_at() -> *const u64;
    /// Address of the map.
    safe fn storm_edge_map_at() -> *mut u8;
}

/// Edges executed by this process so far.
fn count() -> u64 {
    // SAFETY: static memory, written only by this thread or by one that this thread waits for.
    unsafe { storm_edges_at().read_volatile() }
}

/// Whether this build counts edges.
pub fn is_counting() -> bool {
    let before = count();
    // Any function of the node will do that is not generic and too long to be inlined here.
    drop(access::token_hash(""));
    count() > before
}

/// Makes this process and all later forks mark the same map. Call it before the first run.
pub(crate) fn share_map() {
    // SAFETY: replaces a part of .bss that only the callback writes and to which there are no
    // references.
    let place = unsafe {
        libc::mmap(
            storm_edge_map_at().cast(),
            MAP_BYTES,
            libc::PROT_READ | libc::PROT_WRITE,
            libc::MAP_SHARED | libc::MAP_ANONYMOUS | libc::MAP_FIXED,
            -1,
            0,
        )
    };
    assert_ne!(place, libc::MAP_FAILED, "no memory for the map of edges");
}

/// Whether the address at `distance` from the callback is marked; none if it is outside the map.
pub fn is_reached(distance: isize) -> Option<bool> {
    let at = (MAP_BYTES / 2).checked_add_signed(distance);
    let at = at.filter(|at| *at < MAP_BYTES)?;
    // SAFETY: within the map, which is static memory.
    Some(unsafe { storm_edge_map_at().add(at).read_volatile() != 0 })
}
