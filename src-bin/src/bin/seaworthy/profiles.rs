//! Profiles of the processor and the heap, for `pprof`.

use pprof::{ProfilerGuardBuilder, Report};
use pprof_alloc::{DEFAULT_PPROF_SAMPLE_RATE, PPROF_SAMPLE_RATE_ENV};
use prost::encoding::{bytes, string, uint64};
use rt::process::{Profile, ProfileGuard, Profiler};
use std::collections::BTreeMap;

/// Samples for each second of processor time. Not a divisor of the timers.
const FREQUENCY: i32 = 99;
/// A signal handler must not unwind a thread that is in these libraries: it may have their locks.
const UNSAMPLED: [&str; 4] = ["libc", "libgcc", "pthread", "vdso"];

pub(crate) const PROFILER: Profiler = Profiler { begin_cpu, heap };

fn begin_cpu() -> Result<ProfileGuard, String> {
    let builder = ProfilerGuardBuilder::default().frequency(FREQUENCY);
    let failed = |error| format!("cannot collect a CPU profile: {error}");
    let guard = builder.blocklist(&UNSAMPLED).build().map_err(failed)?;
    Ok(Box::new(move || {
        let report = guard.report().build().map_err(failed)?;
        Ok(encode(&report))
    }))
}

fn heap() -> Profile {
    let rate = std::env::var(PPROF_SAMPLE_RATE_ENV).unwrap_or_default();
    if rate.parse().unwrap_or(0) == 0_u64 {
        return Err(format!(
            "heap profiling is disabled on this manager: start it with \
             {PPROF_SAMPLE_RATE_ENV}={DEFAULT_PPROF_SAMPLE_RATE}"
        ));
    }
    pprof_alloc::generate_pprof().map_err(|error| format!("cannot collect a heap profile: {error}"))
}

/// The message `Profile` of pprof's `profile.proto`, with one location for each function. The
/// library's own encoder would need a generator of code in the build.
fn encode(report: &Report) -> Vec<u8> {
    // A function's id, and that of its location, is the number of its name.
    let mut texts = ["", "cpu", "nanoseconds"].map(str::to_owned).to_vec();
    let (mut ids, mut out) = (BTreeMap::new(), Vec::new());
    bytes::encode(1, &numbers(&[(1, 1), (2, 2)]), &mut out);
    for (stack, count) in &report.data {
        let symbols = stack.frames.iter().flatten().map(pprof::Symbol::name);
        let symbols =
            symbols.skip_while(|name| name.contains("backtrace::") || name.contains("pprof::"));
        let mut sample = Vec::new();
        for name in symbols.chain([format!("thread {}", stack.thread_name_or_id())]) {
            let id = *ids.entry(name).or_insert_with_key(|name| {
                let id = texts.len() as u64;
                texts.push(name.clone());
                let mut location = numbers(&[(1, id)]);
                bytes::encode(4, &numbers(&[(1, id)]), &mut location);
                bytes::encode(4, &location, &mut out);
                bytes::encode(5, &numbers(&[(1, id), (2, id)]), &mut out);
                id
            });
            sample.push((1, id));
        }
        sample.push((2, *count as u64 * 1_000_000_000 / FREQUENCY as u64));
        bytes::encode(2, &numbers(&sample), &mut out);
    }
    string::encode_repeated(6, &texts, &mut out);
    uint64::encode(10, &(report.timing.duration.as_nanos() as u64), &mut out);
    out
}

/// A message whose fields are numbers, each with its tag.
fn numbers(fields: &[(u32, u64)]) -> Vec<u8> {
    let mut out = Vec::new();
    for (tag, number) in fields {
        uint64::encode(*tag, number, &mut out);
    }
    out
}
