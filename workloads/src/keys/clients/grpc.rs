//! A small gRPC client, with TLS and etcd's login. It never repeats a call.

use super::{CONNECT_TIMEOUT, ETCD_PORT, Host};
use crate::keys::history::Role;
use crate::reporter::Protocol;
use bytes::{BufMut, Bytes, BytesMut};
use etcd::messages as pb;
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::HeaderMap;
use prost::Message;
use scenarios::failure;
use std::sync::Arc;
use std::time::Duration;
use tls::{Expected, Tls};

/// Bytes before each message: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;
pub(super) const WINDOW_BYTES: u32 = 1 << 20;

pub(super) const INVALID_ARGUMENT: u32 = 3;
pub(super) const PERMISSION_DENIED: u32 = 7;
pub(super) const UNIMPLEMENTED: u32 = 12;
/// `NotFound`, `OutOfRange`, `Unimplemented` and `Internal`: no fault explains them.
pub(super) const NEVER_TRANSIENT: [u32; 4] = [5, 11, UNIMPLEMENTED, 13];
const UNAVAILABLE: u32 = 14;

/// A connection, which carries any number of calls.
pub(super) type Channel = SendRequest<Bytes>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Error {
    NotSent,
    /// The connection has failed, or the time is over.
    NoResponse,
    /// Code and message. Zero is the regular end of a stream.
    Status(u32, String),
}

impl From<h2::Error> for Error {
    fn from(_: h2::Error) -> Self {
        Error::NoResponse
    }
}

impl Host {
    /// A call with one request and one response.
    pub(super) async fn unary<M: Message + Default>(
        &self,
        manager: &str,
        role: Role,
        method: &'static str,
        request: &impl Message,
    ) -> Result<M, Error> {
        let channel = self.channel(manager).await?;
        let result = self.unary_on(&channel, role, method, request).await;
        if matches!(result, Err(Error::NotSent | Error::NoResponse)) {
            self.channels.lock().await.remove(manager);
        }
        result
    }

    async fn unary_on<M: Message + Default>(
        &self,
        channel: &Channel,
        role: Role,
        method: &'static str,
        request: &impl Message,
    ) -> Result<M, Error> {
        // With a timeout, the node gives up before the client does, and can report the outcome.
        let timeout = (!self.option("no grpc-timeout")).then(|| self.timeout() * 9 / 10);
        let mut call = self.open(channel, role, method, timeout)?;
        call.send(request, true)?;
        let result = self.in_time(call.only()).await;
        match &result {
            Ok(_) => self.exercised(method, true),
            // That is the whole implementation of such a method.
            Err(Error::Status(UNIMPLEMENTED, _)) => self.exercised(method, true),
            Err(Error::Status(code, _)) if *code != UNAVAILABLE => self.exercised(method, false),
            Err(_) => {}
        }
        result
    }

    pub(super) fn exercised(&self, method: &'static str, has_succeeded: bool) {
        self.group
            .reporter
            .exercised(Protocol::Etcd, method, has_succeeded);
    }

    pub(super) async fn in_time<T>(
        &self,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        self.env
            .clock
            .timeout(self.timeout(), work)
            .await
            .unwrap_or(Err(Error::NoResponse))
    }

    /// Stands in for keepalive pings, while a call waits.
    pub(super) async fn ping(&self, channel: &Channel) -> Result<(), Error> {
        let status = self.unary_on::<pb::StatusResponse>(
            channel,
            Role::Admin,
            "Maintenance/Status",
            &pb::AnyRequest {},
        );
        status.await.map(drop)
    }

    pub(super) fn open(
        &self,
        channel: &Channel,
        role: Role,
        method: &str,
        timeout: Option<Duration>,
    ) -> Result<Call, Error> {
        let package = match method.split_once('/') {
            Some(("Lock", _)) => "v3lockpb",
            Some(("Election", _)) => "v3electionpb",
            _ => "etcdserverpb",
        };
        let mut head = http::Request::post(format!("http://etcd/{package}.{method}"))
            .header("content-type", "application/grpc");
        if !self.option("without leader") {
            head = head.header("hasleader", "true");
        }
        if let Some(timeout) = timeout {
            head = head.header("grpc-timeout", format!("{}m", timeout.as_millis()));
        }
        if let Some(key) = self
            .credentials(role)
            .api_key
            .filter(|_| method != "Auth/Authenticate")
        {
            head = if self.option("bearer") {
                head.header("authorization", format!("Bearer {}", key.0))
            } else {
                head.header("token", key.0)
            };
        }
        let head = head.body(()).expect("methods and keys are plain text");
        let (head, requests) = channel
            .clone()
            .send_request(head, false)
            .map_err(|_| Error::NotSent)?;
        Ok(Call {
            requests,
            head,
            body: None,
            received: BytesMut::new(),
        })
    }

    /// The connection to a manager that the clients of this host share.
    pub(super) async fn channel(&self, manager: &str) -> Result<Channel, Error> {
        let connecting = async {
            let mut channels = self.channels.lock().await;
            if let Some(channel) = channels.get(manager) {
                return Ok(channel.clone());
            }
            let channel = Box::pin(self.connect(manager, WINDOW_BYTES)).await?;
            channels.insert(manager.to_owned(), channel.clone());
            Ok(channel)
        };
        self.env
            .clock
            .timeout(CONNECT_TIMEOUT, connecting)
            .await
            .unwrap_or(Err(Error::NotSent))
    }

    /// A new connection. Each of its calls buffers at most `window_bytes` of responses.
    pub(super) async fn connect(&self, manager: &str, window_bytes: u32) -> Result<Channel, Error> {
        let stream = self.etcd_stream(manager).await.ok_or(Error::NotSent)?;
        let mut builder = h2::client::Builder::new();
        builder
            .initial_window_size(window_bytes)
            .initial_connection_window_size(4 * WINDOW_BYTES);
        let (channel, connection) = builder
            .handshake(stream)
            .await
            .map_err(|_| Error::NotSent)?;
        // Its errors reach the calls.
        self.group
            .tasks
            .spawn(async move { drop(connection.await) });
        if self.option("login") {
            self.log_in(&channel).await;
        }
        Ok(channel)
    }

    pub(super) async fn etcd_stream(&self, manager: &str) -> Option<rt::Stream> {
        let connecting = async {
            let stream = self
                .env
                .net
                .connect(&format!("{manager}:{ETCD_PORT}"))
                .await
                .ok()?;
            let Some(authority) = self.credentials(Role::Admin).authority else {
                return Some(stream);
            };
            let tls = Tls::new(self.env.clock.clone(), Arc::new(|_: &identity::Peer| false));
            Some(tls.connect(stream, Expected::Ca(authority)).await.ok()?.0)
        };
        self.env
            .clock
            .timeout(CONNECT_TIMEOUT, connecting)
            .await
            .ok()?
    }

    /// The name is the id of an API key. The password, and so the token, is the key itself.
    async fn log_in(&self, channel: &Channel) {
        let Some(key) = self.credentials(Role::Admin).api_key else {
            return;
        };
        let name = identity::api_key::id_of(&key.0)
            .unwrap_or("root")
            .to_owned();
        let mut request = pb::AuthenticateRequest {
            name,
            password: key.0,
        };
        let mistake = self.draw(|draw| draw.within(0..6));
        match mistake {
            0 => request.name.push('x'),
            1 => request.password.push('x'),
            _ => {}
        }
        let result: Result<pb::AuthenticateResponse, _> = self
            .unary_on(channel, Role::Admin, "Auth/Authenticate", &request)
            .await;
        let is_right = match &result {
            Ok(response) => mistake > 1 && response.token == request.password,
            Err(Error::Status(INVALID_ARGUMENT, _)) => mistake <= 1,
            Err(_) => true,
        };
        if !is_right {
            self.violation(failure!(
                "wrong response to the etcd login {request:?}: {result:?}"
            ));
        }
    }
}

/// Dropping it cancels the call.
pub(super) struct Call {
    requests: SendStream<Bytes>,
    head: ResponseFuture,
    body: Option<RecvStream>,
    received: BytesMut,
}

impl Call {
    pub(super) fn send(&mut self, request: &impl Message, is_last: bool) -> Result<(), Error> {
        let mut frame = vec![0];
        frame.put_u32(request.encoded_len() as u32);
        request.encode(&mut frame).expect("a vector grows");
        Ok(self.requests.send_data(frame.into(), is_last)?)
    }

    /// The next response. Safe to cancel; not to be called again after an error.
    pub(super) async fn next<M: Message + Default>(&mut self) -> Result<M, Error> {
        let message = self.next_message().await?;
        Ok(M::decode(message).expect("the node sends valid messages"))
    }

    async fn only<M: Message + Default>(&mut self) -> Result<M, Error> {
        let response = self.next().await?;
        // Without reading the trailers, the stream would be reset.
        self.next_message().await.ok();
        Ok(response)
    }

    async fn next_message(&mut self) -> Result<Bytes, Error> {
        let body = match &mut self.body {
            Some(body) => body,
            none => {
                let (head, body) = (&mut self.head).await?.into_parts();
                status(&head.headers).map_or(Ok(none.insert(body)), Err)?
            }
        };
        loop {
            if let Some(&[_, a, b, c, d]) = self.received.first_chunk::<PREFIX_BYTES>()
                && let end = PREFIX_BYTES + u32::from_be_bytes([a, b, c, d]) as usize
                && self.received.len() >= end
            {
                return Ok(self.received.split_to(end).freeze().slice(PREFIX_BYTES..));
            }
            let Some(data) = body.data().await.transpose()? else {
                let trailers = body.trailers().await?.unwrap_or_default();
                return Err(status(&trailers).unwrap_or(Error::NoResponse));
            };
            body.flow_control().release_capacity(data.len())?;
            self.received.extend_from_slice(&data);
        }
    }
}

fn status(headers: &HeaderMap) -> Option<Error> {
    let text = |name| headers.get(name)?.to_str().ok();
    let code = text("grpc-status")?.parse().ok()?;
    Some(Error::Status(
        code,
        text("grpc-message").unwrap_or_default().to_owned(),
    ))
}
