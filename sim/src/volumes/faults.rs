//! Draws and injects faults. Any number may overlap, but only one machine at a time loses data.

use super::machine::DISK_BYTES;
use super::writer::Writer;
use super::{Run, group_id, host_name, one_of};
use crate::trace::Level;
use base::sync::lock;
use rand::RngExt;
use scenarios::VolumeFault;
use simdisk::{CrashMode, Fault, OpKind, Rule, Stall};
use std::sync::Arc;
use std::time::Duration;
use workloads::sampling::seconds;

/// The chance of a further fault in each tick of a rebuild.
const REBUILD_FAULT_CHANCE: f64 = 0.03;

#[derive(Clone, Copy)]
struct Active {
    kind: VolumeFault,
    machine: usize,
    until: Duration,
}

pub(super) struct Faults {
    enabled: Vec<VolumeFault>,
    /// The machine whose files may be corrupt. Then no other one loses its disk.
    pub(super) corrupt: Option<usize>,
    active: Vec<Active>,
    next_at: Duration,
}

impl Faults {
    pub(super) fn new(run: &mut Run) -> Self {
        let mut enabled = run.shared.settings.faults.clone();
        enabled.retain(|_| run.rng.random_bool(0.5));
        let machine = run.rng.random_range(0..run.machines.len());
        Faults {
            corrupt: enabled.contains(&VolumeFault::Corrupt).then_some(machine),
            enabled,
            active: Vec::new(),
            next_at: run
                .shared
                .plan
                .duration
                .mul_f64(run.rng.random::<f64>() / 3.0),
        }
    }

    pub(super) fn tick(&mut self, run: &mut Run) {
        let shared = Arc::clone(&run.shared);
        let now = shared.recorder.now();
        for ended in self.active.extract_if(.., |fault| fault.until <= now) {
            repair(run, ended);
        }
        let volume = run.rng.random_range(0..run.volumes);
        let mut targets = lock(&shared.placement).rebuilding(volume);
        let is_rebuilding = !targets.is_empty();
        if now < self.next_at && !(is_rebuilding && run.rng.random_bool(REBUILD_FAULT_CHANCE)) {
            return;
        }
        if is_rebuilding {
            targets.extend(lock(&shared.placement).find(volume, |replica| replica.is_leader));
        }
        targets.push(run.rng.random_range(0..run.machines.len()));
        let kind = one_of(&self.enabled, &mut run.rng);
        let Some((kind, mut machine)) = kind.zip(one_of(&targets, &mut run.rng)) else {
            return;
        };
        match kind {
            VolumeFault::Wipe | VolumeFault::Corrupt => machine = self.corrupt.unwrap_or(machine),
            VolumeFault::Failover | VolumeFault::Handover | VolumeFault::DeviceCrash => {
                machine = run
                    .writer_of(volume)
                    .map_or(machine, |at| run.writers[at].machine);
            }
            _ => {}
        }
        let until = now + seconds(&shared.settings.fault_s, run.rng.random());
        let fault = Active {
            kind,
            machine,
            until,
        };
        if inject(run, fault, volume).is_none() {
            return;
        }
        let text = format!("FAULT {kind:?} ({}) until {until:.2?}", group_id(volume));
        shared.recorder.log(&host_name(machine), Level::Story, text);
        shared.recorder.count_fault();
        if is_rebuilding {
            shared
                .recorder
                .sometimes("a fault hit a volume during a rebuild");
        }
        self.active.push(fault);
        self.next_at = now + seconds(&shared.settings.fault_interval_s, run.rng.random());
    }

    pub(super) fn end(&mut self, run: &mut Run) {
        run.shared
            .recorder
            .log("storm", Level::Story, "the faults end");
        for fault in self.active.drain(..) {
            repair(run, fault);
        }
        for machine in &mut run.machines {
            machine.down_until = Duration::ZERO;
        }
    }
}

/// None if the fault is not possible now.
fn inject(run: &mut Run, fault: Active, volume: usize) -> Option<()> {
    let Active {
        kind,
        machine,
        until,
    } = fault;
    let (shared, name) = (Arc::clone(&run.shared), host_name(machine));
    let (disk, network) = (simdisk::disk(&name), &shared.world.network);
    match kind {
        VolumeFault::Kill => run.machines[machine].kill(),
        VolumeFault::Restart => run.machines[machine].terminate(),
        VolumeFault::Pause => run.machines[machine].set_paused(true),
        VolumeFault::PowerLoss => run.cut_power(machine),
        // One stays down, so the others must have all flushed writes.
        VolumeFault::PowerLossOfAll => (0..run.machines.len()).for_each(|each| run.cut_power(each)),
        VolumeFault::PowerLossInCall => {
            let calls = [
                (Some(OpKind::Write), ""),
                (Some(OpKind::Sync), ""),
                (Some(OpKind::Name), ""),
                (None, "volume/"),
            ];
            let (kind, path) = one_of(&calls, &mut run.rng)?;
            disk.inject(Rule {
                kind,
                path: path.to_owned(),
                fault: Fault::Crash(one_of(&CrashMode::ALL, &mut run.rng)?),
                chance_ppm: 100_000,
                times: 1,
            });
        }
        VolumeFault::Wipe => {
            lock(&shared.placement).survives_loss().then_some(())?;
            run.wipe(machine);
        }
        VolumeFault::Isolate => network.isolate(&name),
        VolumeFault::CutLink => {
            let other =
                (machine + run.rng.random_range(1..run.machines.len())) % run.machines.len();
            network.block(&name, &host_name(other));
        }
        VolumeFault::DiskFull => {
            let used = disk.capacity() - disk.free_bytes();
            disk.set_capacity(used + one_of(&[0_u64, 32 << 10, 1 << 20], &mut run.rng)?);
        }
        VolumeFault::DiskStall => {
            let calls = one_of(&[Stall::Everything, Stall::Syncs], &mut run.rng)?;
            disk.stall_until(calls, until.as_nanos() as u64);
        }
        VolumeFault::DiskError => {
            let call = one_of(&[OpKind::Write, OpKind::Sync], &mut run.rng)?;
            disk.inject(Rule::once(
                call,
                one_of(&["", "volume/"], &mut run.rng)?,
                Fault::Eio,
            ));
        }
        VolumeFault::Corrupt => {
            let file = one_of(&["image", "image", "checksums", "state"], &mut run.rng)?;
            let path = format!("{}/volume/{file}", group_id(volume).0);
            let mut rng = simdisk::Rng::new(run.rng.random());
            let text = if run.rng.random_bool(0.7) {
                format!("{:?}", disk.flip_bit(&path, &mut rng)?)
            } else {
                format!(
                    "bad sector {:?}",
                    disk.make_page_unreadable(&path, &mut rng)?
                )
            };
            shared.recorder.log(&name, Level::Story, text);
            shared
                .recorder
                .sometimes("a volume's replica was corrupted");
        }
        VolumeFault::Move => {
            lock(&shared.placement)
                .move_replica(volume, machine, &mut run.rng)
                .then_some(())?;
        }
        VolumeFault::Handover => run.writers[run.writer_of(volume)?].stop(),
        VolumeFault::Failover => {
            if run.rng.random_bool(0.5) {
                network.isolate(&name);
            }
            run.fail_over(volume);
        }
        VolumeFault::DeviceCrash => {
            let at = run.writer_of(volume)?;
            let generation = run.writers.remove(at).generation;
            run.writers
                .push(Writer::start(&shared, machine, volume, generation));
        }
        VolumeFault::Rival => {
            let latest = run.writers[run.writer_of(volume)?].generation;
            let generation = latest - run.rng.random_range(0..=1_u64);
            let rival = Writer::start(&shared, run.machine_for(volume)?, volume, generation);
            lock(&shared.checks).volumes[volume]
                .contested
                .insert(generation);
            run.writers.push(rival);
        }
    }
    if matches!(
        kind,
        VolumeFault::Kill | VolumeFault::PowerLoss | VolumeFault::PowerLossOfAll
    ) {
        run.machines[machine].down_until = until;
    }
    Some(())
}

fn repair(run: &Run, fault: Active) {
    let name = host_name(fault.machine);
    let disk = simdisk::disk(&name);
    match fault.kind {
        VolumeFault::Pause => run.machines[fault.machine].set_paused(false),
        VolumeFault::PowerLossInCall | VolumeFault::DiskError => disk.clear_faults(),
        VolumeFault::DiskFull => disk.set_capacity(DISK_BYTES),
        VolumeFault::Isolate | VolumeFault::CutLink | VolumeFault::Failover => {
            run.shared.world.network.rejoin(&name);
        }
        _ => {}
    }
}
