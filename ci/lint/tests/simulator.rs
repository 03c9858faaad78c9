//! Checks what the simulator links. `ci/lint/deny` checks the other rules for dependencies.
#![expect(
    clippy::disallowed_methods,
    reason = "this check runs cargo and never runs in the simulator"
)]

use ci::tree;
use std::process::Command;

/// The crates that use the real network or the kernel directly, by their names in code.
const ADAPTERS: [&str; 5] = [
    "acme",
    "bridge",
    "kernel_device",
    "object_storage",
    "registry",
];

/// The output of `cargo metadata` for the simulation build. It downloads only what that build
/// would download.
fn metadata() -> serde_json::Value {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["metadata", "--format-version", "1", "--locked"]);
    cargo.args(["--filter-platform", "x86_64-unknown-linux-gnu"]);
    cargo.env("CARGO_ENCODED_RUSTFLAGS", "--cfg\u{1f}madsim");
    cargo.current_dir(tree::root());

    let output = cargo.output().expect("cargo runs");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "cargo metadata: {stderr}");
    serde_json::from_slice(&output.stdout).expect("cargo metadata writes JSON")
}

#[test]
fn the_simulator_links_no_adapter() {
    let metadata = metadata();
    let nodes = metadata["resolve"]["nodes"].as_array().expect("a graph");
    let users = nodes.iter().filter(|node| {
        let mut deps = node["deps"].as_array().into_iter().flatten();
        deps.any(|dep| ADAPTERS.iter().any(|name| dep["name"] == *name))
    });

    // The binary is no library, so the simulator cannot link it. Nothing links the fuzz targets.
    let users = users.map(|node| node["id"].to_string());
    let is_linked = |id: &String| !id.contains("#seaworthy@") && !id.contains("/fuzz#");
    let users: Vec<_> = users.filter(is_linked).collect();
    assert!(
        users.is_empty(),
        "{users:?} link one of {ADAPTERS:?}, which bypass the simulated network and kernel"
    );
}
