//! Draws requests and their callers, and learns ids and credentials from responses.

use super::contract::resolve;
use super::grants::Grants;
use super::history::{Caller, Credential, Exchange, Flaw, Request, items, number, plain, text};
use super::permissions::{CLOCK_MARGIN, Verdict, key_prefix, verdict};
use super::values::{NAMES, Values, is_runnable, owner};
use crate::salt::Salted;
use crate::swarm::{Scale, Swarm};
use api_types::Route;
use api_types::operation::{Class, ExtraPermission, RequestKind};
use api_types::operations::{Id, ROUTES};
use api_types::params::ParamLocation;
use identity::request::{SigningRequest, to_pem};
use identity::{Credentials, PrivateKey};
use rand::RngExt;
use rand::seq::IndexedRandom;
use schemars::SchemaGenerator;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Each run stresses the operations whose path has one of these words.
const FOCUSES: [&str; 10] = [
    "/groups",
    "/services",
    "/services",
    "/secrets",
    "/volumes",
    "/topics",
    "/tasks",
    "/v1/a",
    "/kv",
    "/backup",
];

pub(super) struct Generator {
    pub values: Values,
    requests: Swarm<Id>,
    streams: Swarm<Id>,
    /// The operator sends these first, from the last one.
    setup: Vec<Id>,
    /// An operation that can use what the last response has returned.
    follow_up: Option<Id>,
    /// The ending then waits a minute for new certificates, so this is rare.
    may_rotate_ca: bool,
    schemas: SchemaGenerator,
    /// The first is the operator.
    pub callers: Vec<Arc<Caller>>,
    /// See [`Request::referent`]; by id.
    referents: BTreeMap<String, Value>,
    /// Each secret of an API key costs as much CPU time as fifty requests.
    secrets_left: u32,
    /// Of all client certificates.
    private_key: PrivateKey,
    has_steady_clocks: bool,
}

impl Generator {
    pub(super) fn new(
        mut rng: Salted,
        scale: Scale,
        nodes: Vec<String>,
        admin_key: Option<String>,
        has_steady_clocks: bool,
    ) -> Self {
        let focus = FOCUSES[rng.random_range(0..FOCUSES.len())];
        let weighted = ROUTES.iter().map(|route| {
            (
                route.id,
                weight(route) * if route.path.contains(focus) { 4 } else { 1 },
            )
        });
        let (streams, requests): (Vec<_>, Vec<_>) =
            weighted.partition(|(id, _)| id.route().class == Class::Stream);
        let count = scale.count([5, 8, 8], &mut *rng) as usize;
        let names = Vec::from_iter(NAMES.sample(&mut *rng, count).map(|name| name.0));
        let mut setup = [Id::PutService, Id::CreateVolume, Id::CreateSecret].repeat(count - 1);
        setup.extend(
            ["/topics", "/groups", "/backup"]
                .contains(&focus)
                .then_some(Id::CreateTopic),
        );
        setup.extend([Id::CreateApiKey; 3]);
        let mut callers = vec![Caller {
            credential: Credential::Operator,
            grants: Grants::all(),
            ..Caller::default()
        }];
        if let Some(key) = admin_key {
            callers.extend([Caller::default(), forged(&key)]);
        }
        Generator {
            requests: Swarm::draw(
                &[(Id::PutService, 40), (Id::ListTasks, 20)],
                &requests,
                &mut *rng,
            ),
            streams: Swarm::draw(&[], &streams, &mut *rng),
            setup,
            follow_up: None,
            may_rotate_ca: rng.random_bool(0.03),
            schemas: SchemaGenerator::default(),
            callers: callers.into_iter().map(Arc::new).collect(),
            referents: BTreeMap::new(),
            secrets_left: 3 + scale.count([2, 4, 10], &mut *rng),
            private_key: PrivateKey::generate(&mut *rng),
            has_steady_clocks,
            values: Values {
                optional_share: rng.random_range(0.1..0.5),
                rng,
                names,
                nodes,
                seen: BTreeMap::new(),
                serial: 0,
            },
        }
    }

    pub(super) fn draw(&mut self, is_stream: bool) -> (Request, Arc<Caller>) {
        loop {
            if self.may_rotate_ca && self.callers.len() > 1 && self.values.chance(0.02) {
                self.may_rotate_ca = false;
                return (
                    Request::new(Id::RotateKeys, Value::Null),
                    Arc::clone(&self.callers[0]),
                );
            }
            let setup = self.setup.pop_if(|_| !is_stream);
            let swarm = if is_stream {
                &self.streams
            } else {
                &self.requests
            };
            let follow_up = self
                .follow_up
                .take_if(|id| (id.route().class == Class::Stream) == is_stream);
            let id = setup
                .or(follow_up)
                .unwrap_or_else(|| swarm.pick(&mut *self.values.rng));
            let mut request = self.request(id.route());
            let mut callers = self.callers.clone();
            if !self.is_harmless(&request) {
                callers.retain(|caller| {
                    verdict(caller, &request) == Verdict::Refused && self.callers.len() > 1
                });
            } else if setup.is_some() {
                callers.truncate(1);
            } else if self.values.chance(0.5) {
                callers.retain(|caller| verdict(caller, &request) != Verdict::Refused);
            }
            // Most mistakes concern callers who have some permissions.
            if setup.is_none() && self.values.chance(0.6) {
                callers.retain(|caller| !caller.grants.0.is_empty());
            }
            if setup.is_none() && self.values.chance(0.07) {
                self.add_flaw(&mut request);
            }
            if !callers.is_empty() {
                return (request, self.values.pick(&callers));
            }
        }
    }

    fn request(&mut self, route: &'static Route) -> Request {
        let (mut request, values) = (Request::new(route.id, Value::Null), &mut self.values);
        for param in route
            .params()
            .filter(|param| param.place != ParamLocation::ResponseHeader)
        {
            let is_present = match param.name {
                "max_age_ms" => request.param("consistency") == Some("bounded"),
                "Seaworthy-Seq" => request.param("Seaworthy-Session").is_some(),
                "limit" => values.chance(0.5),
                _ => param.required || values.chance(values.optional_share),
            };
            let value = match param.name {
                _ if !is_present => continue,
                "If-Match" => values
                    .recall(request.name())
                    .filter(|_| values.chance(0.8))
                    .unwrap_or(json!("*")),
                "image" => {
                    let stack = owner("service", values.name()).unwrap_or("other");
                    json!(format!("seaworthy.local/{stack}/app@sha256:{:064}", 0))
                }
                "Seaworthy-Seq" => json!(values.serial),
                "Seaworthy-Incarnation" | "cluster" => json!("abc"),
                name => values.draw(route, name, &(param.schema)(), &self.schemas),
            };
            request
                .params
                .extend((!value.is_null()).then(|| (param.name, plain(&value))));
        }
        if route.path.starts_with("/v1/tasks/") || route.id == Id::RotateApiKey {
            request.referent = self
                .referents
                .get(request.name())
                .cloned()
                .unwrap_or_default();
        }
        let name = request.param("name").unwrap_or_else(|| values.name());
        request.body = match (route.id, route.request) {
            (Id::CreateService | Id::PutService | Id::PlanService, _) => values.spec(name),
            (Id::ApplyStack, _) => {
                let service = values.name();
                let services = json!([{ "spec": values.spec(service) }]);
                json!({ "services": services, "dry_run": values.chance(0.7) })
            }
            (Id::ScaleService, _) => json!({ "replicas": values.spec(name)["replicas"] }),
            (_, RequestKind::Empty) => Value::Null,
            (_, RequestKind::OptionalJson(_)) if values.chance(0.2) => Value::Null,
            (_, RequestKind::Bytes) => values.draw(route, "value", &Value::Null, &self.schemas),
            (_, RequestKind::Json(schema) | RequestKind::OptionalJson(schema)) => {
                let schema = schema(&mut self.schemas).to_value();
                values.draw(route, "", &schema, &self.schemas)
            }
        };
        if route.id == Id::IssueCertificate && values.chance(0.9) {
            request.body["signing_request"] =
                json!(to_pem(&SigningRequest::create(&self.private_key, &[])));
        }
        if route.id == Id::CreateApiKey && values.chance(0.9) {
            request.body["member"] = Value::Null;
            // Nearly the grants of an existing key, whose holder may be the caller.
            if self.setup.is_empty() {
                let mut grants = values.pick(&self.callers).grants.0.clone();
                grants.extend(
                    values
                        .chance(0.8)
                        .then(|| plain(&values.pick(items(&request.body["grants"])))),
                );
                request.body["grants"] = json!(grants);
            }
        }
        request
    }

    /// Whether the other workloads go on if the request succeeds. Otherwise only callers who must
    /// be refused send it. That is the default for a new operation that changes the whole cluster.
    fn is_harmless(&self, request: &Request) -> bool {
        let (route, body) = (request.route, &request.body);
        match route.id {
            Id::DeleteRange => key_prefix(request).starts_with("api"),
            // A mount could give a new volume another owner than its name has.
            Id::CreateService | Id::PutService => {
                let is_own = |mount: &Value| {
                    owner("volume", text(&mount["volume"])) == body["stack"].as_str()
                };
                body["ports"].is_null() && items(&body["volumes"]).iter().all(is_own)
            }
            // They change several services at once. The generated stacks make these requests.
            Id::ApplyStack | Id::RollBackStack | Id::RestoreStack => body["dry_run"] == true,
            Id::ControlStack | Id::RemoveStack | Id::RunService => false,
            // The model expects no refusals for a quota. The greedy stack has one.
            Id::SetStackQuotas => false,
            Id::StartImport => body["node"].is_string(),
            Id::CreateApiKey | Id::RotateApiKey => {
                self.secrets_left > 0 && body["member"].is_null()
            }
            Id::SetReadOnly => {
                body["read_only"] == false
                    || self.has_steady_clocks && (1..=50).contains(&number(&body["ttl_ms"]))
            }
            Id::CutTopics | Id::BeginTopicRestore => false,
            Id::Transact | Id::GrantLease | Id::OpenSession | Id::SetQuota | Id::SetFeature => true,
            Id::CreateToken | Id::IssueSignedToken | Id::IssueCertificate => true,
            Id::CheckJoin
            | Id::VerifyState
            | Id::VerifyReplica
            | Id::TransferLeadership
            | Id::RunbookRemoveMember => true,
            _ => {
                // A target is an object of this workload, or does not exist.
                let has_target = route.kind.is_some() || route.path.contains('{');
                let reads = route.method == "GET"
                    || route.class == Class::Read
                    || route.extra_permission == Some(ExtraPermission::Replicate);
                has_target || reads || route.path.ends_with("/snapshot") || body["dry_run"] == true
            }
        }
    }

    fn add_flaw(&mut self, request: &mut Request) {
        let route = request.route;
        let mut flaws = vec![Flaw::UnknownParam, Flaw::ForeignOrigin, Flaw::Incomplete];
        flaws.extend((route.method != "GET").then_some(Flaw::UnsupportedCondition));
        let typed = route
            .params()
            .filter(|param| param.place != ParamLocation::ResponseHeader);
        let typed =
            Vec::from_iter(typed.filter(|param| (param.schema)() != json!({ "type": "string" })));
        flaws.extend(typed.first().map(|_| Flaw::InvalidParam));
        if let (RequestKind::Json(schema) | RequestKind::OptionalJson(schema), true) =
            (route.request, request.body.is_object())
        {
            let schema = schema(&mut self.schemas).to_value();
            // Messages between nodes tolerate the fields of later versions.
            let is_strict = route.kind.is_some()
                || resolve(&schema, &self.schemas)["additionalProperties"] == false;
            flaws.extend(is_strict.then_some(Flaw::UnknownField));
            flaws.extend([Flaw::TruncatedJson, Flaw::WrongContentType]);
        }
        request.flaw = Some(self.values.pick(&flaws));
        match request.flaw {
            Some(Flaw::UnknownField) => request.body["unknown"] = json!(1),
            Some(Flaw::InvalidParam) => {
                request.params.insert(
                    self.values.pick(&typed).name,
                    self.values
                        .pick(&["-1", "1.5", "18446744073709551616"])
                        .to_owned(),
                );
            }
            _ => {}
        }
    }

    pub(super) fn learn(&mut self, exchange: &Exchange) {
        let (request, values, Some(body)) =
            (&exchange.request, &mut self.values, exchange.success())
        else {
            return;
        };
        let path = request.route.path;
        let is_promising = request.route.method != "GET"
            || path.starts_with("/v1/tasks") && body["tasks"] != json!([]);
        if is_promising && values.chance(0.5) {
            let related = ROUTES
                .iter()
                .filter(|route| route.path.starts_with(path) && route.id != exchange.id());
            self.follow_up = Vec::from_iter(related)
                .choose(&mut *values.rng)
                .map(|route| route.id);
        }
        values.remember("revision", &body["revision"]);
        values.remember("applied_index", &body["applied_index"]);
        values.remember(
            request.name(),
            &json!(exchange.response.as_ref().and_then(|it| it.etag.as_ref())),
        );
        for task in exchange
            .listed()
            .into_iter()
            .filter(|item| item["attempts"].is_u64())
        {
            if text(&task["service"]).starts_with("api") && is_runnable(text(&task["service"])) {
                values.remember("tasks", &task["id"]);
                self.referents.insert(plain(&task["id"]), task.clone());
            }
        }
        match exchange.id() {
            Id::GrantLease => values.remember("leases", &body["id"]),
            Id::OpenSession => values.remember("sessions", &body["id"]),
            Id::CreateToken => values.remember("tokens", &body["id"]),
            Id::StartExec => values.remember("exec", &body["id"]),
            Id::TakeBackupSnapshot => ["index", "term"]
                .iter()
                .for_each(|field| values.remember(field, &body[field])),
            Id::CreateApiKey | Id::RotateApiKey => {
                values.remember("api-keys", &body["id"]);
                self.referents
                    .entry(plain(&body["id"]))
                    .or_insert(request.body.clone());
                self.secrets_left = self.secrets_left.saturating_sub(1);
            }
            _ => {}
        }
        if let Some(caller) = self
            .new_caller(exchange, body)
            .filter(|_| self.callers.len() > 1)
        {
            if let Some(bearer) = &caller.bearer {
                self.callers[2] = Arc::new(forged(bearer));
            }
            self.callers.push(Arc::new(caller));
        }
    }

    fn new_caller(&self, exchange: &Exchange, body: &Value) -> Option<Caller> {
        let request = &exchange.request;
        let mut caller = match exchange.id() {
            Id::CreateToken => Caller {
                credential: Credential::JoinToken,
                ..Caller::default()
            },
            Id::CreateApiKey => Caller {
                credential: Credential::ApiKey,
                grants: Grants::of(&request.body),
                ..Caller::default()
            },
            Id::RotateApiKey => Caller::clone(
                self.callers
                    .iter()
                    .find(|caller| caller.id == request.name())?,
            ),
            Id::IssueSignedToken | Id::IssueCertificate => Caller {
                credential: Credential::Derived,
                ..Caller::clone(&exchange.caller)
            },
            _ => return None,
        };
        caller.user = text(&body["user"]).to_owned();
        caller.bearer = body.get("key").or(body.get("token")).map(plain);
        if let Some(index) = exchange.index() {
            (caller.id, caller.index) = (plain(&body["id"]), index);
        }
        if let Some(pem) = body["certificate"].as_str() {
            caller.certificate = Some(
                Credentials::from_response(self.private_key.clone(), pem)
                    .expect("the certificate is for this key"),
            );
        }
        if let Some(ttl) = request.body["ttl_ms"].as_u64().map(Duration::from_millis) {
            // Tokens and certificates count whole seconds.
            let earliest =
                (exchange.sent + ttl).saturating_sub(Duration::from_secs(1) + CLOCK_MARGIN);
            caller
                .expiries
                .push(earliest..exchange.ended + ttl + CLOCK_MARGIN);
        } else if !matches!(caller.credential, Credential::ApiKey) {
            // Only API keys have no default lifetime. The others last at least a minute.
            caller
                .expiries
                .push(exchange.sent + Duration::from_secs(60)..Duration::MAX);
        }
        Some(caller)
    }
}

fn weight(route: &Route) -> u32 {
    match route.id {
        // These are expensive.
        Id::ShowOpenapi => 1,
        Id::TransferLeadership | Id::ShowManagersHealth | Id::ShowLinks => 4,
        _ if route.path.ends_with("/snapshot") => 4,
        Id::PutService | Id::CreateApiKey | Id::Transact | Id::CheckChanges => 100,
        Id::RevokeApiKey | Id::RotateApiKey | Id::IssueSignedToken | Id::CreateToken => 40,
        _ if route.kind.is_some() => 30,
        _ => 10,
    }
}

/// A caller whose credential is right except for one character of its secret or signature.
fn forged(bearer: &str) -> Caller {
    let (head, tail) = bearer.split_at(bearer.len() - 5);
    let other = if tail.starts_with('0') { '1' } else { '0' };
    Caller {
        bearer: Some(format!("{head}{other}{}", &tail[1..])),
        ..Caller::default()
    }
}
