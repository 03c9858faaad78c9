//! `Spec::feature_level` for JSON, without building the specification. Defaults are not written.

use serde::Deserialize;
use serde::de::IgnoredAny;

#[derive(Deserialize)]
pub(crate) struct NewSpecFields {
    builtin: Option<IgnoredAny>,
    #[serde(default)]
    container: NewContainerFields,
}

#[derive(Default, Deserialize)]
struct NewContainerFields {
    alias_checks: Option<IgnoredAny>,
    dns: Option<IgnoredAny>,
}

impl NewSpecFields {
    pub(crate) fn are_used(&self) -> bool {
        self.builtin.is_some()
            || self.container.alias_checks.is_some()
            || self.container.dns.is_some()
    }
}
