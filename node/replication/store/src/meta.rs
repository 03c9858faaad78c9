//! The fields of the state's meta record that the store and its snapshots need. The state machine
//! writes the record, with more fields.

use base::view::{Error, META_KEY, View, check_format};
use prost::Message;
use raft::eraftpb::ConfState;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct StateMeta {
    #[prost(uint32, tag = "1")]
    pub(crate) format: u32,
    #[prost(fixed64, tag = "2")]
    pub(crate) cluster_id: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) revision: u64,
    #[prost(message, required, tag = "8")]
    pub(crate) conf: ConfState,
    #[prost(uint32, tag = "14")]
    pub(crate) feature_level: u32,
}

/// `None` in an empty store. Refuses another format.
pub(crate) fn read(view: &dyn View) -> Result<Option<StateMeta>, Error> {
    let Some(bytes) = view.get(&META_KEY)? else {
        return Ok(None);
    };
    let meta =
        StateMeta::decode(bytes).map_err(|error| Error::corrupt(format!("meta: {error}")))?;
    check_format(meta.format)?;
    Ok(Some(meta))
}
