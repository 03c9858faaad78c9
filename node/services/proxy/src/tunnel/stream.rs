//! One end of a tunnel, and the frames that let it outlive a connection.
//!
//! A frame is a big-endian `u16` length and that many bytes. Two values are marks instead: [`END`]
//! and [`DONE`]. The caller reuses a tunnel only after the server's `DONE`, when both directions
//! are empty. So no byte can reach the next connection, which never queues behind a slow reader.
//! There is no frame for an abort: that closes the tunnel.

use crate::links::LOST;
use rt::Stream;
use rt::net::BoxFuture;
use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf, Take};

/// The sender has closed its direction.
const END: u16 = 0;
/// The sender has closed its direction, and has read the other one to its end.
const DONE: u16 = u16::MAX;
/// With its header this fills four TLS records, which rustls sends in one system call.
pub(crate) const FRAME_BYTES_MAX: usize = DONE as usize - 1;
/// Slices of a vectored write that go into one frame.
const SLICES_MAX: usize = 16;

/// The last mark in one direction.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Mark {
    #[default]
    None,
    End,
    Done,
}

/// Whether a caller's tunnel can carry another connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reuse {
    Ready,
    /// The server has not finished the last connection.
    NotYet,
    Never,
}

/// One task must poll both of its directions.
pub(super) struct Tunnel {
    /// Limited to the rest of the incoming frame.
    stream: Take<Stream>,
    /// Completes when the peer is no longer trusted. None after that.
    revoked: Option<BoxFuture<'static, ()>>,
    frames: Frames,
}

/// The state of one connection.
#[derive(Default)]
struct Frames {
    /// Otherwise bytes pass unchanged.
    is_enabled: bool,
    header: [u8; 2],
    header_len: usize,
    received: Mark,
    sent: Mark,
    /// The part of the outgoing frame that the stream has not taken yet.
    unsent: Vec<u8>,
}

impl Tunnel {
    /// Begins without frames.
    pub(super) fn new(stream: Stream, revoked: BoxFuture<'static, ()>) -> Self {
        Tunnel {
            stream: stream.take(0),
            revoked: Some(revoked),
            frames: Frames::default(),
        }
    }

    /// Frames are off for a request and its response, and on for the connection after them.
    pub(super) fn set_framed(&mut self, is_enabled: bool) {
        self.frames = Frames {
            is_enabled,
            ..Frames::default()
        };
    }

    pub(super) fn is_shut_down(&self) -> bool {
        self.frames.sent != Mark::None
    }

    /// Tells the caller that both directions have ended, unless the shutdown has done so.
    pub(super) async fn finish(&mut self) -> io::Result<()> {
        self.queue_mark();
        poll_fn(|context| Pin::new(&mut *self).poll_flush(context)).await
    }

    /// Reads the marks that have arrived since the caller has ended its connection. Does not wait.
    pub(super) fn check_reuse(&mut self) -> Reuse {
        let context = &mut Context::from_waker(Waker::noop());
        if self.check_trust(context).is_err() || self.stream.limit() > 0 {
            return Reuse::Never;
        }
        loop {
            let before = self.frames.received;
            match self.poll_header(context) {
                Poll::Pending if before == Mark::Done => return Reuse::Ready,
                Poll::Pending => return Reuse::NotYet,
                Poll::Ready(Ok(())) if self.frames.received > before => {}
                Poll::Ready(_) => return Reuse::Never,
            }
        }
    }

    /// A revoked peer counts as lost, so that applications get a reset.
    fn check_trust(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if let Some(revoked) = &mut self.revoked
            && revoked.as_mut().poll(context).is_pending()
        {
            return Ok(());
        }
        self.revoked = None;
        Err(LOST.into())
    }

    fn poll_header(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let frames = &mut self.frames;
        while frames.header_len < frames.header.len() {
            let mut rest = ReadBuf::new(&mut frames.header[frames.header_len..]);
            ready!(Pin::new(self.stream.get_mut()).poll_read(context, &mut rest))?;
            if rest.filled().is_empty() {
                return Poll::Ready(Err(ErrorKind::UnexpectedEof.into()));
            }
            frames.header_len += rest.filled().len();
        }
        frames.header_len = 0;
        match u16::from_be_bytes(frames.header) {
            END => frames.received = Mark::End,
            DONE => frames.received = Mark::Done,
            length => self.stream.set_limit(length.into()),
        }
        Poll::Ready(Ok(()))
    }

    fn queue_mark(&mut self) {
        let (mark, header) = match self.frames.received {
            Mark::None => (Mark::End, END),
            Mark::End | Mark::Done => (Mark::Done, DONE),
        };
        if self.frames.sent < mark {
            self.frames.sent = mark;
            self.frames.unsent.extend(header.to_be_bytes());
        }
    }

    fn poll_unsent(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_trust(context)?;
        let unsent = &mut self.frames.unsent;
        while !unsent.is_empty() {
            let written = ready!(Pin::new(self.stream.get_mut()).poll_write(context, unsent))?;
            if written == 0 {
                return Poll::Ready(Err(ErrorKind::WriteZero.into()));
            }
            *unsent = unsent.split_off(written);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for Tunnel {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_trust(context)?;
        if !self.frames.is_enabled {
            return Pin::new(self.stream.get_mut()).poll_read(context, buffer);
        }
        if self.stream.limit() == 0 && self.frames.received == Mark::None {
            ready!(self.poll_header(context))?;
        }
        let room = buffer.remaining();
        if self.frames.received == Mark::None && room > 0 {
            ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
            if buffer.remaining() == room {
                return Poll::Ready(Err(ErrorKind::UnexpectedEof.into()));
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Tunnel {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_unsent(context))?;
        if !self.frames.is_enabled {
            return Pin::new(self.stream.get_mut()).poll_write_vectored(context, parts);
        }
        if self.is_shut_down() {
            return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
        }
        let (mut slices, mut count, mut length) = ([IoSlice::new(&[]); 1 + SLICES_MAX], 1, 0);
        for part in parts
            .iter()
            .filter(|part| !part.is_empty())
            .take(SLICES_MAX)
        {
            let part = &part[..part.len().min(FRAME_BYTES_MAX - length)];
            slices[count] = IoSlice::new(part);
            (count, length) = (count + 1, length + part.len());
        }
        if length == 0 {
            return Poll::Ready(Ok(0));
        }
        let header = (length as u16).to_be_bytes();
        slices[0] = IoSlice::new(&header);
        let mut frame = &mut slices[..count];
        let written = ready!(Pin::new(self.stream.get_mut()).poll_write_vectored(context, frame))?;
        // The header has promised these bytes, and the writer need not offer them again.
        IoSlice::advance_slices(&mut frame, written);
        for rest in frame.iter() {
            self.frames.unsent.extend_from_slice(rest);
        }
        Poll::Ready(Ok(length))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_unsent(context))?;
        Pin::new(self.stream.get_mut()).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.frames.is_enabled {
            return Pin::new(self.stream.get_mut()).poll_shutdown(context);
        }
        if !self.is_shut_down() {
            self.queue_mark();
        }
        self.poll_flush(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use tokio::io::AsyncWriteExt;

    fn pair(socket_bytes: usize) -> [Tunnel; 2] {
        let (near, far) = tokio::io::duplex(socket_bytes);
        [near, far].map(|end| {
            let mut tunnel = Tunnel::new(Box::new(end), Box::pin(std::future::pending()));
            tunnel.set_framed(true);
            tunnel
        })
    }

    fn now<T>(work: impl Future<Output = io::Result<T>>) -> T {
        work.now_or_never().unwrap().unwrap()
    }

    #[test]
    fn a_tunnel_is_reused_only_when_the_server_has_read_everything() {
        let [mut caller, mut server] = pair(64);
        now(server.shutdown());
        now(caller.write_all(b"upload"));
        now(caller.shutdown());
        assert!(caller.check_reuse() == Reuse::NotYet);
        assert_eq!(now(server.read_to_end(&mut Vec::new())), 6);
        now(server.finish());
        assert!(caller.check_reuse() == Reuse::Ready);
        drop(server);
        assert!(caller.check_reuse() == Reuse::Never);
    }

    #[test]
    fn an_unread_response_prevents_reuse_even_if_it_looks_like_a_mark() {
        let [mut caller, mut server] = pair(64);
        now(caller.shutdown());
        now(server.write_all(&DONE.to_be_bytes()));
        for _ in 0..2 {
            assert!(caller.check_reuse() == Reuse::Never);
        }
    }

    #[test]
    fn a_truncated_stream_is_an_error() {
        for socket_bytes in 1..=5 {
            let [mut caller, mut server] = pair(socket_bytes);
            now(caller.write_all(b"abc"));
            drop(caller);
            let read = server.read_to_end(&mut Vec::new()).now_or_never().unwrap();
            assert_eq!(read.unwrap_err().kind(), ErrorKind::UnexpectedEof);
        }
    }

    #[test]
    fn partial_writes_keep_frames_whole() {
        for (socket_bytes, length) in [(1, 5), (9_999, 2 * FRAME_BYTES_MAX + 1)] {
            let [mut caller, mut server] = pair(socket_bytes);
            let (sent, mut received) =
                (Vec::from_iter((0..251_u8).cycle().take(length)), Vec::new());
            let sending = async {
                caller.write_all(&sent).await?;
                caller.shutdown().await
            };
            let mut both = Box::pin(futures::future::try_join(
                sending,
                server.read_to_end(&mut received),
            ));
            (0..100)
                .find_map(|_| both.as_mut().now_or_never())
                .unwrap()
                .unwrap();
            drop(both);
            assert_eq!(received, sent);
        }
    }
}
