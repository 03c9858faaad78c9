//! Requests to other managers on behalf of a caller, for what only the leader of a partition knows.

use crate::access::credentials;
use crate::server::request::ApiRequest;
use crate::services::logs::{Clusters, connect};
use api_types::operation::Response as _;
use api_types::{Call, CallParts, Operation};
use base::error::{Code, Error, Leader};
use client::request;
use rt::connection::RawResponse;
use std::time::Duration;
use tls::Expected;

type ResponseOf<O> = <<O as Operation>::Response as api_types::operation::Response>::Value;

/// Calls a read operation of another manager, with the permissions of the caller.
pub(crate) async fn ask<O: Operation>(
    call: &ApiRequest,
    manager: &Leader,
    request: Call<O>,
    timeout: Duration,
) -> Result<ResponseOf<O>, Error> {
    let sending = send(call, manager, request.into_parts());
    let reason = match call.api.clock.timeout(timeout, sending).await {
        Ok(Ok(raw)) if raw.status.is_success() => return O::Response::decode(&raw.body),
        Ok(Ok(raw)) => match serde_json::from_slice(&raw.body) {
            Ok(error) => return Err(error),
            Err(_) => format!("it responded with status {}", raw.status),
        },
        Ok(Err(reason)) => reason,
        Err(late) => format!("no response within {:.1?}", late.after),
    };
    let Leader { name, http, .. } = manager;
    let message = format!("cannot query manager {name} at {http}: {reason}");
    Err(Error::new(Code::Unreachable, message))
}

async fn send(
    call: &ApiRequest,
    manager: &Leader,
    parts: CallParts,
) -> Result<RawResponse, String> {
    let expected = Expected::Manager(manager.id);
    let mut connection = connect(&call.api, expected, &manager.http, Clusters::Own).await?;
    let key = credentials::forwarded(call).await;
    let key = key.map_err(|error| error.message)?;
    let request = request::build(&manager.http, parts, key.as_ref().map(|key| key.as_str()));
    let request = request.map_err(|error| error.message)?;
    let answered = connection.exchange(request).await;
    answered.map_err(|failure| failure.reason)
}
