//! Reads a worker's network traffic to learn which leases it is granted, so that lease checks do
//! not depend on the worker (U-9).
//!
//! It changes nothing. A worker counts its lease from before it sent the heartbeat; this module
//! counts from the arrival of the response, which is later. So a process that outlives the lease by
//! this count has certainly outlived it. With TLS, all bytes that arrive count as a grant.

use super::process_log::ProcessLog;
use rt::net::{BoxFuture, Listener, NetDriver};
use rt::{Net, Stream};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// How a grant is written in JSON; a digit other than zero follows.
const GRANT: &[u8] = b"\"lease_ms\":";
/// The first byte that a server of TLS sends.
const TLS_HANDSHAKE: u8 = 0x16;

/// A worker's network whose received bytes are read.
pub(super) struct LeaseTap {
    inner: Net,
    process_log: ProcessLog,
    /// The worker's host.
    host: String,
}

impl LeaseTap {
    /// Reads what the worker of `host` receives over `inner`.
    pub(super) fn new(inner: Net, process_log: ProcessLog, host: &str) -> Self {
        let host = host.to_owned();
        LeaseTap {
            inner,
            process_log,
            host,
        }
    }
}

impl NetDriver for LeaseTap {
    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let (inner, address) = (self.inner.clone(), address.to_owned());
        Box::pin(async move { inner.listen(&address).await })
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Stream>> {
        let (inner, address) = (self.inner.clone(), address.to_owned());
        let (process_log, host) = (self.process_log.clone(), self.host.clone());
        Box::pin(async move {
            let stream = TappedStream {
                inner: inner.connect(&address).await?,
                process_log,
                host,
                is_encrypted: None,
                tail: Vec::new(),
                secret_tail: Vec::new(),
            };
            Ok(Box::new(stream) as Stream)
        })
    }

    /// These connections are probes, which carry no leases.
    fn connect_from(&self, address: &str, port: u16) -> BoxFuture<'static, io::Result<Stream>> {
        let (inner, address) = (self.inner.clone(), address.to_owned());
        Box::pin(async move { inner.connect_from(&address, port).await })
    }
}

/// A connection whose received bytes are read.
struct TappedStream {
    inner: Stream,
    process_log: ProcessLog,
    /// The worker's host.
    host: String,
    /// None until the first byte has arrived.
    is_encrypted: Option<bool>,
    /// The last bytes received, fewer than a whole grant.
    tail: Vec<u8>,
    /// The last bytes received, fewer than the mark of a secret.
    secret_tail: Vec<u8>,
}

impl TappedStream {
    fn inspect(&mut self, bytes: &[u8]) {
        // Of ciphertext, only the arrival matters.
        let plain = if self.is_encrypted == Some(true) {
            &bytes[..bytes.len().min(1)]
        } else {
            bytes
        };
        self.process_log
            .secrets
            .check_received(&self.host, &mut self.secret_tail, plain);
        if let Some(first) = bytes.first()
            && *self.is_encrypted.get_or_insert(*first == TLS_HANDSHAKE)
        {
            return self.process_log.lease_granted(&self.host);
        }
        self.tail.extend_from_slice(bytes);
        let candidates = self.tail.windows(GRANT.len() + 1);
        let grants = candidates.filter(|candidates| {
            candidates.starts_with(GRANT) && matches!(candidates.last(), Some(b'1'..=b'9'))
        });
        if grants.count() > 0 {
            self.process_log.lease_granted(&self.host);
        }
        let kept = self.tail.len().min(GRANT.len());
        self.tail.drain(..self.tail.len() - kept);
    }
}

impl AsyncRead for TappedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        ready!(Pin::new(&mut self.inner).poll_read(context, into))?;
        self.inspect(&into.filled()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for TappedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}
