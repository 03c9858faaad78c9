//! `port-forward`: listens on this machine, and passes each connection to a port of a container.
//!
//! Each connection is an exec session in a task that runs at that time. So the command outlasts a
//! deployment, and works wherever the API is reachable.

use crate::services::args::{PortForward, PortPair};
use crate::services::session::{self, Session};
use crate::{Context, Error, Exit, Output};
use api_types::Call;
use api_types::exec::{ConnectRequest, INPUT_BYTES_MAX};
use api_types::operations::StartConnection;
use client::remote::Remote;
use futures::stream::FuturesUnordered;
use futures::{StreamExt, future};
use rt::Stream;
use rt::net::Listener;
use serde_json::json;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};

/// More connections to one port wait. A task allows 32 sessions.
const CONNECTIONS_MAX: usize = 28;
/// While the local client reads nothing, the worker hears from this one at this interval.
const PING_INTERVAL: Duration = Duration::from_secs(10);
/// Pause after a connection could not be accepted, such as for a lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// One forwarded port.
struct Forwarder<'a> {
    name: &'a str,
    port: u16,
    remote: &'a Remote,
    context: &'a Context,
}

pub(super) async fn run(
    options: &PortForward,
    remote: &Remote,
    output: Output,
    context: &Context,
) -> Result<Exit, Error> {
    let name = &options.name;
    session::find_task(name, remote).await?;

    let mut forwarders = Vec::new();
    for &PortPair { local, port } in &options.ports {
        let address = std::net::SocketAddr::new(options.address, local).to_string();
        let listener = context.env.net.listen(&address).await.map_err(|error| {
            let hint = format!("choose another local port, as in 15000:{port}, or :{port} for any");
            Error::local(format!("cannot listen on {address}: {error}"), hint)
        })?;

        let address = listener.local_address();
        context.out(&match output {
            Output::Json => format!("{}\n", json!({ "address": address, "port": port })),
            Output::Table => format!("forwarding {address} to port {port} of {name}\n"),
        })?;
        let forwarder = Forwarder {
            name,
            port,
            remote,
            context,
        };
        forwarders.push(Box::pin(forwarder.serve(listener)));
    }

    let (never, ..) = future::select_all(forwarders).await;
    match never {}
}

impl Forwarder<'_> {
    async fn serve(self, mut listener: Box<dyn Listener>) -> ! {
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased; // Connections that have ended make room first.
                Some(ended) = connections.next() => if let Err(error) = ended {
                    self.context.note(&format!("{error}"));
                },
                accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => {
                    match accepted {
                        Ok((stream, _)) => connections.push(self.forward(stream)),
                        Err(_) => self.remote.clock.sleep(ACCEPT_PAUSE).await,
                    }
                }
            }
        }
    }

    async fn forward(&self, stream: Stream) -> Result<(), Error> {
        let task = session::find_task(self.name, self.remote).await?;
        let start = Call::<StartConnection>::new().body(&ConnectRequest { port: self.port });
        let session = Session::start(start, task, self.remote).await?;

        let (from_client, to_client) = tokio::io::split(stream);
        tokio::select! {
            biased; // The server may answer, and close, before it has read everything.
            ended = receive(session, to_client) => ended,
            Err(error) = send(session, from_client) => Err(error),
        }
    }
}

async fn send(session: Session<'_>, mut client: ReadHalf<Stream>) -> Result<(), Error> {
    let mut writer = session.writer();
    let mut buffer = vec![0; INPUT_BYTES_MAX];
    loop {
        // A reset ends the input like a close.
        let length = client.read(&mut buffer).await.unwrap_or(0);
        if !writer.write(&buffer[..length]).await? {
            return Ok(());
        }
    }
}

async fn receive(session: Session<'_>, mut client: WriteHalf<Stream>) -> Result<(), Error> {
    let mut reader = session.reader();
    let mut errors = Vec::new();
    loop {
        let chunk = reader.read().await?;
        let mut writing = Box::pin(client.write_all(&chunk.stdout));
        let written = loop {
            match session
                .remote
                .clock
                .timeout(PING_INTERVAL, &mut writing)
                .await
            {
                Ok(written) => break written,
                Err(_) => session.ping(None).await?,
            }
        };
        if written.is_err() {
            // The client has left. Without requests, the worker ends the session.
            return Ok(());
        }

        errors.extend(&chunk.stderr);
        errors.truncate(session::ERROR_BYTES_MAX);
        match chunk.exit_code {
            None => {}
            Some(0) => return Ok(()),
            Some(code) => return Err(session::helper_error(code, &errors)),
        }
    }
}
