//! Counts processes that run at the same time: of a service, on a port, on a machine.
//!
//! A process counts from its start until it has ended completely, even after its stop signal. The
//! input is the record of real processes, not the managers' state.

use crate::ledger::TaskProcess;
use service::spec::Amounts;
use std::collections::BTreeMap;
use std::time::Duration;

/// Start and end. The end is excluded.
type Span = (Duration, Duration);

/// Times within a span at which the number of processes can rise: the start of the span and the
/// start of each process.
fn moments<'a>(runs: &'a [TaskProcess], (begin, end): Span) -> impl Iterator<Item = Duration> + 'a {
    let begun = runs.iter().map(|run| run.started);
    let within = begun.filter(move |at| *at >= begin && *at < end);
    std::iter::once(begin).chain(within)
}

/// Number of processes of `service` at each time at which it can rise.
pub(crate) fn running_counts<'a>(
    runs: &'a [TaskProcess],
    service: &'a str,
    span: Span,
) -> impl Iterator<Item = (Duration, usize)> + 'a {
    moments(runs, span).map(move |at| {
        let mine = runs.iter().filter(|run| run.service == service);
        (at, mine.filter(|run| run.is_running(at)).count())
    })
}

/// Largest number of processes that used one port of one machine at the same time.
pub(crate) fn port_users(runs: &[TaskProcess], span: Span) -> f64 {
    let mut worst = 0;
    for at in moments(runs, span) {
        let mut users: BTreeMap<(&str, u16), u32> = BTreeMap::new();
        for run in runs.iter().filter(|run| run.is_running(at)) {
            for port in &run.ports {
                *users.entry((&run.host, *port)).or_default() += 1;
            }
        }
        worst = worst.max(users.into_values().max().unwrap_or(0));
    }
    f64::from(worst)
}

/// Largest number of processes that used one single-writer volume at the same time; at least 1.
/// Processes on a machine that was declared dead do not count, because they may be replaced.
pub(crate) fn writers_at_once(runs: &[TaskProcess], span: Span) -> f64 {
    let mut worst = 1;
    for at in moments(runs, span) {
        let mut writers: BTreeMap<&str, u32> = BTreeMap::new();
        let is_writer = |run: &&TaskProcess| {
            run.is_running(at)
                && !run.is_frozen(at)
                && run.declared_dead.is_none_or(|given_up| at < given_up)
        };
        for volume in runs.iter().filter(is_writer).flat_map(|run| &run.volumes) {
            *writers.entry(volume).or_default() += 1;
        }
        worst = worst.max(writers.into_values().max().unwrap_or(0));
    }
    f64::from(worst)
}

/// Largest reserved share of a machine's capacity, percent.
pub(crate) fn reserved_percent(runs: &[TaskProcess], has: Amounts, span: Span) -> f64 {
    let mut worst: f64 = 0.0;
    for at in moments(runs, span) {
        let mut machines: BTreeMap<&str, Amounts> = BTreeMap::new();
        for run in runs.iter().filter(|run| run.is_running(at)) {
            let sum = machines.entry(&run.host).or_default();
            sum.cpu_milli += run.reserved.cpu_milli;
            sum.memory_bytes += run.reserved.memory_bytes;
        }
        for sum in machines.into_values() {
            let percent = |part: u64, whole: u64| part as f64 * 100.0 / whole.max(1) as f64;
            let cpu = percent(sum.cpu_milli, has.cpu_milli);
            worst = worst
                .max(cpu)
                .max(percent(sum.memory_bytes, has.memory_bytes));
        }
    }
    worst
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::types::TaskId;

    fn run(task: u64, host: &str, from: u64, to: u64) -> TaskProcess {
        let second = Duration::from_secs;
        TaskProcess {
            host: host.to_owned(),
            task: TaskId(task),
            attempt: 1,
            service: "web".to_owned(),
            slot: task,
            version: 1,
            volumes: Vec::new(),
            needs_lease: false,
            short_lease: None,
            ports: vec![80],
            reserved: Amounts {
                cpu_milli: 600,
                memory_bytes: 0,
            },
            started: second(from),
            ready_after: Duration::ZERO,
            // A process with a stop signal counts until it has ended.
            stop_requested: Some(second(from + 1)),
            declared_dead: None,
            frozen_since: None,
            ended: Some(second(to)),
            reason: String::new(),
        }
    }

    #[test]
    fn writers_of_one_volume_are_counted_together() {
        let span = (Duration::ZERO, Duration::from_secs(100));
        let writer = |task, from, to| TaskProcess {
            volumes: vec!["data".to_owned()],
            ..run(task, "w1", from, to)
        };
        assert_eq!(writers_at_once(&[run(1, "w1", 0, 10)], span), 1.0);
        // Two conflicts, one after the other.
        let twice = [writer(1, 0, 50), writer(2, 10, 20), writer(3, 30, 40)];
        assert_eq!(writers_at_once(&twice, span), 2.0);
        let mut three = [writer(1, 0, 50), writer(2, 10, 20), writer(3, 15, 40)];
        assert_eq!(writers_at_once(&three, span), 3.0);
        three[0].declared_dead = Some(Duration::from_secs(5));
        assert_eq!(writers_at_once(&three, span), 2.0);
    }

    #[test]
    fn stopping_process_counts_until_it_ends() {
        let has = Amounts {
            cpu_milli: 1_000,
            memory_bytes: 0,
        };
        let span = (Duration::ZERO, Duration::from_secs(100));
        let after = [run(1, "w1", 0, 10), run(2, "w1", 10, 20)];
        assert_eq!(port_users(&after, span), 1.0);
        assert_eq!(reserved_percent(&after, has, span), 60.0);
        let early = [run(1, "w1", 0, 10), run(2, "w1", 9, 20)];
        assert_eq!(port_users(&early, span), 2.0);
        assert_eq!(reserved_percent(&early, has, span), 120.0);
        let most = running_counts(&early, "web", span)
            .map(|(_, many)| many)
            .max();
        assert_eq!(most, Some(2));
        let elsewhere = [run(1, "w1", 0, 10), run(2, "w2", 9, 20)];
        assert_eq!(port_users(&elsewhere, span), 1.0);
        let later = (Duration::from_secs(11), Duration::from_secs(100));
        assert_eq!(port_users(&early, later), 1.0);
    }
}
