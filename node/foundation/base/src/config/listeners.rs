//! Reads and checks `listen.kafka_listeners`, and finds the listeners that other machines reach.

use super::check::{check_address, check_reachable, port};
use super::{Finding, Listen, is_loopback_address, is_unspecified_address};
use std::collections::BTreeSet;

const KEY: &str = "listen.kafka_listeners";
const ADVICE: &str =
    "write NAME=ADDRESS/ADVERTISED, such as outside=0.0.0.0:9093/n1.example.com:9093";
const LISTENERS_MAX: usize = 8;
const NAME_BYTES_MAX: usize = 63;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KafkaListener {
    /// Its clients are told the addresses of the listeners that have this name on other managers.
    pub name: String,
    pub address: String,
    /// The address that clients are told to use, if it differs.
    pub advertised: Option<String>,
}

impl Listen {
    /// The listeners besides `listen.kafka`. Malformed ones have an empty name.
    pub fn named_kafka_listeners(&self) -> Vec<KafkaListener> {
        let parse = |text: &str| {
            let (name, addresses) = text.trim().split_once('=').unwrap_or(("", text));
            let split = addresses.split_once('/');
            KafkaListener {
                name: name.to_owned(),
                address: split.map_or(addresses, |(address, _)| address).to_owned(),
                advertised: split.map(|(_, advertised)| advertised.to_owned()),
            }
        };
        let texts = self.kafka_listeners.iter().flat_map(|all| all.split(','));
        texts.map(parse).collect()
    }

    /// The addresses of all listeners that are not on loopback.
    pub(super) fn public_addresses(&self) -> Vec<String> {
        let fixed = [&self.http, &self.peer].into_iter();
        let fixed = fixed.chain(&self.kafka).chain(&self.etcd).cloned();
        let named = self.named_kafka_listeners().into_iter();
        let all = fixed.chain(named.map(|listener| listener.address));
        all.filter(|address| !is_loopback_address(address))
            .collect()
    }

    pub(super) fn check_kafka_listeners(&self, found: &mut Vec<Finding>) {
        let listeners = self.named_kafka_listeners();
        if !listeners.is_empty() && self.kafka.is_none() {
            let message = "named listeners require listen.kafka, which is not set";
            found.push(Finding::error(KEY, message, "set listen.kafka, too"));
        }
        if listeners.len() > LISTENERS_MAX {
            let message = format!("a manager can have {LISTENERS_MAX} named listeners");
            found.push(Finding::error(KEY, message, "remove some"));
        }
        let optional = self.kafka.iter().chain(&self.etcd);
        let mut addresses: BTreeSet<&String> = optional.chain([&self.http, &self.peer]).collect();
        let mut names = BTreeSet::new();
        for listener in &listeners {
            let KafkaListener { name, address, .. } = listener;
            listener.check(found);
            if !names.insert(name) {
                let message = format!("two listeners have the name \"{name}\"");
                found.push(Finding::error(KEY, message, "rename one of them"));
            }
            if !addresses.insert(address) && port(address) != Some(0) {
                let message = format!("another listener already uses {address}");
                found.push(Finding::error(KEY, message, "use a different port"));
            }
        }
    }
}

impl KafkaListener {
    fn check(&self, found: &mut Vec<Finding>) {
        let KafkaListener { name, address, .. } = self;
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
            let message = format!(
                "the listener {address} needs a name of 1 to {NAME_BYTES_MAX} letters, digits, '-' and '_'"
            );
            found.push(Finding::error(KEY, message, ADVICE));
        }
        check_address(KEY, address, found);
        match &self.advertised {
            Some(advertised) => check_reachable(KEY, advertised, found),
            None if is_unspecified_address(address) => {
                let message = format!("Kafka clients cannot connect to {address}");
                found.push(Finding::error(KEY, message, ADVICE));
            }
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::config::{Config, Listen, NewClusterAuth};

    fn errors(kafka: Option<&str>, listeners: &str) -> String {
        let mut config = Config::single_node("/tmp".as_ref());
        config.listen.kafka = kafka.map(str::to_owned);
        config.listen.kafka_listeners = Some(listeners.to_owned());
        config.validate().iter().map(ToString::to_string).collect()
    }

    #[test]
    fn named_listeners_are_checked() {
        assert_eq!(errors(Some("h:1"), "a=h:2, B_2=[::]:3/[::1]:4"), "");
        assert!(errors(None, "a=h:2").contains("set listen.kafka"));
        let many: Vec<String> = (2..11).map(|at| format!("n{at}=h:{at}")).collect();
        for (listeners, expected) in [
            ("h:2", "needs a name"),
            ("a b=h:2", "needs a name"),
            ("a=h:2,", "needs a name"),
            ("a=h", "is not an address"),
            ("a=h:2/", "is not an address"),
            ("a=0.0.0.0:2", "cannot connect"),
            ("a=h:2/h:0", "cannot connect"),
            ("a=h:2,a=h:3", "two listeners"),
            ("a=h:1", "another listener"),
            (&many.join(","), "can have 8"),
        ] {
            let errors = errors(Some("h:1"), listeners);
            assert!(errors.contains(expected), "{listeners}: {errors}");
        }
    }

    #[test]
    fn any_public_listener_makes_a_new_cluster_require_auth() {
        let listeners: [fn(&mut Listen, String); 5] = [
            |listen, address| listen.http = address,
            |listen, address| listen.peer = address,
            |listen, address| listen.kafka = Some(address),
            |listen, address| listen.etcd = Some(address),
            |listen, address| listen.kafka_listeners = Some(format!("a=[::1]:1,b={address}/h:2")),
        ];
        let (off, required) = (Some(NewClusterAuth::Off), Some(NewClusterAuth::Required));
        for (address, auth, requires_auth, needs_auth) in [
            ("127.0.0.2:1", None, false, false),
            ("[::1]:1", None, false, false),
            ("localhost:1", None, false, false),
            ("localhost:1", required, true, false),
            ("10.0.0.1:1", None, true, true),
            ("0.0.0.0:1", None, true, true),
            ("n1:1", None, true, true),
            ("10.0.0.1:1", required, true, true),
            ("10.0.0.1:1", off, false, false),
        ] {
            for (at, set) in listeners.iter().enumerate() {
                let mut config = Config::single_node("/tmp".as_ref());
                set(&mut config.listen, address.to_owned());
                config.cluster.auth = auth;
                let case = format!("listener {at} on {address}, auth {auth:?}");
                assert_eq!(config.requires_auth(), requires_auth, "{case}");
                let wanted = Vec::from_iter(needs_auth.then_some(address));
                assert_eq!(config.addresses_that_need_auth(), wanted, "{case}");
            }
        }
    }
}
