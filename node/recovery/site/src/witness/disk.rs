//! The data directory of a witness. Runs on an I/O thread.
//!
//! Token and positions are in one file, so a witness that loses its positions also loses its token.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "runs on an I/O thread, inside the data directory"
)]

use super::register::Position;
use base::files;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

/// One line of JSON, and one with its SHA-256.
pub const STATE_FILE: &str = "witness.state";
/// A copy of the token, for the operator.
pub const TOKEN_FILE: &str = "token";

#[derive(Serialize, Deserialize)]
pub(super) struct Stored {
    pub(super) token: String,
    pub(super) positions: BTreeMap<u64, Position>,
}

pub(super) struct Disk {
    dir: PathBuf,
    _lock: File,
}

impl Disk {
    /// Locks and reads the directory. An empty one gets `new_token`.
    pub(super) fn open(dir: &Path, new_token: String) -> io::Result<(Disk, Stored)> {
        fs::create_dir_all(dir)?;
        let lock = File::create(dir.join("lock"))?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => io::Error::other("another process uses it"),
            TryLockError::Error(error) => error,
        })?;
        let stored = match fs::read(dir.join(STATE_FILE)) {
            Ok(bytes) => decode(&bytes).ok_or_else(|| {
                io::Error::other(format!(
                    "{STATE_FILE} is corrupt: remove it, start the witness, and run `site pair` \
                     with its new token"
                ))
            })?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Stored {
                token: new_token,
                positions: BTreeMap::new(),
            },
            Err(error) => return Err(error),
        };
        let disk = Disk {
            dir: dir.to_owned(),
            _lock: lock,
        };
        // Also if nothing has changed: the last process may have ended before its sync.
        disk.save(&stored)?;
        disk.replace(TOKEN_FILE, format!("{}\n", stored.token))?;
        files::sync_dir(
            dir.parent()
                .filter(|up| up.is_dir())
                .unwrap_or(Path::new(".")),
        )?;
        Ok((disk, stored))
    }

    pub(super) fn save(&self, stored: &Stored) -> io::Result<()> {
        let json = serde_json::to_string(stored)?;
        self.replace(STATE_FILE, format!("{json}\n{}\n", checksum(&json)))
    }

    fn replace(&self, name: &str, text: String) -> io::Result<()> {
        let path = self.dir.join(name);
        files::replace(&path, &path.with_added_extension("new"), text.as_bytes())
    }
}

fn checksum(json: &str) -> String {
    base16ct::lower::encode_string(&Sha256::digest(json))
}

fn decode(bytes: &[u8]) -> Option<Stored> {
    let (json, sum) = str::from_utf8(bytes).ok()?.trim_end().split_once('\n')?;
    serde_json::from_str(json)
        .ok()
        .filter(|_| checksum(json) == sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_lasts_exactly_as_long_as_the_positions() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().join("witness");
        let open = |token: &str| Disk::open(&dir, token.to_owned());
        let failure = || open("unused").map(drop).unwrap_err().to_string();
        let (disk, mut stored) = open("first").unwrap();
        let position = Position {
            epoch: 2,
            version: 5,
            allows_leases: false,
        };
        stored.positions.insert(7, position);
        disk.save(&stored).unwrap();
        assert!(failure().contains("another process"));
        drop(disk);
        let (_, again) = open("second").unwrap();
        assert_eq!(
            (&*again.token, again.positions),
            ("first", stored.positions)
        );

        let state = dir.join(STATE_FILE);
        let text = fs::read_to_string(&state).unwrap();
        fs::write(&state, text.replace("\"epoch\":2", "\"epoch\":0")).unwrap();
        assert!(failure().contains("corrupt"));
        fs::remove_file(&state).unwrap();
        open("third").unwrap();
        assert_eq!(fs::read(dir.join(TOKEN_FILE)).unwrap(), b"third\n");
    }
}
