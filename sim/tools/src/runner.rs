//! Runs many seeds: one process per run, forked from this warmed-up, single-threaded process, a few
//! at a time.
//!
//! A process per run keeps what one seed leaves behind (statics, leaks, threads) from the next,
//! contains aborts, and lets a watchdog kill a run that hangs. A seccomp filter (`seccomp`) keeps
//! the run away from the real disk. Nothing here is simulated: apart from the command line, only
//! this module uses real time.
#![expect(
    unsafe_code,
    reason = "std has no safe API for fork, pipes and signals"
)]
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the runner is outside of the simulation"
)]

use crate::seccomp;
use scenarios::Scenario;
use sim::planted::PlantedBug;
use sim::run::plan::Plan;
use sim::run::report::Report;
use sim::run::{conclude_after_panic, run};
use sim::trace::Level;
use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::FromRawFd;
use std::time::{Duration, Instant};

/// A run that needs more CPU time is killed. Real time would fail runs on a busy machine.
const CPU_TIMEOUT: Duration = Duration::from_secs(120);
/// A long run gets one more second for this many virtual seconds: a tenth of a busy machine's
/// speed.
const VIRTUAL_PER_S: f64 = 100.0;
/// The same with Kafka clients, which are never idle.
const VIRTUAL_PER_S_WITH_STREAMS: f64 = 3.0;
/// How many times more CPU time a run may take in this build than in the optimized one.
const SLOWDOWN: u32 = if cfg!(unoptimized) { 20 } else { 1 };
/// The limit in real time, as a multiple of the limit of CPU time. It ends runs that wait
/// forever, which need no CPU time. CI's sweep gets almost none for minutes, while the tests run.
const REAL_PER_CPU: u32 = 15;

/// Stack size of a run's thread, as large as a main thread's.
const STACK_BYTES: usize = 8 << 20;

#[derive(Clone)]
pub struct Job {
    pub scenario: Scenario,
    pub seed: u64,
    /// Level of the lines to record; none records no lines.
    pub record_level: Option<Level>,
    /// Planted bug; only for tests of the simulator.
    pub planted_bug: Option<PlantedBug>,
    /// Plan to run instead of the one that scenario and seed give.
    pub plan: Option<Box<Plan>>,
}

impl Job {
    /// A run of the plan that scenario and seed give.
    pub fn new(scenario: &Scenario, seed: u64, keep: Option<Level>) -> Job {
        Job {
            scenario: scenario.clone(),
            seed,
            record_level: keep,
            planted_bug: None,
            plan: None,
        }
    }

    pub fn from_plan(plan: Plan, keep: Option<Level>) -> Job {
        Job {
            scenario: plan.scenario.clone(),
            seed: plan.seed,
            record_level: keep,
            planted_bug: plan.planted_bug,
            plan: Some(Box::new(plan)),
        }
    }

    /// Limit of CPU time.
    fn cpu_limit(&self) -> Duration {
        let speed = if self.scenario.workload.streams {
            VIRTUAL_PER_S_WITH_STREAMS
        } else {
            VIRTUAL_PER_S
        };
        let for_length = Duration::from_secs_f64(self.scenario.cluster.duration_s.high / speed);
        (CPU_TIMEOUT + for_length) * SLOWDOWN
    }

    /// Limit in real time.
    fn real_limit(&self) -> Duration {
        self.cpu_limit() * REAL_PER_CPU
    }

    pub(crate) fn plan(&self) -> Plan {
        match &self.plan {
            Some(plan) => Plan::clone(plan),
            None => Plan::of(&self.scenario, self.seed, self.planted_bug),
        }
    }
}

/// A running child process.
struct Child {
    job: Job,
    /// Index among the parallel runs, from 0; selects the core.
    core: usize,
    pid: libc::pid_t,
    /// Reading end of the pipe for its report.
    pipe: File,
    /// Output read so far.
    bytes: Vec<u8>,
    since: Instant,
}

/// Must run once before the first fork.
pub fn warm_up() {
    // quanta calibrates itself by spinning on the clock, which would never end on a virtual clock.
    let _ = quanta::Instant::now();
}

/// Runs all `jobs`, `at_once` at a time, and passes each report to `each` as it arrives. Takes the
/// next job only when a process is free, so `each` can decide that there are no more.
pub fn run_all(jobs: impl IntoIterator<Item = Job>, at_once: usize, mut each: impl FnMut(Report)) {
    run_all_with(jobs, at_once, simulate, |_, report| each(report));
}

/// Runs the plan of `job` in this process.
pub fn simulate(job: &Job) -> Report {
    run(job.plan(), job.record_level)
}

/// The same as [`run_all`] with another function for the run. `each` also gets the job.
pub fn run_all_with(
    jobs: impl IntoIterator<Item = Job>,
    at_once: usize,
    work: fn(&Job) -> Report,
    mut each: impl FnMut(&Job, Report),
) {
    let mut waiting = jobs.into_iter();
    let mut children: Vec<Child> = Vec::new();
    loop {
        while children.len() < at_once.max(1) {
            let Some(job) = waiting.next() else { break };
            let free = |place: &usize| children.iter().all(|child| child.core != *place);
            let place = (0..)
                .find(free)
                .expect("there are more numbers than children");
            children.push(start(job, place, at_once <= 1, work));
        }
        if children.is_empty() {
            return;
        }
        wait_for_output(&children);
        let mut still = Vec::new();
        for mut child in children {
            match read_some(&mut child) {
                ChildProgress::More => still.push(child),
                ChildProgress::End => each(&child.job, finish(&child)),
            }
        }
        children = still;
    }
}

fn start(job: Job, place: usize, is_alone: bool, work: fn(&Job) -> Report) -> Child {
    let mut ends = [0; 2];
    // SAFETY: pipe fills the two ends; this process has one thread, so the child is a full copy of
    // it.
    let pid = unsafe {
        assert_eq!(
            libc::pipe(ends.as_mut_ptr()),
            0,
            "no pipe: too many open files?"
        );
        libc::fork()
    };
    assert!(pid >= 0, "no process: too many processes?");
    if pid == 0 {
        // SAFETY: the reading end belongs to the parent.
        unsafe { libc::close(ends[0]) };
        if is_alone {
            simdisk::World::stay_on_core();
        } else {
            simdisk::World::pin_to_core(place);
        }
        child_main(&job, work, ends[1]);
    }
    // SAFETY: the writing end belongs to the child; the reading end is ours alone.
    let pipe = unsafe {
        libc::close(ends[1]);
        libc::fcntl(ends[0], libc::F_SETFL, libc::O_NONBLOCK);
        File::from_raw_fd(ends[0])
    };
    Child {
        job,
        core: place,
        pid,
        pipe,
        bytes: Vec::new(),
        since: Instant::now(),
    }
}

/// The child: runs the job inside the seccomp filter, reports, and exits without cleanup.
fn child_main(job: &Job, work: fn(&Job) -> Report, pipe: i32) -> ! {
    limit_cpu(job.cpu_limit());
    // SAFETY: takes only numbers. If it fails, a run may outlive a sweep that is killed.
    unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) };
    let lost = |why: String| Report::without_result(&job.scenario.name, job.seed, why);
    let report = match seccomp::install(pipe) {
        Ok(()) => run_on_new_thread(job, work)
            .unwrap_or_else(|| lost("the run's thread ended without a report".to_owned())),
        Err(error) => lost(format!("cannot install the seccomp filter: {error}")),
    };
    let bytes = serde_json::to_vec(&report).unwrap_or_default();
    // SAFETY: the writing end is ours alone.
    let mut pipe = unsafe { File::from_raw_fd(pipe) };
    let is_written = pipe.write_all(&bytes).is_ok();
    drop(pipe);
    // SAFETY: exits immediately: threads of the simulated disk and leaked tasks must not run
    // destructors.
    unsafe { libc::_exit(i32::from(!is_written)) }
}

/// Lets the kernel end this process with SIGXCPU once it has used `limit` of CPU time.
fn limit_cpu(limit: Duration) {
    let limit = libc::rlimit {
        rlim_cur: limit.as_secs(),
        rlim_max: limit.as_secs() + 1,
    };
    // SAFETY: the kernel copies the struct. If it refuses, the limit in real time remains.
    unsafe { libc::setrlimit(libc::RLIMIT_CPU, &limit) };
}

/// Runs the job on a new thread. std draws the keys of its hash maps once per thread; keys that the
/// parent's progress bar drew from real entropy would decide the order of such maps in every run.
fn run_on_new_thread(job: &Job, work: fn(&Job) -> Report) -> Option<Report> {
    let job = job.clone();
    std::thread::Builder::new()
        .stack_size(STACK_BYTES)
        .spawn(move || run_catching_panics(&job, work))
        .expect("a thread for the run")
        .join()
        .ok()
}

/// Runs the job; a panic becomes a failure like any other.
fn run_catching_panics(job: &Job, work: fn(&Job) -> Report) -> Report {
    std::panic::set_hook(Box::new(|panic| {
        if let Ok(mut place) = PANIC.lock() {
            *place = Some(format!("{panic}"));
        }
    }));
    let result = std::panic::catch_unwind(|| work(job));
    result.unwrap_or_else(|_| {
        let text = PANIC.lock().ok().and_then(|mut place| place.take());
        let text = text.unwrap_or_else(|| "panic without a message".to_owned());
        let mut report =
            Report::without_result(&job.scenario.name, job.seed, format!("panic: {text}"));
        conclude_after_panic(&mut report);
        report
    })
}

/// Message of the last panic in this process, which does only one run.
static PANIC: std::sync::Mutex<Option<String>> = std::sync::Mutex::new(None);

/// Whether a child may send more output.
enum ChildProgress {
    More,
    End,
}

/// Waits for output of any child, for a second at most.
fn wait_for_output(children: &[Child]) {
    use std::os::fd::AsRawFd;
    let mut polls: Vec<libc::pollfd> = children
        .iter()
        .map(|child| libc::pollfd {
            fd: child.pipe.as_raw_fd(),
            events: libc::POLLIN,
            revents: 0,
        })
        .collect();
    // SAFETY: the length is that of the array.
    unsafe { libc::poll(polls.as_mut_ptr(), polls.len() as libc::nfds_t, 1_000) };
}

/// Reads the available output of a child, and kills it if it is over its limit in real time.
fn read_some(child: &mut Child) -> ChildProgress {
    let mut buffer = [0; 64 << 10];
    loop {
        match child.pipe.read(&mut buffer) {
            Ok(0) => return ChildProgress::End,
            Ok(count) => child.bytes.extend_from_slice(&buffer[..count]),
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => break,
            Err(_) => return ChildProgress::End,
        }
    }
    if child.since.elapsed() > child.job.real_limit() {
        // SAFETY: the process is our child and has not been waited for.
        unsafe { libc::kill(child.pid, libc::SIGKILL) };
        return ChildProgress::End;
    }
    ChildProgress::More
}

/// Reaps a child that has ended, and returns its report.
fn finish(child: &Child) -> Report {
    let mut status = 0;
    // SAFETY: the process is our child; the struct is plain memory that the call fills in.
    let used = unsafe {
        let mut used: libc::rusage = std::mem::zeroed();
        libc::wait4(child.pid, &mut status, 0, &mut used);
        used
    };
    // CPU time of the whole process, from fork to exit, not only what the run itself
    // measured.
    let micros = |time: libc::timeval| time.tv_sec as u64 * 1_000_000 + time.tv_usec as u64;
    let cpu_us = micros(used.ru_utime) + micros(used.ru_stime);
    if let Ok(report) = serde_json::from_slice(&child.bytes) {
        return Report { cpu_us, ..report };
    }
    let why = if let Some(text) = seccomp::violation(&child.bytes) {
        text
    } else if libc::WIFSIGNALED(status) && libc::WTERMSIG(status) == libc::SIGXCPU {
        format!(
            "hung: still running after {:?} of CPU time",
            child.job.cpu_limit()
        )
    } else if child.since.elapsed() > child.job.real_limit() {
        format!(
            "hung: still running after {:?} of real time",
            child.job.real_limit()
        )
    } else if libc::WIFSIGNALED(status) {
        format!(
            "the process was killed by signal {}",
            libc::WTERMSIG(status)
        )
    } else {
        format!("the process exited with status {status} and no report")
    };
    Report::without_result(&child.job.scenario.name, child.job.seed, why)
}
