//! What a worker does about one floating IP. Pure.
//!
//! What it knows may be stale: it may have been cut off, receive only small packets, or have just
//! booted. So it claims the address outright only if it has just been chosen, or holds it and the
//! leader confirms its records. Otherwise it probes first, and yields to whoever responds. That
//! keeps the address up without managers, and keeps a former holder from stealing it.

use super::DRAIN_MAX;
use base::types::WorkerId;
use rt::{Instant, TimeScale};
use std::net::IpAddr;
use std::time::Duration;
use worker_protocol::floating_ip::{
    AddressReport, AddressStatus, FloatingIp, FloatingIpPhase as Phase, REASON_CHARS_MAX,
};

/// Interval of checks and probes.
const TICK: Duration = Duration::from_secs(1);
/// Interval at which a holder renews and announces the address.
const RENEWAL: Duration = Duration::from_secs(5);
/// A worker that the leader has heard within this time has not been replaced as unreachable.
const CONTACT_MAX: Duration = Duration::from_secs(3);
/// After this time in contact, a worker has learned what it has missed.
const CATCH_UP: Duration = Duration::from_secs(10);
/// How long a check may fail, as during a restart of the proxy.
const FAILURE_GRACE: Duration = Duration::from_secs(3);
/// Time for short requests to end, in case the next holder cannot forward them, as in a cloud.
/// Clients repeat a SYN after one second.
const HANDOVER_DELAY: Duration = Duration::from_millis(700);
/// Longer than a hook may run. Also the pause after a failure.
const TAKEOVER_MAX: Duration = Duration::from_secs(25);
/// Interval at which a hook is repeated if no probe can tell whether the address still arrives.
const UNPROBED_REPETITION: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Add or renew the address, and announce it.
    Claim,
    /// The same, unless another host responds at the address: then remove it.
    ClaimIfFree,
    /// Claim it, and leave the open connections to the previous holder.
    TakeOver,
    /// Add or renew the address silently.
    Renew,
    /// The same, unless another host responds. An announcement could reach clients whose new
    /// holder this machine does not reach.
    RenewIfFree,
    /// Renew it without holding it: a provider routes it here until a hook succeeds elsewhere.
    Keep,
    /// Let new connections wait for the next holder.
    Pause,
    /// Release the address unless it has open connections.
    Drain,
    Release,
}

pub(super) struct Decision {
    scale: TimeScale,
    /// The generation in the worker's files when it started.
    saved_generation: Option<u64>,
    /// The newest generation, and when the worker learned of it.
    generation: (u64, Instant),
    /// The generation that it has last claimed, and when it first did.
    claimed: Option<(u64, Instant)>,
    last_claim: Instant,
    paused_generation: u64,
    /// When it last held or kept an address that has a hook. None: it has released it since.
    last_kept: Option<Instant>,
    /// The address to which a DNS name must point, and that of the last hook that succeeded.
    dns_target: Option<IpAddr>,
    announced_dns_target: Option<IpAddr>,
    /// None after a start: an earlier process may have left the address.
    status: Option<AddressStatus>,
    /// When the holder acts again.
    due: Instant,
    last_out_of_contact: Instant,
    /// Otherwise a failed check is reported at once.
    has_passed_check: bool,
    failing_since: Option<Instant>,
    /// Why it cannot hold the address, and until when.
    problem: Option<(String, Instant)>,
    former_holders: usize,
}

impl Decision {
    pub(super) fn new(saved_generation: Option<u64>, scale: TimeScale, now: Instant) -> Self {
        Decision {
            scale,
            saved_generation,
            generation: (0, now),
            claimed: None,
            last_claim: now,
            paused_generation: 0,
            last_kept: None,
            dns_target: None,
            announced_dns_target: None,
            status: None,
            due: now,
            last_out_of_contact: now,
            has_passed_check: saved_generation.is_some(),
            failing_since: None,
            problem: None,
            former_holders: 0,
        }
    }

    /// Takes the result of a check whether this machine could serve the address.
    pub(super) fn checked(&mut self, result: Result<(), String>, now: Instant) {
        self.problem.take_if(|(_, until)| *until <= now);
        match result {
            Ok(()) => (self.has_passed_check, self.failing_since) = (true, None),
            Err(why) => {
                let since = *self.failing_since.get_or_insert(now);
                if !self.has_passed_check || now.since(since) >= self.scale.of(FAILURE_GRACE) {
                    self.problem = Some((why, now));
                }
                self.due = now.plus(self.scale.of(TICK));
            }
        }
    }

    pub(super) fn set_dns_target(&mut self, target: IpAddr) {
        self.dns_target = Some(target);
    }

    /// `confirmed` is when the leader last responded to this worker. None: the response showed
    /// that the worker's records are stale.
    pub(super) fn step(
        &mut self,
        ip: &FloatingIp,
        own: WorkerId,
        confirmed: Option<Instant>,
        now: Instant,
    ) -> Option<Action> {
        let is_in_contact = confirmed.is_some_and(|at| now.since(at) < self.scale.of(CONTACT_MAX));
        if !is_in_contact {
            self.last_out_of_contact = now;
        }
        // Until its release, a former holder may have attracted neighbours.
        let former_holders = ip.workers.keys().filter(|id| ip.is_leaving(**id)).count();
        if std::mem::replace(&mut self.former_holders, former_holders) > former_holders {
            self.due = now;
        }
        if self.generation.0 != ip.generation {
            (self.generation, self.due) = ((ip.generation, now), now);
            if ip.phase == Phase::Handover {
                self.due = now.plus(HANDOVER_DELAY);
            }
        }
        if let Some(at) = self.last_kept
            && ip.phase == Phase::Failover
            && (ip.holder != Some(own) || self.problem.is_some())
        {
            let is_due = self.is_holding() || now.since(at) >= self.scale.of(RENEWAL);
            return is_due.then_some(Action::Keep);
        }
        if ip.holder != Some(own) {
            return self.step_down(ip, now);
        }
        if now < self.due || self.problem.is_some() {
            return None;
        }
        let is_recent = now.since(self.generation.1) < self.scale.of(CONTACT_MAX);
        self.due = now.plus(if is_in_contact && !is_recent && self.is_holding() {
            self.scale.of(RENEWAL)
        } else {
            self.scale.of(TICK)
        });
        let is_just_chosen = is_recent && self.saved_generation != Some(ip.generation);
        if ip.hook.is_some() {
            return Some(self.hook_action(ip, is_just_chosen, now));
        }
        // After a restart during a handover, the previous holder still waits for this one.
        let is_chosen = is_just_chosen || self.has_caught_up(now);
        if is_chosen && ip.phase == Phase::Handover && !self.is_holding() {
            return Some(Action::TakeOver);
        }
        let is_moving = matches!(ip.phase, Phase::Handover | Phase::Failover);
        Some(if is_just_chosen && is_moving {
            Action::Claim
        } else if !self.is_holding() {
            Action::ClaimIfFree
        } else if is_in_contact || is_just_chosen {
            Action::Claim
        } else {
            Action::RenewIfFree
        })
    }

    /// A cloud cannot be probed, and keeps its route across reboots. So the hook runs only after a
    /// move, once more when the hook of a previous holder must have ended, and if the route or the
    /// DNS record may be stale.
    fn hook_action(&self, ip: &FloatingIp, is_just_chosen: bool, now: Instant) -> Action {
        let has_caught_up = self.has_caught_up(now);
        let is_due = match self.first_claim(ip) {
            None => ip.phase != Phase::Active && (is_just_chosen || has_caught_up),
            Some(at) => {
                has_caught_up
                    && at == self.last_claim
                    && now.since(at) >= self.scale.of(TAKEOVER_MAX)
            }
        };
        let may_be_stale = self.dns_target != self.announced_dns_target
            || ip.is_reached.is_none() && now.since(self.last_claim) >= UNPROBED_REPETITION;
        if is_due || has_caught_up && may_be_stale {
            Action::Claim
        } else {
            Action::Renew
        }
    }

    fn step_down(&mut self, ip: &FloatingIp, now: Instant) -> Option<Action> {
        let waits = ip.phase == Phase::Handover
            && now.since(self.generation.1) < self.scale.of(TAKEOVER_MAX);
        if waits && self.is_holding() {
            let paused = std::mem::replace(&mut self.paused_generation, ip.generation);
            return (paused != ip.generation).then_some(Action::Pause);
        }
        let is_forwarded = ip.hook.is_none() && self.paused_generation == ip.generation;
        if is_forwarded
            && self.is_holding()
            && now.since(self.generation.1) < self.scale.of(DRAIN_MAX)
        {
            return Some(Action::Drain);
        }
        let is_released = self.status == Some(AddressStatus::Ready) && self.last_kept.is_none();
        (!is_released).then_some(Action::Release)
    }

    /// Takes the result of an action.
    pub(super) fn done(
        &mut self,
        ip: &FloatingIp,
        action: Action,
        result: Result<AddressStatus, String>,
        now: Instant,
    ) {
        let first_claim = self.first_claim(ip);
        let is_repeated = first_claim.is_some() || ip.phase == Phase::Active;
        if ip.hook.is_some() && result.is_ok() {
            self.last_kept = (action != Action::Release).then_some(now);
            if action == Action::Claim {
                self.announced_dns_target = self.dns_target;
            }
        }
        match result {
            Ok(status) => self.status = Some(status),
            // None of these is a reason to move an address that works.
            Err(_) if matches!(action, Action::Pause | Action::Drain) => {}
            Err(_) if action == Action::Claim && ip.hook.is_some() && is_repeated => {}
            Err(why) => {
                (self.status, self.problem) =
                    (None, Some((why, now.plus(self.scale.of(TAKEOVER_MAX)))));
            }
        }
        if matches!(
            action,
            Action::Claim | Action::ClaimIfFree | Action::TakeOver
        ) && self.is_holding()
        {
            self.claimed = Some((ip.generation, first_claim.unwrap_or(now)));
            self.last_claim = now;
        }
    }

    /// What the managers' record lacks.
    pub(super) fn report(&self, ip: &FloatingIp, own: WorkerId) -> Option<AddressReport> {
        let status = match &self.problem {
            Some((why, _)) => AddressStatus::Unable(why.chars().take(REASON_CHARS_MAX).collect()),
            None => self.status.clone()?,
        };
        let completes_move =
            status == AddressStatus::Holding && ip.holder == Some(own) && ip.phase != Phase::Active;
        let is_due = if completes_move {
            self.first_claim(ip).is_some()
        } else {
            ip.workers.get(&own) != Some(&status)
        };
        is_due.then_some(AddressReport {
            address: ip.address,
            generation: ip.generation,
            status,
        })
    }

    pub(super) fn next_step(&self, now: Instant) -> Instant {
        let tick = now.plus(self.scale.of(TICK));
        if self.due > now {
            self.due.min(tick)
        } else {
            tick
        }
    }

    fn first_claim(&self, ip: &FloatingIp) -> Option<Instant> {
        let (generation, at) = self.claimed?;
        (generation == ip.generation).then_some(at)
    }

    fn has_caught_up(&self, now: Instant) -> bool {
        now.since(self.last_out_of_contact) >= self.scale.of(CATCH_UP)
    }

    fn is_holding(&self) -> bool {
        self.status == Some(AddressStatus::Holding)
    }
}

#[cfg(test)]
mod tests {
    use super::Action::{Claim, ClaimIfFree, Pause, Release, Renew, RenewIfFree};
    use super::*;

    const OWN: WorkerId = WorkerId(1);

    fn at(second: u64) -> Instant {
        Instant(Duration::from_secs(second))
    }

    fn new_decision(saved_generation: Option<u64>) -> Decision {
        Decision::new(saved_generation, TimeScale::default(), at(0))
    }

    fn granted(phase: Phase, hook: Option<&str>) -> FloatingIp {
        FloatingIp {
            holder: Some(OWN),
            generation: 7,
            phase,
            ..FloatingIp::new([192, 0, 2, 100].into(), hook.map(str::to_owned))
        }
    }

    /// A step in contact with the leader, whose action leaves the address on the machine.
    fn step(decision: &mut Decision, ip: &FloatingIp, second: u64) -> Option<Action> {
        let action = decision.step(ip, OWN, Some(at(second)), at(second))?;
        decision.done(ip, action, Ok(AddressStatus::Holding), at(second));
        Some(action)
    }

    #[test]
    fn only_a_worker_that_was_just_chosen_takes_the_address_from_another_host() {
        for (saved, phase, hook, expected) in [
            (None, Phase::Failover, None, Claim),
            (None, Phase::New, None, ClaimIfFree),
            (None, Phase::Active, None, ClaimIfFree),
            (Some(7), Phase::Failover, None, ClaimIfFree),
            (None, Phase::Failover, Some("cloud"), Claim),
            (Some(7), Phase::Failover, Some("cloud"), Renew),
            (Some(7), Phase::Active, Some("cloud"), Renew),
        ] {
            let action = step(&mut new_decision(saved), &granted(phase, hook), 0);
            assert_eq!(action, Some(expected), "{saved:?} {phase:?} {hook:?}");
        }
    }

    #[test]
    fn a_former_holder_keeps_the_address_until_a_hook_succeeds_elsewhere() {
        let (mut decision, mut ip) = (new_decision(None), granted(Phase::Active, Some("cloud")));
        step(&mut decision, &ip, 0);

        (ip.holder, ip.generation, ip.phase) = (Some(WorkerId(2)), 8, Phase::Failover);
        for second in [1, 6] {
            let action = decision.step(&ip, OWN, Some(at(second)), at(second));
            assert_eq!(action, Some(Action::Keep));
            decision.done(&ip, Action::Keep, Ok(AddressStatus::Ready), at(second));
            assert_eq!(
                decision.step(&ip, OWN, Some(at(second)), at(second + 1)),
                None
            );
        }

        ip.phase = Phase::Active;
        assert_eq!(decision.step(&ip, OWN, Some(at(8)), at(8)), Some(Release));
    }

    #[test]
    fn the_hook_of_a_dns_name_runs_again_for_a_new_address() {
        let (mut decision, ip) = (new_decision(None), granted(Phase::Failover, Some("dns")));
        decision.set_dns_target([198, 51, 100, 1].into());
        assert_eq!(step(&mut decision, &ip, 0), Some(Claim));
        assert_eq!(step(&mut decision, &ip, 10), Some(Renew));

        decision.set_dns_target([198, 51, 100, 2].into());
        assert_eq!(step(&mut decision, &ip, 15), Some(Claim));
        assert_eq!(step(&mut decision, &ip, 20), Some(Renew));
        assert_eq!(step(&mut decision, &ip, 135), Some(Claim), "no probe works");
    }

    #[test]
    fn a_holder_probes_without_managers_and_serves_until_its_successor_does() {
        let (mut decision, mut ip) = (new_decision(None), granted(Phase::Active, None));
        step(&mut decision, &ip, 0);
        assert_eq!(step(&mut decision, &ip, 5), Some(Claim));
        assert_eq!(
            decision.step(&ip, OWN, Some(at(5)), at(10)),
            Some(RenewIfFree)
        );
        (ip.holder, ip.generation, ip.phase) = (Some(WorkerId(2)), 8, Phase::Handover);
        assert_eq!(step(&mut decision, &ip, 11), Some(Pause));
        assert_eq!(step(&mut decision, &ip, 12), None);
        ip.phase = Phase::Active;
        assert_eq!(step(&mut decision, &ip, 13), Some(Action::Drain));
        assert_eq!(step(&mut decision, &ip, 30), Some(Release));
    }

    #[test]
    fn a_holder_with_stale_records_announces_nothing() {
        let mut decision = new_decision(None);
        let ip = granted(Phase::Active, None);
        step(&mut decision, &ip, 0);
        assert_eq!(step(&mut decision, &ip, 5), Some(Claim));

        assert_eq!(decision.step(&ip, OWN, None, at(10)), Some(RenewIfFree));
        decision.done(&ip, RenewIfFree, Ok(AddressStatus::InUse), at(10));
        assert_eq!(decision.step(&ip, OWN, None, at(11)), Some(ClaimIfFree));
    }

    #[test]
    fn a_worker_that_restarts_during_a_handover_completes_it() {
        let mut decision = new_decision(Some(7));
        let ip = granted(Phase::Handover, None);
        assert_eq!(step(&mut decision, &ip, 0), None);
        for second in 1..10 {
            let action = decision.step(&ip, OWN, Some(at(second)), at(second));
            assert_eq!(action, Some(ClaimIfFree), "its record may be stale");
            decision.done(&ip, ClaimIfFree, Ok(AddressStatus::InUse), at(second));
        }
        assert_eq!(step(&mut decision, &ip, 10), Some(Action::TakeOver));
    }

    #[test]
    fn a_hook_runs_twice_after_a_move() {
        let (mut decision, mut ip) = (new_decision(None), granted(Phase::Failover, Some("cloud")));
        ip.is_reached = Some(true);
        let runs = (0..200).filter(|second| step(&mut decision, &ip, *second) == Some(Claim));
        assert_eq!(runs.count(), 2);
    }

    #[test]
    fn only_a_lasting_failure_is_reported() {
        let (mut decision, ip) = (new_decision(Some(7)), granted(Phase::Active, None));
        for second in 0..5 {
            decision.checked(Err("no proxy".to_owned()), at(second));
            assert_eq!(decision.report(&ip, OWN).is_some(), second >= 3);
        }
    }
}
