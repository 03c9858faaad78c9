//! The list of single points of failure.
//!
//! Whether something is on the list follows from where its copies are. The scheduler only adds
//! what happens next. So the list is whole also if the scheduler reaches its limit of work.

use crate::machines::{Domain, Machines};
use crate::majority_risks::Groups;
use crate::predict::backed_up;
use crate::{Input, floating_ips, replicated_volumes, service_risks, words};
use api_types::what_if::{Risk, RisksAnswer};
use std::collections::BTreeSet;

/// Tries the loss of each machine and each zone. The caller sets `fresh`.
pub fn risks(input: &Input) -> RisksAnswer {
    let (machines, view) = (Machines::of(input), &input.state.fleet.view);
    let mut answer = RisksAnswer {
        notes: machines.notes(input),
        ..RisksAnswer::default()
    };
    for domain in machines.domains().into_keys() {
        match domain {
            Domain::Machine(_) => answer.machines.push(domain.to_string()),
            Domain::Zone(_) => answer.zones.push(domain.to_string()),
        }
    }
    if !machines.has_zones && machines.all.len() > 1 {
        answer.notes.push(
            "Zone failures were not checked, because there are fewer than two \
                           zones. Label racks or rooms with `seaworthy node label NODE \
                           zone=NAME`."
                .to_owned(),
        );
    }
    let groups = Groups {
        input,
        machines: &machines,
    };
    answer.risks.extend(groups.managers());
    let of_managers = groups.causes(&input.voters()).unwrap_or_default();
    answer
        .risks
        .extend(replicated_volumes::risks(view, &machines));
    service_risks::add(&mut answer, input, &machines, &of_managers);
    answer
        .risks
        .extend(floating_ips::risks(input, &machines, &of_managers));
    answer.risks.extend(groups.topics());
    let backed_up = backed_up(input);
    let unsaved = view.volumes.values().filter(|volume| {
        volume.copy.is_some() && !volume.is_replicated && !backed_up.contains(&volume.name)
    });
    answer.notes.extend(words::note(
        "Volumes on one disk that backups do not include",
        unsaved.map(|volume| &volume.name),
    ));
    answer
}

/// The domains whose loss stops something. None if it has stopped already.
pub(crate) type Causes<'a> = Option<BTreeSet<Domain<'a>>>;

pub(crate) fn is_safe(causes: &Causes<'_>) -> bool {
    causes.as_ref().is_some_and(BTreeSet::is_empty)
}

/// A risk without advice. `effect` continues the sentence "Without m1, ...".
pub(crate) fn risk(name: String, causes: &Causes<'_>, effect: &str) -> Risk {
    Risk {
        name,
        causes: causes.iter().flatten().map(Domain::to_string).collect(),
        effect: match causes {
            Some(causes) => format!("Without {}, {effect}", words::any(causes)),
            None => format!("Right now, {effect}"),
        },
        ..Risk::default()
    }
}
