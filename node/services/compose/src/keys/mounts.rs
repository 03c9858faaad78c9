//! The ports of a service.

use super::Report;
use crate::yaml::{Node, Value};
use service::spec::{Port, PortMode, Protocol};

const PROTOCOLS: &str = "only TCP and UDP ports are supported";

/// Parses one entry of `ports`.
pub(super) fn port(path: &str, node: &Node, report: &mut Report) -> Option<Port> {
    if let Value::Map(_) = node.value {
        return long_port(path, node, report);
    }
    let text = report.text(path, node);
    let (text, protocol) = text.split_once('/').unwrap_or((&text, "tcp"));
    let Some(protocol) = Protocol::parse(protocol) else {
        report.unsupported(node.line, path, PROTOCOLS);
        return None;
    };
    let parts: Vec<&str> = text.split(':').collect();
    let [host, target] = parts[..] else {
        let why = match parts.len() {
            1 => "random host ports are not supported: write HOST:TARGET",
            _ => "a port cannot be published on one address: use `expose`",
        };
        report.unsupported(node.line, path, why);
        return None;
    };
    if host.contains('-') || target.contains('-') {
        report.unsupported(
            node.line,
            path,
            "port ranges are not supported: list each port",
        );
        return None;
    }
    let host = number(path, node.line, host, report)?;
    let target = number(path, node.line, target, report)?;
    Some(published(host, target, protocol))
}

/// A port on which every worker answers.
fn published(host: u16, target: u16, protocol: Protocol) -> Port {
    Port {
        host,
        target: if target == host { 0 } else { target },
        mode: PortMode::Ingress,
        protocol,
    }
}

fn number(path: &str, line: usize, text: &str, report: &mut Report) -> Option<u16> {
    match text.parse() {
        Ok(0) | Err(_) => {
            let why = format!("\"{text}\" is not a port from 1 to 65535");
            report.error(line, path, &why);
            None
        }
        Ok(port) => Some(port),
    }
}

fn long_port(path: &str, node: &Node, report: &mut Report) -> Option<Port> {
    let (mut host, mut target, mut named) = (None, None, 0);
    let (mut mode, mut protocol) = (PortMode::Ingress, Protocol::Tcp);
    for (key, node, path) in report.fields(path, node) {
        let text = report.text(&path, node);
        match (key.name.as_str(), text.as_str()) {
            ("target", text) => {
                named += 1;
                target = number(&path, node.line, text, report);
            }
            ("published", text) => {
                named += 1;
                host = number(&path, node.line, text, report);
            }
            ("protocol", "tcp") | ("mode", "ingress") => {}
            ("protocol", "udp") => protocol = Protocol::Udp,
            ("mode", "host") => mode = PortMode::Host,
            ("name" | "app_protocol", _) => {
                report.note(key.line, &path, "ignored: ports have no names");
            }
            ("mode", _) => {
                report.error(key.line, &path, "must be ingress or host");
            }
            ("protocol", _) => report.unsupported(key.line, &path, PROTOCOLS),
            ("host_ip", _) => {
                report.unsupported(
                    key.line,
                    &path,
                    "a port cannot be published on one address: use `expose`",
                );
            }
            _ => report.unknown(key, &path),
        }
    }
    if named < 2 {
        report.error(node.line, path, "`published` and `target` are required");
    }
    let port = published(host?, target?, protocol);
    if mode == PortMode::Host && port.target != 0 {
        let why = "mode host forwards nothing: use the same port twice, or mode ingress";
        report.unsupported(node.line, path, why);
        return None;
    }
    Some(Port { mode, ..port })
}
