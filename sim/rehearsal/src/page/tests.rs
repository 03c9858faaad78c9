//! Advice and verdict for given effects. Advised keys are read back as a Compose file.

use super::advice::{Advice, advice};
use super::*;
use crate::{
    DataAtRisk, Downtime, Effect, Fact, Fault, Outage, OutageResult, Spread, Subject, Watched,
};
use blueprint::{Machine, Role, Service};

/// Four machines in three zones, and services with these further lines of Compose.
fn cluster(services: &[(&str, &str)]) -> Blueprint {
    let mut text = "volumes: {rows: }\nservices:\n".to_owned();
    for (name, keys) in services {
        text += &format!(
            "  {name}:\n    image: a\n    {}\n",
            keys.replace('\n', "\n    ")
        );
    }
    let file = compose::read_in("c.yaml", &text, &Default::default()).unwrap();
    let machines = ["a1", "a2", "b1", "c1"].map(|name| {
        let mut machine = Machine::new(name, Role::Both);
        machine
            .labels
            .insert("zone".to_owned(), name[..1].to_owned());
        machine
    });
    Blueprint {
        machines: machines.into(),
        services: file.specs.iter().map(Service::new).collect(),
        ..Blueprint::default()
    }
}

fn effect(service: &str, ms: u64, facts: &[Fact]) -> Effect {
    let time = Downtime::Ms(ms);
    Effect {
        subject: Subject::Service(service.to_owned()),
        downtime: Spread {
            best: time,
            usual: time,
            worst: time,
        },
        unknown: Vec::new(),
        failed_calls: None,
        after_repair_ms: None,
        data_at_risk: Vec::new(),
        facts: facts.to_vec(),
        worst_seed: 1,
        replay: "storm rehearse --replay 1".to_owned(),
    }
}

fn hit(hit: u32, of: u32) -> Fact {
    Fact::CopiesHit {
        hit,
        of,
        machines: vec!["a1".to_owned()],
    }
}

/// Each fault has the same effects.
fn result(faults: &[Fault], effects: &[Effect]) -> Rehearsal {
    let row = |fault: &Fault| OutageResult {
        outage: Outage {
            name: format!("{fault:?}"),
            title: String::new(),
            faults: vec![fault.clone()],
        },
        runs: 1,
        effects: effects.to_vec(),
        broken_runs: Vec::new(),
    };
    let watched = |effect: &Effect| Watched {
        subject: effect.subject.clone(),
        label: effect.subject.to_string(),
        is_public: false,
    };
    Rehearsal {
        seeds: 1,
        subjects: effects.iter().map(watched).collect(),
        outages: faults.iter().map(row).collect(),
        ..Rehearsal::default()
    }
}

fn after_power_loss(cluster: &Blueprint, effects: &[Effect]) -> Vec<Advice> {
    let faults = [Fault::Machine("a1".to_owned()), Fault::Zone("a".to_owned())];
    advice(cluster, &result(&faults, effects))
}

#[test]
fn one_change_is_named_once_and_covers_dependants() {
    let needs = Fact::Needs {
        service: "api".to_owned(),
    };
    let effects = [
        effect("api", 32_000, &[hit(1, 1)]),
        effect("cart", 32_000, &[hit(1, 1)]),
        effect("web", 32_000, &[hit(1, 3), needs]),
    ];
    let all = after_power_loss(
        &cluster(&[("api", ""), ("cart", ""), ("web", "deploy: {replicas: 3}")]),
        &effects,
    );
    assert_eq!(all.len(), 1, "{all:?}");
    assert_eq!(
        (&*all[0].title, all[0].cells.len()),
        ("Run two copies of api and cart", 6)
    );
}

#[test]
fn advised_keys_free_and_spread_the_copies() {
    let pinned = "deploy: {placement: {constraints: [node.labels.zone == a, node.hostname != c1]}}";
    let all = after_power_loss(
        &cluster(&[("web", pinned)]),
        &[effect("web", 32_000, &[hit(1, 1)])],
    );
    let mended = cluster(&[("web", &all[0].compose.join("\n"))]);
    let spec = &mended.services[0].spec;
    assert_eq!(spec.replicas, 2);
    assert_eq!(spec.placement.constraints, ["node.name != c1"]);
    assert_eq!(spec.placement.spread, ["zone"]);
}

#[test]
fn advised_keys_leave_nothing_to_advise_for_a_rollout() {
    let result = result(
        &[Fault::Rollout("web".to_owned())],
        &[effect("web", 60_000, &[])],
    );
    let keys = advice(&cluster(&[("web", "")]), &result)[0]
        .compose
        .join("\n");
    assert!(advice(&cluster(&[("web", &keys)]), &result).is_empty());
}

#[test]
fn start_first_is_not_advised_on_the_network_of_the_worker() {
    let exported = cluster(&[("web", "network_mode: host")]).to_toml();
    let result = result(
        &[Fault::Rollout("web".to_owned())],
        &[effect("web", 60_000, &[])],
    );
    let all = advice(&Blueprint::parse(&exported).unwrap(), &result);
    assert_eq!(all[0].title, "End bad rollouts of web sooner");
    assert!(!all[0].compose.concat().contains("start-first"));
}

#[test]
fn constraints_that_cannot_go_call_for_a_worker() {
    let down = [effect("web", 32_000, &[hit(2, 2)])];
    let mut arm = cluster(&[("web", "platform: linux/arm64\ndeploy: {replicas: 2}")]);
    arm.machines[0].platform = "linux/arm64".to_owned();
    let keys = "deploy: {replicas: 2, placement: {constraints: [node.hostname == a1]}}";
    let mut counted = cluster(&[("web", keys)]);
    counted.services[0].assumed = blueprint::Assumed {
        constraints: vec!["node.labels.tier == front".to_owned()],
        stand_in: Some("node.name == a1".to_owned()),
    };
    for (cluster, constraint) in [(arm, "node.platform.arch"), (counted, "node.labels.tier")] {
        let all = after_power_loss(&cluster, &down);
        assert_eq!(all.len(), 1, "{all:?}");
        assert!(all[0].why.contains(constraint), "{all:?}");
        assert!(all[0].compose.is_empty(), "{all:?}");
    }
}

#[test]
fn a_global_service_is_told_that_its_volume_binds_it() {
    let keys = "volumes: ['rows:/data']\ndeploy: {mode: global}";
    let all = after_power_loss(
        &cluster(&[("web", keys)]),
        &[effect("web", 60_000, &[hit(1, 1)])],
    );
    assert!(all[0].why.contains("x-per-replica"), "{all:?}");
}

#[test]
fn summary_has_the_notes_and_each_chosen_class() {
    let faults = [Fault::Leader, Fault::Managers];
    let mut result = result(&faults, &[effect("web", 0, &[])]);
    result.outages[1].effects = vec![effect("web", 32_000, &[])];
    (result.are_chosen, result.notes) = (true, vec!["A task has no place.".to_owned()]);
    let text = summary(&cluster(&[("web", "")]), &result);
    for part in [
        "A task has no place.",
        "32.0 s",
        "at once can take down web",
    ] {
        assert!(text.contains(part), "{text}");
    }
}

#[test]
fn backup_key_is_advised_only_where_it_saves_the_data() {
    let advised = |keys: &str| {
        let cluster = Blueprint::parse(&cluster(&[("db", keys)]).to_toml()).unwrap();
        let mut lost = effect("db", 60_000, &[hit(1, 1)]);
        let volume = Some(cluster.services[0].spec.volumes[0].volume.clone());
        lost.data_at_risk.push(DataAtRisk {
            volume,
            machines: Vec::new(),
            is_lost: true,
        });
        let all = after_power_loss(&cluster, &[lost]);
        Vec::from_iter(all.iter().map(|advice| advice.compose.concat()))
    };
    // The last advice is to replicate the data. It must not be a second copy.
    assert_eq!(advised("volumes: ['rows:/data']"), ["x-backup: true", ""]);
    assert_eq!(advised("volumes: ['rows:/data']\nx-backup: true"), [""]);
    assert_eq!(advised("volumes: ['/srv/db:/data']"), ["", ""]);
}

#[test]
fn verdict_claims_nothing_about_outages_that_were_not_chosen() {
    let mut result = result(&[Fault::Leader], &[effect("web", 0, &[])]);
    result.are_chosen = true;
    assert!(
        verdict::verdict(&result)[0]
            .text
            .starts_with("None of the chosen")
    );
}

#[test]
fn room_is_advised_only_if_it_is_the_obstacle() {
    let pending = Fact::Pending {
        tasks: 2,
        reason: String::new(),
    };
    let effects = [effect("web", 0, &[hit(2, 4), pending])];
    let keys = "deploy:\n  replicas: 4\n  resources: {reservations: {memory: 1g}}";
    assert!(
        after_power_loss(&cluster(&[("web", keys)]), &effects)[0]
            .why
            .contains("2048 MiB")
    );
    let keys = format!("{keys}\n  placement: {{max_replicas_per_node: 1}}");
    assert!(after_power_loss(&cluster(&[("web", &keys)]), &effects).is_empty());
}

#[test]
fn verdict_tells_a_pause_from_an_outage() {
    let text = |ms| {
        summary(
            &cluster(&[("web", "")]),
            &result(&[Fault::Leader], &[effect("web", ms, &[])]),
        )
    };
    assert!(text(1_500).contains("the longest pause was 1.5 s"));
    assert!(text(32_000).contains("One failure can take down web."));
}

#[test]
fn no_name_ends_the_data_of_the_page() {
    let result = result(&[Fault::Zone("</script><!--".to_owned())], &[]);
    let page = html(&cluster(&[("web", "")]), &result);
    assert_eq!(page.matches("</script>").count(), 2);
}
