//! The worker's file: its identity, assignments, the states of its tasks, and unacknowledged
//! reports.
//!
//! The file is always replaced as a whole: written to a temporary file, synced, renamed, and the
//! directory synced. After a power loss either the old or the new file exists. Length and CRC-32C
//! detect corruption; the format is `docs/internals/formats/worker-v1.md`. A corrupt file is kept
//! under another name for inspection, and the worker starts with an empty state and a new
//! incarnation: managers see that in its registration and replace its tasks. A file with another
//! format version is refused and stays unchanged.
//!
//! Next to it are a list of managers, which only speeds up joining the cluster again, the last
//! known tasks behind published ports, and a list of join tokens that prove nothing any more.
//!
//! No input, however corrupt, makes the decoder panic. All file operations run on the worker's I/O
//! thread.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the worker's file; runs on an I/O thread, and on a simulated disk in the simulator"
)]

use crate::core::types::PersistentState;
use crate::traffic::Catalog;
use crate::traffic::budgets::Histories;
use base::format_version::refusal;
use base::types::Incarnation;
use bytes::Buf;
use identity::{Credentials, credentials_file};
use rt::IoThread;
use rt::io_thread::Closed;
use rt::net::BoxFuture;
use rustix::io::Errno;
use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const MAGIC: &[u8; 8] = b"swworker";
/// The format version that this program writes and reads.
const VERSION: u32 = 1;
/// Length of the header before the payload.
const HEADER_BYTES: usize = 24;
const NAME: &str = "worker.state";
/// Name of a corrupt file. Only the newest one is kept.
const DAMAGED: &str = "worker.state.damaged";
/// The list of managers: a JSON array of addresses.
const MANAGERS: &str = "managers.json";
/// The same from the agent of the machine, which alone writes it.
pub const FALLBACKS: &str = "fallback-managers.json";
/// The tasks behind published ports, as JSON.
const ENDPOINTS: &str = "endpoints.json";
/// The counts of error budgets, as JSON.
const BUDGETS: &str = "budgets.json";
/// Hashes of join tokens whose CA was replaced: a JSON array, the oldest first.
const OLD_TOKENS: &str = "old-tokens.json";
/// Maximum length of that list.
const OLD_TOKENS_MAX: usize = 32;
/// A running worker holds a lock on this file.
const LOCK: &str = "lock";
/// Maximum mode of the directory. Tasks without privileges must be able to pass through it to their
/// volumes.
const DIR_MODE: u32 = 0o711;
/// Maximum mode of the worker's files: they contain the environment variables of all tasks.
const FILE_MODE: u32 = 0o600;

/// Why the worker's file could not be written or read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The disk is full. The file is unchanged.
    #[error("cannot write {}: the disk is full", .0.display())]
    NoSpace(PathBuf),
    /// An I/O error.
    #[error("cannot {what} {}: {source}", path.display())]
    Io {
        /// The failed operation.
        what: &'static str,
        path: PathBuf,
        source: std::io::Error,
    },
    /// Another version of the program wrote the file, in another format.
    #[error("{}", refusal(&path.display().to_string(), *version, VERSION))]
    OtherVersion {
        path: PathBuf,
        /// Its format version.
        version: u32,
    },
    /// Another worker uses the directory.
    #[error("{} is in use by another worker: stop that worker first", .0.display())]
    InUse(PathBuf),
    #[error("{} is the data directory of a manager: give the worker another --data-dir", .0.display())]
    OfManager(PathBuf),
    /// The I/O thread has closed.
    #[error(transparent)]
    Closed(#[from] Closed),
}

impl Error {
    /// Converts an I/O error, for `map_err`.
    fn io(what: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Error + use<> {
        let path = path.to_owned();
        move |source| match source.kind() {
            std::io::ErrorKind::StorageFull => Error::NoSpace(path),
            _ => Error::Io { what, path, source },
        }
    }
}

/// Result of decoding the worker's file.
#[derive(Debug, PartialEq)]
pub enum Decoded {
    /// A complete and consistent state.
    Good(Box<PersistentState>),
    /// The file is corrupt; with the reason.
    Damaged(String),
    /// Another format version.
    OtherVersion(u32),
}

/// Result of opening the worker's file.
#[derive(Debug)]
pub struct Opened {
    /// The initial state of the worker.
    pub saved: PersistentState,
    /// Why the state is empty although there was a file; for the log.
    pub damage: Option<String>,
}

/// The identity and the list of managers in `dir`, whose worker may be running. Blocks.
pub fn read_membership(dir: &Path) -> Option<(worker_protocol::report::Identity, Vec<String>)> {
    let Decoded::Good(saved) = decode(&fs::read(dir.join(NAME)).ok()?) else {
        return None;
    };
    let managers = fs::read(dir.join(MANAGERS)).unwrap_or_default();
    Some((
        saved.identity,
        serde_json::from_slice(&managers).unwrap_or_default(),
    ))
}

/// Encodes a state.
pub fn encode(saved: &PersistentState) -> Vec<u8> {
    let payload = serde_json::to_vec(saved).expect("the state is plain data with text keys");
    let mut bytes = Vec::with_capacity(HEADER_BYTES + payload.len());
    bytes.extend(MAGIC);
    bytes.extend(VERSION.to_le_bytes());
    bytes.extend((payload.len() as u64).to_le_bytes());
    bytes.extend(checksum(&bytes, &payload).to_le_bytes());
    bytes.extend(payload);
    bytes
}

fn checksum(header: &[u8], payload: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(header), payload)
}

/// Decodes the bytes of the worker's file.
pub fn decode(bytes: &[u8]) -> Decoded {
    let damaged = |why: &str| Decoded::Damaged(why.to_owned());
    let Some((header, payload)) = bytes.split_at_checked(HEADER_BYTES) else {
        return damaged("it is shorter than its header");
    };
    if !header.starts_with(MAGIC) {
        return damaged("it is not a worker's file");
    }
    let mut fields = &header[MAGIC.len()..];
    let (version, length) = (fields.get_u32_le(), fields.get_u64_le());
    if length != payload.len() as u64 {
        return damaged("its length differs from its header");
    }
    if checksum(&header[..20], payload) != fields.get_u32_le() {
        return damaged("its checksum does not match");
    }
    if version != VERSION {
        return Decoded::OtherVersion(version);
    }
    match base::tolerant::from_json::<PersistentState>(payload) {
        Ok(saved) if saved.is_consistent() => Decoded::Good(Box::new(saved)),
        Ok(_) => damaged("its contents are inconsistent"),
        Err(error) => Decoded::Damaged(format!("its contents cannot be read: {error}")),
    }
}

/// Exclusive use of a directory, until this value is dropped or the process ends.
#[derive(Debug)]
pub struct DirLock {
    _locked: File,
}

/// Access to the worker's file, on its I/O thread.
#[derive(Clone)]
pub struct Disk {
    io_thread: IoThread,
    dir: PathBuf,
}

impl Disk {
    pub fn new(io_thread: IoThread, dir: PathBuf) -> Self {
        Disk { io_thread, dir }
    }

    /// Creates the directory and locks it: two workers with one file would each kill the other's
    /// tasks as orphans.
    pub async fn lock_dir(&self) -> Result<DirLock, Error> {
        let dir = self.dir.clone();
        self.io_thread.run(move || lock_dir(&dir)).await?
    }

    /// Reads the file. If it is missing or corrupt, creates an empty state with this `incarnation`.
    pub async fn open(&self, incarnation: Incarnation) -> Result<Opened, Error> {
        let dir = self.dir.clone();
        self.io_thread.run(move || open(&dir, incarnation)).await?
    }

    /// Writes a state, as it is at the call. Dropping the future does not cancel the write.
    pub fn save(&self, saved: &PersistentState) -> BoxFuture<'static, Result<(), Error>> {
        self.replace(NAME, encode(saved))
    }

    /// Like [`Disk::save`]. If the disk is full and `make_room` has freed space, writes again.
    pub fn save_or_free_space(
        &self,
        saved: &PersistentState,
        make_room: BoxFuture<'static, bool>,
    ) -> BoxFuture<'static, Result<(), Error>> {
        let (disk, bytes) = (self.clone(), Arc::<[u8]>::from(encode(saved)));
        let written = self.replace(NAME, Arc::clone(&bytes));
        Box::pin(async move {
            match written.await {
                Err(Error::NoSpace(_)) if make_room.await => disk.replace(NAME, bytes).await,
                result => result,
            }
        })
    }

    /// Whether the file system is read-only or returns I/O errors. Writes nothing, so a full disk
    /// passes, and an idle one stays idle.
    pub(crate) async fn has_failed(&self) -> bool {
        let path = self.dir.join(NAME);
        let opening = move || File::options().write(true).open(path).err();
        let error = self.io_thread.run(opening).await.ok().flatten();
        let code = error.as_ref().and_then(Errno::from_io_error);
        matches!(code, Some(Errno::ROFS | Errno::IO))
    }

    /// Empty on a worker without an agent.
    pub(crate) async fn fallback_managers(&self) -> Vec<String> {
        serde_json::from_slice(&self.read(FALLBACKS).await).unwrap_or_default()
    }

    /// The saved list of managers; empty if it cannot be read.
    pub async fn managers(&self) -> Vec<String> {
        serde_json::from_slice(&self.read(MANAGERS).await).unwrap_or_default()
    }

    /// Empty if they cannot be read.
    pub(crate) async fn budgets(&self) -> Histories {
        serde_json::from_slice(&self.read(BUDGETS).await).unwrap_or_default()
    }

    pub(crate) async fn save_budgets(&self, histories: &Histories) -> Result<(), Error> {
        let json = serde_json::to_vec(histories).expect("it is plain data with numbers as keys");
        self.replace(BUDGETS, json).await
    }

    /// The last known tasks behind published ports; none if they cannot be read.
    pub(crate) async fn catalog(&self) -> Catalog {
        base::tolerant::from_json(&self.read(ENDPOINTS).await).unwrap_or_default()
    }

    pub(crate) async fn save_catalog(&self, catalog: &Catalog) -> Result<(), Error> {
        let json = serde_json::to_vec(catalog).expect("it is plain data with text keys");
        self.replace(ENDPOINTS, json).await
    }

    /// Hashes of join tokens whose CA was replaced. A corrupt list is an error, because the
    /// worker would trust those CAs again.
    pub(crate) async fn old_tokens(&self) -> Result<Vec<String>, Error> {
        let path = self.dir.join(OLD_TOKENS);
        self.io_thread.run(move || old_tokens(&path)).await?
    }

    /// Adds the hash of a join token to that list.
    pub(crate) async fn add_old_token(&self, hash: String) -> Result<(), Error> {
        let dir = self.dir.clone();
        let work = move || {
            let mut hashes = old_tokens(&dir.join(OLD_TOKENS))?;
            hashes.push(hash);
            let newest = hashes.len().saturating_sub(OLD_TOKENS_MAX);
            let json = serde_json::json!(hashes[newest..]).to_string();
            replace(&dir, OLD_TOKENS, json.as_bytes())
        };
        self.io_thread.run(work).await?
    }

    /// The worker's certificate; none if there is none. The error says why the file is unusable.
    pub(crate) async fn load_credentials(&self) -> Result<Option<Credentials>, String> {
        let dir = self.dir.clone();
        let loading = self.io_thread.run(move || credentials_file::load(&dir));
        loading.await.map_err(|closed| closed.to_string())?
    }

    pub(crate) async fn save_credentials(&self, credentials: &Credentials) -> Result<(), Error> {
        let (dir, credentials) = (self.dir.clone(), credentials.clone());
        let path = dir.join(credentials_file::NAME);
        let saving = self
            .io_thread
            .run(move || credentials_file::save(&dir, &credentials));
        saving.await?.map_err(Error::io("write", &path))
    }

    /// Saves the list of managers.
    pub async fn save_managers(&self, managers: &[String]) -> Result<(), Error> {
        let json = serde_json::json!(managers).to_string();
        self.replace(MANAGERS, json).await
    }

    /// The contents of a file; empty if it cannot be read.
    async fn read(&self, name: &str) -> Vec<u8> {
        let path = self.dir.join(name);
        let read = self.io_thread.run(move || fs::read(path).ok());
        read.await.ok().flatten().unwrap_or_default()
    }

    /// Begins to replace a file at once.
    fn replace(
        &self,
        name: &'static str,
        bytes: impl AsRef<[u8]> + Send + 'static,
    ) -> BoxFuture<'static, Result<(), Error>> {
        let dir = self.dir.clone();
        let work = move || replace(&dir, name, bytes.as_ref());
        let written = self.io_thread.run(work);
        Box::pin(async move { written.await? })
    }
}

fn old_tokens(path: &Path) -> Result<Vec<String>, Error> {
    match fs::read(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
        read => {
            let bytes = read.map_err(Error::io("read", path))?;
            serde_json::from_slice(&bytes).map_err(|error| Error::io("read", path)(error.into()))
        }
    }
}

/// Creates the directory and locks a file in it.
fn lock_dir(dir: &Path) -> Result<DirLock, Error> {
    if dir.join("identity.json").exists() {
        return Err(Error::OfManager(dir.to_owned()));
    }
    fs::create_dir_all(dir).map_err(Error::io("create", dir))?;
    restrict_permissions(dir);
    let path = dir.join(LOCK);
    let mut options = fs::OpenOptions::new();
    let options = options
        .create(true)
        .truncate(false)
        .write(true)
        .mode(FILE_MODE);
    let file = options.open(&path).map_err(Error::io("open", &path))?;
    match file.try_lock() {
        Ok(()) => Ok(DirLock { _locked: file }),
        Err(fs::TryLockError::WouldBlock) => Err(Error::InUse(dir.to_owned())),
        Err(fs::TryLockError::Error(error)) => Err(Error::io("lock", &path)(error)),
    }
}

/// Restricts the permissions of the directory and of the worker's files in it.
fn restrict_permissions(dir: &Path) {
    let replaced = [NAME, MANAGERS, ENDPOINTS, OLD_TOKENS];
    let files = replaced
        .map(|name| [dir.join(name), temporary(dir, name)])
        .concat();
    let files = files.into_iter().chain([dir.join(DAMAGED), dir.join(LOCK)]);
    let files = files.map(|path| (path, FILE_MODE));
    for (path, mode) in files.chain([(dir.to_owned(), DIR_MODE)]) {
        if let Err(error) = base::permissions::restrict_mode(&path, mode) {
            tracing::warn!(path = %path.display(), %error, "cannot restrict the permissions: other users of this machine may be able to read this");
        }
    }
}

/// Reads the file, or creates a new one.
fn open(dir: &Path, incarnation: Incarnation) -> Result<Opened, Error> {
    fs::create_dir_all(dir).map_err(Error::io("create", dir))?;
    if let Some(above) = dir.parent().filter(|above| !above.as_os_str().is_empty()) {
        sync_dir(above)?;
    }
    let path = dir.join(NAME);
    let damage = match fs::read(&path) {
        Ok(bytes) => match decode(&bytes) {
            Decoded::Good(saved) => {
                return Ok(Opened {
                    saved: *saved,
                    damage: None,
                });
            }
            Decoded::OtherVersion(version) => {
                return Err(Error::OtherVersion { path, version });
            }
            Decoded::Damaged(why) => {
                let aside = dir.join(DAMAGED);
                fs::rename(&path, &aside).map_err(Error::io("rename", &path))?;
                Some(format!(
                    "{} is corrupt: {why}; kept as {DAMAGED}",
                    path.display()
                ))
            }
        },
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        Err(error) => return Err(Error::io("read", &path)(error)),
    };
    let saved = PersistentState::empty(incarnation);
    replace(dir, NAME, &encode(&saved))?;
    Ok(Opened { saved, damage })
}

/// Replaces a file atomically.
pub(crate) fn replace(dir: &Path, name: &str, bytes: &[u8]) -> Result<(), Error> {
    let path = dir.join(name);
    let written = base::files::replace(&path, &temporary(dir, name), bytes);
    written.map_err(Error::io("write", &path))
}

/// The path of a file while it is written.
fn temporary(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("{name}.tmp"))
}

/// Makes the entries of a directory durable.
pub(crate) fn sync_dir(dir: &Path) -> Result<(), Error> {
    base::files::sync_dir(dir).map_err(Error::io("sync", dir))
}
