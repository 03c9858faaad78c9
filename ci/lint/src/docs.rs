//! Rules for documents: links lead to a file and a heading, the book has every page, named
//! documents exist, and the glossary is sorted and has no duplicates.

use crate::tree::Tree;
use crate::{Finding, is_part_of_word, numbered};
use std::collections::BTreeSet;

/// The folder from which `ci/lint/book` builds the book.
const BOOK: &str = "docs/";

/// The book's table of contents. mdBook leaves out a page that is not in it.
const SUMMARY: &str = "docs/SUMMARY.md";

/// Finds links in a Markdown file to missing files or headings of this repository.
///
/// The book and the packages have only the files of `docs`, and no pages for folders. So a page
/// there names other files without a link.
pub fn broken_links(
    path: &str,
    text: &str,
    tree: &Tree,
    is_file: impl Fn(&str) -> bool,
) -> Vec<Finding> {
    let mut found = Vec::new();
    for (line, content) in prose_lines(text) {
        for target in targets(content).filter(|target| is_local(target)) {
            let (file, anchor) = match target.split_once('#') {
                Some(("", anchor)) => (path.to_owned(), Some(anchor)),
                Some((file, anchor)) => (resolve(path, file), Some(anchor)),
                None => (resolve(path, target), None),
            };
            let what = if !is_file(&file) {
                format!("the link target {file} is not a file")
            } else if path.starts_with(BOOK) && !file.starts_with(BOOK) {
                format!("{file} is not in the book: name it without a link")
            } else if let Some(anchor) = anchor
                && let Some(page) = tree.get(&file)
                && !anchors(page).contains(anchor)
            {
                format!("{file} has no heading for #{anchor}")
            } else {
                continue;
            };
            found.push(Finding::new(path, line, what));
        }
    }
    found
}

/// Finds pages in `docs` that the book's table of contents does not list.
pub fn unlisted_pages(tree: &Tree) -> Vec<Finding> {
    let summary = tree.get(SUMMARY).map_or("", String::as_str);
    let listed: BTreeSet<String> = targets(summary)
        .map(|target| resolve(SUMMARY, target))
        .collect();
    tree.keys()
        .filter(|path| path.starts_with(BOOK) && path.ends_with(".md"))
        .filter(|path| *path != SUMMARY && !listed.contains(*path))
        .map(|path| Finding::new(path, 0, format!("add it to {SUMMARY}")))
        .collect()
}

/// Finds missing documents that a Rust file names, such as `docs/reference/glossary.md`.
pub fn missing_documents(path: &str, text: &str, exists: impl Fn(&str) -> bool) -> Vec<Finding> {
    let mut found = Vec::new();
    for (line, content) in numbered(text) {
        for name in content
            .split(|character: char| !(character.is_alphanumeric() || "/._-".contains(character)))
        {
            let name = name.trim_end_matches('.');
            let document = name.starts_with("docs/") && name.ends_with(".md");
            if document && !exists(name) {
                found.push(Finding::new(path, line, format!("{name} does not exist")));
            }
        }
    }
    found
}

/// Finds paths of source files and folders, in backticks, that do not exist. A path that begins
/// with an area is below `node`.
pub fn missing_sources(path: &str, text: &str, exists: impl Fn(&str) -> bool) -> Vec<Finding> {
    let mut found = Vec::new();
    for (line, content) in numbered(text) {
        for name in content.split('`').skip(1).step_by(2) {
            let is_plain = name
                .chars()
                .all(|letter| is_part_of_word(letter) || "/.-".contains(letter));
            let is_source = name.starts_with("node/") || name.contains("/src/");
            if is_plain && is_source && !exists(name) && !exists(&format!("node/{name}")) {
                found.push(Finding::new(path, line, format!("{name} does not exist")));
            }
        }
    }
    found
}

/// Checks the glossary: lines `- **word**: meaning`, sorted, without duplicates.
pub fn glossary(path: &str, text: &str) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut last = String::new();
    for (line, content) in numbered(text).filter(|(_, content)| content.starts_with("- ")) {
        let Some((word, _)) = content
            .strip_prefix("- **")
            .and_then(|rest| rest.split_once("**: "))
        else {
            found.push(Finding::new(path, line, "write `- **word**: meaning`"));
            continue;
        };
        let word = word.to_lowercase();
        if word <= last {
            found.push(Finding::new(
                path,
                line,
                format!("`{word}` is a duplicate or not in alphabetical order"),
            ));
        }
        last = word;
    }
    found
}

/// Finds scenario files that are missing in the registry and therefore never run.
pub fn unregistered_scenarios(tree: &Tree) -> Vec<Finding> {
    let registry = tree
        .get("scenarios/src/registry.rs")
        .map_or("", String::as_str);
    let mut found = Vec::new();
    for path in tree.keys() {
        let Some(file) = path.strip_prefix("scenarios/files/") else {
            continue;
        };
        if let Some(name) = file.strip_suffix(".toml")
            && !registry.contains(&format!("\"{name}\","))
        {
            found.push(Finding::new(path, 0, "add it to scenarios/src/registry.rs"));
        }
    }
    found
}

/// Finds names in backticks that a document gives as evidence and that do not exist. A name with
/// `_` is a test function or a finding of a checker, a name with `-` a scenario or a planted bug.
pub fn missing_evidence(path: &str, text: &str, tree: &Tree) -> Vec<Finding> {
    let sources = || tree.iter().filter(|(path, _)| path.ends_with(".rs"));
    let is_mentioned = |words: &[String]| {
        sources().any(|(_, source)| words.iter().any(|words| source.contains(words.as_str())))
    };
    let is_there = |name: &str| {
        if name.contains('_') {
            is_mentioned(&[
                format!("fn {name}("),
                format!("\"{name}: "),
                format!("\"{name}\","),
            ])
        } else {
            tree.contains_key(&format!("scenarios/files/{name}.toml"))
                || is_mentioned(&[format!("name: \"{name}\"")])
        }
    };
    let mut found = Vec::new();
    for (line, content) in numbered(text) {
        let names = content.split('`').skip(1).step_by(2);
        let plain = |name: &&str| {
            let letter =
                |character: char| character.is_ascii_lowercase() || character.is_ascii_digit();
            name.contains(['_', '-'])
                && name
                    .chars()
                    .all(|character| letter(character) || "_-".contains(character))
        };
        for name in names.filter(plain).filter(|name| !is_there(name)) {
            found.push(Finding::new(
                path,
                line,
                format!("{name} does not exist as a scenario, planted bug, test or checker"),
            ));
        }
    }
    found
}

/// The numbered lines of a Markdown file that are not in a code block.
fn prose_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut in_code = false;
    numbered(text).filter(move |(_, content)| {
        let is_fence = content.trim_start().starts_with("```");
        in_code ^= is_fence;
        !in_code && !is_fence
    })
}

/// The anchors of a page's headings, as GitHub and mdBook make them.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for (_, content) in prose_lines(text).filter(|(_, content)| content.starts_with('#')) {
        let title = content.trim_start_matches('#').trim().to_lowercase();
        let mut name = title.replace(' ', "-");
        name.retain(|letter| letter.is_alphanumeric() || "-_".contains(letter));
        // A repeated title gets a number.
        let (mut anchor, mut repeats) = (name.clone(), 0);
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{name}-{repeats}");
        }
    }
    anchors
}

/// The target of each link. An entry of the summary that is only a title has none.
fn targets(text: &str) -> impl Iterator<Item = &str> {
    text.split("](")
        .skip(1)
        .filter_map(|rest| rest.split(')').next())
        .filter(|target| !target.is_empty())
}

/// Whether the target is in this repository, not a URL.
fn is_local(target: &str) -> bool {
    !(target.contains("://") || target.starts_with("mailto:"))
}

/// Resolves `target` relative to the file `path`.
fn resolve(path: &str, target: &str) -> String {
    let mut parts: Vec<&str> = path.split('/').collect();
    parts.pop();
    for part in target.trim_end_matches('/').split('/') {
        match part {
            "." => {}
            ".." => drop(parts.pop()),
            _ => parts.push(part),
        }
    }
    parts.join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tree_of(files: &[(&str, &str)]) -> Tree {
        files
            .iter()
            .map(|(path, text)| ((*path).to_owned(), (*text).to_owned()))
            .collect()
    }

    /// The lines of `docs/c.md` that have a broken link.
    fn broken_lines(text: &str) -> Vec<usize> {
        let other = "# A\n## 2. The `top` command\n## A\n```sh\n# comment\n```";
        let tree = tree_of(&[("docs/a.md", other), ("docs/c.md", text), ("README.md", "")]);
        let found = broken_links("docs/c.md", text, &tree, |path| tree.contains_key(path));
        found.iter().map(|finding| finding.line).collect()
    }

    #[test]
    fn link_to_a_missing_file_is_found() {
        let text = "[a](a.md) [b](https://example.org)\n[c](b.md)\n```\n[d](b.md)\n```";
        assert_eq!(broken_lines(text), [2]);
    }

    #[test]
    fn link_to_a_missing_heading_is_found() {
        let right = "# Here\n[a](#here) [b](a.md#2-the-top-command) [c](a.md#a-1)";
        let text = format!("{right}\n[d](#there)\n[e](a.md#a-2)\n[f](a.md#comment)");
        assert_eq!(broken_lines(&text), [3, 4, 5]);
    }

    #[test]
    fn link_out_of_the_book_is_found() {
        assert_eq!(broken_lines("[a](../README.md)"), [1]);
    }

    #[test]
    fn unlisted_page_is_found() {
        let summary = "- [Title]()\n  - [A](use/a.md)";
        let pages = [(SUMMARY, summary), ("docs/use/a.md", ""), ("docs/a.md", "")];
        let found = unlisted_pages(&tree_of(&pages));
        assert_eq!(found.len(), 1, "{found:?}");
        assert_eq!(found[0].path, "docs/a.md");
    }

    #[test]
    fn missing_source_is_found() {
        let text = "`keys/kv/src/a.rs`, `node/keys/kv`, `node/kv` and `sim/src/*.rs`";
        let found = missing_sources("a.md", text, |path| path.starts_with("node/keys/kv"));
        assert_eq!(found.len(), 1, "{found:?}");
    }

    #[test]
    fn missing_document_is_found() {
        let text = "//! See docs/A.md. And\n//! `docs/B.md`, docs/C.rs.";
        let found = missing_documents("a.rs", text, |path| path == "docs/A.md");
        assert_eq!(found.len(), 1, "{found:?}");
        assert_eq!(found[0].line, 2);
    }

    #[test]
    fn duplicate_or_unsorted_word_is_found() {
        assert_eq!(glossary("g", "# G\n- **a**: x\n- **B**: y\n").len(), 0);
        assert_eq!(glossary("g", "- **a**: x\n- **a**: y\n").len(), 1);
        assert_eq!(glossary("g", "- **b**: x\n- **A**: y\n").len(), 1);
        assert_eq!(glossary("g", "- a: x\n").len(), 1);
    }

    #[test]
    fn missing_evidence_is_found() {
        let source = "fn a_test_of_it() {}\nname: \"long-lease\",\nformat!(\"fleets_differ: {a}\")";
        let mut tree = Tree::from([("a.rs".to_owned(), source.to_owned())]);
        tree.insert("scenarios/files/rack-loss.toml".to_owned(), String::new());
        let text = "`a_test_of_it` `long-lease` `rack-loss` `fleets_differ` `lost` `docs/a-b.md`";
        assert_eq!(missing_evidence("d.md", text, &tree).len(), 0);
        let text = "\n`another_test`, `short-lease`";
        let found = missing_evidence("d.md", text, &tree);
        assert_eq!(found.len(), 2, "{found:?}");
        assert_eq!(found[0].line, 2);
    }

    #[test]
    fn unregistered_scenario_is_found() {
        let registry = "files![\"a\",]".to_owned();
        let mut tree = Tree::from([("scenarios/src/registry.rs".to_owned(), registry)]);
        tree.insert("scenarios/files/a.toml".to_owned(), String::new());
        assert_eq!(unregistered_scenarios(&tree).len(), 0);
        tree.insert("scenarios/files/b.toml".to_owned(), String::new());
        assert_eq!(unregistered_scenarios(&tree).len(), 1);
    }
}
