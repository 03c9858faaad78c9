//! Routes for the read-only mode that an operator sets.

use crate::server::request::{ApiRequest, invalid};
use access::Command;
use api_types::access::{ReadOnlyAnswer, ReadOnlyRequest};
use api_types::header::WriteHeader;
use base::error::Error;

pub(crate) async fn show(call: ApiRequest) -> Result<ReadOnlyAnswer, Error> {
    let (cluster, fresh) = call.cluster().await?;
    let now_ms = call.api.handle.log_time_ms();
    let mode = cluster
        .access
        .settings
        .read_only
        .filter(|mode| mode.is_on(now_ms));
    let date_ms = |log_ms| cluster.fleet.view.calendar.date_ms(log_ms);
    Ok(ReadOnlyAnswer {
        read_only: mode.is_some(),
        since_ms: mode.map(|mode| date_ms(mode.since_ms)),
        until_ms: mode.and_then(|mode| mode.until_ms).map(date_ms),
        fresh,
    })
}

pub(crate) async fn set(call: ApiRequest, body: ReadOnlyRequest) -> Result<WriteHeader, Error> {
    let ReadOnlyRequest { read_only, ttl_ms } = body;
    if ttl_ms == Some(0) || ttl_ms.is_some() && !read_only {
        let message = "`ttl_ms` must be at least 1, and needs `read_only: true`";
        return Err(invalid(message));
    }
    call.commit(Command::ReadOnlySet { read_only, ttl_ms })
        .await
}

pub(crate) async fn turn_on(call: ApiRequest) -> Result<WriteHeader, Error> {
    // It may ask for the opposite, or for a time limit.
    if call.has_body() {
        let error = invalid("this path takes no body");
        return Err(error.hint("send it to PUT /v1/cluster/read-only"));
    }
    let body = ReadOnlyRequest {
        read_only: true,
        ttl_ms: None,
    };
    set(call, body).await
}
