//! Limits the snapshots that a node fetches at the same time, by number and by disk space. The
//! control group does not wait here.
//!
//! Groups begin in the order of their arrival, so small snapshots cannot starve a large one. A
//! group waits only for fetches and installations that are running, and these wait for no group in
//! the queue.

use std::sync::Arc;
use tokio::sync::{Mutex, watch};

/// Snapshots that are fetched at the same time. Each one has a connection to a leader, and a share
/// of the network.
pub(crate) const FETCHES_MAX: usize = 4;

/// What the admitted groups use.
#[derive(Clone, Copy, Default)]
struct Usage {
    fetches: usize,
    /// Disk space that they may still need, bytes.
    bytes: u64,
}

/// Disk space for a snapshot, bytes.
pub(crate) struct Space {
    /// For the file and its installation.
    pub needed: u64,
    /// What is free, except the reserve of the control group.
    pub(crate) available: u64,
}

/// The queue of a node. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct FetchQueue {
    /// Held by the first group in the queue. The lock is fair.
    first: Arc<Mutex<()>>,
    usage: Arc<watch::Sender<Usage>>,
}

/// The share of an admitted group, until this is dropped.
pub(crate) struct Permit {
    share: Usage,
    usage: Arc<watch::Sender<Usage>>,
}

impl FetchQueue {
    /// Waits until a fetch may begin. `measure` returns what to fetch, and its space. It is called
    /// again after each wait. A snapshot that does not fit is admitted when no other one claims
    /// space: then the transfer reports the error.
    pub(crate) async fn admit<T, F>(&self, measure: impl Fn() -> F) -> Result<(T, Permit), String>
    where
        F: Future<Output = Result<(T, Space), String>>,
    {
        let _first = self.first.lock().await;
        loop {
            // Only the first group adds to the usage, so it can only fall from here.
            let claimed = self.wait(|usage| usage.fetches < FETCHES_MAX).await.bytes;
            let (what, space) = measure().await?;
            if claimed == 0 || claimed.saturating_add(space.needed) <= space.available {
                return Ok((what, self.permit(space.needed)));
            }
            self.wait(|usage| usage.bytes < claimed).await;
        }
    }

    async fn wait(&self, condition: impl FnMut(&Usage) -> bool) -> Usage {
        let mut usage = self.usage.subscribe();
        let found = usage.wait_for(condition).await;
        *found.expect("the queue has the sender")
    }

    fn permit(&self, bytes: u64) -> Permit {
        self.usage.send_modify(|usage| {
            usage.fetches += 1;
            usage.bytes += bytes;
        });
        Permit {
            share: Usage { fetches: 1, bytes },
            usage: Arc::clone(&self.usage),
        }
    }
}

impl Permit {
    /// The file has arrived, so the next fetch may begin. The space stays claimed.
    pub(crate) fn end_fetch(&mut self) {
        let fetches = std::mem::take(&mut self.share.fetches);
        self.usage.send_modify(|usage| usage.fetches -= fetches);
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.usage.send_modify(|usage| {
            usage.fetches -= self.share.fetches;
            usage.bytes -= self.share.bytes;
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rt::net::BoxFuture;
    use std::task::{Context, Poll, Waker};

    /// Requests `needed` of 100 bytes.
    fn request(queue: &FetchQueue, needed: u64) -> BoxFuture<'_, Permit> {
        let available = 100;
        let measure = move || std::future::ready(Ok(((), Space { needed, available })));
        Box::pin(async move { queue.admit(measure).await.unwrap().1 })
    }

    fn poll(request: &mut BoxFuture<'_, Permit>) -> Option<Permit> {
        let mut context = Context::from_waker(Waker::noop());
        match request.as_mut().poll(&mut context) {
            Poll::Ready(permit) => Some(permit),
            Poll::Pending => None,
        }
    }

    #[test]
    fn a_fetch_waits_for_a_place_and_a_cancelled_one_blocks_nobody() {
        let queue = FetchQueue::default();
        let mut running = [1; FETCHES_MAX].map(|bytes| poll(&mut request(&queue, bytes)).unwrap());
        let (mut cancelled, mut last) = (request(&queue, 1), request(&queue, 1));
        assert!(poll(&mut cancelled).is_none() && poll(&mut last).is_none());
        drop(cancelled);
        assert!(poll(&mut last).is_none());
        running[0].end_fetch();
        assert!(poll(&mut last).is_some());
    }

    #[test]
    fn space_is_claimed_until_the_installation_and_a_large_snapshot_is_not_overtaken() {
        let queue = FetchQueue::default();
        let mut first = poll(&mut request(&queue, 60)).unwrap();
        let (mut large, mut small) = (request(&queue, 60), request(&queue, 10));
        assert!(poll(&mut large).is_none() && poll(&mut small).is_none());
        first.end_fetch();
        assert!(poll(&mut large).is_none() && poll(&mut small).is_none());
        drop(first);
        let large = poll(&mut large);
        assert!(large.is_some() && poll(&mut small).is_some());
    }

    #[test]
    fn a_snapshot_that_never_fits_does_not_block_the_queue() {
        let queue = FetchQueue::default();
        assert!(poll(&mut request(&queue, 500)).is_some());
        assert!(poll(&mut request(&queue, 1)).is_some());
    }
}
