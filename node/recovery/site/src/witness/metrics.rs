//! `GET /metrics` of a witness, on an address of its own.

use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rt::Stream;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use telemetry::{Page, witness};

/// The least that hyper allows.
const HEAD_BYTES_MAX: usize = 8 << 10;

#[derive(Default)]
pub(super) struct Metrics {
    pub(super) grants: AtomicU64,
    pub(super) refusals: AtomicU64,
    pub(super) reports: AtomicU64,
    pub(super) failures: AtomicU64,
    pub(super) pairings: AtomicU64,
}

pub(super) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

impl Metrics {
    fn page(&self) -> String {
        let mut page = Page::new(witness::TABLE);
        for (metric, value) in [
            (witness::LEASES_GRANTED, &self.grants),
            (witness::REQUESTS_REFUSED, &self.refusals),
            (witness::REPORTS, &self.reports),
            (witness::CONNECTIONS_FAILED, &self.failures),
            (witness::PAIRINGS, &self.pairings),
        ] {
            page.set(metric, &[], value.load(Ordering::Relaxed));
        }
        page.render()
    }

    fn answer<B>(&self, request: &Request<B>) -> Response<String> {
        if request.method() != Method::GET || request.uri().path() != "/metrics" {
            let mut response = Response::new("a witness serves only GET /metrics\n".to_owned());
            *response.status_mut() = StatusCode::NOT_FOUND;
            return response;
        }
        let mut response = Response::new(self.page());
        let text = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
        response.headers_mut().insert(CONTENT_TYPE, text);
        response
    }
}

/// Serves one request. The caller limits the time.
pub(super) async fn serve(stream: Stream, metrics: Arc<Metrics>) -> io::Result<()> {
    let service = service_fn(|request| std::future::ready(Ok::<_, !>(metrics.answer(&request))));
    let mut builder = http1::Builder::new();
    builder
        .header_read_timeout(None)
        .max_buf_size(HEAD_BYTES_MAX)
        .keep_alive(false)
        .auto_date_header(false); // The date header would read the system's clock.
    let serving = builder.serve_connection(TokioIo::new(stream), service);
    serving.await.map_err(io::Error::other)
}
