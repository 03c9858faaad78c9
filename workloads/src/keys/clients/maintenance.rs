//! etcd's services `Cluster`, `Maintenance` and `Auth`. Apart from hashes, their responses do not
//! depend on keys, so they are checked on arrival.

use super::Host;
use super::grpc::Error;
use super::http::Route;
use crate::keys::generator::Generator;
use crate::keys::history::{Api, Operation, Request, Role};
use etcd::messages as pb;
use prost::Message;
use scenarios::failure;
use std::fmt::Debug;

/// The product does not offer these methods, or not for an unknown member.
const MUST_FAIL: [&str; 8] = [
    "Cluster/MemberAdd",
    "Cluster/MemberUpdate",
    "Cluster/MemberRemove",
    "Cluster/MemberPromote",
    "Maintenance/MoveLeader",
    "Maintenance/Downgrade",
    "Auth/AuthEnable",
    "Auth/AuthDisable",
];
const UNKNOWN_MEMBER: pb::MemberRequest = pb::MemberRequest { id: 1 << 40 };
const NOTHING: pb::AnyRequest = pb::AnyRequest {};

impl Host {
    pub(super) async fn maintenance(&self) {
        let role = self.draw(Generator::role);
        let may_disrupt = self.group.profile.may_disrupt && self.option("disruption");
        match self.draw(|draw| draw.within(0..10)) {
            0 => {
                let is_right =
                    |status: &pb::StatusResponse| status.leader != 0 || !status.errors.is_empty();
                self.expect(role, "Maintenance/Status", &NOTHING, is_right)
                    .await;
            }
            1 => {
                let is_right = |found: &pb::AlarmResponse| {
                    found
                        .alarms
                        .iter()
                        .all(|alarm| alarm.member_id == found.header.unwrap_or_default().member_id)
                };
                self.expect(role, "Maintenance/Alarm", &NOTHING, is_right)
                    .await;
            }
            2 => {
                let is_right = |_: &pb::HeaderResponse| role == Role::Admin;
                self.expect(role, "Maintenance/Defragment", &NOTHING, is_right)
                    .await;
            }
            3 => {
                let has_key = self.credentials(role).api_key.is_some();
                let is_right = |status: &pb::AuthStatusResponse| status.enabled == has_key;
                self.expect(role, "Auth/AuthStatus", &NOTHING, is_right)
                    .await;
            }
            4 | 5 => {
                let method = self.draw(|draw| draw.pick(&MUST_FAIL));
                self.expect(role, method, &UNKNOWN_MEMBER, |_: &pb::HeaderResponse| {
                    false
                })
                .await;
            }
            6 => self.members(role, may_disrupt).await,
            7 if may_disrupt => drop(self.in_time(self.snapshot(role)).await),
            _ => self.hashes(role).await,
        }
    }

    async fn expect<M: Message + Default + Debug>(
        &self,
        role: Role,
        method: &'static str,
        request: &impl Message,
        is_right: impl Fn(&M) -> bool,
    ) -> Option<M> {
        let response = self
            .unary(&self.usual_manager(), role, method, request)
            .await
            .ok()?;
        if !is_right(&response) {
            self.violation(failure!(
                "wrong response to {method} as {role:?}: {response:?}"
            ));
        }
        Some(response)
    }

    async fn members(&self, role: Role, moves_leader: bool) {
        // Clients continue with these URLs, and must not leave TLS for them.
        let has_tls = self.credentials(role).authority.is_some();
        let is_right = |list: &pb::MembersResponse| {
            let mut urls = list.members.iter().flat_map(|member| &member.client_urls);
            urls.all(|url| {
                url.starts_with("https:") == has_tls
                    && url.ends_with(&format!(":{}", super::ETCD_PORT))
            })
        };
        let request = pb::MemberListRequest {
            linearizable: self.option("linearizable members"),
        };
        let list = self
            .expect(role, "Cluster/MemberList", &request, is_right)
            .await;
        if let Some(list) = list.filter(|list| moves_leader && !list.members.is_empty()) {
            let request = pb::MoveLeaderRequest {
                id: self.draw(|draw| draw.pick(&list.members)).id,
            };
            self.expect(
                role,
                "Maintenance/MoveLeader",
                &request,
                |_: &pb::HeaderResponse| role == Role::Admin,
            )
            .await;
        }
    }

    async fn hashes(&self, role: Role) {
        let revision = if self.option("latest hash") {
            0
        } else {
            self.draw(Generator::revision)
        };
        for manager in [self.usual_manager(), self.any_manager()] {
            let operation = Operation {
                api: Api::Etcd,
                role,
                request: Request::Hash(revision),
                ..Operation::default()
            };
            self.send(operation, Route::Direct(manager)).await;
        }
    }

    /// etcd's clients accept only whole sectors with a checksum.
    async fn snapshot(&self, role: Role) -> Result<(), Error> {
        let channel = self.channel(&self.usual_manager()).await?;
        let mut call = self.open(&channel, role, "Maintenance/Snapshot", None)?;
        call.send(&NOTHING, true)?;
        let (mut received, mut announced) = (0, None);
        while announced != Some(received) {
            let part: pb::SnapshotResponse = call.next().await?;
            received += part.blob.len() as u64;
            let total = received + part.remaining_bytes;
            if *announced.get_or_insert(total) != total || total % 512 != 32 || role != Role::Admin
            {
                self.violation(failure!(
                    "{role:?} got a snapshot of {total} bytes, announced as {announced:?}"
                ));
            }
        }
        self.exercised("Maintenance/Snapshot", true);
        Ok(())
    }
}
