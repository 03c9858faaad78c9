//! `storm coverage`: the functions and lines of the node that no run of a sweep reached.
//!
//! The program is the build that counts edges ([`crate::edges`]). Its own executable lists all
//! edges, as calls of the callback, with their source lines; a map that all runs share says which
//! edges were reached. A line counts if a block of code begins there. Functions are found in the
//! sources, as rustfmt lays them out. Code that the compiler removed and code of tests is not
//! counted.
#![expect(
    clippy::disallowed_macros,
    clippy::disallowed_methods,
    reason = "a command uses the terminal and reads its own executable"
)]

use crate::arch::{CALL_BYTES, call_target};
use crate::edges;
use crate::runner::run_all;
use crate::sweep::command::SweepArgs;
use addr2line::gimli::{Dwarf, EndianSlice, LittleEndian};
use anyhow::{Context, Result};
use clap::Args;
use object::{Object, ObjectSection, ObjectSymbol};
use std::collections::BTreeMap;
use std::path::Path;

/// Folder with the crates of the node.
const CRATES: &str = "node";
/// Crates that are not reported: scenarios need not reach the command line, its procedures and the
/// load generators, and the edges of `raft-proto` are not counted (`sim/launch/count-edges`).
const EXCLUDED: [&str; 4] = ["bench", "cli", "operator", "raft-proto"];
/// Symbol of the callback.
const CALLBACK: &str = "__sanitizer_cov_trace_pc";

#[derive(Args)]
pub(crate) struct CoverageArgs {
    #[command(flatten)]
    sweep: SweepArgs,
    /// Report only this crate of the node, such as wal; repeatable
    #[arg(long = "crate", value_name = "NAME")]
    crates: Vec<String>,
    /// Also list the unreached lines of functions that were reached
    #[arg(long)]
    lines: bool,
}

/// Runs a sweep and prints what it did not reach. Returns whether all runs passed.
pub(crate) fn coverage(args: &CoverageArgs, default_seed: u64) -> Result<bool> {
    edges::share_map();
    let (sweep, mix) = (&args.sweep, args.sweep.mix()?);
    let chosen = mix.runs(sweep.first_seed(default_seed)).take(sweep.seeds);
    let (mut runs, mut failed) = (0, 0);
    run_all(
        chosen.map(|run| sweep.job(run)),
        sweep.at_once(),
        |report| {
            runs += 1;
            if let Some(failure) = report.describe_failure() {
                failed += 1;
                println!("{failure}");
            }
        },
    );
    let program = std::fs::read(std::env::current_exe()?).context("reading this program")?;
    let lines = lines_of(&program).context("looking for edges in this program")?;
    let text = Summary::of(&lines, args)?.text(runs, args.lines);
    println!("{text}\n{} passed, {failed} failed", runs - failed);
    Ok(failed == 0)
}

/// Lines of each file of the node at which a block of code begins, and whether they were reached.
type Lines = BTreeMap<NodeFile, BTreeMap<u32, bool>>;

/// A source file of the node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeFile {
    /// The crate that contains it.
    pub crate_name: String,
    /// Path in the workspace.
    pub path: String,
}

impl NodeFile {
    /// Recognises a file of the node by its absolute path.
    pub fn of(file: &str) -> Option<NodeFile> {
        let (_, within) = file.rsplit_once(&format!("/{CRATES}/"))?;
        let (folder, _) = within.split_once("/src/")?;
        Some(NodeFile {
            crate_name: folder.rsplit('/').next()?.to_owned(),
            path: format!("{CRATES}/{within}"),
        })
    }
}

/// All edges in `program`, which is this one, by file and line.
fn lines_of(program: &[u8]) -> Result<Lines> {
    let file = object::File::parse(program)?;
    let callback = file
        .symbols()
        .find(|symbol| symbol.name() == Ok(CALLBACK))
        .context("the callback has no symbol")?
        .address();
    let load = |id: addr2line::gimli::SectionId| {
        let section = file.section_by_name(id.name());
        let data = section.map_or(Ok(&[][..]), |section| section.data())?;
        Ok::<_, object::Error>(EndianSlice::new(data, LittleEndian))
    };
    let places = addr2line::Context::from_dwarf(Dwarf::load(load)?)?;
    let mut lines = Lines::new();
    let code = file.section_by_name(".text").context("no code")?;
    for end in calls(code.data()?, code.address(), callback) {
        let is_reached = edges::is_reached(end.wrapping_sub(callback) as isize).context(
            "the program is larger than the map of edges: raise MAP_BYTES in sim/tools/src/edges.rs",
        )?;
        let mut frames = places.find_frames(end - 1).skip_all_loads()?;
        // An edge that was inlined from elsewhere belongs to the innermost line of the node.
        while let Some(frame) = frames.next()? {
            let Some(location) = frame.location else {
                continue;
            };
            let file = location.file.and_then(NodeFile::of);
            if let (Some(file), Some(line)) = (file, location.line) {
                *lines.entry(file).or_default().entry(line).or_default() |= is_reached;
                break;
            }
        }
    }
    Ok(lines)
}

/// The addresses behind the calls of `callee` in `code`, whose first address is `start`.
pub fn calls(code: &[u8], start: u64, callee: u64) -> impl Iterator<Item = u64> + '_ {
    let words = code.windows(CALL_BYTES).enumerate();
    words.filter_map(move |(at, word)| {
        let end = start + (at + CALL_BYTES) as u64;
        (call_target(word, end)? == callee).then_some(end)
    })
}

/// A function with lines that begin a block of code.
struct Function {
    /// File, line and name; editors can open it.
    title: String,
    /// Line numbers, and whether they were reached.
    lines: Vec<(u32, bool)>,
}

impl Function {
    fn is_reached(&self) -> bool {
        self.lines.iter().any(|(_, reached)| *reached)
    }

    /// The lines that were not reached, as ranges that contain no reached line.
    fn missing(&self) -> String {
        let runs = self.lines.chunk_by(|line, next| line.1 == next.1);
        let missing = runs.filter(|run| !run[0].1);
        let texts: Vec<String> = missing
            .map(|run| match (run[0].0, run[run.len() - 1].0) {
                (first, last) if first == last => first.to_string(),
                (first, last) => format!("{first}-{last}"),
            })
            .collect();
        texts.join(", ")
    }
}

/// Functions by crate.
struct Summary(BTreeMap<String, Vec<Function>>);

impl Summary {
    /// The functions of the crates that `args` select.
    fn of(lines: &Lines, args: &CoverageArgs) -> Result<Summary> {
        let mut crates: BTreeMap<String, Vec<Function>> = BTreeMap::new();
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        for (NodeFile { crate_name, path }, lines) in lines {
            let is_wanted = match args.crates.as_slice() {
                [] => !EXCLUDED.contains(&crate_name.as_str()),
                wanted => wanted.contains(crate_name),
            };
            if is_wanted {
                let source = root.join(path);
                let text = std::fs::read_to_string(&source)
                    .with_context(|| format!("reading {}", source.display()))?;
                let functions = functions(path, &text, lines);
                let of_crate = crates.entry(crate_name.clone()).or_default();
                of_crate.extend(functions);
            }
        }
        Ok(Summary(crates))
    }

    /// The report: a table of crates, then the unreached functions of each.
    fn text(&self, runs: u64, with_lines: bool) -> String {
        let mut text = format!(
            "{runs} runs; lines of the node that begin a block of code, and functions with such lines\n\n\
             {:<14} {:>6} {:>8} {:>5}  {:>9} {:>8} {:>5}\n",
            "crate", "lines", "reached", "%", "functions", "reached", "%"
        );
        let mut total = [0; 4];
        for (name, functions) in &self.0 {
            let counts = counts(functions);
            text += &row(name, counts);
            total = std::array::from_fn(|place| total[place] + counts[place]);
        }
        text += &row("all", total);
        for (name, functions) in &self.0 {
            let (reached, missing): (Vec<_>, Vec<_>) =
                functions.iter().partition(|function| function.is_reached());
            text += &format!("\n{name}: functions that no run reached\n");
            for function in missing {
                text += &format!("  {} ({} lines)\n", function.title, function.lines.len());
            }
            let partly = reached
                .iter()
                .map(|function| (&function.title, function.missing()));
            for (title, lines) in partly.filter(|(_, lines)| with_lines && !lines.is_empty()) {
                text += &format!("  {title}, in part: {lines}\n");
            }
        }
        text
    }
}

/// Numbers of lines, reached lines, functions and reached functions.
fn counts(functions: &[Function]) -> [usize; 4] {
    let lines = || functions.iter().flat_map(|function| &function.lines);
    let reached = functions.iter().filter(|function| function.is_reached());
    [
        lines().count(),
        lines().filter(|(_, reached)| *reached).count(),
        functions.len(),
        reached.count(),
    ]
}

/// A row of the table.
fn row(name: &str, [lines, reached, functions, entered]: [usize; 4]) -> String {
    let share = |part: usize, whole: usize| part * 100 / whole.max(1);
    format!(
        "{name:<14} {lines:>6} {reached:>8} {:>5}  {functions:>9} {entered:>8} {:>5}\n",
        share(reached, lines),
        share(entered, functions)
    )
}

/// Assigns `lines` of the file `path` to its functions: each line belongs to the innermost one
/// around it.
fn functions(path: &str, text: &str, lines: &BTreeMap<u32, bool>) -> Vec<Function> {
    let mut found: BTreeMap<u32, Function> = BTreeMap::new();
    let spans = functions_in(text);
    for (line, reached) in lines {
        let mut around = spans
            .iter()
            .filter(|(first, last, _)| (first..=last).contains(&line));
        let (first, _, name) = around.next_back().copied().unwrap_or((*line, *line, "?"));
        let function = found.entry(first).or_insert_with(|| Function {
            title: format!("{path}:{first} {name}"),
            lines: Vec::new(),
        });
        function.lines.push((*line, *reached));
    }
    found.into_values().collect()
}

/// First line, last line and name of each function in a file formatted by rustfmt, in order.
pub fn functions_in(text: &str) -> Vec<(u32, u32, &str)> {
    let mut spans: Vec<(u32, u32, &str)> = Vec::new();
    let mut open: Vec<(usize, usize)> = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        let code = line.trim_start();
        let indent = line.len() - code.len();
        let words = code.split_once("fn ").filter(|(before, _)| {
            let mut words = before.split_whitespace();
            words.all(|word| {
                ["const", "async", "unsafe", "extern"].contains(&word) || word.starts_with("pub")
            })
        });
        if let Some((_, rest)) = words {
            let end = rest.find(|c: char| !c.is_alphanumeric() && c != '_');
            spans.push((number, number, &rest[..end.unwrap_or(rest.len())]));
            if !line.ends_with(['}', ';']) {
                open.push((indent, spans.len() - 1));
            }
        } else if code.starts_with('}') && open.last().is_some_and(|(at, _)| *at == indent) {
            let (_, place) = open.pop().expect("just seen");
            spans[place].1 = number;
        }
    }
    spans
}
