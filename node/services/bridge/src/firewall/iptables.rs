//! The output of `iptables -S`, and the input of `iptables-restore`. Pure.

use super::plan::{Action, Direction, Edit, Hook, Packets, Rule, Table};
use crate::subnet::Subnet;

pub(super) fn parse(listed: &str) -> Table {
    let mut table = Table::default();
    for line in listed.lines() {
        let mut words = line.splitn(3, ' ');
        let (Some(verb @ ("-P" | "-A")), Some(name)) = (words.next(), words.next()) else {
            continue;
        };
        let rest = words.next().unwrap_or_default();
        let chain = table.chains.entry(name.to_owned()).or_default();
        if verb == "-P" {
            (chain.hook, chain.has_drop_policy) = (Hook::parse(name), rest == "DROP");
        } else {
            chain.rules.push(parse_rule(rest));
        }
    }
    table
}

fn parse_rule(text: &str) -> Rule {
    // Quoted text becomes one word. The comments of workers need no quotes.
    let unquoted = Vec::from_iter(text.split('"').step_by(2)).join("_");
    let mut words = unquoted.split(' ');
    let (mut comment, mut target, mut has_condition) = (None, None, false);
    while let Some(word) = words.next() {
        match word {
            "--comment" => comment = words.next(),
            "-m" | "--limit" | "--limit-burst" => {
                words.next();
            }
            "-j" | "-g" => {
                target = words.next();
                break;
            }
            _ => has_condition = true,
        }
    }
    let action = match target.filter(|_| !has_condition) {
        None | Some("ACCEPT") => None,
        Some("RETURN") => Some(Action::Return),
        Some("DROP" | "REJECT") => Some(Action::Deny),
        Some("LOG" | "NFLOG") => Some(Action::Log),
        Some(chain) => Some(Action::Jump(chain.to_owned())),
    };
    Rule {
        id: text.to_owned(),
        comment: comment.unwrap_or_default().to_owned(),
        action,
    }
}

pub(super) fn script(subnet: Subnet, edits: &[Edit<'_>]) -> String {
    let (mut text, bridge) = ("*filter\n".to_owned(), subnet.bridge());
    for edit in edits {
        let chain = edit.chain;
        for rule in &edit.delete {
            text += &format!("-D {chain} {}\n", rule.id);
        }
        let position = match edit.before {
            Some((index, _)) => format!("-I {chain} {}", index + 1),
            None => format!("-A {chain}"),
        };
        for exception in &edit.insert {
            let interface = match exception.direction {
                Direction::FromBridge => "-i",
                Direction::ToBridge => "-o",
            };
            let state = match exception.packets {
                Packets::All => "",
                Packets::Established => " -m conntrack --ctstate RELATED,ESTABLISHED",
                Packets::Translated => " -m conntrack --ctstate DNAT",
            };
            let comment = exception.comment(subnet);
            text += &format!(
                "{position} {interface} {bridge}{state} -m comment --comment {comment} -j ACCEPT\n"
            );
        }
        if let Some(comment) = &edit.names {
            text += &format!(
                "-I {chain} 1 -i {bridge} -o {bridge} -m conntrack --ctstate DNAT -m comment --comment {comment} -j ACCEPT\n"
            );
        }
    }
    text + "COMMIT"
}

#[cfg(test)]
mod tests {
    use super::super::plan::Wanted;
    use super::*;

    const DROP: &str = "-P FORWARD DROP\n";
    const METADATA: &str = "-A FORWARD -d 169.254.169.254/32 -j DROP\n";

    fn changes(listed: &str, wanted: Wanted) -> String {
        let subnet = Subnet::of([10, 212, 0, 0].into());
        let text = script(subnet, &parse(listed).plan(subnet, wanted));
        text.replace("*filter\n", "").replace("COMMIT", "")
    }

    #[test]
    fn a_chain_that_accepts_by_default_is_not_changed() {
        let unreached = "-A FORWARD -j own\n-A own -j RETURN\n-A own -j DROP";
        let listed = format!("-P INPUT ACCEPT\n-P FORWARD ACCEPT\n{METADATA}{unreached}");
        assert_eq!(changes(&listed, Wanted::Exceptions), "");
    }

    #[test]
    fn exceptions_follow_specific_rules_and_precede_the_default() {
        for default in [
            "-A FORWARD -m comment --comment \"all the rest\" -j REJECT --reject-with icmp-host-prohibited",
            "-A FORWARD -j rest\n-A rest -j REJECT",
            "-A FORWARD -j log\n-A FORWARD -j empty\n-A log -m limit --limit 3/min -j LOG",
        ] {
            let text = changes(&format!("{DROP}{METADATA}{default}"), Wanted::Exceptions);
            assert_eq!(
                text.matches("-I FORWARD 2 ").count(),
                3,
                "{default}: {text}"
            );
        }
    }

    #[test]
    fn exceptions_are_added_once_moved_and_removed() {
        let added = changes(DROP, Wanted::Exceptions);
        let own = added.replace("-I FORWARD 1", "-A FORWARD");
        let (other, deleted) = (own.replace("0ad4", "0ad5"), own.replace("-A ", "-D "));
        let listed = format!("{DROP}{own}{other}");
        assert_eq!(changes(&listed, Wanted::Exceptions), "");
        assert_eq!(changes(&listed, Wanted::Nothing), deleted);
        let moved = changes(&format!("{listed}{METADATA}"), Wanted::Exceptions);
        assert_eq!(moved, deleted + &added);
    }
}
