//! One production proxy without a cluster. Idle time costs nothing here, so calls reach timeouts of
//! minutes and hours. The network has no latency, so the model can demand a reason for each error.
//!
//! A round edits the table, sends a few calls at once, disturbs them, and judges them. Reading
//! order: `setup`, the tables and calls; `wire`, the network and the tasks; `check`, the rules.

mod check;
mod setup;
mod wire;

use super::bugs::TrafficBug;
use super::exchange::{Link, Response, Shape, exchange};
use super::http::{Connection, Framing, Head};
use super::{http2, lock};
use crate::cluster::operator::NoJournal;
use crate::env::task::spawn;
use crate::env::world::SimWorld;
use crate::run::plan::Plan;
use crate::run::report::Report;
use crate::trace::{Level, Recorder};
use futures::future::{join, join_all};
use madsim::time::{sleep, timeout};
use proxy::{Limits, Named, Proxy};
use rand::RngExt;
use rt::{Net, Stream};
use scenarios::failure;
use setup::{Call, Setup, one_of};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use wire::Wire;
use workloads::stacks::Ingress;

const EPISODES: u32 = 10;
const ROUNDS: u32 = 10;
/// Longer than all pauses of a call.
const CALL_MAX: Duration = Duration::from_secs(20_000);
pub(crate) const DURATION_MAX: Duration = CALL_MAX.saturating_mul(EPISODES * ROUNDS);
/// The proxy keeps the idle connections of HTTP clients for 30 s.
const KEEP_ALIVE: Duration = ms(25_000);

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

pub(crate) async fn simulate(
    plan: &Plan,
    world: &SimWorld,
    recorder: &Recorder,
    report: &mut Report,
) {
    let mut stream = world.stream("proxy alone");
    let rng = &mut *stream;
    for _ in 0..EPISODES {
        let wire = Wire::new(Setup::draw(TrafficBug::of(plan), rng), recorder.clone());
        let mut env = world.env("proxy", NoJournal);
        env.net = Net::new(wire.clone());
        let tasks = env.tasks();
        // Enough for one round, so that a leak soon refuses calls.
        let limits = Limits {
            connections_max: 32,
            ..Limits::default()
        };
        let proxy = Proxy::new(&env, &tasks, "proxy".to_owned(), limits);
        let episode = Episode {
            wire,
            proxy,
            idle: Mutex::default(),
        };
        episode.run(rng).await;
        if timeout(ms(1_000), tasks.finish()).await.is_err() {
            recorder.fail("connection_left_behind: the proxy does not finish draining");
        }
        let setup = episode.wire.setup().clone();
        for counts in episode.proxy.counts() {
            if !setup.explains(&counts) {
                recorder.fail(failure!("counts_differ: {counts:?}"));
            }
        }
        report.operations += setup.calls.len() as u64;
        tasks.stop().await;
    }
}

/// A client, and whether it speaks HTTP/2.
type PoolKey = (&'static str, bool);

/// The life of one proxy.
struct Episode {
    wire: Wire,
    proxy: Proxy,
    /// Connections to routes with their last use, and the call that opened them.
    idle: Mutex<BTreeMap<PoolKey, (Link, Duration, usize)>>,
}

impl Episode {
    async fn run(&self, rng: &mut impl RngExt) {
        let (wire, recorder) = (&self.wire, &self.wire.recorder);
        let (tables, followed) = watch::channel(wire.setup().table());
        drop(spawn(self.proxy.clone().run(followed)));
        for is_taken in [true, false] {
            wire.setup().are_ports_taken = is_taken;
            sleep(ms(1_500)).await;
            if self.proxy.problems().is_empty() == is_taken {
                recorder.fail(failure!("problems_differ: {:?}", self.proxy.problems()));
            }
        }
        let mut tables = Some(tables);
        for round in 1..=ROUNDS {
            // A worker never repeats a table, which would hide a change that is applied late.
            let publish = |to: &watch::Sender<Arc<proxy::Table>>| {
                let table = wire.setup().table();
                to.send_if_modified(|old| std::mem::replace(old, Arc::clone(&table)) != table);
            };
            for _ in 0..one_of(&[0, 1, 1, 2, 6], rng) {
                wire.setup().edit(recorder.now(), rng);
            }
            tables.iter().for_each(publish);
            sleep(ms(10)).await;
            let ids = wire.setup().draw_calls(recorder.now(), rng);
            let disturb = async {
                sleep(ms(10 + 20 * rng.random_range(0..10))).await;
                wire.setup().disturb(recorder.now(), rng);
                wire.disturbed.notify_waiters();
                tables.iter().for_each(publish);
                sleep(ms(200)).await;
                // The last calls must survive a drain.
                tables.take_if(|_| round == ROUNDS);
            };
            join(join_all(ids.clone().map(|id| self.call(id))), disturb).await;
            if wire.setup().calls[ids.clone()]
                .iter()
                .any(|call| call.status().is_none())
            {
                // A connection whose only stream was reset may hold the probe of a breaker.
                lock(&self.idle).retain(|(_, is_http2), _| !is_http2);
            }
            let rest = wire.setup().rest(ids.clone());
            sleep(rest).await;
            wire.setup().judge(ids, recorder);
            if wire.setup().fault.take().is_some() {
                recorder.count_fault();
            }
            sleep(ms(one_of(&[1, 1, 1, 700, 6_100, 21_000], rng))).await;
        }
        lock(&self.idle).clear();
        // The proxy keeps their connections to tasks for up to 200 ms.
        sleep(ms(210)).await;
    }

    async fn call(&self, id: usize) {
        let (call, recorder) = (self.wire.setup().calls[id].clone(), &self.wire.recorder);
        sleep(call.began.saturating_sub(recorder.now())).await;
        let result = timeout(call.time_limit, Box::pin(self.send(id, &call))).await;
        let result = result.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()));
        recorder.log(
            call.client,
            Level::Story,
            format!(
                "call {id}, {} by {:?} to {:?}: {result:?}",
                call.order.method, call.order.to.ingress, call.to
            ),
        );
        let response = self.wire.check_bytes(result);
        let call = &mut self.wire.setup().calls[id];
        (call.response, call.ended) = (response, recorder.now());
    }

    async fn send(&self, id: usize, call: &Call) -> io::Result<Response> {
        let (order, recorder) = (&call.order, &self.wire.recorder);
        let key = (call.client, order.to.ingress == Ingress::Http2);
        let keeps_alive = order.is_routed() && !call.is_one_shot;
        let idle = keeps_alive.then(|| lock(&self.idle).remove(&key)).flatten();
        let idle = idle.filter(|(_, used, _)| recorder.now() < *used + KEEP_ALIVE);
        let opener = idle.as_ref().map_or(id, |(.., opener)| *opener);
        self.wire.setup().calls[id].opener = opener;
        let mut link = match idle {
            Some((link, ..)) => link,
            None if key.1 => Link::Http2(http2::handshake(self.connect(call)?).await?),
            None => Link::Http1(Connection::new(self.connect(call)?)),
        };
        if let Link::Http2(sender) = &link {
            lock(&self.idle).insert(key, (Link::Http2(sender.clone()), recorder.now(), opener));
        }
        let response = exchange(&mut link, id as u64, order).await?;
        let Link::Http1(mut connection) = link else {
            return Ok(response);
        };
        if response.status == 101 {
            connection.half_close().await?;
            let head = connection.read_head().await?;
            connection.read_body(&head).await?;
        } else if keeps_alive && response.is_of_task {
            lock(&self.idle).insert(key, (Link::Http1(connection), recorder.now(), opener));
        } else if !order.is_routed() && order.shape == Shape::Plain {
            // The task closes its direction first, and the other one must still work.
            connection.read_end().await?;
            sleep(order.pauses[0].min(KEEP_ALIVE)).await;
            connection
                .write(&Head::new("BYE", "/"), b"", Framing::default())
                .await?;
            sleep(ms(2)).await;
            if !self.wire.setup().calls[id].has_parted {
                return Err(ErrorKind::BrokenPipe.into());
            }
        }
        Ok(response)
    }

    fn connect(&self, call: &Call) -> io::Result<Stream> {
        let (to, (near, far)) = (&call.order.to, wire::socket_pair(12 << 10));
        if to.ingress == Ingress::Name {
            let named = Named {
                name: to.host.clone(),
                stack: None,
                port: to.port,
            };
            self.proxy
                .adopt(named, call.client.parse().map_err(io::Error::other)?, far);
        } else {
            self.wire.deliver(to.port, call.client, far)?;
        }
        Ok(near)
    }
}
