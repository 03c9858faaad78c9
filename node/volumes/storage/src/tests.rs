//! Storage processes and devices in one process, with real sockets and files. The test plays the
//! managers.
#![expect(
    clippy::disallowed_methods,
    reason = "tests with a real runtime and real files"
)]

use crate::{Setup, control, run};
use base::knobs::{Knobs, Profile};
use base::types::{GroupId, Incarnation, Index, NodeId, Term, WorkerId};
use cluster_types::storage::{
    DesiredState, Group, Peer, ReplicaReport, ReplicaState, StorageReport,
};
use device::{Device, Limits};
use prost::Message;
use rt::{Env, Stream};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::oneshot;
use worker_protocol::segments::{
    Action, Contents, Listing, Pass, Read, Request, SEGMENT_BYTES_MAX, Wanted, ZERO_CHUNK, ZEROS,
};

const GROUP: GroupId = GroupId(7);
const SIZE_BYTES: u64 = 64 << 20;
const CHUNK_BYTES: usize = 32 << 10;
const CHUNKS: u64 = 16;
const TIMEOUT: Duration = Duration::from_secs(60);

struct Node {
    control: Stream,
    devices: String,
    ended: oneshot::Receiver<Result<(), String>>,
}

struct Cluster {
    env: Env,
    dir: tempfile::TempDir,
    nodes: BTreeMap<u64, Node>,
    peers: BTreeMap<u64, Peer>,
    group: Group,
    /// Pairs of nodes that get wrong addresses of each other.
    cut: BTreeSet<(u64, u64)>,
    discarding: BTreeSet<u64>,
    voters_at: (Index, Term),
}

impl Cluster {
    async fn new() -> Self {
        let mut cluster = Cluster {
            env: rt::real::env("test").unwrap(),
            dir: tempfile::tempdir().unwrap(),
            nodes: BTreeMap::new(),
            peers: BTreeMap::new(),
            group: Group {
                id: GROUP,
                size_bytes: SIZE_BYTES,
                ..Group::default()
            },
            cut: BTreeSet::new(),
            discarding: BTreeSet::new(),
            voters_at: (Index(0), Term(0)),
        };
        for number in 1..=3 {
            cluster.start(number).await;
        }
        cluster.group.founders = cluster.peers.values().map(|peer| peer.node).collect();
        cluster.place(&[1, 2, 3]).await;
        cluster.group.founders.clear();
        cluster
    }

    fn dir_of(&self, number: u64) -> PathBuf {
        self.dir.path().join(number.to_string())
    }

    /// A node has new addresses at each start.
    async fn spawn(&self, number: u64) -> Node {
        let env = rt::real::env(&format!("w{number}")).unwrap();
        let setup = Setup {
            knobs: Knobs {
                segment_bytes: 256 << 10,
                snapshot_log_bytes: 1 << 20,
                stream_unsaved_bytes: 256 << 10,
                disk_low_bytes: 2 << 20,
                snapshot_timeout: Duration::from_secs(2),
                reconnect_max: Duration::from_millis(100),
                ..Knobs::default()
            },
            profile: Profile::Lan,
            name: format!("w{number}"),
            dir: self.dir_of(number),
            credentials_dir: self.dir.path().to_owned(),
            peers: env.net.listen("127.0.0.1:0").await.unwrap(),
            devices: env.net.listen("127.0.0.1:0").await.unwrap(),
            control: env.net.listen("127.0.0.1:0").await.unwrap(),
            env,
        };
        let control = self
            .env
            .net
            .connect(&setup.control.local_address())
            .await
            .unwrap();
        let (devices, (end, ended)) = (setup.devices.local_address(), oneshot::channel());
        self.env.tasks().detach(async move {
            drop(end.send(run(setup, std::future::pending()).await));
        });
        Node {
            control,
            devices,
            ended,
        }
    }

    async fn start(&mut self, number: u64) {
        let mut node = self.spawn(number).await;
        let report = control::sync(&mut node.control, None).await.unwrap();
        let peer = Peer {
            node: NodeId(report.incarnation.0),
            worker: WorkerId(number),
            name: format!("w{number}"),
            address: report.address,
        };
        self.peers.insert(number, peer);
        self.nodes.insert(number, node);
    }

    async fn stop(&mut self, number: u64) {
        let mut node = self.nodes.remove(&number).unwrap();
        control::stop(&mut node.control).await.unwrap();
        node.ended.await.unwrap().unwrap();
    }

    fn desired(&self, number: u64) -> DesiredState {
        let me = self.peers[&number].node;
        let mut desired = DesiredState {
            identity: Some((me, Incarnation(me.0))),
            peers: self.peers.values().cloned().collect(),
            groups: vec![self.group.clone()],
            allows_plaintext: true,
            ..DesiredState::default()
        };
        for peer in &mut desired.peers {
            if self.cut.contains(&(number, peer.worker.0)) {
                peer.address = "127.0.0.1:1".to_owned();
            }
        }
        if self.discarding.contains(&number) {
            desired.discard.insert(GROUP);
        }
        desired
    }

    async fn sync(&mut self, number: u64) -> StorageReport {
        let desired = self.desired(number);
        let stream = &mut self.nodes.get_mut(&number).unwrap().control;
        let report = control::sync(stream, Some(&desired)).await.unwrap();
        if let Some(own) = report.replicas.iter().find(|own| own.group == GROUP)
            && own.is_leader
            && (own.applied, own.term) >= self.voters_at
        {
            self.group.voters.clone_from(&own.voters);
            self.voters_at = (own.applied, own.term);
        }
        report
    }

    /// Exchanges desired states and reports until the reports of `numbers` are as expected.
    async fn until(&mut self, numbers: &[u64], is_expected: impl Fn(&StorageReport) -> bool) {
        let deadline = self.env.clock.now().plus(TIMEOUT);
        let running: Vec<u64> = self.nodes.keys().copied().collect();
        loop {
            let mut reports = BTreeMap::new();
            for number in &running {
                reports.insert(*number, self.sync(*number).await);
            }
            if numbers.iter().all(|number| is_expected(&reports[number])) {
                return;
            }
            assert!(self.env.clock.now() < deadline, "{reports:#?}");
            self.env.clock.sleep(Duration::from_millis(50)).await;
        }
    }

    /// Returns when exactly these nodes vote, and all are current.
    async fn place(&mut self, numbers: &[u64]) {
        let wanted: BTreeSet<NodeId> = numbers
            .iter()
            .map(|number| self.peers[number].node)
            .collect();
        self.group.replicas.clone_from(&wanted);
        self.group.allowed.extend(&wanted);
        self.group.version += 1;
        self.until(numbers, |report| {
            let own = report.replicas.iter().find(|own| own.group == GROUP);
            own.is_some_and(|own| own.state == ReplicaState::Current && own.voters == wanted)
        })
        .await;
    }

    async fn attach(&self, number: u64, generation: u64) -> Device {
        self.attach_group(GROUP, number, generation).await
    }

    async fn attach_group(&self, group: GroupId, number: u64, generation: u64) -> Device {
        let config = device::Config {
            net: self.env.net.clone(),
            address: self.nodes[&number].devices.clone(),
            group,
            generation,
            size_bytes: SIZE_BYTES,
            limits: Limits {
                lease: Duration::from_secs(1),
                ..Limits::default()
            },
        };
        self.in_time(Device::attach(&self.env, config))
            .await
            .unwrap()
    }

    /// Writes more than the log keeps for a replica that is down.
    async fn write(&self, device: &Device, byte: u8) {
        for chunk in 0..CHUNKS {
            let data = vec![byte + chunk as u8; CHUNK_BYTES];
            device.write(chunk << 20, data.into()).await.unwrap();
            self.in_time(device.flush()).await.unwrap();
        }
    }

    async fn check(&self, device: &Device, byte: u8) {
        for chunk in 0..CHUNKS {
            let data = self
                .in_time(device.read(chunk << 20, CHUNK_BYTES))
                .await
                .unwrap();
            assert!(
                data == vec![byte + chunk as u8; CHUNK_BYTES],
                "chunk {chunk}"
            );
        }
    }

    async fn in_time<T>(&self, work: impl Future<Output = T>) -> T {
        self.env.clock.timeout(TIMEOUT, work).await.unwrap()
    }
}

#[tokio::test]
async fn a_successor_reads_all_flushed_writes_and_fences_the_old_writer() {
    let mut cluster = Cluster::new().await;
    let first = cluster.attach(1, 1).await;
    cluster.write(&first, 10).await;
    cluster
        .until(&[1], |report| report.replicas[0].is_leader)
        .await;
    cluster.stop(1).await;
    let second = cluster.attach(2, 2).await;
    cluster.check(&second, 10).await;
    cluster.write(&second, 0).await; // Its first chunk is sent as a discard.
    cluster.check(&second, 0).await;
    cluster.write(&second, 50).await;

    let third = cluster.attach(3, 3).await;
    let late = async {
        second.write(0, vec![1; CHUNK_BYTES].into()).await?;
        second.flush().await
    };
    assert_eq!(cluster.in_time(late).await, Err(device::Error::Fenced));
    cluster.check(&third, 50).await;
}

#[tokio::test]
async fn a_replica_that_returns_at_another_address_catches_up_and_can_be_promoted() {
    let mut cluster = Cluster::new().await;
    let device = cluster.attach(1, 1).await;
    cluster.write(&device, 10).await;
    cluster.stop(3).await;
    cluster.write(&device, 50).await;
    cluster.write(&device, 90).await;
    cluster.start(3).await;
    cluster.place(&[1, 2, 3]).await;

    cluster.stop(1).await;
    cluster.stop(2).await;
    cluster.group.promotion = Some(1);
    cluster.place(&[3]).await;
    cluster
        .until(&[3], |report| report.replicas[0].promotion == Some(1))
        .await;
    cluster.check(&cluster.attach(3, 2).await, 90).await;
}

#[tokio::test]
async fn a_node_that_has_lost_its_log_is_rebuilt_as_a_new_member() {
    let mut cluster = Cluster::new().await;
    let device = cluster.attach(1, 1).await;
    cluster.stop(3).await;
    cluster.write(&device, 10).await;
    let before = cluster.peers[&3].node;
    std::fs::remove_dir_all(cluster.dir_of(3).join("groups/log")).unwrap();
    let failed = cluster.spawn(3).await;
    assert!(cluster.in_time(failed.ended).await.unwrap().is_err());
    cluster.start(3).await;
    assert_ne!(cluster.peers[&3].node, before);
    cluster.place(&[1, 2, 3]).await;
    cluster.stop(1).await;
    cluster.check(&cluster.attach(3, 2).await, 10).await;

    // The group has all writes of the former replica, so that is deleted.
    let dir = cluster.dir_of(3);
    let is_quarantine = |name: &String| name.starts_with("damaged-");
    let is_deleted = || {
        !host::datadir::entry_names(&dir)
            .unwrap()
            .iter()
            .any(is_quarantine)
    };
    cluster
        .until(&[3], |report| is_deleted() && report.replicas.len() == 1)
        .await;
}

#[tokio::test]
async fn a_replica_with_writes_that_a_restored_disk_has_lost_is_kept() {
    let mut cluster = Cluster::new().await;
    let device = cluster.attach(1, 1).await;
    cluster.write(&device, 10).await;
    cluster.stop(2).await;
    let (dir, snapshot) = (cluster.dir_of(2), cluster.dir.path().join("snapshot"));
    let mut copy = std::process::Command::new("cp");
    assert!(
        copy.arg("-a")
            .args([&dir, &snapshot])
            .status()
            .unwrap()
            .success()
    );
    cluster.start(2).await;
    cluster.place(&[1, 2, 3]).await;

    cluster.stop(3).await;
    cluster.write(&device, 50).await;
    cluster.in_time(device.detach()).await.unwrap();
    cluster.stop(2).await;
    cluster.stop(1).await;
    std::fs::remove_dir_all(&dir).unwrap();
    std::fs::rename(&snapshot, &dir).unwrap();

    // The other two go on for so long that their log no longer shows the conflict.
    cluster.start(2).await;
    cluster.start(3).await;
    cluster.until(&[], |_| true).await;
    for generation in 2..6 {
        let device = cluster.attach(2 + generation % 2, generation).await;
        cluster.write(&device, 90).await;
        cluster.in_time(device.detach()).await.unwrap();
    }

    cluster.start(1).await;
    let mut first = cluster.nodes.remove(&1).unwrap();
    let desired = cluster.desired(1);
    control::sync(&mut first.control, Some(&desired))
        .await
        .unwrap();
    cluster.until(&[], |_| true).await;
    assert!(cluster.in_time(first.ended).await.unwrap().is_err());

    cluster.start(1).await;
    cluster.place(&[1, 2, 3]).await;
    let is_kept = |replica: &&ReplicaReport| replica.diverged_from == Some(GROUP);
    cluster
        .until(&[1], |report| report.replicas.iter().any(|it| is_kept(&it)))
        .await;
    let report = cluster.sync(1).await;
    let kept = report.replicas.iter().find(is_kept).unwrap().group;
    cluster
        .check(&cluster.attach_group(kept, 1, 9).await, 50)
        .await;
    cluster.check(&cluster.attach(1, 9).await, 90).await;
}

#[tokio::test]
async fn a_replica_moves_away_from_its_writer_and_back() {
    let mut cluster = Cluster::new().await;
    let device = cluster.attach(1, 1).await;
    cluster.write(&device, 10).await;
    cluster.start(4).await;
    cluster.place(&[2, 3, 4]).await;
    cluster.write(&device, 50).await;
    cluster.check(&device, 50).await;
    cluster.discarding.insert(1);
    cluster
        .until(&[1], |report| report.discarded.contains(&GROUP))
        .await;
    assert!(!cluster.dir_of(1).join("groups/7").exists());
    cluster.discarding.clear();
    cluster.group.removed_before = Some(cluster.voters_at);
    cluster.place(&[1, 2, 3]).await;
    cluster.check(&device, 50).await;
}

#[tokio::test]
async fn a_writer_without_a_link_to_the_leader_takes_over() {
    let mut cluster = Cluster::new().await;
    cluster.stop(1).await;
    let first = cluster.attach(2, 1).await;
    cluster
        .until(&[2], |report| report.replicas[0].is_leader)
        .await;
    cluster.write(&first, 10).await;
    cluster.in_time(first.detach()).await.unwrap();
    cluster.cut = [(1, 2), (2, 1)].into();
    cluster.start(1).await;
    cluster.until(&[], |_| true).await;
    let second = cluster.attach(1, 2).await;
    cluster.check(&second, 10).await;
    cluster.write(&second, 50).await;
    cluster
        .until(&[1], |report| report.replicas[0].is_leader)
        .await;
    cluster.check(&second, 50).await;
}

#[tokio::test]
async fn a_snapshot_repairs_a_lost_image_and_equals_the_offline_image() {
    let mut cluster = Cluster::new().await;
    let device = cluster.attach(1, 1).await;
    cluster.write(&device, 10).await;
    std::fs::write(cluster.dir_of(1).join("groups/7/volume/image"), "").unwrap();
    let stream = &mut cluster.nodes.get_mut(&1).unwrap().control;
    let snapshot = control::take_snapshots(stream, &[GROUP]).await.unwrap()[0];
    let copy = read_snapshot(stream, snapshot).await;
    for chunk in 0..CHUNKS as usize {
        assert!(copy[chunk << 20..].starts_with(&[10 + chunk as u8; CHUNK_BYTES]));
    }

    let (dir, out) = (cluster.dir_of(1), cluster.dir.path().join("image"));
    assert!(
        crate::offline::recover(&dir, GROUP, &out).is_err(),
        "in use"
    );
    cluster.stop(1).await;
    crate::offline::recover(&dir, GROUP, &out).unwrap();
    assert!(std::fs::read(out).unwrap() == copy);

    // A disk has garbled the sector that it was about to write, so the replica was set aside.
    let (aside, out) = (dir.join("damaged-1"), cluster.dir.path().join("salvaged"));
    std::fs::rename(dir.join("groups"), &aside).unwrap();
    garble_log_tail(&aside.join("log"));
    assert!(crate::offline::list(&aside).unwrap().contains_key(&GROUP));
    let (_, is_log_corrupt) = crate::offline::recover(&aside, GROUP, &out).unwrap();
    assert!(is_log_corrupt && std::fs::read(out).unwrap() == copy);
}

#[tokio::test]
async fn bad_requests_leave_a_snapshot_readable_until_it_is_released() {
    let mut cluster = Cluster::new().await;
    let device = cluster.attach(1, 1).await;
    cluster.write(&device, 10).await;
    let stream = &mut cluster.nodes.get_mut(&1).unwrap().control;
    let snapshot = control::take_snapshots(stream, &[GROUP]).await.unwrap()[0];
    cluster.write(&device, 50).await;

    let stream = &mut cluster.nodes.get_mut(&1).unwrap().control;
    for bad in [
        Request::default(),
        Request::new(Pass::Final, Action::List(u64::MAX)),
        Request::new(Pass::Live, read(&[0])),
        Request::new(Pass::Final, read(&[])),
        Request::new(Pass::Final, read(&[0, 0])),
        Request::new(Pass::Final, read(&[u64::MAX])),
    ] {
        let error = control::read_segments(stream, snapshot.id, &bad).await;
        assert_eq!(error.unwrap_err().code, base::error::Code::InvalidArgument);
    }
    for bad in [0..0, 0..1_000, u64::MAX - 1..u64::MAX] {
        assert!(
            control::read_blocks(stream, snapshot.id, bad)
                .await
                .is_err()
        );
    }
    assert_eq!(read_snapshot(stream, snapshot).await[0], 10);

    let release = Request::new(Pass::Final, Action::Release(()));
    for _ in 0..2 {
        control::read_segments(stream, snapshot.id, &release)
            .await
            .unwrap();
    }
    assert!(
        control::read_blocks(stream, snapshot.id, 0..1)
            .await
            .is_err()
    );
}

fn read(positions: &[u64]) -> Action {
    let wanted = Vec::from_iter(positions.iter().map(|&position| Wanted {
        position,
        known: Vec::new(),
    }));
    Action::Read(Read { wanted })
}

/// The whole image, by its segments.
async fn read_snapshot(stream: &mut rt::Stream, snapshot: control::SnapshotInfo) -> Vec<u8> {
    let mut ask = async |action| {
        let request = Request::new(Pass::Final, action);
        control::read_segments(stream, snapshot.id, &request)
            .await
            .unwrap()
    };
    let listing = Listing::decode(ask(Action::List(0)).await).unwrap();
    assert!(listing.is_last && listing.image_bytes == Some(snapshot.size_bytes));

    let mut image = Vec::new();
    for (position, segment) in (0..).zip(listing.segments) {
        image.resize(segment.key.number as usize * SEGMENT_BYTES_MAX, 0);
        let contents = Contents::decode(ask(read(&[position])).await).unwrap();
        for chunk in &contents.segments[0].chunks {
            let is_zero = chunk.fingerprint == ZERO_CHUNK;
            image.extend_from_slice(if is_zero { ZEROS } else { &chunk.data });
        }
    }
    image.resize(snapshot.size_bytes as usize, 0);
    image
}

/// Garbles the sectors that were not written for their segment.
fn garble_log_tail(log: &std::path::Path) {
    for name in host::datadir::entry_names(log).unwrap() {
        let Some(Ok(segment)) = name.get(..20).map(str::parse::<u64>) else {
            continue;
        };
        let mut bytes = std::fs::read(log.join(&name)).unwrap();
        for sector in bytes.chunks_mut(512).rev() {
            if sector[8..16] == segment.to_le_bytes() {
                break;
            }
            sector[0] ^= 1;
        }
        std::fs::write(log.join(name), bytes).unwrap();
    }
}
