//! Probes and metrics: `/health`, `/readyz`, `/livez`, `/metrics`, and gRPC's service `Health`.
//! Only the metrics need permissions.

use crate::Node;
use crate::access::Credential;
use crate::encoding::Answer;
use crate::messages::{HealthCheckRequest, HealthCheckResponse};
use crate::status::{Code, PERMISSION_DENIED, STOPPED, Status};
use base::types::Consistency;
use bytes::Bytes;
use identity::Needed;
use identity::permissions::{Object, Role};
use manager_api::Condition;
use rt::budget::Purpose;
use rt::serve::Connection;
use std::time::Duration;

pub(crate) const CHECK: &str = "Health/Check";
pub(crate) const WATCH: &str = "Health/Watch";

/// A probe fails if its read takes longer.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// Values of gRPC's `ServingStatus`.
const SERVING: u32 = 1;
const NOT_SERVING: u32 = 2;
const SERVICE_UNKNOWN: u32 = 3;

/// Whether this manager can read. As in etcd, a local probe needs no leader: a restart would not
/// bring one back.
pub(crate) async fn probe(node: &Node, is_local: bool) -> Result<(), Status> {
    let consistency = if is_local {
        Consistency::Local
    } else {
        Consistency::Linearizable
    };
    node.handle
        .read_cluster(consistency, Some(PROBE_TIMEOUT))
        .await?;
    Ok(())
}

/// The metrics of the HTTP API, for the same role.
pub(crate) async fn metrics(
    node: &Node,
    client: &Connection,
    credential: &Credential,
) -> Result<Bytes, Status> {
    node.handle.wait_until_loaded(None).await?;
    let needed = Needed::Role(Role::Read, Object::Cluster);
    node.grants(client, credential)?
        .check(&needed)
        .map_err(|_| PERMISSION_DENIED)?;
    let account = node.identify(client, credential)?;
    let text = node.handle.metrics_text();
    Ok(account
        .try_reserve(Purpose::Answers, text.len())?
        .attach(text))
}

/// Answers [`CHECK`] or [`WATCH`]. As in etcd, only the server as a whole has a status.
pub(crate) async fn serve(
    node: &Node,
    method: &str,
    request: HealthCheckRequest,
    answer: &mut Answer,
) -> Result<(), Status> {
    let mut sent = None;
    loop {
        let own = node.handle.status();
        let status = match request.service.as_str() {
            "" if own.condition == Condition::Running && own.leader.0 != 0 => SERVING,
            "" => NOT_SERVING,
            _ if method == CHECK => return Err(Status::new(Code::NotFound, "unknown service")),
            _ => SERVICE_UNKNOWN,
        };
        if sent.replace(status) != Some(status) {
            answer.send(&HealthCheckResponse { status }).await?;
        }
        if method == CHECK {
            return Ok(());
        }
        tokio::select! {
            biased; // The end of the call comes first.
            status = answer.cancelled() => return Err(status),
            () = node.closing.cancelled() => return Err(STOPPED),
            () = node.clock.sleep(WATCH_INTERVAL) => {}
        }
    }
}
