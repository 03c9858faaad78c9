//! `networks` and `expose`. The cluster has one network for all services.

use super::Report;
use crate::yaml::{Key, Node, Value};

const ONE_NETWORK: &str = "all services share one network, and are found by their names";

pub(super) fn top_level(key: &Key, node: &Node, report: &mut Report) {
    let why = "they isolate nothing here: all services of the cluster can reach each other";
    report.note(key.line, "networks", why);
    for (network, node) in report.map("networks", node) {
        let path = format!("networks.{}", network.name);
        for (key, node) in report.map(&path, node) {
            match (key.name.as_str(), node.text()) {
                ("driver", Some("bridge" | "overlay")) | ("name" | "attachable", _) => {}
                (other, _) if other.starts_with("x-") => {}
                (other, _) => report.unsupported(key.line, &format!("{path}.{other}"), ONE_NETWORK),
            }
        }
    }
}

/// Checks the `networks` of a service: names without settings.
pub(super) fn of_service(path: &str, node: &Node, defined: &[String], report: &mut Report) {
    let mut names = Vec::new();
    if let Value::List(items) = &node.value {
        names.extend(items.iter().map(|item| report.text(path, item)));
    } else {
        for (network, node) in report.map(path, node) {
            names.push(network.name.clone());
            for (key, _) in report.map(path, node) {
                let path = format!("{path}.{}.{}", network.name, key.name);
                report.unsupported(key.line, &path, ONE_NETWORK);
            }
        }
    }
    for name in names
        .iter()
        .filter(|name| *name != "default" && !defined.contains(name))
    {
        let why = format!("network {name} is not defined: add it to the top-level `networks`");
        report.error(node.line, path, &why);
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
