//! The files of the repository, as text.
#![expect(
    clippy::disallowed_methods,
    reason = "these checks read the repository's files and never run in the simulator"
)]

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// Directories without committed files.
const SKIPPED: [&str; 3] = ["target", ".git", "__pycache__"];

/// Text files by their path relative to the repository, with `/` as separator.
pub type Tree = BTreeMap<String, String>;

/// The root directory of the repository.
pub fn root() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.ancestors()
        .nth(2)
        .expect("this crate is in ci/lint")
        .to_owned()
}

/// Reads all text files. Files that are not UTF-8 (fixtures) are left out.
pub fn read() -> Tree {
    let mut tree = Tree::new();
    let mut folders = vec![String::new()];
    while let Some(folder) = folders.pop() {
        for (path, is_folder) in entries(&folder) {
            if is_folder {
                folders.push(path);
            } else {
                tree.extend(text_of(&path).map(|text| (path, text)));
            }
        }
    }
    tree
}

/// The entries of a directory: path, and whether it is a directory.
fn entries(folder: &str) -> Vec<(String, bool)> {
    let list = fs::read_dir(root().join(folder)).expect("the repository is readable");
    let mut found = Vec::new();
    for entry in list {
        let entry = entry.expect("the repository is readable");
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_folder = entry.file_type().expect("a file has a type").is_dir();
        if !SKIPPED.contains(&name.as_str()) {
            found.push((
                if folder.is_empty() {
                    name
                } else {
                    format!("{folder}/{name}")
                },
                is_folder,
            ));
        }
    }
    found
}

fn text_of(path: &str) -> Option<String> {
    String::from_utf8(fs::read(root().join(path)).ok()?).ok()
}

#[cfg(test)]
mod tests {
    #[test]
    fn tree_has_source_files_but_no_build_output() {
        let tree = super::read();
        assert!(tree["ci/lint/src/tree.rs"].contains("fn tree_has_source_files"));
        assert!(!tree.keys().any(|path| path.starts_with("target/")));
    }
}
