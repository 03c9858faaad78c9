//! `depends_on`: the order in which the services of a stack are applied.

use super::{Report, field};
use crate::project::{Condition, Dependency};
use crate::yaml::{Key, Node, Value};
use service::Spec;
use service::spec::RestartCondition;
use std::collections::BTreeSet;

/// Adds the dependencies of `service` to the stack.
pub(super) fn read(path: &str, node: &Node, service: &str, report: &mut Report) {
    let mut found = Vec::new();
    if let Value::List(items) = &node.value {
        for item in items {
            found.push((report.text(path, item), Condition::Started, item.line));
        }
    } else {
        for (key, node, path) in report.fields(path, node) {
            found.push((key.name.clone(), condition(&path, node, report), key.line));
        }
    }
    for (name, condition, line) in found {
        let (service, needs) = (service.to_owned(), report.full_name(&name));
        match &mut report.stack {
            Some(stack) => stack.dependencies.push(Dependency {
                service,
                needs,
                condition,
                line,
            }),
            None => report.unsupported(
                line,
                path,
                "only `seaworthy apply` waits for other services",
            ),
        }
    }
}

fn condition(path: &str, node: &Node, report: &mut Report) -> Condition {
    let mut condition = Condition::Started;
    for (key, node, path) in report.fields(path, node) {
        match (key.name.as_str(), node.text().unwrap_or_default()) {
            ("condition", "service_healthy") => condition = Condition::Healthy,
            ("condition", "service_completed_successfully") => condition = Condition::Completed,
            ("condition", "service_started") | ("required", "true") | ("restart", "false") => {}
            ("condition", _) => {
                let why =
                    "must be service_started, service_healthy or service_completed_successfully";
                report.error(key.line, &path, why);
            }
            ("required", _) => report.unsupported(key.line, &path, "each dependency is required"),
            ("restart", _) => report.unsupported(key.line, &path, "use `service restart`"),
            _ => report.unknown(key, &path),
        }
    }
    condition
}

/// Checks the dependencies, and puts each service after those that it needs. `nodes` are the
/// services in the file, in the order of `specs`.
pub(super) fn order(specs: &mut Vec<Spec>, nodes: &[(Key, Node)], report: &mut Report) {
    let Some(stack) = &report.stack else { return };
    let mut open = stack.dependencies.clone();
    open.retain(|dependency| {
        let checked =
            check(dependency, specs, nodes).map_err(|why| format!("{} {why}", dependency.needs));
        checked
            .inspect_err(|why| report.error(dependency.line, "depends_on", why))
            .is_ok()
    });
    let mut rest = std::mem::take(specs);
    while let Some(line) = open.first().map(|dependency| dependency.line) {
        let waiting: BTreeSet<String> = open
            .iter()
            .map(|dependency| dependency.service.clone())
            .collect();
        specs.extend(rest.extract_if(.., |spec| !waiting.contains(&spec.name)));
        let before = open.len();
        open.retain(|dependency| waiting.contains(&dependency.needs));
        if open.len() == before {
            let names = Vec::from_iter(waiting).join(", ");
            report.error(
                line,
                "depends_on",
                &format!("there is a cycle among {names}"),
            );
            break;
        }
    }
    specs.append(&mut rest);
}

/// Checks that the condition can be met. A service that must complete is a job by default.
fn check(
    dependency: &Dependency,
    specs: &mut [Spec],
    nodes: &[(Key, Node)],
) -> Result<(), &'static str> {
    let found = specs
        .iter_mut()
        .zip(nodes)
        .find(|(spec, _)| spec.name == dependency.needs);
    let (spec, (_, node)) = found.ok_or("is not a service of this file")?;
    let policy = field(node, "restart").or_else(|| field(field(node, "deploy")?, "restart_policy"));
    match dependency.condition {
        _ if spec.schedule.is_some() => return Err("runs only on its schedule"),
        Condition::Healthy if spec.health.is_none() => {
            return Err("has no `healthcheck` in this file: add one");
        }
        Condition::Completed if spec.restart.condition == RestartCondition::Always => {
            match policy {
                Some(_) => return Err("is always restarted, so it never completes"),
                None => spec.restart.condition = RestartCondition::Never,
            }
        }
        _ => {}
    }
    Ok(())
}
