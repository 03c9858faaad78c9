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

fn example(file: &str, floating_ip: bool) -> Arc<Stage> {
    let path = |file| {
        format!(
            "{}/../../src-bin/example/{file}",
            env!("CARGO_MANIFEST_DIR")
        )
    };
    let input = Input {
        files: vec![path(file)],
        machines: Some(path("machines.toml")),
        floating_ip,
        ..Input::default()
    };
    stage(input.load(&Disk, Default::default()).unwrap())
}

fn described(export: &str) -> Arc<Stage> {
    stage(Blueprint::parse(export).unwrap())
}

/// One run of each outage.
fn run(stage: &Arc<Stage>, outages: &[&str], limits: &[&str]) -> Rehearsal {
    let options = Options {
        outage: outages.iter().map(ToString::to_string).collect(),
        seeds: Some(1),
        max_outage: limits.iter().map(ToString::to_string).collect(),
        jobs: 1,
        ..Options::default()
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
    let stage = example("compose.yaml", false);
    let result = run(&stage, &["machine:w1", "machine:w3"], &["web=5s"]);
    assert!(exceeded(&result).contains(&"ingress machine:w1".to_owned()));
    let labels = Vec::from_iter(result.subjects.iter().map(|watched| &*watched.label));
    assert_eq!((labels[0], &labels[3..]), ("web", &["ingress"][..]));
    for (outage, cause) in ["shop-db", "shop-search"].into_iter().enumerate() {
        let (web, service) = (effect(&result, outage, "shop-web"), cause.to_owned());
        assert_eq!(web.downtime.worst, Downtime::UntilRepaired);
        assert!(web.after_repair_ms.is_some());
        assert!(web.facts.contains(&Fact::Needs { service }), "{web:?}");
    }
    // The lost ingress does not hide that this service survives.
    let ingress = effect(&result, 0, "ingress");
    assert_eq!(ingress.downtime.worst, Downtime::UntilRepaired);
    assert!(effect(&result, 0, "shop-search").downtime.worst < Downtime::Ms(5_000));

    assert_eq!(
        ingress.replay,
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

fn mended_example_survives_without_the_holder_of_its_address() {
    let result = run(&example("mended.yaml", true), &["machine:w1"], &["10s"]);
    assert_eq!(exceeded(&result), [] as [&str; 0]);
}

/// The database declares no port, and calls its caller.
const CYCLE: &str = "machine = [{ name = 'm', count = 3 }]
    settings = { floating_ip = 'm2' }
    volumes = { data = 'm3' }
    service = [
        { name = 'web', tasks = ['m1'], ports = [{ host = 8001 }], needs = ['db'] },
        { name = 'db', volumes = [{ volume = 'data', target = '/data' }], needs = ['web'] },
    ]";

fn requests_cross_the_ingress_the_links_and_the_disks() {
    let outages = ["freeze:m2", "link:m1,m3", "full-disk:m3", "reboot:m3"];
    let result = run(&described(CYCLE), &outages, &["web=15s", "1h"]);
    let expected = ["db full-disk:m3", "web full-disk:m3", "web reboot:m3"];
    assert_eq!(exceeded(&result), expected);
    for outage in 0..2 {
        assert!(effect(&result, outage, "web").downtime.worst > Downtime::Ms(0));
    }
}

fn unknown_spreads_to_callers_and_meets_no_limit() {
    let mut cluster = Blueprint::parse(CYCLE).unwrap();
    cluster.services[1].unread_image = Some("offline".to_owned());
    let stage = stage(cluster);
    let result = run(&stage, &["link:m2,m3"], &["web=1h"]);
    assert_eq!(exceeded(&result), ["web link:m2,m3"]);
    let text = rehearsal::page::summary(&stage.blueprint, &result);
    assert!(text.contains("its downtime is unknown"), "{text}");
}

/// A machine that is only a manager also takes the set-up without `init`.
fn tasks_volumes_and_partitions_are_where_the_export_has_them() {
    let export = "machine = [
            { name = 'm1', role = 'manager' },
            { name = 'm2', role = 'both' },
            { name = 'm3', role = 'both' },
        ]
        volumes = { data = 'm3' }
        topic = [{ name = 'logs', partitions = 1, replicas = 1, placement = [['m3']] }]
        service = [
            { name = 'web', replicas = 2, tasks = ['m2', 'm2'], expose = [80], needs = ['db'] },
            { name = 'db', volumes = [{ volume = 'data', target = '/data' }] },
        ]";
    let mut stage = described(export);
    Arc::make_mut(&mut stage).has_keys = true;
    let result = run(&stage, &["lost-disk:m3", "cut:m2", "rollout:web"], &["4s"]);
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
    let error = rehearse(&described(export), &Options::default(), "").unwrap_err();
    assert!(
        error.contains("big cannot be scheduled") && error.contains("CPU"),
        "{error}"
    );
}

#[test]
fn rehearsals_show_what_was_built_in() {
    in_own_process("rehearse::rehearsals_show_what_was_built_in", || {
        both_weak_points_of_the_example_are_found_and_replayed();
        mended_example_survives_without_the_holder_of_its_address();
        requests_cross_the_ingress_the_links_and_the_disks();
        unknown_spreads_to_callers_and_meets_no_limit();
        tasks_volumes_and_partitions_are_where_the_export_has_them();
        service_that_fits_nowhere_is_explained();
    });
}
