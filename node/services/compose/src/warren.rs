//! The service files of Warren. They are our YAML with three other keys: `health_check`,
//! `resources.cpu_limit` and `resources.memory_limit`.

use crate::SpecInFile;
use crate::yaml::{self, Node, ParseError, error};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use service::spec::{Health, HealthCheck, Spec};
use service::units;

/// Reads a specification that may have these keys.
pub(crate) fn read(mut root: Node) -> Result<Spec, ParseError> {
    if let Some(line) = root.tagged_line() {
        return Err(error(line, "only a Compose file can have this tag"));
    }
    let health = take(&mut root, "health_check", "health")?;
    let (cpu, memory) = match root.field_mut("resources") {
        Some(resources) => (
            take(resources, "cpu_limit", "limits")?,
            take(resources, "memory_limit", "limits")?,
        ),
        None => (None, None),
    };
    let SpecInFile(mut spec) = yaml::read(&root)?;
    if let Some(node) = cpu {
        spec.resources.limits.cpu_milli = parsed(&node, units::cpu)?;
    }
    if let Some(node) = memory {
        spec.resources.limits.memory_bytes = parsed(&node, units::bytes)?;
    }
    if let Some(node) = health {
        let converted = yaml::read::<WarrenHealth>(&node)?.convert();
        spec.health = Some(converted.map_err(|message| error(node.line, message))?);
    }
    Ok(spec)
}

/// Removes the key `name` from a map. It must not also have `ours`, which means the same.
fn take(map: &mut Node, name: &str, ours: &str) -> Result<Option<Node>, ParseError> {
    match map.remove(name) {
        Some(node) if map.field_mut(ours).is_some() => {
            let message = format!("use either `{name}` or `{ours}`");
            Err(error(node.line, message))
        }
        taken => Ok(taken),
    }
}

fn parsed(node: &Node, parse: fn(&str) -> Result<u64, String>) -> Result<u64, ParseError> {
    parse(&yaml::read::<String>(node)?).map_err(|message| error(node.line, message))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WarrenHealth {
    #[serde(rename = "type")]
    kind: String,
    /// `http://localhost:PORT/PATH`, or `localhost:PORT` for TCP.
    endpoint: Option<String>,
    command: Option<Vec<String>>,
    interval: Option<Millis>,
    timeout: Option<Millis>,
    retries: Option<u32>,
}

/// A duration that is written with its unit.
struct Millis(u64);

impl<'de> Deserialize<'de> for Millis {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let parsed = units::time_ms(&String::deserialize(from)?);
        parsed.map(Millis).map_err(D::Error::custom)
    }
}

impl WarrenHealth {
    fn convert(self) -> Result<Health, String> {
        let check = match (self.kind.as_str(), self.endpoint, self.command) {
            ("http", Some(endpoint), None) => http_check(&endpoint).ok_or_else(|| {
                format!("invalid endpoint \"{endpoint}\": write http://localhost:PORT/PATH")
            })?,
            ("tcp", Some(endpoint), None) => HealthCheck::Tcp {
                port: local_port(&endpoint).ok_or_else(|| {
                    format!("invalid endpoint \"{endpoint}\": write localhost:PORT")
                })?,
            },
            ("exec", None, Some(command)) => HealthCheck::Exec { command },
            _ => {
                let message = "`health_check` needs the type `http` or `tcp` with `endpoint`, or `exec` with `command`";
                return Err(message.to_owned());
            }
        };
        let defaults = Health::new(check);
        Ok(Health {
            interval_ms: self.interval.map_or(defaults.interval_ms, |ms| ms.0),
            timeout_ms: self.timeout.map_or(defaults.timeout_ms, |ms| ms.0),
            retries: self.retries.unwrap_or(defaults.retries),
            ..defaults
        })
    }
}

fn http_check(endpoint: &str) -> Option<HealthCheck> {
    let rest = endpoint.strip_prefix("http://")?;
    let (address, path) = rest.split_once('/').unwrap_or((rest, ""));
    let port = (if address.contains(':') {
        local_port(address)
    } else {
        local_port(&format!("{address}:80"))
    })?;
    let path = format!("/{path}");
    Some(HealthCheck::Http { port, path })
}

/// The port of `HOST:PORT`. None for another host: a check always goes to the task itself.
fn local_port(address: &str) -> Option<u16> {
    let (host, port) = address.rsplit_once(':')?;
    let is_local = ["", "localhost", "127.0.0.1"].contains(&host);
    port.parse().ok().filter(|_| is_local)
}

#[cfg(test)]
mod tests {
    use crate::tests::read;

    const WARREN: &str = "\
name: shop
image: registry.example.com/shop:1
replicas: 3
mode: replicated
resources:
  cpu_limit: 1.5
  memory_limit: 512Mi
health_check:
  type: http
  endpoint: http://localhost:8080/health
  interval: 7s
  timeout: 4s
  retries: 2
";

    #[test]
    fn a_file_of_warren_is_the_same_as_ours() {
        let ours = "\
name = 'shop'
image = 'registry.example.com/shop:1'
replicas = 3
resources.limits = { cpu_milli = 1500, memory_bytes = 536870912 }
[health]
check.http = { port = 8080, path = '/health' }
interval_ms = 7000
timeout_ms = 4000
retries = 2
";
        let ours = read("a.toml", ours, false).unwrap();
        assert_eq!(read("a.yaml", WARREN, false), Ok(ours));
    }

    #[test]
    fn errors_have_their_line() {
        for (old, new, expected) in [
            ("512Mi", "much", "line 7: \"much\" is not a size"),
            ("7s", "7", "line 11: \"7\" is not a duration"),
            ("localhost", "db", "line 9: invalid endpoint"),
            ("type: http", "type: tcp", "line 9: invalid endpoint"),
            ("type: http", "type: grpc", "line 9: `health_check` needs"),
            ("retries", "tries", "line 13: unknown field"),
            ("mode: replicated", "health: {}", "line 9: use either"),
        ] {
            let faults = read("a.yaml", &WARREN.replace(old, new), false).unwrap_err();
            assert!(faults[0].contains(expected), "{new}: {faults:?}");
        }
    }
}
