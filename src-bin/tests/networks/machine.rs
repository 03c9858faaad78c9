//! A machine for tests with real containers: its own network, mounts and processes. Nothing in it
//! changes the network of the real machine, and all its processes end with the test.

use crate::common::{PROGRAM, until};
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Timeout of every wait.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
/// Process 1 of a machine. crun refuses cgroups v1 and v2 together, so v2 is hidden then.
const BOOT: &str = "
    mount -t tmpfs none /run
    umount /sys/fs/cgroup/unified 2>/dev/null || true
    mkdir -p $(dirname $(readlink -m /etc/resolv.conf))
    [ -e /etc/resolv.conf ] || touch $(readlink -m /etc/resolv.conf)
    echo nameserver 127.0.0.53 > /run/resolv
    mount --bind /run/resolv /etc/resolv.conf
    ip link set lo up
    echo 0 > /proc/sys/net/ipv4/ip_forward
    echo up
    cat; exit";

/// Whether machines can be made here. With `TEST_CONTAINERS`, they must be.
pub(crate) fn is_possible() -> bool {
    let script = "for one in ip nft crun busybox curl openssl; do command -v $one; done
        unshare --net --mount nft list tables; ! ldd $(command -v busybox)";
    let output = Command::new("sh")
        .args(["-ec", script])
        .env("PATH", PATH)
        .output();
    let is_possible = output.is_ok_and(|output| output.status.success());
    if !is_possible {
        let why = "needs root, iproute2, nftables, crun, busybox-static, curl and openssl";
        assert!(std::env::var("TEST_CONTAINERS").is_err(), "{why}");
        test_skip::skip(why);
    }
    is_possible
}

pub(crate) struct Machine {
    holder: Child,
    /// Working directory of all commands. They read the file `env` there first.
    dir: PathBuf,
}

impl Machine {
    pub(crate) fn boot(dir: &Path) -> Self {
        let mut command = Command::new("unshare");
        command.args([
            "--net",
            "--pid",
            "--fork",
            "--mount-proc",
            "sh",
            "-ec",
            BOOT,
        ]);
        command
            .env("PATH", PATH)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let (mut holder, mut line) = (command.spawn().unwrap(), String::new());
        BufReader::new(holder.stdout.as_mut().unwrap())
            .read_line(&mut line)
            .unwrap();
        assert_eq!(line, "up\n");
        Machine {
            holder,
            dir: dir.to_owned(),
        }
    }

    /// Connects two machines, which get the addresses 192.0.2.1 and 192.0.2.2.
    pub(crate) fn connect(&self, other: &Machine) {
        let (own, peer) = (self.holder.id(), other.holder.id());
        let line = format!("-t {own} -n ip link add name lan type veth peer name lan netns {peer}");
        let status = Command::new("nsenter")
            .args(line.split(' '))
            .env("PATH", PATH)
            .status();
        assert!(status.unwrap().success());
        for (machine, number) in [(self, 1), (other, 2)] {
            machine.run(&format!(
                "ip address add 192.0.2.{number}/24 dev lan; ip link set lan up"
            ));
        }
    }

    /// Runs a script, in which `$S` is the program. Returns whether it succeeded, and its output.
    pub(crate) fn try_run(&self, script: &str) -> (bool, String) {
        let (pid, dir) = (self.holder.id(), self.dir.display());
        let enter =
            format!("-t {pid} -n -m --pid=/proc/{pid}/ns/pid_for_children setsid --wait sh -ec");
        let mut command = Command::new("nsenter");
        command
            .args(enter.split(' '))
            .arg(format!("exec 2>&1; cd {dir}; touch env; . ./env\n{script}"));
        command
            .env_clear()
            .env("PATH", PATH)
            .env("S", PROGRAM)
            .env("HOME", &self.dir);
        let output = command.stdin(Stdio::null()).output().unwrap();
        (
            output.status.success(),
            String::from_utf8_lossy(&output.stdout).trim().to_owned(),
        )
    }

    #[track_caller]
    pub(crate) fn run(&self, script: &str) -> String {
        let (is_good, output) = self.try_run(script);
        assert!(is_good, "{script}: {output}");
        output
    }

    /// Runs a script that must fail and say `why`.
    #[track_caller]
    pub(crate) fn refuses(&self, script: &str, why: &str) {
        let (is_good, output) = self.try_run(script);
        assert!(!is_good && output.contains(why), "{script}: {output}");
    }

    /// Repeats a script until it succeeds and says `wanted`.
    pub(crate) fn wait(&self, script: &str, wanted: &str) {
        let mut last = String::new();
        until(WAIT_TIMEOUT, &format!("{script} says {wanted:?}"), || {
            let (is_good, output) = self.try_run(script);
            if output != last {
                eprintln!("{script}: {output}");
                last = output;
            }
            (is_good && last.contains(wanted)).then_some(())
        });
    }

    /// Starts a command in the background, with the files `NAME.log` and `NAME.pid`.
    pub(crate) fn start(&self, name: &str, command: &str) {
        self.run(&format!(
            "{command} >> {name}.log 2>&1 & echo $! > {name}.pid"
        ));
    }

    /// Signals a command, and waits until it has ended.
    pub(crate) fn stop(&self, name: &str, signal: &str) {
        self.run(&format!("kill -{signal} $(cat {name}.pid)"));
        self.wait(&format!("test ! -e /proc/$(cat {name}.pid)"), "");
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.try_run("tail -n 15 *.log; ip -br address").1);
        }
        drop(self.holder.wait()); // Closes its input first.
    }
}

/// Builds an image from busybox in `dir`, and returns its reference. Its web server listens on the
/// ports 80 and 81. `/` has the host name, and `/cgi-bin/sh` runs what it is sent.
pub(crate) fn web_image(machine: &Machine) -> String {
    let config = serde_json::json!({ "config": {
        "Cmd": ["sh", "-c", "hostname > /www/index.html; httpd -p 81 -h /www; exec httpd -f -h /www"],
        "StopSignal": "SIGKILL",
    }});
    fs::write(machine.dir.join("config"), config.to_string()).unwrap();
    machine.run(
        r#"mkdir -p root/bin root/www/cgi-bin image/blobs/sha256
        cp $(command -v busybox) root/bin
        for one in sh hostname httpd wget nslookup ip awk nc cat; do ln -s busybox root/bin/$one; done
        printf '#!/bin/sh\necho Content-Type: text/plain; echo\nsh -c "$(cat)" 2>&1' > root/www/cgi-bin/sh
        chmod +x root/www/cgi-bin/sh
        tar -cf layer -C root .
        blob() {
            sum=$(sha256sum $1 | cut -c-64); cp $1 image/blobs/sha256/$sum
            printf '{"mediaType":"application/vnd.oci.image.%s",' $1.v1$2
            printf '"digest":"sha256:%s","size":%s}' $sum $(stat -c %s $1)
        }
        printf '{"config":%s,"layers":[%s]}' $(blob config +json) $(blob layer .tar) > manifest
        printf '{"manifests":[%s]}' $(blob manifest +json) > image/index.json"#,
    );
    format!("oci:{}/image", machine.dir.display())
}
