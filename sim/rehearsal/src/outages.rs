//! Which outages a cluster gets, their names, and the machines that they hit.

use crate::{Fault, GrayFault, Ingress, Layout, Outage, Stage};
use blueprint::Machine;
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// Machines that reboot, are cut off, and get a full disk, unless the user chooses.
const SAMPLES_MAX: usize = 3;
const FORMS: &str = "machine:NAME, freeze:MACHINE, reboot:MACHINE, \
    zone:NAME, leader, majority, managers, cut:MACHINE, \
    cut-zone:NAME, link:MACHINE,MACHINE, full-disk:MACHINE, lost-disk:MACHINE, rollout:SERVICE, \
    no-connections:MACHINE, public-link:MACHINE, mtu:MACHINE, read-only-disk:MACHINE, \
    hung-proxy:MACHINE, several joined by +, or a kind alone, such as machine or pairs";

impl GrayFault {
    const ALL: [GrayFault; 5] = [
        GrayFault::NoConnections,
        GrayFault::PublicLink,
        GrayFault::Mtu,
        GrayFault::ReadOnlyDisk,
        GrayFault::HungProxy,
    ];

    fn kind(self) -> &'static str {
        match self {
            GrayFault::NoConnections => "no-connections",
            GrayFault::PublicLink => "public-link",
            GrayFault::Mtu => "mtu",
            GrayFault::ReadOnlyDisk => "read-only-disk",
            GrayFault::HungProxy => "hung-proxy",
        }
    }

    fn title(self, machine: &str) -> String {
        match self {
            GrayFault::NoConnections => format!("machine {machine} drops new connections"),
            GrayFault::PublicLink => format!("the public link of {machine} fails"),
            GrayFault::Mtu => format!("machine {machine} loses large packets"),
            GrayFault::ReadOnlyDisk => format!("the disk of {machine} turns read-only"),
            GrayFault::HungProxy => format!("the proxy of {machine} hangs"),
        }
    }

    /// Only the clients of a floating IP use a public link in a rehearsal.
    fn applies_to(self, stage: &Stage) -> bool {
        self != GrayFault::PublicLink || matches!(stage.ingress, Ingress::FloatingIp { .. })
    }
}

impl Fault {
    /// Kind, argument and title.
    fn words(&self) -> (&'static str, String, String) {
        let alone = |kind, title: &str| (kind, String::new(), title.to_owned());
        match self {
            Fault::Machine(it) => ("machine", it.clone(), format!("machine {it} loses power")),
            Fault::Freeze(name) => ("freeze", name.clone(), format!("machine {name} freezes")),
            Fault::Reboot(name) => ("reboot", name.clone(), format!("machine {name} reboots")),
            Fault::Zone(it) => ("zone", it.clone(), format!("zone {it} loses power")),
            Fault::Leader => alone("leader", "the leader's machine loses power"),
            Fault::Majority => alone("majority", "a majority of the managers loses power"),
            Fault::Managers => alone("managers", "all managers lose power"),
            Fault::CutMachine(it) => ("cut", it.clone(), format!("machine {it} is cut off")),
            Fault::CutZone(it) => ("cut-zone", it.clone(), format!("zone {it} is cut off")),
            Fault::CutLink(a, b) => (
                "link",
                format!("{a},{b}"),
                format!("the link between {a} and {b} fails"),
            ),
            Fault::FullDisk(it) => ("full-disk", it.clone(), format!("the disk of {it} is full")),
            Fault::LostDisk(it) => ("lost-disk", it.clone(), format!("the disk of {it} is lost")),
            Fault::Gray(how, it) => (how.kind(), it.clone(), how.title(it)),
            Fault::Rollout(it) => (
                "rollout",
                it.clone(),
                format!("a bad version of {it} is rolled out"),
            ),
        }
    }

    fn parse(text: &str, stage: &Stage) -> Result<Fault, String> {
        let one_of = |what: &str, known: Vec<String>, name: &str| {
            if known.iter().any(|it| it == name) {
                return Ok(name.to_owned());
            }
            let known = if known.is_empty() {
                "none".to_owned()
            } else {
                known.join(", ")
            };
            Err(format!(
                "there is no {what} '{name}': the cluster has {known}"
            ))
        };
        let machine = |name| one_of("machine", names(&stage.blueprint.machines), name);
        let zone = |name| one_of("zone", zones(stage), name);
        let (kind, argument) = text.split_once(':').unwrap_or((text, ""));
        if let Some(how) = GrayFault::ALL.into_iter().find(|how| how.kind() == kind) {
            if !how.applies_to(stage) {
                return Err(format!("{kind} needs a floating IP: add --floating-ip"));
            }
            return Ok(Fault::Gray(how, machine(argument)?));
        }

        Ok(match (kind, argument) {
            ("leader", "") => Fault::Leader,
            ("majority", "") => Fault::Majority,
            ("managers", "") => Fault::Managers,
            ("machine", name) => Fault::Machine(machine(name)?),
            ("freeze", name) => Fault::Freeze(machine(name)?),
            ("reboot", name) => Fault::Reboot(machine(name)?),
            ("zone", name) => Fault::Zone(zone(name)?),
            ("cut", name) => Fault::CutMachine(machine(name)?),
            ("cut-zone", name) => Fault::CutZone(zone(name)?),
            ("link", ends) => {
                let ends = ends.split_once(',').filter(|(a, b)| a != b);
                let (a, b) = ends.ok_or("a link needs two machines, such as link:a1,b1")?;
                Fault::CutLink(machine(a)?, machine(b)?)
            }
            ("full-disk", name) => Fault::FullDisk(machine(name)?),
            ("lost-disk", name) => Fault::LostDisk(machine(name)?),
            ("rollout", name) => Fault::Rollout(stage.service_name(name)?),
            _ => {
                return Err(format!(
                    "'{text}' is not an outage of this cluster: use {FORMS}"
                ));
            }
        })
    }
}

impl Outage {
    pub fn of(faults: Vec<Fault>) -> Outage {
        let (mut names, mut titles) = (Vec::new(), Vec::new());
        for (kind, argument, title) in faults.iter().map(Fault::words) {
            let colon = if argument.is_empty() { "" } else { ":" };
            names.push(format!("{kind}{colon}{argument}"));
            titles.push(title);
        }
        let mut title = titles.join(", and ");
        if let Some(first) = title.get_mut(..1) {
            first.make_ascii_uppercase();
        }
        Outage {
            name: names.join("+"),
            title,
            faults,
        }
    }

    /// The outage with this [`Outage::name`].
    pub fn parse(name: &str, stage: &Stage) -> Result<Outage, String> {
        // The name of a zone may have a plus.
        if let Ok(fault) = Fault::parse(name, stage) {
            return Ok(Outage::of(vec![fault]));
        }
        let faults = name.split('+').map(|part| Fault::parse(part, stage));
        let faults: Result<_, _> = faults.collect();
        faults
            .map(Outage::of)
            .map_err(|why| format!("--outage {name}: {why}"))
    }

    fn kind(&self) -> &'static str {
        match &self.faults[..] {
            [fault] => fault.words().0,
            _ => "pairs",
        }
    }

    /// The manager that leads in the run with this seed, from 1: first one that the outage hits,
    /// then one that it spares, and so on. Who leads makes the largest difference between runs.
    pub fn leader(&self, stage: &Stage, seed: u64) -> String {
        let managers = stage.manager_names();
        let damage = Damage::of(self, stage, &managers[0]);
        let is_hit = seed % 2 == 1;
        let mut fitting = Vec::from_iter(
            managers
                .iter()
                .filter(|name| damage.touches(name) == is_hit),
        );
        if fitting.is_empty() {
            fitting.extend(&managers);
        }
        fitting[(seed.saturating_sub(1) / 2) as usize % fitting.len()].clone()
    }

    /// Whether it has a single cause, which a cluster can be built to survive.
    pub fn is_single(&self) -> bool {
        matches!(&self.faults[..], [fault] if !matches!(fault, Fault::Majority | Fault::Managers))
    }
}

/// The outages that `--outage` names; without any, the usual ones. Fails for an unknown name.
pub fn choose(stage: &Stage, layout: &Layout, wanted: &[String]) -> Result<Vec<Outage>, String> {
    if wanted.is_empty() {
        return Ok(list(stage, layout, false));
    }
    let mut chosen = Vec::new();
    for name in wanted {
        let mut found = list(stage, layout, true);
        found.retain(|outage| outage.kind() == name);
        if found.is_empty() {
            found.push(Outage::parse(name, stage)?);
        }
        found.retain(|outage| !chosen.contains(outage));
        chosen.extend(found);
    }
    Ok(chosen)
}

/// Unless `is_complete`, faults that would repeat others are left out.
fn list(stage: &Stage, layout: &Layout, is_complete: bool) -> Vec<Outage> {
    let (all, managers) = (names(&stage.blueprint.machines), names(stage.managers()));
    let mut zones = Some(zones(stage))
        .filter(|zones| zones.len() > 1)
        .unwrap_or_default();
    let (mut samples, mut with_data) = (all.clone(), all.clone());
    if !is_complete {
        // A zone of one machine would repeat that machine.
        zones.retain(|zone| in_zone(stage, zone).len() > 1);
        samples = sample(stage, layout);
        with_data.retain(|name| managers.first() == Some(name) || layout.has_sole_data(name));
    }
    let mut faults = Vec::from_iter(all.iter().cloned().map(Fault::Machine));
    let busiest = by_services(stage, layout);
    // To the other machines, a freeze looks like a cut.
    let frozen = if is_complete { &all[..] } else { &busiest[..1] };
    faults.extend(frozen.iter().cloned().map(Fault::Freeze));
    faults.extend(samples.iter().cloned().map(Fault::Reboot));
    faults.extend(zones.iter().cloned().map(Fault::Zone));
    faults.extend((managers.len() > 2).then_some(Fault::Majority));
    faults.extend((managers.len() > 1).then_some(Fault::Managers));
    if all.len() > 1 {
        faults.extend(samples.iter().cloned().map(Fault::CutMachine));
    }
    faults.extend(zones.iter().cloned().map(Fault::CutZone));
    let mut links = BTreeSet::from_iter(first_two(&managers));
    links.extend(used_links(stage, layout));
    if is_complete || all.len() <= SAMPLES_MAX {
        for a in &all {
            links.extend(
                all.iter()
                    .filter(|b| a < *b)
                    .map(|b| (a.clone(), b.clone())),
            );
        }
    }
    faults.extend(links.into_iter().map(|(a, b)| Fault::CutLink(a, b)));
    let full = BTreeSet::from_iter(samples.iter().chain(layout.volumes.values()));
    faults.extend(full.into_iter().cloned().map(Fault::FullDisk));
    faults.extend(gray_faults(stage, &busiest[0], is_complete));
    faults.extend(with_data.into_iter().map(Fault::LostDisk));
    faults.extend(
        stage
            .services
            .iter()
            .map(|it| Fault::Rollout(it.spec.name.clone())),
    );
    let singles = faults.into_iter().map(|fault| vec![fault]);
    singles
        .chain(pairs(stage, &busiest))
        .map(Outage::of)
        .collect()
}

/// Unless `is_complete`, the most common ones, each on the machine where it hurts most.
fn gray_faults(stage: &Stage, busiest: &str, is_complete: bool) -> Vec<Fault> {
    let workers = names(stage.workers());
    let mut faults = Vec::new();
    if is_complete {
        for how in GrayFault::ALL.into_iter().filter(|it| it.applies_to(stage)) {
            faults.extend(workers.iter().map(|name| Fault::Gray(how, name.clone())));
        }
    } else if workers.len() > 1 {
        faults.push(Fault::Gray(GrayFault::NoConnections, busiest.to_owned()));
        faults.push(Fault::Gray(GrayFault::ReadOnlyDisk, busiest.to_owned()));
        if let Ingress::FloatingIp { holder } = &stage.ingress {
            faults.push(Fault::Gray(GrayFault::PublicLink, holder.clone()));
        }
    }
    faults
}

/// The links that requests cross. A proxy prefers the replicas on its own machine.
fn used_links(stage: &Stage, layout: &Layout) -> BTreeSet<(String, String)> {
    let ingresses = match &stage.ingress {
        Ingress::Machine(name) | Ingress::FloatingIp { holder: name } => vec![name.clone()],
        Ingress::LoadBalancer { .. } => names(stage.blueprint.active_workers()),
    };
    let mut links = BTreeSet::new();
    for service in &stage.services {
        let targets = layout.machines_of(&service.spec.name);
        let callers = stage.callers(&service.spec.name).into_iter();
        let inside = callers.flat_map(|caller| layout.machines_of(caller));
        let outside = ingresses.iter().filter(|_| service.public.is_some());
        for from in inside.chain(outside).filter(|from| !targets.contains(from)) {
            links.extend(
                targets
                    .iter()
                    .map(|to| (from.min(to).clone(), from.max(to).clone())),
            );
        }
    }
    links
}

/// One pair of each kind in which the second fault takes away what the first one needs.
fn pairs(stage: &Stage, busiest: &[String]) -> Vec<Vec<Fault>> {
    let mut pairs = Vec::new();
    if let Some((a, b)) = first_two(busiest) {
        pairs.push(vec![Fault::Machine(a), Fault::Machine(b)]);
    }
    if let Some((a, b)) = first_two(&names(stage.managers())) {
        pairs.push(vec![Fault::Machine(a), Fault::FullDisk(b)]);
        let largest = stage.services.iter().max_by_key(|it| it.spec.replicas);
        pairs.extend(largest.map(|it| vec![Fault::Rollout(it.spec.name.clone()), Fault::Leader]));
    }
    if let Some(zone) = zones(stage).pop() {
        let inside = in_zone(stage, &zone);
        let other = busiest.iter().find(|name| !inside.contains(name));
        pairs.extend(other.map(|it| vec![Fault::Zone(zone), Fault::CutMachine(it.clone())]));
    }
    pairs
}

/// The first manager, and the machines with the most services.
fn sample(stage: &Stage, layout: &Layout) -> Vec<String> {
    let mut chosen = BTreeSet::from_iter(names(stage.managers().take(1)));
    for name in by_services(stage, layout) {
        if chosen.len() < SAMPLES_MAX {
            chosen.insert(name);
        }
    }
    Vec::from_iter(chosen)
}

/// All machines, those with the most services first.
fn by_services(stage: &Stage, layout: &Layout) -> Vec<String> {
    let mut all = names(&stage.blueprint.machines);
    all.sort_by_key(|name| Reverse(layout.tasks.values().filter(|on| on.contains(name)).count()));
    all
}

fn first_two(names: &[String]) -> Option<(String, String)> {
    let [a, b] = names.first_chunk()?;
    Some((a.min(b).clone(), a.max(b).clone()))
}

fn names<'a>(machines: impl IntoIterator<Item = &'a Machine>) -> Vec<String> {
    machines.into_iter().map(|it| it.name.clone()).collect()
}

fn zones(stage: &Stage) -> Vec<String> {
    let zones = stage.blueprint.machines.iter().filter_map(Machine::zone);
    Vec::from_iter(BTreeSet::from_iter(zones.map(str::to_owned)))
}

fn in_zone(stage: &Stage, zone: &str) -> Vec<String> {
    names(
        stage
            .blueprint
            .machines
            .iter()
            .filter(|it| it.zone() == Some(zone)),
    )
}

/// What the faults of one run do, by machine.
#[derive(Clone, Debug, Default)]
pub struct Damage {
    /// Without power.
    pub off: BTreeSet<String>,
    /// Those of them that do not come back.
    pub lost: BTreeSet<String>,
    /// Those of them that shut down gracefully first.
    pub rebooting: BTreeSet<String>,
    /// Each is also an island.
    pub frozen: BTreeSet<String>,
    /// Groups that reach nobody else.
    pub islands: Vec<Vec<String>>,
    pub links: Vec<(String, String)>,
    pub full: BTreeSet<String>,
    pub gray: Vec<(GrayFault, String)>,
    /// The services that get a bad version.
    pub rollouts: BTreeSet<String>,
}

impl Damage {
    /// `leader` is the machine that leads now. A majority begins with it.
    pub fn of(outage: &Outage, stage: &Stage, leader: &str) -> Damage {
        let mut managers = names(stage.managers());
        let place = managers.iter().position(|name| name == leader);
        managers.rotate_left(place.unwrap_or(0));
        let first = |count: usize| managers.iter().take(count).cloned();
        let mut damage = Damage::default();
        for fault in outage.faults.iter().cloned() {
            match fault {
                Fault::Machine(name) => damage.off.extend([name]),
                Fault::Freeze(name) => damage.frozen.extend([name]),
                Fault::Reboot(name) => damage.rebooting.extend([name]),
                Fault::Zone(zone) => damage.off.extend(in_zone(stage, &zone)),
                Fault::Leader => damage.off.extend(first(1)),
                Fault::Majority => damage.off.extend(first(managers.len() / 2 + 1)),
                Fault::Managers => damage.off.extend(first(managers.len())),
                Fault::CutMachine(name) => damage.islands.push(vec![name]),
                Fault::CutZone(zone) => damage.islands.push(in_zone(stage, &zone)),
                Fault::CutLink(a, b) => damage.links.push((a, b)),
                Fault::FullDisk(name) => damage.full.extend([name]),
                Fault::Gray(how, name) => damage.gray.push((how, name)),
                Fault::LostDisk(name) => damage.lost.extend([name]),
                Fault::Rollout(name) => damage.rollouts.extend([name]),
            }
        }
        damage
            .off
            .extend(damage.lost.union(&damage.rebooting).cloned());
        damage
            .islands
            .extend(damage.frozen.iter().map(|name| vec![name.clone()]));
        damage
    }

    /// Whether any fault involves this machine.
    pub(crate) fn touches(&self, machine: &str) -> bool {
        let is_cut = self.links.iter().any(|(a, b)| a == machine || b == machine);
        let is_gray = self.gray.iter().any(|(_, name)| name == machine);
        is_cut || is_gray || self.is_away(machine) || self.full.contains(machine)
    }

    pub(crate) fn has(&self, how: GrayFault, machine: &str) -> bool {
        self.gray.contains(&(how, machine.to_owned()))
    }

    /// Whether the health check of a load balancer fails on this machine.
    pub fn fails_health_check(&self, machine: &str) -> bool {
        self.is_away(machine)
            || self.has(GrayFault::NoConnections, machine)
            || self.has(GrayFault::HungProxy, machine)
    }

    /// Whether callers cannot reach this machine.
    pub fn is_away(&self, machine: &str) -> bool {
        self.off.contains(machine) || self.islands.iter().flatten().any(|it| it == machine)
    }
}
