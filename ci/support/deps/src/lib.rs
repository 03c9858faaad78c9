//! Gives third-party crates the same features in the tests of every crate.
//!
//! Cargo unifies features over the packages that a command selects. Without this crate,
//! `cargo test -p api` would choose fewer features than `ci/test`, and compile over a hundred
//! crates again. So it depends on all of them, and is a dev-dependency of every member.
//!
//! This is cargo-hakari's technique, but for tests only: the binary's features are not affected,
//! and there is no generated file.
