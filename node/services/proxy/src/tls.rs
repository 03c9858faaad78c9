//! TLS for routes: the certificate depends on the host name that the client asks for.

use crate::Proxy;
use rt::Stream;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{Acceptor, ClientHello};
use std::sync::Arc;
use std::{fmt, io};
use tokio_rustls::LazyConfigAcceptor;
use zeroize::Zeroizing;

/// A certificate chain with its private key. Only clones are equal.
#[derive(Clone)]
pub struct Certificate {
    config: Arc<ServerConfig>,
    pem: Arc<Zeroizing<String>>,
}

impl Certificate {
    /// The error contains nothing of `pem`.
    pub fn parse(pem: &[u8]) -> Result<Self, String> {
        let missing =
            |what| format!("it has no {what}; store the chain and the key together, as PEM");
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
        let chain = chain.ok().filter(|chain| !chain.is_empty());
        let chain = chain.ok_or_else(|| missing("certificate"))?;
        let key = PrivateKeyDer::from_pem_slice(pem).map_err(|_| missing("unencrypted key"))?;
        let provider = Arc::new(tls::crypto_provider());
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key))
            .map_err(|error| format!("{error}; the key must belong to the first certificate"))?;
        config.alpn_protocols = ["h2", "http/1.1", "http/1.0"].map(Vec::from).to_vec();
        Ok(Certificate {
            config: Arc::new(config),
            // Only text around the sections of PEM can be anything but ASCII.
            pem: Arc::new(String::from_utf8_lossy(pem).into_owned().into()),
        })
    }

    /// What it was parsed from, including the key. It must never be written to a disk.
    pub fn pem(&self) -> &str {
        &self.pem
    }
}

impl PartialEq for Certificate {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.config, &other.config)
    }
}

impl Eq for Certificate {}

impl fmt::Debug for Certificate {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Certificate")
    }
}

/// What a handshake has settled.
#[derive(Clone)]
pub(crate) struct Session {
    /// The secret with the certificate.
    pub(crate) secret: String,
    /// Whether the client could have spoken HTTP/1, as browsers can, and clients of gRPC cannot.
    pub(crate) offers_http1: bool,
}

/// Runs the handshake of a client of `port`.
pub(crate) async fn accept(
    proxy: &Proxy,
    port: u16,
    client: Stream,
) -> io::Result<(Stream, Session)> {
    let start = LazyConfigAcceptor::new(Acceptor::default(), client).await?;
    let (host, offers_http1) = read_hello(&start.client_hello());
    let Some((secret, certificate)) = proxy.table().certificate(port, &host) else {
        return Err(io::Error::other(format!("no certificate for {host:?}")));
    };

    let stream = start.into_stream(certificate.config).await?;
    let session = Session {
        secret,
        offers_http1,
    };
    Ok((Box::new(stream), session))
}

/// The host that the client asks for, and whether it offers HTTP/1.
fn read_hello(hello: &ClientHello<'_>) -> (String, bool) {
    let host = hello.server_name().unwrap_or_default().to_ascii_lowercase();
    let mut protocols = hello.alpn().into_iter().flatten();
    (host, protocols.any(|name| name == b"http/1.1"))
}
