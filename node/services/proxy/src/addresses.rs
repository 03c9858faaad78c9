//! Counts connections or calls by the address of their client.

use base::sync::lock;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex};

/// Clones share the counts.
#[derive(Clone, Default)]
pub struct Addresses(Arc<Mutex<BTreeMap<IpAddr, usize>>>);

/// Counts for its address until it is dropped.
pub struct AddressGuard(Addresses, IpAddr);

/// What the client at `host:port` counts as. A machine with IPv6 can choose the last 64 bits.
pub(crate) fn client_of(peer: &str) -> Option<IpAddr> {
    Some(match peer.parse::<SocketAddr>().ok()?.ip().to_canonical() {
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64).into(),
        ip => ip,
    })
}

impl Addresses {
    /// None if `address` has `most` already.
    pub fn add(&self, address: IpAddr, most: usize) -> Option<AddressGuard> {
        let mut counts = lock(&self.0);
        let count = counts.get(&address).map_or(1, |count| count + 1);
        (count <= most).then(|| {
            counts.insert(address, count);
            AddressGuard(self.clone(), address)
        })
    }
}

impl Drop for AddressGuard {
    fn drop(&mut self) {
        let mut counts = lock(&self.0.0);
        if let Some(count @ 2..) = counts.remove(&self.1) {
            counts.insert(self.1, count - 1);
        }
    }
}

#[test]
fn a_network_of_ipv6_is_one_client() {
    let addresses = Addresses::default();
    let add = |peer| addresses.add(client_of(peer).unwrap(), 1);
    let first = add("[2001:db8::1]:1");
    assert!(first.is_some() && add("[2001:db8::2]:1").is_none());
    assert!(add("[2001:db8:0:1::1]:1").is_some() && add("10.0.0.1:1").is_some());
    drop(first);
    assert!(lock(&addresses.0).is_empty());
}
