//! Updates, checks and publishes the committed measurements, in temporary directories.
#![expect(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "tests may fail anywhere, and use the real disk"
)]

use ci::tree::{self, Tree};
use ci::{assert_none, docs};
use handbook::Edition;
use handbook::files::{self, DIR};
use handbook::measurement::{self, Origin};
use scenarios::{Expectation, Scenario};
use std::fs;
use std::path::Path;
use tempfile::TempDir;

/// A handbook with two of the committed pages.
struct Handbook {
    dir: TempDir,
    scenarios: Vec<Scenario>,
}

impl Handbook {
    fn new() -> Handbook {
        let names = ["leader-crash", "power-loss"];
        let scenarios = names.map(|name| scenarios::find(name).unwrap()).to_vec();
        let pages = files::load(&tree::root().join(DIR), &scenarios).unwrap();

        let dir = TempDir::new().unwrap();
        files::update(dir.path(), &pages).unwrap();
        for name in names {
            fs::write(dir.path().join(format!("{name}.svg")), "").unwrap();
        }
        Handbook { dir, scenarios }
    }

    /// The time to elect a leader, in `leader-crash`.
    fn election(&mut self) -> &mut Expectation {
        let mut expectations = self.scenarios[0].expect.iter_mut();
        expectations.find(|it| it.id == "T-3").unwrap()
    }

    fn problems(&self) -> Vec<String> {
        let check = files::check(self.dir.path(), &self.scenarios);
        check.unwrap().problems
    }

    fn update(&self) {
        let pages = files::load(self.dir.path(), &self.scenarios).unwrap();
        files::update(self.dir.path(), &pages).unwrap();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.dir.path().join(name)).unwrap()
    }

    fn evidence(&self) -> String {
        let pages = files::load(self.dir.path(), &self.scenarios).unwrap();
        files::render(&pages, Edition::Published)["evidence/leader-crash.md"].clone()
    }
}

/// Adds the Markdown files below `path` to `tree`.
fn read_pages(root: &Path, path: &str, tree: &mut Tree) {
    for entry in fs::read_dir(root.join(path)).unwrap() {
        let path = format!("{path}/{}", entry.unwrap().file_name().display());
        if root.join(&path).is_dir() {
            read_pages(root, &path, tree);
        } else if path.ends_with(".md") {
            let text = fs::read_to_string(root.join(&path)).unwrap();
            tree.insert(path, text);
        }
    }
}

// The tidy rules check the same for the repository's edition.
#[test]
fn published_documents_have_the_evidence_and_no_dead_link() {
    let out = TempDir::new().unwrap();
    let root = out.path();
    let scenarios = scenarios::with_handbook_page();
    files::publish(&tree::root().join("docs"), &root.join("docs"), &scenarios).unwrap();
    let mut tree = Tree::new();
    read_pages(root, "docs", &mut tree);

    for Scenario { name, .. } in &scenarios {
        let link = format!("](evidence/{name}.md)");
        assert!(tree[&format!("{DIR}/{name}.md")].contains(&link), "{name}");
    }

    let is_file = |path: &str| root.join(path).is_file();
    for (path, text) in &tree {
        assert_none(&docs::broken_links(path, text, &tree, is_file));
    }
    assert_none(&docs::unlisted_pages(&tree));
}

#[test]
fn new_text_or_bound_needs_an_update_but_no_run() {
    let mut handbook = Handbook::new();
    let measurements = handbook.read(measurement::FILE);
    assert_eq!(handbook.problems(), [""; 0]);

    handbook.scenarios[0].what_to_do = "Have a coffee.".to_owned();
    handbook.election().text = "An election.".to_owned();
    handbook.election().max = Some(777.0);
    let problems = handbook.problems();
    assert_eq!(problems.len(), 1, "{problems:?}");
    assert!(problems[0].contains("leader-crash.md: line "));
    assert!(problems[0].ends_with("expected: Have a coffee."));

    handbook.update();
    assert_eq!(handbook.problems(), [""; 0]);
    assert_eq!(handbook.read(measurement::FILE), measurements);
    assert!(handbook.read("leader-crash.md").contains("- An election: "));
    assert!(handbook.evidence().contains("at most 777 ms"));
}

#[test]
fn expectation_that_measures_something_else_needs_runs() {
    let changes: [fn(&mut Expectation); 5] = [
        |it| it.measure = "other".to_owned(),
        |it| it.after = Some("other".to_owned()),
        |it| it.profile = Some("wan".to_owned()),
        |it| it.unit = "percent".to_owned(),
        |it| it.min = it.max.take(),
    ];
    for change in changes {
        let mut handbook = Handbook::new();
        change(handbook.election());

        let key = measurement::figures_key(handbook.election());
        let problem = format!("leader-crash: no figures for `{key}`");
        assert_eq!(handbook.problems(), [problem]);
        assert!(files::load(handbook.dir.path(), &handbook.scenarios).is_err());
    }
}

#[test]
fn new_scenario_needs_runs() {
    let mut handbook = Handbook::new();
    let scenario = scenarios::find("disk-full").unwrap();
    handbook.scenarios.push(scenario);
    assert_eq!(handbook.problems(), ["disk-full: not measured"]);
}

#[test]
fn update_removes_the_figures_of_a_deleted_expectation() {
    let mut handbook = Handbook::new();
    let key = measurement::figures_key(handbook.election());
    handbook.scenarios[0].expect.retain(|it| it.id != "T-3");
    let is_stale = |problem: &String| problem.contains(measurement::FILE);
    assert!(handbook.problems().iter().any(is_stale));

    handbook.update();
    let measurements = measurement::read(handbook.dir.path()).unwrap();
    assert!(!measurements["leader-crash"].figures.contains_key(&key));
}

#[test]
fn update_removes_a_deleted_scenario_but_no_handwritten_page() {
    let mut handbook = Handbook::new();
    fs::write(handbook.dir.path().join("alerts.md"), "# Alerts\n").unwrap();
    handbook.scenarios.pop();
    // The index, the measurements, the page and its chart.
    assert_eq!(handbook.problems().len(), 4);

    handbook.update();
    assert_eq!(handbook.problems(), [""; 0]);
    assert!(!handbook.read(measurement::FILE).contains("[power-loss"));
    assert_eq!(handbook.read("alerts.md"), "# Alerts\n");
}

#[test]
fn check_finds_missing_and_stray_files() {
    let handbook = Handbook::new();
    fs::remove_file(handbook.dir.path().join("about.md")).unwrap();
    fs::create_dir(handbook.dir.path().join("evidence")).unwrap();

    let problems = handbook.problems();
    assert_eq!(problems.len(), 2, "{problems:?}");
    assert!(problems[0].contains("about.md: "));
    assert!(problems[1].ends_with("evidence is not part of the handbook"));
}

// If it counted as empty, `storm handbook` would measure everything again and overwrite it.
#[test]
fn invalid_measurements_are_an_error() {
    let dir = TempDir::new().unwrap();
    fs::write(dir.path().join(measurement::FILE), "<<<<<<< HEAD\n").unwrap();
    assert!(measurement::read(dir.path()).is_err());
}

#[test]
fn evidence_claims_only_a_commit_that_was_recorded() {
    let scenario = scenarios::find("leader-crash").unwrap();
    let stored = measurement::read(&tree::root().join(DIR)).unwrap();
    let evidence = |origin| {
        let mut measurement = stored[&scenario.name].clone();
        measurement.origin = origin;
        let page = handbook::Page::new(&scenario, measurement).unwrap();
        files::render(&[page], Edition::Published)["evidence/leader-crash.md"].clone()
    };

    let recorded = evidence(Origin::Commit("abc".to_owned()));
    assert!(recorded.contains("Measured at commit `abc`"));

    let added = evidence(Origin::AddedIn("abc".to_owned()));
    assert!(added.contains("Commit `abc` added the figures"));
    assert!(!added.contains("Measured at commit"));
}

#[test]
fn amounts_read_like_a_person_says_them() {
    assert_eq!(handbook::format_amount(312.4, "ms"), "312 ms");
    assert_eq!(handbook::format_amount(999.7, "ms"), "1 s");
    assert_eq!(handbook::format_amount(1_310.0, "ms"), "1.31 s");
    assert_eq!(handbook::format_amount(20_000.0, "ms"), "20 s");
    assert_eq!(handbook::format_amount(0.0, "writes"), "0");
}
