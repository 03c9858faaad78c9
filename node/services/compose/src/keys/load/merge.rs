//! Compose's rules for two values of one key: maps are merged, lists are joined, and other values
//! are replaced.

use crate::keys::field;
use crate::yaml::{Key, Node, Tag, Value};
use service::container::normal_path;
use std::collections::BTreeMap;

/// Merges `new` into `old`. `path` has the keys that lead to both.
pub(super) fn merge(old: &mut Node, mut new: Node, path: &[&str]) {
    // Below `services.NAME`, `volumes.NAME` and so on.
    let keys = path.get(2..).unwrap_or_default();
    let is_replaced = match keys {
        ["command" | "entrypoint"]
        | ["healthcheck", "test"]
        | ["environment" | "labels" | "ulimits", _] => true,
        ["logging"] => {
            let [old, new] = [&*old, &new].map(|node| field(node, "driver").and_then(Node::text));
            old.zip(new).is_some_and(|(old, new)| old != new)
        }
        _ => false,
    };
    if is_replaced || new.tag.is_some() || old.tag == Some(Tag::Reset) {
        *old = new;
        return;
    }
    if new.is_null() {
        return;
    }
    unify(old, keys);
    unify(&mut new, keys);
    match (&mut old.value, new.value) {
        (Value::Map(fields), Value::Map(more)) => {
            for (key, node) in more {
                match fields.iter_mut().find(|(other, _)| other.name == key.name) {
                    Some((known, old)) => {
                        if node.text().is_some() {
                            known.line = key.line;
                        }
                        merge(old, node, &[path, &[key.name.as_str()]].concat());
                    }
                    None => fields.push((key, node)),
                }
            }
        }
        (Value::List(items), Value::List(more)) => {
            let known = items
                .iter()
                .zip(0..)
                .filter_map(|(item, at)| Some((identity(item, keys)?, at)));
            let known: BTreeMap<String, usize> = known.collect();
            for item in more {
                match identity(&item, keys).and_then(|identity| known.get(&identity)) {
                    Some(at) => items[*at] = item,
                    None => items.push(item),
                }
            }
        }
        (_, value) => *old = Node::new(new.line, value),
    }
}

/// Removes the values with `!reset`, and all tags.
pub(super) fn finish(node: &mut Node) {
    node.tag = None;
    let is_kept = |node: &mut Node| {
        let is_kept = node.tag != Some(Tag::Reset);
        finish(node);
        is_kept
    };
    match &mut node.value {
        Value::Map(fields) => fields.retain_mut(|(_, node)| is_kept(node)),
        Value::List(items) => items.retain_mut(is_kept),
        Value::Scalar { .. } => {}
    }
}

/// Gives a value that has two notations the one in which it is merged.
fn unify(node: &mut Node, keys: &[&str]) {
    node.value = match (keys, &node.value) {
        (
            ["environment" | "labels" | "annotations" | "sysctls" | "networks" | "depends_on"]
            | ["deploy", "labels"]
            | ["build", "args" | "labels"],
            Value::List(items),
        ) => {
            // An item that is no text stays in its list.
            let Some(mut fields) = items.iter().map(pair).collect::<Option<Vec<_>>>() else {
                return;
            };
            let last = BTreeMap::from_iter(fields.iter().map(|(key, _)| key.name.clone()).zip(0..));
            let mut numbers = 0_usize..;
            fields.retain(|(key, _)| numbers.next() == Some(last[&key.name]));
            if keys == ["depends_on"] {
                for (key, node) in &mut fields {
                    let defaults = ["condition=service_started", "required=true"].iter();
                    node.value = Value::Map(
                        defaults
                            .filter_map(|text| pair(&Node::string(key.line, text)))
                            .collect(),
                    );
                }
            }
            Value::Map(fields)
        }
        (["build"], _) if node.text().is_some() => {
            let (name, line) = ("context".to_owned(), node.line);
            Value::Map(vec![(Key { name, line }, node.clone())])
        }
        (["extra_hosts"], Value::Map(fields)) => {
            let items = fields.iter().flat_map(|(key, node)| {
                let addresses = match &node.value {
                    Value::List(items) => items.as_slice(),
                    _ => std::slice::from_ref(node),
                };
                addresses.iter().map(|node| {
                    Node::string(
                        node.line,
                        &format!("{}={}", key.name, node.text().unwrap_or_default()),
                    )
                })
            });
            Value::List(items.collect())
        }
        (["env_file" | "label_file" | "tmpfs" | "dns" | "dns_search"], _)
            if node.text().is_some() =>
        {
            Value::List(vec![node.clone()])
        }
        _ => return,
    };
}

/// `NAME=VALUE` or `NAME` as a field.
fn pair(item: &Node) -> Option<(Key, Node)> {
    let (text, line) = (item.text()?, item.line);
    let (name, value) = match text.split_once('=') {
        Some((name, value)) => (name, Node::string(line, value)),
        None => (text, Node::null(line)),
    };
    let name = name.to_owned();
    Some((Key { name, line }, value))
}

/// An item replaces an earlier one with the same identity.
fn identity(item: &Node, keys: &[&str]) -> Option<String> {
    let get = |name: &str| field(item, name).and_then(Node::text);
    Some(match (keys, item.text()) {
        (["volumes" | "devices"], Some(text)) => {
            normal_path(text.split(':').nth(1).unwrap_or(text))
        }
        (["volumes" | "devices"], None) => normal_path(get("target")?),
        (["secrets" | "configs"], text) => {
            let target = text.or(get("target")).or(get("source"))?;
            let dir = if keys == ["secrets"] {
                "/run/secrets/"
            } else {
                "/"
            };
            target.strip_prefix(dir).unwrap_or(target).to_owned()
        }
        (["ports"], Some(text)) if !text.contains('/') => format!("{text}/tcp"),
        (["ports"], None) => {
            let parts = Vec::from_iter(
                ["host_ip", "published", "target"]
                    .into_iter()
                    .filter_map(get),
            );
            format!("{}/{}", parts.join(":"), get("protocol").unwrap_or("tcp"))
        }
        // The same name may be another file, in the directory of an extended service.
        (["env_file" | "label_file"], _) => return None,
        (_, text) => text?.to_owned(),
    })
}
