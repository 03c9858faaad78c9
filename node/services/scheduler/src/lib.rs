//! Decides which tasks run on which workers. Pure: state in, plan out.
//!
//! # Functions
//!
//! There is no clock, disk, network or random number here. [`reconcile()`] compares the desired
//! state with the observed state and returns a [`Plan`]: changes to propose to the log, and the
//! time of the next pass if nothing else happens. [`place`] assigns pending tasks to workers; the
//! reconciler calls it when it has nothing else to do. [`Explainer`] says why a task is pending.
//! Every manager would compute the same result for the same [`ClusterView`] and [`LeaderContext`];
//! only the leader does.
//!
//! `docs/reference/orchestration.md` is the contract. Read it first; this page says how the code
//! implements it.
//!
//! # Reading order
//!
//! - [`model`]: the input, with [`lookup`]
//! - [`change`]: the possible changes and their effects
//! - [`usage`]: resources in use on each worker
//! - [`filter`]: whether a worker fits a task, and why not ([`service::constraint`]: placement
//!   constraints)
//! - [`place`]: the best of the workers that fit, with `affinity` for the services of a stack
//! - `slots`: the slots of a service and the state of each
//! - [`mod@reconcile`]: changes that follow from desired and observed state
//! - `rollout`: planned replacement of tasks
//! - `schedule` and [`one_off`]: jobs that run at certain times, or on request
//! - `prepare`: no task stops before its replacement is ready to start
//! - `standby`: spare copies of images
//! - [`shutdown`]: tasks that leave a machine before it shuts down
//! - [`replicas`] and `writers`: replicated volumes, and the workers that mount them
//! - [`reconciler`]: which services a pass checks
//! - `invariants`: what no plan may do, as debug assertions
//!
//! # A pass
//!
//! ```text
//! state ---> copy ---> round ---> changes? --yes--> apply to the copy, next round
//!                                     |
//!                                     no ---> place ---> assignments? --yes--> apply, next round
//!                                                            |
//!                                                            no ---> plan
//! ```
//!
//! A round first checks each task on its own: its worker is down (mark the task lost), back (clear
//! the mark, and stop the task if a replacement runs) or removed (the task has ended); or the task
//! can be deleted. Services are checked only when there are no such changes. The stages run in this
//! order, and the first stage with a change ends the round for its service:
//!
//! 1. *slots*: compute the wanted slots; remove the tasks of all others.
//! 2. *check failures*: count the failures of a rollout; pause it or roll back if there are too
//!    many.
//! 3. *finish jobs*: if the job of a slot is done, remove its other tasks.
//! 4. *resolve*: if a slot has two live tasks, stop the one that is no longer needed. Then stop an
//!    old task that keeps new replicas from a volume that has become shared.
//! 5. *advance*: start the next step of the rollout, then drain workers, within the budget.
//! 6. *fill*: create a task for each empty slot, after its back-off.
//! 7. *rebalance*: if requested, move one copy for a better spread.
//! 8. *prune*: delete old ended tasks beyond the limit.
//! 9. *update preparations*: end those that are no longer needed, and request standby images.
//!
//! So each stage sees consistent data, no two stages change the same slot in one round, and a plan
//! that was fully applied leaves nothing to do at the same moment. The first pass of a leader
//! checks everything. Later passes check only what may have changed since the previous one
//! ([`reconciler`]); the tests compare both at each step.
//!
//! # Where state is kept
//!
//! Not here. The progress of a rollout follows from the tasks: whether a slot has the new template,
//! and whether its task has run for the monitor time. What the tasks do not show is in
//! [`model::Rollout`]: phase, counted failures, passed canary steps. The newest task of a slot has
//! the number of consecutive failures. A new leader with the same state computes the same next
//! step.
//!
//! Versions: each change of a specification gets a number. A task has the number of the version
//! that introduced its *template*. So scaling makes no task outdated, and after a rollback the
//! tasks that still run the old version are up to date again.
//!
//! # Budget
//!
//! A running task is stopped on purpose in three cases only: by `resolve`, when another task of its
//! slot runs or finds no worker (see below); by `replace` (rollouts, drains, rebalancing), within
//! the budget of [`reconcile`], which counts all slots of the service at that moment; and because
//! its slot is no longer wanted. A task whose volume is on a drained worker, or has become shared,
//! is stopped without a budget, because no replacement could run first.
//!
//! Start-first: at most `surge_max` slots have a second task. It counts until the first task has
//! ended, not until it was told to. Stop-first: at most `max(1, unavailable_max)` slots have no
//! running task. A slot gets no new task while it has a task that has neither ended nor been lost.
//!
//! # Full clusters
//!
//! If a start-first replacement finds no worker for `pending_timeout_ms`, the old task is stopped
//! first, provided that the replacement would fit in its place or that its worker is drained. At
//! most `max(1, unavailable_max)` copies are missing then, whatever the reason. Resources that were
//! freed for a replacement go to it before other pending tasks are placed. A replacement that fits
//! nowhere, although the previous version would fit, counts as a failure of its rollout after
//! `progress_ms`.
//!
//! # Single-writer volumes and leases
//!
//! Both are always stop-first. A lost task with such a volume may still run, so it holds the volume
//! until its worker reports its end or is removed. A lost task with a lease blocks its slot until
//! [`model::Leases`] says that the lease has certainly expired by the leader's monotonic clock.
//!
//! # Caveats
//!
//! - A worker must not become [`model::Status::Ready`] before its first report has been applied
//!   completely, with missing tasks recorded as failed. Section 6 of the contract depends on this.
//! - A leader must apply its own last plan before the next pass, otherwise it proposes the same
//!   tasks twice. This does no harm: [`Change::Create`] with a used id is ignored.
//! - A worker that is not in the state counts as dead immediately, leases included. So `node rm` of
//!   a worker that may be alive must be refused unless forced.
//! - Time stamps of different leaders may differ by their clocks. That changes the length of waits
//!   (back-off, monitor, canary) and nothing else; leases do not use time stamps.
//! - Tasks are placed service by service, the oldest service first. If capacity is short, older
//!   services get it. There are no priorities.
//! - While a copy is missing because no worker has capacity for it, rollouts and drains of the
//!   service stop no other copy and wait. [`Explainer`] says what the missing copy waits for.
//! - Scaling down considers workers, not spread labels.
//! - A worker that no longer satisfies a constraint keeps its tasks of replicated services. The
//!   mode of a service cannot change.
//! - While tasks are pending, each pass counts the resources in use on all workers, which reads all
//!   tasks.

mod affinity;
pub mod assignment_size;
pub mod change;
mod eviction;
pub mod failover;
pub mod filter;
mod invariants;
pub mod lookup;
pub mod model;
pub mod one_off;
pub mod place;
mod prepare;
pub mod ramp;
pub mod reconcile;
pub mod reconciler;
pub mod replicas;
mod rollout;
mod schedule;
pub mod shutdown;
mod slots;
pub mod standby;
pub mod usage;
mod volume_groups;
mod writers;

pub use change::{Change, Plan};
pub use filter::{Explainer, Explanation, Reason};
pub use model::{ClusterView, LeaderContext};
pub use reconcile::reconcile;
pub use reconciler::Reconciler;
pub use rollout::start_deadline_ms;
pub use slots::count_done;

#[cfg(test)]
mod capacity_tests;
#[cfg(test)]
mod place_tests;
#[cfg(test)]
mod prepare_tests;
#[cfg(test)]
mod reconcile_tests;
#[cfg(test)]
mod rollout_tests;
#[cfg(test)]
mod testing;
