//! Errors as etcd returns them. Clients compare the texts, so they must not change.

use base::error::{self, Refusal};
use kv::command::Refused;
use std::borrow::Cow;

/// Codes of gRPC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Code {
    Cancelled = 1,
    Unknown = 2,
    InvalidArgument = 3,
    NotFound = 5,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    OutOfRange = 11,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
    Unauthenticated = 16,
}

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Status {
    pub(crate) code: Code,
    pub(crate) message: Cow<'static, str>,
}

macro_rules! statuses {
    ($($name:ident = $code:ident $message:literal;)*) => {
        $(pub(crate) const $name: Status = Status {
            code: Code::$code,
            message: Cow::Borrowed($message),
        };)*
    };
}

statuses! {
    EMPTY_KEY = InvalidArgument "etcdserver: key is not provided";
    KEY_NOT_FOUND = InvalidArgument "etcdserver: key not found";
    VALUE_PROVIDED = InvalidArgument "etcdserver: value is provided";
    LEASE_PROVIDED = InvalidArgument "etcdserver: lease is provided";
    TOO_MANY_OPS = InvalidArgument "etcdserver: too many operations in txn request";
    DUPLICATE_KEY = InvalidArgument "etcdserver: duplicate key given in txn request";
    INVALID_SORT_OPTION = InvalidArgument "etcdserver: invalid sort option";
    COMPACTED = OutOfRange "etcdserver: mvcc: required revision has been compacted";
    FUTURE_REVISION = OutOfRange "etcdserver: mvcc: required revision is a future revision";
    NO_SPACE = ResourceExhausted "etcdserver: mvcc: database space exceeded";
    LEASE_NOT_FOUND = NotFound "etcdserver: requested lease not found";
    LEASE_EXISTS = FailedPrecondition "etcdserver: lease already exists";
    LEASE_TTL_TOO_LARGE = OutOfRange "etcdserver: too large lease TTL";
    BAD_LEADER_TRANSFEREE = FailedPrecondition "etcdserver: bad leader transferee";
    MEMBER_NOT_FOUND = NotFound "etcdserver: member not found";
    REQUEST_TOO_LARGE = InvalidArgument "etcdserver: request is too large";
    TOO_MANY_REQUESTS = ResourceExhausted "etcdserver: too many requests";
    AUTH_FAILED = InvalidArgument "etcdserver: authentication failed, invalid user ID or password";
    PERMISSION_DENIED = PermissionDenied "etcdserver: permission denied";
    AUTH_NOT_ENABLED = FailedPrecondition "etcdserver: authentication is not enabled";
    INVALID_AUTH_TOKEN = Unauthenticated "etcdserver: invalid auth token";
    USER_EMPTY = InvalidArgument "etcdserver: user name is empty";
    NO_LEADER = Unavailable "etcdserver: no leader";
    STOPPED = Unavailable "etcdserver: server stopped";
    TIMEOUT = Unavailable "etcdserver: request timed out";
    CALL_EVICTED = Unavailable "etcdserver: too many requests are waiting for authentication";
    CANCELLED = Cancelled "context canceled";
    SESSION_EXPIRED = Unknown "mutex: session is expired";
    NOT_ELECTED = Unknown "election: not leader";
    NO_ELECTED_LEADER = Unknown "election: no leader";
    LEADER_MISSING = Unknown "\"leader\" field must be provided";
}

impl Status {
    pub(crate) fn new(code: Code, message: impl Into<Cow<'static, str>>) -> Self {
        Status {
            code,
            message: message.into(),
        }
    }

    /// For what etcd has and this cluster does otherwise. `instead` names the command.
    pub(crate) fn unimplemented(instead: &'static str) -> Self {
        Status::new(Code::Unimplemented, instead)
    }
}

/// An error of the replica: the command was not refused, but not executed, or nobody knows.
impl From<error::Error> for Status {
    fn from(error: error::Error) -> Self {
        use error::Code as From;
        match error.code {
            // Clients repeat a write after the other errors.
            _ if error.outcome_unknown => TIMEOUT,
            From::NotLeader | From::NoLeader | From::TooStale | From::Unreachable => NO_LEADER,
            From::Timeout => TIMEOUT,
            From::Overloaded => TOO_MANY_REQUESTS,
            From::ReadOnly => NO_SPACE,
            From::ShuttingDown | From::Poisoned => STOPPED,
            From::Compacted => COMPACTED,
            From::FutureRevision => FUTURE_REVISION,
            From::LeaseNotFound => LEASE_NOT_FOUND,
            From::Forbidden => PERMISSION_DENIED,
            // etcd has no such limits, so its clients know no text for them.
            From::TooLarge => Status::new(
                Code::InvalidArgument,
                format!("{}: {error}", REQUEST_TOO_LARGE.message),
            ),
            From::InvalidArgument => described(Code::InvalidArgument, &error),
            From::NotFound => described(Code::NotFound, &error),
            From::Conflict | From::PreconditionFailed => {
                described(Code::FailedPrecondition, &error)
            }
            From::SessionUnknown | From::SessionStale | From::Internal => {
                described(Code::Internal, &error)
            }
        }
    }
}

fn described(code: Code, error: &error::Error) -> Status {
    Status::new(code, format!("etcdserver: {error}"))
}

/// A command that was refused: nothing has changed.
impl From<Refused> for Status {
    fn from(refused: Refused) -> Self {
        match refused.reason() {
            Refusal::DuplicateKey => DUPLICATE_KEY,
            Refusal::NotFound => KEY_NOT_FOUND,
            Refusal::Conflict => LEASE_EXISTS,
            // By an operator, not for lack of space.
            Refusal::ReadOnly | Refusal::NotPrimary => {
                described(Code::FailedPrecondition, &manager_api::refusal(refused))
            }
            _ => manager_api::refusal(refused).into(),
        }
    }
}

impl From<rt::budget::Exhausted> for Status {
    fn from(_: rt::budget::Exhausted) -> Self {
        TOO_MANY_REQUESTS
    }
}
