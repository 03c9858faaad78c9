//! Parameters of operations: in the path, the query and headers.
//!
//! A [`Param`] is the only place with the name, the type and the description of a parameter. The
//! server reads it, the client writes it, and the OpenAPI document lists it, all by the constant.

use crate::etag::{ETag, IfAbsent, IfMatch};
use crate::header::ConsistencyName;
use crate::logs::OutputStream;
use crate::nodes::NodeRole;
use base::types::{
    ClusterId, Epoch, Incarnation, Index, LeaseId, NodeId, Revision, SessionId, TaskId, WorkerId,
};
use bytes::Bytes;
use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde::de::value::{Error as WordError, StrDeserializer};
use serde_json::{Value, json};
use service::State;
use std::marker::PhantomData;
use std::num::NonZeroU64;

/// A parameter with values of type `T`.
pub struct Param<T> {
    pub info: ParamInfo,
    _value: PhantomData<fn() -> T>,
}

/// What the documentation says about a parameter.
#[derive(Clone, Copy, Debug)]
pub struct ParamInfo {
    pub name: &'static str,
    pub place: ParamLocation,
    /// Whether a request without it is refused.
    pub required: bool,
    pub about: &'static str,
    pub schema: fn() -> Value,
    /// Whether a received value is valid.
    pub is_valid: fn(&Bytes) -> bool,
    /// What a value must be, after "must be".
    pub must_be: &'static str,
    /// A value for the documentation and its test. Empty: none.
    pub example: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ParamLocation {
    Path,
    Query,
    Header,
    /// A header of the response.
    ResponseHeader,
}

impl<T: ParamValue> Param<T> {
    const fn new(place: ParamLocation, name: &'static str, about: &'static str) -> Self {
        Param {
            info: ParamInfo {
                name,
                place,
                required: matches!(place, ParamLocation::Path),
                about,
                schema: T::schema,
                is_valid: is_valid::<T>,
                must_be: T::MUST_BE,
                example: "",
            },
            _value: PhantomData,
        }
    }

    const fn required(mut self) -> Self {
        self.info.required = true;
        self
    }

    const fn example(mut self, example: &'static str) -> Self {
        self.info.example = example;
        self
    }
}

fn is_valid<T: ParamValue>(text: &Bytes) -> bool {
    T::parse(text).is_some()
}

/// A type of parameters.
pub trait ParamValue: Sized {
    /// What the value must be, after "must be".
    const MUST_BE: &'static str;
    fn schema() -> Value;
    fn parse(text: &Bytes) -> Option<Self>;
    /// The value as it is sent, before percent-encoding. None: leave the parameter out.
    fn encode(&self) -> Option<Bytes>;
}

impl ParamValue for Bytes {
    const MUST_BE: &'static str = "bytes";

    fn schema() -> Value {
        json!({ "type": "string" })
    }

    fn parse(text: &Bytes) -> Option<Self> {
        Some(text.clone())
    }

    fn encode(&self) -> Option<Bytes> {
        Some(self.clone())
    }
}

impl ParamValue for String {
    const MUST_BE: &'static str = "UTF-8";

    fn schema() -> Value {
        json!({ "type": "string" })
    }

    fn parse(text: &Bytes) -> Option<Self> {
        std::str::from_utf8(text).ok().map(str::to_owned)
    }

    fn encode(&self) -> Option<Bytes> {
        Some(Bytes::copy_from_slice(self.as_bytes()))
    }
}

/// Present without a value means true.
impl ParamValue for bool {
    const MUST_BE: &'static str = "`true` or `false`";

    fn schema() -> Value {
        json!({ "type": "boolean" })
    }

    fn parse(text: &Bytes) -> Option<Self> {
        match &text[..] {
            b"" | b"true" | b"1" => Some(true),
            b"false" | b"0" => Some(false),
            _ => None,
        }
    }

    fn encode(&self) -> Option<Bytes> {
        self.then_some(Bytes::from_static(b"true"))
    }
}

impl ParamValue for u64 {
    const MUST_BE: &'static str = "a whole number";

    fn schema() -> Value {
        json!({ "type": "integer", "minimum": 0, "maximum": u64::MAX })
    }

    fn parse(text: &Bytes) -> Option<Self> {
        std::str::from_utf8(text).ok()?.parse().ok()
    }

    fn encode(&self) -> Option<Bytes> {
        Some(Bytes::from(self.to_string()))
    }
}

impl ParamValue for NonZeroU64 {
    const MUST_BE: &'static str = "a whole number from 1";

    fn schema() -> Value {
        json!({ "type": "integer", "minimum": 1, "maximum": u64::MAX })
    }

    fn parse(text: &Bytes) -> Option<Self> {
        u64::parse(text).and_then(NonZeroU64::new)
    }

    fn encode(&self) -> Option<Bytes> {
        self.get().encode()
    }
}

macro_rules! numbers {
    ($($name:ident),*) => {$(
        impl ParamValue for $name {
            const MUST_BE: &'static str = u64::MUST_BE;

            fn schema() -> Value {
                u64::schema()
            }

            fn parse(text: &Bytes) -> Option<Self> {
                u64::parse(text).map($name)
            }

            fn encode(&self) -> Option<Bytes> {
                self.0.encode()
            }
        }
    )*};
}

numbers!(
    Epoch, Index, LeaseId, NodeId, Revision, SessionId, TaskId, WorkerId
);

macro_rules! hex_numbers {
    ($($name:ident),*) => {$(
        impl ParamValue for $name {
            const MUST_BE: &'static str = "up to 16 hex digits";

            fn schema() -> Value {
                json!({ "type": "string", "pattern": "^[0-9a-f]{1,16}$" })
            }

            fn parse(text: &Bytes) -> Option<Self> {
                parse_word(text)
            }

            fn encode(&self) -> Option<Bytes> {
                encode_word(self)
            }
        }
    )*};
}

hex_numbers!(ClusterId, Incarnation);

/// Enumerations without fields, written as in JSON.
macro_rules! words {
    ($($name:ident, $must_be:literal;)*) => {$(
        impl ParamValue for $name {
            const MUST_BE: &'static str = $must_be;

            fn schema() -> Value {
                schema_of_word::<$name>()
            }

            fn parse(text: &Bytes) -> Option<Self> {
                parse_word(text)
            }

            fn encode(&self) -> Option<Bytes> {
                encode_word(self)
            }
        }
    )*};
}

words! {
    ConsistencyName, "`linearizable`, `bounded` or `local`";
    OutputStream, "`stdout` or `stderr`";
    NodeRole, "`manager` or `worker`";
    State, "the state of a task, such as `running`";
}

/// The words of an enumeration, without their descriptions.
fn schema_of_word<T: JsonSchema>() -> Value {
    let schema = schemars::schema_for!(T).to_value();
    let described = schema["oneOf"].as_array().into_iter().flatten();
    let described = described.map(|variant| &variant["const"]);
    let plain = schema["enum"].as_array().into_iter().flatten();
    let words: Vec<&Value> = described.chain(plain).collect();
    json!({ "type": "string", "enum": words })
}

fn parse_word<T: DeserializeOwned>(text: &Bytes) -> Option<T> {
    let text = std::str::from_utf8(text).ok()?;
    T::deserialize(StrDeserializer::<WordError>::new(text)).ok()
}

fn encode_word<T: Serialize>(word: &T) -> Option<Bytes> {
    let word = serde_json::to_value(word).ok()?;
    Some(Bytes::copy_from_slice(word.as_str()?.as_bytes()))
}

/// Where to begin to read a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RecordOffset {
    /// The first record.
    #[default]
    Start,
    /// The next new record.
    End,
    At(u64),
}

impl ParamValue for RecordOffset {
    const MUST_BE: &'static str = "an offset, `start` or `end`";

    fn schema() -> Value {
        let word = json!({ "type": "string", "enum": ["start", "end"] });
        json!({ "oneOf": [u64::schema(), word] })
    }

    fn parse(text: &Bytes) -> Option<Self> {
        match &text[..] {
            b"start" => Some(RecordOffset::Start),
            b"end" => Some(RecordOffset::End),
            _ => u64::parse(text).map(RecordOffset::At),
        }
    }

    fn encode(&self) -> Option<Bytes> {
        match self {
            RecordOffset::Start => Some(Bytes::from_static(b"start")),
            RecordOffset::End => Some(Bytes::from_static(b"end")),
            RecordOffset::At(offset) => offset.encode(),
        }
    }
}

macro_rules! params {
    ($(
        #[doc = $about:literal] $(#[doc = $more:literal])*
        $constant:ident: $type:ty = $place:ident $name:literal $(, $method:ident $arguments:tt)*;
    )*) => {$(
        #[doc = $about] $(#[doc = $more])*
        pub const $constant: Param<$type> =
            Param::new(ParamLocation::$place, $name, concat!($about $(, $more)*))$(.$method $arguments)*;
    )*};
}

params! {
    /// The key: everything after `/v1/kv/`, percent-decoded. It may contain slashes.
    KEY: Bytes = Path "key", example("config/mode");
    /// Name of the service.
    SERVICE: String = Path "name", example("web");
    /// Name of the stack.
    STACK: String = Path "name", example("shop");
    /// Number of the release.
    RELEASE: u64 = Path "release", example("1");
    /// Name of the node.
    NODE: String = Path "name", example("w1");
    /// Name of the volume.
    VOLUME: String = Path "name", example("data");
    /// Id of the export, import or move.
    ARCHIVE: u64 = Path "id", example("1");
    /// Id of an unread export on the same worker. Both archives are then of one point in time.
    WITH_EXPORT: u64 = Query "with";
    /// How long the volume's writers may be frozen, milliseconds. Default: 20 s; at most one hour.
    MAX_PAUSE_MS: u64 = Query "max_pause_ms";
    /// The volume holds a finished dump: freeze no task, and fail if its files change.
    DUMP: bool = Query "dump";
    /// An uploaded image: `seaworthy.local/STACK/NAME@sha256:DIGEST`.
    IMAGE: String = Query "image", required(), example("seaworthy.local/shop/web@sha256:DIGEST");
    /// The diff id of a layer.
    LAYER: String = Query "layer";
    /// Whether the archive ends with this part.
    LAST_PART: bool = Query "last";
    /// An IPv4 or IPv6 address, or a DNS name.
    FLOATING_IP: String = Path "address", example("192.0.2.100");
    /// Name of the webhook.
    WEBHOOK: String = Path "name", example("new");
    /// Name of the secret.
    SECRET: String = Path "name", example("key");
    /// Id of the task.
    TASK: TaskId = Path "id", example("7");
    /// Id of the exec session, from the response to its start.
    EXEC: u64 = Path "exec", example("1");
    /// Id of the token.
    TOKEN: u64 = Path "id", example("5");
    /// Id of the API key.
    API_KEY: String = Path "id", example("0123456789ab");
    /// Id of the lease.
    LEASE_ID: LeaseId = Path "id", example("3");
    /// Id of the session.
    SESSION_ID: SessionId = Path "id", example("3");
    /// Id of the member.
    MEMBER: NodeId = Path "id", example("2");
    /// Id of the worker.
    WORKER: WorkerId = Path "id", example("1");

    /// Timeout of the request, milliseconds; at most 600000.
    TIMEOUT_MS: NonZeroU64 = Query "timeout_ms";
    /// Consistency of the read: `linearizable` (default), `bounded` (at most `max_age_ms` old) or
    /// `local` (whatever this node has).
    CONSISTENCY: ConsistencyName = Query "consistency";
    /// Maximum age of the data for `consistency=bounded`, milliseconds; 1000 by default.
    MAX_AGE_MS: u64 = Query "max_age_ms";
    /// Id of the client session. Within a session, a repeated write is applied only once.
    SESSION: SessionId = Header "Seaworthy-Session";
    /// Sequence number of the write within the session: starts at 1 and grows with each new write.
    SEQ: u64 = Header "Seaworthy-Seq";

    /// Write only if the key has this version (0: the key does not exist).
    IF_VERSION: u64 = Query "if_version";
    /// Write only if the key was last modified at this revision.
    IF_MOD_REVISION: Revision = Query "if_mod_revision";
    /// Write only if the key does not exist.
    IF_ABSENT: bool = Query "if_absent";
    /// Lease to attach to the key. The key is deleted when the lease expires or is revoked.
    LEASE: LeaseId = Query "lease";
    /// Return the previous records.
    PREV: bool = Query "prev";
    /// Read at this revision; by default the latest one.
    REVISION: Revision = Query "revision";

    /// Only keys with this prefix; empty for all keys.
    PREFIX: Bytes = Query "prefix";
    /// First key of the range.
    START: Bytes = Query "start";
    /// End of the range, exclusive. By default the range has no end.
    END: Bytes = Query "end";
    /// Only keys after this one: the last key of the previous page.
    AFTER_KEY: Bytes = Query "after";
    /// Maximum number of records to return, at most `limits.range_max`.
    RANGE_LIMIT: u64 = Query "limit";
    /// If another manager coordinates the consumer groups, ask it instead of returning
    /// `not_leader`. For clients that reach only one manager, such as the web page.
    FORWARD: bool = Query "forward";
    /// Return keys without values.
    KEYS_ONLY: bool = Query "keys_only";
    /// Return only the number of keys.
    COUNT_ONLY: bool = Query "count_only";
    /// Delete at most this many keys, starting with the first. The response has `more` if keys are
    /// left. Without a limit, a range of more than 250,000 keys is refused.
    DELETE_LIMIT: u64 = Query "limit";
    /// One of the service's `versions`. By default, the previous one.
    TO_VERSION: u64 = Query "to_version";
    /// Watch only this key.
    WATCHED_KEY: Bytes = Query "key";
    /// First revision to return; by default the next new one.
    FROM: Revision = Query "from";
    /// The last `id` received. The stream resumes after it; takes precedence over the query.
    LAST_EVENT_ID: u64 = Header "Last-Event-ID";

    /// Version of the service: its id and the number of its specification. It never matches a later
    /// service of the same name.
    ETAG: ETag = ResponseHeader "ETag";
    /// Update only if the service has this `ETag`; `*` for any. The request never creates a
    /// service.
    IF_MATCH: IfMatch = Header "If-Match";
    /// `*`: only create a service. The request never updates one.
    IF_NONE_MATCH: IfAbsent = Header "If-None-Match";

    /// Maximum number of items to return; 1,000 by default and at most. The response has `continue`
    /// if there are more.
    LIMIT: NonZeroU64 = Query "limit", example("10");
    /// Continue a list: the `continue` of the previous response, with the same filters.
    CONTINUE: String = Query "continue";
    /// Only items with this label: `key`, or `key=value`.
    WITH_LABEL: String = Query "label";
    /// Only items whose name starts with this.
    NAME_PREFIX: String = Query "name_prefix";
    /// Only those of this service (name or id).
    OF_SERVICE: String = Query "service";
    /// Only those on this node (name or id).
    ON_NODE: String = Query "node";
    /// Only tasks in this state.
    IN_STATE: State = Query "state";
    /// Only nodes of this role.
    OF_ROLE: NodeRole = Query "role";
    /// Begin after this log entry: the `applied_index` of a list, or the last `id` of a watch. 0
    /// begins with everything that exists; by default the watch sends only new changes.
    AFTER_INDEX: Index = Query "after";

    /// Remove the node although it has tasks, and replace them immediately. Use this only if its
    /// machine is dead: otherwise they run twice.
    FORCE: bool = Query "force";

    /// Rely on no earlier restore point: store all again that the storage may have lost.
    FULL: bool = Query "full";

    /// Accept the loss of the records whose only replicas are on removed managers.
    LOSE_RECORDS: bool = Query "lose_records";
    /// The response must include every change committed so far. This needs a quorum.
    LINEARIZABLE: bool = Query "linearizable";

    /// Output stream; `stdout` by default.
    STREAM: OutputStream = Query "stream";
    /// Return only this many lines from the end.
    TAIL: u64 = Query "tail";
    /// Start at this byte offset: the `next_offset` of the previous response.
    SINCE_OFFSET: u64 = Query "since_offset";
    /// Start with output written this many milliseconds ago, by the clock of the task's node. May
    /// include up to 5 s of older output.
    SINCE_MS_AGO: u64 = Query "since_ms_ago";
    /// Begin each line with its time (RFC 3339) and a space. Offsets do not count these bytes.
    TIMESTAMPS: bool = Query "timestamps";
    /// Bytes of standard output that were already received.
    STDOUT_OFFSET: u64 = Query "stdout_offset";
    /// Bytes of standard error that were already received.
    STDERR_OFFSET: u64 = Query "stderr_offset";

    /// Only events after this log entry: the last `index` received.
    AFTER_EVENT: u64 = Query "after";
    /// Only those of this task.
    OF_TASK: TaskId = Query "task";
    /// Maximum number of events to return; 1000 by default and at most.
    EVENTS_LIMIT: NonZeroU64 = Query "limit";

    /// How long to measure, milliseconds; at most 30000.
    PROFILE_MS: NonZeroU64 = Query "duration_ms", required(), example("100");
    /// How long to measure, seconds; at most 30, which is the default.
    PROFILE_SECONDS: NonZeroU64 = Query "seconds", example("1");

    /// Name of the topic.
    TOPIC: String = Path "name", example("orders");
    /// Number of the partition.
    PARTITION: u64 = Path "partition", example("0");
    /// Name of the consumer group.
    GROUP: String = Path "name", example("readers");
    /// Offset of the first record, or `start` (default) or `end`.
    RECORD_OFFSET: RecordOffset = Query "offset";
    /// Find the first record that is not older than this time, milliseconds since the Unix epoch.
    AT_TIME: u64 = Query "time_ms";
    /// Maximum number of records to return; 1000 by default and at most. A response may have fewer
    /// although there are more.
    RECORDS_LIMIT: NonZeroU64 = Query "limit";
    /// If there are no records, wait for new ones, at most this many milliseconds; at most 60000, 0
    /// by default.
    RECORDS_WAIT_MS: u64 = Query "wait_ms";

    /// Last entry in the snapshot.
    SNAPSHOT_INDEX: Index = Query "index", required(), example("4");
    /// Term of that entry.
    SNAPSHOT_TERM: u64 = Query "term", required(), example("2");
    /// The first entry to read.
    FIRST_ENTRY: Index = Query "from", required(), example("4");
    /// Offset of the first record.
    BACKUP_OFFSET: u64 = Query "offset", required(), example("0");
    /// The read is for the archive: compaction does not pause.
    FOR_ARCHIVE: bool = Query "archive";
    /// A random number that identifies the restore.
    RESTORE_ID: u64 = Query "id", required(), example("7");
    /// Offset in the file, bytes.
    FROM_OFFSET: u64 = Query "offset", required(), example("0");

    /// Another cluster whose workers are accepted, such as one that was restored from the same
    /// backup before this one.
    ALSO_FROM: ClusterId = Query "from";

    /// The cluster that accepted the worker's registration. A manager of another one refuses the
    /// call.
    CLUSTER: ClusterId = Query "cluster", required(), example("abc");
    /// Epoch of the worker's registration.
    EPOCH: Epoch = Query "epoch", required(), example("1");
    /// Incarnation of the worker's data directory. Needed if auth is `required`.
    INCARNATION: Incarnation = Header "Seaworthy-Incarnation";
    /// Version of the assignments that the worker has; 0 for none.
    ASSIGNMENTS_VERSION: u64 = Query "assignments_version", required(), example("0");
    /// Index of the last response. 0: everything.
    ENDPOINTS_INDEX: u64 = Query "after", required(), example("0");
    /// Longest time to wait for news, milliseconds; at most 60000, 0 by default.
    WAIT_MS: u64 = Query "wait_ms";
}

pub(crate) const OF_READS: &[ParamInfo] = &[CONSISTENCY.info, MAX_AGE_MS.info, TIMEOUT_MS.info];
pub(crate) const OF_WRITES: &[ParamInfo] = &[TIMEOUT_MS.info];
pub(crate) const OF_SESSION_WRITES: &[ParamInfo] = &[TIMEOUT_MS.info, SESSION.info, SEQ.info];

#[cfg(test)]
mod tests {
    use super::*;

    fn round_trip<T: ParamValue + PartialEq + std::fmt::Debug>(value: T, text: &str) {
        let sent = value.encode().unwrap();
        assert_eq!(sent, text.as_bytes());
        assert_eq!(T::parse(&sent), Some(value));
    }

    #[test]
    fn values_are_sent_and_parsed_alike() {
        round_trip(TaskId(7), "7");
        round_trip("a b".to_owned(), "a b");
        round_trip(ConsistencyName::Bounded, "bounded");
        round_trip(State::Running, "running");
        round_trip(RecordOffset::End, "end");
        round_trip(RecordOffset::At(17), "17");
        round_trip(true, "true");
        assert_eq!(false.encode(), None);
        assert_eq!(bool::parse(&Bytes::new()), Some(true));
        assert_eq!(u64::parse(&Bytes::from("-1")), None);
        assert_eq!(ConsistencyName::parse(&Bytes::from("maybe")), None);
    }

    #[test]
    fn schema_of_a_word_lists_all_words() {
        let words = json!(["linearizable", "bounded", "local"]);
        assert_eq!(ConsistencyName::schema()["enum"], words);
        assert_eq!(State::schema()["enum"], json!(State::ALL));
    }
}
