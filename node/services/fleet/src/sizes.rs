//! Tells the scheduler the sizes of specifications and secrets.

use crate::Fleet;
use crate::records::Key;
use base::types::ServiceId;
use serde_json::Value;
use service::Spec;
use std::sync::Arc;

/// Memory that a string needs besides its text, bytes. Many short arguments need far more memory
/// than their JSON.
const STRING_BYTES: usize = 64;

impl Fleet {
    pub(crate) fn insert_spec(&mut self, key: (ServiceId, u64), spec: Arc<Spec>) {
        let json = serde_json::to_value(&*spec).unwrap_or_default();
        let bytes = json.to_string().len() + count_strings(&json) * STRING_BYTES;
        self.view.sizes.specs.insert(key, bytes as u64);
        self.specs.insert(key, spec);
    }

    pub(crate) fn remove_spec(&mut self, key: (ServiceId, u64)) {
        self.view.sizes.specs.remove(&key);
        self.specs.remove(&key);
    }

    /// Must follow each change of the versions of a secret, and its removal.
    pub(crate) fn secret_changed(&mut self, name: &str) {
        self.index_secret(name);
        self.changes.mark(Key::Secret(name.to_owned()));
    }

    /// Tells the scheduler the newest version of a secret, and the sizes of all its versions.
    pub(crate) fn index_secret(&mut self, name: &str) {
        let sizes = &mut self.view.sizes.secrets;
        let Some(secret) = self.secrets.get(name) else {
            self.view.secrets.remove(name);
            sizes.remove(name);
            return;
        };
        self.view.secrets.insert(name.to_owned(), secret.newest());
        let versions = secret.versions.iter();
        let versions = versions.map(|(version, data)| (*version, data.sealed.len() as u64));
        sizes.insert(name.to_owned(), versions.collect());
    }
}

fn count_strings(json: &Value) -> usize {
    match json {
        Value::String(_) => 1,
        Value::Array(items) => items.iter().map(count_strings).sum(),
        Value::Object(fields) => fields.values().map(count_strings).sum(),
        _ => 0,
    }
}
