//! The command line of stacks, and of the commands that look into tasks.

use super::args::duration;
use super::pin::PinFlags;
use clap::{Args, Subcommand, ValueEnum};
use std::time::Duration;

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Examples:
  seaworthy apply -f compose.yaml --dry-run
  seaworthy apply -f compose.yaml --name shop --wait

The service `db` of the stack `shop` is called shop-db. Services of the stack that are no longer in
the file are removed; volumes never are. After an interruption, run the command again.")]
pub struct ApplyStack {
    /// Compose file, or the specification of one service; - for standard input
    #[arg(long, short, value_name = "FILE")]
    pub file: String,
    /// Name of the stack [default: `name` in the file, or the name of its directory]
    #[arg(long, short = 'p', value_name = "NAME")]
    pub name: Option<String>,
    /// File with the values of variables [default: .env beside the Compose file]
    #[arg(long, value_name = "FILE")]
    pub env_file: Option<String>,
    /// Show what would change, and change nothing
    #[arg(long, conflicts_with = "wait")]
    pub dry_run: bool,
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
    /// List the tasks of a stack
    Ps {
        /// The stack
        name: String,
        /// Include ended tasks
        #[arg(long, short)]
        all: bool,
    },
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

#[derive(Clone, Debug, Args)]
#[command(after_help = "CPU is measured for one second; 100% is one core.")]
pub struct Top {
    /// The service [default: all services]
    pub service: Option<String>,
    /// Show only the tasks on this node
    #[arg(long, value_name = "NAME")]
    pub node: Option<String>,
    /// What each line shows
    #[arg(long, value_enum, default_value = "task")]
    pub by: Grouping,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Grouping {
    Task,
    Service,
    Node,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Examples:
  seaworthy service exec shop-db -- psql -U postgres -c 'select 1'
  seaworthy service exec web.2 -- sh -c 'ls /data | wc -l'
  seaworthy service exec shop-db -i -- psql -U postgres < dump.sql
  seaworthy service exec web --all -- nginx -s reload

The program has the user, variables and files of the task, but no terminal. The exit code is that of
the program; with --all, that of the first task in which it failed. It is killed 30s after this
command is interrupted.")]
pub struct Exec {
    /// Service (its first running task), slot of a service (web.1), or task id
    #[arg(value_name = "NAME|NAME.SLOT|TASK")]
    pub name: String,
    /// Pass standard input to the program
    #[arg(long, short = 'i')]
    pub stdin: bool,
    /// Run in all running tasks of the service; each line starts with service, slot and node
    #[arg(long, short)]
    pub all: bool,
    /// Program and arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}
