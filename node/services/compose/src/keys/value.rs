//! Strings, lists and maps in the notations of Compose.

use super::Report;
use crate::yaml::{Node, Value};
use std::collections::BTreeMap;

/// The words of a command: a list, or a line that is split like a shell does.
pub(super) fn command(path: &str, node: &Node, report: &mut Report) -> Vec<String> {
    match &node.value {
        Value::List(items) => items.iter().map(|item| report.text(path, item)).collect(),
        _ if node.is_null() => Vec::new(),
        _ => report.parsed(path, node, words).unwrap_or_default(),
    }
}

/// Splits a line at unquoted white space.
fn words(line: &str) -> Result<Vec<String>, String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut letters = line.chars();
    while let Some(letter) = letters.next() {
        match letter {
            ' ' | '\t' | '\n' => words.extend(word.take()),
            '\'' => quoted(&mut letters, '\'', word.get_or_insert_default())?,
            '"' => quoted(&mut letters, '"', word.get_or_insert_default())?,
            '\\' => word.get_or_insert_default().extend(letters.next()),
            other => word.get_or_insert_default().push(other),
        }
    }
    words.extend(word);
    Ok(words)
}

/// Reads up to the closing `quote`.
fn quoted(letters: &mut std::str::Chars<'_>, quote: char, word: &mut String) -> Result<(), String> {
    while let Some(letter) = letters.next() {
        match letter {
            letter if letter == quote => return Ok(()),
            '\\' if quote == '"' => match letters.next() {
                Some(letter @ ('"' | '\\' | '$' | '`')) => word.push(letter),
                Some(letter) => word.extend(['\\', letter]),
                None => break,
            },
            letter => word.push(letter),
        }
    }
    Err(format!("missing closing {quote}"))
}

/// A map of strings, or a list of `KEY=VALUE`. A key without a value has an empty one.
pub(super) fn pairs(path: &str, node: &Node, report: &mut Report) -> BTreeMap<String, String> {
    let given = entries(path, node, report).into_iter();
    given
        .map(|(key, value, _)| (key, value.unwrap_or_default()))
        .collect()
}

/// As [`pairs`], but a key without a value has that of the variable with its name.
pub(super) fn environment(
    path: &str,
    node: &Node,
    report: &mut Report,
) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    for (key, value, line) in entries(path, node, report) {
        match value.or_else(|| report.project.variables.get(&key).cloned()) {
            Some(value) => drop(found.insert(key, value)),
            None => report.note(
                line,
                path,
                &format!("variable {key} is not set, and left out"),
            ),
        }
    }
    found
}

/// Keys with their values and lines.
fn entries(path: &str, node: &Node, report: &mut Report) -> Vec<(String, Option<String>, usize)> {
    let mut given = Vec::new();
    if let Value::List(items) = &node.value {
        for item in items {
            let text = report.text(path, item);
            let (key, value) = match text.split_once('=') {
                Some((key, value)) => (key.to_owned(), Some(value.to_owned())),
                None => (text, None),
            };
            given.push((key, value, item.line));
        }
    } else {
        for (key, node, path) in report.fields(path, node) {
            let value = (!node.is_null()).then(|| report.text(&path, node));
            given.push((key.name.clone(), value, node.line));
        }
    }
    given
}
