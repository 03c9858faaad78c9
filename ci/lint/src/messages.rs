//! Types that are stored or sent keep the fields of each release.
//!
//! Their Rust definitions are the only schema. [`all`] lists them, and
//! `ci/packaging/record-release` saves that list. A line is `CRATE TYPE | MEMBER`, where the member
//! is a field or variant with its attributes for serde and prost. The scanner relies on the layout
//! of rustfmt. It does not expand macros, and does not see codecs that are written by hand.

use crate::tree::Tree;
use crate::{Finding, has_word, numbered};
use std::collections::BTreeSet;

/// Words in the attributes of a type that is decoded.
const DECODED: [&str; 5] = ["Deserialize", "Message", "Oneof", "Enumeration", "repr"];
/// Crates whose formats are defined by other projects.
const FOREIGN: [&str; 5] = ["compose", "etcd", "etcd-protocol", "kafka", "registry"];

/// The lines for all decoded types of the product.
pub fn all(tree: &Tree) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for (path, text) in tree {
        let Some((folder, file)) = path.split_once("/src/") else {
            continue;
        };
        let name = folder.rsplit('/').next().unwrap_or(folder);
        let is_product = folder.starts_with("node/") || folder == "src-bin";
        if is_product
            && file.ends_with(".rs")
            && !file.contains("tests")
            && !FOREIGN.contains(&name)
        {
            found.extend(of_file(name, text));
        }
    }
    found
}

/// Finds what a release has written and `current` cannot read. `released` is the list at `path`.
pub fn check(path: &str, released: &str, current: &BTreeSet<String>) -> Vec<Finding> {
    let mut found = Vec::new();
    for (number, line) in numbered(released).filter(|(_, line)| !current.contains(*line)) {
        let what = format!("`{line}` has changed: see docs/internals/formats/README.md");
        found.push(Finding::new(path, number, what));
    }
    let released: BTreeSet<&str> = released.lines().collect();
    let members = released.iter().filter_map(|line| line.split_once(" | "));
    let mut strict: BTreeSet<&str> = members.clone().map(|(owner, _)| owner).collect();
    for (owner, member) in members {
        if member.starts_with("self") && has_word(member, "default") {
            strict.remove(owner);
        }
    }
    for line in current.iter().filter(|line| !released.contains(&line[..])) {
        if let Some((owner, member)) = line.split_once(" | ")
            && strict.contains(owner)
            && is_required(member)
        {
            let what = format!("`{line}` is new, and needs a default: this release omits it");
            found.push(Finding::new(path, 0, what));
        }
    }
    found
}

/// Whether a member is a field without which serde refuses the input.
fn is_required(member: &str) -> bool {
    let is_field = member.starts_with(char::is_lowercase) && member.contains(": ");
    let is_optional = member.contains(": Option<") || has_word(member, "default");
    is_field && !is_optional && !member.contains("prost(")
}

pub(crate) fn of_file(crate_name: &str, text: &str) -> Vec<String> {
    let text = text.split("\n#[cfg(test)]\nmod tests {").next();
    let text = text.unwrap_or_default();
    let lines = text.lines();
    let lines = lines.map(|line| line.split("//").next().unwrap_or(line).trim());
    let mut lines = lines.filter(|line| !line.is_empty());
    // The type, and the variant, whose braces are open.
    let mut owners: Vec<String> = Vec::new();
    let (mut found, mut attributes) = (Vec::new(), Vec::new());
    while let Some(line) = lines.next() {
        if let Some(start) = line.strip_prefix("#[") {
            let mut attribute = start.to_owned();
            while !attribute.contains(']') {
                attribute.push_str(if attribute.ends_with(',') { " " } else { "" });
                attribute.push_str(lines.next().unwrap_or("]"));
            }
            attributes.push(attribute);
            continue;
        }
        let attributes = std::mem::take(&mut attributes);
        let item = without_visibility(line).trim_end_matches([',', ';', '{', '}', ' ']);
        let (name, member) = if owners.is_empty() {
            let declared = item.strip_prefix("struct ").or(item.strip_prefix("enum "));
            let Some(declared) = declared else {
                continue;
            };
            let end = declared.find(['(', '<', ' ']).unwrap_or(declared.len());
            if !is_decoded(&declared[..end], &attributes, text) {
                continue;
            }
            (&declared[..end], format!("self{}", &declared[end..]))
        } else if line.starts_with('}') {
            owners.pop();
            continue;
        } else {
            (item, item.to_owned())
        };
        let owner = match &owners[..] {
            [] => name.to_owned(),
            open => open.join("::"),
        };
        let encoding = encoding(&attributes);
        if let Some((variant, fields)) = member.split_once(" { ") {
            found.push(format!("{crate_name} {owner} | {variant}{encoding}"));
            let fields = fields.split(", ");
            found.extend(fields.map(|field| format!("{crate_name} {owner}::{variant} | {field}")));
        } else if !encoding.contains("serde(skip)") {
            found.push(format!("{crate_name} {owner} | {member}{encoding}"));
        }
        if line.ends_with('{') {
            owners.push(name.to_owned());
        }
    }
    found.retain(|line| !line.contains('$'));
    found
}

/// A type with a handwritten parser counts if it derives `Serialize`: its fields are its format.
fn is_decoded(name: &str, attributes: &[String], file: &str) -> bool {
    let has = |word: &&str| attributes.iter().any(|text| has_word(text, word));
    DECODED.iter().any(has)
        || has(&"Serialize") && file.contains(&format!("Deserialize<'de> for {name} {{"))
}

fn without_visibility(line: &str) -> &str {
    match line.split_once(' ') {
        Some((word, rest)) if word == "pub" || word.starts_with("pub(") => rest,
        _ => line,
    }
}

/// The attributes for serde and prost, each after a space.
fn encoding(attributes: &[String]) -> String {
    let mut text = String::new();
    for attribute in attributes {
        if attribute.starts_with("prost(oneof") {
            // Its list of tags may grow. Each variant has its own line.
            text.push_str(" prost(oneof)");
        } else if attribute.starts_with("serde(") || attribute.starts_with("prost(") {
            text.push(' ');
            text.push_str(attribute.trim_end_matches(']'));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = r#"
        #[derive(Message)]
        pub struct Vote {
            /// A comment.
            #[prost(uint64, tag = "1")]
            pub term: u64,
        }
        #[derive(Deserialize)]
        #[serde(rename_all = "snake_case")]
        enum Command {
            Scale { to: u32 },
        }
        struct Local {
            cache: u8,
        }"#;

    fn findings_after(old: &str, new: &str) -> usize {
        assert!(SOURCE.contains(old));
        let current = of_file("a", &SOURCE.replace(old, new));
        let released = of_file("a", SOURCE).join("\n");
        check("list", &released, &current.into_iter().collect()).len()
    }

    #[test]
    fn incompatible_changes_are_found() {
        assert_eq!(findings_after("\"1\"", "\"2\""), 1);
        assert_eq!(findings_after("snake_case", "lowercase"), 1);
        assert_eq!(findings_after("Scale", "Resize"), 2);
        assert_eq!(findings_after("to: u32", "to: u32, by: u8"), 1);
    }

    #[test]
    fn additions_and_other_layouts_pass() {
        let with_default = "{\nto: u32,\n#[serde(\ndefault\n)]\nby: u8,\n}";
        assert_eq!(findings_after("{ to: u32 }", with_default), 0);
        assert_eq!(findings_after("Scale", "Stop { id: u8 },\nScale"), 0);
        assert_eq!(findings_after("pub term", "pub(crate) term"), 0);
        assert_eq!(findings_after("cache", "other"), 0);
    }
}
