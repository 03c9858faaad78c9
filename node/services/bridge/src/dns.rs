//! DNS messages and `resolv.conf`. Pure.

use proxy::table::DOMAIN;
use simple_dns::rdata::RData;
use simple_dns::{CLASS, OPCODE, Packet, PacketFlag, QTYPE, Question, RCODE, ResourceRecord, TYPE};
use std::net::{IpAddr, Ipv4Addr};

/// How long clients may keep an answer, seconds.
const TTL_S: u32 = 5;
/// Name servers of the machine that are used, as by the C library.
const SERVERS_MAX: usize = 3;
/// Longer queries are not parsed.
pub(crate) const QUERY_BYTES_MAX: usize = 1_500;
/// The longest response that every client takes over UDP.
const DATAGRAM_BYTES_MAX: usize = 512;
/// An address in a response, with its compressed name.
const ANSWER_BYTES: usize = 16;
/// Between a stack and [`DOMAIN`], in the search domain of a task without an image.
const STACKS: &str = ".stack";

/// A query with one question.
pub struct Query {
    id: u16,
    wants_recursion: bool,
    question: Question<'static>,
}

impl Query {
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        if bytes.len() > QUERY_BYTES_MAX || bytes.get(4..6)? != [0, 1] {
            return None;
        }
        // No response depends on further records, so the parser does not get them.
        let mut bytes = bytes.to_vec();
        bytes.get_mut(6..12)?.fill(0);
        let mut packet = Packet::parse(&bytes).ok()?;
        let is_query =
            !packet.has_flags(PacketFlag::RESPONSE) && packet.opcode() == OPCODE::StandardQuery;
        is_query.then_some(Query {
            id: packet.id(),
            wants_recursion: packet.has_flags(PacketFlag::RECURSION_DESIRED),
            question: packet.questions.pop()?.into_owned(),
        })
    }

    pub fn name(&self) -> String {
        let labels = self.question.qname.as_bytes();
        labels
            .map(String::from_utf8_lossy)
            .collect::<Vec<_>>()
            .join(".")
    }

    /// The response for a name that has these addresses and no other records; a failure without
    /// any.
    pub fn respond(&self, addresses: impl IntoIterator<Item = Ipv4Addr>) -> Option<Vec<u8>> {
        let (question, mut response) = (&self.question, self.reply());
        let answers = Vec::from_iter(addresses.into_iter().map(|address| {
            let (name, data) = (question.qname.clone(), RData::A(address.into()));
            ResourceRecord::new(name, CLASS::IN, TTL_S, data)
        }));
        if answers.is_empty() {
            *response.rcode_mut() = RCODE::ServerFailure;
        } else if matches!(question.qtype, QTYPE::TYPE(TYPE::A) | QTYPE::ANY) {
            response.answers = answers;
        }
        response.build_bytes_vec_compressed().ok()
    }

    /// The response for a name that does not exist.
    pub fn deny(&self) -> Option<Vec<u8>> {
        let mut response = self.reply();
        *response.rcode_mut() = RCODE::NameError;
        response.build_bytes_vec_compressed().ok()
    }

    fn reply(&self) -> Packet<'static> {
        let mut response = Packet::new_reply(self.id);
        response.set_flags(PacketFlag::RECURSION_AVAILABLE);
        if self.wants_recursion {
            response.set_flags(PacketFlag::RECURSION_DESIRED);
        }
        response.questions.push(self.question.clone());
        response
    }
}

/// Shortens a result of [`Query::respond`] for UDP. The client then asks again with TCP.
pub(crate) fn truncate(response: Vec<u8>) -> Vec<u8> {
    let shorten = || {
        let excess = response.len().checked_sub(DATAGRAM_BYTES_MAX + 1)? + 1;
        let mut packet = Packet::parse(&response).ok()?;
        let kept = packet
            .answers
            .len()
            .saturating_sub(excess.div_ceil(ANSWER_BYTES));
        packet.answers.truncate(kept);
        packet.set_flags(PacketFlag::TRUNCATION);
        packet.build_bytes_vec_compressed().ok()
    };
    shorten().unwrap_or(response)
}

/// Whether the next server should be asked: this one has failed or refused.
pub(crate) fn is_failure(response: &[u8]) -> bool {
    response
        .get(3)
        .is_none_or(|flags| matches!(flags & 0xf, 2 | 5))
}

/// The name servers in the machine's `resolv.conf`.
pub(crate) fn servers(machine: &str) -> Vec<IpAddr> {
    let server = |line: &str| {
        line.strip_prefix("nameserver")?
            .split_whitespace()
            .next()?
            .parse()
            .ok()
    };
    let servers: Vec<IpAddr> = machine
        .lines()
        .filter_map(server)
        .take(SERVERS_MAX)
        .collect();
    if servers.is_empty() {
        vec![Ipv4Addr::LOCALHOST.into()]
    } else {
        servers
    }
}

/// The `resolv.conf` of containers. With `ndots:0`, `db` is tried before the search domains.
pub(crate) fn resolv_conf(machine: &str, gateway: Ipv4Addr) -> String {
    format!(
        "nameserver {gateway}\noptions ndots:0\n{}\n",
        search_line(machine)
    )
}

/// The `resolv.conf` of a task without an image. With `ndots:2`, `2.db` gets the search domain too.
pub(crate) fn command_resolv_conf(machine: &str, gateway: Ipv4Addr, stack: Option<&str>) -> String {
    let own = match stack {
        Some(stack) => format!("{stack}{STACKS}{DOMAIN}"),
        None => DOMAIN[1..].to_owned(),
    };
    let mut domains = vec![own.as_str()];
    domains.extend(search_line(machine).split_whitespace().skip(1));
    format!(
        "nameserver {gateway}\noptions ndots:2\nsearch {}\n",
        domains.join(" ")
    )
}

/// Splits a name in lower case that has one of these search domains.
pub fn name_and_stack(full: &str) -> Option<(&str, Option<&str>)> {
    let name = full.strip_suffix(DOMAIN)?;
    let both = name
        .strip_suffix(STACKS)
        .and_then(|rest| rest.rsplit_once('.'));
    Some(both.map_or((name, None), |(name, stack)| (name, Some(stack))))
}

fn search_line(machine: &str) -> &str {
    let is_search = |line: &&str| line.starts_with("search") || line.starts_with("domain");
    machine.lines().rfind(is_search).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// The address of `2.Web`, with EDNS.
    const QUERY: &[u8] =
        b"\0\x07\x01\0\0\x01\0\0\0\0\0\x01\x012\x03Web\0\0\x01\0\x01\0\0\x29\x10\0\0\0\0\0\0\0";

    #[test]
    fn a_name_has_one_address_and_no_other_records() {
        for (kind, answers) in [(1, 1), (28, 0), (65, 0)] {
            let mut bytes = QUERY.to_vec();
            bytes[20] = kind;
            let query = Query::parse(&bytes).unwrap();
            assert_eq!(query.name(), "2.Web");
            assert!(is_failure(&query.respond(None).unwrap()));
            let response = query.respond(Some(Ipv4Addr::LOCALHOST)).unwrap();
            let packet = Packet::parse(&response).unwrap();
            assert_eq!(
                (packet.id(), packet.rcode(), packet.answers.len()),
                (7, RCODE::NoError, answers)
            );
            assert!(Query::parse(&response).is_none());
        }
    }

    #[test]
    fn many_addresses_are_truncated_for_udp() {
        for (count, kept) in [(3, 3), (30, 30), (31, 30), (256, 30)] {
            let addresses = (0..count).map(Ipv4Addr::from_bits);
            let response = truncate(Query::parse(QUERY).unwrap().respond(addresses).unwrap());
            let packet = Packet::parse(&response).unwrap();
            assert_eq!(packet.answers.len(), kept as usize);
            assert_eq!(packet.has_flags(PacketFlag::TRUNCATION), kept < count);
        }
    }

    #[test]
    fn the_search_domain_of_a_command_tells_its_stack() {
        for stack in [None, Some("shop"), Some("stack")] {
            let text = command_resolv_conf("search a.test b.test", Ipv4Addr::LOCALHOST, stack);
            let domains = Vec::from_iter(search_line(&text).split(' ').skip(1));
            assert_eq!(domains[1..], ["a.test", "b.test"]);
            for name in ["db", "2.db", "stack", "2.stack"] {
                let full = format!("{name}.{}", domains[0]);
                assert_eq!(name_and_stack(&full), Some((name, stack)));
            }
        }
        assert_eq!(name_and_stack("db.a.test"), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(5_000))]
        #[test]
        fn corrupt_queries_cause_no_panic(
            changes in prop::collection::vec((0..QUERY.len(), any::<u8>()), 1..4),
            length in 0..80usize,
        ) {
            let mut bytes = QUERY.to_vec();
            changes.into_iter().for_each(|(at, byte)| bytes[at] = byte);
            bytes.resize(length, 1);
            if let Some(query) = Query::parse(&bytes) {
                query.name();
                query.respond(Some(Ipv4Addr::LOCALHOST));
            }
        }
    }
}
