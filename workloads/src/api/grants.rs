//! What grants permit, as the table in `docs/reference/api.md` says.

use super::history::{items, plain};
use super::values::{KEY_PREFIXES, NAMES, PATHS, STACKS};
use rand::RngExt;
use serde_json::Value;

const ROLES: [&str; 3] = ["read", "operate", "admin"];
const STACK_KINDS: [&str; 4] = ["service", "secret", "volume", "network"];
/// The permissions that no role includes, with the kind of object that limits them.
const EXTRAS: [(&str, &str); 7] = [
    ("host-commands", "service"),
    ("exec", "service"),
    ("secret-values", "secret"),
    ("host-paths", "path"),
    ("forced-removal", ""),
    ("tokens", ""),
    ("replicate", ""),
];
const LIMITS: [&str; 8] = [
    "",
    "api",
    "api-a-",
    "api-a-b-",
    "api-a-1",
    "api-a-b-1",
    "stack/api-a",
    "stack/api-a/api-a-0",
];

#[derive(Clone, Default)]
pub(super) struct Grants(pub Vec<String>);

impl Grants {
    pub(super) fn all() -> Self {
        Grants(
            EXTRAS
                .iter()
                .map(|extra| extra.0)
                .chain(["admin"])
                .map(str::to_owned)
                .collect(),
        )
    }

    pub(super) fn of(key: &Value) -> Self {
        Grants(items(&key["grants"]).iter().map(plain).collect())
    }

    pub(super) fn draw(rng: &mut impl RngExt) -> Self {
        let mut pick = |choices: &[&'static str]| choices[rng.random_range(0..choices.len())];
        let roles = ["read", "operate", "operate", "admin"];
        let mut grants = Vec::new();
        match pick(&["cluster", "keys", "stack", "stack", "kinds", "kinds"]) {
            "cluster" => grants.push(pick(&ROLES).to_owned()),
            "keys" => grants.extend(["admin", "tokens"].map(str::to_owned)),
            "stack" => grants.push(format!("{}:stack/{}", pick(&roles), pick(&STACKS))),
            _ => {
                grants.push(format!("{}:key/{}", pick(&roles), pick(&KEY_PREFIXES)));
                grants.push(format!("write:topic/{}", pick(&LIMITS[2..6])));
                for kind in STACK_KINDS.iter().chain(&["topic", "group"]) {
                    grants.push(format!("{}:{kind}/{}", pick(&roles), pick(&LIMITS)));
                }
            }
        }
        for (extra, kind) in EXTRAS {
            let limit = match kind {
                "" => "",
                "path" => pick(&PATHS),
                _ => pick(&LIMITS),
            };
            if pick(&["with", "without"]) == "with" {
                grants.push(format!("{extra}:{limit}").trim_end_matches(':').to_owned());
            }
        }
        Grants(grants)
    }

    /// Whether they give a role or an extra permission for an object, which `stack` owns.
    pub(super) fn has(&self, wanted: &str, kind: &str, stack: Option<&str>, name: &str) -> bool {
        self.0.iter().any(|grant| {
            let Some((word, limit)) = grant.split_once(':') else {
                return includes(grant, wanted);
            };
            if EXTRAS.iter().any(|extra| extra.0 == word) {
                return word == wanted && covers(limit, kind, stack, name);
            }
            match limit.split_once('/').unwrap_or_default() {
                ("stack", own) if wanted == "secret-values" => {
                    stack == Some(own) && includes(word, "operate")
                }
                ("stack", own) => stack == Some(own) && includes(word, wanted),
                (of, limit) => {
                    of == kind && includes(word, wanted) && covers(limit, kind, stack, name)
                }
            }
        })
    }

    pub(super) fn has_everywhere(&self, wanted: &str) -> bool {
        self.0.iter().any(|grant| includes(grant, wanted))
    }

    pub(super) fn has_all(&self) -> bool {
        self.has_everywhere("admin") && EXTRAS.iter().all(|extra| self.has_everywhere(extra.0))
    }

    /// Whether they permit something that those of an admin do not. It tries all objects.
    pub(super) fn exceed(&self, admin: &Grants) -> bool {
        let paths = PATHS.map(|path| (path, None));
        let mut objects = NAMES.iter().chain(&paths).chain(&[("", None)]);
        objects.any(|(name, stack)| {
            EXTRAS.iter().any(|(extra, kind)| {
                self.has(extra, kind, *stack, name) && !admin.has(extra, kind, *stack, name)
            })
        })
    }
}

pub(super) fn can_belong_to_stack(kind: &str) -> bool {
    STACK_KINDS.contains(&kind)
}

fn includes(given: &str, wanted: &str) -> bool {
    given == wanted
        || matches!(
            (given, wanted),
            ("admin" | "operate", "operate" | "write" | "read")
        )
}

fn covers(limit: &str, kind: &str, stack: Option<&str>, name: &str) -> bool {
    match (limit.strip_prefix("stack/"), stack) {
        _ if kind == "path" => std::path::Path::new(name).starts_with(limit),
        (Some(rest), _) => {
            let (own, prefix) = rest.split_once('/').unwrap_or((rest, ""));
            stack == Some(own) && name.starts_with(prefix)
        }
        // A name prefix does not reach into stacks, with two exceptions.
        (None, Some(stack)) if !limit.is_empty() => {
            limit == format!("{stack}-") && name.starts_with(limit)
                || kind != "service" && limit == name
        }
        (None, _) => name.starts_with(limit),
    }
}
