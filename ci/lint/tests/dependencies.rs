//! Checks that all ordinary builds give third-party crates the same features, so that each of them
//! is compiled once.
#![expect(
    clippy::disallowed_methods,
    reason = "this check runs cargo and never runs in the simulator"
)]

use ci::tree;
use std::collections::BTreeSet;
use std::process::Command;

/// What `ci/test` builds.
const ALL_TESTS: [&str; 2] = ["--workspace", "--features=seaworthy/profiling"];

/// The third-party crates that `cargo tree` lists with `arguments`, each with its features.
fn third_party(arguments: &[&str]) -> BTreeSet<String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["tree", "--locked", "--prefix=none", "--format={p} [{f}]"]);
    cargo.args(arguments).current_dir(tree::root());

    let output = cargo.output().expect("cargo runs");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "cargo tree: {stderr}");

    // Our crates have their path in parentheses. `raft-proto` counts: `raft` depends on it.
    let is_ours = |line: &str| line.contains(" (/") && !line.starts_with("raft-proto ");
    // `(*)` marks a repetition.
    let text = String::from_utf8_lossy(&output.stdout);
    text.lines()
        .filter(|line| !line.is_empty() && !is_ours(line))
        .map(|line| line.trim_end_matches(" (*)").to_owned())
        .collect()
}

#[test]
fn test_deps_has_every_third_party_crate_with_all_its_features() {
    let unified = third_party(&["--package=test-deps"]);
    let needed = third_party(&ALL_TESTS);

    let missing = Vec::from_iter(needed.difference(&unified));
    assert!(
        missing.is_empty(),
        "add these crates or features to ci/support/deps/Cargo.toml: {missing:#?}"
    );
}

#[test]
fn the_tests_reuse_the_third_party_crates_of_the_binary() {
    let binary = third_party(&["--edges=normal,build"]);
    let tests = third_party(&ALL_TESTS);

    let rebuilt = Vec::from_iter(binary.difference(&tests));
    assert!(
        rebuilt.is_empty(),
        "the tests add features to these crates, and so compile them again: {rebuilt:#?}"
    );
}
