//! Validates a configuration: reports all errors and warnings together, each with advice.
//!
//! Nothing here accesses the disk or the network; whether an address can be listened on is only
//! known at startup.

use super::{Config, MemberConfig};
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

/// Severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, strum::Display)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum Level {
    /// The node does not start.
    Error,
    /// The node starts, but the setting is probably a mistake.
    Warning,
}

/// An error or a warning about the configuration.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Finding {
    pub level: Level,
    /// `file:line:column`, an environment variable, a flag, or a key.
    pub place: String,
    pub message: String,
    /// What to do.
    pub advice: String,
}

impl Finding {
    pub fn error(
        place: impl Into<String>,
        message: impl Into<String>,
        advice: impl Into<String>,
    ) -> Self {
        Finding {
            level: Level::Error,
            place: place.into(),
            message: message.into(),
            advice: advice.into(),
        }
    }

    pub fn warning(
        place: impl Into<String>,
        message: impl Into<String>,
        advice: impl Into<String>,
    ) -> Self {
        Finding {
            level: Level::Warning,
            ..Finding::error(place, message, advice)
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}: {}: {}", self.level, self.place, self.message)?;
        if !self.advice.is_empty() {
            write!(out, "\n  {}", self.advice)?;
        }
        Ok(())
    }
}

/// Longest name of a node, bytes: it must fit into a DNS label.
const NAME_BYTES_MAX: usize = 63;
/// Largest value that always fits into a frame between peers, bytes.
const VALUE_BYTES_CEILING: usize = 16 << 20;
/// More members than this cause a warning: every write waits for a majority of the disks.
const MEMBERS_RECOMMENDED_MAX: usize = 7;
/// Shortest allowed `workers.down_after_ms`. Workers then send a heartbeat every 200 ms; anything
/// shorter cannot be distinguished from a lost packet or a pause of the machine.
const DOWN_AFTER_MS_MIN: u64 = 1_000;
/// Shorter times cause a warning: they do not cover an election and a short network interruption.
const DOWN_AFTER_MS_RECOMMENDED_MIN: u64 = 10_000;
/// Longest allowed `workers.down_after_ms`.
const DOWN_AFTER_MS_MAX: u64 = 3_600_000;
/// Less free space causes a warning: four segments are needed to take a snapshot and compact the
/// log.
const DISK_LOW_BYTES_RECOMMENDED_MIN: u64 = 64 << 20;

impl Config {
    /// All errors and warnings, errors first.
    pub fn validate(&self) -> Vec<Finding> {
        let mut found = Vec::new();
        self.check_names(&mut found);
        self.check_listen(&mut found);
        self.listen.check_kafka_listeners(&mut found);
        self.client_tls.check(&mut found);
        self.check_members(&mut found);
        self.check_count(&mut found);
        self.check_zone(&mut found);
        self.check_limits(&mut found);
        self.limits.check_requests(&mut found);
        self.check_storage(&mut found);
        self.check_topics(&mut found);
        self.check_workers(&mut found);
        self.site.check(&mut found);
        found.sort_by_key(|finding| finding.level);
        found
    }

    fn check_names(&self, found: &mut Vec<Finding>) {
        check_name("name", &self.name, found);
        if self.data_dir.as_os_str().is_empty() {
            found.push(Finding::error(
                "data_dir",
                "no data directory is set",
                "set a directory on a local disk, for example data_dir = \"/var/lib/seaworthy\"",
            ));
        }
        if self.log.filter.trim().is_empty() {
            found.push(Finding::error(
                "log.filter",
                "the log filter is empty",
                "use a level such as \"info\"",
            ));
        }
    }

    fn check_zone(&self, found: &mut Vec<Finding>) {
        let Some(zone) = &self.cluster.zone else {
            return;
        };
        check_name_of("zone", "cluster.zone", zone, found);
        if self.listen.kafka.is_none() {
            found.push(Finding::error(
                "cluster.zone",
                "this setting applies to topic replicas, but Kafka is not enabled on this manager",
                "set listen.kafka, or remove it",
            ));
        }
    }

    fn check_listen(&self, found: &mut Vec<Finding>) {
        let listen = &self.listen;
        check_address("listen.http", &listen.http, found);
        check_address("listen.peer", &listen.peer, found);
        for (key, address) in [
            ("listen.advertise_http", &listen.advertise_http),
            ("listen.advertise_peer", &listen.advertise_peer),
            ("listen.advertise_kafka", &listen.advertise_kafka),
            ("listen.advertise_etcd", &listen.advertise_etcd),
        ] {
            if let Some(address) = address {
                check_reachable(key, address, found);
            }
        }
        let names = listen.hosts.iter().flat_map(|names| names.split(','));
        for name in names.map(str::trim) {
            if name.is_empty() || name.contains(['/', ' ', '*']) {
                found.push(Finding::error(
                    "listen.hosts",
                    format!("\"{name}\" is not a host name"),
                    "list plain names, separated by commas: \"a.example.com, b.example.com\"",
                ));
            }
        }
        if listen.http == listen.peer && port(&listen.http) != Some(0) {
            found.push(Finding::error(
                "listen.peer",
                format!("listen.http and listen.peer are both {}", listen.http),
                "use a different port for peers, for example 8101",
            ));
        }
        self.check_any_address(found);
        ClientListener {
            key: "listen.kafka",
            advertise_key: "listen.advertise_kafka",
            clients: "Kafka clients",
            example_port: 9092,
            address: &listen.kafka,
            advertised: &listen.advertise_kafka,
            others: [
                &listen.http,
                &listen.peer,
                listen.etcd.as_deref().unwrap_or(""),
            ],
        }
        .check(found);
        ClientListener {
            key: "listen.etcd",
            advertise_key: "listen.advertise_etcd",
            clients: "etcd clients",
            example_port: 2379,
            address: &listen.etcd,
            advertised: &listen.advertise_etcd,
            others: [&listen.http, &listen.peer, ""],
        }
        .check(found);
    }

    /// A node that listens on all interfaces must advertise an address.
    fn check_any_address(&self, found: &mut Vec<Finding>) {
        let alone = self.cluster.members.is_empty();
        let listed = self.own_entry().is_some();
        let advertised = self.listen.advertise_peer.is_some();
        if !alone && !listed && !advertised && is_unspecified_address(&self.listen.peer) {
            found.push(Finding::error(
                "listen.advertise_peer",
                format!(
                    "the node listens on {}, which other nodes cannot connect to",
                    self.listen.peer
                ),
                "set listen.advertise_peer (and advertise_http) to an address that other nodes can reach",
            ));
        }
    }

    pub(super) fn own_entry(&self) -> Option<&MemberConfig> {
        self.cluster
            .members
            .iter()
            .find(|member| member.name == self.name)
    }

    fn check_members(&self, found: &mut Vec<Finding>) {
        let members = &self.cluster.members;
        let mut seen: BTreeMap<String, String> = BTreeMap::new();
        for (at, member) in members.iter().enumerate() {
            let place = format!("cluster.members[{at}]");
            check_name(&format!("{place}.name"), &member.name, found);
            check_reachable(&format!("{place}.peer"), &member.peer, found);
            check_reachable(&format!("{place}.http"), &member.http, found);
            for (kind, text) in [
                ("name", &member.name),
                ("address", &member.peer),
                ("address", &member.http),
            ] {
                if let Some(first) = seen.insert(format!("{kind} {text}"), place.clone()) {
                    found.push(Finding::error(
                        &place,
                        format!("the {kind} {text} is already used in {first}"),
                        "names and addresses of members must be unique",
                    ));
                }
            }
        }
        self.check_token(found);
        self.check_own_entry(found);
    }

    fn check_token(&self, found: &mut Vec<Finding>) {
        let cluster = &self.cluster;
        let (token, file) = (cluster.token.is_some(), cluster.token_file.is_some());
        if token && file {
            found.push(Finding::error(
                "cluster.token_file",
                "the token is set twice: as text and as a file",
                "remove one of cluster.token and cluster.token_file",
            ));
        }
        if (token || file) && !cluster.join {
            let key = if token {
                "cluster.token"
            } else {
                "cluster.token_file"
            };
            found.push(Finding::error(
                key,
                "a token is only used to join a cluster, but cluster.join is false",
                "set cluster.join = true (--join), or remove the token",
            ));
        }
    }

    fn check_own_entry(&self, found: &mut Vec<Finding>) {
        let cluster = &self.cluster;
        if cluster.join && cluster.members.is_empty() {
            found.push(Finding::error(
                "cluster.members",
                "cluster.join is true, but no member of the cluster is listed",
                "list at least one member of the cluster to join, preferably all",
            ));
        }
        if cluster.members.is_empty() || cluster.join {
            return;
        }
        let Some(own) = self.own_entry() else {
            found.push(Finding::error(
                "cluster.members",
                format!(
                    "this node, \"{}\", is not in the list of members",
                    self.name
                ),
                "add it to the list, correct `name`, or set cluster.join = true",
            ));
            return;
        };
        let listeners = [
            (
                "peer",
                &own.peer,
                &self.listen.peer,
                &self.listen.advertise_peer,
            ),
            (
                "http",
                &own.http,
                &self.listen.http,
                &self.listen.advertise_http,
            ),
        ];
        for (kind, listed, listens, advertised) in listeners {
            let same = advertised.as_ref() == Some(listed) || port(listed) == port(listens);
            if !same {
                found.push(Finding::warning(
                    format!("listen.{kind}"),
                    format!("cluster.members has {listed}, but this node listens on {listens}"),
                    "correct only with port forwarding; otherwise use the same port in both",
                ));
            }
        }
    }

    fn check_count(&self, found: &mut Vec<Finding>) {
        let count = self.cluster.members.len();
        if self.cluster.join || count < 2 {
            return;
        }
        let advice =
            "use one member, or an odd number: three tolerate one failure, five tolerate two";
        let message = if count == 2 {
            "with two members, losing either one stops the cluster".to_owned()
        } else if count.is_multiple_of(2) {
            format!(
                "{count} members tolerate no more failures than {}, and every write waits for one more",
                count - 1
            )
        } else if count > MEMBERS_RECOMMENDED_MAX {
            format!(
                "with {count} voting members every write waits for {} disks",
                count / 2 + 1
            )
        } else {
            return;
        };
        found.push(Finding::warning("cluster.members", message, advice));
    }

    fn check_limits(&self, found: &mut Vec<Finding>) {
        let limits = &self.limits;
        for (key, value) in [
            ("limits.key_bytes_max", limits.key_bytes_max),
            ("limits.value_bytes_max", limits.value_bytes_max),
            ("limits.body_bytes_max", limits.body_bytes_max),
            ("limits.range_max", limits.range_max),
            ("limits.txn_ops_max", limits.txn_ops_max),
            ("limits.connections_max", limits.connections_max),
        ] {
            if value == 0 {
                let message = "zero would reject every request";
                found.push(Finding::error(key, message, "remove it to use the default"));
            }
        }
        if limits.body_bytes_max < limits.value_bytes_max {
            found.push(Finding::error(
                "limits.body_bytes_max",
                format!(
                    "a body of {} bytes cannot contain a value of {} bytes",
                    limits.body_bytes_max, limits.value_bytes_max
                ),
                "use at least value_bytes_max, better 1.5 times that (values are sent in base64)",
            ));
        }
        if limits.value_bytes_max > VALUE_BYTES_CEILING {
            found.push(Finding::error(
                "limits.value_bytes_max",
                format!("values over {VALUE_BYTES_CEILING} bytes cannot be sent between nodes"),
                "store large objects elsewhere and store their address here",
            ));
        }
        if (1..32 << 20).contains(&limits.memory_bytes) {
            found.push(Finding::warning(
                "limits.memory_bytes",
                format!(
                    "{} bytes are enough for only a few concurrent clients",
                    limits.memory_bytes
                ),
                "use 32 MiB or more, or remove it to use a quarter of the memory",
            ));
        }
        if limits.slow_client_ms < 100 {
            found.push(Finding::warning(
                "limits.slow_client_ms",
                format!(
                    "clients are disconnected after {} ms",
                    limits.slow_client_ms
                ),
                "clients on a slow network need a second or more",
            ));
        }
    }

    fn check_storage(&self, found: &mut Vec<Finding>) {
        for (key, is_set) in [
            ("storage.remote", self.storage.remote.is_some()),
            (
                "storage.stream_bytes_max",
                self.storage.stream_bytes_max.is_some(),
            ),
        ] {
            if is_set && self.listen.kafka.is_none() {
                let message =
                    "this setting applies to topics, but Kafka is not enabled on this manager";
                found.push(Finding::error(
                    key,
                    message,
                    "set listen.kafka, or remove it",
                ));
            }
        }
        if self.storage.stream_bytes_max == Some(0) {
            found.push(Finding::error(
                "storage.stream_bytes_max",
                "zero would reject every record",
                "remove it to disable the quota",
            ));
        }
        for (key, value, least) in [
            ("storage.history_ms", self.storage.history_ms, 1_000),
            ("storage.history_bytes", self.storage.history_bytes, 1 << 20),
            ("storage.cache_bytes", self.storage.cache_bytes, 1 << 20),
        ] {
            if value.is_some_and(|value| value < least) {
                let message = format!("it must be at least {least}");
                found.push(Finding::error(key, message, "remove it to use the default"));
            }
        }
        if self.storage.snapshot_entries == Some(0) {
            found.push(Finding::error(
                "storage.snapshot_entries",
                "zero would take snapshots continuously",
                "remove it to use the default (10000)",
            ));
        }
        if self
            .storage
            .disk_low_bytes
            .is_some_and(|bytes| bytes < DISK_LOW_BYTES_RECOMMENDED_MIN)
        {
            found.push(Finding::warning(
                "storage.disk_low_bytes",
                "this may be too little space to write the snapshot that log compaction needs",
                "use at least 64 MiB (67108864)",
            ));
        }
    }

    fn check_topics(&self, found: &mut Vec<Finding>) {
        let count = self.topics.num_partitions;
        if !(1..=1_000).contains(&count) {
            found.push(Finding::error(
                "topics.num_partitions",
                format!("{count} partitions cannot be the default for new topics"),
                "set 1 to 1000",
            ));
        }
    }

    fn check_workers(&self, found: &mut Vec<Finding>) {
        let Some(ms) = self.workers.down_after_ms else {
            return;
        };
        if ms < DOWN_AFTER_MS_MIN {
            found.push(Finding::error(
                "workers.down_after_ms",
                format!("{ms} ms without contact cannot be distinguished from a slow network"),
                "remove it to use the default (30000), or set at least 1000",
            ));
        } else if ms < DOWN_AFTER_MS_RECOMMENDED_MIN {
            found.push(Finding::warning(
                "workers.down_after_ms",
                format!("a worker that is only slow for {ms} ms loses its tasks"),
                "10000 or more covers an election and a short network interruption",
            ));
        } else if ms > DOWN_AFTER_MS_MAX {
            found.push(Finding::error(
                "workers.down_after_ms",
                format!(
                    "{ms} ms is more than an hour: the tasks of a failed worker would not be \
                     rescheduled until then"
                ),
                "remove it to use the default (30000)",
            ));
        }
    }
}

/// The settings of an optional listener whose protocol tells clients where to connect.
struct ClientListener<'a> {
    key: &'static str,
    advertise_key: &'static str,
    clients: &'static str,
    example_port: u16,
    address: &'a Option<String>,
    advertised: &'a Option<String>,
    /// Addresses of other listeners.
    others: [&'a str; 3],
}

impl ClientListener<'_> {
    fn check(&self, found: &mut Vec<Finding>) {
        let (clients, port_hint) = (self.clients, self.example_port);
        let Some(address) = self.address else {
            if self.advertised.is_some() {
                found.push(Finding::error(
                    self.advertise_key,
                    format!("there is no listener for {clients}"),
                    format!("set {}, for example to \"10.0.0.1:{port_hint}\"", self.key),
                ));
            }
            return;
        };
        check_address(self.key, address, found);
        if is_unspecified_address(address) && self.advertised.is_none() {
            found.push(Finding::error(
                self.advertise_key,
                format!("{clients} cannot connect to {address}, and the managers tell them where to connect"),
                format!("set {} to an address that clients can reach", self.advertise_key),
            ));
        }
        if self.others.contains(&address.as_str()) && port(address) != Some(0) {
            found.push(Finding::error(
                self.key,
                format!("another listener already uses {address}"),
                format!("use a different port for {clients}, for example {port_hint}"),
            ));
        }
    }
}

fn check_name(place: &str, name: &str, found: &mut Vec<Finding>) {
    check_name_of("node", place, name, found);
}

fn check_name_of(noun: &str, place: &str, name: &str, found: &mut Vec<Finding>) {
    let fine = !name.is_empty()
        && name.len() <= NAME_BYTES_MAX
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    if !fine {
        found.push(Finding::error(
            place,
            format!("\"{name}\" is not a valid {noun} name"),
            format!("use 1 to {NAME_BYTES_MAX} letters, digits, '-', '_' and '.'"),
        ));
    }
}

pub(super) fn check_address(place: &str, address: &str, found: &mut Vec<Finding>) {
    if port(address).is_none() {
        found.push(Finding::error(
            place,
            format!("\"{address}\" is not an address"),
            "write host:port, for example 127.0.0.1:8001 or [::1]:8001",
        ));
    }
}

/// An address that others connect to: neither "any" nor port 0 is valid.
pub(super) fn check_reachable(place: &str, address: &str, found: &mut Vec<Finding>) {
    check_address(place, address, found);
    if is_unspecified_address(address) || port(address) == Some(0) {
        found.push(Finding::error(
            place,
            format!("other nodes cannot connect to {address}"),
            "set the address and port by which other nodes reach this one",
        ));
    }
}

/// The port of `host:port`.
pub(super) fn port(address: &str) -> Option<u16> {
    let (host, port) = address.rsplit_once(':')?;
    let bracketed = host.starts_with('[') && host.ends_with(']');
    let plain = !host.is_empty() && !host.contains([':', '/', ' ']);
    (bracketed || plain).then(|| port.parse().ok()).flatten()
}

/// True for the address of all interfaces, which nobody can connect to.
pub fn is_unspecified_address(address: &str) -> bool {
    address.starts_with("0.0.0.0:") || address.starts_with("[::]:")
}

/// Whether only programs on the same machine reach `address`.
pub fn is_loopback_address(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// Whether no node can have this address: link-local addresses, where clouds serve machine
/// credentials, and those of several machines.
pub fn is_forbidden_ip(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(ip) => ip.is_link_local() || ip.is_multicast() || ip.is_broadcast(),
        IpAddr::V6(ip) => {
            // fd00:ec2::/32 contains the metadata service of one cloud.
            ip.is_unicast_link_local() || ip.is_multicast() || ip.segments()[..2] == [0xfd00, 0xec2]
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::TokenText;
    use crate::knobs::Profile;

    fn config(members: usize) -> Config {
        let member = |at: usize| MemberConfig {
            name: format!("n{at}"),
            peer: format!("10.0.0.{at}:9001"),
            http: format!("10.0.0.{at}:8001"),
        };
        let mut config = Config::single_node("/tmp".as_ref());
        config.profile = Profile::Edge;
        config.listen.http = "0.0.0.0:8001".into();
        config.listen.peer = "0.0.0.0:9001".into();
        config.cluster.members = (1..=members).map(member).collect();
        config
    }

    fn findings(config: &Config) -> Vec<(Level, String)> {
        let brief = |finding: Finding| (finding.level, finding.place);
        config.validate().into_iter().map(brief).collect()
    }

    #[test]
    fn one_three_and_five_members_are_fine() {
        for count in [0, 1, 3, 5, 7] {
            assert_eq!(findings(&config(count)), vec![], "{count} members");
        }
    }

    #[test]
    fn two_members_are_a_warning() {
        let found = config(2).validate();
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].level, Level::Warning);
        assert!(found[0].message.contains("either one"), "{}", found[0]);
    }

    #[test]
    fn all_problems_are_reported_errors_first() {
        let mut config = config(2);
        config.name = "n9".into();
        config.listen.http = "nonsense".into();
        config.limits.body_bytes_max = 10;
        config.cluster.members[1].peer = config.cluster.members[0].peer.clone();
        let found = findings(&config);
        let errors: Vec<&str> = found
            .iter()
            .filter(|finding| finding.0 == Level::Error)
            .map(|finding| finding.1.as_str())
            .collect();
        assert_eq!(
            errors,
            [
                "listen.http",
                "listen.advertise_peer",
                "cluster.members[1]",
                "cluster.members",
                "limits.body_bytes_max"
            ]
        );
        assert_eq!(found.last().unwrap().0, Level::Warning);
    }

    #[test]
    fn a_quota_for_streams_needs_a_size_and_a_listener() {
        for (bytes, kafka, errors) in [(9, Some("h:1"), 0), (0, Some("h:1"), 1), (9, None, 1)] {
            let mut config = config(3);
            config.storage.stream_bytes_max = Some(bytes);
            config.listen.kafka = kafka.map(str::to_owned);
            let error = (Level::Error, "storage.stream_bytes_max".to_owned());
            assert_eq!(findings(&config), vec![error; errors]);
        }
    }

    #[test]
    fn a_zone_needs_a_valid_name_and_a_kafka_listener() {
        let kafka = Some("127.0.0.1:9092");
        for (zone, kafka, errors) in [("eu-1a", kafka, 0), ("a b", kafka, 1), ("a", None, 1)] {
            let mut config = config(0);
            config.cluster.zone = Some(zone.to_owned());
            config.listen.kafka = kafka.map(str::to_owned);
            let error = (Level::Error, "cluster.zone".to_owned());
            assert_eq!(findings(&config), vec![error; errors], "{zone}");
        }
    }

    #[test]
    fn worker_down_time_has_bounds() {
        for (ms, level) in [
            (999, Some(Level::Error)),
            (1_000, Some(Level::Warning)),
            (10_000, None),
            (3_600_000, None),
            (3_600_001, Some(Level::Error)),
        ] {
            let mut config = config(3);
            config.workers.down_after_ms = Some(ms);
            let place = "workers.down_after_ms".to_owned();
            let wanted: Vec<_> = level.map(|level| (level, place)).into_iter().collect();
            assert_eq!(findings(&config), wanted, "{ms}");
        }
    }

    #[test]
    fn shared_and_unlisted_ports_are_reported() {
        let mut config = config(3);
        config.listen.http = "0.0.0.0:9001".into();
        let found = findings(&config);
        assert!(found.contains(&(Level::Error, "listen.peer".into())));
        assert!(found.contains(&(Level::Warning, "listen.http".into())));
    }

    #[test]
    fn listen_hosts_must_be_host_names() {
        for (hosts, good) in [
            ("a.example.com, b.example.com:443", true),
            ("https://a.example.com", false),
            ("a.example.com,", false),
            ("*.example.com", false),
        ] {
            let mut config = config(3);
            config.listen.hosts = Some(hosts.into());
            assert_eq!(findings(&config).is_empty(), good, "{hosts}");
        }
    }

    #[test]
    fn joining_needs_a_listed_member() {
        let mut config = config(0);
        config.cluster.join = true;
        assert_eq!(
            findings(&config),
            vec![(Level::Error, "cluster.members".into())]
        );
    }

    #[test]
    fn a_token_needs_join_and_is_set_once() {
        let mut config = config(3);
        config.cluster.token = Some(TokenText("swt-1".into()));
        assert_eq!(
            findings(&config),
            vec![(Level::Error, "cluster.token".into())]
        );
        config.cluster.join = true;
        assert_eq!(findings(&config), vec![]);
        config.cluster.token_file = Some("f".into());
        assert_eq!(
            findings(&config),
            vec![(Level::Error, "cluster.token_file".into())]
        );
    }

    #[test]
    fn ports_are_read_from_addresses() {
        assert_eq!(port("a:1"), Some(1));
        assert_eq!(port("[::1]:80"), Some(80));
        assert_eq!(port("::1:80"), None);
        assert_eq!(port("a:70000"), None);
        assert_eq!(port(":80"), None);
        assert_eq!(port("http://a:80"), None);
    }
}
