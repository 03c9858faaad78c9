//! The operator's own certificates, keys and CAs, as PEM files.

use crate::Tls;
use crate::clients::ClientRules;
use crate::crypto_provider;
use crate::verifier::NodeTime;
use base::config::ClientTls;
use rt::{Clock, Env, IoThread, Stream, TaskGroup};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore};
use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio_rustls::TlsConnector;

/// How often the files are read, to notice their renewal.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);
const USABLE: &str =
    "it must be an X.509 v3 certificate with a matching RSA, P-256, P-384 or Ed25519 key";

#[derive(Clone, PartialEq, Eq)]
pub struct PemFile {
    pub path: String,
    pub content: Vec<u8>,
}

/// The files of one side of a connection.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct PemFiles {
    /// Its certificate with the chain, and its private key.
    pub own: Option<(PemFile, PemFile)>,
    /// The CAs of the other side.
    pub authorities: Option<PemFile>,
}

/// The settings `client_tls`, whose files were usable.
pub struct LoadedSettings {
    settings: ClientTls,
    rules: ClientRules,
    files: PemFiles,
    /// None without files.
    thread: Option<IoThread>,
}

impl LoadedSettings {
    /// The error names the file, and what is wrong with it.
    pub async fn load(env: &Env, settings: &ClientTls) -> Result<Self, String> {
        let has_files = settings.cert_file.is_some() || settings.ca_file.is_some();
        let thread = has_files.then(|| env.io_threads.open("tls-files"));
        let files = match &thread {
            Some(thread) => PemFiles::read(thread, settings.clone()).await?,
            None => PemFiles::default(),
        };
        Ok(LoadedSettings {
            rules: files.rules(settings)?,
            settings: settings.clone(),
            files,
            thread,
        })
    }

    /// Applies the settings to `tls`, now and after each change of the files.
    pub fn install(self, tls: &Tls, tasks: &TaskGroup) {
        tls.0.client_rules.send_replace(self.rules);
        if let Some(thread) = self.thread {
            tasks.spawn(reload(tls.clone(), thread, self.settings, self.files));
        }
    }
}

/// Files that are unusable, as in the middle of their renewal, leave the previous ones in use.
async fn reload(tls: Tls, thread: IoThread, settings: ClientTls, files: PemFiles) {
    let mut last = Ok(files);
    loop {
        tls.0.clock.sleep(RELOAD_INTERVAL).await;
        let read = PemFiles::read(&thread, settings.clone()).await;
        if read == last {
            continue;
        }
        last = read.clone();
        match read.and_then(|files| files.rules(&settings)) {
            Ok(rules) => {
                tls.0.client_rules.send_replace(rules);
                tracing::info!("reloaded the client_tls files");
            }
            Err(why) => tracing::warn!(
                "cannot reload the client_tls files; keeping the previous ones: {why}"
            ),
        }
    }
}

impl PemFiles {
    /// Opens TLS to a gRPC server of another system, whose certificate must name `host`.
    pub async fn connect(&self, clock: &Clock, stream: Stream, host: &str) -> io::Result<Stream> {
        let roots = self.roots().map_err(io::Error::other)?;
        let time = Arc::new(NodeTime(clock.clone()));
        let config = ClientConfig::builder_with_details(Arc::new(crypto_provider()), time)
            .with_safe_default_protocol_versions()
            .expect("ring supports TLS 1.2 and 1.3")
            .with_root_certificates(roots.unwrap_or_else(RootCertStore::empty));
        let mut config = match self.certified().map_err(io::Error::other)? {
            Some(own) => config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
            None => config.with_no_client_auth(),
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let connecting = TlsConnector::from(Arc::new(config)).connect(name, stream);
        Ok(Box::new(connecting.await?))
    }

    async fn read(thread: &IoThread, settings: ClientTls) -> Result<Self, String> {
        let job = thread.run(move || {
            let read = |path: Option<String>| path.map(PemFile::read).transpose();
            Ok(PemFiles {
                own: read(settings.cert_file)?.zip(read(settings.key_file)?),
                authorities: read(settings.ca_file)?,
            })
        });
        job.await.map_err(|error| error.to_string())?
    }

    fn rules(&self, settings: &ClientTls) -> Result<ClientRules, String> {
        let authorities = self.roots()?.map(|roots| {
            let provider = Arc::new(crypto_provider());
            WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build()
        });
        Ok(ClientRules {
            requirement: settings.requirement(),
            certified: self.certified()?,
            authorities: authorities.transpose().map_err(|error| error.to_string())?,
        })
    }

    fn certified(&self) -> Result<Option<Arc<CertifiedKey>>, String> {
        let Some((chain, key)) = &self.own else {
            return Ok(None);
        };
        let private = PrivateKeyDer::from_pem_slice(&key.content)
            .map_err(|_| key.unusable("it has no unencrypted private key in PEM"))?;
        let certified = CertifiedKey::from_der(chain.certificates()?, private, &crypto_provider())
            .map_err(|error| {
                format!(
                    "cannot use {} with {}: {error}; {USABLE}",
                    key.path, chain.path
                )
            })?;
        Ok(Some(Arc::new(certified)))
    }

    fn roots(&self) -> Result<Option<RootCertStore>, String> {
        let Some(file) = &self.authorities else {
            return Ok(None);
        };
        let mut roots = RootCertStore::empty();
        for root in file.certificates()? {
            roots.add(root).map_err(|error| file.unusable(error))?;
        }
        Ok(Some(roots))
    }
}

impl PemFile {
    #[expect(clippy::disallowed_methods, reason = "runs on an I/O thread")]
    fn read(path: String) -> Result<Self, String> {
        match std::fs::read(&path) {
            Ok(content) => Ok(PemFile { path, content }),
            Err(error) => Err(format!("cannot read {path}: {error}")),
        }
    }

    fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, String> {
        match CertificateDer::pem_slice_iter(&self.content).collect::<Result<Vec<_>, _>>() {
            Ok(all) if all.is_empty() => Err(self.unusable("it has no certificate in PEM")),
            all => all.map_err(|error| self.unusable(error)),
        }
    }

    fn unusable(&self, why: impl Display) -> String {
        format!("cannot use {}: {why}", self.path)
    }
}
