//! Checks that the records for a compacted topic have keys.
//!
//! That decompresses their batch in the task of the connection, because batches must be proposed in
//! their order. A batch of a kilobyte can open to 16 MiB. So all clients of a broker share a budget
//! of decompressed bytes, and the thread keeps most of its time for Raft and other requests.

use crate::local::lock;
use rt::Instant;
use std::sync::Mutex;
use std::time::Duration;
use stream::ErrorCode;
use stream_log::batch::Header;
use stream_log::records::{OPENED_BYTES_MAX, RecordsError, has_keys};

/// Decompressed bytes that a broker checks in a second.
const BYTES_PER_S: f64 = (64 << 20) as f64;
/// The broker may use the budget of this much time at once.
const BURST: Duration = Duration::from_millis(125);

#[derive(Default)]
pub(crate) struct KeyCheck {
    /// The time up to which the budget is used.
    used_until: Mutex<Instant>,
}

impl KeyCheck {
    /// Without budget, a compressed batch gets an error after which clients send it again.
    pub(crate) fn check(&self, batch: &[u8], now: Instant) -> Result<(), ErrorCode> {
        let is_compressed = Header::parse(batch).is_ok_and(|header| header.is_compressed());
        if is_compressed && *lock(&self.used_until) > now.plus(BURST) {
            return Err(ErrorCode::RequestTimedOut);
        }
        let checked = has_keys(batch);
        if is_compressed {
            let bytes = checked
                .as_ref()
                .map_or(OPENED_BYTES_MAX, |(_, bytes)| *bytes);
            let cost = Duration::from_secs_f64(bytes as f64 / BYTES_PER_S);
            let mut used_until = lock(&self.used_until);
            *used_until = now.max(*used_until).plus(cost);
        }
        match checked {
            Ok((true, _)) => Ok(()),
            Err(RecordsError::TooLong) => Err(ErrorCode::MessageTooLarge),
            _ => Err(ErrorCode::InvalidRecord),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use stream_log::records::{ProducerStamp, Record, encode};

    #[test]
    fn compressed_batches_share_a_budget() {
        let record = Record {
            key: Some("a".into()),
            ..Record::default()
        };
        let plain = encode(&[record], ProducerStamp::NONE);
        // The last byte of the attributes names the codec. These records are no gzip.
        let mut compressed = plain.clone();
        compressed[22] |= 1;
        let (keys, at) = (KeyCheck::default(), |ms| Instant(Duration::from_millis(ms)));
        assert_eq!(
            keys.check(&compressed, at(0)),
            Err(ErrorCode::InvalidRecord)
        );
        assert_eq!(
            keys.check(&compressed, at(100)),
            Err(ErrorCode::RequestTimedOut)
        );
        assert_eq!(keys.check(&plain, at(100)), Ok(()));
        assert_eq!(
            keys.check(&compressed, at(130)),
            Err(ErrorCode::InvalidRecord)
        );
    }
}
