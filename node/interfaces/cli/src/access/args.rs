//! The command line of API keys, join tokens and contexts.

use crate::args::{duration, one_of};
use access::TokenRole;
use clap::Subcommand;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Clone, Debug, Subcommand)]
pub enum Token {
    /// Create a token; it is shown only once
    Create {
        /// Role of the nodes that join with the token: worker or manager
        #[arg(long, value_name = "ROLE", default_value = "worker", value_parser = one_of::<TokenRole>(&["worker", "manager"]))]
        #[arg(hide_possible_values = true)]
        role: TokenRole,
        /// Time to live
        #[arg(long, value_name = "TIME", value_parser = duration, default_value = "24h")]
        ttl: Duration,
    },
    /// List tokens, without their values
    #[command(visible_alias = "list")]
    Ls,
    /// Revoke a token; nodes that joined with it stay
    #[command(visible_aliases = ["remove", "delete"])]
    Rm {
        /// Token ids
        #[arg(value_name = "ID", required = true)]
        ids: Vec<u64>,
    },
}

#[derive(Clone, Debug, Subcommand)]
pub enum Contexts {
    /// Save the endpoints and credentials of a cluster under a name, and select it
    #[command(after_help = "\
Examples:
  seaworthy context set prod --endpoints http://10.0.0.1:8001,http://10.0.0.2:8001
  SEAWORTHY_API_KEY=swk-... seaworthy context set prod

Saves SEAWORTHY_API_KEY or the path in SEAWORTHY_CERTIFICATE, SEAWORTHY_AUTHORITY, and --endpoints.
Without endpoints, it begins with a copy of the current context. An existing context keeps its
credentials and its CA when only its endpoints change.")]
    Set {
        /// Name of the context
        name: String,
    },
    /// Create an API key, and print a context with it for another computer
    #[command(after_help = "\
Example, on a laptop:
  ssh m1 sudo seaworthy context export ann | seaworthy context import prod

The context has the endpoints of all managers and the cluster's CA. Keep it secret.")]
    Export {
        /// Who uses the new API key
        user: String,
        /// Permission of the key, such as read; repeat for several [default: all]
        #[arg(long = "grant", value_name = "PERMISSION")]
        grants: Vec<String>,
        /// Time to live of the key [default: unlimited]
        #[arg(long, value_name = "TIME", value_parser = duration)]
        ttl: Option<Duration>,
    },
    /// Save the output of `context export` under a name, and select it
    Import {
        /// Name of the context
        name: String,
        /// File with the context; - for standard input
        #[arg(default_value = "-")]
        file: String,
    },
    /// List the contexts, without their API keys
    #[command(visible_alias = "list")]
    Ls,
    /// Select the cluster of further commands
    Use {
        /// Name of the context
        name: String,
    },
    /// Remove a context; the cluster is not changed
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
  seaworthy key create ann --all
  seaworthy key create deploy --grant read --grant operate:service/web-
  SEAWORTHY_API_KEY=swk-... seaworthy service ls")]
    Create {
        /// Who uses the key
        user: String,
        /// Right of the key, such as read or operate:service/web-; repeat for several
        #[arg(long = "grant", value_name = "RIGHT", required_unless_present = "all")]
        grants: Vec<String>,
        /// Give the key all rights that this version has
        #[arg(long, conflicts_with = "grants")]
        all: bool,
        /// Time to live [default: unlimited]
        #[arg(long, value_name = "TIME", value_parser = duration)]
        ttl: Option<Duration>,
    },
    /// Make a short-lived key with all rights, on the host of a manager
    #[command(after_help = "\
Example:
  sudo seaworthy key admin --data-dir /var/lib/seaworthy/manager

For the first API key of a cluster, or if nobody has one any more. Needs no running manager, only
its data directory.")]
    Admin {
        /// Data directory of the manager
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
        /// Time to live, at most 24h
        #[arg(long, value_name = "TIME", value_parser = duration, default_value = "1h")]
        ttl: Duration,
    },
    /// Get a short-lived signed token (JWT) with the rights of your API key
    #[command(after_help = "\
Example:
  curl -H \"Authorization: Bearer $(seaworthy key token --ttl 10m)\" http://10.0.0.1:8001/stats

It ends earlier if the key is revoked, or when its old value ends after a rotation.")]
    Token {
        /// Time to live, at most 24h
        #[arg(long, value_name = "TIME", value_parser = duration, default_value = "1h")]
        ttl: Duration,
    },
    /// Get a client certificate with the rights of your API key
    #[command(after_help = "\
Example:
  seaworthy key certificate ann.pem --ttl 720h

The private key is made here, and saved only in the file. The certificate ends earlier if the API
key is revoked, or when its old value ends after a rotation.")]
    Certificate {
        /// File for the private key and the certificate; replaced if it has earlier ones
        file: String,
        /// Time to live, at most 366 days
        #[arg(long, value_name = "TIME", value_parser = duration, default_value = "24h")]
        ttl: Duration,
    },
    /// List API keys, without their values
    #[command(visible_alias = "list")]
    Ls,
    /// Give an API key a new value; it is shown only once
    Rotate {
        /// Key id
        id: String,
        /// How long the old value stays valid
        #[arg(long, value_name = "TIME", value_parser = duration, default_value = "1h")]
        overlap: Duration,
    },
    /// Revoke an API key
    Revoke {
        /// Key id
        id: String,
    },
}
