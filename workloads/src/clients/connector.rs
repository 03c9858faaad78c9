//! Creates the clients of the library with which a driver sends its operations.

use client::{Client, Options, Retry};
use rt::{Env, TaskGroup};
use std::time::Duration;

pub(super) struct Connector {
    /// Number of the driver.
    pub(super) number: u64,
    pub(super) env: Env,
    pub(super) tasks: TaskGroup,
    pub(super) endpoints: Vec<String>,
    /// Timeout of one operation.
    pub(super) timeout: Duration,
}

impl Connector {
    /// A client without sessions, one with sessions, and one for each node. They have the API key
    /// and the authority of `credentials`.
    pub(super) fn clients(&self, credentials: &Options) -> (Client, Client, Vec<Client>) {
        let client = |endpoints, sessions, tries_max, stream: &str| {
            let options = Options {
                timeout: self.timeout,
                connect_timeout: Duration::from_millis(500),
                retry: Retry {
                    tries_max,
                    ..Retry::default()
                },
                sessions,
                follow_leader: tries_max > 1,
                stream: format!("client {} {stream}", self.number),
                ..credentials.clone()
            };
            Client::with_options(&self.env, &self.tasks, endpoints, options)
        };
        // Each client starts with another node. Otherwise all would use the first.
        let mut turned = self.endpoints.clone();
        let turn = usize::try_from(self.number).unwrap_or(0) % turned.len().max(1);
        turned.rotate_left(turn);
        let of_node = |address: &String| client(vec![address.clone()], false, 1, address);
        (
            client(turned.clone(), false, 3, "plain"),
            client(turned, true, 20, "session"),
            self.endpoints.iter().map(of_node).collect(),
        )
    }
}
