//! Orders certificates by ACME: the production implementation of
//! [`manager::acme::CertificateAuthority`], with `instant-acme`. A separate crate, so that the
//! simulator links no other HTTP client.
//!
//! Reading order: this file, the steps of an order; `session`, their requests and errors. It does
//! not decide when to order, and keeps nothing. `ci/compat/acme` tests it against Pebble.

mod session;

use identity::PrivateKey;
use instant_acme::{
    Account, AuthorizationStatus, ChallengeType, Error, Identifier, Key, NewOrder, OrderStatus,
    RetryPolicy,
};
use manager::acme::{CertificateAuthority, Failure, Pending};
use reqwest::Certificate;
use rustls::pki_types::PrivatePkcs8KeyDer;
use session::Session;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
const POLLS: RetryPolicy = RetryPolicy::new()
    .backoff(1.5)
    .timeout(Duration::from_secs(90));

/// The CA of the settings. It is not contacted until a route needs it.
pub fn open(settings: &base::config::Acme) -> Result<Arc<dyn CertificateAuthority>, String> {
    tls::install_crypto_provider();
    let directory = settings.directory.as_deref().unwrap_or(LETS_ENCRYPT);
    if !directory
        .parse::<http::Uri>()
        .is_ok_and(|url| url.scheme_str() == Some("https"))
    {
        return Err(format!(
            "acme.directory is {directory:?}: use a URL such as {LETS_ENCRYPT}"
        ));
    }
    Ok(Arc::new(Server {
        directory: directory.to_owned(),
        roots: settings.trust_file.as_deref().map(read_roots).transpose()?,
    }))
}

#[expect(clippy::disallowed_methods, reason = "once, before the node starts")]
fn read_roots(path: &Path) -> Result<Vec<Certificate>, String> {
    let place = format!("acme.trust_file {}", path.display());
    let text = std::fs::read(path).map_err(|error| format!("cannot read {place}: {error}"))?;
    let roots = Certificate::from_pem_bundle(&text)
        .ok()
        .filter(|roots| !roots.is_empty());
    roots.ok_or_else(|| format!("{place} contains no PEM certificate"))
}

struct Server {
    directory: String,
    /// None: those of the machine.
    roots: Option<Vec<Certificate>>,
}

impl CertificateAuthority for Server {
    fn directory(&self) -> &str {
        &self.directory
    }

    fn time_ms(&self) -> Pending<'_, u64> {
        Box::pin(
            self.in_session(move |session| async move { session.time_ms(&self.directory).await }),
        )
    }

    fn register<'a>(&'a self, key: &'a PrivateKey) -> Pending<'a, String> {
        Box::pin(self.in_session(move |session| async move {
            Ok(self
                .account(session, key)
                .await?
                .key_thumbprint()
                .to_owned())
        }))
    }

    fn order<'a>(
        &'a self,
        key: &'a PrivateKey,
        host: &'a str,
        request: &'a [u8],
    ) -> Pending<'a, String> {
        Box::pin(self.in_session(move |session| async move {
            order(&self.account(session, key).await?, host, request).await
        }))
    }
}

impl Server {
    async fn in_session<T, F>(&self, work: impl FnOnce(Session) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let session = Session::new(self.roots.clone())?;
        let result = work(session.clone()).await;
        result.map_err(|error| session.explain(&self.directory, &error))
    }

    async fn account(&self, session: Session, key: &PrivateKey) -> Result<Account, Error> {
        let der = PrivatePkcs8KeyDer::from(key.to_der().to_vec());
        let key = (Key::from_pkcs8_der(der.clone_key())?, der.into());
        let builder = Account::builder_with_http(Box::new(session));
        Ok(builder
            .create_from_key(key, self.directory.clone())
            .await?
            .0)
    }
}

async fn order(account: &Account, host: &str, request: &[u8]) -> Result<String, Error> {
    let names = [Identifier::Dns(host.to_owned())];
    let mut order = account.new_order(&NewOrder::new(&names)).await?;
    if let Some(mut authorization) = order.authorizations().next().await.transpose()?
        && authorization.status == AuthorizationStatus::Pending
    {
        let challenge = authorization.challenge(ChallengeType::Http01);
        challenge
            .ok_or(Error::Unsupported("the http-01 challenge"))?
            .set_ready()
            .await?;
    }
    let status = order.poll_ready(&POLLS).await;
    if !matches!(status, Ok(OrderStatus::Ready)) {
        // The challenge has the reason; the order may only say that it is invalid.
        if let Some(mut authorization) = order.authorizations().next().await.transpose()? {
            let mut challenges = authorization.refresh().await?.challenges.iter();
            if let Some(problem) = challenges.find_map(|challenge| challenge.error.clone()) {
                return Err(problem.into());
            }
        }
        return Err(status
            .err()
            .unwrap_or(Error::Str("the reason why the order is invalid")));
    }
    order.finalize_csr(request).await?;
    order.poll_certificate(&POLLS).await
}
