//! Contenders for etcd's locks and elections, and their observers.

use super::Host;
use super::etcd::ok;
use super::grpc::Error;
use crate::keys::generator::Generator;
use crate::keys::history::{Api, Operation, Outcome, Reply, Request, Response, Role};
use bytes::Bytes;
use etcd::messages as pb;
use prost::Message;
use std::sync::Arc;
use std::time::Duration;

/// A winner may never unlock, and the others wait for its lease to expire.
const TTL_MAX: Duration = Duration::from_secs(3);

impl Host {
    pub(super) fn start_election(self: &Arc<Self>) {
        // One name is a prefix of the other.
        let name = Bytes::from(self.draw(|draw| draw.pick(&["lock-a", "lock-a", "lock-a1"])));
        for _ in 0..self.draw(|draw| draw.within(2..=3)) {
            self.spawn(|host| host.contend(name.clone()));
        }
        if self.option("observer") {
            self.spawn(|host| async move { drop(host.observe(name).await) });
        }
    }

    async fn contend(self: Arc<Self>, name: Bytes) {
        self.pause_up_to(100).await;
        let lease = if self.option("shared lease") {
            Some(self.draw(Generator::lease))
        } else {
            self.grant(Api::Http).await
        };
        let Some(lease) = lease.filter(|lease| lease.ttl <= TTL_MAX && self.is_running()) else {
            return;
        };
        if self.option("contender loses its lease") {
            self.spawn(|host| async move {
                if host.pause_up_to(200).await {
                    host.request(Api::Etcd, Request::Revoke(lease)).await;
                }
            });
        }
        let is_lock = self.draw(|draw| draw.pick(&[true, false]));
        let value = || self.draw(|draw| draw.value(0));
        let campaign = pb::CampaignRequest {
            name: name.clone(),
            lease: lease.id,
            value: if is_lock { Bytes::new() } else { value() },
        };
        let Outcome::Ok(Response {
            reply: Reply::Elected(own),
            ..
        }) = self.request(Api::Etcd, Request::Campaign(campaign)).await
        else {
            return;
        };
        // In any order: a leader may proclaim after it has resigned, or never resign.
        for _ in 0..if is_lock { 1 } else { 3 } {
            let is_running = self.pause_up_to(150).await;
            let request = match self.draw(|draw| draw.within(0..5)) {
                0 if is_running => Request::Leader(name.clone()),
                _ if is_lock => Request::Unlock(own.key.clone()),
                1 | 2 if is_running => Request::Proclaim(own.clone(), value()),
                _ => Request::Resign(own.clone()),
            };
            let role = self.draw(Generator::role);
            if role != Role::Admin {
                self.request_as(role, Api::Etcd, request.clone()).await;
            }
            self.request(Api::Etcd, request).await;
        }
    }

    pub(super) async fn campaign(
        &self,
        manager: &str,
        request: &pb::CampaignRequest,
    ) -> Result<Outcome, Error> {
        if request.value.is_empty() {
            let pb::LockResponse { header, key } =
                self.wait_for_turn(manager, "Lock/Lock", request).await?;
            return Ok(ok(
                header,
                Reply::Elected(pb::LeaderKey {
                    key,
                    ..Default::default()
                }),
            ));
        }
        let won: pb::CampaignResponse = self
            .wait_for_turn(manager, "Election/Campaign", request)
            .await?;
        Ok(ok(
            won.header,
            Reply::Elected(won.leader.unwrap_or_default()),
        ))
    }

    /// A patient contender waits as long as its connection works. The leases of all others expire,
    /// so a run fails if it is never woken.
    async fn wait_for_turn<M: Message + Default>(
        &self,
        manager: &str,
        method: &'static str,
        request: &pb::CampaignRequest,
    ) -> Result<M, Error> {
        let channel = self.channel(manager).await?;
        let mut call = self.open(&channel, Role::Admin, method, None)?;
        call.send(request, true)?;
        let is_patient = !self.option("impatient contender");
        let wait = Duration::from_millis(if is_patient {
            500
        } else {
            self.draw(|draw| draw.within(1..200))
        });
        loop {
            match self.env.clock.timeout(wait, call.next()).await {
                Ok(result) => return result.inspect(|_| self.exercised(method, true)),
                Err(_) if is_patient => self.ping(&channel).await?,
                Err(_) => return Err(Error::NoResponse),
            }
        }
    }

    async fn observe(&self, name: Bytes) -> Result<(), Error> {
        let channel = self.channel(&self.any_manager()).await?;
        let role = self.draw(Generator::role);
        let mut call = self.open(&channel, role, "Election/Observe", None)?;
        call.send(&pb::LeaderRequest { name: name.clone() }, true)?;
        let mut after = None;
        loop {
            let request = Request::Observe {
                name: name.clone(),
                after,
            };
            let mut operation = Operation {
                api: Api::Etcd,
                role,
                request,
                ..Operation::default()
            };
            self.begin(&mut operation);
            let leader: pb::LeaderResponse = tokio::select! {
                biased; // The end of the load comes first.
                () = self.group.load.stopped() => return Ok(()),
                leader = self.in_time(call.next()) => leader?,
            };
            self.exercised("Election/Observe", true);
            after = leader.header.map(|header| header.revision);
            self.finish(operation, ok(leader.header, Reply::Leader(leader.kv)));
        }
    }
}
