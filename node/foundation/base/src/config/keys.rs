//! The table of settings: every key with its type and description.
//!
//! Loading, messages about misspelt keys, `config show` and the documentation use this table; a
//! test compares it with the fields of [`crate::config::Config`].

use strsim::osa_distance;

/// Type of a setting's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Any text.
    Text,
    /// A whole number, not negative.
    Number,
    /// `true` or `false`.
    Flag,
    /// One of these words.
    Word(&'static [&'static str]),
    /// A text that is never printed.
    Secret,
    /// The list of members: tables in the file, `name=peer/http,...` elsewhere.
    Members,
}

impl Kind {
    /// Description of the type, for messages.
    pub fn describe(self) -> String {
        match self {
            Kind::Text | Kind::Secret => "a quoted string".to_owned(),
            Kind::Number => "a whole number".to_owned(),
            Kind::Flag => "true or false".to_owned(),
            Kind::Word(words) => format!("one of \"{}\"", words.join("\", \"")),
            Kind::Members => "a list of members, each with name, peer and http".to_owned(),
        }
    }
}

/// One setting.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// Dotted path in the configuration file.
    pub path: &'static str,
    pub kind: Kind,
    /// True if there is no default.
    pub required: bool,
    /// Description in one line.
    pub what: &'static str,
}

macro_rules! keys {
    ($($path:literal $kind:expr, $required:literal, $what:literal;)*) => {
        /// Every setting, in the order in which `config keys` prints them.
        pub const KEYS: &[Key] = &[
            $(Key { path: $path, kind: $kind, required: $required, what: $what },)*
        ];
    };
}

keys! {
    "name" Kind::Text, true, "name of this node, unique in the cluster";
    "data_dir" Kind::Text, true, "directory for all data of the node";
    "profile" Kind::Word(&["lan", "edge", "wan"]), false, "timing of heartbeats and elections";
    "listen.http" Kind::Text, true, "API, health and metrics, host:port";
    "listen.peer" Kind::Text, true, "connections from other nodes, host:port";
    "listen.advertise_http" Kind::Text, false, "HTTP address that others use, if it differs";
    "listen.advertise_peer" Kind::Text, false, "peer address that others use, if it differs";
    "listen.hosts" Kind::Text, false, "additional host names of this node, separated by commas";
    "listen.kafka" Kind::Text, false, "Kafka clients, host:port; if unset, this manager serves none";
    "listen.advertise_kafka" Kind::Text, false, "address that Kafka clients are told to use, if it differs";
    "listen.kafka_listeners" Kind::Text, false, "further listeners for Kafka clients, separated by commas: NAME=ADDRESS or NAME=ADDRESS/ADVERTISED";
    "listen.etcd" Kind::Text, false, "clients of etcd, host:port; if unset, this manager serves none";
    "listen.advertise_etcd" Kind::Text, false, "address that clients of etcd are told to use, if it differs";
    "cluster.members" Kind::Members, false, "founding members, the same list on each of them";
    "cluster.join" Kind::Flag, false, "join an existing cluster instead of creating one";
    "cluster.token" Kind::Secret, false, "manager token to join with; never printed";
    "cluster.token_file" Kind::Text, false, "file that contains the token";
    "cluster.auth" Kind::Word(&["off", "required"]), false, "whether a new cluster requires authentication; off also ends the warning about open listeners";
    "cluster.zone" Kind::Text, false, "failure domain of this manager; the replicas of a partition are spread over zones";
    "limits.key_bytes_max" Kind::Number, false, "longest key, bytes";
    "limits.value_bytes_max" Kind::Number, false, "longest value, bytes";
    "limits.body_bytes_max" Kind::Number, false, "longest request body, bytes";
    "limits.range_max" Kind::Number, false, "most records in one range response";
    "limits.txn_ops_max" Kind::Number, false, "most operations in one transaction";
    "limits.connections_max" Kind::Number, false, "maximum number of client connections on each port";
    "limits.memory_bytes" Kind::Number, false, "memory for the requests, answers and watches of clients, bytes; 0 for a quarter of the memory";
    "limits.slow_client_ms" Kind::Number, false, "timeout for slow clients, milliseconds";
    "limits.requests_max" Kind::Number, false, "requests to the HTTP API at the same time; 0 for no limit";
    "limits.requests_per_s" Kind::Number, false, "requests to the HTTP API per second; 0 for no limit";
    "limits.requests_burst" Kind::Number, false, "burst size of that rate; 0 for the rate";
    "limits.requests_waiting_max" Kind::Number, false, "requests that may wait when one of these limits is reached";
    "limits.requests_wait_ms" Kind::Number, false, "how long they wait, milliseconds";
    "limits.requests_shed_percent" Kind::Number, false, "share of these limits from which lists and watches are refused, percent";
    "storage.snapshot_entries" Kind::Number, false, "log entries between snapshots; 10,000 if unset";
    "storage.disk_low_bytes" Kind::Number, false, "free disk space, besides a copy of the data, below which writes are refused, bytes; 256 MiB if unset";
    "storage.remote" Kind::Text, false, "remote storage of topics, the same on all managers: s3://BUCKET/PREFIX or a shared directory";
    "storage.stream_bytes_max" Kind::Number, false, "quota for the partitions on this manager, bytes; records are refused from 90 % of it";
    "workers.down_after_ms" Kind::Number, false, "time without contact until a worker is marked down, milliseconds; 30,000 if unset";
    "site.hook" Kind::Text, false, "program that the leader runs when the role of this site has changed";
    "site.hook_timeout_ms" Kind::Number, false, "time after which that program is killed, milliseconds; 30,000 if unset";
    "site.copy_bytes_per_s" Kind::Number, false, "rate at which a standby reads keys and topics from the primary, bytes per second; no limit if unset";
    "log.format" Kind::Word(&["text", "json"]), false, "format of log lines";
    "log.filter" Kind::Text, false, "log level or filter: info, info,node=debug";
}

/// Keys inside one entry of `cluster.members`.
pub const MEMBER_KEYS: &[&str] = &["name", "peer", "http"];

pub fn find(path: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.path == path)
}

/// True if `path` is a table in the file.
pub fn is_section(path: &str) -> bool {
    KEYS.iter().any(|key| {
        key.path
            .split_once('.')
            .is_some_and(|parts| parts.0 == path)
    })
}

/// The environment variable that sets `path`.
pub fn variable(path: &str) -> String {
    format!("SEAWORTHY_{}", path.replace('.', "__").to_uppercase())
}

/// The known path most similar to `path`, if one is similar enough.
pub fn nearest_path(path: &str) -> Option<&'static str> {
    let leaf = path.rsplit('.').next().unwrap_or(path);
    let section = path.rsplit_once('.').map(|parts| parts.0);
    KEYS.iter()
        .map(|key| (path_distance(key.path, section, leaf, path), key.path))
        .filter(|(distance, known)| is_similar(*distance, leaf.len().max(known.len() / 2)))
        .min()
        .map(|(_, known)| known)
}

/// Edit distance between `known` and the given path: between the last names, plus one if the tables
/// differ, or between the whole paths.
fn path_distance(known: &str, section: Option<&str>, leaf: &str, path: &str) -> usize {
    let (known_section, known_leaf) = match known.rsplit_once('.') {
        Some((section, leaf)) => (Some(section), leaf),
        None => (None, known),
    };
    let elsewhere = usize::from(known_section != section);
    (osa_distance(known_leaf, leaf) + elsewhere).min(osa_distance(known, path))
}

/// The most similar of `words`, if one is similar enough.
pub fn nearest<'a>(word: &str, words: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    words
        .into_iter()
        .map(|known| (osa_distance(known, word), known))
        .filter(|(distance, _)| is_similar(*distance, word.len()))
        .min()
        .map(|(_, known)| known)
}

/// One error in three letters may be a typing error; more is another word.
fn is_similar(distance: usize, length: usize) -> bool {
    distance <= (length / 3).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearest_path_finds_typing_errors_and_missing_tables() {
        assert_eq!(nearest_path("listen.htpp"), Some("listen.http"));
        assert_eq!(nearest_path("http"), Some("listen.http"));
        assert_eq!(nearest_path("datadir"), Some("data_dir"));
        assert_eq!(nearest_path("log.level"), None);
        assert_eq!(nearest_path("zebra"), None);
    }

    #[test]
    fn variables_are_upper_case_with_double_underscores() {
        assert_eq!(variable("listen.http"), "SEAWORTHY_LISTEN__HTTP");
        assert_eq!(variable("data_dir"), "SEAWORTHY_DATA_DIR");
    }
}
