//! The network namespace of a container, and its `/etc/hosts` and `/etc/resolv.conf`.

use super::bundle::host_name;
use super::files::disk_error;
use super::key::Key;
use super::{ContainerExecutor, permanent_error, temporary_error};
use crate::network::{Attachment, Networking};
use crate::task::types::ExecutorError;
use serde_json::{Value, json};
use service::container::{ExtraHost, HOST_GATEWAY};
use service::names::Dns;
use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use worker_protocol::assignment::Assignment;

const HOSTS: &str = "/etc/hosts";
const RESOLVERS: &str = "/etc/resolv.conf";
const LOCALHOST: &str = "127.0.0.1 localhost\n::1 ip6-localhost ip6-loopback";

impl ContainerExecutor {
    /// None for a container in the network of the machine.
    pub(super) async fn attach(
        &self,
        assignment: &Arc<Assignment>,
        key: Key,
    ) -> Result<Option<Attachment>, ExecutorError> {
        match (&assignment.container, &self.process.networking) {
            (_, Networking::Refused(why)) => Err(temporary_error(why.clone())),
            (None, _) => Ok(None),
            (Some(_), Networking::Own(network)) => {
                let attached = network.attach(Arc::clone(assignment), key.attempt).await;
                if attached.is_err() {
                    self.detach(key).await;
                }
                attached.map(Some).map_err(temporary_error)
            }
            (Some(_), Networking::Host(why)) => Err(temporary_error(format!(
                "the task has its own address, but this worker has no network for containers any more: {why}"
            ))),
        }
    }

    pub(super) async fn detach(&self, key: Key) {
        if let Some(network) = self.process.networking.own() {
            network.detach(key.task, key.attempt).await;
        }
    }
}

/// The files that are mounted, with their paths in the container.
pub(super) fn files(bundle: &Path, assignment: &Assignment) -> Vec<(PathBuf, &'static str)> {
    let mut files = vec![
        (bundle.join("hosts"), HOSTS),
        (bundle.join("hostname"), "/etc/hostname"),
    ];
    if assignment.container.is_some() {
        files.push((bundle.join("resolv.conf"), RESOLVERS));
    } else if Path::new(RESOLVERS).exists() {
        files.push((PathBuf::from(RESOLVERS), RESOLVERS));
    }
    files
}

/// Writes these files, and adds the namespace to the runtime's `config`. Many programs resolve
/// their host name to find their address.
pub(super) fn configure(
    bundle: &Path,
    assignment: &Assignment,
    attachment: Option<Attachment>,
    config: &mut Value,
) -> Result<(), ExecutorError> {
    let (hosts, name) = (bundle.join("hosts"), host_name(assignment));
    write(&bundle.join("hostname"), &format!("{name}\n"))?;
    let gateway = attachment.as_ref().map(|attachment| attachment.gateway);
    let extra = extra_hosts(assignment, gateway.unwrap_or(Ipv4Addr::LOCALHOST));
    let dns = &assignment.spec.container.dns;
    let sysctls = &assignment.spec.container.sysctls;
    let Some((attachment, container)) = attachment.zip(assignment.container.as_ref()) else {
        if *dns != Dns::default() {
            return Err(permanent_error(
                "containers of this worker use the resolver of its machine: remove `dns`, or use a worker with a network for containers",
            ));
        }
        if !sysctls.is_empty() {
            return Err(permanent_error(
                "`sysctls` would change the network of this worker's machine, which its containers share: remove them, or use a worker with a network for containers",
            ));
        }
        let known = fs::read(HOSTS).unwrap_or_else(|_| LOCALHOST.into());
        let known = String::from_utf8_lossy(&known);
        return write(
            &hosts,
            &format!("{extra}{}\n127.0.1.1 {name}\n", known.trim_end()),
        );
    };
    let linux = &mut config["linux"];
    let namespaces = linux["namespaces"].as_array_mut();
    let namespaces = namespaces.expect("every container has namespaces");
    namespaces.push(json!({ "type": "network", "path": attachment.namespace }));
    // As with Docker, every user may listen on port 80 and send pings.
    linux["sysctl"]["net.ipv4.ip_unprivileged_port_start"] = json!("0");
    linux["sysctl"]["net.ipv4.ping_group_range"] = json!("0 2147483647");
    // Queries to 127.0.0.11 leave the namespace, for the name server of the worker.
    linux["sysctl"]["net.ipv4.conf.all.route_localnet"] = json!("1");
    for (name, value) in sysctls {
        linux["sysctl"][name] = json!(value);
    }
    write(
        &hosts,
        &format!("{LOCALHOST}\n{extra}{} {name}\n", container.address),
    )?;
    write(
        &bundle.join("resolv.conf"),
        &with_dns(attachment.resolv_conf, dns),
    )
}

/// In `resolv.conf`, the last search list and the last value of an option count. The servers are
/// left to the worker's name server, which forwards to them.
fn with_dns(mut resolv_conf: String, dns: &Dns) -> String {
    for (key, words) in [("search", &dns.search), ("options", &dns.options)] {
        if !words.is_empty() {
            resolv_conf += &format!("{key} {}\n", words.join(" "));
        }
    }
    resolv_conf
}

/// Lines for `/etc/hosts`.
fn extra_hosts(assignment: &Assignment, gateway: Ipv4Addr) -> String {
    let line = |ExtraHost { name, address }: &ExtraHost| match address.as_str() {
        HOST_GATEWAY => format!("{gateway} {name}\n"),
        _ => format!("{address} {name}\n"),
    };
    assignment
        .spec
        .container
        .extra_hosts
        .iter()
        .map(line)
        .collect()
}

fn write(file: &Path, text: &str) -> Result<(), ExecutorError> {
    fs::write(file, text)
        .and_then(|()| fs::set_permissions(file, fs::Permissions::from_mode(0o644)))
        .map_err(|error| disk_error("write", file, &error))
}
