//! Tests of what separates stacks: claims, consumers and shares.

use super::stacks::{member, mounting};
use super::*;
use crate::claims::Claims;
use crate::command::VolumeSeed;
use crate::consumers::Consumers;
use identity::Grants;
use scheduler::model::Volume;
use serde_json::{Value, json};
use service::share::Resource;

fn route(host: &str, port: u16, certificate: Option<&str>) -> Value {
    json!({ "routes": [{ "host": host, "port": port, "target": 80, "certificate": certificate }] })
}

fn port(host: u16, mode: &str) -> Value {
    json!({ "ports": [{ "host": host, "target": host, "mode": mode }] })
}

impl TestFleet {
    fn may_claim(&self, grants: &str, spec: &Spec) -> bool {
        let grants = Grants::parse(grants.split(' ')).unwrap();
        let command = Command::ServiceCreate { spec: spec.clone() };
        let claims = Claims::new(&self.cluster.fleet, &grants);
        claims.check_command(&command).is_ok()
    }
}

#[test]
fn an_overlapping_claim_needs_both_stacks() {
    let mut test = TestFleet::new();
    test.create(member("shop-test", "edge", port(8443, "host")));
    test.create(member("shop-test", "web", route("a.b.c.test", 0, None)));
    let container = json!({ "host_network": true });
    let fields = json!({ "image": "agent", "container": container, "expose": [9100] });
    test.create(member("shop-test", "agent", fields));

    for (name, fields) in [
        ("test-db", json!({})),
        ("db", mounting("shop-test-data", false)),
        ("db", mounting("shop-test", true)),
        (
            "db",
            json!({ "placement": { "with_volumes": ["shop-test-data"] } }),
        ),
        ("web", port(8443, "host")),
        ("web", port(9100, "ingress")),
        ("web", route("a.b.c.test", 8080, None)),
        ("web", route("*.b.c.test", 0, None)),
    ] {
        let spec = member("shop", name, fields);
        assert!(!test.may_claim("operate:stack/shop", &spec), "{spec:?}");
        assert!(test.may_claim("operate:stack/shop operate:stack/shop-test", &spec));
    }

    test.create(member("shop", "web", json!({})));
    let spec = member("shop-test", "db", mounting("shop-test-data", false));
    assert!(test.may_claim("operate:stack/shop-test", &spec));
}

#[test]
fn a_key_reserves_at_most_half_of_what_other_stacks_leave() {
    let mut test = TestFleet::with_workers(&["w"]);
    let workers = &mut test.cluster.fleet.view.workers;
    let id = *workers.keys().next().unwrap();
    workers.get_mut(&id).unwrap().capacity.memory_bytes = 8 << 30;
    let reserving = |gib: u64| {
        let resources = json!({ "reservations": { "memory_bytes": gib << 30 } });
        member(
            "shop",
            "db",
            json!({ "replicas": 1, "resources": resources }),
        )
    };

    assert!(test.may_claim("operate:stack/shop", &reserving(4)));
    assert!(!test.may_claim("operate:stack/shop", &reserving(5)));
    assert!(test.may_claim("operate", &reserving(5)));
}

#[test]
fn a_wide_claim_needs_an_admin_once() {
    for fields in [
        port(443, "ingress"),
        port(80, "host"),
        route("*", 0, None),
        route("*.example.com", 0, None),
        route("shop.example.com", 443, None),
        route("shop.example.com", 80, Some("shop-tls")),
    ] {
        let mut test = TestFleet::new();
        let spec = member("shop", "web", fields);
        assert!(!test.may_claim("operate:stack/shop", &spec), "{spec:?}");
        assert!(test.may_claim("operate", &spec));

        test.create(spec.clone());
        assert!(test.may_claim("operate:stack/shop", &spec), "{spec:?}");
    }

    let narrow = member("shop", "web", route("*.shop.example.com", 0, None));
    assert!(TestFleet::new().may_claim("operate:stack/shop", &narrow));
}

#[test]
fn not_even_an_admin_mounts_a_volume_that_only_looks_like_its_own() {
    let mut test = TestFleet::new();
    test.apply_ok(create_volume("shop", "billing-data"));

    let spec = member("shop-billing", "db", mounting("shop-billing-data", false));
    test.refused(Command::ServiceCreate { spec }, "belongs to stack shop");
    test.create(member("blog", "db", mounting("shop-billing-data", false)));
}

#[test]
fn a_removed_service_consumes_until_its_task_has_ended() {
    let mut test = TestFleet::with_workers(&["w"]);
    let mut job = member("shop", "job", mounting("shop-scripts", false));
    job.replicas = 1;
    test.create(job);
    test.converge();
    let task = test.cluster.fleet.view.tasks.values().next().unwrap().id.0;
    test.report(task, State::Running);
    let is_consumed = |test: &TestFleet| {
        let consumers = Consumers::new(&test.cluster.fleet);
        !consumers.of_volume("shop-scripts").is_empty()
    };

    let id = test.service("shop-job").id;
    test.cluster
        .fleet
        .view
        .services
        .get_mut(&id)
        .unwrap()
        .removing = true;
    assert!(is_consumed(&test));

    let tasks = &mut test.cluster.fleet.view.tasks;
    tasks.get_mut(&TaskId(task)).unwrap().state = State::Stopped;
    assert!(!is_consumed(&test));
}

#[test]
fn a_write_reaches_the_readers_of_its_readers() {
    let mut test = TestFleet::new();
    let mounts = |reads: &str, writes: &str| {
        json!({ "volumes": [
            { "volume": reads, "target": "/in", "read_only": true, "shared": true },
            { "volume": writes, "target": "/out", "shared": true },
        ]})
    };
    let mut build = member("shop", "build", mounts("shop-source", "shop-scripts-2"));
    build.secrets = vec![service::spec::SecretMount::new("shop-token")];
    test.create(build);
    test.create(member("shop", "root", mounting("shop-scripts", true)));
    test.create(member("shop", "lint", mounts("shop-source", "shop-report")));

    let consumers = Consumers::new(&test.cluster.fleet);
    let names = |specs: Vec<&Spec>| {
        let names = std::collections::BTreeSet::from_iter(specs.iter().map(|it| &it.name[5..]));
        Vec::from_iter(names).join(" ")
    };
    assert_eq!(names(consumers.of_volume("shop-source")), "build lint root");
    assert_eq!(names(consumers.of_secret("shop-token")), "build root");
    assert_eq!(names(consumers.of_volume("shop-report")), "lint");

    let lint = &test.service("shop-lint").current.spec;
    assert_eq!(names(consumers.of_service(lint)), "lint");
}

fn create_volume(stack: &str, name: &str) -> Command {
    Command::VolumeCreate {
        name: format!("{stack}-{name}"),
        worker: None,
        stack: Some(stack.to_owned()),
    }
}

fn seed(stack: &str, name: &str, files: usize) -> Command {
    let seed = VolumeSeed {
        name: format!("{stack}-{name}"),
        stack: Some(stack.to_owned()),
        worker: "w".to_owned(),
        is_replicated: false,
        size_bytes: 0,
        manifest: vec![(0, 0); files],
    };
    Command::VolumeSeed { seed: seed.into() }
}

/// Takes more of `resource` for `stack`. The first requests are large, to fill its share quickly.
fn take(test: &TestFleet, resource: Resource, stack: &str, step: u16) -> Command {
    let service = |fields| Command::ServiceCreate {
        spec: member(stack, &format!("s{step}"), fields),
    };
    match resource {
        Resource::Partitions
        | Resource::ReservedMemory
        | Resource::ReservedMillicpus
        | Resource::VolumeBytes
        | Resource::TopicBytes
        | Resource::KeyBytes => {
            unreachable!("the fleet has none")
        }
        Resource::Services => service(json!({})),
        Resource::ServiceMemory => service(json!({ "replicas": 10_000 })),
        Resource::Ports => service(port(1_000 + step, "host")),
        Resource::Volumes if step.is_multiple_of(2) => create_volume(stack, &step.to_string()),
        Resource::Volumes => {
            let mut fields = mounting(&format!("{stack}-v{step}"), true);
            fields["replicas"] = json!(1_000);
            service(fields)
        }
        Resource::Transfers => seed(stack, &step.to_string(), 0),
        Resource::SeededFiles => seed(stack, &step.to_string(), 1_000),
        Resource::Secrets => {
            let mut put = test.secret_command(&format!("{stack}-{step}"), 1, b"x");
            if let Command::SecretPut { stack: owner, .. } = &mut put {
                *owner = Some(stack.to_owned());
            }
            put
        }
        Resource::ReleaseHistory => {
            let mut services = Vec::new();
            for number in 0..=step {
                let env = json!({ "env": { "A": "a".repeat(30_000) } });
                let spec = member(stack, &format!("s{number}"), env);
                services.push(service::release::ReleaseService::new(spec));
            }
            let fleet = &test.cluster.fleet;
            let plan = crate::stack::plan::apply(fleet, stack, services, Default::default());
            let submission = Box::new(plan.unwrap().submission);
            Command::ReleaseSubmit { submission }
        }
    }
}

/// Lets objects without a stack hold most of the limits that would take long to exhaust.
fn fill_as_admin(test: &mut TestFleet, resource: Resource) {
    let fleet = &mut test.cluster.fleet;
    let mut add_services = |count: u64, spec: Spec| {
        for number in 0..count {
            let id = ServiceId(1 << 40 | number);
            let name = format!("a{number}");
            let service = scheduler::model::Service::new(
                id,
                Spec {
                    name,
                    ..spec.clone()
                },
            );
            fleet.view.services.insert(id, service);
        }
    };
    match resource {
        Resource::Services => add_services(resource.limit() - 20, spec("a", 0)),
        Resource::Ports => {
            let mut spec = spec("a", 0);
            let ports = (2_000..2_064).map(|host| service::spec::Port {
                host,
                ..Default::default()
            });
            spec.ports = ports.collect();
            add_services(resource.limit() / 64, spec);
        }
        Resource::SeededFiles => {
            let files = resource.limit() as usize - 20_000;
            fleet.seeds.insert("a".to_owned(), vec![(0, 0); files]);
            fleet.view.volumes.insert("a".to_owned(), Volume::default());
        }
        Resource::ReleaseHistory => {
            let sizes = &mut fleet.stacks.or_default("old".to_owned()).sizes;
            sizes.insert(1, resource.limit() - 1_000_000);
        }
        _ => {}
    }
}

#[test]
fn a_stack_that_has_exhausted_a_limit_leaves_room_for_another() {
    for resource in Resource::OF_FLEET {
        let mut test = TestFleet::with_workers(&["w"]);
        test.keyring();
        fill_as_admin(&mut test, resource);

        // This skips the comparison with the records, which lack the objects of the admin.
        let mut attempt = |stack, step| {
            let command = take(&test, resource, stack, step);
            test.index += 1;
            let at = EntryContext {
                index: 4 * test.index + 1,
                feature_level: base::feature_level::MAX,
                ..EntryContext::default()
            };
            test.cluster.apply(&command.into(), at)
        };
        let refused = (0..1_000).find_map(|step| attempt("greedy", step).err());
        let message = refused.unwrap().message;
        assert!(message.contains("stack greedy would have"), "{message}");
        assert!(message.contains(resource.label()), "{message}");

        attempt("modest", 0).unwrap();
    }
}

#[test]
fn services_take_at_most_half_of_the_smallest_memory_budget() {
    let mut fleet = crate::Fleet::default();
    let limits = [None, Some(4 << 20), Some(96 << 20), Some(1 << 30)].map(|budget| {
        fleet.memory_budget = budget;
        let usage = fleet.holdings(Resource::ServiceMemory).usage(Some("shop"));
        (usage.limit >> 20, usage.share >> 20)
    });
    assert_eq!(limits, [(160, 80), (16, 8), (48, 24), (160, 80)]);
}
