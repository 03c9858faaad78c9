//! Tests of the permission check.

use super::*;
use proptest::collection::{btree_set, vec};
use proptest::prelude::*;
use proptest::sample::select;

// The words are in the log, so they must not change.
const ROLES: [(Role, &str); 3] = [
    (Role::Read, "read"),
    (Role::Operate, "operate"),
    (Role::Admin, "admin"),
];
const KINDS: [(Kind, &str); 7] = [
    (Kind::Key, "key"),
    (Kind::Service, "service"),
    (Kind::Secret, "secret"),
    (Kind::Topic, "topic"),
    (Kind::Group, "group"),
    (Kind::Transaction, "transaction"),
    (Kind::Volume, "volume"),
];
const PERMISSIONS: [(Permission, &str); 7] = [
    (Permission::HostCommands, "host-commands"),
    (Permission::HostPaths, "host-paths"),
    (Permission::SecretValues, "secret-values"),
    (Permission::ForcedRemoval, "forced-removal"),
    (Permission::Tokens, "tokens"),
    (Permission::Replicate, "replicate"),
    (Permission::Exec, "exec"),
];

fn grants(texts: &[&str]) -> Grants {
    Grants::parse(texts.iter().copied()).unwrap()
}

fn service(role: Role, name: &str) -> Needed<'_> {
    Needed::Role(role, Object::Named(Kind::Service, name.as_bytes()))
}

#[test]
fn refusal_names_the_missing_permission() {
    let operator = grants(&["read", "operate:service/web-"]);
    assert_eq!(operator.check(&service(Role::Operate, "web-shop")), Ok(()));
    assert_eq!(operator.check(&service(Role::Read, "db")), Ok(()));
    let refusal = |needed| operator.check(&needed).unwrap_err().to_string();
    assert_eq!(
        refusal(service(Role::Operate, "db")),
        "permission denied: this request requires the permission `operate:service/db`"
    );
    let all = Needed::Role(Role::Operate, Object::Cluster);
    assert!(refusal(all).contains("`operate`"));
    let path = Needed::Permission(Permission::HostPaths, b"/srv/data");
    assert!(refusal(path).contains("`host-paths:/srv/data`"));
}

#[test]
fn writing_to_a_topic_is_a_part_of_operating_it() {
    let writer = grants(&["write:topic/a"]);
    assert_eq!(writer.check(&Needed::Write(b"ab")), Ok(()));
    let refusal = writer.check(&Needed::Write(b"b")).unwrap_err();
    assert_eq!(refusal.missing.to_string(), "write:topic/b");
    assert!(writer.check_includes(&grants(&["read:topic/a"])).is_err());
    assert!(
        grants(&["read", "admin:key/"])
            .check_includes(&writer)
            .is_err()
    );
    assert_eq!(grants(&["operate:topic/"]).check_includes(&writer), Ok(()));
}

#[test]
fn roles_and_kinds_keep_their_words() {
    for (role, word) in ROLES {
        assert_eq!(role.to_string(), word);
    }
    for (kind, word) in KINDS {
        assert_eq!(kind.to_string(), word);
    }
}

#[test]
fn no_role_includes_a_permission() {
    let admin = grants(&["admin"]);
    for (permission, word) in PERMISSIONS {
        let refusal = admin
            .check(&Needed::Permission(permission, b""))
            .unwrap_err();
        assert_eq!(refusal.missing.to_string(), word);
        assert_eq!(
            Grants::all().check(&Needed::Permission(permission, b"/x")),
            Ok(())
        );
    }
}

#[test]
fn path_limits_follow_components() {
    let some = grants(&["host-paths:/srv/data"]);
    let check =
        |path: &str| some.check(&Needed::Permission(Permission::HostPaths, path.as_bytes()));
    for path in ["/srv/data", "/srv/data/", "/srv/data/a/b"] {
        assert_eq!(check(path), Ok(()), "{path}");
    }
    for path in [
        "/srv/data2",
        "/srv",
        "/",
        "",
        "srv/data",
        "/srv/data/../x",
        "/srv/data/..",
    ] {
        assert!(check(path).is_err(), "{path}");
    }
}

#[test]
fn invalid_grants_are_explained() {
    for (text, hint) in [
        ("root", "roles are read, operate, admin"),
        ("read:web", "`read:KIND/PREFIX`"),
        (
            "read:tasks/web",
            "key, service, secret, topic, group, transaction, volume",
        ),
        ("tokens:x", "cannot be scoped"),
        ("host-paths:srv", "absolute"),
        ("host-paths:/a/../b", "without `..`"),
        ("secret-values:", "write `secret-values`"),
        ("", "is not a permission"),
    ] {
        let error = text.parse::<Grant>().unwrap_err().to_string();
        assert!(error.contains(hint), "{text}: {error}");
    }
}

#[test]
fn grants_of_newer_versions_are_kept_and_permit_nothing() {
    let stored = r#"["operate:planet/x","read"]"#;
    let read: Grants = serde_json::from_str(stored).unwrap();
    assert_eq!(read.iter().count(), 1);
    let written = serde_json::to_string(&read).unwrap();
    assert_eq!(serde_json::from_str::<Grants>(&written).unwrap(), read);
    assert!(written.contains("operate:planet/x"));
}

#[test]
fn range_needs_the_prefix_that_its_keys_share() {
    for (from, to, prefix) in [
        ("app/a", "app/b", "app/a"),
        ("app/a", "app/c", "app/"),
        ("app/", "app0", "app/"),
        ("app/x", "app0", "app/"),
        ("a", "b", "a"),
        ("a", "c", ""),
        ("", "b", ""),
        ("b", "a", ""),
    ] {
        let found = prefix_of_range(from.as_bytes(), Some(to.as_bytes()));
        assert_eq!(found, prefix.as_bytes(), "{from} to {to}");
    }
    assert_eq!(prefix_of_range(b"a", None), b"");
    assert_eq!(prefix_of_range(b"a\xff\xff1", Some(b"b")), b"a\xff\xff");
}

/// Names over few letters, so that prefixes meet often.
fn name() -> impl Strategy<Value = Vec<u8>> {
    vec(select(b"ab/\xff".to_vec()), 0..4)
}

fn needed(kind: (u8, usize, usize), name: &[u8]) -> Needed<'_> {
    let (what, first, other) = kind;
    match what {
        0 => Needed::Role(ROLES[first % 3].0, Object::Cluster),
        1 => Needed::Role(ROLES[first % 3].0, Object::Named(KINDS[other % 5].0, name)),
        _ => match PERMISSIONS[first % 5].0 {
            permission @ (Permission::ForcedRemoval
            | Permission::Tokens
            | Permission::Replicate) => Needed::Permission(permission, b""),
            permission => Needed::Permission(permission, name),
        },
    }
}

fn any_grant() -> impl Strategy<Value = Grant> {
    let text = "[ab/]{0,3}";
    ((0_u8..3, 0_usize..5, 0_usize..5), text).prop_map(|(kind, text)| match kind {
        (0, role, _) => Grant::Role(ROLES[role % 3].0),
        (1, role, other) => Grant::Scoped(ROLES[role % 3].0, KINDS[other].0, text),
        (_, permission, _) => match PERMISSIONS[permission].0 {
            permission @ (Permission::ForcedRemoval
            | Permission::Tokens
            | Permission::Replicate) => Grant::Permission(permission, String::new()),
            Permission::HostPaths if !text.is_empty() => {
                Grant::Permission(Permission::HostPaths, format!("/{text}"))
            }
            permission => Grant::Permission(permission, text),
        },
    })
}

fn any_grants() -> impl Strategy<Value = Grants> {
    btree_set(any_grant(), 0..5).prop_map(|set| set.into_iter().collect())
}

proptest! {
    /// Whoever gets the permission that a refusal names can repeat the request.
    #[test]
    fn named_permission_is_sufficient(grants in any_grants(), kind: (u8, usize, usize), name in name()) {
        let kind = (kind.0 % 3, kind.1, kind.2);
        let needed = needed(kind, &name);
        if let Err(refusal) = grants.check(&needed) {
            let written = refusal.missing.to_string();
            let more = grants.iter().cloned().chain([written.parse().unwrap()]);
            prop_assert_eq!(more.collect::<Grants>().check(&needed), Ok(()), "{}", written);
        }
    }

    #[test]
    fn more_grants_never_permit_less(
        (some, more) in (any_grants(), any_grants()), kind: (u8, usize, usize), name in name(),
    ) {
        let needed = needed((kind.0 % 3, kind.1, kind.2), &name);
        let both: Grants = some.iter().chain(more.iter()).cloned().collect();
        prop_assert_eq!(
            both.check(&needed).is_ok(),
            some.check(&needed).is_ok() || more.check(&needed).is_ok()
        );
    }

    /// Nobody can give away a permission that they do not have.
    #[test]
    fn included_grants_permit_nothing_new(
        (some, others) in (any_grants(), any_grants()), kind: (u8, usize, usize), name in name(),
    ) {
        let needed = needed((kind.0 % 3, kind.1, kind.2), &name);
        if some.check_includes(&others).is_ok() && others.check(&needed).is_ok() {
            prop_assert_eq!(some.check(&needed), Ok(()));
        }
    }

    #[test]
    fn without_grants_nothing_is_permitted(kind: (u8, usize, usize), name in name()) {
        prop_assert!(Grants::default().check(&needed((kind.0 % 3, kind.1, kind.2), &name)).is_err());
    }

    #[test]
    fn every_key_of_a_range_has_its_prefix(from in name(), to in name(), key in name()) {
        let prefix = prefix_of_range(&from, Some(&to));
        if from <= key && key < to {
            prop_assert!(key.starts_with(prefix), "{:?}", prefix);
        }
    }

    #[test]
    fn grant_survives_its_text(grant in any_grant()) {
        prop_assert_eq!(grant.to_string().parse::<Grant>().unwrap(), grant);
    }

    #[test]
    fn parsing_never_panics(text: String) {
        text.parse::<Grant>().ok();
    }
}
