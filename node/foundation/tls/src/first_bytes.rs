//! A stream whose first bytes have been read, to see what it is, and are read again by its user.

use rt::Stream;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

/// Number of bytes that tell TLS from HTTP and from frames between managers. A frame starts with
/// its length, so one byte is not enough: as a frame, the start of a TLS connection would have
/// more than 64 KiB, and no first frame is that long.
const LENGTH: usize = 3;

pub struct FirstBytes {
    bytes: [u8; LENGTH],
    /// How many of them the user has read.
    read: usize,
    stream: Stream,
}

impl FirstBytes {
    /// Waits for the first bytes.
    pub async fn read(mut stream: Stream) -> io::Result<Self> {
        let mut bytes = [0; LENGTH];
        stream.read_exact(&mut bytes).await?;
        Ok(FirstBytes {
            bytes,
            read: 0,
            stream,
        })
    }

    pub fn bytes(&self) -> [u8; LENGTH] {
        self.bytes
    }

    /// Whether this is the preface of HTTP/2.
    pub fn is_http2(&self) -> bool {
        self.bytes == *b"PRI"
    }

    pub(crate) fn is_proxy(&self) -> bool {
        [crate::builtin::CONNECT, crate::builtin::PROBE].contains(&self.bytes)
    }

    /// Whether this is a TLS connection: a handshake record of version 3.1 to 3.3.
    pub(super) fn is_tls(&self) -> bool {
        matches!(self.bytes, [0x16, 3, 1..=3])
    }
}

impl AsyncRead for FirstBytes {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let left = &self.bytes[self.read..];
        if left.is_empty() {
            return Pin::new(&mut self.stream).poll_read(cx, buffer);
        }
        let length = left.len().min(buffer.remaining());
        buffer.put_slice(&left[..length]);
        self.read += length;
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for FirstBytes {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
