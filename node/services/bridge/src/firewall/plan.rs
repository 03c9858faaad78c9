//! Decides which exceptions a firewall's chains get, and where. Pure.
//!
//! Exceptions for forwarded packets override only the default of a chain. They come after the
//! operator's own rules, so a rule that keeps containers from some address stays in force.
//! Only calls by name within the bridge come first, as they do on their way to the proxy.

use crate::subnet::Subnet;
use std::collections::{BTreeMap, BTreeSet};

/// The start of the comments and table names of all workers.
pub(super) const OWN_PREFIX: &str = "seaworthy";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wanted {
    Nothing,
    Exceptions,
}

#[derive(Debug, Default)]
pub(super) struct Table {
    pub(super) chains: BTreeMap<String, Chain>,
}

#[derive(Debug, Default)]
pub(super) struct Chain {
    pub(super) hook: Option<Hook>,
    pub(super) has_drop_policy: bool,
    pub(super) rules: Vec<Rule>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hook {
    Input,
    Forward,
    Output,
}

#[derive(Debug)]
pub(super) struct Rule {
    /// What a command needs to refer to it.
    pub(super) id: String,
    pub(super) comment: String,
    /// What it does with every packet. None if it has a condition, or does something else.
    pub(super) action: Option<Action>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    Deny,
    Log,
    Return,
    Jump(String),
}

/// A rule that accepts packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Exception {
    pub(super) direction: Direction,
    pub(super) packets: Packets,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    FromBridge,
    ToBridge,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Packets {
    All,
    Established,
    /// Those that DNAT has sent to the name server, the proxy or a host port.
    Translated,
}

/// Replaces the exceptions in one chain.
#[derive(Debug)]
pub(super) struct Edit<'a> {
    pub(super) chain: &'a str,
    pub(super) delete: Vec<&'a Rule>,
    pub(super) insert: Vec<Exception>,
    /// The rule that will follow them, and its index after the deletions. None: they are appended.
    pub(super) before: Option<(usize, &'a Rule)>,
    /// The comment of a further rule at the top, which accepts calls by name within the bridge.
    pub(super) names: Option<String>,
}

impl Hook {
    pub(super) fn parse(name: &str) -> Option<Self> {
        match name {
            "input" | "INPUT" => Some(Hook::Input),
            "forward" | "FORWARD" => Some(Hook::Forward),
            "output" | "OUTPUT" => Some(Hook::Output),
            _ => None,
        }
    }

    fn exceptions(self, wanted: Wanted) -> Vec<Exception> {
        use Packets::{All, Established, Translated};
        let new = |direction, packets| Exception { direction, packets };
        let from = |packets| new(Direction::FromBridge, packets);
        let to = |packets| new(Direction::ToBridge, packets);
        match (self, wanted) {
            (_, Wanted::Nothing) => Vec::new(),
            (Hook::Input, _) => vec![from(Established), from(Translated)],
            (Hook::Output, _) => vec![to(All)],
            (Hook::Forward, _) => vec![from(All), to(Established), to(Translated)],
        }
    }
}

impl Exception {
    /// Identifies the rule in its chain.
    pub(super) fn comment(self, subnet: Subnet) -> String {
        let packets = match self.packets {
            Packets::All => "all",
            Packets::Established => "established",
            Packets::Translated => "dnat",
        };
        format!("{}_{packets}", subnet.table())
    }
}

impl Table {
    /// Empty if the table is as wanted.
    pub(super) fn plan(&self, subnet: Subnet, wanted: Wanted) -> Vec<Edit<'_>> {
        let names = self.chains.keys();
        Vec::from_iter(names.filter_map(|name| self.edit(name, subnet, wanted)))
    }

    fn edit<'a>(&'a self, name: &'a str, subnet: Subnet, wanted: Wanted) -> Option<Edit<'a>> {
        let (chain, prefix) = (&self.chains[name], subnet.table());
        let (hook, default_at) = (chain.hook?, self.default_at(chain));
        let insert = default_at.map_or_else(Vec::new, |_| hook.exceptions(wanted));
        let is_own = |rule: &Rule| rule.comment.starts_with(&prefix);
        let (delete, others): (Vec<&Rule>, Vec<&Rule>) =
            chain.rules.iter().partition(|rule| is_own(rule));

        // Other exceptions only lead to the worker itself. They go first, and may then be pushed
        // down by programs that insist on the first place.
        let reached = &chain.rules[..default_at.unwrap_or(0)];
        let is_foreign = |rule: &Rule| !rule.comment.starts_with(OWN_PREFIX);
        let start = match hook {
            Hook::Forward => reached.iter().rposition(is_foreign).map_or(0, |at| at + 1),
            Hook::Input | Hook::Output => 0,
        };
        let is_placed = |exception: &Exception| {
            let comment = exception.comment(subnet);
            reached[start..].iter().any(|rule| rule.comment == comment)
        };
        let names =
            (hook == Hook::Forward && !insert.is_empty()).then(|| format!("{prefix}_names"));
        if delete.len() == insert.len() + usize::from(names.is_some())
            && insert.iter().all(is_placed)
        {
            return None;
        }
        let index = reached[..start].iter().filter(|rule| !is_own(rule)).count();
        Some(Edit {
            chain: name,
            delete,
            insert,
            names,
            before: others.get(index).map(|rule| (index, *rule)),
        })
    }

    /// The index from which a chain only logs and denies what is left. None if it accepts that.
    fn default_at(&self, chain: &Chain) -> Option<usize> {
        let denies = |rule: &Rule| self.denies(rule, &mut BTreeSet::new());
        let policy = chain.has_drop_policy.then_some(chain.rules.len());
        let end = chain.rules.iter().position(denies).or(policy)?;
        // After the final log rules, packets of containers would be logged as blocked.
        let mut start = end;
        for (at, rule) in chain.rules[..end].iter().enumerate().rev() {
            let inlined = match &rule.action {
                Some(Action::Jump(name)) => self.rules(name),
                _ => std::slice::from_ref(rule),
            };
            if inlined.is_empty() || rule.comment.starts_with(OWN_PREFIX) {
                continue;
            }
            if inlined.iter().any(|rule| rule.action != Some(Action::Log)) {
                break;
            }
            start = at;
        }
        Some(start)
    }

    fn denies<'a>(&'a self, rule: &'a Rule, visited: &mut BTreeSet<&'a str>) -> bool {
        match &rule.action {
            Some(Action::Deny) => true,
            Some(Action::Jump(name)) => {
                let rules = self.rules(name).iter();
                let mut reached = rules.take_while(|rule| rule.action != Some(Action::Return));
                visited.insert(name) && reached.any(|rule| self.denies(rule, visited))
            }
            Some(Action::Log | Action::Return) | None => false,
        }
    }

    fn rules(&self, chain: &str) -> &[Rule] {
        match self.chains.get(chain) {
            Some(chain) => &chain.rules,
            None => &[],
        }
    }
}
