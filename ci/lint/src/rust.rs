//! Rules for one Rust file: module comment, forbidden code, length.

use crate::source::code_only;
use crate::{Finding, has_word, numbered};

/// Maximum length of a line of code, characters, without comments and literals. rustfmt breaks
/// lines at 100 where it can.
pub const CODE_CHARS_MAX: usize = 120;

/// Maximum length of a file without its module of tests, lines.
const FILE_LINES_MAX: usize = 750;

/// Crates that must not depend on the simulator.
const UNAWARE: [&str; 3] = ["node/", "workloads/", "scenarios/"];

/// Applies all rules for Rust files.
pub fn check(path: &str, text: &str) -> Vec<Finding> {
    let code = code_only(text);
    let mut found = Vec::new();
    found.extend(begins_with_doc(path, text));
    found.extend(selects_biased(path, &code));
    found.extend(knows_no_simulator(path, &code));
    found.extend(unfinished(path, text, &code));
    found.extend(skipped_tests(path, &code));
    found.extend(hash_collections(path, &code));
    found.extend(unbounded_queues(path, &code));
    found.extend(crate::names::banned(path, &code));
    found.extend(long_lines(path, text, &code));
    found.extend(long_file(path, text));
    found
}

/// A file must start with a module comment.
pub fn begins_with_doc(path: &str, text: &str) -> Option<Finding> {
    let what = "start with a `//!` comment: contents, invariants, what is left out";
    (!text.starts_with("//!")).then(|| Finding::new(path, 1, what))
}

/// `select!` must be biased. Otherwise it takes its order from a process-wide counter, and a
/// failing seed cannot be replayed.
pub fn selects_biased(path: &str, code: &str) -> Vec<Finding> {
    let mut found = Vec::new();
    for (at, name) in code.match_indices("select!") {
        let body = code[at + name.len()..].trim_start();
        let body = body.trim_start_matches(['{', '(', '[']).trim_start();
        if !body.starts_with("biased;") {
            let line = 1 + code[..at].matches('\n').count();
            found.push(Finding::new(
                path,
                line,
                "start `select!` with `biased;` and a comment on the order",
            ));
        }
    }
    found
}

/// The product runs unchanged in the simulator, so it must not test for it.
pub fn knows_no_simulator(path: &str, code: &str) -> Vec<Finding> {
    if !UNAWARE.iter().any(|start| path.starts_with(start)) {
        return Vec::new();
    }
    lines_with(
        path,
        code,
        &["madsim"],
        "code for the simulation belongs in `sim`",
    )
}

/// Finds marks of unfinished work, also in comments, and macros of unfinished code.
pub fn unfinished(path: &str, text: &str, code: &str) -> Vec<Finding> {
    let markers = [
        concat!("FIX", "ME"),
        concat!("TO", "DO"),
        concat!("XX", "X"),
    ];
    let macros = ["dbg!", "todo!", "unimplemented!"];
    let mut found = lines_with(path, text, &markers, "do it now, or create an issue");
    found.extend(lines_with(path, code, &macros, "no unfinished code"));
    found
}

/// Finds ignored tests.
pub fn skipped_tests(path: &str, code: &str) -> Vec<Finding> {
    let ignored = |line: &str| {
        let line: String = line.split_whitespace().collect();
        line.contains("#[ignore") || (line.contains("cfg_attr(") && has_word(&line, "ignore"))
    };
    let lines = numbered(code).filter(|(_, line)| ignored(line));
    lines
        .map(|(line, _)| Finding::new(path, line, "tests must not be ignored"))
        .collect()
}

/// Finds hash tables: their order differs from run to run.
pub fn hash_collections(path: &str, code: &str) -> Vec<Finding> {
    lines_with(
        path,
        code,
        &["HashMap", "HashSet"],
        "use BTreeMap or BTreeSet, whose order is the same in every run",
    )
}

/// Finds queues without a bound.
pub fn unbounded_queues(path: &str, code: &str) -> Vec<Finding> {
    let names = ["unbounded_channel", "unbounded", "UnboundedSender"];
    lines_with(path, code, &names, "every queue needs a bound")
}

/// Finds lines of code that are too long. Literals do not count: rustfmt cannot break them.
pub fn long_lines(path: &str, text: &str, code: &str) -> Vec<Finding> {
    let mut found = Vec::new();
    for ((line, whole), code) in numbered(text).zip(code.lines()) {
        let length = code_length(whole, code);
        if length > CODE_CHARS_MAX {
            found.push(Finding::new(
                path,
                line,
                format!("the line has {length} characters, the limit is {CODE_CHARS_MAX}"),
            ));
        }
    }
    found
}

/// Length of a line without comments and literals.
fn code_length(whole: &str, code: &str) -> usize {
    whole
        .chars()
        .zip(code.chars())
        .filter(|(before, after)| before == after)
        .count()
}

/// A file that is too long probably has two topics.
pub fn long_file(path: &str, text: &str) -> Option<Finding> {
    let tests = text.find("\n#[cfg(test)]\nmod tests {");
    let lines = text[..tests.unwrap_or(text.len())].lines().count();
    let what = format!(
        "the file has {lines} lines besides its tests, the limit is {FILE_LINES_MAX}: find the second noun"
    );
    (lines > FILE_LINES_MAX).then(|| Finding::new(path, 0, what))
}

/// Finds all lines that contain one of `words`.
fn lines_with(path: &str, text: &str, words: &[&str], what: &str) -> Vec<Finding> {
    let mut found = Vec::new();
    for (line, content) in numbered(text) {
        for word in words.iter().filter(|word| has_word(content, word)) {
            found.push(Finding::new(path, line, format!("`{word}`: {what}")));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lines of all findings in `text`.
    fn lines(path: &str, text: &str) -> Vec<usize> {
        check(path, text)
            .iter()
            .map(|finding| finding.line)
            .collect()
    }

    #[test]
    fn correct_file_passes() {
        let text =
            "//! Doc.\nfn f() { tokio::select! {\n    biased; // why\n    _ = a => {}\n} }\n";
        assert_eq!(lines("node/replication/wal/src/a.rs", text), [0; 0]);
    }

    #[test]
    fn missing_module_comment_is_found() {
        assert_eq!(lines("a.rs", "use a;\n//! late\n"), [1]);
    }

    #[test]
    fn unbiased_select_is_found_with_any_bracket() {
        assert_eq!(lines("a.rs", "//! d\nselect! { a = b => {} }"), [2]);
        assert_eq!(lines("a.rs", "//! d\n\nselect!(a, b)"), [3]);
        assert_eq!(lines("a.rs", "//! select! { a }\n"), [0; 0]);
    }

    #[test]
    fn test_for_the_simulator_is_found() {
        let text = "//! cfg(madsim)\n#[cfg(madsim)]\nfn f() {}";
        assert_eq!(lines("node/replication/wal/src/a.rs", text), [2]);
        assert_eq!(lines("scenarios/src/a.rs", text), [2]);
        assert_eq!(lines("sim/src/a.rs", text), [0; 0]);
    }

    #[test]
    fn unfinished_work_is_found_in_comments_and_code() {
        for mark in [
            concat!("FIX", "ME"),
            concat!("TO", "DO"),
            concat!("XX", "X"),
        ] {
            assert_eq!(lines("a.rs", &format!("//! d\n// {mark}: later")), [2]);
        }
        assert_eq!(lines("a.rs", "//! d\nfn f() { todo!() }"), [2]);
        assert_eq!(lines("a.rs", "//! d\nlet a = dbg!(b);"), [2]);
        assert_eq!(lines("a.rs", "//! d\nunimplemented!(\"a\")"), [2]);
    }

    #[test]
    fn ignored_test_is_found() {
        assert_eq!(
            lines(
                "a.rs",
                "//! d\n#[ignore]\n#[ignore = \"slow\"]\n#[ ignore ]"
            ),
            [2, 3, 4]
        );
        assert_eq!(lines("a.rs", "//! d\n#[cfg_attr(unix, ignore)]"), [2]);
    }

    #[test]
    fn hash_tables_and_unbounded_queues_are_found() {
        assert_eq!(lines("a.rs", "//! d\nuse std::collections::HashMap;"), [2]);
        assert_eq!(lines("a.rs", "//! d\nlet a: HashSet<u8>;"), [2]);
        assert_eq!(lines("a.rs", "//! d\nmpsc::unbounded_channel();"), [2]);
    }

    #[test]
    fn long_lines_and_long_files_are_found() {
        let code = "x".repeat(CODE_CHARS_MAX + 1);
        assert_eq!(
            lines("a.rs", &format!("//! d\n{code}\n// {code}\n\"{code}\"\n")),
            [2]
        );
        let many = format!("//! d\n{}", "\n".repeat(FILE_LINES_MAX));
        assert_eq!(lines("a.rs", &many), [0]);
        let tests = format!("//! d\n#[cfg(test)]\nmod tests {{{many}}}");
        assert_eq!(lines("a.rs", &tests), [0; 0]);
    }
}
