//! The keys of a service that configure its container.

use super::{Report, field, value};
use crate::yaml::{Key, Node};
use service::container::{Container, Tmpfs, Ulimit, capability, is_network_sysctl};
use service::units::bytes;

/// Converts `key`. Returns false if it is not a key of the container.
pub(super) fn read(
    path: &str,
    key: &Key,
    node: &Node,
    to: &mut Container,
    report: &mut Report,
) -> bool {
    let capabilities = |report: &mut Report| {
        let items = report.list(path, node).iter();
        items
            .map(|item| capability(&report.text(path, item)))
            .collect()
    };
    match key.name.as_str() {
        "user" => to.user = Some(report.text(path, node)),
        "read_only" => to.read_only = report.switch(path, node),
        "cap_add" => to.cap_add = capabilities(report),
        "cap_drop" => to.cap_drop = capabilities(report),
        "sysctls" => {
            for (name, value) in value::pairs(path, node, report) {
                if is_network_sysctl(&name) {
                    to.sysctls.insert(name, value);
                } else {
                    let why = format!("{name}: only names that begin with `net.` can be set");
                    report.unsupported(key.line, path, &why);
                }
            }
        }
        "tmpfs" => {
            for item in report.items(path, node) {
                to.tmpfs.extend(report.parsed(path, item, Tmpfs::parse));
            }
        }
        "shm_size" => to.tmpfs.push(Tmpfs {
            target: "/dev/shm".to_owned(),
            size_bytes: report.parsed(path, node, bytes).unwrap_or(0),
        }),
        "ulimits" => {
            for (key, node, path) in report.fields(path, node) {
                if let Some(limit) = ulimit(&path, node, report) {
                    to.ulimits.insert(key.name.clone(), limit);
                }
            }
        }
        "security_opt" => {
            for item in report.list(path, node) {
                match report.text(path, item).replace('=', ":").as_str() {
                    "seccomp:unconfined" => to.unconfined = true,
                    // True of every container.
                    "no-new-privileges"
                    | "no-new-privileges:true"
                    | "apparmor:unconfined"
                    | "label:disable" => {}
                    _ => report.unsupported(
                        item.line,
                        path,
                        "containers cannot have their own security profiles",
                    ),
                }
            }
        }
        _ => return false,
    }
    true
}

/// One number, or `soft` and `hard`.
fn ulimit(path: &str, node: &Node, report: &mut Report) -> Option<Ulimit> {
    let (soft, hard) = match (field(node, "soft"), field(node, "hard")) {
        _ if node.text().is_some() => (node, node),
        (Some(soft), Some(hard)) if report.map(path, node).len() == 2 => (soft, hard),
        _ => {
            report.error(
                node.line,
                path,
                "must be a number, or have `soft` and `hard`",
            );
            return None;
        }
    };
    Some(Ulimit {
        soft: report.number(path, soft)?,
        hard: report.number(path, hard)?,
    })
}

/// The commands that build and push the image of `service`, whose key `build` is `node`.
pub(super) fn build_advice(service: &str, node: &Node, report: &Report) -> String {
    let text = |name: &str| field(node, name).and_then(Node::text);
    let context = node.text().or(text("context")).unwrap_or(".");
    let context = if context.contains("://") {
        context.to_owned()
    } else {
        super::local::resolve(&super::local::rebased(context, node.line, report), report)
    };
    let image = format!("REGISTRY/{service}:1");
    let mut options = String::new();
    options.extend(text("dockerfile").map(|file| format!(" -f {context}/{file}")));
    options.extend(text("target").map(|target| format!(" --target {target}")));
    // Their values may be credentials.
    options.extend(field(node, "args").map(|_| " --build-arg ..."));
    format!(
        "images are not built here: run `docker build -t {image}{options} {context} && docker push {image}`, and replace `build` by `image: {image}`"
    )
}
