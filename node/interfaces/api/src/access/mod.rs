//! Decides whether a caller may do what a request asks for. No other code decides this.
//!
//! The list of operations has the role that each one needs, the kind of the objects for which it is
//! needed, and the permissions that no role includes. Here these are checked for a request.
//!
//! [`caller`] finds out who sends it. Keys and the auth mode are those of the state that this node
//! has applied:
//!
//! - After a start, requests wait until this node has loaded its state.
//! - Before a change, a leader must have confirmed within the last second that the state is
//!   current. So a manager that was stopped or paused while a key was revoked does not accept it
//!   for a change.
//! - Reads are only checked against the applied state, so that they work without a leader. But a
//!   read may wait until this node has caught up. So a result is withheld if the permissions have
//!   changed since the request was checked.
//! - Streams check the permissions again before each event.
//! - A key that this node does not know may be new: it is refused only after a confirmed read.

pub(crate) mod api_keys;
pub(crate) mod audit;
pub(crate) mod caller;
pub(crate) mod credentials;
pub(crate) mod exposure;
pub(crate) mod joining;
pub(crate) mod reserved_ports;
pub(crate) mod stacks;
pub(crate) mod tokens;

#[cfg(test)]
mod audit_tests;
#[cfg(test)]
mod credential_tests;
#[cfg(test)]
pub(crate) mod http_tests;
#[cfg(test)]
mod stacks_tests;

use crate::access::caller::{Caller, Credential, identify};
use crate::access::stacks::StackAccess;
use crate::keys::key_range;
use crate::keys::txn::txn_command;
use crate::server::request::ApiRequest;
use crate::workers::access as worker_access;
use access::{AuthMode, TokenRole};
use api_types::changes::{Change, ChangesRequest};
use api_types::operation::ExtraPermission;
use api_types::operations::Id;
use api_types::params::{
    CONSISTENCY, FORCE, GROUP, KEY, NAME_PREFIX, OF_SERVICE, Param, SECRET, SERVICE, TASK,
    TO_VERSION, TOPIC, WATCHED_KEY,
};
use api_types::stacks::NewSecret;
use api_types::streams::ResetRequest;
use api_types::tokens::TokenRequest;
use api_types::txn::TxnRequest;
use api_types::{Role, Route};
use base::error::{Code, Error};
use base::types::Consistency;
use bytes::Bytes;
use fleet::Fleet;
use fleet::stack::Submission;
use http::Method;
use identity::permissions::{self, Kind, Object, Permission, prefix_of_keys};
use identity::{Grants, MissingPermission, Needed};
use kv::Access;
pub(crate) use manager_api::CheckedState;
use manager_api::Handle;
use serde::Deserialize;
use service::Spec;
use state::ClusterState;

/// The name in the body of a request that creates something.
#[derive(Deserialize)]
struct Named {
    name: String,
}

/// What the caller of a permitted request may see besides its objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    Everything,
    /// Only the stacks and name prefixes of the caller's permissions.
    Limited,
}

/// Refuses a request whose caller lacks a permission. While auth is `warn`, only logs it.
pub(crate) async fn check(call: &ApiRequest) -> Result<Scope, Error> {
    if call.route.role == Role::Anyone {
        return Ok(Scope::Everything);
    }
    // Names and addresses of members are all that a starting node can tell, and what it waits for.
    if call.route.id == Id::ShowCluster && !call.api.handle.is_loaded() {
        return Ok(Scope::Everything);
    }
    wait_for_current_permissions(call).await?;
    let cluster = call.api.handle.cluster();
    match mode_for(call) {
        AuthMode::Off => Ok(Scope::Everything),
        AuthMode::Required => match authorize(&cluster, call) {
            // The object, or a secret that it uses, may be newer than this node's state.
            Err(_)
                if call.route.kind.is_some_and(Kind::can_belong_to_stack)
                    && identify(&cluster, call).is_ok_and(|caller| caller.is_known()) =>
            {
                let consistency = if call.route.has(&CONSISTENCY.info) {
                    call.consistency()?
                } else {
                    Consistency::Linearizable
                };
                let (newest, _) = call
                    .api
                    .handle
                    .read_cluster(consistency, call.timeout())
                    .await?;
                authorize(&newest, call)
            }
            // `check_caller` lets everybody pass while this node has not applied the mode.
            Err(_) => authorize(&*caller::deciding_fleet(call).await?, call),
            permitted => permitted,
        },
        AuthMode::Warn => {
            if let Err(error) = authorize(&cluster, call)
                && error.code != Code::NotFound
            {
                call.api.warn_unauthorized(call.route.name, &error);
            }
            Ok(Scope::Everything)
        }
    }
}

/// The auth mode that applies to the caller.
fn mode_for(call: &ApiRequest) -> AuthMode {
    let is_container = call.connected.connection.is_container();
    call.api.handle.auth_mode().for_caller(is_container)
}

/// See the comment of the module.
async fn wait_for_current_permissions(call: &ApiRequest) -> Result<(), Error> {
    let (api, timeout) = (&call.api, call.timeout());
    api.handle.wait_until_loaded(timeout).await?;
    // Some operations that write nothing to the log change a node, such as its restart.
    let changes = call.route.class.is_write() || call.route.method != Method::GET;
    if changes {
        api.handle.confirm_permissions(timeout).await
    } else {
        Ok(())
    }
}

/// Checks the permissions for a stream again.
pub(crate) fn check_again(call: &ApiRequest) -> Result<(), Error> {
    let cluster = call.api.handle.cluster();
    match mode_for(call) {
        AuthMode::Off | AuthMode::Warn => Ok(()),
        AuthMode::Required => authorize(&cluster, call).map(|_| ()),
    }
}

/// Refuses a caller without a valid key before the body of the request is read. The other
/// permissions may depend on the body. Returns the owner of the request, for its share of
/// connections and memory; none for a stranger.
pub(crate) async fn check_caller(call: &ApiRequest) -> Result<Option<String>, Error> {
    let handle = &call.api.handle;
    if call.route.role == Role::Anyone || call.route.id == Id::ShowCluster && !handle.is_loaded() {
        return Ok(None);
    }
    handle.wait_until_loaded(call.timeout()).await?;
    let Some(role) = role_of(call) else {
        return worker_access::check_caller(call);
    };
    let by_address = || Some(call.connected.connection.address_as_owner());
    let mut cluster = handle.cluster();
    let is_container = call.connected.connection.is_container();
    let is_required = |cluster: &ClusterState| {
        cluster.access.settings.mode.for_caller(is_container) == AuthMode::Required
    };
    if !is_required(&cluster) {
        return Ok(by_address());
    }
    if let Some(owner) = identify(&cluster, call)
        .ok()
        .and_then(|caller| caller.owner())
    {
        return Ok(Some(owner));
    }
    cluster = caller::deciding_fleet(call).await?;
    if !is_required(&cluster) {
        return Ok(by_address());
    }
    let caller = identify(&cluster, call)?;
    if !caller.is_known() {
        caller.check(&Needed::Role(role, Object::Cluster))?;
    }
    Ok(caller.owner())
}

/// The role that the operation needs; none for those without checks.
fn role_of(call: &ApiRequest) -> Option<permissions::Role> {
    match call.route.role {
        Role::Anyone | Role::Worker => None,
        Role::Read => Some(permissions::Role::Read),
        Role::Operate => Some(permissions::Role::Operate),
        Role::Admin => Some(permissions::Role::Admin),
    }
}

/// What the caller may give to others: everything until requests need permissions.
pub(crate) fn caller_grants(call: &ApiRequest) -> Result<Grants, Error> {
    let cluster = call.api.handle.cluster();
    match mode_for(call) {
        AuthMode::Off | AuthMode::Warn => Ok(Grants::all()),
        AuthMode::Required => Ok(identify(&cluster, call)?.grants.into_owned()),
    }
}

/// Since when the caller has had its permissions, in milliseconds since the Unix epoch. Zero for
/// one that has all permissions.
pub(crate) fn permitted_since_ms(call: &ApiRequest, cluster: &ClusterState) -> Result<u64, Error> {
    if caller_grants(call)?.check_includes(&Grants::all()).is_ok() {
        return Ok(0);
    }
    Ok(match identify(cluster, call)?.credential {
        Credential::ApiKey(key) | Credential::Derived { key, .. } => key.created_ms,
        _ => u64::MAX,
    })
}

/// The handle for the changes of a request: their events say who sent it.
pub(crate) fn handle_for(call: &ApiRequest) -> Handle {
    let handle = call.api.handle.for_user(&caller::user(call));
    let handle = handle.fenced_by(call.fence());
    if !call.route.kind.is_some_and(Kind::can_belong_to_stack) {
        return handle;
    }
    // A key that was revoked since the request was checked may claim nothing.
    handle.limited_to(&caller_grants(call).unwrap_or_default())
}

/// The error for a caller that lacks a permission.
pub(crate) fn forbidden(missing: &MissingPermission) -> Error {
    Error::new(Code::Forbidden, missing.to_string())
}

fn authorize(cluster: &ClusterState, call: &ApiRequest) -> Result<Scope, Error> {
    let caller = identify(cluster, call)?;
    call.user.get_or_init(|| caller.user());
    let Some(role) = role_of(call) else {
        return Ok(Scope::Everything);
    };
    if let Credential::JoinToken(token) = caller.credential {
        return joining::authorize(token, call).map(|()| Scope::Limited);
    }
    let scope = check_role(&cluster.fleet, call, &caller, role)?;
    check_extra_permission(cluster, call, &caller)?;
    if gives_lasting_access(call.route) && matches!(caller.credential, Credential::Derived { .. }) {
        let message = "a token or certificate cannot do this: the result would outlast it";
        return Err(Error::new(Code::Forbidden, message).hint("use the API key itself"));
    }
    Ok(scope)
}

/// Whether an operation creates a credential, or lets somebody in without one.
fn gives_lasting_access(route: &Route) -> bool {
    matches!(route.id, Id::CreateApiKey | Id::RotateApiKey)
        // The new one could be of a newer CA, and so survive `rotate-keys`.
        || matches!(route.id, Id::IssueSignedToken | Id::IssueCertificate)
        || matches!(
            route.extra_permission,
            Some(ExtraPermission::TokenOfBody | ExtraPermission::AllPermissions)
        )
}

fn check_role(
    fleet: &Fleet,
    call: &ApiRequest,
    caller: &Caller<'_>,
    role: permissions::Role,
) -> Result<Scope, Error> {
    let everything = Needed::Role(role, Object::Cluster);
    if caller.grants.check(&everything).is_ok() {
        return Ok(Scope::Everything);
    }
    if let Some(kind) = call.route.kind.filter(|kind| kind.can_belong_to_stack()) {
        StackAccess::new(fleet, caller).check_request(call, role, kind)?;
        return Ok(Scope::Limited);
    }
    match call.route.id {
        Id::Transact => check_transaction(call, caller)?,
        _ if call.route.extra_permission == Some(ExtraPermission::Replicate)
            && caller.is_known() => {}
        // Every key permits what clients need to find the leader.
        Id::ShowCluster | Id::Discover if caller.is_known() => {}
        // They give nothing that the caller does not have.
        Id::IssueSignedToken | Id::IssueCertificate if caller.is_known() => {}
        // A producer needs the partitions of its topic.
        Id::ProduceRecords | Id::ShowTopic
            if caller
                .grants
                .check(&Needed::Write(call.required(&TOPIC).as_bytes()))
                .is_ok() => {}
        // Whoever may write keys may also repeat writes safely.
        Id::OpenSession | Id::CloseSession if caller.may_write_keys() => {}
        // The handler of a revocation checks the keys of the lease.
        Id::GrantLease | Id::KeepLease | Id::RevokeLease if caller.may_write_keys() => {}
        _ => match object(call)? {
            Some((kind, name)) => caller.check(&Needed::Role(role, Object::Named(kind, &name)))?,
            None => caller.check(&everything)?,
        },
    }
    Ok(Scope::Limited)
}

/// The object of a request, or the prefix of the names of several; none for the cluster. The list
/// of operations has its kind, and parameters or the body have its name.
fn object(call: &ApiRequest) -> Result<Option<(Kind, Bytes)>, Error> {
    let Some(kind) = call.route.kind else {
        return Ok(None);
    };
    let name = match kind {
        Kind::Key => Some(keys(call)?),
        Kind::Topic => Some(Bytes::from(name(call, &TOPIC)?)),
        Kind::Group => Some(Bytes::from(name(call, &GROUP)?)),
        // Only the Kafka protocol has transactions, and `stacks` checks the others.
        Kind::Transaction | Kind::Service | Kind::Secret | Kind::Volume | Kind::Network => None,
    };
    Ok(name.map(|name| (kind, name)))
}

/// The name in the path, the prefix of a list, or the name in the body.
fn name(call: &ApiRequest, in_path: &Param<String>) -> Result<String, Error> {
    if call.route.has(&in_path.info) {
        return Ok(call.required(in_path));
    }
    if call.route.has(&NAME_PREFIX.info) {
        return Ok(call.get(&NAME_PREFIX).unwrap_or_default());
    }
    Ok(call.json::<Named>()?.name)
}

/// As [`name`]; for requests about tasks and events, the name of their service. None if they are
/// about those of all services.
fn service_name(fleet: &Fleet, call: &ApiRequest) -> Result<Option<String>, Error> {
    if call.route.has(&TASK.info) {
        let task = fleet.view.tasks.get(&call.required(&TASK));
        let service = task.and_then(|task| fleet.view.services.get(&task.service));
        return Ok(service.map(|service| service.current.spec.name.clone()));
    }
    if call.route.has(&OF_SERVICE.info) {
        // An id would name another service than the one with this name.
        let service = call.get(&OF_SERVICE);
        return Ok(service.filter(|name| name.parse::<u64>().is_err()));
    }
    name(call, &SERVICE).map(Some)
}

/// The key of a request, or the prefix of its keys.
fn keys(call: &ApiRequest) -> Result<Bytes, Error> {
    if call.route.has(&KEY.info) {
        return Ok(call.required(&KEY));
    }
    let watched = call.route.has(&WATCHED_KEY.info);
    match watched.then(|| call.get(&WATCHED_KEY)).flatten() {
        Some(key) => Ok(key),
        None => range_prefix(call),
    }
}

/// The prefix that all keys of the requested range have in common.
fn range_prefix(call: &ApiRequest) -> Result<Bytes, Error> {
    let range = key_range(call)?;
    Ok(range.map_or_else(Bytes::new, |(start, end)| common_prefix(&start, &end)))
}

/// As [`range_prefix`].
fn common_prefix(start: &Bytes, end: &[u8]) -> Bytes {
    start.slice_ref(prefix_of_keys(start, end))
}

fn check_transaction(call: &ApiRequest, caller: &Caller<'_>) -> Result<(), Error> {
    let check = |role, start: &Bytes, end: &[u8]| {
        let keys = common_prefix(start, end);
        caller.check(&Needed::Role(role, Object::Named(Kind::Key, &keys)))
    };
    let request: TxnRequest = call.json()?;
    let txn = txn_command(&request, &call.api.options.limits)?;
    if txn.success.is_empty() && txn.failure.is_empty() {
        return caller.check(&Needed::Role(permissions::Role::Operate, Object::Cluster));
    }
    txn.ranges()
        .try_for_each(|(access, key, end)| match access {
            Access::Read => check(permissions::Role::Read, key, end),
            Access::Write => check(permissions::Role::Operate, key, end),
        })
}

/// Checks what the operation needs besides its role.
fn check_extra_permission(
    cluster: &ClusterState,
    call: &ApiRequest,
    caller: &Caller<'_>,
) -> Result<(), Error> {
    let Some(permission) = call.route.extra_permission else {
        return Ok(());
    };
    let mut objects = StackAccess::new(&cluster.fleet, caller);
    let check_new_spec =
        |objects: &StackAccess<'_>, spec: &Spec| check_spec(call, cluster, objects, spec);
    match permission {
        ExtraPermission::Spec => check_new_spec(&objects, &call.json()?),
        ExtraPermission::SpecsOfChanges => {
            for change in call.json::<ChangesRequest>()?.changes {
                match change {
                    Change::CreateSecret { name, stack, .. } => objects.add_secret(name, stack),
                    Change::PutService { spec } => check_new_spec(&objects, &spec)?,
                    Change::RestartService { .. } | Change::RemoveService { .. } => {}
                }
            }
            Ok(())
        }
        // Only the plan tells which services change, so its handler calls `check_release`.
        ExtraPermission::SpecsOfRelease => Ok(()),
        ExtraPermission::PreviousSpec => {
            let service = cluster.fleet.service(&call.required(&SERVICE));
            let target = service.and_then(|service| match call.get(&TO_VERSION) {
                Some(version) => cluster.fleet.specs.get(&(service.id, version)),
                None => service.rollback_target().map(|target| &target.spec),
            });
            target.map_or(Ok(()), |spec| check_new_spec(&objects, spec))
        }
        ExtraPermission::Exec => {
            let fleet = &cluster.fleet;
            let spec = if call.route.has(&TASK.info) {
                let task = fleet.view.tasks.get(&call.required(&TASK));
                task.and_then(|task| fleet.specs.get(&(task.service, task.version)))
            } else {
                let service = fleet.service(&call.required(&SERVICE));
                service.map(|service| &service.current.spec)
            };
            // A task or service that this node does not know yet may be any.
            let Some(spec) = spec else {
                return check_all_permissions(caller);
            };
            objects.check_permission(Permission::Exec, spec)?;
            objects.check_spec(spec)
        }
        ExtraPermission::Consumers => objects.check_written_object(call),
        ExtraPermission::SecretValue => objects.check_secret_value(&call.required(&SECRET)),
        ExtraPermission::ForcedRemoval if !call.flag(&FORCE) => Ok(()),
        ExtraPermission::ForcedRemoval => {
            caller.check(&Needed::Permission(Permission::ForcedRemoval, b""))
        }
        // The answer has offsets of the topic. Without one, the group may have read any topic.
        ExtraPermission::TopicOfBody => {
            let prefix = call.json::<ResetRequest>()?.topic.unwrap_or_default();
            let topics = Object::Named(Kind::Topic, prefix.as_bytes());
            caller.check(&Needed::Role(permissions::Role::Read, topics))
        }
        ExtraPermission::TokenOfBody => match call.json_or_default::<TokenRequest>()?.role {
            TokenRole::Worker => caller.check(&Needed::Permission(Permission::Tokens, b"")),
            TokenRole::Manager => check_all_permissions(caller),
        },
        ExtraPermission::Replicate => caller.check(&Needed::Permission(Permission::Replicate, b"")),
        ExtraPermission::Tokens => caller.check(&Needed::Permission(Permission::Tokens, b"")),
        // Without auth, everybody has all permissions. The recovery key opens the key of the
        // cluster's certificate authority in later backups, which gives all permissions, too.
        ExtraPermission::AllPermissions => check_all_permissions(caller),
    }
}

/// Checks the permissions for what `submission` writes. Adds the volumes without an owner that its
/// services mount, as far as the caller may operate them.
pub(crate) fn check_release(
    call: &ApiRequest,
    cluster: &ClusterState,
    submission: &mut Submission,
    new_secrets: &[NewSecret],
) -> Result<(), Error> {
    submission.adopted_volumes = cluster.fleet.adoptable_volumes(submission);
    if mode_for(call) != AuthMode::Required {
        return Ok(());
    }

    let caller = identify(cluster, call)?;
    let mut objects = StackAccess::new(&cluster.fleet, &caller);
    let stack = Some(submission.stack.clone());
    for NewSecret { name, .. } in new_secrets {
        objects.check_creation(Kind::Secret, name, &stack)?;
        objects.add_secret(name.clone(), stack.clone());
    }
    objects.check_amounts(&Vec::from_iter(submission.written().map(|it| &it.spec)))?;
    for service in submission.written() {
        objects.check_creation(Kind::Service, service.name(), &stack)?;
        check_spec(call, cluster, &objects, &service.spec)?;
    }

    submission
        .adopted_volumes
        .retain(|name| objects.may_operate_volume(name));
    Ok(())
}

/// Checks the permissions to restore `stack`, to copy it, or to create it as a copy. A restore
/// point also has data that none of its services uses.
pub(crate) fn check_whole_stack(
    call: &ApiRequest,
    cluster: &ClusterState,
    stack: &str,
) -> Result<(), Error> {
    if mode_for(call) != AuthMode::Required {
        return Ok(());
    }

    let caller = identify(cluster, call)?;
    let objects = StackAccess::new(&cluster.fleet, &caller);
    let mut kinds = [Kind::Service, Kind::Volume, Kind::Secret].into_iter();
    kinds.try_for_each(|kind| objects.check_whole_stack(kind, stack))
}

/// Checks the permissions to create those of the volumes `names` in `stack` that do not exist.
/// Another stack may have taken a name since a restore point had it.
pub(crate) fn check_restored_volumes<'a>(
    call: &ApiRequest,
    cluster: &ClusterState,
    stack: &str,
    names: impl Iterator<Item = &'a String>,
) -> Result<(), Error> {
    if mode_for(call) != AuthMode::Required {
        return Ok(());
    }

    let caller = identify(cluster, call)?;
    let objects = StackAccess::new(&cluster.fleet, &caller);
    let mut missing = names.filter(|name| !cluster.fleet.view.volumes.contains_key(*name));
    missing.try_for_each(|name| objects.check_creation(Kind::Volume, name, &Some(stack.to_owned())))
}

/// Checks the permissions to create the secret `name` in `stack`, with the value of `original`.
pub(crate) fn check_secret_copy(
    call: &ApiRequest,
    cluster: &ClusterState,
    original: &str,
    name: &str,
    stack: &str,
) -> Result<(), Error> {
    if mode_for(call) != AuthMode::Required {
        return Ok(());
    }

    let caller = identify(cluster, call)?;
    let objects = StackAccess::new(&cluster.fleet, &caller);
    objects.check_secret_value(original)?;
    objects.check_creation(Kind::Secret, name, &Some(stack.to_owned()))
}

/// Checks a specification that the request writes.
fn check_spec(
    call: &ApiRequest,
    cluster: &ClusterState,
    objects: &StackAccess<'_>,
    spec: &Spec,
) -> Result<(), Error> {
    objects.check_spec(spec)?;
    objects.check_claims(spec)?;
    check_plain_routes(spec, cluster, objects)?;

    let Some(port) = reserved_ports::find(spec, cluster, &call.api) else {
        return Ok(());
    };
    let checked = objects.check_permission(Permission::HostCommands, spec);
    let hint = format!("port {port} is privileged, or a node uses it: choose another one");
    checked.map_err(|error| error.hint(hint))
}

/// A route without TLS replaces the redirect of a host with ACME, and gets all who type its name.
fn check_plain_routes(
    spec: &Spec,
    cluster: &ClusterState,
    objects: &StackAccess<'_>,
) -> Result<(), Error> {
    if spec.routes.is_empty() {
        return Ok(());
    }
    let hosts = cluster.fleet.acme_hosts();
    for route in &spec.routes {
        if route.certificate.is_none() && hosts.contains(route.host.as_str()) {
            let secret = service::routes::acme_secret(&route.host);
            objects.check_secret_value(&secret)?;
        }
    }
    Ok(())
}

fn check_all_permissions(caller: &Caller<'_>) -> Result<(), Error> {
    let all = caller.grants.check_includes(&Grants::all());
    all.map_err(|missing| caller.refusal(&missing))
}

/// The path of an image that is read from the worker's disk: `rootfs:PATH` or `oci:PATH:TAG`.
fn host_path(image: &str) -> Option<&str> {
    if let Some(path) = image.strip_prefix("rootfs:") {
        return Some(path);
    }
    let layout = image.strip_prefix("oci:")?;
    let tagged = layout.rsplit_once(':');
    let tagged = tagged.filter(|(_, tag)| !tag.contains('/'));
    Some(tagged.map_or(layout, |(path, _)| path))
}

impl Caller<'_> {
    fn check(&self, needed: &Needed<'_>) -> Result<(), Error> {
        let checked = self.grants.check(needed);
        checked.map_err(|missing| self.refusal(&missing))
    }

    fn is_known(&self) -> bool {
        !matches!(self.credential, Credential::None)
    }

    fn owner(&self) -> Option<String> {
        match &self.credential {
            Credential::None => None,
            Credential::ApiKey(key) | Credential::Derived { key, .. } => {
                Some(identity::api_key::owner(Some(&key.id)))
            }
            Credential::JoinToken(_) => Some("joining machines".to_owned()),
            Credential::AdminKey(_) => Some(identity::api_key::owner(None)),
        }
    }

    fn may_write_keys(&self) -> bool {
        self.grants
            .has_role_for_some(permissions::Role::Operate, Kind::Key)
    }

    fn refusal(&self, missing: &MissingPermission) -> Error {
        let hint = match &self.credential {
            Credential::None | Credential::JoinToken(_) => "the request has no API key: set SEAWORTHY_API_KEY, or send the header `Authorization: Bearer KEY`".to_owned(),
            Credential::ApiKey(key) | Credential::Derived { key, .. } => format!("API key {} of {} does not have this permission", key.id, key.user),
            Credential::AdminKey(_) => "this version of the manager does not grant it to admin keys".to_owned(),
        };
        forbidden(missing).hint(hint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_images_on_the_workers_disk_have_a_path() {
        assert_eq!(host_path("oci:/a/b:1.2"), Some("/a/b"));
        assert_eq!(host_path("oci:/a:x/b"), Some("/a:x/b"));
        assert_eq!(host_path("rootfs:/r.tar.gz"), Some("/r.tar.gz"));
        assert_eq!(host_path("registry.example/web:1"), None);
    }

    #[test]
    fn prefix_covers_the_whole_range() {
        let prefix = |start: &'static str, end: &'static str| {
            common_prefix(&Bytes::from(start), end.as_bytes())
        };
        assert_eq!(prefix("web-1", ""), "web-1");
        assert_eq!(prefix("web-", "web."), "web-");
        assert_eq!(prefix("web-", "wex"), "we");
        assert_eq!(prefix("web-", "\0"), "");
    }
}
