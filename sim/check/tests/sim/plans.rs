//! Plans as data: they can be written and read, and a failing plan shrinks to what makes it fail.

use scenarios::failure;
use sim::run::plan::Plan;
use sim_tools::save;
use sim_tools::shrink::{kind_of, shrink};
use std::collections::BTreeMap;
use std::mem::discriminant;

#[test]
fn plan_survives_json_round_trip() {
    for scenario in scenarios::all() {
        for seed in 1..=50 {
            let text = Plan::of(&scenario, seed, None).to_json().unwrap();
            let again = Plan::from_json(&text).unwrap().to_json().unwrap();
            assert_eq!(text, again, "{} seed {seed}", scenario.name);
        }
    }
}

#[test]
fn auth_is_drawn_in_a_share_of_runs_and_changes_nothing_else() {
    let drawn = scenarios::find("short-managers").unwrap();
    let mut off = drawn.clone();
    off.cluster.auth = Some(scenarios::Auth::Off);
    let mut count = 0;
    for seed in 1..=400 {
        let (plan, without) = (Plan::of(&drawn, seed, None), Plan::of(&off, seed, None));
        count += u32::from(plan.auth);
        let rest = Plan {
            auth: false,
            scenario: off.clone(),
            ..plan
        };
        assert_eq!(rest.to_json(), without.to_json(), "seed {seed}");
    }
    assert!((5..=35).contains(&count), "{count} of 400");
}

#[test]
fn invalid_plan_is_rejected_with_a_reason() {
    let plan = Plan::of(&scenarios::find("leader-crash").unwrap(), 1, None);
    let none = Plan {
        nodes: 0,
        ..plan.clone()
    };
    let error = Plan::from_json(&none.to_json().unwrap()).unwrap_err();
    assert_eq!(error, "nodes must be 1 to 9");
    let mut few = plan;
    few.steps[0].shares.pop();
    let error = Plan::from_json(&few.to_json().unwrap()).unwrap_err();
    assert!(error.contains("four shares"), "{error}");
}

#[test]
fn failing_plan_shrinks_to_the_cause() {
    let scenario = scenarios::find("disk-stall").unwrap();
    let has_rot = |plan: &Plan| {
        let mut labels = plan
            .steps
            .iter()
            .map(|planned| planned.step.label.as_deref());
        labels.any(|label| label == Some("rot"))
    };
    let whole = (1..100)
        .map(|seed| Plan::of(&scenario, seed, None))
        .find(|plan| has_rot(plan) && plan.clients > 2 && plan.steps.len() > 3)
        .unwrap();
    // Fails only with the corrupted log and two clients; with one client it fails in another way.
    let run = |plan: &Plan| match (has_rot(plan), plan.clients) {
        (true, 2..) => vec![failure!(Linearizable, "key k{}", plan.clients)],
        (true, _) => vec![failure!("no leader at the end")],
        _ => Vec::new(),
    };
    let kind = kind_of(&run(&whole)[0]);
    assert_eq!(kind, "linearizability");
    let small = shrink(&whole, &kind, 1_000, run);
    assert_eq!(small.steps.len(), 1);
    assert!(has_rot(&small));
    assert_eq!((small.clients, small.nodes, small.watchers), (2, 3, 0));
    assert_eq!(
        (small.client_config.mix.len(), small.client_config.keys),
        (1, 1)
    );
    assert!(small.duration.as_millis() <= 1_400, "{:?}", small.duration);
    let action = &small.steps[0].step.action;
    assert!(matches!(action, scenarios::Action::BitRot { down_s, .. } if down_s.high <= 0.4));
    assert!(
        small
            .scenario
            .expect
            .iter()
            .all(|expectation| expectation.after.is_none())
    );
    // Without runs to spend, the plan is unchanged.
    assert_eq!(shrink(&whole, &kind, 0, run).steps.len(), whole.steps.len());
}

#[test]
fn shrinking_removes_generated_workloads_and_tries_only_valid_plans() {
    let scenario = scenarios::find("machines").unwrap();
    for seed in 0..4 {
        let small = shrink(&Plan::of(&scenario, seed, None), "lost", 1_000, |plan| {
            Plan::from_json(&plan.to_json().unwrap()).unwrap();
            Vec::from_iter(plan.machines.then(|| failure!("lost")))
        });
        assert_eq!(small.generated, Default::default());
    }
}

#[test]
fn failure_kind_ignores_numbers() {
    assert_eq!(
        kind_of(&"T-3 (a new leader): 1203 ms, the bound is 1000".into()),
        kind_of(&"T-3 (a new leader): 99 ms, the bound is 1000".into())
    );
    assert_ne!(
        kind_of(&"no leader at the end".into()),
        kind_of(&"no leader within 30s: n1".into())
    );
}

#[test]
fn saved_plan_is_a_scenario_with_the_same_cluster_clients_and_steps() {
    let knobs = BTreeMap::from([("snapshot_entries".to_owned(), scenarios::Span::one(33.0))]);
    for scenario in scenarios::all() {
        let (name, plan) = (&scenario.name, Plan::of(&scenario, 1, None));
        let saved = save::scenario_of(&plan, "saved", 0.4, &knobs);
        let text = save::write(&saved, "key \"k1\" is lost", &[3, 7]).unwrap();
        let read = sim_tools::file::parse(&text).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert_eq!(
            (&read.cluster, &read.workload, &read.step),
            (&saved.cluster, &saved.workload, &saved.step),
            "{name}"
        );
        // Another seed draws the same size, and every step at about the same time.
        let again = Plan::of(&read, 2, None);
        let size = |plan: &Plan| (plan.nodes, plan.workers, plan.profile, plan.steps.len());
        assert_eq!(size(&again), size(&plan), "{name}");
        assert_eq!(again.knobs.snapshot_entries, 33, "{name}");
        for (step, planned) in read.step.iter().zip(&plan.steps) {
            let (at_s, before) = (planned.at.as_secs_f64(), &planned.step);
            assert!((step.at_s.low..=step.at_s.high).contains(&at_s), "{name}");
            assert_eq!(
                (discriminant(&step.action), step.when, &step.label),
                (discriminant(&before.action), before.when, &before.label),
                "{name}"
            );
        }
    }
}
