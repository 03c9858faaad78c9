//! Certificates without connections: issuing, trust, rotation, renewal.

use super::*;
use identity::ca::{NODE_LIFETIME, RotationRefused};
use identity::certificate::{CERTIFICATE_BYTES_MAX, Certificate};
use identity::credentials::ROTATION_SPREAD;
use identity::credentials_file;
use identity::trust::{Rejection, TrustBundle, Usage, verify_by_fingerprint};
use proptest::prelude::*;
use rustls::pki_types::CertificateDer;

/// Verifies credentials as a peer with this bundle would.
fn verify(trust: &TrustBundle, credentials: &Credentials, now_ms: u64) -> Result<Peer, Rejection> {
    let others: Vec<CertificateDer<'_>> = credentials
        .trust()
        .chain()
        .map(|certificate| certificate.der().into())
        .collect();
    trust.verify(
        credentials.certificate().der(),
        &others,
        Usage::Client,
        now_ms,
    )
}

#[test]
fn same_random_numbers_give_the_same_certificates() {
    let issue = || Cluster::new(1).issue("manager/1", NOW_MS).to_pem();
    assert_eq!(issue(), issue());
}

#[test]
fn certificate_names_its_holder_and_its_lifetime() {
    let mut cluster = Cluster::new(1);
    let credentials = cluster.issue("worker/12", NOW_MS);
    let certificate = credentials.certificate();
    assert_eq!(credentials.identity(), &cluster.identity("worker/12"));
    assert!(certificate.valid_from_ms() < NOW_MS);
    let lifetime = u64::try_from(NODE_LIFETIME.as_millis()).unwrap();
    assert_eq!(certificate.valid_until_ms(), NOW_MS + lifetime);
    let again = cluster.issue("worker/12", NOW_MS);
    assert_ne!(again.certificate().serial(), certificate.serial());
    let json = serde_json::to_string(certificate).unwrap();
    assert_eq!(
        &serde_json::from_str::<Certificate>(&json).unwrap(),
        certificate
    );
}

#[test]
fn issuing_works_with_clocks_that_are_far_off() {
    let mut cluster = Cluster::new(1);
    let trust = cluster.record.trust(cluster.id);
    for now_ms in [0, 1, NOW_MS, u64::MAX] {
        let credentials = cluster.issue("manager/1", now_ms);
        assert!(verify(&trust, &credentials, NOW_MS).is_ok(), "{now_ms}");
    }
}

#[test]
fn only_the_data_key_opens_the_authority() {
    let cluster = Cluster::new(1);
    let other = DataKey::generate(&mut Rngs::from_seed([9; 32]).stream("test"));
    assert!(cluster.record.open(&other).is_none());
    let stored = serde_json::to_string(&cluster.record).unwrap();
    let read: CaRecord = serde_json::from_str(&stored).unwrap();
    assert_eq!(read, cluster.record);
    // The encrypted key of one CA does not fit the certificate of another.
    let mut mixed = read;
    mixed.root = Cluster::new(2).record.root;
    assert!(mixed.open(&cluster.data_key).is_none());
}

#[test]
fn strangers_are_rejected() {
    let mut ours = Cluster::new(1);
    let trust = ours.record.trust(ours.id);
    let theirs = Cluster::new(2).issue("manager/1", NOW_MS);
    assert_eq!(verify(&trust, &theirs, NOW_MS), Err(Rejection::UnknownCa));
    // A restored cluster has the same CA, and another id.
    ours.id = ClusterId(3);
    let restored = ours.issue("manager/1", NOW_MS);
    let other = Err(Rejection::OtherCluster(ClusterId(3)));
    assert_eq!(verify(&trust, &restored, NOW_MS), other);
}

#[test]
fn certificate_of_a_node_cannot_issue_others() {
    let mut cluster = Cluster::new(1);
    let trust = cluster.record.trust(cluster.id);
    let thief = cluster.issue("worker/1", NOW_MS);
    // The thief signs a certificate for a manager with the key of a worker.
    let mut forged =
        CertificateAuthority::new(thief.key().clone()).seal(&cluster.data_key, &mut cluster.rng);
    std::mem::swap(&mut cluster.record, &mut forged);
    let manager = cluster.issue("manager/1", NOW_MS);
    let others = [CertificateDer::from(thief.certificate().der())];
    let found = trust.verify(manager.certificate().der(), &others, Usage::Client, NOW_MS);
    assert_eq!(found, Err(Rejection::UnknownCa));
}

#[test]
fn people_cannot_pass_for_servers() {
    let mut cluster = Cluster::new(1);
    let trust = cluster.record.trust(cluster.id);
    let person = cluster.issue("user/ann", NOW_MS);
    let found = trust.verify(person.certificate().der(), &[], Usage::Server, NOW_MS);
    assert!(matches!(found, Err(Rejection::Malformed(_))), "{found:?}");
}

#[test]
fn time_ends_people_but_not_nodes() {
    let mut cluster = Cluster::new(1);
    let trust = cluster.record.trust(cluster.id);
    let year = 365 * DAY_MS;
    let (worker, person) = (
        cluster.issue("worker/1", NOW_MS),
        cluster.issue("user/ann", NOW_MS),
    );
    assert!(verify(&trust, &person, NOW_MS).is_ok());
    assert_eq!(
        verify(&trust, &person, NOW_MS + year),
        Err(Rejection::Expired)
    );
    assert_eq!(
        verify(&trust, &person, NOW_MS - year),
        Err(Rejection::NotYetValid)
    );
    for (now_ms, why) in [
        (NOW_MS + year, Rejection::Expired),
        (NOW_MS - year, Rejection::NotYetValid),
    ] {
        let peer = verify(&trust, &worker, now_ms).unwrap();
        assert_eq!(peer.check_time(now_ms), Err(why));
    }
}

/// Nodes learn of a rotation one after the other, and renew one after the other.
#[test]
fn everybody_accepts_everybody_during_a_rotation() {
    let mut cluster = Cluster::new(1);
    let old_trust = cluster.record.trust(cluster.id);
    let old = cluster.issue("manager/1", NOW_MS);
    cluster.rotate();
    let new_trust = cluster.record.trust(cluster.id);
    let new = cluster.issue("manager/2", NOW_MS);
    for trust in [&old_trust, &new_trust] {
        for credentials in [&old, &new] {
            let found = verify(trust, credentials, NOW_MS);
            assert!(found.is_ok(), "{trust:?} {credentials:?}: {found:?}");
        }
    }
    let token = old_trust.root.fingerprint();
    let others: Vec<CertificateDer<'_>> = new_trust
        .chain()
        .map(|certificate| certificate.der().into())
        .collect();
    let joined = verify_by_fingerprint(token, new.certificate().der(), &others, NOW_MS);
    assert!(
        joined.is_ok(),
        "a token from before the rotation: {joined:?}"
    );
    assert!(!new_trust.is_current_issuer(old.certificate()));

    let next = PrivateKey::generate(&mut cluster.rng);
    let again = cluster
        .record
        .rotate(next, &cluster.data_key, &cluster.data_key, &mut cluster.rng);
    assert_eq!(again, Err(RotationRefused::Unfinished));
    cluster.record = cluster.record.finish_rotation();
    let trust = cluster.record.trust(cluster.id);
    assert_eq!(verify(&trust, &old, NOW_MS), Err(Rejection::UnknownCa));
    assert!(verify(&trust, &new, NOW_MS).is_ok());
    cluster.rotate();
}

#[test]
fn clients_of_five_earlier_cas_verify_managers_but_are_not_trusted() {
    let (mut cluster, mut earlier) = (Cluster::new(1), Vec::new());
    for _ in 0..8 {
        earlier.push(cluster.issue("manager/1", NOW_MS));
        cluster.rotate();
        let during = cluster.issue("manager/2", NOW_MS);
        cluster.record = cluster.record.finish_rotation();
        let after = cluster.issue("manager/2", NOW_MS);
        for new in [&during, &after] {
            let loaded = Credentials::from_pem(new.to_pem().as_bytes()).unwrap();
            assert_eq!(loaded.trust(), new.trust());
            let chain = Vec::from_iter(new.trust().chain().map(|link| link.der().into()));
            for known in earlier.iter().rev().take(5).chain([new]) {
                let pinned = known.trust().root.fingerprint();
                verify_by_fingerprint(pinned, new.certificate().der(), &chain, NOW_MS).unwrap();
            }
        }
        for old in &earlier {
            assert!(verify(after.trust(), old, NOW_MS).is_err());
        }
    }
}

#[test]
fn renewal_is_spread_and_comes_in_time() {
    let mut cluster = Cluster::new(1);
    let old = cluster.issue("worker/1", NOW_MS);
    let mut rng = cluster.rng.clone();
    let (from, until) = (
        old.certificate().valid_from_ms(),
        old.certificate().valid_until_ms(),
    );
    let times: Vec<u64> = (0..100).map(|_| old.renewal_ms(NOW_MS, &mut rng)).collect();
    let lifetime = until - from;
    assert!(
        times
            .iter()
            .all(|at| (from + lifetime / 2..=from + lifetime / 5 * 4).contains(at))
    );
    assert!(times.iter().max().unwrap() - times.iter().min().unwrap() > lifetime / 5);
    for now_ms in [until, until + 365 * DAY_MS, 0] {
        assert_eq!(
            old.renewal_ms(now_ms, &mut rng),
            now_ms,
            "out of date: at once"
        );
    }
    cluster.rotate();
    let old = old.with_trust(cluster.record.trust(cluster.id)).unwrap();
    let spread = u64::try_from(ROTATION_SPREAD.as_millis()).unwrap();
    let soon = old.renewal_ms(NOW_MS, &mut rng);
    assert!((NOW_MS..NOW_MS + spread).contains(&soon), "{soon}");
}

#[test]
fn credentials_survive_their_file() {
    let mut cluster = Cluster::new(1);
    cluster.rotate();
    for subject in ["manager/1", "user/ann"] {
        let credentials = cluster.issue(subject, NOW_MS);
        let file = credentials.to_pem();
        let read = Credentials::from_pem(file.as_bytes()).unwrap();
        assert_eq!(read.identity(), credentials.identity());
        assert_eq!(read.trust(), credentials.trust());
        assert_eq!(read.to_pem(), file);
    }
    let (first, other) = (
        cluster.issue("worker/1", NOW_MS),
        cluster.issue("worker/2", NOW_MS),
    );
    let mixed = Credentials::new(
        first.key().clone(),
        other.certificate().clone(),
        other.trust,
    )
    .unwrap_err();
    assert!(mixed.to_string().contains("another key"), "{mixed}");
}

#[test]
fn credentials_are_replaced_on_disk() {
    let dir = tempfile::tempdir().unwrap();
    assert!(credentials_file::load(dir.path()).unwrap().is_none());
    let mut cluster = Cluster::new(1);
    for subject in ["manager/1", "manager/2"] {
        let credentials = cluster.issue(subject, NOW_MS);
        credentials_file::save(dir.path(), &credentials).unwrap();
        let read = credentials_file::load(dir.path()).unwrap().unwrap();
        assert_eq!(read.to_pem(), credentials.to_pem());
    }
    let path = dir.path().join(credentials_file::NAME);
    let mode = std::os::unix::fs::PermissionsExt::mode(&path.metadata().unwrap().permissions());
    assert_eq!(mode & 0o777, 0o600);
    std::os::unix::fs::symlink("nowhere", dir.path().join("credentials.pem.new")).unwrap();
    credentials_file::save(dir.path(), &cluster.issue("manager/3", NOW_MS)).unwrap();
    assert!(path.symlink_metadata().unwrap().is_file());
}

/// A corrupt file, certificate or request gives an error or the same contents, never a panic.
#[test]
fn corruption_is_no_panic() {
    let credentials = Cluster::new(1).issue("manager/1", NOW_MS);
    let (file, certificate) = (credentials.to_pem(), credentials.certificate().der());
    let request = SigningRequest::create(credentials.key(), &[]);
    let cases = ProptestConfig::with_cases(64);
    proptest!(cases, |(at: prop::sample::Index, bit in 0_u8..8, garbage: Vec<u8>)| {
        let flip = |bytes: &[u8]| {
            let mut bytes = bytes.to_vec();
            let at = at.index(bytes.len());
            bytes[at] ^= 1 << bit;
            bytes
        };
        Credentials::from_pem(&flip(file.as_bytes())).ok();
        let trust = credentials.trust();
        prop_assert!(trust.verify(&flip(certificate), &[], Usage::Server, NOW_MS).is_err());
        // Some bits of the encoding have no meaning.
        if let Ok(read) = SigningRequest::verify(&flip(&request)) {
            prop_assert_eq!(Ok(read), SigningRequest::verify(&request));
        }
        Credentials::from_pem(&garbage).ok();
        prop_assert!(SigningRequest::verify(&garbage).is_err());
        prop_assert!(Certificate::from_der(&garbage).is_err());
    });
}

/// The longest request that is accepted gives a certificate, not a panic.
#[test]
fn many_long_host_names_fit_or_are_refused() {
    let mut cluster = Cluster::new(1);
    let authority = cluster.record.open(&cluster.data_key).unwrap();
    let key = PrivateKey::generate(&mut cluster.rng);
    let identity = cluster.identity("manager/1");
    let label = "a".repeat(60);
    let name = format!("{label}.{label}.{label}.{label}");
    let mut accepted = 0;
    for count in [1, 14, 15, 16, 33] {
        let hosts = vec![name.parse::<Host>().unwrap(); count];
        if let Ok(request) = SigningRequest::verify(&SigningRequest::create(&key, &hosts)) {
            authority.issue(&request, &identity, USER_LIFETIME, NOW_MS, &mut cluster.rng);
            accepted = count;
        }
    }
    assert!((14..33).contains(&accepted), "{accepted}");
}

#[test]
fn too_long_inputs_are_refused() {
    assert!(Certificate::from_der(&vec![0x30; CERTIFICATE_BYTES_MAX + 1]).is_err());
    assert!(SigningRequest::verify(&vec![0x30; 1 << 20]).is_err());
    assert!(Credentials::from_pem(&vec![b'-'; 1 << 20]).is_err());
}
