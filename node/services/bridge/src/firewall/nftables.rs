//! The JSON output of `nft` (libnftables-json(5)), and commands that change other tables. Pure.

use super::plan::{Action, Direction, Edit, Hook, OWN_PREFIX, Packets, Rule, Table};
use crate::subnet::Subnet;
use serde_json::Value;
use std::collections::BTreeMap;

const FIREWALLD: &str = "inet firewalld";
const IPTABLES_FILTER: &str = "ip filter";
/// The other tables of iptables, where distributions do not filter.
const IPTABLES_OTHERS: [&str; 4] = ["ip mangle", "ip nat", "ip raw", "ip security"];
const IPTABLES_CHAINS: [&str; 3] = ["INPUT", "FORWARD", "OUTPUT"];

/// The chains and rules of other programs that see IPv4, by family and name of their table.
pub(super) struct Ruleset(BTreeMap<String, Vec<Value>>);

impl Ruleset {
    pub(super) fn new(listed: Value) -> Self {
        let mut tables: BTreeMap<String, Vec<Value>> = BTreeMap::new();
        for entry in listed["nftables"].as_array().into_iter().flatten() {
            let object = entry.get("chain").unwrap_or(&entry["rule"]);
            let (family, table) = (string(&object["family"]), string(&object["table"]));
            if matches!(family, "ip" | "inet") && !table.starts_with(OWN_PREFIX) {
                let entries = tables.entry(format!("{family} {table}")).or_default();
                entries.push(entry.clone());
            }
        }
        Ruleset(tables)
    }

    pub(super) fn text(&self) -> String {
        self.0.values().flatten().map(Value::to_string).collect()
    }

    /// People give their own tables this name, too. iptables neither writes nor reads `ct`.
    pub(super) fn has_iptables_filter(&self) -> bool {
        self.mentions(IPTABLES_FILTER, "{\"ct\":") == Some(false)
    }

    /// The rules of firewalld, if it runs.
    pub(super) fn firewalld_text(&self) -> Option<String> {
        let entries = self.0.get(FIREWALLD)?;
        Some(entries.iter().map(Value::to_string).collect())
    }

    /// The tables to change with `nft`. They lack the chains that belong to iptables.
    pub(super) fn tables(&self, uses_iptables: bool) -> Vec<(String, Table)> {
        let mut tables = Vec::new();
        for (name, entries) in &self.0 {
            // The prefix also covers the table that blocks all traffic during a reload.
            if name.starts_with(FIREWALLD) || IPTABLES_OTHERS.contains(&name.as_str()) {
                continue;
            }
            let mut table = parse_table(entries);
            if uses_iptables && name == IPTABLES_FILTER {
                let chains = &mut table.chains;
                chains.retain(|chain, _| !IPTABLES_CHAINS.contains(&chain.as_str()));
            }
            tables.push((name.clone(), table));
        }
        tables
    }

    fn mentions(&self, table: &str, text: &str) -> Option<bool> {
        let mut entries = self.0.get(table)?.iter();
        Some(entries.any(|entry| entry.to_string().contains(text)))
    }
}

fn parse_table(entries: &[Value]) -> Table {
    let mut table = Table::default();
    for entry in entries {
        let (header, rule) = (&entry["chain"], &entry["rule"]);
        let name = string(header.get("name").unwrap_or(&rule["chain"]));
        let chain = table.chains.entry(name.to_owned()).or_default();
        if rule.is_null() {
            chain.hook = Hook::parse(string(&header["hook"]));
            chain.has_drop_policy = header["policy"] == "drop";
        } else {
            chain.rules.push(Rule {
                id: rule["handle"].to_string(),
                comment: string(&rule["comment"]).to_owned(),
                action: parse_action(&rule["expr"]),
            });
        }
    }
    table
}

fn parse_action(statements: &Value) -> Option<Action> {
    for statement in statements.as_array()? {
        let (kind, value) = statement.as_object()?.iter().next()?;
        match kind.as_str() {
            "counter" | "limit" | "log" => {}
            "drop" | "reject" => return Some(Action::Deny),
            "return" => return Some(Action::Return),
            "jump" | "goto" => return Some(Action::Jump(string(&value["target"]).to_owned())),
            _ => return None,
        }
    }
    Some(Action::Log)
}

fn string(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(super) fn script(table: &str, subnet: Subnet, edits: &[Edit<'_>]) -> String {
    let (mut text, bridge) = (String::new(), subnet.bridge());
    for edit in edits {
        let chain = edit.chain;
        for rule in &edit.delete {
            text += &format!("delete rule {table} {chain} handle {}\n", rule.id);
        }
        let position = match edit.before {
            Some((_, rule)) => format!("insert rule {table} {chain} position {}", rule.id),
            None => format!("add rule {table} {chain}"),
        };
        for exception in &edit.insert {
            let interface = match exception.direction {
                Direction::FromBridge => "iifname",
                Direction::ToBridge => "oifname",
            };
            let state = match exception.packets {
                Packets::All => "",
                Packets::Established => " ct state established,related",
                Packets::Translated => " ct status dnat",
            };
            let comment = exception.comment(subnet);
            text +=
                &format!("{position} {interface} {bridge:?}{state} accept comment {comment:?}\n");
        }
        if let Some(comment) = &edit.names {
            text += &format!(
                "insert rule {table} {chain} iifname {bridge:?} oifname {bridge:?} ct status dnat accept comment {comment:?}\n"
            );
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::super::plan::Wanted;
    use super::*;
    use serde_json::json;

    /// A chain that accepts by policy, but whose last rule rejects everything.
    fn rejecting(family: &str, table: &str) -> Ruleset {
        let rule = |handle: u32, expr: Value| {
            json!({ "rule": {
                "family": family, "table": table, "chain": "FORWARD", "handle": handle, "expr": expr,
            } })
        };
        Ruleset::new(json!({ "nftables": [
            { "chain": {
                "family": family, "table": table, "name": "FORWARD", "hook": "forward", "policy": "accept",
            } },
            rule(4, json!([{ "match": {} }, { "drop": null }])),
            rule(7, json!([{ "counter": null }, { "reject": null }])),
        ] }))
    }

    fn changes(ruleset: &Ruleset) -> String {
        let subnet = Subnet::of([10, 212, 0, 0].into());
        let tables = ruleset.tables(ruleset.has_iptables_filter());
        let scripts = tables
            .iter()
            .map(|(name, table)| script(name, subnet, &table.plan(subnet, Wanted::Exceptions)));
        scripts.collect()
    }

    #[test]
    fn exceptions_precede_the_rule_that_rejects_everything() {
        let text = changes(&rejecting("inet", "own"));
        let expected = "insert rule inet own FORWARD position 7 iifname \"swb0ad40000\" accept";
        assert!(text.starts_with(expected), "{text}");
    }

    #[test]
    fn tables_with_another_interface_or_without_ipv4_are_not_changed() {
        for (family, table) in [
            ("ip", "filter"),
            ("inet", "firewalld"),
            ("ip6", "own"),
            ("ip", "seaworthy"),
        ] {
            assert_eq!(changes(&rejecting(family, table)), "", "{family} {table}");
        }
        let firewalld = rejecting("inet", "firewalld");
        assert!(firewalld.firewalld_text().is_some());
    }
}
