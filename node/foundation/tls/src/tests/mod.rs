//! Tests of this crate with `identity`: a small cluster whose nodes meet over streams in memory.

mod admin_key;
mod ca;
mod handshake;
mod openssl;
mod signed_token;

use crate::{IsRevoked, Tls};
use base::types::ClusterId;
use identity::ca::{CaRecord, CertificateAuthority, USER_LIFETIME};
use identity::credentials::Credentials;
use identity::key::PrivateKey;
use identity::name::{Identity, Subject};
use identity::request::{Host, SigningRequest};
use identity::trust::Peer;
use rand_chacha::ChaCha8Rng;
use rt::clock::{ClockDriver, Sleep};
use rt::{Clock, Instant, Rngs};
use secrets::seal::DataKey;
use std::sync::Arc;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// When the tests take place: in the year 2026.
const NOW_MS: u64 = 1_780_000_000_000;

/// A cluster with its CA.
struct Cluster {
    id: ClusterId,
    data_key: DataKey,
    record: CaRecord,
    rng: ChaCha8Rng,
}

impl Cluster {
    fn new(id: u64) -> Self {
        let seed = [u8::try_from(id).unwrap(); 32];
        let mut rng = Rngs::from_seed(seed).stream("test");
        let data_key = DataKey::generate(&mut rng);
        let authority = CertificateAuthority::new(PrivateKey::generate(&mut rng));
        let record = authority.seal(&data_key, &mut rng);
        Cluster {
            id: ClusterId(id),
            data_key,
            record,
            rng,
        }
    }

    /// Credentials as a node gets them: a key of its own, a request, a certificate.
    fn issue(&mut self, subject: &str, now_ms: u64) -> Credentials {
        let key = PrivateKey::generate(&mut self.rng);
        let hosts = ["localhost", "127.0.0.1"].map(|host| host.parse::<Host>().unwrap());
        let request = SigningRequest::verify(&SigningRequest::create(&key, &hosts)).unwrap();
        let authority = self.record.open(&self.data_key).unwrap();
        let identity = self.identity(subject);
        let certificate =
            authority.issue(&request, &identity, USER_LIFETIME, now_ms, &mut self.rng);
        Credentials::new(key, certificate, self.record.trust(self.id)).unwrap()
    }

    fn identity(&self, subject: &str) -> Identity {
        Identity {
            cluster: self.id,
            subject: subject.parse().unwrap(),
        }
    }

    fn rotate(&mut self) {
        let next = PrivateKey::generate(&mut self.rng);
        let rotated = self
            .record
            .rotate(next, &self.data_key, &self.data_key, &mut self.rng);
        self.record = rotated.unwrap();
    }
}

/// A wall clock that stands still. Its timeouts pass at once, or never.
struct TestClock {
    wall_ms: u64,
    has_timeouts: bool,
}

impl ClockDriver for TestClock {
    fn now(&self) -> Instant {
        Instant::default()
    }

    fn wall_ms(&self) -> u64 {
        self.wall_ms
    }

    fn sleep_until(&self, _: Instant) -> Sleep {
        if self.has_timeouts {
            Box::pin(std::future::ready(()))
        } else {
            Box::pin(std::future::pending())
        }
    }
}

fn clock(wall_ms: u64) -> Clock {
    Clock::new(TestClock {
        wall_ms,
        has_timeouts: false,
    })
}

fn nobody() -> IsRevoked {
    Arc::new(|_: &Peer| false)
}

/// A node with these credentials, at [`NOW_MS`].
fn node(credentials: &Credentials) -> Tls {
    let tls = Tls::new(clock(NOW_MS), nobody());
    tls.install(credentials).unwrap();
    tls
}

fn subject(text: &str) -> Subject {
    text.parse().unwrap()
}
