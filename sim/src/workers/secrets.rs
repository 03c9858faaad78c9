//! Secrets: created before services start, read by tasks, and searched for in plaintext wherever
//! bytes can be seen.
//!
//! Every value begins with [`MARK`] and the secret's name, so that one search finds all of them. A
//! value that an operator sets in a step (`secret update`, by the production command line) must
//! begin so, too.
//!
//! Checks: no disk of any node, after each crash and at the end of the run, and no bytes that a
//! worker receives contain a value in plaintext or base64; every task that names secrets gets each
//! of them, in the version that the log assigned; and one version has the same value everywhere.

use crate::cluster::Cluster;
use crate::trace::{Level, Recorder};
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use scenarios::failure;
use secrets::Plaintext;
use service::Spec;
use std::collections::{BTreeMap, BTreeSet};
use std::io::BufRead;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use worker::files::secret_files::SecretFile;
use worker_protocol::assignment::Assignment;
use workloads::stacks::SECRET_MARK as MARK;

/// Attempts to create a secret, and the pause between two.
const ATTEMPTS: (u32, Duration) = (40, Duration::from_millis(500));
/// A worker that has received nothing for this long counts as isolated.
const ISOLATED_AFTER: Duration = Duration::from_secs(5);
/// Time-out of an attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

type Values = BTreeMap<(String, u64), Vec<u8>>;

/// What is known about the secrets of a run. A clone shares it.
#[derive(Clone)]
pub struct SecretChecker {
    known_values: Arc<Mutex<Values>>,
    /// How a value looks in plaintext, and in base64 at each alignment.
    shapes: Arc<Vec<Vec<u8>>>,
    /// When each worker's host last received something.
    last_received: Arc<Mutex<BTreeMap<String, Duration>>>,
    /// Places where a value was already found.
    reported: Arc<Mutex<BTreeSet<String>>>,
    recorder: Recorder,
}

impl SecretChecker {
    pub fn new(recorder: Recorder) -> Self {
        let in_base64 = (0..3).map(in_base64);
        SecretChecker {
            known_values: Arc::default(),
            shapes: Arc::new(
                std::iter::once(MARK.as_bytes().to_vec())
                    .chain(in_base64)
                    .collect(),
            ),
            last_received: Arc::default(),
            reported: Arc::default(),
            recorder,
        }
    }

    /// Fails the run if `bytes`, from `place`, contain a value.
    pub fn search(&self, place: &str, bytes: &[u8]) {
        let is_in = self.shapes.iter().any(|shape| contains(bytes, shape));
        if is_in && lock(&self.reported).insert(place.to_owned()) {
            self.recorder.fail(failure!(
                NoPlaintextSecrets,
                "secrets_in_clear: {place} contains the value of a secret"
            ));
        }
    }

    /// The worker of `host` receives `bytes`; `tail` has the bytes before them.
    pub fn check_received(&self, host: &str, tail: &mut Vec<u8>, bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }
        lock(&self.last_received).insert(host.to_owned(), self.recorder.now());
        if !self.was_any_read() {
            return;
        }
        tail.extend_from_slice(bytes);
        self.search(&format!("data received by {host}"), tail);
        let longest = self.shapes.iter().map(Vec::len).max().unwrap_or(0);
        let kept = tail.len().min(longest);
        tail.drain(..tail.len() - kept);
    }

    /// Checks the secrets with which a task on `host` starts.
    pub fn check_task(&self, host: &str, assignment: &Assignment, files: &[SecretFile]) {
        for mount in &assignment.spec.secrets {
            let name = &mount.secret;
            let file = files.iter().find(|file| file.target == mount.target);
            let Some(file) = file.filter(|file| file.secret == *name) else {
                self.fail(host, assignment, &format!("secret {name} is missing"));
                continue;
            };
            let given = assignment.secrets.get(name).map(|given| given.version);
            if given != Some(file.version) {
                let version = file.version;
                let what =
                    format!("it has version {version} of {name}, but was assigned {given:?}");
                self.fail(host, assignment, &what);
            }
            self.check_secret(host, assignment, file);
            let heard = lock(&self.last_received)
                .get(host)
                .copied()
                .unwrap_or_default();
            if self.recorder.now().saturating_sub(heard) > ISOLATED_AFTER {
                self.recorder
                    .sometimes("an isolated worker opened a secret");
            }
        }
        if files.len() != assignment.spec.secrets.len() {
            self.fail(
                host,
                assignment,
                "it has secrets that its specification does not name",
            );
        }
    }

    /// Checks one secret of a task.
    fn check_secret(&self, host: &str, assignment: &Assignment, file: &SecretFile) {
        let (name, version) = (&file.secret, file.version);
        // `apply` reuses the names of uploads, and two workloads set arbitrary values.
        let is_arbitrary = name.starts_with("api") || name.starts_with("mall");
        if service::stack_of_upload(name).is_some() || is_arbitrary {
            return;
        }
        let value = &*file.value;
        if !value.starts_with(format!("{MARK}{name}.").as_bytes()) {
            let what = format!("the value of version {version} of {name} was never set");
            self.fail(host, assignment, &what);
        }
        let mut read = lock(&self.known_values);
        let others = read.iter().filter(|((known, _), _)| known == name);
        let others = others.filter(|((_, other), known)| (*other == version) != (*known == value));
        let violations: Vec<String> = others
            .map(|((_, other), _)| {
                format!(
                    "its version {version} of {name} contradicts version {other} of another task"
                )
            })
            .collect();
        read.insert((name.clone(), version), value.clone());
        drop(read);
        for what in violations {
            self.fail(host, assignment, &what);
        }
        self.recorder.sometimes("a task read a secret");
        if version > 1 {
            self.recorder
                .sometimes("a task read a later version of a secret");
        }
    }

    fn fail(&self, host: &str, assignment: &Assignment, what: &str) {
        let (task, service) = (assignment.task, &assignment.spec.name);
        self.recorder.fail(failure!(
            Secrets,
            "secrets_right: task {task} of {service} on {host}: {what}"
        ));
    }

    /// Whether any task has read a secret.
    fn was_any_read(&self) -> bool {
        !lock(&self.known_values).is_empty()
    }
}

/// Whether `bytes` contain `shape`.
fn contains(bytes: &[u8], shape: &[u8]) -> bool {
    let mut rest = bytes;
    // This uses `memchr`.
    while rest.skip_until(shape[0]).is_ok_and(|skipped| skipped > 0) {
        if rest.starts_with(&shape[1..]) {
            return true;
        }
    }
    false
}

/// The part of a value's base64 text that does not depend on the bytes around it, for `shift` bytes
/// before it in its group of three.
fn in_base64(shift: usize) -> Vec<u8> {
    let padded = [&vec![0; shift][..], MARK.as_bytes()].concat();
    let text = STANDARD_NO_PAD.encode(&padded).into_bytes();
    // Leaves out the characters at both ends that also encode other bytes.
    let (first, end) = ((shift * 8).div_ceil(6), padded.len() * 8 / 6);
    text[first..end].to_vec()
}

fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Searches every file on every node's disk.
pub fn search_disks(cluster: &Cluster) {
    let safe = &cluster.process_log.secrets;
    if !safe.was_any_read() {
        return;
    }
    let founders = cluster.manager_names().len() as u64; // They have the first ids; a node with a new disk gets another.
    let handles = cluster.running_managers().into_iter();
    for handle in handles.filter_map(|name| cluster.handle(&name)) {
        let id = handle.status().id;
        if id.0 > founders && handle.cluster().access.keyring.share(id).is_some() {
            safe.recorder
                .sometimes("a manager with a new disk received the secrets key");
        }
    }
    for host in cluster.all_names() {
        for (path, bytes) in simdisk::disk(&host).written_bytes() {
            safe.search(&format!("{path} of {host}"), &bytes);
        }
    }
}

/// Creates the secrets that `spec` names and that do not exist yet.
pub async fn create_missing(cluster: &Cluster, spec: &Spec) {
    for mount in &spec.secrets {
        create(cluster, &mount.secret).await;
    }
}

/// Creates a secret through any manager, unless it exists.
async fn create(cluster: &Cluster, name: &str) {
    let value = Plaintext::new(format!("{MARK}{name}.first").into_bytes());
    let recorder = &cluster.recorder;
    for turn in 0..ATTEMPTS.0 as usize {
        let running = cluster.running_managers();
        let manager = running.get((turn + name.len()) % running.len().max(1));
        let handle = manager.and_then(|manager| cluster.handle(manager));
        if let Some(handle) = handle {
            if handle.cluster().fleet.secrets.contains_key(name) {
                return;
            }
            match handle
                .put_secret(name, &value, true, Some(ATTEMPT_TIMEOUT))
                .await
            {
                Ok((version, _)) => {
                    let text = format!("secret {name} has version {version}");
                    return recorder.log("storm", Level::Detail, text);
                }
                Err(error) => {
                    let text = format!("secret {name} was not accepted: {error}");
                    recorder.log("storm", Level::Detail, text);
                }
            }
        }
        madsim::time::sleep(ATTEMPTS.1).await;
    }
    recorder.fail(format!(
        "secret {name} was not accepted in {} attempts",
        ATTEMPTS.0
    ));
}
