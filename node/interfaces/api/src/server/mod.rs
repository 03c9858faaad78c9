//! Serves connections, and closes those of slow clients.
//!
//! One task serves each connection. The connection ends when the client closes it, when the client
//! sends a request head or reads a response too slowly, or when the node stops (after the current
//! request). [`rt::serve`] limits their number.

mod handlers;
pub(crate) mod lists;
pub(crate) mod memory;
pub(crate) mod openapi;
pub(crate) mod overload;
pub(crate) mod reply;
pub(crate) mod request;
mod routes;
mod runbook_paths;
mod web_page;

#[cfg(test)]
pub(crate) mod bounds_tests;
#[cfg(test)]
mod browser_tests;
#[cfg(test)]
pub(crate) mod contract_tests;
#[cfg(test)]
mod hostile_tests;
#[cfg(test)]
mod web_page_tests;

use crate::Api;
use crate::server::routes::HttpService;
use crate::workers::access::Connected;
use base::sync::lock;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use manager_api::Condition;
use rt::http::Timer;
use rt::net::Listener;
use rt::serve::Connection;
use rt::timeout_stream::TimeoutStream;
use rt::{Stream, TaskGroup};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tls::{AcceptPolicy, Callers};

/// How often raw metric samples are aggregated.
const METRICS_UPKEEP_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum bytes of a request head.
const HEAD_BYTES_MAX: usize = 32 << 10;
/// Size of hyper's read and write buffers, bytes.
const BUFFER_BYTES_MAX: usize = 64 << 10;

/// Aggregates raw metric samples, which would pile up while nobody scrapes them.
pub(crate) async fn upkeep_metrics(api: Arc<Api>) {
    loop {
        api.clock.sleep(METRICS_UPKEEP_INTERVAL).await;
        api.metrics.upkeep();
        let [free_bytes, size_bytes] = api.metrics.disk();
        if size_bytes > 0 {
            let mut forecast = lock(&api.disk_forecast);
            forecast.add(api.clock.now(), free_bytes);
        }
    }
}

/// Accepts connections until the node stops.
pub(crate) async fn accept(api: Arc<Api>, tasks: TaskGroup, listener: Box<dyn Listener>) {
    let front = Arc::new(HttpService::new(&api));
    let serve = |stream, counted| {
        let (api, front, unfinished) = (Arc::clone(&api), Arc::clone(&front), tasks.unfinished());
        async move {
            connection(&api, front, stream, counted).await;
            drop(unfinished);
        }
    };
    tokio::select! {
        biased; // A stopping node accepts no connections.
        () = stopping(Arc::clone(&api)) => api.closing.cancel(),
        () = api.port.clone().serve(tasks.clone(), listener, serve) => {}
    }
}

/// Resolves when the node is stopping or has ended.
async fn stopping(api: Arc<Api>) {
    let mut status = api.handle.subscribe_status();
    let stops = |status: &manager_api::Status| status.condition == Condition::Stopping;
    // An error means that the replica has ended.
    status.wait_for(stops).await.ok();
}

/// Serves one connection. [`Api::closing`] signals that the node is stopping: if each connection
/// watched the node's status itself, each commit would wake all of them.
async fn connection(api: &Api, front: Arc<HttpService>, stream: Stream, counted: Connection) {
    let timeout = Duration::from_millis(api.options.limits.slow_client_ms);
    let accepted = tokio::select! {
        biased; // A stopping node starts no handshake.
        () = api.closing.cancelled() => None,
        accepted = accept_tls(api, stream, counted, timeout) => accepted,
    };
    if let Some((stream, connected)) = accepted {
        serve_stream(api, front, Arc::new(connected), stream, timeout).await;
    }
}

/// Opens TLS if the client begins with it. Other connections are used as they are.
async fn accept_tls(
    api: &Api,
    stream: Stream,
    connection: Connection,
    timeout: Duration,
) -> Option<(Stream, Connected)> {
    let plain = Connected {
        connection,
        encrypted: false,
        peer: None,
    };
    let Some(tls) = api.handle.tls() else {
        return Some((stream, plain));
    };
    let policy = AcceptPolicy {
        callers: Callers::Anyone,
        allow_plaintext: true,
    };
    match api.clock.timeout(timeout, tls.accept(stream, policy)).await {
        Ok(Ok(accepted)) => {
            let connected = Connected {
                encrypted: accepted.encrypted,
                peer: accepted.peer,
                ..plain
            };
            Some((accepted.stream, connected))
        }
        Ok(Err(error)) => {
            tracing::debug!(%error, "client connection refused");
            None
        }
        Err(_) => None,
    }
}

/// Serves the requests of a connection until it ends.
async fn serve_stream(
    api: &Api,
    front: Arc<HttpService>,
    connected: Arc<Connected>,
    stream: Stream,
    timeout: Duration,
) {
    let front = service_fn(move |request| front.call(Arc::clone(&connected), request));
    let io = TokioIo::new(TimeoutStream::new(stream, api.clock.clone(), timeout));
    let mut server = http1::Builder::new();
    server
        .timer(Timer(api.clock.clone()))
        .header_read_timeout(timeout)
        .max_header_size(HEAD_BYTES_MAX)
        .max_buf_size(BUFFER_BYTES_MAX)
        .half_close(true) // A client may close its sending side and still read.
        .auto_date_header(false); // The header would use the system clock.
    let mut serving = pin!(server.serve_connection(io, front));
    let ended = tokio::select! {
        biased; // A finished connection needs no shutdown.
        ended = serving.as_mut() => ended,
        () = api.closing.cancelled() => {
            serving.as_mut().graceful_shutdown();
            serving.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "client connection failed");
    }
}
