//! What an entry says about its proposer.

use bytes::Bytes;

/// Encodes an entry's context: the nonce of the proposer's start and its sequence number. It
/// identifies a proposal when it is applied, even under another leader.
pub fn encode_context(nonce: u64, sequence: u64) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(16);
    bytes.extend_from_slice(&nonce.to_be_bytes());
    bytes.extend_from_slice(&sequence.to_be_bytes());
    bytes
}

/// Decodes nonce and sequence number of a context; none if it has another form.
pub fn decode_context(context: &Bytes) -> Option<(u64, u64)> {
    let (nonce, sequence) = context.split_first_chunk::<8>()?;
    let sequence = sequence.try_into().ok()?;
    Some((u64::from_be_bytes(*nonce), u64::from_be_bytes(sequence)))
}
