//! A stack with two volumes, keys and a topic gets restore points, and returns to them.
//!
//! Its container writes all the time. Its operator deploys, restores, aborts and removes, while the
//! storage fails and the schedule prunes. The model knows what was acknowledged before each point
//! began, and what was first sent after its end.
//!
//! - `point_differs`: a volume of a listed point never had those files while the point was taken.
//! - `builtin_lost`, `builtin_not_undone`, `volume_data_lost`: the data differs after a restore.
//! - `consumer_skips`: its consumer has missed a record. Some restores have a filter.
//! - `restore_starts_task`: a task was created on data that is partly restored.
//! - `restore_differs`: the release of a restore is not that of its point.
//! - `release_without_point`: a release has changed the database before a point was stored.

mod copies;

use super::backups::read_files;
use super::builtin::{App, Consumer, Written};
use crate::cluster::operator::{self, HOST};
use crate::cluster::{Cluster, locked};
use crate::env::task::{JoinHandle, spawn};
use crate::recovery::storage::MemoryStorage;
use crate::recovery::{open_with_keys, schedule};
use crate::run::ending::{Attempt, Ending, Workload, eventually};
use crate::run::report::Report;
use crate::trace::Level;
use crate::traffic::payload;
use crate::workers::newest;
use crate::workers::volume_data::{Location, places};
use ::operator::backups::Repository;
use backup::Manifest;
use bytes::Bytes;
use fleet::Fleet;
use futures::FutureExt;
use futures::future::{LocalBoxFuture, join_all};
use madsim::time::{sleep, timeout};
use rand::RngExt;
use rand::seq::IteratorRandom;
use scenarios::{Failure, failure};
use service::release::{ReleaseOrigin, ReleaseStatus};
use service::restore::{RestoreInfo, RestoreScope, RestoreStatus};
use state::ClusterState;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use workloads::salt::Salted;
use workloads::stacks::EDIT_LABEL;
use workloads::stacks::volumes::Write;

/// The faults of scenarios know these names.
const STACK: &str = "shop";
const DB: &str = "shop-db";
const FILE: &str = "
name: shop
services:
  db:
    image: sim
    entrypoint: [sim]
    command: [ok]
    labels: {edit: '@EDIT'}
    environment: {EDIT: '@EDIT'}
    volumes: ['data:/data', 'log:/log']
    deploy: {update_config: {monitor: 100ms}}
  kafka: {image: apache/kafka, x-builtin: kafka}
  etcd: {image: quay.io/coreos/etcd, x-builtin: etcd}
volumes:
  data: {x-replicated: @REPLICATED}
  log: {x-replicated: @REPLICATED}
";
const FILTERS: [&str; 3] = [
    "--volume shop-data",
    "--topic _stack.shop.kafka.orders",
    "--key-prefix _stack/shop/etcd/",
];
const TIMEOUT: Duration = Duration::from_secs(3);
const TIMEOUTS: &str = "--timeout 1500ms --wait-timeout 3s";
/// How often the model looks at the state. Its bounds are less strict by this time.
const WATCH_INTERVAL: Duration = Duration::from_millis(10);
/// A restore of a local volume keeps only files of more than 64 KiB.
const LARGE_RECORD_BYTES: usize = 65 << 10;

pub(crate) struct Restores {
    run: Rc<Run>,
    clients: Vec<JoinHandle<()>>,
    watcher: JoinHandle<()>,
}

struct Run {
    cluster: Cluster,
    app: App,
    /// Only the runs with a consumer have restores with a filter.
    consumer: Option<Consumer>,
    storage: MemoryStorage,
    rng: RefCell<Salted>,
    edit: Cell<u32>,
    /// By the id of the attempt.
    bounds: RefCell<BTreeMap<u64, Bounds>>,
    judged: Arc<Mutex<BTreeMap<u64, Judged>>>,
    /// The last restore that has begun to write.
    rewound: Cell<u64>,
    has_restored: Cell<bool>,
    has_restored_part: Cell<bool>,
    has_schedule: Cell<bool>,
    /// Whether the operator makes copies. It ends when they have been checked.
    makes_copies: Cell<bool>,
}

/// What a point must have, and what it must not have.
#[derive(Clone)]
struct Bounds {
    written: Written,
    /// Where each volume was, and how many of its writes were acknowledged.
    volumes: BTreeMap<String, (Location, usize)>,
    edit: Option<u32>,
    /// Values with a higher number were first sent after its end. None until then.
    last_number: Option<usize>,
}

/// A listed point whose volumes were read.
struct Judged {
    writes: BTreeMap<String, Vec<Write>>,
    edit: Option<u32>,
}

impl Restores {
    pub(crate) async fn start(cluster: &Cluster, done: &Arc<AtomicBool>) -> Result<Self, Failure> {
        let mut rng = cluster.world.stream("restores");
        let run = Rc::new(Run {
            cluster: cluster.clone(),
            app: App::new(cluster, STACK),
            storage: MemoryStorage::new(cluster.world.stream("restores.storage")),
            consumer: rng.random_bool(0.5).then(Consumer::default),
            rng: rng.into(),
            edit: Cell::default(),
            bounds: RefCell::default(),
            judged: Arc::default(),
            rewound: Cell::default(),
            has_restored: Cell::default(),
            has_restored_part: Cell::default(),
            has_schedule: Cell::new(true),
            makes_copies: Cell::default(),
        });
        run.makes_copies.set(run.draw(0..3) == 0);
        follow_states(cluster, Arc::clone(&run.judged));
        let watcher = spawn(Rc::clone(&run).watch());

        run.storage.set_latency(3);
        eventually(async || run.apply("--wait --wait-timeout 60s").await).await?;
        run.set_schedule().await?;

        // So that the faults can hit a restore from their first moment on.
        if run.draw(0..3) == 0 {
            run.write_record(payload(0, LARGE_RECORD_BYTES));
        }
        run.write_once().await;
        eventually(async || run.command(&format!("stack backup {STACK}")).await).await?;

        let clients = vec![
            spawn(Rc::clone(&run).write(Arc::clone(done))),
            spawn(Rc::clone(&run).operate(Arc::clone(done))),
        ];
        Ok(Restores {
            run,
            clients,
            watcher,
        })
    }
}

impl Workload for Restores {
    fn stop(&mut self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async { drop(join_all(self.clients.drain(..)).await) })
    }

    fn settle(&mut self) -> Attempt<'_> {
        Box::pin(self.run.settle())
    }

    fn judge(self: Box<Self>, _: &Ending<'_>, _: &mut Report) {
        self.watcher.abort();
        let cluster = &self.run.cluster;
        for place in places(&newest(cluster)).values() {
            cluster.process_log.volumes.check(place);
        }
        if let Err(failure) = self.run.storage.check_encrypted() {
            cluster.recorder.fail(failure);
        }
    }
}

impl Run {
    fn draw(&self, range: std::ops::Range<u64>) -> u64 {
        self.rng.borrow_mut().random_range(range)
    }

    async fn set_schedule(&self) -> Result<(), Failure> {
        eventually(async || self.command("backup key --replace").await).await?;

        // With a local volume, points are twelve times as rare.
        let flags = if self.draw(0..3) == 0 {
            "--points-every 1s --every 2s --keep-last 3 --keep-daily 0s"
        } else {
            "--points-every 1s"
        };
        schedule::set(&self.cluster, &self.storage, flags).await
    }

    async fn write(self: Rc<Self>, done: Arc<AtomicBool>) {
        while !done.load(Ordering::Relaxed) {
            self.write_once().await;
            sleep(Duration::from_millis(self.draw(20..300))).await;
        }
    }

    fn write_record(&self, record: Bytes) {
        for container in self.app.containers(None) {
            // A frozen process writes nothing. The model follows the sync by itself.
            let volumes = &container.program.volumes;
            volumes.store(record.clone()).now_or_never();
        }
    }

    async fn write_once(&self) {
        self.write_record("row".into());
        timeout(TIMEOUT, self.app.put(None)).await.ok();
        timeout(TIMEOUT, self.app.produce(None)).await.ok();
        if let Some(consumer) = self.consumer.as_ref().filter(|_| self.draw(0..2) == 0) {
            timeout(TIMEOUT, consumer.poll(&self.app)).await.ok();
        }
    }

    /// Any command may fail, because of the faults or because of an earlier one.
    async fn operate(self: Rc<Self>, done: Arc<AtomicBool>) {
        while !done.load(Ordering::Relaxed) {
            self.storage
                .fail(if self.draw(0..5) == 0 { 0.03 } else { 0.0 });
            // The operator accepts no mixture, of which the model knows nothing.
            let has_mixture = newest(&self.cluster).fleet.has_mixture(STACK);
            let result = match self.draw(0..12) {
                5..9 if self.makes_copies.get() => self.operate_copies().await,
                11 if has_mixture => self.restore_any(TIMEOUTS).await,
                0..3 => self.apply(TIMEOUTS).await,
                3..5 => {
                    self.command(&format!("stack backup {STACK} {TIMEOUTS}"))
                        .await
                }
                7..10 if self.consumer.is_some() => self.restore_part(TIMEOUTS).await,
                5..10 => self.restore_any(TIMEOUTS).await,
                10 => self.interrupt_restore().await,
                _ => self.command(&format!("stack rm {STACK} {TIMEOUTS}")).await,
            };
            let pause_ms = if result.is_ok() { 500 } else { 200 };
            sleep(Duration::from_millis(self.draw(0..pause_ms))).await;
        }
        self.storage.fail(0.0);
    }

    async fn apply(&self, flags: &str) -> Result<(), Failure> {
        let edit = self.edit.get() + 1;
        self.edit.set(edit);
        let is_replicated = self.cluster.plan.generated.replicated_volumes;
        let file = FILE.replace("@EDIT", &edit.to_string());
        let file = file.replace("@REPLICATED", &is_replicated.to_string());

        let line = format!("apply -f - {flags}");
        let running = operator::run_with_input(&self.cluster, &line, file.into());
        self.log(&line, running).await
    }

    /// One of the listed points.
    async fn any_point(&self) -> Result<u64, Failure> {
        let usable = self.judge_points().await?;
        let point = usable.into_iter().choose(&mut **self.rng.borrow_mut());
        Ok(point.ok_or("restore_fails: there is no point")?)
    }

    async fn restore_any(&self, flags: &str) -> Result<(), Failure> {
        let point = self.any_point().await?;
        self.command(&format!(
            "stack restore {STACK} --point {point} --yes {flags}"
        ))
        .await
    }

    async fn restore_part(&self, flags: &str) -> Result<(), Failure> {
        edit_of(&newest(&self.cluster).fleet).ok_or("restore_fails: the stack was removed")?;
        let filter = FILTERS[self.draw(0..FILTERS.len() as u64) as usize];
        self.restore_any(&format!("{filter} {flags}")).await
    }

    async fn interrupt_restore(&self) -> Result<(), Failure> {
        self.restore_any("--detach").await?;
        sleep(Duration::from_millis(self.draw(0..1_500))).await;
        if self.draw(0..2) == 0 {
            self.command(&format!("stack restore {STACK} --abort"))
                .await?;
        }
        Ok(())
    }

    async fn settle(&self) -> Result<(), Failure> {
        let state = newest(&self.cluster);
        let fleet = &state.fleet;
        let stack = fleet.stacks.get(STACK);
        let restore = stack.and_then(|stack| stack.restore());

        // Its point may have been pruned.
        let is_stuck = restore.is_none_or(|restore| restore.info.error.is_some());
        if fleet.has_mixture(STACK) && is_stuck {
            self.restore_any("--wait-timeout 60s").await?;
        }
        if restore.is_some() || fleet.has_mixture(STACK) {
            return Err(failure!(Converged, "restore_never_ends: {restore:?}"));
        }

        let status = stack.and_then(|stack| stack.newest()).map(|it| it.status);
        match status {
            Some(ReleaseStatus::Succeeded) if fleet.stack_services(STACK).count() == 3 => {}
            Some(ReleaseStatus::Deploying | ReleaseStatus::RollingBack) => {
                return Err(failure!(Converged, "release_never_ends: {STACK}"));
            }
            _ => self.apply("--wait --wait-timeout 60s").await?,
        }

        // Each run has a restore without faults, at least.
        if !self.has_restored.get() {
            self.command(&format!("stack backup {STACK}")).await?;
            self.write_once().await;
            self.restore_any("--wait-timeout 60s").await?;
        }
        if self.consumer.is_some() && !self.has_restored_part.get() {
            self.write_once().await;
            self.restore_part("--wait-timeout 60s").await?;
        }
        if self.makes_copies.get() {
            self.settle_copies().await?;
            self.makes_copies.set(false);
        }
        if self.has_schedule.get() {
            self.judge_points().await?;
            self.command("backup schedule rm").await?;
            self.has_schedule.set(false);
        }

        if let Some(consumer) = &self.consumer {
            let audited = timeout(4 * TIMEOUT, consumer.audit(&self.app)).await;
            let audited = audited.ok().flatten();
            audited.ok_or("builtin_unreachable: no response to the consumer")?;
        }
        let audited = timeout(4 * TIMEOUT, self.app.audit()).await;
        audited.map_err(|_| "builtin_unreachable: no response")?
    }

    /// Reads the volumes of the new points. Returns the listed points that the model knows.
    async fn judge_points(&self) -> Result<Vec<u64>, Failure> {
        // The checker's own reads must not fail.
        let storage = self.storage.without_faults();
        let whole = open_with_keys(&self.cluster, &storage, TIMEOUT).await;
        let repository = whole
            .ok_or("restore_fails: no storage keys")?
            .of_stack(STACK);

        let mut usable = Vec::new();
        for point in list(&repository).await? {
            let id = point.index.0;
            let bounds = self.bounds.borrow().get(&id).cloned();
            let Some(bounds) = bounds.filter(|bounds| bounds.last_number.is_some()) else {
                continue;
            };
            if !locked(&self.judged).contains_key(&id) {
                match self.judge_point(&repository, &point, bounds).await {
                    Ok(judged) => drop(locked(&self.judged).insert(id, judged)),
                    Err(_) if !list(&repository).await?.contains(&point) => continue,
                    Err(failure) => {
                        self.cluster.recorder.fail(failure.clone());
                        return Err(failure);
                    }
                }
            }
            usable.push(id);
        }
        Ok(usable)
    }

    async fn judge_point(
        &self,
        repository: &Repository,
        point: &Manifest,
        bounds: Bounds,
    ) -> Result<Judged, Failure> {
        let mut writes = BTreeMap::new();
        for (name, (place, count)) in bounds.volumes {
            let differs = || failure!(VolumeData, "point_differs: {name} in point {}", point.index);
            let stored = point.volumes.iter().find(|stored| stored.name == name);
            let files = read_files(repository, point, stored.ok_or_else(differs)?).await?;

            let found = self
                .cluster
                .process_log
                .volumes
                .model()
                .exported(&place.dir, count, &files);
            let found = found.ok_or_else(differs)?;
            writes.insert(name, found);
        }

        self.cluster.recorder.sometimes("a restore point was read");
        Ok(Judged {
            writes,
            edit: bounds.edit,
        })
    }

    /// Notes the bounds of each attempt, and rewinds the model with each restore.
    async fn watch(self: Rc<Self>) {
        let mut earlier = self.present();
        let mut attempt = None;
        loop {
            sleep(WATCH_INTERVAL).await;
            let state = newest(&self.cluster);
            let recovery = state.fleet.stacks.get(STACK).map(|stack| &stack.recovery);
            let restore = recovery
                .and_then(|it| it.restore.as_ref())
                .map(|it| &it.info);
            let has_written = |info: &&RestoreInfo| {
                info.status == RestoreStatus::Writing || info.status == RestoreStatus::Succeeded
            };
            if let Some(restore) = restore.filter(has_written) {
                self.follow_restore(restore, &earlier);
            }

            let present = self.present();
            let current = recovery.and_then(|it| it.attempt).map(|it| it.id);
            if current != attempt {
                self.end_attempt(attempt);
                // Otherwise the volumes or the services have just changed, and either may count.
                if let Some(id) = current.filter(|_| earlier.is_same_setting(&present)) {
                    self.bounds.borrow_mut().insert(id, earlier);
                }
            }
            attempt = current;
            earlier = present;
        }
    }

    fn end_attempt(&self, attempt: Option<u64>) {
        let mut bounds = self.bounds.borrow_mut();
        if let Some(bounds) = attempt.and_then(|id| bounds.get_mut(&id)) {
            bounds.last_number.get_or_insert(self.app.last_number());
        }
    }

    /// No container runs from the first write of a restore until its release.
    fn follow_restore(&self, restore: &RestoreInfo, before: &Bounds) {
        let recorder = &self.cluster.recorder;
        if restore.status == RestoreStatus::Succeeded {
            let (has_restored, event) = match restore.scope {
                RestoreScope::Stack => (&self.has_restored, "a stack was restored"),
                _ => (&self.has_restored_part, "a part of a stack was restored"),
            };
            if !has_restored.replace(true) {
                recorder.sometimes(event);
            }
        }
        if restore.error.is_some() {
            recorder.sometimes("a restore was interrupted while it wrote");
        }
        if self.rewound.replace(restore.id) == restore.id {
            return;
        }

        // A restore destroys nothing: its own point has all that was acknowledged.
        let mut bounds = self.bounds.borrow_mut();
        let undo = restore.undo_point.filter(|id| *id > restore.id);
        if let Some(undo) = undo.and_then(|id| bounds.get_mut(&id)) {
            undo.written = before.written.clone();
            undo.last_number.get_or_insert(self.app.last_number());
        }

        let target = &bounds[&restore.point];
        let last_number = target.last_number.expect("the point has ended");
        self.app
            .rewind(&target.written, last_number, &restore.scope);
    }

    fn present(&self) -> Bounds {
        let state = newest(&self.cluster);
        let mut places = places(&state);
        places.retain(|name, _| !name.starts_with(copies::COPY));
        let volumes = places.into_iter().map(|(name, place)| {
            let count = self
                .cluster
                .process_log
                .volumes
                .model()
                .acknowledged(&place.dir);
            (name, (place, count))
        });
        Bounds {
            written: self.app.written(),
            volumes: volumes.collect(),
            edit: edit_of(&state.fleet),
            last_number: None,
        }
    }

    async fn command(&self, line: &str) -> Result<(), Failure> {
        self.log(line, operator::run(&self.cluster, line)).await
    }

    async fn log(
        &self,
        line: &str,
        running: impl Future<Output = (u8, String)>,
    ) -> Result<(), Failure> {
        let recorder = &self.cluster.recorder;
        recorder.log(HOST, Level::Story, format!("$ seaworthy {line}"));
        let (code, output) = Box::pin(running).await;
        recorder.log(
            HOST,
            Level::Story,
            format!("exit {code}: {}", output.trim()),
        );

        if code == cli::Exit::Usage.code() {
            recorder.fail(format!("request_refused: `{line}`: {output}"));
        }
        if code != 0 {
            return Err(failure!(Converged, "restore_fails: `{line}`: {output}"));
        }
        Ok(())
    }
}

impl Bounds {
    fn is_same_setting(&self, other: &Bounds) -> bool {
        let dirs = |bounds: &Bounds| {
            Vec::from_iter(bounds.volumes.values().map(|(place, _)| place.dir.clone()))
        };
        self.edit == other.edit && dirs(self) == dirs(other)
    }
}

async fn list(repository: &Repository) -> Result<Vec<Manifest>, Failure> {
    let listed = backup::archive::list(&repository.storage).await;
    let listed = listed.map_err(|error| error.to_string())?;
    Ok(listed
        .into_iter()
        .filter_map(|point| point.manifest.ok())
        .collect())
}

/// Tells the model of volumes what a restore imports, and checks each commit.
fn follow_states(cluster: &Cluster, judged: Arc<Mutex<BTreeMap<u64, Judged>>>) {
    let volumes = cluster.process_log.volumes.clone();
    let recorder = cluster.recorder.clone();
    let follow = move |old: &ClusterState, new: &ClusterState| {
        let judged = locked(&judged);
        let restore = new
            .fleet
            .stacks
            .get(STACK)
            .and_then(|stack| stack.restore());
        if let Some(point) = restore.and_then(|restore| judged.get(&restore.info.point)) {
            volumes.model().restored.clone_from(&point.writes);
        }
        for volume in new
            .fleet
            .view
            .volumes
            .values()
            .filter(|it| it.is_incomplete)
        {
            recorder.sometimes(match volume.transfer {
                Some(_) => "a volume was restored in place",
                None => "a restore in place was interrupted",
            });
        }
        copies::follow(&mut volumes.model(), new, &judged);
        volumes.follow(old, new);
        copies::check_commit(new).unwrap_or_else(|it| recorder.fail(it));
        check_commit(&old.fleet, &new.fleet, &judged).unwrap_or_else(|it| recorder.fail(it));
    };
    let observer = cluster.observer.as_ref().expect("the plan has workers");
    observer.on_change(Box::new(follow));
}

fn check_commit(old: &Fleet, new: &Fleet, judged: &BTreeMap<u64, Judged>) -> Result<(), Failure> {
    if old.has_mixture(STACK) && new.has_mixture(STACK) {
        let mut tasks = new
            .stack_services(STACK)
            .flat_map(|it| new.view.tasks.of_service(it.id));
        if let Some(task) = tasks.find(|task| old.view.tasks.get(&task.id).is_none()) {
            return Err(failure!(
                UnsafeSteps,
                "restore_starts_task: task {}",
                task.id
            ));
        }
    }

    let release = new.stacks.get(STACK).and_then(|stack| stack.newest());
    let Some(release) = release.filter(|_| edit_of(new).is_some() && edit_of(new) != edit_of(old))
    else {
        return Ok(());
    };
    let point = release.point.and_then(|id| judged.get(&id));
    match release.origin {
        ReleaseOrigin::Restore if point.is_some_and(|point| point.edit != edit_of(new)) => {
            Err(failure!(
                Converged,
                "restore_differs: {DB} has edit {:?}",
                edit_of(new)
            ))
        }
        ReleaseOrigin::Apply
            if release.point.is_none()
                && release.status == ReleaseStatus::Deploying
                && edit_of(old).is_some()
                && old
                    .stacks
                    .get(STACK)
                    .is_some_and(|it| it.recovery.newest_point.is_some()) =>
        {
            Err(failure!(
                UnsafeSteps,
                "release_without_point: release {}",
                release.number
            ))
        }
        _ => Ok(()),
    }
}

fn edit_of(fleet: &Fleet) -> Option<u32> {
    let service = fleet.service(DB).filter(|service| !service.removing)?;
    service.current.spec.labels.get(EDIT_LABEL)?.parse().ok()
}
