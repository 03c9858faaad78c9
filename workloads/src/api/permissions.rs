//! Who must be allowed, who must be refused, and what a caller may see.
//!
//! A manager checks a request against the state that it has applied. So a revoked key may still
//! read old state, and may change something for one more second.

use super::grants::{Grants, can_belong_to_stack};
use super::history::{Caller, Credential, Exchange, History, Request, ensure, items, number, text};
use super::log::Log;
use super::values::{KEY_PREFIXES, STACKS, is_runnable, owner};
use api_types::Role;
use api_types::operation::{Class, ExtraPermission};
use api_types::operations::Id;
use base::error::Code;
use serde_json::Value;
use std::time::Duration;

/// For the differences between healthy clocks.
pub(super) const CLOCK_MARGIN: Duration = Duration::from_millis(200);
/// The oldest state against which a change is checked.
const STATE_AGE_MAX: Duration = Duration::from_secs(1).saturating_add(CLOCK_MARGIN);

/// Ordered, so that `min` requires both of two permissions, and `max` one of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Refused,
    /// It depends on a state that the model does not know.
    Either,
    Allowed,
}
use Verdict::{Allowed, Either, Refused};

fn only_if(holds: bool) -> Verdict {
    if holds { Allowed } else { Refused }
}

fn surely_if(holds: bool) -> Verdict {
    if holds { Allowed } else { Either }
}

/// The verdict for a credential that is still valid, whichever objects exist.
pub(super) fn verdict(caller: &Caller, request: &Request) -> Verdict {
    Model {
        grants: &caller.grants,
        request,
        is_settled: &|_, _| false,
        may_be_used: &|_| true,
    }
    .verdict(caller.credential)
}

pub(super) fn check(exchange: &Exchange, log: &Log<'_>) -> Result<(), String> {
    let (request, caller, history) = (&exchange.request, &exchange.caller, log.history);
    if !history.has_auth || request.flaw.is_some() {
        return Ok(());
    }
    let is_settled = |kind: &str, name: &str| {
        let period = exchange.sent.saturating_sub(STATE_AGE_MAX)..exchange.ended;
        history.has_steady_clocks && matches!(log.throughout(kind, name, period), Some(Some(_)))
    };
    let may_be_used = |name: &str| {
        let others = history.exchanges.iter();
        let mut others = others.filter(|other| !std::ptr::eq(*other, exchange));
        others.any(|other| other.sent <= exchange.ended && mounts(&other.request.body, name))
    };
    let verdict = Model {
        grants: &caller.grants,
        request,
        is_settled: &is_settled,
        may_be_used: &may_be_used,
    }
    .verdict(caller.credential);
    let verdict = match request.route.role {
        Role::Anyone => Allowed,
        // A manager that is still starting tells everybody whom it waits for.
        _ if exchange.id() == Id::ShowCluster => {
            verdict.min(validity(exchange, history)).max(Either)
        }
        _ => verdict.min(validity(exchange, history)),
    };
    ensure!(
        verdict != Refused || exchange.success().is_none(),
        "the caller must be refused"
    );
    // A worker whose clock is days ahead refuses the manager that forwards the request.
    let mut responses = exchange.response.iter();
    let blames_clock = !history.has_steady_clocks
        && responses.any(|response| response.text.contains("by the clock of this worker"));
    ensure!(
        verdict != Allowed || blames_clock || !exchange.is_refused(Code::Forbidden),
        "the caller must be allowed"
    );
    check_scope(exchange)
}

/// Whether a specification in `body` uses a secret or a volume with this name.
fn mounts(body: &Value, name: &str) -> bool {
    match body {
        Value::Array(items) => items.iter().any(|item| mounts(item, name)),
        Value::Object(fields) => fields.iter().any(|(field, value)| {
            let is_reference = ["secret", "registry_secret", "volume"].contains(&field.as_str());
            is_reference && value == name || mounts(value, name)
        }),
        _ => false,
    }
}

/// Whether the credential has expired, or was revoked or replaced.
fn validity(exchange: &Exchange, history: &History) -> Verdict {
    let (caller, route) = (&exchange.caller, exchange.request.route);
    let is_after = |time: Duration| history.has_steady_clocks && exchange.sent > time;
    // Tokens and certificates end with their CA.
    let is_key = matches!(caller.credential, Credential::Operator | Credential::ApiKey);
    let mut verdict = surely_if(is_key || !history.may_have_new_ca());
    for expiry in &caller.expiries {
        let is_before = history.has_steady_clocks && exchange.ended < expiry.start;
        verdict = verdict
            .min(surely_if(is_before))
            .min(only_if(!is_after(expiry.end)));
    }
    let seen = match (exchange.success(), route.class) {
        _ if caller.credential == Credential::JoinToken || route.id == Id::WatchKeys => None,
        (Some(body), Class::Read) => body["applied_index"].as_u64(),
        (Some(events), Class::Stream) => {
            // A progress event may repeat the index in the request.
            let events = items(events)
                .iter()
                .filter(|event| event["event"] != "progress");
            events.filter_map(|event| event["id"].as_u64()).max()
        }
        _ => None,
    };
    let ends = history.exchanges.iter().filter(|end| {
        matches!(
            end.id(),
            Id::RevokeApiKey | Id::RotateApiKey | Id::RevokeToken
        ) && end.request.name() == caller.id
            && end.may_have_applied()
            && end.sent <= exchange.ended
            && end.index().is_none_or(|index| index > caller.index)
    });
    for (earlier, end) in ends.enumerate() {
        let overlap = match end.request.body["overlap_ms"].as_u64() {
            None if end.id() == Id::RotateApiKey => Duration::from_secs(3_600),
            overlap_ms => Duration::from_millis(overlap_ms.unwrap_or(0)),
        };
        let is_in_overlap =
            history.has_steady_clocks && exchange.ended + CLOCK_MARGIN < end.sent + overlap;
        verdict = verdict.min(surely_if(earlier == 0 && is_in_overlap));
        let is_late = route.method != "GET" && is_after(end.ended + overlap + STATE_AGE_MAX);
        if end.index().is_some() && (is_late || overlap.is_zero() && seen >= end.index()) {
            return Refused;
        }
    }
    verdict
}

fn check_scope(exchange: &Exchange) -> Result<(), String> {
    let (grants, kind) = (&exchange.caller.grants, exchange.request.kind());
    if exchange.request.route.kind.is_some() {
        for item in exchange.listed() {
            let name = ["name", "service", "key"]
                .iter()
                .find_map(|field| item[field].as_str());
            let is_of_cluster = name.is_none() && kind != "key";
            let name = name.unwrap_or_default();
            let may_see = match exchange.id() {
                Id::ListStacks => has_whole_stack(grants, "read", name),
                _ => !is_of_cluster && may_read(grants, &kind, name),
            };
            ensure!(
                may_see || grants.has_everywhere("read"),
                "the caller must not see {item}"
            );
        }
    }
    if exchange.caller.credential == Credential::JoinToken {
        ensure!(
            exchange
                .success()
                .is_none_or(|node| items(&node["tasks"]).is_empty()),
            "a join token sees tasks"
        );
    }
    let hint = exchange
        .error()
        .filter(|error| error.code == Code::NotFound)
        .and_then(|error| error.hint.as_deref());
    let names = hint
        .unwrap_or_default()
        .split([' ', ','])
        .filter(|word| word.starts_with("api-"));
    for name in names {
        ensure!(may_read(grants, &kind, name), "the hint reveals {name}");
    }
    Ok(())
}

fn has_whole_stack(grants: &Grants, role: &str, stack: &str) -> bool {
    grants.has(role, "service", Some(stack), &format!("{stack}-"))
}

pub(super) fn may_read(grants: &Grants, kind: &str, name: &str) -> bool {
    grants.has("read", kind, owner(kind, name), name)
}

/// The common prefix of the keys that a request names.
pub(super) fn key_prefix(request: &Request) -> &str {
    let bound = |name| request.param(name).unwrap_or_default();
    let named = request.param("key").or(request.param("prefix"));
    named.unwrap_or(common_prefix(bound("start"), bound("end")))
}

fn common_prefix<'a>(start: &'a str, end: &str) -> &'a str {
    &start[..start
        .bytes()
        .zip(end.bytes())
        .take_while(|(a, b)| a == b)
        .count()]
}

struct Model<'a> {
    grants: &'a Grants,
    request: &'a Request,
    /// Whether an object exists, and is the same in every state that the manager may have used.
    is_settled: &'a dyn Fn(&str, &str) -> bool,
    /// Whether a service may use the secret or the volume with this name.
    may_be_used: &'a dyn Fn(&str) -> bool,
}

impl Model<'_> {
    fn verdict(&self, credential: Credential) -> Verdict {
        let route = self.request.route;
        let role = match route.role {
            Role::Anyone => return Allowed,
            Role::Worker => return Refused,
            Role::Read => "read",
            Role::Operate => "operate",
            Role::Admin => "admin",
        };
        match (credential, route.id) {
            (Credential::JoinToken, Id::ShowCluster | Id::ShowNode | Id::CheckJoin) => Allowed,
            (Credential::JoinToken, Id::AddMember) => Either,
            (Credential::Invalid | Credential::JoinToken, _) => Refused,
            (Credential::Derived, Id::IssueSignedToken | Id::IssueCertificate) => Refused,
            (Credential::Derived, Id::CreateApiKey | Id::RotateApiKey | Id::CreateToken) => Refused,
            (Credential::Derived, _)
                if route.extra_permission == Some(ExtraPermission::AllPermissions) =>
            {
                Refused
            }
            _ if self.grants.has_all() => Allowed,
            // Only an admin may have a kernel mount a block image, or patch a volume in place.
            (_, Id::StartImport) if !self.request.body["image_bytes"].is_null() => Refused,
            (_, Id::StartImport) if self.request.body["patch"] == true => Refused,
            _ => self
                .everywhere(role)
                .max(self.limited_role(role))
                .min(self.extra()),
        }
    }

    /// For a caller who lacks the role for the whole cluster.
    fn limited_role(&self, role: &str) -> Verdict {
        let (request, kind, name) = (self.request, &self.request.kind(), self.request.name());
        let writes_keys = only_if(
            KEY_PREFIXES
                .iter()
                .any(|key| self.grants.has("operate", "key", None, key)),
        );
        match request.route.id {
            Id::ShowCluster | Id::Discover | Id::IssueSignedToken | Id::IssueCertificate => Allowed,
            _ if request.route.extra_permission == Some(ExtraPermission::Replicate) => Allowed,
            Id::OpenSession | Id::CloseSession | Id::GrantLease | Id::KeepLease => writes_keys,
            Id::RevokeLease => writes_keys.min(Either),
            Id::Transact => self.transaction(),
            _ if request.route.kind.is_none() => Refused,
            Id::ProduceRecords | Id::ShowTopic => {
                self.on(role, kind, name).max(self.on("write", kind, name))
            }
            Id::CreateService
            | Id::PutService
            | Id::PlanService
            | Id::CreateSecret
            | Id::CreateVolume => self.claim(role, kind, owner(kind, name), name),
            Id::ShowPlatforms | Id::PushImage | Id::WriteImageLayer | Id::ReadImage => {
                let stack = request
                    .param("image")
                    .and_then(|image| image.split('/').nth(1));
                let all = stack.map(|stack| format!("{stack}-")).unwrap_or_default();
                only_if(self.grants.has(role, kind, stack, &all))
            }
            _ if request.route.path.starts_with("/v1/stacks/") => {
                only_if(has_whole_stack(self.grants, role, name))
            }
            Id::CheckChanges => surely_if(!items(&request.body["changes"]).is_empty()),
            // Other volumes may move with it.
            Id::MoveVolume => self.on(role, kind, name).min(Either),
            Id::StartImport => self.reference(role, kind, name, Either),
            _ if kind == "key" => self.on(role, kind, key_prefix(request)),
            // Only the worker knows whose log it is. Those of others are `not_found`.
            Id::ShowKeptLog => Either,
            // The manager may not know the task.
            _ if request.route.path.starts_with("/v1/tasks/") => self
                .on(role, kind, text(&request.referent["service"]))
                .min(Either),
            // A missing object has no owner. It is `not_found` for those who could create it.
            _ if !name.is_empty() => self
                .on(role, kind, name)
                .min(self.claim(role, kind, owner(kind, name), name).max(Either)),
            id => {
                let prefix = request.param("name_prefix").unwrap_or_default();
                let has_prefix = self.grants.has(role, kind, None, prefix);
                if !can_belong_to_stack(kind) {
                    return only_if(has_prefix);
                }
                // These lists may be filtered instead of refused.
                let has_stack = self
                    .grants
                    .0
                    .iter()
                    .any(|grant| grant.starts_with("operate:stack/"));
                surely_if(has_prefix && !prefix.is_empty() || has_stack && id != Id::WatchTasks)
            }
        }
    }

    fn extra(&self) -> Verdict {
        let (request, body, name) = (self.request, &self.request.body, self.request.name());
        let Some(extra) = request.route.extra_permission else {
            return Allowed;
        };
        match extra {
            ExtraPermission::Spec => self.spec(body),
            ExtraPermission::PreviousSpec
                if is_runnable(name) && (self.is_settled)("service", name) =>
            {
                self.on("host-commands", "service", name)
            }
            ExtraPermission::PreviousSpec | ExtraPermission::SpecsOfRelease => Either,
            ExtraPermission::SpecsOfChanges => items(&body["changes"])
                .iter()
                .map(|change| self.change(change))
                .fold(Allowed, Ord::min),
            ExtraPermission::Exec => {
                let service = match request.route.id {
                    Id::RunService => name,
                    _ => text(&request.referent["service"]),
                };
                let on_service = |extra| self.on(extra, "service", service);
                // The services that can run have no image.
                let on_host = on_service("host-commands").max(only_if(!is_runnable(service)));
                on_service("exec").min(on_host).min(Either)
            }
            ExtraPermission::Consumers => surely_if(!(self.may_be_used)(name)),
            ExtraPermission::SecretValue => self.secret_value(name),
            ExtraPermission::ForcedRemoval if request.param("force") != Some("true") => Allowed,
            ExtraPermission::ForcedRemoval => self.everywhere("forced-removal"),
            ExtraPermission::TopicOfBody => self.on("read", "topic", text(&body["topic"])),
            ExtraPermission::TokenOfBody if body["role"] == "manager" => Refused,
            ExtraPermission::Tokens if !body["member"].is_null() => Refused,
            ExtraPermission::Tokens | ExtraPermission::TokenOfBody => {
                // Whoever rotates a key learns its secret.
                let given = Grants::of(if request.route.id == Id::RotateApiKey {
                    &request.referent
                } else {
                    body
                });
                let are_own = given.0.iter().all(|grant| self.grants.0.contains(grant));
                self.everywhere("tokens")
                    .min(only_if(!given.exceed(self.grants)))
                    .min(surely_if(are_own))
            }
            ExtraPermission::AllPermissions => Refused,
            ExtraPermission::Replicate => self.everywhere("replicate"),
        }
    }

    fn transaction(&self) -> Verdict {
        let body = &self.request.body;
        let steps = Vec::from_iter(
            items(&body["success"])
                .iter()
                .chain(items(&body["failure"])),
        );
        let reads = items(&body["compare"])
            .iter()
            .chain(steps.iter().map(|step| &step["get"]));
        let writes = steps
            .iter()
            .flat_map(|step| [&step["put"], &step["delete"]]);
        let ranges = reads
            .map(|range| ("read", range))
            .chain(writes.map(|range| ("operate", range)));
        let verdicts = ranges.filter_map(|(role, range)| {
            let key = range["key"].as_str()?;
            Some(self.on(
                role,
                "key",
                common_prefix(key, range["range_end"].as_str().unwrap_or(key)),
            ))
        });
        verdicts.fold(surely_if(!steps.is_empty()), Ord::min)
    }

    fn change(&self, change: &Value) -> Verdict {
        let (name, spec) = (text(&change["name"]), &change["spec"]);
        match text(&change["type"]) {
            "create_secret" => self.claim("operate", "secret", change["stack"].as_str(), name),
            "put_service" => self
                .on("operate", "service", text(&spec["name"]))
                .min(self.namespace("service", spec["stack"].as_str(), text(&spec["name"])))
                .min(self.spec(spec)),
            _ => self.reference(
                "operate",
                "service",
                name,
                self.claim("operate", "service", None, name),
            ),
        }
    }

    /// For what the tasks of a service get from their worker and from the cluster.
    fn spec(&self, spec: &Value) -> Verdict {
        let (stack, container) = (spec["stack"].as_str(), &spec["container"]);
        let whole = |stack: &str| {
            self.grants
                .has("operate", "service", Some(stack), &format!("{stack}-"))
        };
        let mut needs = vec![only_if(
            container["aliases"].is_null() || stack.is_none_or(whole),
        )];
        let controls_host = container["privileged"] == true
            || items(&container["binds"])
                .iter()
                .any(|bind| bind["read_only"] != true);
        if spec["image"].is_null()
            || controls_host
            || items(&spec["ports"])
                .iter()
                .any(|port| number(&port["published"]) < 1024)
        {
            needs.push(self.on("host-commands", "service", text(&spec["name"])));
        }
        let binds = items(&container["binds"])
            .iter()
            .map(|bind| text(&bind["source"]));
        let paths = binds.chain(text(&spec["image"]).strip_prefix("rootfs:"));
        needs.extend(paths.map(|path| self.on("host-paths", "path", path)));
        let secrets = items(&spec["secrets"])
            .iter()
            .map(|mount| text(&mount["secret"]));
        needs.extend(
            secrets
                .chain(container["registry_secret"].as_str())
                .map(|name| self.secret_value(name)),
        );
        for name in items(&spec["volumes"])
            .iter()
            .map(|mount| text(&mount["volume"]))
        {
            needs.push(surely_if(!(self.may_be_used)(name)));
            needs.push(self.reference(
                "operate",
                "volume",
                name,
                self.claim("operate", "volume", stack, name),
            ));
        }
        for network in items(&container["networks"]).iter().map(text) {
            let of = network.split('_').next();
            needs.push(only_if(
                of == stack
                    || of.is_some_and(whole)
                    || self.grants.has("operate", "network", of, network),
            ));
        }
        needs.into_iter().fold(Allowed, Ord::min)
    }

    fn secret_value(&self, name: &str) -> Verdict {
        self.reference(
            "secret-values",
            "secret",
            name,
            self.claim("secret-values", "secret", None, name),
        )
    }

    /// For an object that need not exist.
    fn reference(&self, wanted: &str, kind: &str, name: &str, if_missing: Verdict) -> Verdict {
        let verdict = self.on(wanted, kind, name);
        if verdict == if_missing || (self.is_settled)(kind, name) {
            verdict
        } else {
            Either
        }
    }

    /// For a new object. A name that does not begin with that of its stack needs its own grant.
    fn claim(&self, wanted: &str, kind: &str, stack: Option<&str>, name: &str) -> Verdict {
        let is_usual = stack.is_none_or(|stack| name.starts_with(&format!("{stack}-")));
        let verdict = only_if(
            self.grants.has(wanted, kind, stack, name)
                && (is_usual || self.grants.has(wanted, kind, None, name)),
        );
        match wanted {
            "secret-values" => verdict,
            _ => verdict.min(self.namespace(kind, stack, name)),
        }
    }

    /// A new name that begins with that of another stack is refused while that stack owns anything.
    fn namespace(&self, kind: &str, stack: Option<&str>, name: &str) -> Verdict {
        let prefixes = STACKS.into_iter().rev();
        let prefixes = prefixes.filter(|other| name.starts_with(&format!("{other}-")));
        let mut longer = prefixes.take_while(|other| Some(*other) != stack);
        surely_if(longer.all(|other| self.grants.has("operate", kind, Some(other), name)))
    }

    fn on(&self, wanted: &str, kind: &str, name: &str) -> Verdict {
        only_if(self.grants.has(wanted, kind, owner(kind, name), name))
    }

    fn everywhere(&self, wanted: &str) -> Verdict {
        only_if(self.grants.has_everywhere(wanted))
    }
}
