//! The command line of the orchestrator: services, nodes, volumes, tokens, events.

use crate::args::duration;
use crate::services::pin::PinFlags;
use crate::services::spec_flags::SpecFlags;
use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use std::time::Duration;

#[derive(Clone, Debug, Subcommand)]
pub enum Service {
    /// Create a service from a file or from flags
    #[command(after_help = "\
Examples:
  seaworthy service create web.toml --wait
  seaworthy service create web --image nginx --replicas 3 -p 8080:80
  seaworthy service create web --replicas 3 -p 8080 -- sh -c 'exec web --listen :$PORT'
  seaworthy service create db --volume data:/data -- sh -c 'exec db --dir $SEAWORTHY_VOLUME_DATA'
  seaworthy service create db --image postgres:17 --volume data:/var/lib/postgresql/data

Without an image, a volume is not mounted at its target. Its path is passed in an environment
variable instead, such as SEAWORTHY_VOLUME_DATA for the volume `data`.

FILE is a specification in TOML, YAML or JSON, or a Compose file; - for standard input. Flags
override the file. To run a Compose file as a stack, use `seaworthy apply`.")]
    Create(Box<Create>),
    /// Deprecated: use `seaworthy apply -f FILE`
    // Scripts for 0.1 need it unchanged. It creates the services of a Compose file without a stack,
    // so forwarding it to `apply` would create each of them a second time under another name.
    #[command(hide = true)]
    Apply(Apply),
    /// List services
    #[command(visible_alias = "list")]
    Ls,
    /// Show a service and its specification
    Inspect {
        /// Name of the service
        name: String,
    },
    /// List the tasks of a service, or of all services
    Ps {
        /// Name of the service [default: all services]
        name: Option<String>,
        /// Include terminated tasks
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
    /// Roll back a service to its previous version, or to an earlier one
    ///
    /// The service keeps its replica count, and any traffic limits that were set without a rollout.
    Rollback {
        /// Name of the service
        name: String,
        /// Version to roll back to, as listed by `service inspect`
        #[arg(long, value_name = "VERSION")]
        to_version: Option<u64>,
        #[command(flatten)]
        wait: Wait,
    },
    /// Replace all tasks in a rolling restart, or run a job again
    Restart {
        /// Name of the service
        name: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Run a command in a running task
    Exec(crate::services::args::Exec),
    /// Run a one-off command with the image, variables and volumes of a service
    Run(Run),
    /// Copy files between this machine and a running container
    Cp(Cp),
    /// Forward local ports to a running container
    PortForward(PortForward),
    /// Move tasks, one at a time, until they are spread evenly
    Rebalance {
        /// Name of the service
        name: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Pause a running rollout
    Pause {
        /// Name of the service
        name: String,
    },
    /// Resume a paused rollout
    #[command(visible_alias = "resume")]
    Continue {
        /// Name of the service
        name: String,
    },
    /// Show the logs of a service or a task
    #[command(after_help = "\
Examples:
  seaworthy service logs web --follow
  seaworthy service logs web.1 --tail 20
  seaworthy service logs 17 --tail 20 --stream stderr
  seaworthy service logs web --since 10m

With several tasks, each line starts with service, slot and node. Workers keep the logs of deleted
tasks and removed services for up to 7 days.")]
    Logs(Logs),
    /// Show traffic, latency and error budgets, or stop and resume the traffic to a service
    Traffic(crate::traffic::args::Traffic),
    /// Explain why tasks are pending, were moved or failed
    Explain(Explain),
    /// Deprecated: use `seaworthy apply -f FILE --dry-run`
    #[command(hide = true)]
    Plan(Plan),
    /// Convert a Compose file to service specifications, and report unsupported keys
    #[command(after_help = "Example:\n  seaworthy service convert compose.yaml > web.toml")]
    Convert {
        /// Specification or Compose file
        file: String,
        /// Report unsupported Compose keys instead of failing
        #[arg(long)]
        ignore_unsupported: bool,
    },
    /// Remove services and stop their tasks
    #[command(visible_aliases = ["remove", "delete"])]
    Rm {
        /// Names of the services
        #[arg(required = true)]
        names: Vec<String>,
        #[command(flatten)]
        wait: Wait,
    },
}

#[derive(Clone, Debug, Default, Args)]
pub struct Logs {
    /// Service, stack, service slot (web.1) or task ID [default: the stack of this directory]
    #[arg(
        value_name = "NAME|NAME.SLOT|TASK",
        default_value = "",
        hide_default_value = true
    )]
    pub name: String,
    /// Whether `name` is a stack, also if a service has that name.
    #[arg(skip)]
    pub is_stack: bool,
    /// Follow the log output
    #[arg(long, short)]
    pub follow: bool,
    /// Number of lines to show from the end of each task's output [default: 100]
    #[arg(long, value_name = "N", conflicts_with = "since")]
    pub tail: Option<u64>,
    /// Show logs newer than this duration, such as 10m; may include up to 5s more
    #[arg(long, value_name = "TIME", value_parser = crate::args::duration)]
    pub since: Option<Duration>,
    /// Show timestamps
    #[arg(long, short)]
    pub timestamps: bool,
    /// Show only stdout or stderr [default: both]
    #[arg(long, value_name = "STREAM", value_parser = ["stdout", "stderr"])]
    #[arg(hide_possible_values = true)]
    pub stream: Option<String>,
    /// Include terminated and deleted tasks
    #[arg(long, short)]
    pub all: bool,
}

#[derive(Clone, Debug, Args)]
pub struct Explain {
    /// Name of the service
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
    /// Report unsupported Compose keys instead of failing
    #[arg(long)]
    pub ignore_unsupported: bool,
    #[command(flatten)]
    pub pin: PinFlags,
}

#[derive(Clone, Debug, Args)]
pub struct Events {
    /// Show the audit log of changes and denied requests; as JSON, one entry per line
    #[arg(long, conflicts_with = "task")]
    pub audit: bool,
    /// Keep printing new events
    #[arg(long, short)]
    pub follow: bool,
    /// Show only events of this service (name or ID)
    #[arg(long, value_name = "NAME")]
    pub service: Option<String>,
    /// Show only events of this node (name or ID)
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
    /// Timeout for --wait
    #[arg(long, value_name = "TIME", value_parser = duration, requires = "wait")]
    #[arg(default_value = "120s")]
    pub wait_timeout: Duration,
}

#[derive(Clone, Debug, Default, Args)]
pub struct Files {
    /// Specification or Compose file, regardless of its extension
    #[arg(long, short, value_name = "FILE")]
    pub file: Option<String>,
    /// Report unsupported Compose keys instead of failing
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
    /// Report unsupported Compose keys instead of failing
    #[arg(long)]
    pub ignore_unsupported: bool,
    #[command(flatten)]
    pub pin: PinFlags,
    #[command(flatten)]
    pub wait: Wait,
}

#[derive(Clone, Debug, Args)]
pub struct Update {
    /// Name of the service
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

/// Parses a task id.
fn task(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| {
        format!("\"{text}\" is not a task id: see `seaworthy service ps`, or use --service NAME")
    })
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "CPU is measured for one second; 100% is one core.")]
pub struct Top {
    /// Name of the service [default: all services]
    pub service: Option<String>,
    /// Show only the tasks on this node
    #[arg(long, value_name = "NAME")]
    pub node: Option<String>,
    /// Group usage by task, service or node
    #[arg(long, value_enum, default_value = "task")]
    pub by: Grouping,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Grouping {
    Task,
    Service,
    Node,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Examples:
  seaworthy service exec shop-db -- psql -U postgres -c 'select 1'
  seaworthy service exec web.2 -- sh -c 'ls /data | wc -l'
  seaworthy service exec shop-db -i -- psql -U postgres < dump.sql
  seaworthy service exec web -it -- sh
  seaworthy service exec web --all -- nginx -s reload

The command runs with the task's user, environment and files. Its exit code is passed through; with
--all, the exit code comes from the first task in which it failed. If you interrupt `service exec`,
the command is killed after 30s.")]
pub struct Exec {
    /// Service (its first running task), service slot (web.1) or task ID
    #[arg(value_name = "NAME|NAME.SLOT|TASK")]
    pub name: String,
    /// Pass standard input to the command
    #[arg(long, short = 'i')]
    pub stdin: bool,
    /// Allocate a pseudo-TTY, such as for a shell with -it; requires a container
    #[arg(long, short, conflicts_with = "all")]
    pub tty: bool,
    /// Allocate no pseudo-TTY, which is the default
    #[arg(long, short = 'T', conflicts_with = "tty", hide = true)]
    pub no_tty: bool,
    /// Run in all running tasks of the service; each line starts with service, slot and node
    #[arg(long, short)]
    pub all: bool,
    /// Run as this user, by name or ID; requires a container
    #[arg(long, short, value_name = "USER[:GROUP]")]
    pub user: Option<String>,
    /// Command and arguments
    #[arg(trailing_var_arg = true, required = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Examples:
  seaworthy run web -- ./manage.py migrate
  seaworthy run --entrypoint sh web
  seaworthy run db -- pg_dump -h db -U postgres > dump.sql
  seaworthy run nightly-report

The command runs in a new task, also if the service has none. It gets standard input, and its exit
code is passed through. Without a command, that of the service runs, which starts a scheduled job
now. The task gets no traffic, and is never restarted.

Ctrl-C stops the command. If the connection is lost, it continues, and its output goes to its log.")]
pub struct Run {
    /// Service, or service slot (db.2) if each replica has its own volume
    #[arg(value_name = "NAME|NAME.SLOT")]
    pub name: String,
    /// Print the name of the run and return; the output goes to its log
    #[arg(long, short)]
    pub detach: bool,
    /// Replace the image's entrypoint
    #[arg(long, value_name = "PROGRAM")]
    pub entrypoint: Option<String>,
    /// Set an environment variable; without a value, pass on this shell's
    #[arg(long, short, value_name = "NAME[=VALUE]")]
    pub env: Vec<String>,
    /// Run as this user, by name or ID
    #[arg(long, short, value_name = "USER[:GROUP]")]
    pub user: Option<String>,
    /// Working directory
    #[arg(long, short, value_name = "DIR")]
    pub workdir: Option<String>,
    /// Allocate a pseudo-TTY [default: if standard input and output are terminals]
    #[arg(long, short, conflicts_with_all = ["no_tty", "detach"])]
    pub tty: bool,
    /// Do not allocate a pseudo-TTY
    #[arg(long, short = 'T')]
    pub no_tty: bool,
    #[command(flatten)]
    pub defaults: RunDefaults,
    /// Command and arguments [default: those of the service]
    #[arg(trailing_var_arg = true, value_name = "COMMAND")]
    pub command: Vec<String>,
}

/// Flags of `docker compose run` for what every run does here.
#[derive(Clone, Copy, Debug, Args)]
pub struct RunDefaults {
    /// Remove the run after its end
    #[arg(long, hide = true)]
    rm: bool,
    /// Start no other services
    #[arg(long, hide = true)]
    no_deps: bool,
    /// Pass standard input to the command
    #[arg(long, short, hide = true)]
    interactive: bool,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Examples:
  seaworthy cp web:/app/uploads/report.pdf .
  seaworthy cp ./fixtures/. web.2:/app/uploads
  seaworthy cp db:/backups - | gzip > backups.tar.gz

Paths work as in `docker cp`: an existing directory receives the copy, DIR/. means the contents of
DIR, and - is a tar archive on standard input or output. The image needs no tools.")]
pub struct Cp {
    /// Local path, or SERVICE:PATH
    pub source: String,
    /// SERVICE:PATH, or local path
    pub destination: String,
    /// Keep the owners of the files [default: the task's user, or you]
    #[arg(long, short)]
    pub archive: bool,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Examples:
  seaworthy port-forward db 5432
  seaworthy port-forward web.2 8080:80 :9090

It also reaches servers that listen only on the container's localhost. Each connection goes to a
task that is running at that time. The command runs until it is interrupted.")]
pub struct PortForward {
    /// Service (its first running task), service slot (web.1) or task ID
    #[arg(value_name = "NAME|NAME.SLOT|TASK")]
    pub name: String,
    /// TCP port of the container, and the local port if it differs; :PORT takes any free one
    #[arg(required = true, value_name = "[LOCAL:]PORT", value_parser = port_pair)]
    pub ports: Vec<PortPair>,
    /// Local address to listen on
    #[arg(long, value_name = "IP", default_value = "127.0.0.1")]
    pub address: std::net::IpAddr,
}

#[derive(Clone, Copy, Debug)]
pub struct PortPair {
    /// Zero: any free one.
    pub local: u16,
    pub port: u16,
}

fn port_pair(text: &str) -> Result<PortPair, &'static str> {
    let (local, port) = text.split_once(':').unwrap_or((text, text));
    let local = if local.is_empty() {
        Ok(0)
    } else {
        local.parse()
    };
    match (local, port.parse()) {
        (Ok(local), Ok(port @ 1..)) => Ok(PortPair { local, port }),
        _ => Err("use PORT or LOCAL:PORT, such as 5432 or 8080:80"),
    }
}
