//! The accept loop of every port of a node, with the limits for its connections.
//!
//! A new connection is a stranger's until the protocol has found out who calls. Strangers count by
//! their address, all others by their owner, such as an API key. The rule is that of
//! [`budget`](crate::budget): each may have as many connections as stay free.
//!
//! - A stranger is never refused. It takes the place of the oldest stranger from its own address,
//!   or from the address that has the most. If the newest were refused instead, silent callers
//!   could lock out all others.
//! - An owner with too many connections is refused by [`Connection::identify`], so that the
//!   protocol can say why. Its other connections are never evicted.

use crate::budget::{Account, Budget, run_fairly};
use crate::net::Listener;
use crate::{Stream, TaskGroup};
use base::sync::lock;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Pause after a failed accept, because the cause (no free file descriptors) does not disappear
/// immediately.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The connections of one protocol. It may have several listeners. Clones share the limit.
#[derive(Clone)]
pub struct Port(Arc<Shared>);

struct Shared {
    /// For the log.
    name: &'static str,
    connections_max: usize,
    budget: Budget,
    /// All strangers share one account, however many addresses they have.
    strangers: Account,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    /// What ends the connections of strangers, by host and age.
    strangers: BTreeMap<String, BTreeMap<u64, CancellationToken>>,
    strangers_len: usize,
    /// Number of the other connections, by owner.
    known: BTreeMap<String, usize>,
    known_len: usize,
    next_id: u64,
    refused: u64,
}

/// An owner has its share of the connections of a port.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{owner} has {open} connections to this node, which is its share of the limit of {most}")]
pub struct TooManyConnections {
    owner: String,
    open: usize,
    most: usize,
}

impl Port {
    pub fn new(name: &'static str, connections_max: usize, budget: &Budget) -> Self {
        Port(Arc::new(Shared {
            name,
            connections_max: connections_max.max(2),
            budget: budget.clone(),
            strangers: budget.account("unauthenticated clients"),
            table: Mutex::default(),
        }))
    }

    /// Accepts connections for ever, and runs `serve` for each in a task of its own, within the
    /// turns of its owner. The task is dropped if its connection is evicted.
    pub async fn serve<F: Future<Output = ()> + Send + 'static>(
        self,
        tasks: TaskGroup,
        mut listener: Box<dyn Listener>,
        mut serve: impl FnMut(Stream, Connection) -> F,
    ) {
        let mut failures = 0_u64;
        loop {
            let (stream, address) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    failures += 1;
                    if failures.is_power_of_two() {
                        tracing::warn!(port = self.0.name, %error, "cannot accept a connection");
                    }
                    self.0.budget.clock().sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            let (connection, has_evicted) = self.admit_from(address, listener.last_was_container());
            let work = Box::pin(serve(stream, connection.clone()));
            tasks.spawn(async move {
                let Open { port, evicted, .. } = &*connection.0;
                let work = connection.run_fairly(work);
                evicted.run_until_cancelled(work).await;
                // Calls may outlive their connection.
                lock(&port.table).remove(&connection.0);
            });
            if has_evicted {
                // The evicted connection closes its socket before the next one is opened.
                tokio::task::yield_now().await;
            }
        }
    }

    /// Number of open connections.
    pub fn open(&self) -> usize {
        let table = lock(&self.0.table);
        table.strangers_len + table.known_len
    }

    /// Connections that were evicted or refused so far.
    pub fn refused(&self) -> u64 {
        lock(&self.0.table).refused
    }

    /// Counts a stranger's connection. Also returns whether it has evicted another one.
    pub fn admit(&self, address: String) -> (Connection, bool) {
        self.admit_from(address, false)
    }

    fn admit_from(&self, address: String, is_container: bool) -> (Connection, bool) {
        let (mut table, host) = (lock(&self.0.table), host_of(&address));
        let open = table.known_len + table.strangers_len;
        let free = self.0.connections_max.saturating_sub(open);
        let own = table.strangers.get(host).map_or(0, BTreeMap::len);
        let victim = if free == 0 {
            let busiest = table.strangers.iter().max_by_key(|(_, open)| open.len());
            busiest.map(|(host, _)| host.clone())
        } else {
            (own >= free).then(|| host.to_owned())
        };
        if let Some(victim) = &victim {
            table.evict_oldest(victim);
            if table.refused.is_power_of_two() {
                let port = self.0.name;
                tracing::warn!(port, from = victim, "too many unauthenticated connections");
            }
        }
        let (id, evicted) = (table.next_id, CancellationToken::new());
        table.next_id += 1;
        table.strangers_len += 1;
        let of_host = table.strangers.entry(host.to_owned()).or_default();
        of_host.insert(id, evicted.clone());
        let connection = Connection(Arc::new(Open {
            port: Arc::clone(&self.0),
            id,
            address,
            is_container,
            evicted,
            caller: Mutex::new((Stage::Stranger, self.0.strangers.clone())),
        }));
        (connection, victim.is_some())
    }
}

impl Table {
    fn evict_oldest(&mut self, host: &str) {
        let oldest = self.strangers.get(host).and_then(BTreeMap::first_key_value);
        if let Some((&id, evicted)) = oldest {
            evicted.cancel();
            self.refused += 1;
            self.remove_stranger(host, id);
        }
    }

    fn remove_stranger(&mut self, host: &str, id: u64) {
        let Some(of_host) = self.strangers.get_mut(host) else {
            return;
        };
        self.strangers_len -= usize::from(of_host.remove(&id).is_some());
        if of_host.is_empty() {
            self.strangers.remove(host);
        }
    }

    /// Stops counting a connection.
    fn remove(&mut self, open: &Open) {
        let (stage, account) = &mut *lock(&open.caller);
        match std::mem::replace(stage, Stage::Closed) {
            Stage::Stranger => self.remove_stranger(host_of(&open.address), open.id),
            Stage::Known => {
                let count = self.known.get_mut(account.name());
                let count = count.expect("each known connection is counted");
                *count -= 1;
                if *count == 0 {
                    self.known.remove(account.name());
                }
                self.known_len -= 1;
            }
            Stage::Closed => {}
        }
    }
}

/// An accepted connection, apart from its stream. Clones refer to the same one.
#[derive(Clone)]
pub struct Connection(Arc<Open>);

struct Open {
    port: Arc<Shared>,
    id: u64,
    address: String,
    is_container: bool,
    evicted: CancellationToken,
    /// Locked after the table.
    caller: Mutex<(Stage, Account)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Stranger,
    Known,
    Closed,
}

impl Connection {
    /// Where it comes from, `host:port`.
    pub fn address(&self) -> &str {
        &self.0.address
    }

    /// Whether it comes from a container with its own network namespace, on any machine.
    pub fn is_container(&self) -> bool {
        self.0.is_container
    }

    pub fn host(&self) -> &str {
        host_of(&self.0.address)
    }

    /// The account of its latest owner, or that of all strangers.
    pub fn account(&self) -> Account {
        lock(&self.0.caller).1.clone()
    }

    pub fn is_unauthenticated(&self) -> bool {
        lock(&self.0.caller).0 == Stage::Stranger
    }

    /// Counts the connection for `owner` from now on, and returns the account. `owner` is a name
    /// for people, such as "API key 4f2a". After an error the protocol should close the connection.
    pub fn identify(&self, owner: &str) -> Result<Account, TooManyConnections> {
        let (open, port) = (&*self.0, &*self.0.port);
        if let (Stage::Known, account) = &*lock(&open.caller)
            && account.name() == owner
        {
            return Ok(account.clone());
        }
        let (account, mut table) = (port.budget.account(owner), lock(&port.table));
        let stage = lock(&open.caller).0;
        if stage == Stage::Closed || open.evicted.is_cancelled() {
            return Ok(account);
        }
        let own = table.known.get(owner).copied().unwrap_or(0);
        let others = table.known_len - usize::from(stage == Stage::Known);
        // At least one place stays for strangers.
        if own + 1 >= port.connections_max.saturating_sub(others) {
            table.refused += 1;
            return Err(TooManyConnections {
                owner: owner.to_owned(),
                open: own,
                most: port.connections_max,
            });
        }
        table.remove(open);
        *table.known.entry(owner.to_owned()).or_default() += 1;
        table.known_len += 1;
        *lock(&open.caller) = (Stage::Known, account.clone());
        Ok(account)
    }

    /// The owner for callers that need no credentials.
    pub fn address_as_owner(&self) -> String {
        format!("the host {}", self.host())
    }

    /// Runs a further task of this connection within the turns of its owner.
    pub async fn run_fairly<T>(&self, work: impl Future<Output = T>) -> T {
        run_fairly(|| self.account(), work).await
    }
}

fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn port(connections_max: usize) -> Port {
        let clock = crate::real::env("test").unwrap().clock;
        Port::new("test", connections_max, &Budget::new(&clock, 1 << 20))
    }

    fn open(port: &Port, host: &str) -> Connection {
        port.admit(format!("{host}:1")).0
    }

    fn is_evicted(connection: &Connection) -> bool {
        connection.0.evicted.is_cancelled()
    }

    #[test]
    fn a_flood_from_one_address_evicts_only_its_own_connections() {
        let port = port(9);
        let slow = open(&port, "good");
        let flood: Vec<_> = (0..100).map(|_| open(&port, "bad")).collect();
        assert!(!is_evicted(&slow));
        assert_eq!(
            flood.iter().position(|connection| !is_evicted(connection)),
            Some(96)
        );
        assert_eq!((port.open(), port.refused()), (5, 96));
    }

    #[test]
    fn a_flood_from_many_addresses_evicts_no_known_caller() {
        let port = port(8);
        let known = open(&port, "good");
        known.identify("key").unwrap();
        let flood: Vec<_> = (0..100).map(|at| open(&port, &format!("h{at}"))).collect();
        assert!(!is_evicted(&known) && !is_evicted(&flood[99]));
        assert_eq!(port.open(), 8);
    }

    #[test]
    fn one_key_gets_half_of_the_connections() {
        let port = port(20);
        let connect = |key| {
            let connection = open(&port, "host");
            connection.identify(key).ok().map(|_| connection)
        };
        let held: Vec<_> = std::iter::from_fn(|| connect("first")).collect();
        assert_eq!(held.len(), 10);
        lock(&port.0.table).remove(&held[0].0);
        assert!(connect("first").is_some());
        assert_eq!(std::iter::from_fn(|| connect("second")).count(), 5);
    }
}
