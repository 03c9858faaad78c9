//! Compares pages of lists, watches and event streams with the [`Log`].

use super::history::{Exchange, Request, ensure, items, number, plain, text};
use super::log::{Log, Object};
use super::objects::check_shown;
use super::permissions::may_read;
use api_types::operations::Id;
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(super) fn check(exchange: &Exchange, log: &Log<'_>) -> Result<(), String> {
    let (request, listed, Some(body)) = (&exchange.request, exchange.listed(), exchange.success())
    else {
        return Ok(());
    };
    for item in &listed {
        ensure!(matches_filters(request, item), "the filters exclude {item}");
    }
    if request.route.has(&api_types::params::CONTINUE.info) {
        let (count, limit) = (
            listed.len() as u64,
            request.number("limit").unwrap_or(1_000),
        );
        ensure!(
            count == limit || count < limit && body["continue"].is_null(),
            "the page has {count} items"
        );
        let previous = Some(&request.referent).filter(|item| !item.is_null());
        let keys = previous.iter().chain(&listed).map(|item| sort_key(item));
        ensure!(
            keys.is_sorted_by(|a, b| a < b),
            "items are repeated or out of order"
        );
    }
    match exchange.id() {
        Id::ListEvents | Id::FollowEvents => check_events(exchange, body, &log.history.events),
        Id::ListAudit | Id::FollowAudit => check_events(exchange, body, &log.history.audit),
        Id::WatchServices => check_watch(exchange, items(body), log),
        Id::ListServices | Id::ListSecrets | Id::ListVolumes | Id::ListTopics => {
            check_page(exchange, body, log)
        }
        Id::ListTokens | Id::ListApiKeys | Id::RunbookListTopics => check_page(exchange, body, log),
        _ => Ok(()),
    }
}

fn matches_filters(request: &Request, item: &Value) -> bool {
    request.params.iter().all(|(name, wanted)| match *name {
        "service" | "node" | "state" | "role" | "task" => plain(&item[name]) == *wanted,
        "name_prefix" => text(&item["name"]).starts_with(wanted),
        "name" => {
            item["service"]
                .as_str()
                .is_none_or(|service| service == wanted)
                || request.route.kind.is_none()
        }
        "label" => {
            let labels = &item.get("spec").or(item.get("worker")).unwrap_or(item)["labels"];
            wanted
                .split_once('=')
                .map_or(labels[wanted].is_string(), |(key, value)| {
                    labels[key] == value
                })
        }
        _ => true,
    })
}

fn sort_key(item: &Value) -> ([u64; 3], &str) {
    let id = number(&item["id"]);
    match item["slot"].as_u64() {
        // The newest task of a slot comes first, and managers precede workers.
        Some(slot) => ([number(&item["service_id"]), slot, !id], ""),
        None if id > 0 => (
            [
                u64::from(item["role"] == "worker" && item["name"].is_string()),
                id,
                0,
            ],
            "",
        ),
        None => ([0; 3], text(item.get("name").unwrap_or(&item["id"]))),
    }
}

/// The objects that the request certainly selects.
fn selected<'a>(exchange: &Exchange, index: u64, log: &Log<'a>) -> BTreeMap<&'a str, Object> {
    let (request, kind) = (&exchange.request, &exchange.request.kind());
    let mut objects = log.all_at(kind, index);
    // Join tokens also end with their CA, or when a clock jumps past their default lifetime.
    if kind == "token" && (log.history.may_have_new_ca() || !log.history.has_steady_clocks) {
        objects.clear();
    }
    objects.retain(|name, object| {
        let written = log
            .writes
            .get(&object.updated)
            .map(|write| &write.request.body);
        let may_expire = kind == "token" && written.is_none_or(|token| token["ttl_ms"].is_u64());
        let item = json!({ "name": name, "labels": written.map(|spec| &spec["labels"]) });
        !may_expire
            && matches_filters(request, &item)
            && may_read(&exchange.caller.grants, kind, name)
    });
    objects
}

fn check_page(exchange: &Exchange, body: &Value, log: &Log<'_>) -> Result<(), String> {
    let (kind, index, listed) = (
        &exchange.request.kind(),
        number(&body["applied_index"]),
        exchange.listed(),
    );
    let mut missing = selected(exchange, index, log);
    for item in &listed {
        let name = plain(item.get("name").unwrap_or(&item["id"]));
        missing.remove(name.as_str());
        if name.starts_with("api") || item["name"].is_null() {
            check_shown(item, log.at(kind, &name, index), log)?;
        }
    }
    let last = listed.last().filter(|_| body["continue"].is_string());
    for (name, object) in missing {
        let key = if kind == "service" || kind == "token" {
            ([0, object.created, 0], "")
        } else {
            ([0; 3], name)
        };
        let is_elsewhere = key <= sort_key(&exchange.request.referent)
            || last.is_some_and(|last| key > sort_key(last));
        ensure!(is_elsewhere, "the page lacks {name}");
    }
    Ok(())
}

fn resumes_after(request: &Request) -> Option<u64> {
    request.number("Last-Event-ID").or(request.number("after"))
}

/// A client that applies the events has, at each `id`, the services of that index.
fn check_watch(exchange: &Exchange, events: &[Value], log: &Log<'_>) -> Result<(), String> {
    let first = events.iter().find_map(|event| event["id"].as_u64());
    let mut index = resumes_after(&exchange.request).or(first).unwrap_or(0);
    let known = selected(exchange, index, log).into_iter();
    let mut known = BTreeMap::from_iter(
        known.map(|(name, service)| (service.created, (name, service.version))),
    );
    for event in events {
        let (data, name) = (&event["data"], text(&event["data"]["name"]));
        if event["event"] == "put" && name.starts_with("api") {
            known.insert(number(&data["id"]), (name, number(&data["version"])));
        } else if event["event"] == "delete" {
            known.remove(&number(&data["id"]));
        }
        let Some(id) = event["id"].as_u64() else {
            continue;
        };
        ensure!(id >= index, "the watch goes back from {index} to {id}");
        index = id;
        let is_complete = selected(exchange, index, log)
            .values()
            .all(|service| known.contains_key(&service.created));
        let is_current = known.iter().all(|(id, (name, version))| {
            log.at("service", name, index)
                .is_some_and(|service| (service.created, service.version) == (*id, *version))
        });
        ensure!(
            is_complete && is_current,
            "at {index} the watcher has {known:?}, of {:?}",
            log.all_at("service", index)
        );
    }
    Ok(())
}

/// The events are a contiguous part of `all`, as far as the filters select them.
fn check_events(exchange: &Exchange, body: &Value, all: &[Value]) -> Result<(), String> {
    let request = &exchange.request;
    let key = |event: &Value| (number(&event["index"]), number(&event["number"]));
    let got = Vec::from_iter(exchange.listed().into_iter().map(key));
    let mut ids = items(body).iter().filter_map(|event| event["id"].as_u64());
    let is_full = got.len() as u64 >= request.number("limit").unwrap_or(1_000).min(1_000);
    let first = match resumes_after(request) {
        Some(after) => (after, u64::MAX),
        None if body.is_array() => (ids.clone().next().unwrap_or(0), u64::MAX),
        None if is_full => got[0],
        None => (0, 0),
    };
    let last = match got.last() {
        Some((index, _)) if body["more"] == true => *index,
        _ => ids.next_back().unwrap_or(number(&body["applied_index"])),
    };
    ensure!(
        got.is_sorted_by(|a, b| a < b) && got.iter().all(|key| *key >= first),
        "events are repeated or out of order"
    );
    // Others do not see the events of services that were deleted meanwhile.
    if exchange.caller.grants.has_everywhere("read") {
        for event in all
            .iter()
            .filter(|event| key(event) >= first && key(event).0 <= last)
        {
            ensure!(
                got.binary_search(&key(event)).is_ok() || !matches_filters(request, event),
                "an unreported gap at {event}"
            );
        }
    }
    Ok(())
}
