//! When entries of the image cache were last used, and the deletion of unused ones. The
//! modification time of a file is the time of its last use.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "files below the worker's directory; runs on an I/O thread"
)]

use super::store::{CachedImage, RECORD_FILE, TMP, read_record};
use crate::process::remove_dir;
use base::sync::lock;
use bytes::Bytes;
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// How long unused entries are kept.
const UNUSED: Duration = Duration::from_secs(7 * 24 * 3_600);
/// How long incomplete entries are kept.
const HALF_MADE: Duration = Duration::from_secs(24 * 3_600);

/// The record of an unpacked image, if it exists and is valid; marks it as used.
pub(super) fn read_cached(dir: &Path) -> Option<CachedImage> {
    let kept = read_record(&dir.join(RECORD_FILE)).ok()?;
    // The modification time of this file is the time of the last use. If it cannot be written, the
    // image is only deleted earlier.
    drop(fs::write(dir.join("used"), ""));
    Some(kept)
}

/// Reads a stored manifest; marks it as used.
pub(super) fn read_manifest(file: &Path) -> Option<Bytes> {
    let bytes = fs::read(file).ok()?;
    touch(file);
    Some(Bytes::from(bytes))
}

/// Whether a file exists; marks it as used.
pub(super) fn touch(file: &Path) -> bool {
    match File::open(file) {
        Ok(open) => {
            // As above: if this fails, the file is only deleted earlier.
            drop(open.set_modified(SystemTime::now()));
            true
        }
        Err(_) => false,
    }
}

/// Deletes entries that were not used for a long time, and old incomplete ones. While the lock is
/// held, no entry is marked as used. The bundles below `tasks` use their images all the time.
pub(super) fn tidy(dir: &Path, tasks: &Path, now_ms: u64, keeping: &Mutex<()>) -> io::Result<()> {
    // A bundle that is created after this has just marked its image as used.
    let mounted = super::overlay::images_in_use(tasks)?;
    for part in ["refs", "blobs", "unpacked"] {
        let listed = match fs::read_dir(dir.join(part)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            listed => listed?,
        };
        for entry in listed {
            let path = entry?.path();
            if part == "unpacked" && path.file_name().is_some_and(|name| mounted.contains(name)) {
                continue;
            }
            let is_half = path
                .file_name()
                .is_some_and(|name| name.to_string_lossy().starts_with(TMP));
            let longest = if is_half { HALF_MADE } else { UNUSED };
            let gone = {
                let _keeps = lock(keeping);
                let used = fs::metadata(path.join("used")).or_else(|_| fs::metadata(&path))?;
                let since = used
                    .modified()?
                    .duration_since(UNIX_EPOCH)
                    .unwrap_or_default();
                if Duration::from_millis(now_ms).saturating_sub(since) < longest {
                    continue;
                }
                // Rename first, which is fast; deleting takes long.
                let name = path.file_name().unwrap_or_default().to_string_lossy();
                let gone = path.with_file_name(format!("{TMP}gone-{name}"));
                fs::rename(&path, &gone)?;
                gone
            };
            if gone.is_dir() {
                remove_dir(&gone);
            } else {
                fs::remove_file(&gone)?;
            }
        }
    }
    Ok(())
}
