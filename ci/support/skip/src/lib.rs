//! Reports tests that this machine cannot run, for example without root.
//!
//! Rust's test harness cannot skip a test at run time: one that returns early counts as passed. So
//! such a test calls [`skip`] or [`unsupported`], and `ci/test` lists it in its summary.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "only for tests with real processes; never used in a simulated run"
)]

use std::io::Write;

/// Records that the calling test lacks root or a program. The caller returns afterwards.
///
/// # Panics
/// If `TEST_CONTAINERS` is set: CI provides both, and must not pass without the test.
pub fn skip(reason: &str) {
    let is_required = std::env::var_os("TEST_CONTAINERS").is_some();
    assert!(
        !is_required,
        "TEST_CONTAINERS is set, but the test cannot run: {reason}"
    );
    unsupported(reason);
}

/// Records that the calling test needs a kernel feature that this machine lacks, and that no
/// package can add. The caller returns afterwards.
///
/// Appends a line to the file that `SKIPPED_TESTS` names, or else to standard error.
pub fn unsupported(reason: &str) {
    // The harness names each test's thread after the test.
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("a test");
    let line = format!("skipped {test}: {}\n", reason.replace('\n', " "));
    let written = match std::env::var_os("SKIPPED_TESTS") {
        Some(path) => {
            let file = std::fs::File::options().append(true).open(path);
            file.and_then(|mut file| file.write_all(line.as_bytes()))
        }
        // Not `eprintln`, whose output is hidden for a test that passes.
        None => std::io::stderr().write_all(line.as_bytes()),
    };
    written.expect("the list of skipped tests is writable");
}
