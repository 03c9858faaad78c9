//! Strings, lists and maps in the notations of Compose.

use super::Report;
use crate::yaml::{Node, Value};
use std::collections::BTreeMap;

/// The words of a command: a list, or a line that is split like a shell does.
pub(super) fn command(path: &str, node: &Node, report: &mut Report) -> Vec<String> {
    match &node.value {
        Value::List(items) => items.iter().map(|item| report.text(path, item)).collect(),
        _ if node.is_null() => Vec::new(),
        _ => {
            let (words, operator) = report.parsed(path, node, words).unwrap_or_default();
            if let Some(operator) = operator {
                let why =
                    format!("ends before `{operator}`, as in Compose: for a shell, use `sh -c`");
                report.note(node.line, path, &why);
            }
            words
        }
    }
}

/// Splits a line at unquoted white space, up to an operator of the shell, which is also returned.
fn words(line: &str) -> Result<(Vec<String>, Option<char>), String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut letters = line.chars();
    while let Some(letter) = letters.next() {
        match letter {
            ' ' | '\t' | '\n' => words.extend(word.take()),
            '\'' => quoted(&mut letters, '\'', word.get_or_insert_default())?,
            '"' => quoted(&mut letters, '"', word.get_or_insert_default())?,
            '\\' => word
                .get_or_insert_default()
                .extend(letters.next().map(escaped)),
            ';' | '&' | '|' | '<' | '>' if word.is_none() => return Ok((words, Some(letter))),
            other => word.get_or_insert_default().push(other),
        }
    }
    words.extend(word);
    Ok((words, None))
}

/// What a letter means after a backslash.
fn escaped(letter: char) -> char {
    match letter {
        'n' => '\n',
        't' => '\t',
        other => other,
    }
}

/// Reads up to the closing `quote`.
fn quoted(letters: &mut std::str::Chars<'_>, quote: char, word: &mut String) -> Result<(), String> {
    while let Some(letter) = letters.next() {
        match letter {
            letter if letter == quote => return Ok(()),
            '\\' if quote == '"' => word.extend(letters.next().map(escaped)),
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

/// Sets variables. A key without a value has that of the variable with its name, or is unset.
pub(super) fn environment(
    path: &str,
    node: &Node,
    to: &mut BTreeMap<String, String>,
    report: &mut Report,
) {
    for (key, value, line) in entries(path, node, report) {
        let value = value.or_else(|| report.variable(&key, line).cloned());
        if report.project.is_outline && (value.is_none() || report.unset_lines.contains(&line)) {
            super::outline::note_unset(path, &key, value.as_deref().unwrap_or_default(), report);
        }
        match value {
            Some(value) => to.insert(key, value),
            None => to.remove(&key),
        };
    }
}

/// An unquoted boolean or number as Compose prints it: `true` for `True`, and `1.1` for `1.10`.
fn printed(node: &Node) -> Option<String> {
    let Value::Scalar { text, plain: true } = &node.value else {
        return None;
    };
    if !text.starts_with(|c: char| c.is_ascii_digit() || "+-.".contains(c)) {
        return node.switch().map(|switch| switch.to_string());
    }
    let text = text.replace('_', "");
    let mut notations = [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8)].into_iter();
    let other_base = notations.find_map(|(prefix, base)| {
        let digits = text
            .strip_prefix(prefix)
            .filter(|rest| !rest.starts_with(['+', '-']))?;
        i64::from_str_radix(digits, base).ok()
    });
    if let Some(number) = other_base.or(text.parse().ok()) {
        return Some(number.to_string());
    }
    // Compose prints other fractions with an exponent. They stay as they are written.
    let number = text.parse::<f64>().ok()?;
    (number == 0.0 || (1e-4..1e6).contains(&number.abs())).then(|| number.to_string())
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
            given.push((key.name.clone(), printed(node).or(value), node.line));
        }
    }
    given
}
