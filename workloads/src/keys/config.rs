//! What the key-value clients do: the part that a scenario fixes, and the part that a seed draws.

use crate::swarm::{Scale, Swarm};
use rand::RngExt;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// What a client does in one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    Put,
    Get,
    Delete,
    Txn,
    /// A transaction without writes.
    ReadTxn,
    /// A put that the client library retries in a session.
    SessionPut,
    /// A read that states its maximum age.
    BoundedGet,
    /// A read of a node's local state.
    LocalGet,
    /// A lease with keys: granted, renewed a few times, then left to expire.
    Lease,
    /// A range read in pages, all at one revision.
    Pages,
    /// A transaction that writes many large values.
    Batch,
    /// A put that returns the previous value. It goes to a random node, which forwards it.
    Swap,
    Range,
    /// A transaction that writes many small values.
    Fill,
    /// Many requests at the same instant.
    Burst,
    /// Renews, revokes or inspects the leases of other clients.
    OtherLease,
    /// A session with repeated, stale and late writes.
    Session,
    Compact,
    /// Contenders for a lock or in an election.
    Lock,
    /// etcd's services `Cluster`, `Maintenance` and `Auth`.
    Maintenance,
    Invalid,
    /// A put of a new key that nobody changes later, so its loss shows in any later state. The
    /// client library retries it in a session.
    Insert,
    /// A transaction with such a put, which also overwrites, creates and deletes other keys. It is
    /// sent once.
    InsertTxn,
}

impl Kind {
    /// The kinds that the `mix` of a scenario can name.
    pub const NAMES: [(&'static str, Kind); 11] = [
        ("put", Kind::Put),
        ("get", Kind::Get),
        ("delete", Kind::Delete),
        ("txn", Kind::Txn),
        ("session_put", Kind::SessionPut),
        ("bounded_get", Kind::BoundedGet),
        ("local_get", Kind::LocalGet),
        ("lease", Kind::Lease),
        ("pages", Kind::Pages),
        ("batch", Kind::Batch),
        ("swap", Kind::Swap),
    ];

    pub fn from_name(name: &str) -> Option<Kind> {
        let known = Self::NAMES.iter().find(|(known, _)| *known == name);
        known.map(|(_, kind)| *kind)
    }

    pub fn name(self) -> &'static str {
        let known = Self::NAMES.iter().find(|(_, kind)| *kind == self);
        known.map_or("", |(name, _)| name)
    }
}

/// The settings of clients that a scenario determines.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientConfig {
    /// Kinds with their weights; at least one.
    pub mix: BTreeMap<Kind, u32>,
    /// Number of different keys.
    pub keys: u32,
    /// Shortest and longest pause between two steps.
    pub pause: (Duration, Duration),
    /// Timeout of one request.
    pub timeout: Duration,
    /// Minimum length of a written value, bytes. Values are padded with spaces.
    pub value_len: usize,
    /// Times at which clients are busy; empty for always.
    pub busy: Vec<(Duration, Duration)>,
    /// Factor for longer pauses outside of the busy times.
    pub calm_factor: u32,
    /// Factor by which leases are shorter; at least 1.
    pub speedup: u32,
}

impl ClientConfig {
    /// Returns the factor for a pause that begins at `now`.
    pub(super) fn pause_factor(&self, now: Duration) -> u32 {
        let within = |(from, to): &(Duration, Duration)| (*from..*to).contains(&now);
        if self.busy.is_empty() || self.busy.iter().any(within) {
            1
        } else {
            self.calm_factor.max(1)
        }
    }
}

/// A group of clients that behave alike.
#[derive(Clone, Debug)]
pub struct Profile {
    pub hosts: u32,
    /// Clients of one host share its connections.
    pub(super) clients_per_host: u32,
    /// Each has its own host.
    pub watchers: u32,
    pub(super) config: ClientConfig,
    pub(super) kinds: Swarm<Kind>,
    /// Share of the requests that use the etcd API, among those that both APIs have.
    pub(super) etcd_share: f64,
    /// Whether requests have optional fields.
    pub(super) has_options: bool,
    /// Whether some requests use API keys with few permissions.
    pub has_roles: bool,
    /// Whether clients may move the leader and take snapshots.
    pub(super) may_disrupt: bool,
    /// Whether one client writes revisions that exceed the size of a watch response.
    pub(super) has_bulk: bool,
    /// Whether each client begins by writing many keys.
    pub(super) starts_full: bool,
    /// Most requests of a burst, and most watches of a stream.
    pub(super) burst_max: u32,
}

impl Profile {
    /// Plain requests from the scenario's mix, through the client library. Availability is measured
    /// with these clients alone: the library finds a new leader quickly, and nothing delays them.
    pub fn measured(config: &ClientConfig, clients: u32, watchers: u32) -> Profile {
        Profile {
            hosts: clients,
            clients_per_host: 1,
            watchers,
            config: config.clone(),
            kinds: Swarm::fixed(config.mix.clone()),
            etcd_share: 0.0,
            has_options: false,
            has_roles: false,
            may_disrupt: false,
            has_bulk: false,
            starts_full: false,
            burst_max: 1,
        }
    }

    /// The same requests through the etcd API.
    pub fn etcd(config: &ClientConfig, clients: u32) -> Profile {
        Profile {
            etcd_share: 1.0,
            ..Profile::measured(config, clients, 1)
        }
    }

    /// Clients whose acknowledged writes can be looked for after a disaster: see
    /// [`History::inserts`](super::history::History::inserts).
    pub fn inserting(config: &ClientConfig, clients: u32, kinds: &[(Kind, u32)]) -> Profile {
        Profile {
            kinds: Swarm::fixed(kinds.iter().copied()),
            has_options: true,
            ..Profile::measured(config, clients, 0)
        }
    }

    /// A random subset of everything. Without a `scale`, it is a single client that does not
    /// disturb what the scenario measures.
    pub fn swarm(config: &ClientConfig, scale: Option<Scale>, rng: &mut impl RngExt) -> Profile {
        let optional = [
            (Kind::Get, 4),
            (Kind::Delete, 4),
            (Kind::Txn, 8),
            (Kind::SessionPut, 2),
            (Kind::BoundedGet, 2),
            (Kind::LocalGet, 2),
            (Kind::Lease, 3),
            (Kind::Pages, 2),
            (Kind::Range, 8),
            (Kind::Fill, 2),
            (Kind::OtherLease, 4),
            (Kind::Session, 1),
            (Kind::Compact, 1),
            (Kind::Lock, 1),
            (Kind::Maintenance, 2),
            (Kind::Invalid, 1),
        ];
        let mut count = |least, maxima| scale.map_or(least, |scale| scale.count(maxima, rng));
        Profile {
            hosts: count(1, [1, 2, 4]),
            clients_per_host: count(1, [3, 5, 8]),
            watchers: count(1, [2, 3, 6]),
            burst_max: count(4, [8, 20, 48]),
            config: ClientConfig {
                keys: count(8, [16, 80, 400]),
                pause: (Duration::ZERO, Duration::from_millis(300)),
                value_len: 0,
                ..config.clone()
            },
            kinds: Swarm::draw(&[(Kind::Put, 2), (Kind::Burst, 4)], &optional, rng),
            etcd_share: [0.2, 0.6, 0.9][rng.random_range(0..3)],
            has_options: true,
            has_roles: rng.random_bool(0.75),
            may_disrupt: scale.is_some(),
            starts_full: scale.is_some() && rng.random(),
            has_bulk: scale > Some(Scale::Small) && rng.random_bool(0.08),
        }
    }

    /// Busy clients for a short visit to a copy of the cluster.
    pub fn brief(config: &ClientConfig, rng: &mut impl RngExt) -> Profile {
        use Kind::{Burst, Compact, Lease, OtherLease, Pages, Range, Session};
        let mut profile = Profile::swarm(config, None, rng);
        let always = [(Burst, 2), (OtherLease, 3), (Lease, 1), (Range, 2)];
        profile.kinds = Swarm::draw(&always, &[(Session, 1), (Compact, 1), (Pages, 1)], rng);
        profile.config.pause.1 = Duration::from_millis(60);
        profile.config.busy.clear();
        (profile.clients_per_host, profile.has_roles) = (3, false);
        profile
    }

    pub(super) fn is_measured(&self) -> bool {
        self.etcd_share == 0.0
    }
}
