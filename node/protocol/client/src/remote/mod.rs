//! A cluster as the commands of an operator use it: requests with JSON responses, and its members.
//!
//! Commands use no sessions, so a write whose response was lost is never sent again. Other requests
//! are repeated until the timeout, unless no endpoint responds: then the command fails immediately,
//! so that the operator sees it.

mod error;

pub use error::Error;

use crate::watch::Stream;
use crate::{Client, ClientRequest, Options, ResponseOf, Retry};
use api_types::operations::ShowCluster;
use api_types::params::{CONTINUE, LINEARIZABLE};
use api_types::{Call, Operation};
use base::error::{Code, Error as ApiError};
use base::types::NodeId;
use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt};
use rt::connection::RawResponse;
use rt::{Clock, Env, TaskGroup};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeSet;
use std::time::Duration;

/// Timeout for connecting to one endpoint.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// A response, whatever its status.
#[derive(Clone, Debug)]
pub struct Response {
    pub status: u16,
    pub body: Bytes,
}

impl Response {
    /// The body as JSON, for any status.
    pub fn json(&self) -> Option<Value> {
        serde_json::from_slice(&self.body).ok()
    }
}

/// The JSON of a successful response; null if it is empty.
fn json_of(raw: &RawResponse, writes: bool) -> Result<Value, ApiError> {
    if raw.body.is_empty() {
        return Ok(Value::Null);
    }
    serde_json::from_slice(&raw.body).map_err(|_| unreadable("the response is not JSON", writes))
}

/// The error of a successful response that cannot be read. A write has probably been applied.
fn unreadable(message: impl Into<String>, writes: bool) -> ApiError {
    ApiError {
        outcome_unknown: writes,
        ..ApiError::new(Code::Internal, message)
    }
}

/// Decodes the JSON of the response to a read.
pub fn decode<T: DeserializeOwned>(json: Value) -> Result<T, ApiError> {
    decode_response(&json, false)
}

fn decode_response<T: DeserializeOwned>(json: &Value, writes: bool) -> Result<T, ApiError> {
    T::deserialize(json).map_err(|error| {
        let message = format!(
            "cannot decode the response of the cluster; if it runs a newer version, upgrade this \
             CLI: {error}"
        );
        unreadable(message, writes)
    })
}

/// The token for the next page of a list.
fn take_continue(page: &mut Value) -> Option<Value> {
    page.as_object_mut()?.remove("continue")
}

/// Appends the items of the next page. All other fields are those of the next page.
fn append_page(whole: &mut Value, page: Value) {
    let (Some(whole), Value::Object(page)) = (whole.as_object_mut(), page) else {
        return;
    };
    for (name, value) in page {
        match (whole.get_mut(&name), value) {
            (Some(Value::Array(items)), Value::Array(more)) => items.extend(more),
            (_, value) => {
                whole.insert(name, value);
            }
        }
    }
}

/// A cluster, addressed by some of its nodes.
#[derive(Clone)]
pub struct Remote {
    pub clock: Clock,
    /// Sends a request to one address.
    client: Client,
    /// `host:port` of each endpoint.
    pub endpoints: Vec<String>,
    /// The address to which requests are sent first, if it is not one of the endpoints.
    first: Option<String>,
    /// Timeout of a whole request, including retries.
    pub timeout: Duration,
    /// Whether requests have an API key, or a token or certificate for one. It may be invalid.
    pub has_api_key: bool,
}

impl Remote {
    /// `endpoints` are `host:port`. Retries and sessions are not taken from `options`.
    pub fn new(env: &Env, tasks: &TaskGroup, endpoints: Vec<String>, options: Options) -> Self {
        let timeout = options.timeout;
        let has_api_key = options.api_key.is_some() || options.certificate.is_some();
        let options = Options {
            connect_timeout: CONNECT_TIMEOUT.min(timeout / 2),
            retry: Retry::while_responding(),
            sessions: false,
            stream: "command line".to_owned(),
            ..options
        };
        Remote {
            clock: env.clock.clone(),
            client: Client::with_options(env, tasks, endpoints.clone(), options),
            endpoints,
            first: None,
            timeout,
            has_api_key,
        }
    }

    /// The same cluster, but this address is tried first.
    pub fn starting_with(&self, address: Option<&str>) -> Self {
        Remote {
            first: address.map(str::to_owned),
            ..self.clone()
        }
    }

    /// Sets the members that requests try after the configured endpoints, also for all clones.
    pub fn set_fallbacks(&self, members: &[String]) {
        let others = members
            .iter()
            .filter(|member| !self.endpoints.contains(member));
        self.client.state().endpoints = self.endpoints.iter().chain(others).cloned().collect();
    }

    /// The node that has sent the last successful response.
    pub fn responder(&self) -> Option<String> {
        self.client.state().responder.clone()
    }

    /// The configured endpoints, and the fallback that responds in their place.
    pub fn working_endpoints(&self) -> Vec<String> {
        let state = self.client.state();
        let works = |known: &&String| {
            self.endpoints.contains(known) || state.responder.as_ref() == Some(known)
        };
        state.endpoints.iter().filter(works).cloned().collect()
    }

    /// Calls an operation. Returns the response, and its JSON with all fields.
    pub async fn call<O: Operation>(&self, call: Call<O>) -> Result<(ResponseOf<O>, Value), Error>
    where
        ResponseOf<O>: DeserializeOwned,
    {
        let (writes, sending) = {
            let request = ClientRequest::from(call);
            (request.is_write(), self.send(request))
        };
        let json = sending.await?;
        Ok((decode_response(&json, writes)?, json))
    }

    /// Calls an operation that returns a list, and collects all of its pages.
    pub async fn list<O: Operation>(&self, call: Call<O>) -> Result<(ResponseOf<O>, Value), Error>
    where
        ResponseOf<O>: DeserializeOwned,
    {
        let mut whole = self.send(call.clone()).await?;
        while let Some(Value::String(next)) = take_continue(&mut whole) {
            let page = self.send(call.clone().with(&CONTINUE, next)).await?;
            append_page(&mut whole, page);
        }
        Ok((decode_response(&whole, false)?, whole))
    }

    /// Sends a request to the cluster. Returns the JSON of the response.
    pub async fn send(&self, request: impl Into<ClientRequest>) -> Result<Value, ApiError> {
        let (writes, sending) = {
            let request = self.prepare(request);
            // On the heap: the futures of commands contain many of these, and would fill the stack.
            (request.is_write(), Box::pin(self.client.send(request)))
        };
        json_of(&sending.await?, writes)
    }

    /// Sends a request to the cluster. Returns the body of the response as it is.
    pub async fn send_raw(&self, request: impl Into<ClientRequest>) -> Result<Bytes, ApiError> {
        let sending = Box::pin(self.client.send(self.prepare(request)));
        Ok(sending.await?.body)
    }

    /// Opens an event stream.
    pub async fn follow(&self, request: impl Into<ClientRequest>) -> Result<Stream, ApiError> {
        Box::pin(self.client.stream(&self.prepare(request))).await
    }

    fn prepare(&self, request: impl Into<ClientRequest>) -> ClientRequest {
        let request = request.into().starting_at(self.first.as_deref());
        request.within(self.timeout)
    }

    /// Sends a request to one address only. Returns any response.
    pub async fn send_to(
        &self,
        address: &str,
        request: impl Into<ClientRequest>,
    ) -> Result<Response, ApiError> {
        let request = request.into();
        let raw = self.client.send_to(address, &request, self.timeout).await?;
        Ok(Response {
            status: raw.status.as_u16(),
            body: raw.body,
        })
    }

    /// Sends a request to one address only. Returns the JSON of a successful response.
    pub async fn send_at(
        &self,
        address: &str,
        request: impl Into<ClientRequest>,
    ) -> Result<Value, ApiError> {
        let request = request.into().within(self.timeout);
        let raw = self.client.send_at(address, &request).await?;
        json_of(&raw, request.is_write())
    }

    /// The cluster and its members as the leader reports them, because only the leader knows the
    /// progress of the others. Without a leader, as the first node that responds reports them.
    pub async fn members(&self) -> Result<(Value, Vec<Value>), ApiError> {
        let mut cluster = self.send(Call::<ShowCluster>::new()).await?;
        if !is_of_leader(&cluster)
            && let Some(better) = self.find_leader(&cluster).await
        {
            cluster = better;
        }
        let members = members_of(&cluster).to_vec();
        Ok((cluster, members))
    }

    /// The cluster as its leader reports it. Asks all endpoints and all members that they know at
    /// the same time: the node that reported `cluster` may be cut off, or not a member.
    async fn find_leader(&self, cluster: &Value) -> Option<Value> {
        let mut remote = self.clone();
        remote.timeout = self.timeout.min(CONNECT_TIMEOUT);
        let mut asked = BTreeSet::new();
        let mut answers = FuturesUnordered::new();
        let mut found = self.endpoints.clone();
        found.extend(member_addresses(cluster));
        let mut wanted = cluster_id(cluster);
        loop {
            for address in found.drain(..) {
                if asked.insert(address.clone()) {
                    let (remote, call) = (remote.clone(), Call::<ShowCluster>::new());
                    answers.push(async move { remote.send_at(&address, call).await });
                }
            }
            let answer = answers.next().await?;
            let Ok(seen) = answer else {
                continue;
            };
            // A node of another cluster may use the address now.
            let Some(id) = cluster_id(&seen) else {
                continue;
            };
            if *wanted.get_or_insert_with(|| id.clone()) != id {
                continue;
            }
            if is_of_leader(&seen) {
                return Some(seen);
            }
            found.extend(member_addresses(&seen));
        }
    }
}

pub fn members_of(cluster: &Value) -> &[Value] {
    let members = cluster.get("members").and_then(Value::as_array);
    members.map_or(&[], Vec::as_slice)
}

/// The HTTP addresses of the members.
fn member_addresses(cluster: &Value) -> impl Iterator<Item = String> {
    let addresses = members_of(cluster).iter();
    addresses.filter_map(|member| Some(member.get("http")?.as_str()?.to_owned()))
}

/// The id of the reported cluster; none if the node has not joined one, and so knows no members.
fn cluster_id(cluster: &Value) -> Option<Value> {
    let id = cluster.get("cluster_id").cloned().unwrap_or_default();
    (!members_of(cluster).is_empty()).then_some(id)
}

/// Whether the node that reported `cluster` is its leader.
pub fn is_of_leader(cluster: &Value) -> bool {
    // Zero stands for no leader, and for the id of a node that has not joined.
    let leader = cluster.get("leader").filter(|leader| **leader != 0);
    leader.is_some() && leader == cluster.get("id")
}

/// Parses an endpoint to `host:port`.
pub fn address(url: &str) -> Result<String, Error> {
    let url = url.trim();
    let rest = url
        .strip_prefix("http://")
        .unwrap_or(url)
        .trim_end_matches('/');
    let has_port = rest
        .rsplit_once(':')
        .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
    if has_port && !rest.contains('/') {
        return Ok(rest.to_owned());
    }
    let message = format!("invalid endpoint \"{url}\"");
    Err(Error::usage(message, "use http://HOST:PORT"))
}

/// The member that leads.
pub fn leader_of(cluster: &Value, members: &[Value]) -> Option<Value> {
    let leader = cluster.get("leader").filter(|leader| **leader != 0)?;
    members
        .iter()
        .find(|member| member.get("id") == Some(leader))
        .cloned()
}

/// Resolves a member's id or name to its id.
pub async fn resolve_member(member: &str, remote: &Remote) -> Result<NodeId, Error> {
    if let Ok(id) = member.parse() {
        return Ok(NodeId(id));
    }
    let find = |members: &[Value]| {
        let mut members = members.iter();
        let found = members.find(|listed| listed["name"] == member)?;
        found.get("id")?.as_u64().map(NodeId)
    };
    let (cluster, members) = remote.members().await?;
    if let Some(id) = find(&members) {
        return Ok(id);
    }
    // A manager that has just started, or is behind, does not know all members.
    if members.is_empty() || !is_of_leader(&cluster) {
        let message = format!("cannot look up the member {member}: no leader responds");
        let error = ApiError::new(Code::NoLeader, message);
        return Err(error.hint("try again, or use the member's id").into());
    }
    // So may a leader: one with a slow disk, or one that has just been replaced.
    let call = Call::<ShowCluster>::new().with(&LINEARIZABLE, true);
    let cluster = remote.send(call).await?;
    let members = members_of(&cluster);
    find(members).ok_or_else(|| {
        let names = Vec::from_iter(members.iter().filter_map(|member| member["name"].as_str()));
        ApiError::new(Code::NotFound, format!("no member named {member}"))
            .hint(format!("members: {}", names.join(", ")))
            .into()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn endpoints_are_urls_or_addresses() {
        assert_eq!(address("http://a:1/"), Ok("a:1".to_owned()));
        assert_eq!(address("[::1]:80"), Ok("[::1]:80".to_owned()));
        for wrong in ["https://a:1", "a", "http://a:1/v1", "http://:80", ""] {
            assert!(address(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn pages_become_one_list() {
        let mut whole = json!({"tasks": [1, 2], "index": 7, "continue": "2"});
        assert_eq!(take_continue(&mut whole), Some(json!("2")));
        append_page(&mut whole, json!({"tasks": [3], "index": 9}));
        assert_eq!(take_continue(&mut whole), None);
        assert_eq!(whole, json!({"tasks": [1, 2, 3], "index": 9}));
    }
}
