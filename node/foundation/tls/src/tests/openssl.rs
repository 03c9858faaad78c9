//! OpenSSL as a judge that knows nothing of this crate. Skipped where the program is missing.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "tests with real processes, files and sockets"
)]

use super::*;
use crate::{AcceptPolicy, Callers};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Runs openssl in `dir`; returns whether it succeeded, and its output.
fn openssl(dir: &Path, arguments: &str, input: &str) -> (bool, String) {
    use std::io::Write;
    let mut child = Command::new("openssl")
        .args(arguments.split_whitespace())
        .current_dir(dir)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // openssl may end before it reads its input.
    child.stdin.take().unwrap().write_all(input.as_bytes()).ok();
    let output = child.wait_with_output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    (
        output.status.success(),
        String::from_utf8_lossy(&text).into_owned(),
    )
}

fn is_installed() -> bool {
    let found = Command::new("openssl").arg("version").output().is_ok();
    if !found {
        test_skip::skip("openssl is not installed");
    }
    found
}

/// Writes the files of a node, as a person would for openssl.
fn write(dir: &Path, name: &str, credentials: &Credentials) {
    std::fs::write(
        dir.join(format!("{name}.pem")),
        credentials.to_pem().as_bytes(),
    )
    .unwrap();
    let trust = credentials.trust();
    std::fs::write(
        dir.join(format!("{name}-root.pem")),
        identity::credentials::pem("CERTIFICATE", trust.root.der()),
    )
    .unwrap();
    std::fs::write(dir.join(format!("{name}-all.pem")), trust.to_pem()).unwrap();
}

#[test]
fn openssl_verifies_certificates_and_requests() {
    if !is_installed() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let run = |arguments: &str| openssl(dir.path(), arguments, "");
    let mut cluster = Cluster::new(1);
    let now_ms = u64::try_from(std::time::UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap();
    let old = cluster.issue("manager/1", now_ms);
    write(dir.path(), "old", &old);
    cluster.rotate();
    let new = cluster.issue("manager/2", now_ms);
    write(dir.path(), "new", &new);
    for arguments in [
        "verify -x509_strict -CAfile old-root.pem old.pem",
        "verify -x509_strict -purpose sslserver -verify_hostname localhost -CAfile new-root.pem new.pem",
        "verify -x509_strict -purpose sslclient -verify_ip 127.0.0.1 -CAfile new-root.pem new.pem",
        // A node that knows only the old CA accepts the new one through the cross-signed
        // certificate.
        "verify -x509_strict -untrusted new-all.pem -CAfile old-root.pem new.pem",
    ] {
        let (is_valid, text) = run(arguments);
        assert!(is_valid, "openssl {arguments}: {text}");
    }
    let (is_valid, text) = run("verify -CAfile new-root.pem old.pem");
    assert!(!is_valid, "{text}");
    let (_, text) = run("x509 -in new.pem -noout -text");
    assert!(
        text.contains("URI:spiffe://0000000000000001.seaworthy/manager/2"),
        "{text}"
    );
    assert!(
        text.contains("CN = manager 2") || text.contains("CN=manager 2"),
        "{text}"
    );

    std::fs::write(
        dir.path().join("ours.csr"),
        SigningRequest::create(new.key(), &[]),
    )
    .unwrap();
    let (is_valid, text) = run("req -inform DER -in ours.csr -noout -verify");
    assert!(is_valid, "{text}");
    let made = run(
        "req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout theirs.key \
         -subj /CN=x -addext subjectAltName=DNS:web.example,IP:::1 -outform DER -out theirs.csr",
    );
    assert!(made.0, "{}", made.1);
    let theirs = std::fs::read(dir.path().join("theirs.csr")).unwrap();
    let request = SigningRequest::verify(&theirs).unwrap();
    assert_eq!(
        request.hosts,
        ["web.example", "::1"].map(|host| host.parse().unwrap())
    );
}

#[tokio::test]
async fn openssl_connects_as_a_manager_and_not_as_a_stranger() {
    if !is_installed() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new(1);
    let now_ms = u64::try_from(std::time::UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap();
    write(dir.path(), "peer", &cluster.issue("manager/2", now_ms));
    write(dir.path(), "worker", &cluster.issue("worker/2", now_ms));
    write(
        dir.path(),
        "stranger",
        &Cluster::new(2).issue("manager/2", now_ms),
    );
    let env = rt::real::env("test").unwrap();
    let server = Tls::new(env.clock.clone(), nobody());
    server.install(&cluster.issue("manager/1", now_ms)).unwrap();
    let mut listener = env.net.listen("127.0.0.1:0").await.unwrap();
    let address = listener.local_address();
    let policy = AcceptPolicy {
        callers: Callers::Managers,
        allow_plaintext: false,
    };
    let always = format!(
        "s_client -connect {address} -CAfile peer-root.pem -verify_return_error \
         -verify_hostname localhost -ign_eof"
    );
    for (more, is_accepted) in [
        ("-cert peer.pem -key peer.pem", true),
        ("-cert worker.pem -key worker.pem", false),
        ("-cert stranger.pem -key stranger.pem", false),
        ("", false),
        ("-cert peer.pem -key peer.pem -tls1_2", false),
        (
            "-cert peer.pem -key peer.pem -cipher NULL -ciphersuites TLS_AES_128_CCM_SHA256",
            false,
        ),
    ] {
        let (dir, arguments) = (dir.path().to_owned(), format!("{always} {more}"));
        let client = std::thread::spawn(move || openssl(&dir, &arguments, "hello\n"));
        let (stream, _) = listener.accept().await.unwrap();
        let accepted = server.accept(stream, policy).await;
        assert_eq!(accepted.is_ok(), is_accepted, "{more}");
        if let Ok(mut accepted) = accepted {
            let mut read = [0; 6];
            accepted.stream.read_exact(&mut read).await.unwrap();
            assert_eq!(&read, b"hello\n");
            accepted.stream.write_all(b"welcome\n").await.unwrap();
            accepted.stream.shutdown().await.unwrap();
        }
        let (_, text) = client.join().unwrap();
        assert_eq!(text.contains("welcome"), is_accepted, "{more}: {text}");
    }
    // A port scanner that connects and leaves.
    drop(TcpStream::connect(&address).unwrap());
    let (stream, _) = listener.accept().await.unwrap();
    assert!(server.accept(stream, policy).await.is_err());
}
