//! The names of volumes that no file has named.

use crate::check::PER_REPLICA_NAME_LEN_MAX;
use crate::spec::Mount;

/// The length of what [`with_hash`] appends: a hyphen and eight digits.
pub(crate) const HASH_SUFFIX_LEN: usize = 9;

/// The mount for a path that a file or an image declares as a volume without a name. It depends on
/// nothing else, so that an update finds the files.
pub fn anonymous_volume(service: &str, target: &str) -> Mount {
    Mount {
        volume: with_hash(service, target, PER_REPLICA_NAME_LEN_MAX),
        target: target.to_owned(),
        per_replica: true,
        ..Mount::default()
    }
}

/// As much of `name` as fits, and a hash of it and of `more`.
pub fn with_hash(name: &str, more: &str, len_max: usize) -> String {
    let hash = format!("-{:08x}", crc32c::crc32c([name, more].concat().as_bytes()));
    name.chars()
        .take(len_max - HASH_SUFFIX_LEN)
        .chain(hash.chars())
        .collect()
}

impl Mount {
    /// Whether it is an anonymous volume of `service` itself.
    pub fn is_anonymous(&self, service: &str) -> bool {
        self.volume == anonymous_volume(service, &self.target).volume
    }
}
