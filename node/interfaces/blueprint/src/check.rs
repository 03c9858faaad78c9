//! Checks that a cluster can be built from a blueprint.

use crate::{Blueprint, Machine, Service, Topic};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

pub(crate) const MACHINES_MAX: usize = 1_000;
const HOUR_MS: u64 = 3_600_000;

impl Blueprint {
    /// Returns the first mistake.
    pub(crate) fn check(&self) -> Result<(), String> {
        within("`down_after`", self.settings.down_after_ms, 1_000..=HOUR_MS)?;
        within(
            "`zone_round_trip`",
            self.settings.zone_round_trip_ms,
            0..=1_000,
        )?;
        within(
            "`load_balancer`",
            self.settings.load_balancer_ms,
            0..=600_000,
        )?;
        if let Some(holder) = &self.settings.floating_ip
            && !self.has(holder, Machine::is_worker)
        {
            return Err(format!(
                "`floating_ip` is {holder}, which is not a worker: name the machine that holds \
                 the address"
            ));
        }
        if !self.machines.iter().any(Machine::is_manager) {
            return Err("there is no manager: add a [[machine]] with role = \"both\"".to_owned());
        }
        if !self.services.is_empty() && !self.machines.iter().any(Machine::is_worker) {
            return Err(
                "no machine runs tasks: give one the role \"worker\" or \"both\"".to_owned(),
            );
        }
        each(
            "machine",
            &self.machines,
            |machine| &machine.name,
            check_machine,
        )?;
        let check = |service: &Service| self.check_service(service);
        each(
            "service",
            &self.services,
            |service| &service.spec.name,
            check,
        )?;
        each(
            "topic",
            &self.topics,
            |topic| &topic.name,
            |topic| self.check_topic(topic),
        )?;
        for (volume, machine) in &self.volumes {
            if !self.has(machine, Machine::is_worker) {
                return Err(format!(
                    "volume {volume} is on {machine}, which is not a worker: change or remove \
                     its line"
                ));
            }
        }
        Ok(())
    }

    fn has(&self, name: &str, role: fn(&Machine) -> bool) -> bool {
        self.machines
            .iter()
            .any(|machine| machine.name == name && role(machine))
    }

    fn check_service(&self, service: &Service) -> Result<(), String> {
        let spec = &service.spec;
        // Read-only volumes need the image that a blueprint leaves out.
        let mut process = spec.clone();
        for mount in &mut process.volumes {
            mount.read_only = false;
        }
        process.check().map_err(|faults| faults.join("; "))?;
        within("the start time", service.start_ms, 0..=HOUR_MS)?;
        if let Some(name) = service
            .tasks
            .iter()
            .find(|name| !self.has(name, Machine::is_worker))
        {
            return Err(format!(
                "`tasks` has {name}, which is not a worker: remove `tasks` to let the scheduler \
                 decide"
            ));
        }
        let all = self.services.iter().map(|other| &other.spec);
        let others = all.filter(|other| other.name != spec.name);
        for text in &spec.depends_on {
            let (name, _) = service::graph::split_port(text);
            if others.clone().all(|other| other.name != name) {
                return Err(format!(
                    "`depends_on` has {name}: use the full name of another service"
                ));
            }
        }
        for other in others {
            if let Some(port) = spec.port_conflict(other) {
                return Err(format!(
                    "{} also uses port {port}: publish different ports",
                    other.name
                ));
            }
        }
        Ok(())
    }

    fn check_topic(&self, topic: &Topic) -> Result<(), String> {
        check_name(&topic.name)?;
        let managers = self.machines.iter().filter(|machine| machine.is_manager());
        let (managers, replicas) = (managers.count(), topic.replicas as usize);
        if topic.partitions == 0 {
            return Err("`partitions` must be 1 or more".to_owned());
        }
        if !(1..=managers).contains(&replicas) {
            return Err(format!(
                "`replicas` must be 1 to {managers}, the number of managers"
            ));
        }
        if !topic.placement.is_empty() && !self.has_whole_placement(topic) {
            return Err(format!(
                "`placement` must have {replicas} managers for each partition: remove it to let the cluster decide"
            ));
        }
        Ok(())
    }

    /// Whether [`Topic::placement`] puts each replica of each partition on a manager of its own.
    pub fn has_whole_placement(&self, topic: &Topic) -> bool {
        let is_whole = |names: &Vec<String>| {
            let managers = names
                .iter()
                .filter(|name| self.has(name, Machine::is_manager));
            [BTreeSet::from_iter(managers).len(), names.len()] == [topic.replicas as usize; 2]
        };
        topic.placement.len() == topic.partitions as usize && topic.placement.iter().all(is_whole)
    }
}

fn check_machine(machine: &Machine) -> Result<(), String> {
    if machine.is_worker() {
        service::check::name("its name", &machine.name)?;
    }
    if machine.capacity.cpu_milli == 0 || machine.capacity.memory_bytes == 0 {
        return Err("`cpus` and `memory` must be above zero".to_owned());
    }
    if machine.zone() == Some("") {
        return Err("`zone` is empty: set it or remove it".to_owned());
    }
    check_name(&machine.name)
}

fn check_name(name: &str) -> Result<(), String> {
    if name.is_empty()
        || !name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
    {
        return Err("its name must consist of letters, digits, `.`, `_` and `-`".to_owned());
    }
    Ok(())
}

/// Checks each item, and that their names differ.
fn each<T>(
    kind: &str,
    items: &[T],
    name: fn(&T) -> &String,
    check: impl Fn(&T) -> Result<(), String>,
) -> Result<(), String> {
    let mut seen = BTreeSet::new();
    for item in items {
        let name = name(item);
        if !seen.insert(name) {
            return Err(format!("two {kind}s have the name {name}: rename one"));
        }
        check(item).map_err(|why| format!("{kind} {name}: {why}"))?;
    }
    Ok(())
}

fn within(what: &str, ms: Option<u64>, range: RangeInclusive<u64>) -> Result<(), String> {
    if ms.is_some_and(|ms| !range.contains(&ms)) {
        let (least, most) = (range.start() / 1_000, range.end() / 1_000);
        return Err(format!("{what} must be {least}s to {most}s"));
    }
    Ok(())
}
