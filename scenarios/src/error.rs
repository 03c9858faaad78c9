//! Errors of a scenario file: what is wrong, line and column, and the nearest valid name.
//!
//! The TOML reader reports the position and the valid names, but not which of them was meant.
//! Inside a tagged value (`do = { kind = ... }`) it only reports the position of the whole value,
//! so the wrong word is searched for within that value.

use std::fmt;
use std::ops::Range;

/// Part of the message that serde writes for an unknown name. [`Error::from_toml`] parses it, and
/// the readers of this crate write the same text.
const EXPECTED: &str = ", expected one of ";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    /// What is wrong, and what would be valid.
    pub message: String,
    /// Line and column, both from 1, if the error has a single position.
    pub position: Option<(usize, usize)>,
}

impl fmt::Display for Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some((line, column)) = self.position {
            write!(out, "line {line}, column {column}: ")?;
        }
        out.write_str(&self.message)
    }
}

impl std::error::Error for Error {}

impl Error {
    /// An error without a position.
    pub(crate) fn whole(message: String) -> Self {
        Error {
            message,
            position: None,
        }
    }

    /// Converts an error of the TOML reader.
    pub(crate) fn from_toml(error: &toml::de::Error, text: &str) -> Self {
        let message = error.message();
        let span = error.span().unwrap_or(0..text.len());
        let Some((what, word, known)) = wrong_name(message) else {
            return Error {
                message: message.to_owned(),
                position: Some(place(text, span.start)),
            };
        };
        let known: Vec<&str> = known.iter().map(String::as_str).collect();
        Error {
            message: unknown(what, word, &known),
            position: Some(place(
                text,
                find(text, span.clone(), word).unwrap_or(span.start),
            )),
        }
    }

    /// Reports that `word` in `text` is no valid `what`; `known` are the valid names.
    pub fn unknown_name(text: &str, what: &str, word: &str, known: &[&str]) -> Self {
        Error {
            message: unknown(what, word, known),
            position: find(text, 0..text.len(), word).map(|at| place(text, at)),
        }
    }
}

/// Builds serde's message for an unknown `word`, for types with their own reader.
pub(crate) fn unknown_variant(word: &str, known: &[&str]) -> String {
    let known: Vec<String> = known.iter().map(|name| format!("`{name}`")).collect();
    format!("unknown variant `{word}`{EXPECTED}{}", known.join(", "))
}

/// Parses kind, word and known names from serde's message.
fn wrong_name(message: &str) -> Option<(&'static str, &str, Vec<String>)> {
    let (what, rest) = match message.strip_prefix("unknown field `") {
        Some(rest) => ("key", rest),
        None => ("value", message.strip_prefix("unknown variant `")?),
    };
    let (word, rest) = rest.split_once('`')?;
    let known = rest.split('`').skip(1).step_by(2).map(str::to_owned);
    Some((what, word, known.collect()))
}

/// "unknown key `x`: did you mean `y`? Valid keys: ...".
fn unknown(what: &str, word: &str, known: &[&str]) -> String {
    let meant = match nearest(word, known) {
        Some(name) => format!("did you mean `{name}`? "),
        None => String::new(),
    };
    format!(
        "unknown {what} `{word}`: {meant}Valid {what}s: {}",
        known.join(", ")
    )
}

/// Returns the known name that is closest to `word`, if at most one letter in three differs.
fn nearest<'a>(word: &str, known: &[&'a str]) -> Option<&'a str> {
    let distances = known
        .iter()
        .map(|name| (strsim::osa_distance(name, word), *name));
    let (distance, name) = distances.min()?;
    (distance <= (word.chars().count() / 3).max(1)).then_some(name)
}

/// Finds `word` as a whole word within `span`, outside of comments.
fn find(text: &str, span: Range<usize>, word: &str) -> Option<usize> {
    let part = text.get(span.clone())?;
    let is_part =
        |character: char| character.is_alphanumeric() || character == '_' || character == '-';
    let stands_alone = |at: &usize| {
        let before = part[..*at].chars().next_back().is_some_and(is_part);
        let after = part[at + word.len()..].chars().next().is_some_and(is_part);
        let line = part[..*at].rsplit('\n').next().unwrap_or_default();
        !before && !after && !line.trim_start().starts_with('#')
    };
    let mut places = part.match_indices(word).map(|(at, _)| at);
    places.find(stands_alone).map(|at| span.start + at)
}

/// Converts a byte offset to line and column.
fn place(text: &str, at: usize) -> (usize, usize) {
    let before = text.get(..at).unwrap_or(text);
    let column = before
        .rsplit('\n')
        .next()
        .unwrap_or_default()
        .chars()
        .count();
    (before.matches('\n').count() + 1, column + 1)
}

#[cfg(test)]
mod tests {
    use crate::Scenario;

    fn error_of(text: &str) -> String {
        Scenario::parse(text).unwrap_err().to_string()
    }

    #[test]
    fn misspelt_key_is_reported_with_position_and_suggestion() {
        let error = error_of("name = \"a\"\n[cluster]\nnodes = [3]\nprofils = [\"lan\"]\n");
        let right =
            "line 4, column 1: unknown key `profils`: did you mean `profiles`? Valid keys: nodes, ";
        assert!(error.starts_with(right), "{error}");
    }

    #[test]
    fn misspelt_value_in_a_step_is_reported_with_position() {
        let step = |what: &str| format!("# leeder\n[[step]]\nat_s = 1\ndo = {{ {what} }}\n");
        for (what, right) in [
            (
                "kind = \"pause\", who = \"leeder\", for_s = 1",
                "line 4, column 31: unknown value `leeder`: did you mean `leader`?",
            ),
            (
                "kind = \"pause\", who = \"leader\", fors = 1",
                "line 4, column 40: unknown key `fors`: did you mean `for_s`?",
            ),
            (
                "kind = \"cras\", who = \"leader\"",
                "line 4, column 16: unknown value `cras`: did you mean `crash`?",
            ),
        ] {
            let error = error_of(&step(what));
            assert!(error.starts_with(right), "{error}");
        }
    }

    #[test]
    fn other_errors_have_a_position() {
        let error = error_of("[cluster]\nduration_s = \"long\"\n");
        assert_eq!(
            error,
            "line 2, column 14: expected a number, or two: [from, to]"
        );
        assert!(error_of("name = \n").starts_with("line 1, column 8: "));
    }
}
