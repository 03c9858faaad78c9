//! `x-builtin`: the cluster's own Kafka or etcd API replaces a container.

use super::{Report, dashed, field, value, variables};
use crate::yaml::{Key, Node, Value};
use service::Spec;
use service::builtin::{Builtin, BuiltinSettings};
use service::networks::may_reach;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// The keys that say who reaches the service. The others describe the container, for Docker.
pub(super) const KEPT: [&str; 4] = ["networks", "container_name", "hostname", "labels"];
/// Settings that have the same list of addresses on all members of one cluster.
const MEMBERSHIP: [&str; 4] = [
    "CONTROLLER_QUORUM_VOTERS",
    "CONTROLLER_QUORUM_BOOTSTRAP_SERVERS",
    "ZOOKEEPER_CONNECT",
    "INITIAL_CLUSTER",
];
/// The images of servers also run their clients, for example to create topics.
const CLIENTS: [&str; 4] = ["kafka-topics", "kafka-console", "connect-", "etcdctl"];
/// Settings of Kafka's broker that are the defaults of a topic setting, with the factor between
/// their units, and the lowest value. A later one for the same topic setting takes precedence.
const TOPIC_NUMBERS: [(&str, &str, i64, i64); 11] = [
    ("LOG_RETENTION_HOURS", "retention.ms", 3_600_000, -1),
    ("LOG_RETENTION_MINUTES", "retention.ms", 60_000, -1),
    ("LOG_RETENTION_MS", "retention.ms", 1, -1),
    ("LOG_RETENTION_BYTES", "retention.bytes", 1, -1),
    ("LOG_ROLL_HOURS", "segment.ms", 3_600_000, 1),
    ("LOG_ROLL_MS", "segment.ms", 1, 1),
    ("LOG_SEGMENT_BYTES", "segment.bytes", 1, 14),
    ("MESSAGE_MAX_BYTES", "max.message.bytes", 1, 0),
    (
        "LOG_CLEANER_DELETE_RETENTION_MS",
        "delete.retention.ms",
        1,
        0,
    ),
    (
        "LOG_CLEANER_MIN_COMPACTION_LAG_MS",
        "min.compaction.lag.ms",
        1,
        0,
    ),
    (
        "LOG_CLEANER_MAX_COMPACTION_LAG_MS",
        "max.compaction.lag.ms",
        1,
        1,
    ),
];
/// The same for those with a choice of values.
const TOPIC_CHOICES: [(&str, &str, &[&str]); 2] = [
    (
        "LOG_CLEANUP_POLICY",
        "cleanup.policy",
        &["delete", "compact", "compact,delete", "delete,compact"],
    ),
    (
        "LOG_MESSAGE_TIMESTAMP_TYPE",
        "message.timestamp.type",
        &["CreateTime", "LogAppendTime"],
    ),
];
/// A batch of records is never larger here.
const MESSAGE_BYTES_MAX: i64 = 8 << 20;

/// None for an ordinary service. If its image could be replaced, a note says so.
pub(super) fn read(
    name: &Key,
    service: &Node,
    report: &mut Report,
) -> Option<(Builtin, BuiltinSettings)> {
    let path = format!("services.{}", name.name);
    let Some(node) = field(service, "x-builtin") else {
        let protocol = of_image(field(service, "image")?.text()?)?.name();
        let is_client = |word: &str| CLIENTS.iter().any(|client| word.contains(client));
        if report.stack.is_some() && !words(service).into_iter().any(is_client) {
            let why = format!(
                "`x-builtin: {protocol}` would replace this container with the cluster's replicated {protocol} API, which starts empty"
            );
            report.note(name.line, &path, &why);
        }
        return None;
    };
    let builtin = match node.text() {
        Some("kafka") => Builtin::Kafka,
        Some("etcd") => Builtin::Etcd,
        Some("false") => return None,
        _ => {
            report.error(node.line, &path, "`x-builtin` must be kafka, etcd or false");
            return None;
        }
    };
    if let Some(ports) = field(service, "ports") {
        let why = "`ports` of a built-in service are not published: clients outside use the managers' ports, with an API key";
        report.note(ports.line, &path, why);
    }

    let mut server = ServerSettings::read(node.line, &path, service, report);
    let settings = match builtin {
        Builtin::Kafka => server.of_kafka(),
        Builtin::Etcd => server.of_etcd(),
    };
    server.report_rest();
    Some((builtin, settings))
}

/// The variables and flags of the replaced container that have not been given a meaning yet.
struct ServerSettings<'a, 'r> {
    /// By [`plain_name`], each with its name as written, and its value.
    unread: BTreeMap<String, (String, String)>,
    line: usize,
    path: &'a str,
    report: &'a mut Report<'r>,
}

impl<'a, 'r> ServerSettings<'a, 'r> {
    fn read(line: usize, path: &'a str, service: &Node, report: &'a mut Report<'r>) -> Self {
        let all = settings(service, report).into_iter();
        let all = all.map(|(name, text)| (plain_name(&name), (name, text)));
        ServerSettings {
            unread: all.collect(),
            line,
            path,
            report,
        }
    }

    fn of_etcd(&mut self) -> BuiltinSettings {
        // For etcd, zero means the default, and a negative number no quota.
        let quota = self.number("QUOTA_BACKEND_BYTES", i64::MIN..=i64::MAX);
        let quota = quota.filter(|bytes| *bytes != 0);
        BuiltinSettings {
            quota_bytes: quota.map(|bytes| u64::try_from(bytes).unwrap_or(1 << 50)),
            ..BuiltinSettings::default()
        }
    }

    fn of_kafka(&mut self) -> BuiltinSettings {
        let mut defaults = BTreeMap::new();
        for (name, setting, factor, least) in TOPIC_NUMBERS {
            let most = match setting {
                "segment.bytes" | "max.message.bytes" => i32::MAX.into(),
                _ => i64::MAX,
            };
            let Some(number) = self.number(name, least..=most) else {
                continue;
            };
            if setting == "max.message.bytes" && number > MESSAGE_BYTES_MAX {
                let why = format!("{name}: a batch of records has at most 8 MiB here");
                self.report.note(self.line, self.path, &why);
            }
            let value = number.saturating_mul(factor).max(-1);
            defaults.insert(setting.to_owned(), value.to_string());
        }
        for (name, setting, choices) in TOPIC_CHOICES {
            let value = self.choice(name, choices);
            defaults.extend(value.map(|value| (setting.to_owned(), value.to_owned())));
        }

        let partitions = self.number("NUM_PARTITIONS", 1..=i32::MAX.into());
        let auto_create = self.choice("AUTO_CREATE_TOPICS_ENABLE", &["true", "false"]);
        BuiltinSettings {
            quota_bytes: None,
            partitions: partitions.and_then(|count| count.try_into().ok()),
            no_auto_create: auto_create == Some("false"),
            topic_defaults: defaults,
        }
    }

    fn number(&mut self, plain: &str, range: RangeInclusive<i64>) -> Option<i64> {
        let (name, text) = self.unread.remove(plain)?;
        let number = text.trim().parse().ok().filter(|it| range.contains(it));
        if number.is_none() {
            let why = format!("{name}: `{text}` is not a whole number in the allowed range");
            self.report.error(self.line, self.path, &why);
        }
        number
    }

    fn choice(&mut self, plain: &str, choices: &[&'static str]) -> Option<&'static str> {
        let (name, text) = self.unread.remove(plain)?;
        let given = text.replace(' ', "");
        let found = choices.iter().find(|it| it.eq_ignore_ascii_case(&given));
        if found.is_none() {
            let why = format!("{name}: `{text}` is not one of `{}`", choices.join("`, `"));
            self.report.error(self.line, self.path, &why);
        }
        found.copied()
    }

    /// Refuses the settings without which records would be lost, or clients could not connect. A
    /// note lists all others.
    fn report_rest(self) {
        const COMPACTED: &str = "a built-in service creates topics on first use, and would delete their records by age. Create compacted topics with a client, and remove this setting";
        const PLAINTEXT: &str = "clients of a built-in service connect without TLS or SASL, and their worker encrypts the connection. Configure them for plaintext, and remove this setting";
        for (plain, (name, text)) in self.unread {
            let why = match plain.as_str() {
                "CREATE_TOPICS" if text.contains("compact") => COMPACTED,
                "SASL_ENABLED_MECHANISMS" | "SSL_KEYSTORE_FILENAME" | "SSL_KEYSTORE_LOCATION" => {
                    PLAINTEXT
                }
                "LISTEN_CLIENT_URLS" if text.contains("https://") && !text.contains("http://") => {
                    PLAINTEXT
                }
                _ => {
                    let what = "these settings have no effect on a built-in service";
                    self.report.note_item(what, &name);
                    continue;
                }
            };
            (self.report).unsupported(self.line, self.path, &format!("{name}: {why}"));
        }
    }
}

/// A service of the file that may be a member of a Kafka or etcd cluster.
struct Server<'a> {
    key: &'a Key,
    node: &'a Node,
    spec: Spec,
    /// The addresses in its [`MEMBERSHIP`] setting, except those on loopback.
    peers: Option<BTreeSet<String>>,
}

impl Server<'_> {
    fn is_in_cluster_of(&self, other: &Self) -> bool {
        self.peers == other.peers && self.peers.as_ref().is_some_and(|peers| !peers.is_empty())
    }

    fn is_separate_from(&self, other: &Self) -> bool {
        let both = self.peers.as_ref().zip(other.peers.as_ref());
        both.is_some_and(|(own, others)| own.is_disjoint(others))
            || !may_reach(&self.spec.networks(), &other.spec.networks())
    }

    fn image(&self) -> Option<&str> {
        field(self.node, "image")?.text()
    }
}

/// Replaces the members of each cluster by one built-in service that has all their names.
///
/// Clients connect to any member. With a namespace for each, they would read different data, and
/// several would hold the same lock. So a file that leaves the membership in doubt is refused.
pub(super) fn merge_clusters(specs: &mut Vec<Spec>, nodes: &[(Key, Node)], report: &mut Report) {
    // An outline has no data.
    if report.project.is_outline || specs.iter().all(|spec| spec.builtin.is_none()) {
        return;
    }
    let mut servers = Vec::new();
    for (key, node) in nodes {
        let name = report.full_name(&key.name);
        if let Some(spec) = specs.iter().find(|spec| spec.name == name).cloned() {
            let peers = peers(node, report);
            servers.push(Server {
                key,
                node,
                spec,
                peers,
            });
        }
    }
    // The first member names the namespace, which must not depend on the order in the file.
    servers.sort_by_key(|server| server.spec.name.clone());
    while let Some(at) = servers
        .iter()
        .position(|server| server.spec.builtin.is_some())
    {
        let first = servers.remove(at);
        let name = &first.key.name;
        servers.retain(|other| {
            let is_alike = other.spec.builtin == first.spec.builtin;
            let is_member = other.is_in_cluster_of(&first);
            let (line, path) = (other.key.line, format!("services.{}", other.key.name));
            if is_alike && is_member {
                merge(other, &first.spec.name, specs, report);
                report.note(line, &path, &format!("in one cluster with {name}, so it is an alias of that service"));
                return false;
            }
            let why = if is_alike && !other.is_separate_from(&first) {
                format!("it would not share the data of {name}. If they are one cluster, replace it with an alias under `networks` of {name}; otherwise give each its own network")
            } else if is_member && other.image() == first.image() && field(other.node, "x-builtin").is_none() {
                format!("it is in one cluster with {name}, which is built in: add the same `x-builtin` here")
            } else {
                return true;
            };
            report.error(line, &path, &why);
            false
        });
    }
}

fn merge(member: &Server<'_>, into: &str, specs: &mut Vec<Spec>, report: &mut Report) {
    let old = &member.spec;
    specs.retain(|spec| spec.name != old.name);
    if let Some(spec) = specs.iter_mut().find(|spec| spec.name == into) {
        if spec.networks() != old.networks() {
            spec.container.networks = &spec.networks() | &old.networks();
        }
        spec.container.aliases.insert(dashed(&member.key.name));
        spec.container
            .aliases
            .extend(old.container.aliases.iter().cloned());
    }
    for dependency in report
        .stack
        .iter_mut()
        .flat_map(|stack| &mut stack.dependencies)
    {
        if dependency.needs == old.name {
            into.clone_into(&mut dependency.needs);
        }
    }
}

fn peers(service: &Node, report: &mut Report) -> Option<BTreeSet<String>> {
    let mut all = settings(service, report).into_iter();
    let (_, list) = all.find(|(name, _)| MEMBERSHIP.contains(&plain_name(name).as_str()))?;
    let remote = list.split(',').filter(|peer| {
        !["localhost", "127.0.0.1", "0.0.0.0"]
            .iter()
            .any(|host| peer.contains(host))
    });
    Some(remote.map(|peer| peer.trim().to_owned()).collect())
}

/// The variables and flags of a container that have a value.
fn settings(service: &Node, report: &mut Report) -> BTreeMap<String, String> {
    // Errors in these keys are reported only where the container runs.
    let (errors, notes) = (report.errors.len(), report.notes.len());
    let files = field(service, "env_file").map(|node| variables::env_files("", node, report));
    let mut all = files.unwrap_or_default();
    if let Some(node) = field(service, "environment") {
        value::environment("", node, &mut all, report);
    }
    report.errors.truncate(errors);
    report.notes.truncate(notes);
    let words = words(service);
    for (at, &word) in words.iter().enumerate() {
        if word.starts_with('-') {
            let next = words.get(at + 1).copied().unwrap_or_default();
            let (flag, text) = word.split_once('=').unwrap_or((word, next));
            all.insert(flag.to_owned(), text.to_owned());
        }
    }
    all.retain(|_, text| !text.is_empty());
    all
}

/// One spelling for `--initial-cluster` and `ETCD_INITIAL_CLUSTER`.
fn plain_name(setting: &str) -> String {
    let name = ["KAFKA_CFG_", "KAFKA_", "ETCD_"]
        .into_iter()
        .find_map(|prefix| setting.strip_prefix(prefix));
    name.unwrap_or(setting)
        .trim_start_matches('-')
        .replace('-', "_")
        .to_ascii_uppercase()
}

/// The words of the command line, including those of an inline script.
fn words(service: &Node) -> Vec<&str> {
    let nodes = ["entrypoint", "command"]
        .into_iter()
        .filter_map(|key| field(service, key));
    let items = nodes.flat_map(|node| match &node.value {
        Value::List(items) => items.as_slice(),
        _ => std::slice::from_ref(node),
    });
    items
        .filter_map(Node::text)
        .flat_map(str::split_whitespace)
        .collect()
}

fn of_image(image: &str) -> Option<Builtin> {
    match image.rsplit('/').next()?.split([':', '@']).next()? {
        "kafka" | "kafka-native" | "cp-kafka" | "cp-server" | "confluent-local" | "redpanda" => {
            Some(Builtin::Kafka)
        }
        "etcd" => Some(Builtin::Etcd),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::stack_tests::stack;

    fn pair(first: &str, second: &str) -> Result<crate::ParsedFile, String> {
        let text = format!(
            "name: s
services:
  app: {{image: app, depends_on: [b]}}
  b: {{image: server, hostname: second, {second}}}
  a: {{image: server, {first}}}
"
        );
        stack(&text, &[])
    }

    #[test]
    fn members_of_one_cluster_share_one_namespace() {
        for member in [
            "x-builtin: kafka, environment: [KAFKA_ZOOKEEPER_CONNECT=zoo]",
            "x-builtin: kafka, environment: {KAFKA_CFG_CONTROLLER_QUORUM_VOTERS: '1@a:1,2@b:1'}",
            "x-builtin: etcd, command: 'etcd --initial-cluster a=http://a:1,b=http://b:1'",
        ] {
            let file = pair(member, member).unwrap();
            assert_eq!(
                Vec::from_iter(file.specs.iter().map(|spec| spec.name.as_str())),
                ["s-a", "s-app"]
            );
            assert_eq!(
                Vec::from_iter(file.specs[0].container.aliases.clone()),
                ["b", "second"]
            );
            assert_eq!(file.stack.unwrap().dependencies[0].needs, "s-a");

            let unmarked = member.split_once(", ").unwrap().1;
            assert!(pair(member, unmarked).is_err_and(|why| why.contains("add the same")));
        }
    }

    #[test]
    fn two_namespaces_on_one_network_need_evidence() {
        let single = "x-builtin: etcd, command: '--initial-cluster=a=http://localhost:2380'";
        assert_eq!(pair(single, single).unwrap().specs.len(), 3);
        let unknown = pair("x-builtin: etcd", "x-builtin: etcd");
        assert!(unknown.is_err_and(|why| why.contains("would not share")));
    }

    #[test]
    fn settings_that_data_or_clients_depend_on_are_refused() {
        for (setting, is_accepted) in [
            ("KAFKA_LOG_RETENTION_HOURS=169", true),
            ("KAFKA_LOG_RETENTION_HOURS=week", false),
            ("KAFKA_LOG_CLEANUP_POLICY=keep", false),
            ("KAFKA_CREATE_TOPICS=a:1:1", true),
            ("KAFKA_CREATE_TOPICS=a:1:1:compact", false),
            ("KAFKA_SASL_ENABLED_MECHANISMS=PLAIN", false),
        ] {
            let server = format!("x-builtin: kafka, environment: ['{setting}']");
            assert_eq!(
                pair(&server, "x-builtin: etcd").is_ok(),
                is_accepted,
                "{setting}"
            );
        }
    }

    #[test]
    fn each_setting_has_an_effect_or_a_note() {
        let kafka = "x-builtin: kafka, environment: {KAFKA_LOG_RETENTION_HOURS: 3, \
            KAFKA_CFG_LOG_RETENTION_MINUTES: -1, KAFKA_NUM_PARTITIONS: 6, KAFKA_NUM_IO_THREADS: 2}";
        let etcd = "x-builtin: etcd, command: 'etcd --quota-backend-bytes 5000 --name one'";
        let file = pair(kafka, etcd).unwrap();
        let settings = |name: &str| {
            let spec = file.specs.iter().find(|spec| spec.name == name);
            spec.unwrap().builtin_settings.clone()
        };

        assert_eq!(settings("s-a").topic_defaults["retention.ms"], "-1");
        assert_eq!(settings("s-a").partitions, Some(6));
        assert_eq!(settings("s-b").quota_bytes, Some(5_000));
        let notes = file.notes.concat();
        assert!(notes.contains("KAFKA_NUM_IO_THREADS") && notes.contains("--name"));
        assert!(!notes.contains("RETENTION"), "{notes}");
    }

    #[test]
    fn builtin_service_keeps_only_its_names_and_networks() {
        let text = "
name: shop
services:
  app: {image: a, networks: [back], depends_on: {kafka: {condition: service_healthy}}}
  kafka:
    x-builtin: kafka
    image: apache/kafka
    ports: ['9092:9092']
    depends_on: [zookeeper]
    networks: {back: {aliases: [broker]}}
  store: {image: 'quay.io/coreos/etcd:v3.5.21'}
networks: {back: {internal: true}}
";
        let file = stack(text, &[]).unwrap();
        let kafka = file
            .specs
            .iter()
            .find(|spec| spec.name == "shop-kafka")
            .unwrap();
        assert_eq!(kafka.builtin_prefix().unwrap(), "_stack.shop.kafka.");
        assert!(
            kafka.networks().contains("shop_back") && kafka.container.aliases.contains("broker")
        );
        assert!(kafka.image.is_none() && kafka.ports.is_empty() && kafka.replicas == 0);
        assert!(
            file.notes
                .iter()
                .any(|note| note.contains("`x-builtin: etcd` would"))
        );
    }
}
