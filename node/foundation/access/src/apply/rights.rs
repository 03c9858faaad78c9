//! Commands about access: the auth mode, the certificate authority, API keys and revoked
//! certificates.

use super::events::EventSubject;
use super::{EntryContext, Refused, refuse};
use crate::Fleet;
use crate::access::{AuthMode, ReadOnly, Revocation, StoredAuthority};
use crate::command::CommandResult;
use crate::records::Key;
use base::error::Refusal;
use identity::api_key::StoredSecret;
use identity::{ApiKey, Grants, Serial};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of API keys. Beyond this, the oldest key that has ended is dropped.
const API_KEYS_MAX: usize = 10_000;
/// Maximum number of revoked certificates.
const REVOCATIONS_MAX: usize = 10_000;

impl Fleet {
    pub(super) fn set_auth_mode(
        &mut self,
        mode: AuthMode,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        if self.access.is_set && self.access.mode == mode {
            return Ok(CommandResult::Nothing);
        }
        let message = format!("auth set to {mode}, was {}", self.access.mode);
        let access = Arc::make_mut(&mut self.access);
        (access.mode, access.is_set) = (mode, true);
        access.requires_certificates = false;
        self.mark_dirty(Key::Access);
        self.emit("auth.updated", EventSubject::default(), message, at);
        Ok(CommandResult::Nothing)
    }

    pub(super) fn set_read_only(
        &mut self,
        read_only: bool,
        ttl_ms: Option<u64>,
        at: EntryContext,
    ) -> CommandResult {
        let mode = read_only.then(|| ReadOnly {
            since_ms: at.time_ms,
            until_ms: ttl_ms.map(|ttl| at.time_ms.saturating_add(ttl)),
        });
        if self.access.read_only == mode {
            return CommandResult::Nothing;
        }
        Arc::make_mut(&mut self.access).read_only = mode;
        self.mark_dirty(Key::Access);
        let message = match (read_only, ttl_ms) {
            (true, None) => "the cluster is read-only".to_owned(),
            (true, Some(ttl)) => format!("the cluster is read-only for {} s", ttl.div_ceil(1_000)),
            (false, _) => "the cluster accepts writes again".to_owned(),
        };
        self.emit("cluster.updated", EventSubject::default(), message, at);
        CommandResult::Nothing
    }

    /// Managers accept no others without a certificate from now on.
    pub(super) fn require_certificates(&mut self, at: EntryContext) -> CommandResult {
        if self.access.mode == AuthMode::Required && !self.access.requires_certificates {
            Arc::make_mut(&mut self.access).requires_certificates = true;
            self.mark_dirty(Key::Access);
            let message = "managers now accept each other only with certificates".to_owned();
            self.emit("auth.updated", EventSubject::default(), message, at);
        }
        CommandResult::Nothing
    }

    /// Whether an API key besides `without` has all rights and does not expire.
    pub fn has_administrator(&self, without: Option<&str>, now_ms: u64) -> bool {
        self.api_keys.values().any(|key| {
            Some(&*key.id) != without
                && key.expires_ms.is_none()
                && !key.has_ended(now_ms)
                && key.grants.check_includes(&Grants::all()).is_ok()
        })
    }

    /// Stores the first authority, or a new one after all managers have lost the data key.
    pub(super) fn create_authority(
        &mut self,
        authority: &StoredAuthority,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        if self.usable_authority().is_some() {
            return refuse(Refusal::Conflict, "the cluster already has an authority");
        }
        if authority.data_key != self.keyring.id || self.keyring.id == 0 {
            let message =
                "the authority was encrypted with a key that is not the cluster's data key";
            return refuse(Refusal::Conflict, message);
        }
        let fingerprint = authority.record.root.fingerprint();
        let message = match &self.access.authority {
            None => format!("certificate authority {fingerprint} created"),
            Some(_) => format!(
                "certificate authority {fingerprint} created because no manager can use the old one: workers need new join tokens"
            ),
        };
        Arc::make_mut(&mut self.access).authority = Some(authority.clone());
        self.mark_dirty(Key::Access);
        self.emit("authority.created", EventSubject::default(), message, at);
        Ok(CommandResult::Nothing)
    }

    pub(super) fn create_api_key(
        &mut self,
        key: &ApiKey,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let id = &key.id;
        if self.api_keys.contains_key(id) {
            return refuse(Refusal::Conflict, format!("API key {id} already exists"));
        }
        if self.api_keys.len() >= API_KEYS_MAX {
            let keys = self.api_keys.values();
            let ended = keys.filter(|key| key.has_ended(at.time_ms));
            let Some(oldest) = ended.min_by_key(|key| key.created_ms) else {
                let message =
                    format!("the cluster has {API_KEYS_MAX} API keys, the maximum: revoke some");
                return refuse(Refusal::Conflict, message);
            };
            let oldest = oldest.id.clone();
            self.api_keys.remove(&oldest);
            self.mark_dirty(Key::ApiKey(oldest));
        }
        let key = key.with_creation_time(at.time_ms);
        let (user, grants) = (&key.user, in_words(&key.grants));
        let message = format!("API key {id} created for {user}: {grants}");
        self.api_keys.insert(id.clone(), key);
        self.mark_dirty(Key::ApiKey(id.clone()));
        self.emit("api_key.created", EventSubject::default(), message, at);
        Ok(CommandResult::Nothing)
    }

    pub(super) fn rotate_api_key(
        &mut self,
        id: &str,
        secret: &StoredSecret,
        overlap_ms: u64,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let key = self.api_key(id)?;
        if key.has_ended(at.time_ms) {
            let message = format!("API key {id} has expired or was revoked: create another one");
            return refuse(Refusal::Conflict, message);
        }
        let overlap = Duration::from_millis(overlap_ms);
        let rotated = key.with_secret(secret.clone(), overlap, at.time_ms);
        let message = format!("API key {id} of {} has a new secret", rotated.user);
        self.api_keys.insert(id.to_owned(), rotated);
        self.mark_dirty(Key::ApiKey(id.to_owned()));
        self.emit("api_key.rotated", EventSubject::default(), message, at);
        Ok(CommandResult::Nothing)
    }

    pub(super) fn revoke_api_key(
        &mut self,
        id: &str,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let key = self.api_key(id)?;
        if key.revoked_ms.is_some() {
            return Ok(CommandResult::Nothing);
        }
        let is_required = self.access.mode == AuthMode::Required;
        let has_all_rights = key.grants.check_includes(&Grants::all()).is_ok();
        if is_required && has_all_rights && !self.has_administrator(Some(id), at.time_ms) {
            let message = format!(
                "nobody could administer the cluster without API key {id}: rotate it, or first create another one with all rights"
            );
            return refuse(Refusal::Conflict, message);
        }
        let revoked = key.revoke(at.time_ms);
        let message = format!("API key {id} of {} revoked", revoked.user);
        self.api_keys.insert(id.to_owned(), revoked);
        self.mark_dirty(Key::ApiKey(id.to_owned()));
        self.emit("api_key.revoked", EventSubject::default(), message, at);
        Ok(CommandResult::Nothing)
    }

    fn api_key(&self, id: &str) -> Result<&ApiKey, Refused> {
        match self.api_keys.get(id) {
            Some(key) => Ok(key),
            None => {
                let message = format!("there is no API key {}", id.escape_debug());
                refuse(Refusal::NotFound, message)
            }
        }
    }

    pub(super) fn revoke_certificate(
        &mut self,
        serial: &Serial,
        holder: &str,
        until_ms: Option<u64>,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        if self.revocations.contains_key(serial) {
            return Ok(CommandResult::Nothing);
        }
        let is_over = |one: &Revocation| one.until_ms.is_some_and(|end| end < at.time_ms);
        let all = self.revocations.iter();
        let over = all.filter(|(_, one)| is_over(one));
        let over: Vec<Serial> = over.map(|(serial, _)| serial.clone()).collect();
        if self.revocations.len() - over.len() >= REVOCATIONS_MAX {
            let message = format!(
                "the cluster has {REVOCATIONS_MAX} revoked certificates, the maximum: remove their holders instead"
            );
            return refuse(Refusal::Conflict, message);
        }
        for serial in over {
            self.revocations.remove(&serial);
            self.mark_dirty(Key::Revocation(serial));
        }
        let revocation = Revocation {
            holder: holder.to_owned(),
            revoked_ms: at.time_ms,
            until_ms,
        };
        self.revocations.insert(serial.clone(), revocation);
        self.mark_dirty(Key::Revocation(serial.clone()));
        let message = format!("certificate {serial} of {holder} revoked");
        self.emit("certificate.revoked", EventSubject::default(), message, at);
        Ok(CommandResult::Nothing)
    }
}

/// Grants for people.
fn in_words(grants: &Grants) -> String {
    let names: Vec<String> = grants.iter().map(ToString::to_string).collect();
    match names.is_empty() {
        true => "no rights".to_owned(),
        false => names.join(", "),
    }
}
