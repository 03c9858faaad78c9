//! `storm compare-search`: the processor time that guided and random runs need for planted bugs.

use super::guide::Guide;
use super::states::simulate_tracked;
use crate::plan_command::{active_bug, failures};
use crate::planted::PlantedBug;
use crate::runner::{Job, run_all_with, simulate};
use crate::sweep::mix::Mix;
use anyhow::{Context, Result};
use clap::Args;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The table stands between two such lines.
const MARK: &str = "<!-- storm compare-search -->\n";
/// Distance between the first seeds of trials.
const SEEDS_PER_TRIAL: u64 = 100_000;

#[derive(Args)]
pub(crate) struct CompareArgs {
    /// Files of `storm planted --json`, with other seeds. They say which bugs are the hardest
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Search in this scenario (repeatable) [default: those that each bug names]
    #[arg(long, value_name = "NAME")]
    scenario: Vec<String>,
    /// Number of bugs
    #[arg(long, default_value_t = 10)]
    bugs: usize,
    /// Searches of each kind for each bug
    #[arg(long, default_value_t = 6)]
    trials: u32,
    /// Processor seconds after which a search gives up
    #[arg(long, default_value_t = 30)]
    seconds_max: u32,
    /// First seed of the first search
    #[arg(long, default_value_t = 1_000_000_000)]
    first_seed: u64,
    /// Replace the table in this document
    #[arg(long, value_name = "FILE")]
    write: Option<PathBuf>,
}

/// The sum of searches of one kind for one bug.
#[derive(Default)]
struct Total {
    seconds: f64,
    runs: u32,
    found: u32,
}

pub(crate) fn compare(args: &CompareArgs) -> Result<bool> {
    let mut text =
        "| Bug | Random: found | runs | s for a find | Guided: found | runs | s for a find \
        | Speed-up |\n| --- | --- | --- | --- | --- | --- | --- | --- |\n"
            .to_owned();
    let (mut seed, mut log_sum, mut variance, mut count) = (args.first_seed, 0.0, 0.0, 0.0);
    for name in hardest(args)? {
        let planted = active_bug(&name)?;
        let own = Vec::from_iter(planted.bug.scenarios.iter().map(ToString::to_string));
        let names = if args.scenario.is_empty() {
            &own
        } else {
            &args.scenario
        };
        let mix = Mix::even(crate::cli::scenarios_named(names)?);
        let (mut random, mut guided) = (Total::default(), Total::default());
        // In turns, so that both meet the same load of the machine.
        for _ in 0..args.trials {
            for (total, is_guided) in [(&mut random, false), (&mut guided, true)] {
                total.search(&mix, planted, seed, is_guided, args.seconds_max.into());
                seed = seed.wrapping_add(SEEDS_PER_TRIAL);
            }
        }
        let mut speedup = "unknown".to_owned();
        if random.found > 0 && guided.found > 0 {
            let ratio = random.mean() / guided.mean();
            speedup = format!("{ratio:.2}");
            log_sum += ratio.ln();
            // That of the logarithm, for exponentially distributed times.
            variance += 1.0 / f64::from(random.found) + 1.0 / f64::from(guided.found);
            count += 1.0;
        }
        let (random, guided) = (random.cells(args.trials), guided.cells(args.trials));
        let row = format!("| `{name}` | {random} | {guided} | {speedup} |\n");
        eprint!("{row}");
        text += &row;
    }
    let [low, mean, high] =
        [-1.96, 0.0, 1.96].map(|z| f64::exp((log_sum + z * f64::sqrt(variance)) / count));
    text += &format!(
        "\nGeometric mean of {count} speed-ups: **{mean:.2}** (95 % interval: {low:.2} to {high:.2}).\n\
         A search gave up after {} s.\n",
        args.seconds_max
    );
    print!("{text}");
    if let Some(path) = &args.write {
        let old = std::fs::read_to_string(path).with_context(|| path.display().to_string())?;
        let mut parts = Vec::from_iter(old.split(MARK));
        let text = format!("\n{text}\n");
        *parts
            .get_mut(1)
            .with_context(|| format!("the document lacks {MARK}"))? = &text;
        std::fs::write(path, parts.join(MARK))?;
    }
    Ok(true)
}

/// The bugs with the highest mean time in the files.
fn hardest(args: &CompareArgs) -> Result<Vec<String>> {
    #[derive(serde::Deserialize)]
    struct Finding {
        bug: String,
        cpu_ms: u64,
    }
    let mut times = BTreeMap::<String, (u64, u64)>::new();
    for path in &args.files {
        let reading = || format!("reading {}", path.display());
        for line in std::fs::read_to_string(path).with_context(reading)?.lines() {
            let finding: Finding = serde_json::from_str(line).with_context(reading)?;
            let (sum, count) = times.entry(finding.bug).or_default();
            (*sum, *count) = (*sum + finding.cpu_ms, *count + 1);
        }
    }
    let mut times = Vec::from_iter(times);
    times.sort_by_key(|(_, (sum, count))| std::cmp::Reverse(sum / count));
    Ok(times
        .into_iter()
        .take(args.bugs)
        .map(|(name, _)| name)
        .collect())
}

impl Total {
    /// Searches until a checker for the bug fails in a plan that passes without it.
    fn search(
        &mut self,
        mix: &Mix,
        planted: PlantedBug,
        seed: u64,
        is_guided: bool,
        seconds_max: f64,
    ) {
        // Without states, the guide derives no plan.
        let work = if is_guided {
            simulate_tracked
        } else {
            simulate
        };
        let (mut guide, end) = (Guide::new(seed), self.seconds + seconds_max);
        for run in mix.runs(seed) {
            let job = guide.choose(Job {
                planted_bug: Some(planted),
                ..Job::new(run.scenario, run.seed, None)
            });
            let (mut without, mut is_hit) = (job.plan(), false);
            run_all_with([job], 1, work, |job, report| {
                guide.learn(job, &report);
                self.seconds += report.cpu_us as f64 / 1e6;
                self.runs += 1;
                let mut checkers = report.failures.iter().filter_map(|failure| failure.checker);
                is_hit = checkers.any(|checker| planted.bug.checkers.contains(&checker));
            });
            without.planted_bug = Some(PlantedBug {
                is_active: false,
                ..planted
            });
            if is_hit {
                let Some(failure) = failures(&without).pop() else {
                    self.found += 1;
                    return;
                };
                eprintln!("also fails without {}: {failure}", planted.bug.name);
            }
            if self.seconds >= end {
                return;
            }
        }
    }

    /// Searches that gave up add their time, but no find.
    fn mean(&self) -> f64 {
        self.seconds / f64::from(self.found.max(1))
    }

    fn cells(&self, trials: u32) -> String {
        let over = if self.found == 0 { "over " } else { "" };
        format!(
            "{} of {trials} | {} | {over}{:.1}",
            self.found,
            self.runs,
            self.mean()
        )
    }
}
