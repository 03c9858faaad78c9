//! The workload of one device: it checks the image that it finds, then writes and reads at once.

use super::check::Model;
use super::machine::{CONTROL_PORT, DEVICE_PORT, address};
use super::slow_net::SlowNet;
use super::{BLOCK, REGION_BLOCKS, Shared, group_id, host_name};
use crate::cluster::operator::NoJournal;
use crate::env::net::Owner;
use crate::env::task::{JoinHandle, spawn};
use crate::planted::VolumeBug;
use crate::trace::Level;
use base::sync::lock;
use bytes::Bytes;
use device::{Config, Device, Error, Lease, Limits};
use madsim::time::sleep;
use rand::RngExt;
use rt::{Env, Net};
use scenarios::{Failure, failure};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use storage::control::{read_blocks, take_snapshots};
use workloads::blocks::{self, BLOCK_BYTES, Mark, Stamp};
use workloads::salt::Salted;
use workloads::sampling::whole_number;

/// Dropping it kills the device.
pub(super) struct Writer {
    pub(super) machine: usize,
    pub(super) volume: usize,
    pub(super) generation: u64,
    shared: Arc<Shared>,
    must_stop: Arc<AtomicBool>,
    task: JoinHandle<()>,
}

impl Writer {
    pub(super) fn start(
        shared: &Arc<Shared>,
        machine: usize,
        volume: usize,
        generation: u64,
    ) -> Self {
        let must_stop = Arc::new(AtomicBool::new(false));
        Writer {
            machine,
            volume,
            generation,
            shared: Arc::clone(shared),
            must_stop: Arc::clone(&must_stop),
            task: spawn(run(
                Arc::clone(shared),
                machine,
                volume,
                generation,
                must_stop,
            )),
        }
    }

    pub(super) fn is_running(&self) -> bool {
        !self.task.is_finished()
    }

    /// Whether it has the latest generation, and its machine still has a replica.
    pub(super) fn is_current(&self) -> bool {
        let holders = lock(&self.shared.placement).machines_of(self.volume);
        let latest = lock(&self.shared.checks).volumes[self.volume].generation;
        self.generation == latest && holders.contains(&self.machine)
    }

    /// Lets it detach.
    pub(super) fn stop(&self) {
        self.must_stop.store(true, Ordering::Relaxed);
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Attaches the volume, and returns its regions.
pub(super) async fn read_volume(
    shared: &Arc<Shared>,
    machine: usize,
    volume: usize,
) -> Result<Vec<u8>, Failure> {
    let generation = lock(&shared.checks).next_generation(volume);
    let mount = Mount::attach(shared, machine, volume, generation).await?;
    let image = mount.read_all().await?;
    mount.device.detach().await.map_err(End::Device)?;
    Ok(image)
}

async fn run(
    shared: Arc<Shared>,
    machine: usize,
    volume: usize,
    generation: u64,
    must_stop: Arc<AtomicBool>,
) {
    let result = match Mount::attach(&shared, machine, volume, generation).await {
        Ok(mount) => mount.run(&must_stop).await,
        Err(end) => Err(end),
    };
    let text = format!(
        "{}: generation {generation} ends: {result:?}",
        group_id(volume)
    );
    shared.recorder.log(&host_name(machine), Level::Story, text);
    let checks = lock(&shared.checks);
    let model = &checks.volumes[volume];
    let has_rival = model.generation > generation || model.contested.contains(&generation);
    match result {
        Ok(()) => {}
        Err(End::Device(Error::Fenced)) if has_rival => {
            shared.recorder.sometimes("a volume's writer was fenced");
        }
        Err(End::Device(Error::WritesLost)) if model.may_lose_writes => {
            shared.recorder.sometimes("a device noticed lost writes");
        }
        Err(end) => shared.recorder.fail(end),
    }
}

/// Why a writer ends without a detach.
#[derive(Debug)]
enum End {
    Device(Error),
    Violation(Failure),
}

impl From<Error> for End {
    fn from(error: Error) -> Self {
        End::Device(error)
    }
}

impl From<End> for Failure {
    fn from(end: End) -> Self {
        match end {
            End::Device(error) => failure!("device_error: {error}"),
            End::Violation(failure) => failure,
        }
    }
}

struct Mount {
    shared: Arc<Shared>,
    env: Env,
    machine: usize,
    volume: usize,
    device: Device,
    writer: blocks::Writer,
    /// The beginning of the last flush that has succeeded.
    flushed: Mutex<Mark>,
}

impl Mount {
    async fn attach(
        shared: &Arc<Shared>,
        machine: usize,
        volume: usize,
        generation: u64,
    ) -> Result<Mount, End> {
        let name = host_name(machine);
        let mut env = shared.world.env(&name, NoJournal);
        env.net = Net::new(shared.world.network.driver_of(&name, Owner::Device));
        let mut rng = Salted::new(&env.rngs, "limits");
        let mut config = Config {
            net: env.net.clone(),
            address: address(machine, DEVICE_PORT),
            group: group_id(volume),
            generation,
            size_bytes: shared.size_bytes,
            limits: Limits {
                lease: Duration::from_millis(
                    whole_number(&shared.settings.lease_ms, &mut rng).into(),
                ),
                linger: Duration::from_millis(rng.random_range(1..100)),
                batch_bytes: BLOCK_BYTES << rng.random_range(0..4_u32),
                batches_in_flight: rng.random_range(1..=8),
                buffer_bytes: BLOCK_BYTES << rng.random_range(2..7_u32),
            },
        };
        if rng.random_bool(0.5) {
            config.net = Net::new(SlowNet {
                inner: env.net.clone(),
                shared: Arc::clone(shared),
                volume,
                generation,
                lease: config.limits.lease,
                rng: Arc::new(Mutex::new(rng)),
            });
        }
        let device = Device::attach(&env, config).await?;
        let mut checks = lock(&shared.checks);
        let model = &mut checks.volumes[volume];
        let writer = model
            .attached(&device, generation)
            .map_err(End::Violation)?;
        let mount = Mount {
            shared: Arc::clone(shared),
            env,
            machine,
            volume,
            device,
            writer,
            flushed: Mutex::new(model.history.begin(writer)),
        };
        mount.log(
            Level::Story,
            &format!("attaches in generation {generation}"),
        );
        Ok(mount)
    }

    async fn run(&self, must_stop: &AtomicBool) -> Result<(), End> {
        tokio::select! {
            biased; // The lease is checked before anything is done under it.
            result = self.watch_lease() => result?,
            result = self.write_until(must_stop) => result?,
            result = self.keep_reading() => result?,
        }
        let mark = self.begin();
        self.device.detach().await?;
        self.judge(|history| history.flushed(mark))
    }

    async fn watch_lease(&self) -> Result<(), End> {
        let ignores_expiry = VolumeBug::IgnoredExpiry.is_in(&self.shared.plan);
        let mut lease = self.device.lease();
        loop {
            self.model(|model| model.check_leases(ignores_expiry))
                .map_err(End::Violation)?;
            lease.changed().await.map_err(|_| Error::Closed)?;
            let current = *lease.borrow_and_update();
            self.log(Level::Story, &format!("lease: {current:?}"));
            if current == Lease::Expired {
                self.shared.recorder.sometimes("a volume's lease expired");
            }
        }
    }

    /// Ignores the lease, as a kernel does when it writes back dirty pages.
    async fn write_until(&self, must_stop: &AtomicBool) -> Result<(), End> {
        self.read_all().await?;
        let mut rng = Salted::new(&self.env.rngs, "writes");
        let mut unflushed = BTreeSet::new();
        while !must_stop.load(Ordering::Relaxed) {
            let (first, blocks) = self.draw_range(&mut rng);
            let kind = rng.random_range(0..200_u32);
            match kind {
                0 => self.discard(0, self.shared.size_bytes / BLOCK).await?,
                1..3 => {
                    let size_bytes = self.device.size_bytes() + BLOCK;
                    self.device.grow(size_bytes).await?;
                    // A successor that has attached before need not know the size yet.
                    if self.has_lease() {
                        self.model(|model| model.size_bytes = model.size_bytes.max(size_bytes));
                    }
                }
                3..6 => {
                    self.device.mark_formatted().await?;
                    self.model(|model| model.is_formatted = true);
                }
                6..20 => self.discard(first, blocks).await?,
                20..70 => self.flush(std::mem::take(&mut unflushed)).await?,
                _ => {
                    let data = self.write(first, blocks, &mut rng).await?;
                    unflushed.extend(Stamp::find_all(&data));
                }
            }
            if rng.random_bool(0.6) {
                sleep(self.draw_pause(&mut rng)).await;
            }
        }
        Ok(())
    }

    async fn write(&self, first: u64, blocks: u64, rng: &mut Salted) -> Result<Bytes, End> {
        self.log(
            Level::Detail,
            &format!("writes {first}+{blocks} at {:?}", self.begin()),
        );
        let data = Bytes::from(self.model(|model| model.history.write(self.writer, first, blocks)));
        self.device.write(first * BLOCK, data.clone()).await?;
        self.model(|model| model.history.written(self.writer));
        if rng.random_bool(0.05) {
            // The model has only whole blocks. Writing a part again must change nothing.
            let start = rng.random_range(0..data.len());
            let part = data.slice(start..rng.random_range(start..=data.len()));
            self.device
                .write(first * BLOCK + start as u64, part)
                .await?;
        }
        Ok(data)
    }

    async fn discard(&self, first: u64, blocks: u64) -> Result<(), End> {
        self.log(Level::Detail, &format!("discards {first}+{blocks}"));
        self.model(|model| model.history.discard(self.writer, first, blocks));
        if !VolumeBug::SkippedDiscard.is_in(&self.shared.plan) {
            self.device.discard(first * BLOCK, blocks * BLOCK).await?;
        }
        self.model(|model| model.history.written(self.writer));
        Ok(())
    }

    async fn flush(&self, stamps: BTreeSet<Stamp>) -> Result<(), End> {
        let (shared, mark) = (&self.shared, self.begin());
        if !VolumeBug::SkippedFlush.is_in(&shared.plan) {
            self.device.flush().await?;
        }
        self.log(Level::Detail, &format!("has flushed {mark:?}"));
        if self.model(|model| model.may_lose_writes) {
            return Ok(()); // A promoted replica is the only voter at first.
        }
        *lock(&self.flushed) = mark;
        lock(&shared.checks)
            .flushed(&stamps)
            .map_err(End::Violation)?;
        if !stamps.is_empty() && !lock(&shared.placement).rebuilding(self.volume).is_empty() {
            shared
                .recorder
                .sometimes("a volume was flushed during a rebuild");
        }
        self.judge(|history| history.flushed(mark))
    }

    async fn keep_reading(&self) -> Result<(), End> {
        let mut rng = Salted::new(&self.env.rngs, "reads");
        loop {
            sleep(self.draw_pause(&mut rng)).await;
            let (first, blocks) = self.draw_range(&mut rng);
            if rng.random_bool(self.shared.settings.image_copies) {
                self.check_copy(&mut rng).await?;
            } else {
                self.read(first, blocks).await?;
            }
        }
    }

    async fn read_all(&self) -> Result<Vec<u8>, End> {
        let mut image = Vec::new();
        for first in &self.shared.regions {
            image.extend_from_slice(&self.read(*first, REGION_BLOCKS).await?);
        }
        Ok(image)
    }

    async fn read(&self, first: u64, blocks: u64) -> Result<Bytes, End> {
        let (mark, len) = (self.begin(), (blocks * BLOCK) as usize);
        let data = self.device.read(first * BLOCK, len).await?;
        assert_eq!(data.len(), len);
        self.judge(|history| history.read(mark, first, &data))?;
        Ok(data)
    }

    /// A copy for a backup is the volume at one moment, and has all that was flushed before.
    async fn check_copy(&self, rng: &mut Salted) -> Result<(), End> {
        let mark = *lock(&self.flushed);
        let copy = self.copy_image(rng).await;
        let is_durable = self.model(|model| !model.may_lose_writes);
        // Without the lease, it may have the writes of a successor.
        let Some(image) = copy.filter(|_| is_durable && self.has_lease()) else {
            return Ok(());
        };
        self.shared
            .recorder
            .sometimes("a volume's image was copied");
        let firsts = self.shared.regions.iter().copied();
        let regions = firsts.zip(image.chunks((REGION_BLOCKS * BLOCK) as usize));
        self.judge(|history| history.copied(mark, regions))
    }

    /// Reads a snapshot slowly, so that writes overtake the reader.
    async fn copy_image(&self, rng: &mut Salted) -> Option<Vec<u8>> {
        let (control, groups) = (address(self.machine, CONTROL_PORT), [group_id(self.volume)]);
        let mut stream = self.env.net.connect(&control).await.ok()?;
        let snapshot = take_snapshots(&mut stream, &groups).await.ok()?[0];

        let mut image = Vec::new();
        for first in &self.shared.regions {
            sleep(self.draw_pause(rng)).await;
            let reading = read_blocks(&mut stream, snapshot.id, *first..first + REGION_BLOCKS);
            image.extend_from_slice(&reading.await.ok()?);
        }
        Some(image)
    }

    /// The first block and the number of blocks.
    fn draw_range(&self, rng: &mut Salted) -> (u64, u64) {
        let region = self.shared.regions[rng.random_range(0..self.shared.regions.len())];
        let start = rng.random_range(0..REGION_BLOCKS);
        (
            region + start,
            rng.random_range(1..=3_u64).min(REGION_BLOCKS - start),
        )
    }

    fn draw_pause(&self, rng: &mut Salted) -> Duration {
        let pause_ms = whole_number(&self.shared.plan.scenario.workload.pause_ms, rng);
        Duration::from_millis(pause_ms.into())
    }

    fn model<T>(&self, work: impl FnOnce(&mut Model) -> T) -> T {
        work(&mut lock(&self.shared.checks).volumes[self.volume])
    }

    fn has_lease(&self) -> bool {
        *self.device.lease().borrow() == Lease::Held
    }

    fn begin(&self) -> Mark {
        self.model(|model| model.history.begin(self.writer))
    }

    fn judge(
        &self,
        rule: impl FnOnce(&mut blocks::History) -> Result<(), String>,
    ) -> Result<(), End> {
        lock(&self.shared.checks).operations += 1;
        let group = group_id(self.volume);
        self.model(|model| rule(&mut model.history))
            .map_err(|text| {
                End::Violation(failure!(BlockHistory, "block_history: {group}: {text}"))
            })
    }

    fn log(&self, level: Level, text: &str) {
        let text = format!("{}: {:?} {text}", group_id(self.volume), self.writer);
        self.shared
            .recorder
            .log(&host_name(self.machine), level, text);
    }
}
