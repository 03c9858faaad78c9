//! Rejects requests that a web page of another site made a browser send.
//!
//! Anyone who can reach a listener of this process can control it. A web page runs inside an
//! operator's browser, which may reach listeners that the page's author cannot. Requests that a
//! browser sends for a page differ from those of programs:
//! - `Origin` and `Sec-Fetch-Site` show that a page of another site made the request (a script, a
//!   form, an image). Programs send neither.
//! - After DNS rebinding the browser treats the listener as the page's own site: it sends neither
//!   header, or its own name in both. But `Host` then contains the attacker's name, which is not a
//!   name of this node.
//!
//! One case remains: a plain `GET` to an address over HTTP, for which browsers send neither header.
//! The page cannot read the response, so no `GET` may change anything.
//!
//! Every listener calls [`CrossSiteGuard::check`] before it looks up the route. Routes with a JSON
//! body also require its `Content-Type`, which a page cannot set without the server's permission
//! (`api::request`). `docs/operate/browsers.md` describes what a reverse proxy must do.

use crate::error::{Code, Error};
use http::header::{HOST, ORIGIN};
use http::{HeaderMap, Uri};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// Header that relates the request to the page that made it.
const FETCH_SITE: &str = "sec-fetch-site";

/// Checks requests against the host names of one node.
#[derive(Clone, Debug, Default)]
pub struct CrossSiteGuard {
    /// Host names of the node, in lower case, without port.
    names: BTreeSet<String>,
}

impl CrossSiteGuard {
    /// `names` are the host names of the node, each with or without a port.
    pub fn new<'a>(names: impl IntoIterator<Item = &'a str>) -> Self {
        let names = names.into_iter().map(|name| host_name(name.trim()));
        CrossSiteGuard {
            names: names.filter(|name| !name.is_empty()).collect(),
        }
    }

    /// Rejects a request that a page of another site made, and one for a host name that is not this
    /// node's.
    pub fn check(&self, uri: &Uri, headers: &HeaderMap) -> Result<(), Error> {
        let host = self.check_host(uri, headers)?;
        for origin in headers.get_all(ORIGIN) {
            let origin = String::from_utf8_lossy(origin.as_bytes());
            let site = origin.split_once("://").map(|(_, site)| site);
            if !site.is_some_and(|site| site.eq_ignore_ascii_case(&host)) {
                return Err(cross_site_error("Origin", &origin));
            }
        }
        for site in headers.get_all(FETCH_SITE) {
            // `none`: the user typed the address.
            if site != "same-origin" && site != "none" {
                let site = String::from_utf8_lossy(site.as_bytes());
                return Err(cross_site_error("Sec-Fetch-Site", &site));
            }
        }
        Ok(())
    }

    /// Rejects a request for a host name that is not this node's. Returns the `Host` header. This
    /// alone is enough only for public files without side effects, to which other sites may link.
    pub fn check_host(&self, uri: &Uri, headers: &HeaderMap) -> Result<String, Error> {
        let mut hosts = headers.get_all(HOST).iter();
        let host = hosts.next().map_or(&b""[..], |host| host.as_bytes());
        let host = String::from_utf8_lossy(host);
        let authority = uri.authority().map(|authority| authority.as_str());
        for name in authority.into_iter().chain([&*host]) {
            if !self.is_own_host(name) {
                return Err(unknown_host_error(name));
            }
        }
        if hosts.next().is_some() {
            return Err(Error::new(
                Code::InvalidArgument,
                "the request has two Host headers",
            ));
        }
        Ok(host.into_owned())
    }

    /// True if `host`, with or without a port, can only mean this node: an IP address, a local
    /// name, or one of `names`. No site on the internet can have a name without a dot.
    fn is_own_host(&self, host: &str) -> bool {
        let name = host_name(host);
        !name.contains('.') && !name.contains(':')
            || name.parse::<IpAddr>().is_ok()
            || name.ends_with(".localhost")
            || self.names.contains(&name)
    }
}

/// Extracts the name or address from `name`, `name:port`, `address:port` or `[address]:port`, in
/// lower case.
fn host_name(host: &str) -> String {
    let is_port = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    let bare = match host.rsplit_once(':') {
        // An address with colons has brackets when it has a port.
        Some((name, port)) if is_port(port) && (!name.contains(':') || name.ends_with(']')) => name,
        _ => host,
    };
    let address = bare
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'))
        // Some programs include the interface: `[fe80::1%25eth0]`.
        .map(|address| address.split_once('%').map_or(address, |(bare, _)| bare));
    let bare = address.unwrap_or(bare);
    bare.strip_suffix('.').unwrap_or(bare).to_ascii_lowercase()
}

/// The request is for another host name.
fn unknown_host_error(host: &str) -> Error {
    Error::new(
        Code::Forbidden,
        format!("\"{host}\" is not a host name of this node"),
    )
    .hint(
        "use an IP address, or add the name: `listen.hosts` in a manager's configuration, `--hosts` of a worker",
    )
}

/// The request was made by a page of another site.
fn cross_site_error(header: &str, value: &str) -> Error {
    Error::new(
        Code::Forbidden,
        format!("cross-site request rejected ({header}: {value})"),
    )
    .hint(
        "non-browser clients must not send this header; a reverse proxy must forward the \
         browser's `Host` header",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(headers: &[(&str, &str)]) -> Result<(), Error> {
        let guard =
            CrossSiteGuard::new(["m1.example.com:8001", "0.0.0.0:8001", " Proxy.Example.com"]);
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            let name = http::HeaderName::from_bytes(name.as_bytes()).unwrap();
            map.append(name, value.parse().unwrap());
        }
        guard.check(&Uri::from_static("/v1/kv/a"), &map)
    }

    #[test]
    fn requests_for_own_names_and_ip_addresses_are_accepted() {
        for host in [
            "127.0.0.1:8001",
            "10.1.2.3",
            "[::1]:8001",
            "[fe80::1]",
            "[fe80::1%25eth0]:8001",
            "localhost:8001",
            "LOCALHOST.",
            "dev.localhost:1",
            "manager1:8001",
            "m1.example.com:8001",
            "M1.Example.com",
            "proxy.example.com:443",
        ] {
            assert_eq!(check(&[("host", host)]), Ok(()), "{host}");
        }
        assert_eq!(check(&[]), Ok(()), "HTTP/1.0 has no Host header");
        for host in [
            "evil.example:8001",
            "m1.example.com.evil.example",
            "127.0.0.1.evil.example:8001",
            "x.m1.example.com",
            "localhost.evil.example",
            "127.0.0.1:8001@evil.example",
            "[::1].evil.example:1",
            "::1%25.evil.example",
        ] {
            let refused = check(&[("host", host)]);
            let code = refused.map_err(|error| error.code);
            assert_eq!(code, Err(Code::Forbidden), "{host}");
        }
        assert!(check(&[("host", "a"), ("host", "a")]).is_err());
    }

    #[test]
    fn the_host_in_the_request_line_is_checked() {
        let uri = Uri::from_static("http://evil.example:8001/v1/kv/a");
        assert!(
            CrossSiteGuard::default()
                .check(&uri, &HeaderMap::new())
                .is_err()
        );
    }

    #[test]
    fn requests_of_other_sites_are_rejected() {
        let host = ("host", "10.0.0.1:8001");
        for (name, value) in [
            ("origin", "http://evil.example"),
            ("origin", "null"),
            ("origin", "http://10.0.0.1:8002"),
            ("origin", "http://10.0.0.1"),
            ("sec-fetch-site", "cross-site"),
            ("sec-fetch-site", "same-site"),
        ] {
            assert!(check(&[host, (name, value)]).is_err(), "{name}: {value}");
        }
        let own = [
            host,
            ("origin", "http://10.0.0.1:8001"),
            ("sec-fetch-site", "same-origin"),
        ];
        assert_eq!(check(&own), Ok(()));
        // Behind a proxy that ends TLS.
        let proxied = [
            ("host", "proxy.example.com"),
            ("origin", "https://proxy.example.com"),
        ];
        assert_eq!(check(&proxied), Ok(()));
        assert_eq!(check(&[host, ("sec-fetch-site", "none")]), Ok(()));
    }
}
