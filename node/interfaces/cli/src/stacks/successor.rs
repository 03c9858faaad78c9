//! What the new specification of a service inherits from an old one, and where the two conflict.

use crate::Error;
use service::Spec;

/// `./d/sub` is a volume of its own, but a part of that of `./d` if the file mounts both. A change
/// between the two must not hide what tasks have written.
pub(super) fn check_project_dirs(old: &Spec, new: &Spec) -> Result<(), Error> {
    for was in old.volumes.iter().filter(|mount| mount.no_copy) {
        let now = new
            .volumes
            .iter()
            .find(|mount| mount.no_copy && mount.target == was.target);
        if let Some(now) = now.filter(|now| now.volume != was.volume && now.subpath != was.subpath)
        {
            return Err(Error::usage(
                format!(
                    "{} has the files of {} in volume {}, but would get volume {}: nested directories share the volume of the outer one",
                    old.name, was.target, was.volume, now.volume
                ),
                "save the files with `volume export`, remove the service, and apply again",
            ));
        }
    }
    Ok(())
}

/// Keeps what operators have set with `service update`, and what a Compose file cannot say.
pub(super) fn keep_settings_without_keys(new: &mut Spec, old: &Spec) {
    if new.builtin.is_some() {
        return;
    }
    if new.image.is_none() {
        new.upstreams.clone_from(&old.upstreams);
        new.cluster_dns = old.cluster_dns;
    }
    if new.is_reachable() {
        new.traffic.clone_from(&old.traffic);
        (new.feature, new.slo) = (old.feature.clone(), old.slo);
    }
    new.class = old.class;
    new.lease |= old.lease && !old.needs_lease();
    // The file decides on the order of an update, which may not allow a ramp.
    new.update.ramp.clone_from(&old.update.ramp);
    if new.update.ramp.is_some() && new.check().is_err() {
        new.update.ramp = None;
    }
}

/// Whether `new` cannot run beside `old`, as after a service was renamed.
pub(super) fn is_in_the_way(old: &Spec, new: &Spec) -> bool {
    let has_volume = |name: &String| old.volumes.iter().any(|mount| mount.volume == *name);
    // A former member of its cluster would keep the name, and serve clients from other data.
    let stack = new.stack.as_deref().unwrap_or_default();
    let is_old_name = |alias: &String| old.name == format!("{stack}-{alias}");
    old.port_conflict(new).is_some()
        || (new.builtin.is_some() && new.container.aliases.iter().any(is_old_name))
        || new
            .host_ports()
            .iter()
            .any(|port| old.host_ports().contains(port))
        || new
            .volumes
            .iter()
            .any(|mount| !mount.shared && has_volume(&mount.volume))
}
