//! Serves an external load balancer: answers its health checks, and finds the client behind it.
//!
//! Trust in headers and trust in the PROXY protocol are separate lists. A TCP proxy passes on
//! whatever headers its client sends, and an HTTP proxy those that it does not set itself.

use crate::http_routes::{BUFFER_BYTES_MAX, Error};
use crate::{Proxy, Stage, Table, proxy_protocol};
use api_types::balancer::parse_range;
use bytes::Bytes;
use http::{HeaderMap, Response, StatusCode};
use http_body_util::Full;
use hyper_util::rt::TokioIo;
use rt::Stream;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};

/// Time for a load balancer to send a PROXY header or a health check.
pub(crate) const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest chain of trusted proxies.
const HOPS_MAX: usize = 16;

/// Who has sent a request, and how.
#[derive(Clone)]
pub(crate) struct Origin {
    /// `host:port`.
    pub(crate) peer: String,
    pub(crate) is_tls: bool,
}

/// Answers one request, whatever its path. The proxy does that, not its worker: clients are served
/// while the worker restarts, and are not while the proxy is down.
pub(crate) async fn serve_health(proxy: &Proxy, stream: Stream) -> Result<(), Error> {
    // Some load balancers cannot turn the PROXY protocol off for their checks.
    let mut stream = BufReader::new(stream);
    if matches!(
        stream.fill_buf().await?,
        [b'\r', ..] | [b'P'] | [b'P', b'R', ..]
    ) {
        proxy_protocol::read(&mut stream).await?;
    }
    let table = proxy.table();
    // A machine with tasks may be the last one that runs, so it stays in service.
    let is_useless = !serves_locally(&table) && proxy.links.is_isolated(&table).await;
    let (status, text) = match table.stage {
        Stage::Serving if is_useless => (StatusCode::SERVICE_UNAVAILABLE, "isolated\n"),
        Stage::Serving => (StatusCode::OK, "serving\n"),
        Stage::Leaving | Stage::Closing => (StatusCode::SERVICE_UNAVAILABLE, "draining\n"),
    };
    let service = hyper::service::service_fn(move |_| {
        let mut response = Response::new(Full::new(Bytes::from(text)));
        *response.status_mut() = status;
        std::future::ready(Ok::<_, !>(response))
    });
    let serving = hyper::server::conn::http1::Builder::new()
        .max_buf_size(BUFFER_BYTES_MAX)
        .keep_alive(false)
        .half_close(true)
        .auto_date_header(false)
        .serve_connection(TokioIo::new(stream), service);
    let serving: rt::net::BoxFuture<'static, hyper::Result<()>> = Box::pin(serving);
    Ok(serving.await?)
}

/// Whether a published port or a route leads to a task of this machine.
fn serves_locally(table: &Table) -> bool {
    table.services.values().any(|service| {
        let is_public = !service.ports.is_empty() || !service.routes.is_empty();
        is_public && service.tasks.values().any(|task| task.is_local)
    })
}

/// Whether a connection from `peer` to `port` must begin with a PROXY header. It is never optional:
/// a client could send its own through a load balancer that adds none.
pub(crate) fn sends_header(table: &Table, peer: &str, port: u16) -> bool {
    table.balancer.as_ref().is_some_and(|balancer| {
        let ports = &balancer.proxy_protocol_ports;
        (ports.is_empty() || ports.contains(&port))
            && is_listed(table, &balancer.proxy_protocol_from, peer)
    })
}

pub(crate) fn is_trusted(table: &Table, peer: &str) -> bool {
    let balancer = table.balancer.as_ref();
    balancer.is_some_and(|balancer| is_listed(table, &balancer.trusted_proxies, peer))
}

/// Follows the headers from the `origin` of the connection back to the first untrusted address.
/// Each proxy appends its client, so everything to the left of that address may be forged.
pub(crate) fn resolve(table: &Table, mut origin: Origin, headers: &HeaderMap) -> Origin {
    let Some(balancer) = &table.balancer else {
        return origin;
    };
    let name = if balancer.forwarded {
        "forwarded"
    } else {
        "x-forwarded-for"
    };
    let mut hops = from_right(headers, name);
    let mut schemes = from_right(headers, "x-forwarded-proto");
    for _ in 0..HOPS_MAX {
        if !is_trusted(table, &origin.peer) {
            break;
        }
        let hop = hops.next().unwrap_or_default();
        let (client, scheme) = if balancer.forwarded {
            (parameter(hop, "for"), parameter(hop, "proto"))
        } else {
            (Some(hop), schemes.next())
        };
        if let Some(scheme) = scheme {
            origin.is_tls = scheme.eq_ignore_ascii_case("https");
        }
        let Some(client) = client.and_then(parse_ip) else {
            break;
        };
        origin.peer = SocketAddr::new(client, 0).to_string();
    }
    origin
}

/// Containers connect from their own or their machine's address, and a load balancer often shares
/// the machines' subnet. So these addresses count only if they are listed one by one.
fn is_listed(table: &Table, ranges: &[String], peer: &str) -> bool {
    let Some(ip) = parse_ip(peer) else {
        return false;
    };
    let is_inside = || {
        table.containers.contains_key(&ip)
            || table.floating_ips.contains(&ip)
            || table.peers.values().any(|host| parse_ip(host) == Some(ip))
    };
    let mut ranges = ranges.iter().filter_map(|text| parse_range(text));
    ranges.any(|range| {
        range.contains(&ip) && (range.prefix_len() == range.max_prefix_len() || !is_inside())
    })
}

/// The elements of a list header, last first. Quotes and invalid bytes have no effect beyond their
/// element, so a client cannot hide what a proxy appends.
fn from_right<'a>(headers: &'a HeaderMap, name: &'static str) -> impl Iterator<Item = &'a str> {
    let lines = headers.get_all(name).into_iter().rev();
    let elements = lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','));
    elements.map(|bytes| std::str::from_utf8(bytes).unwrap_or_default().trim())
}

/// A parameter of an element of `Forwarded` (RFC 7239). None if it is repeated: a client may have
/// put one into its host name.
fn parameter<'a>(element: &'a str, name: &str) -> Option<&'a str> {
    let pairs = element.split(';').filter_map(|pair| pair.split_once('='));
    let mut found = pairs.filter(|(key, _)| key.trim().eq_ignore_ascii_case(name));
    let (_, value) = found.next()?;
    found
        .next()
        .is_none()
        .then(|| value.trim().trim_matches('"'))
}

/// With or without brackets and a port.
fn parse_ip(text: &str) -> Option<IpAddr> {
    let with_port = text.parse::<SocketAddr>().map(|address| address.ip());
    let ip = with_port.or_else(|_| text.trim_matches(['[', ']']).parse::<IpAddr>());
    Some(ip.ok()?.to_canonical())
}
