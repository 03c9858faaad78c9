//! Requests, their callers and their outcomes.

use super::grants::Grants;
use api_types::Route;
use api_types::operation::Class;
use api_types::operations::Id;
use base::error::{Code, Error};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// Returns an error with this message unless the condition holds.
macro_rules! ensure {
    ($holds:expr, $($message:tt)+) => {
        $holds.then_some(()).ok_or_else(|| format!($($message)+))?
    };
}
pub(super) use ensure;

#[derive(Default)]
pub struct History {
    /// In the order of their ends.
    pub(super) exchanges: Vec<Exchange>,
    /// All events at the end of the run. Empty if they could not be read, or some were dropped.
    pub(super) events: Vec<Value>,
    pub(super) audit: Vec<Value>,
    pub(super) has_auth: bool,
    /// Whether no fault changes a clock, so that lifetimes are predictable.
    pub(super) has_steady_clocks: bool,
}

impl History {
    pub(super) fn may_have_new_ca(&self) -> bool {
        self.exchanges
            .iter()
            .any(|it| it.id() == Id::RotateKeys && it.caller.credential == Credential::Operator)
    }

    pub fn requests(&self) -> u64 {
        self.exchanges.len() as u64
    }
}

#[derive(Clone)]
pub(super) struct Request {
    pub route: &'static Route,
    pub params: BTreeMap<&'static str, String>,
    /// A string for a raw body, and null for none.
    pub body: Value,
    pub flaw: Option<Flaw>,
    /// What an id or a `continue` stands for: the task, the API key's request, or the last item of
    /// the previous page.
    pub referent: Value,
}

/// Why a request must fail, whoever sends it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    UnknownParam,
    InvalidParam,
    UnknownField,
    TruncatedJson,
    WrongContentType,
    UnsupportedCondition,
    ForeignOrigin,
    /// The connection closes before the last byte.
    Incomplete,
}

impl Request {
    pub(super) fn new(id: Id, body: Value) -> Self {
        Request {
            route: id.route(),
            params: BTreeMap::new(),
            body,
            flaw: None,
            referent: Value::Null,
        }
    }

    pub(super) fn param(&self, name: &str) -> Option<&str> {
        self.params.get(name).map(String::as_str)
    }

    pub(super) fn number(&self, name: &str) -> Option<u64> {
        self.param(name)?.parse().ok()
    }

    /// The kind of its objects, as grants and events spell it.
    pub(super) fn kind(&self) -> String {
        match self.route.id {
            Id::CreateToken | Id::ListTokens | Id::RevokeToken => "token".to_owned(),
            _ if self.route.path.starts_with("/v1/api-keys") => "api_key".to_owned(),
            _ => self
                .route
                .kind
                .map(|kind| kind.to_string())
                .unwrap_or_default(),
        }
    }

    /// The name or id of its object; empty if it has none.
    pub(super) fn name(&self) -> &str {
        let named = ["name", "service", "id"]
            .iter()
            .find_map(|name| self.param(name));
        named.unwrap_or(text(&self.body["name"]))
    }

    pub(super) fn is_linearizable_read(&self) -> bool {
        self.route.class == Class::Read
            && matches!(self.param("consistency"), None | Some("linearizable"))
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Credential {
    /// None, or a forged one.
    #[default]
    Invalid,
    /// The admin API key of the run, which never changes hands.
    Operator,
    ApiKey,
    /// A signed token or a certificate for an API key.
    Derived,
    JoinToken,
}

#[derive(Clone, Default)]
pub(super) struct Caller {
    pub credential: Credential,
    pub bearer: Option<String>,
    pub certificate: Option<identity::Credentials>,
    pub grants: Grants,
    pub user: String,
    /// Of the API key or join token.
    pub id: String,
    /// The log entry that has stored its secret.
    pub index: u64,
    /// It expires at some time in each of these periods, whichever comes first.
    pub expiries: Vec<Range<Duration>>,
}

#[derive(Clone, Default)]
pub(super) struct Response {
    pub status: u16,
    pub etag: Option<String>,
    pub text: String,
    /// A stream is an array of objects with `id`, `event` and `data`.
    pub json: Value,
    pub error: Option<Error>,
}

#[derive(Clone)]
pub(super) struct Exchange {
    pub request: Request,
    pub caller: Arc<Caller>,
    pub endpoint: String,
    pub sent: Duration,
    pub ended: Duration,
    pub response: Option<Response>,
}

impl Exchange {
    pub(super) fn id(&self) -> Id {
        self.request.route.id
    }

    pub(super) fn success(&self) -> Option<&Value> {
        let response = self.response.as_ref()?;
        (response.status < 300).then_some(&response.json)
    }

    pub(super) fn error(&self) -> Option<&Error> {
        self.response.as_ref()?.error.as_ref()
    }

    /// Whether it has failed for good, with this code.
    pub(super) fn is_refused(&self, code: Code) -> bool {
        self.error()
            .is_some_and(|error| error.code == code && !error.retryable)
    }

    pub(super) fn may_have_applied(&self) -> bool {
        self.request.flaw.is_none() && self.error().is_none_or(|error| error.outcome_unknown)
    }

    /// The log entry of an acknowledged write. Writes in sessions may repeat an earlier one.
    pub(super) fn index(&self) -> Option<u64> {
        self.success()?["index"]
            .as_u64()
            .filter(|_| self.request.route.class == Class::Write)
    }

    /// The objects in a list or a stream.
    pub(super) fn listed(&self) -> Vec<&Value> {
        let is_object =
            |event: &&Value| event["event"] == "put" || text(&event["event"]).contains('.');
        let is_list = self.request.route.name.contains("List")
            || matches!(self.id(), Id::ShowUsage | Id::GetRange);
        match self.success() {
            Some(Value::Array(events)) => events
                .iter()
                .filter(is_object)
                .map(|event| &event["data"])
                .collect(),
            Some(Value::Object(fields)) if is_list => fields
                .values()
                .flat_map(items)
                .filter(|item| item.is_object())
                .collect(),
            _ => Vec::new(),
        }
    }
}

impl fmt::Display for Exchange {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (
            Request {
                route,
                params,
                body,
                ..
            },
            caller,
        ) = (&self.request, &self.caller);
        write!(out, "{} {params:?} {:.400} ", route.name, body.to_string())?;
        write!(
            out,
            "by {:?} {} {:?} ",
            caller.credential, caller.id, caller.grants.0
        )?;
        write!(out, "at {}, {:.3?}: ", self.endpoint, self.sent..self.ended)?;
        match &self.response {
            Some(response) => write!(
                out,
                "{} {:.600}",
                response.status,
                response.json.to_string()
            ),
            None => write!(out, "no response"),
        }
    }
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(super) fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or_default()
}

pub(super) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// A value as a parameter spells it.
pub(super) fn plain(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned)
}
