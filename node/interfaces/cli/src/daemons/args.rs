//! The command line of `server`, `dev` and `config`.

use crate::args::DEV_PORT_BASE;
use clap::{Args, Subcommand};

#[derive(Clone, Debug, PartialEq, Args)]
pub struct Dev {
    /// Data directory [default: a temporary directory that is removed on exit]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<String>,
    /// Base port: HTTP listens on PORT+1, +2, ... and peers on PORT+101, +102, ...; Kafka listens
    /// on 9092, 9093, ..., or on PORT+301, +302, ... with a non-default base port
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
    /// Listen address for Kafka clients, usually port 9092; disabled if unset (listen.kafka)
    #[arg(long, value_name = "HOST:PORT")]
    pub kafka: Option<String>,
    /// Listen address for etcd clients, usually port 2379; disabled if unset (listen.etcd)
    #[arg(long, value_name = "HOST:PORT")]
    pub etcd: Option<String>,
    /// Failure domain; partition replicas are spread across zones (cluster.zone)
    #[arg(long, value_name = "NAME")]
    pub zone: Option<String>,
    /// Cluster member, as name=peer/http; repeat for each member (cluster.members)
    #[arg(long, value_name = "MEMBER")]
    pub member: Vec<String>,
    /// Join the existing cluster of these members instead of creating a new one (cluster.join)
    #[arg(long)]
    pub join: bool,
    /// Join token for managers; visible to other users of this machine [env: SEAWORTHY_TOKEN]
    #[arg(long, value_name = "TOKEN", conflicts_with = "token_file")]
    pub token: Option<String>,
    /// File containing the join token; - for standard input (cluster.token_file)
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<String>,
    /// Set a configuration key, such as log.format=json; repeatable
    #[arg(long, value_name = "KEY=VALUE")]
    pub set: Vec<String>,
}

#[derive(Clone, Debug, Default, Args)]
pub struct Server {
    #[command(flatten)]
    pub settings: Settings,
    /// Deprecated: use `config check`
    #[arg(long, hide = true)]
    pub validate: bool,
}

#[derive(Clone, Debug, Subcommand)]
pub enum Config {
    /// Validate the configuration; exit code 7 if a manager would not start with it
    #[command(after_help = "Example:\n  seaworthy config check --config node.toml")]
    Check(Settings),
    /// Show the effective settings and their sources
    Show(Settings),
    /// List all configuration keys
    Keys,
}
