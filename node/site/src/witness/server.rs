//! The process of a witness. One loop owns the register, and saves it before it answers.

use super::disk::{Disk, Stored, TOKEN_FILE};
use super::register::{Register, Request};
use super::wire::{Connection, Nonce, Reply};
use rand_core::RngCore;
use rt::net::LimitedListener;
use rt::{Env, Stream, TaskGroup};
use std::convert::Infallible;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, oneshot};

/// More connections wait in the queue of the operating system.
const CONNECTIONS_MAX: usize = 512;
/// Time limit for a request and its answer.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(3);

type Requests = mpsc::Sender<(Request, oneshot::Sender<Reply>)>;

/// Runs a witness until its disk fails. It may be stopped at any moment.
pub async fn run(env: &Env, dir: &Path, address: &str) -> Result<Infallible, String> {
    let failed = |error: io::Error| format!("the data directory {}: {error}", dir.display());
    let thread = env.io_threads.open("witness");
    let mut random = [0; 32];
    env.rngs.stream("witness.token").fill_bytes(&mut random);
    let (path, new_token) = (dir.to_owned(), base16ct::lower::encode_string(&random));
    let opened = thread.run(move || Disk::open(&path, new_token)).await;
    let (disk, stored) = opened.map_err(|error| error.to_string())?.map_err(failed)?;
    let listener = env.net.listen(address).await;
    let listener = listener.map_err(|error| format!("cannot listen on {address}: {error}"))?;
    tracing::info!(
        address = listener.local_address(),
        token_file = %dir.join(TOKEN_FILE).display(),
        "witness started"
    );
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let listener = LimitedListener::new(listener, places, env.clock.clone());
    let (sender, mut requests) = mpsc::channel(CONNECTIONS_MAX);
    let (tasks, disk, token) = (env.tasks(), Arc::new(disk), stored.token);
    tasks.spawn(accept(
        env.clone(),
        tasks.clone(),
        listener,
        token.as_str().into(),
        sender,
    ));
    let mut register = Register::new(stored.positions, env.clock.now());
    while let Some((request, reply)) = requests.recv().await {
        let stepped = register.step(request, env.clock.now());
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
    Err("the listener has ended".to_owned())
}

async fn accept(
    env: Env,
    tasks: TaskGroup,
    mut listener: LimitedListener,
    token: Arc<str>,
    requests: Requests,
) {
    let mut rng = env.rngs.stream("witness.nonces");
    loop {
        let Ok(accepted) = listener.accept().await else {
            continue;
        };
        let mut nonce = Nonce::default();
        rng.fill_bytes(&mut nonce);
        let served = serve(accepted.stream, Arc::clone(&token), nonce, requests.clone());
        let clock = env.clock.clone();
        tasks.spawn(async move {
            if let Ok(Err(error)) = clock.timeout(CONNECTION_TIME_MAX, served).await {
                tracing::debug!(%error, peer = accepted.peer, "a connection failed");
            }
            drop(accepted.place);
        });
    }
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
    sent.map_err(|_| io::Error::other("the witness stops"))?;
    let reply = reply.await.map_err(io::Error::other)?;
    connection.answer(&reply).await
}
