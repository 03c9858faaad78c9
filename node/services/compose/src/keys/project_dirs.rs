//! Decides which relative paths are data, and so become volumes. `local` uploads the others.

use super::volumes::{items, local_path};
use super::{Report, field, local};
use crate::project::{DataDir, Entry, MissingDir, is_placeholder};
use crate::yaml::{Key, Node};
use service::Spec;
use service::check::NAME_LEN_MAX;
use service::container::{is_target, normal_path};
use service::spec::Mount;
use service::volume_names::with_hash;
use std::collections::BTreeMap;

/// The top-level key that lists directories as data.
pub(super) const DATA_DIRS: &str = "x-data-dirs";
/// Files with these endings are written by their programs.
const DATA_FILES: [&str; 5] = [".db", ".sqlite", ".sqlite3", ".rdb", "acme.json"];

/// Finds the directories that are declared as data, or to which a service of any profile can write.
/// Those that only read them must get the same volume.
pub(super) fn find<'a>(
    root: &Node,
    services: impl Iterator<Item = &'a (Key, Node)>,
    report: &mut Report,
) {
    let declared = field(root, DATA_DIRS).map_or(&[][..], |node| report.list(DATA_DIRS, node));
    for node in declared {
        let dir = local::path(DATA_DIRS, node, report);
        report.declared_data_dirs.push(dir);
    }

    for (_, service) in services {
        for (item, line) in items(service, report) {
            let Some(path) = local_path(&item, line, report) else {
                continue;
            };
            let is_data = !item.read_only || report.declared_data_dirs.contains(&path);
            if is_data && report.stack.is_some() && local::is_dir(&path, report) {
                report.data_dirs.extend([path]);
            } else {
                report.config_paths.push(path);
            }
        }
    }

    // Another file may mount a directory, so one that is unused here is no error.
    for (node, dir) in declared.iter().zip(report.declared_data_dirs.clone()) {
        if !report.data_dirs.contains(&dir) {
            report.note(node.line, DATA_DIRS, &format!("no service mounts {dir}"));
        }
    }
}

/// Mounts a read-only copy of a file or directory that is no data.
pub(super) fn mount_copy(
    source: &str,
    target: &str,
    is_writable: bool,
    spec: &mut Spec,
    report: &mut Report,
) -> Result<(), String> {
    if is_writable && DATA_FILES.iter().any(|end| source.ends_with(end)) {
        return Err(format!(
            "tasks cannot write to a copy of {source}: move it into a directory and mount that, or add `:ro`"
        ));
    }
    if is_writable {
        let what = "tasks get read-only copies of these files (if one must be writable, mount its directory)";
        report.note_item(what, source);
    }

    let is_missing = match local::inspect(source, report)? {
        Entry::Dir { entries, .. } => {
            !entries.is_empty() && entries.iter().all(|name| is_placeholder(name))
        }
        found => found == Entry::Missing,
    };
    if let Some(stack) = report.stack.as_mut().filter(|_| is_missing) {
        stack.missing_dirs.push(MissingDir {
            service: spec.name.clone(),
            source: source.to_owned(),
            target: target.to_owned(),
        });
    }
    local::mount(source, target, spec, report)
}

/// Mounts the data directories that lie inside the read-only directories of `service`. A backup of
/// `./data:/data:ro` must see what the database writes to `./data/db`.
pub(super) fn mount_nested_data(
    path: &str,
    service: &Node,
    volumes: &BTreeMap<String, Mount>,
    spec: &mut Spec,
    report: &mut Report,
) {
    let all = items(service, report);
    let targets = Vec::from_iter(all.iter().map(|(item, _)| normal_path(&item.target)));
    for (item, line) in &all {
        let source = local_path(item, *line, report);
        let Some(source) = source.filter(|source| data_dir(source, report).is_none()) else {
            continue;
        };

        for dir in report.data_dirs.clone() {
            let Some(below) = dir.strip_prefix(&source).filter(|rest| is_target(rest)) else {
                continue;
            };
            let target = normal_path(&format!("{}{below}", item.target));
            let is_outermost = data_dir(&dir, report).as_ref() == Some(&dir);
            let is_taken =
                targets.contains(&target) || spec.volumes.iter().any(|it| it.target == target);
            if is_taken || !is_outermost {
                continue;
            }

            let mount = Mount {
                volume: data_volume(&dir, report),
                no_copy: true,
                target,
                read_only: true,
                ..Mount::default()
            };
            if let Err(why) = mount_data_dir(&dir, mount, volumes, spec, report) {
                report.error(*line, &format!("{path}.volumes"), &why);
            }
        }
    }
}

pub(super) fn mount_data_dir(
    source: &str,
    mount: Mount,
    volumes: &BTreeMap<String, Mount>,
    spec: &mut Spec,
    report: &mut Report,
) -> Result<(), String> {
    let volume = &mount.volume;
    // Of two directories, only the second one is refused.
    let mut earlier = report.data_dirs.iter().take_while(|dir| *dir != source);
    if earlier.any(|dir| data_volume(dir, report) == *volume)
        || volumes.values().any(|other| other.volume == *volume)
    {
        return Err(format!(
            "{source} cannot become the volume {volume}, because its name overlaps with another one: add `:ro`, or use a named volume"
        ));
    }

    let prefix = format!("{source}/");
    let separate_files = report.config_paths.iter();
    let separate_files =
        separate_files.filter_map(|path| path.strip_prefix(&prefix).map(str::to_owned));
    let dir = DataDir {
        source: source.to_owned(),
        path: local::resolve(&local::behind_link(source, report), report),
        separate_files: separate_files.collect(),
        is_declared: report.declared_data_dirs.iter().any(|dir| dir == source),
    };
    if let Some(stack) = &mut report.stack {
        stack.data_dirs.insert(volume.clone(), dir);
    }
    report.note_item("these directories are data: each seeds a volume once, and no apply changes that (for configuration, add `:ro`)", source);
    spec.volumes.push(mount);
    Ok(())
}

/// The outermost writable directory of the project that is or contains the directory `path`.
pub(super) fn data_dir(path: &str, report: &Report) -> Option<String> {
    let contains = |dir: &&String| {
        path.strip_prefix(*dir)
            .is_some_and(|rest| rest.is_empty() || is_target(rest))
    };
    let outer = report.data_dirs.iter().filter(contains).min()?;
    local::is_dir(path, report).then(|| outer.clone())
}

/// The volume that stands for a local directory: `STACK-dir-db-data` for `./db/data`.
pub(super) fn data_volume(source: &str, report: &Report) -> String {
    let words = source.split(|c: char| !c.is_ascii_alphanumeric());
    let words = Vec::from_iter(
        ["dir"]
            .into_iter()
            .chain(words)
            .filter(|word| !word.is_empty()),
    );
    let name = report.full_name(&words.join("-"));
    if name.len() <= NAME_LEN_MAX {
        name
    } else {
        with_hash(&name, "", NAME_LEN_MAX)
    }
}
