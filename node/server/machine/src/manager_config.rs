//! Keeps the members in `node.toml` current. A manager needs them when it has no data: without
//! them, the first machine would create a new cluster, and the others would call former managers.

use crate::record::Record;
use access::TokenRole;
use base::config::MemberConfig;
use cli::Error;
use serde_json::json;

const MEMBERS: &str = "[[cluster.members]]";

/// Updates the file, if it exists.
pub(crate) fn update(record: &Record) -> Result<(), Error> {
    crate::relocation::edit(&record.dir.join("node.toml"), |text| updated(text, record))
}

pub(crate) fn updated(text: &str, record: &Record) -> String {
    let mut members = Vec::from_iter(record.other_managers());
    if members.is_empty() {
        // `join = true` needs a member, also on the last manager.
        members.extend(&record.managers);
    }
    let members = distinct(&members);
    let path = record.token_file(TokenRole::Manager);
    let token_file = path.exists().then(|| path.display().to_string());
    with_members(text, &members, token_file.as_deref())
}

/// While a disk is replaced or an address is reused, two members share a name or an address. A
/// manager would refuse to start with both in its file, so the newer one counts.
fn distinct<'a>(members: &[&'a MemberConfig]) -> Vec<&'a MemberConfig> {
    let mut kept: Vec<&'a MemberConfig> = Vec::new();
    for &new in members {
        kept.retain(|old| old.name != new.name && old.peer != new.peer && old.http != new.http);
        kept.push(new);
    }
    kept
}

/// A string of JSON is also one of TOML.
pub(crate) fn line(key: &str, value: &str) -> String {
    format!("{key} = {}\n", json!(value))
}

/// Edits line by line, which keeps the operator's settings and comments. An operator who has
/// written the members in another form keeps them, too.
fn with_members(text: &str, members: &[&MemberConfig], token_file: Option<&str>) -> String {
    let has = |wanted: &str| text.lines().any(|row| key(row) == wanted);
    if members.is_empty() || has("members") || !has("[cluster]") {
        return text.to_owned();
    }
    let (mut result, mut section) = (String::new(), "");
    for row in text.lines() {
        if key(row).starts_with('[') {
            section = key(row);
        }
        match (section, key(row)) {
            (MEMBERS, _) | ("[cluster]", "join") => {}
            ("[cluster]", "token" | "token_file") if token_file.is_some() => {}
            (_, "[cluster]") => {
                result += &format!("{row}\njoin = true\n");
                result.extend(token_file.map(|path| line("token_file", path)));
            }
            _ => result += &format!("{row}\n"),
        }
    }
    result = format!("{}\n", result.trim_end());
    for member in members {
        result += &format!("\n{MEMBERS}\n");
        result += &line("name", &member.name);
        result += &line("peer", &member.peer);
        result += &line("http", &member.http);
    }
    result
}

pub(crate) fn key(row: &str) -> &str {
    row.split(['=', '#']).next().unwrap_or_default().trim()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_founder_joins_the_current_members_and_keeps_its_settings() {
        let member = |name: &str| MemberConfig {
            name: name.to_owned(),
            peer: format!("{name}:1"),
            http: format!("{name}:2"),
        };
        assert_eq!(distinct(&[&member("b"), &member("b")]).len(), 1);
        let founder = "name = \"a\"\n[cluster] # mine\nauth = \"required\"\n";
        assert_eq!(with_members(founder, &[], None), founder);
        let edited = with_members(founder, &[&member("b")], None) + "[log]\nfilter = \"info\"\n";
        let expected = "name = \"a\"\n[cluster] # mine\njoin = true\ntoken_file = \"t\"\n\
                        auth = \"required\"\n\n[log]\nfilter = \"info\"\n\n\
                        [[cluster.members]]\nname = \"c\"\npeer = \"c:1\"\nhttp = \"c:2\"\n";
        for text in [edited.as_str(), expected] {
            assert_eq!(with_members(text, &[&member("c")], Some("t")), expected);
        }
    }
}
