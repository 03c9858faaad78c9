//! The command line of stacks, and of the commands that look into tasks.

use crate::args::duration;
use crate::services::args::Wait;
use crate::services::pin::Resolve;
use crate::stacks::time::TimeOrAge;
use crate::stacks::trial::COPY_SUFFIX;
use clap::{Args, Subcommand};
use std::time::Duration;

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Examples:
  seaworthy apply -f compose.yaml --dry-run
  seaworthy apply -f compose.yaml --name shop --wait
  seaworthy apply -f web.toml --dry-run --replicas 10

The service `db` in the stack `shop` is named shop-db. Each apply is a release, which the cluster
carries out even if this command ends. If it fails, the stack returns to the previous release.
Running images stay until their references change, and no apply changes or removes a volume's data.")]
pub struct ApplyStack {
    /// Compose file, or the specification of one service; - for standard input. Additional files
    /// override the first [default: compose.yaml and compose.override.yaml]
    #[arg(long, short, value_name = "FILE")]
    pub file: Vec<String>,
    /// Enable a Compose profile; repeatable [default: the profiles in COMPOSE_PROFILES]
    #[arg(long, value_name = "NAME")]
    pub profile: Vec<String>,
    /// Name of the stack [default: `name` in the file, or the name of its directory]
    #[arg(long, short = 'p', value_name = "NAME")]
    pub name: Option<String>,
    /// File of variables for interpolation [default: .env next to the Compose file]
    #[arg(long, value_name = "FILE")]
    pub env_file: Vec<String>,
    /// Show what would change and where tasks would run, without applying it. Each service is
    /// planned separately
    #[arg(long, conflicts_with_all = ["wait", "detach"])]
    pub dry_run: bool,
    /// With --dry-run: plan each service with this number of replicas
    #[arg(long, value_name = "N", requires = "dry_run", conflicts_with = "wait")]
    pub replicas: Option<u32>,
    /// Also build the services that have both `build` and `image`
    #[arg(long)]
    pub build: bool,
    /// Replicate each volume to three machines, so that its tasks can fail over (experimental). The
    /// stack remembers this setting; =false makes the volumes local again
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", hide_possible_values = true)]
    pub replicate_volumes: Option<bool>,
    /// Report unsupported Compose keys instead of failing
    #[arg(long)]
    pub ignore_unsupported: bool,
    /// Remove the services of the stack that are not in the file; their volumes are kept
    #[arg(long)]
    pub remove_orphans: bool,
    /// Let services get other files where they have a data directory or a host path
    #[arg(long)]
    pub switch_mounts: bool,
    /// Update each image to the one that its tag has now [default: as `pull_policy` says]
    #[arg(long)]
    pub pull: bool,
    /// When to resolve an image tag to a digest at the registry
    #[arg(long, value_name = "WHEN", value_enum, default_value = "changed")]
    pub resolve_image: Resolve,
    /// Try the release on an isolated copy of the stack and its data first, and deploy only if it
    /// succeeds there; needs a backup schedule
    #[arg(long, conflicts_with = "dry_run")]
    pub trial: bool,
    /// Leave the stack as it is if the release fails
    #[arg(long)]
    pub no_rollback: bool,
    /// Do not wait for the restore point that the backup schedule takes before a change to data
    #[arg(long)]
    pub no_restore_point: bool,
    /// Fail the release if it makes no progress for this time, as during a long migration
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "30m")]
    pub release_timeout: Duration,
    #[command(flatten)]
    pub wait: ReleaseWait,
}

#[derive(Clone, Debug, Args)]
pub struct ReleaseWait {
    /// Wait until the release has succeeded or failed [default: until all services are updated]
    #[arg(long, short)]
    pub wait: bool,
    /// Return as soon as the release is submitted
    #[arg(long, conflicts_with = "wait")]
    pub detach: bool,
    /// How long to wait; the release continues afterwards
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "5m")]
    pub wait_timeout: Duration,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
A rollback restores services, images and configuration, but no data, and runs no job again.
It also returns a service to an older image on its volume: check --dry-run for databases.")]
pub struct Rollback {
    /// Name of the stack
    pub name: String,
    /// The release to restore [default: the previous one that succeeded]
    #[arg(long, value_name = "N")]
    pub to: Option<u64>,
    /// Show what would change, without applying it
    #[arg(long, conflicts_with_all = ["wait", "detach"])]
    pub dry_run: bool,
    #[command(flatten)]
    pub wait: ReleaseWait,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Examples:
  seaworthy stack restore shop --before-release 7
  seaworthy stack restore shop --at 20m
  seaworthy stack restore shop --at 20m --as shop-before
  seaworthy stack restore shop --at 2026-12-24T18:30:00Z --volume shop-uploads

The services, secrets, volumes, keys, topics and offsets of the stack go back to a restore point, by
default the newest one. The stack is down meanwhile. A point of the present is taken first, so a
restore can be undone. To go back without touching data, use `stack rollback`.")]
pub struct Restore {
    /// Name of the stack, which may have been removed
    pub name: String,
    /// Use the newest point up to this time with its zone, or from at least this long ago
    #[arg(long, value_name = "TIME", group = "choice")]
    pub at: Option<TimeOrAge>,
    /// Use the newest point from before this release
    #[arg(long, value_name = "N", group = "choice")]
    pub before_release: Option<u64>,
    /// Use this point from `stack points`
    #[arg(long, value_name = "ID", group = "choice")]
    pub point: Option<u64>,
    /// Restore only this volume
    #[arg(long, value_name = "NAME", group = "filter")]
    pub volume: Option<String>,
    /// Restore only this topic, such as _stack.shop.kafka.orders
    #[arg(long, value_name = "NAME", group = "filter")]
    pub topic: Option<String>,
    /// Restore only the keys with this prefix, such as _stack/shop/etcd/config/
    #[arg(long, value_name = "PREFIX", group = "filter")]
    pub key_prefix: Option<String>,
    /// Restore only the services and secrets, and volumes that were removed; undoes `stack rm`
    #[arg(long, group = "filter")]
    pub keep_data: bool,
    /// Restore into a new, isolated stack with this name, and leave the stack itself as it is
    #[arg(long = "as", value_name = "OTHER", value_parser = copy_name)]
    #[arg(conflicts_with_all = ["filter", "no_restore_point", "abort"])]
    pub copy: Option<String>,
    /// Let the copy reach the internet and published ports, although it has the real secrets
    #[arg(long, requires = "copy")]
    pub with_egress: bool,
    /// Take no point of the present; the restore cannot be undone then
    #[arg(long)]
    pub no_restore_point: bool,
    /// Show what would change, without restoring
    #[arg(long, conflicts_with_all = ["yes", "detach"])]
    pub dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub yes: bool,
    /// Return as soon as the restore is submitted
    #[arg(long)]
    pub detach: bool,
    /// How long to wait; the restore continues afterwards
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "12h")]
    pub wait_timeout: Duration,
    /// End the restore in progress; if it has written data, the stack stays stopped
    #[arg(long, conflicts_with_all = ["choice", "filter", "dry_run", "detach", "no_restore_point"])]
    pub abort: bool,
}

fn copy_name(text: &str) -> Result<String, String> {
    if text.ends_with(COPY_SUFFIX) {
        return Err(format!(
            "`apply --trial` replaces a copy whose name ends with {COPY_SUFFIX}"
        ));
    }
    Ok(text.to_owned())
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
A quota replaces the stack's share of a limit, and only refuses growth. Setting one needs an admin.
For example: seaworthy stack quota shop volume_bytes=20GiB partitions=100 services=none")]
pub struct Quota {
    /// Name of the stack
    pub name: String,
    /// A resource from the table with an amount, or with `none` to remove its quota
    #[arg(value_name = "RESOURCE=AMOUNT", value_parser = super::usage::parse_quota)]
    pub quotas: Vec<(service::share::Resource, Option<u64>)>,
}

#[derive(Clone, Debug, Args)]
pub struct Control {
    /// Name of the stack
    pub name: String,
    #[command(flatten)]
    pub wait: Wait,
}

#[derive(Clone, Debug, Subcommand)]
pub enum Stack {
    /// List stacks
    #[command(visible_alias = "list")]
    Ls,
    /// Show the resources that a stack owns
    Inspect {
        /// Name of the stack
        name: String,
    },
    /// List the releases of a stack, or show what one of them has changed
    History {
        /// Name of the stack
        name: String,
        /// Number of a release
        release: Option<u64>,
    },
    /// Print a release as a Compose file, without the values of secrets
    Export {
        /// Name of the stack
        name: String,
        /// Number of a release [default: the last one that succeeded, or else the newest]
        release: Option<u64>,
    },
    /// Return all services of a stack to an earlier release
    Rollback(Rollback),
    /// List the restore points of a stack
    Points {
        /// Name of the stack, which may have been removed
        name: String,
    },
    /// Take a restore point of a stack now
    Backup {
        /// Name of the stack
        name: String,
        /// Rely on no earlier point: read the storage back, and store again what it has lost
        #[arg(long)]
        full: bool,
        /// How long to wait; the cluster continues afterwards
        #[arg(long, value_name = "TIME", value_parser = duration, default_value = "12h")]
        wait_timeout: Duration,
    },
    /// Return a stack and its data to a restore point
    Restore(Restore),
    /// Stop the tasks of a stack; its services, releases and volumes are kept
    Stop(Control),
    /// Start a stack that was stopped; jobs do not run again
    Start(Control),
    /// Replace the tasks of a stack; jobs do not run again
    Restart(Control),
    /// Show what a stack holds, or set its quotas
    Quota(Quota),
    /// List the tasks of a stack
    Ps {
        /// Name of the stack
        name: String,
        /// Include terminated tasks
        #[arg(long, short)]
        all: bool,
    },
    /// Show the logs of all services of a stack
    #[command(mut_arg("name", |name| name
        .value_name("NAME")
        .help("Name of the stack")
        .required(true)
        .default_value(None)))]
    Logs(crate::services::args::Logs),
    /// Remove a stack's services, releases and uploaded files; volumes are kept, except in a copy
    #[command(visible_aliases = ["remove", "delete"])]
    Rm {
        /// Name of the stack
        name: String,
        /// How long to wait for its tasks to stop
        #[arg(long, value_name = "TIME", value_parser = duration, default_value = "5m")]
        wait_timeout: Duration,
    },
}
