//! The calls of etcd. An empty field of protobuf is valid as a text, a message and a list, so the
//! same inputs fit every method.

use crate::{Input, MIB, Node, case, http, write_and_wait};
use bytes::Bytes;
use rt::Stream;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::Notify;

/// Calls on one connection.
const CALLS: usize = 4;

#[derive(Clone)]
struct Call {
    method: &'static str,
    /// With the prefix of gRPC.
    message: Bytes,
}

impl Input for Call {
    fn address(running: &server::Running) -> &str {
        running.etcd_address.as_ref().unwrap()
    }

    fn len(&self) -> usize {
        self.message.len()
    }

    async fn send(self, stream: Stream, begun: Arc<Notify>) {
        // Without a window, the manager can send no answer.
        let mut builder = h2::client::Builder::new();
        let handshake = builder.initial_window_size(0).handshake(stream);
        let (mut calls, connection) = handshake.await.unwrap();
        let package = match self.method.split('/').next() {
            Some("Lock") => "v3lockpb",
            Some("Election") => "v3electionpb",
            _ => "etcdserverpb",
        };
        let mut open = Vec::new();
        for _ in 0..if self.message.len() < 1_000 { CALLS } else { 1 } {
            let request =
                ::http::Request::post(format!("http://localhost/{package}.{}", self.method));
            let request = request.header("content-type", "application/grpc");
            let (answer, mut body) = calls
                .send_request(request.body(()).unwrap(), false)
                .unwrap();
            body.send_data(self.message.clone(), true).unwrap();
            open.push((answer, body));
        }
        let first = async {
            drop((&mut open[0].0).await);
            begun.notify_one();
        };
        drop(tokio::join!(connection, first));
        std::future::pending().await
    }
}

/// As many of the shortest calls as a connection may have.
#[derive(Clone)]
struct ManyCalls(Bytes);

impl ManyCalls {
    fn new() -> Self {
        let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".to_vec();
        for stream in (1..2_000_u32).step_by(2) {
            // The first head puts its path into the table of HPACK.
            let head: &[u8] = match stream {
                1 => b"\x83\x86\x44\x16/etcdserverpb.KV/Range",
                _ => b"\x83\x86\xbe",
            };
            let frame = [0, 0, head.len() as u8, 1, 5];
            bytes.extend([&frame[..], &stream.to_be_bytes(), head].concat());
        }
        ManyCalls(bytes.into())
    }
}

impl Input for ManyCalls {
    fn address(running: &server::Running) -> &str {
        Call::address(running)
    }

    fn len(&self) -> usize {
        self.0.len()
    }

    async fn send(self, stream: Stream, begun: Arc<Notify>) {
        write_and_wait(stream, self.0, begun).await;
    }
}

/// A field of bytes, or of a message.
fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
    let mut out = vec![number << 3 | 2];
    prost::encode_length_delimiter(bytes.len(), &mut out).unwrap();
    [&out, bytes].concat()
}

/// Messages with a name. Those for all keys come last, because they may delete them.
fn messages(bytes: usize) -> Vec<(String, Vec<u8>)> {
    let mut all = Vec::new();
    for number in 1..=3 {
        let flood = field(number, &[]).repeat(bytes / 2 - 8);
        all.push((format!("field {number} repeated"), flood));
    }
    // The filters of a watch, and a transaction within a transaction.
    all.push(("numbers".into(), field(1, &field(5, &vec![0; bytes - 16]))));
    let inner = field(2, &[]).repeat(bytes / 2 - 16);
    all.push(("nested".into(), field(2, &field(4, &inner))));
    let keys = [field(1, &[0]), field(2, &[0])].concat();
    let reads = field(2, &field(1, &keys)).repeat(128);
    all.push(("reads of all keys".into(), reads));
    // From revision 1, with previous values.
    let watch = [&keys[..], &[3 << 3, 1, 6 << 3, 1]].concat();
    all.push(("history of all keys".into(), field(1, &watch)));
    all.push(("all keys".into(), [&keys[..], &[3 << 3, 100]].concat()));
    all
}

async fn check(requires_keys: bool) {
    let node = Node::start(requires_keys).await;
    let methods: BTreeSet<&str> = ::etcd::METHODS.iter().map(|(_, name)| *name).collect();
    let call = |method, message: &[u8]| {
        let length = u32::try_from(message.len()).unwrap().to_be_bytes();
        let message = [&[0][..], &length, message].concat().into();
        Call { method, message }
    };
    let longest = call("KV/Range", &field(1, &vec![0; MIB]));
    node.check_many("the longest key", &longest).await;
    let cost = node.cost("many calls", &ManyCalls::new(), 120).await;
    assert!(cost < 24 * MIB, "many calls took {cost} bytes");
    for method in methods {
        let names = messages(MIB).into_iter().map(|(name, _)| name).enumerate();
        let cases = names.map(|(at, name)| {
            let make = move |divisor| call(method, &messages(MIB / divisor)[at].1);
            case(format!("{method} with {name}"), make)
        });
        node.check(cases.collect()).await;
        if !requires_keys && method.starts_with("KV/") {
            http::load(&node).await;
        }
    }
    node.stop(3).await;
}

#[tokio::test]
async fn no_call_of_a_stranger_is_expensive() {
    check(true).await;
}

#[tokio::test]
async fn no_call_exceeds_the_budget() {
    check(false).await;
}
