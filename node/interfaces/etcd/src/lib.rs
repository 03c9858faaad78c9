//! The etcd v3 protocol: etcd's own clients use the keys, leases and members of this cluster.
//!
//! # Reading order
//!
//! 1. [`server`]: connections, their limits, and the way of a call to its handler in `services`.
//!    `grpc`: messages and statuses on an HTTP/2 stream. `gateway`: the same as JSON over HTTP/1.1.
//!    `encoding` hides the difference. `authority` repairs a header. `health`: probes.
//! 2. [`messages`], from `etcd-protocol`, also as `json`. `status`: etcd's errors, word for word.
//! 3. `kv` and `txn`, `watch` and `batch`, `lease`, `cluster` and `snapshot`, `election`, `auth`:
//!    the services of etcd. `access`: who may do what.
//!
//! # Rules
//!
//! - Every change is one entry of the log, and so atomic, as in etcd. What the log cannot do in one
//!   entry is refused.
//! - Reads are linearizable unless the client asks for a `serializable` one.
//! - The answer to a call that this cluster does not offer names the command to use instead.
//! - Connections, time and tasks are those of the runtime interface. The crate `h2` needs no more
//!   than a stream, so the protocol also runs in the simulator.
//!
//! # What is left out
//!
//! etcd's users and roles: a user is an API key.

mod access;
mod auth;
mod authority;
mod batch;
mod bolt;
mod cluster;
mod election;
mod encoding;
mod gateway;
mod grpc;
mod health;
mod json;
mod kv;
mod lease;
mod namespace;
pub mod server;
mod services;
mod snapshot;
mod status;
mod tenant_snapshot;
#[cfg(test)]
mod tests;
mod txn;
mod watch;

pub use etcd_protocol::messages;
pub use gateway::METHODS;
pub use server::{Options, serve};

use crate::access::Credential;
use crate::messages::ResponseHeader;
use crate::status::{Code, Status};
use base::browsers::CrossSiteGuard;
use base::config::Limits;
use base::error::{self, Error};
use base::types::Consistency;
use identity::Grants;
use manager_api::{CheckedState, Handle};
use rt::budget::{Account, Budget, Reservation};
use rt::pool::Pool;
use rt::serve::Connection;
use rt::{Clock, Instant};
use state::ClusterState;
use state::command::{Command, Done, Op};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use telemetry::Metrics;
use tokio_util::sync::CancellationToken;

/// Pause before a read is repeated for which the replica had no room.
const OVERLOAD_PAUSE: Duration = Duration::from_millis(50);

/// What all calls share.
struct Node {
    handle: Handle,
    clock: Clock,
    limits: Limits,
    message_bytes_max: usize,
    guard: CrossSiteGuard,
    /// Address of this listener for clients, `host:port`.
    address: String,
    /// Time without events after which a watch reports its progress, if the client wants that.
    watch_progress: Duration,
    metrics: Metrics,
    budget: Budget,
    /// Calls that have shown no valid key yet.
    anonymous_calls: Pool,
    /// The lower half of the next lease id of a built-in service. It starts at a random number.
    next_lease: std::sync::atomic::AtomicU32,
    /// When a failed TLS handshake was last logged.
    handshake_logged_at: Mutex<Option<Instant>>,
    /// Cancelled when the node is stopping. If each connection watched the status itself, each
    /// commit would wake all of them.
    closing: CancellationToken,
}

/// One call of a client.
struct Call {
    node: Arc<Node>,
    /// The time that the client gives it.
    timeout: Option<Duration>,
    client: Connection,
    credential: Credential,
    is_encrypted: bool,
    /// What the caller may do.
    grants: Grants,
    /// The state that says so.
    checked: CheckedState,
    /// The client wants an error if there is no leader.
    requires_leader: bool,
    /// Whose memory it uses.
    account: Account,
    /// Covers the result of its last read or write.
    memory: Reservation,
}

impl Call {
    /// The header of an answer that reflects `revision`.
    fn header(&self, revision: u64) -> Option<ResponseHeader> {
        let status = self.node.handle.borrow_status();
        Some(ResponseHeader {
            cluster_id: status.cluster_id.0,
            member_id: status.id.0,
            revision: kv::signed(revision),
            raft_term: status.term.0,
        })
    }

    /// The header of an answer that is not about keys.
    fn current_header(&self) -> Option<ResponseHeader> {
        self.header(self.node.handle.status().revision.0)
    }

    /// The state of the cluster, after this node has applied everything that was acknowledged.
    async fn read_cluster(&self) -> Result<Arc<ClusterState>, Status> {
        let reading = self
            .node
            .handle
            .read_cluster(Consistency::Linearizable, self.timeout);
        Ok(reading.await?.0)
    }

    /// Commits a command. Returns the revision after it, and its result.
    async fn commit(&self, op: Op) -> Result<(u64, Done), Status> {
        let command = Command {
            op: Some(op),
            ..Command::default()
        };
        let (handle, longest) = (&self.node.handle, self.node.limits.value_bytes_max);
        let proposing = handle.propose_within(&self.memory, command, longest, self.timeout);
        let outcome = proposing.await?;
        match outcome.done {
            Some(Done::Refused(refused)) => Err(refused.into()),
            Some(done) => Ok((outcome.revision, done)),
            None => Err(Status::new(Code::Internal, "the outcome has no result")),
        }
    }

    /// Repeats a read while the replica has no room for it, until the call's time is over. etcd
    /// lets reads wait, so its clients do not repeat them after `too many requests`.
    async fn retry_overloaded<T, F>(&self, read: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let (clock, deadline) = (&self.node.clock, self.node.handle.deadline(self.timeout));
        loop {
            match read().await {
                Err(error) if error.code == error::Code::Overloaded && clock.now() < deadline => {}
                done => return done,
            }
            clock.sleep(OVERLOAD_PAUSE).await;
        }
    }

    /// The result does not belong to the command.
    fn unexpected(done: &Done) -> Status {
        // Only the kind: the outcome may contain values.
        let outcome = format!("{done:?}");
        let kind = outcome.split('(').next().unwrap_or_default();
        Status::new(Code::Internal, format!("unexpected outcome {kind}"))
    }
}
