//! Passes the linker script `order.ld` to the linker, which orders the program's code. The script
//! explains why.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_macros,
    reason = "build scripts read variables from cargo and write to standard output"
)]

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-changed=order.ld");
    let is = |name: &str, value: &str| env::var(name).is_ok_and(|actual| actual == value);
    // lld, the default of Rust on Linux, and GNU ld support INSERT. Without optimization the order
    // has no effect.
    if is("CARGO_CFG_TARGET_OS", "linux") && is("PROFILE", "release") {
        let dir = env::var("CARGO_MANIFEST_DIR").unwrap_or_default();
        println!("cargo::rustc-link-arg-bin=seaworthy=-Wl,-T,{dir}/order.ld");
    }
}
