//! The command line of `storm rehearse`.
#![expect(
    clippy::disallowed_macros,
    clippy::disallowed_methods,
    reason = "commands use the terminal and real files"
)]

use super::Options;
use anyhow::{Context, Error, Result, bail};
use blueprint::{Access, Entry};
use rehearsal::{Outage, Stage, page};
use sim::run::report::shell_word;
use sim::trace::Level;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The flags that do not describe the cluster. Each has one value.
const OWN_FLAGS: [&str; 6] = [
    "--outage",
    "--seeds",
    "--max-outage",
    "--jobs",
    "--html",
    "--json",
];

#[derive(clap::Args)]
pub(crate) struct RehearseArgs {
    #[command(flatten)]
    input: blueprint::Input,
    #[command(flatten)]
    options: Options,
    /// Where to write the page [default: rehearsal.html, or replay.html]
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Also write the result as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Make only the run of one --outage with this seed, and write it as a replay page
    #[arg(long, value_name = "SEED", requires = "outage")]
    #[arg(conflicts_with_all = ["seeds", "max_outage", "json"])]
    replay: Option<u64>,
}

/// Returns whether all limits were kept, and all checkers passed.
pub(crate) fn rehearse(args: &RehearseArgs) -> Result<bool> {
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let stage = args
        .input
        .load(&Disk, variables.collect())
        .and_then(|cluster| args.options.stage(cluster));
    let stage = Arc::new(stage.map_err(Error::msg)?);
    let default = args.replay.map_or("rehearsal.html", |_| "replay.html");
    let html = args.html.as_deref().unwrap_or(Path::new(default));
    for path in args.json.as_deref().into_iter().chain([html]) {
        if !Path::new(".").join(path).parent().is_some_and(Path::is_dir) {
            bail!(
                "cannot write {}: its directory does not exist",
                path.display()
            );
        }
    }
    let (page, has_passed) = match args.replay {
        Some(seed) => replay(&stage, &args.options.outage, seed)?,
        None => {
            let result =
                super::rehearse(&stage, &args.options, &command_line()).map_err(Error::msg)?;
            print!("{}", page::summary(&stage.blueprint, &result));
            if let Some(path) = &args.json {
                write(path, &serde_json::to_string_pretty(&result)?)?;
            }
            let has_passed = result.limits.iter().all(|it| it.exceeded_by.is_empty())
                && result.outages.iter().all(|it| it.broken_runs.is_empty());
            (page::html(&stage.blueprint, &result), has_passed)
        }
    };
    write(html, &page)?;
    println!("\nwrote {}: open it in a browser", html.display());
    Ok(has_passed)
}

/// Prints the figures of one run. Returns its page, and whether all checkers passed.
fn replay(stage: &Arc<Stage>, outages: &[String], seed: u64) -> Result<(String, bool)> {
    let [name] = outages else {
        bail!("--replay needs exactly one --outage")
    };
    let outage = Outage::parse(name, stage).map_err(Error::msg)?;
    let report = super::run_once(stage, &outage, seed, Some(Level::Traffic));
    println!("{}, seed {seed}. Downtime:", outage.title);
    let figures = report.rehearsed.iter().flat_map(|it| &it.figures);
    for (watched, figures) in stage.subjects().iter().zip(figures) {
        let failed = figures.failed_calls.filter(|count| *count > 0);
        let failed = failed.map(|count| format!(" (failed calls: {count})"));
        println!(
            "  {:24} {}{}",
            watched.label,
            figures.downtime,
            failed.unwrap_or_default()
        );
        for reason in &figures.unknown {
            println!("    It may be longer. {reason}");
        }
    }
    for failure in &report.failures {
        println!("FAILED: {failure}");
    }
    Ok((
        crate::replay_page::render(&report, &[]),
        report.failures.is_empty(),
    ))
}

fn write(path: &Path, text: &str) -> Result<()> {
    std::fs::write(path, text).with_context(|| format!("writing {}", path.display()))
}

/// The command line of this process, as far as it describes the cluster.
fn command_line() -> String {
    let mut line = sim_launch::invocation().to_owned();
    let mut words = std::env::args_os().skip(1);
    while let Some(word) = words.next() {
        let word = word.to_string_lossy();
        if OWN_FLAGS.contains(&&*word) {
            words.next();
        } else if !word
            .split_once('=')
            .is_some_and(|(flag, _)| OWN_FLAGS.contains(&flag))
        {
            line += &format!(" {}", shell_word(&word));
        }
    }
    line
}

/// The user's files. A rehearsal needs nothing of what directories hold.
pub struct Disk;

impl blueprint::Files for Disk {
    fn read(&self, path: &str) -> Result<Option<Vec<u8>>, String> {
        match std::fs::read(if path == "-" { "/dev/stdin" } else { path }) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            read => read.map(Some).map_err(|error| error.to_string()),
        }
    }

    fn inspect(&self, path: &str) -> Result<Entry, String> {
        let access = Access::default();
        Ok(
            match (std::fs::metadata(path), std::fs::canonicalize(path)) {
                (Ok(found), Ok(path)) if found.is_dir() => Entry::Dir {
                    path: path.display().to_string(),
                    entries: Vec::new(),
                    access,
                },
                (Ok(found), _) => Entry::File {
                    bytes: found.len(),
                    access,
                },
                (Err(_), _) => Entry::Missing,
            },
        )
    }
}
