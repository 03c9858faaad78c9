//! The volumes of a task.

use crate::Spec;
use crate::check::NAME_PATTERN;
use crate::spec::Mode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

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
        let is_wanted = |slot: &u64| self.mode == Mode::Global || *slot <= u64::from(replicas);
        let slot = name
            .rsplit('-')
            .next()
            .and_then(|slot| slot.parse().ok())
            .filter(is_wanted);
        self.volumes.iter().any(|mount| {
            if mount.per_replica {
                slot.is_some_and(|slot| mount.of_slot(slot).volume == name)
            } else {
                mount.volume == name
            }
        })
    }

    pub fn has_volumes_per_replica(&self) -> bool {
        self.volumes.iter().any(|mount| mount.per_replica)
    }
}
