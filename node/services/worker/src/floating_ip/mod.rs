//! Holds the floating IPs that managers give to this worker. `decision` decides, and [`Addresses`]
//! changes the machine.

mod decision;

use crate::config::WorkerConfig;
use crate::manager_client::outbox::Outbox;
use crate::traffic::{Catalog, Local};
use base::sync::lock;
use base::types::WorkerId;
use decision::{Action, Decision};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use rt::net::BoxFuture;
use rt::{Clock, Instant};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use worker_protocol::floating_ip::{AddressStatus, FloatingIp, FloatingIpPhase, newest_generation};

/// The kernel removes an address that is not renewed for this time. So it outlasts a restart of the
/// worker, but disappears soon after a dead worker has been marked down and replaced.
pub const LIFETIME: Duration = Duration::from_secs(40);
/// How long a previous holder keeps its connections after a planned move.
pub const DRAIN_MAX: Duration = Duration::from_secs(15);
/// See [`Addresses::pause`].
pub const PAUSE_MAX: Duration = Duration::from_secs(3);
/// Pause after a test of a hook: if it has passed, and if it has failed.
const VERIFY_PAUSE: (Duration, Duration) = (Duration::from_secs(600), Duration::from_secs(20));

/// The error is a sentence for the operator.
pub type Outcome<'a, T> = BoxFuture<'a, Result<T, String>>;

/// The listen address and the advertised address of a worker that is behind 1:1 NAT.
#[derive(Clone, Copy)]
pub struct Nat(Option<(IpAddr, IpAddr)>);

impl Nat {
    pub(crate) fn of(config: &WorkerConfig) -> Self {
        let ip = |address: &str| address.parse().ok().map(|it: SocketAddr| it.ip());
        Nat(ip(&config.listen).zip(ip(&config.machine.address)))
    }

    /// Where clients reach the interface that has the address `own`.
    pub fn outside(self, own: IpAddr) -> IpAddr {
        match self.0 {
            Some((inside, outside)) if inside == own => outside,
            _ => own,
        }
    }
}

/// The addresses of a machine. Each method can be repeated.
pub trait Addresses: Send + Sync {
    /// Whether published ports would work at this address. Changes nothing.
    fn check<'a>(&'a self, ip: &'a FloatingIp) -> Outcome<'a, ()>;

    /// Whether the provider accepts the settings of the hook. Changes nothing, but may be slow.
    fn verify_hook<'a>(&'a self, ip: &'a FloatingIp) -> Outcome<'a, ()>;

    /// This machine's own address on the interface at which this one would arrive.
    fn own_address(&self, ip: &FloatingIp) -> Option<IpAddr>;

    /// Whether another host on the subnet responds at the address.
    fn probe<'a>(&'a self, ip: &'a FloatingIp) -> Outcome<'a, bool>;

    /// Adds the address for [`LIFETIME`] from now.
    fn add<'a>(&'a self, ip: &'a FloatingIp) -> Outcome<'a, ()>;

    /// Updates the neighbours' caches, or runs the hook.
    fn announce<'a>(&'a self, ip: &'a FloatingIp) -> Outcome<'a, ()>;

    /// Drops the SYNs of new connections, for [`PAUSE_MAX`] or until the address is removed.
    /// Clients repeat them and reach the next holder, while the move would have reset a connection.
    fn pause<'a>(&'a self, ip: &'a FloatingIp) -> Outcome<'a, ()>;

    /// For [`DRAIN_MAX`], passes the packets of connections that did not begin on this machine on
    /// to the host that has the address now.
    fn forward<'a>(&'a self, ip: &'a FloatingIp) -> Outcome<'a, ()>;

    /// Hides the address from neighbours until it is added again. Returns whether it has open
    /// connections.
    fn drain<'a>(&'a self, ip: &'a FloatingIp) -> Outcome<'a, bool>;

    /// Removes the address, if a worker has added it.
    fn remove<'a>(&'a self, ip: &'a FloatingIp) -> Outcome<'a, ()>;
}

/// This worker's id and the record of an address. None: the worker must give it up.
type Wanted = Option<(WorkerId, FloatingIp)>;

#[derive(Clone)]
pub(crate) struct FloatingIps {
    pub(crate) clock: Clock,
    pub(crate) addresses: Arc<dyn Addresses>,
    pub(crate) outbox: Arc<Outbox>,
    pub(crate) departure: watch::Sender<crate::traffic::departure::Reasons>,
    pub(crate) catalog: watch::Receiver<Catalog>,
    pub(crate) local: watch::Receiver<Local>,
    pub(crate) last_heartbeat: watch::Receiver<Instant>,
    /// The newest generation among the addresses that the leader has.
    pub(crate) leader_generation: watch::Receiver<u64>,
    /// The last known [`Addresses::own_address`] of the first floating IP, for probes. It stays if
    /// that interface goes down.
    pub(crate) public_address: watch::Sender<Option<IpAddr>>,
}

impl FloatingIps {
    /// Follows each address separately, so that a slow hook delays no other one.
    pub(crate) async fn run(self) {
        let (mut catalog, mut local) = (self.catalog.clone(), self.local.clone());
        let saved = catalog.borrow().floating_ips.clone();
        let mut followed: BTreeMap<IpAddr, watch::Sender<Wanted>> = BTreeMap::new();
        let mut running = FuturesUnordered::new();
        loop {
            let mut all = catalog.borrow_and_update().floating_ips.clone();
            let (_, own) = catalog.borrow().identity();
            if local.borrow_and_update().is_removed() {
                all.clear();
            }
            for ip in &all {
                followed.entry(ip.address).or_insert_with(|| {
                    let (sender, wanted) = watch::channel(None);
                    let old = saved.iter().find(|old| old.address == ip.address);
                    running.push(self.follow(ip.clone(), old.map(|old| old.generation), wanted));
                    sender
                });
            }
            for (address, sender) in &followed {
                let found = all.iter().find(|ip| ip.address == *address);
                let wanted = found.map(|ip| (own, ip.clone()));
                if *sender.borrow() != wanted {
                    sender.send_replace(wanted);
                }
            }
            let changed = tokio::select! {
                biased; // Actions follow from the newest state.
                changed = catalog.changed() => changed,
                changed = local.changed(), if !followed.is_empty() => changed,
                Some(address) = running.next() => {
                    followed.remove(&address);
                    Ok(())
                }
            };
            if changed.is_err() {
                return;
            }
        }
    }

    /// For a worker that stops with its proxy, after [`FloatingIps::run`] has ended.
    pub(crate) async fn release_all(&self) {
        let all = self.catalog.borrow().floating_ips.clone();
        for ip in &all {
            self.addresses.remove(ip).await.ok(); // Otherwise it expires.
        }
    }

    async fn follow(
        &self,
        ip: FloatingIp,
        saved_generation: Option<u64>,
        wanted: watch::Receiver<Wanted>,
    ) -> IpAddr {
        let verified = Mutex::new(Ok(()));
        let verifying = async {
            if ip.hook.is_none() {
                std::future::pending::<()>().await;
            }
            loop {
                let result = self.addresses.verify_hook(&ip).await;
                let pause = result.as_ref().map_or(VERIFY_PAUSE.1, |()| VERIFY_PAUSE.0);
                *lock(&verified) = result;
                self.clock.sleep(pause).await;
            }
        };

        tokio::select! {
            biased; // Only one of them ends.
            address = self.hold(ip.clone(), saved_generation, wanted, &verified) => address,
            never = verifying => match never {},
        }
    }

    /// `verified` has the last result of [`Addresses::verify_hook`].
    async fn hold(
        &self,
        mut ip: FloatingIp,
        saved_generation: Option<u64>,
        mut wanted: watch::Receiver<Wanted>,
        verified: &Mutex<Result<(), String>>,
    ) -> IpAddr {
        let mut decision =
            Decision::new(saved_generation, self.clock.time_scale(), self.clock.now());
        loop {
            let checked = self.addresses.check(&ip).await;
            let newest = wanted.borrow_and_update().clone();
            let Some((own, newest)) = newest.filter(|(_, newest)| newest.hook == ip.hook) else {
                self.addresses.remove(&ip).await.ok(); // Otherwise it expires.
                self.set_moving(&ip, false);
                return ip.address;
            };
            ip = newest;
            let confirmed = self.last_confirmation();
            let now = self.clock.now();
            if checked.is_ok() {
                self.note_public_address(&ip);
            }
            if ip.dns_name.is_some()
                && let Some(target) = self.addresses.own_address(&ip)
            {
                decision.set_dns_target(target);
            }
            // A holder needs no hook to go on serving.
            let is_serving = ip.holder == Some(own) && ip.phase == FloatingIpPhase::Active;
            let verified = if is_serving {
                Ok(())
            } else {
                lock(verified).clone()
            };
            decision.checked(checked.and(verified), now);
            if let Some(action) = decision.step(&ip, own, confirmed, now) {
                let result = self.carry_out(&ip, action).await;
                let is_leaving = matches!(action, Action::Pause | Action::Drain);
                self.set_moving(&ip, is_leaving && result != Ok(AddressStatus::Ready));
                if let Err(why) = &result {
                    tracing::warn!(address = ip.host(), ?action, %why, "cannot change a floating IP");
                }
                decision.done(&ip, action, result, self.clock.now());
            }
            self.outbox
                .report_address(ip.address, decision.report(&ip, own));
            tokio::select! {
                biased; // Both lead to the same step.
                Ok(()) = wanted.changed() => {}
                () = self.clock.sleep_until(decision.next_step(self.clock.now())) => {}
            }
        }
    }

    /// When the leader last responded. None: it has made a choice that this worker does not know.
    fn last_confirmation(&self) -> Option<Instant> {
        let known = newest_generation(&self.catalog.borrow().floating_ips);
        let is_current = known >= *self.leader_generation.borrow();
        is_current.then(|| *self.last_heartbeat.borrow())
    }

    fn note_public_address(&self, ip: &FloatingIp) {
        let first = self
            .catalog
            .borrow()
            .floating_ips
            .first()
            .map(|it| it.address);
        if first == Some(ip.address)
            && let Some(own) = self.addresses.own_address(ip)
        {
            self.public_address.send_replace(Some(own));
        }
    }

    fn set_moving(&self, ip: &FloatingIp, is_moving: bool) {
        self.departure
            .send_if_modified(|reasons| reasons.set_moving(ip.address, is_moving));
    }

    async fn carry_out(&self, ip: &FloatingIp, action: Action) -> Result<AddressStatus, String> {
        if matches!(action, Action::ClaimIfFree | Action::RenewIfFree)
            && self.addresses.probe(ip).await?
        {
            self.addresses.remove(ip).await?;
            return Ok(AddressStatus::InUse);
        }
        if action == Action::TakeOver
            && let Err(why) = self.addresses.forward(ip).await
        {
            tracing::warn!(address = %ip.address, %why, "open connections will be reset");
        }
        if action == Action::Drain && self.addresses.drain(ip).await? {
            return Ok(AddressStatus::Holding);
        }
        match action {
            Action::Claim | Action::ClaimIfFree | Action::TakeOver => {
                self.addresses.add(ip).await?;
                self.addresses.announce(ip).await?;
            }
            Action::Renew | Action::RenewIfFree => self.addresses.add(ip).await?,
            Action::Keep => {
                self.addresses.add(ip).await?;
                return Ok(AddressStatus::Ready);
            }
            Action::Pause => self.addresses.pause(ip).await?,
            Action::Drain | Action::Release => {
                self.addresses.remove(ip).await?;
                return Ok(AddressStatus::Ready);
            }
        }
        Ok(AddressStatus::Holding)
    }
}
