//! A floating IP survives its holder if managers have a quorum and another machine can hold it.

use crate::Input;
use crate::machines::{Domain, Machines};
use crate::predict::Faults;
use crate::risks::{is_safe, risk};
use api_types::what_if::{FloatingIpEffect, Risk};
use std::collections::BTreeSet;

const ADVICE: &str = "To move, it needs a quorum of managers and a second machine that can hold it: see `seaworthy floating-ip ls`.";

pub(crate) fn effects(
    input: &Input,
    faults: &Faults<'_>,
    has_managers: bool,
) -> Vec<FloatingIpEffect> {
    let (fleet, down, drained) = (
        &input.state.fleet,
        &faults.down.workers,
        &faults.drained.workers,
    );
    let effects = fleet.enabled_floating_ips().filter_map(|ip| {
        let holder = ip.holder?;
        let able = BTreeSet::from_iter(ip.candidates().filter(|id| fleet.can_hold(ip, *id)));
        // Drains come first, and may hand it to any of the others.
        let successors = &able - drained;
        let is_handed_over =
            (drained.contains(&holder) || !able.contains(&holder)) && !successors.is_empty();
        let is_hit = if is_handed_over {
            !successors.is_disjoint(down)
        } else {
            down.contains(&holder)
        };
        let (is_lost, summary) = match (is_hit, has_managers) {
            (false, _) if is_handed_over => (false, "Handed over to another machine."),
            (false, _) => return None,
            _ if able.is_subset(down) => (true, "Down: no other machine can hold it."),
            (true, false) => (true, "Down: it cannot move without a quorum of managers."),
            (true, true) => (false, "Moves to another machine. Clients must reconnect."),
        };
        Some(FloatingIpEffect {
            address: ip.host(),
            is_lost,
            summary: summary.to_owned(),
        })
    });
    effects.collect()
}

/// `of_managers` are the domains without which the managers have no quorum.
pub(crate) fn risks<'a>(
    input: &Input,
    machines: &Machines<'a>,
    of_managers: &BTreeSet<Domain<'a>>,
) -> Vec<Risk> {
    let fleet = &input.state.fleet;
    let risks = fleet.enabled_floating_ips().filter_map(|ip| {
        let able = ip.candidates().filter(|id| fleet.can_hold(ip, *id));
        let able = Vec::from_iter(able.filter_map(|id| machines.of_worker(id)));
        let mut causes = machines.causes(&able, 1);
        if let Some(causes) = &mut causes
            && let Some(holder) = ip.holder.and_then(|id| machines.of_worker(id))
        {
            causes.extend(
                machines
                    .domains_of(holder)
                    .filter(|domain| of_managers.contains(domain)),
            );
        }
        (!is_safe(&causes)).then(|| Risk {
            advice: ADVICE.to_owned(),
            ..risk(
                format!("floating-ip/{}", ip.host()),
                &causes,
                "no machine holds it.",
            )
        })
    });
    risks.collect()
}
