//! The command line of `init` and `join`, which the program runs, and `cluster invite`.

use super::worker::{Start, WorkerOptions, worker_options};
use crate::args::{DEV_PORT_BASE, to_millis};
use crate::backups::total_loss::{self, FromBackup};
use crate::{CommandOutput, Context, Error, Exit, HostCommand, table};
use access::TokenRole;
use api_types::Call;
use api_types::operations::{CreateToken, ShowAuth, ShowCluster};
use api_types::tokens::TokenRequest;
use clap::{Args, FromArgMatches};
use client::remote::Remote;
use identity::token::Invitation;
use serde_json::json;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone, Debug, Args)]
pub struct Machine {
    /// Install and start systemd units, to run in the background and at boot
    #[arg(long, conflicts_with_all = ["data_dir", "log"])]
    pub systemd: bool,
    /// Address at which other machines reach this one, also its public one behind 1:1 NAT; pass a
    /// new one to change it [default: for init, that of a private network; for join, the one from
    /// which it reaches the cluster]
    #[arg(long, value_name = "IP")]
    pub address: Option<IpAddr>,
    /// New addresses of other machines, if this one can no longer reach any manager
    #[arg(long, value_name = "NAME=IP,...", value_delimiter = ',', value_parser = moved_machine)]
    pub moved: Vec<(String, IpAddr)>,
    /// Skip the checks for root, a container runtime, nftables and cgroups, which only containers
    /// need
    #[arg(long)]
    pub skip_container_checks: bool,
    /// Name of this machine, unique in the cluster [default: the hostname]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Data directory
    #[arg(long, value_name = "DIR", default_value = "/var/lib/seaworthy")]
    pub data_dir: PathBuf,
    /// Base port: use PORT+1 (HTTP), +101 (managers), +201 (worker), +301 (Kafka) and +401 (etcd)
    /// [default: 8001, 8101, 8201, 9092 and 2379]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..=65_000))]
    pub port_base: Option<u16>,
    /// Log level or filter for standard error
    #[arg(long, default_value = "warn", value_name = "FILTER")]
    pub log: String,
    /// Extra flags for `worker start`, such as --label zone=north; they are saved for later starts
    #[arg(last = true, value_name = "WORKER_FLAGS")]
    pub worker_flags: Vec<String>,
}

#[derive(Clone, Debug, Args)]
pub struct Init {
    #[command(flatten)]
    pub machine: Machine,
    #[command(flatten)]
    pub restore: FromBackup,
}

#[derive(Clone, Debug, Args)]
pub struct Join {
    /// Address of a manager of the cluster
    #[arg(value_name = "HOST[:PORT]", value_parser = manager_address, requires = "invitation")]
    pub manager: Option<String>,
    /// Invitation printed by `init` or `cluster invite`; - for standard input
    #[arg(value_name = "INVITATION")]
    pub invitation: Option<String>,
    /// Join only as a worker, even if the cluster has fewer than three managers
    #[arg(long)]
    pub worker_only: bool,
    #[command(flatten)]
    pub machine: Machine,
}

#[derive(Clone, Debug, Args)]
pub struct Leave {
    /// Leave even if this machine has volumes; the services that use them stop
    #[arg(long)]
    pub force: bool,
    /// Delete all of this machine's data afterwards, including volumes, so that it can join any
    /// cluster
    #[arg(long)]
    pub delete_volumes: bool,
    /// Data directory
    #[arg(long, value_name = "DIR", default_value = "/var/lib/seaworthy")]
    pub data_dir: PathBuf,
}

pub(crate) async fn init(options: Init, context: &Context) -> Result<Exit, Error> {
    let machine = Box::new(options.machine);
    if !options.restore.from_backup {
        return context.host(HostCommand::Init(machine)).await;
    }

    let source = Arc::new(total_loss::open(options.restore, context).await?);
    let command = HostCommand::InitFromBackup { machine, source };
    context.host(command).await
}

/// Creates an invitation, and returns the command that uses it. `flags` are added to the command.
pub async fn invite(
    role: TokenRole,
    ttl: Duration,
    flags: &str,
    remote: &Remote,
) -> Result<CommandOutput, Error> {
    let (cluster, _) = remote.call(Call::<ShowCluster>::new()).await?;
    let own = cluster
        .members
        .iter()
        .find(|member| member.id == cluster.id);
    let manager = own.map(|member| &member.http).ok_or_else(|| {
        let message = format!("manager {} is not a member of a cluster", cluster.name);
        Error::local(message, "choose another one with --endpoints")
    })?;
    let (auth, _) = remote.call(Call::<ShowAuth>::new()).await?;
    auth.authority.ok_or_else(|| {
        let hint = "create one with `seaworthy cluster auth warn`";
        Error::local("the cluster has no certificate authority", hint)
    })?;
    let ttl_ms = Some(to_millis(ttl));
    let create =
        |role| remote.call(Call::<CreateToken>::new().body(&TokenRequest { role, ttl_ms }));
    // First, because it needs more permissions: a refusal leaves no token behind.
    let for_manager = match role {
        TokenRole::Manager => Some(create(role).await?.0),
        TokenRole::Worker => None,
    };
    let (for_worker, _) = create(TokenRole::Worker).await?;
    let manager_token = for_manager.as_ref().map(|made| made.token.as_str());
    let invitation = Invitation::new(&for_worker.token, manager_token)
        .map_err(|_| Error::local("the cluster's CA has just changed", "try again"))?
        .reveal();
    let ids = Vec::from_iter(for_manager.iter().chain([&for_worker]).map(|made| made.id));
    let roles = match role {
        TokenRole::Manager => "workers, and managers, which control the cluster",
        TokenRole::Worker => "workers",
    };
    let (invitation, expires_ms) = (invitation.as_str(), for_worker.expires_ms);
    let advice = if flags.is_empty() {
        "Add --systemd to keep it running after a reboot.\n"
    } else {
        ""
    };
    let text = format!(
        "To add a machine, run this on it as root:\n\n  \
         seaworthy join {manager} {invitation}{flags}\n\n\
         {advice}Keep the command secret: it adds {roles}.\n\
         It expires {}. To revoke it: seaworthy cluster token rm {}\n",
        table::time(expires_ms),
        Vec::from_iter(ids.iter().map(u64::to_string)).join(" ")
    );
    let json = json!({
        "tokens": ids,
        "role": role,
        "manager": manager,
        "invitation": invitation,
        "expires_ms": expires_ms,
    });
    Ok(CommandOutput::new(json, text))
}

/// Parses the flags of `worker start`. The token is not read.
pub fn parse_worker_flags(flags: &[String]) -> Result<WorkerOptions, Error> {
    let command = Start::augment_args(clap::Command::new("worker start"));
    let parsed = command.no_binary_name(true).try_get_matches_from(flags);
    let start = parsed.and_then(|matches| Start::from_arg_matches(&matches));
    let start = start.map_err(|error| {
        let text = error.to_string();
        let reason = text.lines().next().unwrap_or_default();
        let reason = reason.trim_start_matches("error: ");
        let hint = "see `seaworthy worker start --help`";
        Error::usage(format!("invalid flags for the worker: {reason}"), hint)
    })?;
    worker_options(start, None)
}

fn moved_machine(text: &str) -> Result<(String, IpAddr), String> {
    let parts = text.split_once('=');
    let parsed = parts.and_then(|(name, address)| Some((name.to_owned(), address.parse().ok()?)));
    parsed.ok_or_else(|| "use NAME=IP, such as m1=10.0.0.1".to_owned())
}

fn manager_address(text: &str) -> Result<String, String> {
    let address = client::remote::address;
    let found = address(text).or_else(|_| address(&format!("{text}:{}", DEV_PORT_BASE + 1)));
    found.map_err(|_| "use HOST or HOST:PORT".to_owned())
}
