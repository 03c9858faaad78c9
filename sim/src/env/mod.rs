//! The simulated `rt::Env`. `world` combines its parts for each process. Clocks, network and I/O
//! threads are in the crate `sim-engine`, and disks in `simdisk`.

pub(crate) mod crypto;
pub mod objects;
pub mod world;

pub use sim_engine::{clock, io_thread, net, task};
