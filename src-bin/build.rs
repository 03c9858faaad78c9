//! Links the binary at a fixed address, so that the keepers and shims of all containers share its
//! constant data. See `docs/internals/decisions/fixed-address.md`.

use std::io::{self, Write};

fn main() -> io::Result<()> {
    let mut cargo = io::stdout();
    writeln!(cargo, "cargo::rerun-if-changed=build.rs")?;
    writeln!(cargo, "cargo::rustc-link-arg-bins=-no-pie")
}
