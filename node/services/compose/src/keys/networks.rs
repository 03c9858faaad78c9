//! `networks`, other names of a service, and `expose`.
//!
//! The cluster has one network for all services. So the networks of a file are accepted only if
//! they keep no two of its services apart.

use super::Report;
use crate::yaml::{Key, Node, Value};
use service::Spec;
use service::container::is_host_name;
use std::collections::{BTreeMap, BTreeSet};

const ONE_NETWORK: &str = "all services share one network, and are found by their names";
/// The network of a service that names none.
const DEFAULT: &str = "default";

/// The keys of a service that concern other services, too.
pub(super) struct Member {
    /// Its key in `services`.
    key: Key,
    /// Empty: [`DEFAULT`].
    networks: BTreeSet<String>,
    /// Each one with the line and the path that give it.
    aliases: Vec<(String, usize, String)>,
}

impl Member {
    pub(super) fn new(key: &Key) -> Self {
        Member {
            key: key.clone(),
            networks: BTreeSet::new(),
            aliases: Vec::new(),
        }
    }

    pub(super) fn add_alias(&mut self, path: &str, node: &Node, report: &mut Report) {
        // As the name server compares names.
        let name = report
            .text(path, node)
            .to_ascii_lowercase()
            .replace('_', "-");
        self.aliases.push((name, node.line, path.to_owned()));
    }

    /// Reads the `networks` of the service.
    pub(super) fn join(
        &mut self,
        path: &str,
        node: &Node,
        defined: &[String],
        report: &mut Report,
    ) {
        let mut names = Vec::new();
        if let Value::List(items) = &node.value {
            names.extend(items.iter().map(|item| report.text(path, item)));
        } else {
            for (network, node, path) in report.fields(path, node) {
                names.push(network.name.clone());
                self.read_settings(&path, node, report);
            }
        }
        for name in names {
            if name == DEFAULT || defined.contains(&name) {
                self.networks.insert(name);
            } else {
                let why =
                    format!("network {name} is not defined: add it to the top-level `networks`");
                report.error(node.line, path, &why);
            }
        }
    }

    fn read_settings(&mut self, path: &str, node: &Node, report: &mut Report) {
        for (key, node, path) in report.fields(path, node) {
            match key.name.as_str() {
                "aliases" => {
                    for item in report.list(&path, node) {
                        self.add_alias(&path, item, report);
                    }
                }
                _ => report.unsupported(key.line, &path, ONE_NETWORK),
            }
        }
    }

    fn is_in(&self, network: &str) -> bool {
        self.networks.contains(network) || self.networks.is_empty() && network == DEFAULT
    }

    fn reaches(&self, other: &Member) -> bool {
        let mut networks = self.networks.iter().map(String::as_str).chain([DEFAULT]);
        networks.any(|network| self.is_in(network) && other.is_in(network))
    }
}

/// Refuses networks that keep services apart, and gives each specification its aliases. `members`
/// has the order of `specs`.
pub(super) fn connect(specs: &mut [Spec], members: &[Member], report: &mut Report) {
    for (at, member) in members.iter().enumerate() {
        if let Some(other) = members[..at].iter().find(|other| !other.reaches(member)) {
            let (name, other) = (&member.key.name, &other.key.name);
            let why = format!(
                "{name} and {other} share no network, but here they could reach each other: put them into one, or accept that with --ignore-unsupported"
            );
            report.unsupported(member.key.line, &format!("services.{name}"), &why);
        }
    }
    let mut owners = BTreeMap::new();
    for (spec, Member { key, .. }) in specs.iter().zip(members) {
        owners.insert(spec.name.clone(), &key.name);
        owners.insert(super::dashed(&key.name), &key.name);
    }
    for (spec, member) in specs.iter_mut().zip(members) {
        for (alias, line, path) in &member.aliases {
            let why = match owners.get(alias) {
                Some(owner) if **owner == member.key.name => continue,
                Some(owner) => format!("{alias} is already a name of {owner}: use another one"),
                None if !is_host_name(alias) => format!("\"{alias}\" is not a host name"),
                None if report.stack.is_none() => {
                    "only the services of a stack have more than one name: use `seaworthy apply`"
                        .to_owned()
                }
                None => {
                    owners.insert(alias.clone(), &member.key.name);
                    spec.container.aliases.insert(alias.clone());
                    continue;
                }
            };
            report.unsupported(*line, path, &why);
        }
    }
}

pub(super) fn top_level(key: &Key, node: &Node, report: &mut Report) {
    let why = "other services of the cluster can reach these services, too";
    report.note(key.line, "networks", why);
    for (_, node, path) in report.fields("networks", node) {
        for (key, node, path) in report.fields(&path, node) {
            match (key.name.as_str(), node.text()) {
                ("driver", Some("bridge" | "overlay")) | ("name" | "attachable", _) => {}
                (other, _) if other.starts_with("x-") => {}
                _ => report.unsupported(key.line, &path, ONE_NETWORK),
            }
        }
    }
}

/// The names of the file's networks.
pub(super) fn names(root: &Node) -> Vec<String> {
    match super::field(root, "networks").map(|node| &node.value) {
        Some(Value::Map(fields)) => fields.iter().map(|(key, _)| key.name.clone()).collect(),
        _ => Vec::new(),
    }
}

/// Parses one entry of `expose`.
pub(super) fn exposed(path: &str, node: &Node, report: &mut Report) -> Option<u16> {
    let text = report.text(path, node);
    let port = text.strip_suffix("/tcp").or(text.strip_suffix("/udp"));
    let port = port.unwrap_or(&text).parse().ok();
    if port.is_none() {
        report.unsupported(
            node.line,
            path,
            &format!("\"{text}\": list single TCP or UDP ports"),
        );
    }
    port
}
