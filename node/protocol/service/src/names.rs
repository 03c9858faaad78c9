//! Aliases that lead only to some tasks, and how a container resolves names outside the cluster.

use crate::Spec;
use crate::check::{self, LIST_LEN_MAX, not_too_many};
use crate::container::is_host_name;
use base::config::is_forbidden_ip;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// Each check costs every calling worker one request per task and second.
const CHECKS_MAX: usize = 4;
const TEXT_BYTES_MAX: usize = 255;

/// An HTTP `GET` that decides which tasks an alias leads to. A task passes with a status of 2xx.
/// Unlike a health check, it never stops a task.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RoutingCheck {
    #[schemars(range(min = 1))]
    pub port: u16,
    /// With the leading `/`.
    #[schemars(pattern("^/"))]
    pub path: String,
}

/// Replaces the resolver settings of the worker's machine. Names of services still come first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Dns {
    /// Name servers, tried in this order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = LIST_LEN_MAX))]
    pub servers: Vec<IpAddr>,
    /// Search domains; `.` for none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = LIST_LEN_MAX))]
    pub search: Vec<String>,
    /// Options of `resolv.conf`, such as `timeout:1`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = LIST_LEN_MAX))]
    pub options: Vec<String>,
}

impl Spec {
    pub(crate) fn check_alias_checks(&self, faults: &mut Vec<String>) {
        let checks = &self.container.alias_checks;
        if checks.len() > CHECKS_MAX {
            return faults.push(format!(
                "`container.alias_checks` has more than {CHECKS_MAX} entries"
            ));
        }
        for (alias, RoutingCheck { port, path }) in checks {
            faults.extend(check::name("an alias with a check", alias).err());
            if !self.container.aliases.contains(alias) {
                faults.push(format!("{alias:?} has a check, but is not in `container.aliases`: use a name that no service has"));
            }
            if *port == 0 || !path.starts_with('/') || !is_word(path) {
                faults.push(format!(
                    "the check of {alias:?} needs a port, and a path such as /primary"
                ));
            }
        }
    }

    pub(crate) fn check_dns(&self, faults: &mut Vec<String>) {
        let dns = &self.container.dns;
        let longest = dns
            .servers
            .len()
            .max(dns.search.len())
            .max(dns.options.len());
        not_too_many("container.dns", longest, faults);
        if self.container.host_network && longest > 0 {
            faults.push("a container in the network of its machine uses that machine's resolver: remove `dns`".to_owned());
        }
        // The worker forwards the queries, and must not do that to what only it reaches.
        let mut servers = dns.servers.iter().map(IpAddr::to_canonical);
        if let Some(ip) =
            servers.find(|ip| ip.is_loopback() || ip.is_unspecified() || is_forbidden_ip(*ip))
        {
            faults.push(format!(
                "{ip} cannot be a DNS server of a container: use an address that all workers reach"
            ));
        }
        if !dns
            .search
            .iter()
            .all(|domain| domain == "." || is_host_name(domain))
        {
            faults.push("`container.dns.search` must have domains in lower case".to_owned());
        }
        if !dns.options.iter().all(|option| is_word(option)) {
            faults.push(
                "`container.dns.options` must have single words, such as timeout:1".to_owned(),
            );
        }
    }
}

/// Whether it can be put into a line of a request or a file.
fn is_word(text: &str) -> bool {
    (1..=TEXT_BYTES_MAX).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic())
}
