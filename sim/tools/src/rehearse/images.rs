//! Reads images with `seaworthy image inspect`, which has the credentials, mirrors and timeouts of
//! `apply`. The simulator cannot do that itself: its network stack is the simulated one.
#![expect(
    clippy::disallowed_methods,
    reason = "starts the CLI before any simulation"
)]

use blueprint::Inspection;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;

pub(super) fn inspect(references: &BTreeSet<String>) -> Inspection {
    if references.is_empty() {
        return Inspection::default();
    }
    // It prints its result also if some images fail, so the exit code does not matter.
    let ask = |program: PathBuf| {
        let mut command = Command::new(program);
        command.args(["image", "inspect", "--output", "json", "--"]);
        let output = command.args(references).output().ok()?;
        serde_json::from_slice::<Inspection>(&output.stdout).ok()
    };
    let why = "`seaworthy image inspect` did not run (install or build the CLI, or set SEAWORTHY to its path)";
    let found = programs().into_iter().find_map(ask);
    found.unwrap_or_else(|| Inspection::failed(references, why))
}

/// In a package, the CLI is beside `storm`. In a checkout, `storm` is in `target/sim/sim`.
fn programs() -> Vec<PathBuf> {
    if let Some(path) = std::env::var_os("SEAWORTHY") {
        return vec![path.into()];
    }
    let own = std::env::current_exe().unwrap_or_default();
    let mut programs = vec![own.with_file_name("seaworthy")];
    if let Some(target) = own.ancestors().nth(3).filter(|dir| dir.ends_with("target")) {
        programs.extend(["release", "debug"].map(|profile| target.join(profile).join("seaworthy")));
    }
    programs.push("seaworthy".into());
    programs
}
