//! The nftables tables of a worker, as text. Pure. They contain only numbers and addresses: no text
//! of a specification gets here.

use crate::sockets::{DNS_PORT, PROXY_PORT};
use crate::subnet::{Subnet, mac, veth};
use proxy::machine_probe::SOURCE_PORTS;
use rt::real::container_mark::CONTAINER_TTL;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

/// A port of the machine, with the address of its container.
pub(crate) type Forward = (u16, Ipv4Addr);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rules {
    pub(crate) subnet: Subnet,
    pub(crate) containers: Vec<Ipv4Addr>,
    /// The containers of each network.
    pub(crate) networks: BTreeMap<String, Vec<Ipv4Addr>>,
    /// The containers that reach nothing but their networks.
    pub(crate) internal: Vec<Ipv4Addr>,
    /// Where `host_ports` answer. None: only through the proxy.
    pub(crate) publish: Option<Ipv4Addr>,
    pub(crate) host_ports: Vec<Forward>,
}

impl Rules {
    /// One transaction that replaces all rules. Open connections keep their translation.
    pub(crate) fn script(&self) -> String {
        self.bridge_table() + &self.ip_table()
    }

    /// Containers have raw sockets. Each one may send only IPv4 and ARP, from its own addresses.
    /// Frames pass only within a network, and never to the loopback addresses of a neighbour.
    ///
    /// The replies of a forwarded name need conntrack, which sees bridged frames only with
    /// `br_netfilter`. If the chain `guard` has not set their TTL, they are routed instead.
    fn bridge_table(&self) -> String {
        let set = |element: fn(Ipv4Addr) -> String| {
            Vec::from_iter(self.containers.iter().copied().map(element)).join(", ")
        };
        let ports = set(|own| format!("{:?}", veth(own)));
        let sources = set(|own| format!("{:?} . {} . {own}", veth(own), mac(own)));
        let rules = if self.containers.is_empty() {
            String::new()
        } else {
            format!(
                "ip daddr != 127.0.0.0/8 iifname . ether saddr . ip saddr {{ {sources} }} accept
    iifname . ether saddr . arp saddr ip {{ {sources} }} accept
    iifname {{ {ports} }} drop"
            )
        };
        let (chains, mut neighbours) =
            self.within_networks("iifname", "oifname", |own| format!("{:?}", veth(own)));
        let mut untracked = String::new();
        if !self.containers.is_empty() {
            let (own, gateway) = (self.subnet.0, mac(self.subnet.gateway()));
            untracked = format!(
                "ip ttl != {CONTAINER_TTL} ip protocol tcp ip daddr {own} iifname {{ {ports} }} \
                 meta pkttype set host ether daddr set {gateway}"
            );
            neighbours += &format!("    iifname {{ {ports} }} drop");
        }
        let table = self.subnet.table();
        format!(
            "add table bridge {table}
flush table bridge {table}
table bridge {table} {{
{chains}  chain sources {{
    type filter hook prerouting priority -300;
    {rules}
  }}
  chain untracked {{
    type filter hook prerouting priority 100;
    {untracked}
  }}
  chain neighbours {{
    type filter hook forward priority 0;
{neighbours}
  }}
}}
"
        )
    }

    /// Accepts what passes between containers that share a network. Returns chains, and the rule
    /// that jumps to them.
    ///
    /// A packet takes two lookups, however many networks there are. Containers with the same
    /// networks share a chain, so the rules do not grow with the square of a network's size.
    fn within_networks(
        &self,
        from: &str,
        to: &str,
        element: fn(Ipv4Addr) -> String,
    ) -> (String, String) {
        let mut networks_of: BTreeMap<Ipv4Addr, BTreeSet<&String>> = BTreeMap::new();
        for (name, members) in &self.networks {
            for member in members {
                networks_of.entry(*member).or_default().insert(name);
            }
        }
        let mut senders: BTreeMap<BTreeSet<&String>, Vec<Ipv4Addr>> = BTreeMap::new();
        for (container, networks) in networks_of {
            senders.entry(networks).or_default().push(container);
        }

        let mut chains = String::new();
        let mut jumps = Vec::new();
        for (number, (networks, containers)) in senders.into_iter().enumerate() {
            let peers = networks.into_iter().flat_map(|name| &self.networks[name]);
            let peers = BTreeSet::from_iter(peers.copied().map(element));
            let peers = Vec::from_iter(peers).join(", ");
            chains += &format!("  chain peers_{number} {{\n    {to} {{ {peers} }} accept\n  }}\n");

            let jump = |container| format!("{} : jump peers_{number}", element(container));
            jumps.extend(containers.into_iter().map(jump));
        }

        if jumps.is_empty() {
            return (chains, String::new());
        }
        let rule = format!("    {from} vmap {{ {} }}\n", jumps.join(", "));
        (chains, rule)
    }

    /// Networks are checked here, too: a container can send to a neighbour through the gateway.
    /// The TTL tells the nodes of all machines that a connection comes from a container. Every
    /// packet passes `guard`, so its common case comes first, and addresses before set lookups.
    ///
    /// The first SYN to a name in `forwarded` goes to its container. A repeated one is found in
    /// `connecting`, and goes to the proxy, which waits for a task. A container's refusal gets a
    /// wrong acknowledgment number, so the client ignores it and repeats its SYN at once. Invalid
    /// packets are not translated, and would make their receiver reset the connection.
    ///
    /// No container leaves the machine with a source port of its probes, which would then fail.
    fn ip_table(&self) -> String {
        let subnet = self.subnet;
        let (table, bridge, gateway) = (subnet.table(), subnet.bridge(), subnet.gateway());
        let (own, names, group) = (subnet.0, subnet.names(), subnet.log_group());
        let (chains, neighbours) =
            self.within_networks("ip saddr", "ip daddr", |own| own.to_string());
        let internal = Vec::from_iter(self.internal.iter().map(Ipv4Addr::to_string)).join(", ");
        let internal = if internal.is_empty() {
            String::new()
        } else {
            format!("ip saddr {{ {internal} }} jump internal")
        };
        let probe = subnet.probe();
        let outgoing = format!(r#"ip saddr {own} ip daddr != {own} oifname != "{bridge}""#);
        let (first_probe_port, last_probe_port) = (SOURCE_PORTS.start, SOURCE_PORTS.end - 1);
        let syn = "ip saddr . tcp sport . ip daddr";
        let both = "meta l4proto { tcp, udp } th";
        let host_ports = match self.publish {
            Some(Ipv4Addr::UNSPECIFIED) => dnat(both, &self.host_ports),
            Some(address) => dnat(&format!("ip daddr {address} {both}"), &self.host_ports),
            None => String::new(),
        };
        format!(
            r#"add table ip {table}
flush table ip {table}
table ip {table} {{
  map forwarded {{ type ipv4_addr : ipv4_addr; }}
  set own_names {{ type ipv4_addr . ipv4_addr; }}
  set connecting {{ type ipv4_addr . inet_service . ipv4_addr; flags dynamic, timeout; timeout 12s; size 131072; }}
  set throttled {{ type ipv4_addr; flags timeout; timeout 30s; }}
{chains}  chain connect {{
    {syn} != @connecting add @connecting {{ {syn} }} ip saddr . ip daddr != @own_names dnat to ip daddr map @forwarded
    log group {group} queue-threshold 1 drop
  }}
  chain handshake {{
    tcp flags & rst == rst tcp ackseq set 0
    tcp flags & (syn | ack) == syn | ack log group {group} delete @connecting {{ ip daddr . tcp dport . ct original ip daddr }}
  }}
  chain internal {{
    ct direction reply accept
    ip daddr {gateway} {both} dport {{ {DNS_PORT}, {PROXY_PORT} }} accept
    ip daddr {gateway} meta l4proto icmp accept
    reject
  }}
  chain host_ports {{
{host_ports}
  }}
  chain guard {{
    type filter hook prerouting priority -300;
    ip saddr {own} iifname "{bridge}" ip daddr != 127.0.0.0/8 ip protocol tcp ip ttl set {CONTAINER_TTL} accept
    ip daddr 127.0.0.0/8 iifname "{bridge}" drop
    iifname "{bridge}" ip saddr != {own} drop
    ip daddr {own} iifname != {{ "{bridge}", "lo" }} drop
    ip saddr {own} iifname != {{ "{bridge}", "lo" }} drop
  }}
  chain names {{
    ip daddr {gateway} {both} dport 53 dnat to {gateway}:{DNS_PORT}
    ip daddr {names} meta l4proto {{ tcp, udp }} dnat to {gateway}:{PROXY_PORT}
    ip daddr {names} meta l4proto icmp dnat to {gateway}
  }}
  chain prerouting {{
    type nat hook prerouting priority -100;
    ip daddr {names} tcp flags & (syn | ack) == syn jump connect
    jump names
    iifname "{bridge}" return
    ip daddr 127.0.0.0/8 return
    fib daddr type local jump host_ports
  }}
  chain output {{
    type nat hook output priority -100;
    ip daddr {names} delete @connecting {{ {syn} }}
    jump names
    ip daddr 127.0.0.0/8 return
    fib daddr type local jump host_ports
  }}
  chain forward {{
    type filter hook forward priority 0;
    ip daddr {names} reject
    ct state new ip saddr @throttled drop
    ct state invalid iifname "{bridge}" oifname "{bridge}" ip protocol tcp drop
    ct status & (dnat | assured) == dnat ct direction reply ct original ip daddr {names} jump handshake
{neighbours}
    iifname "{bridge}" oifname "{bridge}" drop
    {internal}
  }}
  chain probe {{
    type filter hook forward priority 2147483647;
    ip saddr {probe} reject with icmp type prot-unreachable
  }}
  chain input {{
    type filter hook input priority 0;
    ct state new ip saddr @throttled drop
    {internal}
  }}
  chain postrouting {{
    type nat hook postrouting priority 100;
    {outgoing} tcp sport {first_probe_port}-{last_probe_port} masquerade to :1024-65535
    {outgoing} masquerade
  }}
}}
"#
        )
    }
}

/// One transaction that sets which addresses of names lead to which containers. A container reaches
/// itself through the proxy: it would drop a packet from its own address.
pub(crate) fn forward_names(subnet: Subnet, targets: &[(Ipv4Addr, Ipv4Addr)]) -> String {
    let table = subnet.table();
    let mut script = format!("flush map ip {table} forwarded\nflush set ip {table} own_names\n");
    for (name, container) in targets {
        script += &format!("add element ip {table} forwarded {{ {name} : {container} }}\n");
        script += &format!("add element ip {table} own_names {{ {container} . {name} }}\n");
    }
    script
}

/// One transaction that sets which containers cannot open connections. That ends by itself if the
/// worker dies.
pub(crate) fn throttle<'a>(subnet: Subnet, all: impl Iterator<Item = &'a Ipv4Addr>) -> String {
    let table = subnet.table();
    let mut script = format!("flush set ip {table} throttled\n");
    for container in all {
        script += &format!("add element ip {table} throttled {{ {container} }}\n");
    }
    script
}

fn dnat(matching: &str, forwards: &[Forward]) -> String {
    let rule = |(port, address): &Forward| {
        format!("    {matching} dport {port} dnat to {address}:{port}\n")
    };
    forwards.iter().map(rule).collect()
}

/// The table in the namespace of a container. Configurations of nginx and HAProxy name Docker's
/// name server, 127.0.0.11.
pub(crate) fn docker_resolver(own: Ipv4Addr) -> String {
    let gateway = Subnet::of(own).gateway();
    format!(
        "table ip seaworthy {{
  chain output {{
    type nat hook output priority -100;
    ip daddr 127.0.0.11 meta l4proto {{ tcp, udp }} th dport 53 dnat to {gateway}
  }}
  chain postrouting {{
    type nat hook postrouting priority 100;
    ip saddr 127.0.0.0/8 ip daddr {gateway} snat to {own}
  }}
}}
"
    )
}

/// Containers need IP forwarding. This table keeps a machine that had none from routing between
/// the interfaces that it has. Bridges that other programs create later are not affected.
pub(crate) fn no_routing(interfaces: &[u32]) -> String {
    let all: Vec<String> = interfaces.iter().map(u32::to_string).collect();
    let all = all.join(", ");
    format!(
        "add table ip seaworthy
flush table ip seaworthy
table ip seaworthy {{
  chain forward {{
    type filter hook forward priority 0;
    meta iifkind \"bridge\" meta oifkind \"bridge\" return
    iif {{ {all} }} oif {{ {all} }} drop
  }}
}}
"
    )
}
