//! What the proxy reads and changes in the heads of HTTP messages. Pure.

use crate::addresses::client_of;
use crate::balancer::Origin;
use http::header::{
    AUTHORIZATION, CONNECTION, CONTENT_LENGTH, COOKIE, HOST, SET_COOKIE, TRANSFER_ENCODING,
    UPGRADE, WWW_AUTHENTICATE,
};
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri, Version};
use std::borrow::Cow;
use std::net::IpAddr;

/// Headers that concern one connection only. hyper handles `Transfer-Encoding`.
const HOP_BY_HOP: [&str; 6] = [
    "connection",
    "keep-alive",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "upgrade",
];

/// An [`Origin`], parsed once for all requests of a connection.
#[derive(Clone)]
pub(crate) struct Source {
    /// What it counts as for limits.
    pub(crate) ip: Option<IpAddr>,
    address: Option<HeaderValue>,
    scheme: HeaderValue,
}

impl Source {
    pub(crate) fn new(origin: &Origin) -> Self {
        let (host, _) = origin.peer.rsplit_once(':').unwrap_or_default();
        Source {
            ip: client_of(&origin.peer),
            address: HeaderValue::from_str(host.trim_matches(['[', ']'])).ok(),
            scheme: HeaderValue::from_static(if origin.is_tls { "https" } else { "http" }),
        }
    }
}

/// The host that a request names. None if there is none, or more than one.
pub(crate) fn authority(head: &Parts) -> Option<Authority> {
    let mut hosts = head.headers.get_all(HOST).iter();
    let named = match (head.uri.authority(), hosts.next(), hosts.next()) {
        (Some(authority), ..) => authority.clone(),
        (None, Some(host), None) => Authority::try_from(host.as_bytes()).ok()?,
        _ => return None,
    };
    (!named.as_str().contains('@')).then_some(named)
}

/// The path as a task may understand it: decoded, without empty segments. None if it has `.` or
/// `..`, with which a request could leave the prefix of its route.
pub(crate) fn route_path(path: &str) -> Option<Cow<'_, str>> {
    let is_special = |pair: &[u8]| matches!(pair, [_, b'%' | b'\\'] | [b'/', b'/' | b'.']);
    if path.starts_with('/') && !path.as_bytes().windows(2).any(is_special) {
        return Some(path.trim_end_matches('/').into());
    }
    let decoded = percent_encoding::percent_decode_str(path.strip_prefix('/')?).decode_utf8_lossy();
    let mut plain = String::new();
    for segment in decoded
        .split(['/', '\\'])
        .filter(|segment| !segment.is_empty())
    {
        if matches!(segment.split(';').next(), Some("." | "..")) {
            return None;
        }
        plain.extend(["/", segment]);
    }
    Some(plain.into())
}

/// Removes the headers that concern one connection. Only an upgrade to WebSocket stays: after one
/// to HTTP/2, requests would pass without a route. Returns whether there is such an upgrade.
pub(crate) fn remove_hop_by_hop(headers: &mut HeaderMap) -> bool {
    let lists = headers
        .get_all(CONNECTION)
        .iter()
        .flat_map(HeaderValue::to_str);
    let options = lists.flat_map(|list| list.split(',')).map(str::trim);
    // The usual option is in `HOP_BY_HOP`, and parsing it would allocate.
    let options = options.filter(|option| !option.eq_ignore_ascii_case("keep-alive"));
    let names: Vec<HeaderName> = options.flat_map(|option| option.parse()).collect();
    let is_websocket = names.contains(&UPGRADE)
        && headers
            .get(UPGRADE)
            .is_some_and(|to| to.as_bytes().eq_ignore_ascii_case(b"websocket"));
    if headers.contains_key(TRANSFER_ENCODING) {
        headers.remove(CONTENT_LENGTH);
    }
    for name in names {
        headers.remove(name);
    }
    remove_if(headers, |name| HOP_BY_HOP.contains(&name));
    if is_websocket {
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    }
    is_websocket
}

/// Whether a request without a body may use the same connection as those of other clients.
pub(crate) fn may_share(head: &Parts) -> bool {
    head.method == Method::GET && !head.headers.contains_key(UPGRADE) && !is_personal(&head.headers)
}

/// Whether a request or a response belongs to a user's login or session.
pub(crate) fn is_personal(headers: &HeaderMap) -> bool {
    [AUTHORIZATION, COOKIE, SET_COOKIE, WWW_AUTHENTICATE]
        .iter()
        .any(|name| headers.contains_key(name))
}

/// Says who sent a request, and how. What the client claims about that is removed.
pub(crate) fn set_origin(head: &mut Parts, host: &Authority, source: &Source) {
    let headers = &mut head.headers;
    remove_if(headers, is_claim);
    let sent = headers
        .get(HOST)
        .filter(|sent| sent.as_bytes() == host.as_str().as_bytes());
    let host = sent
        .cloned()
        .or_else(|| HeaderValue::from_str(host.as_str()).ok());
    for (name, value) in [
        (HOST, host.clone()),
        (const { HeaderName::from_static("x-forwarded-host") }, host),
        (
            const { HeaderName::from_static("x-forwarded-for") },
            source.address.clone(),
        ),
        (
            const { HeaderName::from_static("x-forwarded-proto") },
            Some(source.scheme.clone()),
        ),
    ] {
        if let Some(value) = value {
            headers.insert(name, value);
        }
    }
    head.uri = head
        .uri
        .path_and_query()
        .cloned()
        .map(Uri::from)
        .unwrap_or_default();
    head.version = Version::HTTP_11;
}

fn is_claim(name: &str) -> bool {
    // CGI gives `_` and `-` the same meaning, and PHP also `.`.
    if name.contains(['_', '.']) {
        return is_claim(&name.replace(['_', '.'], "-"));
    }
    name.starts_with("x-forwarded-") || matches!(name, "forwarded" | "x-real-ip" | "proxy")
}

/// One pass over the few headers of a message is cheaper than a lookup of each unwanted name.
fn remove_if(headers: &mut HeaderMap, is_unwanted: impl Fn(&str) -> bool) {
    let unwanted = headers.keys().filter(|name| is_unwanted(name.as_str()));
    for name in Vec::from_iter(unwanted.cloned()) {
        headers.remove(name);
    }
}
