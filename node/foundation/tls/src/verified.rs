//! A connection whose peer is verified again when this side trusts other CAs. Otherwise the
//! connections that somebody has opened with a stolen certificate would outlive the rotation that
//! is meant to end them.

use crate::Current;
use identity::trust::{Rejection, TrustBundle};
use rt::Stream;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;

/// Whether the peer is still accepted. Asked before each read and write.
type Verify = Box<dyn FnMut() -> Result<(), Rejection> + Send>;

/// Reads and writes fail as soon as the peer is refused. An idle connection stays open until then.
pub(super) struct VerifiedStream {
    stream: Stream,
    verify: Verify,
    refused: Option<Rejection>,
}

impl VerifiedStream {
    /// `current` has seen the CAs with which the peer was verified.
    pub(super) fn new(
        stream: Stream,
        mut current: watch::Receiver<Current>,
        verify: impl Fn(&TrustBundle) -> Result<(), Rejection> + Send + 'static,
    ) -> Self {
        let after_change = move || {
            // An error means that this side is ending.
            if !current.has_changed().unwrap_or(false) {
                return Ok(());
            }
            let trust = current.borrow_and_update().trust.clone();
            trust.map_or(Ok(()), |trust| verify(&trust))
        };
        Self::with_check(stream, Box::new(after_change))
    }

    pub(super) fn with_check(stream: Stream, verify: Verify) -> Self {
        VerifiedStream {
            stream,
            verify,
            refused: None,
        }
    }

    fn check(&mut self) -> io::Result<()> {
        if self.refused.is_none() {
            self.refused = (self.verify)().err();
        }
        match &self.refused {
            None => Ok(()),
            Some(rejection) => Err(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                rejection.clone(),
            )),
        }
    }
}

impl AsyncRead for VerifiedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check()?;
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for VerifiedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check()?;
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check()?;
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
