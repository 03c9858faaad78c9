//! Permissions for services, volumes, secrets, networks and routes, which can belong to a stack.
//!
//! The owner comes from the cluster's state, never from the request, unless that creates the
//! object. [`identity::stack_scope`] explains how grants match it.

use crate::access::caller::Caller;
use crate::access::{caller_grants, host_path, service_name};
use crate::server::request::ApiRequest;
use crate::services::secrets;
use api_types::changes::{Change, ChangesRequest};
use api_types::operations::Id;
use api_types::params::{IMAGE, NAME_PREFIX, SECRET, STACK, VOLUME};
use api_types::volumes::ImportRequest;
use base::error::{Code, Error};
use base::types::ServiceId;
use fleet::Fleet;
use fleet::claims::{Claims, Overlap};
use fleet::consumers::Consumers;
use identity::permissions::{Kind, Object, Permission, Role};
use identity::{Grants, Needed, stack_scope};
use serde::Deserialize;
use service::{Spec, networks};
use std::cell::OnceCell;
use std::collections::BTreeMap;

/// Checks one request.
pub(super) struct StackAccess<'a> {
    fleet: &'a Fleet,
    caller: &'a Caller<'a>,
    claims: Claims<'a>,
    consumers: OnceCell<Consumers<'a>>,
    /// Secrets that earlier changes of the same request would create, with their stacks.
    new_secrets: BTreeMap<String, Option<String>>,
}

/// Filters lists by what their caller may read.
#[derive(Clone, Debug)]
pub(crate) struct Visibility {
    grants: Grants,
}

/// The fields of a request body that identify a new object.
#[derive(Deserialize)]
struct NewObject {
    name: String,
    stack: Option<String>,
}

impl Visibility {
    pub(crate) fn of(call: &ApiRequest) -> Result<Self, Error> {
        Ok(Visibility {
            grants: caller_grants(call)?,
        })
    }

    pub(crate) fn includes(&self, kind: Kind, stack: Option<&str>, name: &str) -> bool {
        let name = stack_scope::qualified(stack, name);
        let needed = Needed::Role(Role::Read, Object::Named(kind, name.as_bytes()));
        self.grants.check(&needed).is_ok()
    }

    pub(crate) fn includes_stack(&self, stack: &str) -> bool {
        self.includes(Kind::Service, Some(stack), &format!("{stack}-"))
    }

    /// For a task or event of the service `id`; none for an event of the cluster.
    pub(crate) fn includes_service(&self, fleet: &Fleet, id: Option<ServiceId>) -> bool {
        let Some(service) = id.and_then(|id| fleet.view.services.get(&id)) else {
            let object = id.map_or(Object::Cluster, |_| Object::Named(Kind::Service, b""));
            return self.grants.check(&Needed::Role(Role::Read, object)).is_ok();
        };
        let spec = &service.current.spec;
        self.includes(Kind::Service, spec.stack.as_deref(), &spec.name)
    }

    /// Whether the caller may learn that no object has this name.
    pub(crate) fn includes_missing(&self, kind: Kind, name: &str) -> bool {
        self.grants.permits_new_name(Role::Read, kind, name)
    }
}

impl<'a> StackAccess<'a> {
    pub(super) fn new(fleet: &'a Fleet, caller: &'a Caller<'a>) -> Self {
        StackAccess {
            fleet,
            caller,
            claims: Claims::new(fleet, &caller.grants),
            consumers: OnceCell::new(),
            new_secrets: BTreeMap::new(),
        }
    }

    /// Checks `role` for the objects of the request.
    pub(super) fn check_request(
        &self,
        call: &ApiRequest,
        role: Role,
        kind: Kind,
    ) -> Result<(), Error> {
        match call.route.id {
            Id::CheckChanges => return self.check_changes(&call.json::<ChangesRequest>()?.changes),
            // An error of `json` could contain a part of a secret.
            Id::CreateSecret => return self.check_new(role, kind, &secrets::body(call)?),
            // The handler of a PUT refuses a body with another name than the path.
            Id::CreateService | Id::PutService | Id::PlanService | Id::CreateVolume => {
                return self.check_new(role, kind, &call.json()?);
            }
            Id::ShowPlatforms | Id::PushImage | Id::WriteImageLayer | Id::ReadImage => {
                return self.check_uploads(service::uploaded::stack_of(&call.required(&IMAGE)));
            }
            Id::StartImport => return self.check_import(call),
            Id::ApplyStack
            | Id::ShowStack
            | Id::ShowStackUsage
            | Id::ShowRelease
            | Id::RollBackStack
            | Id::ListPoints
            | Id::TakePoint
            | Id::RestoreStack
            | Id::AbortRestore
            | Id::ControlStack
            | Id::RemoveStack => {
                let stack = call.required(&STACK);
                return self.check_role(role, kind, Some(&stack), &format!("{stack}-"));
            }
            // These handlers filter with `Visibility`.
            Id::ListStacks | Id::ShowKeptLog
                if self.caller.grants.has_role_in_some_stack(role, kind) =>
            {
                return Ok(());
            }
            Id::ListStacks | Id::ShowKeptLog => return self.check_role(role, kind, None, ""),
            _ => {}
        }
        if call.route.has(&NAME_PREFIX.info) {
            // The handler filters the list with `Visibility`.
            if self.caller.grants.has_role_in_some_stack(role, kind) {
                return Ok(());
            }
            return self.check_role(
                role,
                kind,
                None,
                &call.get(&NAME_PREFIX).unwrap_or_default(),
            );
        }
        let name = match kind {
            Kind::Secret => Some(call.required(&SECRET)),
            Kind::Volume => Some(call.required(&VOLUME)),
            _ => service_name(self.fleet, call)?,
        };
        let Some(name) = name else {
            // The handlers of these lists filter them with `Visibility`, too.
            let is_filtered = matches!(
                call.route.id,
                Id::ListTasks | Id::ShowUsage | Id::ListEvents | Id::FollowEvents
            );
            if is_filtered && self.caller.grants.has_role_in_some_stack(role, kind) {
                return Ok(());
            }
            return self.caller.check(&Needed::Role(role, Object::Cluster));
        };
        self.check_existing(role, kind, &name)?;
        if call.route.id == Id::MoveVolume {
            for joined in &self.fleet.joined_volumes(&name) {
                self.check_name(role, kind, joined)?;
            }
        }
        Ok(())
    }

    /// Lets later specifications use a secret that the request creates.
    pub(super) fn add_secret(&mut self, name: String, stack: Option<String>) {
        self.new_secrets.insert(name, stack);
    }

    /// Checks what the tasks of a service get, and the services to whose volumes they can write.
    pub(super) fn check_spec(&self, spec: &Spec) -> Result<(), Error> {
        self.check_resources(spec)?;
        if spec.volumes.iter().all(|mount| mount.read_only) || self.is_unlimited() {
            return Ok(());
        }
        self.check_consumers(&self.consumers().of_service(spec))
    }

    /// Checks what the tasks of a service get from their worker and from the cluster.
    fn check_resources(&self, spec: &Spec) -> Result<(), Error> {
        if spec.image.is_none() && spec.builtin.is_none() {
            self.check_permission(Permission::HostCommands, spec)?;
        }
        let owner = spec.image.as_deref().and_then(service::uploaded::stack_of);
        if owner.is_some() && owner != spec.stack.as_deref() {
            self.check_uploads(owner)?;
        }
        let binds = spec.container.binds.iter().map(|bind| bind.source.as_str());
        for path in spec
            .image
            .as_deref()
            .and_then(host_path)
            .into_iter()
            .chain(binds)
        {
            self.caller
                .check(&Needed::Permission(Permission::HostPaths, path.as_bytes()))?;
        }
        if spec.container.controls_host() {
            self.check_permission(Permission::HostCommands, spec)?;
        }
        // An alias receives the whole stack's requests for that host name. A built-in service gets
        // the data that the stack has left under its name.
        if let Some(stack) = &spec.stack
            && (!spec.container.aliases.is_empty() || spec.builtin.is_some())
        {
            self.check_role(
                Role::Operate,
                Kind::Service,
                Some(stack),
                &format!("{stack}-"),
            )?;
        }
        for network in spec.foreign_networks() {
            self.check_network(&network)?;
        }
        self.check_volumes(spec)?;
        for name in spec.certificates() {
            self.check_secret_value(&name)?;
        }
        spec.secret_names()
            .try_for_each(|name| self.check_secret_value(name))
    }

    /// Checks the names, ports and hosts that a new specification takes.
    pub(super) fn check_claims(&self, spec: &Spec) -> Result<(), Error> {
        let checked = self.claims.check_spec(spec);
        checked.map_err(overlap_error)
    }

    /// Checks how many ports, routes and reservations the services of a release add.
    pub(super) fn check_amounts(&self, specs: &[&Spec]) -> Result<(), Error> {
        self.claims.check_amounts(specs).map_err(overlap_error)
    }

    /// Checks the consumers of the secret or volume to which the request writes.
    pub(super) fn check_written_object(&self, call: &ApiRequest) -> Result<(), Error> {
        if self.is_unlimited() {
            return Ok(());
        }

        let consumers = match call.route.id {
            Id::CreateSecret => {
                let NewObject { name, .. } = secrets::body(call)?;
                self.consumers().of_secret(&name)
            }
            Id::UpdateSecret => self.consumers().of_secret(&call.required(&SECRET)),
            _ => self.consumers().of_volume(&call.required(&VOLUME)),
        };
        self.check_consumers(&consumers)
    }

    /// Checks a permission that is limited by the name of a service.
    pub(super) fn check_permission(
        &self,
        permission: Permission,
        spec: &Spec,
    ) -> Result<(), Error> {
        let name = stack_scope::qualified(spec.stack.as_deref(), &spec.name);
        self.caller
            .check(&Needed::Permission(permission, name.as_bytes()))
    }

    pub(super) fn check_secret_value(&self, name: &str) -> Result<(), Error> {
        let name = stack_scope::qualified(self.owner(Kind::Secret, name), name);
        self.caller.check(&Needed::Permission(
            Permission::SecretValues,
            name.as_bytes(),
        ))
    }

    /// For an object that the request creates in `stack`, or replaces.
    pub(super) fn check_creation(
        &self,
        kind: Kind,
        name: &str,
        stack: &Option<String>,
    ) -> Result<(), Error> {
        let name = name.to_owned();
        let stack = stack.clone();
        self.check_new(Role::Operate, kind, &NewObject { name, stack })
    }

    pub(super) fn check_whole_stack(&self, kind: Kind, stack: &str) -> Result<(), Error> {
        self.check_role(Role::Operate, kind, Some(stack), &format!("{stack}-"))
    }

    pub(super) fn may_operate_volume(&self, name: &str) -> bool {
        self.check_name(Role::Operate, Kind::Volume, name).is_ok()
    }

    /// A write decides what its consumers do, so it needs the permissions to create them.
    fn check_consumers(&self, consumers: &[&Spec]) -> Result<(), Error> {
        for spec in consumers {
            let name = &spec.name;
            let checked =
                self.check_role(Role::Operate, Kind::Service, spec.stack.as_deref(), name);
            checked.and_then(|()| self.check_resources(spec)).map_err(|error| {
                error.hint(format!(
                    "this could change what service {name} reads, so it needs the permissions to create that service"
                ))
            })?;
        }
        Ok(())
    }

    fn consumers(&self) -> &Consumers<'a> {
        self.consumers.get_or_init(|| Consumers::new(self.fleet))
    }

    fn is_unlimited(&self) -> bool {
        self.caller.grants.check_includes(&Grants::all()).is_ok()
    }

    /// A seed creates its volume in the stack of its services.
    fn check_import(&self, call: &ApiRequest) -> Result<(), Error> {
        let name = call.required(&VOLUME);
        match call.json::<ImportRequest>()?.seed {
            Some(seed) => {
                let stack = seed.services.first().and_then(|spec| spec.stack.clone());
                self.check_creation(Kind::Volume, &name, &stack)
            }
            None => {
                self.check_name(Role::Operate, Kind::Volume, &name)?;
                let stack = self.fleet.stack_of_volume(&name);
                let claimed = self.claims.check_name(Kind::Volume, stack, &name);
                claimed.map_err(overlap_error)
            }
        }
    }

    /// The uploaded images of a stack share their layers, so they belong to all its services.
    fn check_uploads(&self, stack: Option<&str>) -> Result<(), Error> {
        let all = stack.map(|stack| format!("{stack}-")).unwrap_or_default();
        self.check_role(Role::Operate, Kind::Service, stack, &all)
    }

    fn check_changes(&self, changes: &[Change]) -> Result<(), Error> {
        if changes.is_empty() {
            return self
                .caller
                .check(&Needed::Role(Role::Operate, Object::Cluster));
        }
        changes.iter().try_for_each(|change| match change {
            Change::CreateSecret { name, stack, .. } => {
                self.check_creation(Kind::Secret, name, stack)
            }
            Change::PutService { spec } => {
                self.check_creation(Kind::Service, &spec.name, &spec.stack)
            }
            Change::RestartService { name } | Change::RemoveService { name } => {
                self.check_name(Role::Operate, Kind::Service, name)
            }
        })
    }

    fn check_network(&self, network: &str) -> Result<(), Error> {
        // Whoever may change all services in a network can get into it anyway.
        let stack = networks::stack_of(network);
        let all = stack.map(|stack| format!("{stack}-")).unwrap_or_default();
        self.check_role(Role::Operate, Kind::Service, stack, &all)
            .or_else(|_| self.check_role(Role::Operate, Kind::Network, stack, network))
    }

    fn check_volumes(&self, spec: &Spec) -> Result<(), Error> {
        if self
            .check_role(Role::Operate, Kind::Volume, None, "")
            .is_ok()
        {
            return Ok(());
        }
        let mounted = spec.volumes.iter().map(|mount| &mount.volume);
        for name in mounted.chain(&spec.placement.with_volumes) {
            if self.exists(Kind::Volume, name) {
                self.check_name(Role::Operate, Kind::Volume, name)?;
            } else {
                self.check_claim(Role::Operate, Kind::Volume, spec.stack.as_deref(), name)?;
            }
        }
        // Scaling needs no further permission, so the volumes of all slots count.
        for mount in spec.volumes.iter().filter(|mount| mount.per_replica) {
            let slots = format!("{}-0", mount.volume)..format!("{}-:", mount.volume);
            for (name, _) in self.fleet.view.volumes.range(slots) {
                if mount.can_resolve_to(name) {
                    self.check_name(Role::Operate, Kind::Volume, name)?;
                }
            }
        }
        Ok(())
    }

    /// For a request that creates an object, or replaces one with the same name.
    fn check_new(&self, role: Role, kind: Kind, new: &NewObject) -> Result<(), Error> {
        let claimed = self.check_claim(role, kind, new.stack.as_deref(), &new.name);
        claimed.map_err(|error| {
            if new.stack.is_none() && self.caller.grants.permits_new_name(role, kind, &new.name) {
                return error.hint("create it in your stack, with `apply` or --stack");
            }
            error
        })?;
        let claimed = self
            .claims
            .check_name(kind, new.stack.as_deref(), &new.name);
        claimed.map_err(overlap_error)?;
        // Such a secret would get in the way of that stack's next `apply`.
        if let Some(stack) = service::stack_of_upload(&new.name) {
            self.check_role(role, kind, Some(stack), &new.name)?;
        }
        if self.exists(kind, &new.name) || self.owner(kind, &new.name).is_some() {
            let hint = format!(
                "the name of {kind} {} is taken: choose another one",
                new.name
            );
            self.check_name(role, kind, &new.name)
                .map_err(|error| error.hint(hint))?;
        }
        Ok(())
    }

    /// Names are cluster-wide. So that a stack cannot occupy those of others, one that does not
    /// begin with `STACK-` also needs a permission of its own.
    fn check_claim(
        &self,
        role: Role,
        kind: Kind,
        stack: Option<&str>,
        name: &str,
    ) -> Result<(), Error> {
        if stack.is_some_and(|stack| !name.starts_with(&format!("{stack}-"))) {
            self.check_role(role, kind, None, name)?;
        }
        self.check_role(role, kind, stack, name)
    }

    /// A request for a missing object ends here: by the time that its handler runs, another stack
    /// could have created it.
    fn check_existing(&self, role: Role, kind: Kind, name: &str) -> Result<(), Error> {
        let is_limited = self.check_role(role, kind, None, "").is_err();
        if is_limited
            && !self.exists(kind, name)
            && self.caller.grants.permits_new_name(role, kind, name)
        {
            let message = format!("there is no {kind} `{}`", name.escape_debug());
            return Err(Error::new(Code::NotFound, message));
        }
        self.check_name(role, kind, name)
    }

    fn check_name(&self, role: Role, kind: Kind, name: &str) -> Result<(), Error> {
        self.check_role(role, kind, self.owner(kind, name), name)
    }

    fn check_role(
        &self,
        role: Role,
        kind: Kind,
        stack: Option<&str>,
        name: &str,
    ) -> Result<(), Error> {
        let name = stack_scope::qualified(stack, name);
        self.caller
            .check(&Needed::Role(role, Object::Named(kind, name.as_bytes())))
    }

    fn exists(&self, kind: Kind, name: &str) -> bool {
        match kind {
            Kind::Secret => self.fleet.secrets.contains_key(name),
            Kind::Volume => self.fleet.view.volumes.contains_key(name),
            _ => self.fleet.service(name).is_some(),
        }
    }

    fn owner(&self, kind: Kind, name: &str) -> Option<&str> {
        match kind {
            Kind::Secret => {
                let stored = self.fleet.secrets.get(name).map(|secret| &secret.stack);
                stored.or_else(|| self.new_secrets.get(name))?.as_deref()
            }
            Kind::Volume => self.fleet.stack_of_volume(name),
            _ => self.fleet.service(name)?.current.spec.stack.as_deref(),
        }
    }
}

fn overlap_error(overlap: Overlap) -> Error {
    super::forbidden(&overlap.missing).hint(overlap.reason)
}
