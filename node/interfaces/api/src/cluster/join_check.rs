//! Connects back to a machine that is about to join. The manager sends nothing, and only reports
//! whether `seaworthy join` has greeted it, so a join token cannot be used to talk to other hosts.

use crate::Api;
use crate::server::request::{ApiRequest, invalid};
use api_types::cluster::{JOIN_CHECK_GREETING, JoinCheckRequest, JoinCheckResponse};
use base::config::is_forbidden_ip;
use base::error::Error;
use futures::future::join_all;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::AsyncReadExt;

const ADDRESSES_MAX: usize = 8;
const GREETING_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) async fn check(
    call: ApiRequest,
    body: JoinCheckRequest,
) -> Result<JoinCheckResponse, Error> {
    if body.addresses.len() > ADDRESSES_MAX {
        return Err(invalid(format!(
            "`addresses` has more than {ADDRESSES_MAX} items"
        )));
    }
    let mut probes = Vec::new();
    for address in body.addresses {
        probes.push(if_unreachable(&call.api, address));
    }
    let unreachable = join_all(probes).await.into_iter().flatten().collect();
    let time_ms = call.api.clock.wall_ms();
    Ok(JoinCheckResponse {
        time_ms,
        unreachable,
    })
}

async fn if_unreachable(api: &Api, address: String) -> Option<String> {
    let parsed = address.parse::<SocketAddr>().ok();
    if parsed.is_none_or(|parsed| is_forbidden_ip(parsed.ip())) {
        return Some(address);
    }
    let greeted = async {
        let mut greeting = [0_u8; JOIN_CHECK_GREETING.len()];
        if let Ok(mut stream) = api.dialer.net.connect(&address).await {
            stream.read_exact(&mut greeting).await.ok();
        }
        if greeting.as_slice() != JOIN_CHECK_GREETING {
            // All failures take equally long, or the caller could scan ports.
            std::future::pending::<()>().await;
        }
    };
    let has_failed = api.clock.timeout(GREETING_TIMEOUT, greeted).await.is_err();
    has_failed.then_some(address)
}
