//! Frames: the envelope of every message between peers.
//!
//! ```text
//! length  u32 LE   bytes after the checksum: version, kind and payload
//! crc     u32 LE   CRC-32C of those bytes
//! version u8       VERSION; another version is refused before the checksum is verified
//! kind    u8       Kind
//! payload          one prost message
//! ```
//!
//! Invariants: a reader holds no more memory than the data that has arrived, plus one read. A
//! length above the limit ends the connection before the payload is read. [`FrameReader::next`] may
//! be dropped between polls without losing data. The writer sends all buffered frames in one write
//! and flushes once.
//!
//! Not included: timeouts (`transport` has the clock) and encryption (the peer network is trusted
//! or tunnelled).

use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::future::{Future, poll_fn};
use std::io;
use std::pin::pin;
use std::task::Poll;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// Version of the peer protocol.
pub const VERSION: u8 = 4;

/// Length of the fields `length` and `crc`, bytes.
const HEADER_LEN: usize = 8;

/// Length of the fields `version` and `kind`, bytes. They are included in `length`.
const PREFIX_LEN: usize = 2;

/// Maximum bytes read from the stream at a time.
const READ_LEN: usize = 64 << 10;

/// A reader reserves another [`READ_LEN`] when its buffer has less free space than this, bytes.
const READ_LEN_MIN: usize = READ_LEN / 4;

/// So many bytes of an incomplete frame count as progress. Single bytes do not: after a corrupted
/// length, all later heartbeats look like parts of one frame, and only a timeout ends that.
const PART_LEN: usize = 16 << 10;

/// A writer keeps its buffer between flushes unless the buffer is larger than this, bytes.
const KEEP_LEN_MAX: usize = 1 << 20;

/// The type of a frame's payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// [`super::Hello`]: first frame of a connection between members.
    Hello = 1,
    /// [`super::Welcome`]: the connection is accepted.
    Welcome = 2,
    /// [`super::Reject`]: the connection is refused; last frame.
    Reject = 3,
    /// [`super::RaftMessage`].
    Raft = 4,
    /// No payload: bytes have arrived on this connection since the last acknowledgement.
    Ack = 5,
    /// [`super::Forward`].
    Forward = 6,
    /// [`super::ForwardReply`].
    ForwardReply = 7,
    /// [`super::SnapshotRequest`].
    SnapshotRequest = 8,
    /// [`super::SnapshotChunk`].
    SnapshotChunk = 9,
    /// [`super::Probe`]: first frame of a probe, sent to a node that may not belong to a cluster
    /// yet.
    Probe = 10,
    /// [`super::ProbeAnswer`].
    ProbeAnswer = 11,
    /// [`super::Join`]: first frame of a request to join the cluster.
    Join = 12,
    /// [`super::JoinAnswer`].
    JoinAnswer = 13,
}

impl Kind {
    pub const ALL: [Kind; 13] = [
        Kind::Hello,
        Kind::Welcome,
        Kind::Reject,
        Kind::Raft,
        Kind::Ack,
        Kind::Forward,
        Kind::ForwardReply,
        Kind::SnapshotRequest,
        Kind::SnapshotChunk,
        Kind::Probe,
        Kind::ProbeAnswer,
        Kind::Join,
        Kind::JoinAnswer,
    ];

    fn from_byte(byte: u8) -> Option<Kind> {
        Kind::ALL.into_iter().find(|kind| *kind as u8 == byte)
    }
}

/// The reason why a connection cannot be read from or written to. None of them can be repaired: the
/// connection must be closed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The stream ended within a frame.
    #[error("the connection was closed within a frame, after {have} bytes")]
    Truncated {
        /// Received bytes of the frame.
        have: usize,
    },
    /// The length is above the limit, or too short for a frame.
    #[error(
        "invalid frame length of {length} bytes, allowed are 2 to {max}: not a Seaworthy peer, or the data was corrupted"
    )]
    Length {
        /// Length in the header, bytes.
        length: u64,
        /// Greatest length allowed, bytes.
        max: usize,
    },
    /// The peer uses another version.
    #[error(
        "the peer uses version {theirs} of the peer protocol, this node version {VERSION}: upgrade the older of the two"
    )]
    Version {
        /// The peer's version.
        theirs: u8,
    },
    #[error("wrong frame checksum {found:08x}, expected {announced:08x}: the data was corrupted")]
    Checksum {
        /// Checksum of the received bytes.
        found: u32,
        /// Checksum in the header.
        announced: u32,
    },
    #[error("unknown frame kind {0}")]
    UnknownKind(u8),
    /// A frame of a kind that is not expected now.
    #[error("unexpected {found:?} frame instead of {expected}")]
    Unexpected { found: Kind, expected: &'static str },
    /// The payload cannot be decoded.
    #[error("cannot decode a {kind:?} frame: {error}")]
    Payload {
        kind: Kind,
        error: prost::DecodeError,
    },
    /// A message is too large to send.
    #[error("a {kind:?} message of {length} bytes exceeds the frame size limit ({max} bytes)")]
    TooLarge {
        kind: Kind,
        /// Encoded length, bytes.
        length: usize,
        /// Greatest length allowed, bytes.
        max: usize,
    },
}

impl Error {
    /// True if the connection simply failed, and the peer has done nothing wrong.
    pub(crate) fn is_connection_lost(&self) -> bool {
        matches!(self, Error::Io(_) | Error::Truncated { .. })
    }
}

/// A frame with a verified checksum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    pub kind: Kind,
    /// One encoded message.
    pub payload: Bytes,
}

impl Frame {
    /// Decodes the message if the frame is of `kind`. `expected` describes that kind in the error.
    pub fn open<M: prost::Message + Default>(
        self,
        kind: Kind,
        expected: &'static str,
    ) -> Result<M, Error> {
        if self.kind != kind {
            let found = self.kind;
            return Err(Error::Unexpected { found, expected });
        }
        M::decode(self.payload).map_err(|error| Error::Payload { kind, error })
    }
}

/// Appends one frame to `to`. Appends nothing if the message is larger than `max` bytes.
pub fn encode<M: prost::Message>(
    to: &mut BytesMut,
    kind: Kind,
    message: &M,
    max: usize,
) -> Result<(), Error> {
    let length = message.encoded_len() + PREFIX_LEN;
    let claimed = u32::try_from(length).ok().filter(|_| length <= max);
    let Some(claimed) = claimed else {
        return Err(Error::TooLarge { kind, length, max });
    };
    let start = to.len();
    to.reserve(HEADER_LEN + length);
    to.put_u32_le(claimed);
    to.put_u32_le(0);
    to.put_u8(VERSION);
    to.put_u8(kind as u8);
    message
        .encode(to)
        .expect("a BytesMut grows as far as prost needs");
    // With a wrong length, the peer would misread every later frame.
    assert_eq!(
        to.len() - start,
        HEADER_LEN + length,
        "the header has the length of its frame"
    );
    let crc = crc32c::crc32c(&to[start + HEADER_LEN..]);
    to[start + 4..start + HEADER_LEN].copy_from_slice(&crc.to_le_bytes());
    Ok(())
}

/// Removes one frame from the start of `from`; `None` if more bytes are needed.
pub fn decode(from: &mut BytesMut, max: usize) -> Result<Option<Frame>, Error> {
    let Some(mut header) = from.get(..HEADER_LEN) else {
        return Ok(None);
    };
    let claimed = header.get_u32_le();
    let announced = header.get_u32_le();
    let length = usize::try_from(claimed).unwrap_or(usize::MAX);
    if length < PREFIX_LEN || length > max {
        let length = u64::from(claimed);
        return Err(Error::Length { length, max });
    }
    // The version is checked before the checksum, because a newer version may use another format
    // after this byte.
    match from.get(HEADER_LEN) {
        Some(&theirs) if theirs != VERSION => return Err(Error::Version { theirs }),
        _ => {}
    }
    if from.len() < HEADER_LEN + length {
        return Ok(None);
    }
    from.advance(HEADER_LEN);
    let mut body = from.split_to(length);
    let found = crc32c::crc32c(&body);
    if found != announced {
        return Err(Error::Checksum { found, announced });
    }
    let number = body[1];
    let kind = Kind::from_byte(number).ok_or(Error::UnknownKind(number))?;
    body.advance(PREFIX_LEN);
    let payload = body.freeze();
    Ok(Some(Frame { kind, payload }))
}

/// The result of [`FrameReader::receive`].
#[derive(Debug)]
pub enum Received {
    Frame(Frame),
    /// Another 16 KiB of a frame that is not complete yet.
    Part,
    /// The peer closed the connection between frames.
    End,
}

pub struct FrameReader<R> {
    stream: R,
    /// Received bytes that are not part of a complete frame yet.
    buffer: BytesMut,
    /// Greatest length of a frame, bytes.
    max: usize,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    /// `max` is the greatest length of a frame, bytes.
    pub fn new(stream: R, max: usize) -> Self {
        FrameReader {
            stream,
            buffer: BytesMut::new(),
            max,
        }
    }

    /// Changes the greatest length of a frame. The limit is low before the handshake.
    pub fn set_max(&mut self, max: usize) {
        self.max = max;
    }

    /// The next frame that has completely arrived, without waiting.
    pub fn ready(&mut self) -> Result<Option<Frame>, Error> {
        decode(&mut self.buffer, self.max)
    }

    /// The next frame; `None` if the peer closed the connection between frames. Dropping the future
    /// loses no data.
    pub async fn next(&mut self) -> Result<Option<Frame>, Error> {
        loop {
            match self.receive().await? {
                Received::Frame(frame) => return Ok(Some(frame)),
                Received::Part => {}
                Received::End => return Ok(None),
            }
        }
    }

    /// Like [`FrameReader::next`], but also returns after a part of a frame: on a slow link, a
    /// whole frame can take longer than any timeout. Dropping the future loses no data.
    pub async fn receive(&mut self) -> Result<Received, Error> {
        let parts = self.buffer.len() / PART_LEN;
        loop {
            if let Some(frame) = self.ready()? {
                return Ok(Received::Frame(frame));
            }
            assert!(
                self.buffer.len().saturating_sub(HEADER_LEN) <= self.max,
                "an incomplete frame is within the size limit"
            );
            if self.buffer.len() / PART_LEN > parts {
                return Ok(Received::Part);
            }
            // Not before each read: payloads in use keep the old buffer, so a short message would
            // cost a whole new one.
            if self.buffer.capacity() - self.buffer.len() < READ_LEN_MIN {
                self.buffer.reserve(READ_LEN);
            }
            let came = match self.stream.read_buf(&mut self.buffer).await {
                // The end of a TLS connection whose other side was killed.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => 0,
                read => read?,
            };
            if came == 0 {
                let have = self.buffer.len();
                return if have == 0 {
                    Ok(Received::End)
                } else {
                    Err(Error::Truncated { have })
                };
            }
        }
    }
}

/// Buffers frames and writes them to a stream in one write.
pub struct FrameWriter<W> {
    stream: W,
    /// Frames that are not written yet.
    buffer: BytesMut,
    /// Greatest length of a frame, bytes.
    max: usize,
}

impl<W: AsyncWrite + Unpin> FrameWriter<W> {
    /// `max` is the greatest length of a frame, bytes.
    pub fn new(stream: W, max: usize) -> Self {
        FrameWriter {
            stream,
            buffer: BytesMut::new(),
            max,
        }
    }

    /// Buffers one frame for the next [`FrameWriter::flush`].
    pub fn push<M: prost::Message>(&mut self, kind: Kind, message: &M) -> Result<(), Error> {
        encode(&mut self.buffer, kind, message, self.max)
    }

    /// Number of buffered bytes.
    pub fn buffered_len(&self) -> usize {
        self.buffer.len()
    }

    /// Writes all buffered frames and flushes once. `guard` limits each single wait, not the whole
    /// call, so that a slow stream with progress does not time out. After an error or a dropped
    /// future the stream is unusable.
    pub async fn flush<G, F>(&mut self, guard: G) -> Result<(), Error>
    where
        G: Fn() -> F,
        F: Future<Output = ()>,
    {
        if self.buffer.is_empty() {
            return Ok(());
        }
        while !self.buffer.is_empty() {
            let wrote = with_timeout(&guard, self.stream.write(&self.buffer)).await?;
            if wrote == 0 {
                return Err(io::Error::from(io::ErrorKind::WriteZero).into());
            }
            self.buffer.advance(wrote);
        }
        if self.buffer.capacity() > KEEP_LEN_MAX {
            self.buffer = BytesMut::new();
        }
        with_timeout(&guard, self.stream.flush()).await?;
        Ok(())
    }
}

/// The output of `work`, or a timeout error when `guard` resolves first. The guard is created only
/// if `work` is not ready immediately, because most writes are.
async fn with_timeout<T, F: Future<Output = ()>>(
    guard: &impl Fn() -> F,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let mut work = pin!(work);
    if let Poll::Ready(output) = poll_fn(|cx| Poll::Ready(work.as_mut().poll(cx))).await {
        return output;
    }
    tokio::select! {
        biased; // Work that finishes at the time limit still counts.
        output = work => output,
        () = guard() => Err(io::Error::new(io::ErrorKind::TimedOut, "the peer has stopped reading")),
    }
}

#[cfg(test)]
#[expect(
    clippy::disallowed_methods,
    reason = "tokio::test builds the runtime of a test"
)]
mod tests {
    use super::super::{Reason, Reject};
    use super::*;
    use proptest::prelude::*;
    use std::pin::Pin;
    use std::task::Context;

    const MAX: usize = 1 << 16;

    fn reject(text: &str) -> Reject {
        Reject::new(Reason::NotReady, text)
    }

    fn encoded(text: &str) -> BytesMut {
        let mut bytes = BytesMut::new();
        encode(&mut bytes, Kind::Reject, &reject(text), MAX).unwrap();
        bytes
    }

    #[test]
    fn frame_format_is_stable() {
        let mut bytes = BytesMut::new();
        encode(&mut bytes, Kind::Ack, &(), MAX).unwrap();
        let crc = crc32c::crc32c(&[VERSION, 5]).to_le_bytes();
        assert_eq!(bytes[..4], [2, 0, 0, 0]);
        assert_eq!(bytes[4..8], crc);
        assert_eq!(bytes[8..], [VERSION, 5]);
    }

    #[test]
    fn every_kind_is_found_by_its_number() {
        for kind in Kind::ALL {
            assert_eq!(Kind::from_byte(kind as u8), Some(kind));
        }
        assert_eq!(Kind::from_byte(0), None);
        assert_eq!(Kind::from_byte(14), None);
    }

    #[test]
    fn version_is_checked_before_the_checksum() {
        let mut bytes = encoded("x");
        bytes[HEADER_LEN] = VERSION + 1;
        bytes[4] ^= 0xff;
        let error = decode(&mut bytes, MAX).unwrap_err();
        assert!(matches!(error, Error::Version { theirs } if theirs == VERSION + 1));
    }

    #[test]
    fn invalid_length_is_refused_before_the_payload() {
        let mut bytes = BytesMut::from(&b"GET / HTTP/1.1\r\n"[..]);
        assert!(matches!(decode(&mut bytes, MAX), Err(Error::Length { .. })));
        let mut short = BytesMut::from(&[1, 0, 0, 0, 0, 0, 0, 0, 1][..]);
        assert!(matches!(decode(&mut short, MAX), Err(Error::Length { .. })));
    }

    #[test]
    fn too_large_message_leaves_the_buffer_unchanged() {
        let mut bytes = encoded("kept");
        let before = bytes.clone();
        let error = encode(&mut bytes, Kind::Reject, &reject(&"x".repeat(50)), 40);
        assert!(matches!(error, Err(Error::TooLarge { max: 40, .. })));
        assert_eq!(bytes, before);
    }

    #[test]
    fn unknown_and_unexpected_kinds_are_errors() {
        let mut bytes = encoded("x");
        bytes[HEADER_LEN + 1] = 99;
        let crc = crc32c::crc32c(&bytes[HEADER_LEN..]).to_le_bytes();
        bytes[4..8].copy_from_slice(&crc);
        assert!(matches!(
            decode(&mut bytes, MAX),
            Err(Error::UnknownKind(99))
        ));
        let frame = decode(&mut encoded("x"), MAX).unwrap().unwrap();
        let opened = frame.open::<()>(Kind::Ack, "an acknowledgement");
        assert!(matches!(opened, Err(Error::Unexpected { .. })));
    }

    #[tokio::test]
    async fn end_of_stream_is_an_error_only_within_a_frame() {
        let bytes = encoded("x");
        let mut whole = FrameReader::new(&bytes[..], MAX);
        assert!(whole.next().await.unwrap().is_some());
        assert!(whole.next().await.unwrap().is_none());
        let mut cut = FrameReader::new(&bytes[..bytes.len() - 1], MAX);
        assert!(matches!(cut.next().await, Err(Error::Truncated { .. })));
    }

    /// Counts writes and flushes; takes at most `piece` bytes at a time.
    struct Counting {
        piece: usize,
        bytes: Vec<u8>,
        writes: usize,
        flushes: usize,
    }

    impl AsyncWrite for Counting {
        fn poll_write(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            data: &[u8],
        ) -> Poll<io::Result<usize>> {
            let taken = data.len().min(self.piece);
            self.bytes.extend_from_slice(&data[..taken]);
            self.writes += 1;
            Poll::Ready(Ok(taken))
        }

        fn poll_flush(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            self.flushes += 1;
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    async fn written(piece: usize) -> Counting {
        let to = Counting {
            piece,
            bytes: Vec::new(),
            writes: 0,
            flushes: 0,
        };
        let mut writer = FrameWriter::new(to, MAX);
        for number in 0..10 {
            let message = reject(&number.to_string());
            writer.push(Kind::Reject, &message).unwrap();
        }
        writer.flush(std::future::pending).await.unwrap();
        writer.flush(std::future::pending).await.unwrap();
        writer.stream
    }

    #[tokio::test]
    async fn buffered_frames_are_sent_in_one_write_and_one_flush() {
        let whole = written(usize::MAX).await;
        assert_eq!((whole.writes, whole.flushes), (1, 1));
        let partial = written(7).await;
        assert_eq!(partial.bytes, whole.bytes);
        assert_eq!(partial.flushes, 1);
    }

    #[tokio::test]
    async fn blocked_stream_times_out() {
        let (near, _far) = tokio::io::duplex(16);
        let mut writer = FrameWriter::new(near, MAX);
        writer
            .push(Kind::Reject, &reject("longer than the window"))
            .unwrap();
        let error = writer.flush(|| std::future::ready(())).await.unwrap_err();
        assert!(matches!(error, Error::Io(error) if error.kind() == io::ErrorKind::TimedOut));
    }

    proptest! {
        #[test]
        fn frames_round_trip_with_any_split_of_the_stream(
            texts in prop::collection::vec(".{0,300}", 1..20),
            splits in prop::collection::vec(1usize..200, 1..50),
        ) {
            let mut stream = BytesMut::new();
            for text in &texts {
                encode(&mut stream, Kind::Reject, &reject(text), MAX).unwrap();
            }
            let (mut buffer, mut found) = (BytesMut::new(), Vec::new());
            for size in splits.iter().cycle() {
                if stream.is_empty() {
                    break;
                }
                let size = (*size).min(stream.len());
                buffer.extend_from_slice(&stream.split_to(size));
                while let Some(frame) = decode(&mut buffer, MAX).unwrap() {
                    let message: Reject = frame.open(Kind::Reject, "a refusal").unwrap();
                    found.push(message.text);
                }
            }
            prop_assert_eq!(found, texts);
            prop_assert!(buffer.is_empty());
        }

        #[test]
        fn random_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..400)) {
            let mut buffer = BytesMut::from(&bytes[..]);
            while let Ok(Some(frame)) = decode(&mut buffer, MAX) {
                frame.open::<Reject>(Kind::Reject, "a refusal").ok();
            }
        }

        #[test]
        fn corrupted_frame_is_never_accepted(
            text in ".{1,100}",
            at in any::<prop::sample::Index>(),
            bit in 0u32..8,
        ) {
            let mut bytes = encoded(&text);
            let at = at.index(bytes.len());
            bytes[at] ^= 1 << bit;
            // A greater length waits for more data; every other change is an error.
            prop_assert!(!matches!(decode(&mut bytes, MAX), Ok(Some(_))));
        }
    }
}
