//! The command line: `seaworthy NOUN VERB`, with the same global flags for every command.
//!
//! The environment is not read here (a library has none): [`client::remote`] and
//! [`output_format`] read the map in [`crate::Context`]. The help width is fixed, so that help
//! reads the same on every terminal and in golden tests.

use crate::{
    Error, access, backups, bench, cluster, daemons, keys, secret, services, sites, stacks, topics,
    traffic, workers,
};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Parser, Subcommand, ValueEnum};
use serde::de::DeserializeOwned;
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
  seaworthy dev --workers 2                run a development cluster on this machine
  sudo seaworthy init --systemd            create a production cluster, and print the join command
  seaworthy apply -f compose.yaml --wait   deploy a Compose file
  seaworthy ps                             list tasks and where they run
  seaworthy logs shop -f                   follow the logs of a service or stack
  seaworthy service create web --image nginx --replicas 3 -p 8080:80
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
    /// Context to use [default: the current context]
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
    /// Create a cluster on this machine, and print the join command for other machines
    #[command(after_help = "\
Examples:
  sudo seaworthy init --systemd
  sudo seaworthy init --address 10.0.0.1 -- --label zone=north
  sudo seaworthy init --systemd --from-backup --storage /mnt/backups --recovery-key-file key.txt

The machine becomes a manager and also runs tasks. The cluster requires authentication, so the user
who runs this command gets a context with an API key. To restart the machine, run the command
again.

With --from-backup, an empty machine replaces a cluster that is lost. If that is interrupted, or a
part fails (exit code 7 with --systemd), the same command continues.")]
    Init(Box<daemons::machine::Init>),
    /// Join this machine to a cluster
    #[command(after_help = "\
To get the full command, run `seaworthy cluster invite` on a manager. Every machine runs tasks. The
second and third machines also become managers, which start voting once there are three. To restart
the machine, run the command again; the manager and invitation are then optional.")]
    Join(Box<daemons::machine::Join>),
    /// Remove this machine from its cluster
    #[command(after_help = "\
Works like `seaworthy node rm`, but needs no API key. Tasks and partition replicas are moved off the
machine first. Seaworthy then stops on this machine, and no longer starts at boot.")]
    Leave(daemons::machine::Leave),
    /// Run a development cluster on this machine
    #[command(
        after_help = "Examples:\n  seaworthy dev\n  seaworthy dev --workers 2\n  seaworthy dev --data-dir ./data --port-base 18000"
    )]
    Dev(daemons::args::Dev),
    /// Run a manager
    #[command(after_help = "\
Examples:
  seaworthy server --config /etc/seaworthy/node.toml
  SEAWORTHY_LISTEN__HTTP=0.0.0.0:8001 seaworthy server --config node.toml
  seaworthy server --config node.toml --join --token-file /etc/seaworthy/token

Signals:
  TERM, INT  transfer leadership, stop, exit with code 0
  USR1       take a snapshot")]
    Server(daemons::args::Server),
    /// Manage services
    #[command(subcommand)]
    Service(services::args::Service),
    /// Deploy or update a Compose file or a service specification
    Apply(stacks::args::ApplyStack),
    /// Manage stacks (the services of a Compose file)
    #[command(subcommand)]
    Stack(stacks::args::Stack),
    /// Show the CPU and memory usage of tasks
    Top(services::args::Top),
    /// Manage the feature flags of services
    #[command(subcommand)]
    Feature(traffic::args::Feature),
    /// Manage nodes (managers and workers)
    #[command(subcommand)]
    Node(workers::args::Node),
    /// Manage volumes
    #[command(subcommand)]
    Volume(workers::args::Volume),
    /// Manage images
    #[command(subcommand)]
    Image(workers::image::Image),
    /// Manage secrets
    #[command(subcommand)]
    Secret(secret::args::Secret),
    /// Manage floating IPs, which fail over to a healthy machine
    #[command(subcommand)]
    FloatingIp(crate::traffic::floating_ip::FloatingIp),
    /// Manage webhooks for health notifications
    #[command(subcommand)]
    Webhook(cluster::webhook::Webhook),
    /// Manage topics, and produce and consume records
    #[command(subcommand)]
    Topic(topics::args::Topic),
    /// Manage consumer groups, and show their lag
    #[command(subcommand)]
    Group(topics::args::Group),
    /// List, drain and rebalance brokers
    #[command(subcommand)]
    Broker(topics::args::Broker),
    /// Manage Kafka client quotas
    #[command(subcommand)]
    Quota(topics::args::Quota),
    /// Manage API keys
    #[command(subcommand, alias = "key")]
    ApiKey(access::args::Key),
    /// Manage contexts (saved endpoints and credentials of clusters)
    #[command(subcommand)]
    Context(access::args::Contexts),
    /// Back up and restore the cluster
    #[command(subcommand)]
    Backup(backups::args::Backup),
    /// Manage standby clusters and site failover
    #[command(subcommand)]
    Site(sites::args::Site),
    /// Show events of services, tasks, nodes and volumes
    #[command(after_help = "\
Examples:
  seaworthy events --service web
  seaworthy events --follow --output json")]
    Events(services::args::Events),
    /// Read, write and watch keys in the key-value store
    #[command(subcommand)]
    Kv(keys::args::Kv),
    /// Manage leases
    #[command(subcommand)]
    Lease(keys::args::Lease),
    /// Manage the cluster and its members
    #[command(subcommand)]
    Cluster(cluster::args::Cluster),
    /// Validate and show the configuration of a manager
    #[command(subcommand)]
    Config(daemons::args::Config),
    /// Run a worker
    #[command(subcommand)]
    Worker(daemons::worker::Worker),
    /// Run a benchmark against a cluster
    #[command(after_help = "\
Examples:
  seaworthy bench --clients 64 --duration 5s --op put
  seaworthy bench --clients 64 --op mixed --read-percent 90 --rate 5000 --output json

Without --rate, each client sends its next request after the last response (closed loop). With
--rate, requests have fixed due times, and latency is measured from the due time (open loop).")]
    Bench(bench::args::Bench),
    /// Inspect the data of a stopped node
    #[command(subcommand)]
    Debug(Debug),
    /// Generate a shell completion script
    #[command(
        after_help = "Example:\n  seaworthy completion bash > /etc/bash_completion.d/seaworthy"
    )]
    Completion {
        /// Shell to generate the script for
        shell: clap_complete::Shell,
    },
    /// Generate man pages for all commands
    #[command(
        after_help = "Example:\n  seaworthy man ~/.local/share/man/man1 && man seaworthy-kv-put"
    )]
    Man {
        /// Output directory, which must exist
        #[arg(value_name = "DIR")]
        dir: String,
    },
    /// Print the version
    Version,
}

#[derive(Clone, Debug, Subcommand)]
pub enum Debug {
    /// Inspect the write-ahead log without modifying it; exit code 7 if it is corrupt
    Wal {
        /// Data directory of a stopped node
        #[arg(value_name = "DIR")]
        dir: String,
    },
    /// Export a volume replica as a plain ext4 image; exit code 7 if blocks are corrupt
    VolumeImage(VolumeImage),
}

#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub struct VolumeImage {
    /// Data directory of a stopped machine or worker
    #[arg(value_name = "DIR")]
    pub dir: String,
    /// Name of the replicated volume
    #[arg(value_name = "VOLUME")]
    pub volume: String,
    /// Image file to create
    #[arg(value_name = "FILE")]
    pub file: String,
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

/// Parses one of `words` to the value that has this name in JSON.
pub(crate) fn one_of<T>(words: &'static [&'static str]) -> impl TypedValueParser<Value = T>
where
    T: DeserializeOwned + Clone + Send + Sync + 'static,
{
    PossibleValuesParser::new(words).try_map(|word| serde_json::from_value(word.into()))
}

/// Parses `on` or `off`.
pub(crate) fn on_off() -> impl TypedValueParser<Value = bool> {
    PossibleValuesParser::new(["on", "off"]).map(|word| word == "on")
}

/// Milliseconds, rounded down.
pub(crate) fn to_millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

/// Parses a duration to milliseconds.
pub(crate) fn duration_ms(text: &str) -> Result<u64, String> {
    duration(text).map(to_millis)
}

/// Parses a timeout, which must be above 0.
pub(crate) fn nonzero_duration(text: &str) -> Result<Duration, String> {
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
        "d" => 86_400.0,
        unit => return Err(format!("unknown unit \"{unit}\": use us, ms, s, m, h or d")),
    };
    Duration::try_from_secs_f64(number * seconds)
        .map_err(|_| format!("invalid duration \"{text}\": it must be finite and not negative"))
}
