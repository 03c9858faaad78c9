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
  seaworthy apply -f web.toml --dry-run --replicas 10

The service `db` in the stack `shop` is named shop-db. Services that are no longer in the file are
removed from the stack; volumes are never removed. If the command is interrupted, run it again.")]
pub struct ApplyStack {
    /// Compose file, or the specification of one service; - for standard input. Additional files
    /// override the first [default: compose.yaml and compose.override.yaml]
    #[arg(long, short, value_name = "FILE")]
    pub file: Vec<String>,
    /// Enable a Compose profile; repeatable [default: the profiles in COMPOSE_PROFILES]
    #[arg(long, value_name = "NAME")]
    pub profile: Vec<String>,
    /// Name of the stack [default: `name` in the file, or the name of its directory]
    #[arg(long, short = 'p', value_name = "NAME")]
    pub name: Option<String>,
    /// File of variables for interpolation [default: .env next to the Compose file]
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<String>,
    /// Show what would change and where tasks would run, without applying it. Each service is
    /// planned separately
    #[arg(long, conflicts_with = "wait")]
    pub dry_run: bool,
    /// With --dry-run: plan each service with this number of replicas
    #[arg(long, value_name = "N", requires = "dry_run", conflicts_with = "wait")]
    pub replicas: Option<u32>,
    /// Also build the services that have both `build` and `image`
    #[arg(long)]
    pub build: bool,
    /// Replicate each volume to three machines, so that its tasks can fail over (experimental). The
    /// stack remembers this setting; =false makes the volumes local again
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", hide_possible_values = true)]
    pub replicate_volumes: Option<bool>,
    /// Report unsupported Compose keys instead of failing
    #[arg(long)]
    pub ignore_unsupported: bool,
    #[command(flatten)]
    pub pin: PinFlags,
    /// Wait until all services have converged
    #[arg(long, short)]
    pub wait: bool,
    /// Timeout for --wait and for depends_on
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "5m")]
    pub wait_timeout: Duration,
}

#[derive(Clone, Debug, Subcommand)]
pub enum Stack {
    /// List stacks
    #[command(visible_alias = "list")]
    Ls,
    /// Show the resources that a stack owns
    Inspect {
        /// Name of the stack
        name: String,
    },
    /// List the tasks of a stack
    Ps {
        /// Name of the stack
        name: String,
        /// Include terminated tasks
        #[arg(long, short)]
        all: bool,
    },
    /// Show the logs of all services of a stack
    #[command(mut_arg("name", |name| name.value_name("NAME").help("Name of the stack")))]
    Logs(crate::services::args::Logs),
    /// Remove a stack's services and uploaded files; volumes are kept
    #[command(visible_aliases = ["remove", "delete"])]
    Rm {
        /// Name of the stack
        name: String,
        /// How long to wait for its tasks to stop
        #[arg(long, value_name = "TIME", value_parser = duration, default_value = "5m")]
        wait_timeout: Duration,
    },
}
