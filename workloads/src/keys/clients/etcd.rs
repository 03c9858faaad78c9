//! Requests over the etcd API.

use super::Host;
use super::grpc::{Call, Error, INVALID_ARGUMENT, NEVER_TRANSIENT, PERMISSION_DENIED};
use crate::keys::history::{Api, Lease, Operation, Outcome, Rejection, Reply, Request, Role};
use etcd::messages::{self as pb, OperationResult};
use std::sync::Arc;
use std::time::Duration;

const KEEP_ALIVE: &str = "Lease/LeaseKeepAlive";

impl Host {
    pub(super) async fn send_etcd(&self, manager: &str, operation: &Operation) -> Outcome {
        let result = self
            .call_etcd(manager, operation.role, &operation.request)
            .await;
        result.unwrap_or_else(|error| failed(operation.role, &error))
    }

    async fn call_etcd(
        &self,
        manager: &str,
        role: Role,
        request: &Request,
    ) -> Result<Outcome, Error> {
        macro_rules! call {
            ($method:expr, $request:expr) => {
                self.unary(manager, role, $method, $request).await?
            };
        }
        let done = |response: pb::HeaderResponse| ok(response.header, Reply::Done);
        Ok(match request {
            Request::Kv(request) if self.draw(|draw| draw.rare("gateway")) => {
                self.call_gateway(manager, role, request).await?
            }
            Request::Kv(request) => {
                let (revision, reply) = reply(match request {
                    pb::Operation::Range(range) => OperationResult::Range(call!("KV/Range", range)),
                    pb::Operation::Put(put) => OperationResult::Put(call!("KV/Put", put)),
                    pb::Operation::DeleteRange(delete) => {
                        OperationResult::DeleteRange(call!("KV/DeleteRange", delete))
                    }
                    pb::Operation::Txn(txn) => OperationResult::Txn(call!("KV/Txn", txn)),
                });
                Outcome::ok(Some(revision), reply)
            }
            &Request::Compact(revision) => {
                done(call!("KV/Compact", &pb::CompactionRequest { revision }))
            }
            &Request::Grant(Lease { id, ttl }) => {
                let ttl = ttl.as_secs() as i64;
                leased(call!(
                    "Lease/LeaseGrant",
                    &pb::LeaseGrantRequest { id, ttl }
                ))
            }
            &Request::Renew(Lease { id, .. }) => {
                leased(call!(KEEP_ALIVE, &pb::LeaseRequest { id }))
            }
            &Request::Revoke(Lease { id, .. }) => {
                done(call!("Lease/LeaseRevoke", &pb::LeaseRequest { id }))
            }
            // The headers of this response and the next are not from the state that was read.
            Request::TimeToLive { lease, with_keys } => {
                let request = pb::LeaseTimeToLiveRequest {
                    id: lease.id,
                    keys: *with_keys,
                };
                let found: pb::LeaseTimeToLiveResponse = call!("Lease/LeaseTimeToLive", &request);
                let lease = Lease {
                    id: found.id,
                    ttl: seconds(found.granted_ttl),
                };
                match found.ttl {
                    -1 => Outcome::Rejected(Rejection::LeaseNotFound),
                    left => Outcome::ok(
                        None,
                        Reply::TimeToLive {
                            lease,
                            left: seconds(left),
                            keys: found.keys,
                        },
                    ),
                }
            }
            Request::Leases => {
                let list: pb::LeaseLeasesResponse = call!("Lease/LeaseLeases", &pb::AnyRequest {});
                Outcome::ok(
                    None,
                    Reply::Leases(list.leases.iter().map(|lease| lease.id).collect()),
                )
            }
            &Request::Hash(revision) => {
                let method = if revision == 0 {
                    "Maintenance/Hash"
                } else {
                    "Maintenance/HashKV"
                };
                let hashed: pb::HashResponse = call!(method, &pb::HashKvRequest { revision });
                ok(hashed.header, Reply::Hash(hashed.hash))
            }
            // It may have written its key before any error.
            Request::Campaign(request) => self
                .campaign(manager, request)
                .await
                .unwrap_or(Outcome::Unknown),
            Request::Unlock(key) => done(call!(
                "Lock/Unlock",
                &pb::UnlockRequest { key: key.clone() }
            )),
            Request::Proclaim(own, value) => {
                let request = pb::ProclaimRequest {
                    leader: Some(own.clone()),
                    value: value.clone(),
                };
                done(call!("Election/Proclaim", &request))
            }
            Request::Resign(own) => {
                let request = pb::ProclaimRequest {
                    leader: Some(own.clone()),
                    ..Default::default()
                };
                done(call!("Election/Resign", &request))
            }
            Request::Leader(name) => {
                let leader: pb::LeaderResponse =
                    call!("Election/Leader", &pb::LeaderRequest { name: name.clone() });
                ok(leader.header, Reply::Leader(leader.kv))
            }
            Request::Observe { .. } | Request::RevokeApiKey(..) => {
                unreachable!("{request:?} is no unary call")
            }
        })
    }

    /// A stream of renewals, which may outlive a leader or its API key.
    pub(super) async fn keep_alive(self: Arc<Self>) {
        let Ok(channel) = self.channel(&self.usual_manager()).await else {
            return;
        };
        let (role, timeout) = (self.draw(|draw| draw.role()), self.timeout() * 9 / 10);
        let Ok(mut call) = self.open(&channel, role, KEEP_ALIVE, Some(timeout)) else {
            return;
        };
        let mut count = self.group.profile.burst_max;
        for _ in 0..self.draw(|draw| draw.pick(&[1, 1, 5])) {
            if !self.renew_many(&mut call, role, count).await || !self.pause_up_to(1_000).await {
                return;
            }
            count = 1;
        }
    }

    /// Sends all renewals before it reads a response. Returns whether the stream is still open.
    async fn renew_many(&self, call: &mut Call, role: Role, count: u32) -> bool {
        let leases = self.draw(|draw| Vec::from_iter((0..count).map(|_| draw.lease())));
        let (mut sent, closes) = (Vec::new(), self.option("half-close"));
        for (count, lease) in (1..).zip(&leases) {
            let mut operation = Operation {
                api: Api::Etcd,
                role,
                request: Request::Renew(*lease),
                ..Operation::default()
            };
            self.begin(&mut operation);
            call.send(
                &pb::LeaseRequest { id: lease.id },
                closes && count == leases.len(),
            )
            .ok();
            sent.push(operation);
        }
        for operation in sent {
            match self.in_time(call.next()).await {
                Ok(response) => self.finish(operation, leased(response)),
                Err(Error::Status(0, _)) => {
                    self.violation(scenarios::failure!(
                        Leases,
                        "a stream ended without a response to {operation}"
                    ));
                    return false;
                }
                // A renewal without a response promises nothing.
                Err(_) => return false,
            };
        }
        !closes
    }
}

/// etcd's clients tell errors apart by their text.
fn failed(role: Role, error: &Error) -> Outcome {
    let (code, message) = match error {
        Error::NotSent => return Outcome::Refused,
        Error::NoResponse => return Outcome::Unknown,
        Error::Status(code, message) => (*code, message.trim_start_matches("etcdserver: ")),
    };
    Outcome::Rejected(match message {
        "no leader"
        | "too many requests"
        | "mvcc: database space exceeded"
        | "user name is empty"
        | "invalid auth token" => return Outcome::Refused,
        "election: no leader" => return Outcome::ok(None, Reply::Leader(None)),
        "election: not leader" => Rejection::Precondition,
        "key not found" => Rejection::KeyNotFound,
        "mvcc: required revision has been compacted" => Rejection::Compacted,
        "mvcc: required revision is a future revision" => Rejection::FutureRevision,
        "requested lease not found" => Rejection::LeaseNotFound,
        "lease already exists" => Rejection::LeaseExists,
        _ if code == INVALID_ARGUMENT || NEVER_TRANSIENT.contains(&code) => Rejection::Invalid,
        _ if code == PERMISSION_DENIED && role != Role::Admin => Rejection::Forbidden,
        _ => return Outcome::Unknown,
    })
}

pub(super) fn ok(header: Option<pb::ResponseHeader>, reply: Reply) -> Outcome {
    Outcome::ok(Some(header.unwrap_or_default().revision), reply)
}

fn leased(response: pb::LeaseResponse) -> Outcome {
    match response.ttl {
        0 => Outcome::Rejected(Rejection::LeaseNotFound),
        ttl => ok(
            response.header,
            Reply::Lease(Lease {
                id: response.id,
                ttl: seconds(ttl),
            }),
        ),
    }
}

fn seconds(count: i64) -> Duration {
    Duration::from_secs(count.unsigned_abs())
}

/// With the revision of its header.
fn reply(result: OperationResult) -> (i64, Reply) {
    let (header, reply) = match result {
        OperationResult::Range(pb::RangeResponse {
            header,
            kvs,
            more,
            count,
        }) => (header, Reply::Range { kvs, more, count }),
        OperationResult::Put(put) => (
            put.header,
            Reply::Put {
                prev: put.prev_kv,
                written: None,
            },
        ),
        OperationResult::DeleteRange(delete) => (
            delete.header,
            Reply::Delete {
                deleted: delete.deleted,
                prev: delete.prev_kvs,
                more: false,
            },
        ),
        OperationResult::Txn(txn) => {
            let steps = txn
                .responses
                .into_iter()
                .filter_map(|step| step.response)
                .map(reply);
            (
                txn.header,
                Reply::Txn {
                    succeeded: txn.succeeded,
                    steps: steps.collect(),
                },
            )
        }
    };
    (header.unwrap_or_default().revision, reply)
}
