//! The process of a witness. One loop owns the register, and saves it before it answers.

use super::disk::{Disk, Stored, TOKEN_FILE};
use super::metrics::{self, Metrics, count};
use super::register::{Register, Request};
use super::wire::{Connection, Nonce, Reply};
use rand_core::Rng;
use rt::budget::Budget;
use rt::net::Listener;
use rt::serve::Port;
use rt::{Clock, Env, Stream, TaskGroup};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// Both listeners together stay below the usual limit of 1,024 open files.
const CONNECTIONS_MAX: usize = 480;
/// Time limit for a request and its answer.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(3);

type Requests = mpsc::Sender<(Request, oneshot::Sender<Reply>)>;

/// Runs a witness until its disk fails. It may be stopped at any moment.
pub async fn run(
    env: &Env,
    dir: &Path,
    address: &str,
    metrics_address: Option<&str>,
) -> Result<!, String> {
    let failed = |error: io::Error| format!("the data directory {}: {error}", dir.display());
    let thread = env.io_threads.open("witness");
    let mut random = [0; 32];
    env.rngs.stream("witness.token").fill_bytes(&mut random);
    let (path, new_token) = (dir.to_owned(), base16ct::lower::encode_string(&random));
    let opened = thread.run(move || Disk::open(&path, new_token)).await;
    let (disk, stored) = opened.map_err(|error| error.to_string())?.map_err(failed)?;
    let listener = listen(env, address).await?;
    let (tasks, metrics) = (env.tasks(), Arc::new(Metrics::default()));
    let around = (env.clock.clone(), tasks.clone());
    if let Some(address) = metrics_address {
        let (listener, metrics) = (listen(env, address).await?, Arc::clone(&metrics));
        let serve = move |stream| metrics::serve(stream, Arc::clone(&metrics));
        tasks.spawn(accept(
            around.clone(),
            listener,
            CONNECTION_TIME_MAX,
            serve,
            || {},
        ));
    }
    tracing::info!(
        address = listener.local_address(),
        token_file = %dir.join(TOKEN_FILE).display(),
        "witness started"
    );
    let (sender, mut requests) = mpsc::channel(CONNECTIONS_MAX);
    let (disk, token) = (Arc::new(disk), stored.token);
    let (key, mut rng) = (Arc::<str>::from(&*token), env.rngs.stream("witness.nonces"));
    let serve = move |stream| {
        let mut nonce = Nonce::default();
        rng.fill_bytes(&mut nonce);
        serve(stream, Arc::clone(&key), nonce, sender.clone())
    };
    let counted = Arc::clone(&metrics);
    tasks.spawn(accept(
        around,
        listener,
        CONNECTION_TIME_MAX,
        serve,
        move || count(&counted.failures),
    ));
    let mut register = Register::new(stored.positions, env.clock.now());
    loop {
        let pairings = register.positions.len() as u64;
        metrics.pairings.store(pairings, Ordering::Relaxed);
        let Some((request, reply)) = requests.recv().await else {
            return Err("the listener has closed".to_owned());
        };
        let stepped = register.step(request, env.clock.now());
        count(match (request, &stepped) {
            (Request::Report { .. }, Ok(_)) => &metrics.reports,
            (Request::Renew { epoch, .. }, Ok((answer, _))) if answer.position.grants(epoch) => {
                &metrics.grants
            }
            _ => &metrics.refusals,
        });
        if matches!(stepped, Ok((_, true))) {
            let (disk, token) = (Arc::clone(&disk), token.clone());
            let positions = register.positions.clone();
            let saved = thread.run(move || disk.save(&Stored { token, positions }));
            if let Err(error) = saved.await.map_err(|error| error.to_string())? {
                tasks.stop().await;
                return Err(failed(error));
            }
            tracing::info!(?request, "saved a new position");
        }
        // The caller may be gone.
        drop(reply.send(stepped.map(|(answer, _)| answer)));
    }
}

async fn listen(env: &Env, address: &str) -> Result<Box<dyn Listener>, String> {
    let listener = env.net.listen(address).await;
    listener.map_err(|error| format!("cannot listen on {address}: {error}"))
}

/// Serves each connection with `serve`, and calls `failed` if that does not succeed.
async fn accept<F: Future<Output = io::Result<()>> + Send + 'static>(
    (clock, tasks): (Clock, TaskGroup),
    listener: Box<dyn Listener>,
    time_max: Duration,
    mut serve: impl FnMut(Stream) -> F,
    failed: impl Fn() + Clone + Send + 'static,
) {
    let port = Port::new("witness", CONNECTIONS_MAX, &Budget::new(&clock, 0));
    let serve = move |stream, connection: rt::serve::Connection| {
        let (served, clock, failed) = (serve(stream), clock.clone(), failed.clone());
        async move {
            let ended = clock.timeout(time_max, served).await;
            if !matches!(ended, Ok(Ok(()))) {
                tracing::debug!(?ended, peer = connection.address(), "a connection failed");
                failed();
            }
        }
    };
    port.serve(tasks, listener, serve).await;
}

async fn serve(
    stream: Stream,
    token: Arc<str>,
    nonce: Nonce,
    requests: Requests,
) -> io::Result<()> {
    let (connection, request) = Connection::accept(stream, &token, nonce).await?;
    let (sender, reply) = oneshot::channel();
    let sent = requests.send((request, sender)).await;
    sent.map_err(|_| io::Error::other("the witness is stopping"))?;
    let reply = reply.await.map_err(io::Error::other)?;
    connection.answer(&reply).await
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "`tokio::test` builds a runtime")]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn silent_connections_do_not_keep_a_caller_waiting() {
        rt::real::raise_open_files();
        let env = rt::real::env("test").unwrap();
        let (listener, tasks) = (listen(&env, "127.0.0.1:0").await.unwrap(), env.tasks());
        let address = listener.local_address();
        let greet = |mut stream: Stream| async move {
            stream.write_u8(1).await?;
            stream.read_u8().await.map(drop)
        };
        let around = (env.clock.clone(), tasks.clone());
        // Without eviction, the last connection would wait for this time limit.
        tasks.spawn(accept(
            around,
            listener,
            Duration::from_secs(3_600),
            greet,
            || {},
        ));
        let mut streams = Vec::new();
        for _ in 0..CONNECTIONS_MAX + 2 {
            let mut stream = env.net.connect(&address).await.unwrap();
            let greeted = env.clock.timeout(Duration::from_secs(60), stream.read_u8());
            assert!(matches!(greeted.await, Ok(Ok(1))));
            streams.push(stream);
        }
        assert!(streams[0].read_u8().await.is_err());
        tasks.stop().await;
    }
}
