//! What fills a partition that is restored into a running cluster. Each step can be repeated.

use crate::follow::{Append, GroupCommits};
use crate::offsets::{Commit, Offsets};
use bytes::Bytes;
use prost::Message;

/// One request of a restore. Its fields are executed in their order.
#[derive(Clone, PartialEq, Message)]
pub struct RestoreStep {
    #[prost(message, optional, tag = "1")]
    pub append: Option<Append>,
    /// Also says that the partition has all its records.
    #[prost(message, optional, tag = "2")]
    pub offsets: Option<RestoredOffsets>,
}

/// The committed offsets of some groups in a restored partition.
#[derive(Clone, PartialEq, Message)]
pub struct RestoredOffsets {
    #[prost(uint64, tag = "1")]
    pub topic_id: u64,
    #[prost(int32, tag = "2")]
    pub partition: i32,
    /// No group stays after this offset: it would skip new records.
    #[prost(int64, tag = "3")]
    pub end: i64,
    #[prost(message, repeated, tag = "4")]
    pub groups: Vec<GroupCommits>,
}

impl RestoreStep {
    pub fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    pub fn from_bytes(bytes: Bytes) -> Result<RestoreStep, String> {
        RestoreStep::decode(bytes).map_err(|error| error.to_string())
    }
}

impl RestoredOffsets {
    /// Stores the offsets. Refused if there are too many groups.
    pub fn apply(&self, offsets: &mut Offsets) -> Result<(), crate::ErrorCode> {
        let mut groups = self.groups.iter();
        let stored = groups.try_for_each(|group| offsets.commit(&group.name, &group.commits));
        offsets.limit(|topic_id, partition| {
            let is_restored = (topic_id, partition) == (self.topic_id, self.partition);
            Some(if is_restored { self.end } else { i64::MAX })
        });
        stored
    }

    pub fn commits_mut(&mut self) -> impl Iterator<Item = &mut Commit> {
        self.groups.iter_mut().flat_map(|group| &mut group.commits)
    }
}
