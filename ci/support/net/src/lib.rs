//! A network without the buffers of the kernel, which would hide answers that nobody reads.

use base::sync::lock;
use rt::Stream;
use rt::net::{BoxFuture, Listener, NetDriver};
use std::io;
use std::sync::Mutex;
use tokio::sync::mpsc::{Receiver, Sender, channel};

const BUFFER_BYTES: usize = 32 << 10;
const BACKLOG: usize = 128;

/// The listeners. The port of each is its position, from one.
#[derive(Default)]
pub struct InMemory(Mutex<Vec<Sender<Stream>>>);

struct Port(usize, Receiver<Stream>);

impl NetDriver for InMemory {
    fn listen(&self, _: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let (mut ports, (sender, receiver)) = (lock(&self.0), channel(BACKLOG));
        ports.push(sender);
        let port: Box<dyn Listener> = Box::new(Port(ports.len(), receiver));
        Box::pin(async { Ok(port) })
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Stream>> {
        let (ports, (near, far)) = (lock(&self.0), tokio::io::duplex(BUFFER_BYTES));
        let port = address.strip_prefix("127.0.0.1:");
        let port = port.and_then(|port| ports.get(port.parse::<usize>().ok()?.checked_sub(1)?));
        let connected = match port.map(|port| port.try_send(Box::new(far))) {
            Some(Ok(())) => Ok(Box::new(near) as Stream),
            _ => Err(io::ErrorKind::ConnectionRefused.into()),
        };
        Box::pin(async { connected })
    }
}

impl Listener for Port {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Stream, String)>> {
        Box::pin(async {
            let stream = self.1.recv().await.ok_or(io::ErrorKind::BrokenPipe)?;
            Ok((stream, "127.0.0.1:50000".to_owned()))
        })
    }

    fn local_address(&self) -> String {
        format!("127.0.0.1:{}", self.0)
    }
}
