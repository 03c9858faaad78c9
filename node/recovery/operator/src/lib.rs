//! Procedures that an operator runs against a cluster, over its HTTP API.
//!
//! Reading order: [`backups`], creating, archiving and fetching backups; [`sites`], pairing and
//! failover; [`restart`], rolling restarts; [`verify`], the comparison of copies; [`volumes`],
//! exports and imports.
//!
//! Nothing here parses arguments or prints. A procedure takes plain options, returns its result,
//! and tells [`Progress`] what it is doing; `cli` has the rest.

pub mod backups;
pub mod images;
pub mod restart;
pub mod sites;
pub mod verify;
pub mod volumes;

use client::remote::Error;
use worker_protocol::volume::PART_BYTES_MAX;

/// Gets a message, without a newline, whenever a long procedure has something to say.
pub type Progress<'a> = &'a (dyn Fn(&str) + Sync);

/// An error on this machine, without a hint.
fn local(error: impl std::fmt::Display) -> Error {
    Error::local(error.to_string(), "")
}

/// Moves as much as fits from the front of `bytes` to `part`. Returns whether the part is full.
fn fill_part(part: &mut Vec<u8>, bytes: &mut &[u8]) -> bool {
    let (front, rest) = bytes.split_at(bytes.len().min(PART_BYTES_MAX - part.len()));
    part.extend_from_slice(front);
    *bytes = rest;
    part.len() == PART_BYTES_MAX
}
