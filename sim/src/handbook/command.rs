//! `storm handbook`: runs the seeds, then writes the pages or compares them.
#![expect(clippy::disallowed_macros, reason = "a command uses the terminal")]

use super::page_data::summarise;
use super::{files, live};
use crate::report::Report;
use crate::run_cache::{self, run_missing};
use crate::runner::Job;
use crate::schedule::seeds_for;
use anyhow::{Result, ensure};
use clap::Args;
use scenarios::Scenario;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

#[derive(Args)]
pub struct HandbookArgs {
    /// Seeds per scenario, from 1 (fewer for scenarios with long runs); the committed pages use the
    /// default
    #[arg(long, value_name = "N", default_value_t = run_cache::SEEDS)]
    seeds: u64,
    /// Folder of the handbook
    #[arg(long, default_value = "docs/handbook")]
    out: PathBuf,
    /// Only the pages of these scenarios, as a preview in another folder
    #[arg(
        long = "scenario",
        value_name = "NAME",
        requires = "out",
        conflicts_with = "check"
    )]
    scenarios: Vec<String>,
    /// Write nothing; list the files that differ from what the runs give, exit code 1 if there are
    /// any
    #[arg(long)]
    check: bool,
    /// Parallel runs; 0 means one per core
    #[arg(long, default_value_t = 0)]
    jobs: usize,
}

/// Builds the handbook; false if a check failed or a page is out of date.
pub fn handbook(args: &HandbookArgs, at_once: usize) -> Result<bool> {
    ensure!(args.seeds > 0, "--seeds must be at least 1");
    let at_once = if args.jobs > 0 { args.jobs } else { at_once };
    let mut all = crate::cli::scenarios_named(&args.scenarios)?;
    all.retain(|one| one.handbook);
    ensure!(!all.is_empty(), "these scenarios have no pages");
    let mut runs = run_all_seeds(&all, args.seeds, at_once);
    let (mut models, mut wrong) = (Vec::new(), Vec::new());
    for scenario in all {
        match summarise(&scenario, runs.remove(&scenario.name).unwrap_or_default()) {
            Ok(mut model) => {
                model.live = live::read(&args.out, &scenario)?;
                models.push(model);
            }
            Err(why) => wrong.extend(why),
        }
    }
    if !wrong.is_empty() {
        wrong.iter().for_each(|why| println!("{why}"));
        println!("no page was written: {} problems", wrong.len());
        return Ok(false);
    }
    let files = files::files(&models);
    if args.check {
        return check(args, &files);
    }
    files::write(&args.out, &files, &commit(&args.out))?;
    println!("wrote {} files to {}", files.len(), args.out.display());
    Ok(true)
}

/// Runs all seeds of all scenarios, and records their events.
fn run_all_seeds(all: &[Scenario], seeds: u64, at_once: usize) -> BTreeMap<String, Vec<Report>> {
    let mut jobs = Vec::new();
    for scenario in all {
        let keep = Some(run_cache::LEVEL);
        jobs.extend(
            (1..=seeds_for(scenario, all, seeds)).map(|seed| Job::new(scenario, seed, keep)),
        );
    }
    // Long runs first, so that no core waits for them at the end.
    jobs.sort_by_key(|job| std::cmp::Reverse(job.scenario.one_in));
    let total = jobs.len();
    let mut runs: BTreeMap<String, Vec<Report>> = BTreeMap::new();
    let kept = run_missing(jobs, at_once, |report| {
        runs.entry(report.scenario.clone())
            .or_default()
            .push(report)
    });
    println!("{total} runs, {kept} of them from a sweep");
    runs
}

/// The commit that is checked out at the handbook's folder, as pages name it; `unknown` without git
/// or a repository.
#[expect(
    clippy::disallowed_methods,
    reason = "the handbook's command runs in an ordinary process and calls git"
)]
fn commit(out: &Path) -> String {
    let asked = std::process::Command::new("git")
        .args(["rev-parse", "--short=12", "HEAD"])
        .current_dir(
            out.parent()
                .filter(|dir| dir.is_dir())
                .unwrap_or(Path::new(".")),
        )
        .output();
    let output = asked.ok().filter(|output| output.status.success());
    let hash = output.and_then(|output| String::from_utf8(output.stdout).ok());
    match hash.as_deref().map(str::trim) {
        Some(hash) if !hash.is_empty() => format!("`{hash}`"),
        _ => "unknown".to_owned(),
    }
}

/// Compares the committed handbook with the result of the runs.
fn check(args: &HandbookArgs, files: &files::Files) -> Result<bool> {
    let differ = files::compare(&args.out, files)?;
    for one in &differ {
        println!("{one}");
    }
    if differ.is_empty() {
        println!("{} files are up to date", files.len());
    } else {
        println!(
            "{} files are out of date: run `storm handbook` and review the changes",
            differ.len()
        );
    }
    Ok(differ.is_empty())
}
