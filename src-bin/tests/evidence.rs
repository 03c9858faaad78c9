//! What an operator can find out afterwards: profiles, and the audit log.

use crate::common::{PROGRAM, Server, ask, free_ports, logged, until};
use serde_json::Value;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// A running manager, and its address for etcd's clients.
fn manager(home: &Path, sample_rate: &str) -> (Server, SocketAddr) {
    let ports = free_ports(3);
    let (http, peer, etcd, data) = (ports[0], ports[1], ports[2], home.join("data"));
    let listen = format!("[listen]\nhttp = \"{http}\"\npeer = \"{peer}\"\netcd = \"{etcd}\"\n");
    let (file, own) = (
        home.join("node.toml"),
        format!("name = \"n1\"\ndata_dir = {data:?}\n"),
    );
    std::fs::write(&file, own + &listen).unwrap();
    let mut command = logged(PROGRAM, home);
    command.env("PPROF_ALLOC_SAMPLE_RATE", sample_rate);
    let child = command.args(["server", "--config"]).arg(file).spawn();
    let server = Server {
        name: "n1".to_owned(),
        http,
        home: home.to_owned(),
        program: PROGRAM.into(),
        child: Some(child.unwrap()),
    };
    until(WAIT_TIMEOUT, "a write", || {
        ask::<Value>(http, "PUT", "/v1/kv/a", "1").ok()
    });
    (server, etcd)
}

/// The whole response.
fn get(address: SocketAddr, target: &str) -> String {
    let (mut stream, mut response) = (TcpStream::connect(address).unwrap(), Vec::new());
    write!(
        stream,
        "GET {target} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n"
    )
    .unwrap();
    stream.read_to_end(&mut response).unwrap();
    String::from_utf8_lossy(&response).into_owned()
}

#[test]
#[cfg(not(feature = "profiling"))]
fn a_manager_without_a_profiler_says_how_to_get_one() {
    let dir = tempfile::tempdir().unwrap();
    let (server, _) = manager(dir.path(), "65536");

    let refused = get(server.http, "/debug/pprof/heap");
    assert!(refused.contains("--features profiling"), "{refused}");
}

#[test]
#[cfg(feature = "profiling")]
fn a_manager_has_profiles_of_its_processor_and_its_heap() {
    let dir = tempfile::tempdir().unwrap();
    let (server, _) = manager(dir.path(), "65536");
    let http = server.http;
    let heap = get(http, "/debug/pprof/heap");
    assert!(
        heap.starts_with("HTTP/1.1 200") && heap.len() > 1_000,
        "{heap}"
    );
    until(WAIT_TIMEOUT, "a sample of a function of the node", || {
        let profiling = std::thread::spawn(move || get(http, "/debug/pprof/profile?seconds=1"));
        while !profiling.is_finished() {
            get(http, "/metrics");
        }
        profiling.join().unwrap().contains("api::").then_some(())
    });
}

#[test]
fn the_audit_log_has_changes_of_members_through_etcd() {
    let dir = tempfile::tempdir().unwrap();
    let (server, etcd) = manager(dir.path(), "0");
    if cfg!(feature = "profiling") {
        let refused = get(server.http, "/debug/pprof/heap");
        assert!(refused.contains("start it with PPROF_ALLOC"), "{refused}");
    }
    until(WAIT_TIMEOUT, "the mode warn", || {
        let mut command = Command::new(PROGRAM);
        command
            .env_clear()
            .env("SEAWORTHY_ENDPOINTS", server.http.to_string());
        let output = command.args(["cluster", "auth", "warn"]).output();
        output.unwrap().status.success().then_some(())
    });
    until(WAIT_TIMEOUT, "an entry", || {
        // It is refused, but somebody has tried.
        ask::<Value>(etcd, "POST", "/v3/cluster/member/remove", r#"{"ID":"7"}"#).ok();
        let audit = get(server.http, "/v1/audit");
        audit.contains("etcd MemberRemove 7").then_some(())
    });
}
