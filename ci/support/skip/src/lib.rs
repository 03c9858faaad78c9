//! Reports tests that this machine cannot run, for example without root.
//!
//! Rust's test harness cannot skip a test at run time: one that returns early counts as passed. So
//! such a test calls [`skip`], and `ci/test` counts it as skipped in its summary.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "only for tests with real processes; never used in a simulated run"
)]

use std::io::Write;

/// Records that the calling test is skipped because of `reason`. The caller returns afterwards.
///
/// Appends a line to the file that `SKIPPED_TESTS` names, or else to standard error.
pub fn skip(reason: &str) {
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
