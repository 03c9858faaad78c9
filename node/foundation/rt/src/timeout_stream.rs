//! A time limit for the writes of a server.

use crate::clock::Sleep;
use crate::{Clock, Stream};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A stream whose writes fail when the client reads nothing for too long.
pub struct TimeoutStream {
    inner: Stream,
    clock: Clock,
    /// Longest time that a write may wait.
    write_timeout: Duration,
    /// Runs while a write waits.
    timer: Option<Sleep>,
}

impl TimeoutStream {
    pub fn new(inner: Stream, clock: Clock, timeout: Duration) -> Self {
        TimeoutStream {
            inner,
            clock,
            write_timeout: timeout,
            timer: None,
        }
    }

    /// Returns the result of a write, or an error when the write has waited too long.
    fn check_timeout<T>(
        &mut self,
        context: &mut Context<'_>,
        result: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if result.is_ready() {
            self.timer = None;
            return result;
        }
        let (clock, timeout) = (&self.clock, self.write_timeout);
        let waiting = self.timer.get_or_insert_with(|| clock.sleep(timeout));
        match waiting.as_mut().poll(context) {
            Poll::Pending => Poll::Pending,
            Poll::Ready(()) => Poll::Ready(Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "the client reads the response too slowly",
            ))),
        }
    }
}

impl AsyncRead for TimeoutStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_read(context, buffer)
    }
}

impl AsyncWrite for TimeoutStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.inner).poll_write(context, bytes);
        self.check_timeout(context, result)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.inner).poll_flush(context);
        self.check_timeout(context, result)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.inner).poll_shutdown(context);
        self.check_timeout(context, result)
    }
}
