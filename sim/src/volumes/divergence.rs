//! A disk is restored from a snapshot while the only other replica with the latest writes is off.
//!
//! The volume then loses flushed writes, which no model of it allows. So this ends a run, and has
//! its own rule: the intact replica must keep those writes, and no replica may mix both histories.

use super::disks::DiskSnapshot;
use super::machine::{DEVICE_PORT, address};
use super::{BLOCK, Run, Shared, group_id, host_name};
use crate::cluster::operator::NoJournal;
use crate::env::net::Owner;
use base::sync::lock;
use base::types::{GroupId, NodeId, Term};
use cluster_types::storage::ReplicaState;
use device::{Config, Device, Limits};
use futures::future::{Either, select};
use rand::RngExt;
use rand::seq::SliceRandom;
use rt::Net;
use scenarios::{Failure, failure};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use workloads::blocks::BLOCK_BYTES;

/// The bytes that the two histories write, each to a region of its own.
const LOST: u8 = 0x10;
const CURRENT: u8 = 0x20;

impl Run {
    pub(super) async fn diverge(&mut self) -> Result<(), Failure> {
        let shared = Arc::clone(&self.shared);
        let group = group_id(0);
        let mut holders = lock(&shared.placement).machines_of(0);
        holders.shuffle(&mut self.rng);
        let [intact, restored, lagging] = holders[..] else {
            return Err("the volume does not have three replicas".into());
        };

        let snapshot = DiskSnapshot::take(restored);
        self.switch_off(lagging);
        let flushes = self.rng.random_range(1..5);
        self.write_marker(intact, 0, LOST, flushes).await?;
        let lost_term = self.term_on(intact).await?;

        self.switch_off(intact);
        self.switch_off(restored);
        snapshot.restore();
        let node_of = |machine| lock(&shared.placement).node_of(machine).unwrap_or_default();
        shared.recorder.forget_votes(node_of(restored));
        (shared.recorder).rebuilt(group, NodeId(0), vec![node_of(intact)]);
        self.machines[restored].down_until = Duration::ZERO;
        self.machines[lagging].down_until = Duration::ZERO;

        // With a later term, the intact replica would be elected, and the others would be kept.
        // Many writes trim the log, and with equal terms Raft sees no conflict either.
        for machine in [restored, lagging].into_iter().cycle() {
            let flushes = 1 << self.rng.random_range(0..7);
            self.write_marker(machine, 1, CURRENT, flushes).await?;
            if self.term_on(machine).await? >= lost_term {
                break;
            }
            self.cut_power(machine); // If it leads, the next leader has a later term.
        }

        lock(&shared.placement).rolled_back = Some(intact);
        lock(&shared.placement).preferred = Some(intact);
        self.machines[intact].down_until = Duration::ZERO;
        let has_left = |run: &Run| lock(&run.shared.placement).rolled_back.is_none();
        self.until("the intact replica leaves its group", has_left)
            .await?;
        // Within one term, the managers ignore a leader until it has passed the lost history.
        self.write_marker(lagging, 1, CURRENT, 16).await?;

        let kept = |run: &Run| {
            let placement = lock(&run.shared.placement);
            let mut replicas = placement.replicas_of(intact).iter();
            let kept = replicas.find(|replica| replica.diverged_from == Some(group));
            kept.map(|replica| replica.group)
        };
        let is_kept = |run: &Run| kept(run).is_some();
        self.until("the intact replica is kept", is_kept).await?;
        let kept = kept(self).expect("it was just reported");
        self.until_healthy().await?;

        self.expect_only(intact, kept, LOST).await?;
        for machine in holders {
            self.expect_only(machine, group, CURRENT).await?;
        }
        shared.recorder.sometimes("a diverged replica was kept");
        Ok(())
    }

    fn switch_off(&mut self, machine: usize) {
        self.cut_power(machine);
        self.machines[machine].down_until = Duration::MAX;
    }

    /// The term of the replica on `machine`, once that has applied the last attach.
    async fn term_on(&mut self, machine: usize) -> Result<Term, Failure> {
        let generation = lock(&self.shared.checks).volumes[0].generation;
        let term = |run: &Run| {
            let placement = lock(&run.shared.placement);
            let replica = placement.replicas_of(machine).first()?;
            let is_recent =
                replica.generation == generation && replica.state == ReplicaState::Current;
            is_recent.then_some(replica.term)
        };
        self.until("the attach is reported", |run| term(run).is_some())
            .await?;
        Ok(term(self).expect("it was just reported"))
    }

    async fn write_marker(
        &mut self,
        machine: usize,
        region: usize,
        marker: u8,
        flushes: u32,
    ) -> Result<(), Failure> {
        let shared = Arc::clone(&self.shared);
        self.supervised(async {
            let device = attach(&shared, machine, group_id(0)).await?;
            for _ in 0..flushes {
                let data = vec![marker; BLOCK_BYTES];
                device
                    .write(offset_of(&shared, region), data.into())
                    .await?;
                device.flush().await?;
            }
            device.detach().await
        })
        .await
    }

    async fn expect_only(
        &mut self,
        machine: usize,
        group: GroupId,
        expected: u8,
    ) -> Result<(), Failure> {
        let shared = Arc::clone(&self.shared);
        let reading = async {
            let device = attach(&shared, machine, group).await?;
            let mut found = Vec::new();
            for (region, marker) in [LOST, CURRENT].into_iter().enumerate() {
                let data = device.read(offset_of(&shared, region), BLOCK_BYTES).await?;
                found.extend((data == [marker; BLOCK_BYTES][..]).then_some(marker));
            }
            device.detach().await.map(|()| found)
        };

        let found = self.supervised(reading).await?;
        if found != [expected] {
            let host = host_name(machine);
            return Err(failure!(
                BlockHistory,
                "histories_mixed: {group} on {host} has {found:?}, and not only {expected}"
            ));
        }
        Ok(())
    }

    /// Restarts processes and relays orders while a device works.
    async fn supervised<T>(
        &mut self,
        work: impl Future<Output = Result<T, device::Error>>,
    ) -> Result<T, Failure> {
        let waiting = pin!(self.until("a device ends", |_| false));
        match select(pin!(work), waiting).await {
            Either::Left((result, _)) => result.map_err(|error| failure!("device_error: {error}")),
            Either::Right((timeout, _)) => Err(timeout.expect_err("its condition never holds")),
        }
    }
}

fn offset_of(shared: &Shared, region: usize) -> u64 {
    shared.regions[region] * BLOCK
}

async fn attach(shared: &Shared, machine: usize, group: GroupId) -> Result<Device, device::Error> {
    let name = host_name(machine);
    let mut env = shared.world.env(&name, NoJournal);
    env.net = Net::new(shared.world.network.driver_of(&name, Owner::Device));

    let generation = lock(&shared.checks).next_generation(0);
    let config = Config {
        net: env.net.clone(),
        address: address(machine, DEVICE_PORT),
        group,
        generation,
        size_bytes: shared.size_bytes,
        limits: Limits::default(),
    };
    Device::attach(&env, config).await
}
