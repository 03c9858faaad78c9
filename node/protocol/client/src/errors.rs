//! Errors of requests without a success response.

use base::error::{Code, Error};
use rt::connection::{Failure, RawResponse};
use std::time::Duration;

/// The error of a node that did not respond in time.
pub fn timeout_error(endpoint: &str, waited: Duration, writes: bool) -> Error {
    let message = format!("no response from {endpoint} within {waited:.1?}");
    let mut error = Error::new(Code::Timeout, message);
    error.outcome_unknown = writes;
    error
}

/// The error of a connection that failed during a request.
pub fn connection_error(endpoint: &str, failure: Failure, writes: bool) -> Error {
    let message = format!("the connection to {endpoint} failed: {}", failure.reason);
    let mut error = Error::new(Code::Unreachable, message);
    error.outcome_unknown = writes && failure.sent;
    error
}

/// The error in a response without success status. A response in another format (of a proxy, for
/// example) proves nothing about a write.
pub fn response_error(endpoint: &str, raw: &RawResponse, writes: bool) -> Error {
    serde_json::from_slice(&raw.body).unwrap_or_else(|_| {
        let code = match raw.status.as_u16() {
            429 => Code::Overloaded,
            502..=504 => Code::NoLeader,
            _ => Code::Internal,
        };
        let message = format!(
            "{endpoint} responded with status {} and no error message",
            raw.status
        );
        let mut error = Error::new(code, message).hint("is this the address of a Seaworthy node?");
        error.outcome_unknown = writes && raw.status.is_server_error();
        error
    })
}
