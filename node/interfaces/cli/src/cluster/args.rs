//! The command line of `cluster verify`, `cluster repair` and `site drill`.

use crate::args::{nonzero_duration, on_off, one_of};
use access::AuthMode;
use clap::{Args, Subcommand, ValueEnum};
use std::path::PathBuf;
use std::time::Duration;

pub(crate) const PARTITIONS_HELP: &str = "\
Each manager that this command reaches calls all others on their peer addresses. This needs no
leader, and also works on the side of a minority. For partitions of topics, see `topic inspect`.";

const VERIFY_HELP: &str = "\
Examples:
  seaworthy cluster verify
  seaworthy cluster verify --topic orders
  seaworthy cluster verify --quick

Writes go on meanwhile. Without --quick, each manager reads all its keys and records once. One that
finds its store damaged ends, and must be started again; no further store is read then. The exit
code is 7 if copies differ, and also if one could not be compared.";

pub(crate) const REPAIR_HELP: &str = "\
Examples:
  seaworthy cluster repair
  seaworthy cluster repair on --spare n4 --down-after 10m --pause 1h
  seaworthy cluster repair off

A spare is a learner: start a manager with a token, then run `seaworthy cluster members demote` for
it. One voter is replaced at a time, and `seaworthy events` has the reason before anything changes.";

const WHAT_IF_HELP: &str = "\
Examples:
  seaworthy cluster what-if
  seaworthy cluster what-if --accept service/shop-db
  seaworthy cluster what-if --down zone=a --down m4
  seaworthy cluster what-if --drain m1 --down m1

MACHINES is the name of a node, or a label such as zone=a. The manager and the worker of a machine
fail together. Each flag can be repeated. Without a fault, each machine and each zone is tried.
The exit code is 7 if something would stop or be lost that you have not accepted.";

#[derive(Clone, Debug, Args)]
#[command(after_help = WHAT_IF_HELP)]
pub struct WhatIf {
    /// Suppose that these machines stop
    #[arg(long, value_name = "MACHINES")]
    pub down: Vec<String>,
    /// Suppose that their workers are drained, before the other faults
    #[arg(long, value_name = "MACHINES")]
    pub drain: Vec<String>,
    /// Suppose that they stop, and that their data is lost
    #[arg(long, value_name = "MACHINES")]
    pub lose_disk: Vec<String>,
    /// A known risk, as the answer names it: managers, service/NAME, topic/NAME or volume/NAME; in
    /// the list also a machine or zone=NAME
    #[arg(long, value_name = "RISK", value_delimiter = ',')]
    pub accept: Vec<String>,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = VERIFY_HELP)]
pub struct Verify {
    /// Of the topics, compare only this one; repeat for several [default: all]
    #[arg(long = "topic", value_name = "NAME")]
    pub topics: Vec<String>,
    /// Compare only the hashes that managers have in memory, and read nothing from disks
    #[arg(long)]
    pub quick: bool,
}

#[derive(Clone, Debug, Subcommand)]
pub enum Repair {
    /// Turn it on, or replace all its settings
    On {
        /// Id or name of a learner that may become a voter; repeat for several
        #[arg(long = "spare", value_name = "MEMBER", required = true)]
        spares: Vec<String>,
        /// Replace a voter when no manager has reached it for this time; at least 10s
        #[arg(long, value_name = "TIME", default_value = "10m", value_parser = nonzero_duration)]
        down_after: Duration,
        /// Shortest time from the end of a repair to the start of the next one
        #[arg(long, value_name = "TIME", default_value = "1h", value_parser = nonzero_duration)]
        pause: Duration,
    },
    /// Turn it off; a repair in progress ends without a removal
    Off,
}

#[derive(Clone, Debug, Subcommand)]
pub enum Cluster {
    /// Show the leader and the replication state of all members
    Info,
    /// Show the health of managers, disks, workers and services; exit code 7 if a manager is not
    /// healthy
    Health,
    /// List the single points of failure, or show what given faults would do; changes nothing
    WhatIf(WhatIf),
    /// Show which managers reach each other, and which side has the majority; exit code 7 if a link
    /// is cut or unknown
    #[command(after_help = crate::cluster::args::PARTITIONS_HELP)]
    Partitions,
    /// Compare the data of all managers, and all replicas of topics
    Verify(crate::cluster::args::Verify),
    /// Show or set whether spare managers replace voters that are down
    #[command(after_help = crate::cluster::args::REPAIR_HELP)]
    Repair {
        #[command(subcommand)]
        verb: Option<crate::cluster::args::Repair>,
    },
    /// Save the state of the cluster to files, before you restart anything
    #[command(after_help = "\
Examples:
  seaworthy cluster diagnose case-17
  seaworthy cluster diagnose case-17 --profile 10s

The files have status, metrics and recent log of each manager, and nodes, services, tasks and
events. They contain no values of keys, secrets and environment variables, but the commands of
services. Logs, slow requests and profiles need the role admin.")]
    Diagnose {
        /// Directory for the files
        dir: String,
        /// Also measure the processor time of each thread of the managers, for at most 30s
        #[arg(long, value_name = "TIME", value_parser = crate::cluster::diagnose::profile_duration)]
        profile: Option<Duration>,
    },
    /// Print a description of the cluster, for `storm rehearse`
    #[command(after_help = "\
Examples:
  seaworthy cluster export > cluster.toml
  storm rehearse cluster.toml

It has the machines with their sizes and labels, the services with their ports, routes, policies and
measured start times, and the places of tasks, volumes and partitions. It has no secrets, variables,
commands, images, keys or records. The settings are those of the manager that responds.")]
    Export,
    /// List or change the members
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
        /// Id or name of the new leader [default: the most up-to-date follower]
        to: Option<String>,
    },
    /// Raise the feature level, when all nodes run the new version
    #[command(after_help = "\
Examples:
  seaworthy cluster upgrade --dry-run   show which nodes do not run the new version yet
  seaworthy cluster upgrade
  seaworthy cluster upgrade --restart   first restart all nodes with the installed program

Until then, every node can go back to its previous version.")]
    Upgrade(Upgrade),
    /// Restart managers one at a time, the leader last, and then workers
    #[command(after_help = "\
Examples:
  seaworthy cluster restart                      all managers, with the installed program
  seaworthy cluster restart --workers in-place   all managers, then all workers
  seaworthy cluster restart --workers drain w1   only w1, after its tasks have moved
  seaworthy cluster restart --check n2           before you stop the manager n2 yourself

Each manager transfers its leadership, stops and starts. The next one follows when all others are
alive and have caught up. The next worker follows when the last one is ready, and all services have
as many tasks as before.")]
    Restart(Restart),
    /// Take a snapshot on the contacted node
    Snapshot,
    /// Print the command that adds a machine to the cluster
    Invite {
        /// Highest role of the machines that join: worker or manager
        #[arg(
            long,
            value_name = "ROLE",
            default_value = "manager",
            hide_possible_values = true
        )]
        #[arg(value_parser = crate::args::one_of::<access::TokenRole>(&["worker", "manager"]))]
        role: access::TokenRole,
        /// How long the command works
        #[arg(long, value_name = "TIME", value_parser = crate::args::nonzero_duration, default_value = "24h")]
        ttl: Duration,
    },
    /// Manage join tokens; without a subcommand, create one for workers, valid for 24 hours
    Token {
        #[command(subcommand)]
        verb: Option<crate::access::args::Token>,
    },
    /// Show or set whether requests need rights
    #[command(after_help = "\
Examples:
  seaworthy cluster auth
  seaworthy cluster auth warn       log requests that would be refused
  seaworthy cluster auth required   refuse them; first create a key with all rights")]
    Auth {
        /// New mode: off, warn or required
        #[arg(value_parser = one_of::<AuthMode>(&["off", "warn", "required"]), hide_possible_values = true)]
        mode: Option<AuthMode>,
    },
    /// Print the certificate of the cluster's authority, for clients that use TLS
    Ca,
    /// Show or set whether the cluster is read-only
    #[command(after_help = "\
Examples:
  seaworthy cluster read-only
  seaworthy cluster read-only on --for 10m
  seaworthy cluster read-only off

While it is on, changes of keys, services, secrets, volumes and topics are refused, and so are new
records. Tasks, leases and reads go on, and tasks that fail are replaced.")]
    ReadOnly {
        /// on or off
        #[arg(value_parser = on_off(), hide_possible_values = true)]
        mode: Option<bool>,
        /// Accept writes again after this time, such as 10m
        #[arg(long = "for", value_name = "TIME", value_parser = nonzero_duration)]
        ttl: Option<Duration>,
    },
    /// Show or set the health port and the trusted addresses of an external load balancer
    Balancer {
        #[command(subcommand)]
        verb: Option<crate::traffic::balancer::Verb>,
    },
    /// Show or set the degradation level: services of lower classes refuse calls
    Degradation(crate::traffic::args::Degradation),
    /// Replace the key that encrypts secrets, and the certificate authority
    #[command(after_help = "\
Use it after the removal of a manager whose disk may be in the wrong hands. Nothing stops meanwhile.
Nodes get new certificates within minutes; `seaworthy cluster auth` names those that have none yet.
Then certificates of the old authority are refused. --finish refuses them immediately: a worker that
has no new certificate then needs a new join token. --finish fails until every manager has one.")]
    RotateKeys {
        /// Refuse certificates of the previous authority from now on
        #[arg(long)]
        finish: bool,
    },
    /// Create a cluster from the data directories that are left after the loss of a majority
    #[command(after_help = RECOVER_HELP)]
    Recover(Recover),
}

const RECOVER_HELP: &str = "\
Examples:
  seaworthy cluster recover /var/lib/seaworthy/manager /mnt/n2/manager --config new.toml
  seaworthy cluster recover /var/lib/seaworthy/manager --config new.toml --yes --accept-loss

Stop all managers first. The command compares the logs in the directories, chooses the best one, and
says what may be lost. With --yes it creates a new cluster with one voter, this machine, in the
empty data directory of new.toml. The given directories stay usable. If any majority of the managers
can still start, start them instead: then nothing is lost.

Also give directories whose log is damaged: their stores, snapshots and readable entries are used.";

#[derive(Clone, Debug, Args)]
pub struct Recover {
    /// Data directories of stopped managers, as many as are left
    #[arg(required = true, value_name = "DIR")]
    pub dirs: Vec<String>,
    /// Configuration file of the first manager of the new cluster [env: SEAWORTHY_CONFIG]
    #[arg(long, short, value_name = "FILE")]
    pub config: Option<String>,
    /// Create the cluster; without this, only compare
    #[arg(long)]
    pub yes: bool,
    /// Create it although acknowledged writes or records may be lost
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
    /// List the members
    #[command(visible_alias = "ls")]
    List,
    /// Add a member, as a learner
    Add {
        /// Name of the new member
        name: String,
        /// Address for other managers
        #[arg(long, value_name = "HOST:PORT")]
        peer: String,
        /// Address for clients
        #[arg(long, value_name = "HOST:PORT")]
        http: String,
    },
    /// Remove a member, after its replicas of topics have moved to others
    #[command(visible_aliases = ["rm", "delete"])]
    Remove {
        /// Id or name of the member
        member: String,
        /// Remove it although it has the only copies of records, which are lost then
        #[arg(long)]
        lose_records: bool,
    },
    /// Promote a learner to a voter
    Promote {
        /// Id or name of the member
        member: String,
    },
    /// Demote a voter to a learner, until you promote it
    #[command(after_help = "\
A leader first transfers its leadership. The member keeps its data and its replicas of topics, and
serves clients. The command is refused if the other voters would have no majority.")]
    Demote {
        /// Id or name of the member
        member: String,
    },
}

#[derive(Clone, Debug, Args)]
pub struct Upgrade {
    /// New feature level [default: the highest one that a manager reads]
    #[arg(long, value_name = "LEVEL", value_parser = clap::value_parser!(u32).range(1..))]
    pub level: Option<u32>,
    /// Only show whether all nodes are ready, and which ones are not
    #[arg(long)]
    pub dry_run: bool,
    /// First restart all managers and workers with the installed program, one at a time
    #[arg(long, conflicts_with = "dry_run")]
    pub restart: bool,
    /// How to restart workers [default: in-place]
    #[arg(long, value_enum, value_name = "MODE", requires = "restart")]
    pub workers: Option<WorkerMode>,
    /// Restart even if the cluster or its services stop meanwhile, as with one manager
    #[arg(long, requires = "restart")]
    pub force: bool,
}

#[derive(Clone, Debug, Args)]
pub struct Restart {
    /// Ids or names of managers, or names of workers [default: all]
    #[arg(value_name = "NODE")]
    pub nodes: Vec<String>,
    /// Only check whether the cluster keeps its majority without this manager; exit code 7 if not
    #[arg(long, requires = "nodes")]
    pub check: bool,
    /// Restart managers even if the cluster has no majority meanwhile, as with one or two managers;
    /// drain a worker even if it is the only active one
    #[arg(long, conflicts_with = "check")]
    pub force: bool,
    /// Restart workers too, in this way [default: only workers that are named, in place]
    #[arg(long, value_enum, value_name = "MODE", conflicts_with = "check")]
    pub workers: Option<WorkerMode>,
    /// Restart no manager
    #[arg(long, requires = "workers")]
    pub only_workers: bool,
}

/// What happens to the tasks of a worker that restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum WorkerMode {
    /// Tasks keep running; those with a lease stop and start again
    #[default]
    InPlace,
    /// Tasks move to other workers first; the worker is activated again afterwards
    Drain,
}
