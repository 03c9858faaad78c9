//! Records a hash of the simulator's sources in the binary, so that `storm handbook` can verify
//! which commit it measures.
//!
//! This is in the last crate of the build, so a new hash costs only a link step. A commit id would
//! cost one after every commit.
#![expect(
    clippy::disallowed_macros,
    reason = "a build script talks to cargo through its standard output"
)]

use std::path::Path;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var_os("CARGO_CFG_MADSIM").is_none() {
        return; // The ordinary build is only the launcher.
    }

    // Cargo runs a build script in the directory of its package.
    let root = Path::new("../..");
    for path in sim_sources::PATHS {
        println!("cargo::rerun-if-changed={}", root.join(path).display());
    }

    let hash = sim_sources::hash(root).expect("the sources of this build are readable");
    println!("cargo::rustc-env=STORM_SOURCES_HASH={hash}");
}
