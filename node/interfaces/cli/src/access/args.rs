//! The command line of API keys, join tokens and contexts.

use crate::args::{duration, one_of};
use access::TokenRole;
use clap::Subcommand;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Clone, Debug, Subcommand)]
pub enum Token {
    /// Create a join token; it is shown only once
    Create {
        /// Role of the nodes that join with the token: worker or manager
        #[arg(long, value_name = "ROLE", default_value = "worker", value_parser = one_of::<TokenRole>(&["worker", "manager"]))]
        #[arg(hide_possible_values = true)]
        role: TokenRole,
        /// Time to live
        #[arg(long, value_name = "TIME", value_parser = duration, default_value = "24h")]
        ttl: Duration,
    },
    /// List join tokens, without their values
    #[command(visible_alias = "list")]
    Ls,
    /// Revoke join tokens; nodes that have already joined are not affected
    #[command(visible_aliases = ["remove", "delete"])]
    Rm {
        /// Token IDs
        #[arg(value_name = "ID", required = true)]
        ids: Vec<u64>,
    },
}

#[derive(Clone, Debug, Subcommand)]
pub enum Contexts {
    /// Create or update a context, and switch to it
    #[command(after_help = "\
Examples:
  seaworthy context set prod --endpoints http://10.0.0.1:8001,http://10.0.0.2:8001
  SEAWORTHY_API_KEY=swk-... seaworthy context set prod

Saves --endpoints, SEAWORTHY_AUTHORITY, and either SEAWORTHY_API_KEY or the path in
SEAWORTHY_CERTIFICATE. Without endpoints, it starts from a copy of the current context. An existing
context keeps its credentials and its CA when only its endpoints change.")]
    Set {
        /// Name of the context
        name: String,
    },
    /// Create an API key, and print a context that uses it, for import on another computer
    #[command(after_help = "\
Example, on a laptop:
  ssh m1 sudo seaworthy context export ann | seaworthy context import prod

The context includes the endpoints of all managers and the cluster's CA. Keep it secret.")]
    Export {
        /// User that the new API key belongs to
        user: String,
        /// Permission to grant, such as read; repeatable [default: all]
        #[arg(long = "grant", value_name = "PERMISSION")]
        grants: Vec<String>,
        /// Time to live of the key [default: unlimited]
        #[arg(long, value_name = "TIME", value_parser = duration)]
        ttl: Option<Duration>,
    },
    /// Import a context from the output of `context export`, and switch to it
    Import {
        /// Name of the context
        name: String,
        /// File to import; - for standard input
        #[arg(default_value = "-")]
        file: String,
    },
    /// List contexts, without their API keys
    #[command(visible_alias = "list")]
    Ls,
    /// Set the current context
    Use {
        /// Name of the context
        name: String,
    },
    /// Remove a context; the cluster is not affected
    #[command(visible_aliases = ["remove", "delete"])]
    Rm {
        /// Name of the context
        name: String,
    },
}

#[derive(Clone, Debug, Subcommand)]
pub enum Key {
    /// Create an API key; it is shown only once
    #[command(after_help = "\
Examples:
  seaworthy api-key create ann --all
  seaworthy api-key create deploy --grant read --grant operate:service/web-
  SEAWORTHY_API_KEY=swk-... seaworthy service ls")]
    Create {
        /// User that the key belongs to
        user: String,
        /// Permission to grant, such as read or operate:service/web-; repeatable
        #[arg(long = "grant", value_name = "RIGHT", required_unless_present = "all")]
        grants: Vec<String>,
        /// Grant all permissions that exist in this version
        #[arg(long, conflicts_with = "grants")]
        all: bool,
        /// Time to live [default: unlimited]
        #[arg(long, value_name = "TIME", value_parser = duration)]
        ttl: Option<Duration>,
    },
    /// Create a short-lived admin API key from a manager's data directory
    #[command(after_help = "\
Example:
  sudo seaworthy api-key admin --data-dir /var/lib/seaworthy/manager

Use this to create a cluster's first API key, or when all keys are lost. It needs only the manager's
data directory; the manager does not have to be running.")]
    Admin {
        /// Data directory of the manager
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
        /// Time to live, at most 24h
        #[arg(long, value_name = "TIME", value_parser = duration, default_value = "1h")]
        ttl: Duration,
    },
    /// Issue a short-lived signed token (JWT) with the permissions of your API key
    #[command(after_help = "\
Example:
  curl -H \"Authorization: Bearer $(seaworthy api-key token --ttl 10m)\" http://10.0.0.1:8001/stats

The token expires early if the API key is revoked, or when the key's old value expires after a
rotation.")]
    Token {
        /// Time to live, at most 24h
        #[arg(long, value_name = "TIME", value_parser = duration, default_value = "1h")]
        ttl: Duration,
    },
    /// Issue a client certificate with the permissions of your API key
    #[command(after_help = "\
Example:
  seaworthy api-key certificate ann.pem --ttl 720h

The private key is generated locally, and saved only in the file. The certificate expires early if
the API key is revoked, or when the key's old value expires after a rotation.")]
    Certificate {
        /// File to write the private key and certificate to; replaces earlier ones in that file
        file: String,
        /// Time to live, at most 366 days
        #[arg(long, value_name = "TIME", value_parser = duration, default_value = "24h")]
        ttl: Duration,
    },
    /// List API keys, without their values
    #[command(visible_alias = "list")]
    Ls,
    /// Rotate an API key; the new value is shown only once
    Rotate {
        /// ID of the API key
        id: String,
        /// How long the old value stays valid
        #[arg(long, value_name = "TIME", value_parser = duration, default_value = "1h")]
        overlap: Duration,
    },
    /// Revoke an API key
    Revoke {
        /// ID of the API key
        id: String,
    },
}
