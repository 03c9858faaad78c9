//! Port 80 of hosts whose certificates come by ACME: challenges, and redirects to HTTPS.
//!
//! The answer to a challenge is its token and the thumbprint of the account (RFC 8555, 8.1). So a
//! proxy knows nothing of orders, and answers also while it is cut off from the managers. That
//! helps no stranger: the answer is valid only for the holder of the account's key.

use crate::{Proxy, Table, http_headers};
use bytes::Bytes;
use http::header::{CONTENT_TYPE, LOCATION};
use http::request::Parts;
use http::{Response, StatusCode};
use service::routes::{CHALLENGE_PORT, Route};
use std::time::Duration;

const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";
/// How long a challenge waits for the thumbprint. Let's Encrypt gives up after 10 s.
const THUMBPRINT_WAIT_MAX: Duration = Duration::from_secs(8);
const TOO_EARLY: StatusCode = StatusCode::SERVICE_UNAVAILABLE;

/// None if the request is one for the routes. The first challenge of a cluster can arrive before
/// the table with the thumbprint, and a failure would count for a rate limit. So it waits.
pub(crate) async fn answer(proxy: &Proxy, port: u16, head: &Parts) -> Option<Response<Bytes>> {
    let mut response = respond(&proxy.table(), port, head)?;
    let (mut tables, began) = (proxy.tables(), proxy.clock.now());
    tables.mark_changed();
    while response.status() == TOO_EARLY {
        let left = THUMBPRINT_WAIT_MAX.saturating_sub(proxy.clock.now().since(began));
        let Ok(Ok(())) = proxy.clock.timeout(left, tables.changed()).await else {
            break;
        };
        response = respond(&proxy.table(), port, head)?;
    }
    Some(response)
}

fn respond(table: &Table, port: u16, head: &Parts) -> Option<Response<Bytes>> {
    if port != CHALLENGE_PORT {
        return None;
    }
    let authority = http_headers::authority(head)?;
    let host = authority.host().trim_end_matches('.');
    let is_own = |route: &&Route| route.is_acme() && route.host.eq_ignore_ascii_case(host);
    let (thumbprint, route) = table.services.values().find_map(|service| {
        Some((
            service.acme_thumbprint.as_ref(),
            service.routes.iter().find(is_own)?,
        ))
    })?;
    let (host, path) = (&route.host, head.uri.path());
    if let Some(token) = path
        .strip_prefix(CHALLENGE_PATH)
        .filter(|token| is_token(token))
    {
        let response = Response::builder().header(CONTENT_TYPE, "text/plain");
        let Some(thumbprint) = thumbprint else {
            let why = Bytes::from_static(b"this worker does not know the ACME account yet\n");
            return response.status(TOO_EARLY).body(why).ok();
        };
        return response.body(format!("{token}.{thumbprint}").into()).ok();
    }
    let plain = table.route(port, host, &http_headers::route_path(path)?);
    if plain.is_some_and(|(_, plain)| plain.host == *host) {
        return None;
    }
    let target = head.uri.path_and_query()?;
    let location = match route.port() {
        443 => format!("https://{host}{target}"),
        port => format!("https://{host}:{port}{target}"),
    };
    let response = Response::builder().status(StatusCode::PERMANENT_REDIRECT);
    response.header(LOCATION, location).body(Bytes::new()).ok()
}

/// Only base64url is sent back: anything else could be a script.
fn is_token(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    !text.is_empty() && text.bytes().all(is_plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_hosts_with_acme_get_answers_to_challenges_and_redirects() {
        let mut table = Table::default();
        let web = table.services.entry(Default::default()).or_default();
        let routes = ["a.b=1,acme", "c.b=1,acme", "c.b=1", "*=1"];
        web.routes = routes.map(|route| route.parse().unwrap()).into();
        web.acme_thumbprint = Some("key".to_owned());
        let ask = |host: &str, path: &str| {
            let request = http::Request::get(path).header("host", host).body(());
            respond(&table, 80, &request.unwrap().into_parts().0)
        };
        let challenge = format!("{CHALLENGE_PATH}t-1");
        for host in ["A.b:80", "c.b"] {
            assert_eq!(ask(host, &challenge).unwrap().body(), "t-1.key");
        }
        assert!(ask("other.b", &challenge).is_none());
        assert!(ask("c.b", &format!("{challenge}(1)")).is_none());
        assert_eq!(
            ask("a.b", "/x?y").unwrap().headers()[LOCATION],
            "https://a.b/x?y"
        );
    }

    #[test]
    fn a_challenge_before_the_thumbprint_is_not_redirected() {
        let mut table = Table::default();
        let web = table.services.entry(Default::default()).or_default();
        web.routes = vec!["a.b=1,acme".parse().unwrap()];
        let request = http::Request::get(format!("{CHALLENGE_PATH}t")).header("host", "a.b");
        let (head, ()) = request.body(()).unwrap().into_parts();
        assert_eq!(respond(&table, 80, &head).unwrap().status(), TOO_EARLY);
    }
}
