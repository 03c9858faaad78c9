//! `registries.toml`: mirrors, and the registries that are accessed without TLS.

use crate::reference;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::PathBuf;

pub(crate) const SYSTEM_FILE: &str = "/etc/seaworthy/registries.toml";
/// Below the home directory. It replaces the system's file.
const USER_FILE: &str = ".config/seaworthy/registries.toml";
/// Hosts that are always accessed without TLS.
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "[::1]"];

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Hosts {
    /// Registries and mirrors, as `HOST[:PORT]`.
    plain_http: Vec<String>,
    /// By registry, as `HOST[:PORT][/PREFIX]`.
    mirrors: BTreeMap<String, Vec<String>>,
}

impl Hosts {
    pub(crate) fn read() -> Result<Hosts, String> {
        let own = std::env::var_os("HOME").map(|home| PathBuf::from(home).join(USER_FILE));
        let file = own.filter(|file| file.exists());
        let file = file.unwrap_or_else(|| SYSTEM_FILE.into());
        let parsed = match std::fs::read_to_string(&file) {
            // Other users may be unable to enter the directory.
            Err(error) if error.kind() == ErrorKind::NotFound || !file.exists() => {
                Ok(Hosts::default())
            }
            Err(error) => Err(error.to_string()),
            Ok(text) => Hosts::parse(&text),
        };
        parsed.map_err(|why| format!("{}: {why}", file.display()))
    }

    fn parse(text: &str) -> Result<Hosts, String> {
        let hosts: Hosts = toml::from_str(text).map_err(|error| error.to_string())?;
        let registry_of = |name: &str| {
            let parsed = reference::parse(&format!("{name}/a/b"));
            parsed.map(|reference| reference.registry)
        };
        for host in hosts.plain_http.iter().chain(hosts.mirrors.keys()) {
            if registry_of(host).as_ref() != Some(host) {
                return Err(format!(
                    "invalid registry {host:?}: write it as in an image name, such as docker.io or registry.lan:5000"
                ));
            }
        }
        for mirror in hosts.mirrors.values().flatten() {
            if registry_of(mirror).as_deref() != mirror.split('/').next() {
                return Err(format!(
                    "invalid mirror {mirror:?}: use HOST[:PORT][/PREFIX] without a scheme, and list HOST[:PORT] in plain_http if it has no TLS"
                ));
            }
        }
        Ok(hosts)
    }

    pub(crate) fn is_plain(&self, registry: &str) -> bool {
        let is_port = |rest: &str| rest.is_empty() || rest.starts_with(':');
        let is_near = |host: &str| registry.strip_prefix(host).is_some_and(is_port);
        LOOPBACK.into_iter().any(is_near) || self.is_listed(registry)
    }

    /// Whether an admin has named `HOST[:PORT]`. Any stack can serve a port on loopback.
    pub(crate) fn is_listed(&self, host: &str) -> bool {
        self.plain_http.iter().any(|listed| listed == host)
    }

    /// The references of `image` at its mirrors, in the order in which to try them.
    pub(crate) fn mirrored(&self, image: &str) -> Vec<String> {
        let Some(reference) = reference::parse(image) else {
            return Vec::new();
        };
        let separator = if reference.digest.is_some() { '@' } else { ':' };
        let version = format!("{separator}{}", reference.version());
        let mirrors = self.mirrors.get(&reference.registry).into_iter().flatten();
        let name = &reference.repository;
        mirrors
            .map(|mirror| format!("{mirror}/{name}{version}"))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mirrors_get_the_full_name_and_only_listed_hosts_lose_tls() {
        let text = "plain_http = ['m.lan:5000']\nmirrors.'docker.io' = ['m.lan:5000', 'n.lan/hub']";
        let hosts = Hosts::parse(text).unwrap();
        let expected = ["m.lan:5000/library/nginx:1", "n.lan/hub/library/nginx:1"];
        assert_eq!(hosts.mirrored("nginx:1"), expected);
        assert!(hosts.mirrored("ghcr.io/a/b").is_empty());
        assert!(hosts.is_plain("m.lan:5000") && hosts.is_plain("localhost:1"));
        assert!(!hosts.is_plain("m.lan") && !hosts.is_plain("localhost.example.com"));
    }

    #[test]
    fn settings_that_would_have_no_effect_are_refused() {
        for text in [
            "insecure = ['a.lan']",
            "plain_http = ['http://a.lan']",
            "plain_http = ['a.lan/b']",
            "mirrors.'docker.io' = ['https://a.lan']",
            "mirrors.'docker.io' = ['cache']",
        ] {
            assert!(Hosts::parse(text).is_err(), "{text}");
        }
    }
}
