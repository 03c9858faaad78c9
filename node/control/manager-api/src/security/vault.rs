//! Encryption and decryption of secrets by a manager: its key pair, the data key from its share,
//! values for workers, and the certificate authority.

use crate::security::certificates::Issued;
use access::{Holder, KeyRotation, Keyring, PreviousKey};
use base::error::{Code, Error};
use base::sync::lock;
use base::types::{NodeId, WorkerId};
use fleet::secret::Version;
use identity::ca::{RotationRefused, USER_LIFETIME};
use identity::certificate::Malformed;
use identity::request::Host;
use identity::{
    CaRecord, Certificate, CertificateAuthority, Credentials, Identity, PrivateKey, SigningRequest,
    TrustBundle, credentials_file,
};
use rand_chacha::ChaCha8Rng;
use rand_core::Rng;
use rt::{Env, IoThread};
use secrets::keyfile;
use secrets::seal::{
    DataKey, KEY_BYTES, KeyPair, Plaintext, PublicKey, SealContext, Sealed, seal_for,
};
use service::Desired;
use state::ClusterState;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use worker_protocol::assignment::{Assignments, SealedSecret};
use zeroize::Zeroizing;

/// The keys of a manager. Clones share them.
#[derive(Clone)]
pub struct Vault(Arc<Inner>);

struct Inner {
    /// The I/O thread for the key file.
    io_thread: IoThread,
    dir: PathBuf,
    /// One random stream for all callers, so that no number is used twice.
    rng: Mutex<ChaCha8Rng>,
    /// The key pair, when it has been read.
    pair: Mutex<Option<Arc<KeyPair>>>,
    /// The last decrypted share, and the data key in it.
    opened: Mutex<Option<(Sealed, DataKey)>>,
}

impl Vault {
    /// Uses the data directory `dir`. The key file is read when it is first needed.
    pub fn new(env: &Env, dir: PathBuf) -> Self {
        Vault(Arc::new(Inner {
            io_thread: env.io_threads.open("secrets"),
            dir,
            rng: Mutex::new(env.rngs.stream("secrets")),
            pair: Mutex::new(None),
            opened: Mutex::new(None),
        }))
    }

    /// Returns this manager's key pair; creates it if there is none.
    pub async fn pair(&self) -> Result<Arc<KeyPair>, Error> {
        let known = lock(&self.0.pair).clone();
        if let Some(pair) = known {
            return Ok(pair);
        }
        let mut fresh = Zeroizing::new([0; KEY_BYTES]);
        self.rng().fill_bytes(&mut *fresh);
        let dir = self.0.dir.clone();
        let opened = self
            .0
            .io_thread
            .run(move || keyfile::open_or_create(&dir, &fresh))
            .await;
        let pair = match opened {
            Ok(Ok(pair)) => Arc::new(pair),
            Ok(Err(message)) => return Err(Error::new(Code::ReadOnly, message)),
            Err(closed) => return Err(Error::new(Code::ShuttingDown, closed.to_string())),
        };
        *lock(&self.0.pair) = Some(Arc::clone(&pair));
        Ok(pair)
    }

    /// This manager's credentials of an earlier run; none if there are none, or if the file is
    /// unusable: then it gets others.
    pub(crate) async fn load_credentials(&self) -> Option<Credentials> {
        let dir = self.0.dir.clone();
        let loading = self.0.io_thread.run(move || credentials_file::load(&dir));
        match loading.await.ok()? {
            Ok(credentials) => credentials,
            Err(error) => {
                tracing::warn!(error, "this manager will get new credentials");
                None
            }
        }
    }

    pub(crate) async fn save_credentials(&self, credentials: &Credentials) -> Result<(), Error> {
        let (dir, credentials) = (self.0.dir.clone(), credentials.clone());
        let saving = self
            .0
            .io_thread
            .run(move || credentials_file::save(&dir, &credentials));
        let saved = saving.await;
        let saved = saved.map_err(|closed| Error::new(Code::ShuttingDown, closed.to_string()))?;
        saved.map_err(|error| {
            let message = format!("cannot save the credentials of this manager: {error}");
            Error::new(Code::ReadOnly, message)
        })
    }

    /// Decrypts the data key from the share of `node`; none if there is no usable share.
    pub fn data_key(
        &self,
        pair: &KeyPair,
        cluster: &ClusterState,
        node: NodeId,
    ) -> Option<DataKey> {
        let holder = cluster.access.keyring.managers.get(&node)?;
        let share = holder.share.as_ref()?;
        let mut opened = lock(&self.0.opened);
        if let Some((known, key)) = &*opened
            && known == share
        {
            return Some(key.clone());
        }
        let clear = pair.open(share, SealContext::Share { node: node.0 })?;
        let key = DataKey::from_plaintext(&clear)?;
        *opened = Some((share.clone(), key.clone()));
        Some(key)
    }

    /// Generates a data key.
    pub fn generate_key(&self) -> DataKey {
        let mut rng = self.rng();
        DataKey::generate(&mut *rng)
    }

    pub(crate) fn random_u64(&self) -> u64 {
        self.rng().next_u64()
    }

    /// Encrypts the data key for a manager; none if `public` is not a usable key.
    pub fn share(&self, key: &DataKey, node: NodeId, public: PublicKey) -> Option<Sealed> {
        let mut rng = self.rng();
        let about = SealContext::Share { node: node.0 };
        seal_for(public, key.bytes(), about, &mut *rng)
    }

    /// Encrypts something for the recovery key; none if `public` is not a usable key.
    pub fn seal_for_recovery(
        &self,
        public: PublicKey,
        cluster: u64,
        item: &str,
        clear: &[u8],
    ) -> Option<Sealed> {
        let mut rng = self.rng();
        let about = SealContext::Recovery { cluster, item };
        seal_for(public, clear, about, &mut *rng)
    }

    /// Encrypts a value for a manager of the standby site; none if `public` is not a usable key.
    pub fn seal_for_site(
        &self,
        public: PublicKey,
        name: &str,
        version: u64,
        clear: &[u8],
    ) -> Option<Sealed> {
        seal_for(
            public,
            clear,
            SealContext::Site { name, version },
            &mut *self.rng(),
        )
    }

    fn rng(&self) -> MutexGuard<'_, ChaCha8Rng> {
        lock(&self.0.rng)
    }

    /// Encrypts a value for the log, with the data key that has the id `key_id`.
    pub fn seal(
        &self,
        key_id: u64,
        key: &DataKey,
        name: &str,
        version: u64,
        clear: &Plaintext,
    ) -> Version {
        let about = SealContext::Value { name, version };
        Version {
            key: key_id,
            bytes: clear.len() as u64,
            sealed: key.seal(clear, about, &mut *self.rng()),
        }
    }

    /// Creates a new data key for these managers, and a CA that replaces `authority`.
    /// `old` is the current data key.
    pub(crate) fn rotate(
        &self,
        keyring: &Keyring,
        old: &DataKey,
        authority: Option<&CaRecord>,
        is_member: impl Fn(NodeId) -> bool,
    ) -> Result<KeyRotation, RotationRefused> {
        let new = self.generate_key();
        let managers = keyring
            .managers
            .iter()
            .filter(|(node, _)| is_member(**node));
        let managers = managers.map(|(&node, holder)| {
            let share = self.share(&new, node, holder.public_key);
            (
                node,
                Holder {
                    share,
                    ..holder.clone()
                },
            )
        });
        let managers = managers.collect();
        let mut rng = self.rng();
        let about = SealContext::PreviousKey { id: keyring.id };
        let previous = PreviousKey {
            id: keyring.id,
            sealed: new.seal(old.bytes(), about, &mut *rng),
        };
        let rotate = |record: &CaRecord| {
            let next = PrivateKey::generate(&mut *rng);
            record.rotate(next, old, &new, &mut *rng)
        };
        Ok(KeyRotation {
            previous,
            managers,
            authority: authority.map(rotate).transpose()?,
        })
    }

    /// Encrypts a stored value with the current data key `key`; none if it is gone or unreadable.
    pub(crate) fn renew(
        &self,
        cluster: &ClusterState,
        key: &DataKey,
        name: &str,
        version: u64,
    ) -> Option<Version> {
        let clear = open_value(cluster, key, name, version)?;
        Some(self.seal(cluster.access.keyring.id, key, name, version, &clear))
    }

    /// Creates a certificate authority, encrypted with the data key.
    pub(crate) fn create_ca(&self, key: &DataKey) -> CaRecord {
        let mut rng = self.rng();
        let authority = CertificateAuthority::new(PrivateKey::generate(&mut *rng));
        authority.seal(key, &mut *rng)
    }

    /// Issues a certificate for this manager, with a new private key.
    pub(crate) fn issue_certificate(
        &self,
        authority: &CertificateAuthority,
        trust: TrustBundle,
        identity: &Identity,
        hosts: &[Host],
        now_ms: u64,
    ) -> Result<Issued, Malformed> {
        let mut rng = self.rng();
        let key = PrivateKey::generate(&mut *rng);
        let request = SigningRequest::verify(&SigningRequest::create(&key, hosts))?;
        let certificate = authority.issue(&request, identity, USER_LIFETIME, now_ms, &mut *rng);
        let credentials = Credentials::new(key, certificate, trust)?;
        Ok(Issued {
            renewal_ms: credentials.renewal_ms(now_ms, &mut *rng),
            credentials,
        })
    }

    /// Issues a certificate for somebody else. The lifetime applies only to people.
    pub(crate) fn certify(
        &self,
        authority: &CertificateAuthority,
        request: &SigningRequest,
        identity: &Identity,
        user_lifetime: Duration,
        now_ms: u64,
    ) -> Certificate {
        let mut rng = self.rng();
        authority.issue(request, identity, user_lifetime, now_ms, &mut *rng)
    }

    /// Decides when to renew credentials of an earlier run.
    pub(crate) fn issued_before(&self, credentials: Credentials, now_ms: u64) -> Issued {
        let mut rng = self.rng();
        Issued {
            renewal_ms: credentials.renewal_ms(now_ms, &mut *rng),
            credentials,
        }
    }

    /// Adds the secrets of running tasks to `assignments`, encrypted for their worker. On an error,
    /// another manager may be able to do it.
    pub async fn add_secrets(
        &self,
        cluster: &ClusterState,
        node: NodeId,
        worker: WorkerId,
        assignments: &mut Assignments,
    ) -> Result<(), Error> {
        let wanted = |task: &worker_protocol::assignment::Assignment| {
            task.desired == Desired::Run && task.spec.secret_names().next().is_some()
        };
        if !assignments.tasks.iter().any(wanted) {
            return Ok(());
        }
        let pair = self.pair().await?;
        let key = self.data_key(&pair, cluster, node);
        if key.is_none() && !cluster.access.keyring.is_empty() {
            return Err(no_share());
        }
        for task in assignments.tasks.iter_mut().filter(|task| wanted(task)) {
            let pinned = cluster.fleet.view.tasks.get(&task.task);
            for (name, &version) in pinned.into_iter().flat_map(|task| &task.secrets) {
                let mut given = SealedSecret {
                    version,
                    sealed: None,
                    reason: None,
                };
                self.fill(cluster, key.as_ref(), worker, name, &mut given);
                task.secrets.insert(name.clone(), given);
            }
        }
        Ok(())
    }

    /// As [`Vault::add_secrets`], for preparations.
    pub async fn add_preparation_secrets(
        &self,
        cluster: &ClusterState,
        node: NodeId,
        worker: WorkerId,
        preparations: &mut worker_protocol::preparation::Preparations,
    ) -> Result<(), Error> {
        let mut wanted: Vec<(&String, &mut SealedSecret)> = Vec::new();
        for request in &mut preparations.requests {
            if let Some(task) = &mut request.task {
                wanted.extend(&mut task.secrets);
            }
            if let Some(pull) = &mut request.pull
                && let Some((name, given)) = &mut pull.credentials
            {
                wanted.push((&*name, given));
            }
        }
        if wanted.is_empty() {
            return Ok(());
        }
        let pair = self.pair().await?;
        let key = self.data_key(&pair, cluster, node);
        if key.is_none() && !cluster.access.keyring.is_empty() {
            return Err(no_share());
        }
        for (name, given) in wanted {
            self.fill(cluster, key.as_ref(), worker, name, given);
        }
        Ok(())
    }

    /// Seals the certificates of routes for a worker. A failure must not delay the endpoints: the
    /// certificate stays without a value, and the worker asks again.
    pub async fn add_certificates(
        &self,
        cluster: &ClusterState,
        node: NodeId,
        worker: WorkerId,
        answer: &mut worker_protocol::EndpointsAnswer,
    ) {
        if answer
            .changed
            .iter()
            .all(|service| service.certificates.is_empty())
        {
            return;
        }
        let Ok(pair) = self.pair().await else { return };
        let Some(key) = self.data_key(&pair, cluster, node) else {
            return;
        };

        for (name, given) in answer
            .changed
            .iter_mut()
            .flat_map(|service| &mut service.certificates)
        {
            self.fill(cluster, Some(&key), worker, name, given);
        }
    }

    /// Seals the credentials of registries for a worker. After a failure they have no value, and
    /// the next poll tries again.
    pub async fn add_credentials(
        &self,
        cluster: &ClusterState,
        node: NodeId,
        worker: WorkerId,
        pulls: &mut [worker_protocol::assignment::Pull],
    ) {
        if pulls.iter().all(|pull| pull.credentials.is_none()) {
            return;
        }
        let Ok(pair) = self.pair().await else { return };
        let key = self.data_key(&pair, cluster, node);

        for (name, given) in pulls.iter_mut().flat_map(|pull| &mut pull.credentials) {
            self.fill(cluster, key.as_ref(), worker, name, given);
        }
    }

    /// Adds the value to `given`, or the reason why there is none.
    fn fill(
        &self,
        cluster: &ClusterState,
        key: Option<&DataKey>,
        worker: WorkerId,
        name: &str,
        given: &mut SealedSecret,
    ) {
        match self.reseal(cluster, key, worker, name, given.version) {
            Ok(sealed) => given.sealed = Some(sealed),
            Err(why) => given.reason = Some(why),
        }
    }

    /// Decrypts one secret and encrypts it for a worker. The error is the reason for the task.
    fn reseal(
        &self,
        cluster: &ClusterState,
        key: Option<&DataKey>,
        worker: WorkerId,
        name: &str,
        version: u64,
    ) -> Result<Sealed, String> {
        let secret = cluster.fleet.secrets.get(name);
        let kept = secret.and_then(|secret| secret.versions.get(&version));
        let kept =
            kept.ok_or_else(|| format!("version {version} of secret {name} no longer exists"))?;
        let lost = || {
            format!(
                "version {version} of secret {name} is unreadable: no manager has its key any more; \
                 set it again with `secret update {name}`"
            )
        };
        let key = key.and_then(|key| key_of(&cluster.access.keyring, key, kept.key));
        let about = SealContext::Value { name, version };
        let clear = key.and_then(|key| key.open(&kept.sealed, about));
        let clear = clear.ok_or_else(lost)?;
        let details = cluster.fleet.worker_details.get(&worker);
        let public = details.and_then(|details| details.public_key);
        let public = public.ok_or_else(|| {
            format!("worker {worker} has no public key, which secret {name} needs")
        })?;
        let about = SealContext::Delivery {
            worker: worker.0,
            name,
            version,
        };
        let mut rng = self.rng();
        let sealed = seal_for(public, &clear, about, &mut *rng);
        sealed.ok_or_else(|| format!("the public key of worker {worker} is invalid"))
    }
}

/// Returns the data key with `id`: either the current key, `key`, or the previous one.
fn key_of(keyring: &Keyring, key: &DataKey, id: u64) -> Option<DataKey> {
    if id == keyring.id {
        return Some(key.clone());
    }
    let previous = keyring
        .previous
        .as_ref()
        .filter(|previous| previous.id == id)?;
    let clear = key.open(&previous.sealed, SealContext::PreviousKey { id })?;
    DataKey::from_plaintext(&clear)
}

/// Decrypts a stored value with the current data key; none if it is gone or unreadable.
pub(crate) fn open_value(
    cluster: &ClusterState,
    key: &DataKey,
    name: &str,
    version: u64,
) -> Option<secrets::Plaintext> {
    let stored = cluster.fleet.secrets.get(name)?.versions.get(&version)?;
    let key = key_of(&cluster.access.keyring, key, stored.key)?;
    key.open(&stored.sealed, SealContext::Value { name, version })
}

/// The error while this manager has no share of the data key.
pub(crate) fn no_share() -> Error {
    let message = "this manager cannot decrypt secrets yet: it has not received the data key";
    Error::new(Code::TooStale, message).hint(
        "it receives the key from another manager within seconds; retry, or use another manager",
    )
}
