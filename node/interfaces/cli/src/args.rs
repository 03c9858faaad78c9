//! The command line: `seaworthy NOUN VERB`, with the same global flags for every command.
//!
//! The environment is not read here (a library has none): [`crate::remote`] and
//! [`output_format`] read the map in [`crate::Context`]. The help width is fixed, so that help
//! reads the same on every terminal and in golden tests.

pub use super::args_bench::{Bench, BenchFleet, BenchVerb, Op};

use super::args_fleet;
use super::exit::Error;
use super::lease::parse_id;
use clap::{Args, Parser, Subcommand, ValueEnum};
use std::collections::BTreeMap;
use std::time::Duration;

/// Default base port of `seaworthy dev`: HTTP on 8001, 8002, 8003, peers on 8101, 8102, 8103.
pub const DEV_PORT_BASE: u16 = 8000;

/// Default endpoints of all commands: the managers of `seaworthy dev`.
pub const ENDPOINTS: &str = "http://127.0.0.1:8001,http://127.0.0.1:8002,http://127.0.0.1:8003";

/// Default request timeout.
pub const TIMEOUT: Duration = Duration::from_secs(10);

/// Help heading of the global flags.
const GLOBAL_HEADING: &str = "Global options";

const AFTER_HELP: &str = "\
Examples:
  seaworthy dev --workers 2              three managers and two workers on this machine
  seaworthy service create web --replicas 3 -- sh -c 'while true; do date; sleep 1; done'
  seaworthy service ps web
  seaworthy kv put greeting hello
  seaworthy kv get greeting
  seaworthy kv watch --prefix greet
  seaworthy cluster health

Exit codes:
  0 success                4 precondition failed, nothing changed
  1 failure                5 unavailable (no response or no leader), nothing changed
  2 invalid command line   6 outcome unknown: the write may or may not have been applied
  3 not found              7 check failed (cluster health, config check, debug wal)

Environment variables:
  SEAWORTHY_ENDPOINTS, SEAWORTHY_API_KEY, SEAWORTHY_AUTHORITY (see `seaworthy cluster auth`),
  SEAWORTHY_CERTIFICATE, SEAWORTHY_OUTPUT, SEAWORTHY_TIMEOUT, SEAWORTHY_CONFIG, and
  SEAWORTHY_<SECTION>__<KEY> for every configuration key (see `seaworthy config keys`)";

#[derive(Clone, Debug, Parser)]
#[command(name = "seaworthy", bin_name = "seaworthy", version, term_width = 100)]
#[command(
    about = "Run and control a Seaworthy cluster: services, topics, key-value store and leases"
)]
#[command(after_help = AFTER_HELP, subcommand_required = true, arg_required_else_help = true)]
pub struct Cli {
    #[command(flatten)]
    pub global: Global,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Clone, Debug, Default, Args)]
pub struct Global {
    /// Nodes to contact, tried in order [env: SEAWORTHY_ENDPOINTS] [default: the managers of
    /// `seaworthy dev`]
    #[arg(long, global = true, value_delimiter = ',', value_name = "URL,...", help_heading = GLOBAL_HEADING)]
    pub endpoints: Vec<String>,
    /// Context to use [default: the current one]
    #[arg(long, global = true, value_name = "NAME", help_heading = GLOBAL_HEADING)]
    pub context: Option<String>,
    /// Output format: table (default) or json [env: SEAWORTHY_OUTPUT]
    #[arg(long, global = true, value_enum, value_name = "FORMAT", help_heading = GLOBAL_HEADING)]
    #[arg(hide_possible_values = true)]
    pub output: Option<Output>,
    /// Request timeout, such as 500ms, 5s or 1m [env: SEAWORTHY_TIMEOUT] [default: 10s]
    #[arg(long, global = true, value_parser = nonzero_duration, value_name = "TIME", help_heading = GLOBAL_HEADING)]
    pub timeout: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// Human-readable tables.
    Table,
    /// JSON.
    Json,
}

#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Run a development cluster on this machine
    #[command(
        after_help = "Examples:\n  seaworthy dev\n  seaworthy dev --workers 2\n  seaworthy dev --data-dir ./data --port-base 18000"
    )]
    Dev(Dev),
    /// Run a manager
    #[command(after_help = "\
Examples:
  seaworthy server --config /etc/seaworthy/node.toml
  SEAWORTHY_LISTEN__HTTP=0.0.0.0:8001 seaworthy server --config node.toml
  seaworthy server --config node.toml --validate
  seaworthy server --config node.toml --join --token-file /etc/seaworthy/token

Signals:
  TERM, INT  transfer leadership, stop, exit with code 0
  USR1       take a snapshot")]
    Server(Server),
    /// Manage services
    #[command(subcommand)]
    Service(args_fleet::Service),
    /// Create, change and remove services until a stack matches its Compose file
    Apply(super::args_stack::ApplyStack),
    /// Manage stacks: the services of one Compose file
    #[command(subcommand)]
    Stack(super::args_stack::Stack),
    /// Show the processor time and memory that tasks use
    Top(super::args_stack::Top),
    /// Switch features of services on and off
    #[command(subcommand)]
    Feature(super::args_traffic::Feature),
    /// Manage nodes: managers and workers
    #[command(subcommand)]
    Node(args_fleet::Node),
    /// Manage volumes
    #[command(subcommand)]
    Volume(args_fleet::Volume),
    /// Manage secrets
    #[command(subcommand)]
    Secret(super::args_secret::Secret),
    /// Manage topics; write and read their records
    #[command(subcommand)]
    Topic(super::args_stream::Topic),
    /// Manage consumer groups, and show their lag
    #[command(subcommand)]
    Group(super::args_stream::Group),
    /// List and drain brokers; rebalance their partitions
    #[command(subcommand)]
    Broker(super::args_broker::Broker),
    /// Manage quotas of Kafka clients
    #[command(subcommand)]
    Quota(super::args_stream::Quota),
    /// Manage API keys
    #[command(subcommand)]
    Key(args_fleet::Key),
    /// Manage contexts: names for clusters, with their endpoints and credentials
    #[command(subcommand)]
    Context(args_fleet::Contexts),
    /// Back up the cluster, and restore it
    #[command(subcommand)]
    Backup(super::args_backup::Backup),
    /// Run a standby cluster, and fail over to it
    #[command(subcommand)]
    Site(super::args_site::Site),
    /// Show events of services, tasks, nodes and volumes
    #[command(after_help = "\
Examples:
  seaworthy events --service web
  seaworthy events --follow --output json")]
    Events(args_fleet::Events),
    /// Read, write and watch keys
    #[command(subcommand)]
    Kv(Kv),
    /// Manage leases
    #[command(subcommand)]
    Lease(Lease),
    /// Manage the cluster and its members
    #[command(subcommand)]
    Cluster(Cluster),
    /// Check and show the configuration of a manager
    #[command(subcommand)]
    Config(Config),
    /// Run a worker
    #[command(subcommand)]
    Worker(super::worker::Worker),
    /// Run a benchmark against a cluster
    #[command(after_help = "\
Examples:
  seaworthy bench --clients 64 --duration 5s --op put
  seaworthy bench --clients 64 --op mixed --read-percent 90 --rate 5000 --output json

Without --rate, each client sends its next request after the last response (closed loop). With
--rate, requests have fixed due times, and latency is measured from the due time (open loop).")]
    Bench(Bench),
    /// Inspect the data of a stopped node
    #[command(subcommand)]
    Debug(Debug),
    /// Print a shell completion script
    #[command(
        after_help = "Example:\n  seaworthy completion bash > /etc/bash_completion.d/seaworthy"
    )]
    Completion {
        /// Shell
        shell: clap_complete::Shell,
    },
    /// Write the manual pages of all commands
    #[command(
        after_help = "Example:\n  seaworthy man ~/.local/share/man/man1 && man seaworthy-kv-put"
    )]
    Man {
        /// Existing directory for the pages
        #[arg(value_name = "DIR")]
        dir: String,
    },
    /// Print the version
    Version,
}

#[derive(Clone, Debug, PartialEq, Args)]
pub struct Dev {
    /// Data directory [default: a temporary directory that is removed on exit]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<String>,
    /// Base port: HTTP listens on PORT+1, +2, ..., peers on PORT+101, +102, ..., Kafka on 9092,
    /// 9093, ..., or with another base port on PORT+301, +302, ...
    #[arg(long, default_value_t = DEV_PORT_BASE, value_name = "PORT",
          value_parser = clap::value_parser!(u16).range(1..=65_000))]
    pub port_base: u16,
    /// Number of managers
    #[arg(long, default_value_t = 3, value_name = "COUNT",
          value_parser = clap::value_parser!(u16).range(1..=9))]
    pub managers: u16,
    /// Number of workers; their HTTP APIs listen on PORT+201, +202, ...; their tasks stop with the
    /// cluster
    #[arg(long, default_value_t = 0, value_name = "COUNT",
          value_parser = clap::value_parser!(u16).range(0..=9))]
    pub workers: u16,
    /// Log level or filter for standard error
    #[arg(long, default_value = "warn", value_name = "FILTER")]
    pub log: String,
}

#[derive(Clone, Debug, Default, Args)]
pub struct Settings {
    /// Configuration file [env: SEAWORTHY_CONFIG]
    #[arg(long, short, value_name = "FILE")]
    pub config: Option<String>,
    /// Name of this node (name)
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Data directory (data_dir)
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<String>,
    /// Listen address for clients (listen.http)
    #[arg(long, value_name = "HOST:PORT")]
    pub http: Option<String>,
    /// Listen address for other managers (listen.peer)
    #[arg(long, value_name = "HOST:PORT")]
    pub peer: Option<String>,
    /// Listen address for Kafka clients, usually port 9092; without it there are none
    /// (listen.kafka)
    #[arg(long, value_name = "HOST:PORT")]
    pub kafka: Option<String>,
    /// Listen address for clients of etcd, usually port 2379; without it there are none
    /// (listen.etcd)
    #[arg(long, value_name = "HOST:PORT")]
    pub etcd: Option<String>,
    /// Failure domain; the replicas of a partition are spread over zones (cluster.zone)
    #[arg(long, value_name = "NAME")]
    pub zone: Option<String>,
    /// Member of the cluster as name=peer/http; repeat for each member (cluster.members)
    #[arg(long, value_name = "MEMBER")]
    pub member: Vec<String>,
    /// Join the existing cluster of these members instead of creating a new one (cluster.join)
    #[arg(long)]
    pub join: bool,
    /// Join token for managers; visible to other users of this machine [env: SEAWORTHY_TOKEN]
    #[arg(long, value_name = "TOKEN", conflicts_with = "token_file")]
    pub token: Option<String>,
    /// File with the join token; - for standard input (cluster.token_file)
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<String>,
    /// Set a configuration key, such as log.format=json; repeat for several
    #[arg(long, value_name = "KEY=VALUE")]
    pub set: Vec<String>,
}

#[derive(Clone, Debug, Default, Args)]
pub struct Server {
    #[command(flatten)]
    pub settings: Settings,
    /// Check the configuration and exit
    #[arg(long)]
    pub validate: bool,
}

#[derive(Clone, Debug, Subcommand)]
pub enum Kv {
    /// Write a key
    #[command(after_help = "\
Examples:
  seaworthy kv put config/mode fast
  seaworthy kv put config/mode slow --if-version 1
  seaworthy kv put lock/a me --if-absent --lease 17
  seaworthy kv put image - < picture.png")]
    Put(Put),
    /// Read a key
    #[command(
        after_help = "Examples:\n  seaworthy kv get config/mode\n  seaworthy kv get image --raw > picture.png"
    )]
    Get(Get),
    /// Delete a key, or all keys with a prefix
    #[command(
        after_help = "Examples:\n  seaworthy kv delete config/mode\n  seaworthy kv delete config/ --prefix"
    )]
    #[command(visible_aliases = ["rm", "remove"])]
    Delete(Delete),
    /// List keys
    #[command(after_help = "\
Examples:
  seaworthy kv range config/
  seaworthy kv range --start a --end m --keys-only --limit 100
  seaworthy kv range --count-only")]
    Range(Range),
    /// Watch keys and print every change
    #[command(after_help = "\
Examples:
  seaworthy kv watch --prefix config/
  seaworthy kv watch config/mode --from 120 --count 1")]
    Watch(Watch),
    /// Run a transaction: compare, then read and write atomically
    #[command(after_help = super::txn::HELP)]
    Txn {
        /// Transaction as text or JSON; - for standard input
        #[arg(value_name = "FILE", default_value = "-")]
        file: String,
    },
    /// Discard the history up to and including a revision
    Compact {
        /// Last revision to discard
        revision: u64,
    },
}

#[derive(Clone, Debug, Default, Args)]
pub struct Conditions {
    /// Only if the key has this version
    #[arg(long, value_name = "N")]
    pub if_version: Option<u64>,
    /// Only if the key was last modified at this revision
    #[arg(long, value_name = "REV")]
    pub if_mod_revision: Option<u64>,
}

#[derive(Clone, Debug, Args)]
pub struct Put {
    /// The key
    pub key: String,
    /// The value; - for standard input
    #[arg(allow_hyphen_values = true)]
    pub value: String,
    /// Attach the key to this lease
    #[arg(long, value_parser = parse_id, value_name = "ID")]
    pub lease: Option<u64>,
    /// Only if the key does not exist
    #[arg(long)]
    pub if_absent: bool,
    #[command(flatten)]
    pub conditions: Conditions,
    /// Show the previous value
    #[arg(long)]
    pub prev: bool,
}

#[derive(Clone, Debug, Default, Args)]
pub struct Freshness {
    /// Read consistency: linearizable (default), bounded or local
    #[arg(long, value_name = "LEVEL", value_parser = ["linearizable", "bounded", "local"])]
    #[arg(hide_possible_values = true)]
    pub consistency: Option<String>,
    /// Maximum age of the data with --consistency bounded
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub max_age: Option<Duration>,
}

#[derive(Clone, Debug, Args)]
pub struct Get {
    /// The key
    pub key: String,
    /// Print only the value, without a trailing newline
    #[arg(long)]
    pub raw: bool,
    /// Also show version, revisions and lease
    #[arg(long, short)]
    pub long: bool,
    #[command(flatten)]
    pub freshness: Freshness,
}

#[derive(Clone, Debug, Args)]
pub struct Delete {
    /// The key or prefix
    pub key: String,
    /// Delete all keys that start with this prefix
    #[arg(long)]
    pub prefix: bool,
    #[command(flatten)]
    pub conditions: Conditions,
    /// Show the previous value
    #[arg(long)]
    pub prev: bool,
}

#[derive(Clone, Debug, Args)]
pub struct Range {
    /// List only keys that start with this prefix
    #[arg(conflicts_with_all = ["start", "end"])]
    pub prefix: Option<String>,
    /// First key of the range
    #[arg(long, value_name = "KEY")]
    pub start: Option<String>,
    /// End of the range (exclusive)
    #[arg(long, value_name = "KEY")]
    pub end: Option<String>,
    /// Continue after this key
    #[arg(long, value_name = "KEY")]
    pub after: Option<String>,
    /// Maximum number of keys
    #[arg(long, value_name = "N")]
    pub limit: Option<u64>,
    /// Read the keys as of this revision
    #[arg(long, value_name = "REV")]
    pub revision: Option<u64>,
    /// Print only the keys
    #[arg(long)]
    pub keys_only: bool,
    /// Print only the number of keys
    #[arg(long, conflicts_with = "keys_only")]
    pub count_only: bool,
    #[command(flatten)]
    pub freshness: Freshness,
}

#[derive(Clone, Debug, Args)]
pub struct Watch {
    /// Key or, with --prefix, key prefix [default: all keys]
    pub key: Option<String>,
    /// Watch all keys that start with KEY
    #[arg(long)]
    pub prefix: bool,
    /// First revision to print [default: the next one]
    #[arg(long, value_name = "REV")]
    pub from: Option<u64>,
    /// Exit after this many events
    #[arg(long, value_name = "N")]
    pub count: Option<u64>,
}

#[derive(Clone, Debug, Subcommand)]
pub enum Lease {
    /// Create a lease
    #[command(after_help = "Example:\n  seaworthy lease grant 30s")]
    Grant {
        /// Time to live, such as 30s
        #[arg(value_parser = duration)]
        ttl: Duration,
    },
    /// Renew a lease
    Keepalive {
        /// Lease id
        #[arg(value_parser = parse_id)]
        id: u64,
    },
    /// Revoke a lease and delete its keys
    Revoke {
        /// Lease id
        #[arg(value_parser = parse_id)]
        id: u64,
    },
}

#[derive(Clone, Debug, Subcommand)]
pub enum Cluster {
    /// Show the leader and the replication state of all members
    Info,
    /// Show the health of managers, disks, workers and services; exit code 7 if a manager is not
    /// healthy
    Health,
    /// Show which managers reach each other, and which side has the majority; exit code 7 if a link
    /// is cut or unknown
    #[command(after_help = super::args_repair::PARTITIONS_HELP)]
    Partitions,
    /// Compare the data of all managers, and all replicas of topics
    Verify(super::args_repair::Verify),
    /// Show or set whether spare managers replace voters that are down
    #[command(after_help = super::args_repair::REPAIR_HELP)]
    Repair {
        #[command(subcommand)]
        verb: Option<super::args_repair::Repair>,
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
        #[arg(long, value_name = "TIME", value_parser = super::diagnose::profile_duration)]
        profile: Option<Duration>,
    },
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
        verb: Option<args_fleet::Members>,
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
    Upgrade(super::restart_workers::UpgradeNodes),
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
    Restart(super::restart_workers::RestartNodes),
    /// Take a snapshot on the contacted node
    Snapshot,
    /// Manage join tokens; without a subcommand, create one for workers, valid for 24 hours
    Token {
        #[command(subcommand)]
        verb: Option<args_fleet::Token>,
    },
    /// Show or set whether requests need rights
    #[command(after_help = "\
Examples:
  seaworthy cluster auth
  seaworthy cluster auth warn       log requests that would be refused
  seaworthy cluster auth required   refuse them; first create a key with all rights")]
    Auth {
        /// New mode: off, warn or required
        #[arg(value_parser = ["off", "warn", "required"], hide_possible_values = true)]
        mode: Option<String>,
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
        #[arg(value_parser = ["on", "off"], hide_possible_values = true)]
        mode: Option<String>,
        /// Accept writes again after this time, such as 10m
        #[arg(long = "for", value_name = "TIME", value_parser = nonzero_duration)]
        ttl: Option<Duration>,
    },
    /// Show or set the degradation level: services of lower classes refuse calls
    Degradation(super::args_traffic::Degradation),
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

#[derive(Clone, Debug, Subcommand)]
pub enum Config {
    /// Check the configuration; exit code 7 if a manager would not start with it
    #[command(after_help = "Example:\n  seaworthy config check --config node.toml")]
    Check(Settings),
    /// Show the effective settings and where each comes from
    Show(Settings),
    /// List all configuration keys
    Keys,
}

#[derive(Clone, Debug, Subcommand)]
pub enum Debug {
    /// Show the write-ahead log, read-only; exit code 7 if it is damaged
    Wal {
        /// Data directory of a stopped node
        #[arg(value_name = "DIR")]
        dir: String,
    },
}

/// Output format: the flag, then the environment variable, then tables.
pub fn output_format(
    global: &Global,
    variables: &BTreeMap<String, String>,
) -> Result<Output, Error> {
    if let Some(output) = global.output {
        return Ok(output);
    }
    let Some(word) = variables.get("SEAWORTHY_OUTPUT") else {
        return Ok(Output::Table);
    };
    Output::from_str(word, true).map_err(|_| {
        let message = format!("invalid SEAWORTHY_OUTPUT \"{word}\"");
        Error::usage(message, "use table or json")
    })
}

/// Parses a timeout, which must be above 0.
pub(super) fn nonzero_duration(text: &str) -> Result<Duration, String> {
    let span = duration(text)?;
    (!span.is_zero()).then_some(span).ok_or_else(|| {
        format!("invalid timeout \"{text}\": it must be above 0, such as 500ms, 5s or 1m")
    })
}

/// Parses a duration such as `500ms`, `5s`, `1.5m` or `2h`; a bare number is seconds.
pub fn duration(text: &str) -> Result<Duration, String> {
    let digits = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    let number: f64 = digits.parse().map_err(|_| {
        format!("invalid duration \"{text}\": use a number with a unit, such as 500ms, 5s or 1m")
    })?;
    let seconds = match &text[digits.len()..] {
        "us" => 1e-6,
        "ms" => 1e-3,
        "" | "s" => 1.0,
        "m" => 60.0,
        "h" => 3600.0,
        unit => return Err(format!("unknown unit \"{unit}\": use us, ms, s, m or h")),
    };
    Duration::try_from_secs_f64(number * seconds)
        .map_err(|_| format!("invalid duration \"{text}\": it must be finite and not negative"))
}
