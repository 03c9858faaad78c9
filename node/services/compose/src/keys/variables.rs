//! Variables: `${NAME}` in values, the file `.env`, and `env_file`.

use super::{Report, local};
use crate::project::Entry;
use crate::yaml::{Node, Value};
use std::collections::BTreeMap;

/// Begins the note that lists them.
pub(super) const UNSET: &str = "these variables are not set, so they are empty";
/// Maximum size of all values that replace variables. Each line of a file can double a value.
pub(super) const EXPANSION_BYTES_MAX: usize = 16 << 20;
/// Maximum nesting of `${A:-${B}}`.
const DEPTH_MAX: usize = 16;

pub(super) type Variables = BTreeMap<String, String>;

/// Adds the variables of `.env` to those of the shell.
pub(super) fn load(report: &mut Report) {
    let mut found = of_project(".", report.project.env_files, report);
    found.append(&mut report.project.variables);
    report.project.variables = found;
}

/// The variables of the `given` files, or else those of `.env` in `dir`.
pub(super) fn of_project(dir: &str, given: &[String], report: &mut Report) -> Variables {
    let (mut found, mut files) = (Variables::new(), given.to_vec());
    let default = format!("{dir}/.env");
    // Python's virtual environments are often directories of this name.
    if given.is_empty() && !matches!(local::inspect(&default, report), Ok(Entry::Dir { .. })) {
        files.push(local::resolve(&default, report));
    }
    for file in files {
        let options = EnvFile {
            is_required: !given.is_empty(),
            is_raw: false,
            line: 0,
        };
        if let Err(why) = read(&file, options, &mut found, report) {
            report.errors.push(why);
        }
    }
    found
}

/// How a file of variables is read.
#[derive(Clone, Copy)]
struct EnvFile {
    is_required: bool,
    /// Whether quotes and dollar signs are part of the values.
    is_raw: bool,
    /// The line that names it.
    line: usize,
}

/// The variables of a service's `env_file`. Later files override earlier ones.
pub(super) fn env_files(path: &str, node: &Node, report: &mut Report) -> Variables {
    let mut found = Variables::new();
    for item in report.items(path, node) {
        let mut file = item.text().map(str::to_owned);
        let mut options = EnvFile {
            is_required: true,
            is_raw: false,
            line: item.line,
        };
        if file.is_none() {
            for (key, node, path) in report.fields(path, item) {
                match key.name.as_str() {
                    "path" => file = Some(report.text(&path, node)),
                    "required" => options.is_required = report.switch(&path, node),
                    "format" if node.text() == Some("raw") => options.is_raw = true,
                    _ => report.unknown(key, &path),
                }
            }
        }
        let file = file.ok_or_else(|| "`path` is required".to_owned());
        let file =
            file.map(|file| local::resolve(&local::rebased(&file, item.line, report), report));
        if let Err(why) = file.and_then(|file| read(&file, options, &mut found, report)) {
            report.error(item.line, path, &why);
        }
    }
    found
}

/// Replaces the variables in all values. Keys stay as they are.
pub(super) fn interpolate(node: &mut Node, report: &mut Report) {
    match &mut node.value {
        Value::List(items) => items.iter_mut().for_each(|item| interpolate(item, report)),
        Value::Map(fields) => fields
            .iter_mut()
            .for_each(|(_, node)| interpolate(node, report)),
        Value::Scalar { text, plain } if text.contains('$') => {
            let place = report.place(node.line);
            let own = &Variables::new();
            match (Expander {
                line: node.line,
                own,
                report,
            })
            .expand(text, 0)
            {
                Ok(expanded) => *text = expanded,
                Err(why) => report.errors.push(format!("{place}: {why}")),
            }
            *plain = false; // An empty result is a string, not a null.
        }
        Value::Scalar { .. } => {}
    }
}

/// Adds the lines `NAME=VALUE` of a file to `found`. An error never contains a value.
fn read(
    file: &str,
    options: EnvFile,
    found: &mut Variables,
    report: &mut Report,
) -> Result<(), String> {
    let bytes = match local::read(file, report)? {
        None if options.is_required => return Err(format!("{file} does not exist")),
        bytes => bytes.unwrap_or_default(),
    };
    let text = String::from_utf8(bytes).map_err(|_| format!("{file} is not text in UTF-8"))?;
    let mut lines = text.trim_start_matches('\u{feff}').lines().zip(1..);
    while let Some((line, number)) = lines.next() {
        let (line, place) = (line.trim_start(), format!("{file}:{number}"));
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let line = line.strip_prefix("export ").unwrap_or(line);
        let parts = line.split_once(['=', ':']);
        let name = parts.map_or(line, |(name, _)| name).trim();
        if name.is_empty() || name.contains(char::is_whitespace) {
            return Err(format!("{place}: write NAME=VALUE"));
        }
        let value = match parts {
            None => report.variable(name, options.line).cloned(),
            Some((_, rest)) if options.is_raw => Some(rest.to_owned()),
            Some((_, rest)) => {
                let mut expander = Expander {
                    line: options.line,
                    own: found,
                    report,
                };
                let value = unquote(rest, lines.by_ref().map(|(line, _)| line));
                let value = value.and_then(|value| expander.expand(&value, 0));
                Some(value.map_err(|why| format!("{place}: {why}"))?)
            }
        };
        found.extend(value.map(|value| (name.to_owned(), value)));
    }
    Ok(())
}

/// A value without its quotes and its comment, with `$$` for each literal dollar sign. A quoted
/// value may continue in the next lines.
fn unquote<'a>(first: &'a str, more: impl Iterator<Item = &'a str>) -> Result<String, String> {
    let Some(quote @ ('"' | '\'')) = first.trim_start().chars().next() else {
        let value = first.split_once(" #").map_or(first, |(value, _)| value);
        return Ok(value.trim().to_owned());
    };
    let mut value = String::new();
    for line in std::iter::once(&first.trim_start()[1..]).chain(more) {
        let mut letters = line.chars();
        while let Some(letter) = letters.next() {
            let rest = letters.as_str();
            match letter {
                _ if letter == quote => {
                    return match rest.trim_start().chars().next() {
                        None | Some('#') => Ok(value),
                        Some(_) => Err(format!("text after the closing {quote}")),
                    };
                }
                '\\' if rest.starts_with(quote) => value.extend(letters.next()),
                '\\' if quote == '"' => match letters.next() {
                    Some('n') => value.push('\n'),
                    Some('r') => value.push('\r'),
                    Some('t') => value.push('\t'),
                    Some('$') => value += "$$",
                    Some('\\') | None => value.push('\\'),
                    Some(other) => value.extend(['\\', other]),
                },
                '$' if quote == '\'' => value += "$$",
                _ => value.push(letter),
            }
        }
        value.push('\n');
    }
    Err(format!("missing closing {quote}"))
}

/// Replaces the variables in one value.
struct Expander<'a, 'p> {
    /// Tells the project whose variables are used.
    line: usize,
    /// Variables of earlier lines. Those of the project override them.
    own: &'a Variables,
    report: &'a mut Report<'p>,
}

impl Expander<'_, '_> {
    fn expand(&mut self, mut text: &str, depth: usize) -> Result<String, String> {
        if depth > DEPTH_MAX {
            return Err(format!("variables are nested more than {DEPTH_MAX} times"));
        }
        let mut result = String::new();
        while let Some((before, rest)) = text.split_once('$') {
            result += before;
            let (inner, after) = match rest.strip_prefix('{') {
                Some(rest) => split_at_brace(rest)?,
                None => split_name(rest),
            };
            if after.len() == rest.len() {
                result.push('$');
                text = rest.strip_prefix('$').unwrap_or(rest);
            } else {
                result += &self.value(inner, depth)?;
                text = after;
            }
        }
        Ok(result + text)
    }

    /// The value of `NAME`, `NAME:-DEFAULT`, `NAME:?ERROR` or `NAME:+OTHER`. Without the colon, an
    /// empty variable counts as set.
    fn value(&mut self, inner: &str, depth: usize) -> Result<String, String> {
        let (name, rest) = split_name(inner);
        let report = &mut *self.report;
        let value = report
            .variable(name, self.line)
            .or(self.own.get(name))
            .cloned();
        let left = report
            .expansion_bytes_left
            .checked_sub(value.as_ref().map_or(0, String::len));
        report.expansion_bytes_left = left.ok_or("the values of the variables are too long")?;
        let value = value.filter(|value| !value.is_empty() || !rest.starts_with(':'));
        let operation = rest.strip_prefix(':').unwrap_or(rest).split_at_checked(1);
        let invalid =
            "invalid variable: write ${NAME} or ${NAME:-DEFAULT}, or $$ for a dollar sign";
        match (operation, value) {
            _ if name.is_empty() => Err(invalid.to_owned()),
            (None, value) if rest.is_empty() => Ok(value.unwrap_or_else(|| {
                report.note_item(UNSET, name);
                report.unset_lines.insert(self.line);
                String::new()
            })),
            (Some(("-" | "?", _)), Some(value)) => Ok(value),
            (Some(("-", other)), None) | (Some(("+", other)), Some(_)) => {
                self.expand(other, depth + 1)
            }
            (Some(("+", _)), None) => Ok(String::new()),
            (Some(("?", _)), None) if report.project.is_outline => self.value(name, depth),
            (Some(("?", why)), None) => Err(format!(
                "variable {name} must be set in the shell or in .env: {why}"
            )),
            _ => Err(invalid.to_owned()),
        }
    }
}

/// Splits after the name of a variable, which may be empty.
fn split_name(text: &str) -> (&str, &str) {
    let end = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    if text.starts_with(|c: char| c.is_ascii_digit()) {
        ("", text)
    } else {
        text.split_at(end.unwrap_or(text.len()))
    }
}

/// Splits at the brace that closes one before `text`.
fn split_at_brace(text: &str) -> Result<(&str, &str), String> {
    let mut open = 0_usize;
    for (at, letter) in text.char_indices() {
        match letter {
            '{' => open += 1,
            '}' if open == 0 => return Ok((&text[..at], &text[at + 1..])),
            '}' => open -= 1,
            _ => {}
        }
    }
    Err("a variable has no closing }".to_owned())
}
