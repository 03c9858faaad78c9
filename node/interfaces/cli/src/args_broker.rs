//! The command line of brokers.

use super::args_fleet::Wait;
use clap::{Args, Subcommand};
use std::num::NonZeroU32;

#[derive(Clone, Debug, Subcommand)]
pub enum Broker {
    /// List brokers with their zones, replicas and leaders
    #[command(visible_alias = "list")]
    Ls,
    /// Move all replicas away from a broker, and give it no new ones; it stays a manager
    #[command(after_help = "Example:\n  seaworthy broker drain n2 --wait")]
    Drain {
        /// Name or id of the manager
        name: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Let a drained broker get replicas again
    #[command(visible_alias = "uncordon")]
    Activate {
        /// Name or id of the manager
        name: String,
    },
    /// Even out replicas and leaders over zones and brokers
    #[command(after_help = "\
Examples:
  seaworthy broker rebalance --dry-run
  seaworthy broker rebalance --max-moves 2 --wait
  seaworthy broker rebalance --status
  seaworthy broker rebalance --cancel")]
    Rebalance(Rebalance),
}

#[derive(Clone, Copy, Debug, Args)]
pub struct Rebalance {
    /// Partitions that move at a time; also changes a rebalance in progress [default: 4]
    #[arg(long, value_name = "N", conflicts_with_all = ["dry_run", "status", "cancel"])]
    pub max_moves: Option<NonZeroU32>,
    /// Only show what would move
    #[arg(long, conflicts_with_all = ["status", "cancel", "wait"])]
    pub dry_run: bool,
    /// Show the rebalance in progress
    #[arg(long, conflicts_with = "cancel")]
    pub status: bool,
    /// End the rebalance in progress; replicas that have moved stay where they are
    #[arg(long, conflicts_with = "wait")]
    pub cancel: bool,
    #[command(flatten)]
    pub wait: Wait,
}
