//! Targets that send requests to a whole manager, so they reach its handlers and state machines.
//!
//! The manager keeps its state between inputs. So a failure may need more than the input that
//! libFuzzer saves: then its message and stack say what has happened.

use crate::disk::repaired_batch;
use crate::{RUNTIME, WAIT_MAX, parts};
use base::config::Config;
use base::knobs::Knobs;
use bytes::Bytes;
use kafka::apis::{APIS, Api};
use kafka::messages::records::{ProducePartition, ProduceRequest, ProduceTopic};
use kafka::wire::{Wire, Writer};
use rt::Env;
use std::sync::LazyLock;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Further parts of an input are ignored.
const REQUESTS_MAX: usize = 8;

struct Manager {
    env: Env,
    running: server::Running,
    _home: tempfile::TempDir,
}

static MANAGER: LazyLock<Manager> = LazyLock::new(|| RUNTIME.block_on(start()));

async fn start() -> Manager {
    let (env, _home) = (
        crate::env(),
        tempfile::tempdir().expect("a temporary folder"),
    );
    let mut config = Config::single_node(_home.path());
    config.listen.kafka = Some(config.listen.http.clone());
    config.listen.etcd = Some(config.listen.http.clone());
    let running = server::start(env.clone(), config, Knobs::default()).await;
    let running = running.expect("a manager starts");
    let mut states = running.handle.subscribe_cluster();
    let has_broker = states
        .wait_for(|cluster| !cluster.streams.brokers.is_empty())
        .await
        .is_ok();
    assert!(has_broker);
    Manager {
        env,
        running,
        _home,
    }
}

/// Sends each part of the input. Returns whether one has got an answer.
fn send_all(input: &[u8], send: impl AsyncFn(&Manager, &[u8]) -> Option<()>) -> bool {
    let (manager, mut is_answered) = (&*MANAGER, false);
    for part in parts(input).into_iter().take(REQUESTS_MAX) {
        let sending = async {
            manager
                .env
                .clock
                .timeout(WAIT_MAX, send(manager, part))
                .await
        };
        is_answered |= RUNTIME
            .block_on(sending)
            .is_ok_and(|answer| answer.is_some());
    }
    let condition = manager.running.handle.status().condition;
    assert_eq!(condition, manager_api::Condition::Running);
    is_answered
}

/// Each part is a byte for the key of a request, one for its version, and its message. After the
/// key 255 come a byte for the name of a topic, and a batch for it.
pub fn kafka(input: &[u8]) -> bool {
    send_all(input, async |manager, part| {
        let (&[kind, version], body) = part.split_first_chunk()?;
        let (api, version, body) = match Api::find(i16::from(kind)) {
            Some(api) => (api, i16::from(version) % (api.max + 1), body.to_vec()),
            None => (&APIS[0], 7, produce(char::from(version), body)),
        };
        // The correlation id, an empty client id, and no tags.
        let rest = &[0; 7][..6 + usize::from(api.is_flexible(version))];
        let request = [&api.key.to_be_bytes(), &version.to_be_bytes(), rest, &body].concat();
        let address = manager.running.kafka_address.as_ref()?;
        let mut stream = manager.env.net.connect(address).await.ok()?;
        stream.write_u32(request.len() as u32).await.ok()?;
        stream.write_all(&request).await.ok()?;
        stream.read_u32().await.ok().map(drop)
    })
}

fn produce(topic: char, batch: &[u8]) -> Vec<u8> {
    let (name, records) = (topic.to_string(), Some(repaired_batch(batch).into()));
    let partition_data = vec![ProducePartition { index: 0, records }];
    let request = ProduceRequest {
        transactional_id: None,
        acks: -1,
        timeout_ms: 1_000,
        topic_data: vec![ProduceTopic {
            topic_id: Default::default(),
            name,
            partition_data,
        }],
    };
    let mut out = Writer::new(7, false);
    request.write(&mut out);
    out.bytes.to_vec()
}

/// Each part is a byte for the method, and its message. From 128 on, the message is JSON.
pub fn etcd(input: &[u8]) -> bool {
    send_all(input, async |manager, part| {
        let (&kind, message) = part.split_first()?;
        let (path, method) = etcd::METHODS.get(usize::from(kind % 128))?;
        let address = manager.running.etcd_address.as_ref()?;
        let mut stream = manager.env.net.connect(address).await.ok()?;
        if kind < 128 {
            return grpc(stream, method, message).await;
        }
        let length = message.len();
        let head = format!(
            "POST /v3/{path} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {length}\r\n\r\n"
        );
        stream
            .write_all(&[head.as_bytes(), message].concat())
            .await
            .ok()?;
        stream.read_u8().await.ok().map(drop)
    })
}

/// Each part is what follows the preface on a connection to the etcd port: frames of HTTP/2, whose
/// header blocks are rewritten before they are parsed.
pub fn http2(input: &[u8]) -> bool {
    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    const HEADERS: u8 = 1;
    send_all(input, async |manager, frames| {
        let address = manager.running.etcd_address.as_ref()?;
        let mut stream = manager.env.net.connect(address).await.ok()?;
        stream.write_all(&[PREFACE, frames].concat()).await.ok()?;
        loop {
            let mut head = [0; 9];
            stream.read_exact(&mut head).await.ok()?;
            if head[3] == HEADERS {
                return Some(());
            }
            let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
            let mut payload = vec![0; length as usize];
            stream.read_exact(&mut payload).await.ok()?;
        }
    })
}

async fn grpc(stream: rt::Stream, method: &str, message: &[u8]) -> Option<()> {
    let package = match method.split('/').next() {
        Some("Lock") => "v3lockpb",
        Some("Election") => "v3electionpb",
        _ => "etcdserverpb",
    };
    let request = http::Request::post(format!("http://localhost/{package}.{method}"));
    let request = request.header("content-type", "application/grpc").body(());
    let (mut calls, connection) = h2::client::handshake(stream).await.ok()?;
    let (answer, mut body) = calls.send_request(request.ok()?, false).ok()?;
    let framed = [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat();
    body.send_data(Bytes::from(framed), true).ok()?;
    // An error has no message.
    let reading = async { answer.await.ok()?.into_body().data().await?.ok().map(drop) };
    tokio::select! {
        biased; // The answer before the end.
        read = reading => read,
        _ = connection => None,
    }
}
