//! Port 80 of hosts with a certificate: redirects to HTTPS, and the challenges of ACME.
//!
//! The answer to a challenge is its token and the thumbprint of the account (RFC 8555, 8.1). So a
//! proxy knows nothing of orders, and answers also while it is cut off from the managers. That
//! helps no stranger: the answer is valid only for the holder of the account's key.

use crate::{Proxy, Table, http_headers};
use bytes::Bytes;
use http::header::{CONTENT_TYPE, LOCATION};
use http::request::Parts;
use http::{Response, StatusCode};
use service::routes::{CHALLENGE_PORT, HTTPS_PORT, Route};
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
    let host = authority.host().trim_end_matches('.').to_ascii_lowercase();
    let path = head.uri.path();
    let token = path.strip_prefix(CHALLENGE_PATH);

    let is_own = |route: &&Route| route.is_acme() && route.host == host;
    let ordered = table.services.values().find_map(|service| {
        let route = service.routes.iter().find(is_own)?;
        Some((service.acme_thumbprint.as_deref(), route))
    });
    let secure = match (ordered, token) {
        (Some((thumbprint, _)), Some(token)) if is_token(token) => {
            return challenge_response(token, thumbprint);
        }
        (Some((_, route)), _) => route,
        // Whoever has their own certificate may renew it with a client of their own.
        (None, Some(_)) => return None,
        (None, None) => {
            let routes = table.routes(HTTPS_PORT).map(|(_, route)| route);
            let matching =
                routes.filter(|it| it.certificate.is_some() && it.match_host(&host).is_some());
            matching.max_by_key(|route| route.match_host(&host))?
        }
    };

    // A plain route wins unless its host is less specific.
    let plain = table.route(port, &host, &http_headers::route_path(path)?);
    if plain.is_some_and(|(_, plain)| plain.match_host(&host) >= secure.match_host(&host)) {
        return None;
    }
    let target = head.uri.path_and_query()?;
    let location = match secure.port() {
        HTTPS_PORT => format!("https://{host}{target}"),
        port => format!("https://{host}:{port}{target}"),
    };
    let response = Response::builder().status(StatusCode::PERMANENT_REDIRECT);
    response.header(LOCATION, location).body(Bytes::new()).ok()
}

fn challenge_response(token: &str, thumbprint: Option<&str>) -> Option<Response<Bytes>> {
    let response = Response::builder().header(CONTENT_TYPE, "text/plain");
    let Some(thumbprint) = thumbprint else {
        let why = Bytes::from_static(b"this worker does not know the ACME account yet\n");
        return response.status(TOO_EARLY).body(why).ok();
    };
    response.body(format!("{token}.{thumbprint}").into()).ok()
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
    fn only_hosts_with_acme_get_answers_to_challenges() {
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
    fn a_host_with_its_own_certificate_is_redirected_unless_it_has_a_plain_route() {
        let mut table = Table::default();
        let web = table.services.entry(Default::default()).or_default();
        let routes = ["a.b=1,pem", "*.c=1,pem", "d.b:8443=1,pem"];
        web.routes = routes.map(|route| route.parse().unwrap()).into();
        assert_eq!(table.addresses("h"), ["h:80", "h:443", "h:8443"]);
        assert!(table.is_only_for_redirects(80));

        let web = table.services.entry(Default::default()).or_default();
        web.routes
            .extend(["a.b/feed=1", "*=1"].map(|route| route.parse().unwrap()));
        assert!(!table.is_only_for_redirects(80));
        for (host, path, location) in [
            ("a.b", "/x?y", Some("https://a.b/x?y")),
            ("WWW.c:80", "/", Some("https://www.c/")),
            ("a.b", "/feed", None),
            ("a.b", "/.well-known/acme-challenge/t", None),
            ("d.b", "/", None),
        ] {
            let request = http::Request::get(path).header("host", host).body(());
            let response = respond(&table, 80, &request.unwrap().into_parts().0);
            let found = response
                .as_ref()
                .map(|it| it.headers()[LOCATION].to_str().unwrap());
            assert_eq!(found, location, "{host}{path}");
        }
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
