//! `floating-ip`: adds, lists and removes addresses that move to a healthy machine.

use crate::{CommandOutput, Context, Error, table};
use api_types::Call;
use api_types::floating_ips::{FloatingIpInfo, FloatingIpRequest, FloatingIpState as State};
use api_types::operations::{AddFloatingIp, ListFloatingIps, RemoveFloatingIp};
use api_types::params::FLOATING_IP;
use clap::Subcommand;
use client::remote::Remote;
use std::net::IpAddr;
use std::time::Duration;

const POLL_PAUSE: Duration = Duration::from_millis(200);
/// Long enough for a hook to time out on several machines.
const WAIT_MAX: Duration = Duration::from_secs(90);

#[derive(Clone, Debug, Subcommand)]
pub enum FloatingIp {
    /// Add a floating IP, and wait until a machine holds it
    #[command(after_help = "\
Examples:
  seaworthy floating-ip add 192.168.1.100
  seaworthy floating-ip add 203.0.113.7 --hook hetzner
  seaworthy floating-ip add app.example.com --hook cloudflare

All published ports and routes are served at the address. Without --hook, it must be an unused
address of the machines' subnet, outside of the DHCP range. Most clouds ignore ARP, and need a hook.
The built-in hooks read their settings from /etc/seaworthy/floating-ip.d/NAME.conf on each machine.")]
    Add {
        /// IPv4 or IPv6 address, or a DNS name that the hook points to the holder
        #[arg(value_parser = canonical)]
        address: String,
        /// What the new holder runs: hetzner, digitalocean, cloudflare, rfc2136, or your own
        /// /etc/seaworthy/floating-ip.d/NAME
        #[arg(long, value_name = "NAME")]
        hook: Option<String>,
    },
    /// List floating IPs and their holders
    #[command(visible_alias = "list")]
    Ls,
    /// Remove a floating IP
    #[command(visible_aliases = ["remove", "delete"])]
    Rm {
        /// Floating IP to remove
        #[arg(value_parser = canonical)]
        address: String,
    },
}

pub(crate) async fn run(
    verb: FloatingIp,
    remote: &Remote,
    context: &Context,
) -> Result<CommandOutput, Error> {
    match verb {
        FloatingIp::Add { address, hook } => add(&address, hook, remote, context).await,
        FloatingIp::Ls => {
            let (list, json) = remote.call(Call::<ListFloatingIps>::new()).await?;
            let header = ["address", "state", "holder", "candidates", "hook", "probe"];
            let mut text = table::table(&header, list.floating_ips.iter().map(row));
            text.extend(list.floating_ips.iter().map(problems));
            Ok(CommandOutput::new(json, text))
        }
        FloatingIp::Rm { address } => remove(&address, remote).await,
    }
}

/// An address or a name as the cluster lists it. The cluster checks it.
fn canonical(text: &str) -> Result<String, !> {
    Ok(match text.parse::<IpAddr>() {
        Ok(address) => address.to_string(),
        Err(_) => text.trim_end_matches('.').to_ascii_lowercase(),
    })
}

async fn add(
    address: &str,
    hook: Option<String>,
    remote: &Remote,
    context: &Context,
) -> Result<CommandOutput, Error> {
    let existed = find(address, remote).await?.is_some();
    let call = Call::<AddFloatingIp>::new().with(&FLOATING_IP, address.to_string());
    remote.send(call.body(&FloatingIpRequest { hook })).await?;
    let clock = &context.env.clock;
    let deadline = clock.now().plus(WAIT_MAX);
    let info = loop {
        let Some(info) = find(address, remote).await? else {
            return Err(Error::local(
                format!("floating IP {address} was removed while waiting"),
                "",
            ));
        };
        if info.state != State::Pending || clock.now() >= deadline {
            break info;
        }
        clock.sleep(POLL_PAUSE).await;
    };
    let problems = problems(&info);
    let text = match (info.state, &info.holder) {
        (State::Up, Some(holder)) => format!("floating IP {address} is up on {holder}\n{problems}"),
        (State::Disabled, _) => {
            format!("floating IP {address} comes up when this site is promoted\n")
        }
        _ => {
            if !existed {
                remove(address, remote).await?;
            }
            let message = format!("no machine has taken floating IP {address}\n{problems}");
            let hint = match info.hook {
                Some(_) => {
                    "set up the hook on each machine, as docs/operate/rented-servers.md describes"
                }
                None => "choose an unused address of the machines' subnet; in a cloud, use --hook",
            };
            return Err(Error::local(message.trim_end(), hint));
        }
    };
    Ok(CommandOutput::new(serde_json::json!(info), text))
}

async fn remove(address: &str, remote: &Remote) -> Result<CommandOutput, Error> {
    let call = Call::<RemoveFloatingIp>::new().with(&FLOATING_IP, address.to_string());
    let text = format!("floating IP {address} removed\n");
    Ok(CommandOutput::new(remote.send(call).await?, text))
}

async fn find(address: &str, remote: &Remote) -> Result<Option<FloatingIpInfo>, Error> {
    let (list, _) = remote.call(Call::<ListFloatingIps>::new()).await?;
    Ok(list
        .floating_ips
        .into_iter()
        .find(|info| info.address == address))
}

fn row(info: &FloatingIpInfo) -> Vec<String> {
    vec![
        info.address.clone(),
        format!("{:?}", info.state).to_lowercase(),
        table::or_dash(info.holder.as_ref()),
        table::list(&info.candidates),
        table::or_dash(info.hook.as_ref()),
        match info.is_reached {
            Some(true) => "passes",
            Some(false) => "fails",
            None => "unknown",
        }
        .to_owned(),
    ]
}

fn problems(info: &FloatingIpInfo) -> String {
    let (address, mut text) = (&info.address, String::new());
    text.extend(
        info.problem
            .iter()
            .map(|problem| format!("{address}: {problem}\n")),
    );
    for (worker, why) in &info.unable {
        text += &format!("{worker} cannot hold {address}: {why}\n");
    }
    crate::printable(&text)
}
