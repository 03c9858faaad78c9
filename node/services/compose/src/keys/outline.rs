//! For [`crate::project::Project::is_outline`]: removes what only the application needs.

use super::services::UNSUPPORTED;
use super::{Report, field, mounts};
use crate::yaml::{Key, Node, Value};

/// Keys of a service that show neither where its tasks run, nor whom they call, nor what they keep.
const OF_THE_APPLICATION: &str = "cap_add cap_drop configs dns dns_opt dns_search extra_hosts \
    group_add init label_file logging pids_limit privileged read_only secrets security_opt \
    shm_size stdin_open stop_signal storage_opt sysctls tty ulimits user working_dir \
    x-registry-secret";
/// In these keys, an empty value is not a missing one.
const MAY_BE_EMPTY: [&str; 2] = ["environment", "labels"];

/// Comes before variables are replaced, so that only those that matter are missed.
pub(super) fn prune(root: &mut Node) {
    retain(root, |key, _| match key {
        "secrets" | "configs" | "models" => false,
        _ => !key.starts_with("x-") || key == super::worker_paths::SHARED,
    });
    for (_, service) in services(root) {
        retain(service, |key, _| {
            let unsupported = UNSUPPORTED.iter().map(|(name, _)| *name);
            !OF_THE_APPLICATION
                .split(' ')
                .chain(unsupported.filter(|name| *name != "pull_policy"))
                .any(|name| name == key)
        });
        if let Some(build) = service.field_mut("build") {
            retain(build, |key, _| key == "context");
        }
    }
}

/// Makes the merged document one that can be read.
pub(super) fn complete(root: &mut Node, report: &mut Report) {
    prune(root); // `extends` has added more.
    for (name, service) in services(root) {
        let path = format!("services.{}", name.name);
        remove_empty(&path, service, report);
        expose_unpublished(&path, service, report);
        let is_process = field(service, "x-process").is_some_and(|node| report.switch(&path, node));
        let program = if is_process { "command" } else { "image" };
        if field(service, program)
            .or(field(service, "build"))
            .is_none()
        {
            add(service, program, Node::string(name.line, "(not set)"));
        }
    }
}

/// Records a variable at `path` that would name a host, but is not set or uses one that is not.
pub(super) fn note_unset(path: &str, key: &str, value: &str, report: &mut Report) {
    let upper = key.to_ascii_uppercase();
    let mut endings =
        "ADDR ADDRESS BROKERS DSN ENDPOINT HOST HOSTNAME HOSTS SERVER SERVERS URI URL".split(' ');
    let host = value
        .rsplit("://")
        .next()
        .and_then(|rest| rest.rsplit('@').next());
    let lacks_host = host.is_some_and(|host| host.is_empty() || host.starts_with([':', '/']));
    let service = path
        .strip_prefix("services.")
        .and_then(|rest| rest.strip_suffix(".environment"));
    if lacks_host
        && endings.any(|ending| upper.ends_with(ending))
        && let Some(name) = service.map(|name| report.full_name(name))
        && let Some(stack) = &mut report.stack
    {
        let why = format!("{key} has no host; set its variables, to an empty value if unused");
        stack.unread.entry(name).or_insert(why);
    }
}

/// A value that is empty, as after a variable that is not set, gets its default.
fn remove_empty(path: &str, node: &mut Node, report: &mut Report) {
    retain(node, |key, value| {
        let is_empty = value.text() == Some("");
        if is_empty {
            let what = "these keys are empty, so they have their defaults";
            report.note_item(what, &format!("{path}.{key}"));
        }
        !is_empty
    });
    for (key, node) in node.fields_mut() {
        if !MAY_BE_EMPTY.contains(&key.name.as_str()) {
            remove_empty(&format!("{path}.{}", key.name), node, report);
        }
    }
}

/// A port that cannot be published as it is written is still one at which the service is called.
fn expose_unpublished(path: &str, service: &mut Node, report: &mut Report) {
    let Some(Value::List(ports)) = service.field_mut("ports").map(|node| &mut node.value) else {
        return;
    };
    let (errors, notes) = (report.errors.len(), report.notes.len());
    let refused =
        Vec::from_iter(ports.extract_if(.., |port| mounts::ports(path, port, report).is_empty()));
    report.errors.truncate(errors);
    report.notes.truncate(notes);
    for port in refused {
        let what = "`seaworthy apply` would refuse these ports, so they are not published";
        report.note_item(what, &report.place(port.line));
        let text = field(&port, "target")
            .unwrap_or(&port)
            .text()
            .unwrap_or_default();
        let target = text
            .rsplit(':')
            .next()
            .unwrap_or(text)
            .trim_end_matches("/tcp");
        if target.parse::<std::num::NonZeroU16>().is_ok() {
            let old = service.remove("expose").unwrap_or(Node::null(port.line));
            let mut all = report.list(path, &old).to_vec();
            all.push(Node::string(port.line, target));
            add(service, "expose", Node::new(port.line, Value::List(all)));
        }
    }
}

fn services(root: &mut Node) -> &mut [(Key, Node)] {
    root.field_mut("services").map_or(&mut [], Node::fields_mut)
}

fn retain(node: &mut Node, mut keeps: impl FnMut(&str, &Node) -> bool) {
    if let Value::Map(fields) = &mut node.value {
        fields.retain(|(key, value)| keeps(&key.name, value));
    }
}

fn add(node: &mut Node, name: &str, value: Node) {
    if let Value::Map(fields) = &mut node.value {
        let (name, line) = (name.to_owned(), value.line);
        fields.push((Key { name, line }, value));
    }
}
