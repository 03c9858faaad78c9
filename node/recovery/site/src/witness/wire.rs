//! One request to a witness over one connection.
//!
//! ```text
//! witness -> caller   "SWW1", nonce of the witness (16 bytes)
//! caller -> witness   nonce of the caller (16 bytes), frame with the request
//! witness -> caller   frame with the answer
//! frame               length of the JSON (2 bytes, big-endian), HMAC-SHA-256 (32 bytes), JSON
//! ```
//!
//! The key of the HMAC is the token. It covers the direction, both nonces and the JSON, so a frame
//! is valid in no other place. Nothing is encrypted, because nothing is secret.

use super::register::{Answer, Request};
use hmac::{Hmac, KeyInit, Mac};
use rt::Stream;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::Sha256;
use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const GREETING: &[u8; 4] = b"SWW1";
const JSON_BYTES_MAX: usize = 1_024;
const REQUEST: u8 = 1;
const ANSWER: u8 = 2;

pub(super) type Nonce = [u8; 16];

/// An answer, or the reason for a refusal.
pub(super) type Reply = Result<Answer, String>;

pub(super) struct Connection {
    stream: Stream,
    /// Has the key and both nonces.
    mac: Hmac<Sha256>,
}

/// The side of a manager.
pub(super) async fn call(
    mut stream: Stream,
    token: &str,
    nonce: Nonce,
    request: &Request,
) -> io::Result<Reply> {
    let mut greeting = [0; GREETING.len() + size_of::<Nonce>()];
    stream.read_exact(&mut greeting).await?;
    let Some(theirs) = greeting.strip_prefix(GREETING) else {
        return Err(io::Error::other("this is not a witness"));
    };
    let mut connection = Connection::new(stream, token, [theirs, &nonce]);
    connection.send(&nonce, REQUEST, request).await?;
    connection.receive(ANSWER).await
}

impl Connection {
    /// The side of the witness. A caller without the token gets a refusal that it cannot verify,
    /// and so learns that the tokens differ.
    pub(super) async fn accept(
        mut stream: Stream,
        token: &str,
        nonce: Nonce,
    ) -> io::Result<(Self, Request)> {
        stream.write_all(&[&GREETING[..], &nonce].concat()).await?;
        stream.flush().await?;
        let mut theirs = Nonce::default();
        stream.read_exact(&mut theirs).await?;
        let mut connection = Connection::new(stream, token, [&nonce, &theirs]);
        match connection.receive(REQUEST).await {
            Ok(request) => Ok((connection, request)),
            Err(error) => {
                connection.answer(&Err(error.to_string())).await?;
                Err(error)
            }
        }
    }

    pub(super) async fn answer(mut self, reply: &Reply) -> io::Result<()> {
        self.send(&[], ANSWER, reply).await?;
        self.stream.shutdown().await
    }

    fn new(stream: Stream, token: &str, nonces: [&[u8]; 2]) -> Self {
        let mac = Hmac::<Sha256>::new_from_slice(token.as_bytes());
        let mac = mac.expect("HMAC takes keys of any length");
        let mac = mac.chain_update(nonces[0]).chain_update(nonces[1]);
        Connection { stream, mac }
    }

    fn mac(&self, direction: u8, json: &[u8]) -> Hmac<Sha256> {
        let mac = self.mac.clone();
        mac.chain_update([direction]).chain_update(json)
    }

    async fn send(
        &mut self,
        prefix: &[u8],
        direction: u8,
        message: &(impl Serialize + Sync),
    ) -> io::Result<()> {
        let json = serde_json::to_vec(message)?;
        let length = u16::try_from(json.len()).map_err(io::Error::other)?;
        let tag: [u8; 32] = self.mac(direction, &json).finalize().into_bytes().into();
        let bytes = [prefix, &length.to_be_bytes(), &tag, &json].concat();
        self.stream.write_all(&bytes).await?;
        self.stream.flush().await
    }

    async fn receive<T: DeserializeOwned>(&mut self, direction: u8) -> io::Result<T> {
        let length = usize::from(self.stream.read_u16().await?);
        if length > JSON_BYTES_MAX {
            return Err(io::Error::other("the message is too long"));
        }
        let mut frame = vec![0; 32 + length];
        self.stream.read_exact(&mut frame).await?;
        let (tag, json) = frame.split_at(32);
        self.mac(direction, json).verify_slice(tag).map_err(|_| {
            io::Error::other("token mismatch: run `site pair` with the witness's token")
        })?;
        Ok(serde_json::from_slice(json)?)
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "`tokio::test` builds a runtime")]
mod tests {
    use super::*;

    const RENEW: Request = Request::Renew {
        pairing: 7,
        epoch: 1,
    };

    #[tokio::test]
    async fn both_sides_need_the_token() {
        for token in ["right", "wrong"] {
            let (near, far) = tokio::io::duplex(4_096);
            let serve = async {
                let (connection, request) =
                    Connection::accept(Box::new(far), "right", [1; 16]).await?;
                connection.answer(&Err("full".to_owned())).await?;
                io::Result::Ok(request)
            };
            let (reply, request) =
                tokio::join!(call(Box::new(near), token, [2; 16], &RENEW), serve);
            assert_eq!(request.ok(), (token == "right").then_some(RENEW));
            match token {
                "right" => assert_eq!(reply.unwrap(), Err("full".to_owned())),
                _ => assert!(reply.unwrap_err().to_string().contains("token mismatch")),
            }
        }
    }

    #[tokio::test]
    async fn frame_is_valid_only_in_its_connection_and_direction() {
        for (nonces, direction, is_valid) in [
            ([[1; 16], [2; 16]], REQUEST, true),
            ([[3; 16], [2; 16]], REQUEST, false),
            ([[1; 16], [3; 16]], REQUEST, false),
            ([[1; 16], [2; 16]], ANSWER, false),
        ] {
            let (near, far) = tokio::io::duplex(4_096);
            let mut sender = Connection::new(Box::new(near), "t", [&[1; 16], &[2; 16]]);
            sender.send(&[], REQUEST, &RENEW).await.unwrap();
            let mut receiver = Connection::new(Box::new(far), "t", [&nonces[0], &nonces[1]]);
            let received = receiver.receive::<Request>(direction).await;
            assert_eq!(received.is_ok(), is_valid);
        }
    }
}
