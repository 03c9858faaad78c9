//! `--accept`: known risks, which exceed no limit and get no advice. Their figures stay.

use crate::{Downtime, Effect, Fact, Fault, OutageResult, Rehearsal, Subject};
use blueprint::Blueprint;

/// A caller needs this long to reconnect after its dependency is back.
const RECONNECT_MS: u64 = 3_000;

/// The name of a risk as `cluster what-if` prints it, so with the full name of a service.
pub fn parse(cluster: &Blueprint, name: &str) -> Result<String, String> {
    if let Some(short) = name.strip_prefix("service/") {
        let service = cluster
            .service(short)
            .map_err(|why| format!("--accept: {why}"))?;
        return Ok(format!("service/{}", service.spec.name));
    }
    let (mut machines, mut topics) = (cluster.machines.iter(), cluster.topics.iter());
    let exists = match name.split_once(['/', '=']) {
        Some(("topic", wanted)) => topics.any(|topic| topic.name == wanted),
        Some(("zone", wanted)) => machines.any(|machine| machine.zone() == Some(wanted)),
        _ => {
            ["managers", "ingress"].contains(&name) || machines.any(|machine| machine.name == name)
        }
    };
    exists.then(|| name.to_owned()).ok_or_else(|| {
        format!("--accept {name} matches nothing: use service/NAME, topic/NAME, managers, ingress, MACHINE or zone=NAME")
    })
}

/// Takes the accepted effects out of the limits.
pub fn apply(cluster: &Blueprint, result: &mut Rehearsal) {
    for limit in &mut result.limits {
        for row in &result.outages {
            let effect = row
                .effects
                .iter()
                .find(|effect| effect.subject == limit.subject);
            if effect.is_some_and(|effect| is_accepted(cluster, row, effect)) {
                limit.exceeded_by.retain(|name| *name != row.outage.name);
            }
        }
    }
    if !cluster.accepted.is_empty() {
        let names = cluster.accepted.join(", ");
        result.notes.insert(
            0,
            format!("Accepted, so no limit applies to them: {names}."),
        );
    }
}

/// Whether the user has accepted this effect, or the outage of a dependency that explains it.
pub(crate) fn is_accepted(cluster: &Blueprint, row: &OutageResult, effect: &Effect) -> bool {
    let (mut accepted, mut others): (Vec<&Effect>, Vec<&Effect>) = row
        .effects
        .iter()
        .partition(|other| is_named(cluster, row, other));
    while let Some(cause) = accepted.pop() {
        if cause.subject == effect.subject {
            return true;
        }
        accepted.extend(others.extract_if(.., |other| explains(cause, other)));
    }
    false
}

fn is_named(cluster: &Blueprint, row: &OutageResult, effect: &Effect) -> bool {
    let has = |name: &String| cluster.accepted.contains(name);
    let subject = match &effect.subject {
        Subject::Service(name) => format!("service/{name}"),
        Subject::Topic(name) => format!("topic/{name}"),
        Subject::Keys => "managers".to_owned(),
        Subject::Ingress => "ingress".to_owned(),
    };
    let is_accepted_fault = |fault: &Fault| match fault {
        Fault::Machine(name)
        | Fault::Freeze(name)
        | Fault::Reboot(name)
        | Fault::CutMachine(name)
        | Fault::FullDisk(name)
        | Fault::Gray(_, name)
        | Fault::LostDisk(name) => has(name),
        Fault::Zone(zone) | Fault::CutZone(zone) => has(&format!("zone={zone}")),
        Fault::Leader => effect.facts.iter().any(
            |fact| matches!(fact, Fact::CopiesHit { machines, .. } if machines.iter().any(has)),
        ),
        _ => false,
    };
    has(&subject) || row.outage.faults.iter().all(is_accepted_fault)
}

/// A caller that is down for longer than its dependency has a problem of its own.
fn explains(cause: &Effect, effect: &Effect) -> bool {
    let service = cause.subject.to_string();
    effect.facts.contains(&Fact::Needs { service })
        && match cause.downtime.worst {
            Downtime::UntilRepaired => true,
            Downtime::Ms(ms) => {
                effect.unknown.is_empty()
                    && effect.downtime.worst <= Downtime::Ms(ms + RECONNECT_MS)
            }
        }
}
