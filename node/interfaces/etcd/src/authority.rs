//! Overwrites the header `:authority` of HTTP/2 requests before `h2` sees it.
//!
//! etcd ignores this header, and its own clients send values that are no authority, such as
//! `#initially=[HOST:PORT]` or a whole URL. `h2` resets such streams, and has no setting for that.
//!
//! Each byte of the value becomes a letter, without Huffman coding, so frames keep their lengths.
//! The decoded value may get shorter. HPACK tolerates that: entries of its table are numbered from
//! the newest, and this side only keeps old ones longer than the client expects. Nothing is checked
//! here: `h2` refuses what is malformed.
//!
//! It also limits the frames of strangers. `h2` has one limit for a connection's whole life, which
//! must suit known clients.

use rt::serve::Connection;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A connection is closed after this many frames of data without a valid key.
const STRANGER_FRAMES_MAX: u64 = 128;
const PREFACE_BYTES: usize = 24;
const HEAD_BYTES: usize = 9;
const PRIORITY_BYTES: usize = 5;
/// Types and flags of frames (RFC 9113).
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;
/// The name, its index in the static table, and the flag of a coded string (RFC 7541).
const NAME: &[u8] = b":authority";
const NAME_INDEX: usize = 1;
const HUFFMAN: u8 = 0x80;

/// A connection from a client, from its preface on.
pub(crate) struct AnyAuthority<S> {
    stream: S,
    frames: Frames,
    /// None once it is known.
    stranger: Option<Connection>,
    has_paused: bool,
}

impl<S> AnyAuthority<S> {
    pub(crate) fn new(stream: S, client: Connection) -> Self {
        AnyAuthority {
            stream,
            frames: Frames::new(),
            stranger: Some(client),
            has_paused: false,
        }
    }

    fn poll_allowed(&mut self, cx: &Context<'_>) -> Poll<io::Result<()>> {
        self.stranger.take_if(|client| !client.is_unauthenticated());
        if self.stranger.is_none() || self.frames.data_frames <= STRANGER_FRAMES_MAX {
            return Poll::Ready(Ok(()));
        }
        if std::mem::replace(&mut self.has_paused, true) {
            return Poll::Ready(Err(io::Error::other(
                "too many messages without a valid API key",
            )));
        }
        // `h2` hands over the first call, which may have a key, only when it cannot read on.
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

/// Finds the header blocks.
#[derive(Default)]
struct Frames {
    head: [u8; HEAD_BYTES],
    head_len: usize,
    /// Bytes of the payload that have passed, and that have not.
    passed: usize,
    left: usize,
    padding: usize,
    field: Field,
    data_frames: u64,
}

impl Frames {
    fn new() -> Self {
        Frames {
            left: PREFACE_BYTES,
            ..Frames::default()
        }
    }

    fn rewrite(&mut self, bytes: &mut [u8]) {
        let mut at = 0;
        while let Some(byte) = bytes.get_mut(at) {
            if self.left == 0 {
                self.read_head(*byte);
                at += 1;
            } else if matches!(self.head[3], HEADERS | CONTINUATION) {
                self.rewrite_payload(byte);
                at += 1;
            } else {
                let skipped = self.left.min(bytes.len() - at);
                self.left -= skipped;
                at += skipped;
            }
        }
    }

    fn read_head(&mut self, byte: u8) {
        self.head[self.head_len] = byte;
        self.head_len += 1;
        if self.head_len == HEAD_BYTES {
            let [high, middle, low, kind, ..] = self.head;
            self.data_frames += u64::from(kind == DATA);
            self.left = u32::from_be_bytes([0, high, middle, low]) as usize;
            (self.head_len, self.passed, self.padding) = (0, 0, 0);
        }
    }

    fn rewrite_payload(&mut self, byte: &mut u8) {
        let has = |flag| self.head[3] == HEADERS && self.head[4] & flag != 0;
        let block_start = usize::from(has(PADDED)) + usize::from(has(PRIORITY)) * PRIORITY_BYTES;
        if has(PADDED) && self.passed == 0 {
            self.padding = usize::from(*byte);
        } else if self.passed >= block_start && self.left > self.padding {
            self.field = self.field.rewrite(byte);
        }
        self.passed += 1;
        self.left -= 1;
    }
}

/// The position in a field of a header block.
#[derive(Clone, Copy, Default)]
enum Field {
    #[default]
    Start,
    /// Before the length of a string.
    Length(Part),
    /// In the further bytes of an integer.
    Integer {
        part: Part,
        value: usize,
        shift: u32,
    },
    /// In a string, with the number of bytes left.
    Text(Part, usize),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    /// An integer that nothing follows: the index of a whole field, or a size of the table.
    Alone,
    NameIndex,
    /// A name that equals [`NAME`] so far.
    Name,
    OtherName,
    Authority,
    OtherValue,
}

impl Field {
    fn rewrite(self, byte: &mut u8) -> Field {
        match self {
            Field::Start => match *byte {
                0x80.. => Field::integer(Part::Alone, *byte, 0x7f),
                0x40.. => Field::integer(Part::NameIndex, *byte, 0x3f),
                0x20.. => Field::integer(Part::Alone, *byte, 0x1f),
                _ => Field::integer(Part::NameIndex, *byte, 0x0f),
            },
            Field::Length(Part::Name) if usize::from(*byte) != NAME.len() => {
                Field::integer(Part::OtherName, *byte, 0x7f)
            }
            Field::Length(part) => {
                if part == Part::Authority {
                    *byte &= !HUFFMAN;
                }
                Field::integer(part, *byte, 0x7f)
            }
            Field::Integer { part, value, shift } => {
                let value = value.saturating_add(usize::from(*byte & 0x7f).wrapping_shl(shift));
                let shift = shift.saturating_add(7);
                match *byte {
                    0x80.. => Field::Integer { part, value, shift },
                    _ => Field::after(part, value),
                }
            }
            Field::Text(Part::Name, left) if *byte != NAME[NAME.len() - left] => {
                Field::after(Part::OtherName, left - 1)
            }
            Field::Text(part, left) => {
                if part == Part::Authority {
                    *byte = b'a';
                }
                Field::after(part, left - 1)
            }
        }
    }

    /// After the first byte of an integer, which has the bits of `mask`.
    fn integer(part: Part, byte: u8, mask: u8) -> Field {
        let value = usize::from(byte & mask);
        if byte & mask == mask {
            Field::Integer {
                part,
                value,
                shift: 0,
            }
        } else {
            Field::after(part, value)
        }
    }

    /// `number` is an index, or what is left of a string.
    fn after(part: Part, number: usize) -> Field {
        match (part, number) {
            (Part::Alone, _) | (Part::Authority | Part::OtherValue, 0) => Field::Start,
            (Part::NameIndex, 0) => Field::Length(Part::Name),
            (Part::NameIndex, NAME_INDEX) | (Part::Name, 0) => Field::Length(Part::Authority),
            (Part::NameIndex, _) | (Part::OtherName, 0) => Field::Length(Part::OtherValue),
            (part, left) => Field::Text(part, left),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for AnyAuthority<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_allowed(cx))?;
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        self.frames.rewrite(&mut buffer.filled_mut()[before..]);
        Poll::Ready(Ok(()))
    }
}

/// Not vectored: `h2` would then write each answer of more than 256 bytes to the socket by itself.
impl<S: AsyncWrite + Unpin> AsyncWrite for AnyAuthority<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        [&length[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
    }

    /// The header with `value` in each of its forms, among bytes that only look like it.
    fn connection(value: &[u8], split: usize) -> Vec<u8> {
        let similar = b"\x41\x01#";
        let block = [
            b"\x3f\xe1\x1f\x83\x41",
            value,
            b"\x0f\x10\x7f\x02",
            &similar.repeat(43),
            b"\x40\x0a:authority",
            value,
            b"\x00\x0a:authorize\x01#\x11",
            value,
        ]
        .concat();
        let first = [b"\x03\x41\x01###", &block[..split], similar].concat();
        let frames = [
            vec![1; PREFACE_BYTES],
            frame(4, 0, b""),
            frame(HEADERS, PADDED | PRIORITY, &first),
            frame(CONTINUATION, 4, &block[split..]),
            frame(0, 0, similar),
        ];
        frames.concat()
    }

    #[test]
    fn only_the_authority_changes_wherever_frames_and_reads_end() {
        for (split, read_len) in (0..170).zip((1..20).cycle()) {
            let mut bytes = connection(b"\x83#[/", split);
            let mut frames = Frames::new();
            bytes
                .chunks_mut(read_len)
                .for_each(|read| frames.rewrite(read));
            assert_eq!(bytes, connection(b"\x03aaa", split), "{split}");
        }
    }
}
