//! Compares writes, and reads of single objects, with the [`Log`].

use super::history::{Credential, Exchange, Request, ensure, items, number, plain, text};
use super::log::{Log, Object, subject};
use super::permissions::{Verdict, verdict};
use api_types::operation::Class;
use api_types::operations::Id;
use base::error::Code;
use serde_json::Value;

/// The events that only a request causes, and whether each success has one.
const EFFECTS: &[(Id, &str, bool)] = &[
    (Id::CreateService, "service.created", true),
    (Id::PutService, "service.created", false),
    (Id::PutService, "service.updated", false),
    (Id::RestartService, "service.updated", true),
    (Id::RollBackService, "service.updated", false),
    (Id::ScaleService, "service.scaled", false),
    (Id::RemoveService, "service.removing", false),
    (Id::CreateSecret, "secret.created", true),
    (Id::UpdateSecret, "secret.updated", true),
    (Id::RemoveSecret, "secret.removed", true),
    (Id::CreateVolume, "volume.created", true),
    (Id::RemoveVolume, "volume.removed", true),
    (Id::CreateTopic, "topic.created", true),
    (Id::DeleteTopic, "topic.removed", true),
    (Id::CreateToken, "token.created", true),
    (Id::RevokeToken, "token.revoked", true),
    (Id::CreateApiKey, "api_key.created", true),
    (Id::RotateApiKey, "api_key.rotated", true),
    (Id::RevokeApiKey, "api_key.revoked", false),
];

/// Matches events and requests: a refused request changes nothing, and none is applied twice.
pub(super) fn check_causes(log: &Log<'_>) -> Result<(), String> {
    let history = log.history;
    let mut causes = Vec::from_iter(history.exchanges.iter().filter(|exchange| {
        EFFECTS.iter().any(|effect| effect.0 == exchange.id())
            && exchange.may_have_applied()
            && verdict(&exchange.caller, &exchange.request) != Verdict::Refused
    }));
    // Certain causes first, and last the one that can explain two kinds of events.
    causes.sort_by_key(|cause| (cause.success().is_none(), cause.id() == Id::PutService));
    for event in history
        .events
        .iter()
        .filter(|event| EFFECTS.iter().any(|effect| event["kind"] == effect.1))
    {
        let (user, Some((_, _, name))) = (text(&event["user"]), subject(event)) else {
            continue;
        };
        let found = causes.iter().position(|cause| {
            let is_caller = match cause.caller.credential {
                Credential::Operator => {
                    !user.starts_with("api") && (!user.is_empty() || !history.has_auth)
                }
                _ => user == cause.caller.user,
            };
            is_caller
                && cause.index().is_none_or(|index| event["index"] == index)
                && ["", name].contains(&cause.request.name())
                && EFFECTS
                    .iter()
                    .any(|effect| effect.0 == cause.id() && event["kind"] == effect.1)
        });
        let is_foreign = !name.starts_with("api") && !user.starts_with("api");
        ensure!(
            found.map(|at| causes.remove(at)).is_some() || is_foreign,
            "no request has caused {event}"
        );
        let is_copy = |entry: &Value| {
            ["index", "kind", "user"]
                .iter()
                .all(|field| entry[field] == event[field])
        };
        ensure!(
            found.is_none() || history.audit.iter().any(is_copy),
            "the audit log lacks {event}"
        );
    }
    for cause in causes
        .iter()
        .filter(|cause| log.is_complete() && cause.success().is_some())
    {
        ensure!(
            !EFFECTS
                .iter()
                .any(|effect| effect.0 == cause.id() && effect.2),
            "no event for {cause}"
        );
    }
    Ok(())
}

pub(super) fn check(exchange: &Exchange, log: &Log<'_>) -> Result<(), String> {
    let (request, kind, name) = (
        &exchange.request,
        &exchange.request.kind(),
        exchange.request.name(),
    );
    let is_current = request.is_linearizable_read() || request.route.class == Class::Write;
    let steady = is_current
        .then(|| log.throughout(kind, name, exchange.sent..exchange.ended))
        .flatten();
    let Some(body) = exchange.success() else {
        return steady.map_or(Ok(()), |object| check_refusal(exchange, object));
    };
    let read_at = number(&body["applied_index"]);
    if request.is_linearizable_read() && read_at > 0 {
        let missed = read_at + 1..=log.committed_before(exchange.sent);
        let is_stale = !missed.is_empty()
            && log
                .history
                .events
                .iter()
                .any(|event| missed.contains(&number(&event["index"])));
        ensure!(!is_stale, "the read lacks the entries {missed:?}");
    }
    if let Some(index) = exchange.index() {
        check_write(
            exchange,
            log.at(kind, name, index.saturating_sub(1)),
            log.at(kind, name, index),
        )?;
    }
    match exchange.id() {
        Id::ShowService | Id::ShowSecret | Id::ShowVolume | Id::ShowTopic => {
            check_shown(body, log.at(kind, name, read_at), log)?
        }
        Id::CompareSecret => {
            if let Some(write) = steady
                .flatten()
                .and_then(|secret| log.writes.get(&secret.updated))
            {
                ensure!(
                    body["equal"] == (write.request.body["value"] == request.body["value"]),
                    "it contradicts {write}"
                );
            }
        }
        Id::GetKey => check_record(body, log)?,
        Id::GetRange | Id::WatchKeys => exchange
            .listed()
            .iter()
            .try_for_each(|record| check_record(record, log))?,
        Id::ShowQuotas => check_quotas(items(&body["quotas"]), read_at, log)?,
        _ => {}
    }
    Ok(())
}

/// Checks an object in a response against the write that has made its version.
pub(super) fn check_shown(
    shown: &Value,
    object: Option<Object>,
    log: &Log<'_>,
) -> Result<(), String> {
    let object = object.ok_or_else(|| format!("{shown} does not exist"))?;
    let is_retired = shown["removing"] == true || shown["revoked_ms"].is_u64();
    ensure!(
        is_version(shown, object) && is_retired == object.is_retired,
        "expected {object:?}, not {shown}"
    );
    let Some(write) = log.writes.get(&object.updated) else {
        return Ok(());
    };
    let written = &write.request.body;
    let is_same = match write.id() {
        Id::CreateService | Id::PutService | Id::ScaleService => contains(&shown["spec"], written),
        Id::CreateSecret | Id::CreateVolume => shown["stack"] == written["stack"],
        Id::CreateApiKey => {
            contains(&shown["grants"], &written["grants"])
                && contains(&written["grants"], &shown["grants"])
        }
        Id::CreateToken => contains(&shown["role"], &written["role"]),
        _ => true,
    };
    ensure!(is_same, "{written} was written, not {shown}");
    Ok(())
}

fn check_write(
    exchange: &Exchange,
    before: Option<Object>,
    after: Option<Object>,
) -> Result<(), String> {
    let response = exchange.response.as_ref().expect("the write has succeeded");
    ensure!(
        condition_holds(&exchange.request, before),
        "the condition does not hold for {before:?}"
    );
    let is_done = match exchange.id() {
        Id::RemoveService | Id::RevokeApiKey => after.is_none_or(|object| object.is_retired),
        // Each specification has a label of its own, so it is a change.
        Id::PutService => before != after && (response.status == 201) == before.is_none(),
        Id::CreateService | Id::CreateSecret | Id::CreateVolume => before.is_none(),
        _ => true,
    };
    ensure!(
        is_done && after.is_none_or(|object| is_version(&response.json, object)),
        "{before:?} became {after:?}"
    );
    Ok(())
}

/// `object` did not change during the request.
fn check_refusal(exchange: &Exchange, object: Option<Object>) -> Result<(), String> {
    let request = &exchange.request;
    // Tokens expire without an event, and other requests also name a node or an archive.
    let names_more = request.kind() == "token"
        || exchange.id() == Id::ShowKeptLog
        || request.kind() == "volume"
            && !matches!(exchange.id(), Id::ShowVolume | Id::RemoveVolume);
    ensure!(
        !exchange.is_refused(Code::NotFound) || object.is_none() || names_more,
        "the object exists"
    );
    ensure!(
        !exchange.is_refused(Code::PreconditionFailed) || !condition_holds(request, object),
        "the condition holds"
    );
    Ok(())
}

fn condition_holds(request: &Request, service: Option<Object>) -> bool {
    let etag = service.map(|service| format!("\"{}-{}\"", service.created, service.version));
    let is_match = |wanted| {
        etag.as_ref()
            .is_some_and(|etag| wanted == "*" || wanted == etag)
    };
    request.param("If-Match").is_none_or(is_match)
        && !request.param("If-None-Match").is_some_and(is_match)
}

fn is_version(shown: &Value, object: Object) -> bool {
    shown["id"].as_u64().is_none_or(|id| id == object.created)
        && shown["version"]
            .as_u64()
            .is_none_or(|version| version == object.version)
}

/// Whether `whole` has all that `part` has.
fn contains(whole: &Value, part: &Value) -> bool {
    match part {
        Value::Object(fields) => fields
            .iter()
            .all(|(name, field)| contains(&whole[name], field)),
        Value::Array(parts) => parts
            .iter()
            .all(|part| items(whole).iter().any(|item| contains(item, part))),
        _ => part.is_null() || whole == part,
    }
}

/// A value comes from a write that was not refused. The workload for keys checks all the rest.
fn check_record(record: &Value, log: &Log<'_>) -> Result<(), String> {
    let value = &record["value"];
    let has_written = |write: &Exchange| {
        let body = &write.request.body;
        let mut steps = items(&body["success"])
            .iter()
            .chain(items(&body["failure"]));
        (body == value || steps.any(|step| step["put"]["value"] == *value))
            && write.may_have_applied()
    };
    let mut writes = log
        .history
        .exchanges
        .iter()
        .filter(|write| matches!(write.id(), Id::PutKey | Id::Transact));
    let is_own = text(&record["key"]).starts_with("api") && !text(value).is_empty();
    ensure!(
        !is_own || writes.any(has_written),
        "no request has written {:.100}",
        plain(record)
    );
    Ok(())
}

/// A user's quota is the last acknowledged one, or one whose outcome is unknown.
fn check_quotas(quotas: &[Value], index: u64, log: &Log<'_>) -> Result<(), String> {
    let writes = log
        .history
        .exchanges
        .iter()
        .filter(|write| write.id() == Id::SetQuota && write.may_have_applied());
    let key = |quota: &Value| [quota["user"].clone(), quota["client"].clone()];
    for last in writes
        .clone()
        .filter(|write| write.index().is_some_and(|at| at <= index))
    {
        let written = &last.request.body;
        let mut rivals = writes
            .clone()
            .filter(|other| key(&other.request.body) == key(written));
        if !rivals.any(|other| {
            other
                .index()
                .is_none_or(|at| Some(at) > last.index() && at <= index)
        }) {
            let shown = quotas.iter().find(|quota| key(quota) == key(written));
            let has_rate = written.to_string().contains("_per_s");
            ensure!(
                shown == has_rate.then_some(written),
                "{written} was written"
            );
        }
    }
    Ok(())
}
