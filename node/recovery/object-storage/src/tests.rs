//! Backups in a directory.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "tests build their runtime, and use files"
)]

use super::{Access, is_on_loopback, open};
use bytes::Bytes;
use futures::{StreamExt, stream};
use rt::storage::{Error, Storage};
use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::PermissionsExt;

/// Writes, lists, reads and deletes objects. The same must hold for every kind of storage.
async fn check(storage: &Storage) {
    assert_eq!(storage.list().await, Ok(Vec::new()));
    let parts = vec![vec![1_u8; 3 << 20], vec![2; 3 << 20], vec![3; 10]];
    let whole: Vec<u8> = parts.concat();
    let content = parts.into_iter().map(|part| Ok(Bytes::from(part)));
    let content = stream::iter(content).boxed();
    storage.put("b.backup", content).await.unwrap();
    let small = stream::iter([Ok(Bytes::from_static(b"small"))]).boxed();
    storage.put("a.backup", small).await.unwrap();
    let broken = [Ok(Bytes::from_static(b"x")), Err(io::Error::other("gone"))];
    let broken = storage.put("c.backup", stream::iter(broken).boxed()).await;
    assert!(matches!(broken, Err(Error::Failed(_))), "{broken:?}");
    let listed = storage.list().await.unwrap();
    let listed: Vec<(&str, u64)> = listed
        .iter()
        .map(|object| (&*object.name, object.bytes))
        .collect();
    assert_eq!(listed, [("a.backup", 5), ("b.backup", whole.len() as u64)]);
    let range = (3 << 20) - 2..(3 << 20) + 2;
    let middle = storage.read("b.backup", range).await.unwrap();
    assert_eq!(&middle[..], [1, 1, 2, 2]);
    for _ in 0..2 {
        storage.delete("b.backup").await.unwrap();
    }
    let gone = storage.read("b.backup", 0..1).await;
    assert_eq!(gone, Err(Error::NotFound("b.backup".to_owned())));
    assert_eq!(storage.list().await.unwrap().len(), 1);
}

#[tokio::test]
async fn directory_keeps_objects_that_only_the_owner_can_read() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("new/backups");
    let location = dir.to_str().unwrap();
    let none = BTreeMap::new();
    let missing = open(location, &none, Access::Read).err().unwrap();
    assert!(missing.contains("cannot open"), "{missing}");
    check(&open(location, &none, Access::Write).unwrap()).await;
    let mode = |path: &std::path::Path| path.metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&dir), 0o700);
    assert_eq!(mode(&dir.join("a.backup")), 0o600);
}

/// Users other than root can check only a directory of their own.
#[tokio::test]
async fn backups_by_root_belong_to_the_service_account_that_owns_the_directory() {
    use std::os::unix::fs::{MetadataExt, chown};
    let me = tempfile::tempdir()
        .unwrap()
        .path()
        .metadata()
        .unwrap()
        .uid();
    let owners = if me == 0 {
        vec![(999, 999), (1000, 0)]
    } else {
        vec![(me, me)]
    };
    for (of_directory, of_backup) in owners {
        let home = tempfile::tempdir().unwrap();
        chown(home.path(), Some(of_directory), None).unwrap();
        let location = home.path().to_str().unwrap();
        check(&open(location, &BTreeMap::new(), Access::Write).unwrap()).await;
        let storage = open(location, &BTreeMap::new(), Access::Write).unwrap();
        storage.put_bytes("keys/a/b", "key".into()).await.unwrap();

        let metadata = |name| home.path().join(name).metadata().unwrap();
        for file in ["a.backup", "keys/a/b"].map(metadata) {
            assert_eq!((file.uid(), file.mode() & 0o777), (of_backup, 0o600));
        }
        for directory in ["keys", "keys/a"].map(metadata) {
            assert_eq!(directory.uid(), of_backup);
        }
    }
}

/// A backup contains all keys of the cluster, so it must be private from the first byte on.
#[tokio::test]
async fn unfinished_backup_is_private_and_removed_when_it_is_abandoned() {
    let home = tempfile::tempdir().unwrap();
    let (dir, none) = (home.path().to_owned(), BTreeMap::new());
    let abandoned = dir.join("0-1.backup#1");
    let running = dir.join("0-2.backup#1");
    for file in [&abandoned, &running] {
        std::fs::write(file, "x").unwrap();
    }
    let file = std::fs::File::options()
        .write(true)
        .open(&abandoned)
        .unwrap();
    let day = std::time::Duration::from_secs(25 * 3600);
    let written = file.metadata().unwrap().modified().unwrap();
    file.set_modified(written - day).unwrap();

    let storage = open(dir.to_str().unwrap(), &none, Access::Write).unwrap();
    let unfinished = dir.join("0-3.backup#1");
    let content = stream::once(async move {
        let mode = unfinished.metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        Ok(Bytes::from_static(b"all keys"))
    });
    storage.put("0-3.backup", content.boxed()).await.unwrap();
    assert!(!abandoned.exists() && running.exists());
}

#[test]
fn an_endpoint_without_tls_must_be_allowed() {
    let mut variables = BTreeMap::from([("AWS_ENDPOINT_URL".into(), "http://nas:9000".into())]);
    let refusal = open("s3://bucket", &variables, Access::Read).err().unwrap();
    assert!(refusal.contains("AWS_ALLOW_HTTP=true"), "{refusal}");
    variables.insert("AWS_ALLOW_HTTP".into(), "true".into());
    assert!(open("s3://bucket", &variables, Access::Read).is_ok());
}

#[test]
fn only_loopback_is_accessed_without_tls() {
    for url in [
        "http://127.0.0.1:9000",
        "http://localhost/x",
        "http://[::1]:9000",
    ] {
        assert!(is_on_loopback(url), "{url}");
    }
    for url in [
        "https://127.0.0.1:9000",
        "http://10.0.0.1:9000",
        "http://localhost.example.com",
        "",
    ] {
        assert!(!is_on_loopback(url), "{url}");
    }
    let open = |location: &str| open(location, &BTreeMap::new(), Access::Read).err();
    assert!(open("ftp://x/y").unwrap().contains("unknown kind"));
    assert!(open("s3:///prefix").unwrap().contains("no bucket"));
}
