//! The command line of `storm rehearse`.
#![expect(
    clippy::disallowed_macros,
    clippy::disallowed_methods,
    reason = "commands use the terminal and real files"
)]

use super::Options;
use anyhow::{Context, Error, Result, bail};
use blueprint::{Access, Entry, Input, Inspector};
use rehearsal::{Outage, Rehearsal, Stage, accept, page};
use sim::run::report::shell_word;
use sim::trace::Level;
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The flags that do not describe the cluster. Each has one value.
const OWN_FLAGS: [&str; 8] = [
    "--accept",
    "--write-override",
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
    input: Input,
    #[command(flatten)]
    options: Options,
    /// Accept a known risk, so that no limit applies to it: service/NAME, topic/NAME, managers,
    /// ingress, MACHINE or zone=NAME; repeatable
    #[arg(long, value_name = "NAME")]
    accept: Vec<String>,
    /// Write the advice to a new Compose override file, and rehearse again with it
    #[arg(long, value_name = "FILE")]
    write_override: Option<String>,
    /// Output file for the HTML report [default: rehearsal.html, or replay.html with --replay]
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Also write the result as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Run a single --outage with this seed, and write it as a replay page
    #[arg(long, value_name = "SEED", requires = "outage")]
    #[arg(conflicts_with_all = ["seeds", "max_outage", "json", "accept", "write_override"])]
    replay: Option<u64>,
}

/// Returns whether all limits were kept, and all checkers passed.
pub(crate) fn rehearse(args: &RehearseArgs) -> Result<bool> {
    // Both rehearsals of `--write-override` must see the same images.
    let images = OnceCell::new();
    let inspect: Inspector<'_> =
        &|names| images.get_or_init(|| super::images::inspect(names)).clone();
    let stage = load(args, &args.input, inspect)?;
    if let Some(path) = &args.write_override {
        check_override(path, args, &stage)?;
    }
    let default = args.replay.map_or("rehearsal.html", |_| "replay.html");
    let html = args.html.as_deref().unwrap_or(Path::new(default));
    for path in args
        .json
        .as_deref()
        .into_iter()
        .chain(args.write_override.as_deref().map(Path::new))
        .chain([html])
    {
        if !Path::new(".").join(path).parent().is_some_and(Path::is_dir) {
            bail!(
                "cannot write {}: its directory does not exist",
                path.display()
            );
        }
    }
    if let Some(seed) = args.replay {
        let (page, has_passed) = replay(&stage, &args.options.outage, seed)?;
        write_page(html, &page)?;
        return Ok(has_passed);
    }
    let result = run(&stage, &args.options, &command_line(), html)?;
    if let Some(path) = &args.json {
        write(path, &serde_json::to_string_pretty(&result)?)?;
    }
    let is_sound = |result: &Rehearsal| result.outages.iter().all(|it| it.broken_runs.is_empty());
    let has_passed = is_sound(&result) && result.limits.iter().all(|it| it.exceeded_by.is_empty());
    let Some(path) = &args.write_override else {
        return Ok(has_passed);
    };
    let Some(text) = page::override_file(&stage.blueprint, &result) else {
        println!("\ndid not write {path}: no advice is a safe change of the Compose file alone");
        return Ok(has_passed);
    };
    // Before the file exists, because its name may be one of the defaults.
    let input = args.input.with_override(path, &Disk, variables());
    write(Path::new(path), &text)?;
    println!("\nwrote {path}. With it:\n");
    let files = Vec::from_iter(input.files.iter().map(|file| shell_word(file)));
    let command = format!(
        "{} {}",
        command_line(),
        files[args.input.files.len()..].join(" ")
    );
    let stage = load(args, &input, inspect)?;
    let advised = run(
        &stage,
        &args.options,
        &command,
        &html.with_extension("advised.html"),
    )?;
    println!(
        "to deploy it, give `seaworthy apply` these files: -f {}",
        files.join(" -f ")
    );
    Ok(has_passed && is_sound(&advised))
}

fn variables() -> BTreeMap<String, String> {
    std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
        .collect()
}

fn load(args: &RehearseArgs, input: &Input, inspect: Inspector<'_>) -> Result<Arc<Stage>> {
    let mut cluster = input
        .load_with(&Disk, variables(), inspect)
        .map_err(Error::msg)?;
    for name in &args.accept {
        let name = accept::parse(&cluster, name).map_err(Error::msg)?;
        cluster.accepted.push(name);
    }
    Ok(Arc::new(args.options.stage(cluster).map_err(Error::msg)?))
}

/// Fails before the runs, which take a while. An existing file may be deployed, or an input.
fn check_override(path: &str, args: &RehearseArgs, stage: &Stage) -> Result<()> {
    let mut faults = args.options.outage.iter().flat_map(|name| name.split('+'));
    if let Some(fault) = faults.find(|fault| fault.contains(':') && !fault.starts_with("rollout:"))
    {
        bail!(
            "--write-override can change the placement, so {fault} could miss the services: use a kind alone, such as --outage machine"
        );
    }
    if stage.blueprint.compose_services.is_empty()
        || args.input.files.iter().any(|file| file == "-")
    {
        bail!(
            "--write-override needs a Compose file on disk: name it, and pass an export with --machines"
        );
    }
    if Path::new(path).exists() {
        bail!("--write-override: {path} exists: remove it, or choose another name");
    }
    Ok(())
}

/// Makes all runs, prints their summary and writes their page.
fn run(stage: &Arc<Stage>, options: &Options, command: &str, html: &Path) -> Result<Rehearsal> {
    let mut result = super::rehearse(stage, options, command).map_err(Error::msg)?;
    accept::apply(&stage.blueprint, &mut result);
    print!("{}", page::summary(&stage.blueprint, &result));
    write_page(html, &page::html(&stage.blueprint, &result))?;
    Ok(result)
}

fn write_page(path: &Path, page: &str) -> Result<()> {
    write(path, page)?;
    println!("\nwrote {}: open it in a browser", path.display());
    Ok(())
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
        let failed = failed.map(|count| format!(" (failed requests: {count})"));
        println!(
            "  {:24} {}{}",
            watched.label,
            figures.downtime,
            failed.unwrap_or_default()
        );
        for reason in &figures.unknown {
            println!("    Uncertain: {reason}");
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
