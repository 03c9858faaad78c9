//! An in-memory network for tests, whose addresses can refuse connections and whose connections can
//! be reset or silenced.

use rt::Clock;
use rt::clock::Sleep;
use rt::net::{BoxFuture, Listener, NetDriver, Stream};
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

/// Bytes in transit in one direction before writers wait.
const WINDOW: usize = 64 << 10;

/// A slow connection delivers so many bytes, and then pauses for so long.
const SLOW_READ: (usize, Duration) = (4 << 10, Duration::from_millis(10));

/// New connections for a listener, with the address of the caller.
type Calls = mpsc::Sender<(Stream, String)>;

/// Clones share the network.
#[derive(Clone, Default)]
pub(super) struct TestNet(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// Listeners by address.
    listeners: BTreeMap<String, Calls>,
    /// Addresses that refuse connections.
    refusing: BTreeSet<String>,
    /// Addresses where a connect never completes.
    hanging: BTreeSet<String>,
    /// Set if new connections are slow.
    slow: Option<Clock>,
    /// Connections so far: the listener's address, a token that resets the connection, and whether
    /// it is silenced.
    made: Vec<(String, CancellationToken, Arc<AtomicBool>)>,
}

impl TestNet {
    fn state(&self) -> std::sync::MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    /// Sets whether connections to `address` are refused.
    pub(super) fn refuse(&self, address: &str, on: bool) {
        let mut state = self.state();
        if on {
            state.refusing.insert(address.to_owned());
        } else {
            state.refusing.remove(address);
        }
    }

    /// Makes all later connects to `address` hang.
    pub(super) fn hang(&self, address: &str) {
        self.state().hanging.insert(address.to_owned());
    }

    /// Limits all later connections to 400 KiB/s.
    pub(super) fn slow_down(&self, clock: &Clock) {
        self.state().slow = Some(clock.clone());
    }

    /// Resets all connections to `address`.
    pub(super) fn reset(&self, address: &str) {
        for (to, cut, _) in &self.state().made {
            if to == address {
                cut.cancel();
            }
        }
    }

    /// Silences all open connections to `address`: writes are discarded and nothing arrives.
    pub(super) fn silence(&self, address: &str) {
        for (to, _, silent) in &self.state().made {
            if to == address {
                silent.store(true, Ordering::SeqCst);
            }
        }
    }

    /// Number of connections to `address` so far.
    pub(super) fn made(&self, address: &str) -> usize {
        let state = self.state();
        state.made.iter().filter(|(to, ..)| to == address).count()
    }

    fn connect_now(&self, address: &str) -> io::Result<(Stream, Calls, Stream)> {
        let mut state = self.state();
        if state.refusing.contains(address) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let listener = state.listeners.get(address).cloned();
        let listener = listener.ok_or(io::ErrorKind::ConnectionRefused)?;
        let (near, far) = tokio::io::duplex(WINDOW);
        let (cut, silent) = (CancellationToken::new(), Arc::<AtomicBool>::default());
        let ends = [near, far].map(|inner| TestStream {
            inner,
            cut: Box::pin(cut.clone().cancelled_owned()),
            is_cut: cut.clone(),
            silent: Arc::clone(&silent),
            slow: (state.slow.as_ref()).map(|clock| (clock.clone(), clock.sleep(Duration::ZERO))),
        });
        state.made.push((address.to_owned(), cut, silent));
        let [near, far] = ends;
        Ok((Box::new(near), listener, Box::new(far)))
    }
}

impl NetDriver for TestNet {
    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let (listener, incoming) = mpsc::channel(64);
        let address = address.to_owned();
        self.state().listeners.insert(address.clone(), listener);
        Box::pin(
            async move { Ok(Box::new(TestListener { address, incoming }) as Box<dyn Listener>) },
        )
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Stream>> {
        let (net, address) = (self.clone(), address.to_owned());
        Box::pin(async move {
            if net.state().hanging.contains(&address) {
                std::future::pending::<()>().await;
            }
            let (near, listener, far) = net.connect_now(&address)?;
            let come = listener.send((far, "test".to_owned())).await;
            come.map_err(|_| io::ErrorKind::ConnectionRefused)?;
            Ok(near)
        })
    }
}

struct TestListener {
    address: String,
    incoming: mpsc::Receiver<(Stream, String)>,
}

impl Listener for TestListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Stream, String)>> {
        Box::pin(async move {
            let next = self.incoming.recv().await;
            next.ok_or_else(|| io::ErrorKind::NotConnected.into())
        })
    }

    fn local_address(&self) -> String {
        self.address.clone()
    }
}

/// One end of a connection.
struct TestStream {
    inner: DuplexStream,
    /// Wakes waiting readers and writers when the connection is reset.
    cut: Pin<Box<WaitForCancellationFutureOwned>>,
    is_cut: CancellationToken,
    silent: Arc<AtomicBool>,
    /// The pause before the next read, if the connection is slow.
    slow: Option<(Clock, Sleep)>,
}

impl TestStream {
    fn check(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if self.is_cut.is_cancelled() || self.cut.as_mut().poll(context).is_ready() {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        Ok(())
    }
}

impl AsyncRead for TestStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check(context)?;
        if self.silent.load(Ordering::SeqCst) {
            return Poll::Pending;
        }
        let TestStream { inner, slow, .. } = &mut *self;
        let Some((clock, pause)) = slow else {
            return Pin::new(inner).poll_read(context, to);
        };
        ready!(Pin::new(&mut *pause).poll(context));
        *pause = clock.sleep(SLOW_READ.1);
        let mut bytes = vec![0; to.remaining().min(SLOW_READ.0)];
        let mut part = ReadBuf::new(&mut bytes);
        ready!(Pin::new(inner).poll_read(context, &mut part))?;
        to.put_slice(part.filled());
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for TestStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check(context)?;
        if self.silent.load(Ordering::SeqCst) {
            return Poll::Ready(Ok(data.len()));
        }
        Pin::new(&mut self.inner).poll_write(context, data)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}
