//! Secrets and configs. Both are secrets in the cluster; they differ in their default targets.

use super::{Report, field, local};
use crate::project::Entry;
use crate::yaml::{Node, Value};
use service::container::normal_path;
use service::spec::SecretMount;
use std::collections::BTreeMap;

/// Prefix that a target may have: the directory where containers find secrets anyway.
const SECRETS_DIR: &str = "/run/secrets/";
/// Default mode in Compose. Many images read their secrets after a change of the user.
const MODE: u32 = 0o444;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Secret,
    Config,
}

impl Kind {
    fn noun(self) -> &'static str {
        match self {
            Kind::Secret => "secret",
            Kind::Config => "config",
        }
    }
}

/// The secrets or configs of the file: their names in the file and in the cluster.
pub(super) fn top_level(root: &Node, kind: Kind, report: &mut Report) -> BTreeMap<String, String> {
    let top = format!("{}s", kind.noun());
    let mut found = BTreeMap::new();
    for (secret, node) in field(root, &top).map_or(&[][..], |node| report.map(&top, node)) {
        let path = format!("{top}.{}", secret.name);
        let name = define(&path, &secret.name, node, report);
        let name = name.inspect_err(|why| report.error(secret.line, &path, why));
        found.insert(secret.name.clone(), name.unwrap_or_default());
    }
    found
}

/// The name of one secret or config in the cluster.
fn define(path: &str, name: &str, node: &Node, report: &mut Report) -> Result<String, String> {
    let definition = path;
    let (mut name, mut is_external, mut values) = (name.to_owned(), false, Vec::new());
    for (key, node, path) in report.fields(path, node) {
        match key.name.as_str() {
            "name" => name = report.text(&path, node),
            "external" => match field(node, "name") {
                Some(node) => (name, is_external) = (report.text(&path, node), true),
                None => is_external = report.switch(&path, node),
            },
            "labels" => report.note(key.line, &path, "ignored: secrets have no labels"),
            "file" => {
                let file = local::path(&path, node, report);
                values.push(local::contents(&file, report)?);
                if let Entry::File { access, .. } = local::inspect(&file, report)?
                    && access.is_private()
                {
                    report.private_files.insert(definition.to_owned(), access);
                }
            }
            "content" => values.push(report.text(&path, node).into_bytes()),
            "environment" => {
                let variable = report.text(&path, node);
                let value = report.variable(&variable, node.line);
                let value = value.ok_or_else(|| format!("variable {variable} is not set"))?;
                values.push(value.clone().into_bytes());
            }
            other if other.starts_with("x-") => {}
            _ => report.unknown(key, &path),
        }
    }
    match (values.pop(), is_external) {
        (None, true) => Ok(name),
        (Some(value), false) if values.is_empty() => local::upload(&name, value, report),
        _ => Err("set one of `file`, `environment`, `content` and `external: true`".to_owned()),
    }
}

/// Parses one entry of a service's `secrets` or `configs`.
pub(super) fn mount(
    path: &str,
    node: &Node,
    kind: Kind,
    secrets: &BTreeMap<String, String>,
    report: &mut Report,
) -> Option<SecretMount> {
    let (mut source, mut target, mut mode) = (None, None, None);
    if let Value::Map(_) = node.value {
        for (key, node, path) in report.fields(path, node) {
            match key.name.as_str() {
                "source" => source = Some(report.text(&path, node)),
                "target" => target = Some(report.text(&path, node)),
                "mode" => mode = report.parsed(&path, node, octal),
                "uid" | "gid" => {
                    let why = "the files of secrets belong to the user of the task";
                    report.unsupported(key.line, &path, why);
                }
                _ => report.unknown(key, &path),
            }
        }
    } else {
        source = Some(report.text(path, node));
    }
    let Some(source) = source else {
        report.error(node.line, path, "`source` is required");
        return None;
    };
    let Some(secret) = secrets.get(&source) else {
        let noun = kind.noun();
        let why = format!("{noun} {source} is not defined: add it to the top-level `{noun}s`");
        report.error(node.line, path, &why);
        return None;
    };
    let private = report
        .private_files
        .get(&format!("{}s.{source}", kind.noun()));
    let target = target.unwrap_or(source);
    let target = match kind {
        Kind::Secret => normal_path(&target),
        Kind::Config => normal_path(&format!("/{target}")),
    };
    Some(SecretMount {
        secret: secret.clone(),
        target: target
            .strip_prefix(SECRETS_DIR)
            .unwrap_or(&target)
            .to_owned(),
        mode: mode.unwrap_or(private.map_or(MODE, |access| access.mode & 0o777)),
        owner: private.map(|access| (access.uid, access.gid)),
    })
}

/// Parses a file mode in octal digits.
fn octal(text: &str) -> Result<u32, String> {
    let digits = text.strip_prefix("0o").unwrap_or(text);
    u32::from_str_radix(digits, 8)
        .map_err(|_| format!("{text} is not a file mode: write it like 0440"))
}
