//! Routes requests by the list of operations, and handles requests that match none of them.

use crate::Api;
use crate::access::audit::Attempt;
use crate::access::{self, CheckedState, Scope, audit};
use crate::keys::watch::last_event;
use crate::server::reply::error_response;
use crate::server::request::{ApiRequest, discard_body};
use crate::server::{handlers, memory, overload, runbook_paths, web_page};
use crate::workers::access as worker_access;
use crate::workers::access::Connected;
use api_types::operation::Class;
use api_types::operations::{Id, ROUTES};
use api_types::{Role, Route};
use axum::Router;
use axum::body::Body;
use axum::response::Response;
use axum::routing::{MethodFilter, on};
use base::error::{Code, Error};
use futures::StreamExt;
use http::{HeaderValue, StatusCode, Uri};
use hyper::body::Incoming;
use rt::net::BoxFuture;
use std::fmt::Display;
use std::sync::Arc;
use strsim::osa_distance;
use telemetry::RequestKind;
use tower::ServiceExt;

fn router(api: &Arc<Api>) -> Router {
    let mut router = Router::new();
    for route in ROUTES {
        let filter =
            MethodFilter::try_from(route.method.clone()).expect("the list has common methods");
        let api = Arc::clone(api);
        let serve = move |mut request: axum::extract::Request| {
            let connected = request.extensions_mut().remove();
            let connected = connected.expect("`HttpService::call` has added it");
            handle_request(Arc::clone(&api), route, connected, request)
        };
        router = router.route(route.path, on(filter, serve));
    }
    router = web_page::add_routes(router, api);
    let (lost, wrong) = (Arc::clone(api), Arc::clone(api));
    router
        .fallback(move |request| not_found(Arc::clone(&lost), request))
        .method_not_allowed_fallback(move |request| not_found(Arc::clone(&wrong), request))
}

/// The HTTP service that hyper calls for each request. Requests for a single key are most of the
/// traffic of a busy node and skip the axum router, which would box them and add extensions that no
/// handler uses.
pub(crate) struct HttpService {
    api: Arc<Api>,
    /// Handles all other requests.
    router: Router,
    /// The routes for a single key.
    key_routes: [&'static Route; 3],
}

const KEY_PREFIX: &str = "/v1/kv/";

impl HttpService {
    pub(crate) fn new(api: &Arc<Api>) -> Self {
        HttpService {
            api: Arc::clone(api),
            router: router(api),
            key_routes: [Id::GetKey, Id::PutKey, Id::DeleteKey].map(Id::route),
        }
    }

    /// Refuses requests of web pages.
    fn admit(&self, request: &http::Request<Incoming>) -> Result<(), Error> {
        let guard = &self.api.options.guard;
        if web_page::is_request_for_file(request) {
            // Pages of other sites may link to the web page. Its files are public.
            guard.check_host(request.uri(), request.headers()).map(drop)
        } else {
            guard.check(request.uri(), request.headers())
        }
    }

    /// The route of `request` if it is for a single key.
    fn key_route(&self, request: &axum::extract::Request) -> Option<&'static Route> {
        let key = request.uri().path().strip_prefix(KEY_PREFIX)?;
        let mut routes = self.key_routes.into_iter();
        routes.find(|route| !key.is_empty() && route.method == *request.method())
    }

    pub(crate) fn call(
        &self,
        connected: Arc<Connected>,
        request: http::Request<Incoming>,
    ) -> BoxFuture<'static, Result<Response, !>> {
        let admitted = self.admit(&request);
        let mut request = request.map(axum::body::Body::new);
        if let Err(error) = admitted {
            let api = Arc::clone(&self.api);
            return Box::pin(async move { Ok(reject_request(&api, request, error).await) });
        }
        match self.key_route(&request) {
            Some(route) => {
                let api = Arc::clone(&self.api);
                Box::pin(async move { Ok(handle_request(api, route, connected, request).await) })
            }
            None => {
                request.extensions_mut().insert(connected);
                Box::pin(self.router.clone().oneshot(request))
            }
        }
    }
}

/// Handles one request of `route` and records its metrics.
async fn handle_request(
    api: Arc<Api>,
    route: &'static Route,
    connected: Arc<Connected>,
    request: axum::extract::Request,
) -> Response {
    let began = api.clock.now();
    let uri = request.uri().clone();
    let read = ApiRequest::read(Arc::clone(&api), route, Arc::clone(&connected), request);
    let served = match read.await {
        Ok(call) if route.role == Role::Anyone => {
            let served = serve(call, &uri).await;
            served.map(|response| memory::in_pieces(response, None))
        }
        Ok(call) => {
            let (memory, is_final) = (call.memory.clone(), route.class.is_write());
            let served = serve(call, &uri).await;
            served.and_then(|response| memory::cover(response, memory, is_final))
        }
        Err(error) => Err(error),
    };
    count_outcome(&api, route, served.as_ref().err());
    let mut response = served.unwrap_or_else(|error| error_response(&api, error));
    // Its owner may have too many connections.
    if response.status() == StatusCode::TOO_MANY_REQUESTS
        && connected.connection.is_unauthenticated()
    {
        close_after(&mut response);
    }
    add_node_header(&api, &mut response);
    let took = api.clock.now().since(began);
    let status = response.status().as_u16();
    api.metrics
        .observe_http(route.method.as_str(), route.path, status, took);
    api.metrics.record_if_slow(&api.clock, took, || {
        let client = connected.connection.address();
        crate::cluster::slow_requests::describe(route, uri.path(), client, status)
    });
    response
}

/// Counts a request for keys or records, and whether it has failed because of the cluster.
fn count_outcome(api: &Api, route: &Route, error: Option<&Error>) {
    let kind = match route.kind {
        Some(identity::permissions::Kind::Key) => RequestKind::Keys,
        _ if route.id == Id::ProduceRecords => RequestKind::Records,
        _ => return,
    };
    let is_failure =
        |error: &&Error| matches!(error.code, Code::Timeout | Code::NoLeader | Code::Internal);
    let failure = error
        .filter(is_failure)
        .map(|error| &error.message as &dyn Display);
    api.metrics.count_outcome(kind, failure);
}

/// Checks and handles a request.
async fn serve(call: ApiRequest, uri: &Uri) -> Result<Response, Error> {
    let route = call.route;
    if let Some(error) = removed_error(&call.api, route) {
        return Err(error);
    }
    let permitted = match route.role {
        Role::Worker => worker_access::check(&call).await,
        _ => access::check(&call).await,
    };
    let scope = permitted.inspect_err(|error| audit::record_refusal(&call, uri, error))?;
    let _admitted = overload::admit(&call).await?;
    if route.class == Class::Stream {
        let watcher = call.without_body();
        let response = handlers::handle(route.id, call).await?;
        return Ok(check_while_streaming(response, watcher));
    }
    if overload::is_low(route) {
        call.reserve(memory::LONG_READ_BYTES).await?;
        // The caller may have lost its permissions while the request waited.
        access::check_again(&call)?;
    }
    let api = Arc::clone(&call.api);
    let checked = CheckedState::now(&api.handle);
    let attempt = Attempt::begin(&call, uri).await;
    let mut served = handlers::handle(route.id, call).await;
    if let Some(attempt) = attempt {
        attempt.end(served.as_ref().err());
    }
    if served.is_ok() && !route.class.is_write() && route.role != Role::Anyone {
        served = checked.confirm(&api.handle).and(served);
    }
    served.map_err(|error| match (scope, error.code) {
        // The hint lists names, also of objects that the caller may not see.
        (Scope::Limited, Code::NotFound) => Error {
            hint: None,
            ..error
        },
        _ => error,
    })
}

/// Ends a stream as soon as its caller loses the permissions for it.
fn check_while_streaming(response: Response, call: ApiRequest) -> Response {
    let (head, body) = response.into_parts();
    let open = Some((body.into_data_stream(), call));
    let chunks = futures::stream::unfold(open, async |open| {
        let (mut chunks, call) = open?;
        let chunk = chunks.next().await?;
        Some(match access::check_again(&call) {
            Ok(()) => (chunk, Some((chunks, call))),
            Err(error) => (Ok(last_event(&error).into()), None),
        })
    });
    Response::from_parts(head, Body::from_stream(chunks))
}

/// The error of a manager that was removed from the cluster. It still responds to requests about
/// itself, such as `/health`.
fn removed_error(api: &Api, route: &Route) -> Option<Error> {
    is_about_cluster(route)
        .then(|| api.handle.removed_error())
        .flatten()
}

/// Whether a removed manager refuses this operation.
pub(crate) fn is_about_cluster(route: &Route) -> bool {
    let is_below = |prefix| route.path.starts_with(prefix);
    let is_diagnostic = matches!(route.path, "/admin/raft/status" | "/admin/slow-queries");
    ["/v1/", "/cluster/", "/admin/"].into_iter().any(is_below) && !is_diagnostic
}

/// Responds to a request without a matching route: unknown path (404) or method not allowed (405).
async fn not_found(api: Arc<Api>, request: axum::extract::Request) -> Response {
    let (method, path) = (request.method(), request.uri().path());
    let methods: Vec<&str> = ROUTES
        .iter()
        .filter(|route| matches(route.path, path))
        .map(|route| route.method.as_str())
        .collect();
    let response = if methods.is_empty() {
        let error = Error::new(Code::NotFound, format!("there is no route {path}"));
        let hint = runbook_paths::hint(path).map(str::to_owned);
        let hint = hint.unwrap_or_else(|| format!("did you mean {}?", nearest(path)));
        error_response(&api, error.hint(hint))
    } else {
        let message = format!("{method} is not allowed for {path}");
        let allowed = methods.join(", ");
        let error = Error::new(Code::InvalidArgument, message);
        let mut response = error_response(&api, error.hint(format!("allowed methods: {allowed}")));
        *response.status_mut() = http::StatusCode::METHOD_NOT_ALLOWED;
        let allowed = HeaderValue::from_str(&allowed).expect("method names are plain text");
        response.headers_mut().insert(http::header::ALLOW, allowed);
        response
    };
    record_unmatched(&api, response)
}

/// Responds with `error` to a refused request, and closes the connection.
async fn reject_request(api: &Api, request: axum::extract::Request, error: Error) -> Response {
    discard_body(api, request).await;
    let mut response = record_unmatched(api, error_response(api, error));
    close_after(&mut response);
    response
}

fn close_after(response: &mut Response) {
    let close = HeaderValue::from_static("close");
    response
        .headers_mut()
        .insert(http::header::CONNECTION, close);
}

/// Records the metrics of a request that reached no route.
fn record_unmatched(api: &Api, mut response: Response) -> Response {
    add_node_header(api, &mut response);
    let status = response.status().as_u16();
    // Unknown methods and paths are no metric labels: their number has no bound.
    api.metrics
        .observe_http("other", "unmatched", status, std::time::Duration::ZERO);
    response
}

/// Adds the header with the node's name.
pub(crate) fn add_node_header(api: &Api, response: &mut Response) {
    if let Some(name) = &api.node_header {
        response
            .headers_mut()
            .insert("seaworthy-node", name.clone());
    }
}

/// True when `path` matches `template`.
pub(crate) fn matches(template: &str, path: &str) -> bool {
    let mut segments = path.split('/');
    for part in template.split('/') {
        let Some(segment) = segments.next() else {
            return false;
        };
        if part.starts_with("{*") {
            return !segment.is_empty() || segments.next().is_some();
        }
        let fits = if part.starts_with('{') {
            !segment.is_empty()
        } else {
            part == segment
        };
        if !fits {
            return false;
        }
    }
    segments.next().is_none()
}

/// The route whose path is most similar to `path`.
fn nearest(path: &str) -> String {
    let closest = ROUTES.iter().min_by_key(|route| distance(route.path, path));
    let route = closest.expect("the list is not empty");
    format!("{} {}", route.method, route.path.replace("{*", "{"))
}

/// Distance between a path and a template, by segment. A parameter matches any segment.
fn distance(template: &str, path: &str) -> usize {
    let parts: Vec<&str> = template.split('/').skip(1).collect();
    // The path may be very long: further segments only count by the difference in length.
    let start = |segment: &str| segment.chars().take(64).collect::<String>();
    let segments: Vec<String> = path.split('/').skip(1).take(16).map(start).collect();
    let common: usize = parts
        .iter()
        .zip(&segments)
        .map(|(part, segment)| {
            if part.starts_with('{') {
                1
            } else {
                2 * osa_distance(part, segment)
            }
        })
        .sum();
    common + 6 * parts.len().abs_diff(segments.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn templates_match_only_their_paths() {
        assert!(matches("/v1/kv/{*key}", "/v1/kv/a/b"));
        assert!(!matches("/v1/kv/{*key}", "/v1/kv/"));
        assert!(matches("/v1/leases/{id}", "/v1/leases/3"));
        assert!(!matches("/v1/leases/{id}", "/v1/leases/3/keepalive"));
        assert!(!matches("/v1/leases/{id}/keepalive", "/v1/leases/3"));
    }

    #[test]
    fn suggested_route_is_the_most_similar_one() {
        for (path, route) in [
            ("/helth", "GET /health"),
            ("/v1/kvs/a", "PUT /v1/kv/{key}"),
            ("/v1/cluster/member", "POST /v1/cluster/members"),
            ("/v1/cluster/nodes", "GET /v1/cluster"),
            ("/metric", "GET /metrics"),
        ] {
            assert_eq!(nearest(path), route, "{path}");
        }
    }
}
