//! What a manager publishes about the keys of built-in services.

use crate::Status;
use kv::namespace::{Namespace, namespace_of, stack_of};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamespaceStatus {
    pub prefix: String,
    pub state: Namespace,
    /// The size at which it accepts no more puts, by its quotas and this manager's disk.
    pub limit_bytes: u64,
}

impl NamespaceStatus {
    pub fn stack(&self) -> &str {
        stack_of(&self.prefix)
    }

    pub fn is_full(&self) -> bool {
        self.state.bytes >= self.limit_bytes
    }
}

impl Status {
    /// The namespace that contains `key`, if that has any data.
    pub fn namespace(&self, key: &[u8]) -> Option<&NamespaceStatus> {
        let prefix = namespace_of(key)?;
        let all = &self.namespaces;
        let position = all.binary_search_by(|status| status.prefix.as_str().cmp(prefix));
        all.get(position.ok()?)
    }
}
