//! What the store and its snapshots know about the records of a state: its position, its format
//! and its hash. All other records are only bytes to them.

use super::{Error, View, record_hash};
use prost::Message as _;

/// Key of [`Applied`]: the only record outside the state hash.
pub const APPLIED_KEY: [u8; 2] = [0x01, 0x01];
/// Key of the record with the format, the cluster and the Raft configuration.
pub const META_KEY: [u8; 2] = [0x01, 0x02];
/// Above all keys.
pub const END_KEY: [u8; 1] = [0xff];

/// Format of the records. Stores and snapshots with another format are refused.
pub const FORMAT: u32 = 4;

/// The applied position and the state hash there.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Applied {
    /// Last applied entry; zero right after the founding.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// Wrapping sum of a digest of every record except this one.
    #[prost(fixed64, tag = "3")]
    pub state_hash: u64,
}

/// The applied position; `None` in an empty store.
pub fn applied(view: &dyn View) -> Result<Option<Applied>, Error> {
    let applied = view.get(&APPLIED_KEY)?.map(Applied::decode).transpose();
    applied.map_err(|error| Error::corrupt(format!("applied position: {error}")))
}

/// Checks that this version reads a state whose meta record names `format`.
pub fn check_format(format: u32) -> Result<(), Error> {
    match format {
        FORMAT => Ok(()),
        0 => Err(Error::corrupt("the meta record has no format")),
        format => Err(Error::OtherFormat {
            format,
            known: FORMAT,
        }),
    }
}

/// Whether the record is in one of the families for the data of users. These records may be large,
/// so the store counts their deletions to decide when a merge frees space.
pub fn is_data(record_key: &[u8]) -> bool {
    matches!(record_key.first(), Some(0x10 | 0x11 | 0x20 | 0x38 | 0x39))
}

/// Whether the record stands for an existing key of a user. Ranges scan these records, and pass the
/// deleted ones until the store has dropped them.
pub fn is_current_key(record_key: &[u8]) -> bool {
    record_key.first() == Some(&0x10)
}

/// Computes the state hash from scratch by reading every record.
pub fn full_hash(view: &dyn View) -> Result<u64, Error> {
    let mut sum = 0u64;
    for record in view.scan(&[], &END_KEY) {
        let (key, value) = record?;
        if key != APPLIED_KEY[..] {
            sum = sum.wrapping_add(record_hash(&key, &value));
        }
    }
    Ok(sum)
}
