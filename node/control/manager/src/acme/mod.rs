//! The leader orders and renews the certificates of routes (`docs/use/networking.md`).
//!
//! Here it carries out steps, one at a time; `decision` chooses them. The crate `acme` speaks the
//! protocol, and the proxies answer the challenges.
//!
//! - Keys and certificates are secrets, and nothing else is needed to go on. So a restored cluster
//!   and a standby site order nothing that they have.
//! - Times are those of the CA. A leader with a wrong clock would otherwise miss a renewal,
//!   or renew until it meets a rate limit.

mod decision;

use crate::leading_term;
use base::error::Error;
use base::types::{Consistency, Term};
use decision::{Contact, Held, RETRY_AFTER_MS_MAX, Step, decide};
use fleet::Command;
use fleet::acme::HostStatus;
use identity::credentials::pem;
use identity::{Certificate, PrivateKey, SigningRequest};
use manager_api::Handle;
use rand_chacha::ChaCha8Rng;
use rt::net::BoxFuture;
use rt::{Backoff, Instant};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use secrets::Plaintext;
use service::routes::acme_secret;
use state::ClusterState;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The key of the account. No host has `_`.
const ACCOUNT_SECRET: &str = "acme._account";
/// Begins the first line of a stored certificate. PEM allows text before its sections.
const DIRECTORY_LABEL: &str = "Directory: ";
const INTERVAL: Duration = Duration::from_secs(1);
/// Time for workers to learn of a new route or account.
const SETTLE: Duration = Duration::from_secs(2);
/// Longest call to the CA.
const CALL_MAX: Duration = Duration::from_secs(120);
/// How often the time of the CA is read, apart from orders.
const CONTACT_INTERVAL: Duration = Duration::from_secs(3_600);
const CONTACT_PAUSE_MIN: Duration = Duration::from_secs(4);
const CONTACT_PAUSE_MAX: Duration = Duration::from_secs(300);
/// A certificate counts for rate limits, so an election must not lose it.
const STORE_TRIES: u32 = 5;
const ERROR_CHARS_MAX: usize = 600;

/// A certificate authority that speaks ACME. The caller sets time limits.
pub trait CertificateAuthority: Send + Sync {
    /// The URL that identifies it.
    fn directory(&self) -> &str;
    /// Its time, milliseconds since the Unix epoch. No rate limit of orders counts this call.
    fn time_ms(&self) -> Pending<'_, u64>;
    /// Creates the account of a key, unless it exists. Returns the thumbprint of the key.
    fn register<'a>(&'a self, account: &'a PrivateKey) -> Pending<'a, String>;
    /// Has `host` validated by HTTP, and returns the chain for a signing `request`, as PEM.
    fn order<'a>(
        &'a self,
        account: &'a PrivateKey,
        host: &'a str,
        request: &'a [u8],
    ) -> Pending<'a, String>;
}

pub type Pending<'a, T> = BoxFuture<'a, Result<T, Failure>>;

#[derive(Debug)]
pub struct Failure {
    /// What has happened and what to do, for the operator.
    pub message: String,
    /// The pause that the CA has asked for.
    pub retry_after: Duration,
}

impl Failure {
    /// The message may quote a stranger, so it becomes one short line.
    pub fn new(message: impl ToString) -> Self {
        let message = message.to_string().replace(char::is_control, " ");
        Failure {
            message: message.chars().take(ERROR_CHARS_MAX).collect(),
            retry_after: Duration::ZERO,
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Failure::new(error.message)
    }
}

/// Runs as long as the node.
pub async fn run(handle: Handle, authority: Arc<dyn CertificateAuthority>, rng: ChaCha8Rng) {
    let clock = handle.clock().clone();
    let mut orders = Orders {
        handle,
        authority,
        rng,
        held: BTreeMap::new(),
        time: None,
        unreachable: None,
        next_contact: clock.now(),
        backoff: Backoff::new(CONTACT_PAUSE_MIN, CONTACT_PAUSE_MAX),
    };
    loop {
        clock.sleep(INTERVAL).await;
        if let Some(term) = leading_term(&orders.handle.status())
            && orders.handle.not_primary().is_none()
            && let Err(error) = orders.pass(term).await
        {
            tracing::debug!(%error, "cannot check the certificates of routes; retrying");
        }
    }
}

struct Orders {
    handle: Handle,
    authority: Arc<dyn CertificateAuthority>,
    rng: ChaCha8Rng,
    /// By host: the secret that was last opened, and what it contained.
    held: BTreeMap<String, (fleet::secret::Secret, Option<Held>)>,
    /// A moment, and the time that the CA had then.
    time: Option<(Instant, u64)>,
    /// Why the last contact has failed.
    unreachable: Option<String>,
    next_contact: Instant,
    backoff: Backoff,
}

impl Orders {
    async fn pass(&mut self, term: Term) -> Result<(), Error> {
        let cluster = self.handle.cluster();
        let hosts = cluster.fleet.acme_hosts();
        self.held.retain(|host, _| hosts.contains(host.as_str()));
        for host in Vec::from_iter(cluster.fleet.acme.hosts.keys()) {
            if !hosts.contains(host.as_str()) {
                self.record(term, host, None).await?;
            }
        }
        if !hosts.is_empty() && self.handle.clock().now() >= self.next_contact {
            self.contact().await;
        }
        for host in hosts {
            match self.next_step(&cluster, host).await? {
                Step::Wait => continue,
                Step::Record(_) => {}
                Step::Order(_) => self.contact().await,
            }
            // An earlier leader may have committed an attempt that is not applied here yet.
            let (newest, _) = self
                .handle
                .read_cluster(Consistency::Linearizable, None)
                .await?;
            match self.next_step(&newest, host).await? {
                Step::Wait => {}
                Step::Record(status) => self.record(term, host, Some(status)).await?,
                Step::Order(status) => self.attempt(term, host, status).await?,
            }
        }
        Ok(())
    }

    async fn next_step(&mut self, cluster: &ClusterState, host: &str) -> Result<Step, Error> {
        let held = self.held(cluster, host).await?;
        let is_read_only = cluster
            .access
            .settings
            .is_read_only(self.handle.log_time_ms());
        let read_only = is_read_only
            .then_some("the cluster is read-only, so the certificate could not be stored");
        let contact = Contact {
            directory: self.authority.directory(),
            now_ms: self.now_ms(),
            error: read_only.or(self.unreachable.as_deref()),
        };
        Ok(decide(cluster.fleet.acme.hosts.get(host), held, &contact))
    }

    /// None also if the secret is unreadable: a new certificate replaces it.
    async fn held(&mut self, cluster: &ClusterState, host: &str) -> Result<Option<Held>, Error> {
        let name = acme_secret(host);
        let Some(secret) = cluster.fleet.secrets.get(&name) else {
            return Ok(None);
        };
        if let Some((_, held)) = self.held.get(host).filter(|(known, _)| known == secret) {
            return Ok(*held);
        }
        let opened = self.handle.open_secret(cluster, &name).await?;
        let held = opened.and_then(|(_, text)| {
            let certificate = first_certificate(&text)?;
            let directory = str::from_utf8(&text)
                .ok()?
                .lines()
                .next()?
                .strip_prefix(DIRECTORY_LABEL);
            Some(Held {
                from_ms: certificate.valid_from_ms(),
                until_ms: certificate.valid_until_ms(),
                is_foreign: directory.is_some_and(|url| url != self.authority.directory()),
            })
        });
        self.held.insert(host.to_owned(), (secret.clone(), held));
        Ok(held)
    }

    /// Reads the time of the CA.
    async fn contact(&mut self) {
        let answer = self.call(self.authority.time_ms()).await;
        let now = self.handle.clock().now();
        let pause = match answer {
            Ok(time_ms) => {
                (self.time, self.unreachable) = (Some((now, time_ms)), None);
                self.backoff.reset();
                CONTACT_INTERVAL
            }
            Err(failure) => {
                self.unreachable = Some(failure.message);
                self.backoff
                    .next(&mut self.rng)
                    .max(failure.retry_after.min(CONTACT_INTERVAL))
            }
        };
        self.next_contact = now.plus(pause);
    }

    fn now_ms(&self) -> u64 {
        let clock = self.handle.clock();
        self.time.map_or(clock.wall_ms(), |(at, time_ms)| {
            time_ms.saturating_add(clock.now().since(at).as_millis() as u64)
        })
    }

    /// After a success, the next pass finds the certificate and resets the status.
    async fn attempt(
        &mut self,
        term: Term,
        host: &str,
        mut status: HostStatus,
    ) -> Result<(), Error> {
        self.record(term, host, Some(status.clone())).await?;
        let Err(failure) = self.order(term, host).await else {
            return Ok(());
        };
        tracing::warn!(host, error = failure.message, "cannot obtain a certificate");
        let pause_ms = failure
            .retry_after
            .as_millis()
            .min(RETRY_AFTER_MS_MAX.into()) as u64;
        status.retry_ms = status.retry_ms.max(self.now_ms().saturating_add(pause_ms));
        status.error = Some(failure.message);
        self.record(term, host, Some(status)).await
    }

    async fn order(&mut self, term: Term, host: &str) -> Result<(), Failure> {
        let account = self.account(term).await?;
        self.handle.clock().sleep(SETTLE).await;
        let key = PrivateKey::generate(&mut self.rng);
        let request = SigningRequest::create(&key, &[host.parse().map_err(Failure::new)?]);
        let chain = self
            .call(self.authority.order(&account, host, &request))
            .await?;
        if first_certificate(chain.as_bytes())
            .is_none_or(|new| new.fingerprint() != key.fingerprint())
        {
            return Err(Failure::new(
                "the CA did not return a certificate for the requested key",
            ));
        }
        let public = format!("{DIRECTORY_LABEL}{}\n{chain}\n", self.authority.directory());
        let private = Plaintext::new(pem("PRIVATE KEY", &key.to_der()).into_bytes());
        let value = Plaintext::new([public.as_bytes(), &private].concat());
        let name = acme_secret(host);
        for _ in 1..STORE_TRIES {
            if self.store(&name, &value).await.is_ok() {
                return Ok(());
            }
            self.handle.clock().sleep(INTERVAL).await;
        }
        Ok(self.store(&name, &value).await?)
    }

    /// The key of an account that the CA knows, and for which workers answer.
    async fn account(&mut self, term: Term) -> Result<PrivateKey, Failure> {
        let cluster = self.handle.cluster();
        let stored = self.handle.open_secret(&cluster, ACCOUNT_SECRET).await?;
        let key = match stored.and_then(|(_, der)| PrivateKey::from_der(&der)) {
            Some(key) => key,
            None => {
                let key = PrivateKey::generate(&mut self.rng);
                self.store(ACCOUNT_SECRET, &key.to_der()).await?;
                key
            }
        };
        let thumbprint = self.call(self.authority.register(&key)).await?;
        if cluster.fleet.acme.thumbprint.as_ref() != Some(&thumbprint) {
            self.handle
                .command(&Command::AcmeAccount { term, thumbprint }, None)
                .await?;
        }
        Ok(key)
    }

    async fn store(&self, name: &str, value: &Plaintext) -> Result<(), Error> {
        let is_new = !self.handle.cluster().fleet.secrets.contains_key(name);
        self.handle
            .put_secret(name, value, is_new, None)
            .await
            .map(drop)
    }

    async fn record(
        &self,
        term: Term,
        host: &str,
        status: Option<HostStatus>,
    ) -> Result<(), Error> {
        let host = host.to_owned();
        self.handle
            .command(&Command::AcmeHost { term, host, status }, None)
            .await
            .map(drop)
    }

    async fn call<T>(&self, pending: Pending<'_, T>) -> Result<T, Failure> {
        let answer = self.handle.clock().timeout(CALL_MAX, pending).await;
        answer.map_err(|_| Failure::new("timed out waiting for the CA"))?
    }
}

fn first_certificate(pem: &[u8]) -> Option<Certificate> {
    Certificate::from_der(&CertificateDer::from_pem_slice(pem).ok()?).ok()
}
