//! What a host does when it cannot keep up: [`backlog`], entries that wait in memory; [`disk`],
//! free space; [`stall`], an applier without progress.

pub mod backlog;
pub mod disk;
pub mod stall;
