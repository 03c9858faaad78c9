//! `cluster balancer`: shows and sets the settings for an external load balancer.

use crate::args::{nonzero_duration, to_millis};
use crate::{CommandOutput, Error, table};
use api_types::Call;
use api_types::balancer::{Balancer, BalancerRequest, HEALTH_PORT};
use api_types::operations::{SetBalancer, ShowBalancer};
use clap::{Args, Subcommand};
use client::remote::Remote;
use std::time::Duration;

#[derive(Clone, Debug, Subcommand)]
pub enum Verb {
    /// Enable load balancer support, or replace all its settings
    On(Settings),
    /// Close the health port, and stop trusting proxies
    Off,
}

#[derive(Clone, Debug, Args)]
pub struct Settings {
    /// Port on which each worker serves HTTP health checks
    #[arg(long, value_name = "PORT", default_value_t = HEALTH_PORT)]
    health_port: u16,
    /// How long a machine fails its health check before it shuts down; at most 2m
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = nonzero_duration)]
    drain: Duration,
    /// HTTP proxies whose X-Forwarded-For and X-Forwarded-Proto headers are trusted
    #[arg(long, value_name = "CIDR,...", value_delimiter = ',')]
    trusted_proxies: Vec<String>,
    /// Use the Forwarded header of these proxies instead
    #[arg(long, requires = "trusted_proxies")]
    forwarded: bool,
    /// TCP proxies whose connections must begin with a PROXY protocol header, version 1 or 2
    #[arg(long, value_name = "CIDR,...", value_delimiter = ',')]
    proxy_protocol_from: Vec<String>,
    /// Expect the PROXY protocol header only on these ports
    #[arg(long, value_name = "PORT,...", value_delimiter = ',')]
    proxy_protocol_ports: Vec<u16>,
}

pub(crate) async fn run(verb: Option<Verb>, remote: &Remote) -> Result<CommandOutput, Error> {
    if let Some(verb) = verb {
        let settings = match verb {
            Verb::Off => None,
            Verb::On(flags) => Some(Balancer {
                health_port: flags.health_port,
                drain_ms: to_millis(flags.drain),
                trusted_proxies: flags.trusted_proxies,
                forwarded: flags.forwarded,
                proxy_protocol_from: flags.proxy_protocol_from,
                proxy_protocol_ports: flags.proxy_protocol_ports.into_iter().collect(),
            }),
        };
        let call = Call::<SetBalancer>::new().body(&BalancerRequest { settings });
        remote.send(call).await?;
    }
    let (response, json) = remote.call(Call::<ShowBalancer>::new()).await?;
    let rows = match &response.settings {
        Some(settings) => rows(settings),
        None => vec![("load balancer", "off".to_owned())],
    };
    Ok(CommandOutput::new(json, table::pairs(&rows)))
}

fn rows(settings: &Balancer) -> Vec<(&'static str, String)> {
    let drain = humantime::format_duration(Duration::from_millis(settings.drain_ms));
    let ports = Vec::from_iter(settings.proxy_protocol_ports.iter().map(u16::to_string));
    let header = if settings.forwarded {
        "Forwarded from"
    } else {
        "X-Forwarded-For from"
    };
    let mut rows = vec![
        ("load balancer", "on".to_owned()),
        (
            "health check",
            format!("http://MACHINE:{}/", settings.health_port),
        ),
        ("drain", drain.to_string()),
        (header, settings.trusted_proxies.join(", ")),
        (
            "PROXY protocol from",
            settings.proxy_protocol_from.join(", "),
        ),
        ("PROXY protocol ports", ports.join(", ")),
    ];
    rows.retain(|(_, value)| !value.is_empty());
    rows
}
