//! The command line of keys and leases.

use crate::args::{duration_ms, one_of};
use crate::keys::lease::parse_id;
use api_types::header::ConsistencyName;
use clap::{Args, Subcommand};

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
    #[command(after_help = crate::keys::txn::HELP)]
    Txn {
        /// Transaction as text or JSON; - for standard input
        #[arg(value_name = "FILE", default_value = "-")]
        file: String,
    },
    /// Compact the history up to and including a revision
    Compact {
        /// Last revision to discard
        revision: u64,
    },
    /// Import the keys of a running etcd cluster, with their revisions, versions and leases
    #[command(after_help = "\
Example:
  seaworthy kv import https://10.0.0.1:2379 --cacert ca.crt --cert client.crt --key client.key

Stop all clients that write to etcd first. This cluster must have no keys, and it neither serves nor
accepts keys until the import is complete. The import only reads from etcd. If it is interrupted,
run it again.")]
    Import(Import),
}

#[derive(Clone, Debug, Args)]
pub struct Import {
    /// Client URL of an etcd member
    #[arg(required_unless_present = "cancel")]
    pub url: Option<String>,
    /// CA certificate for verifying etcd's certificate
    #[arg(long, value_name = "FILE")]
    pub cacert: Option<String>,
    /// Client certificate for etcd
    #[arg(long, value_name = "FILE", requires = "key")]
    pub cert: Option<String>,
    /// Private key of the client certificate
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub key: Option<String>,
    /// etcd user name; the password is read from ETCDCTL_PASSWORD
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// Continue even if etcd receives writes, which the import will miss; for trial runs
    #[arg(long)]
    pub accept_loss: bool,
    /// Cancel an interrupted import, so that this cluster accepts writes to keys again
    #[arg(long, conflicts_with = "url")]
    pub cancel: bool,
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
    /// Key to write
    pub key: String,
    /// Value to write; - for standard input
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
    #[arg(long, value_name = "LEVEL", value_parser = one_of::<ConsistencyName>(&["linearizable", "bounded", "local"]))]
    #[arg(hide_possible_values = true)]
    pub consistency: Option<ConsistencyName>,
    /// Maximum staleness with --consistency bounded, such as 5s
    #[arg(long, value_name = "TIME", value_parser = duration_ms)]
    pub max_age: Option<u64>,
}

#[derive(Clone, Debug, Args)]
pub struct Get {
    /// Key to read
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
    /// Key to delete or, with --prefix, key prefix
    pub key: String,
    /// Delete all keys that start with KEY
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
        #[arg(value_parser = duration_ms)]
        ttl: u64,
    },
    /// Renew a lease
    Keepalive {
        /// Lease ID
        #[arg(value_parser = parse_id)]
        id: u64,
    },
    /// Revoke a lease and delete its keys
    Revoke {
        /// Lease ID
        #[arg(value_parser = parse_id)]
        id: u64,
    },
}
