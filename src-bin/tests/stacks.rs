//! A stack and the daily commands, with real processes. `ci/e2e` does this with containers.

use crate::common::{PROGRAM, Server, ask, free_ports, logged, signal, three, until, whole};
use serde_json::Value;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Duration;

/// `web` fails unless `set_up` has ended before it starts.
const COMPOSE: &str = r#"
x-fast: &fast {update_config: {monitor: 100ms, parallelism: 2}}
secrets: {password: {file: password}}
volumes: {data: {x-per-replica: true}}
services:
  web:
    x-process: true
    command: sh -c 'test -e $HERE/done && exec sleep 1000'
    restart: 'no'
    environment: [GREETING]
    secrets: [password]
    volumes: ['data:/data']
    deploy: {<<: *fast, replicas: 2}
    depends_on: {set_up: {condition: service_completed_successfully}}
  set_up:
    x-process: true
    command: sh -c 'sleep 0.5; test -e $HERE/allowed && touch $HERE/done'
    deploy: *fast
"#;
const EXTRA: &str = "  extra: {command: date, x-process: true, x-schedule: '0 0 29 2 *'}\n";

/// The command line, in the directory of the project.
struct Shell {
    dir: PathBuf,
    manager: SocketAddr,
}

impl Shell {
    /// Both outputs of a command that must exit with `code`. After ` -- ` comes a shell script.
    /// Its standard input is the file `input`, if that exists.
    #[track_caller]
    fn run(&self, line: &str, code: i32) -> String {
        let mut command = Command::new(PROGRAM);
        command
            .env_clear()
            .current_dir(&self.dir)
            .env("HERE", &self.dir)
            .env("SEAWORTHY_TIMEOUT", "60s");
        command.env("SEAWORTHY_ENDPOINTS", format!("http://{}", self.manager));
        match line.split_once(" -- ") {
            Some((words, script)) => command
                .args(words.split(' '))
                .args(["--", "sh", "-c", script]),
            None => command.args(line.split(' ')),
        };
        if let Ok(input) = fs::File::open(self.dir.join("input")) {
            command.stdin(input);
        }
        let done = command.output().unwrap();
        let text = String::from_utf8([done.stdout, done.stderr].concat()).unwrap();
        assert_eq!(done.status.code(), Some(code), "{line}: {text}");
        text
    }

    #[track_caller]
    fn assert_output(&self, line: &str, code: i32, part: &str) {
        let text = self.run(line, code);
        assert!(text.contains(part), "{line}: {text}");
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.dir.join(file), text).unwrap();
    }
}

struct Worker(Child);

impl Drop for Worker {
    fn drop(&mut self) {
        signal(self.0.id(), "QUIT");
        self.0.wait().unwrap();
    }
}

#[test]
fn a_stack_follows_its_file() {
    let root = tempfile::tempdir().unwrap();
    let mut servers = three(root.path());
    servers.iter_mut().for_each(Server::start);
    whole(&servers);
    let (manager, listen) = (servers[0].http, free_ports(1)[0]);
    let token: Value = ask(manager, "POST", "/v1/tokens", "{}").unwrap();
    let token = token["token"].as_str().unwrap();
    let line = format!(
        "worker start --join http://{manager} --token {token} --name w1 --listen {listen} --data-dir"
    );
    let mut worker = logged(PROGRAM, root.path());
    let _worker = Worker(
        worker
            .args(line.split(' '))
            .arg(root.path().join("w1"))
            .spawn()
            .unwrap(),
    );
    let shell = Shell {
        dir: root.path().join("shop"),
        manager,
    };
    fs::create_dir(&shell.dir).unwrap();
    creates(&shell);
    exports(&shell);
    runs_daily_commands(&shell, listen);
    changes_and_removes(&shell);
    reports_exits(&shell);
}

/// Both end as their restart policies allow, and must not go unnoticed.
fn reports_exits(shell: &Shell) {
    let services = r#"
name: ends
services:
  db:
    x-process: true
    command: sh -c 'until test -e $HERE/stop; do sleep 0.1; done'
    healthcheck: {test: 'true', interval: 200ms}
  report: {x-process: true, command: sh -c false, x-schedule: '* * * * *'}
  setup: {x-process: true, command: sh -c true}
"#;
    let wait_for = |expected: &[&str]| {
        until(Duration::from_secs(240), &format!("{expected:?}"), || {
            let health: Value = ask(shell.manager, "GET", "/v1/cluster/health", "").ok()?;
            let conditions = health["conditions"].as_array().into_iter().flatten();
            let mut found = Vec::from_iter(conditions.filter_map(|condition| {
                let name = condition["object"].as_str()?.strip_prefix("ends-")?;
                Some(format!("{name} {}", condition["kind"].as_str()?))
            }));
            found.sort();
            (found == expected).then_some(())
        });
    };
    shell.write("ends.yaml", services);
    shell.run("apply -f ends.yaml --wait", 0);
    shell.write("stop", "");
    wait_for(&["db service_exited", "report job_failed"]);
    fs::remove_file(shell.dir.join("stop")).unwrap();
    shell.run("service restart ends-db", 0);
    shell.run("service scale ends-report 0", 0);
    wait_for(&[]);

    let apply_fails = |services: &str, why: &str| {
        shell.write("early.yaml", &format!("name: early\nservices:\n{services}"));
        shell.assert_output("apply -f early.yaml --wait", 1, why);
    };
    let exits = "x-process: true, command: sh -c true";
    let port = free_ports(1)[0].port();
    apply_fails(
        &format!("  web: {{{exits}, ports: ['{port}:80']}}"),
        "early-web is down",
    );
    apply_fails(
        &format!(
            "  db: {{{exits}, healthcheck: {{test: 'false'}}}}\n  \
             app: {{{exits}, depends_on: {{db: {{condition: service_healthy}}}}}}"
        ),
        "early-db has not become healthy: it has exited",
    );
}

fn creates(shell: &Shell) {
    shell.write("c.yaml", &[COMPOSE, EXTRA].concat());
    shell.write(".env", "GREETING=hello\n");
    shell.write("password", "one");
    shell.run("service create shop-web -n 0 -- true", 0);
    shell.assert_output("apply -f c.yaml", 4, "belongs to no stack");
    shell.run("service rm shop-web", 0);
    shell.assert_output("apply -f c.yaml --dry-run", 0, "shop-web would be created");
    let planned = shell.run("apply -f c.yaml --dry-run", 0);
    // The secret of `web` does not exist yet.
    assert!(
        planned.contains("tasks would start") && !planned.contains("pending"),
        "{planned}"
    );
    shell.run("stack rm shop", 3);
    shell.assert_output("apply -f c.yaml", 1, "shop-set-up has failed");
    shell.assert_output("apply -f c.yaml", 1, "shop-set-up restarted");
    shell.run("service inspect shop-web", 3);
    shell.write("allowed", "");
    shell.assert_output("apply -f c.yaml --wait", 0, "shop-web created");
    shell.assert_output("stack ls", 0, "2/2");
    shell.assert_output("service ls", 0, "scheduled");
    let tasks = shell.run("stack ps shop", 0);
    assert!(
        tasks.contains("shop-web") && !tasks.contains("shop-extra"),
        "{tasks}"
    );
}

fn exports(shell: &Shell) {
    let text = shell.run("cluster export", 0);
    for part in [
        "down_after = ",
        "start_time = ",
        r#"tasks = ["w1", "w1"]"#,
        r#"shop-data-2 = "w1""#,
        "Jobs are left out",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
    for value in ["GREETING", "hello", "password", "sleep"] {
        assert!(!text.contains(value), "{value}: {text}");
    }
}

fn runs_daily_commands(shell: &Shell, worker: SocketAddr) {
    assert_eq!(
        shell.run("exec shop-web -- echo $GREETING; echo no >&2; exit 9", 9),
        "hello\nno\n"
    );
    assert_eq!(
        shell
            .run("exec shop-web -- head -c 1200000 /dev/zero", 0)
            .len(),
        1_200_000
    );
    passes_input(shell);
    let task = || shell.run("exec shop-web.2 -- printf $SEAWORTHY_TASK", 0);
    let before = task();
    let direct = ask::<Value>(
        worker,
        "POST",
        &format!("/v1/tasks/{before}/exec"),
        r#"{"command":["true"]}"#,
    );
    assert!(direct.unwrap_err().to_string().contains("only managers"));
    shell.run(
        "exec shop-web.2 -- touch $SEAWORTHY_VOLUME_SHOP_DATA/two",
        0,
    );
    // A program must not use the volume beside the next task.
    std::thread::scope(|scope| {
        let started = shell.dir.join("started");
        let line = format!(
            "exec shop-web.2 -- touch {}; exec sleep 200",
            started.display()
        );
        scope.spawn(move || shell.run(&line, 137));
        crate::common::until(std::time::Duration::from_secs(90), "exec", || {
            started.exists().then_some(())
        });
        shell.run("service restart shop-web --wait", 0);
    });
    assert_ne!(task(), before);
    let files = [1, 2].map(|slot| {
        shell.run(
            &format!("exec shop-web.{slot} -- ls $SEAWORTHY_VOLUME_SHOP_DATA"),
            0,
        )
    });
    assert_eq!(files, ["", "two\n"]);
    let top: Value = serde_json::from_str(&shell.run("top --by service --output json", 0)).unwrap();
    assert_eq!(top["usage"][0]["tasks"], 2, "{top}");
    assert!(
        top["usage"][0]["memory_bytes"].as_u64() > Some(100_000),
        "{top}"
    );
}

fn passes_input(shell: &Shell) {
    // More than a pipe and a request hold.
    let numbers: String = (0..50_000).map(|number| format!("{number}\n")).collect();
    shell.write("input", &numbers);
    assert!(shell.run("exec shop-web -i -- cat /dev/stdin", 0) == numbers);
    assert_eq!(shell.run("exec shop-web -i -- head -n 1", 0), "0\n");
    assert_eq!(shell.run("exec shop-web -- cat", 0), "");
    let text = shell.run(
        "exec shop-web --all -i -- tail -n 1; exit $((SEAWORTHY_SLOT - 1))",
        1,
    );
    let mut lines = Vec::from_iter(text.lines());
    lines.sort_unstable();
    let expected = [
        "shop-web.1 w1 | 49999",
        "shop-web.2 failed: exit code 1",
        "shop-web.2 w1 | 49999",
    ];
    assert_eq!(lines, expected);
}

fn changes_and_removes(shell: &Shell) {
    assert_eq!(
        shell.run("apply -f c.yaml", 0).matches("unchanged").count(),
        3
    );
    shell.run("service create shop-other -n 0 -- true", 0);
    shell.write("c.yaml", COMPOSE);
    shell.write("password", "two");
    shell.write("other.yaml", COMPOSE);
    shell.assert_output("apply -f other.yaml", 2, "may be another project");
    shell.assert_output("apply -f c.yaml --wait", 0, "shop-extra removed");
    let password = || shell.run("exec shop-web -- cat $SEAWORTHY_SECRETS/password", 0);
    assert_eq!(password(), "two");
    shell.run("service rollback shop-web --wait", 0);
    assert_eq!(password(), "one");
    shell.run("stack rm shop", 0);
    shell.run("service inspect shop-web", 3);
    shell.run("service inspect shop-other", 0);
    assert!(!shell.run("secret ls", 0).contains("shop"));
    shell.assert_output("volume ls", 0, "shop-data-2");
}
