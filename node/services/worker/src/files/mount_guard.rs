//! Notices that the file system of a directory is no longer mounted.
//!
//! A machine can boot without a disk: `nofail` in fstab, NFS, a cloud volume that is attached late.
//! The mount point is then an empty directory, in which a database would start anew. So a record on
//! another file system keeps the mount point. Device numbers would not do: they change between
//! boots, and do not show bind mounts.
#![expect(
    clippy::disallowed_methods,
    reason = "runs on an I/O thread, or before a node starts"
)]

use super::volumes::has_files;
use crate::disk;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The mount table of this process.
pub const OWN_MOUNTS: &str = "/proc/self/mounts";

/// Fails if `path` belongs on a file system that the mount `table` lacks. `records` is a directory.
pub fn verify(path: &Path, records: &Path, table: &str) -> io::Result<()> {
    // First, because it triggers an automount.
    let is_empty = !path.is_file() && !has_files(path).unwrap_or(false);
    let (mounted, record) = (mount_points(table), records.join(name(path)));
    let is_missing = |point: &Path| !mounted.is_empty() && !mounted.contains(&resolve(point));
    let refuse = |point: &Path, otherwise: String| {
        Err(io::Error::other(format!(
            "the file system of {} is not mounted at {}: mount it; to continue without its \
             files, {otherwise}",
            path.display(),
            point.display()
        )))
    };
    match fs::read_to_string(&record).map(PathBuf::from) {
        Ok(point) if is_missing(&point) => {
            return refuse(&point, format!("remove {}", record.display()));
        }
        Err(error) if record.exists() => return Err(error),
        _ => {}
    }
    // Without a record, as before the first start, fstab tells what the operator intends.
    for point in mount_points("/etc/fstab") {
        if is_empty && resolve(path).starts_with(&point) && is_missing(&point) {
            return refuse(&point, "remove it from /etc/fstab".to_owned());
        }
    }
    Ok(())
}

/// Records the mount point of `path`, unless that is the root. Call [`verify`] first.
pub fn remember(path: &Path, records: &Path, table: &str) -> io::Result<()> {
    let (real, name) = (resolve(path), name(path));
    let mounted = mount_points(table).into_iter();
    let Some(point) = mounted.filter(|point| real.starts_with(point)).max() else {
        return Ok(());
    };
    let text = point.as_os_str().as_encoded_bytes();
    if fs::read(records.join(&name)).is_ok_and(|known| known == text) {
        return Ok(());
    }
    fs::create_dir_all(records)?;
    disk::sync_dir(records.parent().unwrap_or(records)).map_err(io::Error::other)?;
    disk::replace(records, &name, text).map_err(io::Error::other)
}

fn name(path: &Path) -> String {
    let path: PathBuf = path.components().collect();
    let hash = xxhash_rust::xxh3::xxh3_64(path.as_os_str().as_encoded_bytes());
    format!("mount_{hash:016x}")
}

fn resolve(path: &Path) -> PathBuf {
    fs::canonicalize(path).unwrap_or_else(|_| path.to_owned())
}

fn mount_points(file: &str) -> Vec<PathBuf> {
    parse(&String::from_utf8_lossy(
        &fs::read(file).unwrap_or_default(),
    ))
}

/// The mount points of a table in the format of fstab(5), except for the root.
fn parse(table: &str) -> Vec<PathBuf> {
    let entry = |line: &str| {
        let mut fields = line.split_ascii_whitespace();
        let (device, point, kind) = (fields.next()?, fields.next()?, fields.next()?);
        // autofs only holds the place of a file system.
        let is_wanted = !device.starts_with('#') && kind != "autofs" && point != "/";
        is_wanted.then(|| PathBuf::from(point.replace("\\040", " ").replace("\\134", "\\")))
    };
    table.lines().filter_map(entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_refused_while_its_mount_point_is_a_plain_directory() {
        let dir = tempfile::tempdir().unwrap();
        let (path, records) = (Path::new("/proc/self/fd"), dir.path());
        remember(path, records, OWN_MOUNTS).unwrap();
        verify(path, records, OWN_MOUNTS).unwrap();
        let record = records.join(name(path));
        assert_eq!(fs::read_to_string(&record).unwrap(), "/proc");
        fs::write(&record, "/proc/self").unwrap();
        let error = verify(path, records, OWN_MOUNTS).unwrap_err().to_string();
        assert!(error.contains("not mounted at /proc/self"), "{error}");
        fs::remove_file(record).unwrap();
        verify(path, records, OWN_MOUNTS).unwrap();
    }

    #[test]
    fn comments_and_placeholders_are_no_mount_points() {
        let table = "#a /a ext4\nb / ext4\nc /c autofs\n\nd\t/my\\040disk  xfs nofail 0 2";
        assert_eq!(parse(table), [PathBuf::from("/my disk")]);
    }
}
