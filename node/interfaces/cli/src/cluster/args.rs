//! The command line of `cluster verify`, `cluster repair` and `site drill`.

use crate::args::{nonzero_duration, on_off, one_of};
use access::AuthMode;
use clap::{Args, Subcommand, ValueEnum};
use std::path::PathBuf;
use std::time::Duration;

pub(crate) const PARTITIONS_HELP: &str = "\
Each reachable manager probes all others at their peer addresses. This needs no leader, so it also
works on the minority side. For topic partitions, see `topic inspect`.";

const VERIFY_HELP: &str = "\
Examples:
  seaworthy cluster verify
  seaworthy cluster verify --topic orders
  seaworthy cluster verify --quick

Writes continue during the check. Without --quick, each manager reads all its keys and records once.
A manager that finds its store corrupt exits and must be restarted, and no further stores are read.
The exit code is 7 if replicas differ, or if one could not be compared.";

pub(crate) const REPAIR_HELP: &str = "\
Examples:
  seaworthy cluster repair
  seaworthy cluster repair on --spare n4 --down-after 10m --pause 1h
  seaworthy cluster repair off

A spare is a learner: start a manager with a token, then demote it with
`seaworthy cluster members demote`. Voters are replaced one at a time, and `seaworthy events` shows
the reason before anything changes.";

const WHAT_IF_HELP: &str = "\
Examples:
  seaworthy cluster what-if
  seaworthy cluster what-if --accept service/shop-db
  seaworthy cluster what-if --down zone=a --down m4
  seaworthy cluster what-if --drain m1 --down m1

MACHINES is a node name, or a label such as zone=a. A machine's manager and worker fail together.
All flags are repeatable. If no fault is given, each machine and each zone is tried in turn. The
exit code is 7 if there would be downtime or data loss that you have not accepted.";

#[derive(Clone, Debug, Args)]
#[command(after_help = WHAT_IF_HELP)]
pub struct WhatIf {
    /// Assume that these machines are down
    #[arg(long, value_name = "MACHINES")]
    pub down: Vec<String>,
    /// Assume that these machines are drained before the other faults occur
    #[arg(long, value_name = "MACHINES")]
    pub drain: Vec<String>,
    /// Assume that these machines are down and their data is lost
    #[arg(long, value_name = "MACHINES")]
    pub lose_disk: Vec<String>,
    /// Accept a known risk, named as in the output: managers, service/NAME, topic/NAME or
    /// volume/NAME; when no fault is given, also a machine or zone=NAME
    #[arg(long, value_name = "RISK", value_delimiter = ',')]
    pub accept: Vec<String>,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = VERIFY_HELP)]
pub struct Verify {
    /// Limit the comparison of topics to this one; repeatable [default: all]
    #[arg(long = "topic", value_name = "NAME")]
    pub topics: Vec<String>,
    /// Compare only the managers' in-memory hashes, without reading from disk
    #[arg(long)]
    pub quick: bool,
}

#[derive(Clone, Debug, Subcommand)]
pub enum Repair {
    /// Enable automatic repair, or replace all its settings
    On {
        /// ID or name of a learner that may be promoted to voter; repeatable
        #[arg(long = "spare", value_name = "MEMBER", required = true)]
        spares: Vec<String>,
        /// Replace a voter after no manager has reached it for this long; at least 10s
        #[arg(long, value_name = "TIME", default_value = "10m", value_parser = nonzero_duration)]
        down_after: Duration,
        /// Minimum time between the end of one repair and the start of the next
        #[arg(long, value_name = "TIME", default_value = "1h", value_parser = nonzero_duration)]
        pause: Duration,
    },
    /// Disable automatic repair; a repair in progress stops without removing a member
    Off,
}

#[derive(Clone, Debug, Subcommand)]
pub enum Cluster {
    /// Show the leader and the replication state of all members
    Info,
    /// Show the health of managers, disks, workers and services; exit code 7 if a manager is
    /// unhealthy
    Health,
    /// List single points of failure, or predict the impact of given faults; changes nothing
    WhatIf(WhatIf),
    /// Show network partitions between managers, and which side has quorum; exit code 7 if a link
    /// is down or unknown
    #[command(after_help = crate::cluster::args::PARTITIONS_HELP)]
    Partitions,
    /// Verify that data is consistent across managers and topic replicas
    Verify(crate::cluster::args::Verify),
    /// Show or configure the automatic replacement of failed voters with spare managers
    #[command(after_help = crate::cluster::args::REPAIR_HELP)]
    Repair {
        #[command(subcommand)]
        verb: Option<crate::cluster::args::Repair>,
    },
    /// Collect diagnostics from the cluster; run this before you restart anything
    #[command(after_help = "\
Examples:
  seaworthy cluster diagnose case-17
  seaworthy cluster diagnose case-17 --profile 10s

The files contain each manager's status, metrics and recent log, and the cluster's nodes, services,
tasks and events. They include the commands of services, but not the values of keys, secrets or
environment variables. Logs, slow requests and profiles require the admin role.")]
    Diagnose {
        /// Output directory
        dir: String,
        /// Also measure the CPU time of each manager thread for this long; at most 30s
        #[arg(long, value_name = "TIME", value_parser = crate::cluster::diagnose::profile_duration)]
        profile: Option<Duration>,
    },
    /// Export a description of the cluster for `storm rehearse`
    #[command(after_help = "\
Examples:
  seaworthy cluster export > cluster.toml
  storm rehearse cluster.toml

The export contains the machines with their sizes and labels, the services with their ports, routes,
policies and measured startup times, and the placement of tasks, volumes and partitions. It contains
no secrets, variables, commands, images, keys or records. Settings come from the manager that
responds.")]
    Export,
    /// List or change cluster members
    #[command(after_help = "\
Examples:
  seaworthy cluster members
  seaworthy cluster members add n4 --peer 10.0.0.4:8101 --http 10.0.0.4:8001
  seaworthy cluster members promote 4
  seaworthy cluster members demote n2
  seaworthy cluster members remove 2

A new member starts as a learner; promote it when it has caught up. A manager that joins with a
token (seaworthy cluster token create --role manager) needs neither add nor promote.")]
    Members {
        #[command(subcommand)]
        verb: Option<Members>,
    },
    /// Transfer leadership to another member
    Transfer {
        /// ID or name of the new leader [default: the most up-to-date follower]
        to: Option<String>,
    },
    /// Raise the feature level once all nodes run the new version
    #[command(after_help = "\
Examples:
  seaworthy cluster upgrade --dry-run   show which nodes do not run the new version yet
  seaworthy cluster upgrade
  seaworthy cluster upgrade --restart   first restart all nodes with the installed binary

Until the feature level is raised, any node can be rolled back to its previous version.
Afterwards older CLIs stop working: upgrade them first, also in CI and on hosts that take backups.")]
    Upgrade(Upgrade),
    /// Perform a rolling restart of the managers, leader last, and optionally of the workers
    #[command(after_help = "\
Examples:
  seaworthy cluster restart                      all managers, with the installed binary
  seaworthy cluster restart --workers in-place   all managers, then all workers
  seaworthy cluster restart --workers drain w1   only w1, after its tasks have moved
  seaworthy cluster restart --check n2           before you stop the manager n2 yourself

Each manager transfers leadership and restarts. The next manager follows once all others are up and
have caught up. The next worker follows once the previous one is ready and all services have as many
tasks as before.")]
    Restart(Restart),
    /// Take a snapshot on the contacted node
    Snapshot,
    /// Print the command that joins a machine to the cluster
    Invite {
        /// Highest role that joining machines may take: worker or manager
        #[arg(
            long,
            value_name = "ROLE",
            default_value = "manager",
            hide_possible_values = true
        )]
        #[arg(value_parser = crate::args::one_of::<access::TokenRole>(&["worker", "manager"]))]
        role: access::TokenRole,
        /// How long the invitation is valid
        #[arg(long, value_name = "TIME", value_parser = crate::args::nonzero_duration, default_value = "24h")]
        ttl: Duration,
    },
    /// Manage join tokens; without a subcommand, create a worker token that is valid for 24 hours
    Token {
        #[command(subcommand)]
        verb: Option<crate::access::args::Token>,
    },
    /// Show or set the authentication mode
    #[command(after_help = "\
Examples:
  seaworthy cluster auth
  seaworthy cluster auth warn       log requests that would be denied
  seaworthy cluster auth required   deny them; create an admin API key first")]
    Auth {
        /// New mode: off, warn or required
        #[arg(value_parser = one_of::<AuthMode>(&["off", "warn", "required"]), hide_possible_values = true)]
        mode: Option<AuthMode>,
    },
    /// Print the cluster's CA certificate, for TLS clients
    Ca,
    /// Show or set read-only mode
    #[command(after_help = "\
Examples:
  seaworthy cluster read-only
  seaworthy cluster read-only on --for 10m
  seaworthy cluster read-only off

In read-only mode, the cluster rejects new records and changes to keys, services, secrets, volumes
and topics. Tasks, leases and reads keep working, and failed tasks are still replaced.")]
    ReadOnly {
        /// New mode: on or off
        #[arg(value_parser = on_off(), hide_possible_values = true)]
        mode: Option<bool>,
        /// Accept writes again after this time, such as 10m
        #[arg(long = "for", value_name = "TIME", value_parser = nonzero_duration)]
        ttl: Option<Duration>,
    },
    /// Show or configure the health port and trusted proxies for an external load balancer
    Balancer {
        #[command(subcommand)]
        verb: Option<crate::traffic::balancer::Verb>,
    },
    /// Show or set the degradation level, at which lower-priority services reject requests
    Degradation(crate::traffic::args::Degradation),
    /// Rotate the encryption key for secrets and the cluster's CA
    #[command(after_help = "\
Use this after removing a manager whose disk may be compromised. It causes no downtime. Nodes get
new certificates within minutes, and `seaworthy cluster auth` lists those that are still waiting.
After that, certificates of the old CA are rejected. --finish rejects them immediately, so a worker
without a new certificate then needs a new join token. --finish fails until every manager has a new
certificate.")]
    RotateKeys {
        /// Reject certificates of the previous CA immediately
        #[arg(long)]
        finish: bool,
    },
    /// Recover from quorum loss by creating a new cluster from the surviving data directories
    #[command(after_help = RECOVER_HELP)]
    Recover(Recover),
}

const RECOVER_HELP: &str = "\
Examples:
  seaworthy cluster recover /var/lib/seaworthy/manager /mnt/n2/manager --config new.toml
  seaworthy cluster recover /var/lib/seaworthy/manager --config new.toml --yes --accept-loss

Stop all managers first. The command compares the logs in the directories, chooses the best one, and
reports what may be lost. With --yes, it creates a new cluster in the empty data directory of
new.toml, with this machine as its only voter. The given directories remain usable. If a majority of
the managers can still start, start them instead, which loses nothing.

Include directories with a corrupt log: their stores, snapshots and readable entries are used.";

#[derive(Clone, Debug, Args)]
pub struct Recover {
    /// All surviving data directories of stopped managers
    #[arg(required = true, value_name = "DIR")]
    pub dirs: Vec<String>,
    /// Configuration file of the first manager of the new cluster [env: SEAWORTHY_CONFIG]
    #[arg(long, short, value_name = "FILE")]
    pub config: Option<String>,
    /// Create the cluster; without this flag, only compare the directories
    #[arg(long)]
    pub yes: bool,
    /// Create the cluster even if acknowledged writes or records may be lost
    #[arg(long, requires = "yes")]
    pub accept_loss: bool,
}

impl Recover {
    pub fn paths(&self) -> Vec<PathBuf> {
        self.dirs.iter().map(PathBuf::from).collect()
    }
}

#[derive(Clone, Debug, Subcommand)]
pub enum Members {
    /// List members
    #[command(visible_alias = "ls")]
    List,
    /// Add a member as a learner
    Add {
        /// Name of the new member
        name: String,
        /// Peer address, used by other managers
        #[arg(long, value_name = "HOST:PORT")]
        peer: String,
        /// HTTP address, used by clients
        #[arg(long, value_name = "HOST:PORT")]
        http: String,
    },
    /// Remove a member, after moving its topic replicas to other members
    #[command(visible_aliases = ["rm", "delete"])]
    Remove {
        /// ID or name of the member
        member: String,
        /// Remove the member even if it has the only replicas of some records, which are then lost
        #[arg(long)]
        lose_records: bool,
    },
    /// Promote a learner to a voter
    Promote {
        /// ID or name of the member
        member: String,
    },
    /// Demote a voter to a learner, until you promote it again
    #[command(after_help = "\
A leader first transfers leadership. The member keeps its data and topic replicas, and still serves
clients. The command fails if the remaining voters would not have quorum.")]
    Demote {
        /// ID or name of the member
        member: String,
    },
}

#[derive(Clone, Debug, Args)]
pub struct Upgrade {
    /// New feature level [default: the highest that a manager supports]
    #[arg(long, value_name = "LEVEL", value_parser = clap::value_parser!(u32).range(1..))]
    pub level: Option<u32>,
    /// Only check whether all nodes are ready, and list those that are not
    #[arg(long)]
    pub dry_run: bool,
    /// First restart all managers and workers with the installed binary, one at a time
    #[arg(long, conflicts_with = "dry_run")]
    pub restart: bool,
    /// How to restart workers [default: in-place]
    #[arg(long, value_enum, value_name = "MODE", requires = "restart")]
    pub workers: Option<WorkerMode>,
    /// Restart even if that causes downtime for the cluster or its services, as with a single
    /// manager
    #[arg(long, requires = "restart")]
    pub force: bool,
}

#[derive(Clone, Debug, Args)]
pub struct Restart {
    /// IDs or names of managers, or names of workers [default: all]
    #[arg(value_name = "NODE")]
    pub nodes: Vec<String>,
    /// Only check whether the cluster keeps quorum without this manager; exit code 7 if not
    #[arg(long, requires = "nodes")]
    pub check: bool,
    /// Restart managers even if quorum is temporarily lost, as with one or two managers; drain a
    /// worker even if it is the only active one
    #[arg(long, conflicts_with = "check")]
    pub force: bool,
    /// Also restart workers, in this mode [default: only named workers, in place]
    #[arg(long, value_enum, value_name = "MODE", conflicts_with = "check")]
    pub workers: Option<WorkerMode>,
    /// Restart only workers, not managers
    #[arg(long, requires = "workers")]
    pub only_workers: bool,
}

/// What happens to the tasks of a worker that restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum WorkerMode {
    /// Keep tasks running; tasks with a lease are restarted
    #[default]
    InPlace,
    /// Move tasks to other workers first, and reactivate the worker afterwards
    Drain,
}
