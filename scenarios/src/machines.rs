//! Generated operations on the machines of a cluster from `init` and `join`.

use crate::Span;
use serde::{Deserialize, Serialize};

/// An operator works on one machine after the other, while the other workloads and the faults go
/// on. What is left at the end of `cluster.duration_s` happens without them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Machines {
    /// Share of the seeds on whole machines (0 to 1) that have this workload.
    pub share: f64,
    /// A seed draws from these. One that is listed twice is twice as likely.
    pub operations: Vec<MachineOperation>,
    /// Operations per run.
    pub count: Span,
    /// Share of the `join` commands (0 to 1) during which their machine loses power.
    #[serde(default)]
    pub interrupted: f64,
}

/// An operation first joins a further machine if it needs one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MachineOperation {
    /// A machine joins that must not become a manager by itself.
    JoinWorker,
    Promote,
    Demote,
    /// A clean shutdown, in half of the cases after a drain.
    Reboot,
    ChangeAddress,
    /// `node rm` of a running machine, after its volumes have moved.
    Remove,
    /// The same with `leave`.
    Leave,
    /// The same as `remove`. Then the machine joins again with its old disk.
    RemoveAndReturn,
    /// A manager's machine dies. Its replacement joins before `node rm`.
    JoinThenRemove,
    /// The same in the other order.
    RemoveThenJoin,
    /// All managers' machines die and are replaced, one after the other.
    ReplaceAll,
    /// A dead machine is replaced. Then it boots again, unless the run has generated services.
    ReplaceAndRevive,
    /// A machine loses its disk, and joins again under its name.
    LoseDisk,
}
