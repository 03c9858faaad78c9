//! Tests the store of the applied state on the simulated disk, under madsim.
//!
//! Nodes apply numbered entries to a store, which other threads flush and merge, while a supervisor
//! cuts the power or kills them. After each restart, the store must have the state after one of the
//! entries, and no flush that was reported as done may be missing. Then the node continues with the
//! next entry, as if it read the log. Every seed runs in its own process, forked while the main
//! thread is the only one; therefore there is no test harness.

#![allow(clippy::unwrap_used, reason = "a failed step should stop the test")]

use base::knobs::Knobs;
use base::types::{ClusterId, Index, Term};
use base::view::{Memory, View, Writes};
use kv::command::{Delete, Put};
use madsim::rand::{Rng as _, thread_rng};
use madsim::runtime::{Handle, Runtime};
use madsim::time::sleep;
use prost::Message as _;
use simdisk::{CrashMode, Fault, NameMode, OpKind, Rule, World, disk};
use state::command::{Command, Limits, Op};
use state::{Batch, Entry, Genesis};
use std::collections::VecDeque;
use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::FromRawFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use store::{Error, SpaceReclaimer, Store};

/// Parameters of one run.
#[derive(Clone, Copy)]
struct Plan {
    seed: u64,
    /// Number of nodes, each with its own database.
    nodes: usize,
    /// Number of crashes and kills, over all nodes.
    crashes: u32,
    /// How the power fails; `None`: a random mode or kill -9 each time.
    mode: Option<CrashMode>,
    /// If set, the first power loss is at this call of the first node, counted from its creation.
    first: Option<u64>,
    /// Syncs of tables lie. A control: the test must detect the loss.
    lies: bool,
    /// Only syncs of directories make names durable.
    strict: bool,
    /// Calls sometimes fail before each crash.
    faults: bool,
}

/// One node, four crashes or kills.
const QUIET: Plan = Plan {
    seed: 0,
    nodes: 1,
    crashes: 4,
    mode: None,
    first: None,
    lies: false,
    strict: false,
    faults: false,
};

/// The expected state of a node.
#[derive(Default)]
struct Oracle {
    /// Last entry that the store reported as durable.
    flushed: u64,
    /// Last entry that was written.
    written: u64,
    /// Number of entries ever written.
    entries: u64,
    /// Number of starts that found the former store.
    opens: u64,
    errors: Vec<String>,
}

fn knobs() -> Knobs {
    Knobs {
        store_cache_bytes: 256 << 10,
        store_memtable_bytes: 16 << 10,
        ..Knobs::default()
    }
}

fn genesis() -> Writes {
    state::genesis(&Genesis {
        cluster_id: ClusterId(7),
        members: Vec::new(),
        limits: Limits {
            sessions_max: 10,
            history_revisions: 50,
        },
        position: (Index(0), Term(0)),
    })
}

/// Entries `from..=to`: puts of up to 400 bytes, and deletions. The same number is always the same
/// entry.
fn entries(from: u64, to: u64) -> impl Iterator<Item = Entry> {
    (from..=to).map(|index| {
        let key = format!("k{:02}", index * 7 % 60).into();
        let op = match index % 5 {
            0 => Op::Delete(Delete {
                key,
                ..Delete::default()
            }),
            _ => Op::Put(Put {
                key,
                value: vec![index as u8; (index * 31 % 400) as usize].into(),
                ..Put::default()
            }),
        };
        let command = Command {
            op: Some(op),
            ..Command::default()
        };
        Entry {
            index: Index(index),
            term: Term(1),
            payload: command.encode_to_vec().into(),
        }
    })
}

fn apply(view: &dyn View, from: u64, to: u64) -> Result<Writes, base::view::Error> {
    let mut batch = Batch::new(view)?;
    for entry in entries(from, to) {
        batch.apply(&entry)?;
    }
    Ok(batch.finish())
}

/// The last entry in a store, if its state is the one after that entry.
fn check(store: &Store) -> Result<u64, String> {
    let applied = base::view::applied(store).map_err(|error| error.to_string())?;
    let last = applied.ok_or("no state")?.index;
    let mut memory = Memory::default();
    memory.write(&genesis());
    for from in (1..=last).step_by(100) {
        memory.write(&apply(&memory, from, last.min(from + 99)).unwrap());
    }
    let mut expected = memory.scan(&[], &base::view::END_KEY);
    for found in store.scan(&[], &base::view::END_KEY) {
        let found = found.map_err(|error| error.to_string())?;
        if expected.next() != Some(Ok(found.clone())) {
            return Err(format!("wrong at {last}: {:?}", found.0));
        }
    }
    match expected.next() {
        None => Ok(last),
        Some(missing) => Err(format!("missing at {last}: {missing:?}")),
    }
}

/// Opens the store, or creates a new one if there is none that was flushed.
fn open(dir: &Path, oracle: &Mutex<Oracle>) -> Result<Store, String> {
    let store = match Store::open(dir, &knobs()) {
        Ok(store) => {
            let last = check(&store)?;
            let mut oracle = oracle.lock().unwrap();
            if !(oracle.flushed..=oracle.written).contains(&last) {
                return Err(format!("entry {last}, but {} is flushed", oracle.flushed));
            }
            oracle.opens += 1;
            (oracle.flushed, oracle.written) = (last, last);
            return Ok(store);
        }
        Err(Error::Unusable { why })
            if oracle.lock().unwrap().flushed == 0 || why.contains("starts exited") =>
        {
            Store::create(dir, &knobs()).map_err(|error| error.to_string())?
        }
        Err(error) => return Err(error.to_string()),
    };
    store.write(genesis()).map_err(|error| error.to_string())?;
    let mut oracle = oracle.lock().unwrap();
    (oracle.flushed, oracle.written) = (0, 0);
    Ok(store)
}

/// Storage work: runs immediately, then sleeps for the time that the disk charged.
async fn lane<T>(f: impl FnOnce() -> T) -> T {
    simdisk::clear_debt();
    let result = f();
    sleep(Duration::from_nanos(simdisk::take_debt())).await;
    result
}

/// The program of a node.
async fn node(name: String, oracle: Arc<Mutex<Oracle>>) {
    let d = disk(&name);
    let dir = PathBuf::from(format!("/simdisk/{name}/store"));
    let store = match lane(|| open(&dir, &oracle)).await {
        Ok(store) => store,
        Err(why) => {
            if !d.is_down() {
                let error = format!("{name}: open: {why}");
                oracle.lock().unwrap().errors.push(error);
            }
            return;
        }
    };
    let keeper = SpaceReclaimer::default();
    store.set_reclaimer(&keeper);
    loop {
        let count = thread_rng().gen_range(1..20);
        let (from, to) = {
            let mut oracle = oracle.lock().unwrap();
            let from = oracle.written + 1;
            oracle.written += count;
            oracle.entries += count;
            (from, oracle.written)
        };
        let write = || -> Result<_, Error> {
            store.write(apply(&store, from, to)?)?;
            Ok(store.due_flush().map(|flush| (flush, store.merges())))
        };
        let is_short = |error: &Error| matches!(error, Error::Shortage { .. });
        // A node that cannot write stops immediately, except if the disk is full: then it tries the
        // same entries again.
        let stop = |error: &Error| {
            if !is_short(error) {
                d.freeze();
            }
        };
        let mut written = lane(|| write().inspect_err(stop)).await;
        while written.as_ref().is_err_and(is_short) {
            sleep(Duration::from_millis(1)).await;
            written = lane(|| write().inspect_err(stop)).await;
        }
        let Ok(due) = written else {
            return std::future::pending().await;
        };
        // The replica removes entries up to this one from its log.
        if let Some(durable) = store.durable() {
            oracle.lock().unwrap().flushed = durable.0;
        }
        if let Some((flush, merges)) = due {
            let keeper = thread_rng().gen_bool(0.3).then(|| keeper.clone());
            let work = move || {
                flush.run()?;
                merges.run()?;
                keeper.map_or(Ok(()), |keeper| keeper.reclaim().map(drop))
            };
            std::thread::spawn(move || match work() {
                // After a shortage the records stay in memory. A later write tries again.
                Ok(()) | Err(Error::Shortage { .. }) => {}
                Err(_) => d.freeze(),
            });
        }
    }
}

/// Cuts the power of a node or kills it, immediately or during a later call, then restarts it.
async fn crash(handle: &Handle, name: &str, mode: Option<CrashMode>) {
    let d = disk(name);
    let n = thread_rng().gen_range(0..5);
    let mode = mode.or(CrashMode::ALL.get(n).copied());
    if let Some(mode) = mode.filter(|_| thread_rng().gen_bool(0.7)) {
        d.inject_at(thread_rng().gen_range(1..300), Fault::Crash(mode));
        await_down(name).await;
    }
    match mode {
        _ if d.is_down() => {}
        Some(mode) => d.power_loss(mode),
        None => d.kill(),
    }
    restart(handle, name).await;
}

/// Waits until a planned crash has happened. Cancels it after 500 ms.
async fn await_down(name: &str) {
    for _ in 0..500 {
        if disk(name).is_down() {
            return;
        }
        sleep(Duration::from_millis(1)).await;
    }
    disk(name).clear_faults();
}

/// Turns the power on and restarts the node.
async fn restart(handle: &Handle, name: &str) {
    handle.kill(name);
    sleep(Duration::from_millis(thread_rng().gen_range(1..10))).await;
    disk(name).power_on();
    handle.restart(name);
}

/// Runs one plan. Returns a one-line summary.
fn storm(plan: Plan) -> Result<String, String> {
    let world = World::install(plan.seed);
    let mut runtime = Runtime::with_seed_and_config(plan.seed, madsim::Config::default());
    runtime.set_allow_system_thread(true);
    let oracles: Vec<Arc<Mutex<Oracle>>> = (0..plan.nodes).map(|_| Arc::default()).collect();
    let watched = oracles.clone();
    runtime.block_on(async move {
        madsim::task::spawn(simdisk::pump());
        let handle = Handle::current();
        let names: Vec<String> = (0..plan.nodes).map(|i| format!("n{i}")).collect();
        for (name, oracle) in names.iter().zip(watched) {
            if plan.strict {
                disk(name).set_name_mode(NameMode::Strict);
            }
            let (n, o) = (name.clone(), oracle);
            let init = move || node(n.clone(), Arc::clone(&o));
            handle.create_node().name(name).init(init).build();
        }
        if let Some(op) = plan.first {
            disk("n0").inject_at(op, Fault::Crash(plan.mode.unwrap_or(CrashMode::Random)));
            await_down("n0").await;
            restart(&handle, "n0").await;
        }
        if plan.lies {
            disk("n0").inject(Rule::always(OpKind::Sync, "/tables/", Fault::Lie));
        }
        for _ in 0..plan.crashes {
            let victim = thread_rng().gen_range(0..plan.nodes);
            if plan.faults {
                // Long enough for the node to start: a failing open would be reported as an error.
                sleep(Duration::from_millis(100)).await;
                let fault = if thread_rng().gen_bool(0.5) {
                    Fault::Eio
                } else {
                    Fault::Enospc
                };
                disk(&names[victim]).inject(Rule::sometimes(fault, 1_000));
            }
            let ms = thread_rng().gen_range(1..600 / plan.nodes as u64);
            sleep(Duration::from_millis(ms)).await;
            if plan.faults {
                disk(&names[victim]).clear_faults();
            }
            crash(&handle, &names[victim], plan.mode).await;
        }
        sleep(Duration::from_millis(100)).await;
        for name in &names {
            disk(name).kill();
            handle.kill(name);
        }
        // A flush that waits for merges notices the end after its pause of 10 ms.
        sleep(Duration::from_millis(20)).await;
    });
    drop(runtime);
    let oracles: Vec<_> = oracles
        .iter()
        .map(|o| std::mem::take(&mut *o.lock().unwrap()))
        .collect();
    let errors: Vec<_> = oracles.iter().flat_map(|o| &o.errors).collect();
    let (live, files) = (simdisk::live_threads(), simdisk::open_files());
    if !errors.is_empty() || live > 0 || files > 0 || !simdisk::escapes().is_empty() {
        let escapes = simdisk::escapes();
        return Err(format!(
            "{errors:?}, {live} threads, {files} files left, {escapes:?}"
        ));
    }
    let sum = |f: fn(&Oracle) -> u64| oracles.iter().map(f).sum::<u64>();
    let (opens, entries) = (sum(|o| o.opens), sum(|o| o.entries));
    let (hash, ops, slices) = (
        simdisk::op_hash(),
        simdisk::op_total(),
        simdisk::thread_slices(),
    );
    drop(world);
    Ok(format!(
        "{hash:016x} ops {ops} slices {slices} opens {opens} entries {entries}"
    ))
}

/// A run in its own process.
struct Run {
    seed: u64,
    child: libc::pid_t,
    report: File,
}

impl Run {
    /// Starts a process that runs `plan` on `core`.
    fn start(plan: Plan, core: usize) -> Run {
        let mut ends = [0; 2];
        // SAFETY: two descriptors fit an array of two; this process has one thread, so the child is
        // a full copy; the child exits by _exit and runs no destructors of the parent.
        unsafe {
            assert_eq!(libc::pipe(ends.as_mut_ptr()), 0);
            let child = libc::fork();
            if child == 0 {
                World::pin_to_core(core);
                let report = match std::panic::catch_unwind(|| storm(plan)) {
                    Ok(Ok(line)) => format!("+{line}"),
                    Ok(Err(why)) => format!("-{why}"),
                    Err(_) => "-panic".into(),
                };
                let mut out = File::from_raw_fd(ends[1]);
                out.write_all(report.as_bytes()).unwrap();
                libc::_exit(0);
            }
            libc::close(ends[1]);
            Run {
                seed: plan.seed,
                child,
                report: File::from_raw_fd(ends[0]),
            }
        }
    }

    /// Waits for the end of the process and returns its report.
    fn finish(mut self) -> Result<String, String> {
        let mut report = String::new();
        self.report.read_to_string(&mut report).unwrap();
        // SAFETY: the child is ours, and no one else waits for it.
        unsafe { libc::waitpid(self.child, &mut 0, 0) };
        match report.strip_prefix('+') {
            Some(line) => Ok(line.to_owned()),
            None => Err(format!("seed {}: {report}", self.seed)),
        }
    }
}

/// Runs the plans, one on each core at a time, and returns their reports in order.
fn run_all(plans: impl Iterator<Item = Plan>) -> Vec<Result<String, String>> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let (mut running, mut reports) = (VecDeque::new(), Vec::new());
    for (number, plan) in plans.enumerate() {
        if running.len() == cores {
            reports.extend(running.pop_front().map(Run::finish));
        }
        running.push_back(Run::start(plan, number % cores));
    }
    reports.extend(running.into_iter().map(Run::finish));
    reports
}

/// Runs a plan for many seeds, `times` times each. All runs of a seed must agree.
fn sweep(title: &str, seeds: u64, times: usize, plan: impl Fn(u64) -> Plan) -> bool {
    let started = std::time::Instant::now();
    let (mut failures, mut digest) = (Vec::new(), 0_u64);
    let reports = run_all((0..seeds).flat_map(|seed| std::iter::repeat_n(plan(seed), times)));
    for (seed, reports) in reports.chunks(times).enumerate() {
        let first = &reports[0];
        for again in reports.iter().filter(|again| *again != first) {
            failures.push(format!("seed {seed} differs: {first:?} and {again:?}"));
        }
        match first {
            Ok(line) => {
                digest = line.bytes().fold(digest, |d, b| {
                    (d ^ u64::from(b)).wrapping_mul(0x100_0000_01b3)
                });
            }
            Err(why) => failures.push(why.clone()),
        }
    }
    let (failed, time) = (failures.len(), started.elapsed());
    println!("{title}: {seeds} seeds x {times}, {failed} failed, digest {digest:016x}");
    eprintln!("  {time:.1?}");
    failures.iter().take(5).for_each(|f| println!("  {f}"));
    failures.is_empty()
}

pub(crate) fn main() {
    // The sweep has the store under faults, too. `ci/nightly store` runs many more seeds.
    let mut seeds = 4;
    let mut args = std::env::args().skip(1);
    while let Some(arg) = args.next() {
        if arg == "--seeds" {
            seeds = args.next().and_then(|n| n.parse().ok()).expect("--seeds N");
        }
    }
    let mut good = true;
    for mode in CrashMode::ALL {
        let plan = |seed| Plan {
            seed,
            mode: Some(mode),
            ..QUIET
        };
        good &= sweep(&format!("one node, {mode:?}"), seeds, 1, plan);
    }
    let three = |seed| Plan {
        seed,
        nodes: 3,
        crashes: 8,
        ..QUIET
    };
    good &= sweep(
        "three nodes, kills and crashes, twice",
        seeds.div_ceil(2),
        2,
        three,
    );
    let five = |seed| Plan {
        seed,
        nodes: 5,
        crashes: 10,
        ..QUIET
    };
    good &= sweep("five nodes, twice", seeds.div_ceil(10), 2, five);
    let each = |op| Plan {
        seed: op,
        crashes: 1,
        first: Some(op + 1),
        ..QUIET
    };
    good &= sweep(
        "a crash at each of the first calls",
        (seeds * 25).min(400),
        1,
        each,
    );
    let strict = |seed| Plan {
        seed,
        strict: true,
        ..QUIET
    };
    good &= sweep("strict names", seeds, 1, strict);
    let faults = |seed| Plan {
        seed,
        faults: true,
        ..QUIET
    };
    good &= sweep("failing calls", seeds, 1, faults);
    let liar = |seed| Plan {
        seed,
        mode: Some(CrashMode::LoseAll),
        lies: true,
        ..QUIET
    };
    let tries = seeds.clamp(5, 20);
    let reports = run_all((0..tries).map(liar));
    let caught = reports.iter().filter(|report| report.is_err()).count() as u64;
    println!("control: lying syncs detected in {caught} of {tries} seeds");
    good &= caught * 2 > tries;
    std::process::exit(i32::from(!good));
}
