//! The admin API keys that `init` and `join` store on the machines of managers. Each belongs to a
//! member id, so it ends with that membership, also if a new disk joins under the same name.

use crate::Access;
use crate::records::Key;
use base::member::Member;
use base::records::EntryContext;
use base::types::NodeId;
use identity::permissions::OwnedObject;
use identity::{ApiKey, Grants};
use std::collections::BTreeSet;

impl Access {
    /// Revokes the keys of `member`, even the last admin API key: `api-key admin` works on every
    /// remaining manager.
    pub fn revoke_machine_keys(&mut self, member: NodeId, at: EntryContext) {
        for key in self.unrevoked_keys(|key| key.member == Some(member)) {
            let message = format!("API key {} of machine {} revoked", key.id, key.user);
            self.put_api_key(key.revoke(at.time_ms));
            self.emit("api_key.revoked", message, at);
        }
    }

    /// Migrates the machine keys of feature level 1, which only have the name of their machine.
    pub fn bind_machine_keys(&mut self, members: &[Member]) {
        let is_permanent_admin = |key: &ApiKey| {
            key.expires_ms.is_none() && key.grants.check_includes(&Grants::all()).is_ok()
        };
        for key in self.unrevoked_keys(is_permanent_admin) {
            if let member @ Some(_) = namesake(&key, members) {
                self.put_api_key(ApiKey { member, ..key });
            }
        }
    }

    /// Migrates the grants of feature level 1: see [`Grants::migrated`].
    pub fn migrate_grants(&mut self, objects: &BTreeSet<OwnedObject>) {
        for key in self.unrevoked_keys(|_| true) {
            let grants = key.grants.migrated(objects);
            if grants != key.grants {
                self.put_api_key(ApiKey { grants, ..key });
            }
        }
    }

    /// A restore gives all members new ids. Machines that are still members keep their keys, and
    /// the others lose them. If that would leave none, the operator may have no other key, so all
    /// pass to the first member, until it gets one of its own.
    pub fn restore_machine_keys(&mut self, members: &[Member], at: EntryContext) {
        let keys = self.unrevoked_keys(|key| key.member.is_some());
        let is_any_kept = keys.iter().any(|key| namesake(key, members).is_some());
        let heir = members.first().filter(|_| !is_any_kept);
        for key in keys {
            match (
                namesake(&key, members).or(heir.map(|heir| NodeId(heir.id))),
                key.member,
            ) {
                (None, Some(former)) => self.revoke_machine_keys(former, at),
                (member, _) => self.put_api_key(ApiKey { member, ..key }),
            }
        }
    }

    fn unrevoked_keys(&self, matches: impl Fn(&ApiKey) -> bool) -> Vec<ApiKey> {
        let keys = self.api_keys.values();
        keys.filter(|key| key.revoked_ms.is_none() && matches(key))
            .cloned()
            .collect()
    }

    fn put_api_key(&mut self, key: ApiKey) {
        self.mark_dirty(Key::ApiKey(key.id.clone()));
        self.api_keys.insert(key.id.clone(), key);
    }
}

/// The newest member with the name of the key's user.
fn namesake(key: &ApiKey, members: &[Member]) -> Option<NodeId> {
    let member = members
        .iter()
        .rfind(|member| member.name == key.user.as_str())?;
    Some(NodeId(member.id))
}
