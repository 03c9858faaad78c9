//! The first certificate of a manager that joins with a token. Later it issues its own
//! ([`manager_api::security::certificates`]), but for that it needs the log, which it gets only
//! with a certificate.

use crate::Shared;
use access::token_hash;
use base::error::{Code, Error};
use base::types::{Incarnation, NodeId};
use bytes::Bytes;
use identity::{Credentials, JoinToken, PrivateKey, SigningRequest, Subject, credentials_file};
use manager_api::security::certificates::{Issuer, hosts};
use rt::net::BoxFuture;
use state::ClusterState;
use transport::wire::{Join, Joined};

/// Issues certificates for nodes that this manager admits.
pub(crate) struct JoinIssuer(pub(crate) Issuer);

/// A request for a certificate, and its private key.
pub(crate) struct PendingCertificate {
    key: PrivateKey,
    pub(crate) request: Bytes,
}

impl transport::Issuer for JoinIssuer {
    fn issue(&self, join: Join, id: NodeId) -> BoxFuture<'static, Result<String, Error>> {
        let issuer = self.0.clone();
        Box::pin(async move {
            // A member that repeats its request is admitted without a token.
            check_admission(&issuer.cluster(), &join, id, issuer.clock().wall_ms())?;
            let issuing = issuer.issue(Subject::Manager(id), &join.signing_request);
            issuing.await
        })
    }
}

/// Uses the certificate of an earlier run, before other members may connect.
pub(crate) async fn use_saved(shared: &Shared) {
    let dir = shared.host.config.data_dir.clone();
    let thread = shared.host.env.io_threads.open("certificate");
    let loaded = thread.run(move || credentials_file::load(&dir)).await;
    // `manager_api::security::certificates` logs why a file is unusable, and replaces it.
    if let Ok(Ok(Some(credentials))) = loaded {
        drop(shared.tls.install(&credentials));
    }
}

/// Checks that the token of `join` is valid and has admitted this node, and that the member `id`
/// has no certificate yet. Names and incarnations of members are public, so they prove nothing.
fn check_admission(
    cluster: &ClusterState,
    join: &Join,
    id: NodeId,
    wall_ms: u64,
) -> Result<(), Error> {
    let (hash, incarnation) = (token_hash(&join.token), Incarnation(join.incarnation));
    let (name, now_ms) = (&join.name, wall_ms.max(cluster.newest_ms()));
    let checked = cluster.access.may_join(name, incarnation, &hash, now_ms);
    let token = checked.map_err(|refused| Error::new(Code::Forbidden, refused.message))?;
    let holder = cluster.access.keyring.managers.get(&id);
    let message = if cluster.access.admission(&hash, name, incarnation).is_none() {
        format!("manager {name} is a member, but token {token} has not admitted it")
    } else if holder.is_some_and(|holder| holder.has_certificate) {
        format!("manager {name} already has a certificate")
    } else {
        return Ok(());
    };
    Err(Error::new(Code::Forbidden, message).hint("start it with an empty data directory"))
}

impl PendingCertificate {
    /// Makes a private key and the request for its certificate; none if `token` names no CA.
    pub(crate) fn new(shared: &Shared, token: &str) -> Option<Self> {
        token.parse::<JoinToken>().ok()?.authority()?;
        let key = PrivateKey::generate(&mut shared.host.env.rngs.stream("certificate"));
        let me = shared.host.config.as_member();
        let request = SigningRequest::create(&key, &hosts(&me.name, &me.http)).into();
        Some(PendingCertificate { key, request })
    }

    /// Saves the certificate, and uses it from now on.
    pub(crate) async fn accept(self, shared: &Shared, joined: &Joined) -> Result<(), Error> {
        let broken = |reason: String| Error::new(Code::Internal, reason);
        let credentials = Credentials::from_response(self.key, &joined.certificate);
        let credentials = credentials.map_err(|error| broken(error.to_string()))?;
        let installed = shared.tls.install(&credentials);
        installed.map_err(|error| broken(error.to_string()))?;
        let dir = shared.host.config.data_dir.clone();
        let thread = shared.host.env.io_threads.open("certificate");
        let saving = thread.run(move || credentials_file::save(&dir, &credentials));
        let saved = saving.await.map_err(|closed| broken(closed.to_string()))?;
        saved.map_err(|error| broken(format!("cannot save this manager's certificate: {error}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use access::{Admission, Holder, Token, TokenRole};
    use secrets::seal::KeyPair;
    use std::sync::Arc;

    #[test]
    fn a_token_gets_only_the_first_certificate_of_a_manager_that_it_has_admitted() {
        let admission = Admission {
            name: "n2".to_owned(),
            incarnation: Incarnation(22),
        };
        let token = Token {
            hash: token_hash("secret"),
            expires_ms: 9,
            role: TokenRole::Manager,
            admitted: vec![admission],
            ..Token::default()
        };
        let mut cluster = ClusterState::default();
        cluster.access.tokens.insert(5, token);
        let check = |cluster: &ClusterState, id: u64| {
            let join = Join {
                name: format!("n{id}"),
                incarnation: 11 * id,
                token: "secret".to_owned(),
                ..Join::default()
            };
            check_admission(cluster, &join, NodeId(id), 1).map_err(|error| error.message)
        };
        assert!(check(&cluster, 1).unwrap_err().contains("has not admitted"));
        assert_eq!(check(&cluster, 2), Ok(()));
        let holder = Holder {
            public_key: KeyPair::from_private(&[1; 32]).public(),
            share: None,
            has_certificate: true,
        };
        Arc::make_mut(&mut cluster.access.keyring)
            .managers
            .insert(NodeId(2), holder);
        assert!(check(&cluster, 2).unwrap_err().contains("already"));
    }
}
