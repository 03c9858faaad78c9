//! The caller's pool of idle tunnels.

use super::stream::{Reuse, Tunnel};
use base::sync::lock;
use base::types::WorkerId;
use rt::{Clock, Stream, TaskGroup};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Idle tunnels to all workers together. Beyond that, the oldest is closed.
const TUNNELS_MAX: usize = 256;
/// Shorter than the time after which firewalls forget a connection.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(15);
/// Time for a container to close its direction after the client has gone.
const FINISH_MAX: Duration = Duration::from_secs(1);
/// Pause between two checks for expired, broken and revoked tunnels.
const SWEEP_INTERVAL: Duration = Duration::from_millis(500);

/// A tunnel that can carry one connection after another.
pub(super) struct Reusable {
    pub(super) tunnel: Tunnel,
    pub(super) worker: WorkerId,
    pub(super) address: String,
    /// That of the credentials in its handshake.
    pub(super) generation: u64,
    /// How long it took to connect, with the handshake.
    pub(super) setup_time: Duration,
}

/// Tunnels with their idle times, oldest first.
type List = Mutex<Vec<(Reusable, Duration)>>;

/// Clones share the tunnels.
#[derive(Clone)]
pub(super) struct IdleTunnels {
    clock: Clock,
    tasks: TaskGroup,
    /// Owned by the task that sweeps it, so a proxy without tunnels has no timer.
    list: Arc<Mutex<Weak<List>>>,
}

impl IdleTunnels {
    pub(super) fn new(clock: &Clock, tasks: &TaskGroup) -> Self {
        IdleTunnels {
            clock: clock.clone(),
            tasks: tasks.clone(),
            list: Arc::default(),
        }
    }

    /// Takes the newest tunnel that fits, so that those left over from a burst expire.
    pub(super) fn take(&self, fits: impl Fn(&Reusable) -> bool) -> Option<Reusable> {
        let list = lock(&self.list).upgrade()?;
        let mut list = lock(&list);
        let at = list
            .iter_mut()
            .rposition(|(idle, _)| fits(idle) && idle.tunnel.check_reuse() == Reuse::Ready)?;
        Some(list.remove(at).0)
    }

    /// A connection whose tunnel comes back here if it is shut down before it is dropped.
    pub(super) fn lend(&self, mut reusable: Reusable) -> Stream {
        let mut list = lock(&self.list);
        if list.strong_count() == 0 {
            let new = Arc::<List>::default();
            *list = Arc::downgrade(&new);
            self.tasks.spawn(sweep(self.clock.clone(), new));
        }
        reusable.tunnel.set_framed(true);
        Box::new(Lent {
            reusable: Some(reusable),
            list: Weak::clone(&list),
        })
    }
}

/// Runs until no tunnel is idle or lent.
async fn sweep(clock: Clock, list: Arc<List>) {
    loop {
        clock.sleep(SWEEP_INTERVAL).await;
        lock(&list).retain_mut(|(idle, age)| {
            *age += SWEEP_INTERVAL;
            match idle.tunnel.check_reuse() {
                Reuse::Ready => *age < IDLE_MAX,
                Reuse::NotYet => *age < FINISH_MAX,
                Reuse::Never => false,
            }
        });
        if Arc::weak_count(&list) <= 1 && lock(&list).is_empty() {
            return;
        }
    }
}

struct Lent {
    reusable: Option<Reusable>,
    list: Weak<List>,
}

impl Lent {
    fn tunnel(&mut self) -> Pin<&mut Tunnel> {
        Pin::new(&mut self.reusable.as_mut().expect("only `drop` takes it").tunnel)
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        if let Some(reusable) = self.reusable.take()
            && reusable.tunnel.is_shut_down()
            && let Some(list) = self.list.upgrade()
        {
            let mut list = lock(&list);
            if list.len() == TUNNELS_MAX {
                list.remove(0);
            }
            list.push((reusable, Duration::ZERO));
        }
    }
}

impl AsyncRead for Lent {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.tunnel().poll_read(context, buffer)
    }
}

impl AsyncWrite for Lent {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.tunnel().poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.tunnel().poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.tunnel().poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.tunnel().poll_shutdown(context)
    }
}
