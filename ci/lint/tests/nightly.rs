//! Tests the table of passes of `ci/nightly`, with trivial checks in a small repository.
#![expect(
    clippy::disallowed_methods,
    reason = "these tests run scripts and never run in the simulator"
)]

use ci::tree;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const HEADER: &str = "check\tform\tcommit\tdate\tminutes\n";

const NIGHTLY: &str = r#"#!/usr/bin/env bash
set -euo pipefail
source ci/support/nightly.sh
check-binary() { verify_prebuilt "$BINARY"; }
check-edits() { echo edited >> src-bin/main.rs; }
check-fails() { false; true; }
check-one-form() { true; }
check-two-forms() { if is_short; then echo "ran short"; else echo "ran full"; fi; }
main "$@"
"#;

const SET_UP: &str = r#"
mkdir src-bin target
echo 'fn main() {}' > src-bin/main.rs
echo 'version = "1.2.3"' > Cargo.toml
echo /target > .gitignore
touch Cargo.lock
chmod +x ci/nightly
git init --quiet
git add .
git -c user.name=test -c user.email=test@example.com commit --quiet --message=first
touch target/binary
"#;

struct Repository {
    root: PathBuf,
}

impl Repository {
    fn new(name: &str) -> Self {
        let root = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("nightly {name}"));
        if root.exists() {
            fs::remove_dir_all(&root).expect("the last run's files can be removed");
        }
        fs::create_dir_all(root.join("ci/support")).expect("the directory is writable");

        let repository = Repository { root };
        let library = fs::read_to_string(tree::root().join("ci/support/nightly.sh"));
        repository.write("ci/support/nightly.sh", &library.expect("it is committed"));
        repository.write("ci/nightly", NIGHTLY);
        repository.write("ci/passes.tsv", HEADER);
        repository.run(SET_UP);
        repository
    }

    fn write(&self, path: &str, text: &str) {
        fs::write(self.root.join(path), text).expect("the directory is writable");
    }

    /// Runs a script that must succeed, and returns its standard output and error.
    fn run(&self, script: &str) -> String {
        let mut bash = Command::new("bash");
        bash.args(["-ec", &format!("exec 2>&1\n{script}")]);
        // The user's Git settings, and the variables of a hook, must not apply here.
        bash.env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default());
        let output = bash.current_dir(&self.root).output().expect("bash runs");

        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.status.success(), "`{script}` failed:\n{text}");
        text
    }

    /// The check and the form of each row.
    fn passes(&self) -> Vec<String> {
        let rows = self.run("tail --lines=+2 ci/passes.tsv | cut --fields=1,2");
        rows.lines().map(|row| row.replace('\t', " ")).collect()
    }

    fn assert_refused(&self, script: &str, reason: &str) {
        let output = self.run(script);
        assert!(output.contains(reason), "{output}");
        assert_eq!(self.run("cat ci/passes.tsv"), HEADER);
    }
}

#[test]
fn the_latest_pass_of_each_check_and_form_is_recorded_under_its_commit() {
    let repository = Repository::new("recorded");
    let old = "two-forms\tshort\t000000000000\t2020-01-01T00:00Z\t9\n";
    repository.write("ci/passes.tsv", &format!("{HEADER}{old}"));

    let short = repository.run("ci/nightly --short two-forms one-form");
    assert!(short.contains("ran short"), "{short}");
    assert!(repository.run("ci/nightly two-forms").contains("ran full"));

    let expected = ["one-form full", "two-forms full", "two-forms short"];
    assert_eq!(repository.passes(), expected);
    let commits = repository.run("tail --lines=+2 ci/passes.tsv | cut --fields=3 | uniq");
    assert_eq!(commits, repository.run("git rev-parse --short=12 HEAD"));
}

#[test]
fn a_check_fails_at_its_first_failing_command_and_the_others_still_run() {
    let repository = Repository::new("fails");
    repository.run("if ci/nightly fails one-form; then exit 1; fi");
    assert_eq!(repository.passes(), ["one-form full"]);
}

#[test]
fn nothing_runs_if_a_name_is_unknown_or_missing() {
    let repository = Repository::new("unknown");
    repository.assert_refused("! ci/nightly one-form typo", "unknown check 'typo'");
    repository.assert_refused("! ci/nightly --short", "usage");
}

#[test]
fn a_pass_with_uncommitted_changes_is_not_recorded() {
    let repository = Repository::new("uncommitted");
    repository.assert_refused("ci/nightly edits", "changed while the check ran");
    repository.assert_refused("ci/nightly one-form", "uncommitted changes");

    repository.run("git checkout . && touch new-file");
    repository.assert_refused("ci/nightly one-form", "uncommitted changes");
}

#[test]
fn a_copy_of_a_binary_is_recorded_only_with_the_commit_of_this_checkout() {
    let repository = Repository::new("copy");
    let check = "BINARY=target/binary ci/nightly binary";
    let name_commit = "git rev-parse HEAD > target/binary.commit";
    repository.assert_refused(check, "no file .d or .commit");

    repository.run(name_commit);
    repository.run(
        "echo edited >> Cargo.toml
        git -c user.name=test -c user.email=test@example.com commit --quiet -am second",
    );
    repository.assert_refused(check, "was built from commit");

    repository.run(&format!("{name_commit} && {check}"));
    assert_eq!(repository.passes(), ["binary full"]);
}

#[test]
fn a_binary_from_other_sources_is_not_recorded() {
    let repository = Repository::new("sources");
    let check = "BINARY=target/binary ci/nightly binary";
    let reason = "not built from this checkout's src-bin/main.rs";
    repository.run(
        r#"git clone --quiet . target/other
        echo "binary: ${PWD// /\\ }/target/other/src-bin/main.rs" > target/binary.d"#,
    );

    repository.run("echo edited >> target/other/src-bin/main.rs && touch target/binary");
    repository.assert_refused(check, reason);

    // The sources are equal again, but the binary is from before that.
    repository.run("git -C target/other checkout . && touch -d tomorrow target/other/src-bin/*");
    repository.assert_refused(check, reason);

    repository.run(&format!("touch -d '2 days' target/binary && {check}"));
    assert_eq!(repository.passes(), ["binary full"]);
}

#[test]
fn a_merge_keeps_the_latest_passes_of_existing_checks() {
    let repository = Repository::new("merge");
    let ours = "edits\tfull\tours\t2020-01-02T00:00Z\t1\nfails\tfull\tours\t2020-01-02T00:00Z\t1\n";
    let theirs = "edits\tfull\ttheirs\t2020-01-01T00:00Z\t1\n\
        fails\tfull\ttheirs\t2020-01-03T00:00Z\t1\n\
        form\tfull\ttheirs\t2020-01-03T00:00Z\t1\n";
    repository.write("ci/passes.tsv", &format!("{HEADER}{ours}"));
    repository.write("target/theirs.tsv", &format!("{HEADER}{theirs}"));

    repository.run("ci/nightly --merge target/theirs.tsv");

    let rows = repository.run("cut --fields=1,3 ci/passes.tsv");
    assert_eq!(rows, "check\tcommit\nedits\tours\nfails\ttheirs\n");
}

#[test]
fn a_file_that_is_no_table_is_not_merged() {
    let repository = Repository::new("no table");
    repository.write(
        "target/headless.tsv",
        "edits\tfull\ta\t2020-01-01T00:00Z\t1\n",
    );
    repository.write("target/cut.tsv", &format!("{HEADER}edits\tfull\n"));

    for file in ["headless", "cut", "missing"] {
        let merge = format!("! ci/nightly --merge target/{file}.tsv");
        repository.assert_refused(&merge, "nothing was merged");
    }
}

#[test]
fn stale_lists_checks_without_a_pass_first_and_then_the_oldest() {
    let repository = Repository::new("stale");
    repository.run(
        r#"pass() { printf '%s\t%s\t%s\t%s\t1\n' $1 $2 $3 $(date -u -d "$4 ago" +%FT%RZ); }
        {
            pass binary short aaa "5 hours"
            pass one-form full bbb "10 days"
            pass two-forms full ccc "20 days"
            pass two-forms short ddd "3 days"
        } >> ci/passes.tsv"#,
    );

    let listing = repository.run("ci/nightly --stale | tail --lines=+2 | tr --squeeze ' '");

    let expected = [
        "edits - - never never",
        "fails - - never never",
        "one-form full bbb 10 days 10 days",
        "two-forms short ddd 3 days 20 days",
        "binary short aaa 5 h never",
    ];
    assert_eq!(listing.lines().collect::<Vec<_>>(), expected);
}

#[test]
fn the_tests_of_the_short_form_of_e2e_exist() {
    let tree = tree::read();
    let lines = tree["ci/nightly"].lines();
    let tests: Vec<_> = lines.filter_map(|line| line.split_once(".py::")).collect();
    assert!(!tests.is_empty());

    for (file, test) in tests {
        let path = format!("ci/e2e/{}.py", file.trim_start_matches([' ', '"']));
        let function = test.split('[').next().unwrap_or(test);
        let definition = format!("def {function}(");
        let exists = tree
            .get(&path)
            .is_some_and(|text| text.contains(&definition));
        assert!(exists, "ci/nightly names {function}, which {path} lacks");
    }
}
