//! Builds a copy of the workspace with all mutants or all past bugs: the unit tests of the mutated
//! crates, and a `storm`.

use super::past_bugs::{self, PastBug};
use super::plant::{self, Mutant};
use super::results::Results;
use super::{ALSO_TESTED, PARTS};
use anyhow::{Context, Result, bail, ensure};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The line in sim/src/run/mod.rs after which a run's report is complete; the copy adds the reached
/// functions to its probes.
const REPORT: &str = "    drop(guard);\n";
/// Maximum number of builds; each one leaves out the mutants that did not compile. Cargo reports no
/// errors in a crate before those that it depends on compile.
const ROUNDS_MAX: usize = 60;

/// The copy, and its unit tests.
pub(super) struct Built {
    /// The mutants in the copy, by number.
    pub(super) mutants: BTreeMap<u32, Mutant>,
    /// The unit tests of each mutated crate.
    pub(super) tests: TestPrograms,
    /// The command's folder.
    pub(super) dir: PathBuf,
    /// The copy of the workspace.
    pub(super) copy: PathBuf,
    /// Hash of its code.
    pub(super) sources: u64,
    /// Folder for results that belong to this code.
    pub(super) results: PathBuf,
}

impl Built {
    /// The number that identifies the function of `mutant`: that of its first mutant in the copy.
    pub(super) fn function(&self, mutant: &Mutant) -> u32 {
        let span = |other: &Mutant| other.function.as_ref().map(|function| function.span);
        let mut all = self.mutants.iter();
        all.find(|(_, other)| other.file == mutant.file && span(other) == span(mutant))
            .map_or(0, |(number, _)| *number)
    }

    /// Builds the simulator.
    pub(super) fn storm(&self) -> Result<PathBuf> {
        println!("building the simulator");
        let target = self.dir.join("target").join("sim");
        let mut cargo = cargo(&self.copy);
        cargo.args(["build", "--quiet", "--profile", "sim"]);
        cargo.args(["--package", "storm", "--bin", "storm"]);
        cargo.arg("--target-dir").arg(&target);
        let output = cargo.env("RUSTFLAGS", "--cfg madsim").output();
        let output = output.context("starting cargo")?;
        ensure!(
            output.status.success(),
            "the simulator with mutants does not compile: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(target.join("sim").join("storm"))
    }
}

/// Programs with unit tests, by crate.
type TestPrograms = BTreeMap<String, PathBuf>;

/// A cargo command in `dir`, without the variables that an outer cargo has set.
pub(super) fn cargo(dir: &Path) -> Command {
    let mut cargo = Command::new("cargo");
    for (name, _) in std::env::vars_os() {
        let name = name.to_string_lossy().into_owned();
        let is_outer = name.starts_with("CARGO") && name != "CARGO_HOME";
        if is_outer || name.starts_with("RUSTC") || name == "RUSTFLAGS" {
            cargo.env_remove(name);
        }
    }
    cargo.current_dir(dir).env("CARGO_NET_OFFLINE", "true");
    cargo
}

/// Writes a copy with `bugs`. Only simulated runs judge them, so it has no unit tests.
pub(super) fn with_past_bugs(root: &Path, dir: &Path, bugs: &[PastBug]) -> Result<Built> {
    let mut planted = files(root)?;
    insert_switch(&mut planted, 1)?;
    for (number, bug) in past_bugs::numbered(bugs) {
        for edit in &bug.edits {
            change(&mut planted, &edit.file, |text| {
                Some(edit.apply(&text, number))
            })?;
        }
    }

    let copy = dir.join("tree");
    write(&copy, &planted)?;
    copy_build_results(root, dir, &["sim/sim"])?;

    let sources = hash(&planted);
    let results = dir.join(format!("{sources:016x}"));
    std::fs::create_dir_all(&results)?;
    Ok(Built {
        mutants: BTreeMap::new(),
        tests: TestPrograms::new(),
        dir: dir.to_owned(),
        copy,
        sources,
        results,
    })
}

/// Builds the unit tests of a copy with those of the drawn mutants that compile.
pub(super) fn with_mutants(root: &Path, dir: &Path, drawn: Vec<Mutant>) -> Result<Built> {
    let copy = dir.join("tree");
    let files = files(root)?;
    copy_build_results(root, dir, &["debug", "sim/sim"])?;
    let len = drawn.len() as u32 + 1;
    let rejected = Results::<()>::open(&dir.join("rejected.jsonl"))?;
    let mut mutants: BTreeMap<u32, Mutant> = (1..).zip(drawn).collect();
    for _ in 0..ROUNDS_MAX {
        mutants.retain(|_, mutant| rejected.get(&mutant.name).is_none());
        let mut planted = files.clone();
        for number in insert_mutants(&mut planted, &mutants, len)? {
            mutants.remove(&number);
        }
        write(&copy, &planted)?;
        match tests(&copy, dir)? {
            Ok(tests) => {
                let sources = hash(&planted);
                let results = dir.join(format!("{sources:016x}"));
                std::fs::create_dir_all(&results)?;
                return Ok(Built {
                    mutants,
                    tests,
                    dir: dir.to_owned(),
                    copy,
                    sources,
                    results,
                });
            }
            Err(errors) => {
                let blamed = responsible_mutants(&planted, &errors);
                ensure!(!blamed.is_empty(), "the copy does not compile: {errors:?}");
                println!("{} mutants do not compile", blamed.len());
                for number in blamed {
                    rejected.set(&mutants[&number].name, ())?;
                }
            }
        }
    }
    bail!("some mutants still do not compile after {ROUNDS_MAX} builds")
}

type Files = BTreeMap<String, Vec<u8>>;

/// All files of the repository that git tracks or would add.
fn files(root: &Path) -> Result<Files> {
    let mut git = Command::new("git");
    git.args([
        "-c",
        "safe.directory=*",
        "ls-files",
        "-z",
        "--cached",
        "--others",
        "--exclude-standard",
    ]);
    let output = git.current_dir(root).output().context("starting git")?;
    ensure!(output.status.success(), "git cannot list the sources");
    let names = String::from_utf8(output.stdout).context("names of files")?;
    let names = names
        .split_terminator('\0')
        .filter(|name| root.join(name).is_file());
    names
        .map(|name| Ok((name.to_owned(), std::fs::read(root.join(name))?)))
        .collect()
}

/// Inserts `mutants` into `files`; returns those that cannot be inserted.
fn insert_mutants(
    files: &mut Files,
    mutants: &BTreeMap<u32, Mutant>,
    len: u32,
) -> Result<Vec<u32>> {
    let mut by_file: BTreeMap<&str, BTreeMap<u32, &Mutant>> = BTreeMap::new();
    for (number, mutant) in mutants {
        by_file
            .entry(&mutant.file)
            .or_default()
            .insert(*number, mutant);
    }
    let mut left_out = Vec::new();
    for (path, own) in by_file {
        change(files, path, |text| {
            let planted = plant::insert(&text, &own);
            left_out.extend(planted.left_out);
            Some(planted.text)
        })?;
    }
    insert_switch(files, len)?;
    // The only mutated crate that does not depend on the switch's.
    change(files, "node/streams/stream/Cargo.toml", |text| {
        Some(text + "\n[dependencies.base]\nworkspace = true\n")
    })?;
    change(files, "sim/src/run/mod.rs", |text| {
        let reached = "    report.probes.extend(::base::mutant::reached());\n";
        let place = text.find(REPORT)? + REPORT.len();
        Some(format!("{}{reached}{}", &text[..place], &text[place..]))
    })?;
    Ok(left_out)
}

/// Adds the module `base::mutant`. `len` is greater than the numbers of all mutants.
fn insert_switch(files: &mut Files, len: u32) -> Result<()> {
    files.insert(
        "node/foundation/base/src/mutant.rs".to_owned(),
        plant::switch_module(len).into_bytes(),
    );
    change(files, "node/foundation/base/src/lib.rs", |text| {
        Some(text + "\npub mod mutant;\n")
    })
}

/// Edits the text of a file.
fn change(
    files: &mut Files,
    path: &str,
    edit: impl FnOnce(String) -> Option<String>,
) -> Result<()> {
    let bytes = files
        .remove(path)
        .with_context(|| format!("no file {path}"))?;
    let text = edit(String::from_utf8(bytes)?).with_context(|| format!("{path} has changed"))?;
    files.insert(path.to_owned(), text.into_bytes());
    Ok(())
}

/// Writes only new and changed files, so that cargo compiles no more than necessary.
fn write(copy: &Path, files: &Files) -> Result<()> {
    for (path, bytes) in files {
        let path = copy.join(path);
        if std::fs::read(&path).ok().as_ref() != Some(bytes) {
            std::fs::create_dir_all(path.parent().context("a file has a folder")?)?;
            std::fs::write(&path, bytes)?;
        }
    }
    Ok(())
}

/// Copies these folders of the repository's `target` once, so that dependencies are not compiled
/// again.
fn copy_build_results(root: &Path, dir: &Path, names: &[&str]) -> Result<()> {
    for name in names {
        let (from, to) = (
            root.join("target").join(name),
            dir.join("target").join(name),
        );
        if from.is_dir() && !to.exists() {
            std::fs::create_dir_all(&to)?;
            let copy = Command::new("cp")
                .arg("-a")
                .arg(from.join("build"))
                .arg(&to)
                .status();
            ensure!(copy?.success(), "cannot copy {}", from.display());
        }
    }
    Ok(())
}

/// Compiler errors: file and line.
type Errors = BTreeSet<(String, usize)>;

/// Builds the unit tests of the mutated crates; returns the programs, or the places of errors.
fn tests(copy: &Path, dir: &Path) -> Result<Result<TestPrograms, Errors>> {
    let mut cargo = cargo(copy);
    cargo.args(["build", "--tests", "--keep-going", "--message-format=json"]);
    let mutated = PARTS.iter().flat_map(|(_, crates)| *crates);
    for name in mutated.chain(&ALSO_TESTED) {
        cargo.args(["--package", name]);
    }
    cargo.arg("--target-dir").arg(dir.join("target"));
    let output = cargo.output().context("starting cargo")?;
    let (mut errors, mut programs) = (Errors::new(), TestPrograms::new());
    for line in output.stdout.split(|byte| *byte == b'\n') {
        let Ok(parsed) = serde_json::from_slice::<serde_json::Value>(line) else {
            continue;
        };
        if let (Some(path), Some(name), Some(true)) = (
            parsed["executable"].as_str(),
            parsed["target"]["name"].as_str(),
            parsed["profile"]["test"].as_bool(),
        ) {
            let name = match parsed["target"]["kind"][0].as_str() {
                Some("test") => format!("tests/{name}"),
                _ => name.to_owned(),
            };
            programs.insert(name, PathBuf::from(path));
        }
        let message = &parsed["message"];
        if message["level"] == "error" {
            let spans = message["spans"].as_array().into_iter().flatten();
            for span in spans.filter(|span| span["is_primary"] == true) {
                let file = span["file_name"].as_str().unwrap_or_default().to_owned();
                let line = span["line_start"].as_u64().unwrap_or_default();
                errors.insert((file, line as usize));
            }
        }
    }
    if output.status.success() {
        return Ok(Ok(programs));
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(!errors.is_empty(), "cargo: {stderr}");
    Ok(Err(errors))
}

/// The mutants that caused the errors.
fn responsible_mutants(files: &Files, errors: &Errors) -> BTreeSet<u32> {
    let of = |(file, line): &(String, usize)| {
        let text = files.get(file).map(|bytes| String::from_utf8_lossy(bytes));
        text.map_or(Vec::new(), |text| plant::responsible_mutants(&text, *line))
    };
    errors.iter().flat_map(of).collect()
}

/// A hash of the code and the scenarios. Documents change no result.
fn hash(files: &Files) -> u64 {
    let mut hash = xxhash_rust::xxh3::Xxh3::new();
    let is_input = |path: &str| !path.ends_with(".md") && path != past_bugs::FILE;
    for (path, bytes) in files.iter().filter(|(path, _)| is_input(path)) {
        hash.update(path.as_bytes());
        hash.update(bytes);
    }
    hash.digest()
}
