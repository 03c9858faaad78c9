//! Serves the files of the web page ([`web`]). They need no permission: the page sends the API key
//! of its user with each request to the API.

use crate::Api;
use crate::server::reply::content_response;
use crate::server::routes::add_node_header;
use axum::Router;
use axum::response::Response;
use axum::routing::get;
use bytes::Bytes;
use http::{HeaderName, HeaderValue, Method, StatusCode};
use std::sync::Arc;
use web::{ASSETS, Asset, HEADERS};

pub(crate) fn add_routes(router: Router, api: &Arc<Api>) -> Router {
    ASSETS.iter().fold(router, |router, asset| {
        let api = Arc::clone(api);
        let serve = async move || respond(&api, asset);
        router.route(asset.path, get(serve))
    })
}

/// Whether a request only reads a file of the page.
pub(crate) fn is_request_for_file<T>(request: &http::Request<T>) -> bool {
    let reads = matches!(*request.method(), Method::GET | Method::HEAD);
    reads && web::find(request.uri().path()).is_some()
}

fn respond(api: &Api, asset: &'static Asset) -> Response {
    let began = api.clock.now();
    let body = Bytes::from_static(asset.body);
    let mut response = content_response(StatusCode::OK, asset.content_type, body);
    for (name, value) in HEADERS {
        let value = HeaderValue::from_static(value);
        let name = HeaderName::from_static(name);
        response.headers_mut().insert(name, value);
    }
    add_node_header(api, &mut response);
    let took = api.clock.now().since(began);
    api.metrics.observe_http("GET", asset.path, 200, took);
    response
}
