//! HTTP routes: several services share a port of the workers, by host name and path.

use crate::Spec;
use crate::check::{self, SECRET_NAME_PATTERN};
use crate::class::Class;
use crate::ports::Protocol;
use schemars::JsonSchema;
use serde::de::value::{Error, StrDeserializer};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

/// Maximum length of a host name and of a path, bytes.
const TEXT_BYTES_MAX: usize = 253;

/// In place of a secret: the cluster orders the certificate.
const ACME: &str = "acme";
/// The port on which a CA checks that a host belongs to this cluster (RFC 8555, 8.3).
pub const CHALLENGE_PORT: u16 = HTTP_PORT;
pub const HTTP_PORT: u16 = 80;
pub const HTTPS_PORT: u16 = 443;

/// The secret in which the cluster keeps the certificate that it has ordered for `host`.
pub fn acme_secret(host: &str) -> String {
    let name = format!("{ACME}.{host}");
    if name.len() <= check::NAME_LEN_MAX {
        return name;
    }
    // No host has `_`, so this is not the name for a shorter one.
    let mut hash = [0; 16];
    hash.copy_from_slice(&Sha256::digest(host)[..16]);
    format!("{name:.30}_{:032x}", u128::from_be_bytes(hash))
}

/// HTTP requests that every worker forwards to the service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Route {
    /// `shop.example.com`, `*.example.com` for one more label, or `*` for all names.
    pub host: String,
    /// Prefix of the path, in whole segments: `/api` matches `/api/users`, but not `/apis`.
    #[serde(default = "root")]
    #[schemars(pattern("^/"))]
    pub path: String,
    /// The class of its requests, for `traffic.shed` and the order of the queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<Class>,
    /// Port of the workers. 0: 443 with a certificate, otherwise 80.
    #[serde(default)]
    pub port: u16,
    /// Port on which the program listens, as for published ports.
    #[schemars(range(min = 1))]
    pub target: u16,
    /// A secret with the certificate chain and its private key, as PEM, or `acme`: the cluster
    /// orders and renews a certificate. Clients then use HTTPS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(pattern(SECRET_NAME_PATTERN))]
    pub certificate: Option<String>,
    /// While this feature is off, requests to the route get the status 503.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub feature: Option<crate::policy::Feature>,
}

fn root() -> String {
    "/".to_owned()
}

impl Route {
    /// The port on which the workers answer.
    pub fn port(&self) -> u16 {
        match (self.port, &self.certificate) {
            (0, None) => HTTP_PORT,
            (0, Some(_)) => HTTPS_PORT,
            (port, _) => port,
        }
    }

    /// All ports of the workers that it needs.
    pub fn ports(&self) -> impl Iterator<Item = u16> + use<> {
        std::iter::once(self.port()).chain(self.is_acme().then_some(CHALLENGE_PORT))
    }

    /// Whether the cluster orders its certificate.
    pub fn is_acme(&self) -> bool {
        self.certificate.as_deref() == Some(ACME)
    }

    /// The secret with its certificate.
    pub fn secret(&self) -> Option<Cow<'_, str>> {
        if self.is_acme() {
            return Some(acme_secret(&self.host).into());
        }
        self.certificate.as_deref().map(Cow::from)
    }

    fn blocks_challenges_of(&self, other: &Route) -> bool {
        other.is_acme() && self.certificate.is_some() && self.port() == CHALLENGE_PORT
    }

    /// How well a host name in lower case matches; greater is better.
    pub fn match_host(&self, host: &str) -> Option<u8> {
        match self.host.strip_prefix("*.") {
            Some(domain) => (host.split_once('.')?.1 == domain).then_some(1),
            None if self.host == "*" => Some(0),
            None => (self.host == host).then_some(2),
        }
    }

    /// How well a path matches; greater is better.
    pub fn match_path(&self, path: &str) -> Option<usize> {
        let rest = path.strip_prefix(self.prefix())?;
        (rest.is_empty() || rest.starts_with('/')).then_some(self.prefix().len())
    }

    /// Whether both match exactly the same requests.
    pub fn has_same_requests(&self, other: &Route) -> bool {
        self.host == other.host && self.port() == other.port() && self.prefix() == other.prefix()
    }

    /// Whether `other` is for a host name of this route. `*` is only the fallback of its port.
    pub fn owns_host_of(&self, other: &Route) -> bool {
        if self.host == "*" {
            return other.host == "*" && self.port() == other.port();
        }
        self.match_host(&other.host).is_some()
    }

    fn prefix(&self) -> &str {
        self.path.trim_end_matches('/')
    }

    /// Why a cluster cannot have both routes, and what to do.
    fn conflict(&self, other: &Route) -> Option<String> {
        let why = if self.blocks_challenges_of(other) || other.blocks_challenges_of(self) {
            "both need port 80, and ACME needs it without TLS: use another one"
        } else if self.port() != other.port() {
            return None;
        } else if self.certificate.is_some() != other.certificate.is_some() {
            "cannot share a port: use another one"
        } else if self.host != other.host {
            return None;
        } else if self.prefix() == other.prefix() {
            "match the same requests: use another host or path"
        } else if self.certificate != other.certificate {
            "have different certificates: name the same secret"
        } else {
            return None;
        };
        Some(format!("the routes {self} and {other} {why}"))
    }

    fn check(&self, faults: &mut Vec<String>) {
        let (host, path) = (&self.host, &self.path);
        let mut labels = host.strip_prefix("*.").unwrap_or(host).split('.');
        let is_name = host == "*" || labels.all(|label| check::name("", label).is_ok());
        if !is_name || host.len() > TEXT_BYTES_MAX {
            faults.push(format!(
                "`routes` has the host {host:?}: use a name in lower case without a port, such as example.com, *.example.com or *"
            ));
        }
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~@:+".contains(&byte);
        let mut segments = self.prefix().split('/').skip(1);
        if !path.starts_with('/')
            || path.len() > TEXT_BYTES_MAX
            || !path.bytes().all(plain)
            || segments.any(|segment| matches!(segment, "" | "." | ".."))
        {
            faults.push(format!(
                "`routes` has the path {path:?}: use a prefix without wildcards, such as /api"
            ));
        }
        let is_domain = host.contains('.') && host.parse::<std::net::Ipv4Addr>().is_err();
        if self.is_acme() && (host.contains('*') || !is_domain) {
            faults.push(format!(
                "`routes` asks for a certificate by ACME for {host:?}: use a full name without a wildcard, such as shop.example.com, or store a certificate as a secret"
            ));
        }
        if self.blocks_challenges_of(self) {
            faults.push(format!(
                "the route {self} has port 80, which ACME needs without TLS: use another one"
            ));
        }
        if self.target == 0 {
            faults.push("`routes` has the target 0: it must be 1 to 65535".to_owned());
        }
        let secret = self.certificate.as_deref();
        faults.extend(secret.and_then(|name| check::secret_name(name).err()));
    }
}

impl fmt::Display for Route {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = self.certificate.as_ref().map_or("http", |_| "https");
        write!(out, "{scheme}://{}:{}{}", self.host, self.port(), self.path)
    }
}

/// Parses the form of the command line: `HOST[:PORT][/PATH]=TARGET[:CLASS][,SECRET]`.
impl FromStr for Route {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = || {
            let (from, to) = text.split_once('=')?;
            let (address, path) = from.split_once('/').unwrap_or((from, ""));
            let (host, port) = address.split_once(':').unwrap_or((address, "0"));
            let mut to = to.splitn(2, ',');
            let mut target = to.next()?.splitn(2, ':');
            let class = |name| Class::deserialize(StrDeserializer::<Error>::new(name));
            let (target, class) = (target.next()?, target.next().map(class));
            Some(Route {
                host: host.to_owned(),
                path: format!("/{path}"),
                class: class.transpose().ok()?,
                port: port.parse().ok()?,
                target: target.parse().ok()?,
                certificate: to.next().map(str::to_owned),
                feature: None,
            })
        };
        parse().ok_or_else(|| {
            "use HOST[:PORT][/PATH]=TARGET[:CLASS][,SECRET], such as example.com/api=8000"
                .to_owned()
        })
    }
}

impl Spec {
    /// The secrets with the certificates of the routes.
    pub fn certificates(&self) -> impl Iterator<Item = Cow<'_, str>> {
        self.routes.iter().filter_map(Route::secret)
    }

    /// Whether its tasks or routes need the secret `name`.
    pub fn uses_secret(&self, name: &str) -> bool {
        self.secret_names().any(|secret| secret == name)
            || self.certificates().any(|certificate| certificate == name)
    }

    /// The hosts for which the cluster orders certificates.
    pub fn acme_hosts(&self) -> std::collections::BTreeSet<&str> {
        let routes = self.routes.iter().filter(|route| route.is_acme());
        routes.map(|route| route.host.as_str()).collect()
    }

    /// Why a cluster cannot have the routes of both services.
    pub fn route_conflict(&self, other: &Spec) -> Option<String> {
        // Routes for different hosts conflict only by their ports. So one route of each kind stands
        // for the others, which keeps the usual case from comparing all pairs.
        let [own_kinds, other_kinds] = [self, other].map(Spec::kinds_of_routes);
        let has_port_conflict = own_kinds.iter().any(|own| {
            other_kinds
                .iter()
                .any(|other| own.conflict(other).is_some())
        });
        let hosts = BTreeSet::from_iter(other.routes.iter().map(|route| &route.host));

        let own = self.routes.iter();
        let mut suspects = own.filter(|own| has_port_conflict || hosts.contains(&own.host));
        suspects.find_map(|own| other.routes.iter().find_map(|other| own.conflict(other)))
    }

    /// One route for each port and kind of certificate.
    fn kinds_of_routes(&self) -> Vec<&Route> {
        let kind = |route: &Route| (route.port(), route.certificate.is_some(), route.is_acme());
        let mut seen = BTreeSet::new();
        Vec::from_iter(self.routes.iter().filter(|route| seen.insert(kind(route))))
    }

    pub(crate) fn check_routes(&self, faults: &mut Vec<String>) {
        check::not_too_many("routes", self.routes.len(), faults);
        for (at, route) in self.routes.iter().enumerate().take(check::LIST_LEN_MAX) {
            route.check(faults);
            faults.extend(
                self.routes[..at]
                    .iter()
                    .find_map(|earlier| earlier.conflict(route)),
            );
            let is_published = |own: &u16| {
                self.ports
                    .iter()
                    .any(|port| port.takes(*own, Protocol::Tcp))
            };
            if let Some(port) = route.ports().find(is_published) {
                faults.push(format!(
                    "port {port} is in `ports` and in `routes`{}: remove it from `ports`",
                    if port == route.port() {
                        ""
                    } else {
                        ", for ACME"
                    }
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(routes: &str) -> Spec {
        let mut spec = Spec::new("web", &["run"]);
        spec.routes = routes
            .split(' ')
            .map(|route| route.parse().unwrap())
            .collect();
        spec
    }

    #[test]
    fn invalid_and_ambiguous_routes_are_refused() {
        assert_eq!(spec("a.b=1 a.b/x=1 *.b=1 *=1 a.b=1,pem").check(), Ok(()));
        for (routes, expected) in [
            ("A.b=1", "lower case"),
            ("a/x/*=1", "without wildcards"),
            ("a/../x=1", "the path"),
            ("a=0", "target 0"),
            ("*.a.b=1,acme", "without a wildcard"),
            ("10.0.0.1=1,acme", "a full name"),
            ("a.b:80=1,acme", "ACME needs"),
            ("a.b=1,acme c:80=1,pem", "ACME needs"),
            ("a/x=1 a:80/x/=2", "the same requests"),
            ("a:443=1 b=1,pem", "cannot share a port"),
            ("a/x=1,one a/y=1,two", "different certificates"),
        ] {
            let faults = spec(routes).check().unwrap_err().join("\n");
            assert!(faults.contains(expected), "{routes}: {faults}");
        }
    }

    #[test]
    fn a_class_follows_the_target() {
        let route: Route = "a:81/pay=80:critical,pem".parse().unwrap();
        assert_eq!((route.target, route.class), (80, Some(Class::Critical)));
        assert!("a=80:urgent".parse::<Route>().is_err());
        assert!(!spec("a=80").needs_rollout(&spec("a=80:low")));
    }

    #[test]
    fn only_another_target_needs_new_tasks() {
        assert!(!spec("a=80").needs_rollout(&spec("b/x=80,pem c=80")));
        assert!(spec("a=80").needs_rollout(&spec("a=81")));
    }

    #[test]
    fn each_host_has_a_valid_secret_of_its_own() {
        assert!(spec("a.b=1,acme").certificates().eq(["acme.a.b"]));
        let long = ["com", "org"].map(|end| acme_secret(&format!("{}.{end}", "a".repeat(60))));
        assert_ne!(long[0], long[1]);
        assert_eq!(check::secret_name(&long[0]), Ok(()));
    }
}
