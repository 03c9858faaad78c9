//! The simulated clocks, network and I/O threads, on madsim's executor.
//!
//! Every step of a run passes through this code. It is a crate of its own so that it can be
//! optimized for speed, and the much larger `sim` for the time that its build takes.
#![cfg(madsim)]

pub mod clock;
pub mod io_thread;
pub mod net;
pub mod task;
pub mod timer;

/// The simulator's allocator. A run makes some hundred thousand small allocations; the system
/// allocator took a fifth of its time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
