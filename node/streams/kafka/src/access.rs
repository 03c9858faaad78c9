//! Who a client is, and what it may do. The permissions are those of the HTTP API.
//!
//! A connection keeps the credential of its login. It is checked again before each request and each
//! answer. So a key that is revoked, expires or is rotated ends on open connections, too.

use access::{AccessSettings, AuthMode};
use identity::api_key::ApiKeyRefused;
use identity::permissions::{Kind, Object, Role};
use identity::scram::ScramHash;
use identity::{ApiKey, Grant, Grants, Needed, admin_key};
use rt::net::BoxFuture;
use rt::{Clock, Instant, Stream};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use stream::ErrorCode;
use stream::topics::Refusal;
use tls::Tls;
use tls::builtin::{ProxyRequest, Tenant};
use tls::clients::ClientCertificate;

/// The user name for admin keys (`seaworthy api-key admin`).
const ADMIN: &str = "root";
/// Refusals of one kind are logged at most once in this time.
const LOG_PAUSE: Duration = Duration::from_secs(10);

/// What the server needs to know of the cluster's keys and settings.
pub trait Accounts: Send + Sync {
    fn tls(&self) -> Option<Tls>;
    fn mode(&self) -> AuthMode;
    /// The settings, with the quotas.
    fn access(&self) -> Arc<AccessSettings>;
    fn key(&self, id: &str) -> Option<ApiKey>;
    fn key_of_certificate(&self, certificate: &ClientCertificate) -> Option<ApiKey>;
    fn is_admin_key(&self, text: &str) -> bool;
    /// The time by which keys expire, milliseconds since the Unix epoch.
    fn now_ms(&self) -> u64;
    /// Waits until this node knows all keys that were created before the call.
    fn catch_up(&self) -> BoxFuture<'_, Result<(), String>>;
    /// Confirms that the keys on this node are at most a moment old.
    fn confirm(&self) -> BoxFuture<'_, Result<(), String>>;

    /// Responds to the proxy of a worker. Returns none after a probe.
    fn admit_proxy<'a>(
        &'a self,
        _stream: &'a mut Stream,
        _request: ProxyRequest,
        _is_container: bool,
    ) -> BoxFuture<'a, Result<Option<Arc<Tenant>>, String>> {
        Box::pin(async { Err("this server has no built-in services".to_owned()) })
    }

    /// Whether an admitted connection may go on.
    fn accepts_tenant(&self, _tenant: &Tenant) -> bool {
        false
    }
}

/// What a client has shown at its login.
pub(crate) struct Credential {
    /// The id of an API key.
    pub(crate) name: String,
    pub(crate) proof: Proof,
}

pub(crate) enum Proof {
    Password(String),
    Scram {
        hash: ScramHash,
        messages: String,
        proof: Vec<u8>,
    },
    Certificate(Arc<ClientCertificate>),
    Tenant(Arc<Tenant>),
}

pub(crate) struct Principal {
    pub(crate) user: String,
    grants: Grants,
    /// The server's answer to a proof of SCRAM.
    pub(crate) signature: Option<Vec<u8>>,
}

impl Credential {
    pub(crate) fn tenant(&self) -> Option<&Tenant> {
        match &self.proof {
            Proof::Tenant(tenant) => Some(tenant),
            _ => None,
        }
    }

    /// The name of its account ([`rt::budget`]).
    pub(crate) fn owner(&self) -> String {
        identity::api_key::owner(Some(&*self.name).filter(|name| *name != ADMIN))
    }

    pub(crate) fn check(&self, accounts: &dyn Accounts) -> Result<Principal, ApiKeyRefused> {
        if let Proof::Password(text) = &self.proof
            && self.name == ADMIN
            && text.starts_with(admin_key::PREFIX)
            && accounts.is_admin_key(text)
        {
            return Ok(Principal {
                user: ADMIN.to_owned(),
                grants: Grants::all(),
                signature: None,
            });
        }
        let key = match &self.proof {
            Proof::Tenant(tenant) if accounts.accepts_tenant(tenant) => {
                return Ok(Principal {
                    user: tenant.user.clone(),
                    grants: tenant.grants.clone(),
                    signature: None,
                });
            }
            Proof::Tenant(_) => return Err(ApiKeyRefused::Revoked),
            Proof::Certificate(certificate) => accounts.key_of_certificate(certificate),
            Proof::Password(_) | Proof::Scram { .. } => accounts.key(&self.name),
        };
        let key = key.ok_or(ApiKeyRefused::Wrong)?;
        let now_ms = accounts.now_ms();
        let signature = match &self.proof {
            Proof::Password(text) => key.check(text, now_ms).map(|()| None)?,
            Proof::Certificate(_) | Proof::Tenant(_) => None,
            Proof::Scram {
                hash,
                messages,
                proof,
            } => Some(key.check_scram(*hash, messages.as_bytes(), proof, now_ms)?),
        };
        Ok(Principal {
            user: key.user.to_string(),
            grants: key.grants,
            signature,
        })
    }
}

/// Limits how often refusals are logged: clients can cause any number.
pub(crate) struct RefusalLog {
    clock: Clock,
    last: Mutex<Option<Instant>>,
}

impl RefusalLog {
    pub(crate) fn new(clock: &Clock) -> Self {
        RefusalLog {
            clock: clock.clone(),
            last: Mutex::default(),
        }
    }

    pub(crate) fn is_due(&self) -> bool {
        let (now, mut last) = (self.clock.now(), base::sync::lock(&self.last));
        let is_due = last.is_none_or(|last| now.since(last) >= LOG_PAUSE);
        if is_due {
            *last = Some(now);
        }
        is_due
    }
}

/// The permissions for one request.
pub(crate) struct Caller {
    mode: AuthMode,
    /// Empty without a login.
    user: String,
    grants: Grants,
    log: Arc<RefusalLog>,
}

pub(crate) const NO_LOGIN: &str =
    "the cluster requires authentication: log in with SASL and an API key, or a certificate";

impl Caller {
    /// The permissions of a connection now. An error says why it must be closed.
    pub(crate) fn new(
        accounts: &dyn Accounts,
        is_container: bool,
        credential: Option<&Credential>,
        log: &Arc<RefusalLog>,
    ) -> Result<Caller, String> {
        let mode = accounts.mode().for_caller(is_container);
        let (user, grants) = match credential.map(|credential| credential.check(accounts)) {
            Some(Ok(principal)) => (principal.user, principal.grants),
            _ if mode != AuthMode::Required => Default::default(),
            Some(Err(refused)) => return Err(refused.to_string()),
            None => return Err(NO_LOGIN.to_owned()),
        };
        let log = Arc::clone(log);
        Ok(Caller {
            mode,
            user,
            grants,
            log,
        })
    }

    /// Empty without a login.
    pub(crate) fn user(&self) -> &str {
        &self.user
    }

    /// Whether missing permissions lead to a refusal.
    pub(crate) fn is_checked(&self) -> bool {
        self.mode == AuthMode::Required
    }

    /// Whether a list shows this object.
    pub(crate) fn sees(&self, kind: Kind, name: &str) -> bool {
        let needed = Needed::Role(Role::Read, Object::Named(kind, name.as_bytes()));
        !self.is_checked() || self.grants.check(&needed).is_ok()
    }

    pub(crate) fn may_read(&self, kind: Kind, name: &str) -> Result<(), ErrorCode> {
        self.check(Role::Read, kind, name)
            .map_err(|refusal| refusal.code)
    }

    pub(crate) fn may_operate(&self, kind: Kind, name: &str) -> Result<(), ErrorCode> {
        self.check(Role::Operate, kind, name)
            .map_err(|refusal| refusal.code)
    }

    /// Whether a permission lets the caller append records to a topic.
    pub(crate) fn writes(&self, topic: &str) -> bool {
        self.grants.check(&Needed::Write(topic.as_bytes())).is_ok()
    }

    pub(crate) fn may_write(&self, topic: &str) -> Result<(), ErrorCode> {
        self.check_needed(&Needed::Write(topic.as_bytes()), Kind::Topic)
            .map_err(|refusal| refusal.code)
    }

    /// Refuses a caller that may write to no topic at all.
    pub(crate) fn may_produce(&self) -> Result<(), ErrorCode> {
        let writes = |grant: &Grant| match grant {
            Grant::Role(role) | Grant::Scoped(role, Kind::Topic, _) => *role >= Role::Operate,
            Grant::Write(_) => true,
            _ => false,
        };
        if !self.is_checked() || self.grants.iter().any(writes) {
            Ok(())
        } else {
            Err(ErrorCode::ClusterAuthorizationFailed)
        }
    }

    pub(crate) fn check(&self, role: Role, kind: Kind, name: &str) -> Result<(), Refusal> {
        self.check_needed(
            &Needed::Role(role, Object::Named(kind, name.as_bytes())),
            kind,
        )
    }

    fn check_needed(&self, needed: &Needed<'_>, kind: Kind) -> Result<(), Refusal> {
        if self.mode == AuthMode::Off {
            return Ok(());
        }
        let Err(error) = self.grants.check(needed) else {
            return Ok(());
        };
        // Most answers of the protocol have no text that could name the permission.
        if self.log.is_due() {
            let (user, missing) = (&self.user, error.missing.to_string());
            let outcome = if self.is_checked() {
                "refused"
            } else {
                "allowed only because auth is not required"
            };
            tracing::warn!(?user, ?missing, "Kafka request {outcome}");
        }
        let code = match kind {
            _ if !self.is_checked() => return Ok(()),
            Kind::Topic => ErrorCode::TopicAuthorizationFailed,
            Kind::Group => ErrorCode::GroupAuthorizationFailed,
            Kind::Transaction => ErrorCode::TransactionalIdAuthorizationFailed,
            _ => ErrorCode::ClusterAuthorizationFailed,
        };
        let message = error.to_string();
        Err(Refusal { code, message })
    }
}
