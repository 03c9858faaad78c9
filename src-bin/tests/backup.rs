//! Backups with real processes: total loss, a lost majority, and a restore beside the old cluster.

use crate::common::{Server, endpoints, three, until, wait_for_voters, whole};
use serde_json::Value;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

/// Timeout for a restarted cluster to respond, and for members to copy the state.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs `seaworthy ARGS` against `servers`.
fn run(servers: &[Server], args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_seaworthy"));
    command.args(args).env_clear();
    if !servers.is_empty() {
        command.env("SEAWORTHY_ENDPOINTS", endpoints(servers));
    }
    command.output().unwrap()
}

/// Runs a command that must succeed. Returns its JSON.
fn json(servers: &[Server], args: &[&str]) -> Value {
    let output = run(servers, &[args, &["--output", "json"]].concat());
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{args:?}: {error}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Runs a command that must fail. Returns its exit code and what it prints.
fn refused(servers: &[Server], args: &[&str]) -> (i32, String) {
    let output = run(servers, args);
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text).into_owned();
    assert!(!output.status.success(), "{args:?}: {text}");
    (output.status.code().unwrap(), text)
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// The value of a key, as soon as the cluster responds.
fn value_of(servers: &[Server], key: &str) -> String {
    until(WAIT_TIMEOUT, "the cluster responds", || {
        let output = run(servers, &["kv", "get", key, "--raw"]);
        let value = String::from_utf8(output.stdout).unwrap();
        output.status.success().then_some(value)
    })
}

fn wipe(server: &mut Server) {
    server.kill();
    fs::remove_dir_all(server.home.join("data")).unwrap();
}

/// Interrupts `backup verify`, which has a copy of all keys in `home`. The copy must be private,
/// and must not stay.
fn check_interrupted_copies(home: &Path, storage: &Path) {
    let copies = home.join("copies");
    fs::create_dir(&copies).unwrap();
    let interrupted = (0..100).any(|_| {
        let mut verifying = Command::new(env!("CARGO_BIN_EXE_seaworthy"))
            .args(["backup", "verify", "--storage", text(storage)])
            .args(["--temp-dir", text(&copies)])
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        while verifying.try_wait().unwrap().is_none() {
            let Some(Ok(copy)) = fs::read_dir(&copies).unwrap().next() else {
                continue;
            };
            if let Ok(found) = copy.metadata() {
                assert_eq!(found.permissions().mode() & 0o777, 0o700);
            }
            let id = rustix::process::Pid::from_child(&verifying);
            rustix::process::kill_process(id, rustix::process::Signal::TERM).ok();
            break;
        }
        verifying.wait().unwrap().code() == Some(128 + 15)
    });
    assert!(interrupted, "verify always ended before the signal");
    assert_eq!(fs::read_dir(&copies).unwrap().count(), 0);
}

#[test]
fn cluster_is_restored_after_the_loss_of_all_machines() {
    let home = tempfile::tempdir().unwrap();
    let mut servers = three(home.path());
    servers.iter_mut().for_each(Server::start);
    whole(&servers);
    let (storage, key_file) = (home.path().join("backups"), home.path().join("key"));
    let create = ["backup", "create", "--storage", text(&storage)];
    json(&servers, &["kv", "put", "a", "before"]);
    json(
        &servers,
        &["secret", "create", "db", "--from-literal", "swordfish"],
    );
    let (_, message) = refused(&servers, &create);
    assert!(message.contains("there is no recovery key"), "{message}");
    let key = json(&servers, &["backup", "key"]);
    fs::write(&key_file, key["recovery_key"].as_str().unwrap()).unwrap();
    let (code, message) = refused(&servers, &["backup", "key"]);
    assert!(
        code == 4 && message.contains("--replace"),
        "{code} {message}"
    );

    json(&servers, &["api-key", "create", "ci", "--grant", "read"]);
    let made = json(&servers, &create);
    let leader = crate::common::leader(&servers);
    assert_ne!(made["node"], servers[leader].name, "a follower takes it");
    json(&servers, &["kv", "put", "a", "after"]);
    let old = servers[0].cluster().unwrap();
    let from = ["--storage", text(&storage)];
    let listed = json(&servers, &[&["backup", "ls"], &from[..]].concat());
    assert_eq!(listed["backups"][0]["name"], made["name"]);
    check_interrupted_copies(home.path(), &storage);
    let with_key = ["--recovery-key-file", text(&key_file)];
    let (code, message) = refused(&servers, &[&["backup", "drill"], &from[..]].concat());
    assert!(
        code == 2 && message.contains("only the recovery key can decrypt"),
        "{message}"
    );
    let drill = json(
        &servers,
        &[&["backup", "drill"], &from[..], &with_key].concat(),
    );
    assert_eq!(
        (&drill["passed"], &drill["keys"]),
        (&true.into(), &1.into()),
        "{drill}"
    );
    assert!(drill["loss_entries"].as_u64().unwrap() > 0, "{drill}");

    servers.iter_mut().for_each(wipe);
    let config = servers[0].home.join("node.toml");
    let restore = ["backup", "restore", "--config", text(&config)];
    let restore = [&restore[..], &from].concat();
    let (_, message) = refused(&[], &restore);
    assert!(message.contains("--recovery-key-file"), "{message}");
    let wrong = home.path().join("wrong");
    let other =
        secrets::recovery::RecoveryKey::generate(&mut rt::Rngs::from_seed([1; 32]).stream("x"));
    fs::write(&wrong, &**other.to_text()).unwrap();
    let (_, message) = refused(
        &[],
        &[&restore[..], &["--recovery-key-file", text(&wrong)]].concat(),
    );
    assert!(message.contains("the newest recovery key"), "{message}");
    let restored = json(&[], &[&restore[..], &with_key].concat());
    assert_eq!(
        (&restored["keys"], &restored["secrets_readable"]),
        (&1.into(), &true.into())
    );
    assert_eq!(restored["auth"], "off", "{restored}");
    let keys = restored["api_keys"].as_array().unwrap();
    assert_eq!(keys.len(), 1, "keys that may have been revoked later");
    let (_, message) = refused(&[], &[&restore[..], &with_key].concat());
    assert!(message.contains("move it away first"), "{message}");
    // An older backup is not used silently when the newest one is corrupt.
    let name = made["name"].as_str().unwrap().replace("-0000", "-0009");
    fs::write(storage.join(&name), "half").unwrap();
    let (code, message) = refused(&[], &[&["backup", "verify"], &from[..], &with_key].concat());
    assert!(code == 7 && message.contains(&name), "{code} {message}");
    let (_, message) = refused(&[], &[&restore[..], &with_key].concat());
    assert!(message.contains("is corrupt"), "{message}");

    servers[0].start();
    assert_eq!(value_of(&servers[..1], "a"), "before");
    let new = servers[0].cluster().unwrap();
    assert_ne!(new.cluster_id, old.cluster_id);
    assert!(new.commit_index > old.commit_index && new.term > old.term);
    assert!(new.revision > old.revision);
    // The others copy the state without a token.
    servers[1..].iter_mut().for_each(Server::start);
    wait_for_voters(&servers, 3);
    let secrets = json(&servers, &["secret", "ls"]);
    assert_eq!(secrets["secrets"][0]["readable"], true, "{secrets}");
    json(
        &servers,
        &["secret", "update", "db", "--from-literal", "trout"],
    );
    servers[0].kill();
    assert_eq!(value_of(&servers[1..], "a"), "before");
}

#[test]
fn old_cluster_keeps_working_beside_the_restored_one() {
    let home = tempfile::tempdir().unwrap();
    let (old_home, new_home) = (home.path().join("old"), home.path().join("new"));
    fs::create_dir(&old_home).unwrap();
    fs::create_dir(&new_home).unwrap();
    let mut old = three(&old_home);
    old.iter_mut().for_each(Server::start);
    whole(&old);
    json(&old, &["kv", "put", "a", "1"]);
    let storage = home.path().join("backups");
    json(
        &old,
        &[
            "backup",
            "create",
            "--storage",
            text(&storage),
            "--keep",
            "1",
        ],
    );

    // The new cluster expects the old cluster's managers at their addresses.
    let mut new = three(&new_home);
    let mut config = fs::read_to_string(new[0].home.join("node.toml")).unwrap();
    for at in [1, 2] {
        let theirs = old[0].cluster().unwrap().members;
        let theirs = theirs
            .iter()
            .find(|member| member.name == old[at].name)
            .unwrap();
        let name = &new[at].name;
        let from = config.find(&format!("name = \"{name}\"")).unwrap();
        let line = format!(
            "name = \"{name}\"\nhttp = \"{}\"\npeer = \"{}\"\n",
            theirs.http, theirs.peer
        );
        let end = config[from..]
            .find("[[")
            .map_or(config.len(), |end| from + end);
        config.replace_range(from..end, &line);
    }
    let file = new[0].home.join("node.toml");
    fs::write(&file, config).unwrap();
    let place = ["--storage", text(&storage), "--config", text(&file)];
    json(&[], &[&["backup", "restore"], &place[..]].concat());
    new[0].start();
    assert_eq!(value_of(&new[..1], "a"), "1");
    json(&new[..1], &["kv", "put", "a", "new"]);
    json(&old, &["kv", "put", "a", "old"]);
    std::thread::sleep(Duration::from_secs(3));
    whole(&old);
    assert_eq!(value_of(&old, "a"), "old");
    assert_eq!(value_of(&new[..1], "a"), "new");
    let members = new[0].cluster().unwrap().members;
    let joined = members.iter().filter(|member| member.incarnation.0 != 0);
    assert_eq!(joined.count(), 1, "members of the old cluster do not join");
    let log = fs::read_to_string(new[0].home.join("log")).unwrap();
    assert!(log.contains("peer belongs to cluster"), "{log}");
}

#[test]
fn lost_majority_is_recovered_from_the_best_log() {
    let home = tempfile::tempdir().unwrap();
    let mut servers = three(home.path());
    servers.iter_mut().for_each(Server::start);
    whole(&servers);
    json(&servers, &["secret", "create", "db", "--from-literal", "x"]);
    // One follower lags: it is not the one to continue with.
    let lagging = (crate::common::leader(&servers) + 1) % 3;
    servers[lagging].kill();
    for value in ["1", "2", "3"] {
        json(&servers, &["kv", "put", "a", value]);
    }
    servers.iter_mut().for_each(Server::kill);
    let dirs: Vec<_> = servers
        .iter()
        .map(|server| server.home.join("data"))
        .collect();
    let kept = (lagging + 1) % 3;
    let moved = home.path().join("new-data");
    let config = fs::read_to_string(servers[kept].home.join("node.toml")).unwrap();
    let config = config.replace(text(&dirs[kept]), text(&moved));
    let file = servers[kept].home.join("node.toml");
    fs::write(&file, config).unwrap();
    let recover = ["cluster", "recover", "--config", text(&file)];

    // A single directory is no majority.
    let from_lagging = [&recover[..], &[text(&dirs[lagging])]].concat();
    let compared = json(&[], &from_lagging);
    assert_eq!(compared["majority"], false, "{compared}");
    let (code, message) = refused(&[], &[&from_lagging[..], &["--yes"]].concat());
    assert!(
        code == 7 && message.contains("--accept-loss"),
        "{code} {message}"
    );
    assert!(!moved.join("wal").exists());
    let committed = &compared["directories"][0]["committed"];
    let warning = format!("writes after entry {committed} may be lost");
    assert!(message.contains(&warning), "{message}");
    json(
        &[],
        &[&from_lagging[..], &["--yes", "--accept-loss"]].concat(),
    );
    let report = fs::read(moved.join("recovery.json")).unwrap();
    let report: Value = serde_json::from_slice(&report).unwrap();
    assert_eq!(&report["possible_loss"]["after_index"], committed);
    fs::remove_dir_all(&moved).unwrap();
    let two = [
        &recover[..],
        &[text(&dirs[lagging]), text(&dirs[kept]), "--yes"],
    ]
    .concat();

    // One key file is corrupt, one cannot be read. Directories without a log have copies.
    let keys = [lagging, kept].map(|at| dirs[at].join("secrets.key"));
    let copies = ["copy1", "copy2"].map(|name| home.path().join(name));
    for (key, copy) in keys.iter().zip(&copies) {
        fs::create_dir(copy).unwrap();
        // The lagging manager may have none yet.
        fs::rename(key, copy.join("secrets.key")).ok();
    }
    fs::create_dir(&keys[0]).unwrap();
    fs::write(&keys[1], "damaged").unwrap();
    let four = [&two[..], &[text(&copies[0]), text(&copies[1])]].concat();
    assert_eq!(json(&[], &four)["created"]["secrets_readable"], true);
    assert_eq!(fs::read(&keys[1]).unwrap(), b"damaged");
    fs::remove_dir_all(&moved).unwrap();
    fs::remove_dir(&keys[0]).unwrap();
    for (key, copy) in keys.iter().zip(&copies) {
        fs::rename(copy.join("secrets.key"), key).ok();
    }

    let recovered = json(&[], &two);
    assert_eq!(recovered["majority"], true, "{recovered}");
    assert_eq!(recovered["directories"][0]["dir"], text(&dirs[kept]));
    assert_eq!(
        recovered["created"]["secrets_readable"], true,
        "{recovered}"
    );
    servers[kept].start();
    assert_eq!(value_of(&servers[kept..=kept], "a"), "3");
}

#[test]
fn managers_whose_logs_are_all_damaged_are_recovered() {
    let home = tempfile::tempdir().unwrap();
    let mut servers = three(home.path());
    servers.iter_mut().for_each(Server::start);
    whole(&servers);
    json(&servers, &["secret", "create", "db", "--from-literal", "x"]);
    for value in ["1", "2", "3"] {
        json(&servers, &["kv", "put", "a", value]);
    }
    servers.iter_mut().for_each(Server::kill);
    let dirs: Vec<_> = servers
        .iter()
        .map(|server| server.home.join("data"))
        .collect();
    for (server, dir) in servers.iter_mut().zip(&dirs) {
        fs::write(dir.join("wal/anchor"), "damaged").unwrap();
        server.start();
        let log = server.home.join("log");
        let says_so = || {
            fs::read_to_string(&log)
                .ok()
                .filter(|log| log.contains("not voting"))
        };
        crate::common::until(Duration::from_secs(30), "the damage to be found", says_so);
        server.kill();
    }
    let old = home.path().join("old");
    fs::rename(&dirs[0], &old).unwrap();
    let config = servers[0].home.join("node.toml");
    let recover = ["cluster", "recover", "--yes", "--config", text(&config)];
    let recover = [&recover[..], &[text(&old), text(&dirs[1]), text(&dirs[2])]].concat();
    let (code, message) = refused(&[], &recover);
    let explains = message.contains("log is corrupt") && message.contains("--accept-loss");
    assert!(code == 7 && explains, "{code} {message}");
    let recovered = json(&[], &[&recover[..], &["--accept-loss"]].concat());
    assert_eq!(
        recovered["created"]["secrets_readable"], true,
        "{recovered}"
    );
    servers[1..].iter_mut().for_each(wipe);
    servers.iter_mut().for_each(Server::start);
    whole(&servers);
    assert_eq!(value_of(&servers, "a"), "3");
}

#[test]
fn archived_log_restores_any_moment_after_a_backup() {
    let home = tempfile::tempdir().unwrap();
    let mut servers = three(home.path());
    servers.iter_mut().for_each(Server::start);
    whole(&servers);
    let storage = home.path().join("backups");
    let from = ["--storage", text(&storage)];
    let archive = [&["backup", "archive", "--once"], &from[..]].concat();
    json(&servers, &["kv", "put", "a", "0"]);
    let first = json(&servers, &archive);
    let listed = json(&servers, &[&["backup", "ls"], &from[..]].concat());
    assert_eq!(
        listed["backups"].as_array().unwrap().len(),
        1,
        "it made one"
    );
    json(&servers, &["kv", "put", "a", "1"]);
    let second = json(&servers, &archive);
    assert!(second["last_entry"].as_u64() > first["last_entry"].as_u64());
    // Another leader, and another manager that is asked.
    let leader = crate::common::leader(&servers);
    servers[leader].kill();
    // A write that a follower forwards to the dead leader has an unknown outcome.
    assert_eq!(value_of(&servers, "a"), "1");
    json(&servers, &["kv", "put", "a", "2"]);
    let last = json(&servers, &archive);
    servers[leader].start();

    servers.iter_mut().for_each(wipe);
    let config = servers[0].home.join("node.toml");
    let restore = ["backup", "restore", "--config", text(&config)];
    let restore = [&restore[..], &from].concat();
    let entry = second["last_entry"].to_string();
    let beyond = (last["last_entry"].as_u64().unwrap() + 1).to_string();
    let (_, message) = refused(&[], &[&restore[..], &["--to-entry", &beyond]].concat());
    assert!(
        message.contains("the archived log ends with entry"),
        "{message}"
    );
    let suffix = format!("-{:020}.", second["last_entry"].as_u64().unwrap());
    let mut objects = fs::read_dir(&storage)
        .unwrap()
        .map(|object| object.unwrap().path());
    let middle = objects.find(|path| text(path).contains(&suffix)).unwrap();
    let aside = home.path().join("aside");
    fs::rename(&middle, &aside).unwrap();
    for until in [&[][..], &["--to-time", "2100-01-01T00:00:00Z"]] {
        let (_, message) = refused(&[], &[&restore[..], until].concat());
        let hint = format!("--to-entry {}", first["last_entry"]);
        assert!(message.contains(&hint), "{message}");
    }
    let verify = [&["backup", "verify"], &from[..]].concat();
    let (code, message) = refused(&[], &verify);
    let end = format!("restored up to entry {} (20", first["last_entry"]);
    let is_reported = message.contains("is missing entries") && message.contains(&end);
    assert!(code == 7 && is_reported, "{code} {message}");
    fs::rename(&aside, &middle).unwrap();
    assert_eq!(json(&[], &verify)["log"]["last_entry"], last["last_entry"]);
    let restored = json(&[], &[&restore[..], &["--to-entry", &entry]].concat());
    assert_eq!(restored["restored_from"]["index"], second["last_entry"]);
    let [newest, kept] = [&last, &second].map(|backup| backup["last_entry"].as_u64().unwrap());
    assert_eq!(restored["discarded_entries"], newest - kept, "{restored}");
    let [discarded, age] = ["discarded_ms", "loss_ms"].map(|name| restored[name].as_u64().unwrap());
    assert!(
        0 < discarded && discarded < age && age < 600_000,
        "{restored}"
    );
    servers[0].start();
    assert_eq!(value_of(&servers[..1], "a"), "1");
    wipe(&mut servers[0]);
    json(&[], &restore);
    servers[0].start();
    assert_eq!(value_of(&servers[..1], "a"), "2");
}
