//! What a service mounts besides volumes, and the first contents of volumes.

use super::files::disk_error;
use super::layers::Budget;
use super::stack::Stack;
use super::tree::Missing;
use super::{permanent_error, temporary_error};
use crate::files::secret_files::path_of;
use crate::files::{mount_guard, volumes};
use crate::process::remove_dir;
use crate::task::types::ExecutorError;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde_json::{Value, json};
use service::Spec;
use service::container::{Bind, is_below};
use service::spec::Mount;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::{fs, io};
use worker_protocol::assignment::Assignment;

/// Directories whose symbolic links belong to the system: `/lib`, `/var/run`, `/etc/localtime`.
const SYSTEM_DIRS: [&str; 3] = ["/", "/var", "/etc"];

/// Adds the service's tmpfs, paths of the worker, and secrets with their own paths.
pub(super) fn add(mounts: &mut Vec<Value>, spec: &Spec, secrets: &Path) {
    let container = &spec.container;
    let mut add = |kind: &str, source: &Path, target: &str, options: &[&str]| {
        // A privileged container may mount `/dev` to use its devices.
        let guards: &[&str] = if container.privileged {
            &[]
        } else {
            &["nosuid", "nodev"]
        };
        let mut all = [guards, options].concat();
        // With crun, `exec` does not undo an earlier `noexec`.
        all.retain(|option| {
            option
                .strip_prefix("no")
                .is_none_or(|on| !options.contains(&on))
        });
        mounts.retain(|mount| mount["destination"] != target); // Such as the default /dev/shm.
        mounts
            .push(json!({ "destination": target, "type": kind, "source": source, "options": all }));
    };
    for tmpfs in &container.tmpfs {
        let size = match tmpfs.size_bytes {
            0 => "size=50%".to_owned(),
            bytes => format!("size={bytes}"),
        };
        let mut options = vec!["noexec", "mode=1777", &size];
        options.extend(tmpfs.options.iter().map(String::as_str));
        add("tmpfs", Path::new("tmpfs"), &tmpfs.target, &options);
    }
    for bind in &container.binds {
        // With `rbind`, other file systems below a read-only source would be writable.
        let kind = if bind.read_only && !bind.follow_mounts {
            "bind"
        } else {
            "rbind"
        };
        let mut options = vec![kind, if bind.read_only { "ro" } else { "rw" }];
        options.extend(bind.follow_mounts.then_some("rslave"));
        add("bind", Path::new(&bind.source), &bind.target, &options);
    }
    for (index, volume) in container.network_volumes.iter().enumerate() {
        let source = super::network_volumes::source(index);
        let access = if volume.read_only { "ro" } else { "rw" };
        add("bind", &source, &volume.target, &["rbind", access]);
    }
    let dirs = &container.secret_dirs;
    let files = spec.secrets.iter().map(|mount| &mount.target);
    let files =
        files.filter(|file| file.starts_with('/') && !dirs.iter().any(|dir| is_below(file, dir)));
    for target in files.chain(dirs) {
        add("bind", &path_of(secrets, target), target, &["bind", "ro"]);
    }
    for (index, archive) in container.archives.iter().enumerate() {
        if spec.volume_for(archive).is_none() {
            let source = super::import::source(index, archive);
            add("bind", &source, &archive.target, &["bind", "ro"]);
        }
    }
    // A mount hides earlier ones below it.
    mounts.sort_by_key(|mount| {
        mount["destination"]
            .as_str()
            .map(|path| Path::new(path).components().count())
    });
}

/// Checks that the worker's paths exist and lead nowhere else: permissions are given by path.
/// `dir` is the worker's directory.
pub(super) fn prepare_binds(dir: &Path, assignment: &Assignment) -> Result<(), ExecutorError> {
    for bind in &assignment.spec.container.binds {
        let (source, path) = (&bind.source, Path::new(&bind.source));
        check_no_link(&format!("mount {source}"), path)?;
        if bind.shared || bind.is_local_data() {
            let records = dir.join(volumes::RECORDS);
            mount_guard::verify(path, &records, mount_guard::OWN_MOUNTS)
                .and_then(|()| mount_guard::remember(path, &records, mount_guard::OWN_MOUNTS))
                .map_err(|error| temporary_error(error.to_string()))?;
        }
        let mut mounts = assignment.spec.volumes.iter();
        let is_lost = mounts.any(|mount| {
            mount.target == bind.target && assignment.lost_volumes.contains(&mount.volume)
        });
        if is_lost && !path.is_file() && !volumes::has_files(path).unwrap_or(false) {
            return Err(temporary_error(format!(
                "{source} has no files, and the worker's disk was replaced: restore them; to start without them, create any file there"
            )));
        }
        find_source(dir, bind).map_err(|error| {
            temporary_error(format!(
                "cannot mount {source}: {error}; create it on this worker, or use a constraint"
            ))
        })?;
    }
    Ok(())
}

/// As with a volume, a directory that has been there is never created again.
fn find_source(dir: &Path, bind: &Bind) -> io::Result<()> {
    let source = Path::new(&bind.source);
    let record = format!(
        "path_{:016x}",
        xxhash_rust::xxh3::xxh3_64(bind.source.as_bytes())
    );
    if bind.create && !source.try_exists()? {
        if dir.join(volumes::RECORDS).join(&record).try_exists()? {
            return Err(io::Error::other(
                "it was deleted, or its file system is not mounted",
            ));
        }
        let missing = Vec::from_iter(source.ancestors().take_while(|path| !path.exists()));
        for path in missing.into_iter().rev() {
            fs::DirBuilder::new().mode(0o755).create(path)?;
            crate::disk::sync_dir(path.parent().unwrap_or(path)).map_err(io::Error::other)?;
        }
    }
    fs::symlink_metadata(source)?;
    if bind.create || bind.is_local_data() {
        volumes::record(dir, &record)?;
    }
    Ok(())
}

/// Gives the files in `secrets` their owners, before a container can reach them.
pub(super) fn set_secret_owners(spec: &Spec, secrets: &Path) -> Result<(), ExecutorError> {
    for mount in &spec.secrets {
        if let Some((uid, gid)) = mount.owner {
            let file = path_of(secrets, &mount.target);
            chown(&file, Some(uid), Some(gid))
                .and_then(|()| fs::set_permissions(secrets, fs::Permissions::from_mode(0o755)))
                .map_err(|error| disk_error("change the owner of", &file, &error))?;
        }
    }
    Ok(())
}

/// Refuses `action` if a part of `path` is a symbolic link.
pub(super) fn check_no_link(action: &str, path: &Path) -> Result<(), ExecutorError> {
    let is_system = |part: &Path| {
        let mut dirs = SYSTEM_DIRS.iter();
        dirs.any(|dir| part.parent() == Some(Path::new(dir)))
    };
    // Without a final `/` or `/.`, which would make the system follow the last link.
    let path: PathBuf = path.components().collect();
    let mut parts = path.ancestors();
    match parts.find(|part| part.is_symlink() && !is_system(part)) {
        None => Ok(()),
        Some(link) => Err(permanent_error(format!(
            "cannot {action}: {} is a symbolic link; use the path that it points to",
            link.display()
        ))),
    }
}

/// Gives an empty volume the files, the owner and the mode that the image has at `target`, as
/// Docker does. No container has run in `root` yet.
pub(super) fn fill_volume(
    image: &Stack,
    mount: &Mount,
    volume: &Path,
    is_root: bool,
    budget: &mut Budget,
) -> io::Result<()> {
    // The runtime reports a target that is not a directory.
    let Ok(Some(dir)) = image.dir(Path::new(&mount.target), Missing::Skip) else {
        return Ok(());
    };
    // The copy is made outside of the volume, where no other task can replace its paths by links.
    let name = volume.file_name().unwrap_or_default().display();
    let [part, copy] =
        ["part", "copy"].map(|kind| volume.with_file_name(format!(".{kind}-{name}")));
    let is_mounted = fs::metadata(volume)?.dev() != fs::metadata(volume.join(".."))?.dev();
    // Tasks that share the volume are prepared at the same time.
    let lock = rustix::fs::open(
        volume.join(".."),
        rustix::fs::OFlags::CLOEXEC,
        rustix::fs::Mode::empty(),
    )?;
    rustix::fs::flock(&lock, rustix::fs::FlockOperation::LockExclusive)?;
    // A complete copy is left if the worker ended while it moved the files.
    if !copy.exists() {
        if is_mounted || fs::read_dir(volume)?.next().is_some() {
            return Ok(());
        }
        if mount.no_copy {
            let sources = image.sources(&dir);
            return copy_access(
                sources.first().ok_or(io::ErrorKind::NotFound)?,
                volume,
                is_root,
            );
        }
        remove_dir(&part);
        image.copy(&dir, &part, is_root, budget)?;
        rustix::fs::syncfs(&lock)?;
        fs::rename(&part, &copy)?;
    }
    copy_access(&copy, volume, is_root)?;
    for entry in fs::read_dir(&copy)?.collect::<io::Result<Vec<_>>>()? {
        let to = volume.join(entry.file_name());
        match renameat_with(CWD, entry.path(), CWD, to, RenameFlags::NOREPLACE) {
            Ok(()) | Err(rustix::io::Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
    }
    remove_dir(&copy);
    Ok(())
}

fn copy_access(from: &Path, to: &Path, is_root: bool) -> io::Result<()> {
    let metadata = fs::metadata(from)?;
    // Some file systems have no owners; the task may be able to write anyway.
    if !is_root || chown(to, Some(metadata.uid()), Some(metadata.gid())).is_ok() {
        fs::set_permissions(to, metadata.permissions())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{assignment, writer};

    #[test]
    fn a_path_is_created_unless_its_files_were_lost() {
        let dir = tempfile::tempdir().unwrap();
        let (path, mut spec) = (dir.path().join("srv/db"), writer("data"));
        let (source, target) = (path.display().to_string(), spec.volumes[0].target.clone());
        spec.container.binds.push(Bind {
            source,
            target,
            create: true,
            ..Bind::default()
        });
        let mut task = assignment(1, spec);
        let refusal = |task: &Assignment| prepare_binds(dir.path(), task).unwrap_err().message;
        task.lost_volumes.insert("data".to_owned());
        assert!(refusal(&task).contains("disk was replaced"));
        task.lost_volumes.clear();
        prepare_binds(dir.path(), &task).unwrap();
        fs::remove_dir(&path).unwrap();
        assert!(refusal(&task).contains("was deleted"));
    }
}
