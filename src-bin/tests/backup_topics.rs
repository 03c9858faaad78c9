//! Topics with real processes: a restore after a total loss, a recovery from one disk, the
//! comparison of replicas, and an automatic repair.

use crate::common::{Server, ask, endpoints, free_ports, three, until, whole};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

/// Timeout for elections, and for managers to copy their replicas.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
/// Partitions of the topic `orders`.
const PARTITIONS: usize = 3;

/// Values by offset.
type Records = BTreeMap<i64, String>;

/// Runs `seaworthy LINE` against `servers`. Returns its exit code and what it prints.
fn run(servers: &[Server], line: &str) -> (i32, String) {
    let mut command = Command::new(crate::common::PROGRAM);
    command.args(line.split(' ')).env_clear();
    command.env("SEAWORTHY_TIMEOUT", "30s");
    let output = command
        .env("SEAWORTHY_ENDPOINTS", endpoints(servers))
        .output();
    let output = output.unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat());
    (output.status.code().unwrap(), text.unwrap())
}

/// Runs a command that must succeed. Returns what it prints.
fn succeed(servers: &[Server], line: &str) -> String {
    let (code, text) = run(servers, line);
    assert_eq!(code, 0, "{line}: {text}");
    text
}

fn json(servers: &[Server], line: &str) -> Value {
    serde_json::from_str(&succeed(servers, &format!("{line} --output json"))).unwrap()
}

/// Three running brokers with the topic `orders`.
fn brokers(home: &Path) -> Vec<Server> {
    let mut servers = three(home);
    for (server, kafka) in servers.iter_mut().zip(free_ports(3)) {
        let file = server.home.join("node.toml");
        let listen = format!("[listen]\nkafka = \"{kafka}\"\n");
        let config = fs::read_to_string(&file).unwrap();
        fs::write(file, config.replace("[listen]\n", &listen)).unwrap();
    }
    servers.iter_mut().for_each(Server::start);
    whole(&servers);
    let create = format!("topic create orders --partitions {PARTITIONS} --replicas 3");
    succeed(&servers, &create);
    servers
}

/// The response of the manager that leads what `path` names.
fn ask_leader(servers: &[Server], method: &str, path: &str, body: &str) -> Value {
    until(WAIT_TIMEOUT, path, || {
        let mut answers = servers
            .iter()
            .map(|server| ask(server.http, method, path, body));
        answers.find_map(Result::ok)
    })
}

/// Writes ten records. Returns them.
fn produce(servers: &[Server], (topic, partition): (&str, usize), round: usize) -> Records {
    let values = (0..10).map(|at| format!("{topic} {partition} {round} {at:0>999}"));
    let records: Vec<Value> = values
        .clone()
        .map(|value| json!({ "value": value }))
        .collect();
    let body = json!({ "partition": partition, "records": records }).to_string();
    let path = format!("/v1/topics/{topic}/records");
    let first = ask_leader(servers, "POST", &path, &body)["offset"].as_i64();
    (first.unwrap()..).zip(values).collect()
}

fn consume(servers: &[Server], (topic, partition): (&str, usize)) -> Records {
    let (mut records, mut next) = (Records::new(), "start".to_owned());
    loop {
        let path = format!("/v1/topics/{topic}/partitions/{partition}/records?offset={next}");
        let read = ask_leader(servers, "GET", &path, "");
        for record in read["records"].as_array().unwrap() {
            let value = record["value"].as_str().unwrap().to_owned();
            records.insert(record["offset"].as_i64().unwrap(), value);
        }
        if read["next_offset"] == read["end_offset"] {
            return records;
        }
        next = read["next_offset"].to_string();
    }
}

/// This field of each partition of `orders`.
fn of_partitions(servers: &[Server], field: &str) -> Vec<Value> {
    let topic = ask_leader(servers, "GET", "/v1/topics/orders", "");
    let partitions = topic["partitions"].as_array().unwrap().iter();
    partitions
        .map(|partition| partition[field].clone())
        .collect()
}

fn wait_for_replicas(servers: &[Server]) {
    until(WAIT_TIMEOUT, "three replicas are in sync", || {
        let in_sync = of_partitions(servers, "in_sync");
        let is_whole = |nodes: &Value| nodes.as_array().unwrap().len() == 3;
        in_sync.iter().all(is_whole).then_some(())
    });
}

/// The committed offsets of a group.
fn offsets(servers: &[Server], group: &str) -> Vec<i64> {
    let group = ask_leader(servers, "GET", &format!("/v1/groups/{group}"), "");
    let offsets = group["offsets"].as_array().unwrap().iter();
    offsets
        .map(|offset| offset["offset"].as_i64().unwrap())
        .collect()
}

fn wipe(server: &mut Server) {
    server.kill();
    fs::remove_dir_all(server.home.join("data")).unwrap();
}

/// Corrupts the largest object of a partition. Nothing may take the backup for intact, or the
/// unfinished restore for a cluster.
fn check_corruption(servers: &mut [Server], storage: &Path, restore: &str) {
    let files = fs::read_dir(storage)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let files = files.filter(|file| file.extension().unwrap() == "partition");
    let file = files.max_by_key(|file| file.metadata().unwrap().len());
    let file = file.unwrap();
    let verify = format!("backup verify --storage {}", storage.display());
    let check = |servers: &[Server], why: &str| {
        for (line, expected) in [(&*verify, 7), (restore, 1)] {
            let (code, text) = run(servers, line);
            let is_named = text.contains("of topic orders") && text.contains(why);
            assert!(code == expected && is_named, "{line}: {code} {text}");
        }
    };
    let mut bytes = fs::read(&file).unwrap();
    fs::remove_file(&file).unwrap();
    check(servers, "is missing");
    bytes[500] ^= 1;
    fs::write(&file, &bytes).unwrap();
    check(servers, "checksum mismatch");
    bytes[500] ^= 1;
    fs::write(&file, &bytes).unwrap();

    let log = servers[0].home.join("log");
    fs::remove_file(&log).unwrap();
    servers[0].start();
    until(WAIT_TIMEOUT, "the manager refuses its data", || {
        let log = fs::read_to_string(&log).unwrap();
        log.contains("there is no log").then_some(())
    });
    wipe(&mut servers[0]);
}

#[test]
fn topics_are_restored_after_the_loss_of_all_machines() {
    let home = tempfile::tempdir().unwrap();
    let mut servers = brokers(home.path());
    let storage = home.path().join("backups");
    let from = format!("--storage {}", storage.display());
    succeed(&servers, "topic create logs");
    produce(&servers, ("logs", 0), 0);
    succeed(&servers, "group reset-offsets tail --topic logs --to end");
    let mut written = vec![Records::new(); PARTITIONS];
    let mut write = |round| {
        for (partition, records) in written.iter_mut().enumerate() {
            records.extend(produce(&servers, ("orders", partition), round));
        }
    };
    // More than one read of a backup.
    (0..120).for_each(&mut write);
    succeed(
        &servers,
        "group reset-offsets billing --topic orders --to 700",
    );
    let is_done = AtomicBool::new(false);
    let create = format!("backup create {from} --keep-last 1 --keep-daily 0s --exclude-topic logs");
    let made = thread::scope(|scope| {
        scope.spawn(|| {
            let rounds = (120..).take_while(|_| !is_done.load(Ordering::Relaxed));
            rounds.for_each(&mut write);
        });
        let made = [(); 2].map(|()| run(&servers, &create));
        is_done.store(true, Ordering::Relaxed);
        made
    });
    assert!(made.iter().all(|(code, _)| *code == 0), "{made:?}");
    assert!(made[1].1.contains("not in the backup: the records of logs"));
    let objects = fs::read_dir(&storage).unwrap().count();
    assert_eq!(
        objects,
        2 * PARTITIONS + 2,
        "only the records of the first backup stay"
    );
    write(usize::MAX);
    succeed(&servers, "group reset-offsets billing --to 900");
    succeed(&servers, "topic create later");
    let later = produce(&servers, ("later", 0), 0);
    succeed(&servers, &format!("backup archive --once {from}"));
    assert!(succeed(&servers, &format!("backup ls {from}")).contains("1 left out"));
    let verified = json(&servers, &format!("backup verify {from}"));
    assert_eq!(
        json(&servers, &format!("backup drill {from}"))["passed"],
        true
    );
    let old_epochs = of_partitions(&servers, "leader_epoch");

    servers.iter_mut().for_each(wipe);
    let config = servers[0].home.join("node.toml");
    let restore = format!("backup restore {from} --config {}", config.display());
    check_corruption(&mut servers, &storage, &restore);
    let printed = succeed(&servers, &restore);
    let empty = "created after the backup.\n  topic logs: 0\n";
    assert!(printed.contains(empty), "{printed}");
    servers.iter_mut().for_each(Server::start);
    for (partition, records) in written.iter_mut().enumerate() {
        let stored = &verified["topics"]["partitions"][partition + 1];
        let end = stored["end_offset"].as_i64().unwrap();
        assert!(
            end >= 1_200 && records.contains_key(&end),
            "only the archive has these"
        );
        let end = records.keys().last().unwrap() + 1;
        assert!(consume(&servers, ("orders", partition)) == *records);
        let more = produce(&servers, ("orders", partition), 0);
        assert_eq!(more.keys().next(), Some(&end));
        records.extend(more);
    }
    assert_eq!(offsets(&servers, "billing"), [900; PARTITIONS]);
    assert_eq!(offsets(&servers, "tail"), [0], "its topic is empty");
    assert_eq!(consume(&servers, ("later", 0)), later);
    let epochs = of_partitions(&servers, "leader_epoch");
    for (old, new) in old_epochs.iter().zip(epochs) {
        assert!(new.as_i64() > old.as_i64());
    }

    wait_for_replicas(&servers);
    crate::common::wait_for_voters(&servers, 3);
    servers[0].kill();
    for (partition, records) in written.iter().enumerate() {
        assert!(consume(&servers[1..], ("orders", partition)) == *records);
    }
}

/// S-F14, S-S4, N-F19.
#[test]
fn a_topic_and_a_partition_are_restored_into_the_running_cluster() {
    let home = tempfile::tempdir().unwrap();
    let servers = brokers(home.path());
    let from = format!("--storage {}", home.path().join("backups").display());
    for (round, command) in [
        "create",
        "create --keep-last 1 --keep-daily 0s",
        "archive --once",
    ]
    .iter()
    .enumerate()
    {
        produce(&servers, ("orders", 0), round);
        produce(&servers, ("orders", 1), round);
        succeed(
            &servers,
            "group reset-offsets billing --topic orders --to end",
        );
        succeed(&servers, &format!("backup {command} {from}"));
    }
    // With their offsets and times.
    let read = |topic: &str, partition: usize| {
        let path = format!("/v1/topics/{topic}/partitions/{partition}/records?offset=start");
        ask_leader(&servers, "GET", &path, "")["records"].clone()
    };
    let all = |topic: &str| [0, 1, 2].map(|partition| read(topic, partition));
    let (archived, ends) = (all("orders"), offsets(&servers, "billing"));
    assert!(archived[1].as_array().unwrap().len() >= 30);
    produce(&servers, ("orders", 0), 3);
    produce(&servers, ("orders", 1), 3);
    succeed(&servers, "group reset-offsets late --topic orders --to end");
    let (untouched, late) = (read("orders", 0), offsets(&servers, "late"));

    let restore = format!("backup restore-topic orders {from}");
    let (code, text) = run(&servers, &restore);
    assert!(code != 0 && text.contains("--replace"), "{text}");
    succeed(&servers, &format!("{restore} --partition 1 --replace"));
    assert!(read("orders", 0) == untouched && read("orders", 1) == archived[1]);
    assert_eq!(offsets(&servers, "late"), [late[0], ends[1], 0]);

    ask_leader(&servers, "DELETE", "/v1/topics/orders", "");
    succeed(&servers, &format!("backup archive --once {from}"));
    succeed(&servers, &format!("backup create {from}"));
    until(WAIT_TIMEOUT, "the name is free", || {
        (run(&servers, &restore).0 == 0).then_some(())
    });
    assert!(all("orders") == archived);
    assert_eq!(offsets(&servers, "billing"), ends);
    produce(&servers, ("orders", 1), 4);
    assert!(consume(&servers, ("orders", 1)).contains_key(&ends[1]));

    succeed(&servers, &format!("{restore} --into copy"));
    assert!(all("copy") == archived);

    let report = json!({ "age_ms": 90_000, "lag_ms_max": 60_000 }).to_string();
    ask_leader(&servers, "PUT", "/v1/backup/archive", &report);
    let lags = || run(&servers, "cluster health").1.contains("topic archive");
    until(WAIT_TIMEOUT, "a warning", || lags().then_some(()));
    succeed(&servers, "backup archive --forget");
    until(WAIT_TIMEOUT, "no warning", || (!lags()).then_some(()));
}

#[test]
fn partitions_are_recovered_from_the_replicas_that_are_left() {
    let home = tempfile::tempdir().unwrap();
    let mut servers = brokers(home.path());
    succeed(&servers, "topic create single --partitions 3 --replicas 1");
    let places = ["orders", "single"].into_iter();
    let places = places.flat_map(|topic| (0..3).map(move |partition| (topic, partition)));
    let mut written: BTreeMap<_, _> = places.map(|place| (place, Records::new())).collect();
    let mut write = |servers: &[Server], round, topics: &[&str]| {
        for (place, records) in written.iter_mut().filter(|(at, _)| topics.contains(&at.0)) {
            records.extend(produce(servers, *place, round));
        }
    };
    write(&servers, 0, &["orders", "single"]);
    // These records are in segments, the next ones only in logs.
    until(WAIT_TIMEOUT, "the partitions are saved", || {
        let state = |server: &Server| server.home.join("data/groups/2/partition/state");
        servers
            .iter()
            .all(|server| state(server).exists())
            .then_some(())
    });
    // Then every acknowledged write is on both other managers.
    servers[0].kill();
    write(&servers[1..], 1, &["orders"]);
    ask_leader(&servers[1..], "GET", "/v1/groups", "");
    succeed(
        &servers,
        "group reset-offsets billing --topic orders --to 15",
    );
    servers.iter_mut().for_each(Server::kill);
    let old = [0, 1, 2].map(|at| {
        let old = home.path().join(format!("old{at}"));
        fs::rename(servers[at].home.join("data"), &old).unwrap();
        old.display().to_string()
    });
    let config = servers[1].home.join("node.toml");
    let recover = format!("cluster recover --yes --config {}", config.display());

    // A majority, of which the first directory lags. The third has a partition of `single`.
    let majority = format!("{recover} {} {}", old[0], old[1]);
    let (code, printed) = run(&servers, &majority);
    let is_listed = printed.contains("topic single: ") && !printed.contains("topic orders");
    assert!(code == 7 && is_listed, "{printed}");
    let created = json(&servers, &format!("{majority} --accept-loss"));
    let report = fs::read(servers[1].home.join("data/recovery.json")).unwrap();
    let report: Value = serde_json::from_slice(&report).unwrap();
    assert_eq!(report["partition_losses"][0]["topic"], "single");
    let partitions = created["created"]["partitions"].as_array().unwrap().iter();
    for partition in partitions.filter(|partition| partition["topic"] == "orders") {
        assert!(
            partition["contents"] == "complete" && partition["end_offset"] == 20,
            "{partition}"
        );
    }
    wipe(&mut servers[1]);

    // All directories, but the control log of the third is corrupt. Its partitions are intact.
    let all = format!("{majority} {}", old[2]);
    let (anchor, aside) = (
        Path::new(&old[2]).join("wal/anchor"),
        home.path().join("anchor"),
    );
    fs::rename(&anchor, &aside).unwrap();
    assert_eq!(run(&servers, &all).0, 7, "it counts for no majority");
    let created = json(&servers, &format!("{all} --accept-loss"));
    let partitions = created["created"]["partitions"].as_array().unwrap().iter();
    let has_records =
        |partition: &&Value| partition["topic"] == "single" && partition["end_offset"] == 10;
    assert_eq!(partitions.filter(has_records).count(), 3, "{created}");
    wipe(&mut servers[1]);
    fs::rename(aside, anchor).unwrap();

    // All directories, but the only replica of a partition is corrupt.
    let groups = fs::read_dir(Path::new(&old[2]).join("groups")).unwrap();
    let mut groups = groups.map(|entry| entry.unwrap());
    let is_shared = |name| Path::new(&old[1]).join("groups").join(name).exists();
    let single = groups.find(|group| !is_shared(group.file_name())).unwrap();
    fs::write(single.path().join("partition/state"), "damaged").unwrap();
    let (code, printed) = run(&servers, &all);
    let is_listed = printed.contains("not usable") && printed.contains("topic single: ");
    assert!(code == 7 && is_listed, "{printed}");

    let printed = succeed(&servers, &format!("{recover} --accept-loss {}", old[1]));
    let (may_lack, empty) = printed.split_once("are empty").unwrap();
    let is_listed = may_lack.contains("topic orders: 0, 1, 2") && empty.contains("topic single: ");
    assert!(is_listed, "{printed}");
    servers[1].start();
    let mut lost = 0;
    for (place, records) in &written {
        let found = consume(&servers[1..2], *place);
        lost += usize::from(found.is_empty());
        assert!(found == *records || found.is_empty() && place.0 == "single");
        let next = found.len() as i64;
        assert_eq!(
            produce(&servers[1..2], *place, 2).keys().next(),
            Some(&next)
        );
    }
    assert_eq!(lost, 2, "each manager had one partition of `single`");
    assert_eq!(offsets(&servers[1..2], "billing"), [15; PARTITIONS]);
    servers[0].start();
    servers[2].start();
    wait_for_replicas(&servers);
}

/// Changes the leader epoch of the first batch in each segment below `dir`. The checksum of a batch
/// does not cover it.
fn change_first_batches(dir: &Path) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        let is_segment = dir.ends_with("partition") && path.extension() == Some("log".as_ref());
        if !is_segment {
            change_first_batches(&path);
        } else if let Ok(file) = fs::File::options().write(true).open(&path)
            && file.metadata().unwrap().len() > 0
        {
            file.write_all_at(&[0x7f], 13).unwrap();
        }
    }
}

/// N-F11.
#[test]
fn verify_names_the_manager_whose_records_differ() {
    let home = tempfile::tempdir().unwrap();
    let mut servers = brokers(home.path());
    produce(&servers, ("orders", 1), 0);
    until(WAIT_TIMEOUT, "equal copies", || {
        let (code, text) = run(&servers, "cluster verify --output json");
        (code == 0 && text.contains("\"end\": ")).then_some(())
    });
    // Again each time: the scrubber may have been faster.
    until(WAIT_TIMEOUT, "a difference", || {
        change_first_batches(&servers[2].home);
        let (code, text) = run(&servers, "cluster verify --topic orders");
        (code == 7 && text.contains("orders/1: n2 DIFFERS from n0, n1")).then_some(())
    });
    servers[2].kill();
    until(WAIT_TIMEOUT, "a copy that is not verified", || {
        let (code, text) = run(&servers, "cluster verify --quick --timeout 2s");
        assert_ne!(code, 0, "{text}");
        text.contains("state: n2 is not verified").then_some(())
    });
}

/// N-F23, U-13.
#[test]
fn a_spare_gets_the_vote_and_the_replicas_of_a_lost_manager() {
    let home = tempfile::tempdir().unwrap();
    let mut servers = brokers(home.path());
    let written = produce(&servers, ("orders", 0), 0);
    let (ports, dir) = (free_ports(3), home.path().join("spare"));
    let (http, peer, kafka, data) = (ports[0], ports[1], ports[2], dir.join("data"));
    let known = fs::read_to_string(servers[0].home.join("node.toml")).unwrap();
    let members = &known[known.find("[[cluster.members]]").unwrap()..];
    let config = format!(
        "name = 'spare'\ndata_dir = {data:?}\n\
         [listen]\nhttp = '{http}'\npeer = '{peer}'\nkafka = '{kafka}'\n\
         [cluster]\njoin = true\n{members}"
    );
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("node.toml"), config).unwrap();
    let add = format!("cluster members add spare --peer {peer} --http {http}");
    until(WAIT_TIMEOUT, "a spare", || {
        run(&servers, &add);
        let (code, _) = run(&servers, "cluster repair on --spare spare --down-after 10s");
        (code == 0).then_some(())
    });
    servers.push(Server {
        name: "spare".to_owned(),
        http,
        home: dir,
        program: crate::common::PROGRAM.into(),
        child: None,
    });
    servers[3].start();
    wait_for_replicas(&servers);

    drop(servers.remove(2));
    let events = until(WAIT_TIMEOUT, "the end of the repair", || {
        let (_, events) = run(&servers, "events");
        events.contains("repair.completed").then_some(events)
    });
    assert!(events.contains("n2, which was removed"), "{events}");
    crate::common::wait_for_voters(&servers, 3);
    wait_for_replicas(&servers);
    assert_eq!(consume(&servers, ("orders", 0)), written);
}
