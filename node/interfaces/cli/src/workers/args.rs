//! The command line of nodes and volumes.

use crate::args::nonzero_duration;
use crate::services::args::Wait;
use clap::{Args, Subcommand};
use std::path::PathBuf;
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
        /// Name of the node
        name: String,
    },
    /// Move all tasks off a worker, and assign it no new ones
    Drain {
        /// Name of the worker
        name: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Allow a drained worker to accept tasks again
    Activate {
        /// Name of the worker
        name: String,
    },
    /// Deprecated: use `node drain` or `node activate`
    #[command(hide = true)]
    Update {
        /// Name of the worker
        name: String,
        /// New availability
        #[arg(long, value_name = "AVAILABILITY", value_parser = ["active", "drain"])]
        availability: String,
    },
    /// Promote a machine to manager
    Promote {
        /// Name of the machine
        name: String,
        #[command(flatten)]
        progress: Progress,
    },
    /// Demote a machine to a worker; its tasks and volumes are not affected
    #[command(after_help = "\
If fewer than three managers would remain, an eligible machine is promoted first. The demoted
machine is no longer eligible for promotion. A manually configured manager only becomes a
learner.")]
    Demote {
        /// Name of the machine
        name: String,
        /// If its manager is down, accept the loss of partitions that have no quorum without it
        #[arg(long)]
        lose_records: bool,
        #[command(flatten)]
        progress: Progress,
    },
    /// Remove a machine, including its worker, its manager and their credentials
    #[command(after_help = "\
Tasks and partition replicas are moved off the machine first, and an eligible machine replaces its
manager. Volume data stays on its disk. To rejoin, the machine needs a new invitation. A manually
configured worker must be down or drained.")]
    #[command(visible_aliases = ["remove", "delete"])]
    Rm {
        /// Name of the machine
        name: String,
        /// Replace its tasks immediately. Use this only if the machine is dead: otherwise its tasks
        /// run twice, including those with volumes
        #[arg(long)]
        force: bool,
        /// If its manager is down, accept the loss of partitions that have no quorum without it
        #[arg(long)]
        lose_records: bool,
        #[command(flatten)]
        progress: Progress,
    },
    /// Set labels (KEY=VALUE) or remove them (KEY-)
    #[command(after_help = "Example:\n  seaworthy node label w1 zone=north ssd=yes old-")]
    Label {
        /// Name of the worker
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
    /// Maximum time to wait; the change continues after a timeout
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
        /// Replicate the volume to three workers (experimental)
        #[arg(long)]
        replicated: bool,
    },
    /// List volumes
    #[command(visible_alias = "list")]
    Ls,
    /// Show a volume, its node and what uses it
    Inspect {
        /// Name of the volume
        name: String,
    },
    /// Export a volume as a tar archive to standard output
    #[command(after_help = "Example:\n  seaworthy volume export data > data.tar")]
    Export {
        /// Name of the volume
        name: String,
        /// Maximum time that a volume's writers may be frozen [default: 20s]
        #[arg(long, value_name = "TIME", value_parser = nonzero_duration)]
        max_pause: Option<Duration>,
    },
    /// Import a tar archive from standard input into a volume
    #[command(after_help = "Example:\n  tar -c -C ./files . | seaworthy volume import data")]
    Import {
        /// Name of the volume; created if it does not exist
        name: String,
        /// Worker for a new volume [default: one that suits its services]
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
        /// Replace the volume's existing files; its tasks restart when the import is complete
        #[arg(long)]
        replace: bool,
        /// Leave the volume empty, instead of reading an archive
        #[arg(long)]
        empty: bool,
    },
    /// Move a volume, and any volumes mounted with it, to another worker; their tasks stop during
    /// the move
    Move {
        /// Name of the volume
        name: String,
        /// Destination worker
        node: String,
        /// Do not wait until the move is complete
        #[arg(long, short)]
        detach: bool,
    },
    /// Resize a volume; the tasks of a local volume stop while its files are copied
    Resize {
        /// Name of the volume
        name: String,
        /// New size limit, such as 10GiB; 0 for no limit
        #[arg(value_parser = service::units::bytes)]
        size: u64,
    },
    /// Convert a volume to replicated or local; its tasks stop while its files are copied
    #[command(
        after_help = "The original stays until the copy is verified. For a stack, use `apply --replicate-volumes`."
    )]
    Convert {
        /// Name of the volume
        name: String,
        /// Kind of volume to convert to
        #[arg(value_parser = ["replicated", "local"])]
        kind: String,
        /// Size of the converted volume [default: what its services request; otherwise 100GiB if it
        /// is replicated]
        #[arg(long, value_name = "SIZE", value_parser = service::units::bytes)]
        size: Option<u64>,
    },
    /// Recover a replicated volume from its last surviving replica
    #[command(after_help = "\
Use this only for a volume that `volume ls` shows as lost. If another machine with a replica can be
started, do that instead, which loses nothing. Otherwise, make sure that the other machines stay
off, and remove them with `node rm --force`.")]
    Promote {
        /// Name of the volume
        name: String,
        /// Worker with the replica to keep, if several are left
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
        /// Accept that the replica may be missing acknowledged writes
        #[arg(long, required = true)]
        lose_writes: bool,
    },
    /// Check and repair the file system of a replicated volume; its tasks stop meanwhile
    #[command(after_help = "\
A repair can delete corrupt files, so a restore point of the volume's stack is taken first. Without
a backup schedule, use --copy. Files that have lost their names end up in `lost+found`.")]
    Fsck {
        /// Name of the volume
        name: String,
        /// Save the volume's ext4 image to this new file, instead of taking a restore point
        #[arg(long, value_name = "FILE")]
        copy: Option<PathBuf>,
        /// Take neither a restore point nor a copy; the repair cannot be undone then
        #[arg(long, conflicts_with = "copy")]
        no_restore_point: bool,
    },
    /// Cancel a move, conversion, import or check; only a check may have changed the volume
    Cancel {
        /// Name of the volume
        name: String,
    },
    /// Remove an unused volume, and delete its files
    #[command(visible_aliases = ["remove", "delete"])]
    Rm {
        /// Name of the volume
        name: String,
    },
}
