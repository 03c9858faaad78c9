//! The latest requests that took long ([`telemetry::slow`]), for the question why a client was
//! slow.

use crate::server::request::ApiRequest;
use api_types::Route;
use api_types::cluster::{SlowRequest, SlowRequestsAnswer};
use api_types::operation::Class;
use api_types::operations::Id;
use api_types::params::WAIT_MS;
use base::error::Error;
use telemetry::slow::{Entry, Request};

/// Longest part of a path that is kept: keys may be long, characters.
const PATH_CHARS_MAX: usize = 200;

/// None if the operation waits on purpose.
pub(crate) fn describe(
    route: &'static Route,
    path: &str,
    client: &str,
    status: u16,
) -> Option<Request> {
    let waits = route.class == Class::Stream
        || route.has(&WAIT_MS.info)
        || [Id::ReadSiteKeys, Id::ShowProfile, Id::ShowCpuProfile].contains(&route.id);
    (!waits).then(|| Request {
        protocol: "http",
        operation: route.name,
        method: route.method.as_str(),
        path: path.chars().take(PATH_CHARS_MAX).collect(),
        client: client.to_owned(),
        code: status.into(),
    })
}

pub(crate) async fn list(call: ApiRequest) -> Result<SlowRequestsAnswer, Error> {
    let requests = call
        .api
        .metrics
        .slow_requests()
        .into_iter()
        .map(info)
        .collect();
    Ok(SlowRequestsAnswer { requests })
}

fn info(entry: Entry) -> SlowRequest {
    let request = entry.request;
    SlowRequest {
        time_ms: entry.ended_ms.saturating_sub(entry.took_ms),
        took_ms: entry.took_ms,
        protocol: request.protocol.to_owned(),
        client: request.client,
        operation: request.operation.to_owned(),
        method: request.method.to_owned(),
        path: request.path,
        status: u16::try_from(request.code).unwrap_or(u16::MAX),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watches_are_never_slow_and_paths_are_bounded() {
        assert_eq!(describe(Id::WatchKeys.route(), "/v1/watch", "", 200), None);
        let get = describe(Id::GetKey.route(), &"a".repeat(999), "", 200);
        assert_eq!(get.unwrap().path.len(), PATH_CHARS_MAX);
    }
}
