//! Applies the rules for dependencies to this repository's lock file, for the normal build and for
//! the simulation.
#![expect(
    clippy::disallowed_methods,
    reason = "these checks run cargo and never run in the simulator"
)]

use ci::deps::{self, Package};
use ci::{assert_none, tree};
use std::process::Command;

fn locked() -> Vec<Package> {
    deps::packages(&tree::read()["Cargo.lock"])
}

/// The output of `cargo metadata` for a build with `rustflags`. It downloads only what that build
/// would download.
fn metadata(rustflags: &str) -> serde_json::Value {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["metadata", "--format-version", "1", "--locked"]);
    cargo.args(["--filter-platform", "x86_64-unknown-linux-gnu"]);
    cargo
        .env("CARGO_ENCODED_RUSTFLAGS", rustflags)
        .current_dir(tree::root());
    let output = cargo.output().expect("cargo runs");
    let complaint = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "cargo metadata: {complaint}");
    serde_json::from_slice(&output.stdout).expect("cargo metadata writes JSON")
}

#[test]
fn licences_are_allowed() {
    assert_none(&deps::unlicensed(&metadata("")));
    assert_none(&deps::unlicensed(&metadata("--cfg\u{1f}madsim")));
}

#[test]
fn no_package_is_forbidden_or_foreign() {
    assert_none(&deps::banned(&locked()));
    assert_none(&deps::foreign(&locked()));
}

#[test]
fn duplicate_versions_have_a_reason() {
    assert_none(&deps::duplicates(&locked(), &deps::DUPLICATES));
}

#[test]
fn known_advisories_still_apply() {
    assert_none(&deps::obsolete_advisories(&locked()));
}

#[test]
fn the_simulator_pulls_no_images() {
    let metadata = metadata("--cfg\u{1f}madsim");
    let nodes = metadata["resolve"]["nodes"].as_array().expect("a graph");
    let users = nodes.iter().filter(|node| {
        let deps = node["deps"].as_array().into_iter().flatten();
        deps.into_iter().any(|dep| {
            ["registry", "object_storage", "bridge", "acme"]
                .iter()
                .any(|name| dep["name"] == *name)
        })
    });
    // The program is no library, so the simulator cannot link it. Nothing links the fuzz targets.
    let users = users.map(|node| node["id"].to_string());
    let is_linked = |id: &String| !id.contains("#seaworthy@") && !id.contains("/fuzz#");
    let users: Vec<_> = users.filter(is_linked).collect();
    assert!(
        users.is_empty(),
        "{users:?} link registry, object-storage, bridge or acme, which open real connections"
    );
}
