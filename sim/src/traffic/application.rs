//! The program that stands in for a user's container in a rehearsal.
//!
//! For each request, it calls its dependencies by name and syncs a write to its volumes. Like most
//! database drivers, it keeps its connections in pools and has no read timeout. So a connection to
//! a dead machine hangs until a proxy resets it.

use super::bridge::Bridge;
use super::exchange::{Link, Order};
use super::http::Connection;
use super::{Traffic, lock};
use crate::env::task::spawn;
use crate::workers::volume_data;
use futures::future::{join_all, ready};
use futures::stream::{FuturesUnordered, StreamExt};
use madsim::time::timeout;
use rehearsal::CALL_TIMEOUT;
use rt::Net;
use std::collections::VecDeque;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};
use tokio::sync::Semaphore;
use worker_protocol::assignment::Assignment;

const POOL_SIZE: usize = 3;

pub(crate) struct Application {
    pub(crate) host: String,
    pub(crate) assignment: Assignment,
    pub(super) bridge: Bridge,
    pub(super) traffic: Traffic,
    pub(super) pools: Mutex<Vec<Arc<BoundedPool>>>,
}

/// Each kind of request has its own, so that services that call each other cannot deadlock.
pub(super) struct BoundedPool {
    order: Arc<Order>,
    permits: Semaphore,
    idle: Mutex<VecDeque<Connection>>,
}

impl Application {
    /// Whether the request succeeds.
    pub(super) async fn handle(self: &Arc<Self>, order: &Order) -> bool {
        let mut groups = Vec::new();
        for group in &order.needs {
            // Spawned, so that the slower calls of a group end too, and return their connections.
            let calls = FuturesUnordered::new();
            for order in group {
                calls.push(spawn(Arc::clone(self).call(Arc::clone(order))));
            }
            groups.push(calls.any(|result| ready(result.unwrap_or(false))));
        }
        let results = join_all(groups).await;
        !results.contains(&false) && volume_data::append(&self.host, &self.assignment).is_ok()
    }

    /// Sends a request from this container to a name. Returns whether it succeeds.
    pub(crate) async fn call(self: Arc<Self>, order: Arc<Order>) -> bool {
        let pool = self.pool(&order);
        let Ok(Ok(_permit)) = timeout(CALL_TIMEOUT, pool.permits.acquire()).await else {
            return false;
        };
        let connection = pool.take().or_else(|| {
            let container = self.assignment.container.as_ref();
            let from = container.map_or(Ipv4Addr::LOCALHOST, |container| container.address);
            let stream = self
                .bridge
                .connect_service(from, order.to.host.clone(), order.to.port);
            stream.ok().map(Connection::new)
        });
        let Some(mut link) = connection.map(Link::Http1) else {
            return false;
        };
        let status = self.traffic.status(&mut link, order).await;
        if let (Some(_), Link::Http1(connection)) = (status, link) {
            lock(&pool.idle).push_back(connection);
        }
        status == Some(200)
    }

    fn pool(&self, order: &Arc<Order>) -> Arc<BoundedPool> {
        let mut pools = lock(&self.pools);
        if let Some(pool) = pools.iter().find(|pool| Arc::ptr_eq(&pool.order, order)) {
            return Arc::clone(pool);
        }
        let pool = Arc::new(BoundedPool {
            order: Arc::clone(order),
            permits: Semaphore::new(POOL_SIZE),
            idle: Mutex::default(),
        });
        pools.push(Arc::clone(&pool));
        pool
    }
}

impl BoundedPool {
    /// None until the pool is full, as that of a busy application is. The caller has a permit.
    fn take(&self) -> Option<Connection> {
        let mut idle = lock(&self.idle);
        idle.retain_mut(Connection::is_open);
        if idle.len() > self.permits.available_permits() {
            idle.pop_front()
        } else {
            None
        }
    }
}

impl Traffic {
    /// Sends a request on a new connection. Returns whether it succeeds.
    pub(crate) async fn call_once(&self, net: &Net, host: &str, order: Arc<Order>) -> bool {
        let address = format!("{host}:{}", order.to.port);
        let Ok(connection) = Connection::open(net, &address).await else {
            return false;
        };
        self.status(&mut Link::Http1(connection), order).await == Some(200)
    }

    async fn status(&self, link: &mut Link, order: Arc<Order>) -> Option<u16> {
        let response = self.exchange(link, self.register(order)).await;
        response.ok().map(|response| response.status)
    }
}
