//! `storm mutants`: mutation testing of the node with its unit tests and with simulated runs.
//!
//! cargo-mutants lists small changes of the sources (a comparison, an order, a bound, a return
//! value). A seed draws some of them. All are built at once into a copy of the workspace, where an
//! environment variable selects the mutant of a process ([`plant`]). Each mutant is tested with the
//! unit tests that reach its function, and with simulated runs of scenarios that do ([`tester`]). A
//! mutant that survives is equivalent, or shows that a check, a scenario or a test is missing.
//!
//! Mutated code may do anything: kill other processes, write or delete any file. So everything runs
//! in a sandbox ([`sandbox`]): the repository and the whole file system are read-only except for
//! the command's own folder, and no process outside is visible.
#![expect(
    clippy::disallowed_macros,
    clippy::disallowed_methods,
    reason = "a command starts programs and writes files in its own folder"
)]

mod build;
pub mod plant;
mod sandbox;
mod table;
mod tester;

use anyhow::{Context, Result, ensure};
use clap::Args;
use plant::Mutant;
use rand::seq::SliceRandom;
use rand_chacha::ChaCha8Rng;
use rand_core::SeedableRng;
use std::path::{Path, PathBuf};

/// The parts of the node, with their crates. Each of them depends on the crate `base`.
const PARTS: [(&str, &[&str]); 5] = [
    ("consensus", &["replica"]),
    ("log", &["wal"]),
    ("state", &["state", "store"]),
    ("scheduler", &["scheduler"]),
    ("worker", &["worker"]),
];
/// For each of the first number of mutants the second number is inserted, since some do not
/// compile.
const SPARE: (usize, usize) = (10, 14);

#[derive(Args)]
pub(crate) struct MutantsArgs {
    /// Number of mutants, in equal shares from consensus, log, state, scheduler and worker
    #[arg(long, default_value_t = 300)]
    count: usize,
    /// Seed of the random selection
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Maximum number of simulated runs per mutant
    #[arg(long, default_value_t = 200)]
    runs: u64,
    /// Folder for the copy, its builds and the results, outside of the repository; a second call
    /// continues there
    #[arg(long, default_value_os_t = std::env::temp_dir().join("seaworthy-mutants"))]
    dir: PathBuf,
    /// Parallel runs; 0 means one per core
    #[arg(long, default_value_t = 0)]
    jobs: usize,
}

/// Draws and tests mutants, and prints the table for docs/SIMULATION.md. Survivors are not a
/// failure of the command.
pub(crate) fn mutants(args: &MutantsArgs) -> Result<bool> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("..")
        .canonicalize()?;
    std::fs::create_dir_all(&args.dir).context("creating --dir")?;
    let dir = args.dir.canonicalize()?;
    ensure!(
        !dir.starts_with(&root),
        "--dir must be outside of the repository"
    );
    if !sandbox::is_inside() {
        return sandbox::enter(&root, &dir);
    }
    let all = list(&root)?;
    println!("{} possible mutants", all.len());
    let drawn = draw(all, args.count * SPARE.1 / SPARE.0, args.seed);
    let built = build::build(&root, &dir, drawn, args.count)?;
    println!("{} mutants compiled", built.mutants.len());
    let findings = tester::test_all(&built, args.runs, crate::cli::parallel_runs(args.jobs))?;
    let table = table::table(&built.mutants, &findings, args.seed);
    std::fs::write(dir.join("table.md"), &table)?;
    print!("{table}");
    Ok(true)
}

/// All mutants that cargo-mutants lists for each part.
fn list(root: &Path) -> Result<Vec<Mutant>> {
    let mut all = Vec::new();
    for (part, crates) in PARTS {
        let mut cargo = build::cargo(root);
        cargo.args(["mutants", "--list", "--json", "--no-config"]);
        for name in crates {
            cargo.args(["--package", name]);
        }
        let output = cargo.output().context("starting cargo")?;
        let mut mutants: Vec<Mutant> = serde_json::from_slice(&output.stdout).with_context(|| {
            let stderr = String::from_utf8_lossy(&output.stderr);
            format!("`cargo mutants` printed no list (to install it: cargo install cargo-mutants): {stderr}")
        })?;
        for mutant in &mut mutants {
            part.clone_into(&mut mutant.part);
        }
        all.extend(mutants);
    }
    Ok(all)
}

/// Draws `count` of `all`, alternating between the parts.
pub fn draw(all: Vec<Mutant>, count: usize, seed: u64) -> Vec<Mutant> {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut parts: Vec<Vec<Mutant>> = PARTS.iter().map(|_| Vec::new()).collect();
    for mutant in all {
        if let Some(place) = PARTS.iter().position(|(part, _)| *part == mutant.part) {
            parts[place].push(mutant);
        }
    }
    for part in &mut parts {
        part.shuffle(&mut rng);
    }
    let mut drawn = Vec::new();
    while drawn.len() < count && parts.iter().any(|part| !part.is_empty()) {
        drawn.extend(parts.iter_mut().filter_map(Vec::pop));
    }
    drawn.truncate(count);
    drawn
}
