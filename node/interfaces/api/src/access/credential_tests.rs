//! Tests of signed tokens and of certificates for API keys.
#![expect(
    clippy::disallowed_methods,
    reason = "each test builds the runtime it runs on"
)]

use crate::access::http_tests::set_up;
use crate::server::contract_tests::{assert_matches_schema, sample};
use crate::services::tests::create_sample_secret;
use crate::test_server::TestServer;
use access::{AuthMode, StoredCa};
use api_types::operations::Id;
use base::types::WorkerId;
use identity::{
    ApiKey, CertificateAuthority, Credentials, Grants, Peer, PrivateKey, SigningRequest, Subject,
    request,
};
use manager_api::testing::status;
use rt::Rngs;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tls::Tls;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const HOUR_MS: u64 = 3_600_000;
const DERIVED: [Proof; 2] = [Proof::Token, Proof::Certificate];

/// How a caller proves that they have an API key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Proof {
    ApiKey,
    Token,
    Certificate,
}

/// Gives the cluster the CA that [`TestServer::certify`] uses. It needs a data key.
pub(crate) async fn create_ca(world: &TestServer) {
    let pair = world.vault.pair().await.unwrap();
    let mut rng = Rngs::from_seed([5; 32]).stream("test");
    let authority = CertificateAuthority::new(PrivateKey::generate(&mut rng));
    world.cluster(|cluster| {
        let key = world.vault.data_key(&pair, cluster, status().id).unwrap();
        Arc::make_mut(&mut cluster.access.settings).authority = Some(StoredCa {
            data_key: cluster.access.keyring.id,
            record: authority.seal(&key, &mut rng),
        });
    });
}

/// Lets further requests use the API key in this way. Returns their header, if they need one.
pub(crate) async fn present(
    world: &mut TestServer,
    key: &str,
    proof: Proof,
    ttl_ms: u64,
) -> String {
    if proof == Proof::ApiKey {
        return bearer(key);
    }
    if proof == Proof::Certificate && !world.tls.has_certificate() {
        world.certify(Subject::Worker(WorkerId(9)));
    }
    let (status, answer) = ask(world, &bearer(key), proof, ttl_ms).await;
    assert_eq!(status, 200, "{answer}");
    if proof == Proof::Token {
        assert_matches_schema("SignedTokenIssued", &answer);
        return bearer(answer["token"].as_str().unwrap());
    }
    assert_matches_schema("CertificateIssued", &answer);
    let credentials =
        Credentials::from_response(own_key(), answer["certificate"].as_str().unwrap());
    let credentials = credentials.unwrap();
    assert_eq!(
        answer["expires_ms"],
        credentials.certificate().valid_until_ms()
    );
    let client = Tls::new(world.env.clock.clone(), Arc::new(|_: &Peer| false));
    client.install(&credentials).unwrap();
    world.client = Some(client);
    String::new()
}

fn bearer(text: &str) -> String {
    format!("authorization: Bearer {text}\r\n")
}

fn own_key() -> PrivateKey {
    PrivateKey::generate(&mut Rngs::from_seed([6; 32]).stream("test"))
}

async fn send(world: &TestServer, header: &str, id: Id, body: Option<Value>) -> (u16, Value) {
    let (target, sample) = sample(id);
    let body = body.map_or(sample, |body| body.to_string());
    let headers = format!("content-type: application/json\r\n{header}");
    let method = id.route().method.as_str();
    let sending = world.request_with_headers(method, &target, &headers, body.as_bytes());
    let (status, text) = sending.await;
    (status, serde_json::from_str(&text).unwrap())
}

/// Asks for a token or a certificate.
async fn ask(world: &TestServer, header: &str, wanted: Proof, ttl_ms: u64) -> (u16, Value) {
    if wanted == Proof::Token {
        return send(
            world,
            header,
            Id::IssueSignedToken,
            Some(json!({ "ttl_ms": ttl_ms })),
        )
        .await;
    }
    let request = request::to_pem(&SigningRequest::create(&own_key(), &[]));
    let body = json!({ "signing_request": request, "ttl_ms": ttl_ms });
    send(world, header, Id::IssueCertificate, Some(body)).await
}

/// A cluster with a CA, and the text of an API key with all permissions.
async fn cluster(mode: AuthMode) -> (TestServer, String) {
    let world = TestServer::new().await;
    create_sample_secret(&world).await;
    create_ca(&world).await;
    let all: Vec<String> = Grants::all().iter().map(ToString::to_string).collect();
    let key = set_up(
        &world,
        mode,
        &all.iter().map(String::as_str).collect::<Vec<_>>(),
    );
    (world, key)
}

fn change_key(world: &TestServer, change: impl FnOnce(&ApiKey) -> ApiKey) {
    world.cluster(|cluster| {
        let key = change(cluster.access.api_keys.values().next().unwrap());
        cluster.access.api_keys.insert(key.id.clone(), key);
    });
}

#[tokio::test]
async fn tokens_and_certificates_get_nothing_that_outlasts_them() {
    for proof in DERIVED {
        let (mut world, key) = cluster(AuthMode::Required).await;
        let header = present(&mut world, &key, proof, HOUR_MS).await;
        for wanted in DERIVED {
            let (status, answer) = ask(&world, &bearer(&key), wanted, 367 * 24 * HOUR_MS).await;
            assert_eq!(status, 400, "{answer}");
        }
        for id in [
            Id::IssueSignedToken,
            Id::IssueCertificate,
            Id::CreateApiKey,
            Id::RotateApiKey,
            Id::CreateToken,
            Id::AddMember,
            Id::SetAuth,
            Id::SetRecoveryKey,
            Id::SetBackupSchedule,
            Id::PairSite,
        ] {
            let (status, answer) = send(&world, &header, id, None).await;
            let is_refused = status == 403 && answer.to_string().contains("would outlast it");
            assert!(is_refused, "{proof:?} {id:?}: {answer}");
        }
        let (status, answer) = send(&world, &header, Id::CreateVolume, None).await;
        assert_eq!(status, 201, "{answer}");
        let cluster = world.cluster.cluster();
        let (_, event) = cluster.events.last_key_value().unwrap();
        assert_eq!(event.user.as_deref(), Some("shop"));
        world.stop().await;
    }
}

/// Whoever has stolen the old secret must not get a credential for the new one during the overlap.
#[tokio::test]
async fn tokens_and_certificates_end_with_the_secret_that_asked_for_them() {
    for proof in DERIVED {
        let (mut world, old) = cluster(AuthMode::Required).await;
        let (now_ms, mut new) = (world.env.clock.wall_ms(), String::new());
        change_key(&world, |key| {
            let mut rng = Rngs::from_seed([7; 32]).stream("test");
            let rotated = key.rotate(&Grants::all(), Duration::from_hours(1), now_ms, &mut rng);
            let (text, key) = rotated.unwrap();
            new = text.to_string();
            key
        });
        let expect = async |world: &TestServer, header: &str, expected: &str| {
            let (_, answer) = send(world, header, Id::ListServices, None).await;
            assert!(answer.to_string().contains(expected), "{proof:?}: {answer}");
        };
        let header = present(&mut world, &old, proof, HOUR_MS).await;
        expect(&world, &header, "applied_index").await;
        change_key(&world, |key| ApiKey {
            previous: None,
            ..key.clone()
        });
        expect(&world, &header, "was rotated").await;
        let header = present(&mut world, &new, proof, HOUR_MS).await;
        expect(&world, &header, "applied_index").await;
        change_key(&world, |key| key.revoke(now_ms));
        expect(&world, &header, "was revoked").await;
        world.stop().await;
    }
}

#[tokio::test]
async fn streams_end_when_their_token_or_certificate_expires() {
    // One after the other: creating a key blocks the only thread, while a credential would age.
    for proof in [Proof::Token, Proof::Certificate] {
        let mut seen = String::new();
        // On a busy machine, a short-lived credential can expire before the stream begins.
        for ttl_ms in [6_000, 24_000, 96_000] {
            let (mut world, key) = cluster(AuthMode::Required).await;
            let header = present(&mut world, &key, proof, ttl_ms).await;
            let request =
                format!("GET /v1/watch HTTP/1.1\r\nhost: a\r\nconnection: close\r\n{header}\r\n");
            let mut stream = world.connect().await;
            stream.write_all(request.as_bytes()).await.unwrap();
            let mut bytes = Vec::new();
            let reading = stream.read_to_end(&mut bytes);
            let limit = Duration::from_millis(ttl_ms + 24_000);
            drop(world.env.clock.timeout(limit, reading).await.unwrap());
            seen = String::from_utf8(bytes).unwrap();
            world.stop().await;
            if seen.contains("event: progress") {
                break;
            }
        }
        assert!(seen.contains("event: progress"), "{seen}");
        assert!(
            seen.contains("event: error") && seen.contains("has expired"),
            "{seen}"
        );
    }
}

/// Otherwise anybody could keep access after the mode has become `required`.
#[tokio::test]
async fn only_an_api_key_gets_them_also_while_auth_is_not_required() {
    let (mut world, _) = cluster(AuthMode::Warn).await;
    world.certify(Subject::Worker(WorkerId(1)));
    for wanted in DERIVED {
        let (status, answer) = ask(&world, "", wanted, HOUR_MS).await;
        assert_eq!(status, 403, "{answer}");
    }
    world.stop().await;
}
