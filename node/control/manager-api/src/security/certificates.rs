//! The certificates of a manager. One task on every manager; it sleeps while auth is off and the
//! cluster has no CA.
//!
//! The leader creates the CA, encrypted with the data key. Every manager that has the data
//! key can use the CA, so it issues its own certificates and asks nobody. The newest one is
//! in the data directory, with its private key: a manager uses it again after a restart, and
//! operators make admin keys with it ([`identity::admin_key`]).

use crate::security::rotation::managers_without_certificate;
use crate::security::vault::Vault;
use crate::{Condition, Handle, Status};
use access::{AuthMode, Command, StoredCa};
use base::error::{Code, Error};
use base::types::{ClusterId, Role};
use identity::api_key::SecretId;
use identity::credentials::response_pem;
use identity::request::Host;
use identity::signed_token::{self, Claims};
use identity::{
    CaRecord, CertificateAuthority, Credentials, Identity, Peer, SigningRequest, Subject,
};
use rt::Clock;
use state::ClusterState;
use std::sync::Arc;
use std::time::Duration;
use tls::Tls;
use tokio::sync::watch;
use topics::Broker;
use zeroize::Zeroizing;

/// Pause before a retry.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Interval of checks without a change of the fleet: leadership and the wall clock can change
/// without one.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Interval while a replaced CA is still accepted.
const ROTATION_INTERVAL: Duration = Duration::from_secs(5);

struct CertificateKeeper {
    handle: Handle,
    vault: Vault,
    /// Uses the certificate for connections.
    tls: Tls,
    listen: String,
    current: Option<Issued>,
    /// Whether the data directory has the current certificate.
    is_saved: bool,
    /// The hosts for which `current` was issued in this run.
    hosts: Vec<Host>,
}

/// A certificate of this manager.
pub(crate) struct Issued {
    pub(crate) credentials: Credentials,
    /// When the next one is issued, milliseconds since the Unix epoch.
    pub(crate) renewal_ms: u64,
}

/// Issues certificates and tokens. Unlike a [`Handle`], it does not keep the replica running.
#[derive(Clone)]
pub struct Issuer {
    vault: Vault,
    clock: Clock,
    cluster: watch::Receiver<Arc<ClusterState>>,
    status: watch::Receiver<Status>,
}

impl Issuer {
    pub fn new(handle: &Handle, vault: Vault) -> Self {
        Issuer {
            vault,
            clock: handle.clock().clone(),
            cluster: handle.subscribe_cluster(),
            status: handle.subscribe_status(),
        }
    }

    /// The applied fleet.
    pub fn cluster(&self) -> Arc<ClusterState> {
        Arc::clone(&self.cluster.borrow())
    }

    pub fn clock(&self) -> &Clock {
        &self.clock
    }

    /// Issues a certificate for a node that the cluster has just admitted, or that renews its own.
    /// The caller has checked who asks. Returns it with the CAs of the cluster, in PEM.
    pub async fn issue(&self, subject: Subject, request: &[u8]) -> Result<String, Error> {
        self.issue_until(subject, request, 0).await
    }

    /// As [`Issuer::issue`], for the holder of an API key. The certificate ends at `end_ms`.
    pub async fn issue_for_key(
        &self,
        secret: &SecretId,
        request: &[u8],
        end_ms: u64,
    ) -> Result<String, Error> {
        self.issue_until(secret.subject(), request, end_ms).await
    }

    /// Signs a token. The caller has checked who asks.
    pub async fn sign_token(&self, claims: &Claims) -> Result<Zeroizing<String>, Error> {
        let (authority, _) = self.open_ca().await?;
        Ok(signed_token::sign(&authority, claims))
    }

    /// `user_end_ms` applies only to people.
    async fn issue_until(
        &self,
        subject: Subject,
        request: &[u8],
        user_end_ms: u64,
    ) -> Result<String, Error> {
        let request = SigningRequest::verify(request)
            .map_err(|error| Error::new(Code::InvalidArgument, error.to_string()))?;
        let (authority, record) = self.open_ca().await?;
        let cluster = self.status.borrow().cluster_id;
        let identity = Identity { cluster, subject };
        let now_ms = self.clock.wall_ms();
        let lifetime = Duration::from_millis(user_end_ms.saturating_sub(now_ms));
        let vault = &self.vault;
        let certificate = vault.certify(&authority, &request, &identity, lifetime, now_ms);
        Ok(response_pem(&certificate, &record.trust(cluster)))
    }

    /// TLS for this manager under the id of another cluster with the same CA. Workers accept
    /// only managers of their own cluster, and a restored cluster must ask them for their tasks
    /// before it adopts them. The certificate stays in memory.
    pub async fn tls_for_cluster(&self, cluster: ClusterId) -> Result<Tls, Error> {
        let credentials = self.own_credentials(cluster).await?;
        let state = self.cluster();
        let is_revoked = move |peer: &Peer| state.access.is_revoked(peer);
        let tls = Tls::new(self.clock.clone(), Arc::new(is_revoked));
        tls.install(&credentials)
            .map_err(|error| Error::new(Code::Internal, error.to_string()))?;
        Ok(tls)
    }

    /// A new certificate for this manager as a member of `cluster`, with a whole lifetime.
    pub async fn own_credentials(&self, cluster: ClusterId) -> Result<Credentials, Error> {
        let (authority, record) = self.open_ca().await?;
        let subject = Subject::Manager(self.status.borrow().id);
        let identity = Identity { cluster, subject };
        let (trust, now_ms) = (record.trust(cluster), self.clock.wall_ms());
        self.vault
            .issue_certificate(&authority, trust, &identity, &[], now_ms)
            .map(|issued| issued.credentials)
            .map_err(|error| Error::new(Code::Internal, error.to_string()))
    }

    async fn open_ca(&self) -> Result<(CertificateAuthority, CaRecord), Error> {
        let not_ready = || {
            let message = "this manager cannot issue certificates yet";
            Error::new(Code::TooStale, message).hint("try again, or use another manager")
        };
        let id = self.status.borrow().id;
        let pair = self.vault.pair().await?;
        let cluster = self.cluster();
        let record = cluster.access.usable_ca().ok_or_else(not_ready)?;
        let key = self.vault.data_key(&pair, &cluster, id);
        let authority = key.and_then(|key| record.open(&key));
        Ok((authority.ok_or_else(not_ready)?, record.clone()))
    }
}

/// Runs until the node's tasks are stopped. `listen` is the HTTP listen address, which clients
/// behind the same NAT use instead of the advertised one.
pub async fn run(handle: Handle, vault: Vault, tls: Tls, listen: String) {
    let clock = handle.clock().clone();
    let mut states = handle.subscribe_cluster();
    let mut keeper = CertificateKeeper {
        handle,
        vault,
        tls,
        listen,
        current: None,
        is_saved: false,
        hosts: Vec::new(),
    };
    keeper.load().await;
    let mut status = keeper.handle.subscribe_status();
    let runs = status.wait_for(|status| status.condition == Condition::Running);
    if runs.await.is_err() {
        return;
    }
    loop {
        let cluster = Arc::clone(&states.borrow_and_update());
        let is_off = keeper.handle.auth_mode() == AuthMode::Off;
        if is_off && cluster.access.settings.authority.is_none() {
            match states.changed().await {
                Ok(()) => continue,
                Err(_) => return,
            }
        }
        let pause = match keeper.update(&cluster).await {
            Ok(()) if is_rotating(&cluster) => ROTATION_INTERVAL,
            Ok(()) => CHECK_INTERVAL,
            Err(error) => {
                tracing::debug!(%error, "cannot issue this manager's certificate; retrying");
                RETRY_PAUSE
            }
        };
        let changed = clock.timeout(pause, states.changed()).await;
        if let Ok(Err(_)) = changed {
            return;
        }
    }
}

impl CertificateKeeper {
    /// Uses the credentials of an earlier run, if there are any.
    async fn load(&mut self) {
        let Some(credentials) = self.vault.load_credentials().await else {
            return;
        };
        match self.tls.install(&credentials) {
            Ok(()) => {
                let now_ms = self.handle.clock().wall_ms();
                self.current = Some(self.vault.issued_before(credentials, now_ms));
                self.is_saved = true;
            }
            Err(error) => tracing::warn!(%error, "this manager will get new credentials"),
        }
    }

    /// Creates the CA if there is none, or renews this manager's certificate if it is time.
    async fn update(&mut self, state: &ClusterState) -> Result<(), Error> {
        let status = self.handle.status();
        let own = status.member(status.id).map(|own| &own.member);
        let Some(own) = own.filter(|_| status.condition == Condition::Running) else {
            return Err(Error::new(Code::TooStale, "this node is not a member yet"));
        };
        if status.role == Role::Leader {
            self.require_auth(state, &status).await?;
            self.finish_rotation(state).await?;
        }
        let Some(record) = state.access.usable_ca() else {
            return match status.role {
                Role::Leader => self.create_ca().await,
                // This node may become the leader without a change of the fleet.
                _ => Err(Error::new(Code::TooStale, "the cluster has no CA yet")),
            };
        };
        let identity = Identity {
            cluster: status.cluster_id,
            subject: Subject::Manager(status.id),
        };
        let trust = record.trust(status.cluster_id);
        let now_ms = self.handle.clock().wall_ms();
        let mut names = hosts(&own.name, &own.http);
        let broker = state.streams.brokers.get(&status.id);
        let for_clients = client_hosts(broker, [&own.etcd, &self.listen], &names);
        names.extend(for_clients);
        let is_current = |issued: &Issued| {
            let certificate = issued.credentials.certificate();
            (certificate.valid_from_ms()..issued.renewal_ms).contains(&now_ms)
                && (names == self.hosts || names.iter().all(|host| host.is_named_in(certificate)))
                && *issued.credentials.identity() == identity
                && *issued.credentials.trust() == trust
        };
        if self.current.as_ref().is_some_and(is_current) {
            return self.save(state).await;
        }
        let pair = self.vault.pair().await?;
        let Some(key) = self.vault.data_key(&pair, state, status.id) else {
            return Ok(()); // It arrives with a change of the fleet.
        };
        let broken = |reason: String| Error::new(Code::Internal, reason);
        let authority = record.open(&key);
        let authority =
            authority.ok_or_else(|| broken("cannot decrypt the CA's private key".to_owned()))?;
        let issued = self
            .vault
            .issue_certificate(&authority, trust, &identity, &names, now_ms)
            .map_err(|error| broken(error.to_string()))?;
        self.tls
            .install(&issued.credentials)
            .map_err(|error| broken(error.to_string()))?;
        self.current = Some(issued);
        self.hosts = names;
        self.is_saved = false;
        self.save(state).await
    }

    /// Saves the credentials, unless they are saved already, and tells the others.
    async fn save(&mut self, cluster: &ClusterState) -> Result<(), Error> {
        if let (false, Some(issued)) = (self.is_saved, &self.current) {
            self.vault.save_credentials(&issued.credentials).await?;
            self.is_saved = true;
        }
        let node = self.handle.status().id;
        let holder = cluster.access.keyring.managers.get(&node);
        if self.is_saved && holder.is_some_and(|holder| !holder.has_certificate) {
            let command = Command::CertificateSaved { node };
            self.handle.command(&command, None).await?;
        }
        Ok(())
    }

    /// Sets the auth mode of a new cluster. Later, when all managers have certificates, makes them
    /// accept no others.
    async fn require_auth(&self, cluster: &ClusterState, status: &Status) -> Result<(), Error> {
        let required = AuthMode::Required;
        if self.handle.auth_mode() != required {
            return Ok(());
        }
        let command = if !cluster.access.settings.is_set {
            Command::AuthModeSet { mode: required }
        } else if cluster.access.settings.requires_certificates {
            return Ok(());
        } else if managers_without_certificate(cluster, status).is_empty() {
            Command::CertificatesRequire
        } else {
            return Ok(());
        };
        self.handle.command(&command, None).await.map(drop)
    }

    /// Ends the acceptance of a replaced CA when all nodes have new certificates.
    async fn finish_rotation(&self, cluster: &ClusterState) -> Result<(), Error> {
        // A rotation that began at feature level 1 has no history, so clients and other sites need
        // the new CA first. Only the operator knows when they have it.
        let record = cluster.access.usable_ca();
        if record.is_none_or(|record| record.history.is_empty()) {
            return Ok(());
        }
        if is_rotating(cluster) && self.handle.nodes_before_rotation(None).await?.is_empty() {
            self.handle.command(&Command::AuthorityRetire, None).await?;
        }
        Ok(())
    }

    async fn create_ca(&self) -> Result<(), Error> {
        let end = self.handle.deadline(None);
        let (data_key, key) = self.handle.data_key(&self.vault, end).await?;
        let record = self.vault.create_ca(&key);
        let authority = StoredCa { data_key, record };
        let command = Command::AuthorityCreate { authority };
        self.handle.command(&command, None).await.map(drop)
    }
}

/// Whether a replaced CA is still accepted.
pub(crate) fn is_rotating(cluster: &ClusterState) -> bool {
    let record = cluster.access.usable_ca();
    record.is_some_and(|record| record.previous.is_some())
}

/// Host names under which clients reach the manager `name` at the address `http`, for those that
/// check nothing else, such as browsers and `curl`.
pub fn hosts(name: &str, http: &str) -> Vec<Host> {
    let mut names = vec![host_of(http), name];
    names.dedup();
    names.iter().filter_map(|name| name.parse().ok()).collect()
}

/// The hosts of all listeners for Kafka and of the `further` addresses, besides those that are
/// `known`.
fn client_hosts(broker: Option<&Broker>, further: [&str; 2], known: &[Host]) -> Vec<Host> {
    let listeners = broker.into_iter().flat_map(|broker| {
        std::iter::once(&broker.address).chain(broker.details.listeners.values())
    });
    let addresses = listeners.map(String::as_str).chain(further);
    let addresses = addresses.filter(|address| !matches!(host_of(address), "0.0.0.0" | "::"));
    let mut hosts = Vec::new();
    for host in addresses.filter_map(|address| host_of(address).parse().ok()) {
        if !known.contains(&host) && !hosts.contains(&host) {
            hosts.push(host);
        }
    }
    hosts
}

/// The host in `host:port`. Names in certificates have no final dot.
fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or("", |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches([']', '.'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_has_the_name_and_the_host_of_the_address() {
        let count = |http| hosts("n1", http).len();
        assert_eq!(count("[::1]:8000"), 2);
        assert_eq!(count("10.0.0.1:8000"), 2);
        assert_eq!(count("n1:8000"), 1);
        assert_eq!(count("n1.:8000"), 1);
        assert_eq!(count(""), 1);
    }

    #[test]
    fn certificate_has_the_host_of_each_listener_once() {
        let mut broker = Broker {
            address: "inside:9092".to_owned(),
            ..Broker::default()
        };
        for address in ["n1:1", "outside:2", "outside:3"] {
            let listeners = &mut broker.details.listeners;
            listeners.insert(address.to_owned(), address.to_owned());
        }
        let found = client_hosts(Some(&broker), ["", "0.0.0.0:1"], &hosts("n1", "n1:8000"));
        assert_eq!(found, hosts("outside", "inside:1"));
        assert_eq!(client_hosts(None, ["keys:1", ""], &[]), hosts("keys", ""));
    }
}
