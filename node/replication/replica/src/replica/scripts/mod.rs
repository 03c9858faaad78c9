//! Scripts that show what a replica does, step by step.
//!
//! Each `.txt` file here is a story of a small group. A line that starts with `>` is a command (see
//! [`Cluster::run`]), and the lines after it are its effects. `SEAWORTHY_GOLDEN=1 cargo test -p
//! replica scripts` records the effects again; review the diff.
//!
//! Time, disks and the network stand still between commands, so a script can do things in any
//! order. Events for the journal are left out.

mod cluster;
mod format;
mod stateless_tests;

use cluster::Cluster;
use std::path::PathBuf;

/// Runs the script `name`, and compares its effects with the recorded ones.
#[expect(
    clippy::disallowed_methods,
    reason = "a test reads its script, and records it on request"
)]
fn check(name: &str) {
    let dir = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("src/replica/scripts");
    let path = dir.join(format!("{name}.txt"));
    let recorded = std::fs::read_to_string(&path).unwrap();
    let mut cluster = Cluster::default();
    let mut text = String::new();
    for line in recorded.lines() {
        if let Some(command) = line.strip_prefix("> ") {
            text.push_str(line);
            text.push('\n');
            text.push_str(&cluster.run(command));
        } else if line.starts_with('#') || line.is_empty() {
            text.push_str(line);
            text.push('\n');
        }
    }
    if std::env::var("SEAWORTHY_GOLDEN").is_ok() {
        return std::fs::write(&path, &text).unwrap();
    }
    assert_eq!(text, recorded, "run with SEAWORTHY_GOLDEN=1 to record");
}

macro_rules! scripts {
    ($($name:ident)*) => {
        $(
            #[test]
            fn $name() {
                check(stringify!($name));
            }
        )*
    };
}

scripts! {
    write
    read
    old_leader
    stateless
    crash
    saved_state
    snapshot
    old_entries
    covered
    membership
    transfer
    quiet
}
