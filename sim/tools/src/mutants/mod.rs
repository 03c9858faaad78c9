//! `storm mutants`: mutation testing of the node with its unit tests and with simulated runs.
//!
//! cargo-mutants lists small changes of the sources (a comparison, an order, a bound, a return
//! value). A seed draws some of them. All are built at once into a copy of the workspace, where an
//! environment variable selects the mutant of a process ([`plant`]). Each mutant is tested with the
//! unit tests that reach its function, and with simulated runs of scenarios that do ([`tester`]). A
//! mutant that survives is equivalent, or shows that a check, a scenario or a test is missing.
//!
//! The copy can instead have bugs that have been fixed, behind the same switch ([`past_bugs`]).
//!
//! Mutated code may do anything: kill other processes, write or delete any file. So everything runs
//! in a sandbox ([`sandbox`]): the repository and the whole file system are read-only except for
//! the command's own folder, and no process outside is visible.
#![expect(
    clippy::disallowed_macros,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a command starts programs and threads, measures them, and writes files"
)]

mod build;
pub mod past_bugs;
pub mod plant;
mod program;
mod results;
mod runs;
mod sandbox;
pub mod table;
mod tester;

use anyhow::{Context, Result, ensure};
use clap::Args;
use plant::Mutant;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The parts of the node, with their crates.
const PARTS: [(&str, &[&str]); 4] = [
    (
        "replication",
        &["replica", "host", "wal", "store", "control"],
    ),
    ("keys", &["kv", "state", "etcd", "etcd-protocol"]),
    (
        "services",
        &["scheduler", "service", "fleet", "worker", "oci"],
    ),
    ("streams", &["broker", "stream", "stream-log", "topics"]),
];
/// Further crates whose tests run these parts in their own process.
const ALSO_TESTED: [&str; 5] = ["manager-api", "manager", "api", "kafka", "server"];
/// So many mutants are inserted for each wanted one, since many do not compile.
const INSERTED_PER_WANTED: usize = 2;
/// The document with the tables.
const DOCUMENT: &str = "docs/internals/mutants.md";
/// The file in the command's folder with the last table.
const TABLE: &str = "table.md";

#[derive(Args)]
pub(crate) struct MutantsArgs {
    /// Number of mutants, divided equally among replication, keys, services and streams
    #[arg(long, default_value_t = 200)]
    count: usize,
    /// Seed of the random selection
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// CPU seconds of simulated runs per mutant; with 0, the simulator is not built
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// Maximum number of simulated runs per past bug
    #[arg(long, default_value_t = 60, requires = "past_bugs")]
    runs: u64,
    /// Reintroduce the bugs in sim/past-bugs.toml instead of mutants, and list the runs that detect
    /// them; exit code 1 if one is missed
    #[arg(long)]
    past_bugs: bool,
    /// Also write the table into docs/internals/mutants.md
    #[arg(long)]
    write: bool,
    /// Directory outside the repository for the source copy, builds and results; running again
    /// resumes there, and retries surviving mutants with new tests and checkers
    #[arg(long, default_value_os_t = std::env::temp_dir().join("seaworthy-mutants"))]
    dir: PathBuf,
    /// Parallel tests and runs; 0 means one per core
    #[arg(long, default_value_t = 0)]
    jobs: usize,
}

/// Draws and tests mutants, and prints the table for docs/internals/mutants.md. Survivors are
/// not a failure of the command, but a missed past bug is.
pub(crate) fn mutants(args: &MutantsArgs) -> Result<bool> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .canonicalize()?;
    // Not `args.dir`: its default follows `TMPDIR`, which the sandbox changes.
    if let Some(dir) = sandbox::inside() {
        let table = test(args, &root, &dir)?;
        std::fs::write(dir.join(TABLE), &table)?;
        print!("{table}");
        return Ok(true);
    }

    std::fs::create_dir_all(&args.dir).context("creating --dir")?;
    let dir = args.dir.canonicalize()?;
    ensure!(
        !dir.starts_with(&root),
        "--dir must be outside of the repository"
    );
    ensure!(
        args.runs > 0 || !args.past_bugs,
        "--past-bugs needs simulated runs: set --runs to 1 or more"
    );
    let is_done = sandbox::enter(&root, &dir)?;
    if is_done && args.write {
        let name = if args.past_bugs {
            "past bugs"
        } else {
            "mutants"
        };
        let document = std::fs::read_to_string(root.join(DOCUMENT))?;
        let table = std::fs::read_to_string(dir.join(TABLE))?;
        let document = table::replace(&document, name, &table)
            .with_context(|| format!("{DOCUMENT} has no place for the table of {name}"))?;
        std::fs::write(root.join(DOCUMENT), document)?;
    }
    Ok(is_done)
}

/// Builds the copy and tests it; returns the table.
fn test(args: &MutantsArgs, root: &Path, dir: &Path) -> Result<String> {
    let jobs = crate::cli::parallel_runs(args.jobs);
    if args.past_bugs {
        let bugs = past_bugs::read(root)?;
        let built = build::with_past_bugs(root, dir, &bugs)?;
        return past_bugs::test_all(&bugs, &runs::Simulator::build(&built, jobs)?, args.runs);
    }

    let all = list(root)?;
    let possible = all.len();
    println!("{possible} possible mutants");
    let drawn = draw(all, args.count * INSERTED_PER_WANTED, args.seed);
    let built = build::with_mutants(root, dir, drawn)?;

    let wanted = first_of_each_part(&built.mutants, args.count.div_ceil(PARTS.len()));
    println!("{} mutants to test", wanted.len());
    let results = tester::test_all(&built, &wanted, args.seconds, jobs)?;
    let document = std::fs::read_to_string(root.join(DOCUMENT))?;
    let rows: Vec<_> = wanted.values().copied().zip(results).collect();
    Ok(table::mutants(&rows, possible, args.seed, &document))
}

/// The first `share` of `mutants` in each part.
fn first_of_each_part(mutants: &BTreeMap<u32, Mutant>, share: usize) -> BTreeMap<u32, &Mutant> {
    let of_part = |part: &'static str| {
        let own = mutants
            .iter()
            .filter(move |(_, mutant)| mutant.part == part);
        own.take(share).map(|(number, mutant)| (*number, mutant))
    };
    PARTS.iter().flat_map(|(part, _)| of_part(part)).collect()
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
    name_without_lines(&mut all);
    Ok(all)
}

/// Replaces line and column in the names by a number among equal names. So a mutant keeps its name
/// when other functions change.
pub fn name_without_lines(mutants: &mut [Mutant]) {
    let mut seen: BTreeMap<String, u32> = BTreeMap::new();
    for mutant in mutants {
        let change = mutant.name.split_once(": ").map_or("", |(_, rest)| rest);
        let change = change.split_whitespace().collect::<Vec<_>>().join(" ");
        let file = mutant.file.strip_prefix("node/").unwrap_or(&mutant.file);
        let name = format!("{file}: {change}");
        let count = seen.entry(name.clone()).or_default();
        *count += 1;
        mutant.name = match *count {
            1 => name,
            count => format!("{name} ({count})"),
        };
    }
}

/// Draws `count` of `all`, alternating between the parts. The order within a part depends only on
/// names and seed, so a change of the sources changes the draw only a little.
pub fn draw(all: Vec<Mutant>, count: usize, seed: u64) -> Vec<Mutant> {
    let mut parts: Vec<Vec<Mutant>> = PARTS.iter().map(|_| Vec::new()).collect();
    for mutant in all {
        if let Some(place) = PARTS.iter().position(|(part, _)| *part == mutant.part) {
            parts[place].push(mutant);
        }
    }
    for part in &mut parts {
        part.sort_by_cached_key(|mutant| {
            xxhash_rust::xxh3::xxh3_64_with_seed(mutant.name.as_bytes(), seed)
        });
    }
    let mut drawn = Vec::new();
    while drawn.len() < count && parts.iter().any(|part| !part.is_empty()) {
        drawn.extend(parts.iter_mut().filter_map(Vec::pop));
    }
    drawn.truncate(count);
    drawn
}
