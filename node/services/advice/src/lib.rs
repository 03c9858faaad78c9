//! What to change so that a service survives a failure, for `what-if` and for rehearsals. Pure.
//!
//! Reading order: [`State`], what a program keeps; [`Remedy`], the choice of a safe change;
//! [`Advice`], its text, Compose keys and commands; [`OverrideFile`].
//!
//! Not here: finding outages, and verifying a remedy. `what-if` does both with the scheduler, and
//! a rehearsal with the simulator.

mod override_file;
mod remedy;
mod state;
mod text;

pub use override_file::OverrideFile;
pub use remedy::{
    Placement, Remedy, Rollout, Zones, cache_paths, has_host_mounts, has_outside_clients,
    with_tasks,
};
pub use state::State;
pub use text::Advice;
