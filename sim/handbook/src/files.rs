//! The handbook's files: updated and checked in the repository, and published with the evidence.
#![expect(
    clippy::disallowed_methods,
    reason = "the handbook's files are on the real disk, outside of any run"
)]

use crate::advice::{self, EVIDENCE_LINK};
use crate::page::{Edition, Page};
use crate::{evidence, measurement};
use anyhow::{Context, Result};
use scenarios::Scenario;
use std::collections::BTreeMap;
use std::path::Path;
use std::{fmt, fs};

/// The handbook's directory in the repository.
pub const DIR: &str = "docs/operate/handbook";

/// The same directory within `docs`.
const DIR_IN_DOCS: &str = "operate/handbook";

/// The page about alerts, which people write. The alert rules link to it.
const ALERTS: &str = "alerts.md";

/// Texts by their path within the handbook.
pub type Files = BTreeMap<String, String>;

/// The result of [`check`].
pub struct Check {
    pages: usize,
    /// One paragraph for each stale file or measurement.
    pub problems: Vec<String>,
}

/// All generated files of an edition but the charts, which change only when a page is measured.
pub fn render(pages: &[Page], edition: Edition) -> Files {
    let mut files = Files::new();
    files.insert("about.md".to_owned(), advice::about(edition));
    files.insert("README.md".to_owned(), advice::index(pages, edition));
    for page in pages {
        let name = format!("{}.md", page.scenario.name);
        files.insert(name, advice::page(page, edition));
    }

    match edition {
        Edition::Repository => {
            let by_name = pages
                .iter()
                .map(|page| (page.scenario.name.as_str(), &page.measurement));
            let text = measurement::to_text(&by_name.collect());
            files.insert(measurement::FILE.to_owned(), text);
        }
        Edition::Published => {
            files.insert("evidence/README.md".to_owned(), evidence::index(pages));
            for page in pages {
                let name = format!("evidence/{}.md", page.scenario.name);
                files.insert(name, evidence::page(page));
            }
        }
    }
    files
}

/// The pages of `scenarios` with the measurements in `dir`. Fails if one must be measured.
pub fn load(dir: &Path, scenarios: &[Scenario]) -> Result<Vec<Page>> {
    let measurements = measurement::read(dir)?;
    let page = |scenario: &Scenario| {
        Page::stored(scenario, &measurements)
            .with_context(|| format!("measure {} with `storm handbook`", scenario.name))
    };
    scenarios.iter().map(page).collect()
}

/// Writes the repository's edition of `pages`, and removes all other pages with their charts and
/// measurements. Returns how many files have changed.
pub fn update(dir: &Path, pages: &[Page]) -> Result<usize> {
    let files = render(pages, Edition::Repository);
    let mut changed = write(dir, &files)?;

    for name in file_names(dir)? {
        let path = dir.join(&name);
        if files.contains_key(&name) || !is_advice_page(&path) {
            continue;
        }
        for path in [path.with_extension("svg"), path] {
            if path.exists() {
                fs::remove_file(&path).with_context(|| format!("removing {}", path.display()))?;
                changed += 1;
            }
        }
    }
    Ok(changed)
}

/// Writes `files`, and returns how many have changed.
pub fn write(dir: &Path, files: &Files) -> Result<usize> {
    let mut changed = 0;
    for (name, text) in files {
        let path = dir.join(name);
        if fs::read_to_string(&path).is_ok_and(|old| old == *text) {
            continue;
        }

        let context = || format!("writing {}", path.display());
        fs::create_dir_all(path.parent().unwrap_or(dir)).with_context(context)?;
        fs::write(&path, text).with_context(context)?;
        changed += 1;
    }
    Ok(changed)
}

/// Compares the measurements and pages in `dir` with `scenarios`.
pub fn check(dir: &Path, scenarios: &[Scenario]) -> Result<Check> {
    let measurements = measurement::read(dir)?;
    let mut pages = Vec::new();
    let mut problems = Vec::new();
    for scenario in scenarios {
        match Page::stored(scenario, &measurements) {
            Ok(page) => pages.push(page),
            Err(why) => problems.push(format!("{}: {why}", scenario.name)),
        }
    }

    // Without all measurements, the files of the other pages would only add noise.
    if problems.is_empty() {
        problems = compare(dir, &render(&pages, Edition::Repository))?;
    }
    Ok(Check {
        pages: pages.len(),
        problems,
    })
}

/// Copies the directory `docs` to the new directory `out`, with the published edition of the
/// handbook in place of the repository's.
pub fn publish(docs: &Path, out: &Path, scenarios: &[Scenario]) -> Result<()> {
    let pages = load(&docs.join(DIR_IN_DOCS), scenarios)?;
    copy_dir(docs, out)?;

    let dir = out.join(DIR_IN_DOCS);
    write(&dir, &render(&pages, Edition::Published))?;
    fs::remove_file(dir.join(measurement::FILE)).context("removing the copied measurements")?;

    let path = out.join("SUMMARY.md");
    let context = || format!("adding the evidence to {}", path.display());
    let summary = fs::read_to_string(&path).with_context(context)?;
    let summary = list_evidence(&summary, &pages).with_context(context)?;
    fs::write(&path, summary).with_context(context)
}

impl fmt::Display for Check {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for problem in &self.problems {
            writeln!(out, "{problem}")?;
        }
        match self.problems.len() {
            0 => write!(out, "{} pages match their scenarios", self.pages),
            count => write!(
                out,
                "{count} out of date: run `cargo run -p handbook`, or `storm handbook` to also \
                 measure what is missing"
            ),
        }
    }
}

/// Adds the evidence pages to the book's table of contents, after `about.md`.
fn list_evidence(summary: &str, pages: &[Page]) -> Result<String> {
    let about = format!("({DIR_IN_DOCS}/about.md)\n");
    let (before, after) = summary
        .split_once(&about)
        .context("it has no entry for the handbook's about.md")?;

    let mut entries = format!("  - [Evidence]({DIR_IN_DOCS}/evidence/README.md)\n");
    for Page { scenario, .. } in pages {
        let path = format!("{DIR_IN_DOCS}/evidence/{}.md", scenario.name);
        entries += &format!("    - [{}]({path})\n", scenario.title);
    }
    Ok([before, &about, &entries, after].concat())
}

/// Fails if `to` exists, because its old files would be published too.
fn copy_dir(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir(to).with_context(|| format!("creating {}", to.display()))?;
    for name in file_names(from)? {
        let source = from.join(&name);
        if source.is_dir() {
            copy_dir(&source, &to.join(&name))?;
        } else {
            fs::copy(&source, to.join(&name))
                .with_context(|| format!("copying {}", source.display()))?;
        }
    }
    Ok(())
}

/// The names of the entries of `dir`, sorted.
fn file_names(dir: &Path) -> Result<Vec<String>> {
    let context = || format!("reading {}", dir.display());
    let mut names = Vec::new();
    for entry in fs::read_dir(dir).with_context(context)? {
        let name = entry.with_context(context)?.file_name();
        names.push(name.to_string_lossy().into_owned());
    }
    names.sort();
    Ok(names)
}

/// Whether this crate wrote the file as an advice page.
fn is_advice_page(path: &Path) -> bool {
    let has_link = |text: String| text.lines().any(|line| line.starts_with(EVIDENCE_LINK));
    path.extension().is_some_and(|extension| extension == "md")
        && fs::read_to_string(path).is_ok_and(has_link)
}

/// The differences between `dir` and `files`: one paragraph per file.
fn compare(dir: &Path, files: &Files) -> Result<Vec<String>> {
    let mut problems = Vec::new();
    for (name, expected) in files {
        let path = dir.join(name);
        let problem = match fs::read_to_string(&path) {
            Ok(found) if found == *expected => continue,
            Ok(found) => first_difference(&found, expected),
            Err(error) => error.to_string(),
        };
        problems.push(format!("{}: {problem}", path.display()));
    }

    for name in file_names(dir)? {
        let page_of_chart = name.strip_suffix(".svg").map(|stem| format!("{stem}.md"));
        if !files.contains_key(page_of_chart.as_ref().unwrap_or(&name)) && name != ALERTS {
            let path = dir.join(name);
            problems.push(format!("{} is not part of the handbook", path.display()));
        }
    }
    Ok(problems)
}

/// The first line in which two texts differ.
fn first_difference(found: &str, expected: &str) -> String {
    let mut old = found.lines();
    let mut new = expected.lines();
    let mut number = 0;
    loop {
        number += 1;
        match (old.next(), new.next()) {
            (None, None) => return "differs in its line endings".to_owned(),
            (old, new) if old == new => {}
            (old, new) => {
                let show = |line: Option<&str>| line.unwrap_or("(end of file)").to_owned();
                return format!(
                    "line {number}:\n  found:    {}\n  expected: {}",
                    show(old),
                    show(new)
                );
            }
        }
    }
}
