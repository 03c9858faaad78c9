//! A new field of a service needs the next feature level: a manager of an older version cannot
//! apply an entry that has it.
//!
//! `spec-level-1.txt` lists the fields and values that level 1 allows. Every other one needs a row
//! in [`LATER`], and [`needed`] must return a later level for each command that carries it.

use crate::cluster::SiteChange;
use crate::command::{ClusterOp, Command, Op};
use crate::level::needed;
use crate::site::SiteCommand;
use base::feature_level::MAX;
use base::records::JsonCommand;
use serde_json::Value;
use service::Spec;
use service::builtin::Builtin;
use service::spec::{Mount, Port, PortMode};
use std::collections::BTreeSet;

/// A field or value as the test names it, and a change of a specification that uses it.
type Later = (&'static str, fn(&mut Spec));

/// The fields and values that came after level 1.
const LATER: &[Later] = &[
    ("Spec.builtin", |spec| spec.builtin = Some(Builtin::Kafka)),
    ("Builtin = \"kafka\"", |spec| {
        spec.builtin = Some(Builtin::Kafka)
    }),
    ("Builtin = \"etcd\"", |spec| {
        spec.builtin = Some(Builtin::Etcd)
    }),
    ("Update.start_first_on_shutdown", |spec| {
        spec.update.start_first_on_shutdown = true
    }),
    ("PortMode = \"ipv4\"", |spec| {
        spec.ports.push(Port {
            mode: PortMode::Ipv4,
            ..Port::default()
        })
    }),
    ("Spec.depends_on", |spec| {
        spec.depends_on.push("a".to_owned())
    }),
    ("Placement.peer_group", |spec| {
        spec.placement.peer_group = Some("a".to_owned())
    }),
    ("Placement.upcoming", with_upcoming),
    ("Upcoming.constraints", with_upcoming),
    ("Upcoming.reservations", with_upcoming),
    ("Upcoming.volumes", with_upcoming),
    ("Spec.failover", |spec| spec.failover.delay_ms = 1),
    ("FailoverPolicy.delay_ms", |spec| spec.failover.delay_ms = 1),
    ("FailoverPolicy.lease_ms", |spec| {
        spec.failover.lease_ms = Some(1)
    }),
    ("Mount.replicated", |spec| {
        spec.volumes.push(Mount {
            replicated: true,
            ..Mount::default()
        })
    }),
    ("Container.network_volumes", with_network_volume),
    ("NetworkVolume.name", with_network_volume),
    ("NetworkVolume.type", with_network_volume),
    ("NetworkVolume.device", with_network_volume),
    ("NetworkVolume.options", with_network_volume),
    ("NetworkVolume.secret", with_network_volume),
    ("NetworkVolume.target", with_network_volume),
    ("NetworkVolume.read_only", with_network_volume),
    ("NetworkVolume.shared", with_network_volume),
    ("NetworkVolume.subpath", with_network_volume),
    ("NetworkVolume.no_copy", with_network_volume),
    ("Container.alias_checks", with_alias_check),
    ("RoutingCheck.port", with_alias_check),
    ("RoutingCheck.path", with_alias_check),
    ("Container.dns", |spec| {
        spec.container.dns.search.push("a".to_owned())
    }),
    ("Dns.search", |spec| {
        spec.container.dns.search.push("a".to_owned())
    }),
    ("Dns.options", |spec| {
        spec.container.dns.options.push("a".to_owned())
    }),
    ("Dns.servers", |spec| {
        spec.container.dns.servers.push([10_u8, 0, 0, 1].into())
    }),
];

fn with_network_volume(spec: &mut Spec) {
    spec.container.network_volumes.push(Default::default());
}

fn with_upcoming(spec: &mut Spec) {
    spec.placement.upcoming.reservations.cpu_milli = 1;
}

fn with_alias_check(spec: &mut Spec) {
    let (port, path) = (1, "/".to_owned());
    spec.container.alias_checks =
        [("a".to_owned(), service::names::RoutingCheck { port, path })].into();
}

/// Adds the fields and fixed values below `schema`, each with the type that has it.
fn collect(owner: &str, schema: &Value, found: &mut BTreeSet<String>) {
    let fields = schema.get("properties").and_then(Value::as_object);
    for (name, field) in fields.into_iter().flatten() {
        found.insert(format!("{owner}.{name}"));
        collect(&format!("{owner}.{name}"), field, found);
    }
    for key in ["oneOf", "anyOf", "allOf"] {
        let choices = schema.get(key).and_then(Value::as_array);
        for choice in choices.into_iter().flatten() {
            collect(owner, choice, found);
        }
    }
    let values = schema.get("enum").and_then(Value::as_array);
    for value in values.into_iter().flatten().chain(schema.get("const")) {
        found.insert(format!("{owner} = {value}"));
    }
}

/// The fields and values that a specification has in this version.
fn fields() -> BTreeSet<String> {
    let schema = schemars::schema_for!(Spec);
    let schema = schema.as_value();
    let mut found = BTreeSet::new();
    collect("Spec", schema, &mut found);
    let types = schema.get("$defs").and_then(Value::as_object);
    for (name, schema) in types.into_iter().flatten() {
        collect(name, schema, &mut found);
    }
    found
}

/// The levels of the commands that carry a specification.
fn levels(spec: &Spec) -> [u32; 3] {
    let of_fleet = |command: fleet::Command| {
        let json = command.to_json();
        Op::Cluster(ClusterOp { json })
    };
    let copy = SiteCommand {
        step: Some(SiteChange::PutService(Box::new(spec.clone())).into()),
        ..SiteCommand::default()
    };
    let ops = [
        of_fleet(fleet::Command::ServiceCreate { spec: spec.clone() }),
        of_fleet(fleet::Command::ServicePut {
            spec: spec.clone(),
            condition: Default::default(),
        }),
        Op::Site(copy),
    ];
    ops.map(|op| {
        needed(&Command {
            op: Some(op),
            ..Command::default()
        })
    })
}

/// What is wrong with the levels of the fields, one sentence each.
fn faults(level_1: &str, later: &[Later]) -> Vec<String> {
    let (fields, level_1) = (fields(), level_1.lines().map(str::to_owned).collect());
    let mut faults = Vec::new();
    for field in fields.difference(&level_1) {
        let Some((_, set)) = later.iter().find(|(name, _)| name == field) else {
            faults.push(format!("{field} has no feature level"));
            continue;
        };
        let mut spec = Spec::new("web", &["true"]);
        set(&mut spec);
        if levels(&spec)
            .iter()
            .any(|level| *level == 1 || *level > MAX)
        {
            faults.push(format!("`needed` lacks the level of {field}"));
        }
    }
    let gone = level_1.difference(&fields);
    faults.extend(gone.map(|field| format!("{field} is gone, but logs may contain it")));
    faults
}

#[test]
fn every_field_of_a_service_has_a_feature_level() {
    let faults = faults(include_str!("spec-level-1.txt"), LATER);
    assert!(
        faults.is_empty(),
        "see the comment of this file: {faults:?}"
    );
    assert_eq!(levels(&Spec::new("web", &["true"])), [1; 3]);
}

#[test]
fn a_field_without_a_level_is_found() {
    let older = fields()
        .into_iter()
        .filter(|field| field != "Spec.restarts");
    let older = older.collect::<Vec<_>>().join("\n");
    assert_eq!(faults(&older, &[]), ["Spec.restarts has no feature level"]);
    let listed = faults(&older, &[("Spec.restarts", |spec| spec.restarts = 1)]);
    assert_eq!(listed, ["`needed` lacks the level of Spec.restarts"]);
}
