//! Which containers may reach which services: those that share a network.
//!
//! A network is only a name. It has no addresses, and nobody creates or removes it.

use crate::Spec;
use crate::check::{LIST_LEN_MAX, not_too_many};
use std::collections::BTreeSet;

/// The network of a service that names none. Each stack has its own: see [`full_name`].
pub const DEFAULT: &str = "default";
const NAME_BYTES_MAX: usize = 128;

/// Names of networks in the cluster.
pub type Networks = BTreeSet<String>;

/// Whether a container in the networks `caller` may reach a service in the networks `called`.
pub fn may_reach(caller: &Networks, called: &Networks) -> bool {
    !caller.is_disjoint(called)
}

/// The name of a stack's network in the cluster, as Compose forms it. No stack has `_` in its name,
/// so two stacks never get the same one.
pub fn full_name(stack: Option<&str>, name: &str) -> String {
    match stack {
        Some(stack) => format!("{stack}_{name}"),
        None => name.to_owned(),
    }
}

/// The inverse of [`full_name`].
pub fn stack_of(network: &str) -> Option<&str> {
    network.split_once('_').map(|(stack, _)| stack)
}

pub fn check_name(name: &str) -> Result<(), String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_plain) {
        return Ok(());
    }
    Err(format!(
        "{name:?} is not the name of a network: use 1 to {NAME_BYTES_MAX} letters, digits, `-`, `_` and `.`"
    ))
}

impl Spec {
    /// The networks of its tasks; at least one.
    pub fn networks(&self) -> Networks {
        if self.container.networks.is_empty() {
            return [full_name(self.stack.as_deref(), DEFAULT)].into();
        }
        self.container.networks.clone()
    }

    /// The networks that it needs a permission to join: those that its stack does not own.
    pub fn foreign_networks(&self) -> Networks {
        let is_own = |network: &str| match &self.stack {
            Some(stack) => stack_of(network) == Some(stack),
            None => network == DEFAULT,
        };
        let mut networks = self.networks();
        networks.retain(|network| !is_own(network));
        networks
    }

    pub(crate) fn check_network_names(&self, faults: &mut Vec<String>) {
        let networks = &self.container.networks;
        not_too_many("container.networks", networks.len(), faults);
        let names = networks.iter().take(LIST_LEN_MAX);
        faults.extend(names.filter_map(|name| check_name(name).err()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(name: &str, networks: &[&str]) -> Spec {
        let mut spec = Spec::new(name, &[]);
        spec.stack = name.split_once('-').map(|(stack, _)| stack.to_owned());
        spec.container.networks = networks.iter().copied().map(str::to_owned).collect();
        spec
    }

    #[test]
    fn only_services_that_share_a_network_reach_each_other() {
        for (one, other, expected) in [
            (spec("web", &[]), spec("db", &[]), true),
            (spec("shop-web", &[]), spec("shop-db", &[]), true),
            (spec("shop-web", &[]), spec("blog-db", &[]), false),
            (spec("shop-web", &[]), spec("db", &[]), false),
            (spec("shop-web", &[]), spec("shop-db", &["shop_b"]), false),
            (spec("shop-web", &["a", "b"]), spec("blog-db", &["b"]), true),
            (spec("web", &["shop_default"]), spec("shop-db", &[]), true),
        ] {
            let (one, other) = (one.networks(), other.networks());
            assert_eq!(may_reach(&one, &other), expected, "{one:?} {other:?}");
            assert_eq!(may_reach(&other, &one), expected);
        }
    }

    #[test]
    fn networks_of_other_stacks_are_foreign() {
        let mut web = spec("shop-web", &["shop_back", "edge"]);
        assert!(web.foreign_networks().iter().eq(["edge"]));
        web.stack = Some("sho".to_owned());
        assert_eq!(web.foreign_networks(), web.networks());
        assert!(spec("web", &[]).foreign_networks().is_empty());
    }
}
