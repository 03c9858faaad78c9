//! Floating IPs, and the choice of their holders.
//!
//! The choice is part of the entry that changes a worker, so a failover needs no further round of
//! consensus. A healthy holder is never replaced: each move breaks the open connections.

use super::events::EventSubject;
use crate::records::Key;
use crate::{Command, Fleet};
use base::error::Refusal;
use base::records::{CommandResult, EntryContext, Refused, refuse};
use base::types::WorkerId;
use service::status::Availability;
use std::cmp::Reverse;
use std::net::{IpAddr, SocketAddr};
use worker_protocol::floating_ip::{
    AddressReport, AddressStatus, FLOATING_IPS_MAX, FloatingIp, FloatingIpPhase as Phase,
};

/// How well a worker suits as a holder, the worst first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fitness {
    Failed,
    /// Probes say that clients cannot use it. That may be wrong, so it is better than none.
    Unfit,
    ShuttingDown,
    Drained,
    Healthy,
}

impl Fleet {
    /// The addresses that workers learn of. A standby or fenced site holds none.
    pub fn enabled_floating_ips(&self) -> impl Iterator<Item = &FloatingIp> {
        let is_active = !self.view.is_suspended;
        self.floating_ips
            .values()
            .filter(move |ip| is_active && ip.is_enabled())
    }

    /// Whether `worker` is up, and has reported that it can hold the address.
    pub fn can_hold(&self, ip: &FloatingIp, worker: WorkerId) -> bool {
        self.fitness(ip, worker) > Fitness::Failed
    }

    /// Whether clients could also use `worker`, as far as probes tell.
    pub fn is_fit_to_hold(&self, ip: &FloatingIp, worker: WorkerId) -> bool {
        self.fitness(ip, worker) > Fitness::Unfit
    }

    /// Whether `worker` still serves an address that is moving to another one.
    pub fn is_handing_over_address(&self, worker: WorkerId) -> bool {
        self.enabled_floating_ips()
            .any(|ip| ip.is_leaving(worker) && self.is_fit_to_hold(ip, worker))
    }

    /// For a restored cluster.
    pub fn disable_floating_ips(&mut self) {
        for mut ip in Vec::from_iter(self.floating_ips.values().cloned()) {
            if ip.is_enabled() {
                ip.phase = Phase::Restored;
                self.store_floating_ip(ip);
            }
        }
    }

    /// For a site that takes over: its addresses may lead to the other one.
    pub fn reclaim_floating_ips(&mut self, at: EntryContext) {
        for mut ip in Vec::from_iter(self.floating_ips.values().cloned()) {
            if ip.is_enabled() {
                (ip.phase, ip.generation) = (Phase::Failover, at.index);
                self.store_floating_ip(ip);
            }
        }
    }

    pub(super) fn add_floating_ip(
        &mut self,
        new: FloatingIp,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let (address, host) = (new.address, new.host());
        for (id, details) in &self.worker_details {
            if details
                .address
                .parse::<SocketAddr>()
                .is_ok_and(|own| own.ip() == address)
            {
                let name = self.view.worker_name(*id);
                let message = format!("{address} is the address of {name}: choose an unused one");
                return refuse(Refusal::Conflict, message);
            }
        }
        match self.floating_ips.get(&address) {
            Some(ip) if ip.is_enabled() && ip.hook == new.hook => {
                return Ok(CommandResult::Nothing);
            }
            Some(ip) if ip.is_enabled() => {
                let message =
                    format!("floating IP {host} exists with another hook: remove it first");
                return refuse(Refusal::Conflict, message);
            }
            None if self.floating_ips.len() >= FLOATING_IPS_MAX => {
                let message =
                    format!("the cluster has {FLOATING_IPS_MAX} floating IPs: remove one first");
                return refuse(Refusal::Conflict, message);
            }
            _ => {}
        }
        self.store_floating_ip(new);
        let message = format!("floating IP {host} added");
        self.emit("floating_ip.added", EventSubject::default(), message, at);
        Ok(CommandResult::Nothing)
    }

    pub(super) fn remove_floating_ip(
        &mut self,
        address: IpAddr,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let Some(host) = self.floating_ips.get(&address).map(FloatingIp::host) else {
            let message =
                format!("there is no floating IP {address}: list them with `floating-ip ls`");
            return refuse(Refusal::NotFound, message);
        };
        self.floating_ips.remove(&address);
        self.mark_dirty(Key::FloatingIp(address));
        let message = format!("floating IP {host} removed");
        self.emit("floating_ip.removed", EventSubject::default(), message, at);
        Ok(CommandResult::Nothing)
    }

    pub(super) fn apply_address_report(
        &mut self,
        worker: WorkerId,
        report: &AddressReport,
        at: EntryContext,
    ) {
        let known = self.floating_ips.get(&report.address);
        let Some(mut ip) = known.filter(|ip| ip.is_enabled()).cloned() else {
            return;
        };
        ip.workers.insert(worker, report.status.clone());
        if (ip.holder, ip.generation) == (Some(worker), report.generation) {
            match report.status {
                AddressStatus::Holding if ip.phase != Phase::Active => {
                    ip.phase = Phase::Active;
                    let name = self.view.worker_name(worker);
                    let message = format!("worker {name} holds floating IP {}", ip.host());
                    self.emit("floating_ip.moved", worker, message, at);
                }
                AddressStatus::InUse if ip.phase == Phase::New => {
                    (ip.phase, ip.holder) = (Phase::Refused, None);
                }
                _ => {}
            }
        }
        self.store_floating_ip(ip);
    }

    /// Follows a command that has succeeded.
    pub(super) fn choose_holders(&mut self, command: &Command, at: EntryContext) {
        for mut ip in Vec::from_iter(self.floating_ips.values().cloned()) {
            ip.workers
                .retain(|id, _| self.view.workers.contains_key(id));
            ip.holder = ip.holder.filter(|id| ip.workers.contains_key(id));
            if let Command::WorkerRegister(registration) = command
                && ip.phase == Phase::Restored
                && let Some(worker) = self.worker(&registration.machine.name)
            {
                if worker.id != registration.worker_state.identity.worker {
                    // Another machine has taken the name.
                    ip.workers.remove(&worker.id);
                } else if ip.workers.contains_key(&worker.id) {
                    // A machine of the original cluster was adopted, so this is its successor.
                    (ip.phase, ip.generation) = (Phase::Failover, at.index);
                }
            }
            let current = ip
                .holder
                .map_or(Fitness::Failed, |id| self.fitness(&ip, id));
            if current < Fitness::Healthy
                && let Some(next) = self.best_holder(&ip)
                && self.fitness(&ip, next) > current
            {
                (ip.holder, ip.generation) = (Some(next), at.index);
                // A failed probe says nothing about the next holder.
                ip.is_reached = ip.is_reached.and(Some(true));
                ip.phase = match (ip.phase, current) {
                    (Phase::New, _) => Phase::New,
                    (Phase::Failover, _) | (_, Fitness::Failed | Fitness::Unfit) => Phase::Failover,
                    _ => Phase::Handover,
                };
            }
            self.store_floating_ip(ip);
        }
    }

    /// Among equally fit candidates, the one with the fewest addresses.
    fn best_holder(&self, ip: &FloatingIp) -> Option<WorkerId> {
        ip.candidates().min_by_key(|id| {
            let held = self
                .floating_ips
                .values()
                .filter(|other| other.holder == Some(*id));
            (Reverse(self.fitness(ip, *id)), held.count())
        })
    }

    fn fitness(&self, ip: &FloatingIp, id: WorkerId) -> Fitness {
        let Some(worker) = self.view.workers.get(&id) else {
            return Fitness::Failed;
        };
        let is_unable = matches!(ip.workers.get(&id), None | Some(AddressStatus::Unable(_)));
        if is_unable || worker.is_gone() {
            Fitness::Failed
        } else if !worker.fitness.serves_clients() {
            Fitness::Unfit
        } else if worker.shutdown_ms.is_some() {
            Fitness::ShuttingDown
        } else if worker.availability == Availability::Drain {
            Fitness::Drained
        } else {
            Fitness::Healthy
        }
    }

    pub(super) fn store_floating_ip(&mut self, ip: FloatingIp) {
        if self.floating_ips.get(&ip.address) != Some(&ip) {
            self.mark_dirty(Key::FloatingIp(ip.address));
            self.floating_ips.insert(ip.address, ip);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use scheduler::model::{Status, Worker};

    const ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 100));
    const ADD: Command = Command::FloatingIpAdd {
        dns_name: None,
        address: ADDRESS,
        hook: None,
    };

    /// Three workers, the first of which was chosen.
    fn fleet() -> Fleet {
        let mut fleet = Fleet::default();
        fleet
            .add_floating_ip(FloatingIp::new(ADDRESS, None), EntryContext::default())
            .unwrap();
        for number in 1..=3 {
            let (id, status) = (WorkerId(number), Status::Ready);
            fleet.view.workers.insert(
                id,
                Worker {
                    id,
                    status,
                    ..Worker::default()
                },
            );
            report(&mut fleet, number, AddressStatus::Ready);
        }
        fleet
    }

    fn report(fleet: &mut Fleet, worker: u64, status: AddressStatus) -> (Option<u64>, Phase) {
        let report = AddressReport {
            address: ADDRESS,
            generation: 0,
            status,
        };
        fleet.apply_address_report(WorkerId(worker), &report, EntryContext::default());
        change(fleet, worker, |_| ())
    }

    /// Returns the holder and the phase afterwards.
    fn change(fleet: &mut Fleet, worker: u64, edit: fn(&mut Worker)) -> (Option<u64>, Phase) {
        edit(fleet.view.workers.get_mut(&WorkerId(worker)).unwrap());
        fleet.choose_holders(&ADD, EntryContext::default());
        let ip = &fleet.floating_ips[&ADDRESS];
        (ip.holder.map(|id| id.0), ip.phase)
    }

    #[test]
    fn an_address_moves_only_to_a_fitter_worker() {
        let fleet = &mut fleet();
        report(fleet, 1, AddressStatus::Holding);
        let drained = change(fleet, 1, |worker| worker.availability = Availability::Drain);
        assert_eq!(drained, (Some(2), Phase::Handover));
        assert!(fleet.is_handing_over_address(WorkerId(1)));
        let lost = change(fleet, 2, |worker| worker.unreachable_ms = Some(1));
        assert_eq!(lost, (Some(3), Phase::Failover));
        assert_eq!(
            change(fleet, 2, |worker| worker.unreachable_ms = None),
            lost
        );
        let unable = AddressStatus::Unable("no proxy".to_owned());
        assert_eq!(report(fleet, 3, unable.clone()).0, Some(2));
        assert_eq!(report(fleet, 2, unable).0, Some(1), "the last resort");
    }

    #[test]
    fn workers_learn_of_no_address_that_belongs_to_others() {
        let [mut used, mut restored, mut standby] = [fleet(), fleet(), fleet()];
        report(&mut used, 1, AddressStatus::InUse);
        restored.disable_floating_ips();
        standby.view.is_suspended = true;
        for mut fleet in [used, restored, standby] {
            report(&mut fleet, 1, AddressStatus::Holding);
            assert_eq!(fleet.enabled_floating_ips().count(), 0);
        }
    }
}
