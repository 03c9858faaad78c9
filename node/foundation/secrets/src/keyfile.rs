//! The private key of a node on disk: a small file that only its owner can read, created when it is
//! first needed.
//!
//! It is written to a temporary file, synced and renamed, and the directory is synced, so that a
//! loss of power leaves either no file or a complete one. A corrupt file is kept under another
//! name, and a new key is created: the cluster treats the node as one with a new key. Runs on an
//! I/O thread.
#![expect(
    clippy::disallowed_methods,
    reason = "a file of the data directory; runs on an I/O thread and is simulated below that"
)]

use super::seal::{KEY_BYTES, KeyPair, from_hex};
use std::fs;
use std::io;
use std::path::Path;
use zeroize::Zeroizing;

pub const NAME: &str = "secrets.key";
/// The file while it is being written.
const TEMPORARY: &str = "secrets.key.tmp";
/// A corrupt file is kept under this name.
const DAMAGED: &str = "secrets.key.damaged";
const FIRST_LINE: &str = "seaworthy private key 1";

/// Reads the key pair in the directory `dir`, and changes nothing. `None` if the file is missing or
/// corrupt.
pub fn open(dir: &Path) -> Result<Option<KeyPair>, String> {
    let path = dir.join(NAME);
    match fs::read(&path).map(Zeroizing::new) {
        Ok(bytes) => Ok(parse(&bytes).map(|private| KeyPair::from_private(&private))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(format!(
            "cannot read the key file {}: {error}",
            path.display()
        )),
    }
}

/// Reads the key pair in the directory `dir`. If there is none, creates it from `fresh`, 32 random
/// bytes.
pub fn open_or_create(dir: &Path, fresh: &[u8; KEY_BYTES]) -> Result<KeyPair, String> {
    let path = dir.join(NAME);
    let describe_error = |what: &str| {
        let shown = path.display().to_string();
        let what = what.to_owned();
        move |error: io::Error| format!("cannot {what} the key file {shown}: {error}")
    };
    match fs::read(&path) {
        Ok(bytes) => {
            let bytes = Zeroizing::new(bytes);
            if base::permissions::restrict_mode(&path, 0o600)
                .map_err(describe_error("restrict the permissions of"))?
            {
                tracing::warn!(path = %path.display(), "the key file was readable by other users; its permissions are now corrected");
            }
            if let Some(private) = parse(&bytes) {
                return Ok(KeyPair::from_private(&private));
            }
            let shown = path.display();
            tracing::error!(path = %shown, "the key file is corrupt; renamed it and generating a new key");
            fs::rename(&path, dir.join(DAMAGED)).map_err(describe_error("rename"))?;
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(describe_error("read")(error)),
    }
    write(dir, &path, fresh).map_err(describe_error("write"))?;
    Ok(KeyPair::from_private(fresh))
}

/// The contents of the file: the header line, the key in hex, its checksum.
fn encode(private: &[u8; KEY_BYTES]) -> Zeroizing<String> {
    let key = Zeroizing::new(base16ct::lower::encode_string(private));
    let checksum = crc32c::crc32c(private);
    Zeroizing::new(format!("{FIRST_LINE}\n{}\n{checksum:08x}\n", *key))
}

fn parse(bytes: &[u8]) -> Option<Zeroizing<[u8; KEY_BYTES]>> {
    let written = std::str::from_utf8(bytes).ok()?;
    let private = Zeroizing::new(from_hex(written.lines().nth(1)?)?);
    (*encode(&private) == written).then_some(private)
}

fn write(dir: &Path, path: &Path, private: &[u8; KEY_BYTES]) -> io::Result<()> {
    base::files::replace(path, &dir.join(TEMPORARY), encode(private).as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn key_is_created_once_and_kept() {
        let dir = tempfile::tempdir().unwrap();
        let first = open_or_create(dir.path(), &[1; 32]).unwrap();
        let second = open_or_create(dir.path(), &[2; 32]).unwrap();
        assert_eq!(first.public(), second.public());
        let mode = fs::metadata(dir.path().join(NAME)).unwrap().permissions();
        assert_eq!(mode.mode() & 0o777, 0o600);
        let path = dir.path().join(NAME);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        open_or_create(dir.path(), &[2; 32]).unwrap();
        let mode = fs::metadata(path).unwrap().permissions();
        assert_eq!(
            mode.mode() & 0o777,
            0o600,
            "permissions of a copied file are corrected"
        );
    }

    #[test]
    fn corrupt_key_file_is_kept_and_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let first = open_or_create(dir.path(), &[1; 32]).unwrap();
        let path = dir.path().join(NAME);
        let whole = fs::read(&path).unwrap();
        for at in [0, 30, whole.len() - 2] {
            let mut bytes = whole.clone();
            bytes[at] ^= 1;
            fs::write(&path, &bytes).unwrap();
            assert!(open(dir.path()).unwrap().is_none());
            assert_eq!(fs::read(&path).unwrap(), bytes);
            let other = open_or_create(dir.path(), &[2; 32]).unwrap();
            assert_ne!(other.public(), first.public(), "byte {at}");
            assert!(dir.path().join(DAMAGED).exists());
        }
    }
}
