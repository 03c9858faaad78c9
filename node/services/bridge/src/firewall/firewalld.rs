//! The output and the arguments of `firewall-cmd`. Pure.
//!
//! A new zone or policy needs a reload, which would discard the operator's runtime settings. So the
//! subnet joins the zone `trusted`, which forwards. That zone would also open every port of the
//! machine, so rich rules limit containers to the ports and services of the default zone.
//!
//! The zone gets the subnet and not the interface: a reload keeps interfaces, but no rich rules.

use crate::subnet::Subnet;
use std::collections::BTreeSet;

pub(super) const ZONE: &str = "--zone=trusted";
/// The last two priorities. Rules that the operator adds to the zone come first.
const ACCEPT_PRIORITY: u16 = 32_766;
const REJECT_PRIORITY: u16 = 32_767;

/// The arguments of each command for [`ZONE`]. A command is safe only if the earlier ones have
/// succeeded. Both zones are the output of `--list-all`. Without `default`, the subnet is removed.
pub(super) fn plan(subnet: Subnet, trusted: &str, default: Option<&str>) -> Vec<Vec<String>> {
    let source = subnet.0.to_string();
    let [accept, reject] = [ACCEPT_PRIORITY, REJECT_PRIORITY].map(|priority| {
        format!(r#"rule priority="{priority}" family="ipv4" source address="{source}""#)
    });
    let mut wanted = BTreeSet::new();
    if let Some(zone) = default
        && values(zone, "target:") != ["ACCEPT"]
    {
        wanted.insert(format!("{reject} reject"));
        for name in values(zone, "services:") {
            wanted.insert(format!(r#"{accept} service name="{name}" accept"#));
        }
        for entry in values(zone, "ports:") {
            let (port, protocol) = entry.split_once('/').unwrap_or_default();
            let matching = format!(r#"port port="{port}" protocol="{protocol}""#);
            wanted.insert(format!("{accept} {matching} accept"));
        }
    }
    let lines = trusted.lines().map(|line| line.trim().to_owned());
    let present: BTreeSet<String> = lines
        .filter(|line| line.starts_with(&accept) || line.starts_with(&reject))
        .collect();

    let missing = wanted.difference(&present);
    let stale = present.difference(&wanted);
    let has_source = values(trusted, "sources:").contains(&source.as_str());
    let mut commands = vec![
        Vec::from_iter(missing.map(|rule| format!("--add-rich-rule={rule}"))),
        match (has_source, default) {
            (false, Some(_)) => vec![format!("--add-source={source}")],
            (true, None) => vec![format!("--remove-source={source}")],
            _ => Vec::new(),
        },
        Vec::from_iter(stale.map(|rule| format!("--remove-rich-rule={rule}"))),
    ];
    commands.retain(|arguments| !arguments.is_empty());
    commands
}

fn values<'a>(zone: &'a str, label: &str) -> Vec<&'a str> {
    let line = zone
        .lines()
        .find_map(|line| line.trim().strip_prefix(label));
    line.unwrap_or_default().split_whitespace().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PUBLIC: &str = "public\n  target: default\n  services: ssh\n  ports: 443/tcp\n";

    #[test]
    fn the_subnet_is_in_the_zone_only_while_rules_limit_it() {
        let subnet = Subnet::of([10, 212, 0, 0].into());
        let added = plan(subnet, "", Some(PUBLIC));
        assert_eq!(added[0].len(), 3);
        assert_eq!(added[1], [format!("--add-source={}", subnet.0)]);

        let rules = added[0].join("\n").replace("--add-rich-rule=", "\t");
        let others = rules.replace("10.212.", "10.213.");
        let trusted = format!("  sources: {}\n{rules}\n{others}", subnet.0);
        assert!(plan(subnet, &trusted, Some(PUBLIC)).is_empty());

        let closed = PUBLIC.replace("443/tcp", "");
        let changed = plan(subnet, &trusted, Some(closed.as_str())).concat();
        assert_eq!(changed, [added[0][0].replace("--add", "--remove")]);

        let removed = plan(subnet, &trusted, None);
        assert_eq!(removed[0], [format!("--remove-source={}", subnet.0)]);
        assert_eq!(removed[1].len(), 3);
    }
}
