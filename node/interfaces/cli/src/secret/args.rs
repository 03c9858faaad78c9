//! The command line of secrets.

use clap::{Args, Subcommand};
use std::fmt;

#[derive(Clone, Debug, Subcommand)]
pub enum Secret {
    /// Create a secret
    #[command(after_help = "\
Examples:
  seaworthy secret create db-password --from-file ./password
  pass show db | seaworthy secret create db-password --from-stdin
  seaworthy service create web --secret db-password -- /usr/local/bin/web

Tasks read the secret from a file in the directory $SEAWORTHY_SECRETS (in containers: /run/secrets).")]
    Create {
        /// Name of the secret
        name: String,
        #[command(flatten)]
        source: Source,
        /// Stack that owns the secret
        #[arg(long, value_name = "STACK")]
        stack: Option<String>,
    },
    /// Update the value of a secret
    #[command(after_help = "\
Running tasks keep the old value. To give all tasks of a service the new one, start a rollout:
  seaworthy service restart web")]
    Update {
        /// Name of the secret
        name: String,
        #[command(flatten)]
        source: Source,
    },
    /// List secrets, without their values
    #[command(visible_alias = "list")]
    Ls,
    /// Show a secret's version and what uses it, but never its value
    Inspect {
        /// Name of the secret
        name: String,
    },
    /// Remove a secret that no service uses
    #[command(visible_aliases = ["remove", "delete"])]
    Rm {
        /// Name of the secret
        name: String,
    },
}

#[derive(Clone, Args)]
#[group(required = true, multiple = false)]
pub struct Source {
    /// Read the value from a file, including any trailing newline; - for standard input
    #[arg(long, value_name = "FILE")]
    pub from_file: Option<String>,
    /// Read the value from standard input
    #[arg(long)]
    pub from_stdin: bool,
    /// Use this value; it remains in your shell history
    #[arg(long, value_name = "VALUE")]
    pub from_literal: Option<String>,
}

impl fmt::Debug for Source {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match (&self.from_file, self.from_stdin) {
            (Some(file), _) => file,
            (None, true) => "standard input",
            (None, false) => "the command line",
        };
        write!(out, "Source({kind})")
    }
}
