//! A manager as the other managers know it: in the replicated state, and in answers to joins.

/// A member of the cluster.
#[derive(Clone, PartialEq, Eq, prost::Message, serde::Serialize, serde::Deserialize)]
pub struct Member {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// Name, unique among current members.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Peer address, `host:port`.
    #[prost(string, tag = "3")]
    pub peer: String,
    /// HTTP address, `host:port`.
    #[prost(string, tag = "4")]
    pub http: String,
    /// Incarnation of its data directory; zero until the member has started.
    #[prost(uint64, tag = "5")]
    pub incarnation: u64,
    /// Id of the voter that this member replaces automatically once it has caught up; zero for
    /// none.
    #[prost(uint64, tag = "6")]
    #[serde(skip)]
    pub replaces: u64,
    /// Id of the token with which it joined; zero for none. A learner with a token becomes a voter
    /// automatically once it has caught up. A demotion sets it to zero.
    #[prost(uint64, tag = "7")]
    #[serde(skip)]
    pub token: u64,
    /// Address for clients of etcd, `host:port`; empty for none.
    #[prost(string, tag = "8")]
    #[serde(skip)]
    pub etcd: String,
}
