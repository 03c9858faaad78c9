//! What the proxy reads and changes in the heads of HTTP messages. Pure.

use http::header::{CONNECTION, CONTENT_LENGTH, HOST, TRANSFER_ENCODING, UPGRADE};
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue, Uri, Version};

/// Headers that concern one connection only. hyper handles `Transfer-Encoding`.
const HOP_BY_HOP: [&str; 6] = [
    "connection",
    "keep-alive",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "upgrade",
];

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
pub(crate) fn route_path(path: &str) -> Option<String> {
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
    Some(plain)
}

/// Removes the headers that concern one connection. Only an upgrade to WebSocket stays: after one
/// to HTTP/2, requests would pass without a route. Returns whether there is such an upgrade.
pub(crate) fn remove_hop_by_hop(headers: &mut HeaderMap) -> bool {
    let lists = headers
        .get_all(CONNECTION)
        .iter()
        .flat_map(HeaderValue::to_str);
    let names = lists.flat_map(|list| list.split(','));
    let names: Vec<HeaderName> = names.flat_map(|name| name.trim().parse()).collect();
    let is_websocket = names.contains(&UPGRADE)
        && headers
            .get(UPGRADE)
            .is_some_and(|to| to.as_bytes().eq_ignore_ascii_case(b"websocket"));
    if headers.contains_key(TRANSFER_ENCODING) {
        headers.remove(CONTENT_LENGTH);
    }
    for name in names.iter().map(HeaderName::as_str).chain(HOP_BY_HOP) {
        headers.remove(name);
    }
    if is_websocket {
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    }
    is_websocket
}

/// Says who sent a request, and how. What the client claims about that is removed.
pub(crate) fn set_origin(head: &mut Parts, host: &Authority, peer: &str, is_tls: bool) {
    // CGI gives `_` and `-` the same meaning.
    let is_claim = |name: &&HeaderName| {
        let name = name.as_str().replace('_', "-");
        name.starts_with("x-forwarded-") || matches!(&*name, "forwarded" | "x-real-ip" | "proxy")
    };
    let claims: Vec<HeaderName> = head.headers.keys().filter(is_claim).cloned().collect();
    for name in claims {
        head.headers.remove(name);
    }
    let (client, _) = peer.rsplit_once(':').unwrap_or_default();
    for (name, value) in [
        ("host", host.as_str()),
        ("x-forwarded-host", host.as_str()),
        ("x-forwarded-for", client.trim_matches(['[', ']'])),
        ("x-forwarded-proto", if is_tls { "https" } else { "http" }),
    ] {
        if let Ok(value) = HeaderValue::from_str(value) {
            head.headers.insert(name, value);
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
