//! `Spec::feature_level` for JSON, without building the specification. Defaults are not written.

use serde::Deserialize;
use serde::de::IgnoredAny;
use service::spec::PortMode;

#[derive(Deserialize)]
pub(crate) struct NewSpecFields {
    builtin: Option<IgnoredAny>,
    failover: Option<IgnoredAny>,
    #[serde(default)]
    container: NewContainerFields,
    #[serde(default)]
    update: NewUpdateFields,
    #[serde(default)]
    ports: Vec<NewPortFields>,
    depends_on: Option<IgnoredAny>,
    #[serde(default)]
    placement: NewPlacementFields,
    #[serde(default)]
    volumes: Vec<NewMountFields>,
}

#[derive(Deserialize)]
struct NewMountFields {
    replicated: Option<IgnoredAny>,
}

#[derive(Default, Deserialize)]
struct NewUpdateFields {
    start_first_on_shutdown: Option<IgnoredAny>,
}

#[derive(Deserialize)]
struct NewPortFields {
    #[serde(default)]
    mode: PortMode,
}

#[derive(Default, Deserialize)]
struct NewContainerFields {
    alias_checks: Option<IgnoredAny>,
    dns: Option<IgnoredAny>,
    network_volumes: Option<IgnoredAny>,
}

#[derive(Default, Deserialize)]
struct NewPlacementFields {
    peer_group: Option<IgnoredAny>,
    upcoming: Option<IgnoredAny>,
}

impl NewSpecFields {
    pub(crate) fn are_used(&self) -> bool {
        self.builtin.is_some()
            || self.failover.is_some()
            || self.update.start_first_on_shutdown.is_some()
            || self.ports.iter().any(|port| port.mode == PortMode::Ipv4)
            || self.depends_on.is_some()
            || self.placement.peer_group.is_some()
            || self.placement.upcoming.is_some()
            || self.container.alias_checks.is_some()
            || self.container.dns.is_some()
            || self.container.network_volumes.is_some()
            || self.volumes.iter().any(|mount| mount.replicated.is_some())
    }
}
