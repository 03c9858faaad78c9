//! Who the holder of a key is, for all protocols.

use crate::Handle;
use access::AuthMode;
use base::error::{Code, Error};
use base::sync::lock;
use base::types::{Consistency, LeaseId};
use identity::admin_key::{self, AdminKeyRefused};
use identity::api_key::id_of;
use identity::permissions::{Kind, Object, Role};
use identity::{ApiKey, Grants, Needed, Rejection, Subject};
use state::ClusterState;
use std::sync::Arc;
use std::time::Duration;
use tls::clients::ClientCertificate;

/// How long a leader's confirmation that the permissions are current lasts.
const PERMISSIONS_AGE_MAX: Duration = Duration::from_secs(1);

impl Handle {
    /// Waits until a leader has confirmed, within the last second, that the applied permissions are
    /// current. Necessary before a change: a manager that was stopped or paused while a key was
    /// revoked must not accept it.
    pub async fn confirm_permissions(&self, timeout: Option<Duration>) -> Result<(), Error> {
        let now = self.clock().now();
        let confirmed_at = || lock(&self.permissions_confirmed_at);
        if confirmed_at().is_some_and(|at| now.since(at) < PERMISSIONS_AGE_MAX) {
            return Ok(());
        }
        let reading = self.read_cluster(Consistency::Linearizable, timeout);
        Box::pin(reading).await?; // Rare, and large.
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

    /// The API key whose permissions a client certificate has; none if it is not accepted.
    pub fn key_of_certificate(&self, certificate: &ClientCertificate) -> Option<ApiKey> {
        if matches!(certificate, ClientCertificate::Cluster(peer) if self.is_revoked(peer)) {
            return None;
        }
        let cluster = self.cluster();
        certificate
            .key(&cluster.access.api_keys, self.log_time_ms())
            .cloned()
    }

    /// Whether `grants` permit the revocation of a lease, which deletes its keys.
    pub async fn may_revoke(&self, grants: &Grants, lease: LeaseId) -> Result<bool, Error> {
        let may_write = |key: &[u8]| {
            let needed = Needed::Role(Role::Operate, Object::Named(Kind::Key, key));
            grants.check(&needed).is_ok()
        };
        if may_write(b"") {
            return Ok(true);
        }
        self.read_cluster(Consistency::Linearizable, None).await?;
        let found = self.leases(Some(lease)).await?;
        let mut keys = found.iter().flat_map(|lease| &lease.keys);
        Ok(keys.all(|key| may_write(key)))
    }

    /// The manager that signed an admin key.
    pub fn check_admin_key(&self, text: &str) -> Result<Subject, AdminKeyRefused> {
        let trust = self.trust().ok_or(Rejection::UnknownCa)?;
        // Made without the cluster, by the clock of a manager's host.
        let peer = admin_key::check(text, &trust, self.clock().wall_ms())?;
        if self.is_revoked(&peer) {
            return Err(Rejection::Revoked.into());
        }
        Ok(peer.identity.subject)
    }
}

/// The state with which the permissions of a request were checked.
pub struct CheckedState(Arc<ClusterState>);

impl CheckedState {
    pub fn now(handle: &Handle) -> Self {
        CheckedState(handle.cluster())
    }

    /// Refuses the result of a read if the permissions have changed since: it may contain newer
    /// data.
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
