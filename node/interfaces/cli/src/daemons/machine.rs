//! The command line of `init` and `join`, which the program runs, and `cluster invite`.

use crate::args::{DEV_PORT_BASE, to_millis};
use crate::{CommandOutput, Error, table};
use api_types::Call;
use api_types::access::{ApiKeyCreated, ApiKeyRequest};
use api_types::operations::{CreateApiKey, ShowAuth, ShowCluster};
use base::config::TokenText;
use clap::Args;
use client::remote::Remote;
use identity::{Fingerprint, Grants};
use serde_json::json;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Clone, Debug, Args)]
pub struct Machine {
    /// Run in the background, also after a reboot: install and start units for systemd
    #[arg(long, conflicts_with_all = ["data_dir", "log"])]
    pub systemd: bool,
    /// Address at which the other machines reach this one [default: taken from its routes]
    #[arg(long, value_name = "IP")]
    pub address: Option<IpAddr>,
    /// Name of this machine, unique in the cluster [default: its host name]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Directory for all data
    #[arg(long, value_name = "DIR", default_value = "/var/lib/seaworthy")]
    pub data_dir: PathBuf,
    /// Use PORT+1 (HTTP), +101 (managers), +201 (worker), +301 (Kafka) and +401 (etcd) [default:
    /// 8001, 8101, 8201, 9092 and 2379]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..=65_000))]
    pub port_base: Option<u16>,
    /// Log level or filter for standard error
    #[arg(long, default_value = "warn", value_name = "FILTER")]
    pub log: String,
    /// Further flags of `worker start`, such as --label zone=north; they are kept for later starts
    #[arg(last = true, value_name = "WORKER_FLAGS")]
    pub worker_flags: Vec<String>,
}

#[derive(Clone, Debug, Args)]
pub struct Join {
    /// A manager of the cluster
    #[arg(value_name = "HOST[:PORT]", value_parser = manager_address, requires = "invitation")]
    pub manager: Option<String>,
    /// As printed by `init` or `cluster invite`; - to read it from standard input
    #[arg(value_name = "INVITATION")]
    pub invitation: Option<String>,
    /// Do not become a manager, also if the cluster has fewer than three
    #[arg(long)]
    pub worker_only: bool,
    #[command(flatten)]
    pub machine: Machine,
}

/// Lets a machine join: `KEY@AUTHORITY`. The API key expires. It has all rights, because a manager
/// has them. It is sent only to a manager with a certificate of the authority.
pub struct Invitation {
    pub key: TokenText,
    pub authority: Fingerprint,
}

impl Invitation {
    pub fn parse(text: &str) -> Result<Self, Error> {
        let parts = text.trim().split_once('@');
        let parsed = parts.and_then(|(key, authority)| {
            Some(Invitation {
                key: TokenText(key.to_owned()),
                authority: authority.parse().ok()?,
            })
        });
        let hint = "copy the whole command that `seaworthy cluster invite` prints on a manager";
        parsed.ok_or_else(|| Error::usage("this is not a complete invitation", hint))
    }
}

/// Creates an invitation, and returns the command that uses it. `flags` are added to the command.
pub async fn invite(ttl: Duration, flags: &str, remote: &Remote) -> Result<CommandOutput, Error> {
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
    let authority = auth.authority.ok_or_else(|| {
        let hint = "it gets one after `seaworthy cluster auth warn`";
        Error::local("the cluster has no certificate authority", hint)
    })?;
    let made = create_full_key("invitation", Some(ttl), remote).await?;
    let (id, invitation) = (made.id, format!("{}@{authority}", made.key));
    let expires_ms = remote.clock.wall_ms().saturating_add(to_millis(ttl));
    let text = format!(
        "To add a machine, run this on it as root:\n\n  \
         seaworthy join {manager} {invitation}{flags}\n\n\
         Keep the command secret: it has all rights until {}.\n\
         To end it earlier: seaworthy key revoke {id}\n",
        table::time(expires_ms)
    );
    let json =
        json!({ "id": id, "manager": manager, "invitation": invitation, "expires_ms": expires_ms });
    Ok(CommandOutput::new(json, text))
}

/// Creates an API key with all rights.
pub async fn create_full_key(
    user: &str,
    ttl: Option<Duration>,
    remote: &Remote,
) -> Result<ApiKeyCreated, Error> {
    let request = ApiKeyRequest {
        user: user.to_owned(),
        grants: Grants::all().iter().map(ToString::to_string).collect(),
        ttl_ms: ttl.map(to_millis),
    };
    let call = Call::<CreateApiKey>::new().body(&request);
    Ok(remote.call(call).await?.0)
}

/// Checks the words of `worker start` before anything is started with them.
pub fn check_worker_flags(flags: &[String]) -> Result<(), Error> {
    let command = super::worker::Start::augment_args(clap::Command::new("worker start"));
    let parsed = command.no_binary_name(true).try_get_matches_from(flags);
    parsed.map(drop).map_err(|error| {
        let text = error.to_string();
        let reason = text.lines().next().unwrap_or_default();
        let reason = reason.trim_start_matches("error: ");
        let hint = "see `seaworthy worker start --help`";
        Error::usage(format!("invalid flags for the worker: {reason}"), hint)
    })
}

fn manager_address(text: &str) -> Result<String, String> {
    let address = client::remote::address;
    let found = address(text).or_else(|_| address(&format!("{text}:{}", DEV_PORT_BASE + 1)));
    found.map_err(|_| "use HOST or HOST:PORT".to_owned())
}
