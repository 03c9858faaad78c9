//! The command line of nodes and volumes.

use crate::args::nonzero_duration;
use crate::services::args::Wait;
use clap::{Args, Subcommand};
use std::time::Duration;

#[derive(Clone, Debug, Subcommand)]
pub enum Node {
    /// List machines with their roles
    #[command(visible_alias = "list")]
    #[command(after_help = "\
LAST SEEN is the time since the last heartbeat of a worker; - if no leader responded. A worker is
suspect when it misses more than two heartbeats, or is silent for unusually long. After 30 s
without a heartbeat it is marked down. An eligible machine is promoted when a manager is removed.")]
    Ls,
    /// Show a node and its tasks
    Inspect {
        /// The node
        name: String,
    },
    /// Move the tasks of a worker elsewhere and assign no new ones
    Drain {
        /// The worker
        name: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Let a worker accept tasks again
    Activate {
        /// The worker
        name: String,
    },
    /// Set the availability of a worker, like `drain` and `activate`
    Update {
        /// The worker
        name: String,
        /// active or drain
        #[arg(long, value_name = "AVAILABILITY", value_parser = ["active", "drain"])]
        availability: String,
    },
    /// Make a machine a manager
    Promote {
        /// The machine
        name: String,
        #[command(flatten)]
        progress: Progress,
    },
    /// Remove the manager of a machine; its tasks and volumes stay
    #[command(after_help = "\
If fewer than three managers would remain, an eligible machine is promoted first. The demoted one is
no longer eligible. A manager that was set up by hand only becomes a learner.")]
    Demote {
        /// The machine
        name: String,
        /// If its manager is down, give up the partitions that have no quorum without it
        #[arg(long)]
        lose_records: bool,
        #[command(flatten)]
        progress: Progress,
    },
    /// Remove a machine: its worker, its manager and their credentials
    #[command(after_help = "\
Tasks and partition replicas move away first, and an eligible machine replaces its manager. The
files of volumes stay on its disk. To join again, it needs a new invitation. A worker that was set
up by hand must be down or drained.")]
    #[command(visible_aliases = ["remove", "delete"])]
    Rm {
        /// The machine
        name: String,
        /// Replace its tasks immediately. Use it only if the machine is dead: otherwise tasks run
        /// twice, also those with volumes
        #[arg(long)]
        force: bool,
        /// If its manager is down, give up the partitions that have no quorum without it
        #[arg(long)]
        lose_records: bool,
        #[command(flatten)]
        progress: Progress,
    },
    /// Set labels (KEY=VALUE) or remove them (KEY-)
    #[command(after_help = "Example:\n  seaworthy node label w1 zone=north ssd=yes old-")]
    Label {
        /// The worker
        name: String,
        /// Labels to set or remove
        #[arg(required = true, value_name = "KEY=VALUE|KEY-")]
        labels: Vec<String>,
    },
}

#[derive(Clone, Copy, Debug, Args)]
pub struct Progress {
    /// Do not wait until the change is complete
    #[arg(long, short)]
    pub detach: bool,
    /// Longest time to wait; the change continues afterwards
    #[arg(long, value_name = "TIME", value_parser = nonzero_duration, default_value = "10m")]
    pub wait_timeout: Duration,
}

#[derive(Clone, Debug, Subcommand)]
pub enum Volume {
    /// Create a volume
    Create {
        /// Name of the volume
        name: String,
        /// Worker that stores the volume [default: the worker of its first task]
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
        /// Stack that owns the volume [default: the first one that mounts it]
        #[arg(long, value_name = "STACK")]
        stack: Option<String>,
        /// Keep replicas on three workers (experimental)
        #[arg(long)]
        replicated: bool,
    },
    /// List volumes
    #[command(visible_alias = "list")]
    Ls,
    /// Show a volume, its node and its users
    Inspect {
        /// The volume
        name: String,
    },
    /// Write the files of a volume to standard output, as a tar archive
    #[command(after_help = "Example:\n  seaworthy volume export data > data.tar")]
    Export {
        /// The volume
        name: String,
        /// Longest time for which a volume's writers may be frozen [default: 20s]
        #[arg(long, value_name = "TIME", value_parser = nonzero_duration)]
        max_pause: Option<Duration>,
    },
    /// Give a volume the files of a tar archive from standard input
    #[command(after_help = "Example:\n  tar -c -C ./files . | seaworthy volume import data")]
    Import {
        /// The volume; it is created if necessary
        name: String,
        /// Worker for a new volume [default: one that suits its services]
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
        /// Delete the files that it has; its tasks restart when the new ones are complete
        #[arg(long)]
        replace: bool,
        /// Read no archive: the volume is empty afterwards
        #[arg(long)]
        empty: bool,
    },
    /// Move a volume, and those that services mount with it; their tasks stop meanwhile
    Move {
        /// The volume
        name: String,
        /// Its new worker
        node: String,
        /// Do not wait until it has moved
        #[arg(long, short)]
        detach: bool,
    },
    /// Set the size of a volume; the tasks of a local one stop while its files are copied
    Resize {
        /// The volume
        name: String,
        /// The limit, such as 10GiB; 0 for none
        #[arg(value_parser = service::units::bytes)]
        size: u64,
    },
    /// Make a volume replicated or local; its tasks stop while its files are copied
    #[command(
        after_help = "The original stays until the copy is verified. For a stack, use `apply --replicate-volumes`."
    )]
    Convert {
        /// The volume
        name: String,
        /// What it becomes
        #[arg(value_parser = ["replicated", "local"])]
        kind: String,
        /// Its size [default: what its services ask for, or else 100GiB if it is replicated]
        #[arg(long, value_name = "SIZE", value_parser = service::units::bytes)]
        size: Option<u64>,
    },
    /// Continue a replicated volume from its last replica
    #[command(after_help = "\
Only for a volume that `volume ls` shows as lost. If another machine with a replica can be started,
do that instead: nothing is lost then. Otherwise make sure that the others stay off, and remove them
with `node rm --force`.")]
    Promote {
        /// The volume
        name: String,
        /// Worker with the replica to keep, if several are left
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
        /// Accept that the replica may lack acknowledged writes
        #[arg(long, required = true)]
        lose_writes: bool,
    },
    /// Give a move, a conversion or an import up; the volume stays as it was
    Cancel {
        /// The volume
        name: String,
    },
    /// Remove an unused volume, and delete its files
    #[command(visible_aliases = ["remove", "delete"])]
    Rm {
        /// The volume
        name: String,
    },
}
