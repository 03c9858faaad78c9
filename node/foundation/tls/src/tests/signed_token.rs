//! Signed tokens of this cluster, of others, and forged ones.

use super::{Cluster, NOW_MS, subject};
use base::types::ClusterId;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use identity::api_key::SecretId;
use identity::signed_token::{Claims, TokenRefused, check, sign};
use proptest::prelude::*;

/// A token that ends a minute from now.
fn token(cluster: &Cluster) -> (String, Claims) {
    let claims = Claims {
        cluster: cluster.id,
        user: "ann".parse().unwrap(),
        secret: SecretId::of(&subject("user/0123456789ab.00")).unwrap(),
        end_s: NOW_MS / 1_000 + 60,
    };
    let authority = cluster.record.open(&cluster.data_key).unwrap();
    (sign(&authority, &claims).to_string(), claims)
}

#[test]
fn token_is_accepted_until_it_expires_or_its_authority_is_retired() {
    let mut cluster = Cluster::new(1);
    let (text, claims) = token(&cluster);
    let header = URL_SAFE_NO_PAD.decode(text.split('.').next().unwrap());
    assert_eq!(header.unwrap(), br#"{"alg":"ES256","typ":"JWT"}"#);
    cluster.rotate();
    let trust = cluster.record.trust(cluster.id);
    assert_eq!(check(&text, Some(&trust), NOW_MS + 59_999), Ok(claims));
    let late = check(&text, Some(&trust), NOW_MS + 60_000);
    assert_eq!(late, Err(TokenRefused::Expired));
    let trust = cluster.record.finish_rotation().trust(cluster.id);
    for trust in [Some(&trust), None] {
        let checked = check(&text, trust, NOW_MS);
        assert_eq!(checked, Err(TokenRefused::UnknownCa));
    }
}

/// A restored cluster has the same CA, and may have lost the revocation of the key.
#[test]
fn token_is_only_for_its_cluster() {
    let cluster = Cluster::new(1);
    let restored = cluster.record.trust(ClusterId(2));
    let checked = check(&token(&cluster).0, Some(&restored), NOW_MS);
    assert_eq!(checked, Err(TokenRefused::OtherCluster(cluster.id)));
}

#[test]
fn changed_or_unsigned_token_is_refused() {
    let cluster = Cluster::new(1);
    let trust = cluster.record.trust(cluster.id);
    let is_refused = |text: &str| check(text, Some(&trust), NOW_MS).is_err();
    let (text, _) = token(&cluster);
    for (at, letter) in text.char_indices() {
        let mut changed = text.clone();
        changed.replace_range(at..=at, if letter == 'A' { "B" } else { "A" });
        assert!(is_refused(&changed), "letter {at}");
    }
    let claims = text.split('.').nth(1).unwrap();
    let none = URL_SAFE_NO_PAD.encode(r#"{"alg":"none","typ":"JWT"}"#);
    assert!(is_refused(&format!("{none}.{claims}.")));
    let zeros = URL_SAFE_NO_PAD.encode([0; 64]);
    let (signed, _) = text.rsplit_once('.').unwrap();
    assert!(is_refused(&format!("{signed}.{zeros}")));
    proptest!(|(text in "(eyJ)?[0-9a-zA-Z._-]{0,80}.{0,3}")| prop_assert!(is_refused(&text)));
}
