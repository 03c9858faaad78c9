//! The command line of stacks, and of the commands that look into tasks.

use crate::args::duration;
use crate::services::pin::PinFlags;
use clap::{Args, Subcommand};
use std::time::Duration;

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Examples:
  seaworthy apply -f compose.yaml --dry-run
  seaworthy apply -f compose.yaml --name shop --wait

The service `db` of the stack `shop` is called shop-db. Services of the stack that are no longer in
the file are removed; volumes never are. After an interruption, run the command again.")]
pub struct ApplyStack {
    /// Compose file, or the specification of one service; - for standard input. Further files
    /// override the first [default: compose.yaml and compose.override.yaml]
    #[arg(long, short, value_name = "FILE")]
    pub file: Vec<String>,
    /// Also apply the services of this profile [default: those of COMPOSE_PROFILES]
    #[arg(long, value_name = "NAME")]
    pub profile: Vec<String>,
    /// Name of the stack [default: `name` in the file, or the name of its directory]
    #[arg(long, short = 'p', value_name = "NAME")]
    pub name: Option<String>,
    /// File with the values of variables [default: .env beside the Compose file]
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<String>,
    /// Show what would change, and change nothing
    #[arg(long, conflicts_with = "wait")]
    pub dry_run: bool,
    /// Also build the services that have both `build` and `image`
    #[arg(long)]
    pub build: bool,
    /// Keep each volume on three machines, so that its tasks fail over (experimental). The stack
    /// remembers it; =false makes the volumes local again
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", hide_possible_values = true)]
    pub replicate_volumes: Option<bool>,
    /// Ignore unsupported keys and report them
    #[arg(long)]
    pub ignore_unsupported: bool,
    #[command(flatten)]
    pub pin: PinFlags,
    /// Wait until all services have converged
    #[arg(long, short)]
    pub wait: bool,
    /// Timeout of --wait and of depends_on
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "5m")]
    pub wait_timeout: Duration,
}

#[derive(Clone, Debug, Subcommand)]
pub enum Stack {
    /// List stacks
    #[command(visible_alias = "list")]
    Ls,
    /// Show what a stack owns
    Inspect {
        /// The stack
        name: String,
    },
    /// List the tasks of a stack
    Ps {
        /// The stack
        name: String,
        /// Include ended tasks
        #[arg(long, short)]
        all: bool,
    },
    /// Show the logs of all services of a stack
    #[command(mut_arg("name", |name| name.value_name("NAME").help("The stack")))]
    Logs(crate::services::args::Logs),
    /// Remove the services of a stack and its uploaded files; volumes stay
    #[command(visible_aliases = ["remove", "delete"])]
    Rm {
        /// The stack
        name: String,
        /// How long to wait for the end of its tasks
        #[arg(long, value_name = "TIME", value_parser = duration, default_value = "5m")]
        wait_timeout: Duration,
    },
}
