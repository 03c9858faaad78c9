//! Unpacks the archives of a service: into a volume, or into the bundle as a read-only copy.
//!
//! Tasks change the files of a volume, and so do the authors of the project. A record beside the
//! volume's files has the hashes of the last import, so only what the authors have changed since is
//! written. If tasks have changed one of these files too, nothing is: it may be part of a database.
//! The task then starts with the files of the volume, and with a warning.

use super::files::{disk_error, make_dir, sync_tree, write_atomic};
use super::permanent_error;
use super::tree::{Dir, Missing, Tree, invalid};
use crate::files::secret_files::SecretFile;
use crate::files::volumes::{FILES, IMPORTED as RECORD, locate};
use crate::task::types::ExecutorError;
use service::archive::{Archive, BYTES_MAX, ENTRIES_MAX, FILE};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::path::{Component, Path, PathBuf};
use worker_protocol::assignment::Assignment;
use xxhash_rust::xxh3::xxh3_64;

/// Room for the headers and the padding of an entry.
const HEADER_BYTES: u64 = 2048;

/// Hashes and modes by path. A directory has no hash.
type Record = BTreeMap<PathBuf, (Option<u64>, u32)>;

struct Entry {
    /// Empty for the top directory.
    path: PathBuf,
    /// None for a directory.
    contents: Option<Vec<u8>>,
    mode: u32,
    owner: (u32, u32),
}

/// The source of the mount of a read-only archive, relative to the bundle.
pub(super) fn source(index: usize, archive: &Archive) -> PathBuf {
    let mut path = copy_dir(index).join(FILES);
    path.extend(archive.is_file.then_some(FILE));
    path
}

/// Unpacks the archives of a task. `owner` replaces the owners that they have. Returns a warning
/// about a conflict.
pub(super) fn unpack_all(
    assignment: &Assignment,
    parts: &[SecretFile],
    volumes: &Path,
    bundle: &Path,
    owner: Option<(u32, u32)>,
) -> Result<Option<String>, ExecutorError> {
    let (mut parts, mut warning) = (parts.iter(), None);
    for (index, archive) in assignment.spec.container.archives.iter().enumerate() {
        let own = parts.by_ref().take(archive.parts.len());
        let bytes = Vec::from_iter(own.flat_map(|part| part.value.iter().copied()));
        let target = &archive.target;
        let entries = entries(&bytes, owner).map_err(|error| {
            permanent_error(format!("cannot read the archive for {target}: {error}"))
        })?;
        let dir = match assignment.spec.volume_for(archive) {
            Some(mount) => locate(volumes, assignment, &mount.volume),
            None => bundle.join(copy_dir(index)),
        };
        if let Some(file) = import(&entries, &dir)? {
            warning = Some(format!(
                "{target} keeps its old files, because {} has changed both in the project and in the volume: delete one copy or make them equal, then apply or restart",
                file.display()
            ));
        }
    }
    Ok(warning)
}

fn copy_dir(index: usize) -> PathBuf {
    format!("archives/{index}").into()
}

fn entries(bytes: &[u8], owner: Option<(u32, u32)>) -> io::Result<Vec<Entry>> {
    let unpacked = flate2::bufread::GzDecoder::new(bytes);
    let mut archive =
        tar::Archive::new(unpacked.take(BYTES_MAX + ENTRIES_MAX as u64 * HEADER_BYTES));
    let mut entries = Vec::new();
    for entry in archive.entries()? {
        let mut entry = entry?;
        let path = entry.path()?.into_owned();
        let path: PathBuf = path
            .components()
            .filter(|part| *part != Component::CurDir)
            .collect();
        let header = entry.header().clone();
        let kind = header.entry_type();
        let is_inside = path
            .components()
            .all(|part| matches!(part, Component::Normal(_)));
        if !is_inside || path.to_str().is_none() || !(kind.is_file() || kind.is_dir()) {
            return Err(invalid(
                "it may have only files and directories, with relative paths",
            ));
        }
        let mut contents = Vec::new();
        if entry.read_to_end(&mut contents)? as u64 != entry.size() || entries.len() == ENTRIES_MAX
        {
            return Err(invalid("it is too large"));
        }
        entries.push(Entry {
            path,
            contents: kind.is_file().then_some(contents),
            mode: header.mode()? & 0o777,
            owner: owner.unwrap_or((header.uid()? as u32, header.gid()? as u32)),
        });
    }
    Ok(entries)
}

/// Can be repeated after a crash: each file is replaced atomically, and the record comes last.
/// Returns a file with a conflict, if nothing was imported for that reason.
fn import(entries: &[Entry], dir: &Path) -> Result<Option<PathBuf>, ExecutorError> {
    let (files, record) = (dir.join(FILES), dir.join(RECORD));
    let failed = |error: io::Error| disk_error("import files into", &files, &error);
    let old: Record = match std::fs::read(&record) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Record::new(),
        read => read
            .and_then(|bytes| Ok(serde_json::from_slice(&bytes)?))
            .map_err(failed)?,
    };
    let hashed = |entry: &Entry| {
        (
            entry.path.clone(),
            (entry.contents.as_deref().map(xxh3_64), entry.mode),
        )
    };
    let new: Record = entries.iter().map(hashed).collect();
    if old == new {
        return Ok(None);
    }
    make_dir(&files)?;
    let tree = Tree::open(&files).map_err(failed)?;
    let present = |path: &Path| {
        tree.read(path, BYTES_MAX + 1)
            .map(|bytes| bytes.as_deref().map(xxh3_64))
    };
    let changed = entries.iter().filter(|entry| {
        old.get(&entry.path)
            .is_none_or(|(hash, _)| *hash != new[&entry.path].0)
    });
    let changed = Vec::from_iter(changed);
    for Entry { path, .. } in &changed {
        let known = [None, old.get(path).and_then(|(hash, _)| *hash), new[path].0];
        if !present(path).is_ok_and(|hash| known.contains(&hash)) {
            return Ok(Some(path.clone()));
        }
    }
    for (path, (hash, mode)) in &old {
        if let Some((_, mode)) = new.get(path).filter(|now| now.0 == *hash && now.1 != *mode)
            && let Ok((dir, name)) = parent(&tree, path)
        {
            dir.set_mode(name, *mode).map_err(failed)?;
        }
        let is_gone = hash.is_some() && new.get(path).is_none_or(|(hash, _)| hash.is_none());
        if is_gone && present(path).is_ok_and(|now| now == *hash) {
            parent(&tree, path)
                .and_then(|(dir, name)| dir.remove(name))
                .map_err(failed)?;
        }
    }
    let staged = |index: usize| format!(".seaworthy-import-{index}");
    for (index, entry) in changed.iter().enumerate() {
        stage(&tree, entry, staged(index).as_ref()).map_err(failed)?;
    }
    sync_tree(&files)?;
    for (index, entry) in changed.iter().enumerate() {
        if entry.contents.is_some() {
            let (dir, name) = parent(&tree, &entry.path).map_err(failed)?;
            dir.rename(staged(index).as_ref(), name).map_err(failed)?;
        }
    }
    sync_tree(&files)?;
    let bytes = serde_json::to_vec(&new).map_err(|error| failed(error.into()))?;
    write_atomic(&bytes, &record.with_extension("tmp"), &record)?;
    sync_tree(dir).map(|()| None)
}

/// Creates a directory, or a file under the name `staged`.
fn stage(tree: &Tree, entry: &Entry, staged: &OsStr) -> io::Result<()> {
    let (dir, name) = parent(tree, &entry.path)?;
    let Some(contents) = &entry.contents else {
        dir.make_dir(name)?;
        return dir
            .open_dir(name)?
            .map_or(Ok(()), |made| set_access(made, entry));
    };
    dir.remove(staged)?;
    let mut file = dir.make_file(staged)?;
    file.write_all(contents)?;
    set_access(file, entry)
}

fn set_access(file: impl AsFd, entry: &Entry) -> io::Result<()> {
    // Only root can. The containers of other workers have one user, who then owns the file.
    drop(std::os::unix::fs::fchown(
        &file,
        Some(entry.owner.0),
        Some(entry.owner.1),
    ));
    Ok(rustix::fs::fchmod(
        file,
        rustix::fs::Mode::from_raw_mode(entry.mode),
    )?)
}

fn parent<'a>(tree: &Tree, path: &'a Path) -> io::Result<(Dir, &'a OsStr)> {
    let dir = tree.dir(path.parent().unwrap_or(path), Missing::Create)?;
    let name = path.file_name().unwrap_or(".".as_ref());
    Ok((dir.ok_or(io::ErrorKind::NotFound)?, name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::MetadataExt;

    fn put(dir: &Path, files: &[(&str, &str)]) -> Result<Option<PathBuf>, ExecutorError> {
        let entries = files.iter().map(|(path, text)| Entry {
            path: path.into(),
            contents: Some(text.as_bytes().to_vec()),
            mode: 0o644,
            owner: (0, 0),
        });
        import(&Vec::from_iter(entries), dir)
    }

    #[test]
    fn changes_of_the_project_arrive_and_those_of_tasks_are_never_lost() {
        let dir = tempfile::tempdir().unwrap();
        let (dir, files) = (dir.path(), dir.path().join(FILES));
        let read = || {
            ["a/conf", "db", "old"]
                .map(|name| fs::read_to_string(files.join(name)).unwrap_or_default())
        };
        put(dir, &[("a/conf", "1"), ("db", "1"), ("old", "1")]).unwrap();
        fs::write(files.join("db"), "rows").unwrap();
        put(dir, &[("a/conf", "2"), ("db", "1")]).unwrap();
        assert_eq!(read(), ["2", "rows", ""]);
        assert_eq!(
            put(dir, &[("a/conf", "3"), ("db", "3")]),
            Ok(Some("db".into()))
        );
        assert_eq!(read(), ["2", "rows", ""]);
        put(dir, &[("a/conf", "3")]).unwrap();
        assert_eq!(read(), ["3", "rows", ""]);
    }

    #[test]
    fn a_link_of_a_task_does_not_lead_out_of_the_volume() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        fs::create_dir(dir.join(FILES)).unwrap();
        std::os::unix::fs::symlink(dir, dir.join(FILES).join("out")).unwrap();
        put(dir, &[("out/file", "1")]).unwrap();
        assert!(!dir.join("file").exists());
    }

    #[test]
    fn a_new_mode_arrives_although_the_contents_are_the_same() {
        let dir = tempfile::tempdir().unwrap();
        for mode in [0o644, 0o755] {
            let entry = Entry {
                path: "run".into(),
                contents: Some(b"1".to_vec()),
                mode,
                owner: (0, 0),
            };
            assert_eq!(import(&[entry], dir.path()), Ok(None));
            let found = dir.path().join(FILES).join("run").metadata().unwrap();
            assert_eq!(found.mode() & 0o777, mode);
        }
    }
}
