//! Tracks the current addresses of peers, for example after a machine has restarted with another
//! address.
//!
//! This node tries the recorded address first, then the one in its own configuration. After the
//! handshake the peer advertises its addresses. An incoming connection alone never changes a peer's
//! address: a copy of a peer's data directory has the same id and incarnation, and would vote in
//! the peer's place. Only a peer that is configured to announce its address is also tried there,
//! last. That needs no quorum, which may depend on this very peer.

use super::PeerAddress;
use base::feature_level::Release;
use base::sync::lock;
use base::types::NodeId;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

/// The addresses that a node advertises; empty where there is none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Addresses {
    /// Peer address, `host:port`.
    pub peer: String,
    /// HTTP address, `host:port`.
    pub http: String,
    /// Address for clients of etcd, `host:port`.
    pub etcd: String,
}

/// What a peer says about itself in the handshake.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Greeting {
    pub(super) addresses: Addresses,
    pub(super) release: Release,
}

#[derive(Default)]
struct PeerEntry {
    /// The address of the last successful handshake.
    found: String,
    /// The addresses that the peer advertised there.
    advertised: Addresses,
    /// The address to which the peer says that it has moved.
    announced: String,
    /// The peer's program; none while it is not connected, because it may return with another one.
    release: Option<Release>,
    /// Why the last attempt to connect was refused, by the peer or by this node.
    refusal: Option<String>,
}

/// The current addresses of all peers.
#[derive(Default)]
pub(super) struct AddressBook(Mutex<BTreeMap<NodeId, PeerEntry>>);

impl AddressBook {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, PeerEntry>> {
        lock(&self.0)
    }

    /// The addresses to try for `id`, in this order.
    pub(super) fn candidates(&self, id: NodeId, address: &PeerAddress) -> Vec<String> {
        let book = self.lock();
        let found = book.get(&id).map_or("", |entry| &entry.found);
        let announced = book.get(&id).map_or("", |entry| &entry.announced);
        let mut all: Vec<String> = Vec::new();
        for at in [found, &address.peer, &address.listed, announced] {
            if !at.is_empty() && !all.iter().any(|known| known == at) {
                all.push(at.to_owned());
            }
        }
        all
    }

    pub(super) fn announce(&self, id: NodeId, address: &str) {
        address.clone_into(&mut self.lock().entry(id).or_default().announced);
    }

    /// Stores that `id` was reached at `found`, and its greeting.
    pub(super) fn record(&self, id: NodeId, found: &str, greeting: Greeting) {
        let mut book = self.lock();
        let entry = book.entry(id).or_default();
        found.clone_into(&mut entry.found);
        entry.advertised = greeting.addresses;
        entry.release = Some(greeting.release);
        entry.refusal = None;
    }

    /// Handles the end of the connection to `id`.
    pub(super) fn disconnected(&self, id: NodeId) {
        if let Some(entry) = self.lock().get_mut(&id) {
            entry.release = None;
        }
    }

    /// Stores the result of a failed attempt to connect to `id`.
    pub(super) fn failed(&self, id: NodeId, refusal: Option<String>) {
        let mut book = self.lock();
        let entry = book.entry(id).or_default();
        entry.refusal = refusal;
        // It may be from a connection for requests or snapshots, whose end is not reported.
        entry.release = None;
    }

    /// Why peers cannot be connected to although they are reached.
    pub(super) fn refusals(&self) -> BTreeMap<NodeId, String> {
        let book = self.lock();
        let refused = book.iter();
        refused
            .filter_map(|(id, entry)| Some((*id, entry.refusal.clone()?)))
            .collect()
    }

    /// The programs of the connected peers.
    pub(super) fn releases(&self) -> BTreeMap<NodeId, Release> {
        let book = self.lock();
        let known = book.iter();
        known
            .filter_map(|(id, entry)| Some((*id, entry.release.clone()?)))
            .collect()
    }

    /// The address at which `id` was last reached.
    pub(super) fn found(&self, id: NodeId) -> String {
        let book = self.lock();
        book.get(&id)
            .map(|entry| entry.found.clone())
            .unwrap_or_default()
    }

    /// Advertised addresses of the peers that were last reached there.
    pub(super) fn confirmed(&self) -> BTreeMap<NodeId, Addresses> {
        let book = self.lock();
        let confirmed = book
            .iter()
            .filter(|(_, entry)| entry.found == entry.advertised.peer);
        confirmed
            .map(|(id, entry)| (*id, entry.advertised.clone()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::types::Incarnation;

    const PEER: NodeId = NodeId(2);

    fn greeting(peer: &str) -> Greeting {
        Greeting {
            addresses: addresses(peer),
            release: Release::own(3),
        }
    }

    fn addresses(peer: &str) -> Addresses {
        Addresses {
            peer: peer.to_owned(),
            http: "http".to_owned(),
            etcd: String::new(),
        }
    }

    #[test]
    fn addresses_are_tried_from_last_working_to_recorded_to_listed() {
        let book = AddressBook::default();
        let address = PeerAddress {
            name: "n2".to_owned(),
            peer: "old".to_owned(),
            listed: "listed".to_owned(),
            incarnation: Incarnation(1),
        };
        assert_eq!(book.candidates(PEER, &address), ["old", "listed"]);
        book.record(PEER, "listed", greeting("listed"));
        assert_eq!(book.candidates(PEER, &address), ["listed", "old"]);
        assert_eq!(book.confirmed(), [(PEER, addresses("listed"))].into());
    }

    #[test]
    fn unreachable_advertised_address_is_not_confirmed() {
        let book = AddressBook::default();
        book.record(PEER, "old", greeting("misspelt"));
        assert!(book.confirmed().is_empty());
    }

    #[test]
    fn a_refusal_is_known_until_the_next_attempt() {
        let book = AddressBook::default();
        book.failed(PEER, Some("expired".to_owned()));
        assert_eq!(book.refusals(), [(PEER, "expired".to_owned())].into());
        book.record(PEER, "old", greeting("old"));
        assert!(book.refusals().is_empty());
    }

    #[test]
    fn the_program_of_a_disconnected_peer_is_unknown() {
        let book = AddressBook::default();
        book.record(PEER, "old", greeting("old"));
        assert_eq!(book.releases(), [(PEER, Release::own(3))].into());
        book.disconnected(PEER);
        assert!(book.releases().is_empty());
        book.record(PEER, "old", greeting("old"));
        book.failed(PEER, None);
        assert!(book.releases().is_empty());
    }
}
