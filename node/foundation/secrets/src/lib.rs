//! The cryptography of secrets. A secret is a value that tasks read as a file; the log, snapshots,
//! backups and the disks of workers contain only its ciphertext.
//!
//! Reading order: [`seal`], encryption and decryption, pure; [`keyfile`], the private key on disk.
//! Other crates use them: `manager_api::security::vault` encrypts and decrypts for a manager,
//! `manager_api::security::key_distribution` distributes the data key, `fleet::secret` has the
//! replicated values, `worker::files::secret_files` has the files of tasks.
//!
//! ```text
//!  value ──▶ API of any manager ──▶ encrypted with the data key ──▶ log entry (ciphertext)
//!                                                                        │
//!  data key: encrypted in the log for the public key of each manager     ▼
//!     assignments and disk of a worker ◀── encrypted for that worker ◀── decrypted by a manager
//!                (ciphertext)
//!                     │
//!                     ▼
//!     decrypted when a task starts ──▶ file in memory that the task reads
//! ```
//!
//! Every node has an X25519 key pair. The private key is in a separate file in the data directory
//! ([`keyfile`]), which is created when it is first needed and never leaves the node. Workers send
//! their public key when they register; the public keys of managers are in the log.
//!
//! The **data key** is created by the manager that receives the first secret. The log contains it
//! only as **shares**: one copy for each manager, encrypted for that manager. So every manager can
//! decrypt every secret, whichever one leads. A manager that returns with an empty disk gets a new
//! share from any other that has one. A value is acknowledged only when a majority of the voters
//! have shares, so that the loss of one disk cannot make it unreadable. In an earlier product each
//! manager derived its own key, and no manager could read the secrets of another
//! (docs/internals/defects.md, row 7).
//!
//! A cluster without secrets generates no keys and no key files, except the key pairs of workers.
//!
//! # Caveats
//!
//! - This protects stored data and its copies: logs, snapshots, backups, support output, a disk
//!   without its key file. Root on a worker can read the secrets of its tasks, root on a manager
//!   can read all.
//! - While auth is off, anyone who can reach a manager's peer port can request a share, and anyone
//!   who can read the traffic can read a value on its way to the API (docs/operate/access.md).
//! - A removed manager has known the data key. After the removal of an untrusted manager, replace
//!   the key (`cluster rotate-keys`) and update all secrets.

pub mod keyfile;
pub mod recovery;
pub mod seal;

pub use seal::{KeyPair, Plaintext, PublicKey, Sealed};

/// Maximum size of a value, bytes.
pub const VALUE_BYTES_MAX: usize = 64 << 10;
