//! The figures of one run, from what callers and machines have recorded.

use crate::layout::{Partition, pending};
use crate::{Damage, DataAtRisk, Downtime, Fact, GrayFault, Layout, Stage, StagedService, Subject};
use serde::{Deserialize, Serialize};
use service::status::Phase;
use state::ClusterState;
use std::time::Duration;
use workloads::calls::Call;
use workloads::ledger::TaskProcess;

/// Time between two calls of a subject.
pub const CALL_INTERVAL: Duration = Duration::from_millis(200);
/// A call without an answer in this time has failed.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The name under which writes of keys are recorded. No service can have it.
pub const KEYS_CALLER: &str = "the keys";
/// The same for attempts to reach [`Subject::Ingress`].
pub const INGRESS_CALLER: &str = "the ingress";
/// A shorter time between two responses is not an outage.
const GAP_MIN: Duration = Duration::from_millis(500);
/// The calls of this time before the repair show whether failures go on.
const LAST_CALLS: Duration = Duration::from_secs(6);

/// From and to, in virtual time.
type Period = (Duration, Duration);

/// What a run hands back.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RunResult {
    pub layout: Layout,
    /// One for each of [`Stage::subjects`]. Empty for a run without faults.
    pub figures: Vec<Figures>,
}

/// An [`crate::Effect`] in one run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Figures {
    pub downtime: Downtime,
    pub unknown: Vec<String>,
    pub failed_calls: Option<u64>,
    pub after_repair_ms: Option<u64>,
    pub data_at_risk: Vec<DataAtRisk>,
    pub facts: Vec<Fact>,
}

impl Figures {
    /// Whether the subject was unaffected, or down until the repair. Both follow from the placement
    /// rather than from the timing of a run.
    pub fn is_all_or_nothing(&self) -> bool {
        matches!(
            (self.downtime, self.failed_calls),
            (Downtime::UntilRepaired, _) | (Downtime::Ms(0), None | Some(0))
        )
    }
}

pub struct Evidence<'a> {
    pub stage: &'a Stage,
    pub layout: &'a Layout,
    pub damage: &'a Damage,
    pub calls: Vec<Call>,
    pub processes: Vec<TaskProcess>,
    pub fault: Duration,
    /// `Duration::MAX` until the repair.
    pub repair: Duration,
    pub end: Duration,
    /// See [`Stage::fixed_length`].
    pub has_fixed_length: bool,
}

impl Evidence<'_> {
    /// Whether everything is in service at the end. The calls of the last seconds are enough.
    pub fn is_all_up(&self) -> bool {
        let subjects = self.stage.subjects();
        let mut gaps = subjects.iter().flat_map(|it| self.gaps_of(&it.subject));
        gaps.all(|(_, to)| to < self.end)
    }

    /// `state` is from just before the repair.
    pub fn figures(&self, state: &ClusterState) -> Vec<Figures> {
        let subjects = self.stage.subjects();
        subjects
            .iter()
            .map(|it| self.figures_of(&it.subject, state))
            .collect()
    }

    fn figures_of(&self, subject: &Subject, state: &ClusterState) -> Figures {
        let (mut facts, data_at_risk) = match subject {
            Subject::Service(name) => (self.service_facts(name, state), self.volumes_at_risk(name)),
            Subject::Ingress => (Vec::new(), Vec::new()),
            Subject::Keys => self.replicas_at_risk([&self.managers()]),
            Subject::Topic(name) => {
                self.replicas_at_risk(self.partitions(name).map(|it| &it.machines))
            }
        };
        let (callers, gaps) = (self.callers(subject), merged(self.gaps_of(subject)));
        let longest = gaps.iter().map(|(from, to)| millis(*to - *from)).max();
        let lasting = gaps.iter().find(|(from, to)| {
            let began_before = *from + CALL_TIMEOUT < self.repair && self.repair <= *to;
            // The repair itself may be what takes the subject down for good.
            began_before || *from + CALL_TIMEOUT < self.end && self.end <= *to
        });
        let back = lasting.map(|(_, to)| *to).filter(|to| *to < self.end);
        if self.damage.lost.is_empty() && lasting.is_some() && back.is_none() {
            facts.push(Fact::NotBack);
        }
        if lasting.is_none() {
            // Calls in an outage that has ended do not count.
            let long = gaps
                .iter()
                .rfind(|(from, to)| *to - *from > CALL_TIMEOUT && *to < self.repair);
            let since = long.map_or(self.fault, |(_, to)| *to);
            let percent = callers
                .iter()
                .map(|it| self.failing_percent(it, since))
                .max();
            facts.extend(
                percent
                    .filter(|it| *it > 0)
                    .map(|percent| Fact::KeepsFailing { percent }),
            );
        }
        let failed = callers.iter().map(|caller| self.failed_calls(caller)).max();
        let mut unknown = Vec::new();
        if let Subject::Service(name) = subject {
            facts.extend(self.causes(name));
            unknown = self.unknown(name);
        }
        let is_over = lasting.is_none() || self.has_fixed_length && back.is_some();
        Figures {
            downtime: if is_over {
                Downtime::Ms(longest.unwrap_or(0))
            } else {
                Downtime::UntilRepaired
            },
            unknown,
            failed_calls: failed.filter(|_| *subject != Subject::Ingress),
            after_repair_ms: back.map(|at| millis(at - self.repair)),
            data_at_risk,
            facts,
        }
    }

    fn partitions(&self, topic: &str) -> impl Iterator<Item = &Partition> {
        self.layout
            .partitions
            .iter()
            .filter(move |it| it.topic == topic)
    }

    fn managers(&self) -> Vec<String> {
        self.stage.managers().map(|it| it.name.clone()).collect()
    }

    fn callers(&self, subject: &Subject) -> Vec<String> {
        match subject {
            Subject::Service(name) => vec![name.clone()],
            Subject::Ingress => vec![INGRESS_CALLER.to_owned()],
            Subject::Keys => vec![KEYS_CALLER.to_owned()],
            Subject::Topic(name) => self
                .partitions(name)
                .map(|it| self.layout.probe_of(it).caller())
                .collect(),
        }
    }

    fn calls_of(&self, caller: &str) -> impl Iterator<Item = &Call> {
        self.calls.iter().filter(move |it| it.service == caller)
    }

    fn failed_calls(&self, caller: &str) -> u64 {
        self.calls_of(caller)
            .filter(|call| call.answered.is_none())
            .count() as u64
    }

    fn processes_of(&self, service: &str) -> impl Iterator<Item = &TaskProcess> {
        self.processes
            .iter()
            .filter(move |it| it.service == service)
    }

    fn failing_percent(&self, caller: &str, since: Duration) -> u32 {
        let last = self.repair.saturating_sub(LAST_CALLS).max(since)..self.repair - CALL_TIMEOUT;
        let calls = Vec::from_iter(self.calls_of(caller).filter(|it| last.contains(&it.began)));
        let failed = calls.iter().filter(|it| it.answered.is_none()).count();
        (100 * failed / calls.len().max(1)) as u32
    }

    /// The periods of downtime. Those of a topic's partitions may overlap.
    fn gaps_of(&self, subject: &Subject) -> Vec<Period> {
        let (callers, whole) = (self.callers(subject), (self.fault, self.end));
        let answers = |caller| {
            self.calls_of(caller)
                .filter_map(|it| it.answered)
                .map(|at| (at, at))
        };
        callers
            .iter()
            .flat_map(|caller| gaps(answers(caller).collect(), whole))
            .collect()
    }

    /// What explains the failed requests of a service, besides the loss of its tasks.
    fn causes(&self, name: &str) -> Vec<Fact> {
        let services = self.stage.with_dependencies(name);
        let failed = services
            .split_first()
            .filter(|_| self.failed_calls(name) > 0);
        let Some((own, others)) = failed else {
            return Vec::new();
        };
        let others = others.iter().map(|other| other.spec.name.clone());
        let failing = others.filter(|other| self.failed_calls(other) > 0);
        let mut facts = Vec::from_iter(failing.map(|service| Fact::Needs { service }));
        facts.extend(
            self.full_disk(own)
                .map(|machine| Fact::DiskFull { machine }),
        );
        facts
    }

    /// A machine on which the service has a local volume on a full disk.
    fn full_disk(&self, service: &StagedService) -> Option<String> {
        let writes = service
            .spec
            .volumes
            .iter()
            .any(|mount| !mount.read_only && !mount.replicated);
        let mut machines = self.layout.machines_of(&service.spec.name).iter();
        machines
            .find(|machine| writes && self.damage.full.contains(*machine))
            .cloned()
    }

    /// What is unknown about a service, or about one that it needs.
    fn unknown(&self, name: &str) -> Vec<String> {
        let is_hit = |service: &String| {
            let mut machines = self.layout.machines_of(service).iter();
            self.damage.rollouts.contains(service)
                || machines.any(|machine| self.damage.touches(machine))
        };
        let mut reasons = Vec::new();
        if let Some(own) = self.stage.service(name)
            && own.has_other_clients
            && (own.public.is_none() || is_hit(&own.spec.name))
        {
            let label = self.stage.label(name);
            reasons.push(format!(
                "Clients reach {label} over UDP or at the address of its machine, which is not simulated."
            ));
        }
        let mut relays = self.stage.blueprint.settings.relays.iter();
        let is_lost =
            |relay: &&String| self.damage.touches(relay) && !self.damage.full.contains(*relay);
        if let Some(relay) = relays.find(is_lost)
            && let Some(own) = self.stage.service(name)
            && own.dependencies().next().is_some()
        {
            reasons.push(format!(
                "{relay} relays connections that were opened while a link was cut. They would be reset, which is not simulated."
            ));
        }
        for service in self.stage.with_dependencies(name) {
            reasons.extend_from_slice(&service.unknown);
            if self.full_disk(service).is_some() {
                let label = self.stage.label(&service.spec.name);
                reasons.push(format!(
                    "What {label} does on a full disk is not simulated: all its requests are assumed to fail."
                ));
            }
            reasons.extend(self.unknown_in_gray_failure(service));
            for server in &service.may_need {
                // Without a caller, no request to it crosses a cut link.
                let has_bad_path = !self.damage.links.is_empty() || !self.damage.gray.is_empty();
                let is_cut = has_bad_path && is_hit(server);
                if is_cut || self.failed_calls(server) > 0 {
                    let label = self.stage.label(server);
                    reasons.push(format!(
                        "No caller of {label} is known. Add it to the `depends_on` of its callers, or use --accept service/{label}."
                    ));
                }
            }
            if service.failover_group.iter().any(is_hit) {
                let label = self.stage.label(&service.spec.name);
                reasons.push(format!(
                    "The failover within {label} is up to that application, and is not simulated."
                ));
            }
        }
        reasons
    }

    fn unknown_in_gray_failure(&self, service: &StagedService) -> Option<String> {
        let label = self.stage.label(&service.spec.name);
        let machines = self.layout.machines_of(&service.spec.name);
        let has_read_only_disk =
            |machine: &String| self.damage.has(GrayFault::ReadOnlyDisk, machine);

        if self
            .damage
            .gray
            .iter()
            .any(|(how, _)| *how == GrayFault::Mtu)
        {
            Some(
                "Simulated requests are small, so lost large packets do not affect them."
                    .to_owned(),
            )
        } else if !service.spec.volumes.is_empty() && machines.iter().any(has_read_only_disk) {
            Some(format!(
                "What {label} does on a read-only disk is not simulated."
            ))
        } else {
            None
        }
    }

    fn away(&self, machines: &[String]) -> Vec<String> {
        let mut away = Vec::from_iter(
            machines
                .iter()
                .filter(|it| self.damage.is_away(it))
                .cloned(),
        );
        away.sort();
        away
    }

    fn service_facts(&self, name: &str, state: &ClusterState) -> Vec<Fact> {
        let (mut facts, during) = (Vec::new(), self.fault..self.repair);
        let before = self.layout.machines_of(name);
        let mut machines = self.away(before);
        let (hit, of) = (machines.len() as u32, before.len() as u32);
        machines.dedup();
        facts.extend((hit > 0).then_some(Fact::CopiesHit { hit, of, machines }));
        let waiting = pending(&state.fleet.view, name);
        facts.extend(waiting.map(|(tasks, reason)| Fact::Pending { tasks, reason }));
        if self.damage.rollouts.contains(name) {
            let phase = state.fleet.service(name).map(|it| it.rollout.phase);
            let was_rolled_back = matches!(phase, Some(Phase::RollingBack | Phase::RolledBack));
            facts.push(Fact::Rollout { was_rolled_back });
            return facts;
        }
        let new = self
            .processes_of(name)
            .find(|it| during.contains(&it.started));
        facts.extend(new.map(|it| Fact::Replaced {
            after_ms: millis(it.started - self.fault),
            machine: it.host.clone(),
        }));
        let has_lost_lease = self.processes_of(name).any(|it| {
            it.needs_lease
                && !self.damage.off.contains(&it.host)
                && it.ended.is_some_and(|at| during.contains(&at))
        });
        facts.extend(has_lost_lease.then_some(Fact::LeaseEnded));
        if !facts.is_empty() {
            facts.extend(self.replicas_at_risk([&self.managers()]).0);
        }
        facts
    }

    fn volumes_at_risk(&self, name: &str) -> Vec<DataAtRisk> {
        let spec = self.stage.service(name).map(|it| &it.spec);
        let mut risks = Vec::new();
        for (volume, machine) in &self.layout.volumes {
            if spec.is_some_and(|spec| spec.uses_volume(volume, spec.replicas)) {
                let local = vec![machine.clone()];
                let machines = self.layout.volume_replicas.get(volume).unwrap_or(&local);
                let risk = self.replicas_at_risk([machines]).1.pop();
                let volume = Some(volume.clone());
                risks.extend(risk.map(|risk| DataAtRisk { volume, ..risk }));
            }
        }
        risks
    }

    /// For Raft groups on these machines: the first lost majority, and what all of them hold.
    fn replicas_at_risk<'a>(
        &self,
        groups: impl IntoIterator<Item = &'a Vec<String>>,
    ) -> (Vec<Fact>, Vec<DataAtRisk>) {
        let (mut fact, mut risks) = (None, Vec::new());
        for group in groups {
            let machines = self.away(group);
            if 2 * machines.len() >= group.len() {
                let (left, of) = ((group.len() - machines.len()) as u32, group.len() as u32);
                fact.get_or_insert(Fact::NoMajority { left, of });
                let lost = group.iter().filter(|it| self.damage.lost.contains(*it));
                risks.push(DataAtRisk {
                    volume: None,
                    machines,
                    is_lost: 2 * lost.count() >= group.len(),
                });
            }
        }
        (Vec::from_iter(fact), risks)
    }
}

fn millis(time: Duration) -> u64 {
    time.as_millis() as u64
}

/// The union of periods, in order.
fn merged(mut periods: Vec<Period>) -> Vec<Period> {
    periods.sort();
    periods.dedup_by(|next, last| {
        let is_joined = next.0 <= last.1;
        if is_joined {
            last.1 = last.1.max(next.1);
        }
        is_joined
    });
    periods
}

/// The times of at least [`GAP_MIN`] between periods of service, as far as they end after `fault`.
fn gaps(mut served: Vec<Period>, (fault, end): Period) -> Vec<Period> {
    served.extend([(Duration::ZERO, Duration::ZERO), (end, Duration::MAX)]);
    let served = merged(served);
    let between = served.windows(2).map(|pair| (pair[0].1, pair[1].0));
    between
        .filter(|(from, to)| *to > fault && *to - *from >= GAP_MIN)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_are_long_pauses_after_the_fault() {
        let period = |(from, to)| (Duration::from_millis(from), Duration::from_millis(to));
        let served = [
            (4_000, 6_000),
            (900, 900),
            (4_500, 5_000),
            (6_400, 6_400),
            (9_500, 9_500),
        ];
        let found = gaps(served.map(period).into(), period((1_000, 9_000)));
        assert_eq!(found, [(900, 4_000), (6_400, 9_000)].map(period));
    }
}
