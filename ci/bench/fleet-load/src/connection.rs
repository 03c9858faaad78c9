//! A connection to a manager: JSON requests and responses, one at a time.

use api_types::operation::Response as _;
use api_types::{Call, CallParts, Operation};
use base::error::Error;
use bytes::Bytes;
use client::errors::response_error;
use client::{Pool, ResponseOf, request};
use rt::connection::Connection;
use rt::{Clock, Net, TaskGroup};
use std::time::Duration;

/// Everything needed to open connections.
#[derive(Clone)]
pub(crate) struct Dialer {
    pub(crate) net: Net,
    pub(crate) clock: Clock,
    /// The connections run as these tasks.
    pub(crate) tasks: TaskGroup,
    /// Timeout for connecting and for a response.
    pub(crate) timeout: Duration,
}

/// A connection that is opened when it is first needed.
pub(crate) struct ManagerConnection {
    dialer: Dialer,
    /// `host:port`.
    manager: String,
    pool: Pool,
}

impl ManagerConnection {
    pub(crate) fn new(dialer: Dialer, manager: String) -> Self {
        ManagerConnection {
            pool: Pool::new(dialer.clock.clone()),
            dialer,
            manager,
        }
    }

    /// Calls an operation. The timeout is extended by `more`, for requests that the manager holds.
    pub(crate) async fn call<O: Operation>(
        &self,
        call: Call<O>,
        more: Duration,
    ) -> Result<ResponseOf<O>, Error> {
        O::Response::decode(&self.send(call.into_parts(), more).await?)
    }

    /// Sends a request and returns the body of a successful response.
    pub(crate) async fn send(&self, call: CallParts, more: Duration) -> Result<Bytes, Error> {
        let (dialer, manager, pool) = (&self.dialer, &self.manager, &self.pool);
        let request = request::build(manager, call, None)?;
        let open = || Connection::open(&dialer.net, &dialer.tasks, manager);
        let connection = pool.connection(manager, dialer.timeout, open).await?;
        let sending = pool.exchange(manager, connection, request, dialer.timeout + more, false);
        let raw = sending.await?;
        if !raw.status.is_success() {
            return Err(response_error(manager, &raw, false));
        }
        Ok(raw.body)
    }
}

/// The name under which an error is counted.
pub(crate) fn kind_of(error: &Error) -> String {
    format!("{:?}", error.code)
}
