//! Lets the traffic of one bridge through the machine's other firewalls.
//!
//! A packet must pass every table, so the worker's own table cannot accept what Docker or ufw
//! drops. Instead, each chain that denies by default gets exceptions for the bridge. firewalld
//! locks its table, so there the subnet joins a zone. Nothing is persistent: the worker restores
//! the exceptions after a reload or a reboot.
//!
//! `plan` decides; `iptables` and `nftables` read and write the two formats; `firewalld` does both
//! for zones. All four are pure.

mod firewalld;
mod iptables;
mod nftables;
mod plan;

use crate::host::Host;
use crate::subnet::Subnet;
use nftables::Ruleset;
use plan::{Table, Wanted};
use xxhash_rust::xxh3::xxh3_64;

/// Running `iptables-legacy` would create its tables, so this file tells whether they exist.
const LEGACY_TABLES: &str = "/proc/net/ip_tables_names";

/// The firewalls of a machine at one moment.
#[derive(Default)]
pub(crate) struct Firewalls {
    tables: Vec<(Backend, Table)>,
    /// The rules of firewalld, if it runs.
    firewalld: Option<String>,
    /// Whether they needed no change. `firewall-cmd` is too slow to ask again while they stay.
    is_firewalld_current: bool,
    /// Changes whenever the rules of another program do.
    pub(crate) fingerprint: u64,
    /// One firewall that cannot be read or changed does not keep the others closed.
    pub(crate) errors: Vec<String>,
}

enum Backend {
    /// The name of the program.
    Iptables(&'static str),
    /// The family and the name of the table.
    Nftables(String),
}

impl Firewalls {
    /// Adds the exceptions that are missing. `previous` is the last result for this subnet.
    pub(crate) async fn open(host: &Host, subnet: Subnet, previous: Option<&Self>) -> Self {
        let mut all = Self::read(host).await;
        all.is_firewalld_current = previous
            .is_some_and(|known| known.is_firewalld_current && known.firewalld == all.firewalld);
        all.change(host, subnet, Wanted::Exceptions).await;
        all
    }

    /// Removes all exceptions.
    pub(crate) async fn close(host: &Host, subnet: Subnet) {
        let mut all = Self::read(host).await;
        all.change(host, subnet, Wanted::Nothing).await;
        for why in all.errors {
            tracing::warn!(why, "cannot remove a bridge from the firewall");
        }
    }

    async fn read(host: &Host) -> Self {
        let mut all = Self::default();
        let listed = host.json("nft --json --stateless --terse list ruleset");
        let ruleset = Ruleset::new(all.record(listed.await).unwrap_or_default());
        let mut programs = Vec::new();
        // A native rule would make the table unreadable for iptables, and so break Docker and ufw.
        let uses_iptables = ruleset.has_iptables_filter() && host.has_program("iptables-nft").await;
        if uses_iptables {
            programs.push("iptables-nft");
        }
        if host.read(LEGACY_TABLES.into()).await.contains("filter") {
            programs.push("iptables-legacy");
        }
        let mut text = ruleset.text();
        for program in programs {
            let listed = host.run(&format!("{program} --wait -S"), "").await;
            let listed = all.record(listed).unwrap_or_default();
            let table = iptables::parse(&listed);
            all.tables.push((Backend::Iptables(program), table));
            text += &listed;
        }
        for (name, table) in ruleset.tables(uses_iptables) {
            all.tables.push((Backend::Nftables(name), table));
        }
        all.firewalld = ruleset.firewalld_text();
        all.fingerprint = xxh3_64(text.as_bytes());
        all
    }

    async fn change(&mut self, host: &Host, subnet: Subnet, wanted: Wanted) {
        for (command, input) in self.commands(subnet, wanted) {
            if self.record(host.run(&command, &input).await).is_some() {
                tracing::info!(command, input, "updated the firewall");
            }
        }
        if let Some(rules) = &self.firewalld
            && !self.is_firewalld_current
        {
            // A zone that the operator has assigned to the bridge stays in force.
            let is_wanted = wanted == Wanted::Exceptions && !rules.contains(&subnet.bridge());
            let changed = change_zone(host, subnet, is_wanted).await;
            self.is_firewalld_current = self.record(changed) == Some(false);
        }
    }

    /// Each command, with its input, is one transaction.
    fn commands(&self, subnet: Subnet, wanted: Wanted) -> Vec<(String, String)> {
        let mut commands = Vec::new();
        for (backend, table) in &self.tables {
            let edits = table.plan(subnet, wanted);
            if edits.is_empty() {
                continue;
            }
            commands.push(match backend {
                Backend::Iptables(program) => (
                    format!("{program}-restore --wait --noflush"),
                    iptables::script(subnet, &edits),
                ),
                Backend::Nftables(name) => (
                    "nft -f -".to_owned(),
                    nftables::script(name, subnet, &edits),
                ),
            });
        }
        commands
    }

    fn record<T>(&mut self, result: Result<T, String>) -> Option<T> {
        result.map_err(|why| self.errors.push(why)).ok()
    }
}

/// Returns whether anything had to change.
async fn change_zone(host: &Host, subnet: Subnet, is_wanted: bool) -> Result<bool, String> {
    let command = format!("firewall-cmd {}", firewalld::ZONE);
    let trusted = host.run(&format!("{command} --list-all"), "").await?;
    let default = if is_wanted {
        Some(host.run("firewall-cmd --list-all", "").await?)
    } else {
        None
    };
    let changes = firewalld::plan(subnet, &trusted, default.as_deref());
    for arguments in &changes {
        host.run_with(&command, arguments, "").await?;
        tracing::info!(command, ?arguments, "updated the firewall");
    }
    Ok(!changes.is_empty())
}
