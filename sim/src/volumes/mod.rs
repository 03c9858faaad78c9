//! Production storage processes and devices, without managers and workers. That makes runs cheap,
//! and allows faults at a rate at which no scheduler would keep a task running.
//!
//! Reading order: `machine`, a storage process; `placement`, which stands in for the managers;
//! `writer`, the workload; `faults`, `disks`, `divergence` and `slow_net`; `check`, the rules
//! besides [`workloads::blocks`].

mod check;
mod disks;
mod divergence;
mod faults;
mod machine;
mod placement;
mod slow_net;
mod writer;

use crate::env::world::SimWorld;
use crate::run::plan::Plan;
use crate::run::report::Report;
use crate::trace::{Level, Recorder};
use base::sync::lock;
use base::types::GroupId;
use check::Checks;
use faults::Faults;
use futures::future::{Either, select};
use machine::Machine;
use madsim::time::sleep;
use placement::Placement;
use rand::RngExt;
use scenarios::{Failure, VolumesAlone, failure};
use simdisk::{CrashMode, Stall};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use workloads::blocks::BLOCK_BYTES;
use workloads::salt::Salted;
use workloads::sampling::whole_number;
use writer::Writer;

const TICK: Duration = Duration::from_millis(50);
const BLOCK: u64 = BLOCK_BYTES as u64;
const REGION_BLOCKS: u64 = 8;
const EXTENT_BLOCKS: u64 = 512;
/// Most tasks of an idle process from one place in the code: a few for each peer or volume.
const IDLE_TASKS_MAX: usize = 12;

/// What the tasks of a run share. Machines and volumes are known by their numbers, from zero.
struct Shared {
    plan: Plan,
    settings: VolumesAlone,
    world: SimWorld,
    recorder: Recorder,
    /// The first block of each region.
    regions: Vec<u64>,
    size_bytes: u64,
    placement: Mutex<Placement>,
    checks: Mutex<Checks>,
}

fn host_name(machine: usize) -> String {
    format!("s{}", machine + 1)
}

fn group_id(volume: usize) -> GroupId {
    GroupId(volume as u64 + 1)
}

struct Run {
    shared: Arc<Shared>,
    rng: Salted,
    machines: Vec<Machine>,
    volumes: usize,
    writers: Vec<Writer>,
    /// Whether a volume without a writer gets one.
    has_load: bool,
}

pub(crate) async fn simulate(
    plan: &Plan,
    settings: &VolumesAlone,
    world: &SimWorld,
    recorder: &Recorder,
    report: &mut Report,
) {
    let mut rng = world.stream("volumes alone");
    let machines = whole_number(&settings.machines, &mut rng) as usize;
    let volumes = whole_number(&settings.volumes, &mut rng) as usize;
    let regions = u64::from(whole_number(&settings.regions, &mut rng));
    let size_bytes = (regions + 1) * EXTENT_BLOCKS * BLOCK;
    let shared = Arc::new(Shared {
        plan: plan.clone(),
        settings: settings.clone(),
        world: world.clone(),
        recorder: recorder.clone(),
        regions: (1..=regions)
            .map(|region| region * EXTENT_BLOCKS - REGION_BLOCKS / 2)
            .collect(),
        size_bytes,
        placement: Mutex::new(Placement::new(volumes, size_bytes)),
        checks: Mutex::new(Checks::new(machines, volumes)),
    });
    let mut run = Run {
        machines: (0..machines)
            .map(|number| Machine::new(&shared, number, &mut rng))
            .collect(),
        shared,
        rng,
        volumes,
        writers: Vec::new(),
        has_load: true,
    };
    if let Err(failure) = run.run(report).await {
        recorder.fail(failure);
    }
    for machine in 0..machines {
        run.cut_power(machine);
    }
    sleep(TICK).await;
    let checks = lock(&run.shared.checks);
    (report.operations, report.acknowledged) = (checks.operations, checks.flushes);
}

impl Run {
    async fn run(&mut self, report: &mut Report) -> Result<(), Failure> {
        let shared = Arc::clone(&self.shared);
        let mut faults = Faults::new(self);
        while shared.recorder.now() < shared.plan.duration {
            self.tick().await;
            faults.tick(self);
        }
        faults.end(self);
        if shared
            .recorder
            .read(|recorded| !recorded.failures.is_empty())
        {
            return Ok(());
        }
        // Rebuilds must complete under load, but that overwrites their mistakes.
        let is_simple = self.volumes == 1 && faults.corrupt.is_none();
        if self.rng.random_bool(0.5) {
            self.until_healthy().await?;
            if is_simple && self.rng.random_bool(0.5) {
                self.roll_back_disk().await?;
            }
        }
        self.has_load = false;
        self.writers.retain(Writer::is_current);
        self.writers.iter().for_each(Writer::stop);
        self.until("writers detach", |run| run.writers.is_empty())
            .await?;
        self.until_healthy().await?;
        let took_ms = (shared.recorder.now() - shared.plan.duration).as_secs_f64() * 1e3;
        report.measures.insert("recovered_ms".to_owned(), took_ms);
        if is_simple && self.machines.len() > 3 && self.rng.random_bool(0.5) {
            self.move_off_full_disks().await?;
        }
        let mut images = Vec::new();
        for volume in 0..self.volumes {
            images.push(self.check_replicas(volume).await?);
        }
        if is_simple && self.rng.random_bool(0.35) {
            return self.diverge().await;
        }
        if self.volumes == 1 && self.rng.random_bool(shared.settings.promotions) {
            let last = self.machine_for(0).ok_or("no replica is left")?;
            if faults.corrupt.is_none() && self.rng.random_bool(shared.settings.stale_promotions) {
                self.promote_stale(last).await?;
            } else {
                self.promote(last).await?;
            }
            images[0] = self.check_replicas(0).await?;
        } else if self.volumes == 1 && faults.corrupt.is_none() {
            faults.corrupt = self.rebuild_from_corrupt_leader().await?;
        }
        self.until_idle().await?;
        // A repair is not synced, so a power loss may bring corruption back.
        let intact = (0..self.machines.len()).filter(|machine| Some(*machine) != faults.corrupt);
        let intact = Vec::from_iter(intact);
        intact.iter().for_each(|machine| self.cut_power(*machine));
        sleep(TICK).await;
        for (volume, image) in images.iter().enumerate() {
            let holders = lock(&shared.placement).machines_of(volume);
            for machine in holders
                .into_iter()
                .filter(|machine| intact.contains(machine))
            {
                check::recovered_image(&shared, machine, volume, image)?;
            }
        }
        Ok(())
    }

    /// Does the work of supervisors and managers.
    async fn tick(&mut self) {
        sleep(TICK).await;
        for machine in 0..self.machines.len() {
            if self.machines[machine].has_lost_power() {
                self.cut_power(machine);
            } else {
                self.machines[machine].supervise();
            }
        }
        lock(&self.shared.placement).add_replicas(&mut self.rng);
        self.writers.retain(Writer::is_running);
        for volume in 0..self.volumes {
            if self.has_load && self.writer_of(volume).is_none() {
                self.fail_over(volume);
            }
        }
    }

    fn writer_of(&self, volume: usize) -> Option<usize> {
        let is_meant = |writer: &Writer| writer.volume == volume && writer.is_current();
        self.writers.iter().position(is_meant)
    }

    /// A random machine that has power, and a replica of the volume.
    fn machine_for(&mut self, volume: usize) -> Option<usize> {
        let mut holders = lock(&self.shared.placement).machines_of(volume);
        holders.retain(|machine| self.machines[*machine].has_power);
        one_of(&holders, &mut self.rng)
    }

    /// Starts a writer of the next generation.
    fn fail_over(&mut self, volume: usize) {
        if let Some(machine) = self.machine_for(volume) {
            let generation = lock(&self.shared.checks).next_generation(volume);
            self.writers
                .push(Writer::start(&self.shared, machine, volume, generation));
        }
    }

    fn cut_power(&mut self, machine: usize) {
        self.writers.retain(|writer| writer.machine != machine);
        let mode = CrashMode::ALL[self.rng.random_range(0..CrashMode::ALL.len())];
        self.machines[machine].cut_power(mode);
    }

    fn wipe(&mut self, machine: usize) {
        self.cut_power(machine);
        let name = host_name(machine);
        self.shared
            .recorder
            .log(&name, Level::Story, "gets an EMPTY disk");
        simdisk::disk(&name).wipe();
        lock(&self.shared.placement).lose(machine);
    }

    async fn until(&mut self, what: &str, holds: impl Fn(&Run) -> bool) -> Result<(), Failure> {
        let limit = Duration::from_secs(self.shared.settings.recovery_s);
        self.within(limit, what, holds).await
    }

    async fn within(
        &mut self,
        limit: Duration,
        what: &str,
        holds: impl Fn(&Run) -> bool,
    ) -> Result<(), Failure> {
        let end = self.shared.recorder.now() + limit;
        while !holds(self) {
            if self.shared.recorder.now() >= end {
                let placement = format!("{:?}", *lock(&self.shared.placement));
                return Err(failure!(
                    "volumes_stuck: not within {limit:?}: {what}\n{placement}"
                ));
            }
            self.tick().await;
        }
        Ok(())
    }

    async fn until_healthy(&mut self) -> Result<(), Failure> {
        let is_healthy = |run: &Run| lock(&run.shared.placement).is_healthy();
        self.until("three current replicas", is_healthy).await
    }

    async fn until_idle(&mut self) -> Result<(), Failure> {
        let leaked = |run: &Run| {
            let mut tasks = run.machines.iter().flat_map(Machine::tasks);
            tasks.find(|(_, count)| *count > IDLE_TASKS_MAX)
        };
        let idle = self.until("tasks end", |run| leaked(run).is_none()).await;
        idle.map_err(|_| failure!("resources_leak: the tasks {:?}", leaked(self)))
    }

    /// Reads the volume through a new device, and waits until each replica's file has that image.
    async fn check_replicas(&mut self, volume: usize) -> Result<Vec<u8>, Failure> {
        let shared = Arc::clone(&self.shared);
        let machine = self.machine_for(volume).ok_or("no replica is left")?;
        let image = {
            let reading = pin!(writer::read_volume(&shared, machine, volume));
            let waiting = pin!(self.until("the last read", |_| false));
            match select(reading, waiting).await {
                Either::Left((image, _)) => image?,
                Either::Right((timeout, _)) => return timeout.map(|()| Vec::new()),
            }
        };
        let holders = lock(&shared.placement).machines_of(volume);
        let generation = lock(&shared.checks).volumes[volume].generation;
        self.until("all replicas apply the last attach", |_| {
            lock(&shared.placement).find(volume, |replica| replica.generation == generation)
                == holders
        })
        .await?;
        // Only the scrub finds a corrupt block that nobody reads, and it may just have passed it.
        let bytes = (self.volumes * image.len()) as u64;
        let round_s = bytes / shared.plan.knobs.stream_scrub_bytes_per_s.max(1);
        let limit = Duration::from_secs(shared.settings.recovery_s + 2 * round_s);
        for holder in holders {
            let what = format!("the file on {} has all blocks", host_name(holder));
            self.within(limit, &what, |_| {
                check::has_image(&shared, holder, volume, &image)
            })
            .await?;
        }
        self.until_healthy().await?;
        Ok(image)
    }

    /// Only the third replica of the only volume stays intact. Returns the corrupt machine.
    async fn rebuild_from_corrupt_leader(&mut self) -> Result<Option<usize>, Failure> {
        let leader = lock(&self.shared.placement)
            .find(0, |replica| replica.is_leader)
            .pop();
        let mut others = lock(&self.shared.placement).machines_of(0);
        others.retain(|machine| Some(*machine) != leader);
        if let Some((leader, lost)) = leader.zip(one_of(&others, &mut self.rng)) {
            let mut rng = simdisk::Rng::new(self.rng.random());
            for _ in 0..3 {
                simdisk::disk(&host_name(leader)).flip_bit("volume/image", &mut rng);
            }
            self.wipe(lost);
            self.until_healthy().await?;
            self.check_replicas(0).await?;
        }
        Ok(leader)
    }

    /// Promotes a replica that lags behind the writer on its machine. Flushed writes may be lost,
    /// but the device must then fail, and its successor must still find a prefix of them.
    async fn promote_stale(&mut self, last: usize) -> Result<(), Failure> {
        let shared = Arc::clone(&self.shared);
        let generation = lock(&shared.checks).next_generation(0);
        self.writers
            .push(Writer::start(&shared, last, 0, generation));
        self.until("the last replica applies an attach", |_| {
            let placement = lock(&shared.placement);
            placement
                .find(0, |replica| replica.generation == generation)
                .contains(&last)
        })
        .await?;
        let lag = Duration::from_millis(self.rng.random_range(0..4_000));
        let end = shared.recorder.now() + lag + TICK;
        simdisk::disk(&host_name(last)).stall_until(Stall::Everything, end.as_nanos() as u64);
        sleep(lag).await;
        self.machines[last].kill();
        lock(&shared.checks).volumes[0].may_lose_writes = true;
        self.promote(last).await?;
        self.writers.iter().for_each(Writer::stop);
        self.until("the writer ends", |run| run.writers.is_empty())
            .await?;
        lock(&shared.checks).volumes[0].accept_loss();
        Ok(())
    }

    /// Destroys the other two replicas of the only volume.
    async fn promote(&mut self, last: usize) -> Result<(), Failure> {
        let holders = lock(&self.shared.placement).machines_of(0);
        for machine in holders.into_iter().filter(|machine| *machine != last) {
            self.wipe(machine);
        }
        self.shared.recorder.volume_lost(group_id(0));
        lock(&self.shared.placement).promote(0);
        self.until_healthy().await?;
        self.shared
            .recorder
            .sometimes("a volume's last replica was promoted");
        Ok(())
    }
}

fn one_of<T: Copy>(choices: &[T], rng: &mut Salted) -> Option<T> {
    (!choices.is_empty()).then(|| choices[rng.random_range(0..choices.len())])
}
