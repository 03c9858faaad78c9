//! TCP proxies in front of the managers. They cut off single workers without the privileges that a
//! real network cut needs.
//!
//! In a run with cuts each manager advertises the address of its proxy, which forwards all
//! connections to the manager. The proxy finds out through `/proc` which process owns the other end
//! of a connection. A cut holds back data, connection ends and new connections, like a network that
//! drops everything. When the cut ends, they are delivered, as after a retransmission. Connections
//! of other processes than workers are never held back.

use anyhow::{Context, Result};
use scenarios::CutDirection;
use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// Buffer size, bytes.
const BUFFER_SIZE: usize = 16 << 10;

/// Direction of the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Direction {
    ToManager,
    ToWorker,
}

/// Workers that are cut off, with the direction.
type Cuts = BTreeMap<String, CutDirection>;

/// Returns name and process id of each worker.
type Pids = Arc<dyn Fn() -> Vec<(String, u32)> + Send + Sync>;

/// All proxies of a run. Clones share the same state.
#[derive(Clone)]
pub(crate) struct Proxies {
    cuts: watch::Sender<Cuts>,
    /// The listeners.
    #[expect(dead_code, reason = "keeps the proxies running")]
    listeners: Arc<Listeners>,
}

/// Listener tasks, aborted when this value is dropped.
struct Listeners(Vec<JoinHandle<()>>);

impl Drop for Listeners {
    fn drop(&mut self) {
        self.0.iter().for_each(JoinHandle::abort);
    }
}

impl Proxies {
    /// Starts a proxy for each pair (proxy address, manager address).
    pub(crate) async fn start(ways: &[(String, String)], pids: Pids) -> Result<Self> {
        let cuts = watch::Sender::new(Cuts::new());
        let mut doors = Vec::new();
        for (gate, behind) in ways {
            let listener = TcpListener::bind(gate)
                .await
                .with_context(|| format!("binding the proxy address {gate}"))?;
            let (behind, pids, cuts) = (behind.clone(), Arc::clone(&pids), cuts.subscribe());
            doors.push(tokio::spawn(serve(listener, behind, pids, cuts)));
        }
        Ok(Proxies {
            cuts,
            listeners: Arc::new(Listeners(doors)),
        })
    }

    /// Cuts `worker` off from all managers.
    pub(crate) fn cut(&self, worker: &str, flow: CutDirection) {
        self.cuts.send_modify(|cuts| {
            cuts.insert(worker.to_owned(), flow);
        });
    }

    /// Ends the cut of `worker`.
    pub(crate) fn heal(&self, worker: &str) {
        self.cuts.send_modify(|cuts| {
            cuts.remove(worker);
        });
    }

    pub(crate) fn heal_all(&self) {
        self.cuts.send_modify(BTreeMap::clear);
    }
}

/// Whether data of `worker` in this direction is held back.
fn is_cut(cuts: &Cuts, worker: &str, way: Direction) -> bool {
    cuts.get(worker).is_some_and(|flow| match flow {
        CutDirection::Symmetric => true,
        CutDirection::Outbound => way == Direction::ToManager,
        CutDirection::Inbound => way == Direction::ToWorker,
    })
}

/// Accepts connections and forwards each in its own task.
async fn serve(listener: TcpListener, behind: String, pids: Pids, cuts: watch::Receiver<Cuts>) {
    while let Ok((near, peer)) = listener.accept().await {
        let (behind, pids, cuts) = (behind.clone(), Arc::clone(&pids), cuts.clone());
        tokio::spawn(async move {
            let Ok(gate) = near.local_addr() else { return };
            let owner = owning_worker(peer, gate, &pids());
            // If one side ends with an error, both halves are dropped, so the other side ends too.
            forward(near, &behind, owner.as_deref(), cuts).await.ok();
        });
    }
}

/// Forwards one connection until it ends.
async fn forward(
    near: TcpStream,
    behind: &str,
    owner: Option<&str>,
    mut cuts: watch::Receiver<Cuts>,
) -> std::io::Result<()> {
    wait_until_connected(&mut cuts, owner, Direction::ToManager).await;
    let far = TcpStream::connect(behind).await?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let ((near_read, near_write), (far_read, far_write)) = (near.into_split(), far.into_split());
    let there = forward_one_way(
        near_read,
        far_write,
        owner,
        Direction::ToManager,
        cuts.clone(),
    );
    let back = forward_one_way(far_read, near_write, owner, Direction::ToWorker, cuts);
    tokio::try_join!(there, back)?;
    Ok(())
}

/// Forwards one direction, including its end.
async fn forward_one_way(
    mut from: tokio::net::tcp::OwnedReadHalf,
    mut to: tokio::net::tcp::OwnedWriteHalf,
    owner: Option<&str>,
    way: Direction,
    mut cuts: watch::Receiver<Cuts>,
) -> std::io::Result<()> {
    let mut piece = vec![0; BUFFER_SIZE];
    loop {
        let read = from.read(&mut piece).await;
        wait_until_connected(&mut cuts, owner, way).await;
        match read? {
            0 => return to.shutdown().await,
            many => to.write_all(&piece[..many]).await?,
        }
    }
}

/// Waits until `owner` is not cut off in this direction.
async fn wait_until_connected(
    cuts: &mut watch::Receiver<Cuts>,
    owner: Option<&str>,
    way: Direction,
) {
    if let Some(owner) = owner {
        // An error means that the sender is dropped, so the run is over.
        cuts.wait_for(|cuts| !is_cut(cuts, owner, way)).await.ok();
    }
}

/// Returns the worker whose process owns the socket at `peer`, if any.
fn owning_worker(peer: SocketAddr, gate: SocketAddr, pids: &[(String, u32)]) -> Option<String> {
    let table = fs::read_to_string("/proc/net/tcp").ok()?;
    let socket = format!("socket:[{}]", inode(&table, peer, gate)?);
    let holds = |pid: u32| {
        let files = fs::read_dir(format!("/proc/{pid}/fd"));
        let mut files = files.into_iter().flatten().flatten();
        files.any(|file| {
            fs::read_link(file.path()).is_ok_and(|link| link.to_str() == Some(socket.as_str()))
        })
    };
    let found = pids.iter().find(|(_, pid)| holds(*pid));
    found.map(|(name, _)| name.clone())
}

/// Finds the inode of the socket from `local` to `remote` in `/proc/net/tcp`.
fn inode(table: &str, local: SocketAddr, remote: SocketAddr) -> Option<&str> {
    let (local, remote) = (hex(local)?, hex(remote)?);
    table.lines().find_map(|line| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let is_it = words.get(1) == Some(&local.as_str()) && words.get(2) == Some(&remote.as_str());
        words.get(9).copied().filter(|_| is_it)
    })
}

/// Formats an address as in `/proc/net/tcp`: bytes in host order, then the port.
fn hex(address: SocketAddr) -> Option<String> {
    match address {
        SocketAddr::V4(address) => {
            let bytes = u32::from_ne_bytes(address.ip().octets());
            Some(format!("{bytes:08X}:{:04X}", address.port()))
        }
        SocketAddr::V6(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    /// An echo server with a proxy. This process is the worker w1.
    async fn gated() -> (Proxies, String) {
        let manager = TcpListener::bind("127.0.0.1:0").await.expect("loopback");
        let behind = manager.local_addr().expect("it is bound").to_string();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = manager.accept().await {
                tokio::spawn(async move {
                    let (mut read, mut write) = stream.split();
                    tokio::io::copy(&mut read, &mut write).await.ok();
                });
            }
        });
        let gate = test_ports::address().to_string();
        let pids: Pids = Arc::new(|| vec![("w1".to_owned(), std::process::id())]);
        let ways = [(gate.clone(), behind)];
        let proxies = Proxies::start(&ways, pids).await.expect("it was free");
        (proxies, gate)
    }

    /// Sends one byte. Returns whether its echo arrives within `timeout`.
    async fn echoes(stream: &mut TcpStream, timeout: Duration) -> bool {
        stream.write_all(b"x").await.expect("the proxy is running");
        let mut byte = [0];
        let heard = tokio::time::timeout(timeout, stream.read_exact(&mut byte));
        heard.await.is_ok_and(|heard| heard.is_ok())
    }

    async fn answers(stream: &mut TcpStream) -> bool {
        echoes(stream, Duration::from_secs(60)).await
    }

    async fn is_silent(stream: &mut TcpStream) -> bool {
        !echoes(stream, Duration::from_millis(300)).await
    }

    #[tokio::test]
    async fn cut_delays_all_data_of_the_worker() {
        let (proxies, gate) = gated().await;
        let mut old = TcpStream::connect(&gate)
            .await
            .expect("the proxy is running");
        assert!(answers(&mut old).await);
        for flow in [
            CutDirection::Symmetric,
            CutDirection::Outbound,
            CutDirection::Inbound,
        ] {
            proxies.cut("w1", flow);
            assert!(is_silent(&mut old).await, "{flow:?}");
            let mut new = TcpStream::connect(&gate)
                .await
                .expect("the proxy is running");
            assert!(is_silent(&mut new).await, "{flow:?}");
            proxies.heal("w1");
            let mut byte = [0];
            old.read_exact(&mut byte)
                .await
                .expect("the delayed byte arrives");
            new.read_exact(&mut byte)
                .await
                .expect("the delayed byte arrives");
        }
        proxies.cut("w2", CutDirection::Symmetric);
        assert!(
            answers(&mut old).await,
            "a cut of another worker has no effect"
        );
    }

    #[test]
    fn socket_inode_is_found() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n   \
                     0: 0100007F:1F90 0100007F:C350 01 00000000:00000000 00:00000000 00000000  1000        0 4711 1 0 20 4 30 10 -1\n";
        let at = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
        assert_eq!(inode(table, at(8080), at(50_000)), Some("4711"));
        assert_eq!(inode(table, at(8081), at(50_000)), None);
    }
}
