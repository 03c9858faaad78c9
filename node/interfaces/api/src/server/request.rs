//! One HTTP request: its path, query, headers and body, and the reads and commits on its behalf.
//!
//! The list of operations has the parameters. All of them are checked before a handler runs, so
//! that handlers only read them. An unknown parameter is an error that names the known ones.

use crate::Api;
use crate::access;
use crate::access::audit;
use crate::keys::responses::{read_header, write_header};
use crate::server::memory;
use crate::workers::access::Connected;
use api_types::Route;
use api_types::header::{ConsistencyName, ReadHeader, WriteHeader};
use api_types::operation::{RequestKind, Role};
use api_types::operations::Id;
use api_types::params::{
    CONSISTENCY, MAX_AGE_MS, Param, ParamInfo, ParamLocation, ParamValue, SEQ, SESSION, TIMEOUT_MS,
};
use base::error::{Code, Error};
use base::json_text::{ITEM_BYTES, count_items};
use base::records::{CommandResult, JsonCommand};
use base::types::{Consistency, Index};
use bytes::Bytes;
use http::header::{
    ACCEPT, AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, EXPECT, IF_MATCH, IF_NONE_MATCH,
    IF_UNMODIFIED_SINCE,
};
use http::{HeaderMap, HeaderValue, Method};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use percent_encoding::percent_decode_str;
use rt::budget::{Account, Purpose, Reservation, SMALL_BYTES};
use serde::de::DeserializeOwned;
use state::ClusterState;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use zeroize::Zeroizing;

/// Longest timeout that a request may set, milliseconds.
const TIMEOUT_MS_MAX: u64 = 600_000;
/// `max_age_ms` of `consistency=bounded` if the request sets none.
const AGE_MS_DEFAULT: u64 = 1_000;
/// Most items in the JSON of a client.
const ITEMS_MAX: usize = 100_000;
/// The least limit for a page of a full copy, bytes: it may have the longest value, in base64.
const PAGE_BYTES_MAX: usize = 3 << 20;
/// The limits for a worker, unless `limits.body_bytes_max` is higher: a registration lists all its
/// tasks, each with a message.
const WORKER_BODY: BodyLimits = BodyLimits {
    bytes_max: 16 << 20,
    items_max: 500_000,
};
/// The limits for a worker without a certificate. Anybody can send its registration.
const STRANGER_BODY: BodyLimits = BodyLimits {
    bytes_max: 256 << 10,
    items_max: 10_000,
};
/// Maximum bytes of an oversized body that are read and discarded, so that the client can read the
/// response.
const DRAIN_BYTES_MAX: usize = 16 << 20;
/// Maximum number of names listed in a `not_found` error.
const LISTED_NAMES_MAX: usize = 10;

struct BodyLimits {
    bytes_max: usize,
    items_max: usize,
}

pub(crate) struct ApiRequest {
    pub(crate) api: Arc<Api>,
    pub(crate) route: &'static Route,
    /// Decoded path parameters.
    path: BTreeMap<&'static str, Bytes>,
    /// Decoded query parameters.
    query: BTreeMap<String, Bytes>,
    headers: HeaderMap,
    pub(crate) connected: Arc<Connected>,
    /// Set by the permission check. The credential may end before the request is committed.
    #[expect(clippy::disallowed_types, reason = "not a static")]
    pub(crate) user: std::sync::OnceLock<String>,
    /// Empty when the route has no body.
    pub(crate) body: Bytes,
    /// Memory reserved for the body until the request is answered.
    _body_memory: Option<Reservation>,
    /// Covers the result, and then the response.
    pub(crate) memory: Reservation,
}

impl ApiRequest {
    /// Parses `request`.
    pub(crate) async fn read(
        api: Arc<Api>,
        route: &'static Route,
        connected: Arc<Connected>,
        request: axum::extract::Request,
    ) -> Result<ApiRequest, Error> {
        let (head, mut body) = request.into_parts();
        let (uri, headers) = (head.uri, head.headers);
        let mut call =
            match ApiRequest::read_head(Arc::clone(&api), route, connected, &uri, headers) {
                Ok(call) => call,
                Err(error) => {
                    drain_body(&api, &mut body).await;
                    return Err(error);
                }
            };
        let owner = access::check_caller(&call).await;
        let owner = owner.inspect_err(|error| audit::record_refusal(&call, &uri, error));
        let is_known = matches!(owner, Ok(Some(_)));
        let account = match owner.and_then(|owner| call.account_of(owner)) {
            Ok(account) => account,
            Err(error) => {
                drain_body(&api, &mut body).await;
                return Err(error);
            }
        };
        call.memory = account.reservation(Purpose::Answers);
        if let RequestKind::Empty = route.request {
            return Ok(call);
        }
        let bytes_max = api.options.limits.body_bytes_max;
        let limits = match route.role {
            _ if !is_known => STRANGER_BODY,
            Role::Worker => BodyLimits {
                bytes_max: bytes_max.max(WORKER_BODY.bytes_max),
                ..WORKER_BODY
            },
            // The longest batch, in base64.
            _ if route.id == Id::ContinueTopicRestore => BodyLimits {
                bytes_max: stream::topics::BATCH_BYTES_MAX / 2 * 3,
                items_max: ITEMS_MAX,
            },
            _ if matches!(route.id, Id::ContinueKeyImport | Id::SeedSite) => BodyLimits {
                bytes_max: bytes_max.saturating_mul(2).max(PAGE_BYTES_MAX),
                items_max: ITEMS_MAX,
            },
            _ => BodyLimits {
                bytes_max,
                items_max: ITEMS_MAX,
            },
        };
        let room = account.reservation(Purpose::Requests);
        let body = read_body(&call, body, &limits, &room).await?;
        if route.request.is_json() && !body.is_empty() {
            check_json(&call.headers)?;
        }
        Ok(ApiRequest {
            body,
            _body_memory: Some(room),
            ..call
        })
    }

    /// Counts the connection for the owner of this request, if it has one.
    fn account_of(&self, owner: Option<String>) -> Result<Account, Error> {
        let connection = &self.connected.connection;
        let account = owner.map_or(Ok(connection.account()), |owner| {
            connection.identify(&owner)
        });
        account.map_err(|refused| {
            let hint =
                "close idle connections, use another node, or raise `limits.connections_max`";
            Error::new(Code::Overloaded, refused.to_string()).hint(hint)
        })
    }

    /// Waits until the response may take `bytes`.
    pub(crate) async fn reserve(&self, bytes: usize) -> Result<(), Error> {
        let deadline = self.api.handle.deadline(self.timeout());
        Ok(self.memory.resize(bytes, deadline).await?)
    }

    /// Whether the caller has sent a body, also if the route reads none.
    pub(crate) fn has_body(&self) -> bool {
        let length = self.headers.get(http::header::CONTENT_LENGTH);
        length.is_some_and(|length| length != "0")
            || self.headers.contains_key(http::header::TRANSFER_ENCODING)
    }

    /// Parses everything but the body.
    fn read_head(
        api: Arc<Api>,
        route: &'static Route,
        connected: Arc<Connected>,
        uri: &http::Uri,
        headers: HeaderMap,
    ) -> Result<ApiRequest, Error> {
        let path = path_params(route.path, uri.path())?;
        let query = query_params(uri.query().unwrap_or_default())?;
        check_query(route, &query)?;
        let call = ApiRequest {
            api,
            route,
            path,
            query,
            memory: connected.connection.account().reservation(Purpose::Answers),
            connected,
            headers,
            body: Bytes::new(),
            user: Default::default(),
            _body_memory: None,
        };
        call.check_params()?;
        check_conditions(route, &call.headers)?;
        Ok(call)
    }

    /// The request without its body.
    pub(crate) fn without_body(&self) -> ApiRequest {
        ApiRequest {
            api: Arc::clone(&self.api),
            route: self.route,
            path: self.path.clone(),
            query: self.query.clone(),
            headers: self.headers.clone(),
            user: self.user.clone(),
            connected: Arc::clone(&self.connected),
            memory: self.memory.clone(),
            body: Bytes::new(),
            _body_memory: None,
        }
    }

    /// Refuses missing and invalid parameters.
    fn check_params(&self) -> Result<(), Error> {
        for info in self.route.params() {
            let (name, must_be) = (info.name, info.must_be);
            match self.value(info) {
                None if info.required => return Err(invalid(format!("`{name}` is missing"))),
                Some(value) if !(info.is_valid)(&value) => {
                    let given = String::from_utf8_lossy(&value);
                    return Err(invalid(format!(
                        "`{name}` must be {must_be}, not `{given}`"
                    )));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// The decoded value of a parameter, if the request has it.
    fn value(&self, info: &ParamInfo) -> Option<Bytes> {
        match info.place {
            ParamLocation::Path => self.path.get(info.name).cloned(),
            ParamLocation::Query => self.query.get(info.name).cloned(),
            ParamLocation::Header => {
                let value = self.headers.get(info.name)?;
                Some(Bytes::copy_from_slice(value.as_bytes()))
            }
            ParamLocation::ResponseHeader => None,
        }
    }

    pub(crate) fn get<T: ParamValue>(&self, param: &Param<T>) -> Option<T> {
        let info = &param.info;
        debug_assert!(self.route.has(info), "{} is not in the list", info.name);
        T::parse(&self.value(info)?)
    }

    /// The value of a parameter without which the request would have been refused.
    pub(crate) fn required<T: ParamValue>(&self, param: &Param<T>) -> T {
        debug_assert!(param.info.required);
        self.get(param).expect("required parameters are checked")
    }

    /// A switch; off if the request does not have it.
    pub(crate) fn flag(&self, param: &Param<bool>) -> bool {
        self.get(param).unwrap_or(false)
    }

    /// The requested timeout, at most [`TIMEOUT_MS_MAX`]. `None`: the default, as for all watches.
    pub(crate) fn timeout(&self) -> Option<Duration> {
        if !self.route.has(&TIMEOUT_MS.info) {
            return None;
        }
        let asked = self.get(&TIMEOUT_MS)?;
        Some(Duration::from_millis(asked.get().min(TIMEOUT_MS_MAX)))
    }

    /// The requested consistency; linearizable by default.
    pub(crate) fn consistency(&self) -> Result<Consistency, Error> {
        let age_ms = self.get(&MAX_AGE_MS);
        match self.get(&CONSISTENCY).unwrap_or_default() {
            ConsistencyName::Bounded => Ok(Consistency::Bounded {
                max_age: Duration::from_millis(age_ms.unwrap_or(AGE_MS_DEFAULT)),
            }),
            _ if age_ms.is_some() => Err(invalid("`max_age_ms` requires `consistency=bounded`")),
            ConsistencyName::Linearizable => Ok(Consistency::Linearizable),
            ConsistencyName::Local => Ok(Consistency::Local),
        }
    }

    /// Session and sequence number of a write; zeros if the request has none.
    pub(crate) fn session(&self) -> Result<(u64, u64), Error> {
        if !self.route.has(&SESSION.info) {
            return Ok((0, 0));
        }
        match (self.get(&SESSION), self.get(&SEQ)) {
            (None, None) => Ok((0, 0)),
            (Some(session), Some(seq)) if session.0 > 0 && seq > 0 => Ok((session.0, seq)),
            _ => Err(invalid(
                "`Seaworthy-Session` and `Seaworthy-Seq` must be set together, and both must be at least 1",
            )),
        }
    }

    /// The token in the header `Authorization`, if it has one.
    pub(crate) fn bearer(&self) -> Option<Zeroizing<String>> {
        let text = self.headers.get(AUTHORIZATION)?.to_str().ok()?;
        let (scheme, token) = text.split_once(' ')?;
        let is_bearer = scheme.eq_ignore_ascii_case("bearer");
        is_bearer.then(|| Zeroizing::new(token.trim().to_owned()))
    }

    /// True when the client accepts the raw value instead of JSON.
    pub(crate) fn wants_bytes(&self) -> bool {
        let accept = self.headers.get(ACCEPT).map(HeaderValue::as_bytes);
        accept.is_some_and(|accept| accept.starts_with(b"application/octet-stream"))
    }

    /// Parses the body, which must be a JSON object. The error may quote the body.
    pub(crate) fn parse_object<T: DeserializeOwned>(&self) -> serde_json::Result<T> {
        // serde would read the items of an array as the fields of an object.
        if self.body.trim_ascii_start().starts_with(b"[") {
            Err(serde::de::Error::custom("expected an object, not an array"))
        } else {
            serde_json::from_slice(&self.body)
        }
    }

    pub(crate) fn json<T: DeserializeOwned>(&self) -> Result<T, Error> {
        self.parse_object().map_err(|error| {
            invalid(format!(
                "the request body is not the JSON that this route expects: {error}"
            ))
            .hint("GET /openapi.json has the schema of every route")
        })
    }

    /// As [`ApiRequest::json`], for a body that may be left out.
    pub(crate) fn json_or_default<T: DeserializeOwned + Default>(&self) -> Result<T, Error> {
        if self.body.is_empty() {
            Ok(T::default())
        } else {
            self.json()
        }
    }

    /// The state with the requested consistency. `applied_index` is its last change: the node may
    /// have applied later entries, but has not published their changes yet. A watch from there
    /// misses none.
    pub(crate) async fn cluster(&self) -> Result<(Arc<ClusterState>, ReadHeader), Error> {
        let (consistency, timeout) = (self.consistency()?, self.timeout());
        let (cluster, stamp) = self.api.handle.read_cluster(consistency, timeout).await?;
        let fresh = ReadHeader {
            applied_index: Index(cluster.index),
            ..read_header(stamp)
        };
        Ok((cluster, fresh))
    }

    /// A state with everything that was acknowledged before the request.
    pub(crate) async fn newest_cluster(&self) -> Result<Arc<ClusterState>, Error> {
        let handle = &self.api.handle;
        let reading = handle.read_cluster(Consistency::Linearizable, self.timeout());
        Ok(reading.await?.0)
    }

    /// Commits and applies a command in the name of the caller.
    pub(crate) async fn commit(&self, command: impl JsonCommand) -> Result<WriteHeader, Error> {
        Ok(self.commit_for_result(command).await?.1)
    }

    /// The attempt at a restore that has sent this request; zero for none.
    pub(crate) fn fence(&self) -> u64 {
        let value = self.headers.get(api_types::stacks::FENCE_HEADER);
        let text = value.and_then(|value| value.to_str().ok());
        text.and_then(|text| text.parse().ok()).unwrap_or(0)
    }

    /// As [`ApiRequest::commit`], for a command with a result of its own.
    pub(crate) async fn commit_for_result(
        &self,
        command: impl JsonCommand,
    ) -> Result<(CommandResult, WriteHeader), Error> {
        let handle = access::handle_for(self);
        let (done, outcome) = handle.command(&command, self.timeout()).await?;
        Ok((done, write_header(&outcome)))
    }
}

/// Refuses a body without the JSON content type: a web page can make a browser send any text, but
/// not with this type.
fn check_json(headers: &HeaderMap) -> Result<(), Error> {
    let given = headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes);
    let given = String::from_utf8_lossy(given.unwrap_or_default());
    let kind = given.split(';').next().unwrap_or_default().trim();
    if kind.eq_ignore_ascii_case("application/json") {
        return Ok(());
    }
    let message = match kind {
        "" => "no `Content-Type`".to_owned(),
        kind => format!("`Content-Type: {kind}`"),
    };
    Err(invalid(format!("this route needs a JSON body, but the request has {message}"))
        .hint("send the header `Content-Type: application/json` (curl: -H 'Content-Type: application/json')"))
}

/// Refuses the condition of a write that does not support it. Ignoring it would lose updates.
fn check_conditions(route: &'static Route, headers: &HeaderMap) -> Result<(), Error> {
    let is_read = route.method == Method::GET;
    for name in [IF_MATCH, IF_NONE_MATCH, IF_UNMODIFIED_SINCE] {
        let mut known = route
            .params()
            .filter(|param| param.place == ParamLocation::Header);
        let is_known = known.any(|param| name.as_str().eq_ignore_ascii_case(param.name));
        if !is_read && !is_known && headers.contains_key(&name) {
            let (method, path) = (&route.method, route.path);
            return Err(invalid(format!(
                "{method} {path} does not support `{name}`"
            )));
        }
    }
    Ok(())
}

/// Refuses query parameters that the route does not have.
fn check_query(route: &'static Route, query: &BTreeMap<String, Bytes>) -> Result<(), Error> {
    let Some(unknown) = query
        .keys()
        .find(|name| !in_query(route).any(|param| param.name == *name))
    else {
        return Ok(());
    };
    let names: Vec<&str> = in_query(route).map(|param| param.name).collect();
    let hint = if names.is_empty() {
        "this route has no query parameters".to_owned()
    } else {
        format!("parameters of this route: {}", names.join(", "))
    };
    Err(invalid(format!("unknown query parameter `{unknown}`")).hint(hint))
}

fn in_query(route: &'static Route) -> impl Iterator<Item = &'static ParamInfo> {
    route
        .params()
        .filter(|param| param.place == ParamLocation::Query)
}

/// Reads a body within the limits of size, items and time. `room` then covers it.
async fn read_body(
    call: &ApiRequest,
    mut body: axum::body::Body,
    limits: &BodyLimits,
    room: &Reservation,
) -> Result<Bytes, Error> {
    let (api, headers, most) = (&*call.api, &call.headers, limits.bytes_max);
    let timeout = Duration::from_millis(api.options.limits.slow_client_ms);
    let declared = headers
        .get(CONTENT_LENGTH)
        .and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
    if declared.is_some_and(|bytes| bytes > most as u64) {
        if !headers.contains_key(EXPECT) {
            drain_body(api, &mut body).await;
        }
        return Err(body_too_large(most));
    }
    let bytes = declared.and_then(|bytes| usize::try_from(bytes).ok());
    let bytes = if call.has_body() {
        bytes.unwrap_or(most)
    } else {
        0
    };
    let (is_json, deadline) = (call.route.request.is_json(), api.clock.now().plus(timeout));
    // All that it may need at once, so that half-read bodies never wait for each other.
    if bytes > SMALL_BYTES {
        let items = if is_json {
            limits.items_max.min(bytes)
        } else {
            0
        };
        if let Err(exhausted) = room.resize(memory::of_body(bytes, items), deadline).await {
            if !headers.contains_key(EXPECT) {
                drain_body(api, &mut body).await;
            }
            return Err(exhausted.into());
        }
    }
    let reading = Limited::new(&mut body, most).collect();
    let whole = match api.clock.timeout(timeout, reading).await {
        Ok(Ok(whole)) => whole.to_bytes(),
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            drain_body(api, &mut body).await;
            return Err(body_too_large(most));
        }
        Ok(Err(error)) => return Err(invalid(format!("cannot read the request body: {error}"))),
        Err(late) => {
            let message = format!("the request body did not arrive within {:?}", late.after);
            return Err(Error::new(Code::Timeout, message));
        }
    };
    let items = if is_json { count_items(&whole) } else { 0 };
    if items > limits.items_max {
        let most = limits.items_max;
        let message = format!("the request body has {items} values, more than {most}");
        return Err(Error::new(Code::TooLarge, message).hint("split it into several requests"));
    }
    // The copies of a small value count as little as its connection.
    if whole.len() > SMALL_BYTES || items * ITEM_BYTES > SMALL_BYTES {
        let needed = memory::of_body(whole.len(), items);
        room.resize(needed, deadline).await?;
    }
    Ok(whole)
}

/// Reads and discards the rest of a body, up to a limit. Closing a connection with unread bytes
/// resets it, and the client would lose the response.
async fn drain_body(api: &Api, body: &mut axum::body::Body) {
    let timeout = Duration::from_millis(api.options.limits.slow_client_ms);
    let reading = async {
        let mut seen = 0;
        while let Some(Ok(frame)) = body.frame().await {
            seen += frame.data_ref().map_or(0, Bytes::len);
            if seen > DRAIN_BYTES_MAX {
                return;
            }
        }
    };
    // The response is the same whether the body ended, failed or took too long.
    api.clock.timeout(timeout, reading).await.ok();
}

/// Reads and discards the body of a request that is refused because of its head.
pub(crate) async fn discard_body(api: &Api, request: axum::extract::Request) {
    let (head, mut body) = request.into_parts();
    if !head.headers.contains_key(EXPECT) {
        drain_body(api, &mut body).await;
    }
}

fn body_too_large(most: usize) -> Error {
    Error::new(
        Code::TooLarge,
        format!("the request body is larger than {most} bytes"),
    )
    .hint("the limit is `limits.body_bytes_max` in the configuration of the nodes")
}

pub(crate) fn invalid(message: impl Into<String>) -> Error {
    Error::new(Code::InvalidArgument, message)
}

/// A `not_found` error whose hint lists the existing names.
pub(crate) fn not_found<'a>(
    noun: &str,
    name: &str,
    known: impl Iterator<Item = &'a str> + Clone,
) -> Error {
    let count = known.clone().count();
    let mut names: Vec<&str> = known.take(LISTED_NAMES_MAX).collect();
    if count > names.len() {
        names.push("...");
    }
    let hint = match count {
        0 => format!("there are no {noun}s"),
        _ => format!("existing {noun}s: {}", names.join(", ")),
    };
    Error::new(Code::NotFound, format!("{noun} {name} not found")).hint(hint)
}

/// Path parameters of `path`, which matches `template`. `{*name}` takes the whole rest of the path.
fn path_params(template: &'static str, path: &str) -> Result<BTreeMap<&'static str, Bytes>, Error> {
    let mut found = BTreeMap::new();
    let mut rest = path.strip_prefix('/').unwrap_or(path);
    for part in template.split('/').skip(1) {
        let (segment, after) = rest.split_once('/').unwrap_or((rest, ""));
        if let Some(name) = part
            .strip_prefix("{*")
            .and_then(|part| part.strip_suffix('}'))
        {
            found.insert(name, percent_decode(rest, false)?);
            return Ok(found);
        }
        if let Some(name) = part
            .strip_prefix('{')
            .and_then(|part| part.strip_suffix('}'))
        {
            found.insert(name, percent_decode(segment, false)?);
        }
        rest = after;
    }
    Ok(found)
}

fn query_params(query: &str) -> Result<BTreeMap<String, Bytes>, Error> {
    let mut found = BTreeMap::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let name = String::from_utf8(percent_decode(name, true)?.to_vec())
            .map_err(|_| invalid("a query parameter's name is not UTF-8"))?;
        let value = percent_decode(value, true)?;
        if found.insert(name.clone(), value).is_some() {
            return Err(invalid(format!("query parameter `{name}` is given twice")));
        }
    }
    Ok(found)
}

/// Decodes percent-encoded text. With `form`, `+` means a space.
fn percent_decode(text: &str, form: bool) -> Result<Bytes, Error> {
    // The library would leave a wrong escape as it is, and so name another key.
    let is_hex = |digits: &[u8]| digits.iter().all(u8::is_ascii_hexdigit);
    let mut escapes = text.split('%').skip(1);
    if !escapes.all(|escape| escape.as_bytes().get(..2).is_some_and(is_hex)) {
        let message = format!("`{text}` has a `%` without two hex digits after it");
        return Err(invalid(message).hint("encode a percent sign as %25"));
    }
    Ok(if form {
        percent_decode_str(&text.replace('+', " ")).collect()
    } else {
        percent_decode_str(text).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_keys_keep_slashes_and_bytes() {
        let found = path_params("/v1/kv/{*key}", "/v1/kv/a/b%2Fc//%FF%00+").unwrap();
        assert_eq!(found["key"], &b"a/b/c//\xff\0+"[..]);
        let found = path_params("/v1/leases/{id}/keepalive", "/v1/leases/17/keepalive").unwrap();
        assert_eq!(found["id"], &b"17"[..]);
    }

    #[test]
    fn bad_percent_encoding_is_refused() {
        for text in ["%", "%4", "%zz", "a%+1"] {
            let error = percent_decode(text, false).unwrap_err();
            assert_eq!(error.code, Code::InvalidArgument, "{text}");
        }
        assert_eq!(percent_decode("%41%42", false).unwrap(), &b"AB"[..]);
    }

    #[test]
    fn query_is_form_encoded_and_not_repeated() {
        let found = query_params("prefix=a+b%2B&&prev").unwrap();
        assert_eq!(found["prefix"], &b"a b+"[..]);
        assert_eq!(found["prev"], &b""[..]);
        assert!(query_params("a=1&a=2").is_err());
        assert!(query_params("%ff=1").is_err());
    }
}
