//! Who the holder of a key is, for all protocols.

use crate::Handle;
use access::AuthMode;
use base::error::{Code, Error};
use base::sync::lock;
use base::types::Consistency;
use identity::admin_key::{self, AdminKeyRefused};
use identity::api_key::id_of;
use identity::{Grants, Rejection, Subject};
use state::ClusterState;
use std::sync::Arc;
use std::time::Duration;

/// How long a leader's confirmation that the rights are current lasts.
const RIGHTS_AGE_MAX: Duration = Duration::from_secs(1);

impl Handle {
    /// Waits until a leader has confirmed, within the last second, that the applied rights are
    /// current. Necessary before a change: a manager that was stopped or paused while a key was
    /// revoked must not accept it.
    pub async fn confirm_rights(&self, timeout: Option<Duration>) -> Result<(), Error> {
        let now = self.clock().now();
        let confirmed_at = || lock(&self.rights_confirmed_at);
        if confirmed_at().is_some_and(|at| now.since(at) < RIGHTS_AGE_MAX) {
            return Ok(());
        }
        let reading = self.read_cluster(Consistency::Linearizable, timeout);
        reading.await?;
        *confirmed_at() = Some(now);
        Ok(())
    }

    /// What the holder of an API key or admin key may do; none if it is not accepted.
    pub fn grants_of(&self, text: &str) -> Option<Grants> {
        if text.starts_with(admin_key::PREFIX) {
            return self.check_admin_key(text).ok().map(|_| Grants::all());
        }
        let cluster = self.cluster();
        let key = id_of(text).and_then(|id| cluster.access.api_keys.get(id))?;
        key.check(text, self.log_time_ms()).ok()?;
        Some(key.grants.clone())
    }

    /// The name of that holder in events; none if the key is not accepted.
    pub fn user_of(&self, text: &str) -> Option<String> {
        if let Ok(manager) = self.check_admin_key(text) {
            return Some(format!("admin of {manager}"));
        }
        let cluster = self.cluster();
        let key = id_of(text).and_then(|id| cluster.access.api_keys.get(id))?;
        key.check(text, self.log_time_ms()).ok()?;
        Some(key.user.to_string())
    }

    /// The manager that signed an admin key.
    pub fn check_admin_key(&self, text: &str) -> Result<Subject, AdminKeyRefused> {
        let trust = self.trust().ok_or(Rejection::UnknownAuthority)?;
        // Made without the cluster, by the clock of a manager's host.
        let peer = admin_key::check(text, &trust, self.clock().wall_ms())?;
        if self.is_revoked(&peer) {
            return Err(Rejection::Revoked.into());
        }
        Ok(peer.identity.subject)
    }
}

/// The state with which the rights of a request were checked.
pub struct Checked(Arc<ClusterState>);

impl Checked {
    pub fn now(handle: &Handle) -> Self {
        Checked(handle.cluster())
    }

    /// Refuses the result of a read if the rights have changed since: it may contain newer data.
    pub fn confirm(&self, handle: &Handle) -> Result<(), Error> {
        let cluster = handle.cluster();
        let is_same = cluster.access.settings.mode == self.0.access.settings.mode
            && cluster.access.settings.is_set == self.0.access.settings.is_set
            && cluster.access.api_keys == self.0.access.api_keys;
        if is_same || handle.auth_mode() != AuthMode::Required {
            return Ok(());
        }
        let message = "API keys or the auth mode changed while the request was handled";
        let error = Error::new(Code::Forbidden, message).hint("send the request again");
        Err(Error {
            retryable: true,
            ..error
        })
    }
}
