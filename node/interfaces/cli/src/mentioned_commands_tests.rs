//! Every command that a message, a help text or a document mentions exists, with its flags.
#![expect(
    clippy::disallowed_methods,
    reason = "the test reads the sources and documents of the repository"
)]

use crate::alias;
use crate::args::Cli;
use clap::{Command, CommandFactory};
use std::fs;
use std::path::{Path, PathBuf};

/// Checks the commands in a line of a source file or document.
fn unknown_words(root: &Command, line: &str) -> Vec<String> {
    let mentions = line.match_indices("seaworthy ").filter_map(|(at, name)| {
        // `docker run --name seaworthy` and `/var/lib/seaworthy` are no commands.
        let before = &line[..at];
        let last = before.split_whitespace().last().unwrap_or_default();
        let is_value =
            last.starts_with('-') || ["exec", "purge"].contains(&last) || before.ends_with('/');
        (!is_value).then_some(&line[at + name.len()..])
    });
    mentions
        .filter_map(|words| unknown_word(root, words))
        .collect()
}

/// The first word or flag that the command does not have. `words` follow the program's name.
fn unknown_word(root: &Command, words: &str) -> Option<String> {
    let end = words.find(['`', '"', '\\', '#', '|', '&', '>', '<', ';', '(', ')']);
    let words = words[..end.unwrap_or(words.len())].split_whitespace();
    let words = words.map(|word| word.trim_end_matches(['.', ',', ':']).to_owned());
    let words = std::iter::once("seaworthy".to_owned()).chain(words);
    let mut words = alias::expand(words.collect()).into_iter().skip(1);
    let mut command = root;
    while let Some(word) = words.next() {
        // After `--` is the command of a service. `NAME` and `{name}` are placeholders.
        let is_placeholder =
            word.starts_with(|first: char| !"-abcdefghijklmnopqrstuvwxyz".contains(first));
        if word == "--" || is_placeholder {
            break;
        }
        if let Some(flag) = word.strip_prefix("--") {
            let (name, value) = flag
                .split_once('=')
                .map_or((flag, None), |(a, b)| (a, Some(b)));
            let mut flags = command.get_arguments();
            let known = flags.find(|flag| {
                let aliases = flag.get_all_aliases().unwrap_or_default();
                flag.get_long() == Some(name) || aliases.contains(&name)
            });
            match known {
                None if name != "help" && name != "version" => return Some(word),
                Some(flag) if value.is_none() && flag.get_action().takes_values() => {
                    words.next();
                }
                _ => {}
            }
        } else if command.has_subcommands() && !word.starts_with('-') {
            match command.find_subcommand(&word) {
                Some(found) => command = found,
                // `service traffic web` has a name in the place of a subcommand.
                None if command.get_positionals().next().is_some() => {}
                None => return Some(word),
            }
        }
    }
    None
}

/// The text files in a directory whose names end like this.
fn files(directory: &Path, endings: &[&str], found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_str().unwrap();
        if path.is_dir() {
            files(&path, endings, found);
        } else if endings.iter().any(|ending| name.ends_with(ending)) && !name.ends_with("tests.rs")
        {
            found.push(path);
        }
    }
}

#[test]
fn every_mentioned_command_exists() {
    let mut root = Cli::command();
    root.build();
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    let mut paths = vec![repository.join("README.md")];
    files(&repository.join("docs"), &[".md"], &mut paths);
    files(&repository.join("scenarios/files"), &[".toml"], &mut paths);
    files(
        &repository.join("src-bin"),
        &[".rs", ".yaml", ".service"],
        &mut paths,
    );
    files(&repository.join("node"), &[".rs"], &mut paths);
    let (mut checked, mut wrong) = (0, Vec::new());
    for path in paths {
        let text = fs::read_to_string(&path).unwrap();
        let text = text
            .split("#[cfg(test)]\nmod tests")
            .next()
            .unwrap_or_default();
        for (at, line) in text.lines().enumerate() {
            // Names of cryptographic keys look like commands: "seaworthy admin key 1".
            if line.contains("&[u8]") || line.contains("FIRST_LINE") {
                continue;
            }
            checked += line.matches("seaworthy ").count();
            let unknown = unknown_words(&root, line);
            wrong.extend(
                unknown
                    .iter()
                    .map(|word| format!("{}:{}: `{word}` in {line}", path.display(), at + 1)),
            );
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(checked > 200, "{checked}");
}

#[test]
fn unknown_command_is_found() {
    let mut root = Cli::command();
    root.build();
    let check = |line: &str| unknown_words(&root, line);
    assert!(
        check("see `seaworthy cluster token ls`, or `seaworthy --timeout 1s kv get a`").is_empty()
    );
    assert!(check("seaworthy service create a -- sh --nothing").is_empty());
    assert_eq!(check("see `seaworthy token ls`"), ["token"]);
    assert_eq!(check("run seaworthy service ps web --lines 3"), ["--lines"]);
}
