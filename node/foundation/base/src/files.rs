//! Changes of files that survive a loss of power. Runs on an I/O thread.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "runs on an I/O thread; the simulator replaces the file system below"
)]

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Replaces a file. Only its owner may read the new one. `temporary` is a path in the same
/// directory. A loss of power leaves the old content or the new one.
pub fn replace(path: &Path, temporary: &Path, content: &[u8]) -> io::Result<()> {
    let written = write_new(temporary, content).and_then(|()| fs::rename(temporary, path));
    if written.is_err() {
        drop(fs::remove_file(temporary)); // The first error is the one to return.
    }
    // A machine rewrites its settings when it starts, which must also work on a full disk.
    let is_unchanged = || fs::read(path).is_ok_and(|old| old == content);
    match written {
        Err(error) if error.kind() == io::ErrorKind::StorageFull && is_unchanged() => {}
        written => written?,
    }
    match path.parent() {
        Some(dir) if !dir.as_os_str().is_empty() => sync_dir(dir),
        _ => sync_dir(Path::new(".")),
    }
}

/// Atomically replaces a file that only this user may read. Creates its directory.
pub fn save_private(path: &Path, text: &str) -> io::Result<()> {
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }
    let temporary = path.with_added_extension("seaworthy-new");
    replace(path, &temporary, text.as_bytes())
}

fn write_new(path: &Path, content: &[u8]) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {} // Do not reuse a leftover file: its permissions are unknown.
    }
    let mut options = fs::OpenOptions::new();
    let options = options.write(true).create_new(true).mode(0o600);
    let mut file = options.open(path)?;
    file.write_all(content)?;
    file.sync_all()
}

/// Makes creations, renames and removals in a directory durable.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn file_is_replaced_and_private_whatever_was_there() {
        let dir = tempfile::tempdir().unwrap();
        let [path, temporary] = ["a", "a.new"].map(|name| dir.path().join(name));
        for file in [&path, &temporary] {
            fs::write(file, "old").unwrap();
            fs::set_permissions(file, fs::Permissions::from_mode(0o644)).unwrap();
        }
        replace(&path, &temporary, b"new").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(
            fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o600
        );
        assert!(!temporary.exists());
        let blocked = dir.path().join("directory");
        fs::create_dir_all(blocked.join("full")).unwrap();
        replace(&blocked, &temporary, b"new").unwrap_err();
        assert!(!temporary.exists(), "nothing is left behind");
    }
}
