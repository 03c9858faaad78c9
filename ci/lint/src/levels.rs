//! Every command, field and enum variant that is new in the log has a feature level.
//!
//! A manager of the previous release would drop a field that it does not know, and its state would
//! diverge. The check follows the types of [`crate::messages`] from the log entry downwards.

use crate::{Finding, is_part_of_word};
use std::collections::BTreeSet;

/// The file with the list of feature levels.
pub const LIST: &str = "node/control/state/src/level/additions.rs";

/// The log entry, and the commands that it carries as JSON.
const ROOTS: [&str; 6] = [
    "state Command",
    "state ControlCommand",
    "state SiteChange",
    "access Command",
    "fleet Command",
    "topics Command",
];

/// The crates whose types a command can contain. A type is looked up in all of them.
const CRATES: [&str; 12] = [
    "access",
    "base",
    "cluster-types",
    "fleet",
    "identity",
    "kv",
    "scheduler",
    "secrets",
    "service",
    "state",
    "topics",
    "worker-protocol",
];

/// Finds the members of log entries that are in `current`, but in neither `released` nor `list`.
/// `released` has the recorded lines of all releases, and `list` is the text of [`LIST`].
pub fn check(current: &BTreeSet<String>, released: &str, list: &str) -> Vec<Finding> {
    let released: BTreeSet<String> = released
        .lines()
        .filter_map(Member::parse)
        .map(|member| member.path())
        .collect();
    let members: Vec<Member> = current
        .iter()
        .filter_map(|line| Member::parse(line))
        .collect();

    let mut found = Vec::new();
    let mut pending = Vec::from(ROOTS.map(str::to_owned));
    let mut visited = BTreeSet::new();
    while let Some(owner) = pending.pop() {
        if !visited.insert(owner.clone()) {
            continue;
        }

        for member in members.iter().filter(|member| member.owner == owner) {
            let path = member.path();
            if released.contains(&path) {
                pending.extend(member.types());
                // The fields of a variant have its path as their owner.
                pending.push(path);
            } else if !list.contains(&format!("name: \"{path}\"")) {
                let what = format!(
                    "`{path}` is new in the log, and has no feature level: add a row with this \
                     name to `ADDITIONS`"
                );
                found.push(Finding::new(LIST, 0, what));
            }
        }
    }
    found
}

/// A line of [`crate::messages::all`].
struct Member<'a> {
    /// `CRATE TYPE`, or `CRATE TYPE::VARIANT`.
    owner: &'a str,
    name: &'a str,
    /// The types that follow the name, without the attributes.
    content: &'a str,
}

impl<'a> Member<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let (owner, member) = line.split_once(" | ")?;
        let member = member.split(" serde(").next()?.split(" prost(").next()?;
        let end = member.find([':', '(', '<', ' ']).unwrap_or(member.len());
        let (name, content) = member.split_at(end);
        Some(Member {
            owner,
            name,
            content,
        })
    }

    fn path(&self) -> String {
        format!("{}::{}", self.owner, self.name)
    }

    /// Every type that a name in the member's content may stand for.
    fn types(&self) -> impl Iterator<Item = String> {
        self.content
            .split(|character| !is_part_of_word(character))
            .filter(|word| word.starts_with(char::is_uppercase))
            .flat_map(|name| CRATES.map(|krate| format!("{krate} {name}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::of_file;

    const SOURCE: &str = "
        #[derive(Deserialize)]
        enum Command {
            Put {
                spec: Box<Spec>,
            },
        }
        #[derive(Deserialize)]
        struct Spec {
            mounts: Vec<Mount>,
        }
        #[derive(Serialize)]
        struct Mount {
            mode: Mode,
        }
        impl<'de> Deserialize<'de> for Mount {}
        #[derive(Deserialize)]
        enum Mode {
            Shared,
        }
        #[derive(Deserialize)]
        struct Response {
            text: String,
        }";

    /// The names that are reported after `member` is inserted before the text `place`.
    fn missing(member: &str, place: &str, list: &str) -> Vec<String> {
        assert!(SOURCE.contains(place));
        let changed = SOURCE.replace(place, &format!("{member},\n{place}"));
        let current = of_file("fleet", &changed).into_iter().collect();
        let released = of_file("fleet", SOURCE).join("\n");

        let found = check(&current, &released, list).into_iter();
        found
            .map(|finding| finding.what.split('`').nth(1).unwrap().to_owned())
            .collect()
    }

    #[test]
    fn new_commands_fields_and_variants_are_found() {
        let command = missing("Stop { id: u64 }", "Put {", "");
        assert_eq!(command, ["fleet Command::Stop"]);
        let argument = missing("force: bool", "spec: Box", "");
        assert_eq!(argument, ["fleet Command::Put::force"]);
        let nested = missing("size: u64", "mode: Mode", "");
        assert_eq!(nested, ["fleet Mount::size"]);
        let variant = missing("Private", "Shared", "");
        assert_eq!(variant, ["fleet Mode::Private"]);
    }

    #[test]
    fn listed_members_and_those_outside_the_log_pass() {
        let list = "name: \"fleet Mount::size\",";
        assert!(missing("size: u64", "mode: Mode", list).is_empty());
        assert!(missing("size: u64", "text: String", "").is_empty());
    }
}
