//! Access as records: one per token, API key and revoked certificate, and one each for the keyring
//! and the settings.

use crate::Access;
use base::records::{Changed, Stored, write};
use base::view::{Error, record_key as key};
use identity::Serial;
use std::sync::Arc;

const TOKEN: u8 = 0x66;
const KEYRING: u8 = 0x69;
const SETTINGS: u8 = 0x6b;
const API_KEY: u8 = 0x6d;
const REVOCATION: u8 = 0x6e;

/// Identifies a record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    Token(u64),
    Keyring,
    Settings,
    #[expect(clippy::enum_variant_names, reason = "an API key is called that")]
    ApiKey(String),
    Revocation(Serial),
}

impl Access {
    /// Adds a stored record. Returns false if it belongs to another subject.
    pub fn load_record(&mut self, record: Stored<'_>) -> Result<bool, Error> {
        match record.shape() {
            (TOKEN, 8) => _ = self.tokens.insert(record.id(), record.read()?),
            (KEYRING, 0) => self.keyring = Arc::new(record.read()?),
            (SETTINGS, 0) => self.settings = Arc::new(record.read()?),
            (API_KEY, _) => _ = self.api_keys.insert(record.name()?, record.read()?),
            (REVOCATION, _) => {
                let serial = record.name()?.parse().map_err(|_| record.unknown_key())?;
                self.revocations.insert(serial, record.read()?);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Adds the records that have changed since the last call. `index` is the last entry.
    pub fn take_changes(&mut self, index: u64, changed: &mut Vec<Changed>) {
        for of in self.changes.take_keys() {
            let (key, value) = match &of {
                Key::Token(id) => (key(TOKEN, &[*id], &[]), self.tokens.get(id).map(write)),
                Key::Keyring => (key(KEYRING, &[], &[]), Some(write(&*self.keyring))),
                Key::Settings => (key(SETTINGS, &[], &[]), Some(write(&*self.settings))),
                Key::ApiKey(id) => (
                    key(API_KEY, &[], id.as_bytes()),
                    self.api_keys.get(id).map(write),
                ),
                Key::Revocation(serial) => (
                    key(REVOCATION, &[], serial.to_string().as_bytes()),
                    self.revocations.get(serial).map(write),
                ),
            };
            // Ids are the indexes of the entries that created them.
            let is_new = of == Key::Token(index);
            changed.push(Changed { key, value, is_new });
        }
    }
}
