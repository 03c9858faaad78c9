//! Connections: who is accepted, who is refused, and what the other side learns.
#![expect(
    clippy::disallowed_methods,
    reason = "these tests run on a tokio runtime of their own"
)]

use super::*;
use crate::{AcceptPolicy, Accepted, Callers, Error, Expected, Refused, refused};
use base::types::{NodeId, WorkerId};
use identity::token::JoinToken;
use identity::trust::Rejection;
use proptest::prelude::*;
use rt::Stream;
use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

const MANAGERS: AcceptPolicy = AcceptPolicy {
    callers: Callers::Managers,
    allow_plaintext: false,
};
const ANYONE: AcceptPolicy = AcceptPolicy {
    callers: Callers::Anyone,
    allow_plaintext: false,
};

type Connected = Result<(Stream, Peer), Error>;

/// Lets a client connect to a server.
async fn meet(
    (server, policy): (&Tls, AcceptPolicy),
    (client, expected): (&Tls, Expected),
) -> (Result<Accepted, Error>, Connected) {
    let (server_end, other) = duplex(1 << 16);
    tokio::join!(
        server.accept(Box::new(server_end), policy),
        client.connect(Box::new(other), expected)
    )
}

/// Sends a request and an answer.
async fn talk(server: &mut Stream, client: &mut Stream) {
    send(client, server).await;
    send(server, client).await;
}

async fn send(from: &mut Stream, to: &mut Stream) {
    from.write_all(b"hello").await.unwrap();
    from.flush().await.unwrap();
    let mut read = [0; 5];
    to.read_exact(&mut read).await.unwrap();
    assert_eq!(&read, b"hello");
}

/// What a client learns from a server that refuses it.
async fn learn(connected: Connected) -> Option<Refused> {
    let (mut stream, _) = match connected {
        Ok(connected) => connected,
        Err(Error::Refused(refused)) => return Some(refused),
        Err(other) => panic!("{other}"),
    };
    let error: io::Error = stream.read_u8().await.unwrap_err();
    refused(&error)
}

#[tokio::test]
async fn both_sides_know_each_other() {
    let mut cluster = Cluster::new(1);
    let manager = node(&cluster.issue("manager/1", NOW_MS));
    for (name, policy) in [
        ("manager/2", MANAGERS),
        ("worker/7", ANYONE),
        ("user/ann", ANYONE),
    ] {
        let caller = node(&cluster.issue(name, NOW_MS));
        let expected = Expected::Manager(NodeId(1));
        let (accepted, connected) = meet((&manager, policy), (&caller, expected)).await;
        let (mut accepted, mut connected) = (accepted.unwrap(), connected.unwrap());
        assert!(accepted.encrypted);
        assert_eq!(accepted.peer.unwrap().identity, cluster.identity(name));
        assert_eq!(connected.1.identity, cluster.identity("manager/1"));
        talk(&mut accepted.stream, &mut connected.0).await;
    }
    let worker = node(&cluster.issue("worker/7", NOW_MS));
    let expected = Expected::Worker(WorkerId(7));
    let (accepted, connected) = meet((&worker, MANAGERS), (&manager, expected)).await;
    assert!(accepted.is_ok() && connected.is_ok());
}

#[tokio::test]
async fn wrong_callers_are_refused_and_learn_why() {
    let mut cluster = Cluster::new(1);
    let manager = cluster.issue("manager/1", NOW_MS);
    let removed = cluster.issue("worker/3", NOW_MS);
    let stolen = cluster.issue("manager/4", NOW_MS);
    let serial = stolen.certificate().serial().clone();
    let server = Tls::new(
        clock(NOW_MS),
        Arc::new(move |peer: &Peer| {
            peer.identity.subject == Subject::Worker(WorkerId(3)) || *peer.serial() == serial
        }),
    );
    server.install(&manager).unwrap();
    let year = 365 * DAY_MS;
    let mut restored = Cluster::new(1);
    restored.id = ClusterId(2);
    let mut other = Cluster::new(5);
    let unexpected = |actual| Rejection::Unexpected {
        expected: "a manager".to_owned(),
        actual: subject(actual),
    };
    for (caller, policy, why, learnt) in [
        (removed, ANYONE, Rejection::Revoked, Refused::Revoked),
        (stolen, MANAGERS, Rejection::Revoked, Refused::Revoked),
        (
            cluster.issue("worker/7", NOW_MS),
            MANAGERS,
            unexpected("worker/7"),
            Refused::Other,
        ),
        (
            cluster.issue("user/ann", NOW_MS),
            MANAGERS,
            unexpected("user/ann"),
            Refused::Other,
        ),
        (
            cluster.issue("user/ann", NOW_MS - year),
            ANYONE,
            Rejection::Expired,
            Refused::Expired,
        ),
        (
            cluster.issue("user/ann", NOW_MS + year),
            ANYONE,
            Rejection::NotYetValid,
            Refused::Expired,
        ),
        (
            restored.issue("manager/2", NOW_MS),
            MANAGERS,
            Rejection::OtherCluster(ClusterId(2)),
            Refused::Other,
        ),
        (
            other.issue("manager/2", NOW_MS),
            MANAGERS,
            Rejection::UnknownCa,
            Refused::UnknownCa,
        ),
    ] {
        // The caller trusts the server's CA, so only the server refuses.
        let mut caller = caller;
        caller.trust = manager.trust().clone();
        let expected = Expected::Manager(NodeId(1));
        let (accepted, connected) = meet((&server, policy), (&node(&caller), expected)).await;
        match accepted {
            Err(Error::Rejected(found)) => assert_eq!(found, why, "{caller:?}"),
            Err(found) => panic!("{caller:?}: {found}"),
            Ok(_) => panic!("{caller:?} was accepted"),
        }
        assert_eq!(learn(connected).await, Some(learnt), "{caller:?}");
    }
}

/// A cluster that is restored from a backup has the CA of the old one, but another id. Its
/// managers decide whether they adopt the old workers.
#[tokio::test]
async fn workers_reach_the_managers_of_a_restored_cluster() {
    let mut cluster = Cluster::new(1);
    let worker = node(&cluster.issue("worker/7", NOW_MS));
    let mut restored = Cluster::new(1);
    restored.id = ClusterId(2);
    let manager = node(&restored.issue("manager/9", NOW_MS));
    let (accepted, connected) = meet((&manager, ANYONE), (&worker, Expected::AnyManager)).await;
    assert!(connected.is_ok());
    let caller = accepted.unwrap().peer.unwrap();
    assert_eq!(caller.identity.cluster, cluster.id);
}

#[tokio::test]
async fn caller_without_certificate_is_nobody() {
    let mut cluster = Cluster::new(1);
    let manager = node(&cluster.issue("manager/1", NOW_MS));
    let person = Tls::new(clock(NOW_MS), nobody());
    let trust = Some(Arc::new(cluster.record.trust(cluster.id)));
    person
        .0
        .current
        .send_modify(|current| current.trust = trust);
    let (accepted, connected) = meet((&manager, ANYONE), (&person, Expected::AnyManager)).await;
    assert!(accepted.unwrap().peer.is_none());
    assert!(connected.is_ok());
    let (accepted, connected) = meet((&manager, MANAGERS), (&person, Expected::AnyManager)).await;
    assert!(accepted.is_err());
    assert_eq!(learn(connected).await, Some(Refused::CertificateRequired));
}

#[tokio::test]
async fn wrong_servers_are_rejected() {
    let mut cluster = Cluster::new(1);
    let caller = node(&cluster.issue("worker/7", NOW_MS));
    let mut other = Cluster::new(5);
    for (server, expected, why) in [
        (
            cluster.issue("manager/2", NOW_MS),
            Expected::Manager(NodeId(1)),
            Rejection::Unexpected {
                expected: "manager/1".to_owned(),
                actual: subject("manager/2"),
            },
        ),
        (
            cluster.issue("worker/1", NOW_MS),
            Expected::AnyManager,
            Rejection::Unexpected {
                expected: "a manager".to_owned(),
                actual: subject("worker/1"),
            },
        ),
        (
            other.issue("manager/1", NOW_MS),
            Expected::Manager(NodeId(1)),
            Rejection::UnknownCa,
        ),
    ] {
        let (accepted, connected) = meet((&node(&server), ANYONE), (&caller, expected)).await;
        assert!(accepted.is_err());
        match connected {
            Err(Error::Rejected(found)) => assert_eq!(found, why),
            Err(found) => panic!("{found}"),
            Ok(_) => panic!("{server:?} was accepted"),
        }
    }
}

/// Both sides: the caller, and the server that the caller has reached.
#[tokio::test]
async fn open_connection_ends_with_the_authority_of_the_peer() {
    for has_new_certificate in [false, true] {
        let mut cluster = Cluster::new(1);
        let old = cluster.issue("manager/2", NOW_MS);
        cluster.rotate();
        let first = node(&cluster.issue("manager/1", NOW_MS));
        let other = if has_new_certificate {
            cluster.issue("manager/2", NOW_MS)
        } else {
            old.with_trust(cluster.record.trust(cluster.id)).unwrap()
        };
        let other = node(&other);
        let (accepted, _caller) =
            meet((&first, MANAGERS), (&other, Expected::Manager(NodeId(1)))).await;
        let (_server, connected) =
            meet((&other, MANAGERS), (&first, Expected::Manager(NodeId(2)))).await;
        let (mut accepted, mut connected) = (accepted.unwrap().stream, connected.unwrap().0);
        first.install(&cluster.issue("manager/1", NOW_MS)).unwrap();
        accepted
            .write_u8(1)
            .await
            .expect("the old authority is accepted");
        connected
            .write_u8(1)
            .await
            .expect("the old authority is accepted");
        cluster.record = cluster.record.finish_rotation();
        first.install(&cluster.issue("manager/1", NOW_MS)).unwrap();
        assert_eq!(accepted.write_u8(1).await.is_ok(), has_new_certificate);
        assert_eq!(connected.write_u8(1).await.is_ok(), has_new_certificate);
        if !has_new_certificate {
            accepted
                .read_u8()
                .await
                .expect_err("nothing is read either");
        }
    }
}

/// The node has nothing but the token. It sends it only when `connect` succeeds.
#[tokio::test]
async fn joining_node_finds_its_cluster_by_the_token() {
    let mut cluster = Cluster::new(1);
    let authority = cluster.record.root.fingerprint();
    let token = JoinToken::generate(authority, &mut cluster.rng).reveal();
    let token: JoinToken = token.parse().unwrap();
    let newcomer = Tls::new(clock(NOW_MS), nobody());
    let expected = Expected::Ca(token.authority().unwrap());
    let manager = node(&cluster.issue("manager/1", NOW_MS));
    let (accepted, connected) = meet((&manager, ANYONE), (&newcomer, expected)).await;
    assert!(accepted.is_ok() && connected.is_ok());

    let mut outsider = Cluster::new(5);
    for name in ["manager/1", "worker/1"] {
        // The stranger also sends the certificate of the right CA, which is public.
        let mut credentials = outsider.issue(name, NOW_MS);
        credentials.trust.previous = Some(cluster.record.root.clone());
        let found = meet((&node(&credentials), ANYONE), (&newcomer, expected)).await;
        let rejection = found.1.map(|_| ()).unwrap_err();
        assert!(
            matches!(rejection, Error::Rejected(Rejection::UnknownCa)),
            "{rejection}"
        );
    }
    let worker = node(&cluster.issue("worker/1", NOW_MS));
    let (_, connected) = meet((&worker, ANYONE), (&newcomer, expected)).await;
    assert!(connected.is_err(), "a worker does not get the token either");
}

/// As a frame between managers, the start of a TLS connection would be longer than 64 KiB.
#[tokio::test]
async fn frame_that_starts_like_tls_is_plaintext() {
    let manager = node(&Cluster::new(1).issue("manager/1", NOW_MS));
    let frame = [&22_u32.to_le_bytes()[..], &[7; 26]].concat();
    let (stream, mut other) = duplex(1 << 10);
    other.write_all(&frame).await.unwrap();
    let policy = AcceptPolicy {
        allow_plaintext: true,
        ..ANYONE
    };
    let mut accepted = manager.accept(Box::new(stream), policy).await.unwrap();
    let mut read = vec![0; frame.len()];
    accepted.stream.read_exact(&mut read).await.unwrap();
    assert!(!accepted.encrypted && read == frame);
}

/// All certificates expire while the cluster is switched off, or the clocks start in 1970.
#[tokio::test]
async fn managers_reach_each_other_with_certificates_that_are_out_of_date() {
    let mut cluster = Cluster::new(1);
    let (first, other) = (
        cluster.issue("manager/1", NOW_MS),
        cluster.issue("manager/2", NOW_MS),
    );
    for now_ms in [0, NOW_MS + 365 * DAY_MS] {
        let at = |credentials| {
            let tls = Tls::new(clock(now_ms), nobody());
            tls.install(credentials).unwrap();
            tls
        };
        let expected = Expected::Manager(NodeId(1));
        let (accepted, connected) = meet((&at(&first), MANAGERS), (&at(&other), expected)).await;
        assert!(!accepted.unwrap().peer.unwrap().is_current(now_ms));
        assert!(connected.is_ok());
    }
}

#[tokio::test]
async fn new_credentials_apply_to_the_next_connection() {
    let mut cluster = Cluster::new(1);
    let (old, caller) = (
        cluster.issue("manager/1", NOW_MS),
        cluster.issue("manager/2", NOW_MS),
    );
    let (server, caller) = (node(&old), node(&caller));
    let expected = Expected::Manager(NodeId(1));
    let (accepted, connected) = meet((&server, MANAGERS), (&caller, expected)).await;
    cluster.rotate();
    let new = cluster.issue("manager/1", NOW_MS);
    server.install(&new).unwrap();
    let (_, after) = meet((&server, MANAGERS), (&caller, expected)).await;
    assert_eq!(after.unwrap().1.certificate, *new.certificate());
    talk(&mut accepted.unwrap().stream, &mut connected.unwrap().0).await;
}

#[tokio::test]
async fn plaintext_is_accepted_only_where_it_is_allowed() {
    let mut cluster = Cluster::new(1);
    let manager = node(&cluster.issue("manager/1", NOW_MS));
    for allow_plaintext in [true, false] {
        let (stream, mut other) = duplex(1 << 10);
        other.write_all(b"GET / HTTP/1.1\r\n").await.unwrap();
        let policy = AcceptPolicy {
            allow_plaintext,
            ..ANYONE
        };
        let accepted = manager.accept(Box::new(stream), policy).await;
        if !allow_plaintext {
            assert!(matches!(accepted, Err(Error::Plaintext)));
            continue;
        }
        let mut accepted = accepted.unwrap();
        assert!(!accepted.encrypted && accepted.peer.is_none());
        let mut read = [0; 5];
        accepted.stream.read_exact(&mut read).await.unwrap();
        assert_eq!(&read, b"GET /", "nothing is lost");
    }
}

#[tokio::test]
async fn half_a_handshake_ends_with_the_timeout() {
    let mut cluster = Cluster::new(1);
    let credentials = cluster.issue("manager/1", NOW_MS);
    let impatient = Tls::new(
        Clock::new(TestClock {
            wall_ms: NOW_MS,
            has_timeouts: true,
        }),
        nobody(),
    );
    impatient.install(&credentials).unwrap();
    for sent in [&b""[..], &[0x16], &[0x16, 3, 1, 2, 0, 1]] {
        let (stream, mut silent) = duplex(1 << 10);
        silent.write_all(sent).await.unwrap();
        let found = impatient.accept(Box::new(stream), ANYONE).await;
        assert!(matches!(found, Err(Error::Timeout)), "{sent:?}");
    }
    let (stream, _silent) = duplex(1 << 16);
    let found = impatient
        .connect(Box::new(stream), Expected::AnyManager)
        .await;
    assert!(matches!(found, Err(Error::Timeout)));
}

#[tokio::test]
async fn without_credentials_nothing_is_accepted() {
    let mut cluster = Cluster::new(1);
    let caller = node(&cluster.issue("manager/1", NOW_MS));
    let fresh = Tls::new(clock(NOW_MS), nobody());
    let (accepted, _) = meet((&fresh, ANYONE), (&caller, Expected::AnyManager)).await;
    assert!(matches!(accepted, Err(Error::NotReady)));
    let (stream, _other) = duplex(1 << 10);
    let connected = fresh.connect(Box::new(stream), Expected::AnyManager).await;
    assert!(matches!(connected, Err(Error::NotReady)));
}

/// Whatever a stranger sends, both sides end with an error.
#[test]
fn rubbish_is_refused() {
    let runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = { runtime }.build().unwrap();
    let manager = node(&Cluster::new(1).issue("manager/1", NOW_MS));
    let refuses = async |garbage: &[u8], accepts: bool| {
        let (stream, mut outsider) = duplex(1 << 16);
        outsider.write_all(garbage).await.unwrap();
        outsider.shutdown().await.unwrap();
        if accepts {
            manager.accept(Box::new(stream), ANYONE).await.is_err()
        } else {
            manager
                .connect(Box::new(stream), Expected::AnyManager)
                .await
                .is_err()
        }
    };
    let bytes = prop::collection::vec(any::<u8>(), 0..200);
    proptest!(|(mut garbage in bytes, is_tls: bool, accepts: bool)| {
        if is_tls {
            garbage.splice(0..0, [0x16, 3, 1]);
        }
        prop_assert!(runtime.block_on(refuses(&garbage, accepts)));
    });
}
