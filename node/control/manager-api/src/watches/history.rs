//! Reads of history. Many watches can be behind at once, so their reads get only a part of the
//! replica's queue: the rest stays free for other requests.

use crate::{Handle, Request, overloaded};
use base::error::Error;
use kv::{HistoryQuery, WatchBatch};
use rt::budget::Reservation;
use std::sync::Arc;
use tokio::sync::{Semaphore, mpsc};

pub(crate) fn permits(queue: &mpsc::Sender<Request>) -> Arc<Semaphore> {
    Arc::new(Semaphore::new(queue.max_capacity().div_ceil(2)))
}

impl Handle {
    /// History of a key range, as far as this node has applied it. [`crate::watches`]
    /// shows when there is more.
    pub async fn history(&self, query: HistoryQuery) -> Result<WatchBatch, Error> {
        self.read_history(query, None).await
    }

    pub(crate) async fn read_history(
        &self,
        query: HistoryQuery,
        memory: Option<Reservation>,
    ) -> Result<WatchBatch, Error> {
        let waiting = self
            .clock
            .timeout(self.timeout, self.history_permits.acquire());
        // The semaphore is never closed, so an error is a timeout.
        let Ok(Ok(_place)) = waiting.await else {
            return Err(overloaded());
        };
        self.check_site_watch()?;
        let deadline = self.deadline(None);
        self.send_request(deadline, false, |reply| Request::History {
            query,
            memory,
            reply,
        })
        .await
    }
}
