//! The writable directories of a project. Each seeds a volume once, and no `apply` changes that.
//!
//! Such a directory may also hold configuration, whose author expects edits to arrive. So the
//! cluster keeps hashes of the seeded files, and an edit of one of them is an error until the file
//! says what the directory is.

use crate::context::read_part;
use crate::{Context, Error, Exit};
use api_types::operations::ShowSeed;
use api_types::volumes::{ImportRequest, VolumeSeedRequest};
use client::remote::Remote;
use compose::project::{DataDir, Entry, Files, Stack, is_placeholder};
use operator::volumes::{Import, of};
use service::Spec;
use service::release::{SEEDED_FILES_MAX, SeedManifest};
use std::collections::{BTreeMap, VecDeque};
use xxhash_rust::xxh3::xxh3_64;

/// A larger file is no configuration. Only its size is compared.
const HASHED_BYTES_MAX: u64 = 1 << 20;
/// Number of files that a message names.
const LISTED_MAX: usize = 3;
const PART_BYTES: usize = 256 << 10;

/// A volume that has no files yet, and the directory that fills it.
#[derive(Clone)]
pub(super) struct Seed {
    pub(super) volume: String,
    pub(super) dir: DataDir,
    manifest: SeedManifest,
}

struct LocalFile {
    /// Relative to the directory.
    name: String,
    bytes: u64,
}

/// The volumes to seed. An error if a file that has seeded a volume was edited since.
pub(super) async fn plan(
    stack: &Stack,
    remote: &Remote,
    context: &Context,
) -> Result<Vec<Seed>, Error> {
    let mut seeds = Vec::new();
    for (volume, dir) in &stack.data_dirs {
        let Ok(Entry::Dir { entries, .. }) = context.inspect(&dir.path) else {
            continue;
        };
        if entries.iter().all(|name| is_placeholder(name)) {
            continue;
        }

        let seeded = match remote.call(of::<ShowSeed>(volume)).await {
            Err(error) if Exit::of(&error) == Exit::NotFound => None,
            response => Some(response?.0).filter(|seeded| seeded.has_data),
        };
        match seeded {
            Some(_) if dir.is_declared => {}
            Some(seeded) => compare(volume, dir, &seeded.manifest, context)?,
            None => seeds.push(Seed {
                volume: volume.clone(),
                dir: dir.clone(),
                manifest: manifest(dir, context),
            }),
        }
    }
    Ok(seeds)
}

/// Streams the directory into the volume. The volume gets all of its files, or none.
pub(super) async fn upload(
    seed: &Seed,
    specs: &[Spec],
    remote: &Remote,
    context: &Context,
) -> Result<(), Error> {
    let volume = &seed.volume;
    let source = &seed.dir.source;
    let unreadable = |error| {
        let hint = format!(
            "no service was changed. Stop the programs that use the directory, and apply as a user who can read it; or import a tar archive of it with `seaworthy volume import {volume}`"
        );
        Error::local(format!("cannot copy {source}: {error}"), hint)
    };
    let mut archive = (context.archiver)(&seed.dir.path).map_err(unreadable)?;

    let with_volumes = specs.iter().filter(|spec| !spec.volumes.is_empty());
    let request = ImportRequest {
        seed: Some(VolumeSeedRequest {
            services: with_volumes.cloned().collect(),
            manifest: seed.manifest.clone(),
        }),
        ..ImportRequest::default()
    };
    context.note(&format!("copying {source} to volume {volume}"));
    let mut import = Import::start(remote, volume, &request).await?;

    let writing = async {
        loop {
            let part = read_part(&mut archive, PART_BYTES).map_err(unreadable)?;
            if part.is_empty() {
                return Ok(());
            }
            import.write(&part).await?;
        }
    };
    let written = writing.await;
    import.finish(written).await.map(drop)
}

fn manifest(dir: &DataDir, files: &dyn Files) -> SeedManifest {
    if dir.is_declared {
        return SeedManifest::new();
    }
    let found = list(&dir.path, files);
    let hashes = found.iter().filter_map(|file| {
        let contents = hash_contents(dir, file, files)?;
        Some((xxh3_64(file.name.as_bytes()), contents))
    });
    Vec::from_iter(BTreeMap::from_iter(hashes))
}

/// Refuses edited and new files. Missing ones are no change: a clean checkout has none of the data.
fn compare(
    volume: &str,
    dir: &DataDir,
    manifest: &SeedManifest,
    files: &dyn Files,
) -> Result<(), Error> {
    let seeded = BTreeMap::from_iter(manifest.iter().copied());
    let is_changed = |file: &LocalFile| match seeded.get(&xxh3_64(file.name.as_bytes())) {
        _ if dir.separate_files.contains(&file.name) => false,
        Some(hash) => hash_contents(dir, file, files).is_some_and(|now| now != *hash),
        // A full manifest may have left out files that were seeded.
        None => manifest.len() < SEEDED_FILES_MAX,
    };
    let changed = list(&dir.path, files).into_iter().filter(is_changed);
    let changed = Vec::from_iter(changed.map(|file| file.name));
    if changed.is_empty() {
        return Ok(());
    }

    let source = &dir.source;
    let message = format!(
        "{source} has become volume {volume}, and these files were added or edited here since: {}",
        names(&changed)
    );
    let hint = format!(
        "nothing was changed, because no apply overwrites a volume. To deploy such a file, also mount it by itself with `:ro`. If the whole directory is configuration, add `:ro` to its mount, and apply with --switch-mounts. If it is data, add `x-data-dirs: [{source}]` to the Compose file"
    );
    Err(Error::usage(message, hint))
}

/// The first regular files of a directory. Those near its top come first: configuration is there.
fn list(dir: &str, files: &dyn Files) -> Vec<LocalFile> {
    let mut found = Vec::new();
    let mut open = VecDeque::from([String::new()]);
    while let Some(name) = open.pop_front().filter(|_| found.len() < SEEDED_FILES_MAX) {
        match files.inspect(format!("{dir}/{name}").trim_end_matches('/')) {
            Ok(Entry::File { bytes, .. }) => found.push(LocalFile { name, bytes }),
            Ok(Entry::Dir { mut entries, .. }) => {
                entries.retain(|entry| !is_placeholder(entry));
                entries.sort_unstable();
                let slash = if name.is_empty() { "" } else { "/" };
                open.extend(entries.iter().map(|entry| format!("{name}{slash}{entry}")));
            }
            // The upload reports what cannot be read.
            _ => {}
        }
    }
    found
}

fn hash_contents(dir: &DataDir, file: &LocalFile, files: &dyn Files) -> Option<u64> {
    if file.bytes > HASHED_BYTES_MAX {
        return Some(file.bytes);
    }
    let contents = files.read(&format!("{}/{}", dir.path, file.name)).ok()??;
    Some(xxh3_64(&contents))
}

fn names(files: &[String]) -> String {
    let listed = files[..files.len().min(LISTED_MAX)].join(", ");
    match files.len().saturating_sub(LISTED_MAX) {
        0 => listed,
        more => format!("{listed} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The files of the directory `d`.
    struct Flat<'a>(&'a [(&'a str, &'a str)]);

    impl Files for Flat<'_> {
        fn read(&self, path: &str) -> Result<Option<Vec<u8>>, String> {
            let found = self.0.iter().find(|file| path == format!("d/{}", file.0));
            Ok(found.map(|file| file.1.as_bytes().to_vec()))
        }

        fn inspect(&self, path: &str) -> Result<Entry, String> {
            let access = Default::default();
            Ok(match self.read(path)? {
                Some(_) => Entry::File { bytes: 1, access },
                None => Entry::Dir {
                    path: path.to_owned(),
                    entries: self.0.iter().map(|file| file.0.to_owned()).collect(),
                    access,
                },
            })
        }
    }

    #[test]
    fn a_file_that_would_not_be_deployed_is_an_error() {
        let dir = DataDir {
            source: "./d".to_owned(),
            path: "d".to_owned(),
            is_declared: false,
            separate_files: vec!["own.ini".to_owned()],
        };
        let seeded = manifest(&dir, &Flat(&[("app.ini", "1"), ("rows", "1")]));
        let compare = |files| compare("data", &dir, &seeded, &Flat(files));

        compare(&[("app.ini", "1"), (".keep", ""), ("own.ini", "2")]).unwrap();
        assert!(compare(&[("new", "1")]).is_err());
        let error = compare(&[("app.ini", "2"), ("rows", "1")]).unwrap_err();
        assert!(error.to_string().contains("since: app.ini"), "{error}");
    }
}
