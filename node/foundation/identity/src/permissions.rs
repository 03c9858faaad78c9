//! What a person or program may do. Pure.
//!
//! A **grant** is a short text, for people as for the log:
//!
//! ```text
//! operate                        every service, key, topic, ... and the cluster itself
//! operate:stack/shop             all that the stack `shop` owns
//! operate:service/web-           services whose names start with `web-`
//! exec:stack/shop                a limit can name a stack: see `stack_scope`
//! read:key/                      all keys
//! write:topic/logs-              append records to these topics, and nothing else
//! host-paths:/srv/data           tasks may use this directory of their worker, and what is below
//! ```
//!
//! A role includes the ones before it: `read`, `operate`, `admin`. No role includes a
//! [`Permission`], because each of these gives control of machines or of other people's data.

use crate::stack_scope::{self, covers};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use strum::{Display, EnumIter, EnumString, IntoEnumIterator, VariantNames};

/// Maximum number of grants of one person or API key.
pub const GRANTS_MAX: usize = 100;
/// Maximum length of a grant, bytes.
pub const GRANT_BYTES_MAX: usize = 1024;
/// The name of a stack is a DNS label.
const STACK_NAME_BYTES_MAX: usize = 63;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Display, EnumString, VariantNames)]
#[strum(serialize_all = "lowercase")]
pub enum Role {
    /// See everything but the values of secrets.
    Read,
    /// Change data and the daily state of things: write keys, scale and restart services.
    Operate,
    /// Create and delete services and topics, change members, settings and people's permissions.
    Admin,
}

/// A kind of objects that have names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Display, EnumString, VariantNames)]
#[strum(serialize_all = "lowercase")]
pub enum Kind {
    Key,
    Service,
    Secret,
    Topic,
    /// Consumer group.
    Group,
    /// Transactional id of a Kafka producer.
    Transaction,
    Volume,
    Network,
}

impl Kind {
    const OF_STACKS: [Kind; 4] = [Kind::Service, Kind::Secret, Kind::Volume, Kind::Network];

    pub fn can_belong_to_stack(self) -> bool {
        Self::OF_STACKS.contains(&self)
    }
}

/// An object with its owner, for [`Grants::migrated`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OwnedObject {
    pub kind: Kind,
    pub stack: Option<String>,
    pub name: String,
}

/// A permission that no role includes.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Display, EnumIter, EnumString, VariantNames,
)]
#[strum(serialize_all = "kebab-case")]
pub enum Permission {
    /// Run commands directly on workers, or containers that can take control of them.
    /// Limited by the service's name.
    HostCommands,
    /// Give tasks access to paths of their worker. Limited by path.
    HostPaths,
    /// Read the values of secrets, also by naming them in a service. Limited by the secret's name.
    SecretValues,
    /// Remove nodes that may still run tasks.
    ForcedRemoval,
    /// Create join tokens, and API keys and certificates for others. A join token for managers
    /// gives everything.
    Tokens,
    /// Read all keys, services and values of secrets, as a standby site does.
    Replicate,
    /// Run programs in the tasks of a service. Limited by the service's name.
    Exec,
}

impl Permission {
    /// The kind of the objects whose names limit it.
    fn kind(self) -> Option<Kind> {
        match self {
            Permission::HostCommands | Permission::Exec => Some(Kind::Service),
            Permission::SecretValues => Some(Kind::Secret),
            _ => None,
        }
    }
}

/// The object of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Object<'a> {
    /// The cluster, its nodes and settings.
    Cluster,
    /// One object, or all objects of a kind whose names start with this.
    Named(Kind, &'a [u8]),
}

/// What a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needed<'a> {
    Role(Role, Object<'a>),
    /// To append records to this topic. `operate` for it is sufficient, too.
    Write(&'a [u8]),
    /// The permission for this service, path or secret; empty if the permission has no limits.
    Permission(Permission, &'a [u8]),
}

/// One permission.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Grant {
    /// The role for everything.
    Role(Role),
    /// The role for the objects of a kind whose names start with a prefix.
    Scoped(Role, Kind, String),
    /// The role for all that a stack owns. `operate` includes the use of its secrets. The data of
    /// its built-in services belongs to it, too.
    Stack(Role, String),
    /// Appending records to the topics whose names start with a prefix.
    Write(String),
    /// A permission, limited to names with this prefix, or to what is below this path.
    Permission(Permission, String),
}

/// All permissions of a person or program.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Grants {
    known: BTreeSet<Grant>,
    /// Grants of a newer version. They permit nothing here, and are kept.
    unknown: BTreeSet<String>,
}

/// A request is refused because its caller lacks a permission.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("permission denied: this request requires the permission `{missing}`")]
pub struct MissingPermission {
    /// The smallest grant that would permit the request.
    pub missing: Grant,
}

/// A text that is not a grant.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidGrant(String);

/// The longest prefix that all keys from `from` up to, but not including, `to` have in common. A
/// request for the range needs a role for this prefix. Without `to`, the range has no end.
pub fn prefix_of_range<'a>(from: &'a [u8], to: Option<&[u8]>) -> &'a [u8] {
    let Some(to) = to else { return b"" };
    let same = from.iter().zip(to).take_while(|(a, b)| a == b).count();
    let mut length = same;
    // `to` may be the first key after a prefix: [web-1, web.) has the prefix `web-`.
    if let (Some(last), [end]) = (from.get(same), &to[same..])
        && last.checked_add(1) == Some(*end)
    {
        length += 1;
        length += from[length..]
            .iter()
            .take_while(|byte| **byte == 0xff)
            .count();
    }
    &from[..length]
}

/// As [`prefix_of_range`], for the ranges of the key-value store: an empty `end` means the single
/// key `from`, a zero byte no end.
pub fn prefix_of_keys<'a>(from: &'a [u8], end: &[u8]) -> &'a [u8] {
    match end {
        [] => from,
        [0] => b"",
        end => prefix_of_range(from, Some(end)),
    }
}

/// The service name whose permission stands for that of `network` at feature level 1.
fn network_as_service(network: &str) -> String {
    network.to_ascii_lowercase().replace(['_', '.'], "-")
}

impl Grant {
    /// Whether it is about a stack or a network, and not only about names.
    fn needs_owners(&self) -> bool {
        matches!(self, Grant::Stack(..) | Grant::Scoped(_, Kind::Network, _))
            || self
                .limit()
                .is_some_and(|(_, limit)| stack_scope::split(limit).is_some())
    }

    /// Its kind and limit, if a stack can own such objects.
    fn limit(&self) -> Option<(Kind, &str)> {
        match self {
            Grant::Scoped(_, kind, limit) if kind.can_belong_to_stack() => Some((*kind, limit)),
            Grant::Permission(permission, limit) => Some((permission.kind()?, limit)),
            _ => None,
        }
    }

    /// The same grant for objects of `stack`.
    fn in_stack(&self, stack: &str) -> Grant {
        let mut grant = self.clone();
        if let Grant::Scoped(_, _, limit) | Grant::Permission(_, limit) = &mut grant {
            *limit = stack_scope::qualified(Some(stack), limit);
        }
        grant
    }

    /// Grants that together permit the same, and each stand for one [`Needed`].
    fn parts(&self) -> Vec<Grant> {
        if let Grant::Stack(role, stack) = self {
            let roles = Kind::OF_STACKS.map(|kind| Grant::Scoped(*role, kind, String::new()));
            let values = (*role >= Role::Operate)
                .then(|| Grant::Permission(Permission::SecretValues, String::new()));
            return roles
                .iter()
                .chain(&values)
                .map(|part| part.in_stack(stack))
                .chain(builtin_data(*role, stack))
                .collect();
        }
        let plain = self
            .limit()
            .filter(|(_, limit)| stack_scope::split(limit).is_none());
        let implied = plain.and_then(|(_, limit)| stack_scope::named_by(limit));
        let implied = implied.map(|stack| self.in_stack(stack));
        [self.clone()].into_iter().chain(implied).collect()
    }

    fn permits(&self, needed: &Needed<'_>) -> bool {
        match (self, needed) {
            (Grant::Role(role), Needed::Role(least, _)) => role >= least,
            (Grant::Scoped(role, kind, prefix), Needed::Role(least, Object::Named(of, name))) => {
                role >= least && kind == of && covers(*kind, prefix, name)
            }
            (Grant::Stack(..), _) => self.parts().iter().any(|part| part.permits(needed)),
            (Grant::Write(prefix), Needed::Write(name)) => name.starts_with(prefix.as_bytes()),
            (_, Needed::Write(name)) => self.permits(&Needed::Role(
                Role::Operate,
                Object::Named(Kind::Topic, name),
            )),
            (
                Grant::Permission(Permission::HostPaths, top),
                Needed::Permission(Permission::HostPaths, path),
            ) => is_below(path, top.as_bytes()),
            (Grant::Permission(permission, prefix), Needed::Permission(wanted, name)) => {
                permission == wanted
                    && permission
                        .kind()
                        .is_none_or(|kind| covers(kind, prefix, name))
            }
            _ => false,
        }
    }

    fn smallest_for(needed: &Needed<'_>) -> Self {
        match *needed {
            Needed::Role(role, Object::Cluster) => Grant::Role(role),
            Needed::Role(role, Object::Named(kind, name)) => {
                Grant::Scoped(role, kind, text_prefix(name))
            }
            Needed::Write(name) => Grant::Write(text_prefix(name)),
            Needed::Permission(Permission::HostPaths, path) if !is_plain_path(path) => {
                Grant::Permission(Permission::HostPaths, String::new())
            }
            Needed::Permission(Permission::HostPaths, path) => {
                let mut text = text_prefix(path);
                if text.len() < path.len() {
                    // A part of a name permits nothing: the directory above does.
                    text.truncate(text.rfind('/').map_or(0, |at| at + 1));
                }
                Grant::Permission(Permission::HostPaths, text)
            }
            Needed::Permission(permission, name) => {
                Grant::Permission(permission, text_prefix(name))
            }
        }
    }

    /// What a caller needs to give one of [`Grant::parts`] to somebody else.
    fn as_needed(&self) -> Needed<'_> {
        match self {
            Grant::Role(role) | Grant::Stack(role, _) => Needed::Role(*role, Object::Cluster),
            Grant::Scoped(role, kind, prefix) => {
                Needed::Role(*role, Object::Named(*kind, prefix.as_bytes()))
            }
            Grant::Write(prefix) => Needed::Write(prefix.as_bytes()),
            Grant::Permission(permission, prefix) => {
                Needed::Permission(*permission, prefix.as_bytes())
            }
        }
    }
}

/// The role for the keys, topics, groups and transactions of a stack's built-in services.
fn builtin_data(role: Role, stack: &str) -> [Grant; 4] {
    let of_kafka = |kind| Grant::Scoped(role, kind, format!("_stack.{stack}."));
    [
        Grant::Scoped(role, Kind::Key, format!("_stack/{stack}/")),
        of_kafka(Kind::Topic),
        of_kafka(Kind::Group),
        of_kafka(Kind::Transaction),
    ]
}

/// Whether `path` is `top` or below it. `/srv` does not include `/srv2`. The caller resolves
/// symbolic links.
fn is_below(path: &[u8], top: &[u8]) -> bool {
    if top.is_empty() {
        return true;
    }
    let top = top.strip_suffix(b"/").unwrap_or(top);
    let rest = path.strip_prefix(top).filter(|_| is_plain_path(path));
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(b"/"))
}

/// Whether a path is absolute and never goes up.
fn is_plain_path(path: &[u8]) -> bool {
    path.starts_with(b"/") && !path.split(|byte| *byte == b'/').any(|part| part == b"..")
}

/// The longest part of `name` that is valid text. A grant for it also permits `name`.
fn text_prefix(name: &[u8]) -> String {
    let text = name.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    let mut length = text.len().min(GRANT_BYTES_MAX / 2);
    while !text.is_char_boundary(length) {
        length -= 1;
    }
    text[..length].to_owned()
}

impl Grants {
    /// Everything, for the first administrator of a cluster.
    pub fn all() -> Self {
        let permissions =
            Permission::iter().map(|permission| Grant::Permission(permission, String::new()));
        permissions.chain([Grant::Role(Role::Admin)]).collect()
    }

    /// Checks whether they permit what is needed. The refusal names the missing permission.
    pub fn check(&self, needed: &Needed<'_>) -> Result<(), MissingPermission> {
        if !self.known.iter().any(|grant| grant.permits(needed)) {
            return Err(MissingPermission {
                missing: Grant::smallest_for(needed),
            });
        }
        Ok(())
    }

    /// Whether they give the role for at least one object of a kind.
    pub fn has_role_for_some(&self, least: Role, kind: Kind) -> bool {
        self.known.iter().any(|grant| match grant {
            Grant::Role(role) => *role >= least,
            Grant::Scoped(role, of, _) => *role >= least && *of == kind,
            _ => false,
        })
    }

    /// Whether they give the role for objects of a kind in a stack that they name explicitly.
    pub fn has_role_in_some_stack(&self, least: Role, kind: Kind) -> bool {
        self.known.iter().any(|grant| match grant {
            Grant::Stack(role, _) => *role >= least,
            Grant::Scoped(role, of, _) => *role >= least && *of == kind && grant.needs_owners(),
            _ => false,
        })
    }

    /// Whether they would give the role for a new object with this name, in some stack or in none.
    pub fn permits_new_name(&self, role: Role, kind: Kind, name: &str) -> bool {
        let ends = name
            .match_indices('-')
            .take_while(|(end, _)| *end <= STACK_NAME_BYTES_MAX);
        ends.map(|(end, _)| Some(&name[..end]))
            .chain([None])
            .any(|stack| {
                let name = stack_scope::qualified(stack, name);
                self.check(&Needed::Role(role, Object::Named(kind, name.as_bytes())))
                    .is_ok()
            })
    }

    /// Grants of feature level 1, with explicit ones for the stacks and networks among `objects`
    /// that their prefixes included. A prefix that names a stack does not get other stacks.
    pub fn migrated(&self, objects: &BTreeSet<OwnedObject>) -> Grants {
        let stacks =
            BTreeSet::from_iter(objects.iter().filter_map(|object| object.stack.as_deref()));
        let mut migrated = self.clone();
        for grant in &self.known {
            let Some((kind, prefix)) = grant.limit().filter(|(_, prefix)| !prefix.is_empty())
            else {
                continue;
            };
            let names_stack =
                stack_scope::named_by(prefix).is_some_and(|name| stacks.contains(name));
            for object in objects
                .iter()
                .filter(|object| !names_stack || object.stack.is_none())
            {
                if object.kind == Kind::Network {
                    let service = network_as_service(&object.name);
                    if grant.permits(&Needed::Role(
                        Role::Operate,
                        Object::Named(Kind::Service, service.as_bytes()),
                    )) {
                        migrated.known.insert(Grant::Scoped(
                            Role::Operate,
                            Kind::Network,
                            object.name.clone(),
                        ));
                    }
                } else if object.kind == kind && object.name.starts_with(prefix) {
                    migrated
                        .known
                        .extend(object.stack.iter().map(|stack| grant.in_stack(stack)));
                }
            }
        }
        migrated
    }

    /// Checks whether the owner of these grants may give `others` to somebody: nobody can give more
    /// than they have.
    pub fn check_includes(&self, others: &Grants) -> Result<(), MissingPermission> {
        let mut others = others.known.iter().flat_map(Grant::parts);
        others.try_for_each(|grant| self.check(&grant.as_needed()))
    }

    /// The grants that this version knows.
    pub fn iter(&self) -> impl Iterator<Item = &Grant> {
        self.known.iter()
    }

    /// Parses what people wrote. Stored grants are read by [`Deserialize`] instead, which keeps
    /// those of newer versions.
    pub fn parse<'a>(texts: impl IntoIterator<Item = &'a str>) -> Result<Self, InvalidGrant> {
        let known: BTreeSet<Grant> = texts
            .into_iter()
            .map(str::parse)
            .collect::<Result<_, _>>()?;
        if known.len() > GRANTS_MAX {
            return Err(InvalidGrant(format!("more than {GRANTS_MAX} grants")));
        }
        Ok(known.into_iter().collect())
    }
}

impl FromIterator<Grant> for Grants {
    fn from_iter<I: IntoIterator<Item = Grant>>(grants: I) -> Self {
        Grants {
            known: grants.into_iter().collect(),
            unknown: BTreeSet::new(),
        }
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Grant::Role(role) => write!(out, "{role}"),
            Grant::Scoped(role, kind, prefix) => write!(out, "{role}:{kind}/{prefix}"),
            Grant::Stack(role, stack) => write!(out, "{role}:stack/{stack}"),
            Grant::Write(prefix) => write!(out, "write:topic/{prefix}"),
            Grant::Permission(permission, prefix) if prefix.is_empty() => {
                write!(out, "{permission}")
            }
            Grant::Permission(permission, prefix) => write!(out, "{permission}:{prefix}"),
        }
    }
}

impl FromStr for Grant {
    type Err = InvalidGrant;

    fn from_str(text: &str) -> Result<Self, InvalidGrant> {
        if text.len() > GRANT_BYTES_MAX {
            return Err(InvalidGrant("the permission is too long".to_owned()));
        }
        let (name, limit) = match text.split_once(':') {
            Some((name, limit)) => (name, Some(limit)),
            None => (text, None),
        };
        if name == "write" {
            return match limit.and_then(|limit| limit.strip_prefix("topic/")) {
                Some(prefix) => Ok(Grant::Write(prefix.to_owned())),
                None => Err(InvalidGrant(format!(
                    "{text:?} is not a permission; use `write:topic/PREFIX`, or the role `operate`"
                ))),
            };
        }
        if let Ok(role) = name.parse() {
            let Some(limit) = limit else {
                return Ok(Grant::Role(role));
            };
            if let Some(stack) = limit.strip_prefix("stack/") {
                let is_plain = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
                if stack.is_empty() || stack.ends_with('-') || !stack.bytes().all(is_plain) {
                    return Err(InvalidGrant(format!(
                        "{text:?}: write the full name of one stack, such as `{name}:stack/shop`"
                    )));
                }
                return Ok(Grant::Stack(role, stack.to_owned()));
            }
            let scope = limit.split_once('/');
            let scope = scope.and_then(|(kind, prefix)| Some((kind.parse().ok()?, prefix)));
            let (kind, prefix) = scope.ok_or_else(|| unknown_kind(text, name))?;
            return Ok(Grant::Scoped(role, kind, prefix.to_owned()));
        }
        let permission: Permission = name.parse().map_err(|_| unknown_name(text))?;
        let has_limits = !matches!(
            permission,
            Permission::ForcedRemoval | Permission::Tokens | Permission::Replicate
        );
        match limit {
            None => Ok(Grant::Permission(permission, String::new())),
            Some(_) if !has_limits => {
                Err(InvalidGrant(format!("{name} cannot be scoped: {text:?}")))
            }
            Some("") => Err(InvalidGrant(format!(
                "{text:?}: write `{name}` for unrestricted access"
            ))),
            Some(top) if permission == Permission::HostPaths && !is_plain_path(top.as_bytes()) => {
                Err(InvalidGrant(format!(
                    "{text:?}: the path must be absolute, without `..`"
                )))
            }
            Some(prefix) => Ok(Grant::Permission(permission, prefix.to_owned())),
        }
    }
}

fn unknown_kind(text: &str, role: &str) -> InvalidGrant {
    let kinds = Kind::VARIANTS.join(", ");
    InvalidGrant(format!(
        "{text:?}: write `{role}:stack/NAME` or `{role}:KIND/PREFIX`, where KIND is one of {kinds}"
    ))
}

fn unknown_name(text: &str) -> InvalidGrant {
    let roles = Role::VARIANTS.join(", ");
    let permissions = Permission::VARIANTS.join(", ");
    InvalidGrant(format!(
        "{text:?} is not a permission; roles are {roles}, other permissions are {permissions}"
    ))
}

/// A list of texts.
impl Serialize for Grants {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let known = self.known.iter().map(ToString::to_string);
        to.collect_seq(known.chain(self.unknown.iter().cloned()))
    }
}

impl<'de> Deserialize<'de> for Grants {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let mut grants = Grants::default();
        for text in Vec::<String>::deserialize(from)? {
            match text.parse() {
                Ok(grant) => grants.known.insert(grant),
                Err(_) => grants.unknown.insert(text),
            };
        }
        Ok(grants)
    }
}

#[cfg(test)]
#[path = "permissions_tests.rs"]
mod tests;
