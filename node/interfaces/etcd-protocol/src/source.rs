//! A running etcd as the source of `seaworthy kv import`. It is only read. Errors are texts for
//! the operator.

use crate::messages::*;
use crate::{frame, signed};
use bytes::{Buf, Bytes, BytesMut};
use h2::client::SendRequest;
use h2::{RecvStream, SendStream};
use http::{HeaderMap, Request, Uri};
use kv::site::LeaseTtl;
use prost::Message;
use rt::{Clock, Env, TaskGroup};
use std::time::Duration;
pub use tls::files::{PemFile, PemFiles};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest silence of etcd during a call.
const SILENCE_MAX: Duration = Duration::from_secs(120);
const WINDOW_BYTES: u32 = 4 << 20;
/// As a key, the first one; as the end of a range, none.
const ALL: Bytes = Bytes::from_static(&[0]);

pub struct Source {
    calls: SendRequest<Bytes>,
    /// Scheme, host and port.
    url: String,
    token: Option<String>,
    clock: Clock,
}

impl Source {
    pub async fn connect(
        env: &Env,
        tasks: &TaskGroup,
        url: &str,
        files: &PemFiles,
    ) -> Result<Self, String> {
        let uri: Uri = url.parse().unwrap_or_default();
        let (Some(scheme @ ("http" | "https")), Some(host), Some(port)) =
            (uri.scheme_str(), uri.host(), uri.port_u16())
        else {
            return Err("write one URL, such as https://10.0.0.1:2379".to_owned());
        };
        let is_encrypted = scheme == "https";
        if is_encrypted && files.authorities.is_none() {
            return Err("https needs --cacert".to_owned());
        }
        if !is_encrypted && *files != PemFiles::default() {
            return Err("certificates need a URL with https".to_owned());
        }
        let opening = async {
            let mut stream = env.net.connect(&format!("{host}:{port}")).await?;
            if is_encrypted {
                stream = files
                    .connect(&env.clock, stream, host.trim_matches(['[', ']']))
                    .await?;
            }
            let mut builder = h2::client::Builder::new();
            builder
                .initial_window_size(WINDOW_BYTES)
                .initial_connection_window_size(WINDOW_BYTES);
            builder
                .handshake(stream)
                .await
                .map_err(std::io::Error::other)
        };
        let opened = env.clock.timeout(CONNECT_TIMEOUT, opening).await;
        let (calls, connection) = opened.map_err(|_| "no connection in time")?.map_err(text)?;
        // Its error reaches the calls.
        tasks.spawn(async move { drop(connection.await) });
        Ok(Source {
            calls,
            url: format!("{scheme}://{host}:{port}"),
            token: None,
            clock: env.clock.clone(),
        })
    }

    pub async fn log_in(&mut self, name: String, password: String) -> Result<(), String> {
        let request = AuthenticateRequest { name, password };
        let answer: AuthenticateResponse = self.call("Auth/Authenticate", &request).await?;
        self.token = Some(answer.token);
        Ok(())
    }

    /// The current revision, and the number of keys at it.
    pub async fn position(&self) -> Result<(u64, u64), String> {
        let request = RangeRequest {
            key: ALL,
            range_end: ALL,
            count_only: true,
            ..RangeRequest::default()
        };
        let answer: RangeResponse = self.call("KV/Range", &request).await?;
        let revision = answer.header.unwrap_or_default().revision;
        Ok((revision.unsigned_abs(), answer.count.unsigned_abs()))
    }

    /// The keys that follow `after` at a revision.
    pub async fn keys(
        &self,
        revision: u64,
        after: &[u8],
        limit: usize,
    ) -> Result<Vec<kv::command::KeyValue>, String> {
        let request = RangeRequest {
            key: [after, &[0]].concat().into(),
            range_end: ALL,
            revision: signed(revision),
            limit: signed(limit as u64),
            ..RangeRequest::default()
        };
        let answer: RangeResponse = self.call("KV/Range", &request).await?;
        let records = answer.kvs.into_iter().map(|kv| kv::command::KeyValue {
            key: kv.key,
            value: kv.value,
            version: kv.version.unsigned_abs(),
            create_revision: kv.create_revision.unsigned_abs(),
            mod_revision: kv.mod_revision.unsigned_abs(),
            lease: kv.lease.cast_unsigned(),
        });
        Ok(records.collect())
    }

    /// All leases, each with the time that was granted.
    pub async fn leases(&self) -> Result<Vec<LeaseTtl>, String> {
        let listed: LeaseLeasesResponse = self.call("Lease/LeaseLeases", &AnyRequest {}).await?;
        let mut leases = Vec::new();
        for LeaseRequest { id } in listed.leases {
            let request = LeaseTimeToLiveRequest { id, keys: false };
            let lease: LeaseTimeToLiveResponse =
                self.call("Lease/LeaseTimeToLive", &request).await?;
            leases.push(LeaseTtl {
                id: id.cast_unsigned(),
                ttl_ms: lease.granted_ttl.unsigned_abs().saturating_mul(1_000),
            });
        }
        Ok(leases)
    }

    /// A key that a client has changed after the revision `seen`, up to `latest`. Deletions of keys
    /// with a lease do not count: leases go on expiring when all clients have stopped.
    pub async fn written_key(&self, mut seen: u64, latest: u64) -> Result<Option<Bytes>, String> {
        let request = Some(WatchAction::Create(WatchCreateRequest {
            key: ALL,
            range_end: ALL,
            start_revision: signed(seen + 1),
            prev_kv: true,
            ..WatchCreateRequest::default()
        }));
        let mut watch = self
            .open("Watch/Watch", &WatchRequest { request }, false)
            .await?;
        while seen < latest {
            let answer: WatchResponse = self.next(&mut watch).await?;
            if answer.canceled {
                return Err(format!("cannot watch the changes after revision {seen}"));
            }
            for event in answer.events {
                let kv = event.kv.unwrap_or_default();
                let had_lease = event.prev_kv.is_some_and(|before| before.lease != 0);
                if event.r#type != EventType::Delete as i32 || !had_lease {
                    return Ok(Some(kv.key));
                }
                seen = kv.mod_revision.unsigned_abs();
            }
        }
        Ok(None)
    }

    async fn call<M: Message + Default>(
        &self,
        method: &str,
        request: &impl Message,
    ) -> Result<M, String> {
        let mut call = self.open(method, request, true).await?;
        let answer = self.next(&mut call).await?;
        while self.receive(&mut call).await? {}
        Ok(answer)
    }

    async fn open(
        &self,
        method: &str,
        request: &impl Message,
        is_last: bool,
    ) -> Result<OpenCall, String> {
        let mut head = Request::post(format!("{}/etcdserverpb.{method}", self.url))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        if let Some(token) = &self.token {
            head = head.header("token", token);
        }
        let head = head.body(()).map_err(text)?;
        let sending = async {
            let (response, mut requests) = self
                .calls
                .clone()
                .ready()
                .await?
                .send_request(head, false)?;
            requests.send_data(frame(request).into(), is_last)?;
            Ok((response.await?, requests))
        };
        let (response, _requests) = self.in_time(sending).await?;
        check_status(response.headers())?;
        Ok(OpenCall {
            body: response.into_body(),
            received: BytesMut::new(),
            _requests,
        })
    }

    async fn next<M: Message + Default>(&self, call: &mut OpenCall) -> Result<M, String> {
        loop {
            // A flag and the length come before each message.
            let length = call
                .received
                .get(1..5)
                .map(|mut length| length.get_u32() as usize);
            if let Some(length) = length.filter(|length| call.received.len() - 5 >= *length) {
                call.received.advance(5);
                return M::decode(call.received.split_to(length).freeze()).map_err(text);
            }
            if !self.receive(call).await? {
                return Err("the response is not an etcd v3 response".to_owned());
            }
        }
    }

    /// Returns false at the end of the call.
    async fn receive(&self, call: &mut OpenCall) -> Result<bool, String> {
        let Some(data) = self
            .in_time(async { call.body.data().await.transpose() })
            .await?
        else {
            let trailers = self.in_time(call.body.trailers()).await?;
            return check_status(&trailers.unwrap_or_default()).map(|()| false);
        };
        call.received.extend_from_slice(&data);
        call.body
            .flow_control()
            .release_capacity(data.len())
            .map_err(text)?;
        Ok(true)
    }

    async fn in_time<T>(
        &self,
        work: impl Future<Output = Result<T, h2::Error>>,
    ) -> Result<T, String> {
        let done = self.clock.timeout(SILENCE_MAX, work).await;
        done.map_err(|_| "no response in time")?.map_err(text)
    }
}

struct OpenCall {
    body: RecvStream,
    received: BytesMut,
    _requests: SendStream<Bytes>,
}

fn check_status(headers: &HeaderMap) -> Result<(), String> {
    let get = |name| headers.get(name)?.to_str().ok();
    match get("grpc-status") {
        None | Some("0") => Ok(()),
        Some(code) => Err(get("grpc-message").unwrap_or(code).to_owned()),
    }
}

fn text(error: impl ToString) -> String {
    error.to_string()
}
