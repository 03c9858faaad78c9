//! A node with a low limit of open files: clients never use the descriptors that log and store
//! need.

use crate::common::{Server, ask, three, until, whole};
use serde_json::Value;
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};
use std::time::Duration;

/// Limits of open files. The soft limit is lower than the number of connections in this test, the
/// hard limit not much higher.
const LIMITS: &str = "ulimit -Sn 150; ulimit -Hn 300";
/// Number of connections to each node: more than its hard limit. All together fit into this test's
/// own limit (1,024).
const FLOOD: usize = 320;
/// Size of a value and number of writes. Together they fill more than one log segment (16 MiB).
const VALUE: (usize, usize) = (1 << 20, 20);

/// Starts a server under [`LIMITS`].
fn start(server: &mut Server) {
    let log = File::create(server.home.join("log")).unwrap();
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", &format!("{LIMITS}; exec \"$@\""), "sh"]);
    shell
        .args([env!("CARGO_BIN_EXE_seaworthy"), "server", "--config"])
        .arg(server.home.join("node.toml"))
        .env_clear()
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log);
    server.child = Some(shell.spawn().unwrap());
}

/// Writes a key over an existing connection and returns the status line of the response.
fn put(stream: &mut BufReader<TcpStream>, key: &str, value: &[u8]) -> String {
    let length = value.len();
    let head = format!("PUT /v1/kv/{key} HTTP/1.1\r\nhost: x\r\ncontent-length: {length}\r\n\r\n");
    stream.get_mut().write_all(head.as_bytes()).unwrap();
    stream.get_mut().write_all(value).unwrap();
    let (mut status, mut body) = (String::new(), 0);
    stream.read_line(&mut status).unwrap();
    loop {
        let mut line = String::new();
        stream.read_line(&mut line).unwrap();
        let line = line.trim().to_ascii_lowercase();
        if let Some(length) = line.strip_prefix("content-length: ") {
            body = length.parse().unwrap();
        }
        if line.is_empty() {
            break;
        }
    }
    stream.read_exact(&mut vec![0; body]).unwrap();
    status
}

#[test]
fn many_connections_leave_descriptors_for_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let mut servers = three(dir.path());
    servers.iter_mut().for_each(start);
    whole(&servers);
    let all: Vec<SocketAddr> = servers.iter().map(|server| server.http).collect();
    let mut writer = BufReader::new(TcpStream::connect(all[0]).unwrap());
    let timeout = Some(Duration::from_secs(20));
    writer.get_ref().set_read_timeout(timeout).unwrap();
    // A connection that has sent nothing may be evicted for a new one.
    put(&mut writer, "first", b"");
    let (bytes, count) = VALUE;
    let value = vec![b'x'; bytes];
    // The server closes these idle connections after ten seconds, which is longer than the writes
    // take.
    let flood = all
        .iter()
        .flat_map(|address| (0..FLOOD).map(move |_| address));
    let held: Vec<_> = flood
        .filter_map(|address| TcpStream::connect(address).ok())
        .collect();
    for number in 0..count {
        let status = put(&mut writer, &format!("k{number}"), &value);
        assert!(status.contains(" 20"), "{number}: {status}");
    }
    drop(held);
    for server in &mut servers {
        let ended = server.child.as_mut().unwrap().try_wait().unwrap();
        assert!(ended.is_none(), "{} has ended: {ended:?}", server.name);
        until(Duration::from_secs(10), "a response", || {
            ask::<Value>(server.http, "GET", "/v1/cluster", "").ok()
        });
        let log = std::fs::read_to_string(server.home.join("log")).unwrap();
        assert!(log.contains("limits.connections_max was lowered"), "{log}");
    }
}
