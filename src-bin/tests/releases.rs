//! The program reads what each release has written: the files of `ci/packaging/record-release`.
//!
//! They are years old, so the history of keys and the offsets of groups expire after the start.

use crate::common::{PROGRAM, free_ports, logged, signal, until};
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;
use tempfile::TempDir;

const LONG: Duration = Duration::from_secs(240);

/// The recording with feature level 1, which this version refuses.
const LEVEL_1: &str = "0.1.0";

/// The same cluster after 0.2.0 has raised its level. Its snapshots and its backup have level 1.
const RAISED: &str = "0.2.0-from-0.1";

const RESTORE: &str =
    "backup restore --storage backups --config node.toml --recovery-key-file recovery-key";

fn recordings() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../ci/releases")
}

/// A copy of the files of a release, and the nodes that run on it.
struct Release {
    home: TempDir,
    http: SocketAddr,
    /// Each with the signal that stops it.
    nodes: Vec<(Child, &'static str)>,
}

impl Release {
    fn all() -> Vec<Self> {
        let folders = fs::read_dir(recordings()).unwrap();
        let all: Vec<Self> = folders
            .map(|folder| folder.unwrap().path())
            .filter(|folder| !folder.ends_with(LEVEL_1))
            .map(|folder| Self::unpack(&folder))
            .collect();
        assert!(!all.is_empty());
        all
    }

    fn unpack(folder: &Path) -> Self {
        let home = tempfile::tempdir().unwrap();
        let mut tar = Command::new("tar");
        tar.arg("-xzf").arg(folder.join("data.tar.gz"));
        assert!(tar.current_dir(&home).status().unwrap().success());
        let (ports, remote) = (free_ports(3), home.path().join("remote"));
        let (http, peer, kafka, nodes) = (ports[0], ports[1], ports[2], Vec::new());
        let release = Release { home, http, nodes };
        let config = format!(
            "{}listen.http = \"{http}\"\nlisten.peer = \"{peer}\"\n\
             listen.kafka = \"{kafka}\"\nstorage.remote = {remote:?}\n",
            release.read("node.toml")
        );
        fs::write(release.home.path().join("node.toml"), config).unwrap();
        release
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.home.path().join(name)).unwrap()
    }

    fn command(&self, line: &str) -> Command {
        let mut command = logged(PROGRAM, self.home.path());
        command.current_dir(&self.home).args(line.split(' '));
        command
    }

    fn run(&self, line: &str) {
        assert!(self.command(line).status().unwrap().success(), "{line}");
    }

    /// The command must fail, and say how to leave feature level 1.
    fn expect_refusal(&mut self, line: &str) {
        self.start(line, "TERM");
        let (child, _) = self.nodes.last_mut().unwrap();
        let status = until(LONG, "the command exits", || child.try_wait().unwrap());
        self.nodes.pop();

        let log = self.read("log");
        assert!(!status.success(), "{line}");
        assert!(log.contains("has feature level 1") && log.contains("use version 0.2"));
        fs::remove_file(self.home.path().join("log")).unwrap();
    }

    /// The names and contents of all files in `folder`, as an archive without times. Every start
    /// writes to the lock file, so that is left out.
    fn contents(&self, folder: &str) -> Vec<u8> {
        let mut tar = Command::new("tar");
        tar.args(["--create", "--sort=name", "--mtime=@0"]);
        tar.args(["--exclude=lock", folder]);
        let output = tar.current_dir(&self.home).output().unwrap();
        assert!(output.status.success());
        output.stdout
    }

    fn start(&mut self, line: &str, stop: &'static str) {
        self.nodes.push((self.command(line).spawn().unwrap(), stop));
    }

    /// Repeats a command, with the recorded API key, until its output has `part`.
    fn expect(&self, line: &str, part: &str) {
        let mut command = self.command(&format!("{line} --endpoints {}", self.http));
        command.env("SEAWORTHY_API_KEY", self.read("api-key").trim());
        command.env("SEAWORTHY_AUTHORITY", self.read("authority").trim());
        command.stdout(std::process::Stdio::piped());
        until(LONG, &format!("`{line}` prints `{part}`"), || {
            let text = String::from_utf8(command.output().unwrap().stdout).unwrap();
            text.contains(part).then_some(())
        });
    }

    fn start_manager_and_read(&mut self) {
        self.start("server --config node.toml", "TERM");
        self.expect("kv get color", "green");
        self.expect("kv get leased", "held");
        self.expect("kv get late", "archived");
        self.expect("service inspect db", "password");
        self.expect(
            "topic consume orders --format %o:%k:%h:%s,",
            "0:ann:via=cli:apples,1:::pears,3:::plums,",
        );
        self.expect("topic consume clicks", "faraway");
        self.expect("kv put color blue", "revision");
    }
}

impl Drop for Release {
    fn drop(&mut self) {
        for (mut child, stop) in self.nodes.drain(..).rev() {
            signal(child.id(), stop);
            drop(child.wait());
        }
        if std::thread::panicking() {
            let log = fs::read_to_string(self.home.path().join("log"));
            eprintln!("{}", log.unwrap_or_default());
        }
    }
}

#[test]
fn manager_and_worker_continue_with_the_directories_of_each_release() {
    for mut release in Release::all() {
        release.start_manager_and_read();
        let line = format!(
            "worker start --join {} --listen {} --token-file token --name w1 --data-dir worker \
             --container-network host",
            release.http,
            free_ports(1)[0]
        );
        release.start(&line, "QUIT");
        // The task prints a file of its volume, and its secret.
        release.expect("service logs db", "found treasure and sesame");
    }
}

#[test]
fn backup_and_archive_of_each_release_are_restored() {
    for mut release in Release::all() {
        fs::remove_dir_all(release.home.path().join("manager")).unwrap();
        release.run("backup verify --storage backups");
        release.run(RESTORE);
        release.start_manager_and_read();
    }
}

#[test]
fn a_store_is_rebuilt_from_a_snapshot_of_level_1_and_the_log_that_raises_it() {
    let mut release = Release::unpack(&recordings().join(RAISED));
    fs::remove_dir_all(release.home.path().join("manager/store")).unwrap();

    release.start_manager_and_read();
    release.expect("kv get raised", "yes");
    release.expect("cluster info --output json", "\"feature_level\": 2");
}

#[test]
fn a_directory_of_level_1_is_refused_and_not_changed() {
    let mut release = Release::unpack(&recordings().join(LEVEL_1));
    let before = release.contents("manager");
    release.expect_refusal("server --config node.toml");
    assert!(release.contents("manager") == before);

    // Without the file that records the level, the state shows it, at every start.
    fs::remove_file(release.home.path().join("manager/identity.json")).unwrap();
    release.expect_refusal("server --config node.toml");
    release.expect_refusal("server --config node.toml");
}

#[test]
fn a_backup_of_level_1_is_refused_and_not_changed() {
    let mut release = Release::unpack(&recordings().join(LEVEL_1));
    fs::remove_dir_all(release.home.path().join("manager")).unwrap();

    let before = release.contents("backups");
    release.expect_refusal("backup verify --storage backups");
    release.expect_refusal(RESTORE);
    assert!(release.contents("backups") == before);
}
