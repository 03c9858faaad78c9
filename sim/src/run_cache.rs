//! Reports of a sweep, so that other commands need not run the same seeds again.
//!
//! `storm run --keep-reports` writes them to a folder beside the program, in `target`.
//! `storm handbook` and `storm determinism` read them. A run depends only on its plan and on the
//! code, so a report is found by a hash of both. The code is the program file and its shared
//! libraries: after any change, no report is found.
//!
//! Reports of failed runs are not kept. The machine may be the cause (memory, time limits), so
//! these seeds run again.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the reports are on the real disk, outside of any run"
)]

use crate::report::Report;
use crate::runner::{Job, run_all};
use crate::trace::Level;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::PathBuf;
use xxhash_rust::xxh3::Xxh3;

/// Reports are kept of seeds 1 to this one: as many as a page of the handbook needs. The sweep
/// of `ci/test` must reach it, or the check of the handbook makes the missing runs itself.
pub const SEEDS: u64 = 16;
/// Level of the events in the reports, as pages need them.
pub const LEVEL: Level = Level::Story;

/// The reports of one sweep.
pub struct RunCache {
    dir: PathBuf,
    /// Hash of the code of this process.
    code: u128,
}

impl RunCache {
    /// The reports in `dir`.
    pub fn open(dir: PathBuf) -> io::Result<RunCache> {
        let code = hash_code()?;
        Ok(RunCache { dir, code })
    }

    /// An empty cache in `dir`, for a new sweep. Removes what was there.
    pub fn create(dir: PathBuf) -> io::Result<RunCache> {
        if dir.exists() {
            fs::remove_dir_all(&dir)?;
        }
        fs::create_dir_all(&dir)?;
        RunCache::open(dir)
    }

    /// Keeps the report of a passed run. `json` is the report as the run wrote it: numbers can
    /// change slightly when they are read and written again.
    pub fn keep(&self, job: &Job, report: &Report, json: &[u8]) {
        if report.failures.is_empty()
            && let Some(path) = self.path(job)
        {
            // A missing report only costs time, and one that was written in part is not valid JSON.
            fs::write(path, json).ok();
        }
    }

    /// The report of `job`, if it was kept.
    pub fn find(&self, job: &Job) -> Option<Report> {
        let json = fs::read(self.path(job)?).ok()?;
        serde_json::from_slice(&json).ok()
    }

    /// The file for the report of `job`; none if `job` records other events than [`LEVEL`].
    fn path(&self, job: &Job) -> Option<PathBuf> {
        if job.record_level != Some(LEVEL) {
            return None;
        }
        let mut hash = Xxh3::new();
        hash.update(&self.code.to_le_bytes());
        hash.update(&serde_json::to_vec(&job.plan()).ok()?);
        Some(self.dir.join(format!("{:032x}.json", hash.digest128())))
    }
}

/// The folder for reports of this program.
pub fn default_dir() -> io::Result<PathBuf> {
    Ok(std::env::current_exe()?.with_file_name("storm-reports"))
}

/// Passes the report of each job to `each`, and runs only the jobs whose reports were not kept.
/// Returns the number of kept reports.
pub fn run_missing(jobs: Vec<Job>, at_once: usize, mut each: impl FnMut(Report)) -> usize {
    let cache = default_dir().and_then(RunCache::open).ok();
    let mut kept = 0;
    let mut missing = Vec::new();
    for job in jobs {
        match cache.as_ref().and_then(|cache| cache.find(&job)) {
            Some(report) => {
                kept += 1;
                each(report);
            }
            None => missing.push(job),
        }
    }
    run_all(missing, at_once, each);
    kept
}

/// Hashes all files with code of this process. An error if one was replaced since the process
/// started: its path then ends with ` (deleted)`.
fn hash_code() -> io::Result<u128> {
    let maps = fs::read_to_string("/proc/self/maps")?;
    let code = maps.lines().filter(|line| line.contains(" r-xp "));
    let files: BTreeSet<&str> = code
        .filter_map(|line| line.find('/').map(|start| &line[start..]))
        .collect();
    let mut hash = Xxh3::new();
    let mut buffer = vec![0; 1 << 20];
    for path in files {
        let mut file = File::open(path)?;
        loop {
            let len = file.read(&mut buffer)?;
            if len == 0 {
                break;
            }
            hash.update(&buffer[..len]);
        }
    }
    Ok(hash.digest128())
}
