//! Rule for names: identifiers that were replaced by the field's standard terms must not return.
//!
//! Only whole identifiers count. Comments and strings may use these words as ordinary English.

use crate::{Finding, is_part_of_word, numbered};

/// Banned identifiers, and what to write instead.
const BANNED: &[(&str, &str)] = &[
    ("Fate", "`Outcome`"),
    ("Hasty", "`Pruned`"),
    ("Home", "`Dir`"),
    ("Life", "the name of the thing"),
    ("PATIENCE", "`WAIT_TIMEOUT`"),
    ("Place", "`Location`, `Position` or `TopicPartition`"),
    ("Rights", "`Permissions`"),
    ("Wishes", "`Needs`"),
    ("baton", "`token`"),
    ("batons", "`tokens`"),
    ("dealt", "`scheduled`"),
    ("fate", "`outcome`"),
    ("ground", "`injector`"),
    ("harbour", "`cluster`"),
    ("hasty", "`pruned`"),
    ("hurt", "`corrupt`"),
    ("lives", "`incarnations` or `is_alive`"),
    ("marks", "`events` or `entries`"),
    ("mood", "`mode`"),
    ("news", "`event` or `has_changed`"),
    ("overseer", "`observer`"),
    ("patience", "`timeout`"),
    ("rights", "`permissions`"),
    ("rubbish", "`garbage`"),
    ("said", "`message` or `output`"),
    ("says", "`message` or `expected`"),
    ("seat", "`quota`"),
    ("shelf", "`dir` or `registry`"),
    ("shipped", "`defaults`"),
    ("told", "`answer`, `message` or `reported`"),
    ("wish", "`request`"),
    ("wishes", "`needs`"),
    ("wreck", "`corrupt`"),
    ("wrongs", "`violations`"),
    ("yard", "`worker`"),
];

/// Finds banned identifiers in `code`, which has no comments and literals.
pub fn banned(path: &str, code: &str) -> Vec<Finding> {
    let mut found = Vec::new();
    for (line, content) in numbered(code) {
        let names = content.split(|character: char| !is_part_of_word(character));
        for name in names.filter(|name| !name.is_empty()) {
            if let Ok(index) = BANNED.binary_search_by_key(&name, |entry| entry.0) {
                let what = format!("rename `{name}`, for example to {}", BANNED[index].1);
                found.push(Finding::new(path, line, what));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_banned_identifier_is_found() {
        for (name, _) in BANNED {
            let found = crate::rust::check("a.rs", &format!("//! d\nlet a = b.{name}();\n"));
            let lines: Vec<usize> = found.iter().map(|finding| finding.line).collect();
            assert_eq!(lines, [2], "{name}: is the list sorted?");
        }
    }

    #[test]
    fn comments_strings_and_longer_names_pass() {
        let text = "//! told\nlet background = \"told\"; // yard\nlet is_placed = Placement;\n";
        assert!(crate::rust::check("a.rs", text).is_empty());
    }
}
