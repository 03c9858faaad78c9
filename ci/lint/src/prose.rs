//! Rule for prose: lines end at column 100.
//!
//! Applies to Markdown and to comments that have their own line. Tables, code blocks and lines
//! without a space, such as a long URL, cannot be wrapped and are exempt.

use crate::{Finding, numbered};
use std::path::Path;

/// Maximum length of a line, characters.
pub const CHARS_MAX: usize = 100;

/// Finds lines of prose that are too long.
pub fn long_lines(path: &str, text: &str) -> Vec<Finding> {
    let Some(marker) = comment_marker(path) else {
        return Vec::new();
    };
    let mut found = Vec::new();
    let mut in_code = false;
    for (line, content) in numbered(text) {
        if !content.trim_start().starts_with(marker) {
            in_code = false;
            continue;
        }
        let words = content.trim_start_matches(|character: char| " /!#-*".contains(character));
        if words.starts_with("```") {
            in_code = !in_code;
            continue;
        }
        let length = content.chars().count();
        let is_exempt = in_code || words.starts_with('|') || !words.contains(' ');
        if length > CHARS_MAX && !is_exempt {
            let what = format!("the line has {length} characters, the limit is {CHARS_MAX}");
            found.push(Finding::new(path, line, what));
        }
    }
    found
}

/// Start of a line of prose: empty in Markdown, `None` for files without prose.
fn comment_marker(path: &str) -> Option<&'static str> {
    let extension = Path::new(path)
        .extension()
        .and_then(|extension| extension.to_str());
    match extension {
        Some("md") => Some(""),
        Some("rs") => Some("//"),
        None | Some("toml" | "yml" | "sh" | "py" | "service") => Some("#"),
        Some(_) => None,
    }
}

/// Finds code blocks in doc comments that rustdoc would run: `ci/test` runs no doctests.
pub fn doctests(path: &str, text: &str) -> Vec<Finding> {
    let fences = numbered(text).filter_map(|(line, content)| {
        let content = content.trim_start();
        let words = content
            .strip_prefix("///")
            .or(content.strip_prefix("//!"))?;
        Some((line, words.trim().strip_prefix("```")?))
    });
    let opening = fences.step_by(2);
    let tests = opening.filter(|(_, language)| matches!(*language, "" | "rust"));
    let what = "no command runs doctests: write a unit test, or mark the block as `text`";
    tests
        .map(|(line, _)| Finding::new(path, line, what))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_doctest_is_found_but_not_a_block_of_text() {
        let found = doctests("a.rs", "//! ```text\n//! ```\n    /// ```\n    /// ```\n");
        assert_eq!(found.len(), 1);
    }

    /// The lines of all findings in `text`.
    fn lines(path: &str, text: &str) -> Vec<usize> {
        let found = long_lines(path, text);
        found.iter().map(|finding| finding.line).collect()
    }

    #[test]
    fn long_prose_is_found() {
        let long = "word ".repeat(20);
        assert_eq!(lines("a.md", &format!("{long}\n- {long}")), [2]);
        assert_eq!(
            lines("a.rs", &format!("//! {long}\nlet a = 1; // {long}")),
            [1]
        );
        assert_eq!(lines("ci/test", &format!("echo {long}\n  # {long}")), [2]);
        assert_eq!(lines("a.svg", &format!("# {long}")), [0; 0]);
    }

    #[test]
    fn tables_code_blocks_and_urls_are_exempt() {
        let long = "word ".repeat(21);
        let url = "x".repeat(CHARS_MAX);
        assert_eq!(
            lines("a.md", &format!("| {long} |\n- https://{url}")),
            [0; 0]
        );
        assert_eq!(lines("a.md", &format!("```sh\n{long}\n```\n{long}")), [4]);
        assert_eq!(
            lines("a.rs", &format!("/// ```\n/// {long}\n/// ```")),
            [0; 0]
        );
    }
}
