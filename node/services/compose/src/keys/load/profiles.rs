//! `profiles`: which services of the file are applied.

use crate::keys::{Report, field};
use crate::yaml::{Key, Node, Value};
use std::collections::BTreeSet;

/// Removes the services that have profiles, but none that is chosen, and returns them.
pub(in crate::keys) fn take_inactive(root: &mut Node, report: &mut Report) -> Vec<(Key, Node)> {
    let mut chosen = report.project.profiles.to_vec();
    if let (true, Some(names)) = (
        chosen.is_empty(),
        report.project.variables.get("COMPOSE_PROFILES"),
    ) {
        chosen.extend(names.split(',').map(|name| name.trim().to_owned()));
    }
    let Some(Value::Map(services)) = root.field_mut("services").map(|node| &mut node.value) else {
        return Vec::new();
    };
    let inactive = Vec::from_iter(services.extract_if(.., |(key, service)| {
        let path = format!("services.{}.profiles", key.name);
        let list = service.remove("profiles").unwrap_or(Node::null(key.line));
        let own = Vec::from_iter(
            report
                .list(&path, &list)
                .iter()
                .map(|item| report.text(&path, item)),
        );
        !own.is_empty() && !chosen.iter().any(|name| name == "*" || own.contains(name))
    }));
    // The files that only these services need may be missing.
    let needless = ["secrets", "configs"].map(|section| {
        (
            section,
            &used(&inactive, section) - &used(services, section),
        )
    });
    for (section, names) in needless {
        if let Some(Value::Map(fields)) = root.field_mut(section).map(|node| &mut node.value) {
            fields.retain(|(key, _)| !names.contains(&key.name));
        }
    }
    let names = inactive
        .iter()
        .map(|(key, _)| report.full_name(&key.name))
        .collect();
    if let Some(stack) = &mut report.stack {
        stack.inactive = names;
    }
    inactive
}

/// The secrets or configs that `services` name.
fn used(services: &[(Key, Node)], section: &str) -> BTreeSet<String> {
    let mut nodes = Vec::new();
    for (_, service) in services {
        nodes.extend(field(service, "x-registry-secret"));
        if let Some(Value::List(items)) = field(service, section).map(|node| &node.value) {
            nodes.extend(
                items
                    .iter()
                    .map(|item| field(item, "source").unwrap_or(item)),
            );
        }
    }
    nodes
        .into_iter()
        .filter_map(Node::text)
        .map(str::to_owned)
        .collect()
}
