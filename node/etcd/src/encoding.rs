//! The requests and answers of a call, as gRPC or as JSON. Handlers do not know which.

use crate::json::Json;
use crate::status::{ANSWER_EVICTED, CANCELLED, Code, REQUEST_TOO_LARGE, Status};
use crate::{gateway, grpc};
use bytes::Bytes;
use prost::Message;
use rt::pool::{Pool, Share};
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::CancellationToken;

/// Maximum number of objects, lists and fields in a JSON message. Each takes far more memory than
/// its text.
const JSON_ITEMS_MAX: usize = 20_000;
/// Answers up to this length do not count in the common limit, bytes.
const SHORT_ANSWER_BYTES: usize = 4 << 10;

/// A message of a client, with the memory that it uses.
pub(crate) struct Received {
    pub(crate) bytes: Bytes,
    pub(crate) is_json: bool,
    pub(crate) memory: Option<OwnedSemaphorePermit>,
}

impl Received {
    pub(crate) fn decode<M: Message + Json>(self) -> Result<M, Status> {
        if self.is_json {
            let items = self
                .bytes
                .iter()
                .filter(|byte| matches!(byte, b'{' | b'[' | b','));
            if items.count() > JSON_ITEMS_MAX {
                return Err(REQUEST_TOO_LARGE);
            }
            let value = serde_json::from_slice(&self.bytes).map_err(|error| error.to_string());
            let message = value.and_then(M::from_json);
            return message.map_err(|why| Status::new(Code::InvalidArgument, why));
        }
        M::decode(self.bytes).map_err(|error| {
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
    /// Refuses messages that are longer than this.
    pub(crate) fn limit(&mut self, bytes: usize) {
        match self {
            Requests::Grpc(requests) => requests.message_max = bytes,
            Requests::Json(requests) => requests.bytes_max = bytes,
        }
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

/// A message for a client. It counts in the memory for answers until it is dropped.
pub(crate) struct Encoded {
    bytes: Vec<u8>,
    _share: Option<Share>,
}

impl AsRef<[u8]> for Encoded {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

pub(crate) enum Transport {
    Grpc(grpc::Answer),
    Json(gateway::Answer),
}

pub(crate) struct Answer {
    pub(crate) transport: Transport,
    /// The memory for the answers of all calls.
    pub(crate) memory: Pool,
    /// Cancelled when newer answers need the memory of this one.
    pub(crate) evicted: CancellationToken,
}

impl Answer {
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

    pub(crate) fn encode(&self, message: &(impl Message + Json)) -> Encoded {
        let bytes = match &self.transport {
            Transport::Grpc(_) => message.encode_to_vec(),
            Transport::Json(answer) => answer.encode(&message.to_json()),
        };
        Encoded {
            _share: self.reserve(bytes.len()),
            bytes,
        }
    }

    /// Counts memory that is held until the client has read a part of the answer.
    pub(crate) fn reserve(&self, bytes: usize) -> Option<Share> {
        (bytes > SHORT_ANSWER_BYTES).then(|| self.memory.take(bytes, &self.evicted))
    }

    /// Sends a message, as fast as the client reads.
    pub(crate) async fn send(&mut self, message: &(impl Message + Json)) -> Result<(), Status> {
        self.send_encoded(self.encode(message)).await
    }

    /// As [`Answer::send`], for the result of [`Answer::encode`].
    pub(crate) async fn send_encoded(&mut self, message: Encoded) -> Result<(), Status> {
        match &mut self.transport {
            Transport::Grpc(answer) => {
                let sending = self
                    .evicted
                    .run_until_cancelled(answer.send(&message.bytes));
                sending.await.unwrap_or(Err(ANSWER_EVICTED))
            }
            // The connection holds the message, and ends if it is evicted.
            Transport::Json(answer) => answer.send(Bytes::from_owner(message)).await,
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
