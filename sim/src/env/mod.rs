//! The simulated `rt::Env`: clocks, network, I/O threads and object storage. `world` combines them
//! for each process. Disks are in the crate `simdisk`.

pub mod clock;
pub mod io_thread;
pub mod net;
pub mod objects;
pub(crate) mod task;
pub mod timer;
pub mod world;
