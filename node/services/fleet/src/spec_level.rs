//! `Spec::feature_level` for JSON, without building the specification. Defaults are not written.

use serde::Deserialize;
use serde::de::IgnoredAny;
use service::spec::PortMode;

#[derive(Deserialize)]
pub(crate) struct NewSpecFields {
    builtin: Option<IgnoredAny>,
    #[serde(default)]
    container: NewContainerFields,
    #[serde(default)]
    update: NewUpdateFields,
    #[serde(default)]
    ports: Vec<NewPortFields>,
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
}

impl NewSpecFields {
    pub(crate) fn are_used(&self) -> bool {
        self.builtin.is_some()
            || self.update.start_first_on_shutdown.is_some()
            || self.ports.iter().any(|port| port.mode == PortMode::Ipv4)
            || self.container.alias_checks.is_some()
            || self.container.dns.is_some()
    }
}
