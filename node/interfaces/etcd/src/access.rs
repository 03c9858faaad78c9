//! Who calls, and what they may do.
//!
//! The permissions are those of the HTTP API: a role for the keys that a call reads or writes, or
//! for the whole cluster. A client shows an API key in the metadata `token`, as etcd's clients do
//! after `Authenticate`, or as `authorization: Bearer KEY`. Without one, its certificate counts.

use crate::status::{Code, INVALID_AUTH_TOKEN, PERMISSION_DENIED, Status, USER_EMPTY};
use crate::{Call, Node};
use access::AuthMode;
use base::types::Consistency;
use bytes::Bytes;
use http::HeaderMap;
use identity::permissions::{Kind, Object, Permission, Role, prefix_of_keys};
use identity::{Grants, Needed, admin_key, api_key};
use kv::Access;
use manager_api::CheckedState;
use rt::budget::Account;
use rt::serve::Connection;
use std::sync::Arc;
use tls::builtin::Tenant;
use tls::clients::{ClientCertificate, Handshake};

/// How a caller proves who it is.
pub(crate) enum Credential {
    None,
    /// The text of an API key or admin key.
    Key(String),
    Certificate(Arc<ClientCertificate>),
    /// It came through a built-in service, and any token of its own is ignored.
    Tenant(Arc<Tenant>),
}

impl Credential {
    pub(crate) fn tenant(&self) -> Option<&Arc<Tenant>> {
        match self {
            Credential::Tenant(tenant) => Some(tenant),
            _ => None,
        }
    }

    pub(crate) fn of(headers: &HeaderMap, handshake: &Handshake) -> Self {
        if let Some(tenant) = &handshake.tenant {
            return Credential::Tenant(Arc::clone(tenant));
        }
        match (token(headers), &handshake.certificate) {
            (Some(key), _) => Credential::Key(key.to_owned()),
            (None, Some(certificate)) => Credential::Certificate(Arc::clone(certificate)),
            (None, None) => Credential::None,
        }
    }
}

impl Node {
    pub(crate) fn requires_auth(&self, client: &Connection) -> bool {
        self.handle.auth_mode().for_caller(client.is_container()) == AuthMode::Required
    }

    /// What the caller with this credential may do. A wrong one is an error.
    pub(crate) fn grants(
        &self,
        client: &Connection,
        credential: &Credential,
    ) -> Result<Grants, Status> {
        if !self.requires_auth(client) && credential.tenant().is_none() {
            return Ok(Grants::all());
        }
        match credential {
            Credential::Key(key) => self.handle.grants_of(key).ok_or(INVALID_AUTH_TOKEN),
            Credential::Certificate(certificate) => {
                let key = self.handle.key_of_certificate(certificate);
                key.map(|key| key.grants).ok_or_else(|| {
                    let message = format!("etcdserver: {}", certificate.refusal());
                    Status::new(Code::PermissionDenied, message)
                })
            }
            Credential::Tenant(tenant) if self.handle.accepts_tenant(tenant) => {
                Ok(tenant.grants.clone())
            }
            Credential::Tenant(_) => Err(PERMISSION_DENIED),
            // etcd's text for a call without a user.
            Credential::None => Err(USER_EMPTY),
        }
    }

    /// Counts a connection for the holder of this valid credential, and returns the account.
    pub(crate) fn identify(
        &self,
        client: &Connection,
        credential: &Credential,
    ) -> Result<Account, Status> {
        let is_required = self.requires_auth(client);
        let owner = match credential {
            Credential::Key(key) if is_required => api_key::owner(api_key::id_of(key)),
            Credential::Certificate(certificate) if is_required => {
                let key = self.handle.key_of_certificate(certificate);
                api_key::owner(Some(&key.ok_or(PERMISSION_DENIED)?.id))
            }
            Credential::Tenant(tenant) => tenant.user.clone(),
            _ => client.address_as_owner(),
        };
        let refused = |why| Status::new(Code::ResourceExhausted, format!("etcdserver: {why}"));
        client.identify(&owner).map_err(refused)
    }

    /// A key that this node does not accept may be new. Waits for the newest state before it is
    /// refused; without a leader, the client may try again.
    pub(crate) async fn catch_up_for(
        &self,
        client: &Connection,
        credential: &Credential,
    ) -> Result<(), Status> {
        let may_be_new = match credential {
            Credential::None | Credential::Tenant(_) => false,
            Credential::Key(key) => {
                api_key::id_of(key).is_some() || key.starts_with(admin_key::PREFIX)
            }
            Credential::Certificate(_) => true,
        };
        if !may_be_new || self.grants(client, credential).is_ok() {
            return Ok(());
        }
        let reading = self.handle.read_cluster(Consistency::Linearizable, None);
        reading.await.map(drop).map_err(|error| {
            let message =
                format!("etcdserver: this manager may not have the latest API keys: {error}");
            Status::new(Code::Unavailable, message)
        })
    }
}

/// The key in the metadata of a call.
fn token(headers: &HeaderMap) -> Option<&str> {
    let text = |name| headers.get(name)?.to_str().ok();
    text("token").or_else(|| {
        let value = text("authorization")?;
        Some(value.strip_prefix("Bearer ").unwrap_or(value))
    })
}

impl Call {
    /// The name of the caller in the audit log.
    pub(crate) fn user(&self) -> Option<String> {
        let handle = &self.node.handle;
        match &self.credential {
            Credential::None => None,
            Credential::Tenant(tenant) => Some(tenant.user.clone()),
            Credential::Key(key) => handle.user_of(key),
            Credential::Certificate(certificate) => {
                Some(handle.key_of_certificate(certificate)?.user.to_string())
            }
        }
    }

    /// Finds out again what the caller may do: streams live longer than keys.
    pub(crate) fn check_again(&mut self) -> Result<(), Status> {
        self.checked = CheckedState::now(&self.node.handle);
        self.grants = self.node.grants(&self.client, &self.credential)?;
        Ok(())
    }

    /// Withholds the result of a read if the permissions have changed since they were checked: the
    /// read may have waited for newer data. Clients repeat it.
    pub(crate) fn confirm_read(&self) -> Result<(), Status> {
        let confirmed = self.checked.confirm(&self.node.handle);
        confirmed.map_err(|error| Status::new(Code::Unavailable, format!("etcdserver: {error}")))
    }

    /// Refuses a caller that may not access all of these keys.
    pub(crate) fn check_keys(
        &self,
        access: Access,
        key: &Bytes,
        range_end: &[u8],
    ) -> Result<(), Status> {
        let role = match access {
            Access::Read => Role::Read,
            Access::Write => Role::Operate,
        };
        let keys = prefix_of_keys(key, range_end);
        self.check(&Needed::Role(role, Object::Named(Kind::Key, keys)))
    }

    /// Refuses a caller that has this role for no key at all.
    pub(crate) fn check_some_key(&self, role: Role) -> Result<(), Status> {
        let has_role = self.grants.has_role_for_some(role, Kind::Key);
        has_role.then_some(()).ok_or(PERMISSION_DENIED)
    }

    /// Refuses a caller that may not destroy the history of all keys.
    pub(crate) fn check_history_admin(&self) -> Result<(), Status> {
        self.check(&Needed::Role(Role::Admin, Object::Named(Kind::Key, b"")))
    }

    /// Refuses a caller that may not see the cluster.
    pub(crate) fn check_reader(&self) -> Result<(), Status> {
        self.check(&Needed::Role(Role::Read, Object::Cluster))
    }

    /// Refuses a caller that may not administer the cluster.
    pub(crate) fn check_admin(&self) -> Result<(), Status> {
        self.check(&Needed::Role(Role::Admin, Object::Cluster))
    }

    /// Refuses a caller that may not add or remove members: that gives as much as a join token.
    pub(crate) fn check_member_admin(&self) -> Result<(), Status> {
        self.check_admin()?;
        self.check(&Needed::Permission(Permission::Tokens, b""))
    }

    fn check(&self, needed: &Needed<'_>) -> Result<(), Status> {
        self.grants.check(needed).map_err(|_| PERMISSION_DENIED)
    }
}
