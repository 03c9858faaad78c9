//! `depends_on`: the order in which the services of a stack are applied.

use super::{Report, field};
use crate::project::{Condition, Dependency};
use crate::yaml::{Key, Node, Value};
use service::Spec;
use service::spec::RestartCondition;
use std::collections::BTreeSet;

/// Adds the dependencies of `service` to the stack.
pub(super) fn read(path: &str, node: &Node, service: &str, report: &mut Report) {
    let new = |name: &str, line: usize, report: &Report| Dependency {
        service: service.to_owned(),
        needs: report.full_name(name),
        condition: Condition::Started,
        is_required: true,
        restarts: false,
        line,
    };
    let mut found = Vec::new();
    if let Value::List(items) = &node.value {
        for item in items {
            let text = report.text(path, item);
            // `links` can add an alias, and `volumes_from` a mode.
            let name = text.split_once(':').map_or(&*text, |(name, _)| name);
            found.push(new(name, item.line, report));
        }
    } else {
        for (key, node, path) in report.fields(path, node) {
            let mut dependency = new(&key.name, key.line, report);
            read_options(&path, node, &mut dependency, report);
            found.push(dependency);
        }
    }
    for dependency in found {
        let Dependency { needs, line, .. } = &dependency;
        match &mut report.stack {
            Some(stack) if !stack.inactive.contains(needs) => stack.dependencies.push(dependency),
            Some(_) if !dependency.is_required => {}
            Some(_) => {
                let why = format!(
                    "no profile of {needs} is chosen: use --profile, or set `required: false`"
                );
                report.error(*line, path, &why);
            }
            None => report.unsupported(
                *line,
                path,
                "only `seaworthy apply` waits for other services",
            ),
        }
    }
}

fn read_options(path: &str, node: &Node, to: &mut Dependency, report: &mut Report) {
    for (key, node, path) in report.fields(path, node) {
        match (key.name.as_str(), node.text().unwrap_or_default()) {
            ("condition", "service_healthy") => to.condition = Condition::Healthy,
            ("condition", "service_completed_successfully") => to.condition = Condition::Completed,
            ("condition", "service_started") => {}
            ("condition", _) => {
                let why =
                    "must be service_started, service_healthy or service_completed_successfully";
                report.error(key.line, &path, why);
            }
            ("required", _) => to.is_required = report.switch(&path, node),
            ("restart", _) => to.restarts = report.switch(&path, node),
            _ => report.unknown(key, &path),
        }
    }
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
        Condition::Completed if spec.builtin.is_some() => {
            return Err("is built in, so it never completes");
        }
        _ if spec.builtin.is_some() => {}
        Condition::Healthy
            if spec.health.is_none()
                && (spec.image.is_none() || spec.container.image_health.disable) =>
        {
            return Err("has no `healthcheck` in this file: add one");
        }
        Condition::Completed if policy.is_none() => {
            spec.restart.condition = RestartCondition::Never
        }
        Condition::Completed if spec.restart.condition == RestartCondition::Always => {
            return Err("is always restarted, so it never completes");
        }
        _ => {}
    }
    Ok(())
}
