//! What holds for every response: it is one that the operation's row declares.

use super::history::{Exchange, ensure, items, text};
use super::values::SECRET;
use api_types::operation::Content;
use api_types::operations::Id;
use base::error::Code;
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::Value;

/// It builds the schema of a type when that is first needed.
pub(super) fn schemas() -> SchemaGenerator {
    SchemaSettings::draft2020_12()
        .for_serialize()
        .into_generator()
}

pub(super) fn check(exchange: &Exchange, schemas: &mut SchemaGenerator) -> Result<(), String> {
    let (route, Some(response)) = (exchange.request.route, &exchange.response) else {
        return Ok(());
    };
    let mut secrets = SECRET.into_iter().chain(exchange.caller.bearer.as_deref());
    ensure!(
        !secrets.any(|secret| response.text.contains(secret)),
        "the response reveals a secret"
    );
    if let Some(error) = &response.error {
        // Any request may find its manager unavailable while its caller is checked.
        let is_common = error.code.is_retryable()
            || matches!(error.code, Code::InvalidArgument | Code::Forbidden);
        let is_declared =
            route.own_errors.contains(&error.code) || route.class.errors().contains(&error.code);
        ensure!(is_common || is_declared, "the error is not declared");
        ensure!(
            response.status == error.code.http_status(),
            "the status does not match the error"
        );
        return Ok(());
    }
    let is_unhealthy = route.id == Id::ShowHealth && response.status == 503;
    ensure!(
        route.response.statuses.contains(&response.status) || is_unhealthy,
        "the status is not declared"
    );
    ensure!(
        exchange.request.flaw.is_none(),
        "accepted despite {:?}",
        exchange.request.flaw
    );
    if route.has(&api_types::params::ETAG.info) {
        let etag = format!("\"{}-{}\"", response.json["id"], response.json["version"]);
        ensure!(
            response.etag == Some(etag),
            "the ETag is {:?}",
            response.etag
        );
    }
    if let Content::Json(schema) | Content::JsonOrBytes(schema) = route.response.content {
        let schema = schema(schemas).to_value();
        validate(&response.json, &schema, schemas)
            .map_err(|why| format!("against the schema, {why}"))?;
    }
    Ok(())
}

/// The schema that `$ref` names, or else `schema` itself.
pub(super) fn resolve<'a>(schema: &'a Value, all: &'a SchemaGenerator) -> &'a Value {
    let name = text(&schema["$ref"]).rsplit('/').next().unwrap_or_default();
    all.definitions()
        .get(name)
        .map_or(schema, |named| resolve(named, all))
}

fn validate(value: &Value, schema: &Value, all: &SchemaGenerator) -> Result<(), String> {
    let schema = resolve(schema, all);
    let is_type = |name: &Value| match value {
        Value::Null => name == "null",
        Value::Bool(_) => name == "boolean",
        Value::Number(number) => name == "number" || name == "integer" && !number.is_f64(),
        Value::String(_) => name == "string",
        Value::Array(_) => name == "array",
        Value::Object(_) => name == "object",
    };
    for (keyword, rule) in schema.as_object().into_iter().flatten() {
        let holds = match keyword.as_str() {
            "type" => is_type(rule) || items(rule).iter().any(is_type),
            "const" => value == rule,
            "enum" => items(rule).contains(value),
            "oneOf" | "anyOf" => items(rule)
                .iter()
                .any(|choice| validate(value, choice, all).is_ok()),
            "required" => {
                !value.is_object()
                    || items(rule)
                        .iter()
                        .all(|name| value.get(text(name)).is_some())
            }
            _ => true,
        };
        ensure!(holds, "`{keyword}` does not hold");
    }
    for (name, field) in value.as_object().into_iter().flatten() {
        let schema = schema["properties"]
            .get(name)
            .unwrap_or(&schema["additionalProperties"]);
        validate(field, schema, all).map_err(|why| format!("{name}: {why}"))?;
    }
    items(value)
        .iter()
        .try_for_each(|item| validate(item, &schema["items"], all))
}
