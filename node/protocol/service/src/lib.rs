//! Services: their specifications, and the states of their tasks.
//!
//! The API, the command line, files and the log share one definition: a specification is sent and
//! stored as the JSON of [`Spec`], so no conversion can lose anything.
//! `docs/reference/orchestration.md` defines all terms.
//!
//! Reading order: [`spec`], what an operator writes, with `spec_serde`; [`check`], validation that
//! reports all errors; [`constraint`], placement constraints; [`ports`], [`routes`] and
//! [`upstreams`]; [`traffic`], limits for connections; [`container`], [`archive`] and [`template`];
//! [`networks`], who reaches whom, and by which [`names`]; [`network_volume`], file servers;
//! [`graph`], who depends on whom; [`grouping`], which services are placed together;
//! [`schedule`], times of jobs; [`units`], parsers for amounts; [`task`], the states of a task;
//! [`status`], those of rollouts and workers; [`release`], all services of a stack at one time;
//! [`one_off`], single runs of a command.
//!
//! [`resilience`] has the tables inside `[traffic]`, and [`class`] the priorities of calls.
//! About calls: [`policy`], which ones are let in; [`slo`] with [`latency`]; [`ramp`].
//!
//! Pure: no clock, no disk, no network. Not here: files (crate `compose`), scheduling (crate
//! `scheduler`) and running tasks (crate `worker`).

pub mod archive;
pub mod builtin;
pub mod check;
pub mod class;
pub mod constraint;
pub mod container;
mod failover;
pub mod graph;
pub mod grouping;
pub mod isolation;
pub mod latency;
mod mount;
pub mod names;
pub mod network_volume;
pub mod networks;
pub mod one_off;
pub mod policy;
pub mod ports;
pub mod ramp;
pub mod release;
pub mod resilience;
pub mod restore;
pub mod routes;
pub mod schedule;
pub mod serde_arc;
pub mod share;
mod signal;
pub mod slo;
pub mod spec;
mod spec_serde;
mod standby;
pub mod status;
pub mod task;
pub mod template;
pub mod traffic;
pub mod units;
pub mod uploaded;
pub mod upstreams;
pub mod volume_names;

pub use spec::Spec;
pub use task::{Desired, State};

/// For `skip_serializing_if`.
pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Splits `SERVICE.SLOT`. None if `name` has another form. Service names have no dot.
pub fn name_and_slot(name: &str) -> Option<(&str, u64)> {
    let (service, slot) = name.rsplit_once('.')?;
    Some((service, slot.parse().ok()?))
}

/// Follows the name of a stack in the names of the secrets that `apply` uploads.
pub const UPLOADED_SECRET_INFIX: &str = "-apply.";

/// The stack for which `apply` has uploaded a secret at feature level 1, which records no owners.
pub fn stack_of_upload(secret: &str) -> Option<&str> {
    let (stack, _) = secret.split_once(UPLOADED_SECRET_INFIX)?;
    check::name("", stack).is_ok().then_some(stack)
}
