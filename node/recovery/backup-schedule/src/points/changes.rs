//! Compares a restore point with the present. The preview and the restore both use the result, so
//! the first cannot promise something else than the second does.

use super::stored::{StoredPoint, secret_context};
use super::{Points, message};
use api_types::Call;
use api_types::operations::ListGroups;
use client::remote::Remote;
use fleet::Fleet;
use fleet::stack::recovery::VolumeShape;
use secrets::Plaintext;
use serde_json::Value;
use service::release::ReleaseService;
use service::restore::{RestoreScope, topic_prefix};
use state::ClusterState;
use std::collections::BTreeMap;

/// What a restore writes.
#[derive(Default)]
pub(super) struct Changes {
    pub(super) volumes: Vec<String>,
    /// Volumes that the restored services mount, and that had no files yet.
    pub(super) emptied_volumes: Vec<String>,
    pub(super) topics: Vec<String>,
    /// Topics that did not exist yet.
    pub(super) removed_topics: Vec<String>,
    pub(super) key_prefix: Option<String>,
    /// Those that differ.
    pub(super) secrets: Vec<SecretChange>,
    /// Empty unless the release is restored.
    pub(super) services: Vec<ReleaseService>,
    /// For a copy: the names of its volumes and topics in the point.
    pub(super) originals: BTreeMap<String, String>,
    /// The volumes of the stack that stay as they are, because no restored service mounts them.
    pub(super) later_volumes: Vec<String>,
}

pub(super) struct SecretChange {
    pub(super) name: String,
    pub(super) value: Plaintext,
    pub(super) is_new: bool,
}

impl Changes {
    pub(super) async fn new(
        points: &Points,
        cluster: &ClusterState,
        stored: &StoredPoint,
        scope: &RestoreScope,
    ) -> Result<Self, String> {
        let stack = &points.stack;
        let info = &stored.info;
        check_scope(stored, scope)?;

        let volumes = info.volumes.iter().filter(|it| scope.includes_volume(it));
        let topics = info.topics.iter().filter(|it| scope.includes_topic(it));
        let mut changes = Changes {
            volumes: volumes.cloned().collect(),
            topics: topics.cloned().collect(),
            key_prefix: scope.key_prefix(stack),
            ..Changes::default()
        };
        if scope.includes_release() {
            changes.services.clone_from(&stored.definition.services);
            changes.add_secrets(points, cluster, stored).await?;
        }
        match scope {
            RestoreScope::Stack => changes.add_later_data(cluster, stack, stored),
            RestoreScope::Release => changes.add_missing_volumes(&cluster.fleet, stored),
            _ => {}
        }

        for name in changes.volumes.iter().chain(&changes.emptied_volumes) {
            check_volume(&cluster.fleet, stack, name)?;
        }
        Ok(changes)
    }

    /// The name that a volume or topic has in the point.
    pub(super) fn original<'a>(&'a self, name: &'a str) -> &'a str {
        self.originals.get(name).map_or(name, String::as_str)
    }

    /// The kinds of the volumes that get the files of the point.
    pub(super) fn shapes(&self, stored: &StoredPoint) -> Vec<VolumeShape> {
        let mut shapes = stored.definition.volumes.clone();
        shapes.retain(|shape| self.volumes.contains(&shape.name));
        shapes
    }

    /// Refuses while a client outside the stack consumes a topic that would be replaced.
    pub(super) async fn check_consumers(&self, remote: &Remote, stack: &str) -> Result<(), String> {
        let is_replaced =
            |topic: &&String| self.topics.contains(topic) || self.removed_topics.contains(topic);
        if self.topics.is_empty() && self.removed_topics.is_empty() {
            return Ok(());
        }

        let (listed, _) = remote
            .list(Call::<ListGroups>::new())
            .await
            .map_err(message)?;
        for group in listed.groups {
            let is_foreign = group.members > 0 && !group.name.starts_with(&topic_prefix(stack));
            if let Some(topic) = group.topics.iter().find(is_replaced).filter(|_| is_foreign) {
                let name = group.name;
                return Err(format!(
                    "consumer group {name} reads topic {topic}: stop its members first"
                ));
            }
        }
        Ok(())
    }

    /// What happens to data and secrets, one phrase each.
    pub(super) fn describe(
        &self,
        cluster: &ClusterState,
        stack: &str,
        stored: &StoredPoint,
    ) -> Vec<String> {
        let mut effects = Vec::new();
        for name in &self.volumes {
            let exists = cluster.fleet.view.volumes.contains_key(name);
            effects.push(if exists {
                format!("volume {name} loses all later writes")
            } else {
                format!("volume {name} is created again")
            });
        }
        let is_removed = cluster.fleet.stack_services(stack).next().is_none();
        let mut kept = cluster.fleet.volumes_of(stack);
        if is_removed && kept.any(|volume| self.volumes.contains(&volume.name)) {
            effects.push("`stack rm` has kept those writes, and so does --keep-data".to_owned());
        }
        for name in &self.emptied_volumes {
            effects.push(format!("volume {name} is emptied: it had no files yet"));
        }
        for name in &self.later_volumes {
            effects.push(format!(
                "volume {name} is kept: no restored service mounts it"
            ));
        }

        for name in &self.topics {
            effects.push(format!("topic {name} loses all later records"));
        }
        for name in &self.removed_topics {
            effects.push(format!("topic {name} is removed: it did not exist yet"));
        }
        let mut topics = cluster.streams.topics.keys();
        let writes_data = !self.volumes.is_empty() || self.key_prefix.is_some();
        if !self.topics.is_empty()
            || writes_data && topics.any(|it| it.starts_with(&topic_prefix(stack)))
        {
            effects.push("consumer groups go back, and may read records again".to_owned());
        }

        let mut services = cluster.fleet.stack_services(stack);
        let has_etcd =
            services.any(|it| it.current.spec.builtin == Some(service::builtin::Builtin::Etcd));
        if let Some(prefix) = self
            .key_prefix
            .as_ref()
            .filter(|_| has_etcd || stored.info.keys > 0)
        {
            effects.push(format!("the keys below {prefix} lose all later changes"));
        }

        // Uploaded files are part of the changes to their services.
        for SecretChange { name, is_new, .. } in &self.secrets {
            match service::stack_of_upload(name) {
                Some(_) => {}
                None if *is_new => effects.push(format!("secret {name} is created again")),
                None => effects.push(format!("secret {name} gets its earlier value")),
            }
        }
        effects
    }

    /// Finds the volumes of the point with which its services would otherwise start empty.
    fn add_missing_volumes(&mut self, fleet: &Fleet, stored: &StoredPoint) {
        let missing = stored.info.volumes.iter().filter(|name| {
            let volume = fleet.view.volumes.get(*name);
            volume.is_none_or(|volume| volume.copy.is_none())
        });
        self.volumes.extend(missing.cloned());
    }

    /// Finds the volumes and topics that are newer than the point.
    fn add_later_data(&mut self, cluster: &ClusterState, stack: &str, stored: &StoredPoint) {
        let info = &stored.info;
        let is_left_out = |kind: &str, name: &str| info.lacks.contains(&format!("{kind} {name}"));

        for volume in cluster.fleet.volumes_of(stack) {
            let name = &volume.name;
            if info.volumes.contains(name) || is_left_out("volume", name) {
                continue;
            }
            // A global service has a volume on each worker, also on those that have joined since.
            let mut specs = self.services.iter().map(|service| &service.spec);
            if specs.any(|spec| spec.uses_volume(name, spec.replicas)) {
                self.emptied_volumes.push(name.clone());
            } else {
                self.later_volumes.push(name.clone());
            }
        }

        let prefix = topic_prefix(stack);
        let topics = cluster.streams.topics.keys();
        let later = topics.filter(|name| {
            name.starts_with(&prefix) && !info.topics.contains(name) && !is_left_out("topic", name)
        });
        self.removed_topics = later.cloned().collect();
    }

    async fn add_secrets(
        &mut self,
        points: &Points,
        cluster: &ClusterState,
        stored: &StoredPoint,
    ) -> Result<(), String> {
        let handle = &points.job.handle;
        let key = handle
            .point_secrets_key(cluster, stored.manifest.storage_key)
            .await;
        let key = key.map_err(|error| error.message)?;
        let has_value = async |name: &str, value: &Plaintext| {
            let opened = handle.open_secret(cluster, name).await;
            let opened = opened.map_err(|error| error.message)?;
            Ok::<_, String>(opened.is_some_and(|(_, present)| present == *value))
        };

        for (name, sealed) in &stored.definition.secrets {
            let value = key.open(sealed, secret_context(name));
            let value = value.ok_or_else(|| format!("secret {name} is corrupt in this point"))?;
            let exists = |name: &String| cluster.fleet.secrets.contains_key(name);

            // Uploaded files never change, but a stack that was created again reuses their names.
            let mut name = name.clone();
            if service::stack_of_upload(&name).is_some()
                && exists(&name)
                && !has_value(&name, &value).await?
            {
                let unique = format!("{name}.{}", stored.info.id);
                rename_secret(&mut self.services, &name, &unique);
                name = unique;
            }

            if !has_value(&name, &value).await? {
                check_secret(&cluster.fleet, &points.stack, &name)?;
                self.secrets.push(SecretChange {
                    is_new: !exists(&name),
                    name,
                    value,
                });
            }
        }
        Ok(())
    }
}

fn check_scope(stored: &StoredPoint, scope: &RestoreScope) -> Result<(), String> {
    let info = &stored.info;
    let (kind, name, known) = match scope {
        RestoreScope::Volume(name) => ("volume", name, &info.volumes),
        RestoreScope::Topic(name) => ("topic", name, &info.topics),
        RestoreScope::Stack | RestoreScope::Release | RestoreScope::KeyPrefix(_) => return Ok(()),
    };
    if known.contains(name) {
        return Ok(());
    }

    let known = if known.is_empty() {
        "none".to_owned()
    } else {
        known.join(", ")
    };
    Err(format!(
        "restore point {} has no {kind} {name}; it has {known}",
        info.id
    ))
}

pub(super) fn check_volume(fleet: &Fleet, stack: &str, name: &str) -> Result<(), String> {
    let Some(volume) = fleet.view.volumes.get(name) else {
        return Ok(());
    };
    if volume.stack.as_deref() != Some(stack) {
        return Err(format!(
            "volume {name} no longer belongs to stack {stack}: remove it first"
        ));
    }

    let worker = volume.worker.and_then(|id| fleet.view.workers.get(&id));
    match worker.filter(|worker| worker.is_gone() && volume.copy.is_some() && !volume.is_replicated)
    {
        Some(worker) => Err(format!(
            "volume {name} is on {0}, which is down: start it; if its machine is lost, run \
             `node rm --force {0}`",
            worker.name
        )),
        None => Ok(()),
    }
}

/// Refuses to write a secret that belongs to others, or that others use.
pub(super) fn check_secret(fleet: &Fleet, stack: &str, name: &str) -> Result<(), String> {
    let Some(secret) = fleet.secrets.get(name) else {
        let checked = fleet.check_new_secret(name, Some(stack));
        return checked.map_err(|refused| refused.message);
    };
    if secret.stack.as_deref() != Some(stack) {
        return Err(format!(
            "secret {name} no longer belongs to stack {stack}: remove it first"
        ));
    }

    let mut specs = fleet.view.services.values().map(|it| &it.current.spec);
    match specs.find(|spec| spec.stack.as_deref() != Some(stack) && spec.uses_secret(name)) {
        Some(spec) => Err(format!(
            "secret {name} would change, and service {} of another stack uses it: remove that \
             service first",
            spec.name
        )),
        None => Ok(()),
    }
}

/// A specification names secrets in several places, and no other text equals the name of an upload.
fn rename_secret(services: &mut Vec<ReleaseService>, old: &str, new: &str) {
    fn rename(json: &mut Value, old: &str, new: &str) {
        match json {
            Value::String(text) if text == old => new.clone_into(text),
            Value::Array(items) => items.iter_mut().for_each(|item| rename(item, old, new)),
            Value::Object(fields) => fields.values_mut().for_each(|it| rename(it, old, new)),
            _ => {}
        }
    }

    let mut json = serde_json::to_value(&*services).expect("services are plain data");
    rename(&mut json, old, new);
    *services = serde_json::from_value(json).expect("only the values of texts have changed");
}
