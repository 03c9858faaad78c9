//! A stack that takes all it can get of one resource before the faults, and goes on trying.
//!
//! - `greedy_unlimited`: it gets far more than its quota, or than the disks can spare.
//! - `greedy_unnamed`: it is refused, and health does not name it.
//! - `owner_is_helpless`: after the faults, its own API key does not suffice to recover.

#![expect(
    clippy::disallowed_methods,
    reason = "a simulated program, which is no part of a node"
)]

use super::Owner;
use crate::cluster::{Cluster, operator};
use crate::env::task::{JoinHandle, spawn};
use crate::oracle::health;
use crate::run::ending::{Attempt, Ending, Workload, eventually, within};
use crate::run::report::Report;
use crate::stacks::builtin::App;
use api_types::conditions::ConditionKind;
use base::disk_space::Reserves;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::future::LocalBoxFuture;
use madsim::time::{sleep, timeout};
use rand::seq::IndexedRandom;
use scenarios::{Failure, failure};
use serde_json::json;
use std::cell::Cell;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use worker::files::volumes::{FILES, MOUNTS};

const STACK: &str = "greedy";
const VOLUME: &str = "greedy-data";
const TOPICS: &str = "_stack.greedy.kafka.";
const TIMEOUT: Duration = Duration::from_secs(3);
/// What it writes at a time.
const CHUNK_BYTES: usize = 128 << 10;
const KEY_QUOTA_BYTES: usize = 4 * CHUNK_BYTES;
const PARTITION_QUOTA: usize = 3;
/// The size of the disks that it fills. The reserves are proportional to it.
const DISK_BYTES: u64 = 128 << 20;
/// What those disks have free beyond their divided space.
const COMMON_BYTES: u64 = 256 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target {
    KeyQuota,
    PartitionQuota,
    DiskWithKeys,
    DiskWithRecords,
    DiskWithVolume,
}

pub(crate) struct Greedy {
    stack: Rc<Stack>,
    writer: Option<JoinHandle<()>>,
    has_deleted: bool,
    has_recovered: bool,
}

struct Stack {
    owner: Owner,
    app: App,
    target: Target,
    /// The number of chunks or topics that it has got.
    taken: Cell<usize>,
}

impl Greedy {
    /// Returns when the stack is refused.
    pub(crate) async fn start(cluster: &Cluster, done: &Arc<AtomicBool>) -> Result<Self, Failure> {
        let stack = Rc::new(Stack {
            owner: Owner::new(cluster, STACK).await?,
            app: App::new(cluster, STACK),
            target: Target::draw(cluster),
            taken: Cell::default(),
        });
        stack.deploy().await?;
        stack.set_limit().await?;
        stack.exhaust().await?;
        cluster.recorder.sometimes(stack.target.probe());

        let writing = Rc::clone(&stack);
        let done = Arc::clone(done);
        let writer = spawn(async move {
            while !done.load(Ordering::Relaxed) {
                writing.take().await;
                sleep(Duration::from_secs(1)).await;
            }
        });
        Ok(Greedy {
            stack,
            writer: Some(writer),
            has_deleted: false,
            has_recovered: false,
        })
    }
}

impl Workload for Greedy {
    fn stop(&mut self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async {
            if let Some(writer) = self.writer.take() {
                drop(writer.await);
            }
        })
    }

    fn settle(&mut self) -> Attempt<'_> {
        Box::pin(async {
            if self.has_recovered {
                return Ok(());
            }
            if !self.has_deleted {
                self.stack.delete().await?;
                self.has_deleted = true;
            }
            if !self.stack.take().await {
                return Err(self.stack.helpless("write after deleting its data"));
            }

            self.has_recovered = true;
            self.stack.enlarge_disks();
            Ok(())
        })
    }

    fn judge(self: Box<Self>, _: &Ending<'_>, _: &mut Report) {}
}

impl Target {
    fn draw(cluster: &Cluster) -> Self {
        let plan = &cluster.plan;
        let mut targets = vec![
            Target::KeyQuota,
            Target::PartitionQuota,
            Target::DiskWithKeys,
            Target::DiskWithRecords,
        ];
        // The operator of generated stacks promotes only the replicas of its own volumes.
        let loses_replicas = plan.scenario.workload.generated.promotions > 0.0;
        if plan.generated.replicated_volumes && !loses_replicas {
            targets.extend([Target::DiskWithVolume; 6]);
        }
        let mut rng = cluster.world.stream("greedy");
        *targets.choose(&mut rng).expect("there are targets")
    }

    fn probe(self) -> &'static str {
        match self {
            Target::KeyQuota | Target::PartitionQuota => "a greedy stack reached its quota",
            Target::DiskWithKeys => "a greedy stack filled the disks with keys",
            Target::DiskWithRecords => "a greedy stack filled the disks with records",
            Target::DiskWithVolume => "a greedy stack filled the disks with a volume",
        }
    }
}

impl Stack {
    fn cluster(&self) -> &Cluster {
        &self.owner.cluster
    }

    async fn deploy(&self) -> Result<(), Failure> {
        let mut app = json!({
            "image": "sim", "entrypoint": ["sim"], "command": ["ok"],
            "depends_on": ["kafka", "etcd"],
        });
        let mut volumes = json!({});
        if self.target == Target::DiskWithVolume {
            app["volumes"] = json!(["data:/data"]);
            volumes["data"] = json!({ "x-replicated": true });
        }
        let services = json!({
            "app": app,
            "kafka": { "image": "apache/kafka", "x-builtin": "kafka" },
            "etcd": { "image": "quay.io/coreos/etcd", "x-builtin": "etcd" },
        });
        let file = format!("name: {STACK}\nservices: {services}\nvolumes: {volumes}\n");
        eventually(async || self.owner.require("apply -f -", &file).await).await?;

        eventually(async || {
            crate::mounts::check_replicas(self.cluster())?;
            let has_taken = self.take().await;
            has_taken.then_some(()).ok_or(self.helpless("write at all"))
        })
        .await
    }

    async fn set_limit(&self) -> Result<(), Failure> {
        let quota = match self.target {
            Target::KeyQuota => format!("key_bytes={KEY_QUOTA_BYTES}"),
            Target::PartitionQuota => format!("partitions={PARTITION_QUOTA}"),
            _ => {
                self.shrink_disks();
                // Space that was promised before stays promised, so wait for a measurement.
                sleep(Duration::from_secs(2)).await;
                return Ok(());
            }
        };
        let line = format!("stack quota {STACK} {quota}");
        eventually(async || match operator::run(self.cluster(), &line).await {
            (0, _) => Ok(()),
            (_, output) => Err(failure!("cannot set the quota: {output}")),
        })
        .await
    }

    /// Other programs take all of each disk but the reserves, the divided space and a little more.
    fn shrink_disks(&self) {
        let reserves = Reserves::new(self.cluster().plan.knobs.disk_low_bytes);
        let free = reserves.stack_data(DISK_BYTES) + reserves.divided_bytes(DISK_BYTES);
        for host in self.cluster().worker_names() {
            let disk = simdisk::disk(&host);
            disk.set_capacity(DISK_BYTES);
            disk.set_foreign_bytes(disk.free_bytes() - free - COMMON_BYTES);
        }
    }

    fn enlarge_disks(&self) {
        for host in self.cluster().worker_names() {
            simdisk::disk(&host).set_foreign_bytes(0);
        }
    }

    /// The most chunks or topics that it may get.
    fn taken_max(&self) -> usize {
        let reserves = Reserves::new(self.cluster().plan.knobs.disk_low_bytes);
        match self.target {
            Target::KeyQuota => KEY_QUOTA_BYTES / CHUNK_BYTES,
            Target::PartitionQuota => PARTITION_QUOTA,
            _ => (reserves.divided_bytes(DISK_BYTES) / 2) as usize / CHUNK_BYTES,
        }
    }

    async fn exhaust(&self) -> Result<(), Failure> {
        let target = self.target;
        let interval = self.cluster().plan.knobs.disk_check;
        within(Duration::from_secs(120), async || {
            while self.take().await {
                if self.taken.get() > self.taken_max() {
                    return Ok(Err(failure!(
                        StackIsolation,
                        "greedy_unlimited: {target:?} has allowed {} writes",
                        self.taken.get()
                    )));
                }
                sleep(interval / 2).await;
            }
            self.check_refused().await.map(Ok)
        })
        .await?
    }

    /// Whether the last attempt has failed because of the limit.
    async fn check_refused(&self) -> Result<(), Failure> {
        let is_explained = if self.target == Target::PartitionQuota {
            self.taken.get() == PARTITION_QUOTA
        } else {
            let health = health::ask(self.cluster()).await;
            let mut conditions = health.iter().flat_map(|health| &health.conditions);
            conditions.any(|it| it.kind == ConditionKind::StackOutOfSpace && it.object == STACK)
        };
        is_explained.then_some(()).ok_or(failure!(
            Health,
            "greedy_unnamed: {:?} is refused after {} writes, and health does not say why",
            self.target,
            self.taken.get()
        ))
    }

    /// Tries to take a little more.
    async fn take(&self) -> bool {
        let number = self.taken.get();
        let chunk = vec![b'x'; CHUNK_BYTES];
        let taking = async {
            match self.target {
                Target::KeyQuota | Target::DiskWithKeys => {
                    let key = STANDARD.encode(number.to_string());
                    let body = json!({ "key": key, "value": STANDARD.encode(chunk) });
                    self.app.etcd(None, "put", body).await.map(drop)
                }
                Target::PartitionQuota => {
                    let line = format!("topic create {TOPICS}{number} --timeout 2s");
                    let (code, output) = self.owner.run(&line, "").await;
                    (code == 0 || output.contains("already exists")).then_some(())
                }
                Target::DiskWithRecords => self.app.produce_value(None, chunk).await,
                Target::DiskWithVolume => {
                    let written = self.change_volume(|dir| {
                        std::fs::create_dir_all(&dir)?;
                        std::fs::write(dir.join(number.to_string()), chunk)
                    });
                    written.await
                }
            }
        };
        let has_taken = matches!(timeout(TIMEOUT, taking).await, Ok(Some(())));
        self.taken.set(number + usize::from(has_taken));
        has_taken
    }

    /// What its owner does to recover, with the stack's API key or from its container.
    async fn delete(&self) -> Result<(), Failure> {
        let deleting = async {
            match self.target {
                Target::KeyQuota | Target::DiskWithKeys => self.delete_keys().await,
                Target::DiskWithVolume => {
                    let removed = self.change_volume(|dir| match dir.exists() {
                        true => std::fs::remove_dir_all(dir),
                        false => Ok(()),
                    });
                    removed.await.ok_or(self.helpless("delete files"))
                }
                Target::DiskWithRecords => self.delete_topic("orders").await,
                Target::PartitionQuota => self.delete_topic("0").await,
            }
        };
        let deleted = timeout(4 * TIMEOUT, deleting).await;
        deleted.map_err(|_| self.helpless("delete in time"))?
    }

    async fn delete_keys(&self) -> Result<(), Failure> {
        let line = "kv delete --prefix _stack/greedy/etcd/";
        self.owner.require(line, "").await?;

        let range = self.app.etcd(None, "range", json!({ "key": "AA==" })).await;
        let range = range.ok_or(self.helpless("read"))?;
        let body = json!({ "revision": range["header"]["revision"] });
        // It fails if an earlier attempt or the cluster has done it. The next write shows that.
        self.app.etcd(None, "compaction", body).await;
        Ok(())
    }

    async fn delete_topic(&self, name: &str) -> Result<(), Failure> {
        let line = format!("topic rm {TOPICS}{name}");
        self.owner.require(&line, "").await
    }

    /// Runs `change` on a directory in the volume as the container would, and then an fsync.
    async fn change_volume(
        &self,
        change: impl FnOnce(PathBuf) -> std::io::Result<()>,
    ) -> Option<()> {
        let (server, mounts) = self.app.containers(None).into_iter().find_map(|server| {
            let machine = self.cluster().machine(server.host())?;
            let mounts = machine.mounts().of_task(&server.program.assignment).ok()?;
            (!mounts.is_frozen()).then_some((server, mounts))
        })?;
        let host = server.host();
        let dir = server.program.assignment.volume_dir(VOLUME);
        let changed =
            change(format!("/simdisk/{host}/worker/{MOUNTS}/{dir}/{FILES}/chunks").into());
        simdisk::clear_debt();

        let is_synced = mounts.sync().await;
        changed.ok().filter(|()| is_synced)
    }

    fn helpless(&self, what: &str) -> Failure {
        let target = self.target;
        failure!(
            StackIsolation,
            "owner_is_helpless: with {target:?}, {STACK} cannot {what}"
        )
    }
}
