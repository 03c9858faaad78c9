//! The command line of the orchestrator: services, nodes, volumes, tokens, events.

use super::args::duration;
use super::pin::PinFlags;
use super::spec_flags::SpecFlags;
use clap::{ArgGroup, Args, Subcommand};
use std::path::PathBuf;
use std::time::Duration;

#[derive(Clone, Debug, Subcommand)]
pub enum Service {
    /// Create a service from a file or from flags
    #[command(after_help = "\
Examples:
  seaworthy service create web.toml --wait
  seaworthy service create compose.yaml
  seaworthy service create web --replicas 3 -p 8080 -- sh -c 'exec web --listen :$PORT'
  seaworthy service create db --volume data:/data -- sh -c 'exec db --dir $SEAWORTHY_VOLUME_DATA'
  seaworthy service create db --image postgres:17 --volume data:/var/lib/postgresql/data

Without an image, nothing is mounted at the target of a volume. Its path is in a variable: for the
volume `data` in SEAWORTHY_VOLUME_DATA.

FILE is a specification in TOML, YAML or JSON, or a Compose file; - for standard input. Flags
override the file.")]
    Create(Box<Create>),
    /// Create the services of a file, or update those that exist
    #[command(after_help = "\
Examples:
  seaworthy service apply web.toml --wait
  seaworthy service apply compose.yaml

Repeating it changes nothing, unless the tag of an image has moved. It overwrites changes that others
have made since: to notice them, use `service update`.")]
    Apply(Apply),
    /// List services
    #[command(visible_alias = "list")]
    Ls,
    /// Show a service and its specification
    Inspect {
        /// The service
        name: String,
    },
    /// List the tasks of a service, or of all services
    Ps {
        /// The service [default: all services]
        name: Option<String>,
        /// Include ended tasks
        #[arg(long, short)]
        all: bool,
    },
    /// Set the number of replicas
    #[command(
        after_help = "Examples:\n  seaworthy service scale web 5\n  seaworthy service scale web=5 api=3 --wait"
    )]
    Scale(Scale),
    /// Update a service from a file or from flags; starts a rollout if its tasks change
    #[command(after_help = "\
Examples:
  seaworthy service update web --image web:2 --wait
  seaworthy service update web --env MODE=fast --env-rm DEBUG
  seaworthy service update web web.toml --expect-version 4

A list flag (-p, --route, --upstream, --volume, --secret, --constraint, --spread) replaces the whole
list. The update fails if somebody else changes the service at the same time.")]
    Update(Box<Update>),
    /// Roll back to the previous version, or to an earlier one
    ///
    /// The service keeps its replicas, and limits for calls that were set without a rollout.
    Rollback {
        /// The service
        name: String,
        /// One of the versions that `service inspect` lists
        #[arg(long, value_name = "VERSION")]
        to_version: Option<u64>,
        #[command(flatten)]
        wait: Wait,
    },
    /// Replace all tasks step by step, as a rollout does; run a job again
    Restart {
        /// The service
        name: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Run a program in a running task
    Exec(super::args_stack::Exec),
    /// Move tasks, one at a time, until they are spread evenly
    Rebalance {
        /// The service
        name: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Pause a running rollout
    Pause {
        /// The service
        name: String,
    },
    /// Resume a paused rollout
    #[command(visible_alias = "resume")]
    Continue {
        /// The service
        name: String,
    },
    /// Show the logs of a service or a task
    #[command(after_help = "\
Examples:
  seaworthy service logs web --follow
  seaworthy service logs web.1 --tail 20
  seaworthy service logs 17 --tail 20 --stream stderr
  seaworthy service logs web --since 10m

With several tasks, each line starts with service, slot and node.")]
    Logs(Logs),
    /// Show calls, latency and error budgets; stop and resume the calls to a service
    Traffic(super::args_traffic::Traffic),
    /// Explain why tasks are pending, were moved or failed
    Explain(Explain),
    /// Show what a file would change, without applying it
    #[command(after_help = "Example:\n  seaworthy service plan web.toml")]
    Plan(Plan),
    /// Convert a Compose file to specifications and report its unsupported keys
    #[command(after_help = "Example:\n  seaworthy service convert compose.yaml > web.toml")]
    Convert {
        /// Specification or Compose file
        file: String,
        /// Ignore unsupported keys of a Compose file and report them
        #[arg(long)]
        ignore_unsupported: bool,
    },
    /// Remove services and stop their tasks
    #[command(visible_aliases = ["remove", "delete"])]
    Rm {
        /// The services
        #[arg(required = true)]
        names: Vec<String>,
        #[command(flatten)]
        wait: Wait,
    },
}

#[derive(Clone, Debug, Args)]
pub struct Logs {
    /// Service, slot of a service (web.1), or task id
    #[arg(value_name = "NAME|NAME.SLOT|TASK")]
    pub name: String,
    /// Keep printing new output
    #[arg(long, short)]
    pub follow: bool,
    /// Number of lines to show from the end of each task's output [default: 100]
    #[arg(long, value_name = "N", conflicts_with = "since")]
    pub tail: Option<u64>,
    /// Show output since this long ago, such as 10m; may include up to 5s more
    #[arg(long, value_name = "TIME", value_parser = super::args::duration)]
    pub since: Option<Duration>,
    /// Show only stdout or stderr [default: both]
    #[arg(long, value_name = "STREAM", value_parser = ["stdout", "stderr"])]
    #[arg(hide_possible_values = true)]
    pub stream: Option<String>,
    /// Include ended tasks
    #[arg(long, short)]
    pub all: bool,
}

#[derive(Clone, Debug, Args)]
pub struct Explain {
    /// The service
    pub name: String,
    /// Show all tasks and all events
    #[arg(long, short)]
    pub all: bool,
}

#[derive(Clone, Debug, Args)]
pub struct Plan {
    /// Specification or Compose file
    pub file: String,
    /// Override the number of replicas
    #[arg(long, short = 'n', value_name = "N")]
    pub replicas: Option<u32>,
    /// Ignore unsupported keys of a Compose file and report them
    #[arg(long)]
    pub ignore_unsupported: bool,
    #[command(flatten)]
    pub pin: PinFlags,
}

#[derive(Clone, Debug, Args)]
pub struct Events {
    /// Show the audit log: who changed what, and who was refused; as JSON, one entry per line
    #[arg(long, conflicts_with = "task")]
    pub audit: bool,
    /// Keep printing new events
    #[arg(long, short)]
    pub follow: bool,
    /// Show only events of this service (name or id)
    #[arg(long, value_name = "NAME")]
    pub service: Option<String>,
    /// Show only events of this node (name or id)
    #[arg(long, value_name = "NAME")]
    pub node: Option<String>,
    /// Show only events of this task
    #[arg(long, value_name = "ID", value_parser = task)]
    pub task: Option<u64>,
    /// Show only events after this log index
    #[arg(long, value_name = "INDEX")]
    pub after: Option<u64>,
    /// Maximum number of events [default: 100; with --audit and --after: all]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub limit: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, Args)]
pub struct Wait {
    /// Wait until the change is complete
    #[arg(long, short)]
    pub wait: bool,
    /// Timeout of --wait
    #[arg(long, value_name = "TIME", value_parser = duration, requires = "wait")]
    #[arg(default_value = "120s")]
    pub wait_timeout: Duration,
}

#[derive(Clone, Debug, Default, Args)]
pub struct Files {
    /// Specification or Compose file with any file name
    #[arg(long, short, value_name = "FILE")]
    pub file: Option<String>,
    /// Ignore unsupported keys of a Compose file and report them
    #[arg(long)]
    pub ignore_unsupported: bool,
}

#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("source").args(["what", "file"]).required(true).multiple(true))]
pub struct Create {
    /// Specification file (.toml, .yaml, .yml, .json, -) or name of the new service
    #[arg(value_name = "FILE|NAME")]
    pub what: Option<String>,
    #[command(flatten)]
    pub files: Files,
    #[command(flatten)]
    pub pin: PinFlags,
    #[command(flatten)]
    pub wait: Wait,
    #[command(flatten)]
    pub spec: SpecFlags,
}

#[derive(Clone, Debug, Args)]
pub struct Apply {
    /// Specification or Compose file; - for standard input
    pub file: String,
    /// Ignore unsupported keys of a Compose file and report them
    #[arg(long)]
    pub ignore_unsupported: bool,
    #[command(flatten)]
    pub pin: PinFlags,
    #[command(flatten)]
    pub wait: Wait,
}

#[derive(Clone, Debug, Args)]
pub struct Update {
    /// The service
    pub name: String,
    /// File that replaces the whole specification
    #[arg(value_name = "FILE", conflicts_with = "file")]
    pub what: Option<String>,
    #[command(flatten)]
    pub files: Files,
    /// Fail unless the service has this version
    #[arg(long, value_name = "N")]
    pub expect_version: Option<u64>,
    #[command(flatten)]
    pub pin: PinFlags,
    #[command(flatten)]
    pub wait: Wait,
    #[command(flatten)]
    pub spec: SpecFlags,
}

#[derive(Clone, Debug, Args)]
pub struct Scale {
    /// NAME N for one service, or NAME=N for several
    #[arg(required = true, value_name = "NAME N|NAME=N")]
    pub what: Vec<String>,
    #[command(flatten)]
    pub wait: Wait,
}

#[derive(Clone, Debug, Subcommand)]
pub enum Node {
    /// List managers and workers
    #[command(visible_alias = "list")]
    #[command(after_help = "\
LAST SEEN is the time since the last heartbeat of a worker; - if no leader responded. A worker is
suspect when it misses more than two heartbeats, or is silent for unusually long. After 30 s
without a heartbeat it is marked down.")]
    Ls,
    /// Show a node and its tasks
    Inspect {
        /// The node
        name: String,
    },
    /// Move the tasks of a worker elsewhere and assign no new ones
    Drain {
        /// The worker
        name: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Let a worker accept tasks again
    Activate {
        /// The worker
        name: String,
    },
    /// Set the availability of a worker, like `drain` and `activate`
    Update {
        /// The worker
        name: String,
        /// active or drain
        #[arg(long, value_name = "AVAILABILITY", value_parser = ["active", "drain"])]
        availability: String,
    },
    /// Remove a worker that is down or has no tasks; it cannot rejoin without a new token
    #[command(after_help = "\
A worker that is removed while it runs stops its tasks and cannot rejoin with an old token. To use
the machine again, create a new token (seaworthy cluster token) and start the worker with it, or
start it with an empty data directory.")]
    #[command(visible_aliases = ["remove", "delete"])]
    Rm {
        /// The worker
        name: String,
        /// Replace its tasks immediately. Use it only if the machine is dead: otherwise tasks run
        /// twice, also those with volumes
        #[arg(long)]
        force: bool,
    },
    /// Set labels (KEY=VALUE) or remove them (KEY-)
    #[command(after_help = "Example:\n  seaworthy node label w1 zone=north ssd=yes old-")]
    Label {
        /// The worker
        name: String,
        /// Labels to set or remove
        #[arg(required = true, value_name = "KEY=VALUE|KEY-")]
        labels: Vec<String>,
    },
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
    },
    /// List volumes
    #[command(visible_alias = "list")]
    Ls,
    /// Show a volume, its node and its users
    Inspect {
        /// The volume
        name: String,
    },
    /// Remove an unused volume; its files stay on the node
    #[command(visible_aliases = ["remove", "delete"])]
    Rm {
        /// The volume
        name: String,
    },
}

#[derive(Clone, Debug, Subcommand)]
pub enum Token {
    /// Create a token; it is shown only once
    Create {
        /// Role of the nodes that join with the token: worker or manager
        #[arg(long, value_name = "ROLE", default_value = "worker", value_parser = ["worker", "manager"])]
        #[arg(hide_possible_values = true)]
        role: String,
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
        /// Token id
        id: u64,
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
Without endpoints, it begins with a copy of the current context.")]
    Set {
        /// Name of the context
        name: String,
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

/// Parses a task id.
fn task(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| {
        format!("\"{text}\" is not a task id: see `seaworthy service ps`, or use --service NAME")
    })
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
