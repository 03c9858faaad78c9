//! The addresses of one worker, and the names that follow from them. Pure.

use ipnet::Ipv4Net;
use std::net::Ipv4Addr;
use worker::network::SUBNET_PREFIX_LEN;

/// Containers of a worker. A Linux bridge has at most 1,023 ports.
pub(crate) const CONTAINERS_MAX: u32 = 1_000;
/// Names that have an address at the same time.
pub(crate) const NAMES_MAX: u32 = 2_000;
/// Prefix length of each half of a subnet. Containers reach the second half through the gateway.
pub(crate) const HALF_PREFIX_LEN: u8 = SUBNET_PREFIX_LEN + 1;
/// Addresses in each half.
const HALF: u32 = 1 << (32 - HALF_PREFIX_LEN);
const BRIDGE_PREFIX: &str = "swb";

/// The first half has the gateway and the containers, the second one the addresses of names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Subnet(pub(crate) Ipv4Net);

impl Subnet {
    pub(crate) fn of(address: Ipv4Addr) -> Self {
        Subnet(Ipv4Net::new_assert(address, SUBNET_PREFIX_LEN).trunc())
    }

    /// All subnets of a range. Workers begin at different ones, so that each one finds its subnet
    /// free after a reboot.
    pub(crate) fn all(range: Ipv4Net, worker: u64) -> Vec<Self> {
        let subnets = range.subnets(SUBNET_PREFIX_LEN).into_iter().flatten();
        let mut all: Vec<Self> = subnets.map(Subnet).collect();
        let first = worker as usize % all.len().max(1);
        all.rotate_left(first);
        all
    }

    /// None if the interface is no bridge of a worker.
    pub(crate) fn of_bridge(name: &str) -> Option<Self> {
        let number = u32::from_str_radix(name.strip_prefix(BRIDGE_PREFIX)?, 16).ok()?;
        Some(Subnet::of(number.into())).filter(|subnet| subnet.bridge() == name)
    }

    pub(crate) fn bridge(self) -> String {
        format!("{BRIDGE_PREFIX}{:08x}", self.at(0).to_bits())
    }

    /// Name of its nftables tables, in the families `ip` and `bridge`.
    pub(crate) fn table(self) -> String {
        format!("seaworthy_{}", self.bridge())
    }

    /// The NFLOG group that gets the SYNs to its names.
    pub(crate) fn log_group(self) -> u16 {
        (self.at(0).to_bits() >> (32 - SUBNET_PREFIX_LEN)) as u16
    }

    pub(crate) fn gateway(self) -> Ipv4Addr {
        self.at(1)
    }

    pub(crate) fn container(self, number: u64) -> Ipv4Addr {
        self.at(2 + (number % u64::from(CONTAINERS_MAX)) as u32)
    }

    /// The address of the probe's namespace, after those of containers.
    pub(crate) fn probe(self) -> Ipv4Addr {
        self.at(2 + CONTAINERS_MAX)
    }

    pub(crate) fn names(self) -> Ipv4Net {
        Ipv4Net::new_assert(self.at(HALF), HALF_PREFIX_LEN)
    }

    pub(crate) fn name(self, number: usize) -> Ipv4Addr {
        self.at(HALF + 1 + number as u32)
    }

    /// The inverse of [`Subnet::name`].
    pub(crate) fn name_number(self, address: Ipv4Addr) -> Option<usize> {
        Some(address.to_bits().checked_sub(self.name(0).to_bits())? as usize)
    }

    pub(crate) fn overlaps(self, other: Ipv4Net) -> bool {
        self.0.contains(&other) || other.contains(&self.0)
    }

    fn at(self, offset: u32) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.0.network().to_bits() + offset)
    }
}

/// The interface of the machine that leads to a container.
pub(crate) fn veth(address: Ipv4Addr) -> String {
    format!("swv{:08x}", address.to_bits())
}

/// An address always has the same MAC address, so ARP caches stay valid across restarts.
pub(crate) fn mac(address: Ipv4Addr) -> String {
    let [a, b, c, d] = address.octets();
    format!("02:53:{a:02x}:{b:02x}:{c:02x}:{d:02x}")
}
