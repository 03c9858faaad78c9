//! The generated workload of keys, leases, sessions and watches, and its reference model.
//!
//! Reading order: `config`, what a scenario fixes and what a seed draws; [`history`], requests and
//! responses in one form for both APIs; `generator` draws requests; [`clients`] send and record
//! them; `log`, the changes that the cluster has made; [`check`] compares history and log.

pub mod check;
pub mod clients;
mod config;
mod display;
mod generator;
pub mod history;
mod log;

pub use config::{ClientConfig, Kind, Profile};
pub use etcd::messages::KeyValue;
pub use log::ChangeLog;

use bytes::Bytes;
use std::collections::BTreeSet;

/// The methods of [`etcd_methods`] that no client completes, with the reason.
pub const ETCD_EXCUSED: &[(&str, &str)] = &[
    ("Cluster/MemberRemove", ONLY_UNKNOWN_MEMBERS),
    ("Cluster/MemberPromote", ONLY_UNKNOWN_MEMBERS),
];
const ONLY_UNKNOWN_MEMBERS: &str =
    "sent only for unknown members: membership changes are faults, which a plan must schedule";

/// The keys of [`Kind::Insert`] and [`Kind::InsertTxn`] begin with it.
pub const INSERTED_PREFIX: &str = "w/";

/// All methods of the product's etcd API, as `Service/Method`.
pub fn etcd_methods() -> BTreeSet<&'static str> {
    etcd::METHODS.iter().map(|(_, method)| *method).collect()
}

/// Whether only this workload writes the key. It reads and watches all others, too.
fn is_own(key: &[u8]) -> bool {
    let prefixes = ["k", "large-", "lock-"];
    prefixes
        .iter()
        .any(|prefix| key.starts_with(prefix.as_bytes()))
}

/// As a key, the first one. As the end of a range, none.
const UNBOUNDED: Bytes = Bytes::from_static(&[0]);

/// Whether a range has `key`. An empty `end` means only the key `start`.
fn contains(start: &[u8], end: &[u8], key: &[u8]) -> bool {
    match end {
        [] => key == start,
        [0] => key >= start,
        _ => key >= start && key < end,
    }
}

/// The end of the range of all keys with a prefix.
fn prefix_end(prefix: &[u8]) -> Bytes {
    match prefix {
        [] => UNBOUNDED,
        [rest @ .., u8::MAX] => prefix_end(rest),
        [rest @ .., last] => [rest, &[last + 1]].concat().into(),
    }
}
