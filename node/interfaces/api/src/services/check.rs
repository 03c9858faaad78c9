//! Checks a series of writes without making them, so that a client can refuse them as a whole.
//!
//! Each change passes the checks of its own operation, and is then applied to a copy of the state.
//! So a later change sees the ports, routes and volumes of the earlier ones. Permissions are
//! checked in [`crate::access`].

use crate::server::request::ApiRequest;
use crate::services::{check_command, plan, restart_command};
use api_types::changes::{Change, ChangesRequest};
use api_types::header::ReadHeader;
use base::error::{Code, Error, Refusal};
use base::records::{EntryContext, Refused, refuse};
use fleet::{Command, PutCondition};
use manager::dry_run::{apply_to_copy, refusal_error};
use state::ClusterState;

pub(crate) async fn check(call: ApiRequest, body: ChangesRequest) -> Result<ReadHeader, Error> {
    let _permit = plan::permit(&call).await?;
    let (cluster, fresh) = call.cluster().await?;
    let now_ms = call.api.clock.wall_ms().max(cluster.newest_ms());
    check_writable(&cluster, now_ms).map_err(refusal_error)?;
    let mut copy = ClusterState::clone(&cluster);
    let mut new_secrets = 0;
    for change in body.changes {
        let condition = PutCondition::None;
        let command = match change {
            Change::CreateSecret { name, bytes, stack } => {
                copy.fleet
                    .check_new_secret(&name, stack.as_deref())
                    .map_err(refusal_error)?;
                manager_api::check_secret(&name, bytes)?;
                new_secrets += 1;
                let at = EntryContext {
                    feature_level: call.api.handle.status().feature_level,
                    ..EntryContext::default()
                };
                let stack = stack.as_deref();
                let room = copy.fleet.check_room_for_secrets(stack, new_secrets, at);
                room.map_err(refusal_error)?;
                if copy.fleet.secrets.contains_key(&name) {
                    let message = format!("secret {name} already exists");
                    return Err(Error::new(Code::Conflict, message));
                }
                continue;
            }
            Change::PutService { spec } => Command::ServicePut {
                spec: *spec,
                condition,
            },
            Change::RestartService { name } => restart_command(&copy, &name)?,
            Change::RemoveService { name } => Command::ServiceRemove { name, condition },
        };
        check_command(&call, &command)?;
        apply_to_copy(&mut copy, command, now_ms)?;
        // Each change is compared with all services: let other requests run in between.
        tokio::task::yield_now().await;
    }
    Ok(fresh)
}

/// Refuses changes on a site that is not the primary, and in read-only mode.
pub(crate) fn check_writable(cluster: &ClusterState, now_ms: u64) -> Result<(), Refused> {
    if let Some(reason) = cluster.site.as_ref().and_then(|site| site.refusal()) {
        return refuse(Refusal::NotPrimary, reason);
    }
    let read_only = cluster.access.settings.read_only;
    if read_only.is_some_and(|mode| mode.until_ms.is_none_or(|until_ms| now_ms < until_ms)) {
        return refuse(Refusal::ReadOnly, "the cluster is read-only".to_owned());
    }
    Ok(())
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "tests build their runtime")]
mod tests {
    use crate::access::http_tests::set_up;
    use crate::test_server::TestServer;
    use access::AuthMode;
    use serde_json::{Value, json};

    fn put(name: &str, port: u16) -> Value {
        let ports = json!([{ "host": port, "target": 80 }]);
        json!({ "type": "put_service", "spec": { "name": name, "image": "a", "ports": ports } })
    }

    #[tokio::test]
    async fn each_change_is_checked_after_the_earlier_ones_with_the_callers_permissions() {
        let world = TestServer::new().await;
        let grants = ["operate:service/shop-", "operate:secret/shop-"];
        let key = set_up(&world, AuthMode::Required, &grants);
        let headers = format!("content-type: application/json\r\nauthorization: Bearer {key}\r\n");
        let remove = |name| json!({ "type": "remove_service", "name": name });
        let secret = |name, bytes| json!({ "type": "create_secret", "name": name, "bytes": bytes });
        for (later, expected) in [
            (vec![put("shop-b", 8081), secret("shop-s", 1)], 200),
            (vec![put("shop-b", 8080)], 409),
            (vec![remove("shop-a"), put("shop-b", 8080)], 200),
            (vec![put("blog-b", 8081)], 403),
            (vec![put("shop-b", 22)], 403),
            (vec![remove("blog-b")], 403),
            (vec![secret("blog-s", 1)], 403),
            (vec![secret("shop-s", 0)], 400),
        ] {
            let changes = [vec![put("shop-a", 8080)], later].concat();
            let body = json!({ "changes": changes }).to_string();
            let request =
                world.request_with_headers("POST", "/v1/check", &headers, body.as_bytes());
            let (status, text) = request.await;
            assert_eq!(status, expected, "{body}: {text}");
        }
        world.cluster(|cluster| assert!(cluster.fleet.service("shop-a").is_none()));
        world.stop().await;
    }
}
