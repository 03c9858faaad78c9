//! `x-routes`: the HTTP routes of a service.

use super::{Defined, Report, field};
use crate::yaml::{Node, Value};
use serde::Deserialize;
use serde::de::value::{Error, StrDeserializer};
use service::class::Class;
use service::policy::Feature;
use service::spec::Route;

/// Each route is a map, or a string as on the command line.
pub(super) fn read(path: &str, node: &Node, defined: &Defined, report: &mut Report) -> Vec<Route> {
    let mut routes = Vec::new();
    for item in report.items(path, node) {
        routes.extend(match item.value {
            Value::Map(_) => Some(long_route(path, item, report)),
            _ => report.parsed(path, item, str::parse),
        });
    }
    for secret in routes.iter_mut().flat_map(|route| &mut route.certificate) {
        if let Some(of_file) = defined.secrets.get(secret) {
            secret.clone_from(of_file);
        }
    }
    routes
}

fn long_route(path: &str, node: &Node, report: &mut Report) -> Route {
    if field(node, "host").is_none() || field(node, "target").is_none() {
        report.error(node.line, path, "`host` and `target` are required");
    }
    let mut route: Route = "*=80".parse().expect("a valid route");
    for (key, node, path) in report.fields(path, node) {
        match key.name.as_str() {
            "host" => route.host = report.text(&path, node),
            "path" => route.path = report.text(&path, node),
            "port" => route.port = report.number(&path, node).unwrap_or(route.port),
            "target" => route.target = report.number(&path, node).unwrap_or(route.target),
            "certificate" => route.certificate = Some(report.text(&path, node)),
            "class" => route.class = report.parsed(&path, node, class),
            "feature" => {
                let name = report.text(&path, node);
                route.feature = Some(Feature {
                    name,
                    category: None,
                });
            }
            // Never ignored: a misspelt `certificate` would give a route without TLS.
            _ => {
                let why =
                    "unknown key: use host, path, port, target, certificate, class or feature";
                report.error(key.line, &path, why);
            }
        }
    }
    route
}

fn class(text: &str) -> Result<Class, String> {
    Class::deserialize(StrDeserializer::<Error>::new(text)).map_err(|error| error.to_string())
}
