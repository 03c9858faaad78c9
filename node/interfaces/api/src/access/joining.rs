//! The few requests that `seaworthy join` makes with a join token, before its machine has a
//! certificate. None of them reads user data, or creates a credential.

use crate::server::request::ApiRequest;
use access::{Token, TokenRole};
use api_types::cluster::MemberRequest;
use api_types::operations::Id;
use api_types::params::MEMBER;
use api_types::tokens::JOIN_MANAGERS_MAX;
use base::error::{Code, Error};

pub(crate) fn has_join_token(call: &ApiRequest) -> bool {
    call.bearer()
        .is_some_and(|text| text.starts_with(identity::token::PREFIX))
}

pub(super) fn authorize(token: &Token, call: &ApiRequest) -> Result<(), Error> {
    match (call.route.id, token.role) {
        // To find the managers, and to check that a name is free. The node's tasks are left out.
        (Id::ShowCluster | Id::ShowNode | Id::CheckJoin, _) => Ok(()),
        (Id::AddMember, TokenRole::Manager) => check_new_member(token, call),
        (Id::RemoveMember, TokenRole::Manager) if is_surplus(call) => Ok(()),
        (_, role) => {
            let message = format!("this join token can only add a {role} to the cluster");
            Err(Error::new(Code::Forbidden, message).hint("use an API key"))
        }
    }
}

fn check_new_member(token: &Token, call: &ApiRequest) -> Result<(), Error> {
    let name = call.json::<MemberRequest>()?.name;
    if token.removed.contains(&name) {
        let message = format!("manager {name} was removed after this token was created");
        return Err(Error::new(Code::Forbidden, message).hint("create a new one"));
    }
    if call.api.handle.status().members.len() >= JOIN_MANAGERS_MAX {
        let message = format!("the cluster already has {JOIN_MANAGERS_MAX} managers");
        return Err(Error::new(Code::Conflict, message).hint("join as a worker"));
    }
    Ok(())
}

/// Whether the member has lost a race for the last place, and has never started.
fn is_surplus(call: &ApiRequest) -> bool {
    let (id, status) = (call.required(&MEMBER), call.api.handle.status());
    let older = status.members.iter().filter(|other| other.member.id < id.0);
    older.count() >= JOIN_MANAGERS_MAX
        && status
            .member(id)
            .is_some_and(|own| own.member.incarnation == 0)
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "tests build their runtime")]
mod tests {
    use super::*;
    use crate::access::http_tests::set_up;
    use crate::server::contract_tests::sample;
    use crate::services::tests::load_sample_fleet;
    use crate::test_server::TestServer;
    use api_types::Role;
    use api_types::operations::ROUTES;

    #[tokio::test]
    async fn a_join_token_only_joins_in_its_role_until_it_expires() {
        let world = TestServer::new().await;
        load_sample_fleet(&world).await;
        set_up(&world, access::AuthMode::Required, &[]);
        let headers = "content-type: application/json\r\nauthorization: Bearer swt-a\r\n";
        let all = [Id::ShowCluster, Id::ShowNode, Id::CheckJoin, Id::AddMember];
        for (role, expires_ms, allowed) in [
            (TokenRole::Worker, u64::MAX, &all[..3]),
            (TokenRole::Manager, u64::MAX, &all[..]),
            (TokenRole::Manager, 1, &[]),
        ] {
            let hash = access::token_hash("swt-a");
            let token = Token {
                hash,
                expires_ms,
                role,
                ..Token::default()
            };
            world.cluster(|cluster| drop(cluster.access.tokens.insert(99, token.clone())));
            for route in ROUTES {
                if matches!(route.role, Role::Anyone | Role::Worker) {
                    continue;
                }
                let ((target, body), method) = (sample(route.id), route.method.as_str());
                let sending = world.request_with_headers(method, &target, headers, body.as_bytes());
                let (status, text) = sending.await;
                assert_eq!(
                    status != 403,
                    allowed.contains(&route.id),
                    "{target}: {text}"
                );
                assert!(!text.contains("web"), "{target} shows a service: {text}");
            }
        }
        world.stop().await;
    }
}
