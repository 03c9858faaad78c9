//! The nftables rules for the planned move of a floating IP, as text. Pure.
//!
//! Each rule matches the address in a set with a timeout, so it ends even if the worker crashes.

use std::net::IpAddr;
use std::time::Duration;
use worker::floating_ip::{DRAIN_MAX, PAUSE_MAX};

const IS_SYN: &str = "tcp flags & (syn | ack) == syn";
/// Marks forwarded packets, so that two quick moves cannot make them loop.
const FORWARDED_TTL: u8 = 3;

/// The families of the tables that the rules for an address use.
pub(crate) const FAMILIES: [&str; 4] = ["inet", "netdev", "arp", "ip6"];

pub(crate) fn pause(address: IpAddr) -> String {
    let (ip, _, _) = keywords(address);
    let chain = format!(
        "chain pause {{
    type filter hook prerouting priority -300;
    {ip} daddr @address {IS_SYN} drop
  }}"
    );
    table("inet", address, PAUSE_MAX, &chain)
}

/// The previous holder, at the MAC address `to`, responds to clients directly.
pub(crate) fn forward(address: IpAddr, device: &str, from: [u8; 6], to: [u8; 6]) -> String {
    let ((ip, kind, ttl), seconds) = (keywords(address), DRAIN_MAX.as_secs());
    let [from, to] = [from, to].map(|mac| mac.map(|byte| format!("{byte:02x}")).join(":"));
    let chain = format!("set own {{ type {kind} . inet_service; flags dynamic, timeout; timeout {seconds}s; size 1048576; }}
  chain older {{
    type filter hook ingress device {device:?} priority 0;
    {ip} daddr != @address accept
    {IS_SYN} add @own {{ {ip} saddr . tcp sport }} accept
    {ip} saddr . tcp sport != @own {ip} {ttl} > {FORWARDED_TTL} {ip} {ttl} set {FORWARDED_TTL} ether saddr set {from} ether daddr set {to} fwd to {device:?}
  }}");
    table("netdev", address, DRAIN_MAX, &chain)
}

pub(crate) fn hide(address: IpAddr) -> String {
    let (family, responses) = match address {
        IpAddr::V4(_) => ("arp", "arp saddr ip @address arp operation reply"),
        IpAddr::V6(_) => ("ip6", "ip6 saddr @address icmpv6 type nd-neighbor-advert"),
    };
    let chain = format!("chain hide {{ type filter hook output priority 0; {responses} drop; }}");
    table(family, address, DRAIN_MAX, &chain)
}

pub(crate) fn name(family: &str, address: IpAddr) -> String {
    format!("table {family} floating_ip_{address}").replace(['.', ':'], "_")
}

fn table(family: &str, address: IpAddr, lifetime: Duration, body: &str) -> String {
    let (name, (_, kind, _), seconds) =
        (name(family, address), keywords(address), lifetime.as_secs());
    format!(
        "add {name}
delete {name}
{name} {{
  set address {{ type {kind}; flags timeout; elements = {{ {address} timeout {seconds}s }}; }}
  {body}
}}"
    )
}

/// The header, the type of its addresses, and its TTL field.
fn keywords(address: IpAddr) -> (&'static str, &'static str, &'static str) {
    match address {
        IpAddr::V4(_) => ("ip", "ipv4_addr", "ttl"),
        IpAddr::V6(_) => ("ip6", "ipv6_addr", "hoplimit"),
    }
}
