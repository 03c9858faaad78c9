//! Ports and volumes of a service.

use super::Report;
use crate::Spec;
use crate::spec::{Mode, Mount, Port, PortMode};
use crate::yaml::{Node, Value};
use std::collections::BTreeMap;

/// Reason why host directories are refused.
const BIND: &str = "host directories differ between workers: use a volume";

/// Parses one entry of `ports`.
pub(super) fn port(path: &str, node: &Node, report: &mut Report) -> Option<Port> {
    if let Value::Map(_) = node.value {
        return long_port(path, node, report);
    }
    let text = report.text(path, node);
    let (text, protocol) = text.split_once('/').unwrap_or((&text, "tcp"));
    if protocol != "tcp" {
        report.unsupported(node.line, path, "only TCP ports are supported");
        return None;
    }
    let parts: Vec<&str> = text.split(':').collect();
    let [host, target] = parts[..] else {
        let why = match parts.len() {
            1 => "random host ports are not supported: write HOST:TARGET",
            _ => "the task itself chooses its listen address",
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
    Some(published(host, target))
}

/// A port on which every worker answers.
fn published(host: u16, target: u16) -> Port {
    Port {
        host,
        target: if target == host { 0 } else { target },
        mode: PortMode::Ingress,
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
    let mut mode = PortMode::Ingress;
    for (key, node) in report.map(path, node) {
        let path = format!("{path}.{}", key.name);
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
            ("mode", "host") => mode = PortMode::Host,
            ("name" | "app_protocol", _) => {
                report.note(key.line, &path, "ignored: ports have no names");
            }
            ("mode", _) => {
                report.error(key.line, &path, "must be ingress or host");
            }
            ("protocol", _) => report.unsupported(key.line, &path, "only TCP ports are supported"),
            ("host_ip", _) => {
                report.unsupported(
                    key.line,
                    &path,
                    "the task itself chooses its listen address",
                );
            }
            _ => report.unknown(key, &path),
        }
    }
    if named < 2 {
        report.error(node.line, path, "`published` and `target` are required");
    }
    let port = published(host?, target?);
    if mode == PortMode::Host && port.target != 0 {
        let why = "mode host forwards nothing: use the same port twice, or mode ingress";
        report.unsupported(node.line, path, why);
        return None;
    }
    Some(Port { mode, ..port })
}

/// Parses one entry of a service's `volumes`.
pub(super) fn mount(
    path: &str,
    node: &Node,
    volumes: &BTreeMap<String, String>,
    report: &mut Report,
) -> Option<Mount> {
    let (source, target) = match node.value {
        Value::Map(_) => long_mount(path, node, report)?,
        _ => short_mount(path, node, report)?,
    };
    let Some(volume) = volumes.get(&source) else {
        let why = format!("volume {source} is not defined: add it to the top-level `volumes`");
        report.error(node.line, path, &why);
        return None;
    };
    Some(Mount {
        volume: volume.clone(),
        target,
        shared: false,
    })
}

fn short_mount(path: &str, node: &Node, report: &mut Report) -> Option<(String, String)> {
    let text = report.text(path, node);
    let parts: Vec<&str> = text.split(':').collect();
    let (source, target) = match parts[..] {
        [source, target] | [source, target, "rw"] => (source, target),
        [source, target, _] => {
            let why = "tasks can always write to their volumes: use mode rw";
            report.unsupported(node.line, path, why);
            (source, target)
        }
        _ => {
            let why = "anonymous volumes are not supported: write NAME:TARGET";
            report.unsupported(node.line, path, why);
            return None;
        }
    };
    if source.starts_with(['/', '.', '~']) {
        report.unsupported(node.line, path, BIND);
        return None;
    }
    Some((source.to_owned(), target.to_owned()))
}

fn long_mount(path: &str, node: &Node, report: &mut Report) -> Option<(String, String)> {
    let (mut source, mut target) = (None, None);
    let fields = report.map(path, node);
    let kind = fields.iter().find(|(key, _)| key.name == "type");
    match kind.and_then(|(_, node)| node.text()) {
        None | Some("volume") => {}
        Some("bind") => {
            report.unsupported(node.line, path, BIND);
            return None;
        }
        Some(other) => {
            report.unsupported(
                node.line,
                path,
                &format!("mounts of type {other} do not exist here: use a volume"),
            );
            return None;
        }
    }
    for (key, node) in fields {
        let path = format!("{path}.{}", key.name);
        match key.name.as_str() {
            "type" => {}
            "source" => source = Some(report.text(&path, node)),
            "target" => target = Some(report.text(&path, node)),
            "read_only" if node.switch() == Some(false) => {}
            "read_only" => {
                report.unsupported(key.line, &path, "tasks can always write to their volumes");
            }
            "volume" | "consistency" | "bind" | "tmpfs" | "image" => {
                report.unsupported(
                    key.line,
                    &path,
                    "a volume is always a directory on its worker",
                );
            }
            name if name.starts_with("x-") => {}
            _ => report.unknown(key, &path),
        }
    }
    if source.is_none() || target.is_none() {
        report.error(node.line, path, "`source` and `target` are required");
    }
    Some((source?, target?))
}

/// Containers of a Compose file may always share a volume. Here a volume is shared only if more
/// than one task uses it. A volume with one task keeps a single writer, so that the task never runs
/// twice.
pub(super) fn share_volumes(specs: &mut [Spec], report: &mut Report) {
    let mut users: BTreeMap<String, usize> = BTreeMap::new();
    for spec in specs.iter() {
        let tasks = match spec.mode {
            Mode::Global => 2,
            Mode::Replicated => spec.replicas as usize,
        };
        for mount in &spec.volumes {
            *users.entry(mount.volume.clone()).or_default() += tasks;
        }
    }
    for mount in specs.iter_mut().flat_map(|spec| &mut spec.volumes) {
        mount.shared = users.get(&mount.volume).is_some_and(|count| *count > 1);
    }
    for (volume, count) in users {
        let file = &report.file;
        let what = match count {
            0 | 1 => {
                "has a single writer: its task always runs on the worker that holds the volume"
            }
            _ => "is shared: all its tasks run on the worker that holds the volume",
        };
        let note = format!("{file}: volume {volume} {what}");
        report.notes.push(note);
    }
}
