//! Commands about the auth mode, quotas, the certificate authority, API keys and revoked
//! certificates.

use crate::records::Key;
use crate::{Access, AuthMode, QUOTAS_MAX, Quota, ReadOnly, Revocation, StoredCa};
use base::error::Refusal;
use base::records::{CommandResult, EntryContext, Refused, refuse};
use identity::api_key::StoredSecret;
use identity::{ApiKey, Grants, Serial};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of API keys. Beyond this, the oldest key that has ended is dropped.
const API_KEYS_MAX: usize = 10_000;
/// Maximum number of revoked certificates.
const REVOCATIONS_MAX: usize = 10_000;

impl Access {
    pub(super) fn set_auth_mode(
        &mut self,
        mode: AuthMode,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        if self.settings.is_set && self.settings.mode == mode {
            return Ok(CommandResult::Nothing);
        }
        let message = format!("auth set to {mode}, was {}", self.settings.mode);
        let settings = Arc::make_mut(&mut self.settings);
        (settings.mode, settings.is_set) = (mode, true);
        settings.requires_certificates = false;
        self.mark_dirty(Key::Settings);
        self.emit("auth.updated", message, at);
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
        if self.settings.read_only == mode {
            return CommandResult::Nothing;
        }
        Arc::make_mut(&mut self.settings).read_only = mode;
        self.mark_dirty(Key::Settings);
        let message = match (read_only, ttl_ms) {
            (true, None) => "the cluster is read-only".to_owned(),
            (true, Some(ttl)) => format!("the cluster is read-only for {} s", ttl.div_ceil(1_000)),
            (false, _) => "the cluster accepts writes again".to_owned(),
        };
        self.emit("cluster.updated", message, at);
        CommandResult::Nothing
    }

    /// Managers accept no others without a certificate from now on.
    pub(super) fn require_certificates(&mut self, at: EntryContext) -> CommandResult {
        if self.settings.mode == AuthMode::Required && !self.settings.requires_certificates {
            Arc::make_mut(&mut self.settings).requires_certificates = true;
            self.mark_dirty(Key::Settings);
            let message = "managers now accept each other only with certificates".to_owned();
            self.emit("auth.updated", message, at);
        }
        CommandResult::Nothing
    }

    pub(super) fn set_quota(
        &mut self,
        quota: &Quota,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        quota.check().or_else(|why| refuse(Refusal::Invalid, why))?;
        let (mut quotas, subject) = (self.settings.quotas.clone(), quota.subject());
        let place = quotas.binary_search_by_key(&quota.key(), Quota::key);
        match (place, quota.has_rates()) {
            (Ok(place), true) => quotas[place] = quota.clone(),
            (Ok(place), false) => drop(quotas.remove(place)),
            (Err(place), true) if quotas.len() < QUOTAS_MAX => quotas.insert(place, quota.clone()),
            (Err(_), true) => {
                let message = format!("there are {QUOTAS_MAX} quotas already: remove one first");
                return refuse(Refusal::Conflict, message);
            }
            (Err(_), false) => {
                return refuse(Refusal::NotFound, format!("there is no quota of {subject}"));
            }
        }
        Arc::make_mut(&mut self.settings).quotas = quotas;
        self.mark_dirty(Key::Settings);
        let done = if quota.has_rates() { "set" } else { "removed" };
        let message = format!("quota of {subject} {done}");
        self.emit("cluster.updated", message, at);
        Ok(CommandResult::Nothing)
    }

    /// Whether an API key besides `without` has all permissions and does not expire.
    pub fn has_administrator(&self, without: Option<&str>, now_ms: u64) -> bool {
        self.api_keys.values().any(|key| {
            Some(&*key.id) != without
                && key.expires_ms.is_none()
                && !key.is_expired_or_revoked(now_ms)
                && key.grants.check_includes(&Grants::all()).is_ok()
        })
    }

    /// Stores the first CA, or a new one after all managers have lost the data key.
    pub(super) fn create_ca(
        &mut self,
        authority: &StoredCa,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        if self.usable_ca().is_some() {
            return refuse(Refusal::Conflict, "the cluster already has a CA");
        }
        if authority.data_key != self.keyring.id || self.keyring.id == 0 {
            let message = "the CA was encrypted with a key that is not the cluster's data key";
            return refuse(Refusal::Conflict, message);
        }
        let fingerprint = authority.record.root.fingerprint();
        let message = match &self.settings.authority {
            None => format!("certificate authority {fingerprint} created"),
            Some(_) => format!(
                "certificate authority {fingerprint} created because no manager can use the old one: workers need new join tokens"
            ),
        };
        Arc::make_mut(&mut self.settings).authority = Some(authority.clone());
        self.mark_dirty(Key::Settings);
        self.emit("authority.created", message, at);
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
            let ended = keys.filter(|key| key.is_expired_or_revoked(at.time_ms));
            let Some(oldest) = ended.min_by_key(|key| key.created_ms) else {
                let message =
                    format!("the cluster has {API_KEYS_MAX} API keys, the maximum: revoke some");
                return refuse(Refusal::Conflict, message);
            };
            let oldest = oldest.id.clone();
            self.api_keys.remove(&oldest);
            self.mark_dirty(Key::ApiKey(oldest));
        }
        if let Some(member) = key.member {
            // An earlier key is left from an interrupted setup, or from before a restore.
            self.revoke_machine_keys(member, at);
        }
        let key = key.with_creation_time(at.time_ms);
        let (user, grants) = (&key.user, in_words(&key.grants));
        let message = format!("API key {id} created for {user}: {grants}");
        self.api_keys.insert(id.clone(), key);
        self.mark_dirty(Key::ApiKey(id.clone()));
        self.emit("api_key.created", message, at);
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
        if key.is_expired_or_revoked(at.time_ms) {
            let message = format!("API key {id} has expired or was revoked: create another one");
            return refuse(Refusal::Conflict, message);
        }
        let overlap = Duration::from_millis(overlap_ms);
        let rotated = key.with_secret(secret.clone(), overlap, at.time_ms);
        let message = format!("API key {id} of {} has a new secret", rotated.user);
        self.api_keys.insert(id.to_owned(), rotated);
        self.mark_dirty(Key::ApiKey(id.to_owned()));
        self.emit("api_key.rotated", message, at);
        Ok(CommandResult::Nothing)
    }

    pub fn revoke_api_key(&mut self, id: &str, at: EntryContext) -> Result<CommandResult, Refused> {
        let key = self.api_key(id)?;
        if key.revoked_ms.is_some() {
            return Ok(CommandResult::Nothing);
        }
        let is_required = self.settings.mode == AuthMode::Required;
        let has_all_permissions = key.grants.check_includes(&Grants::all()).is_ok();
        if is_required && has_all_permissions && !self.has_administrator(Some(id), at.time_ms) {
            let message = format!(
                "nobody could administer the cluster without API key {id}: rotate it, or first create another one with all permissions"
            );
            return refuse(Refusal::Conflict, message);
        }
        let revoked = key.revoke(at.time_ms);
        let message = format!("API key {id} of {} revoked", revoked.user);
        self.api_keys.insert(id.to_owned(), revoked);
        self.mark_dirty(Key::ApiKey(id.to_owned()));
        self.emit("api_key.revoked", message, at);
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
        let is_over =
            |revocation: &Revocation| revocation.until_ms.is_some_and(|end| end < at.time_ms);
        let all = self.revocations.iter();
        let over = all.filter(|(_, revocation)| is_over(revocation));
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
        self.emit("certificate.revoked", message, at);
        Ok(CommandResult::Nothing)
    }
}

/// Grants for people.
fn in_words(grants: &Grants) -> String {
    let names: Vec<String> = grants.iter().map(ToString::to_string).collect();
    if names.is_empty() {
        "no rights".to_owned()
    } else {
        names.join(", ")
    }
}
