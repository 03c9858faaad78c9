//! Compares the processes that really ran with the files that asked for them.

use super::{Definition, PASSWORD, RUN_VARIABLE, Role, Stacks, is_own};
use crate::injected::{FaultKind, InjectedFaults};
use crate::ledger::{DONE, KILLED, Launch, STOPPED, TaskProcess};
use base::types::TaskId;
use scenarios::{Failure, failure};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A grace period can begin while the process is still being started, which takes up to 60 ms.
const START_MAX: Duration = Duration::from_millis(70);

/// What else has happened in a run.
#[derive(Default)]
pub struct Observed {
    /// When managers first wanted each task to stop.
    pub unwanted: BTreeMap<TaskId, Duration>,
    /// Tasks that the managers have recorded as complete.
    pub completed: BTreeSet<TaskId>,
    /// The machines to which tasks of each service were ever assigned.
    pub assigned: BTreeMap<String, BTreeSet<String>>,
    /// The moves of volumes that the cluster has given up, by their ids.
    pub failed_moves: BTreeMap<u64, FailedMove>,
    pub faults: InjectedFaults,
}

pub struct FailedMove {
    pub why: String,
    pub at: Duration,
    /// The machines from which and to which it led.
    pub hosts: Vec<String>,
    /// The machines of the volume's voting replicas. Empty for a local volume.
    pub voters: Vec<String>,
}

impl Observed {
    /// Whether a fault is a reason to replace a task of `service` at the time `at`. A task on a
    /// healthy machine can be the replacement of one whose machine has returned.
    fn explains_failover(&self, service: &str, at: Duration) -> bool {
        let mut hosts = self.assigned.get(service).into_iter().flatten();
        hosts.any(|host| self.faults.explains_failover(host, at))
    }
}

/// Counts a case of a rule, with whether it is excused.
type Count<'a> = &'a dyn Fn(&'static str, bool);

type Process = (TaskProcess, Launch);

macro_rules! ensure {
    ($holds:expr, $($failure:tt)+) => {
        let holds: bool = $holds;
        if !holds {
            return Err(failure!($($failure)+));
        }
    };
}

impl Stacks {
    /// Checks how each process has started and stopped.
    pub fn check(&self, all: &[Process], observed: &Observed, count: Count<'_>) -> Vec<Failure> {
        let check = |process: &Process| {
            let service = self.definition_of(&process.1);
            let service = service.ok_or("process_differs: it has no known revision")?;
            self.check_start(service, process)?;
            if process.1.spec.one_off.is_some() {
                return check_one_off(process, all);
            }
            self.check_dependency(service, process.0.started, all)?;
            check_restart(process, all)?;
            self.check_job(service, &process.0, all, observed)?;
            self.check_stop(service, process, observed, count)
        };
        let own = all.iter().filter(|(run, _)| is_own(&run.service));
        let failures = own.filter_map(|process @ (run, _)| {
            let mut failure: Failure = check(process).err()?;
            failure.text += &format!(": task {}.{} of {}", run.task, run.attempt, run.service);
            Some(failure)
        });
        failures.collect()
    }

    /// Whether exactly the processes of the files run, and their jobs are done.
    pub fn check_converged(&self, all: &[Process], now: Duration) -> Result<(), Failure> {
        let runs = || all.iter().filter(|(run, _)| run.ended.is_none());
        for (run, launch) in runs().filter(|(run, _)| is_own(&run.service)) {
            // A snapshot suspends health checks, and must resume them. A hung process must end.
            let is_watched = launch.spec.health.as_ref().is_none_or(|health| {
                !launch.is_hung
                    && now - launch.checked < 2 * Duration::from_millis(health.interval_ms)
            });
            ensure!(is_watched, Converged, "health_unchecked: task {}", run.task);
            let revision = self.definition_of(launch).map(|service| service.revision);
            let wanted = self.wanted.get(&run.service).filter(|it| !it.role.is_job());
            let is_wanted = wanted.is_some_and(|wanted| Some(wanted.revision) == revision);
            ensure!(
                is_wanted,
                Converged,
                "stack_differs: {} runs revision {revision:?}",
                run.service
            );
        }
        for (name, service) in &self.wanted {
            let own = || runs().filter(|(run, _)| run.service == *name);
            let (found, wanted) = match service.role {
                Role::Cron => continue,
                Role::Migrate => {
                    let is_done = self.since(service, all).any(has_succeeded);
                    (usize::from(is_done), 1)
                }
                Role::Agent => {
                    let hosts = BTreeSet::from_iter(own().map(|(run, _)| &run.host));
                    (hosts.len(), self.workers.len())
                }
                _ => (own().count(), service.replicas as usize),
            };
            ensure!(
                found == wanted,
                Converged,
                "stack_differs: {name} has {found} of {wanted} processes"
            );
        }
        Ok(())
    }

    fn definition_of(&self, launch: &Launch) -> Option<&Definition> {
        let revision: usize = launch.spec.env.get("REVISION")?.parse().ok()?;
        self.revisions.get(revision)
    }

    /// The processes of this revision of a service, and of its later ones.
    fn since<'a>(
        &self,
        service: &Definition,
        all: &'a [Process],
    ) -> impl Iterator<Item = &'a TaskProcess> {
        let is_later =
            |it: &Definition| it.name() == service.name() && it.revision >= service.revision;
        let found = all
            .iter()
            .filter(|(_, launch)| launch.spec.one_off.is_none())
            .filter(move |(_, launch)| self.definition_of(launch).is_some_and(is_later));
        found.map(|(run, _)| run)
    }

    fn check_start(&self, service: &Definition, (run, launch): &Process) -> Result<(), Failure> {
        let (spec, stack) = (&launch.spec, service.stack);
        let volumes = service.volumes.iter().map(|name| match *name {
            "shard" => format!("{stack}-shard-{}", run.slot),
            name => format!("{stack}-{name}"),
        });
        let hostname = format!("{}-{}-{}", run.host, run.slot, run.task);
        let one_off = spec.one_off.as_ref();
        let name = one_off.map_or(&spec.name, |run| &run.service);
        let has_same_command = one_off.is_none_or(|run| run.has_same_command);
        let has_health = service.has_health && one_off.is_none();
        for (what, is_right) in [
            (
                "hostname",
                spec.container
                    .hostname
                    .as_ref()
                    .is_none_or(|name| *name == hostname),
            ),
            ("name", *name == service.name()),
            (
                "entrypoint",
                spec.command.first() == service.command.first(),
            ),
            (
                "command",
                !has_same_command || spec.command == service.command,
            ),
            ("networks", spec.networks() == service.full_networks()),
            (
                "volumes",
                volumes.eq(spec.volumes.iter().map(|mount| &*mount.volume)),
            ),
            ("health check", spec.health.is_some() == has_health),
            ("worker", service.avoids.as_ref() != Some(&run.host)),
        ] {
            ensure!(is_right, "process_differs: wrong {what}");
        }
        let config = launch.secrets.get("/etc/config").map(|(_, value)| value);
        ensure!(
            config == service.config.as_ref(),
            Secrets,
            "secrets_right: its config is {config:?}"
        );
        let password = launch.secrets.get(PASSWORD);
        let is_right = match (password, service.password_min) {
            (Some((version, value)), Some(oldest)) => {
                *version >= oldest && self.passwords.get(version).is_none_or(|set| set == value)
            }
            (password, oldest) => password.is_none() && oldest.is_none(),
        };
        ensure!(
            is_right,
            Secrets,
            "secrets_right: its password is {password:?}"
        );
        Ok(())
    }

    fn check_dependency(
        &self,
        service: &Definition,
        started: Duration,
        all: &[Process],
    ) -> Result<(), Failure> {
        let Some((needed, condition)) = service.needs else {
            return Ok(());
        };
        let is_met = self
            .since(&self.revisions[needed], all)
            .any(|run| match condition {
                "service_started" => run.started <= started,
                "service_healthy" => run.started + run.ready_after <= started,
                _ => has_succeeded(run) && run.ended <= Some(started),
            });
        ensure!(is_met, "started_too_early: before {condition}");
        Ok(())
    }

    /// A job that has succeeded gets no further task of the same version.
    fn check_job(
        &self,
        service: &Definition,
        run: &TaskProcess,
        all: &[Process],
        observed: &Observed,
    ) -> Result<(), Failure> {
        if service.role != Role::Migrate
            || observed.explains_failover(&run.service, run.started)
            || self.disturbed.contains(&run.service)
        {
            return Ok(());
        }
        let mut earlier = self
            .since(service, all)
            .filter(|other| other.version == run.version && other.task < run.task);
        let is_repeated = earlier.any(|other| observed.completed.contains(&other.task));
        ensure!(!is_repeated, "job_runs_twice: an earlier task is complete");
        Ok(())
    }

    fn check_stop(
        &self,
        service: &Definition,
        (run, launch): &Process,
        observed: &Observed,
        count: Count<'_>,
    ) -> Result<(), Failure> {
        // The end of a lease is a reason to stop, and to cut the grace period short.
        let Some(signalled) = run.stop_requested.filter(|_| !run.needs_lease) else {
            return Ok(());
        };
        let signal = launch.first_signal;
        ensure!(
            signal == service.stop_signal,
            "no_grace_period: its first signal was {signal}"
        );
        if let Some(killed) = run.ended.filter(|_| run.reason == KILLED) {
            // Timers run on while a worker is paused, so its signals may come late and all at once.
            let (grace, wanted) = (killed - signalled, Duration::from_millis(service.grace_ms));
            let period = (killed.saturating_sub(wanted + START_MAX), killed);
            let was_down = observed
                .faults
                .had(&run.host, &FaultKind::WorkerDown, period);
            count("whole grace period", was_down);

            let is_whole = grace + START_MAX >= wanted;
            ensure!(
                is_whole || was_down,
                "no_grace_period: it was killed after {grace:?}"
            );
        }
        if launch.has_seen_shutdown || is_unhealthy(run, launch, signalled - run.started) {
            return Ok(());
        }
        let was_told = observed
            .unwanted
            .get(&run.task)
            .is_some_and(|at| *at <= signalled);
        ensure!(
            was_told,
            NoRestarts,
            "needless_stop: by its worker, at {signalled:?}"
        );
        // The operator's changes are reasons, too.
        let is_changed = self.disturbed.contains(&run.service);
        count("no needless stop", is_changed);
        if is_changed {
            return Ok(());
        }

        let decided = observed.unwanted[&run.task];
        let has_reason = observed.explains_failover(&run.service, decided);
        ensure!(
            has_reason,
            NoRestarts,
            "needless_stop: by the managers, at {signalled:?}"
        );
        Ok(())
    }
}

/// One request has at most one process, whatever fails, and that serves nobody.
fn check_one_off((_, launch): &Process, all: &[Process]) -> Result<(), Failure> {
    let request = launch.spec.env.get(RUN_VARIABLE);
    let same = all
        .iter()
        .filter(|(_, other)| other.spec.env.get(RUN_VARIABLE) == request);
    ensure!(
        same.count() == 1,
        "job_runs_twice: a one-off run was repeated"
    );

    let has_traffic =
        !launch.spec.port_targets().is_empty() || !launch.spec.container.aliases.is_empty();
    ensure!(!has_traffic, "process_differs: a one-off run gets traffic");
    Ok(())
}

/// Checks the backoff and the limit of restarts before a process.
fn check_restart((run, launch): &Process, all: &[Process]) -> Result<(), Failure> {
    let policy = launch.spec.restart;
    let own = all
        .iter()
        .filter(|(other, _)| other.task == run.task && other.started <= run.started);
    // A lower bound: failed starts count too, but have no process.
    let mut restarts = 0_u32;
    for ((old, old_launch), (new, new_launch)) in own.clone().zip(own.skip(1)) {
        ensure!(
            old.attempt < new.attempt,
            "attempt_repeated: {}",
            new.attempt
        );
        if clock_ms_max(new.started - old.started) >= policy.window_ms {
            restarts = 0;
        }
        // A process that has stopped with its worker or its volume starts again at once.
        if old_launch.worker_start == new_launch.worker_start && !old_launch.has_lost_volume {
            let waited = new.started.saturating_sub(old.ended.unwrap_or_default());
            let delay_ms = (policy.delay_ms << restarts.min(20)).min(policy.delay_max_ms);
            restarts += 1;
            ensure!(
                clock_ms_max(waited) >= delay_ms && !(1..restarts).contains(&policy.attempts_max),
                "restart_against_policy: number {restarts} after {waited:?}, with {policy:?}"
            );
        }
    }
    Ok(())
}

/// Whether its health checks are a reason to stop a process of this `age`.
fn is_unhealthy(run: &TaskProcess, launch: &Launch, age: Duration) -> bool {
    launch.spec.health.as_ref().is_some_and(|health| {
        let failures = launch
            .checks
            .iter()
            .rev()
            .take_while(|passed| !**passed)
            .count();
        let start_ms = health.start_period_ms + u64::from(health.retries) * health.interval_ms;
        if failures < launch.checks.len() {
            failures >= health.retries as usize
        } else {
            // An earlier attempt may have been healthy.
            let is_tolerated = launch.spec.serve_unhealthy && run.attempt == 1;
            !is_tolerated && failures > 0 && clock_ms_max(age) >= start_ms
        }
    })
}

/// The most that a worker can measure for `span`, with drift and rounding.
fn clock_ms_max(span: Duration) -> u64 {
    (span + span / 50).as_millis() as u64 + 2
}

fn has_succeeded(run: &TaskProcess) -> bool {
    [DONE, STOPPED].contains(&run.reason.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::swarm::Scale;
    use rand::SeedableRng;

    /// The failures of a correct `web` process after `doctor` has changed it.
    fn failures(doctor: impl Fn(&mut Definition, &mut Process)) -> String {
        let mut rng = rand_chacha::ChaCha8Rng::seed_from_u64(1);
        let mut stacks = Stacks::draw(Scale::Small, vec!["n1".to_owned()], false, &mut rng);
        stacks.disturb_stack("shop");
        let web = &mut stacks.revisions[stacks.wanted["shop-web"].revision];
        (web.config, web.password_min, web.needs, web.has_health) = (None, None, None, false);
        let mut spec = service::Spec::new("shop-web", &[]);
        spec.command.clone_from(&web.command);
        spec.container.networks = web.full_networks();
        spec.env
            .insert("REVISION".to_owned(), web.revision.to_string());
        let run = TaskProcess {
            service: web.name(),
            stop_requested: Some(Duration::from_secs(1)),
            ended: Some(Duration::from_secs(2)),
            reason: KILLED.to_owned(),
            ..TaskProcess::default()
        };
        let mut observed = Observed::default();
        observed.unwanted.insert(run.task, Duration::from_secs(1));
        let mut process = (run, Launch::new(spec.into(), BTreeMap::new()));
        process.1.first_signal = web.stop_signal;
        doctor(web, &mut process);
        assert!(stacks.check_converged(&[], Duration::ZERO).is_err());
        stacks
            .check(&[process], &observed, &|_, _| {})
            .into_iter()
            .map(|failure| failure.text)
            .collect()
    }

    #[test]
    fn a_repeated_one_off_run_is_found() {
        let process = |request: &str| {
            let mut spec = service::Spec::new("shop-web-run-1", &[]);
            spec.env.insert(RUN_VARIABLE.to_owned(), request.to_owned());
            let launch = Launch::new(spec.into(), BTreeMap::new());
            (TaskProcess::default(), launch)
        };

        let all = [process("1"), process("2"), process("2")];
        assert!(check_one_off(&all[0], &all).is_ok());
        assert!(check_one_off(&all[1], &all).is_err());
    }

    #[test]
    fn each_deviation_from_the_file_is_found() {
        assert_eq!(failures(|_, _| {}), "");
        assert!(failures(|web, _| web.networks.clear()).contains("wrong networks"));
        assert!(failures(|web, _| web.password_min = Some(1)).contains("secrets_right"));
        assert!(failures(|web, _| web.needs = Some((0, "service_started"))).contains("too_early"));
        assert!(failures(|web, _| web.grace_ms = 2_000).contains("no_grace_period"));
        assert!(failures(|_, (run, _)| run.task = TaskId(9)).contains("needless_stop"));
    }
}
