//! Services that stand for the cluster's own Kafka or etcd API. They have names, but no tasks.

use crate::Spec;
use base::types::ServiceId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// etcd's default for `--quota-backend-bytes`.
pub const QUOTA_BYTES_DEFAULT: u64 = 2 << 30;
const TOPIC_DEFAULTS_BYTES_MAX: usize = 1 << 10;
/// Set in the ids of the leases of built-in services.
const LEASE_FLAG: u64 = 1 << 62;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Builtin {
    Kafka,
    Etcd,
}

impl Builtin {
    pub fn name(self) -> &'static str {
        match self {
            Builtin::Kafka => "kafka",
            Builtin::Etcd => "etcd",
        }
    }
}

/// What the settings of the replaced server mean here.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct BuiltinSettings {
    /// etcd: the size of the keys with their history at which puts are refused. Default: 2 GiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quota_bytes: Option<u64>,
    /// Kafka: the number of partitions of a topic that asks for none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partitions: Option<u32>,
    /// Kafka: topics must be created before they are used.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub no_auto_create: bool,
    /// Kafka: the settings, such as `retention.ms`, of each topic that does not have its own.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub topic_defaults: BTreeMap<String, String>,
}

impl BuiltinSettings {
    pub fn is_default(&self) -> bool {
        *self == BuiltinSettings::default()
    }
}

/// The leases of a built-in service add a number of 32 bits to this id.
pub fn lease_base(service: ServiceId) -> u64 {
    LEASE_FLAG | ((service.0 % (1 << 30)) << 32)
}

/// The built-in service whose range has the lease `id`.
pub fn service_of_lease(id: u64) -> Option<ServiceId> {
    (id >> 62 == 1).then_some(ServiceId((id ^ LEASE_FLAG) >> 32))
}

impl Spec {
    /// What the names of a built-in service's topics, groups or keys start with in the cluster.
    /// Names of stacks and services have no separator, so no namespace contains another one.
    pub fn builtin_prefix(&self) -> Option<String> {
        let stack = self.stack.as_deref()?;
        let name = self.name.strip_prefix(stack)?.strip_prefix('-')?;
        Some(match self.builtin? {
            Builtin::Kafka => format!("_stack.{stack}.{name}."),
            Builtin::Etcd => format!("_stack/{stack}/{name}/"),
        })
    }

    /// A built-in service with the names, networks and labels of this one.
    pub fn as_builtin(&self, builtin: Builtin) -> Spec {
        let mut spec = Spec {
            builtin: Some(builtin),
            builtin_settings: self.builtin_settings.clone(),
            stack: self.stack.clone(),
            replicas: 0,
            restarts: self.restarts,
            labels: self.labels.clone(),
            ..Spec::new(self.name.clone(), &[])
        };
        spec.container.aliases.clone_from(&self.container.aliases);
        spec.container.networks.clone_from(&self.container.networks);
        spec.container.internal = self.container.internal;
        spec
    }

    pub(crate) fn check_builtin(&self, faults: &mut Vec<String>) {
        let settings = &self.builtin_settings;
        let Some(builtin) = self.builtin else {
            if !settings.is_default() {
                faults.push("`builtin_settings` needs `builtin`".to_owned());
            }
            return;
        };
        let defaults = settings.topic_defaults.iter();
        let bytes: usize = defaults.map(|(name, value)| name.len() + value.len()).sum();
        if bytes > TOPIC_DEFAULTS_BYTES_MAX || settings.topic_defaults.contains_key("") {
            faults.push(format!(
                "`topic_defaults` has at most {TOPIC_DEFAULTS_BYTES_MAX} bytes of named settings"
            ));
        }
        if settings.partitions == Some(0) || settings.quota_bytes == Some(0) {
            faults.push("`partitions` and `quota_bytes` must not be zero".to_owned());
        }
        if self.stack.is_none() {
            faults.push("a built-in service needs a stack: use `seaworthy apply`".to_owned());
        }
        if *self != self.as_builtin(builtin) {
            faults.push("a built-in service has no tasks: set `replicas` to 0, and keep only its names, networks and labels".to_owned());
        }
    }
}
