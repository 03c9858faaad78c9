//! Checks of this repository that neither the compiler nor clippy can do.
//!
//! A rule is a small pure function from text to [`Finding`]s. Each has a test that shows that it
//! finds a violation, because a check that cannot fail is useless. Reading order: [`source`], Rust
//! code without comments and strings; [`rust`], rules for one Rust file; [`text`], rules for any
//! file; [`prose`], the length of lines in comments and Markdown; [`docs`], links and the glossary;
//! [`names`], banned identifiers; [`manifest`], the workspace's dependencies; [`areas`], those
//! within `node`; [`messages`], the types that a release stores and sends; [`levels`], the feature
//! levels of new commands and fields; [`tree`], the files of the repository.
//!
//! `tests/tidy.rs` applies the rules to this repository.

pub mod areas;
pub mod docs;
pub mod levels;
pub mod manifest;
pub mod messages;
pub mod names;
pub mod prose;
pub mod rust;
pub mod source;
pub mod text;
pub mod tree;

use std::fmt;

/// A violation of a rule, and its place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// Path relative to the repository.
    pub path: String,
    /// Line, from 1; 0 for the whole file.
    pub line: usize,
    /// The problem and what to do, in one sentence.
    pub what: String,
}

impl Finding {
    pub fn new(path: &str, line: usize, what: impl Into<String>) -> Self {
        Finding {
            path: path.to_owned(),
            line,
            what: what.into(),
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}:{}: {}", self.path, self.line, self.what)
    }
}

/// Panics with all findings, one per line. Tests end with this.
pub fn assert_none(findings: &[Finding]) {
    let lines: Vec<String> = findings.iter().map(Finding::to_string).collect();
    assert!(
        findings.is_empty(),
        "{} findings:\n{}",
        lines.len(),
        lines.join("\n")
    );
}

/// The lines of `text` with their numbers, from 1.
fn numbered(text: &str) -> impl Iterator<Item = (usize, &str)> {
    text.lines()
        .enumerate()
        .map(|(index, line)| (index + 1, line))
}

/// Whether `line` contains `word` as a whole word (letters, digits and underscores).
fn has_word(line: &str, word: &str) -> bool {
    line.match_indices(word).any(|(at, _)| {
        let (before, after) = (&line[..at], &line[at + word.len()..]);
        !before.ends_with(is_part_of_word) && !after.starts_with(is_part_of_word)
    })
}

fn is_part_of_word(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_words_match() {
        assert!(has_word("a word.", "word"));
        assert!(!has_word("swords", "word"));
        assert!(!has_word("word_s", "word"));
    }

    #[test]
    #[should_panic(expected = "a.rs:3: wrong")]
    fn finding_fails_the_test_with_its_place() {
        assert_none(&[Finding::new("a.rs", 3, "wrong")]);
    }
}
