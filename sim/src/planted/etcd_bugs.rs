//! Planted bugs that only clients of etcd's protocol can see.
//!
//! Each changes the number of one protobuf field, so the lengths in HTTP/2 and gRPC stay right.

use super::{Bug, ClientApiBug, Injection};
use scenarios::Checker;

pub(super) static ETCD_BUGS: [Bug; 2] = [
    Bug {
        name: "etcd-stale-range",
        description: "every range of an etcd client is read as if it were serializable",
        injected_how: "client proxy: the field `limit` of such requests becomes `serializable`",
        injection: Injection::ClientApi(ClientApiBug::EtcdSerializable),
        scenarios: &["short-managers"],
        checkers: &[Checker::Linearizable],
        crash_mode: None,
    },
    Bug {
        name: "etcd-drop-delete-event",
        description: "a watcher of etcd's protocol does not receive deletions",
        injected_how: "client proxy: such events become a field that the client does not know",
        injection: Injection::ClientApi(ClientApiBug::EtcdHiddenDeletes),
        scenarios: &["short-managers"],
        checkers: &[Checker::Watches],
        crash_mode: None,
    },
];

/// Turns `limit: 1` after a key that ends with a digit into `serializable: true`.
pub(super) fn make_serializable(bytes: &mut [u8]) {
    for at in 0..bytes.len() {
        if let [b'0'..=b'9', tag @ 0x18, 1, ..] = &mut bytes[at..] {
            *tag = 0x38;
        }
    }
}

/// Moves events of the type `DELETE` from field 11 to field 12.
pub(super) fn hide_deletes(bytes: &mut [u8]) {
    for at in 0..bytes.len() {
        if let [tag @ 0x5a, _, 0x08, 1, 0x12, ..] = &mut bytes[at..] {
            *tag = 0x62;
        }
    }
}
