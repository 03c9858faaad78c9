//! Tests from the arguments to the blueprint, with files in memory.

use super::*;
use clap::Parser;

const SHOP: &str = "
name: shop
services:
  web_app:
    image: CANARY
    command: run --password CANARY
    environment: {CANARY: CANARY}
    labels: {CANARY: CANARY}
    user: CANARY
    working_dir: /CANARY
    healthcheck: {test: check CANARY, interval: 3s}
    configs: [CANARY]
    x-routes: [{host: shop.test, target: 80, certificate: acme}]
    deploy: {replicas: 2, resources: {reservations: {memory: 1g}}}
    depends_on: {db: {}, migrate: {condition: service_completed_successfully}}
  migrate: {image: a}
  db:
    image: a
    volumes: ['rows:/CANARY', 'rows:/again:ro', '/srv/db:/host']
    x-backup: {command: dump CANARY}
    deploy: {placement: {constraints: [node.labels.disk == ssd]}}
volumes: {rows: }
configs: {CANARY: {content: CANARY}}
";
const MACHINES: &str = "
[settings]
down_after = '10s'
[[machine]]
name = 'm'
count = 4
cpus = 2
labels = { disk = 'ssd', 'a.b' = '\"' }
[[topic]]
name = 'orders'
";

struct Memory<'a>(&'a [(&'a str, &'a str)]);

impl Files for Memory<'_> {
    fn read(&self, path: &str) -> Result<Option<Vec<u8>>, String> {
        let found = self.0.iter().find(|(name, _)| *name == path);
        Ok(found.map(|(_, text)| text.as_bytes().to_vec()))
    }

    fn inspect(&self, _: &str) -> Result<Entry, String> {
        Ok(Entry::Missing)
    }
}

/// Loads with the files `c.yaml` and `m.toml`.
fn load(line: &str, compose: &str, machines: &str) -> Result<Blueprint, String> {
    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        input: Input,
    }
    let command = Command::try_parse_from(format!("storm {line}").split_whitespace()).unwrap();
    let files = Memory(&[("c.yaml", compose), ("m.toml", machines)]);
    let redis = r#"{"errors": {}, "images": {"redis:7": {"volumes": ["/data"], "ports": [6379],
        "health": {"check": {"exec": {"command": ["ping"]}}}}}}"#;
    command.input.load_with(&files, BTreeMap::new(), &|_| {
        serde_json::from_str(redis).unwrap()
    })
}

#[test]
fn compose_file_and_numbers_make_a_cluster() {
    let line = "c.yaml --machines 4 --zones 3 --start-time web_app=8s,1s";
    let cluster = load(line, SHOP, "").unwrap();
    let machines = cluster.machines.iter();
    let machines = Vec::from_iter(machines.map(|machine| (&*machine.name, machine.is_manager())));
    assert_eq!(
        machines,
        [("a1", true), ("b1", true), ("c1", true), ("a2", false)]
    );
    let [db, web] = &cluster.services[..] else {
        panic!("the job is there")
    };
    assert_eq!((web.start_ms, db.start_ms), (Some(8_000), Some(1_000)));
    let mut unstated = db.clone();
    unstated.start_ms = None;
    assert_eq!(db.start_or_default_ms(), 1_000);
    assert_eq!(unstated.start_or_default_ms(), 3_000);
    assert_eq!(web.spec.depends_on, ["shop-db"]);
    assert_eq!(web.spec.health.as_ref().unwrap().interval_ms, 3_000);
    assert_eq!(db.spec.placement.constraints, ["node.name == a1"]);
    assert_eq!(db.spec.volumes.len(), 2);
}

#[test]
fn what_only_the_application_needs_may_be_missing() {
    let file = "
services:
  web:
    build: .
    env_file: missing.env
    environment: ['KEY=${KEY:?set it}']
    secrets: [key]
    ports: ['${PORT:?}:80']
    mem_limit: $LIMIT
    volumes: ['./missing.conf:/a.conf', '$DATA:/data']
    depoly: {}
secrets: {key: {file: missing.txt}}
";
    let cluster = load("c.yaml", file, "").unwrap();
    let spec = &cluster.service("web").unwrap().spec;
    assert_eq!((&spec.expose[..], spec.volumes.len()), (&[80][..], 1));
    let notes = cluster.notes.join("\n");
    assert!(
        notes.contains("empty: KEY, PORT, LIMIT, DATA") && notes.contains("depoly"),
        "{notes}"
    );
    let error = load("c.yaml", &file.replace("depoly: {}", "scale: x"), "").unwrap_err();
    assert!(error.starts_with("c.yaml:11: "), "{error}");
}

#[test]
fn an_image_adds_what_the_file_does_not_override() {
    let file = "
services:
  plain: {image: 'redis:7'}
  own: {image: 'redis:7', tmpfs: [/data], expose: [7000], healthcheck: {disable: true}}
";
    let cluster = load("c.yaml", file, "").unwrap();
    for (name, expected) in [("plain", (1, 6379, true)), ("own", (0, 7000, false))] {
        let spec = &cluster.service(name).unwrap().spec;
        assert_eq!(
            (spec.volumes.len(), spec.expose[0], spec.health.is_some()),
            expected
        );
    }
}

#[test]
fn what_is_not_read_or_not_simulated_is_unknown() {
    for (keys, flags, expected) in [
        ("image: 'redis:7'", "", ""),
        ("image: private", "", "--assume-image my_app"),
        ("image: private", "--assume-image my_app", ""),
        ("image: 'redis:7', environment: [DB_HOST]", "", "DB_HOST"),
        ("image: 'redis:7', environment: [DSN=$UNSET]", "", "DSN"),
        (
            "image: 'redis:7', environment: ['DSN=pg://a:$UNSET@db']",
            "",
            "",
        ),
        ("build: .", "", "builds it"),
        ("image: 'redis:7', env_file: gone.env", "", "gone.env"),
        (
            "image: 'redis:7', scale: 2",
            "--assume-image all",
            "separate data",
        ),
        ("image: 'redis:7', scale: 2, x-state: replicated", "", ""),
        ("image: 'redis:7', depends_on: [etcd]", "", "built-in"),
    ] {
        let file = format!("services: {{my_app: {{{keys}}}, etcd: {{x-builtin: etcd}}}}");
        let cluster = load(&format!("c.yaml {flags}"), &file, "").unwrap();
        let reasons = cluster.service("my_app").unwrap().unknowns().concat();
        assert_eq!(reasons.is_empty(), expected.is_empty(), "{keys}: {reasons}");
        assert!(reasons.contains(expected), "{keys}: {reasons}");
    }
}

#[test]
fn no_value_of_a_service_is_kept() {
    let project = compose::project::Project {
        is_stack: true,
        ..Default::default()
    };
    let mut specs = compose::read_in("c.yaml", SHOP, &project).unwrap().specs;
    let process = "name = 'a'\ncommand = ['CANARY']\nsecrets = ['CANARY']
        health.check.http = { port = 1, path = '/?key=CANARY' }
        routes = [{ host = '*', target = 1, certificate = 'CANARY' }]";
    specs.push(toml::from_str(process).unwrap());
    for spec in &specs {
        let kept = Service::new(spec).spec;
        assert!(!format!("{kept:?}").contains("CANARY"), "{kept:?}");
        assert_eq!(kept.check(), Ok(()));
    }
}

#[test]
fn file_is_read_as_it_was_written() {
    let mut cluster = load(
        "c.yaml --machines m.toml --start-time 1234ms",
        SHOP,
        MACHINES,
    )
    .unwrap();
    cluster.services[0].tasks = vec!["m4".to_owned()];
    cluster
        .volumes
        .insert("shop-rows".to_owned(), "m4".to_owned());
    cluster.compose_services.clear();
    let text = cluster.to_toml();
    assert_eq!(load("m.toml", "", &text).as_ref(), Ok(&cluster), "{text}");

    let changed = SHOP
        .replace("replicas: 2", "replicas: 5")
        .replace("db: {}, ", "");
    let changed = load("c.yaml --machines m.toml", &changed, &text).unwrap();
    let web = changed.service("web-app").unwrap();
    assert_eq!((web.spec.replicas, web.start_ms), (5, Some(1_234)));
    assert_eq!(web.spec.depends_on, ["shop-db"]);
    assert_eq!(changed.volumes, cluster.volumes);
}

#[test]
fn mistakes_are_named() {
    for (line, more, expected) in [
        ("", "", "no compose.yaml"),
        ("c.yaml --zones 4", "", "needs --machines 4"),
        ("c.yaml --machines 0", "", "must be 1 to"),
        ("c.yaml --start-time wbe=1s", "", "shop-web-app"),
        ("m.toml --zones 2", "", "edit it"),
        (
            "m.toml",
            "replicas = 4",
            "topic orders: `replicas` must be 1 to 3",
        ),
        ("m.toml", "placement = [['m1', 'm2', 'm4']]", "`placement`"),
        ("m.toml", "[[machine]]\nname = 'm1'", "two machines"),
        ("m.toml", "[[machine]]\ncpu = 1", "line 12"),
        (
            "m.toml",
            "[[service]]\nname = 'a'\nreplica = 1",
            "service a: unknown field",
        ),
        (
            "m.toml",
            "[[service]]\nname = 'a'\ntasks = ['x']",
            "not a worker",
        ),
    ] {
        let error = load(line, SHOP, &format!("{MACHINES}{more}")).unwrap_err();
        assert!(error.contains(expected), "{line} {more}: {error}");
    }
    let error = load("c.yaml --machines m.toml", SHOP, "[[machine]]\nname = 'a'").unwrap_err();
    assert!(error.contains("node.labels.disk == ssd"), "{error}");
    assert!(
        Blueprint::parse("format = 2\nnew = 1")
            .unwrap_err()
            .contains("format 2")
    );
}

#[test]
fn examples_of_the_packages_are_valid() {
    let machines = include_str!("../../../../src-bin/example/machines.toml");
    for compose in [
        include_str!("../../../../src-bin/example/compose.yaml"),
        include_str!("../../../../src-bin/example/mended.yaml"),
    ] {
        let cluster = load("c.yaml --machines m.toml", compose, machines).unwrap();
        assert_eq!(cluster.notes, [""; 0]);
    }
}

#[test]
fn export_of_the_first_release_still_reads() {
    let text = include_str!("../../../../ci/releases/0.1.0/export.toml");
    let cluster = Blueprint::parse(text).unwrap();
    assert_eq!(cluster.volumes["files"], "w1");
    assert_eq!(cluster.settings.down_after_ms, Some(30_000));
    assert_eq!((cluster.services.len(), cluster.topics.len()), (1, 2));
}

#[test]
fn replication_covers_image_volumes_but_no_worker_paths() {
    let file = "name: s\nservices: {db: {image: 'redis:7', volumes: ['/srv/db:/host']}}";
    let local = load("c.yaml", file, "").unwrap().to_toml();
    let flagged = load("c.yaml --replicate-volumes", file, "").unwrap();
    let applied_again = load("c.yaml --machines m.toml", file, &flagged.to_toml()).unwrap();
    let exported = load("m.toml --replicate-volumes", "", &local).unwrap();
    for cluster in [flagged, applied_again, exported] {
        let mounts = cluster.services[0].spec.volumes.iter();
        assert_eq!(
            Vec::from_iter(mounts.map(|mount| mount.replicated)),
            [false, true]
        );
    }
}
