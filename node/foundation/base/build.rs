//! Stops the build on an unsupported platform, and says what to do instead.
//!
//! A `compile_error!` would appear only after the dependencies are built. This script has none, and
//! nearly every crate waits for it, so cargo runs it early.
#![expect(
    clippy::disallowed_macros,
    clippy::disallowed_methods,
    reason = "a build script talks to cargo through its environment and standard output"
)]

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // `cfg!` would describe the machine that compiles, not the target.
    let os = std::env::var("CARGO_CFG_TARGET_OS").expect("cargo sets it");
    let arch = std::env::var("CARGO_CFG_TARGET_ARCH").expect("cargo sets it");
    let can_run_node = os == "linux" && matches!(arch.as_str(), "x86_64" | "aarch64");
    if !can_run_node {
        println!(
            "cargo::error=Seaworthy needs Linux on x86-64 or aarch64, but the target is {os} on \
             {arch}. On macOS or Windows, use the dev container (.devcontainer/README.md) or a \
             Linux VM."
        );
    }
}
