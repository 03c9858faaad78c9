//! Prints the fields of all types that are stored or sent, for `ci/packaging/record-release`.
#![expect(clippy::disallowed_macros, reason = "prints its result")]

fn main() {
    for line in ci::messages::all(&ci::tree::read()) {
        println!("{line}");
    }
}
