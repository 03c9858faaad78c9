//! Parts of sentences, of bounded length.

use std::fmt::Display;

/// Most names in a sentence.
const NAMED_MAX: usize = 8;
/// Longest reason of the scheduler, characters.
const REASON_CHARS_MAX: usize = 400;

/// `a, b and c`.
pub(crate) fn all(names: impl IntoIterator<Item = impl Display>) -> String {
    list(names, "and")
}

/// `a, b or c`.
pub(crate) fn any(names: impl IntoIterator<Item = impl Display>) -> String {
    list(names, "or")
}

fn list(names: impl IntoIterator<Item = impl Display>, joint: &str) -> String {
    let mut names = names.into_iter().fuse();
    let mut named = Vec::from_iter(names.by_ref().take(NAMED_MAX).map(|name| name.to_string()));
    let last = match names.count() {
        0 => named.pop().unwrap_or_default(),
        more => format!("{more} more"),
    };
    if named.is_empty() {
        last
    } else {
        format!("{} {joint} {last}", named.join(", "))
    }
}

/// `1 task`, `2 tasks`.
pub(crate) fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

pub(crate) fn shortened(reason: &str) -> String {
    match reason.char_indices().nth(REASON_CHARS_MAX) {
        Some((end, _)) => format!("{}...", &reason[..end]),
        None => reason.to_owned(),
    }
}

/// `LABEL: a, b and c.`; none without names.
pub(crate) fn note(label: &str, names: impl IntoIterator<Item = impl Display>) -> Option<String> {
    let names = all(names);
    (!names.is_empty()).then(|| format!("{label}: {names}."))
}
