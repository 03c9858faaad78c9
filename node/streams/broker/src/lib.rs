//! Replicated streams: the [`kafka::Broker`] of a manager.
//!
//! Each partition is a Raft group with its own log. Its state machine (`machine`) appends committed
//! batches to segment files. Which topics there are, where their partitions are and who leads them
//! is part of the control group's state (`TOPICS`). The committed offsets of consumer
//! groups are in a partition of their own, whose replicas each coordinate a share of the groups.
//!
//! ```text
//! produce ──▶ leader of the partition ──▶ log of its group on a majority ──▶ segment files ──▶ ack
//! topics ───▶ control group ──▶ reconcile, on every broker: open and remove groups, leader epochs
//! ```
//!
//! Reading order: [`control`], what a broker needs of the control group;
//! `command`, the entries of a group; `local`, a partition on this node; `machine`
//! with `files` and `snapshot`; `shared`, who leads what; `reconcile`; `retention`, `compaction`,
//! `rolling`, `scrub` and `space`, the disk; `remote`, tiered storage; `coordinator` and `shares`,
//! consumer groups; `broker`, the implementation of the trait, with `reads`, `produce`, `topics`,
//! `bundle`, `replicas`, `epochs`; `members`; `transactions` with `markers`; `backup`, `archive`
//! and [`restore`]; `verify`; `no_listener`, a former broker; `site_feed`, `follow` and `fences`,
//! topics that two sites share; `liveness` and `readiness`, what metadata promises.
//!
//! # Safety
//!
//! - An answer to a producer means: durable on a majority, in the logs of the group.
//! - A broker accepts and serves records only with a `lease`, so a removed one stops by itself.
//! - A leader serves a partition after its own first command was applied. Then it has everything
//!   that earlier leaders have acknowledged.
//! - A partition whose files are corrupt stops on this node, and gets a new copy from its leader.
//!   Its other replicas and all other groups, with the control group, go on.

mod archive;
mod backup;
mod broker;
mod bundle;
mod command;
mod compaction;
pub mod control;
mod coordinator;
mod epochs;
mod fences;
mod files;
mod follow;
mod lease;
mod liveness;
mod local;
mod machine;
mod markers;
mod members;
mod moves;
mod no_listener;
mod options;
mod produce;
mod readiness;
mod reads;
mod rebuild;
mod reconcile;
mod remote;
mod removals;
mod replicas;
pub mod restore;
mod retention;
mod rolling;
mod scrub;
mod shared;
mod shares;
mod site_feed;
mod snapshot;
mod space;
mod stack_space;
mod topics;
mod transactions;
mod verify;

pub use broker::ClusterBroker;
pub use no_listener::run_without_listener;
pub use options::Options;
