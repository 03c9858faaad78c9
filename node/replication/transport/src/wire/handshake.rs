//! Handshake messages: identity and purpose of a connection. Also the two requests that a node may
//! send before it belongs to a cluster (probe and join).
//!
//! Frames contain the protocol version. `transport::peer_policy` decides which connections are
//! accepted.

use base::feature_level::Release;
use base::member::Member;
use base::types::{ClusterId, Incarnation, NodeId};
use bytes::Bytes;
use prost::{Enumeration, Message};

/// The purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
pub enum Purpose {
    /// Raft messages from the caller to the called node.
    Raft = 0,
    /// Requests forwarded to the called node, and their responses.
    Rpc = 1,
    /// One snapshot, from the called node to the caller.
    Snapshot = 2,
}

/// The first frame of a connection between members.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Hello {
    #[prost(uint64, tag = "1")]
    pub cluster_id: u64,
    /// Id of the caller.
    #[prost(uint64, tag = "2")]
    pub from: u64,
    /// Incarnation of the caller's data directory.
    #[prost(uint64, tag = "3")]
    pub incarnation: u64,
    /// Id of the node that the caller wants to reach.
    #[prost(uint64, tag = "4")]
    pub to: u64,
    /// Number of a [`Purpose`].
    #[prost(int32, tag = "5")]
    pub purpose: i32,
    /// The caller's name, for people.
    #[prost(string, tag = "6")]
    pub name: String,
    /// The caller's peer address. A node that does not know the caller yet connects to it there.
    #[prost(string, tag = "7")]
    pub peer: String,
    /// The caller has moved to `peer`, so nodes that know an old address try that one, too.
    #[prost(bool, tag = "8")]
    pub has_moved: bool,
}

impl Hello {
    pub fn cluster(&self) -> ClusterId {
        ClusterId(self.cluster_id)
    }

    pub fn sender(&self) -> NodeId {
        NodeId(self.from)
    }
}

/// The connection is accepted.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Welcome {
    /// Id of the called node.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// Incarnation of the called node's data directory.
    #[prost(uint64, tag = "2")]
    pub incarnation: u64,
    /// The peer address that the called node advertises; empty for none.
    #[prost(string, tag = "3")]
    pub peer: String,
    /// The HTTP address that the called node advertises; empty for none.
    #[prost(string, tag = "4")]
    pub http: String,
    /// Program version of the called node.
    #[prost(string, tag = "5")]
    pub version: String,
    /// Highest feature level that the called node reads.
    #[prost(uint32, tag = "6")]
    pub level_max: u32,
    /// The address for clients of etcd that the called node advertises; empty for none.
    #[prost(string, tag = "7")]
    pub etcd: String,
}

impl Welcome {
    pub fn incarnation(&self) -> Incarnation {
        Incarnation(self.incarnation)
    }
}

/// The reason why a connection is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
pub enum Reason {
    /// No reason, or one of a newer version.
    Unknown = 0,
    /// The first frame is unreadable or has another version.
    BadGreeting = 1,
    WrongCluster = 2,
    /// The called node is not the one that the caller wants to reach.
    WrongNode = 3,
    /// The called node does not know the caller as a member (yet).
    UnknownMember = 4,
    Removed = 5,
    /// The caller's data directory is not the recorded one: it was lost, cloned or restored.
    WrongIncarnation = 6,
    /// The called node belongs to no cluster yet, or has too many connections.
    NotReady = 7,
    /// The caller has not proven that it is the member that it names, which the cluster requires.
    NotProven = 8,
}

/// The connection is refused. The sender closes it after this frame.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Reject {
    /// Number of a [`Reason`].
    #[prost(int32, tag = "1")]
    pub code: i32,
    /// The problem and its solution, for people.
    #[prost(string, tag = "2")]
    pub text: String,
}

impl Reject {
    pub fn new(reason: Reason, text: impl Into<String>) -> Self {
        Reject {
            code: reason.into(),
            text: text.into(),
        }
    }

    /// The reason. Numbers of a newer version become [`Reason::Unknown`].
    pub fn reason(&self) -> Reason {
        Reason::try_from(self.code).unwrap_or(Reason::Unknown)
    }
}

/// Sent by a starting node to find out who the receiver is, and whether there is a cluster already.
/// Also sent by a member that cannot verify the receiver.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Probe {
    /// Set by a member that takes the receiver for a member of its cluster, but cannot verify its
    /// certificate. It proves nothing.
    #[prost(message, optional, tag = "1")]
    pub caller: Option<Hello>,
}

/// Response to a [`Probe`].
#[derive(Clone, PartialEq, Message)]
pub struct ProbeAnswer {
    /// Name of the responding node.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Incarnation of its data directory.
    #[prost(uint64, tag = "2")]
    pub incarnation: u64,
    /// Id of its cluster; zero for a new node.
    #[prost(uint64, tag = "3")]
    pub cluster_id: u64,
    /// Its id in that cluster; zero for a new node.
    #[prost(uint64, tag = "4")]
    pub id: u64,
    /// The founding members that it has decided on, with ids and incarnations. For a new node: the
    /// founders from its configuration, spelled as there; none if it is configured to join.
    #[prost(message, repeated, tag = "5")]
    pub founders: Vec<Member>,
    /// The members that it knows; empty for a new node.
    #[prost(message, repeated, tag = "6")]
    pub members: Vec<Member>,
    /// The reason why it lost its data as a member; empty if it did not. No cluster may be created
    /// with a node that lost data.
    #[prost(string, tag = "7")]
    pub lost: String,
    /// True if it knows of no loss, and `lost` describes calls from a cluster that may be its own.
    #[prost(bool, tag = "8")]
    pub suspects_old_cluster: bool,
    /// For a new node: the highest feature level at which it can bootstrap. Zero means level 1.
    #[prost(uint32, tag = "9")]
    pub bootstrap_level: u32,
}

/// Sent to any member by a node with an empty data directory, to join the cluster.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
pub struct Join {
    /// The sender's name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The sender's peer address, `host:port`.
    #[prost(string, tag = "2")]
    pub peer: String,
    /// The sender's HTTP address, `host:port`.
    #[prost(string, tag = "3")]
    pub http: String,
    /// Incarnation of the sender's data directory.
    #[prost(uint64, tag = "4")]
    pub incarnation: u64,
    /// The text of the join token; empty for none.
    #[prost(string, tag = "5")]
    pub token: String,
    /// Program version of the sender.
    #[prost(string, tag = "6")]
    pub version: String,
    /// Highest feature level that the sender reads.
    #[prost(uint32, tag = "7")]
    pub level_max: u32,
    /// Request for a certificate, in DER; empty if the token names no CA.
    #[prost(bytes = "bytes", tag = "8")]
    pub signing_request: Bytes,
}

impl Join {
    /// The sender's program.
    pub fn release(&self) -> Release {
        Release {
            version: self.version.clone(),
            level_max: self.level_max,
        }
    }
}

impl std::fmt::Debug for Join {
    /// Omits the token, which must not be logged.
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Join")
            .field("name", &self.name)
            .field("peer", &self.peer)
            .field("http", &self.http)
            .field("incarnation", &self.incarnation)
            .finish_non_exhaustive()
    }
}

/// The sender of the join is now a learner.
#[derive(Clone, PartialEq, Message)]
pub struct Joined {
    #[prost(uint64, tag = "1")]
    pub cluster_id: u64,
    /// The new member's id.
    #[prost(uint64, tag = "2")]
    pub id: u64,
    /// All members, including the new one.
    #[prost(message, repeated, tag = "3")]
    pub members: Vec<Member>,
    /// When the cluster was created, milliseconds since the Unix epoch; zero if unknown.
    #[prost(uint64, tag = "4")]
    pub created_ms: u64,
    /// Names of the founding members.
    #[prost(string, repeated, tag = "5")]
    pub created_by: Vec<String>,
    /// The new member's certificate and the CAs of the cluster, in PEM; empty if the
    /// [`Join`] requested none.
    #[prost(string, tag = "6")]
    pub certificate: String,
    /// Whether the cluster has required authentication from its first entry on.
    #[prost(bool, tag = "7")]
    pub requires_auth: bool,
}

/// Response to a [`Join`]: exactly one of the two fields is set.
#[derive(Clone, PartialEq, Message)]
pub struct JoinAnswer {
    #[prost(message, optional, tag = "1")]
    pub joined: Option<Joined>,
    /// A refusal: a [`base::error::Error`] as JSON.
    #[prost(string, tag = "2")]
    pub error: String,
}
