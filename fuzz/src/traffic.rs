//! Targets that connect to the proxy of a worker.

use crate::{RUNTIME, WAIT_MAX};
use base::sync::lock;
use base::types::{ServiceId, TaskId};
use proxy::tunnel::{Auth, Incoming};
use proxy::{Backend, Limits, Proxy, Service, Table};
use rt::net::Listener;
use rt::{Env, Stream, TaskGroup};
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, Mutex};
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
use tokio::sync::watch;

/// In the order in which they are opened.
const TASK_PORT: u16 = 1;
const ROUTE_PORT: u16 = 2;
const BUFFER_BYTES: usize = 1 << 20;

/// What the task responds to each connection.
static RESPONSE: Mutex<Vec<u8>> = Mutex::new(Vec::new());
static WORKER: LazyLock<Worker> = LazyLock::new(|| RUNTIME.block_on(start()));

struct Worker {
    env: Env,
    proxy: Proxy,
    _tasks: TaskGroup,
    _tables: watch::Sender<Arc<Table>>,
}

/// The first part is what a client sends to a route, and the second what the task responds.
pub fn routes(input: &[u8]) -> bool {
    let worker = &*WORKER;
    let parts = crate::parts(input);
    *lock(&RESPONSE) = parts.get(1).copied().unwrap_or_default().to_vec();

    let calling = async {
        let address = format!("127.0.0.1:{ROUTE_PORT}");
        let mut stream = worker.env.net.connect(&address).await.ok()?;
        stream.write_all(parts[0]).await.ok()?;
        let mut status = [0; 12];
        stream.read_exact(&mut status).await.ok()?;
        stream.shutdown().await.ok()?;
        stream.read_to_end(&mut Vec::new()).await.ok();
        Some(status)
    };
    let status = RUNTIME.block_on(async { worker.env.clock.timeout(WAIT_MAX, calling).await });
    status.is_ok_and(|status| status == Some(*b"HTTP/1.1 200"))
}

/// What another worker sends on a tunnel without TLS. The container gets no more than that.
pub fn tunnels(input: &[u8]) -> bool {
    let worker = &*WORKER;
    let serving = async {
        let (mut caller, stream) = duplex(BUFFER_BYTES.max(input.len()));
        caller.write_all(input).await.ok()?;
        caller.shutdown().await.ok()?;

        let (container, mut inside) = duplex(BUFFER_BYTES.max(input.len()));
        inside.write_all(b"response").await.ok()?;
        inside.shutdown().await.ok()?;
        let container = Mutex::new(Some(Box::new(container) as Stream));
        let connect = |_| {
            let refused = std::io::ErrorKind::ConnectionRefused.into();
            std::future::ready(lock(&container).take().ok_or(refused))
        };

        let incoming = Incoming::accept(&worker.proxy, Box::new(stream), "127.0.0.1:9").await;
        let served = incoming.ok()?.serve(connect, std::future::pending).await;
        drop(container);
        let received = inside.read_to_end(&mut Vec::new()).await.ok()?;
        assert!(received < input.len());
        served.ok()
    };
    let served = RUNTIME.block_on(async { worker.env.clock.timeout(WAIT_MAX, serving).await });
    served.is_ok_and(|served| served.is_some())
}

/// A proxy with the route `shop` to one task.
async fn start() -> Worker {
    let env = crate::env();
    let tasks = env.tasks();
    let listener = env.net.listen("").await.expect("a port");
    tasks.spawn(serve_task(listener, tasks.clone()));

    let limits = Limits {
        allows_loopback: true,
        ..Limits::default()
    };
    let proxy = Proxy::new(&env, &tasks, "127.0.0.1".to_owned(), limits);
    let auth = Auth {
        credentials: None,
        allows_plaintext: true,
    };
    proxy.tunnels().install(auth).expect("nothing to parse");

    let (tables, received) = watch::channel(Arc::new(table()));
    tasks.spawn(proxy.clone().run(received));
    let address = format!("127.0.0.1:{ROUTE_PORT}");
    while env.net.connect(&address).await.is_err() {
        env.clock.sleep(WAIT_MAX / 100).await;
    }
    Worker {
        env,
        proxy,
        _tasks: tasks,
        _tables: tables,
    }
}

fn table() -> Table {
    let backend = Backend {
        host: "127.0.0.1".to_owned(),
        slot: 1,
        is_local: true,
        version: 1,
        ports: BTreeMap::from([(80, TASK_PORT)]),
        ..Backend::default()
    };
    let mut route: service::spec::Route = "shop=80".parse().expect("a route");
    route.port = ROUTE_PORT;
    let service = Service {
        name: "web".to_owned(),
        version: 1,
        routes: vec![route],
        tasks: [(TaskId(1), backend)].into(),
        ..Service::default()
    };
    Table {
        services: BTreeMap::from([(ServiceId(1), service)]),
        ..Table::default()
    }
}

async fn serve_task(mut listener: Box<dyn Listener>, tasks: TaskGroup) {
    while let Ok((mut stream, _)) = listener.accept().await {
        tasks.spawn(async move {
            if stream.read_u8().await.is_ok() {
                let response = lock(&RESPONSE).clone();
                stream.write_all(&response).await.ok();
                stream.shutdown().await.ok();
                stream.read_to_end(&mut Vec::new()).await.ok();
            }
        });
    }
}
