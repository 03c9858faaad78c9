//! Files beside the Compose file. Workers do not have them, so they are uploaded as secrets:
//! each file as one if that is possible, otherwise as the parts of an archive.

use super::Report;
use crate::project::{Access, Entry, FILE_BYTES_MAX, STACK_NAME_LEN_MAX, Upload};
use crate::yaml::Node;
use flate2::write::GzEncoder;
use service::Spec;
use service::archive::{self, Archive, BYTES_MAX, ENTRIES_MAX};
use service::check::LIST_LEN_MAX;
use service::spec::SecretMount;

/// Maximum number of files of a directory that become one secret each.
const SINGLE_FILES_MAX: usize = 8;
/// Maximum length of the name of a stack and the label of an upload together.
const NAME_AND_LABEL_LEN_MAX: usize = STACK_NAME_LEN_MAX + 8;

/// A file or directory that is uploaded.
struct Found {
    /// Its path below the mounted one: empty, or with a `/` at the beginning.
    below: String,
    /// None for a directory.
    contents: Option<Vec<u8>>,
    access: Access,
}

/// The path in `node`, seen from the first Compose file.
pub(super) fn path(key: &str, node: &Node, report: &mut Report) -> String {
    rebased(&report.text(key, node), node.line, report)
}

/// The shortest form of a path that is written in `line`, seen from the first Compose file.
pub(super) fn rebased(path: &str, line: usize, report: &Report) -> String {
    let whole = if path.starts_with(['/', '~']) {
        path.to_owned()
    } else {
        format!("{}/{path}", report.source(line).dir)
    };
    let mut parts = Vec::new();
    for part in whole.split('/') {
        match (parts.last(), part) {
            (Some(_), "" | ".") => {}
            (Some(&"."), "..") => parts = vec![".."],
            (Some(last), "..") if !["", "~", ".."].contains(last) => drop(parts.pop()),
            _ => parts.push(part),
        }
    }
    parts.join("/")
}

pub(super) fn dir_of(file: &str) -> &str {
    file.rsplit_once('/').map_or(".", |(dir, _)| dir)
}

pub(super) fn exists(path: &str, report: &Report) -> bool {
    inspect(path, report) != Ok(Entry::Missing)
}

/// The path of a file that the first Compose file names.
pub(super) fn resolve(path: &str, report: &Report) -> String {
    if let (Some(rest), Some(home)) = (
        path.strip_prefix("~/"),
        report.project.variables.get("HOME"),
    ) {
        return format!("{home}/{rest}");
    }
    let dir = dir_of(&report.file);
    if path.starts_with('/') {
        path.to_owned()
    } else {
        format!("{dir}/{}", path.strip_prefix("./").unwrap_or(path))
    }
}

/// Reads a file whose path is resolved.
pub(super) fn read(file: &str, report: &Report) -> Result<Option<Vec<u8>>, String> {
    let read = report
        .project
        .files
        .map_or(Ok(None), |files| files.read(file));
    read.map_err(|why| format!("cannot read {file}: {why}"))
}

pub(super) fn inspect(path: &str, report: &Report) -> Result<Entry, String> {
    let file = resolve(path, report);
    let found = report
        .project
        .files
        .map_or(Ok(Entry::Missing), |files| files.inspect(&file));
    found.map_err(|why| format!("cannot read {file}: {why}"))
}

/// The contents of a file that must exist.
pub(super) fn contents(path: &str, report: &Report) -> Result<Vec<u8>, String> {
    if let Entry::File { bytes, .. } = inspect(path, report)? {
        check_size(path, bytes)?;
    }
    let file = resolve(path, report);
    read(&file, report)?.ok_or_else(|| format!("{file} does not exist"))
}

fn check_size(name: &str, bytes: u64) -> Result<(), String> {
    if (1..=FILE_BYTES_MAX as u64).contains(&bytes) {
        Ok(())
    } else {
        Err(format!(
            "{name} has {bytes} bytes, but a secret or config must have 1 to {FILE_BYTES_MAX}: mount it under `volumes`"
        ))
    }
}

/// Adds a value to the uploads of the stack. Returns the provisional name of its secret.
pub(super) fn upload(name: &str, value: Vec<u8>, report: &mut Report) -> Result<String, String> {
    check_size(name, value.len() as u64)?;
    let stack = report
        .stack
        .as_mut()
        .ok_or("only `seaworthy apply` uploads files")?;
    let letters = name
        .chars()
        .filter(|c| c.is_ascii_alphanumeric() || "-_.".contains(*c));
    let label = letters
        .take(NAME_AND_LABEL_LEN_MAX - stack.name.len())
        .collect();
    let upload = Upload { label, value };
    if let Some((secret, _)) = stack.uploads.iter().find(|(_, other)| **other == upload) {
        return Ok(secret.clone());
    }
    let secret = format!("{}.provisional-{}", stack.name, stack.uploads.len());
    stack.uploads.insert(secret.clone(), upload);
    Ok(secret)
}

/// Mounts a read-only copy of a file or directory.
pub(super) fn mount(
    source: &str,
    target: &str,
    spec: &mut Spec,
    report: &mut Report,
) -> Result<(), String> {
    let mut all = collect(&behind_link(source, report), report)?;
    // Nobody can write to the copy, so owners matter only where they decide who reads it.
    for Found { access, .. } in all.iter_mut().filter(|found| !found.access.is_private()) {
        let mode = if access.mode & 0o100 == 0 {
            0o444
        } else {
            0o555
        };
        *access = Access {
            mode,
            ..Access::default()
        };
    }
    let files = Vec::from_iter(
        all.iter()
            .filter_map(|found| Some((found, found.contents.as_ref()?))),
    );
    let fits = |found: &Found| match &found.contents {
        Some(bytes) => (1..=FILE_BYTES_MAX).contains(&bytes.len()),
        None => files
            .iter()
            .any(|(file, _)| service::container::is_below(&file.below, &found.below)),
    };
    if files.len() > SINGLE_FILES_MAX || !all.iter().all(fits) {
        // A worker that is not root must be able to fill and remove the directories.
        all.iter_mut().for_each(|found| found.access.mode |= 0o200);
        return add_archive(&all, source, target, spec, report);
    }
    if all[0].contents.is_none() {
        spec.container.secret_dirs.push(target.to_owned());
    }
    for (Found { below, access, .. }, bytes) in files {
        spec.secrets.push(SecretMount {
            secret: upload(
                file_name(&format!("{source}{below}")),
                bytes.clone(),
                report,
            )?,
            target: format!("{target}{below}"),
            mode: access.mode & 0o777,
            owner: access.is_private().then_some((access.uid, access.gid)),
        });
    }
    Ok(())
}

/// Whether this machine has something at `path` that is more than an empty directory.
pub(super) fn has_files(path: &str, report: &Report) -> bool {
    match inspect(path, report) {
        Ok(Entry::Missing) => false,
        Ok(Entry::Dir { entries, .. }) => !entries.is_empty(),
        _ => true,
    }
}

/// Whether a path is a directory, or Docker would create one. A missing `nginx.conf` is more likely
/// a mistake.
pub(super) fn is_dir(path: &str, report: &Report) -> bool {
    match inspect(&behind_link(path, report), report) {
        Ok(Entry::Missing) => {
            has_name_of_dir(path) || report.declared_data_dirs.iter().any(|dir| dir == path)
        }
        found => matches!(found, Ok(Entry::Dir { .. })),
    }
}

/// If `path` is a link to a directory, a path of that directory. Docker follows it, too.
pub(super) fn behind_link(path: &str, report: &Report) -> String {
    let inside = format!("{path}/.");
    let is_link = inspect(path, report) == Ok(Entry::Special)
        && matches!(inspect(&inside, report), Ok(Entry::Dir { .. }));
    if is_link { inside } else { path.to_owned() }
}

pub(super) fn has_name_of_dir(path: &str) -> bool {
    std::path::Path::new(path)
        .extension()
        .is_none_or(|end| end == "d")
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}

/// `source`, and then all that is below it.
fn collect(source: &str, report: &mut Report) -> Result<Vec<Found>, String> {
    let (mut all, mut open, mut total) = (Vec::new(), vec![String::new()], 0_u64);
    while let Some(below) = open.pop() {
        let path = format!("{source}{below}");
        let missing = || format!("{path} does not exist: create it");
        let (contents, access) = match inspect(&path, report)? {
            Entry::Missing if below.is_empty() && is_dir(&path, report) => {
                report.note_item(
                    "these paths do not exist, so tasks keep their copies, or get empty directories",
                    source,
                );
                (
                    None,
                    Access {
                        mode: 0o755,
                        ..Access::default()
                    },
                )
            }
            Entry::Missing => return Err(missing()),
            Entry::Special => {
                return Err(format!(
                    "{path} is a link or a special file: replace it by a copy"
                ));
            }
            Entry::File { bytes, access } => {
                total = total.saturating_add(bytes);
                if total > BYTES_MAX {
                    return Err(too_large(source));
                }
                (
                    Some(read(&resolve(&path, report), report)?.ok_or_else(missing)?),
                    access,
                )
            }
            Entry::Dir {
                mut entries,
                access,
                ..
            } => {
                entries.sort_unstable();
                open.extend(entries.iter().rev().map(|name| format!("{below}/{name}")));
                (None, access)
            }
        };
        all.push(Found {
            below,
            contents,
            access,
        });
        if all.len() > ENTRIES_MAX {
            return Err(too_large(source));
        }
    }
    Ok(all)
}

fn too_large(source: &str) -> String {
    format!(
        "{source} is too large to upload ({ENTRIES_MAX} files, {} MiB, and {} MiB compressed for each service): mount it without `:ro`, so that it seeds a volume; or put it on a worker, mount its absolute path, and add the constraint `node.hostname == WORKER`",
        BYTES_MAX >> 20,
        (LIST_LEN_MAX * FILE_BYTES_MAX) >> 20
    )
}

fn add_archive(
    all: &[Found],
    source: &str,
    target: &str,
    spec: &mut Spec,
    report: &mut Report,
) -> Result<(), String> {
    let bytes = pack(all).map_err(|error| format!("cannot pack {source}: {error}"))?;
    let chunks = bytes.chunks(FILE_BYTES_MAX);
    if spec.archive_parts().count() + chunks.len() > LIST_LEN_MAX {
        return Err(too_large(source));
    }
    let name = file_name(source);
    let parts = chunks
        .zip(1..)
        .map(|(part, number)| upload(&format!("part{number}-{name}"), part.to_vec(), report));
    spec.container.archives.push(Archive {
        target: target.to_owned(),
        parts: parts.collect::<Result<_, _>>()?,
        is_file: all[0].contents.is_some(),
    });
    Ok(())
}

/// The archive has no times, so the same files start no rollout.
fn pack(all: &[Found]) -> std::io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), flate2::Compression::default()));
    for Found {
        below,
        contents,
        access,
    } in all
    {
        let (kind, top) = match contents {
            Some(_) => (tar::EntryType::Regular, archive::FILE),
            None => (tar::EntryType::Directory, "."),
        };
        let bytes = contents.as_deref().unwrap_or_default();
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(kind);
        header.set_size(bytes.len() as u64);
        header.set_mode(access.mode);
        header.set_uid(access.uid.into());
        header.set_gid(access.gid.into());
        archive.append_data(&mut header, below.strip_prefix('/').unwrap_or(top), bytes)?;
    }
    archive.into_inner()?.finish()
}
