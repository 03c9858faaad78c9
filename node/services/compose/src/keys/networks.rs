//! `networks`, other names of a service, and `expose`.

use super::Report;
use crate::yaml::{Key, Node, Value};
use service::Spec;
use service::container::is_host_name;
use service::names::RoutingCheck;
use service::networks::{DEFAULT, check_name, full_name};
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

const NO_ADDRESSES: &str = "a network only controls which services can reach each other, and \
                            workers choose the addresses: remove this key, and reach services by \
                            their names";

/// A network of the file.
pub(super) struct Network {
    /// Its name in the cluster.
    name: String,
    is_internal: bool,
    /// From `ipam`: addresses with their prefix lengths.
    subnets: Vec<(Ipv4Addr, u32)>,
}

/// The keys of a service that concern other services, too.
pub(super) struct Member {
    /// Its key in `services`.
    key: Key,
    /// Empty: [`DEFAULT`].
    networks: BTreeSet<String>,
    /// Each one with the line and the path that give it.
    aliases: Vec<(String, usize, String)>,
    /// The aliases that it gives to other services, after their keys.
    links: Vec<(String, (String, usize, String))>,
}

impl Member {
    pub(super) fn new(key: &Key) -> Self {
        Member {
            key: key.clone(),
            networks: BTreeSet::new(),
            aliases: Vec::new(),
            links: Vec::new(),
        }
    }

    pub(super) fn add_alias(&mut self, path: &str, node: &Node, report: &mut Report) {
        // As the name server compares names.
        let name = report
            .text(path, node)
            .to_ascii_lowercase()
            .replace('_', "-");
        self.aliases.push((name, node.line, path.to_owned()));
    }

    /// Reads `x-aliases`: names, each with a check such as `GET :8008/primary`.
    pub(super) fn add_checked_aliases(
        &mut self,
        path: &str,
        node: &Node,
        spec: &mut Spec,
        report: &mut Report,
    ) {
        for (key, node, path) in report.fields(path, node) {
            let Some(check) = report.parsed(&path, node, routing_check) else {
                continue;
            };
            let name = key.name.to_ascii_lowercase().replace('_', "-");
            spec.container.alias_checks.insert(name.clone(), check);
            self.aliases.push((name, key.line, path));
        }
    }

    pub(super) fn add_links(&mut self, path: &str, node: &Node) {
        let Value::List(items) = &node.value else {
            return;
        };
        for item in items {
            if let Some((service, alias)) = item.text().and_then(|text| text.split_once(':')) {
                let alias = alias.to_ascii_lowercase().replace('_', "-");
                self.links
                    .push((service.to_owned(), (alias, item.line, path.to_owned())));
            }
        }
    }

    /// Reads the `networks` of the service.
    pub(super) fn join(
        &mut self,
        path: &str,
        node: &Node,
        defined: &BTreeMap<String, Network>,
        report: &mut Report,
    ) {
        let mut names = Vec::new();
        if let Value::List(items) = &node.value {
            names.extend(items.iter().map(|item| report.text(path, item)));
        } else {
            for (network, node, path) in report.fields(path, node) {
                names.push(network.name.clone());
                self.read_settings(&path, node, report);
            }
        }
        for name in names {
            if defined.contains_key(&name) {
                self.networks.insert(name);
            } else {
                let why =
                    format!("network {name} is not defined: add it to the top-level `networks`");
                report.error(node.line, path, &why);
            }
        }
    }

    fn read_settings(&mut self, path: &str, node: &Node, report: &mut Report) {
        for (key, node, path) in report.fields(path, node) {
            match key.name.as_str() {
                "aliases" => {
                    for item in report.list(&path, node) {
                        self.add_alias(&path, item, report);
                    }
                }
                _ => report.unsupported(key.line, &path, NO_ADDRESSES),
            }
        }
    }

    fn set_networks(
        &self,
        spec: &mut Spec,
        defined: &BTreeMap<String, Network>,
        report: &mut Report,
    ) {
        let mut joined = Vec::from_iter(self.networks.iter().map(|name| &defined[name]));
        if joined.is_empty() {
            joined.push(&defined[DEFAULT]);
        }
        let names = joined.iter().map(|network| network.name.clone()).collect();
        let is_internal = joined.iter().all(|network| network.is_internal);
        if spec.networks() == names && !is_internal {
            return;
        }
        let (line, path) = (self.key.line, format!("services.{}", self.key.name));
        if spec.image.is_none() && spec.builtin.is_none() {
            let why = "only containers can join networks: set `image`, or remove `networks`";
            return report.unsupported(line, &path, why);
        }
        (spec.container.networks, spec.container.internal) = (names, is_internal);
        if is_internal && !std::mem::take(&mut spec.ports).is_empty() {
            let why =
                "`ports` are not published, as under Docker: add a network that is not internal";
            report.note(line, &path, why);
        }
    }
}

fn routing_check(text: &str) -> Result<RoutingCheck, String> {
    let parts = text
        .strip_prefix("GET :")
        .and_then(|rest| rest.split_once('/'));
    let check = parts.and_then(|(port, path)| {
        Some(RoutingCheck {
            port: port.parse().ok()?,
            path: format!("/{path}"),
        })
    });
    check.ok_or_else(|| "write a check such as \"GET :8008/primary\"".to_owned())
}

/// Gives each specification its networks and its aliases. `members` has the order of `specs`.
pub(super) fn connect(
    specs: &mut [Spec],
    members: &[Member],
    defined: &BTreeMap<String, Network>,
    report: &mut Report,
) {
    for (spec, member) in specs.iter_mut().zip(members) {
        member.set_networks(spec, defined, report);
        let mut fixed = defined
            .values()
            .filter(|network| !network.subnets.is_empty());
        if let Some(address) = fixed.find_map(|network| network.address_used_by(spec)) {
            let why = format!(
                "it relies on {address} from `ipam`, but workers choose the addresses: use the name of a service, or the range of `worker start --container-network`"
            );
            report.unsupported(
                member.key.line,
                &format!("services.{}", member.key.name),
                &why,
            );
        }
    }
    let mut owners = BTreeMap::new();
    for (spec, Member { key, .. }) in specs.iter().zip(members) {
        owners.insert(spec.name.clone(), &key.name);
        owners.insert(super::dashed(&key.name), &key.name);
    }
    for (spec, member) in specs.iter_mut().zip(members) {
        let links = members.iter().flat_map(|other| &other.links);
        let links = links
            .filter(|(service, _)| *service == member.key.name)
            .map(|(_, alias)| alias);
        for (alias, line, path) in member.aliases.iter().chain(links) {
            let why = match owners.get(alias) {
                Some(owner) if **owner == member.key.name => continue,
                Some(owner) => format!("{alias} is already a name of {owner}: use another one"),
                None if !is_host_name(alias) => format!("\"{alias}\" is not a host name"),
                None if report.stack.is_none() => {
                    "only the services of a stack have more than one name: use `seaworthy apply`"
                        .to_owned()
                }
                None => {
                    owners.insert(alias.clone(), &member.key.name);
                    spec.container.aliases.insert(alias.clone());
                    continue;
                }
            };
            report.unsupported(*line, path, &why);
        }
    }
}

/// The networks by their names in the file. [`DEFAULT`] is always one of them.
pub(super) fn top_level(root: &Node, report: &mut Report) -> BTreeMap<String, Network> {
    let mut all = BTreeMap::from([(DEFAULT.to_owned(), Network::of_stack(DEFAULT, report))]);
    if let Some(node) = super::field(root, "networks") {
        for (key, node, path) in report.fields("networks", node) {
            all.insert(key.name.clone(), Network::read(key, &path, node, report));
        }
    }
    all
}

impl Network {
    fn of_stack(name: &str, report: &Report) -> Self {
        let stack = report.stack.as_ref().map(|stack| stack.name.as_str());
        Network {
            name: full_name(stack, name),
            is_internal: false,
            subnets: Vec::new(),
        }
    }

    /// Most files name a subnet only to avoid a collision, which workers do by themselves.
    fn read_ipam(&mut self, path: &str, node: &Node, report: &mut Report) {
        for (key, node, path) in report.fields(path, node) {
            match (key.name.as_str(), node.text()) {
                ("driver", Some("default")) => {}
                ("config", _) => {
                    for pool in report.list(&path, node) {
                        let text = super::field(pool, "subnet").and_then(Node::text);
                        match text.and_then(subnet) {
                            Some(subnet) => self.subnets.push(subnet),
                            None => report.unsupported(pool.line, &path, NO_ADDRESSES),
                        }
                    }
                    let why = "containers get addresses from a free subnet of their worker instead: see `worker start --container-network`";
                    report.note(key.line, &path, why);
                }
                _ => report.unsupported(key.line, &path, NO_ADDRESSES),
            }
        }
    }

    /// An address of its subnets on which a service relies, as in a list of trusted proxies.
    fn address_used_by(&self, spec: &Spec) -> Option<Ipv4Addr> {
        let container = &spec.container;
        let texts = spec
            .env
            .values()
            .chain(&spec.command)
            .chain(&container.args);
        let texts = texts.chain(container.extra_hosts.iter().map(|host| &host.address));
        let servers = Vec::from_iter(container.dns.servers.iter().map(ToString::to_string));
        let words = texts
            .chain(&servers)
            .flat_map(|text| text.split(|letter: char| !letter.is_ascii_digit() && letter != '.'));
        let mut addresses = words.filter_map(|word| word.parse::<Ipv4Addr>().ok());
        addresses.find(|address| {
            let mut subnets = self.subnets.iter();
            subnets.any(|(first, length)| {
                (first.to_bits() ^ address.to_bits()).leading_zeros() >= *length
            })
        })
    }

    fn read(name: &Key, path: &str, node: &Node, report: &mut Report) -> Self {
        let (mut network, mut given) = (Network::of_stack(&name.name, report), None);
        for (key, node, path) in report.fields(path, node) {
            match (key.name.as_str(), node.text()) {
                ("name", _) => given = Some(report.text(&path, node)),
                ("external", _) => {
                    if let Some(node) = super::field(node, "name") {
                        given = Some(report.text(&path, node));
                    } else if report.switch(&path, node) {
                        network.name.clone_from(&name.name);
                    }
                }
                ("internal", _) => network.is_internal = report.switch(&path, node),
                ("driver", Some("bridge" | "overlay"))
                | ("enable_ipv4", Some("true"))
                | ("enable_ipv6", Some("false"))
                | ("attachable" | "labels", _) => {}
                ("driver_opts", _) => {
                    for (key, _, path) in report.fields(&path, node) {
                        // Workers with certificates encrypt all networks.
                        if key.name != "encrypted" {
                            report.unsupported(key.line, &path, NO_ADDRESSES);
                        }
                    }
                }
                ("ipam", _) => network.read_ipam(&path, node, report),
                ("driver" | "enable_ipv4" | "enable_ipv6", _) => {
                    report.unsupported(key.line, &path, NO_ADDRESSES);
                }
                (other, _) if other.starts_with("x-") => {}
                _ => report.unknown(key, &path),
            }
        }
        network.name = given.unwrap_or(network.name);
        if let Err(why) = check_name(&network.name) {
            report.error(name.line, path, &why);
        }
        network
    }
}

fn subnet(text: &str) -> Option<(Ipv4Addr, u32)> {
    let (address, length) = text.split_once('/')?;
    address.parse().ok().zip(length.parse().ok())
}

/// Parses one entry of `expose`.
pub(super) fn exposed(path: &str, node: &Node, report: &mut Report) -> Option<u16> {
    let text = report.text(path, node);
    let port = text.strip_suffix("/tcp").or(text.strip_suffix("/udp"));
    let port = port.unwrap_or(&text).parse().ok();
    if port.is_none() {
        report.unsupported(
            node.line,
            path,
            &format!("\"{text}\": list single TCP or UDP ports"),
        );
    }
    port
}
