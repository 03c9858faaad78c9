//! Files beside the Compose file. Workers do not have them, so they are uploaded as secrets.

use super::Report;
use crate::project::{Entry, FILE_BYTES_MAX, STACK_NAME_LEN_MAX, Upload};
use service::Spec;
use service::check::LIST_LEN_MAX;
use service::spec::SecretMount;

/// Maximum number of files and directories that are visited for one mount.
const ENTRIES_MAX: usize = 4 * LIST_LEN_MAX;
/// Maximum length of the name of a stack and the label of an upload together.
const NAME_AND_LABEL_LEN_MAX: usize = STACK_NAME_LEN_MAX + 8;

/// The path of a file that the Compose file names.
pub(super) fn resolve(path: &str, report: &Report) -> String {
    if let (Some(rest), Some(home)) = (
        path.strip_prefix("~/"),
        report.project.variables.get("HOME"),
    ) {
        return format!("{home}/{rest}");
    }
    let dir = report.file.rsplit_once('/').map_or(".", |(dir, _)| dir);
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
            "{name} has {bytes} bytes, but an upload must have 1 to {FILE_BYTES_MAX}"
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

/// Mounts a read-only copy of a file or directory. Returns the empty files, which are left out.
pub(super) fn mount(
    source: &str,
    target: &str,
    spec: &mut Spec,
    report: &mut Report,
) -> Result<Vec<String>, String> {
    let (mut files, mut empty, mut visited) = (Vec::new(), Vec::new(), 0);
    let mut open = vec![String::new()];
    while let Some(below) = open.pop() {
        let path = format!("{source}{below}");
        match inspect(&path, report)? {
            Entry::Missing => return Err(format!("{path} does not exist")),
            Entry::Special => return Err(format!("{path} is a link or a special file")),
            Entry::File { bytes: 0, .. } => empty.push(path),
            Entry::File { is_executable, .. } => {
                let name = path.rsplit('/').next().unwrap_or_default();
                files.push(SecretMount {
                    secret: upload(name, contents(&path, report)?, report)?,
                    target: format!("{target}{below}"),
                    mode: if is_executable { 0o555 } else { 0o444 },
                });
            }
            Entry::Dir { mut entries, .. } => {
                entries.sort_unstable();
                open.extend(entries.iter().rev().map(|name| format!("{below}/{name}")));
            }
        }
        visited += 1;
        if visited > ENTRIES_MAX || spec.secrets.len() + files.len() > LIST_LEN_MAX {
            return Err(format!(
                "{source} has too many files: a service may have {LIST_LEN_MAX}"
            ));
        }
    }
    let first = files.first().ok_or_else(|| format!("{source} is empty"))?;
    if first.target != target {
        spec.container.secret_dirs.push(target.to_owned());
    }
    spec.secrets.append(&mut files);
    Ok(empty)
}
