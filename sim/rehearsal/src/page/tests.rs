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
            "  {name}:\n    image: nginx\n    {}\n",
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
        ("Run two replicas of api and cart", 6)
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
    assert_eq!(all[0].title, "Stop bad rollouts of web sooner");
    assert!(!all[0].compose.concat().contains("start-first"));
}

#[test]
fn constraints_that_cannot_go_call_for_a_worker() {
    let down = [effect("web", 32_000, &[hit(2, 2)])];
    let mut arm = cluster(&[("web", "platform: linux/arm64\ndeploy: {replicas: 2}")]);
    arm.machines[0].platform = "linux/arm64".to_owned();
    let keys = "deploy: {replicas: 2, placement: {constraints: [node.hostname == a1]}}";
    let mut counted = cluster(&[("web", keys)]);
    counted.services[0].assumed = blueprint::AssumedConstraints {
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
fn what_may_run_only_once_is_neither_scaled_nor_started_first() {
    let faults = [Fault::Leader, Fault::Rollout("job".to_owned())];
    let result = result(&faults, &[effect("job", 32_000, &[hit(1, 1)])]);
    for keys in ["command: crond", "x-state: cache", "volumes: [/data]"] {
        let all = advice(&cluster(&[("job", keys)]), &result);
        let lines = String::from_iter(all.iter().map(|advice| advice.compose.concat()));
        assert!(lines.contains("rollback"), "{keys}: {lines}");
        assert!(
            !lines.contains("replicas") && !lines.contains("start-first"),
            "{keys}: {lines}"
        );
    }
}

#[test]
fn scattered_volumes_move_to_the_service_that_cannot() {
    let pinned =
        "volumes: ['rows:/data']\ndeploy: {placement: {constraints: [node.hostname == b1]}}";
    let mut cluster = cluster(&[("db", pinned), ("web", "volumes: [/files]")]);
    for (service, machine) in cluster.services.iter_mut().zip(["b1", "c1"]) {
        service.spec.stack = Some("shop".to_owned());
        let volume = service.spec.volumes[0].of_slot(1).volume;
        cluster.volumes.insert(volume, machine.to_owned());
    }
    let all = after_power_loss(&cluster, &[effect("web", 60_000, &[hit(1, 1)])]);
    assert_eq!(all[0].title, "Move the volumes of web to b1");

    cluster.services[1].tasks = vec!["c1".to_owned()];
    for service in &mut cluster.services {
        service.spec.resources.reservations.cpu_milli = 2_500;
    }
    let all = after_power_loss(&cluster, &[effect("web", 60_000, &[hit(1, 1)])]);
    assert!(
        all.iter().all(|advice| advice.commands.is_empty()),
        "{all:?}"
    );
}

#[test]
fn an_accepted_outage_covers_callers_only_for_its_own_duration() {
    let mut cluster = cluster(&[("db", ""), ("web", "")]);
    cluster.accepted = vec![crate::accept::parse(&cluster, "service/db").unwrap()];
    let facts = [
        hit(1, 1),
        Fact::Needs {
            service: "db".to_owned(),
        },
    ];
    for (web_ms, count) in [(9_000, 0), (60_000, 1)] {
        let effects = [
            effect("db", 8_000, &[hit(1, 1)]),
            effect("web", web_ms, &facts),
        ];
        assert_eq!(after_power_loss(&cluster, &effects).len(), count);
    }
}

#[test]
fn the_override_file_changes_only_what_is_advised() {
    struct Files(String);
    impl blueprint::Files for Files {
        fn read(&self, path: &str) -> Result<Option<Vec<u8>>, String> {
            Ok(match path {
                "c.yaml" => Some(FILE.into()),
                "o.yaml" => Some(self.0.clone().into()),
                _ => None,
            })
        }

        fn inspect(&self, _: &str) -> Result<blueprint::Entry, String> {
            Ok(blueprint::Entry::Missing)
        }
    }
    const FILE: &str = "
services:
  cache: {image: redis, volumes: [/data], x-state: cache}
  my_web: {image: nginx, deploy: {placement: {constraints: [node.hostname == m1]}}}
  queue: {image: redis, volumes: [/data]}
";
    let load = |names: &str, text: String| {
        let files = names.split(' ').map(str::to_owned).collect();
        let input = blueprint::Input {
            files,
            ..Default::default()
        };
        input.load(&Files(text), Default::default()).unwrap()
    };
    let before = load("c.yaml", String::new());
    let faults = [Fault::Leader, Fault::Rollout("app-cache".to_owned())];
    let effects =
        ["app-cache", "app-my-web", "app-queue"].map(|name| effect(name, 60_000, &[hit(1, 1)]));
    let text = override_file(&before, &result(&faults, &effects)).unwrap();
    assert!(!text.contains("queue"), "{text}");
    let after = load("c.yaml o.yaml", text);
    let [mut cache, mut web] = [0, 1].map(|at| before.services[at].spec.clone());
    cache.volumes.clear();
    cache.update.on_failure = service::spec::OnFailure::Rollback;
    web.replicas = 2;
    web.placement.constraints.clear();
    assert_eq!(
        [&after.services[0].spec, &after.services[1].spec],
        [&cache, &web]
    );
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
