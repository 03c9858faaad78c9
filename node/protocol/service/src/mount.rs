//! The volumes of a task.

use crate::Spec;
use crate::check::NAME_PATTERN;
use crate::container::{is_below, is_target};
use crate::spec::Mode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The size limits that are possible: each needs a file system.
const SIZE_BYTES: std::ops::RangeInclusive<u64> = 16 << 20..=15 << 40;

/// The default size of a replicated volume. Only written blocks take space.
pub const REPLICATED_SIZE_BYTES: u64 = 100 << 30;
/// Marks the services of a stack that was applied with `--replicate-volumes`.
pub const REPLICATE_LABEL: &str = "seaworthy.replicate-volumes";

/// What is in these paths belongs to each machine, and is not the data of a service.
const SYSTEM_TREES: &str = "/bin /boot /dev /etc/group /etc/hostname /etc/hosts /etc/localtime \
    /etc/machine-id /etc/os-release /etc/passwd /etc/resolv.conf /etc/ssl/certs /etc/timezone /lib \
    /proc /run /sys /tmp/.X11-unix /usr/bin /usr/lib /usr/share/zoneinfo /var/log/journal /var/run";
/// The same, but a service can have a directory of its own below them.
const SYSTEM_DIRS: [&str; 5] = ["/", "/etc", "/tmp", "/usr/src", "/var/log"];

/// A volume in a task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Mount {
    #[schemars(pattern(NAME_PATTERN))]
    pub volume: String,
    /// Path in the task.
    #[schemars(pattern("^/"))]
    pub target: String,
    /// Whether several tasks may use it at the same time, all on its worker. Otherwise it has a
    /// single writer.
    #[serde(default)]
    pub shared: bool,
    /// Whether the task can only read it. Needs an image.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub read_only: bool,
    /// Whether each replica has a volume of its own, `VOLUME-SLOT`. In a global service, each
    /// worker has one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub per_replica: bool,
    /// The size limit with which the volume is created, and which it must have. Zero: any.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub size_bytes: u64,
    /// Whether the volume is created with replicas on three workers, so that its tasks fail over.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replicated: bool,
    /// The directory in the volume that is mounted, such as `a/b`. It is created if it is missing.
    /// Needs an image, and a worker that runs as root.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subpath: Option<String>,
    /// Whether an empty volume does not get the files that the image has at the target.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_copy: bool,
    /// The source of the entry of `container.binds` with the same target. The volume has no files
    /// then. It stands for that path, and so keeps the service on its worker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worker_path: Option<String>,
}

/// A file or directory of the worker. Needs the permission `host-paths`; for writing, `create` and
/// `follow_mounts` also `host-commands`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Bind {
    /// Path on the worker.
    #[schemars(pattern("^/"))]
    pub source: String,
    #[schemars(pattern("^/"))]
    pub target: String,
    #[serde(default)]
    pub read_only: bool,
    /// Whether all workers have the same files there, as with NFS.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shared: bool,
    /// Whether a missing source is created as a directory, unless the worker has had it before.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub create: bool,
    /// Whether file systems below the source appear too, also later ones (`rslave`). `read_only`
    /// does not apply to them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follow_mounts: bool,
}

impl Bind {
    /// Whether it may have files of a service that other workers lack.
    pub fn is_local_data(&self) -> bool {
        let source = self.source.as_str();
        let is_inside = |tree| source == tree || is_below(source, tree);
        !self.shared && !SYSTEM_DIRS.contains(&source) && !SYSTEM_TREES.split(' ').any(is_inside)
    }
}

impl Spec {
    /// The paths and devices that must already exist on a worker for a task to start. A path that
    /// stands for a volume is left out, because the volume decides where its tasks run.
    pub fn host_paths(&self) -> BTreeSet<&String> {
        let is_volume = |bind: &Bind| {
            let mut volumes = self.volumes.iter();
            volumes.any(|mount| mount.worker_path.as_ref() == Some(&bind.source))
        };
        let binds = self.container.binds.iter();
        let binds = binds.filter(|bind| !bind.create && !is_volume(bind));

        let devices = self.container.devices.iter().map(|device| &device.source);
        binds.map(|bind| &bind.source).chain(devices).collect()
    }
}

/// What backups contain of a service's volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct VolumeBackup {
    /// Runs in a task before its volumes are copied, such as a dump. It must succeed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
    /// The targets of the volumes. Default: all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub paths: Vec<String>,
}

/// Checks the size limit of `what`. Zero is no limit.
pub fn check_size_limit(what: &str, bytes: u64) -> Result<(), String> {
    if bytes == 0 || SIZE_BYTES.contains(&bytes) {
        return Ok(());
    }
    Err(format!(
        "the size limit of {what} is {bytes} bytes: it must be 16 MiB to 15 TiB"
    ))
}

impl Mount {
    /// This mount of a service, with the volume that the tasks of `slot` get.
    pub fn of_slot(&self, slot: u64) -> Mount {
        let mut mount = self.clone();
        if self.per_replica {
            mount.volume += &format!("-{slot}");
        }
        mount
    }

    /// Whether the tasks of some slot get the volume `name`.
    pub fn can_resolve_to(&self, name: &str) -> bool {
        if self.per_replica {
            volume_slot(name).is_some_and(|slot| self.of_slot(slot).volume == name)
        } else {
            self.volume == name
        }
    }

    /// Whether two mounts can mean the same volume, at any number of replicas.
    pub fn overlaps(&self, other: &Mount) -> bool {
        match (self.per_replica, other.per_replica) {
            (true, true) => self.volume == other.volume,
            (true, false) => self.can_resolve_to(&other.volume),
            (false, _) => other.can_resolve_to(&self.volume),
        }
    }

    /// For a result of [`Mount::of_slot`]: the name in the service's specification.
    pub fn declared_name(&self) -> &str {
        let parts = self.volume.rsplit_once('-').filter(|_| self.per_replica);
        parts.map_or(&self.volume, |(name, _)| name)
    }
}

impl Spec {
    /// The mounts of the tasks of `slot`.
    pub fn volumes_of(&self, slot: u64) -> Vec<Mount> {
        self.volumes
            .iter()
            .map(|mount| mount.of_slot(slot))
            .collect()
    }

    /// Whether a task mounts the volume `name` while the service has this number of replicas.
    pub fn uses_volume(&self, name: &str, replicas: u32) -> bool {
        self.mount_of(name, replicas).is_some()
    }

    /// The mount for which [`Spec::uses_volume`] holds.
    pub fn mount_of(&self, name: &str, replicas: u32) -> Option<&Mount> {
        let is_wanted = |slot: &u64| self.mode == Mode::Global || *slot <= u64::from(replicas);
        let slot = volume_slot(name).filter(is_wanted);
        self.volumes.iter().find(|mount| {
            if mount.per_replica {
                slot.is_some_and(|slot| mount.of_slot(slot).volume == name)
            } else {
                mount.volume == name
            }
        })
    }

    /// Whether the service wants the volume `name` in backups.
    pub fn backs_up(&self, name: &str) -> bool {
        let both = self.backup.as_ref().zip(self.mount_of(name, self.replicas));
        both.is_some_and(|(backup, mount)| {
            mount.worker_path.is_none()
                && (backup.paths.is_empty() || backup.paths.contains(&mount.target))
        })
    }

    /// The volumes that all its tasks have.
    pub fn common_volumes(&self) -> impl Iterator<Item = &String> {
        self.volumes
            .iter()
            .filter(|mount| !mount.per_replica)
            .map(|mount| &mount.volume)
    }

    pub(crate) fn check_mount_options(&self, mount: &Mount) -> Result<(), String> {
        let kind = |mount: &Mount| {
            (
                mount.shared,
                mount.per_replica,
                mount.size_bytes,
                mount.replicated,
                mount.worker_path.clone(),
            )
        };
        let first = self
            .volumes
            .iter()
            .find(|other| other.volume == mount.volume);
        let is_bound = |path: &String| {
            let mut binds = self.container.binds.iter();
            binds.any(|bind| bind.source == *path && bind.target == mount.target)
        };
        let why = match (&mount.subpath, &mount.worker_path) {
            _ if first.is_some_and(|first| kind(first) != kind(mount)) => {
                "is mounted twice with different settings: use the same ones"
            }
            _ if self.image.is_none() && first != Some(mount) => {
                "is mounted twice, which needs an image"
            }
            (Some(path), _) if self.image.is_none() || !is_target(&format!("/{path}")) => {
                "has a `subpath`: it needs an image, and must be a relative path without `.` or `..`"
            }
            (_, Some(path)) if !is_bound(path) => {
                "has a `worker_path`: `container.binds` must mount that at the same target"
            }
            (subpath, Some(_)) if subpath.is_some() || mount.size_bytes > 0 => {
                "has a `worker_path`: it can have neither a `subpath` nor a size limit"
            }
            _ if mount.replicated && !self.can_replicate(mount) => {
                "cannot be replicated: it is a path of the worker, or belongs to a global service"
            }
            _ => return Ok(()),
        };
        Err(format!("volume `{}` {why}", mount.volume))
    }

    /// Whether the volume of `mount` could follow its tasks to another worker.
    pub fn can_replicate(&self, mount: &Mount) -> bool {
        mount.worker_path.is_none() && !(self.mode == Mode::Global && mount.per_replica)
    }

    pub fn has_volumes_per_replica(&self) -> bool {
        self.volumes.iter().any(|mount| mount.per_replica)
    }
}

/// The slot to which a volume belongs, if a mount for each replica has created it.
pub fn volume_slot(name: &str) -> Option<u64> {
    name.rsplit('-').next()?.parse().ok()
}

/// The sets of volumes that services join, directly or through other volumes. Each set must be on
/// one worker. A volume that is always mounted alone is in none.
pub fn volume_groups<'a>(specs: impl IntoIterator<Item = &'a Spec>) -> Vec<BTreeSet<String>> {
    let mut neighbours: BTreeMap<&String, Vec<&String>> = BTreeMap::new();
    for spec in specs {
        let mut names = spec.common_volumes().chain(&spec.placement.with_volumes);
        let Some(first) = names.next() else { continue };
        for name in names {
            neighbours.entry(first).or_default().push(name);
            neighbours.entry(name).or_default().push(first);
        }
    }
    let mut groups = Vec::new();
    while let Some((first, mut open)) = neighbours.pop_first() {
        let mut group = BTreeSet::from([first.clone()]);
        while let Some(name) = open.pop() {
            if let Some(more) = neighbours.remove(name) {
                group.insert(name.clone());
                open.extend(more);
            }
        }
        groups.push(group);
    }
    groups
}
