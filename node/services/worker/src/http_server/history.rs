//! The last hour of what this machine and its services use, and the sizes of its volumes, for the
//! web UI. It is only in memory, and no decision depends on it.

use super::{Server, usage};
use crate::files::volumes::FILES;
use crate::task::types::millis;
use api_types::traffic::ServiceTraffic;
use api_types::usage::{NodeUsage, TaskUsage, UsageSample};
use base::sync::lock;
use rt::process::HostUsage;
use rt::{Env, Instant, TaskGroup};
use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;

const INTERVAL: Duration = Duration::from_secs(10);
const SAMPLES_MAX: usize = 360;
/// The pause after a walk through all volumes is this many times as long as the walk.
const WALK_PAUSE_FACTOR: u32 = 50;

pub(crate) struct History {
    env: Env,
    /// The worker's data directory.
    dir: PathBuf,
    /// Everything but the samples.
    totals: Mutex<NodeUsage>,
    samples: Mutex<VecDeque<Sample>>,
    volumes_wanted: Notify,
}

/// The counters at one time.
#[derive(Default)]
struct Reading {
    at: Instant,
    host: HostUsage,
    disk_bytes: u64,
    tasks: Vec<TaskUsage>,
    /// Requests and errors by service.
    calls: BTreeMap<String, (u64, u64)>,
}

struct Sample {
    at: Instant,
    machine: UsageSample,
    /// Only those with a task or a request here.
    services: BTreeMap<String, UsageSample>,
}

/// Does nothing in an environment that reports no usage.
pub(super) fn start(server: &Arc<Server>, tasks: &TaskGroup) {
    if let Some(read_host) = server.history.env.process.host {
        tasks.spawn(take_samples(Arc::clone(server), read_host));
        tasks.spawn(measure_volumes(Arc::clone(server)));
    }
}

impl History {
    pub(crate) fn new(env: &Env, dir: PathBuf) -> Self {
        History {
            env: env.clone(),
            dir,
            totals: Mutex::default(),
            samples: Mutex::default(),
            volumes_wanted: Notify::new(),
        }
    }

    /// `query` is empty, `history` for that of the machine, or `service=NAME`.
    pub(super) fn read(&self, query: &str) -> NodeUsage {
        let mut answer = lock(&self.totals).clone();
        let (samples, now) = (lock(&self.samples), self.env.clock.now());
        answer.latest = samples.back().map(|sample| sample.of(None, now));
        if query.is_empty() {
            self.volumes_wanted.notify_one();
        } else {
            let service = query.strip_prefix("service=");
            answer.history = samples
                .iter()
                .map(|sample| sample.of(service, now))
                .collect();
        }
        answer
    }
}

impl Sample {
    fn between(old: &Reading, new: &Reading) -> Self {
        let seconds = new.at.since(old.at).as_secs_f32().max(1.0);
        // A counter that has gone down has started again from zero.
        let rate = |old: u64, new: u64| new.checked_sub(old).unwrap_or(new) as f32 / seconds;
        let old_cpu_ms = BTreeMap::from_iter(old.tasks.iter().map(|task| (task.task, task.cpu_ms)));
        let mut services: BTreeMap<String, UsageSample> = BTreeMap::new();
        for task in &new.tasks {
            let service = services.entry(task.service.clone()).or_default();
            // The sum of a task's processes also drops when one of them exits.
            let before = old_cpu_ms
                .get(&task.task)
                .map_or(task.cpu_ms, |ms| task.cpu_ms.min(*ms));
            service.cpu_percent += rate(before, task.cpu_ms) / 10.0;
            service.memory_bytes += task.memory_bytes;
        }
        for (name, &(calls, errors)) in &new.calls {
            let before = old.calls.get(name).copied().unwrap_or_default();
            if before != (calls, errors) {
                let service = services.entry(name.clone()).or_default();
                service.calls_per_s = rate(before.0, calls);
                service.errors_per_s = rate(before.1, errors);
            }
        }
        let busy = new.host.busy_ticks.saturating_sub(old.host.busy_ticks);
        let total = new.host.total_ticks.saturating_sub(old.host.total_ticks);
        let machine = UsageSample {
            cpu_percent: 100.0 * busy as f32 / total.max(1) as f32,
            memory_bytes: new.host.memory_bytes,
            disk_bytes: new.disk_bytes,
            ..UsageSample::default()
        };
        Sample {
            at: new.at,
            machine,
            services,
        }
    }

    fn of(&self, service: Option<&str>, now: Instant) -> UsageSample {
        let usage = match service {
            Some(name) => self.services.get(name).copied().unwrap_or_default(),
            None => self.machine,
        };
        UsageSample {
            age_ms: millis(now.since(self.at)),
            ..usage
        }
    }
}

async fn take_samples(server: Arc<Server>, read_host: fn() -> Option<HostUsage>) {
    let (history, mut last) = (&server.history, None);
    let io_thread = history.env.io_threads.open("usage");
    loop {
        server.clock.sleep(INTERVAL).await;
        let dir = history.dir.clone();
        let machine = io_thread.run(move || read_host().zip(rustix::fs::statvfs(&dir).ok()));
        let (Ok(Some((host, disk))), Ok(measured), Ok(traffic)) = (
            machine.await,
            usage::measure(&server).await,
            server.budgets.traffic().await,
        ) else {
            continue;
        };
        let reading = Reading {
            at: server.clock.now(),
            host,
            disk_bytes: disk.f_blocks.saturating_sub(disk.f_bavail) * disk.f_frsize,
            tasks: measured.tasks,
            calls: traffic.services.into_iter().map(count_calls).collect(),
        };
        lock(&history.totals).memory_bytes_max = host.memory_bytes_max;
        lock(&history.totals).disk_bytes_max = disk.f_blocks * disk.f_frsize;
        if let Some(last) = &last {
            let mut samples = lock(&history.samples);
            samples.push_back(Sample::between(last, &reading));
            if samples.len() > SAMPLES_MAX {
                samples.pop_front();
            }
        }
        last = Some(reading);
    }
}

fn count_calls(service: ServiceTraffic) -> (String, (u64, u64)) {
    let calls = service.callers.iter().map(|caller| caller.calls).sum();
    let errors = service.callers.iter().map(|caller| caller.errors).sum();
    (service.name, (calls, errors))
}

/// Only while somebody asks: a volume may have millions of files.
async fn measure_volumes(server: Arc<Server>) {
    let (history, clock) = (&server.history, &server.clock);
    loop {
        history.volumes_wanted.notified().await;
        let (dir, began) = (history.dir.join("volumes"), clock.now());
        let io_thread = history.env.io_threads.open("volume-sizes");
        let sizes = io_thread.run(move || volume_sizes(&dir)).await;
        lock(&history.totals).volumes_bytes = sizes.unwrap_or_default();
        clock
            .sleep(INTERVAL.max(clock.now().since(began) * WALK_PAUSE_FACTOR))
            .await;
    }
}

#[expect(clippy::disallowed_methods, reason = "runs on an I/O thread")]
fn volume_sizes(dir: &Path) -> BTreeMap<String, u64> {
    let mut sizes = BTreeMap::new();
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let files = entry.path().join(FILES);
        if files.is_dir() {
            let name = entry.file_name().to_string_lossy().into_owned();
            sizes.insert(name, crate::tree::usage(&files).bytes);
        }
    }
    sizes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_of_the_proxy_is_no_spike_and_idle_services_take_no_memory() {
        let reading = |seconds, calls| Reading {
            at: Instant::default().plus(Duration::from_secs(seconds)),
            calls: [("web".to_owned(), (calls, 0))].into(),
            ..Reading::default()
        };
        for (calls, expected) in [(150, Some(5.0)), (20, Some(2.0)), (100, None)] {
            let sample = Sample::between(&reading(0, 100), &reading(10, calls));
            assert_eq!(
                sample.services.get("web").map(|web| web.calls_per_s),
                expected
            );
        }
    }
}
