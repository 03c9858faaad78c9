//! The health of the cluster: the conditions that this manager knows, those that the other managers
//! report, and failing calls, which only the workers see.

use crate::Api;
use crate::cluster::conditions;
use crate::cluster::health::own_health;
use crate::server::request::ApiRequest;
use crate::services::logs::exchange;
use crate::traffic;
use crate::workers::nodes::LastContacts;
use api_types::Call;
use api_types::cluster::{HealthAnswer, HealthStatus, ManagerHealth, ManagersHealthAnswer};
use api_types::conditions::{headline, of_managers, status_of};
use api_types::operations::ShowHealth;
use base::error::Error;
use base::types::NodeId;
use client::request;
use rt::connection::Connection;
use std::time::Duration;

/// Timeout of a request to another manager.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Most conditions of one kind in a response.
const CONDITIONS_MAX: usize = 100;
/// Longest accepted response, bytes.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

pub(crate) async fn health(call: ApiRequest) -> Result<ManagersHealthAnswer, Error> {
    Ok(of_cluster(&call.api).await)
}

/// The health of each member.
pub(crate) async fn ask_all(api: &Api) -> Vec<ManagerHealth> {
    let status = api.handle.status();
    let asked = status.members.iter().map(async |member| {
        let id = NodeId(member.member.id);
        let health = if id == status.id {
            Ok(own_health(api))
        } else {
            ask(api, &member.member.http).await
        };
        let name = member.member.name.clone();
        let (health, unreachable) = match health {
            Ok(health) => (Some(health), String::new()),
            Err(reason) => (None, reason),
        };
        ManagerHealth {
            id,
            name,
            health,
            unreachable,
        }
    });
    futures::future::join_all(asked).await
}

/// What `cluster health` shows, and webhooks are notified of.
pub(crate) async fn of_cluster(api: &Api) -> ManagersHealthAnswer {
    let (status, cluster) = (api.handle.status(), api.handle.cluster());
    let (managers, contacts, failing, of_workers) = futures::join!(
        ask_all(api),
        LastContacts::ask_through(&api.handle),
        traffic::failing_services(api, &cluster),
        traffic::worker_conditions(api, &cluster),
    );
    let mut found = of_managers(&managers);
    found.extend(conditions::of_cluster(
        api,
        &api.handle.cluster(),
        &contacts.silent(),
    ));
    found.extend(failing.into_iter().chain(of_workers));
    found.sort_by_key(|condition| condition.kind);
    let (headline, kinds) = (
        headline(&found, status.leader.0 != 0),
        found.chunk_by(|a, b| a.kind == b.kind),
    );
    ManagersHealthAnswer {
        status: status_of(&found).min(HealthStatus::Degraded),
        headline,
        conditions: kinds
            .flat_map(|kind| kind.iter().take(CONDITIONS_MAX))
            .cloned()
            .collect(),
        managers,
    }
}

/// The health of another manager. Needs no permission there, so no key is passed on.
async fn ask(api: &Api, address: &str) -> Result<HealthAnswer, String> {
    let asked = api.clock.timeout(TIMEOUT, request_health(api, address));
    let body = asked
        .await
        .map_err(|_| "no response in time".to_owned())??;
    serde_json::from_slice(&body).map_err(|error| format!("the response is not valid: {error}"))
}

async fn request_health(api: &Api, address: &str) -> Result<bytes::Bytes, String> {
    let env = &api.dialer;
    let mut connection = Connection::open(&env.net, &env.tasks, address).await?;
    let request = request::build(address, Call::<ShowHealth>::new().into_parts(), None);
    let request = request.map_err(|error| error.message)?;
    // An unhealthy manager sends its reasons with the status 503.
    Ok(exchange(&mut connection, request, RESPONSE_BYTES_MAX)
        .await?
        .body)
}
