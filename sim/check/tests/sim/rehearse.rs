//! Rehearsals find what was built into a cluster, and their replays show the same.

use crate::support::in_own_process;
use blueprint::{Blueprint, Input};
use rehearsal::{Downtime, Effect, Fact, Rehearsal, Stage};
use sim::trace::Level;
use sim_tools::rehearse::{Disk, Options, rehearse, run_once};
use std::sync::Arc;

/// Workers are marked down early, so that runs are short.
fn stage(mut blueprint: Blueprint) -> Arc<Stage> {
    blueprint.settings.down_after_ms = Some(6_000);
    Arc::new(Stage::new(blueprint).unwrap())
}

fn example(file: &str) -> Arc<Stage> {
    let path = |file| {
        format!(
            "{}/../../src-bin/example/{file}",
            env!("CARGO_MANIFEST_DIR")
        )
    };
    let input = Input {
        files: vec![path(file)],
        machines: Some(path("machines.toml")),
        ..Input::default()
    };
    stage(input.load(&Disk, Default::default()).unwrap())
}

/// One run of each outage, with a limit of 5 s for everything.
fn run(stage: &Arc<Stage>, outages: &[&str]) -> Rehearsal {
    let options = Options {
        outage: outages.iter().map(ToString::to_string).collect(),
        seeds: Some(1),
        max_outage: vec!["5s".to_owned()],
        jobs: 1,
    };
    let result = rehearse(stage, &options, "storm rehearse").unwrap();
    for outage in &result.outages {
        assert_eq!(outage.broken_runs, []);
    }
    result
}

fn exceeded(result: &Rehearsal) -> Vec<String> {
    let limits = result.limits.iter();
    limits
        .flat_map(|it| {
            it.exceeded_by
                .iter()
                .map(|by| format!("{} {by}", it.subject))
        })
        .collect()
}

fn effect<'a>(result: &'a Rehearsal, outage: usize, subject: &str) -> &'a Effect {
    let mut effects = result.outages[outage].effects.iter();
    effects
        .find(|it| it.subject.to_string() == subject)
        .unwrap()
}

fn both_weak_points_of_the_example_are_found_and_replayed() {
    let stage = example("compose.yaml");
    let result = run(&stage, &["machine"]);
    assert_eq!(
        exceeded(&result),
        ["shop-checkout machine:w1", "shop-search machine:w3"]
    );
    let search = effect(&result, 2, "shop-search");
    assert_eq!(search.downtime.worst, Downtime::UntilRepaired);
    assert!(search.after_repair_ms.is_some());
    assert!(
        search
            .facts
            .iter()
            .any(|it| matches!(it, Fact::Pending { tasks: 2, .. }))
    );

    let checkout = effect(&result, 0, "shop-checkout");
    assert!(checkout.downtime.worst < Downtime::Ms(20_000));
    assert_eq!(
        checkout.replay,
        "storm rehearse --outage machine:w1 --replay 1"
    );
    let first = &result.outages[0];
    let replayed = run_once(&stage, &first.outage, 1, Some(Level::Traffic));
    for (figures, effect) in replayed
        .rehearsed
        .unwrap()
        .figures
        .iter()
        .zip(&first.effects)
    {
        assert_eq!(figures.downtime, effect.downtime.worst);
        assert_eq!(figures.failed_calls, effect.failed_calls.map(|it| it.worst));
    }
}

fn named_limit_replaces_the_general_one_but_allows_no_lasting_failures() {
    let options = Options {
        outage: vec!["machine:w1".to_owned(), "link:w1,w2".to_owned()],
        seeds: Some(1),
        max_outage: vec!["checkout=60s".to_owned(), "5s".to_owned()],
        jobs: 1,
    };
    let result = rehearse(&example("compose.yaml"), &options, "").unwrap();
    assert_eq!(exceeded(&result), ["shop-checkout link:w1,w2"]);
}

fn mended_example_keeps_its_limits() {
    let result = run(&example("mended.yaml"), &["machine"]);
    assert_eq!(exceeded(&result), [] as [&str; 0]);
}

fn tasks_volumes_and_partitions_are_where_the_export_has_them() {
    let export = "machine = [{ name = 'm', count = 3 }]
        volumes = { data = 'm3' }
        topic = [{ name = 'logs', partitions = 1, replicas = 1, placement = [['m3']] }]
        service = [
            { name = 'web', replicas = 2, tasks = ['m2', 'm2'], expose = [80], needs = ['db'] },
            { name = 'db', volumes = [{ volume = 'data', target = '/data' }] },
        ]";
    let result = run(
        &stage(Blueprint::parse(export).unwrap()),
        &["lost-disk:m3", "cut:m2", "rollout:web"],
    );
    let expected = [
        "web lost-disk:m3",
        "web cut:m2",
        "web rollout:web",
        "db lost-disk:m3",
        "topic:logs lost-disk:m3",
    ];
    assert_eq!(exceeded(&result), expected);
    for subject in ["db", "topic:logs"] {
        assert!(effect(&result, 0, subject).data_at_risk[0].is_lost);
    }
    assert_eq!(effect(&result, 0, "keys").data_at_risk, []);
}

fn service_that_fits_nowhere_is_explained() {
    let export = "machine = [{ name = 'm', cpus = 1 }]
        service = [{ name = 'big', resources.reservations.cpu_milli = 2000 }]";
    let stage = stage(Blueprint::parse(export).unwrap());
    let error = rehearse(&stage, &Options::default(), "").unwrap_err();
    assert!(
        error.contains("big has no place") && error.contains("CPU"),
        "{error}"
    );
}

#[test]
fn rehearsals_show_what_was_built_in() {
    in_own_process("rehearse::rehearsals_show_what_was_built_in", || {
        both_weak_points_of_the_example_are_found_and_replayed();
        named_limit_replaces_the_general_one_but_allows_no_lasting_failures();
        mended_example_keeps_its_limits();
        tasks_volumes_and_partitions_are_where_the_export_has_them();
        service_that_fits_nowhere_is_explained();
    });
}
