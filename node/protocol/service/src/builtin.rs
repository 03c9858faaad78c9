//! Services that stand for the cluster's own Kafka or etcd API. They have names, but no tasks.

use crate::Spec;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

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
        let Some(builtin) = self.builtin else { return };
        if self.stack.is_none() {
            faults.push("a built-in service needs a stack: use `seaworthy apply`".to_owned());
        }
        if *self != self.as_builtin(builtin) {
            faults.push("a built-in service has no tasks: set `replicas` to 0, and keep only its names, networks and labels".to_owned());
        }
    }
}
