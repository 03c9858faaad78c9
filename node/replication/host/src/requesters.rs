//! Who waits for an answer of a replica, by the id of the request.

use replica::RequestId;
use std::collections::BTreeMap;

pub struct Requesters<R> {
    last_id: u64,
    waiting: BTreeMap<RequestId, R>,
}

impl<R> Default for Requesters<R> {
    fn default() -> Self {
        Requesters {
            last_id: 0,
            waiting: BTreeMap::new(),
        }
    }
}

impl<R> Requesters<R> {
    /// An id for a request whose requester waits elsewhere.
    pub fn next_id(&mut self) -> RequestId {
        self.last_id += 1;
        RequestId(self.last_id)
    }

    pub fn add(&mut self, requester: R) -> RequestId {
        let id = self.next_id();
        self.waiting.insert(id, requester);
        id
    }

    /// Removes a requester, to answer it.
    pub fn take(&mut self, request: RequestId) -> Option<R> {
        self.waiting.remove(&request)
    }

    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = R> {
        std::mem::take(&mut self.waiting).into_values()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// The requests whose requesters have given up, in order.
    pub fn abandoned(&self, is_closed: impl Fn(&R) -> bool) -> Vec<RequestId> {
        let closed = self
            .waiting
            .iter()
            .filter(|(_, requester)| is_closed(requester));
        closed.map(|(id, _)| *id).collect()
    }
}
