//! Rules for the dependencies between the crates of `node`, whose folders are its areas.
//!
//! Dependencies of tests are free. Those that follow from others count.

use crate::Finding;
use crate::tree::Tree;
use std::collections::{BTreeMap, BTreeSet};

/// From the bottom to the top. An area uses only those below it, not those on its own level.
const LEVELS: [&[&str]; 7] = [
    &["foundation"],
    &["replication", "protocol"],
    &["keys", "services", "streams", "volumes"],
    &["control"],
    &["recovery"],
    &["interfaces"],
    &["server"],
];

/// Crates without a clock, a socket or a task: they must not wait for `rt` in a build.
const PURE: [&str; 20] = [
    "cluster-types",
    "compose",
    "worker-protocol",
    "access",
    "advice",
    "api-types",
    "base",
    "block",
    "blueprint",
    "fleet",
    "identity",
    "kv",
    "replica",
    "scheduler",
    "secrets",
    "service",
    "state",
    "stream",
    "topics",
    "what-if",
];

struct Crate {
    manifest: String,
    area: String,
    dependencies: Vec<String>,
}

/// Finds crates that depend on an area above or beside their own, and pure ones that need `rt`.
pub fn check(tree: &Tree) -> Vec<Finding> {
    let crates = crates(tree);
    let level = |area: &str| LEVELS.iter().position(|level| level.contains(&area));
    let mut found = Vec::new();
    for (name, user) in &crates {
        let mut report = |what: String| found.push(Finding::new(&user.manifest, 0, what));
        if level(&user.area).is_none() {
            report(format!("`{}` is not an area", user.area));
        }
        for dependency in all_dependencies(&crates, name) {
            let area = &crates[dependency].area;
            let is_allowed = *area == user.area || level(area) < level(&user.area);
            if !is_allowed {
                report(format!(
                    "{} must not depend on {area}: `{dependency}`",
                    user.area
                ));
            }
            if dependency == "rt" && PURE.contains(&name.as_str()) {
                report("a pure crate must not depend on `rt`".to_owned());
            }
        }
    }
    found
}

/// Finds names in `PURE` that no crate has.
pub fn unknown_names(tree: &Tree) -> Vec<Finding> {
    let crates = crates(tree);
    PURE.iter()
        .filter(|name| !crates.contains_key(**name))
        .map(|name| {
            Finding::new(
                "ci/lint/src/areas.rs",
                0,
                format!("there is no crate `{name}`"),
            )
        })
        .collect()
}

/// The crates of `node` by name, which is that of their folder.
fn crates(tree: &Tree) -> BTreeMap<String, Crate> {
    let read = |(path, text): (&String, &String)| {
        let folder = path.strip_prefix("node/")?.strip_suffix("/Cargo.toml")?;
        let (area, name) = folder.split_once('/').unwrap_or((folder, folder));
        let manifest: toml::Table = text
            .parse()
            .unwrap_or_else(|error| panic!("{path}: {error}"));
        let dependencies = manifest.get("dependencies").and_then(toml::Value::as_table);
        let found = Crate {
            manifest: path.clone(),
            area: area.to_owned(),
            dependencies: dependencies
                .into_iter()
                .flatten()
                .map(|(name, _)| name.clone())
                .collect(),
        };
        Some((name.to_owned(), found))
    };
    tree.iter().filter_map(read).collect()
}

fn all_dependencies<'a>(crates: &'a BTreeMap<String, Crate>, name: &'a str) -> BTreeSet<&'a str> {
    let (mut all, mut open) = (BTreeSet::new(), vec![name]);
    while let Some(next) = open.pop() {
        for dependency in &crates[next].dependencies {
            if crates.contains_key(dependency) && all.insert(dependency.as_str()) {
                open.push(dependency);
            }
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The findings for crates with these folders, each with one dependency.
    fn findings(crates: &[(&str, &str)]) -> usize {
        let manifest = |(folder, dependency): &(&str, &str)| {
            let text = format!("[dependencies]\n{dependency}.workspace = true\n");
            (format!("node/{folder}/Cargo.toml"), text)
        };
        check(&crates.iter().map(manifest).collect()).len()
    }

    #[test]
    fn dependency_upwards_or_sideways_is_found() {
        let (wal, fleet) = (("replication/wal", "bytes"), ("services/fleet", "bytes"));
        assert_eq!(findings(&[("services/worker", "wal"), wal]), 0);
        assert_eq!(findings(&[("replication/host", "fleet"), fleet]), 1);
        assert_eq!(findings(&[("streams/broker", "fleet"), fleet]), 1);
        assert_eq!(findings(&[("elsewhere/a", "bytes")]), 1);
    }

    #[test]
    fn subsystems_may_use_the_protocol_but_replication_may_not() {
        let types = ("protocol/api-types", "bytes");
        assert_eq!(findings(&[("services/worker", "api-types"), types]), 0);
        assert_eq!(findings(&[("replication/host", "api-types"), types]), 1);
    }

    #[test]
    fn pure_crate_with_the_runtime_is_found() {
        let (tls, rt) = (("foundation/tls", "rt"), ("foundation/rt", "tokio"));
        assert_eq!(findings(&[("services/fleet", "tls"), tls, rt]), 1);
    }
}
