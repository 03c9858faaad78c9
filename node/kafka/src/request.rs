//! From the bytes of a request to the bytes of its answer.

use crate::access::{Caller, Credential};
use crate::apis::{self, Api};
use crate::handlers::{admin, cluster, groups, produce, read, transactions};
use crate::messages::cluster::ApiVersionsResponse;
use crate::server::Context;
use crate::wire::{ANSWER_BYTES_MAX, Malformed, Reader, Wire, Writer};
use bytes::{Buf, Bytes};
use rt::net::BoxFuture;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use stream::ErrorCode;
use stream::isolation::Serial;
use stream::transactions::ProducerEpoch;
use tokio::sync::OwnedSemaphorePermit;

/// Longest throttle time in an answer. A client that comes back notices a raised quota.
const THROTTLE_MAX: Duration = Duration::from_secs(30);

/// What happens after a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The answer, with its length in front.
    Answer(Bytes),
    /// The client expects no answer.
    None,
    /// The connection is closed, for this reason.
    Close(String),
}

/// An answer that counts as memory in use until it is sent.
struct Counted {
    bytes: Bytes,
    _memory: Option<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// What the requests of a connection share.
pub(crate) struct ConnectionState {
    /// Address of the client.
    pub(crate) peer: String,
    /// Name of the listener through which the client came; none for the main one.
    pub(crate) listener: Option<String>,
    pub(crate) credential: Option<Credential>,
    /// Empty without a login.
    pub(crate) user: String,
    /// The newest transaction that an `EndTxn` on this connection can mean: it began before the
    /// connection did, or before the connection last added to one. The request itself names no
    /// transaction, so one that was delayed could otherwise end the producer's next one.
    pub(crate) newest: Mutex<Serial>,
    /// The producer whose last request on this connection could not add to a transaction.
    pub(crate) refused: Mutex<Option<ProducerEpoch>>,
}

impl ConnectionState {
    pub(crate) fn new(context: &Context, peer: &str) -> ConnectionState {
        ConnectionState {
            peer: peer.to_owned(),
            listener: None,
            credential: None,
            user: String::new(),
            newest: Mutex::new(context.transactions.newest()),
            refused: Mutex::default(),
        }
    }
}

/// What a handler knows of a request besides its message.
pub(crate) struct Header {
    pub(crate) envelope: Envelope,
    pub(crate) session: Arc<ConnectionState>,
    pub(crate) caller: Caller,
    /// How long the client should send nothing, because it exceeds a quota.
    throttle: Duration,
}

impl Header {
    /// Encodes the answer to this request, with the throttle time.
    pub(crate) fn answer(&self, mut message: impl Wire) -> Reply {
        message.set_throttle_time(self.throttle.min(THROTTLE_MAX).as_millis() as i32);
        self.envelope.answer(&message)
    }
}

/// The fields in front of a request's message.
pub(crate) struct Envelope {
    pub(crate) api: &'static Api,
    pub(crate) version: i16,
    correlation_id: i32,
    pub(crate) client_id: String,
}

impl Envelope {
    /// Encodes the answer to this request.
    pub(crate) fn answer(&self, message: &impl Wire) -> Reply {
        self.answer_as(message, self.version)
    }

    fn answer_as(&self, message: &impl Wire, version: i16) -> Reply {
        let mut out = Writer::new(version, self.api.is_flexible(version));
        0_i32.write(&mut out);
        self.correlation_id.write(&mut out);
        // Clients read the answer to ApiVersions before they know which header the broker writes.
        if self.api.key != apis::API_VERSIONS {
            out.no_tags();
        }
        message.write(&mut out);
        if out.bytes.len() > ANSWER_BYTES_MAX {
            let (name, most) = (self.api.name, ANSWER_BYTES_MAX >> 20);
            return Reply::Close(format!(
                "the answer to {name} is longer than {most} MiB: ask for less at a time"
            ));
        }
        let length = i32::try_from(out.bytes.len() - 4).expect("the length was checked");
        out.bytes[..4].copy_from_slice(&length.to_be_bytes());
        Reply::Answer(out.bytes.freeze())
    }
}

/// Answers a request, given without its length. `Produce` begins now; every other request begins
/// when the result is polled.
pub(crate) fn handle(
    context: &Arc<Context>,
    session: &Arc<ConnectionState>,
    caller: Caller,
    throttle: Duration,
    request: Bytes,
) -> BoxFuture<'static, Reply> {
    let (envelope, body) = match read_envelope(request) {
        Ok(read) => read,
        Err(reply) => return Box::pin(std::future::ready(reply)),
    };
    let mut header = Header {
        envelope,
        session: Arc::clone(session),
        caller,
        throttle,
    };
    let context = Arc::clone(context);
    if header.envelope.api.key == apis::PRODUCE {
        return produce::begin(&context, header, body);
    }
    Box::pin(async move {
        let reply = dispatch(&context, &mut header, body).await;
        reply.unwrap_or_else(|error| closed(&header.envelope, &error))
    })
}

pub(crate) fn closed(header: &Envelope, error: &Malformed) -> Reply {
    let (name, version) = (header.api.name, header.version);
    Reply::Close(format!("{name} version {version}: {error}"))
}

/// The key and the client id of a request; none if `start` is too little of it.
pub(crate) fn peek(start: &[u8]) -> Option<(i16, &str)> {
    let key = start.get(..2)?.get_i16();
    let length = usize::try_from(start.get(8..10)?.get_i16()).unwrap_or(0);
    let client_id = std::str::from_utf8(start.get(10..10 + length)?);
    Some((key, client_id.unwrap_or_default()))
}

pub(crate) fn read_envelope(mut request: Bytes) -> Result<(Envelope, Reader), Reply> {
    if request.len() < 8 {
        return Err(Reply::Close(
            "a request is shorter than its header".to_owned(),
        ));
    }
    let (key, version) = (request.get_i16(), request.get_i16());
    let correlation_id = request.get_i32();
    let Some(api) = Api::find(key) else {
        return Err(Reply::Close(format!(
            "requests with key {key} are not supported"
        )));
    };
    let mut header = Envelope {
        api,
        version,
        correlation_id,
        client_id: String::new(),
    };
    if !api.accepts(version) {
        return Err(match key {
            // The client then chooses a version from this answer.
            apis::API_VERSIONS => {
                header.answer_as(&versions(ErrorCode::UnsupportedVersion.number()), 0)
            }
            _ => Reply::Close(format!("{} version {version} is not supported", api.name)),
        });
    }
    // The client's id never has a short length.
    let mut head = Reader::new(request, version, false);
    let client_id = Option::<String>::read(&mut head);
    head.is_flexible = api.is_flexible(version);
    let client_id = client_id.and_then(|id| head.skip_tags().map(|()| id));
    header.client_id = client_id
        .map_err(|error| closed(&header, &error))?
        .unwrap_or_default();
    Ok((header, head))
}

/// The announced versions.
pub(crate) fn versions(error_code: i16) -> ApiVersionsResponse {
    let announced = apis::APIS
        .iter()
        .map(|api| crate::messages::cluster::ApiVersion {
            api_key: api.key,
            min_version: api.min,
            max_version: api.max,
        });
    ApiVersionsResponse {
        error_code,
        api_keys: announced.collect(),
        throttle_time_ms: 0,
    }
}

async fn dispatch(
    context: &Context,
    header: &mut Header,
    mut body: Reader,
) -> Result<Reply, Malformed> {
    macro_rules! answer {
        ($handler:path) => {{
            let request = Wire::read(&mut body)?;
            header.answer($handler(context, header, request).await)
        }};
    }
    Ok(match header.envelope.api.key {
        apis::FETCH => {
            let request = Wire::read(&mut body)?;
            let (response, memory) = read::fetch(context, header, request).await;
            header.throttle = header
                .throttle
                .max(read::charge(context, header, &response));
            match header.answer(response) {
                Reply::Answer(bytes) => Reply::Answer(Bytes::from_owner(Counted {
                    bytes,
                    _memory: memory,
                })),
                other => other,
            }
        }
        apis::LIST_OFFSETS => answer!(read::list_offsets),
        apis::OFFSET_FOR_LEADER_EPOCH => answer!(read::ends_of_epochs),
        apis::API_VERSIONS => answer!(cluster::api_versions),
        apis::METADATA => answer!(cluster::metadata),
        apis::DESCRIBE_CLUSTER => answer!(cluster::describe),
        apis::FIND_COORDINATOR => answer!(cluster::find_coordinator),
        apis::SASL_HANDSHAKE => answer!(cluster::sasl_handshake),
        apis::SASL_AUTHENTICATE => answer!(cluster::sasl_authenticate),
        apis::INIT_PRODUCER_ID => answer!(transactions::init_producer_id),
        apis::ADD_PARTITIONS_TO_TXN => answer!(transactions::add_partitions),
        apis::ADD_OFFSETS_TO_TXN => answer!(transactions::add_offsets),
        apis::TXN_OFFSET_COMMIT => answer!(transactions::commit_offsets),
        apis::END_TXN => transactions::end(context, header, Wire::read(&mut body)?).await,
        apis::JOIN_GROUP => answer!(groups::join),
        apis::SYNC_GROUP => answer!(groups::sync),
        apis::HEARTBEAT => answer!(groups::heartbeat),
        apis::LEAVE_GROUP => answer!(groups::leave),
        apis::OFFSET_COMMIT => answer!(groups::commit),
        apis::OFFSET_FETCH => answer!(groups::committed),
        apis::OFFSET_DELETE => answer!(groups::delete_offsets),
        apis::DESCRIBE_GROUPS => answer!(groups::describe),
        apis::LIST_GROUPS => answer!(groups::list),
        apis::DELETE_GROUPS => answer!(groups::delete),
        apis::CREATE_TOPICS => answer!(admin::create_topics),
        apis::DELETE_TOPICS => answer!(admin::delete_topics),
        apis::CREATE_PARTITIONS => answer!(admin::create_partitions),
        apis::DELETE_RECORDS => answer!(admin::delete_records),
        apis::DESCRIBE_CONFIGS => answer!(admin::describe_configs),
        apis::ALTER_CONFIGS => answer!(admin::alter_configs),
        apis::INCREMENTAL_ALTER_CONFIGS => answer!(admin::change_configs),
        key => unreachable!("key {key} is in the list of requests, but has no handler"),
    })
}
