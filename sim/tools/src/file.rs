//! Scenario files from outside of this program: template, reading and checks.
#![expect(
    clippy::disallowed_macros,
    clippy::disallowed_methods,
    reason = "commands use the terminal and real files"
)]

use anyhow::{Context, Result, anyhow, ensure};
use base::knobs::Knobs;
use clap::Args;
use scenarios::{Error, Scenario};
use std::path::{Path, PathBuf};
use workloads::keys::Kind;

/// A commented scenario file with the most important settings.
pub const TEMPLATE: &str = include_str!("template.toml");

#[derive(Args)]
pub(crate) struct NewArgs {
    /// Path of the new file
    file: PathBuf,
}

/// Writes a scenario template.
pub(crate) fn new(args: &NewArgs) -> Result<bool> {
    let path = args.file.display();
    ensure!(!args.file.exists(), "{path} already exists");
    std::fs::write(&args.file, TEMPLATE).with_context(|| format!("writing {path}"))?;
    println!("wrote {path}; run it with: storm run --file {path} --seeds 100");
    Ok(true)
}

/// Reads a scenario file. Errors name the file, the line and the nearest valid name.
pub(crate) fn read(path: &Path) -> Result<Scenario> {
    let shown = path.display();
    let text = std::fs::read_to_string(path).with_context(|| format!("reading {shown}"))?;
    let mut scenario = parse(&text).map_err(|error| anyhow!("{shown}: {error}"))?;
    if scenario.name.is_empty() {
        let stem = path.file_stem().unwrap_or_default();
        scenario.name = stem.to_string_lossy().into_owned();
    }
    Ok(scenario)
}

/// Parses a scenario, and checks the names that the crate `scenarios` does not know.
pub fn parse(text: &str) -> Result<Scenario, Error> {
    let scenario = Scenario::parse(text)?;
    let with_variants = scenario.with_variants(&Vec::from_iter(&scenario.variant))?;
    let workload = &with_variants.workload;
    let unknown = |what, word: &str, known: &[&str]| {
        if known.contains(&word) {
            Ok(())
        } else {
            Err(Error::unknown_name(text, what, word, known))
        }
    };
    let kinds = Kind::NAMES.map(|(name, _)| name);
    for word in workload.mix.keys().chain(&workload.always) {
        unknown("operation", word, &kinds)?;
    }
    for word in with_variants.cluster.knobs.keys() {
        unknown("knob", word, Knobs::NAMES)?;
    }
    let measures = sim::oracle::checks::all_measures();
    for expectation in &scenario.expect {
        unknown("measure", &expectation.measure, &measures)?;
    }
    Ok(scenario)
}
