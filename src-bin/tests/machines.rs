//! `init` and `join`. Each machine is a directory, with ports of its own on loopback.

use crate::common::{PROGRAM, logged, signal, until};
use serde_json::Value;
use std::fs;
use std::net::TcpListener;
use std::process::{Child, Command};
use std::time::Duration;
use tempfile::TempDir;

const LONG: Duration = Duration::from_secs(240);

struct Machine {
    home: TempDir,
    child: Option<Child>,
}

impl Machine {
    fn new(command: &str, name: &str, port_base: u16) -> Self {
        let (home, child) = (tempfile::tempdir().unwrap(), None);
        let (mut machine, tasks) = (Machine { home, child }, test_ports::task_ports());
        machine.start(&format!(
            "{command} --data-dir data --name {name} --port-base {port_base} \
             --skip-container-checks -- --container-network host --task-ports {tasks}"
        ));
        machine
    }

    /// Returns when the command has done all steps. On a busy machine its first request may time
    /// out, so it is repeated as a user would.
    fn start(&mut self, line: &str) {
        let home = self.home.path();
        fs::write(home.join("log"), "").unwrap();
        let mut command = logged(PROGRAM, home);
        command.current_dir(home).env("HOME", home);
        self.child = Some(command.args(line.split(' ')).spawn().unwrap());
        until(LONG, line, || {
            if self.child.as_mut().unwrap().try_wait().unwrap().is_some() {
                self.child = Some(command.spawn().unwrap());
            }
            self.log().contains("Ctrl-C stops").then_some(())
        });
    }

    fn stop(&mut self) {
        if let Some(mut child) = self.child.take() {
            if child.try_wait().unwrap().is_none() {
                signal(child.id(), "QUIT");
            }
            child.wait().unwrap();
        }
    }

    fn log(&self) -> String {
        fs::read_to_string(self.home.path().join("log")).unwrap()
    }

    /// Repeats a command of the machine's user until its output has `part`.
    fn expect(&self, line: &str, part: &str) -> String {
        until(LONG, &format!("`{line}` prints `{part}`"), || {
            let (mut command, home) = (Command::new(PROGRAM), self.home.path());
            command.env_clear().current_dir(home).env("HOME", home);
            command.env("SEAWORTHY_TIMEOUT", "60s");
            let done = command.args(line.split(' ')).output().unwrap();
            let text = String::from_utf8([done.stdout, done.stderr].concat()).unwrap();
            println!("{line}: {text}");
            text.contains(part).then_some(text)
        })
    }

    fn expect_managers(&self, voters: usize, learners: usize) {
        until(LONG, "the managers have their roles", || {
            let text = self.expect("cluster members --output json", "\"members\"");
            let cluster: Value = serde_json::from_str(&text).unwrap();
            let all = cluster["members"].as_array().unwrap();
            let found = all.iter().filter(|member| member["role"] == "learner");
            (found.count() == learners && all.len() == voters + learners).then_some(())
        });
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.stop();
        println!("--- a machine:\n{}", self.log());
    }
}

#[test]
fn one_command_on_each_machine_makes_a_cluster() {
    let base = test_ports::dev_base();
    let mut first = Machine::new("init --address 127.0.0.1", "a", base);
    names_a_taken_port_and_volumes_without_backup(&first);
    let on_api_port = format!("service create web -p {} -- sleep 1000", base + 1);
    first.expect(&on_api_port, "change that manager's listen.http");
    let log = first.log();
    let mut commands = log
        .lines()
        .filter_map(|line| line.strip_prefix("  seaworthy "));
    let join = commands.next().unwrap();

    let second = Machine::new(join, "b", base + 1);
    second.expect_managers(1, 1);
    let third = Machine::new(join, "c", base + 2);
    third.expect_managers(3, 0);
    let fourth = Machine::new(join, "d", base + 3);
    third.expect_managers(3, 0);
    third.expect("node inspect b", "seaworthy.role=manager");
    assert!(
        !third
            .expect("node inspect d", "labels")
            .contains("=manager")
    );
    fourth.expect("node ls --output json", "\"forbidden\"");

    moves_and_restores_a_volume(&first);
    first.expect("init --data-dir data", "is already running");
    first.stop();
    second.expect("kv put without first --output json", "\"revision\"");
    first.expect("init --data-dir data --name z", "was set up with");
    first.start("init --data-dir data");
    first.expect("kv get without", "first\n");
}

fn names_a_taken_port_and_volumes_without_backup(machine: &Machine) {
    let address = test_ports::address();
    let (_taken, port) = (TcpListener::bind(address).unwrap(), address.port());
    let flags = format!("-p {port} --replicas 0 --update-monitor 100ms");
    machine.expect(&format!("service create db {flags} -- sleep 1000"), "db ");
    let reason = format!("its port {port} is unavailable on a: another process uses");
    machine.expect("service explain db", &reason);
    machine.expect(
        "service scale db 0 --wait",
        &format!("error: db runs, but {reason}"),
    );
    machine.expect("volume create rows", "volume rows ");
    let create = "backup create --without-secrets --storage ./backups";
    machine.expect(
        create,
        "not in the backup: the files of these volumes: rows",
    );
}

fn moves_and_restores_a_volume(machine: &Machine) {
    machine.expect("volume import files --empty --node b", "imported on b");
    machine.expect("volume move files c", "volume files is on c");
    let create = "backup create --without-secrets --storage ./backups --volume files";
    machine.expect(create, "in the backup: volume files");
    machine.expect("volume rm files", "volume files removed");
    machine.expect(
        "backup restore-volumes --storage ./backups",
        "files: restored",
    );
}
