//! The beginning of a connection: TLS, versions and SASL.
//!
//! Here a client can send only a few short requests. The server limits the time.

use crate::access::{Credential, NO_LOGIN, Principal, Proof};
use crate::apis::{API_VERSIONS, SASL_AUTHENTICATE, SASL_HANDSHAKE};
use crate::messages::cluster::*;
use crate::request::{ConnectionState, Envelope, Reply, read_envelope, versions};
use crate::sasl::{self, PLAIN, SCRAM_256, SCRAM_512, Scram};
use crate::server::Context;
use crate::wire::{Reader, Wire};
use access::AuthMode;
use bytes::{Buf, Bytes, BytesMut};
use identity::api_key::ApiKeyRefused;
use identity::scram::ScramHash;
use rand_core::Rng;
use rt::Stream;
use rt::serve::Connection;
use std::io;
use std::sync::Arc;
use stream::ErrorCode;
use tls::clients::{ClientCertificate, Handshake};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Longest request before a login, bytes.
const REQUEST_BYTES_MAX: usize = 16 << 10;
/// `ApiVersions` requests before a login. Clients repeat it with an older version.
const VERSIONS_MAX: usize = 4;

const MALFORMED: &str = "the SASL message is malformed";
const HINT: &str = "use the id of an API key as the user name, and the key itself as the password";

/// A connection that may send all requests.
pub(crate) struct Opened {
    pub(crate) stream: Stream,
    /// The beginning of its next request.
    pub(crate) received: BytesMut,
    pub(crate) session: ConnectionState,
}

/// Why a connection was not opened.
pub(crate) enum Failure {
    /// The client has closed it.
    Gone,
    Closed(String),
    /// The client is told that its credential is wrong. Most clients do not try again.
    Refused(String),
}

impl<E: std::error::Error> From<E> for Failure {
    fn from(error: E) -> Failure {
        Failure::Closed(error.to_string())
    }
}

pub(crate) async fn open(
    context: &Context,
    stream: Stream,
    connection: &Connection,
) -> Result<Opened, Failure> {
    let peer = connection.address();
    let mut session = ConnectionState::new(context, peer, connection.account());
    session.is_container = connection.is_container();
    let (mut stream, handshake) = open_tls(context, stream).await?;
    if let Some(request) = handshake.proxy {
        let admitting = context
            .accounts
            .admit_proxy(&mut stream, request, session.is_container);
        let tenant = admitting
            .await
            .map_err(Failure::Closed)?
            .ok_or(Failure::Gone)?;
        // Its permissions count in every auth mode.
        session.is_container = true;
        session.account = connection.identify(&tenant.user)?;
        session.user.clone_from(&tenant.user);
        session.credential = Some(Credential {
            name: tenant.user.clone(),
            proof: Proof::Tenant(tenant),
        });
        return Ok(Opened {
            stream,
            received: BytesMut::new(),
            session,
        });
    }
    let mut login = Login {
        context,
        stream,
        is_private: handshake.is_encrypted || is_loopback(peer),
        received: BytesMut::new(),
        is_wrapped: false,
        request: None,
    };
    let known = if login.negotiate().await? == SASL_HANDSHAKE {
        Some(login.authenticate().await?)
    } else {
        identify(context, connection, handshake.certificate).await?
    };
    if let Some((credential, user)) = known {
        (session.credential, session.user) = (Some(credential), user);
    }
    let owner = session.credential.as_ref().map(Credential::owner);
    session.account =
        connection.identify(&owner.unwrap_or_else(|| connection.address_as_owner()))?;
    Ok(Opened {
        stream: login.stream,
        received: login.received,
        session,
    })
}

/// The credential and the user of a client that does not use SASL; none if it needs none.
async fn identify(
    context: &Context,
    connection: &Connection,
    certificate: Option<Arc<ClientCertificate>>,
) -> Result<Option<(Credential, String)>, Failure> {
    let mode = || {
        context
            .accounts
            .mode()
            .for_caller(connection.is_container())
    };
    let anonymous = |why: String| match mode() {
        AuthMode::Required => Err(Failure::Closed(why)),
        AuthMode::Off | AuthMode::Warn => Ok(None),
    };
    let Some(certificate) = certificate else {
        return anonymous(NO_LOGIN.to_owned());
    };
    let find = || context.accounts.key_of_certificate(&certificate);
    match with_newest_keys(context, || find().ok_or(ApiKeyRefused::Wrong)).await {
        Ok(key) => {
            let (name, proof) = (key.id, Proof::Certificate(certificate));
            Ok(Some((Credential { name, proof }, key.user.to_string())))
        }
        Err(Failure::Closed(why)) => anonymous(why),
        Err(_) => anonymous(certificate.refusal()),
    }
}

/// Opens TLS if the client begins with it.
async fn open_tls(context: &Context, stream: Stream) -> Result<(Stream, Handshake), Failure> {
    let Some(tls) = context.accounts.tls() else {
        return Ok((stream, Handshake::default()));
    };
    match tls.accept_client(stream, &[]).await {
        Err(tls::Error::Failed(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
            Err(Failure::Gone)
        }
        accepted => Ok(accepted?),
    }
}

fn is_loopback(peer: &str) -> bool {
    let address = peer.parse::<std::net::SocketAddr>();
    address.is_ok_and(|address| address.ip().to_canonical().is_loopback())
}

struct Login<'a> {
    context: &'a Context,
    stream: Stream,
    received: BytesMut,
    /// Whether nobody on the network can read the connection.
    is_private: bool,
    /// Whether SASL messages come in `SaslAuthenticate` requests. After version 0 of the handshake
    /// they have only a length in front.
    is_wrapped: bool,
    /// The `SaslAuthenticate` that waits for its answer.
    request: Option<Envelope>,
}

impl Login<'_> {
    /// Answers `ApiVersions`. Returns the key of the request after that.
    async fn negotiate(&mut self) -> Result<i16, Failure> {
        let mut answered = 0;
        loop {
            self.fill(6).await?;
            let key = (&self.received[4..]).get_i16();
            if key != API_VERSIONS || answered == VERSIONS_MAX {
                return Ok(key);
            }
            let reply = match read_envelope(self.frame().await?) {
                Ok((envelope, _)) => envelope.answer(&versions(0)),
                Err(reply) => reply,
            };
            self.send(reply).await?;
            answered += 1;
        }
    }

    /// Returns the credential and its user.
    async fn authenticate(&mut self) -> Result<(Credential, String), Failure> {
        let mechanism = self.handshake().await?;
        match self.exchange(&mechanism).await {
            Ok((credential, principal)) => {
                let last = principal.signature.map(sasl::verifier);
                self.send_message(last.unwrap_or_default()).await?;
                Ok((credential, principal.user))
            }
            Err(Failure::Refused(why)) => {
                if let Some(request) = self.request.take() {
                    let response = SaslAuthenticateResponse {
                        error_code: ErrorCode::SaslAuthenticationFailed.number(),
                        error_message: Some(format!("{why}; {HINT}")),
                        ..SaslAuthenticateResponse::default()
                    };
                    self.send(request.answer(&response)).await?;
                }
                Err(Failure::Refused(why))
            }
            Err(failure) => Err(failure),
        }
    }

    async fn handshake(&mut self) -> Result<String, Failure> {
        let (envelope, mut body) = self.expect(SASL_HANDSHAKE).await?;
        let mechanism = SaslHandshakeRequest::read(&mut body)?.mechanism;
        self.is_wrapped = envelope.version > 0;
        // PLAIN sends the key itself.
        let mut mechanisms = vec![SCRAM_256.to_owned(), SCRAM_512.to_owned()];
        mechanisms.extend(self.is_private.then(|| PLAIN.to_owned()));
        let (error_code, result) = if mechanisms.contains(&mechanism) {
            (0, Ok(mechanism))
        } else {
            let why =
                format!("the SASL mechanism must be {SCRAM_256}, {SCRAM_512}, or {PLAIN} with TLS");
            (
                ErrorCode::UnsupportedSaslMechanism.number(),
                Err(Failure::Closed(why)),
            )
        };
        self.send(envelope.answer(&SaslHandshakeResponse {
            error_code,
            mechanisms,
        }))
        .await?;
        result
    }

    async fn exchange(&mut self, mechanism: &str) -> Result<(Credential, Principal), Failure> {
        let (context, first) = (self.context, self.message().await?);
        let accounts = &*context.accounts;
        let malformed = || Failure::Refused(MALFORMED.to_owned());
        let credential = if mechanism == PLAIN {
            sasl::read_plain(&first)
        } else {
            let mut scram = Scram::read_first(&first).ok_or_else(malformed)?;
            let find = || accounts.key(&scram.name).ok_or(ApiKeyRefused::Wrong);
            let key = with_newest_keys(context, find).await?;
            let salt = key.salt_bytes().unwrap_or_default();
            self.send_message(scram.challenge(&nonce(context), &salt, key.iterations))
                .await?;
            let hash = match mechanism {
                SCRAM_512 => ScramHash::Sha512,
                _ => ScramHash::Sha256,
            };
            scram.read_last(hash, &self.message().await?)
        };
        let credential = credential.ok_or_else(malformed)?;
        let principal = with_newest_keys(context, || credential.check(accounts)).await?;
        Ok((credential, principal))
    }

    async fn message(&mut self) -> Result<Bytes, Failure> {
        if !self.is_wrapped {
            return self.frame().await;
        }
        let (envelope, mut body) = self.expect(SASL_AUTHENTICATE).await?;
        self.request = Some(envelope);
        Ok(SaslAuthenticateRequest::read(&mut body)?.auth_bytes)
    }

    async fn send_message(&mut self, message: String) -> Result<(), Failure> {
        let reply = match self.request.take() {
            Some(request) => request.answer(&SaslAuthenticateResponse {
                auth_bytes: message.into(),
                ..SaslAuthenticateResponse::default()
            }),
            None => {
                let length = i32::try_from(message.len())?.to_be_bytes();
                Reply::Answer([&length, message.as_bytes()].concat().into())
            }
        };
        self.send(reply).await
    }

    async fn expect(&mut self, key: i16) -> Result<(Envelope, Reader), Failure> {
        match read_envelope(self.frame().await?) {
            Ok((envelope, body)) if envelope.api.key == key => Ok((envelope, body)),
            Err(Reply::Close(why)) => Err(Failure::Closed(why)),
            _ => Err(Failure::Closed(
                "unexpected request during SASL authentication".to_owned(),
            )),
        }
    }

    async fn frame(&mut self) -> Result<Bytes, Failure> {
        self.fill(4).await?;
        let length = self.received.get_u32() as usize;
        if length > REQUEST_BYTES_MAX {
            return Err(Failure::Closed(
                "a request before authentication is larger than 16 KiB".to_owned(),
            ));
        }
        self.fill(length).await?;
        Ok(self.received.split_to(length).freeze())
    }

    async fn fill(&mut self, length: usize) -> Result<(), Failure> {
        while self.received.len() < length {
            self.received.reserve(length - self.received.len());
            if let Ok(0) | Err(_) = self.stream.read_buf(&mut self.received).await {
                return Err(Failure::Gone);
            }
        }
        Ok(())
    }

    async fn send(&mut self, reply: Reply) -> Result<(), Failure> {
        match reply {
            Reply::Answer(bytes) => self.stream.write_all(&bytes).await?,
            Reply::None => {}
            Reply::Close(why) => return Err(Failure::Closed(why)),
        }
        Ok(self.stream.flush().await?)
    }
}

/// A key that looks wrong may be newer than the state of this node. If the node cannot find that
/// out, it only closes the connection, so that the client tries again.
async fn with_newest_keys<T>(
    context: &Context,
    check: impl Fn() -> Result<T, ApiKeyRefused>,
) -> Result<T, Failure> {
    let mut checked = check();
    if let Err(ApiKeyRefused::Wrong) = checked {
        context.accounts.catch_up().await.map_err(Failure::Closed)?;
        checked = check();
    }
    checked.map_err(|refused| Failure::Refused(refused.to_string()))
}

fn nonce(context: &Context) -> String {
    let mut rng = base::sync::lock(&context.nonces);
    format!("{:016x}{:016x}", rng.next_u64(), rng.next_u64())
}
