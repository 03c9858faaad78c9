//! From the bytes of a request to the bytes of its answer.

use crate::access::{Caller, Credential};
use crate::apis::{self, Api};
use crate::handlers::{
    acls, admin, cluster, consumers, groups, offsets, producers, read, replicas, transactions,
};
use crate::messages::cluster::ApiVersionsResponse;
use crate::server::Context;
use crate::wire::{Malformed, RESPONSE_BYTES_MAX, Reader, TOO_MANY_ITEMS, Wire, Writer};
use bytes::{Buf, Bytes, BytesMut};
use rt::Instant;
use rt::budget::{Account, Purpose, Reservation};
use rt::net::BoxFuture;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use stream::ErrorCode;
use stream::isolation::Serial;
use stream::transactions::ProducerEpoch;

/// Longest throttle time in an answer. A client that comes back notices a raised quota.
const THROTTLE_MAX: Duration = Duration::from_secs(30);

/// First allocation for an answer, bytes. Usually enough for one produced batch.
pub(crate) const SHORT_ANSWER_BYTES: usize = 96;

/// The memory of a value of an array in a request, with its part of the answer, bytes.
const ITEM_BYTES: usize = 256;
/// Most values of arrays in a request. One may name every group.
const ITEMS_MAX: usize = 100_000;
/// The same for `Produce`: more than all topics and partitions of a cluster.
const PRODUCE_ITEMS_MAX: usize = 10_000;

fn items_max(key: i16) -> usize {
    match key {
        apis::PRODUCE => PRODUCE_ITEMS_MAX,
        // So it is small, and never waits.
        apis::HEARTBEAT => 0,
        _ => ITEMS_MAX,
    }
}

/// The most memory that a request with this key and length needs until it is answered.
pub(crate) fn memory_max(key: i16, length: usize) -> usize {
    memory_of(length, items_max(key).min(length))
}

/// Its bytes are copied once: into texts, or into an entry of the log.
fn memory_of(length: usize, items: usize) -> usize {
    2 * length + items * ITEM_BYTES
}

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

/// What the requests of a connection share.
pub(crate) struct ConnectionState {
    /// Address of the client.
    pub(crate) peer: String,
    pub(crate) is_container: bool,
    /// Name of the listener through which the client came; none for the main one.
    pub(crate) listener: Option<String>,
    pub(crate) credential: Option<Credential>,
    /// Empty without a login.
    pub(crate) user: String,
    /// Whose memory its requests use.
    pub(crate) account: Account,
    /// The newest transaction that an `EndTxn` on this connection can mean: it began before the
    /// connection did, or before the connection last added to one. The request itself names no
    /// transaction, so one that was delayed could otherwise end the producer's next one.
    pub(crate) newest: Mutex<Serial>,
    /// The producer whose last request on this connection could not add to a transaction.
    pub(crate) refused: Mutex<Option<ProducerEpoch>>,
}

impl ConnectionState {
    /// The built-in service through which the client came.
    pub(crate) fn tenant(&self) -> Option<&tls::builtin::Tenant> {
        self.credential.as_ref()?.tenant()
    }

    /// What the client does not see of its names.
    pub(crate) fn prefix(&self) -> &str {
        self.tenant().map_or("", |tenant| &tenant.prefix)
    }

    /// Decodes the message of a request with this key and length. Also returns the memory that the
    /// request needs until it is answered.
    pub(crate) fn decode<T: Wire>(
        &self,
        key: i16,
        length: usize,
        body: &mut Reader,
    ) -> Result<(T, usize), Malformed> {
        body.items_left = items_max(key);
        let mut message = T::read(body)?;
        if let Some(tenant) = self.tenant() {
            message.rename(false, &|name| name.insert_str(0, &tenant.prefix));
        }
        let items = items_max(key) - body.items_left;
        Ok((
            message,
            memory_of(length + items * self.prefix().len(), items),
        ))
    }

    /// Gives a response the names that the client knows, and the throttle time.
    pub(crate) fn prepare(&self, response: &mut impl Wire, throttle: Duration) {
        if let Some(tenant) = self.tenant() {
            response.rename(false, &|name| {
                if name.starts_with(&tenant.prefix) {
                    name.replace_range(..tenant.prefix.len(), "");
                }
            });
        }
        response.set_throttle_time(throttle.min(THROTTLE_MAX).as_millis() as i32);
    }

    pub(crate) fn new(context: &Context, peer: &str, account: Account) -> ConnectionState {
        ConnectionState {
            peer: peer.to_owned(),
            is_container: false,
            listener: None,
            credential: None,
            user: String::new(),
            account,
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
    context: Arc<Context>,
    began: Instant,
    length: usize,
    /// Covers the request.
    request_memory: Reservation,
    /// Covers what is read for the answer, and then the answer.
    pub(crate) memory: Reservation,
}

impl Header {
    /// Decodes the message of this request, and frees the memory of the items that it has not.
    pub(crate) fn read<T: Wire>(&self, body: &mut Reader) -> Result<T, Malformed> {
        let (message, needed) = self
            .session
            .decode(self.envelope.api.key, self.length, body)?;
        self.request_memory.force(needed);
        Ok(message)
    }

    /// Encodes the answer to this request, with the throttle time. If the client has left too many
    /// others unread, its connection is closed: clients then ask again.
    pub(crate) fn answer(&self, mut message: impl Wire) -> Reply {
        self.session.prepare(&mut message, self.throttle);
        self.observe(message.error_code());
        match self.envelope.answer(&message) {
            Reply::Answer(bytes) => match self.memory.settle(bytes.len()) {
                Ok(()) => Reply::Answer(self.memory.take().attach(bytes)),
                Err(exhausted) => Reply::Close(exhausted.to_string()),
            },
            other => other,
        }
    }

    /// Records the end of this request in the metrics.
    pub(crate) fn observe(&self, error_code: i16) {
        let took = self.context.clock.now().since(self.began);
        (self.context.observe)(self.envelope.api.name, error_code, took, &self.session.peer);
    }
}

/// The answer to a request that cannot be read, if it gets one.
pub(crate) fn refusal<T: Wire>(error: Malformed) -> Result<T, Malformed> {
    let refusal = T::refusal(ErrorCode::InvalidRequest.number(), &error.to_string());
    refusal.filter(|_| error == TOO_MANY_ITEMS).ok_or(error)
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
        let mut out = BytesMut::with_capacity(SHORT_ANSWER_BYTES);
        if let Err(reason) = self.append_answer(message, version, &mut out) {
            return Reply::Close(reason);
        }
        let mut bytes = Vec::from(out);
        if bytes.capacity() > SHORT_ANSWER_BYTES {
            bytes.shrink_to_fit();
        }
        Reply::Answer(bytes.into())
    }

    /// Encodes the response behind `earlier` ones. An error leaves those as they are, and says why
    /// the connection must be closed.
    pub(crate) fn append_answer(
        &self,
        message: &impl Wire,
        version: i16,
        earlier: &mut BytesMut,
    ) -> Result<(), String> {
        let start = earlier.len();
        let mut out = Writer {
            bytes: std::mem::take(earlier),
            version,
            is_flexible: self.api.is_flexible(version),
        };
        0_i32.write(&mut out);
        self.correlation_id.write(&mut out);
        // Clients read the answer to ApiVersions before they know which header the broker writes.
        if self.api.key != apis::API_VERSIONS {
            out.no_tags();
        }
        message.write(&mut out);
        *earlier = out.bytes;
        if earlier.len() > RESPONSE_BYTES_MAX {
            earlier.truncate(start);
            let (name, most) = (self.api.name, RESPONSE_BYTES_MAX >> 20);
            return Err(format!(
                "the response to {name} is larger than {most} MiB: request less data at a time"
            ));
        }
        let length = i32::try_from(earlier.len() - start - 4).expect("the length was checked");
        earlier[start..start + 4].copy_from_slice(&length.to_be_bytes());
        Ok(())
    }
}

/// Answers any request but `Produce`, given without its length. It begins when the result is
/// polled.
pub(crate) fn handle(
    context: &Arc<Context>,
    session: &Arc<ConnectionState>,
    caller: Caller,
    throttle: Duration,
    (request, request_memory): (Bytes, Reservation),
) -> BoxFuture<'static, Reply> {
    let length = request.len();
    let (envelope, body) = match read_envelope(request) {
        Ok(read) => read,
        Err(reply) => return Box::pin(std::future::ready(reply)),
    };
    let mut header = Header {
        envelope,
        session: Arc::clone(session),
        caller,
        throttle,
        context: Arc::clone(context),
        began: context.clock.now(),
        length,
        request_memory,
        memory: session.account.reservation(Purpose::Answers),
    };
    let context = Arc::clone(context);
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
            let response = match header.read(&mut body) {
                Ok(request) => $handler(context, header, request).await,
                Err(error) => refusal(error)?,
            };
            header.answer(response)
        }};
    }
    Ok(match header.envelope.api.key {
        apis::FETCH => {
            let response = match header.read(&mut body) {
                Ok(request) => read::fetch(context, header, request).await,
                Err(error) => refusal(error)?,
            };
            header.throttle = header
                .throttle
                .max(read::charge(context, header, &response));
            header.answer(response)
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
        apis::END_TXN => transactions::end(context, header, header.read(&mut body)?).await,
        apis::DESCRIBE_PRODUCERS => answer!(producers::describe),
        apis::DESCRIBE_TRANSACTIONS => answer!(producers::describe_transactions),
        apis::LIST_TRANSACTIONS => answer!(producers::list_transactions),
        apis::CONSUMER_GROUP_HEARTBEAT => answer!(consumers::heartbeat),
        apis::CONSUMER_GROUP_DESCRIBE => answer!(consumers::describe),
        apis::JOIN_GROUP => answer!(groups::join),
        apis::SYNC_GROUP => answer!(groups::sync),
        apis::HEARTBEAT => answer!(groups::heartbeat),
        apis::LEAVE_GROUP => answer!(groups::leave),
        apis::OFFSET_COMMIT => answer!(offsets::commit),
        apis::OFFSET_FETCH => answer!(offsets::committed),
        apis::OFFSET_DELETE => answer!(offsets::delete),
        apis::DESCRIBE_GROUPS => answer!(groups::describe),
        apis::LIST_GROUPS => answer!(groups::list),
        apis::DELETE_GROUPS => answer!(groups::delete),
        apis::CREATE_TOPICS => answer!(admin::create_topics),
        apis::DELETE_TOPICS => answer!(admin::delete_topics),
        apis::CREATE_PARTITIONS => answer!(admin::create_partitions),
        apis::DELETE_RECORDS => answer!(admin::delete_records),
        apis::DESCRIBE_ACLS => answer!(acls::describe),
        apis::CREATE_ACLS => answer!(acls::create),
        apis::DELETE_ACLS => answer!(acls::delete),
        apis::DESCRIBE_LOG_DIRS => answer!(replicas::describe_log_dirs),
        apis::ALTER_REASSIGNMENTS => answer!(replicas::reassign),
        apis::LIST_REASSIGNMENTS => answer!(replicas::list_moves),
        apis::DESCRIBE_CONFIGS => answer!(admin::describe_configs),
        apis::ALTER_CONFIGS => answer!(admin::alter_configs),
        apis::INCREMENTAL_ALTER_CONFIGS => answer!(admin::change_configs),
        key => unreachable!("key {key} is in the list of requests, but has no handler"),
    })
}
