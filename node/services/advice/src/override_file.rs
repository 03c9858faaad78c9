//! Advice as a Compose file that overrides the user's own.

use crate::{Remedy, State};
use service::Spec;
use service::spec::RestartCondition;
use std::collections::{BTreeMap, BTreeSet};

/// Values in YAML's flow style, by their path below a service, such as `deploy.replicas`.
pub(crate) type Keys = BTreeMap<&'static str, String>;

pub(crate) const CONSTRAINTS: &str = "deploy.placement.constraints";
pub(crate) const PREFERENCES: &str = "deploy.placement.preferences";
pub(crate) const HEALTH_TEST: &str = "healthcheck.test";

#[derive(Debug, Default)]
pub struct OverrideFile {
    /// The titles of the advice and its keys, by the name in the user's file.
    services: BTreeMap<String, (BTreeSet<String>, Keys)>,
}

impl OverrideFile {
    const HEADING: &str = "# Written by `storm rehearse`. Review it before you apply it.\n";

    /// Adds `remedy` for the service `name`, except for what only its owner can know: the command
    /// of a health check, whether data may be lost, and whether a program with state can move.
    pub fn add(&mut self, name: &str, spec: &Spec, remedy: &Remedy) {
        if matches!(remedy, Remedy::Tmpfs(_)) && State::of(spec) != State::Cache {
            return;
        }
        let mut advice = remedy.advice(name, &[]);
        advice.keys.remove(HEALTH_TEST);
        if State::of(spec) != State::Stateless {
            advice.keys.remove(CONSTRAINTS);
        }
        for (path, mut value) in advice.keys {
            let (titles, keys) = self.services.entry(name.to_owned()).or_default();
            titles.insert(advice.title.clone());
            if [CONSTRAINTS, PREFERENCES].contains(&path) {
                value.insert_str(0, "!override "); // Compose would append to the list.
            }
            // Swarm's keys bring Swarm's default, which restarts a job that has succeeded.
            if path.starts_with("deploy.") && spec.restart.condition == RestartCondition::OnFailure
            {
                let attempts = spec.restart.attempts_max;
                keys.insert("restart", format!("on-failure:{attempts}  # as before"));
            }
            keys.insert(path, value);
        }
    }

    /// None if it would change nothing.
    pub fn text(&self) -> Option<String> {
        let mut text = format!("{}services:\n", Self::HEADING);
        for (name, (titles, keys)) in &self.services {
            text.extend(titles.iter().map(|title| format!("  # {title}.\n")));
            text += &format!("  {name}:\n");
            text.extend(yaml(keys).iter().map(|line| format!("    {line}\n")));
        }
        (!self.services.is_empty()).then_some(text)
    }
}

/// The paths are sorted, so those with the same parent are adjacent.
pub(crate) fn yaml(keys: &Keys) -> Vec<String> {
    let (mut lines, mut previous) = (Vec::new(), "");
    for (&path, value) in keys {
        let parts = Vec::from_iter(path.split('.'));
        let pairs = path.split('.').zip(previous.split('.'));
        let shared = pairs.take_while(|(own, other)| own == other).count();
        for (depth, part) in parts.iter().enumerate().skip(shared) {
            let indent = "  ".repeat(depth);
            lines.push(if depth + 1 == parts.len() {
                format!("{indent}{part}: {value}")
            } else {
                format!("{indent}{part}:")
            });
        }
        previous = path;
    }
    lines
}

pub(crate) fn list(items: impl Iterator<Item = String>) -> String {
    format!("[{}]", Vec::from_iter(items).join(", "))
}
