//! Tells the runner whether the simulator is optimized, which no `cfg` of Rust does.
#![expect(
    clippy::disallowed_macros,
    clippy::disallowed_methods,
    reason = "a build script talks to cargo"
)]

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-check-cfg=cfg(unoptimized)");

    // `PROFILE` is `release` for every profile that inherits from it.
    if std::env::var("PROFILE").is_ok_and(|profile| profile == "debug") {
        println!("cargo::rustc-cfg=unoptimized");
    }
}
