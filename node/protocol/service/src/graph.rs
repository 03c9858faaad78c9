//! The dependency graph of services, for placement, `what-if` and the rehearsal.
//!
//! Edges come from `depends_on`, `upstreams`, host names in variables and commands, and observed
//! traffic. Every edge counts as essential: a false outage costs less than one that was missed.

use crate::networks::may_reach;
use crate::upstreams::slot_and_service;
use crate::{Spec, grouping};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A bare word is a host name only in a variable or option whose name ends with one of these, or
/// with its plural. `DB_NAME=db` is not an address.
const ADDRESS_KEYS: &str =
    "addr address broker endpoint host hostname node seed server source uri url";

/// Services are identified by their full names. There may be cycles.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Graph {
    nodes: BTreeMap<String, Node>,
    /// Each has at least two services.
    peer_groups: Vec<Vec<String>>,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Node {
    dependencies: BTreeMap<String, Option<u16>>,
    callers: BTreeSet<String>,
    declared_port: Option<u16>,
    peer_group: Option<usize>,
}

impl Graph {
    pub fn new<'a>(specs: impl IntoIterator<Item = &'a Spec>) -> Self {
        let specs = Vec::from_iter(specs);
        let (mut graph, resolver) = (Graph::default(), Resolver::new(&specs));
        for spec in &specs {
            let node = graph.nodes.entry(spec.name.clone()).or_default();
            node.declared_port = spec.port_targets().first().copied();
        }
        for spec in &specs {
            for (name, port) in spec.depends_on.iter().map(|text| split_port(text)) {
                graph.add(&spec.name, name, port);
            }
            for (host, port) in addresses(spec) {
                if let Some(called) = resolver.resolve(spec, host) {
                    graph.add(&spec.name, &called.name, port);
                }
            }
        }
        for spec in specs.iter().filter(|spec| has_address_in_file(spec)) {
            // The address cannot be read, so it may be that of any store of the stack.
            let callers = BTreeSet::from_iter(graph.callers(&spec.name));
            let stores = Vec::from_iter(specs.iter().filter(|other| {
                other.stack == spec.stack
                    && other.image != spec.image
                    && !other.volumes.is_empty()
                    && may_reach(&spec.networks(), &other.networks())
                    && !callers.contains(other.name.as_str())
            }));
            for store in stores {
                graph.add(&spec.name, &store.name, None);
            }
        }
        graph.peer_groups = grouping::peer_groups(&specs, &graph);
        for (index, names) in graph.peer_groups.iter().enumerate() {
            for name in names {
                graph.nodes.entry(name.clone()).or_default().peer_group = Some(index);
            }
        }
        graph
    }

    /// Adds an edge, unless a service is unknown or calls itself. The first known port is kept.
    pub fn add(&mut self, caller: &str, called: &str, port: Option<u16>) {
        if caller != called
            && self.nodes.contains_key(called)
            && let Some(node) = self.nodes.get_mut(caller)
        {
            let known = node.dependencies.entry(called.to_owned()).or_default();
            *known = known.or(port);
            let node = self.nodes.entry(called.to_owned()).or_default();
            node.callers.insert(caller.to_owned());
        }
    }

    /// The services that `name` calls directly, each with the port in its address, or else its
    /// first declared port.
    pub fn dependencies<'a>(
        &'a self,
        name: &str,
    ) -> impl Iterator<Item = (&'a str, Option<u16>)> + use<'a> {
        let node = self.nodes.get(name);
        let edges = node.into_iter().flat_map(|node| &node.dependencies);
        edges.map(move |(name, port)| (name.as_str(), port.or(self.nodes[name].declared_port)))
    }

    /// The services that call `name`, then their callers, and so on.
    pub fn callers(&self, name: &str) -> Vec<&str> {
        let mut found = Vec::from_iter(self.direct_callers(name));
        let (mut seen, mut next) = (BTreeSet::from_iter(found.iter().copied()), 0);
        while let Some(&called) = found.get(next) {
            let callers = self.direct_callers(called);
            found.extend(callers.filter(|caller| *caller != name && seen.insert(*caller)));
            next += 1;
        }
        found
    }

    /// The peer group of `name`, including itself. Empty if it has no peers.
    pub fn peers(&self, name: &str) -> &[String] {
        match self.peer_group(name) {
            Some(index) => &self.peer_groups[index],
            None => &[],
        }
    }

    pub fn are_peers(&self, first: &str, second: &str) -> bool {
        let group = self.peer_group(first);
        group.is_some() && group == self.peer_group(second)
    }

    /// Whether a majority of the peer group of `name` is up. False if it has no peers.
    pub fn has_quorum(&self, name: &str, is_down: impl Fn(&str) -> bool) -> bool {
        let peers = self.peers(name);
        peers.iter().filter(|peer| !is_down(peer.as_str())).count() * 2 > peers.len()
    }

    /// The other services that fail while those in `down` do, each with its root cause.
    ///
    /// Peers fail together when they lose quorum. Until then, a caller needs only one of the peers
    /// that it knows.
    pub fn failing(&self, down: &BTreeSet<&str>) -> BTreeMap<&str, &str> {
        let roots = down
            .iter()
            .filter_map(|name| self.nodes.get_key_value(*name));
        let mut queue = VecDeque::from_iter(roots.map(|(name, _)| (name.as_str(), name.as_str())));
        let mut failing: BTreeMap<&str, &str> = BTreeMap::new();
        while let Some((name, root)) = queue.pop_front() {
            let is_down = |name: &str| down.contains(name) || failing.contains_key(name);
            let mut hit = BTreeSet::from_iter(self.direct_callers(name));
            if self.has_quorum(name, is_down) {
                hit.retain(|caller| {
                    let mut known = self.dependencies(caller);
                    !self.are_peers(caller, name)
                        && !known.any(|(other, _)| self.are_peers(other, name) && !is_down(other))
                });
            } else {
                hit.extend(self.peers(name).iter().map(String::as_str));
            }
            hit.retain(|name| !is_down(name));
            for name in hit {
                failing.insert(name, root);
                queue.push_back((name, root));
            }
        }
        failing
    }

    /// The port of the edge, if an address has one.
    pub(crate) fn port(&self, caller: &str, called: &str) -> Option<u16> {
        *self.nodes.get(caller)?.dependencies.get(called)?
    }

    fn direct_callers<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        let node = self.nodes.get(name).into_iter();
        node.flat_map(|node| &node.callers).map(String::as_str)
    }

    fn peer_group(&self, name: &str) -> Option<usize> {
        self.nodes.get(name)?.peer_group
    }
}

/// Splits `NAME` or `NAME:PORT`. An invalid port stays part of the name.
pub fn split_port(text: &str) -> (&str, Option<u16>) {
    match text
        .split_once(':')
        .map(|(name, port)| (name, port.parse::<u16>()))
    {
        Some((name, Ok(port @ 1..))) => (name, Some(port)),
        _ => (text, None),
    }
}

/// Finds the service that a host name means to a caller.
struct Resolver<'a> {
    by_name: BTreeMap<&'a str, &'a Spec>,
    /// By stack and alias.
    by_alias: BTreeMap<(Option<&'a str>, &'a str), &'a Spec>,
}

impl<'a> Resolver<'a> {
    fn new(specs: &[&'a Spec]) -> Self {
        let (mut by_name, mut by_alias) = (BTreeMap::new(), BTreeMap::new());
        for &spec in specs {
            by_name.insert(spec.name.as_str(), spec);
            for alias in &spec.container.aliases {
                by_alias.insert((spec.stack.as_deref(), alias.as_str()), spec);
            }
        }
        Resolver { by_name, by_alias }
    }

    fn resolve(&self, caller: &Spec, host: &str) -> Option<&'a Spec> {
        let (stack, host) = (caller.stack.as_deref(), host.to_ascii_lowercase());
        let host = host.strip_prefix("tasks.").unwrap_or(&host);
        let host = slot_and_service(host).map_or(host, |(_, name)| name);
        let name = host.replace('_', "-");
        let named = |name: &str| self.by_name.get(name).copied();
        let in_stack = stack.and_then(|stack| named(&format!("{stack}-{name}")));
        in_stack
            .or_else(|| self.by_alias.get(&(stack, host)).copied())
            .or_else(|| self.by_alias.get(&(stack, name.as_str())).copied())
            .or_else(|| named(&name))
            .filter(|called| {
                caller.image.is_none() || may_reach(&caller.networks(), &called.networks())
            })
    }
}

/// Everything in `spec` that looks like an address.
fn addresses(spec: &Spec) -> Vec<(&str, Option<u16>)> {
    let mut found = Vec::from_iter(spec.upstreams.iter().map(|text| split_port(text)));
    for (key, value) in &spec.env {
        // `DB_PORT` belongs to `DB_HOST`.
        let port = key.strip_suffix("HOST").and_then(|prefix| {
            let port: u16 = spec.env.get(&format!("{prefix}PORT"))?.parse().ok()?;
            (port > 0).then_some(port)
        });
        let in_value = scan(key, std::iter::once(value)).into_iter();
        found.extend(in_value.map(|(host, own)| (host, own.or(port))));
    }
    found.extend(scan("", spec.command.iter().chain(&spec.container.args)));
    found
}

/// Finds `db:5432`, `postgres://user@db/shop`, `host=db` and lists of them in `texts`, which follow
/// the word `key`.
fn scan<'a>(
    mut key: &'a str,
    texts: impl Iterator<Item = &'a String>,
) -> Vec<(&'a str, Option<u16>)> {
    let mut found = Vec::new();
    let words =
        texts.flat_map(|text| text.split([' ', '\n', ';', '=', '"', '\'', '(', ')', '[', ']']));
    for word in words.filter(|word| !matches!(*word, "" | ":")) {
        let expects_host = word.contains("://") || is_address_key(key);
        for item in word.split(',') {
            let item = item.split_once("://").map_or(item, |(_, rest)| rest);
            let item = item.rsplit_once('@').map_or(item, |(_, rest)| rest);
            let mut parts = item.split(['/', '?']).next().unwrap_or(item).split(':');
            let host = parts.next().unwrap_or(item);
            let port = parts.next().and_then(|port| port.parse::<u16>().ok());
            if expects_host || port.is_some() {
                found.push((host, port.filter(|port| *port > 0)));
            }
        }
        key = word;
    }
    found
}

/// Whether a service of a stack has a variable such as `DATABASE_URL_FILE`.
fn has_address_in_file(spec: &Spec) -> bool {
    let mut keys = spec.env.keys().filter_map(|key| key.strip_suffix("_FILE"));
    spec.stack.is_some() && keys.any(|key| key.ends_with("DSN") || is_address_key(key))
}

fn is_address_key(key: &str) -> bool {
    let key = key.to_ascii_lowercase();
    // `ALLOWED_HOSTS` and the like name its callers.
    if key.contains("allow") || key.contains("trusted") {
        return false;
    }
    let singular = key.strip_suffix('s').unwrap_or(&key);
    key == "-h"
        || key.split('_').any(|part| part == "host")
        || ADDRESS_KEYS
            .split(' ')
            .any(|end| key.ends_with(end) || singular.ends_with(end))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each line is a name, an image, and variables.
    fn graph(lines: &[&str]) -> Graph {
        let specs = lines.iter().map(|line| {
            let words = Vec::from_iter(line.split(' '));
            let env = words[2..].iter().map(|word| word.split_once('=').unwrap());
            Spec {
                stack: Some("s".to_owned()),
                image: Some(words[1].to_owned()),
                env: env
                    .map(|(key, value)| (key.to_owned(), value.to_owned()))
                    .collect(),
                ..Spec::new(format!("s-{}", words[0]), &[])
            }
        });
        Graph::new(&Vec::from_iter(specs))
    }

    #[test]
    fn addresses_are_edges_and_other_words_are_not() {
        for (env, port) in [
            ("DB_HOST=db", Some(None)),
            ("DB_HOST=db DB_PORT=5", Some(Some(5))),
            ("A=pg://user:1@db/shop?a=b", Some(None)),
            ("A=user:secret@tcp(db:5)/shop", Some(Some(5))),
            ("A=Server=db;User=me", Some(None)),
            ("A=1@other:4,2@2.db:5", Some(Some(5))),
            ("A=Source=db,1433", Some(None)),
            (r#"A={"host":"db"}"#, Some(None)),
            ("SEEDS=other,db", Some(None)),
            ("DB_NAME=db GHOST_USER=db ALLOWED_HOSTS=db", None),
            ("A=pg://db:1@db.example.com/db", None),
        ] {
            let graph = graph(&["db pg", &format!("web app {env}")]);
            let found = graph.dependencies("s-web").next();
            assert_eq!(found, port.map(|port| ("s-db", port)), "{env}");
        }
    }

    #[test]
    fn an_address_in_a_file_may_name_any_service_with_a_volume() {
        let spec = |name: &str, more: &str| {
            let text = format!("name = '{name}'\nstack = 's'\nimage = '{name}'\n{more}");
            toml::from_str::<Spec>(&text).unwrap()
        };
        let specs = [
            spec("db", "volumes = [{ volume = 'data', target = '/data' }]"),
            spec("web", "env = { DATABASE_URL_FILE = '/run/secrets/url' }"),
            spec("mail", "env = { PASSWORD_FILE = '/run/secrets/password' }"),
        ];
        let graph = Graph::new(&specs);
        assert_eq!(graph.callers("db"), ["web"]);
        assert!(graph.callers("mail").is_empty());
    }

    #[test]
    fn an_alias_is_found_with_underscores() {
        let (mut db, mut web) = (Spec::new("db", &[]), Spec::new("web", &[]));
        db.container.aliases.insert("my-pg".to_owned());
        web.env.insert("DB_HOST".to_owned(), "my_pg".to_owned());
        assert_eq!(Graph::new([&db, &web]).callers("db"), ["web"]);
    }

    #[test]
    fn failures_follow_chains_and_cycles() {
        let graph = graph(&["a a HOST=c", "b b HOST=a", "c c HOST=b", "d d"]);
        assert_eq!(graph.callers("s-a"), ["s-b", "s-c"]);
        let failing = Vec::from_iter(graph.failing(&["s-a"].into()));
        assert_eq!(failing, [("s-b", "s-a"), ("s-c", "s-a")]);
    }

    #[test]
    fn one_image_alone_does_not_make_peers() {
        let cases: [(&[&str], usize); 5] = [
            (&["a1 k Z=z:1", "a2 k Z=z:1", "a3 k Z=z:1", "z z"], 3),
            (&["a1 e A=bb:1,cc:1", "bb e A=a1:1", "cc e A=a1:1"], 3),
            (&["a1 redis", "a2 redis", "a3 redis"], 0),
            (
                &["a1 app A=worker:1,z:1", "worker app A=a1:1,z:1", "z z"],
                0,
            ),
            (&["a1 a Z=z:1", "a2 b Z=z:1", "z z"], 0),
        ];
        for (lines, count) in cases {
            assert_eq!(graph(lines).peers("s-a1").len(), count, "{lines:?}");
        }
    }

    #[test]
    fn a_caller_needs_a_quorum_of_peers_and_one_that_it_knows() {
        let graph = graph(&[
            "k1 k",
            "k2 k SEED=k1",
            "k3 k SEED=k1",
            "all a HOSTS=k1,k2",
            "few b HOST=k1",
        ]);
        let failing = graph.failing(&["s-k1"].into());
        assert_eq!(Vec::from_iter(failing.into_keys()), ["s-few"]);
        assert_eq!(graph.failing(&["s-k2", "s-k3"].into()).len(), 3);
    }
}
