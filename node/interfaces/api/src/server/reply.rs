//! Builds responses. Their statuses come from the list of operations.

use crate::Api;
use api_types::etag::ETag;
use api_types::operation::Response as ResponseType;
use api_types::{Operation, params};
use axum::response::Response;
use base::error::{Code, Error};
use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, RETRY_AFTER};
use http::{HeaderValue, StatusCode};
use serde::Serialize;

/// Longest message of an error, bytes.
const MESSAGE_BYTES_MAX: usize = 8 << 10;

/// What a handler of the operation `O` returns. `Form` only tells the implementations apart.
pub(crate) trait Answer<O: Operation, Form> {
    fn into_response(self) -> Result<Response, Error>;
}

/// A response that is not always JSON. The handler builds it whole.
impl<O: Operation> Answer<O, Response> for Response {
    fn into_response(self) -> Result<Response, Error> {
        Ok(self)
    }
}

/// The value of a JSON response. Most handlers return this.
impl<O, T> Answer<O, ()> for T
where
    O: Operation,
    O::Response: ResponseType<Value = T>,
    T: Serialize,
{
    fn into_response(self) -> Result<Response, Error> {
        Answer::<O, Reply<T>>::into_response(Reply::new(self))
    }
}

/// A JSON response whose status or headers depend on the outcome.
pub(crate) struct Reply<T> {
    pub(crate) body: T,
    /// Whether the request created something, if that is not always so.
    created: bool,
    etag: Option<ETag>,
}

impl<T> Reply<T> {
    pub(crate) fn new(body: T) -> Self {
        Reply {
            body,
            created: false,
            etag: None,
        }
    }

    pub(crate) fn created(self, created: bool) -> Self {
        Reply { created, ..self }
    }

    pub(crate) fn etag(self, etag: ETag) -> Self {
        let etag = Some(etag);
        Reply { etag, ..self }
    }
}

impl<O, T> Answer<O, Reply<T>> for Reply<T>
where
    O: Operation,
    O::Response: ResponseType<Value = T>,
    T: Serialize,
{
    fn into_response(self) -> Result<Response, Error> {
        let statuses = O::Response::KIND.statuses;
        let status = if self.created {
            StatusCode::CREATED.as_u16()
        } else {
            statuses[0]
        };
        debug_assert!(statuses.contains(&status), "{status} is not in the list");
        let status = StatusCode::from_u16(status).expect("the list has valid statuses");
        let mut response = json_response(status, &self.body)?;
        let sends_etag = O::ID.route().has(&params::ETAG.info);
        if let Some(etag) = self.etag.filter(|_| sends_etag) {
            let etag = HeaderValue::from_str(&etag.to_string()).expect("a tag is plain text");
            let headers = response.headers_mut();
            headers.insert(ETAG, etag);
            // The tag is the version of the specification. The status of the service changes
            // without it, so a cached response would be outdated.
            headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        }
        Ok(response)
    }
}

pub(crate) fn json_response<T: Serialize>(
    status: StatusCode,
    answer: &T,
) -> Result<Response, Error> {
    let body = serde_json::to_vec(answer).map_err(|error| {
        let message = format!("cannot encode the response as JSON: {error}");
        Error::new(Code::Internal, message)
    })?;
    let body = Bytes::from(body);
    Ok(content_response(status, "application/json", body))
}

/// A response with content type `kind`.
pub(crate) fn content_response(status: StatusCode, kind: &'static str, body: Bytes) -> Response {
    let mut response = Response::new(axum::body::Body::from(body));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

/// An error response. Names the leader if the client may want to retry there.
pub(crate) fn error_response(api: &Api, mut error: Error) -> Response {
    if error.leader.is_none() && (error.retryable || error.outcome_unknown) {
        error.leader = api.handle.status().leader_info();
    }
    // It may quote a long part of the request.
    if error.message.len() > MESSAGE_BYTES_MAX {
        let end = error.message.floor_char_boundary(MESSAGE_BYTES_MAX);
        error.message = format!("{} [...]", &error.message[..end]);
    }
    let status =
        StatusCode::from_u16(error.code.http_status()).expect("every code's status is a valid one");
    let body = serde_json::to_vec(&error).expect("an error is plain text and numbers");
    let mut response = content_response(status, "application/json", Bytes::from(body));
    if let Some(seconds) = error.retry_after_s {
        response.headers_mut().insert(RETRY_AFTER, seconds.into());
    }
    response
}
