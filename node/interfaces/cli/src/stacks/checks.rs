//! What `apply` checks before it builds or uploads anything. The cluster checks the rest.

use super::apply::Run;
use crate::{Error, Exit};
use api_types::Call;
use api_types::operations::{ListServices, ShowSecret, ShowVolume};
use api_types::params::{SECRET, VOLUME};
use api_types::volumes::VolumeInfo;
use base::error::{self, Code};
use compose::ORIGIN_LABEL;
use compose::project::Stack;
use service::Spec;
use std::collections::BTreeSet;

impl Run<'_> {
    pub(super) async fn check(&self, specs: &[Spec]) -> Result<(), Error> {
        self.check_origin()?;
        Box::pin(self.warn_about_duplicates(specs)).await;
        self.check_volumes(specs).await?;
        self.check_network_volumes(specs).await?;
        self.check_external(specs).await
    }

    /// The name of a directory, such as `app`, is too little evidence to replace services.
    fn check_origin(&self) -> Result<(), Error> {
        let Stack { name, origin, .. } = &self.stack;
        let mut own = self.existing.iter();
        if origin.is_none()
            || own.all(|old| old.removing || old.spec.labels.get(ORIGIN_LABEL) == origin.as_ref())
        {
            return Ok(());
        }
        Err(Error::usage(
            format!(
                "stack {name} exists, and may be another project: it was applied from another path, or by name"
            ),
            format!(
                "to change it, use --name {name} or write `name: {name}` in the file; otherwise use another name"
            ),
        ))
    }

    /// `service create`, and `service apply` of 0.1, create the services of a Compose file without
    /// a stack: `db` instead of `shop-db`. A new stack from the same file runs them a second time.
    /// The names may also be equal by chance, so this is only a warning.
    async fn warn_about_duplicates(&self, specs: &[Spec]) {
        if self.stack.name.is_empty() || !self.existing.is_empty() {
            return;
        }
        // An API key may be limited to the names of its stack.
        let Ok((all, _)) = self.remote.list(Call::<ListServices>::new()).await else {
            return;
        };
        for old in &all.services {
            let name = &old.name;
            let new = format!("{}-{}", self.stack.name, old.name);
            let is_standalone = old.spec.stack.is_none() && !old.removing;
            if is_standalone && specs.iter().any(|spec| spec.name == new) {
                self.context.note(&format!(
                    "warning: service {name} exists outside any stack, and {new} does not replace \
                     it; if both come from this file, move its data and run `seaworthy service rm \
                     {name}`"
                ));
            }
        }
    }

    /// Refuses to begin using the volume of other services by chance: `b-data` of the stack `a` has
    /// the same name as `data` of the stack `a-b`.
    async fn check_volumes(&self, specs: &[Spec]) -> Result<(), Error> {
        let mounts = specs
            .iter()
            .filter(|spec| spec.stack.is_some())
            .flat_map(|spec| spec.volumes_of(1));
        let mut names: BTreeSet<String> = mounts.map(|mount| mount.volume).collect();
        names.retain(|name| {
            let mut own = self.existing.iter();
            !self.stack.external_volumes.contains_key(name)
                && !own.any(|old| old.spec.uses_volume(name, u32::MAX))
        });
        for name in names {
            let call = Call::<ShowVolume>::new().with(&VOLUME, name.clone());
            let volume = match self.remote.call(call).await {
                Err(error) if Exit::of(&error) == Exit::NotFound => continue,
                answer => answer?.0.volume,
            };
            if let Some(owner) = other_owner(&volume, &self.stack.name) {
                let error = error::Error::new(Code::Conflict, format!("volume {name} {owner}"));
                return Err(error
                    .hint("rename it, or share it with `external: true`")
                    .into());
            }
        }
        Ok(())
    }

    /// Refuses to turn a volume with files into a network volume: its tasks would start without
    /// them, and backups would go on copying the old ones under that name.
    async fn check_network_volumes(&self, specs: &[Spec]) -> Result<(), Error> {
        for spec in specs {
            for network in &spec.container.network_volumes {
                let name = &network.name;
                let call = Call::<ShowVolume>::new().with(&VOLUME, name.clone());
                let volume = match self.remote.call(call).await {
                    Err(Error::Remote(error))
                        if matches!(error.code, Code::NotFound | Code::Forbidden) =>
                    {
                        continue;
                    }
                    response => response?.0.volume,
                };
                if volume.copy.is_some() {
                    let message = format!("a network volume would hide the files of volume {name}");
                    let hint = "copy them to the server with `volume export`, and give the network \
                                volume another `name`";
                    return Err(error::Error::new(Code::Conflict, message).hint(hint).into());
                }
            }
        }
        Ok(())
    }

    /// Checks that the volumes and secrets exist that the file does not define.
    async fn check_external(&self, specs: &[Spec]) -> Result<(), Error> {
        for (name, location) in &self.stack.external_volumes {
            let call = Call::<ShowVolume>::new().with(&VOLUME, name.clone());
            let found = self.remote.send(call).await;
            if found
                .as_ref()
                .is_err_and(|error| error.code == Code::NotFound)
            {
                let message = format!("{location}: the external volume {name} does not exist");
                let hint = format!(
                    "copy its data with `seaworthy volume import {name}`; for an empty one, use `volume create`"
                );
                return Err(error::Error::new(Code::NotFound, message).hint(hint).into());
            }
            found?;
        }
        let mut secrets: BTreeSet<&String> = specs.iter().flat_map(Spec::secret_names).collect();
        secrets.retain(|name| !self.stack.uploads.contains_key(*name));
        for name in secrets {
            let call = Call::<ShowSecret>::new().with(&SECRET, name.clone());
            match self.remote.send(call).await {
                // Using a secret needs no permission to list it.
                Err(error) if error.code != Code::Forbidden => return Err(error.into()),
                _ => {}
            }
        }
        Ok(())
    }
}

/// Why `stack` must not begin to use `volume`, unless its file calls it external.
fn other_owner(volume: &VolumeInfo, stack: &str) -> Option<String> {
    if !volume.services.is_empty() {
        return Some(format!("is used by {}", volume.services.join(", ")));
    }
    let owner = volume.stack.as_ref().filter(|owner| *owner != stack)?;
    Some(format!("has the files of stack {owner}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stack_does_not_get_the_volume_that_another_one_has_left() {
        let left = |name: &str| VolumeInfo {
            name: name.to_owned(),
            stack: Some("shop".to_owned()),
            ..VolumeInfo::default()
        };
        assert!(other_owner(&left("shop-test-data"), "shop-test").is_some());
        assert_eq!(other_owner(&left("shop-test-data"), "shop"), None);
        assert!(other_owner(&left("named"), "shop-test").is_some());
    }
}
