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
    let is_known_arch = matches!(arch.as_str(), "x86_64" | "aarch64");
    let needs_node = std::env::var_os("CARGO_FEATURE_NODE").is_some();
    let is_supported = is_known_arch && (os == "linux" || os == "macos" && !needs_node);
    if !is_supported {
        println!(
            "cargo::error=A Seaworthy node needs Linux on x86-64 or aarch64, but the target is \
             {os} on {arch}. Use the dev container (.devcontainer/README.md) or a Linux VM. On \
             macOS, `cargo build -p seaworthy` builds only the CLI, for a cluster elsewhere."
        );
    }
}
