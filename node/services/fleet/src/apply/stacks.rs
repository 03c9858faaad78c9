//! What a stack owns.
//!
//! Each service, volume and secret records its stack, and keeps it. Routes belong to their service,
//! and networks have their stack as a namespace. The API checks permissions against these owners.
//!
//! A service may refer to a volume or secret that does not exist yet, and so has no owner to check.
//! The rules here keep another stack from creating it later, and handing over its data unawares.

use crate::Fleet;
use crate::stack::Submission;
use access::Access;
use base::error::Refusal;
use base::feature_level;
use base::records::{EntryContext, Refused, refuse};
use identity::permissions::{Kind, OwnedObject};
use scheduler::model::Volume;
use service::spec::Mount;
use service::{Spec, check, networks};
use std::collections::BTreeSet;

impl Fleet {
    /// The stack of a volume, or the one that it will get from the service that mounts it.
    pub fn stack_of_volume(&self, name: &str) -> Option<&str> {
        match self.view.volumes.get(name) {
            Some(volume) => volume.stack.as_deref(),
            None => self.volume_user(name)?.stack.as_deref(),
        }
    }

    /// The volumes without an owner that the services of a release mount, and no others.
    pub fn adoptable_volumes(&self, submission: &Submission) -> Vec<String> {
        let volumes = self.view.volumes.values();
        let unowned = volumes.filter(|volume| volume.stack.is_none());
        let adoptable = unowned.filter(|volume| {
            let mounts_it = |spec: &Spec| spec.uses_volume(&volume.name, u32::MAX);
            let is_foreign = |spec: &&Spec| spec.stack.as_ref() != Some(&submission.stack);
            submission.services.iter().any(|it| mounts_it(&it.spec))
                && !self.live_specs().filter(is_foreign).any(mounts_it)
        });
        adoptable.map(|volume| volume.name.clone()).collect()
    }

    /// The owner of a volume that a client creates, or imports under a new name.
    pub(super) fn stack_of_new_volume(
        &self,
        name: &str,
        requested: Option<&str>,
        at: EntryContext,
    ) -> Result<Option<String>, Refused> {
        check_stack_name(requested)?;
        let user = self.volume_user(name);
        match user.filter(|_| at.feature_level >= feature_level::V0_2) {
            Some(user) if requested.is_some() && user.stack.as_deref() != requested => {
                refuse_reserved("volume", name, user)
            }
            Some(user) => Ok(user.stack.clone()),
            None => Ok(requested.map(str::to_owned)),
        }
    }

    /// Refuses a new secret of `stack` for which a service outside of it is waiting.
    pub fn check_new_secret(&self, name: &str, stack: Option<&str>) -> Result<(), Refused> {
        check_stack_name(stack)?;
        let mut foreign = self
            .live_specs()
            .filter(|spec| stack.is_some() && spec.stack.as_deref() != stack);
        let user = foreign.find(|spec| spec.uses_secret(name));
        user.map_or(Ok(()), |user| refuse_reserved("secret", name, user))
    }

    /// Refuses a change of a service's stack, and volumes that two stacks would race to create.
    pub(super) fn check_ownership(&self, spec: &Spec, at: EntryContext) -> Result<(), Refused> {
        // A standby must accept what the primary has.
        if at.feature_level < feature_level::V0_2 || self.view.is_suspended {
            return Ok(());
        }
        let old = self.service(&spec.name).map(|old| &old.current.spec);
        if let Some(old) = old.filter(|old| old.stack != spec.stack) {
            let message = format!(
                "service {} exists, and belongs to {}: remove it, or use another name",
                old.name,
                owner(old)
            );
            return refuse(Refusal::Conflict, message);
        }
        if at.feature_level >= feature_level::V0_3 {
            self.check_borrowed(spec, old.map(|old| &**old))?;
            self.check_isolated(spec)?;
        }

        let is_new = |mount: &&Mount| old.is_none_or(|old| !old.volumes.contains(mount));
        for mount in spec.volumes.iter().filter(is_new) {
            for other in self.live_specs().filter(|other| other.stack != spec.stack) {
                if other
                    .volumes
                    .iter()
                    .any(|theirs| self.would_both_create(mount, theirs))
                {
                    return refuse_reserved("volume", &mount.volume, other);
                }
            }
        }
        Ok(())
    }

    /// The volumes and secrets of `spec` that look like those of its stack, but belong to another
    /// one. Each has its kind, its name and its owner.
    pub fn disguised_objects<'a>(&'a self, spec: &'a Spec) -> Vec<(Kind, &'a str, &'a str)> {
        let Some(stack) = &spec.stack else {
            return Vec::new();
        };

        let mut objects = Vec::new();
        for mount in &spec.volumes {
            let slots = format!("{}-0", mount.volume)..format!("{}-:", mount.volume);
            let slots = self.view.volumes.range(slots).map(|(_, volume)| volume);
            for volume in slots.chain(self.view.volumes.get(&mount.volume)) {
                if mount.can_resolve_to(&volume.name) {
                    objects.push((Kind::Volume, &volume.name, &volume.stack));
                }
            }
        }
        let certificates = spec.routes.iter().flat_map(|route| &route.certificate);
        for name in spec.secret_names().chain(certificates) {
            let secret = self.secrets.get(name);
            objects.extend(secret.map(|secret| (Kind::Secret, name, &secret.stack)));
        }

        let prefix = format!("{stack}-");
        let disguised = objects.into_iter().filter_map(|(kind, name, owner)| {
            let owner = owner.as_ref().filter(|owner| *owner != stack)?;
            let object = (kind, name.as_str(), owner.as_str());
            name.starts_with(&prefix).then_some(object)
        });
        disguised.collect()
    }

    /// Even an admin would not notice that a name in the file means the object of another stack.
    fn check_borrowed(&self, spec: &Spec, old: Option<&Spec>) -> Result<(), Refused> {
        let known = old.map(|old| self.disguised_objects(old));
        let known = known.unwrap_or_default();
        let mut objects = self.disguised_objects(spec).into_iter();
        let Some((kind, name, owner)) = objects.find(|object| !known.contains(object)) else {
            return Ok(());
        };

        let message = format!(
            "service {} would use {kind} {name}, which belongs to stack {owner}: use another name, or remove that {kind}",
            spec.name
        );
        refuse(Refusal::Conflict, message)
    }

    /// Whether two mounts can mean the same missing volume, at any number of replicas.
    fn would_both_create(&self, first: &Mount, second: &Mount) -> bool {
        let mut single = [first, second].into_iter().filter(|it| !it.per_replica);
        first.overlaps(second) && single.all(|it| !self.view.volumes.contains_key(&it.volume))
    }

    /// Migrates from feature level 1, where names stood for ownership: records the stacks of
    /// secrets and volumes, and gives API keys explicit grants for what their prefixes included.
    pub fn migrate_stacks(&mut self, access: &mut Access) {
        for name in Vec::from_iter(self.secrets.keys().cloned()) {
            let stack = service::stack_of_upload(&name)
                .map(str::to_owned)
                .or_else(|| self.infer_stack(&name, |spec| spec.uses_secret(&name)));
            if let Some(secret) = self.secrets.get_mut(&name).filter(|_| stack.is_some()) {
                secret.stack = stack;
                self.secret_changed(&name);
            }
        }
        let unowned = self
            .view
            .volumes
            .values()
            .filter(|volume| volume.stack.is_none());
        for volume in Vec::from_iter(unowned.cloned()) {
            let name = &volume.name;
            if let stack @ Some(_) = self.infer_stack(name, |spec| spec.uses_volume(name, u32::MAX))
            {
                self.store_volume(Volume { stack, ..volume });
            }
        }
        let mut objects = BTreeSet::new();
        let mut add = |kind, stack: Option<&str>, name: &str| {
            let (stack, name) = (stack.map(str::to_owned), name.to_owned());
            objects.insert(OwnedObject { kind, stack, name });
        };
        for spec in self.live_specs() {
            add(Kind::Service, spec.stack.as_deref(), &spec.name);
            for network in spec.foreign_networks() {
                add(Kind::Network, networks::stack_of(&network), &network);
            }
        }
        for (name, volume) in &self.view.volumes {
            add(Kind::Volume, volume.stack.as_deref(), name);
        }
        for (name, secret) in &self.secrets {
            add(Kind::Secret, secret.stack.as_deref(), name);
        }
        access.migrate_grants(&objects);
    }

    /// The most specific stack that uses the object `name`, and is a prefix of that name.
    fn infer_stack(&self, name: &str, uses_it: impl Fn(&Spec) -> bool) -> Option<String> {
        let users = self.live_specs().filter(|spec| uses_it(spec));
        let stacks = users.filter_map(|spec| spec.stack.clone());
        stacks
            .filter(|stack| name.starts_with(&format!("{stack}-")))
            .max()
    }

    fn volume_user(&self, name: &str) -> Option<&Spec> {
        self.live_specs()
            .find(|spec| spec.uses_volume(name, u32::MAX))
    }

    /// The specifications that can get tasks without a further permission check.
    fn live_specs(&self) -> impl Iterator<Item = &Spec> {
        let services = self
            .view
            .services
            .values()
            .filter(|service| !service.removing);
        services
            .flat_map(|service| service.versions().map(|version| &*version.spec))
            .chain(self.upcoming_specs())
    }
}

fn check_stack_name(stack: Option<&str>) -> Result<(), Refused> {
    let checked = stack.map_or(Ok(()), |stack| check::name("`stack`", stack));
    checked.or_else(|message| refuse(Refusal::Invalid, message))
}

fn owner(spec: &Spec) -> String {
    let stack = spec.stack.as_ref();
    stack.map_or("no stack".to_owned(), |stack| format!("stack {stack}"))
}

fn refuse_reserved<T>(kind: &str, name: &str, user: &Spec) -> Result<T, Refused> {
    let message = format!(
        "{kind} {name} is reserved by service {}, which belongs to {}: use another name, or share it by running `{kind} create {name}` first",
        user.name,
        owner(user)
    );
    refuse(Refusal::Conflict, message)
}
