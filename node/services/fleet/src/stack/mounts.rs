//! Keeps a release from hiding a service's data behind other files.
//!
//! The volume behind a project directory, and the path behind `${PWD}`, follow from more than the
//! line that mounts them. They can change with a profile, a `:ro` or another checkout.

use crate::Fleet;
use base::error::Refusal;
use base::records::{Refused, refuse};
use service::Spec;
use service::spec::Mount;

/// Refuses `new` if it has other files where `old` has a project directory's volume, or writes to a
/// host path.
pub(super) fn check_switches(old: &Spec, new: &Spec) -> Result<(), Refused> {
    for before in project_volumes(old) {
        let volume = &before.volume;
        let target = &before.target;
        let after = project_volumes(new).find(|mount| mount.target == *target);

        if let Some(after) = after.filter(|after| after.volume != *volume) {
            let way_out = format!("mount {volume} there as an external volume");
            return refuse_switch(old, target, volume, &after.volume, &way_out);
        }
        if has_copy_at(new, target) {
            let way_out = "list the directory in `x-data-dirs`";
            return refuse_switch(old, target, volume, "a copy from the project", way_out);
        }
    }

    for before in old.container.binds.iter().filter(|bind| !bind.read_only) {
        let mut binds = new.container.binds.iter();
        let after = binds.find(|bind| bind.target == before.target);
        if let Some(after) = after.filter(|after| after.source != before.source) {
            let way_out = "write that path in the file, without a variable such as PWD";
            return refuse_switch(old, &before.target, &before.source, &after.source, way_out);
        }
    }
    Ok(())
}

/// Only `apply` can seed a volume. A rollback would start the service on an empty one.
pub(super) fn check_project_volumes_exist(
    fleet: &Fleet,
    stack: &str,
    spec: &Spec,
) -> Result<(), Refused> {
    let running = fleet.stack_service(stack, &spec.name);
    let is_missing = |mount: &&Mount| {
        !fleet.view.volumes.contains_key(&mount.volume)
            && running.is_none_or(|old| !old.current.spec.uses_volume(&mount.volume, 1))
    };
    let Some(mount) = project_volumes(spec).find(is_missing) else {
        return Ok(());
    };

    let message = format!(
        "service {} needs the volume {}, which no longer exists: import it with `volume import`, or apply the file again",
        spec.name, mount.volume
    );
    refuse(Refusal::NotFound, message)
}

fn project_volumes(spec: &Spec) -> impl Iterator<Item = &Mount> {
    let prefix = format!("{}-dir", spec.stack.as_deref().unwrap_or_default());
    let mounts = spec.volumes.iter();
    mounts.filter(move |mount| mount.no_copy && mount.volume.starts_with(&prefix))
}

fn has_copy_at(spec: &Spec, target: &String) -> bool {
    let container = &spec.container;
    let is_copy = container.secret_dirs.contains(target)
        || container.archives.iter().any(|it| it.target == *target);
    // In version 0.2, an archive at the target of a volume seeds it.
    is_copy && spec.volumes.iter().all(|mount| mount.target != *target)
}

fn refuse_switch(
    service: &Spec,
    target: &str,
    before: &str,
    after: &str,
    way_out: &str,
) -> Result<(), Refused> {
    let name = &service.name;
    let message = format!(
        "service {name} has its files of {target} in {before}, but would get {after} there: to keep them, {way_out}; to switch, use --switch-mounts, which deletes nothing"
    );
    refuse(Refusal::Conflict, message)
}
