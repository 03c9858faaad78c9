//! Unfinished backups in a directory. `object_store` writes `NAME#1` and renames it at the end; an
//! interrupted command leaves this file, and no list shows it.
#![expect(
    clippy::disallowed_methods,
    reason = "short calls, only in the CLI and on the thread of a scheduled backup"
)]

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;
use std::time::Duration;

/// An unfinished backup that was not written for this long has no writer any more.
const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 3600);

/// User IDs of service accounts, such as `seaworthy`. People have higher ones.
const SERVICE_ACCOUNTS: std::ops::Range<u32> = 1..1000;

/// The ends of the names of large objects. Other files are never removed.
const SUFFIXES: [&str; 5] = [".enc", ".backup", ".partition", ".records", ".volume"];

/// Makes the unfinished backup `name`, which is still empty, readable for its owner only. Removes
/// abandoned ones of other commands.
pub(super) fn protect(dir: &Path, name: &str) -> io::Result<()> {
    // The write may have created the subdirectories.
    let (subdirectories, name) = name.rsplit_once('/').unwrap_or(("", name));
    let mut parent = dir.to_owned();
    for subdirectory in subdirectories.split_terminator('/') {
        parent.push(subdirectory);
        give_to_service_account(dir, &parent, &fs::metadata(&parent)?)?;
    }

    let mut others = Vec::new();
    let mut now = None;
    for entry in fs::read_dir(parent)? {
        let entry = entry?;
        let file_name = entry.file_name();
        let Some((backup, number)) = file_name.to_str().and_then(|name| name.rsplit_once('#'))
        else {
            continue;
        };
        // The subdirectories of a storage have only our files.
        let is_own = backup == name
            || !subdirectories.is_empty()
            || SUFFIXES.iter().any(|suffix| backup.ends_with(suffix));
        if !is_own || !number.bytes().all(|byte| byte.is_ascii_digit()) {
            continue;
        }
        let Ok(metadata) = entry.metadata() else {
            continue; // Another command has just finished it.
        };
        if backup == name {
            base::permissions::restrict_mode(&entry.path(), 0o600)?;
            give_to_service_account(dir, &entry.path(), &metadata)?;
            now = now.max(Some(metadata.modified()?));
        } else {
            others.push((entry.path(), metadata.modified()?));
        }
    }
    // The file that was just created has the time of the disk, which may be on another machine.
    for (path, modified) in others {
        let age = now.and_then(|now| now.duration_since(modified).ok());
        if age.is_some_and(|age| age > ABANDONED_AFTER) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// Gives a file that root has created to the service account that owns `dir`, if one does. The
/// schedule of a manager reads the earlier backups in its directory, whoever has taken them.
fn give_to_service_account(dir: &Path, file: &Path, metadata: &fs::Metadata) -> io::Result<()> {
    let owner = fs::metadata(dir)?;
    if metadata.uid() == 0 && SERVICE_ACCOUNTS.contains(&owner.uid()) {
        // Some network filesystems refuse. The backup is usable nevertheless.
        drop(lchown(file, Some(owner.uid()), Some(owner.gid())));
    }
    Ok(())
}
