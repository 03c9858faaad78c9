//! TLS in the simulator: `ring` draws its random numbers from the operating system, and gets them
//! from the seed. So the same seed gives the same bytes on the wire.
#![cfg(madsim)]
#![allow(clippy::unwrap_used, reason = "a failed step should stop the test")]

use base::types::{ClusterId, NodeId};
use identity::ca::USER_LIFETIME;
use identity::{
    CertificateAuthority, Credentials, Identity, Peer, PrivateKey, SigningRequest, Subject,
    TrustBundle,
};
use rt::clock::{ClockDriver, Sleep};
use rt::{Clock, Instant, Rngs};
use simdisk::World;
use std::sync::Arc;
use tls::{AcceptPolicy, Callers, Expected, Tls};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, duplex, split};

const NOW_MS: u64 = 1_780_000_000_000;

/// A clock that stands still.
struct Still;

impl ClockDriver for Still {
    fn now(&self) -> Instant {
        Instant::default()
    }

    fn wall_ms(&self) -> u64 {
        NOW_MS
    }

    fn sleep_until(&self, _: Instant) -> Sleep {
        Box::pin(std::future::pending())
    }
}

/// Two managers. Their keys and certificates are the same in every run.
fn managers() -> [Tls; 2] {
    let mut rng = Rngs::from_seed([1; 32]).stream("test");
    let authority = CertificateAuthority::new(PrivateKey::generate(&mut rng));
    let cluster = ClusterId(1);
    let trust = TrustBundle {
        cluster,
        root: authority.root().clone(),
        previous: None,
        cross_signed: None,
        history: Vec::new(),
    };
    [1, 2].map(|id| {
        let key = PrivateKey::generate(&mut rng);
        let request = SigningRequest::verify(&SigningRequest::create(&key, &[])).unwrap();
        let subject = Subject::Manager(NodeId(id));
        let identity = Identity { cluster, subject };
        let certificate = authority.issue(&request, &identity, USER_LIFETIME, NOW_MS, &mut rng);
        let tls = Tls::new(Clock::new(Still), Arc::new(|_: &Peer| false));
        tls.install(&Credentials::new(key, certificate, trust.clone()).unwrap())
            .unwrap();
        tls
    })
}

/// Forwards bytes until the end; returns them.
async fn record(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> Vec<u8> {
    let mut seen = Vec::new();
    let mut buffer = [0; 4096];
    loop {
        let length = from.read(&mut buffer).await.unwrap();
        if length == 0 {
            to.shutdown().await.ok();
            return seen;
        }
        seen.extend(&buffer[..length]);
        // The other side may have ended: its last read was the answer, not the end of TLS.
        to.write_all(&buffer[..length]).await.ok();
    }
}

/// A connection with a request and its answer. Returns what each side sent.
async fn converse() -> (Vec<u8>, Vec<u8>) {
    let [server, client] = managers();
    let ((left_stream, left), (other, right)) = (duplex(1 << 16), duplex(1 << 16));
    let policy = AcceptPolicy {
        callers: Callers::Managers,
        allow_plaintext: false,
    };
    let serve = async {
        let mut stream = server
            .accept(Box::new(left_stream), policy)
            .await
            .unwrap()
            .stream;
        let request = stream.read_u64().await.unwrap();
        stream.write_u64(request + 1).await.unwrap();
        stream.shutdown().await.unwrap();
    };
    let call = async {
        let expected = Expected::Manager(NodeId(1));
        let connected = client.connect(Box::new(other), expected).await;
        let mut stream = connected.unwrap().0;
        stream.write_u64(7).await.unwrap();
        stream.flush().await.unwrap();
        assert_eq!(stream.read_u64().await.unwrap(), 8);
        stream.shutdown().await.unwrap();
    };
    let ((from_server, to_server), (from_client, to_client)) = (split(left), split(right));
    let (_, _, answer, request) = tokio::join!(
        serve,
        call,
        record(from_server, to_client),
        record(from_client, to_server)
    );
    (request, answer)
}

#[test]
fn same_seed_gives_the_same_bytes_on_the_wire() {
    let run = |seed| {
        let _world = World::install(seed);
        let config = madsim::Config::default();
        madsim::runtime::Runtime::with_seed_and_config(seed, config).block_on(converse())
    };
    let (request, answer) = run(1);
    assert!(request.len() > 1000 && answer.len() > 1000);
    assert!((request.clone(), answer.clone()) == run(1), "the same seed");
    let other = run(2);
    assert!(request != other.0 && answer != other.1, "another seed");
}
