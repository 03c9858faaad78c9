//! The worker's certificate, and what it needs for connections with managers.
//!
//! A new worker verifies managers by its join token, which names the cluster's CA. Each
//! registration contains a signing request, and managers answer with a certificate. From then on
//! the worker proves who it is with the certificate, and accepts only managers of its cluster. When
//! the certificate is half out of date, the worker registers again. An expired one still allows
//! that.
//!
//! A worker learns of a new CA with its assignments, and registers again to get a
//! certificate. Its tasks do not notice. From then on its join token proves nothing: it names an
//! CA whose key may be in the wrong hands.

use crate::disk::Disk;
use access::{AuthMode, token_hash};
use base::error::{Code, Error};
use base::sync::lock;
use base::types::{ClusterId, WorkerId};
use identity::{
    Credentials, Fingerprint, Identity, JoinToken, Peer, PrivateKey, Rejection, SigningRequest,
    Subject, TrustBundle, request,
};
use proxy::tunnel::Auth;
use rand_chacha::ChaCha8Rng;
use rt::connection::Connection;
use rt::{Clock, Env, Instant, Net, Stream, TaskGroup};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tls::{AcceptPolicy, Callers, Expected, Tls};
use tokio::sync::watch;
use worker_protocol::AssignmentsAnswer;

/// Minimum time between two registrations that end for a new certificate: managers may be unable to
/// issue one, or the clocks so different that each one seems out of date.
const RENEWAL_PAUSE: Duration = Duration::from_mins(1);

/// Clones share the certificate.
#[derive(Clone)]
pub(crate) struct Security(Arc<Shared>);

struct Shared {
    clock: Clock,
    disk: Disk,
    tls: Tls,
    tunnel_auth: watch::Sender<Auth>,
    token: Option<TokenCa>,
    state: Mutex<State>,
}

/// The CA in the join token.
struct TokenCa {
    authority: Fingerprint,
    /// Hash of the token.
    hash: String,
}

struct State {
    rng: ChaCha8Rng,
    /// When the certificate must be renewed, milliseconds since the Unix epoch; none without a
    /// certificate.
    renewal_ms: Option<u64>,
    /// From when on the certificate is valid, milliseconds since the Unix epoch.
    valid_from_ms: u64,
    /// The CAs that the cluster accepts, as a manager has told. None: it has none.
    authority: Option<String>,
    /// The CAs that this worker accepts.
    trust: Option<TrustBundle>,
    /// Whether the CA in the join token was replaced.
    is_token_old: bool,
    /// The auth mode of the cluster; none until a manager has told it.
    mode: Option<AuthMode>,
    /// No registration ends for a new certificate before this time.
    next_renewal: Instant,
}

/// A request for a certificate, and its private key.
pub(crate) struct PendingCertificate {
    key: PrivateKey,
    /// For the registration.
    pub(crate) request: String,
}

impl Security {
    /// Uses the certificate on disk, if there is one.
    pub(crate) async fn load(env: &Env, disk: Disk, token: Option<&str>) -> Self {
        let token = token.and_then(|text| {
            let authority = text.parse::<JoinToken>().ok()?.authority()?;
            let hash = token_hash(text);
            Some(TokenCa { authority, hash })
        });
        let is_token_old = match (&token, disk.old_tokens().await) {
            (None, _) => false,
            (Some(token), Ok(old)) => old.contains(&token.hash),
            (Some(_), Err(error)) => {
                tracing::warn!(%error, "the join token is not used to verify managers");
                true
            }
        };
        let security = Security(Arc::new(Shared {
            clock: env.clock.clone(),
            tls: Tls::new(env.clock.clone(), Arc::new(|_: &Peer| false)),
            tunnel_auth: watch::Sender::new(Auth {
                credentials: None,
                allows_plaintext: token.is_none(),
            }),
            token,
            state: Mutex::new(State {
                rng: env.rngs.stream("worker.certificate"),
                renewal_ms: None,
                valid_from_ms: 0,
                authority: None,
                trust: None,
                is_token_old,
                mode: None,
                next_renewal: Instant::default(),
            }),
            disk,
        }));
        match security.0.disk.load_credentials().await {
            Ok(Some(credentials)) => security.install(&credentials),
            Ok(None) => {}
            Err(error) => tracing::warn!(error, "this worker needs a new certificate"),
        }
        security
    }

    fn install(&self, credentials: &Credentials) {
        if let Err(error) = self.0.tls.install(credentials) {
            return tracing::warn!(%error, "this worker needs a new certificate");
        }
        let now_ms = self.0.clock.wall_ms();
        let mut state = lock(&self.0.state);
        let renewal_ms = credentials.renewal_ms(now_ms, &mut state.rng);
        state.renewal_ms = Some(renewal_ms);
        state.valid_from_ms = credentials.certificate().valid_from_ms();
        let trust = credentials.trust();
        state.authority.get_or_insert_with(|| trust.version());
        state.trust = Some(trust.clone());
        self.0.tunnel_auth.send_replace(Auth {
            credentials: Some(credentials.to_pem().to_string()),
            allows_plaintext: state.mode.is_some_and(|mode| mode != AuthMode::Required),
        });
    }

    /// Until a manager has told the auth mode, a worker that knows a CA insists on TLS.
    pub(crate) fn tunnel_auth(&self) -> watch::Receiver<Auth> {
        self.0.tunnel_auth.subscribe()
    }

    /// Connects to a manager: with TLS if the worker can verify it.
    pub(crate) async fn connect(
        &self,
        net: &Net,
        tasks: &TaskGroup,
        manager: &str,
    ) -> Result<Connection, String> {
        let has_certificate = self.0.tls.has_certificate();
        let is_token_old = lock(&self.0.state).is_token_old;
        if is_token_old && !has_certificate {
            return Err(
                "the CA in the join token was replaced: start the worker with a new token"
                    .to_owned(),
            );
        }
        // The token may be for another CA than the certificate: that of a new cluster.
        let token = self.0.token.as_ref().filter(|_| !is_token_old);
        let authorities = [
            has_certificate.then_some(Expected::AnyManager),
            token.map(|token| Expected::Ca(token.authority)),
        ];
        let mut refused = None;
        for expected in authorities.into_iter().flatten() {
            let stream = net.connect(manager).await;
            let stream = stream.map_err(|error| error.to_string())?;
            match self.0.tls.connect(stream, expected).await {
                // The history lets a worker that missed a rotation verify the manager, which may
                // nevertheless refuse its certificate. The operator has given it a token for that.
                Ok((_, peer))
                    if expected == Expected::AnyManager
                        && token.is_some_and(|token| self.is_for_missed_rotation(token, &peer)) => {
                }
                Ok((stream, peer)) => {
                    // Managers renew theirs without the help of workers.
                    let checked = peer.check_expiry(self.0.clock.wall_ms());
                    checked.map_err(|error| format!("{error}, by the clock of this worker"))?;
                    return Connection::over(stream, tasks).await;
                }
                Err(error @ tls::Error::Rejected(Rejection::UnknownCa)) => {
                    refused.get_or_insert(error.to_string());
                }
                Err(error) => return Err(error.to_string()),
            }
        }
        match refused {
            Some(reason) => Err(reason),
            None => Connection::open(net, tasks, manager).await,
        }
    }

    /// Whether the token names the CA of `manager`, of which this worker has no certificate.
    fn is_for_missed_rotation(&self, token: &TokenCa, manager: &Peer) -> bool {
        let state = lock(&self.0.state);
        let mut roots = state.trust.iter().flat_map(TrustBundle::roots);
        roots.all(|root| root.fingerprint() != token.authority)
            && manager.certificate.claims_issuer_key(token.authority)
    }

    /// Checks that `worker` is at the other end. A worker with a certificate accepts no other
    /// proof.
    pub(crate) async fn verify_worker(
        &self,
        stream: Stream,
        worker: WorkerId,
    ) -> Result<Stream, String> {
        if !self.0.tls.has_certificate() {
            return Ok(stream);
        }
        let connected = self.0.tls.connect(stream, Expected::Worker(worker)).await;
        let (stream, peer) = connected.map_err(|error| error.to_string())?;
        let checked = peer.check_expiry(self.0.clock.wall_ms());
        checked.map(|()| stream).map_err(|error| error.to_string())
    }

    /// Remembers what a manager says about access to the cluster.
    pub(crate) fn hear(&self, answer: &AssignmentsAnswer) {
        let mut state = lock(&self.0.state);
        state.mode = Some(answer.auth);
        let is_open = answer.auth != AuthMode::Required;
        let update =
            |auth: &mut Auth| std::mem::replace(&mut auth.allows_plaintext, is_open) != is_open;
        self.0.tunnel_auth.send_if_modified(update);
        if answer.authority.is_some() && answer.authority != state.authority {
            state.authority.clone_from(&answer.authority);
            state.next_renewal = Instant::default();
        }
    }

    /// Why to register again for a certificate; none if there is no need.
    pub(crate) fn renewal_reason(&self) -> Option<&'static str> {
        let (now, now_ms) = (self.0.clock.now(), self.0.clock.wall_ms());
        let state = lock(&self.0.state);
        let is_due = state
            .renewal_ms
            .is_none_or(|renewal_ms| now_ms >= renewal_ms);
        let is_rotated = state.authority != state.trust.as_ref().map(TrustBundle::version);
        if state.authority.is_none() || !(is_due || is_rotated) || now < state.next_renewal {
            return None;
        }
        Some(if now_ms < state.valid_from_ms {
            "a manager has issued a certificate that is not valid yet: set the clocks of this worker and of the managers"
        } else {
            "the worker registers again for a certificate"
        })
    }

    /// Makes a private key and the request for its certificate, if the cluster has a CA.
    /// The registration may give the worker another id, so it always needs a new certificate.
    pub(crate) fn request_certificate(&self) -> Option<PendingCertificate> {
        let mut state = lock(&self.0.state);
        if self.0.token.is_none() && state.authority.is_none() {
            return None;
        }
        let key = PrivateKey::generate(&mut state.rng);
        drop(state);
        let request = request::to_pem(&SigningRequest::create(&key, &[]));
        Some(PendingCertificate { key, request })
    }

    /// Saves and uses the certificate with which a manager has answered a registration.
    pub(crate) async fn accept(
        &self,
        pending: PendingCertificate,
        answer: Option<&str>,
        cluster: ClusterId,
        worker: WorkerId,
    ) {
        lock(&self.0.state).next_renewal = self.0.clock.now().plus(RENEWAL_PAUSE);
        let Some(answer) = answer else {
            return;
        };
        let subject = Subject::Worker(worker);
        let own = Identity { cluster, subject };
        let credentials = match Credentials::from_response(pending.key, answer) {
            Ok(credentials) if *credentials.identity() == own => credentials,
            Ok(other) => {
                let holder = &other.identity().subject;
                return tracing::warn!(%holder, "a manager sent the certificate of another node");
            }
            Err(error) => return tracing::warn!(%error, "a manager sent no usable certificate"),
        };
        if let Err(error) = self.give_up_token(credentials.trust()).await {
            return tracing::warn!(%error, "this worker keeps its certificate");
        }
        // Without this, a restarted worker would need a token.
        if let Err(error) = self.0.disk.save_credentials(&credentials).await {
            return tracing::warn!(%error, "cannot save the certificate of this worker");
        }
        self.install(&credentials);
    }

    /// Stops to trust the CA in the join token if the cluster has replaced it by those in
    /// `trust`. The same token must not bring it back after a restart.
    async fn give_up_token(&self, trust: &TrustBundle) -> Result<(), crate::disk::Error> {
        let Some(token) = &self.0.token else {
            return Ok(());
        };
        let has = |trust: &TrustBundle| {
            let mut roots = trust.roots();
            roots.any(|root| root.fingerprint() == token.authority)
        };
        let was_trusted = lock(&self.0.state).trust.as_ref().is_some_and(has);
        if was_trusted && !has(trust) {
            self.0.disk.add_old_token(token.hash.clone()).await?;
            lock(&self.0.state).is_token_old = true;
        }
        Ok(())
    }

    /// Accepts a connection to the worker's own server. Returns the verified caller, if it has a
    /// certificate.
    pub(crate) async fn accept_client(&self, stream: Stream) -> Option<(Stream, Option<Peer>)> {
        let policy = AcceptPolicy {
            callers: Callers::Anyone,
            allow_plaintext: true,
        };
        match self.0.tls.accept(stream, policy).await {
            Ok(accepted) => Some((accepted.stream, accepted.peer)),
            Err(error) => {
                tracing::debug!(%error, "client connection refused");
                None
            }
        }
    }

    /// Checks whether a caller may read what tasks print. While auth is `required`, only managers
    /// may, which check the permissions of people. A worker that has not heard from a manager yet
    /// acts as if it were, if it has a certificate.
    pub(crate) fn check_reader(&self, peer: Option<&Peer>) -> Result<(), Error> {
        let mode = lock(&self.0.state).mode;
        let is_open = match mode {
            Some(mode) => mode != AuthMode::Required,
            None => !self.0.tls.has_certificate(),
        };
        let now_ms = self.0.clock.wall_ms();
        let manager = peer.filter(|peer| matches!(peer.identity.subject, Subject::Manager(_)));
        match manager.map(|manager| manager.check_expiry(now_ms)) {
            _ if is_open => Ok(()),
            Some(Ok(())) => Ok(()),
            Some(Err(expired)) => {
                let message = format!("{expired}, by the clock of this worker");
                let hint = "set the clocks of the worker and of the managers";
                Err(Error::new(Code::Forbidden, message).hint(hint))
            }
            None => {
                let message = "only managers may read this from a worker";
                Err(Error::new(Code::Forbidden, message).hint("send the request to a manager"))
            }
        }
    }

    /// Checks whether a caller may learn which tasks are healthy: a reader, or a worker of
    /// `cluster`.
    pub(crate) fn check_worker(
        &self,
        peer: Option<&Peer>,
        cluster: ClusterId,
    ) -> Result<(), Error> {
        let is_worker = peer.is_some_and(|peer| {
            matches!(peer.identity.subject, Subject::Worker(_))
                && peer.identity.cluster == cluster
                && peer.check_expiry(self.0.clock.wall_ms()).is_ok()
        });
        if is_worker || self.check_reader(peer).is_ok() {
            return Ok(());
        }
        let message =
            "only nodes of its cluster, with a valid certificate, may read this from a worker";
        Err(Error::new(Code::Forbidden, message).hint("send the request to a manager"))
    }
}
