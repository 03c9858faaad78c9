//! Which services of a stack belong on one machine, and which are peers that belong apart.

use crate::Spec;
use crate::check::{self, LIST_LEN_MAX, not_too_many};
use crate::constraint::Constraint;
use crate::graph::{Graph, split_port};
use crate::spec::{Amounts, Mode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// In the commands of peers that do not name each other: Redis Cluster, MongoDB and MinIO.
const CLUSTER_OPTIONS: [&str; 3] = ["--cluster", "--replSet", "{1..."];
/// Parts of the images of stores that find each other through a coordinator, such as ZooKeeper.
const COORDINATED: &str = "clickhouse kafka nifi patroni pulsar solr spilo";
/// Words in the names of services that hold copies of the same data.
const ROLES: &str = "arbiter master primary replica secondary slave standby";

/// Holds the value of `x-state`.
pub const STATE_LABEL: &str = "seaworthy.state";

/// What the later services of a stack need from the worker that they will share with this one.
/// `apply` may create them only after this one runs, when its volumes can no longer move.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Upcoming {
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    #[schemars(length(max = LIST_LEN_MAX))]
    pub constraints: BTreeSet<String>,
    #[serde(skip_serializing_if = "crate::is_default")]
    pub reservations: Amounts,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    #[schemars(length(max = LIST_LEN_MAX))]
    pub volumes: BTreeSet<String>,
}

impl Amounts {
    /// Adds the reservations of all replicas of `spec`.
    pub fn reserve(&mut self, spec: &Spec) {
        let add =
            |sum: u64, each: u64| sum.saturating_add(each.saturating_mul(u64::from(spec.replicas)));
        let each = spec.resources.reservations;
        self.cpu_milli = add(self.cpu_milli, each.cpu_milli);
        self.memory_bytes = add(self.memory_bytes, each.memory_bytes);
    }
}

impl Spec {
    /// Whether it runs on a single worker: it has one replica, or a volume that all replicas mount.
    pub fn is_on_one_worker(&self) -> bool {
        self.mode == Mode::Replicated
            && (self.replicas == 1 || self.common_volumes().next().is_some())
    }

    pub(crate) fn check_grouping(&self, faults: &mut Vec<String>) {
        let mut names = self.depends_on.iter().map(|text| split_port(text).0);
        faults.extend(names.find_map(|name| check::name("a service in `depends_on`", name).err()));
        if let Some(group) = &self.placement.peer_group {
            faults.extend(check::name("the peer group", group).err());
            if self.stack.is_none() {
                faults.push("a peer group needs a stack: use `seaworthy apply`".to_owned());
            }
        }
        let Upcoming {
            constraints,
            volumes,
            ..
        } = &*self.placement.upcoming;
        not_too_many("upcoming", constraints.len().max(volumes.len()), faults);
        faults.extend(
            constraints
                .iter()
                .find_map(|text| Constraint::parse(text).err()),
        );
    }
}

/// Sets `placement.upcoming` of services that will be created in this order.
pub fn set_upcoming(mut specs: Vec<&mut Spec>) {
    let graph = Graph::new(specs.iter().map(|spec| &**spec));
    specs.retain(|spec| spec.is_on_one_worker() && graph.peers(&spec.name).is_empty());
    let mut stacks: BTreeMap<String, Upcoming> = BTreeMap::new();
    for spec in specs.into_iter().rev() {
        let Some(stack) = spec.stack.clone() else {
            continue;
        };
        let later = stacks.entry(stack).or_default();
        Upcoming::clone_from(&mut spec.placement.upcoming, later);
        later.reservations.reserve(spec);
        let room = LIST_LEN_MAX - later.constraints.len();
        later
            .constraints
            .extend(spec.placement.constraints.iter().take(room).cloned());
        let room = LIST_LEN_MAX - later.volumes.len();
        later
            .volumes
            .extend(spec.common_volumes().take(room).cloned());
    }
}

/// The declared peer groups, and those that the services of one stack and image appear to form.
pub(crate) fn peer_groups(specs: &[&Spec], graph: &Graph) -> Vec<Vec<String>> {
    let mut groups = group_by(specs, |spec| {
        spec.stack.as_ref().zip(spec.placement.peer_group.as_ref())
    });
    let alike = group_by(specs, |spec| {
        let is_candidate = spec.mode == Mode::Replicated
            && spec.replicas == 1
            && spec.placement.peer_group.is_none();
        spec.stack
            .as_ref()
            .zip(spec.image.as_ref())
            .filter(|_| is_candidate)
    });
    for alike in alike {
        let mut found = group_by(&alike, |spec| Some(stem(&spec.name)));
        found.retain(|group| have_roles(group, graph) || work_together(group, graph));
        let replicated = group_by(&alike, |spec| {
            let is_grouped = found.iter().flatten().any(|peer| peer.name == spec.name);
            spec.labels
                .get(STATE_LABEL)
                .filter(|state| *state == "replicated" && !is_grouped)
        });
        found.extend(replicated);
        if found.is_empty() {
            found = group_by(&alike, |spec| {
                let port = mutual_port(spec, &alike, graph)?;
                Some((port, spec.command.first(), spec.container.args.first()))
            });
            // Two that call each other are more likely an application and its worker.
            found.retain(|group| group.len() > 2);
        }
        groups.extend(found.into_iter().filter(|group| !share_a_volume(group)));
    }
    let names = groups.iter().map(|group| {
        let sorted = BTreeSet::from_iter(group.iter().map(|spec| spec.name.clone()));
        Vec::from_iter(sorted)
    });
    names.collect()
}

/// The groups of at least two services with the same key.
fn group_by<'a, K: Ord>(
    specs: &[&'a Spec],
    key: impl Fn(&'a Spec) -> Option<K>,
) -> Vec<Vec<&'a Spec>> {
    let mut groups: BTreeMap<K, Vec<&Spec>> = BTreeMap::new();
    for &spec in specs {
        if let Some(key) = key(spec) {
            groups.entry(key).or_default().push(spec);
        }
    }
    groups
        .into_values()
        .filter(|group| group.len() > 1)
        .collect()
}

/// The same for `kafka`, `kafka2`, `kafka-3`, `kafka-d` and `kafka-primary`.
fn stem(name: &str) -> String {
    let parts = name
        .split('-')
        .filter(|part| part.len() > 1 && !is_role(part));
    parts
        .flat_map(str::chars)
        .filter(|letter| !letter.is_ascii_digit())
        .collect()
}

fn is_role(word: &str) -> bool {
    let word = word.trim_end_matches(|letter: char| letter.is_ascii_digit());
    ROLES.split(' ').any(|role| role == word)
}

/// Whether one service is named as a copy of another one, which it calls. Copies on one disk would
/// be lost together.
fn have_roles(group: &[&Spec], graph: &Graph) -> bool {
    group.iter().any(|spec| {
        let own_name = spec
            .name
            .strip_prefix(spec.stack.as_deref().unwrap_or_default());
        let mut called = graph.dependencies(&spec.name);
        own_name.is_some_and(|name| name.split('-').any(is_role))
            && called.any(|(name, _)| group.iter().any(|other| other.name == name))
    })
}

/// Whether numbered services are members of one cluster, unlike two unrelated caches.
fn work_together(group: &[&Spec], graph: &Graph) -> bool {
    // A pair has no quorum to keep, so its data on two machines would only double the risk.
    if group.len() == 2 && !group[0].volumes.is_empty() {
        let calls = |from: &Spec, to: &Spec| {
            graph
                .dependencies(&from.name)
                .any(|(name, _)| name == to.name)
        };
        return calls(group[0], group[1]) && calls(group[1], group[0]);
    }
    let mut callers: BTreeMap<&str, usize> = BTreeMap::new();
    for (called, _) in group.iter().flat_map(|spec| graph.dependencies(&spec.name)) {
        *callers.entry(called).or_default() += 1;
    }
    // Three sites with their own files may well share one database.
    let image = group[0].image.as_deref().unwrap_or_default();
    let may_cooperate = group.iter().all(|spec| spec.volumes.is_empty())
        || COORDINATED.split(' ').any(|name| image.contains(name));
    may_cooperate && callers.values().any(|count| *count == group.len())
        || group
            .iter()
            .any(|spec| callers.contains_key(spec.name.as_str()))
        || group.iter().all(|spec| {
            let mut words = spec.command.iter().chain(&spec.container.args);
            words.any(|word| CLUSTER_OPTIONS.iter().any(|option| word.contains(*option)))
        })
}

/// The port on which `spec` and another service of `group` call each other.
fn mutual_port(spec: &Spec, group: &[&Spec], graph: &Graph) -> Option<u16> {
    graph.dependencies(&spec.name).find_map(|(called, _)| {
        let port = graph.port(&spec.name, called)?;
        let is_mutual = graph.port(called, &spec.name) == Some(port);
        (is_mutual && group.iter().any(|other| other.name == called)).then_some(port)
    })
}

/// Services that share a volume cannot spread.
fn share_a_volume(group: &[&Spec]) -> bool {
    let mut seen = BTreeSet::new();
    let mut volumes = group
        .iter()
        .flat_map(|spec| BTreeSet::from_iter(spec.common_volumes()));
    volumes.any(|volume| !seen.insert(volume))
}

#[test]
fn services_with_volumes_are_peers_only_if_they_replicate() {
    for (names, image, needs, state, count) in [
        ("app1 app2 app3", "wordpress", "db", "", 0),
        ("k1 k2 k3", "cp-kafka", "db", "", 3),
        ("pg-master pg-slave", "postgres", "pg-master", "", 2),
        ("pg pg-replica1", "postgres", "pg", "", 2),
        ("pg-primary pg-secondary", "postgres", "db", "", 0),
        ("pg-0 pg-1", "postgres", "pg-0', 's-pg-1", "", 2),
        ("east west", "store", "db", "replicated", 2),
    ] {
        let mut specs = Vec::from_iter(names.split(' ').map(|name| {
            let text = format!(
                "name = 's-{name}'\nstack = 's'\nimage = '{image}'\ndepends_on = ['s-{needs}']\n\
                 labels.'{STATE_LABEL}' = '{state}'\n\
                 volumes = [{{ volume = '{name}', target = '/v' }}]"
            );
            toml::from_str::<Spec>(&text).unwrap()
        }));
        specs.push(Spec::new("s-db", &[]));
        assert_eq!(
            Graph::new(&specs).peers(&specs[0].name).len(),
            count,
            "{names}"
        );
    }
}
