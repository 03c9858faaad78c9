//! API keys and join tokens expire at a log time. That must change when log time and dates diverge.

use crate::Access;
use crate::records::Key;

impl Access {
    /// Gives each key and token the expiry that `moved` returns for its creation and its expiry.
    pub fn move_expiries(&mut self, moved: impl Fn(u64, u64) -> u64) {
        for (id, token) in self.tokens.clone().iter() {
            let mut token = token.clone();
            token.expires_ms = moved(token.created_ms, token.expires_ms);
            if self.tokens.get(id) != Some(&token) {
                self.tokens.insert(*id, token);
                self.mark_dirty(Key::Token(*id));
            }
        }

        for (id, key) in self.api_keys.clone().iter() {
            let mut key = key.clone();
            key.expires_ms = key.expires_ms.map(|end_ms| moved(key.created_ms, end_ms));
            if self.api_keys.get(id) != Some(&key) {
                self.api_keys.insert(id.clone(), key);
                self.mark_dirty(Key::ApiKey(id.clone()));
            }
        }
    }
}
