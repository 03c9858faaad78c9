//! What the list of [operations](crate::operations) says about each of them.

use crate::operations::Id;
use crate::params::{self, ParamInfo};
use base::error::{Code, Error};
use bytes::Bytes;
use http::Method;
use identity::permissions::Kind;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::marker::PhantomData;

/// An operation of the API. Each row of the list is a type, so that a call has the right request,
/// parameters and response.
pub trait Operation: 'static {
    type Request: Request;
    type Response: Response;
    const ID: Id;
}

/// A row of the list.
pub struct Route {
    pub id: Id,
    /// Name in the OpenAPI document.
    pub name: &'static str,
    /// From the row's comment.
    pub summary: &'static str,
    pub method: Method,
    /// `{name}` matches one segment, `{*name}` the whole rest.
    pub path: &'static str,
    pub class: Class,
    pub role: Role,
    /// The role is needed only for the objects of this kind in the request; `None`: for the
    /// cluster.
    pub kind: Option<Kind>,
    pub extra_permission: Option<ExtraPermission>,
    /// Parameters besides those of the class.
    pub own_params: &'static [ParamInfo],
    /// Errors besides those of the class.
    pub own_errors: &'static [Code],
    pub request: RequestKind,
    pub response: ResponseKind,
}

impl Route {
    pub fn params(&self) -> impl Iterator<Item = &'static ParamInfo> {
        self.own_params.iter().chain(self.class.params())
    }

    pub fn has(&self, param: &ParamInfo) -> bool {
        self.params()
            .any(|own| (own.place, own.name) == (param.place, param.name))
    }
}

/// What an operation does to the cluster. It decides about parameters, errors and repetitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Concerns only the node that receives it. Needs no leader.
    Node,
    /// Reads the replicated state.
    Read,
    /// Changes the replicated state. Repeating it may change the state again.
    Write,
    /// Changes the replicated state. Repeating it is harmless.
    IdempotentWrite,
    /// Changes the replicated state. A client session prevents that it is applied twice.
    SessionWrite,
    /// Reads a partition or a consumer group. Only its leader can do that. Others
    /// return the error `not_leader`, which names that manager.
    PartitionRead,
    /// Changes a partition or a consumer group, as [`Class::PartitionRead`] reads it. Repeating it
    /// may change it again.
    PartitionWrite,
    /// Sends events until the client disconnects.
    Stream,
}

/// Whether a request may be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Idempotency {
    /// Repeating it has no further effect.
    Idempotent,
    /// A session prevents that it is applied twice.
    WithSession,
    /// Repeating it could apply it twice.
    NotIdempotent,
}

impl Class {
    pub fn idempotency(self) -> Idempotency {
        match self {
            Class::Node
            | Class::Read
            | Class::IdempotentWrite
            | Class::PartitionRead
            | Class::Stream => Idempotency::Idempotent,
            Class::SessionWrite => Idempotency::WithSession,
            Class::Write | Class::PartitionWrite => Idempotency::NotIdempotent,
        }
    }

    /// Whether the leader of a partition or group must serve the request, not that of the cluster.
    pub fn is_of_partition(self) -> bool {
        matches!(self, Class::PartitionRead | Class::PartitionWrite)
    }

    /// Whether the operation changes the replicated state.
    pub fn is_write(self) -> bool {
        match self {
            Class::Write | Class::IdempotentWrite | Class::SessionWrite | Class::PartitionWrite => {
                true
            }
            Class::Node | Class::Read | Class::PartitionRead | Class::Stream => false,
        }
    }

    /// Parameters of every operation of this class.
    pub fn params(self) -> &'static [ParamInfo] {
        match self {
            Class::Node | Class::Stream => &[],
            Class::Read => params::OF_READS,
            Class::Write | Class::PartitionRead | Class::PartitionWrite => params::OF_WRITES,
            Class::IdempotentWrite | Class::SessionWrite => params::OF_SESSION_WRITES,
        }
    }

    /// Errors of every operation of this class.
    pub fn errors(self) -> &'static [Code] {
        match self {
            Class::Node => &[],
            Class::Stream => &[Code::NoLeader, Code::ShuttingDown, Code::Poisoned],
            Class::Read => &[
                Code::NoLeader,
                Code::NotLeader,
                Code::Timeout,
                Code::TooStale,
                Code::ShuttingDown,
                Code::Poisoned,
            ],
            Class::PartitionRead => PARTITION_ERRORS,
            Class::Write | Class::PartitionWrite => WRITE_ERRORS,
            Class::IdempotentWrite | Class::SessionWrite => SESSION_ERRORS,
        }
    }
}

const PARTITION_ERRORS: &[Code] = &[
    Code::NoLeader,
    Code::NotLeader,
    Code::Timeout,
    Code::ShuttingDown,
    Code::Poisoned,
];
const WRITE_ERRORS: &[Code] = &[
    Code::TooLarge,
    Code::NoLeader,
    Code::NotLeader,
    Code::Timeout,
    Code::ReadOnly,
    Code::ShuttingDown,
    Code::Poisoned,
];
const SESSION_ERRORS: &[Code] = &[
    Code::TooLarge,
    Code::NoLeader,
    Code::NotLeader,
    Code::Timeout,
    Code::ReadOnly,
    Code::SessionUnknown,
    Code::SessionStale,
    Code::ShuttingDown,
    Code::Poisoned,
];

/// The least role that a caller needs, unless auth is off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// No identity needed.
    Anyone,
    /// Sees everything except values of secrets.
    Read,
    /// Changes keys, services and what belongs to them.
    Operate,
    /// Changes the cluster itself: members, workers, tokens.
    Admin,
    /// A worker, for itself. Not checked.
    Worker,
}

/// What an operation needs besides its role. Checked in `api/src/access`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExtraPermission {
    /// The permissions for what the tasks of the specification in the body use, such as
    /// `host-commands`.
    Spec,
    /// The same for the specification to which the service returns.
    PreviousSpec,
    /// The same for each specification in a series of changes.
    SpecsOfChanges,
    /// The same for each service that the release changes.
    SpecsOfRelease,
    /// `exec` for the service of the task, and the permissions for what the task uses.
    Exec,
    /// The permissions to create each service that uses the secret or the volume.
    Consumers,
    /// `secret-values` for the secret.
    SecretValue,
    /// `forced-removal`, if the request has `force`.
    ForcedRemoval,
    /// `read` for the topic in the body; without one, for all topics.
    TopicOfBody,
    /// `tokens` for the token of a worker, admin for that of a manager, which could grant
    /// itself any permission.
    TokenOfBody,
    /// `tokens`: the operation lets others in, or keeps them out.
    Tokens,
    /// Admin permissions: the operation can grant them to anyone.
    AllPermissions,
    /// `replicate`. It is sufficient without the role.
    Replicate,
}

/// Adds the schema of a type to those of the generator, and returns a reference to it.
pub type SchemaOf = fn(&mut SchemaGenerator) -> Schema;

fn schema_of<T: JsonSchema>(all: &mut SchemaGenerator) -> Schema {
    all.subschema_for::<T>()
}

/// The body of a request, as the server treats it.
#[derive(Clone, Copy, Debug)]
pub enum RequestKind {
    /// The server ignores a body.
    Empty,
    Bytes,
    Json(SchemaOf),
    /// JSON, or an empty body for the defaults.
    OptionalJson(SchemaOf),
}

impl RequestKind {
    pub fn is_json(self) -> bool {
        matches!(self, RequestKind::Json(_) | RequestKind::OptionalJson(_))
    }
}

/// A successful response.
#[derive(Clone, Copy, Debug)]
pub struct ResponseKind {
    /// Possible statuses.
    pub statuses: &'static [u16],
    pub content: Content,
}

#[derive(Clone, Copy, Debug)]
pub enum Content {
    Json(SchemaOf),
    /// JSON, or the raw value if the request has `Accept: application/octet-stream`.
    JsonOrBytes(SchemaOf),
    /// Server-sent events.
    Events,
    /// Metrics in the Prometheus text format.
    Metrics,
    /// Arbitrary bytes.
    Bytes,
}

/// The type of a request body.
pub trait Request {
    type Value;
    const KIND: RequestKind;
    fn encode(value: &Self::Value) -> Bytes;
}

/// The type of a response body.
pub trait Response {
    type Value;
    const KIND: ResponseKind;
    fn decode(body: &Bytes) -> Result<Self::Value, Error>;
}

/// A JSON body. As a response: with status 200.
pub struct Json<T>(PhantomData<T>);

/// A JSON body that may be left out.
pub struct Optional<T>(PhantomData<T>);

/// A JSON response to a request that always creates something: with status 201.
pub struct Created<T>(PhantomData<T>);

/// A JSON response to a request that creates something or replaces it: with status 201 or 200.
pub struct Stored<T>(PhantomData<T>);

/// A response that is JSON or the raw value, as the client prefers.
pub struct JsonOrBytes<T>(PhantomData<T>);

/// A body of arbitrary bytes.
pub struct Raw;

/// A response of server-sent events.
pub struct Events;

/// A response with metrics.
pub struct Metrics;

fn to_json<T: Serialize>(value: &T) -> Bytes {
    let json = serde_json::to_vec(value);
    Bytes::from(json.expect("requests are plain data with text keys"))
}

fn from_json<T: DeserializeOwned>(body: &Bytes) -> Result<T, Error> {
    serde_json::from_slice(body).map_err(|error| {
        let message = format!("cannot parse the response of the node: {error}");
        Error::new(Code::Internal, message).hint("does the node run another version?")
    })
}

impl Request for () {
    type Value = ();
    const KIND: RequestKind = RequestKind::Empty;

    fn encode((): &()) -> Bytes {
        Bytes::new()
    }
}

impl Request for Raw {
    type Value = Bytes;
    const KIND: RequestKind = RequestKind::Bytes;

    fn encode(value: &Bytes) -> Bytes {
        value.clone()
    }
}

impl<T: Serialize + DeserializeOwned + JsonSchema> Request for Json<T> {
    type Value = T;
    const KIND: RequestKind = RequestKind::Json(schema_of::<T>);

    fn encode(value: &T) -> Bytes {
        to_json(value)
    }
}

impl<T: Serialize + DeserializeOwned + JsonSchema> Request for Optional<T> {
    type Value = T;
    const KIND: RequestKind = RequestKind::OptionalJson(schema_of::<T>);

    fn encode(value: &T) -> Bytes {
        to_json(value)
    }
}

macro_rules! json_response {
    ($($name:ident, $statuses:expr, $content:ident;)*) => {$(
        impl<T: Serialize + DeserializeOwned + JsonSchema> Response for $name<T> {
            type Value = T;
            const KIND: ResponseKind = ResponseKind {
                statuses: $statuses,
                content: Content::$content(schema_of::<T>),
            };

            fn decode(body: &Bytes) -> Result<T, Error> {
                from_json(body)
            }
        }
    )*};
}

json_response! {
    Json, &[200], Json;
    Created, &[201], Json;
    Stored, &[200, 201], Json;
    JsonOrBytes, &[200], JsonOrBytes;
}

impl Response for Events {
    type Value = ();
    const KIND: ResponseKind = ResponseKind {
        statuses: &[200],
        content: Content::Events,
    };

    fn decode(_: &Bytes) -> Result<(), Error> {
        Ok(())
    }
}

impl Response for Raw {
    type Value = Bytes;
    const KIND: ResponseKind = ResponseKind {
        statuses: &[200],
        content: Content::Bytes,
    };

    fn decode(body: &Bytes) -> Result<Bytes, Error> {
        Ok(body.clone())
    }
}

impl Response for Metrics {
    type Value = String;
    const KIND: ResponseKind = ResponseKind {
        statuses: &[200],
        content: Content::Metrics,
    };

    fn decode(body: &Bytes) -> Result<String, Error> {
        String::from_utf8(body.to_vec())
            .map_err(|_| Error::new(Code::Internal, "the response is not UTF-8"))
    }
}
