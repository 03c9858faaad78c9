//! Which managers a worker accepts, and what it says if the clocks differ.
#![expect(
    clippy::disallowed_methods,
    reason = "tokio::test builds the runtime of a test"
)]

use crate::disk::Disk;
use crate::manager_client::security::Security;
use base::types::{ClusterId, NodeId, WorkerId};
use identity::ca::USER_LIFETIME;
use identity::credentials::response_pem;
use identity::{
    CaRecord, Certificate, CertificateAuthority, Credentials, Identity, JoinToken, Peer,
    PrivateKey, SigningRequest, Subject, request,
};
use rand_chacha::ChaCha8Rng;
use rt::{Env, TaskGroup, real};
use secrets::seal::DataKey;
use std::path::Path;
use std::sync::Arc;
use tls::{AcceptPolicy, Callers, Tls};

const CLUSTER: ClusterId = ClusterId(1);
const WORKER: WorkerId = WorkerId(7);
const HOUR_MS: i64 = 3_600_000;

/// The CA of a cluster, whose managers have clocks that differ from that of the worker.
struct Cluster {
    env: Env,
    tasks: TaskGroup,
    data_key: DataKey,
    record: CaRecord,
    rng: ChaCha8Rng,
    /// By how much the clocks of the managers are ahead, milliseconds.
    ahead_ms: i64,
}

impl Cluster {
    fn new() -> Self {
        let env = real::env("test").unwrap();
        let mut rng = env.rngs.stream("test authority");
        let data_key = DataKey::generate(&mut rng);
        let record =
            CertificateAuthority::new(PrivateKey::generate(&mut rng)).seal(&data_key, &mut rng);
        Cluster {
            env,
            tasks: TaskGroup::default(),
            data_key,
            record,
            rng,
            ahead_ms: 0,
        }
    }

    fn rotate(&mut self) {
        let next = PrivateKey::generate(&mut self.rng);
        self.record = self
            .record
            .rotate(next, &self.data_key, &self.data_key, &mut self.rng)
            .unwrap();
    }

    fn token(&mut self) -> String {
        let authority = self.record.root.fingerprint();
        let token = JoinToken::generate(authority, &mut self.rng);
        token.reveal().to_string()
    }

    fn issue(&mut self, request: &[u8], subject: Subject) -> Certificate {
        let request = SigningRequest::verify(request).unwrap();
        let now_ms = self
            .env
            .clock
            .wall_ms()
            .saturating_add_signed(self.ahead_ms);
        let identity = Identity {
            cluster: CLUSTER,
            subject,
        };
        let authority = self.record.open(&self.data_key).unwrap();
        authority.issue(&request, &identity, USER_LIFETIME, now_ms, &mut self.rng)
    }

    fn manager(&mut self) -> Credentials {
        let key = PrivateKey::generate(&mut self.rng);
        let request = SigningRequest::create(&key, &[]);
        let certificate = self.issue(&request, Subject::Manager(NodeId(1)));
        Credentials::new(key, certificate, self.record.trust(CLUSTER)).unwrap()
    }

    /// Starts a server with the certificate of a manager; returns its address.
    async fn start_manager(&mut self) -> String {
        let tls = Tls::new(self.env.clock.clone(), Arc::new(|_: &Peer| false));
        tls.install(&self.manager()).unwrap();
        let mut listener = self.env.net.listen("127.0.0.1:0").await.unwrap();
        let address = listener.local_address();
        self.tasks.spawn(async move {
            let policy = AcceptPolicy {
                callers: Callers::Anyone,
                allow_plaintext: true,
            };
            let mut open = Vec::new();
            while let Ok((stream, _)) = listener.accept().await {
                open.extend(tls.accept(stream, policy).await);
            }
        });
        address
    }

    async fn worker(&self, dir: &Path, token: &str) -> Security {
        let disk = Disk::new(self.env.io_threads.open("worker"), dir.to_owned());
        Security::load(&self.env, disk, Some(token)).await
    }

    /// Gives the worker a certificate, as the answer to a registration does.
    async fn certify(&mut self, worker: &Security) {
        let pending = worker.request_certificate().unwrap();
        let request = request::from_pem(&pending.request).unwrap();
        let certificate = self.issue(&request, Subject::Worker(WORKER));
        let answer = response_pem(&certificate, &self.record.trust(CLUSTER));
        let accepting = worker.accept(pending, Some(&answer), CLUSTER, WORKER);
        accepting.await;
    }

    async fn connect(&self, worker: &Security, manager: &str) -> Result<(), String> {
        let connecting = worker.connect(&self.env.net, &self.tasks, manager);
        connecting.await.map(drop)
    }
}

/// Workers keep the token with which they have joined: it is in their configuration.
#[tokio::test]
async fn replaced_authority_does_not_come_back_with_the_join_token() {
    let (mut cluster, dir) = (Cluster::new(), tempfile::tempdir().unwrap());
    let (token, other_token) = (cluster.token(), cluster.token());
    let old = cluster.start_manager().await;
    let worker = cluster.worker(dir.path(), &token).await;
    cluster.connect(&worker, &old).await.unwrap();
    cluster.certify(&worker).await;
    cluster.rotate();
    cluster.certify(&worker).await;
    let connected = cluster.connect(&worker, &old).await;
    connected.expect("the rotation is unfinished");
    cluster.record = cluster.record.finish_rotation();
    cluster.certify(&worker).await;
    let new = cluster.start_manager().await;
    let restarted = cluster.worker(dir.path(), &token).await;
    for worker in [&worker, &restarted] {
        cluster.connect(worker, &new).await.unwrap();
        let refused = cluster.connect(worker, &old).await.unwrap_err();
        assert!(refused.contains("not issued by this cluster"), "{refused}");
    }

    // Without its certificate, it trusts nobody.
    std::fs::remove_file(dir.path().join("credentials.pem")).unwrap();
    let lost = cluster.worker(dir.path(), &token).await;
    let refused = cluster.connect(&lost, &old).await.unwrap_err();
    assert!(refused.contains("with a new token"), "{refused}");

    // The cluster was restored from a backup that is older than the rotation.
    let other_worker = cluster.worker(dir.path(), &other_token).await;
    cluster.connect(&other_worker, &old).await.unwrap();
}

#[tokio::test]
async fn worker_refuses_managers_whose_certificates_have_expired() {
    let (mut cluster, dir) = (Cluster::new(), tempfile::tempdir().unwrap());
    let (current, token) = (cluster.start_manager().await, cluster.token());
    cluster.ahead_ms = -30 * 24 * HOUR_MS;
    let expired = cluster.start_manager().await;
    cluster.ahead_ms = 0;
    let worker = cluster.worker(dir.path(), &token).await;
    for _ in 0..2 {
        cluster.connect(&worker, &current).await.unwrap();
        let refused = cluster.connect(&worker, &expired).await.unwrap_err();
        assert!(refused.contains("has expired"), "{refused}");
        cluster.certify(&worker).await; // Then it verifies managers by this instead of the token.
    }
}

#[tokio::test]
async fn workers_prove_to_each_other_who_they_are() {
    let (mut cluster, dir) = (Cluster::new(), tempfile::tempdir().unwrap());
    let token = cluster.token();
    let worker = cluster.worker(dir.path(), &token).await;
    cluster.certify(&worker).await;
    let meet = async |expected| {
        let (stream, other) = tokio::io::duplex(1 << 16);
        let asking = worker.verify_worker(Box::new(stream), expected);
        tokio::join!(asking, worker.accept_client(Box::new(other)))
    };
    assert!(meet(WorkerId(8)).await.0.is_err(), "another worker answers");
    let (asked, accepted) = meet(WORKER).await;
    let peer = accepted.unwrap().1;
    assert!(asked.is_ok() && worker.check_worker(peer.as_ref(), CLUSTER).is_ok());
    assert!(worker.check_worker(peer.as_ref(), ClusterId(2)).is_err());
    assert!(worker.check_worker(None, CLUSTER).is_err());
    assert!(worker.check_reader(peer.as_ref()).is_err(), "logs and exec");
}

/// A certificate is valid for a week, and from an hour before its manager issues it.
#[tokio::test]
async fn worker_says_that_the_clocks_differ() {
    let (mut cluster, dir) = (Cluster::new(), tempfile::tempdir().unwrap());
    let token = cluster.token();
    let worker = cluster.worker(dir.path(), &token).await;
    let mut reads = async |ahead_ms| {
        cluster.ahead_ms = ahead_ms;
        cluster.certify(&worker).await;
        let manager = cluster.manager();
        worker.check_reader(Some(&Peer {
            identity: manager.identity().clone(),
            certificate: manager.certificate().clone(),
        }))
    };
    let refused = reads(-8 * 24 * HOUR_MS).await.unwrap_err();
    assert!(refused.hint.unwrap().contains("set the clocks"));
    reads(2 * HOUR_MS).await.unwrap();
    let error = worker.check_reader(None).unwrap_err();
    assert!(error.message.contains("only managers"), "{error}");
    let restarted = cluster.worker(dir.path(), &token).await;
    let reason = restarted.renewal_reason().unwrap();
    assert!(reason.contains("set the clocks"), "{reason}");
}
