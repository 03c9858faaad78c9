//! The requests and answers of a call, as gRPC or as JSON. Handlers do not know which.

use crate::json::Json;
use crate::status::{CANCELLED, Code, REQUEST_TOO_LARGE, Status};
use crate::{gateway, grpc};
use base::json_text::count_items;
use bytes::Bytes;
use prost::Message;
use rt::Clock;
use rt::budget::{Account, Purpose, Reservation, SMALL_BYTES};

/// Maximum number of objects, lists and fields in a message. Each takes far more memory than its
/// bytes.
pub(crate) const ITEMS_MAX: usize = 20_000;
/// A message is in memory as it has arrived, decoded, and as a command.
const MESSAGE_COPIES: usize = 3;

/// The limits for the messages of a call.
pub(crate) struct Room {
    /// Longest message, bytes.
    pub(crate) bytes_max: usize,
    /// None until the caller is known.
    account: Option<Account>,
    /// Covers the message that is being received, if that is not small.
    pub(crate) memory: Option<Reservation>,
}

impl Room {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Room {
            bytes_max,
            account: None,
            memory: None,
        }
    }

    /// Waits until there is memory for a whole message of `bytes`, so that half-received messages
    /// never wait for each other.
    pub(crate) async fn reserve(&mut self, bytes: usize, clock: &Clock) -> Result<(), Status> {
        let account = self.account.as_ref().filter(|_| self.memory.is_none());
        if let Some(account) = account.filter(|_| bytes > SMALL_BYTES) {
            let deadline = clock.now().plus(grpc::TRANSFER_MAX);
            let memory = account.reservation(Purpose::Requests);
            memory.resize(bytes * MESSAGE_COPIES, deadline).await?;
            self.memory = Some(memory);
        }
        Ok(())
    }
}

/// A message of a client, with the memory that it uses.
pub(crate) struct Received {
    pub(crate) bytes: Bytes,
    pub(crate) is_json: bool,
    pub(crate) memory: Option<Reservation>,
}

impl Received {
    /// Keep `self` as long as the message, so that its memory stays counted.
    pub(crate) fn decode<M: Message + Json>(&self) -> Result<M, Status> {
        if self.is_json {
            if count_items(&self.bytes) > ITEMS_MAX {
                return Err(REQUEST_TOO_LARGE);
            }
            let value = serde_json::from_slice(&self.bytes).map_err(|error| error.to_string());
            let message = value.and_then(M::from_json);
            return message.map_err(|why| Status::new(Code::InvalidArgument, why));
        }
        M::decode(self.bytes.clone()).map_err(|error| {
            let message = format!("grpc: error unmarshalling request: {error}");
            Status::new(Code::Internal, message)
        })
    }
}

pub(crate) enum Requests {
    Grpc(grpc::Requests),
    Json(gateway::Requests),
}

impl Requests {
    /// Refuses messages that are longer than `bytes`, and takes their memory from `account`.
    pub(crate) fn limit(&mut self, bytes: usize, account: &Account) {
        let room = match self {
            Requests::Grpc(requests) => &mut requests.room,
            Requests::Json(requests) => &mut requests.room,
        };
        (room.bytes_max, room.account) = (room.bytes_max.min(bytes), Some(account.clone()));
    }

    /// The only message of a call.
    pub(crate) async fn single(&mut self) -> Result<Received, Status> {
        match self {
            Requests::Grpc(requests) => requests.single().await,
            Requests::Json(requests) => requests.single().await,
        }
    }

    /// The next message; `None` after the last one. Loses nothing if it is cancelled.
    pub(crate) async fn next(&mut self) -> Result<Option<Received>, Status> {
        match self {
            Requests::Grpc(requests) => requests.next().await,
            Requests::Json(requests) => requests.next().await,
        }
    }
}

pub(crate) enum Transport {
    Grpc(grpc::Answer),
    Json(gateway::Answer),
}

pub(crate) struct Answer {
    transport: Transport,
    /// Whose memory its messages use.
    pub(crate) account: Account,
}

impl Answer {
    pub(crate) fn new(transport: Transport, account: Account) -> Self {
        Answer { transport, account }
    }

    pub(crate) fn is_json(&self) -> bool {
        matches!(self.transport, Transport::Json(_))
    }

    /// Begins an answer with any number of messages.
    pub(crate) fn open(&mut self) -> Result<(), Status> {
        match &mut self.transport {
            Transport::Grpc(answer) => answer.open().map(|_| ()),
            Transport::Json(answer) => answer.open(),
        }
    }

    pub(crate) fn encode(&self, message: &(impl Message + Json)) -> Vec<u8> {
        match &self.transport {
            Transport::Grpc(_) => etcd_protocol::frame(message),
            Transport::Json(answer) => answer.encode(message),
        }
    }

    /// Sends a message, as fast as the client reads.
    pub(crate) async fn send(&mut self, message: &(impl Message + Json)) -> Result<(), Status> {
        let memory = self.account.reservation(Purpose::Answers);
        self.send_encoded(self.encode(message), memory).await
    }

    /// As [`Answer::send`], for the result of [`Answer::encode`]. `memory` covers it until the
    /// connection has sent its last byte.
    pub(crate) async fn send_encoded(
        &mut self,
        message: Vec<u8>,
        memory: Reservation,
    ) -> Result<(), Status> {
        memory.force(message.capacity());
        let message = memory.attach(message);
        match &mut self.transport {
            Transport::Grpc(answer) => answer.send(message).await,
            Transport::Json(answer) => answer.send(message).await,
        }
    }

    /// Ends a call that has not begun.
    pub(crate) fn refuse(self, status: Status) {
        match self.transport {
            Transport::Grpc(answer) => answer.finish(Err(status)),
            Transport::Json(answer) => answer.refuse(&status),
        }
    }

    /// Resolves when the client has cancelled the call or has gone.
    pub(crate) async fn cancelled(&mut self) -> Status {
        match &mut self.transport {
            Transport::Grpc(answer) => answer.cancelled().await,
            Transport::Json(answer) => answer.cancelled().await,
        }
        CANCELLED
    }

    /// Ends the call. The client may have gone.
    pub(crate) async fn finish(self, result: Result<(), Status>) {
        match self.transport {
            Transport::Grpc(answer) => answer.finish(result),
            Transport::Json(answer) => answer.finish(result).await,
        }
    }
}
