//! Tests of the systemd unit files: the settings that tasks depend on are present, and systemd
//! accepts the files.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Keys that older versions of systemd ignore with a warning.
const NEWER: [&str; 1] = ["DelegateSubgroup"];

fn unit(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("systemd")
        .join(name)
}

#[test]
fn worker_unit_keeps_tasks_across_a_restart() {
    let text = std::fs::read_to_string(unit("seaworthy-worker.service")).unwrap();
    let lines: Vec<&str> = text.lines().collect();
    for line in [
        "KillMode=process",
        "RestartPreventExitStatus=2",
        "OOMPolicy=continue",
        "Delegate=yes",
        "DelegateSubgroup=supervisor",
        "LimitNOFILE=1024:1048576",
        "LimitNPROC=infinity",
    ] {
        assert!(lines.contains(&line), "{line}");
    }
}

#[test]
fn failing_nodes_are_restarted_for_ever() {
    for name in [
        "seaworthy-worker.service",
        "seaworthy-manager.service",
        "seaworthy-witness.service",
    ] {
        let text = std::fs::read_to_string(unit(name)).unwrap();
        for line in ["Restart=always", "StartLimitIntervalSec=0"] {
            assert!(text.lines().any(|known| known == line), "{name}: {line}");
        }
    }
}

#[test]
fn systemd_accepts_the_units() {
    let dir = tempfile::tempdir().unwrap();
    for name in [
        "seaworthy-worker.service",
        "seaworthy-manager.service",
        "seaworthy-archive.service",
        "seaworthy-witness.service",
        "seaworthy-drill.service",
        "seaworthy-drill.timer",
    ] {
        // systemd-analyze checks that the program exists.
        let text = std::fs::read_to_string(unit(name)).unwrap();
        let text = text.replace("/usr/bin/seaworthy", env!("CARGO_BIN_EXE_seaworthy"));
        let file = dir.path().join(name);
        std::fs::write(&file, text).unwrap();
        let Ok(checked) = Command::new("systemd-analyze")
            .args(["verify", "--man=no"])
            .arg(file)
            .output()
        else {
            return test_skip::skip("needs systemd");
        };
        // The exit code is not reliable.
        let stderr = String::from_utf8(checked.stderr).unwrap();
        let ours = stderr.lines().filter(|line| line.contains("seaworthy"));
        let ours = ours.filter(|line| !NEWER.iter().any(|key| line.contains(key)));
        let complaints: Vec<&str> = ours.collect();
        assert!(complaints.is_empty(), "{name}: {complaints:#?}");
    }
}
