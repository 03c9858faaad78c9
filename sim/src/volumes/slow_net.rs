//! Delays and reorders the responses to a device, as its protocol allows. Otherwise a commit would
//! hardly ever overtake a read, and an old writer would learn of its successor before it matters.

use super::Shared;
use crate::env::task::spawn;
use base::sync::lock;
use madsim::time::sleep;
use rand::RngExt;
use rt::net::{BoxFuture, Listener, NetDriver};
use rt::{Net, Stream};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf};
use workloads::salt::Salted;

/// The share of the responses that are delayed, by up to half a lease.
const DELAYED: f64 = 0.3;

#[derive(Clone)]
pub(super) struct SlowNet {
    pub(super) inner: Net,
    pub(super) shared: Arc<Shared>,
    pub(super) volume: usize,
    pub(super) generation: u64,
    pub(super) lease: Duration,
    pub(super) rng: Arc<Mutex<Salted>>,
}

impl NetDriver for SlowNet {
    fn listen(&self, _: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        Box::pin(async { Err(io::Error::from(io::ErrorKind::Unsupported)) })
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Stream>> {
        let (net, address) = (self.clone(), address.to_owned());
        Box::pin(async move {
            let storage = net.inner.connect(&address).await?;
            let (near, far) = tokio::io::duplex(64 << 10);
            drop(spawn(net.relay(far, storage)));
            Ok(Box::new(near) as Stream)
        })
    }
}

impl SlowNet {
    async fn relay(self, device: DuplexStream, storage: Stream) {
        let (mut requests, to_device) = tokio::io::split(device);
        let (responses, mut to_storage) = tokio::io::split(storage);
        tokio::select! {
            biased; // The end of either direction ends both.
            _ = tokio::io::copy(&mut requests, &mut to_storage) => {}
            _ = self.deliver(responses, to_device) => {}
        }
    }

    async fn deliver(
        &self,
        mut responses: ReadHalf<Stream>,
        to_device: WriteHalf<DuplexStream>,
    ) -> io::Result<()> {
        let to_device = Arc::new(tokio::sync::Mutex::new(to_device));
        loop {
            let len = responses.read_u32().await?;
            let mut frame = len.to_be_bytes().to_vec();
            frame.resize(4 + len as usize, 0);
            responses.read_exact(&mut frame[4..]).await?;
            let (delay, to_device) = (self.draw_delay(), Arc::clone(&to_device));
            drop(spawn(async move {
                sleep(delay).await;
                to_device.lock().await.write_all(&frame).await.ok();
            }));
        }
    }

    fn draw_delay(&self) -> Duration {
        let latest = lock(&self.shared.checks).volumes[self.volume].generation;
        let mut rng = lock(&self.rng);
        if self.generation < latest {
            self.lease * 2
        } else if rng.random_bool(DELAYED) {
            self.lease.mul_f64(rng.random::<f64>() / 2.0)
        } else {
            Duration::ZERO
        }
    }
}
