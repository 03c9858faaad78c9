//! A small gRPC client for etcd's protocol. It uses one manager until a call fails, then draws
//! another one. It never repeats a call.

use crate::salt::Salted;
use bytes::{BufMut, Bytes, BytesMut};
use h2::RecvStream;
use h2::client::SendRequest;
use prost::Message;
use rand::Rng;
use rt::{Env, TaskGroup};
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Bytes before each message: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;
/// Errors after which clients of etcd take for granted that a write has not happened.
const REFUSALS: [&str; 3] = [
    "etcdserver: no leader",
    "etcdserver: too many requests",
    "etcdserver: mvcc: database space exceeded",
];

pub struct GrpcClient {
    pub(super) env: Env,
    tasks: TaskGroup,
    endpoints: Vec<String>,
    rng: Salted,
    /// Index of the endpoint of the last connection.
    pub(super) endpoint: usize,
    /// Number of connections so far.
    pub(super) connections: u64,
    calls: Option<SendRequest<Bytes>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// The call has had no effect, and will have none.
    Refused,
    Unknown,
}

impl From<h2::Error> for Failure {
    fn from(_: h2::Error) -> Self {
        Failure::Unknown
    }
}

impl GrpcClient {
    pub fn new(env: &Env, tasks: &TaskGroup, endpoints: Vec<String>) -> Self {
        GrpcClient {
            env: env.clone(),
            tasks: tasks.clone(),
            endpoints,
            rng: Salted::new(&env.rngs, "grpc client"),
            endpoint: 0,
            connections: 0,
            calls: None,
        }
    }

    /// A call with one request and one answer.
    pub(super) async fn call<M: Message + Default>(
        &mut self,
        method: &str,
        request: &impl Message,
        timeout: Duration,
    ) -> Result<M, Failure> {
        let clock = self.env.clock.clone();
        let calling = async {
            let mut answers = self.open(method, &[request.encode_to_vec()]).await?;
            let answer = answers.next().await?;
            // Otherwise the stream would be reset.
            answers.body.trailers().await.ok();
            Ok(answer)
        };
        let answer = clock
            .timeout(timeout, calling)
            .await
            .unwrap_or(Err(Failure::Unknown));
        answer.inspect_err(|_| self.disconnect())
    }

    pub(super) fn disconnect(&mut self) {
        self.calls = None;
    }

    /// Sends all requests of a call.
    pub(super) async fn open(
        &mut self,
        method: &str,
        requests: &[Vec<u8>],
    ) -> Result<Answers, Failure> {
        let mut calls = self.connect().await.ok_or(Failure::Refused)?;
        let head = http::Request::post(format!("http://etcd/etcdserverpb.{method}"))
            .header("content-type", "application/grpc")
            .header("hasleader", "true")
            .body(())
            .expect("the names of methods are valid paths");
        let mut body = BytesMut::new();
        for request in requests {
            body.put_u8(0);
            body.put_u32(u32::try_from(request.len()).expect("requests are short"));
            body.put_slice(request);
        }
        let (response, mut stream) = calls.send_request(head, false)?;
        stream.send_data(body.freeze(), true)?;
        let (head, body) = response.await?.into_parts();
        match head.headers.get("grpc-message") {
            Some(text) if REFUSALS.iter().any(|refusal| text == refusal) => Err(Failure::Refused),
            Some(_) => Err(Failure::Unknown),
            None => Ok(Answers {
                body,
                received: BytesMut::new(),
            }),
        }
    }

    async fn connect(&mut self) -> Option<SendRequest<Bytes>> {
        if self.calls.is_none() {
            self.endpoint = self.rng.random_range(0..self.endpoints.len());
            self.connections += 1;
            let connecting = self.env.net.connect(&self.endpoints[self.endpoint]);
            let stream = self.env.clock.timeout(CONNECT_TIMEOUT, connecting).await;
            let (calls, connection) = h2::client::handshake(stream.ok()?.ok()?).await.ok()?;
            // Its errors reach the calls.
            self.tasks.spawn(async move { drop(connection.await) });
            self.calls = Some(calls);
        }
        self.calls.clone()?.ready().await.ok()
    }
}

pub(super) struct Answers {
    body: RecvStream,
    received: BytesMut,
}

impl Answers {
    pub(super) async fn next<M: Message + Default>(&mut self) -> Result<M, Failure> {
        loop {
            if let Some(&[_, a, b, c, d]) = self.received.first_chunk::<PREFIX_BYTES>()
                && let end = PREFIX_BYTES + u32::from_be_bytes([a, b, c, d]) as usize
                && self.received.len() >= end
            {
                let message = self.received.split_to(end).freeze().slice(PREFIX_BYTES..);
                return M::decode(message).map_err(|_| Failure::Unknown);
            }
            let data = self.body.data().await.ok_or(Failure::Unknown)??;
            self.body.flow_control().release_capacity(data.len())?;
            self.received.extend_from_slice(&data);
        }
    }
}
