//! Probes, in a network in which one port gets no new connections.
#![expect(
    clippy::disallowed_methods,
    reason = "each test builds the runtime it runs on"
)]

use crate::connection::{self, EMFILE};
use crate::http_tests::{read, task};
use crate::outlier::Sample;
use crate::pool::Target;
use crate::probe;
use crate::tests::World;
use api_types::traffic::ServiceTraffic;
use base::types::ServiceId;
use rt::net::{BoxFuture, Listener, NetDriver};
use rt::{Net, Stream};
use service::spec::{Retry, Traffic};
use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicU32, Ordering};
use std::time::Duration;
use tokio::io::AsyncWriteExt;

const WAIT_MAX: Duration = Duration::from_secs(60);

/// What becomes of a connect. None: it gets no answer.
type Fault = Option<fn() -> io::Error>;

#[derive(Default)]
struct Lost {
    port: AtomicU16,
    connects: AtomicU32,
}

struct FaultyNet(Net, Fault, Arc<Lost>);

impl NetDriver for FaultyNet {
    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let (net, address) = (self.0.clone(), address.to_owned());
        Box::pin(async move { net.listen(&address).await })
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Stream>> {
        let FaultyNet(net, fault, lost) = self;
        if address.ends_with(&format!(":{}", lost.port.load(Ordering::Relaxed))) {
            lost.connects.fetch_add(1, Ordering::Relaxed);
            return match fault {
                Some(error) => Box::pin(std::future::ready(Err(error()))),
                None => Box::pin(std::future::pending()),
            };
        }
        let (net, address) = (net.clone(), address.to_owned());
        Box::pin(async move { net.connect(&address).await })
    }
}

async fn world(fault: Fault) -> (World, Arc<Lost>) {
    let (mut env, lost) = (rt::real::env("test").unwrap(), Arc::<Lost>::default());
    env.net = Net::new(FaultyNet(env.net, fault, Arc::clone(&lost)));
    let mut world = World::with_env(env, true).await;
    world.routes = vec![format!("shop:{}=80", world.port).parse().unwrap()];
    (world, lost)
}

/// A world whose only task has this fault.
async fn world_with_task(fault: Fault) -> (World, Arc<Lost>) {
    let (world, lost) = world(fault).await;
    lost.port.store(1, Ordering::Relaxed);
    world.publish(&[1]);
    world.change(|_| {}).await;
    (world, lost)
}

#[tokio::test]
async fn requests_share_a_probe_and_only_the_machine_can_answer_it() {
    let cases: [(Fault, bool, bool, u32); 5] = [
        (None, false, true, 2),
        (None, true, false, 2),
        (
            Some(|| ErrorKind::ConnectionRefused.into()),
            false,
            false,
            1,
        ),
        (Some(|| ErrorKind::HostUnreachable.into()), false, true, 2),
        (
            Some(|| io::Error::from_raw_os_error(EMFILE)),
            false,
            false,
            2,
        ),
    ];
    for (at, (fault, responds, is_lost, connects)) in cases.into_iter().enumerate() {
        let (world, lost) = world_with_task(fault).await;
        let (shared, now) = (
            world.proxy.service(ServiceId(1)).unwrap(),
            world.env.clock.now(),
        );
        let choice = shared.pool().choose(Target::any(80), &BTreeSet::new(), now);
        let choice = choice.unwrap();
        if responds {
            let later = now.plus(WAIT_MAX);
            shared
                .pool()
                .observe(choice.task, Sample::Served(None), later);
        }
        for mut verdict in [(); 128].map(|()| probe::join(&world.proxy, &shared, &choice)) {
            let got = verdict.wait_for(|is_lost| *is_lost).await.is_ok();
            assert_eq!(got, is_lost, "case {at}");
        }
        assert_eq!(lost.connects.load(Ordering::Relaxed), connects, "case {at}");
        assert_eq!(shared.pool().is_serving(choice.task), !is_lost, "case {at}");
    }
}

#[tokio::test]
async fn a_lack_of_descriptors_is_no_failure_of_a_task() {
    let (world, lost) = world_with_task(Some(|| io::Error::from_raw_os_error(EMFILE))).await;
    let shared = world.proxy.service(ServiceId(1)).unwrap();
    let connecting = connection::connect(&world.proxy, &shared, Target::any(80), BTreeSet::new());
    assert!(connecting.await.is_none() && lost.connects.load(Ordering::Relaxed) > 0);
    assert_eq!(world.counts().tasks[0].errors, 0);
}

/// N-S1.
#[tokio::test]
async fn only_a_safe_request_with_a_try_left_leaves_a_lost_machine() {
    for (method, attempts, status) in [("GET", 2, "200"), ("GET", 1, "504"), ("PUT", 2, "504")] {
        let (world, lost) = world(None).await;
        let ((hung, count), good) = (world.task_with("").await, task(&world, false).await);
        let mut limits = Traffic::default();
        limits.timeouts.response_ms = (status == "504").then_some(2_000);
        limits.retry = Some(Retry {
            attempts,
            ..Retry::default()
        });
        world.publish_with(&[hung], limits);
        let make_remote = |web: &mut crate::Service| {
            web.tasks
                .values_mut()
                .for_each(|task| task.is_local = false);
        };
        world.change_service(make_remote).await;
        let mut client = world.connect().await;
        let request = format!("{method} / HTTP/1.1\r\nhost: shop\r\n\r\n");
        client.write_all(request.as_bytes()).await.unwrap();
        let has_sent = |all: &ServiceTraffic| count.load(Ordering::Relaxed) > 0 || all.timeouts > 0;
        world.until(has_sent).await;
        lost.port.store(hung, Ordering::Relaxed);
        world.publish_with(&[good, hung], limits);
        let response = world.env.clock.timeout(WAIT_MAX, read(&mut client)).await;
        assert_eq!(
            &response.unwrap().unwrap()[9..12],
            status,
            "{method} {attempts}"
        );
    }
}
