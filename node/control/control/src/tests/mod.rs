//! Tests with whole nodes, real disks and real connections.

pub(crate) mod cluster;
mod full_disk;
mod groups;
mod inputs;
mod large_state;
mod level;
mod lost_founder;
mod removal;
mod snapshot;
pub(crate) mod stuck;
