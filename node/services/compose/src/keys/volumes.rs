//! `volumes`: named volumes, paths of the worker, files beside the Compose file, and tmpfs.

use super::{Report, dashed, field, local};
use crate::project::Entry;
use crate::yaml::{Node, Value};
use service::Spec;
use service::container::{Bind, Tmpfs, is_below, normal_path};
use service::spec::Mount;
use service::units::bytes;
use std::collections::BTreeMap;
use std::path::Path;

/// Files that keep an empty directory in Git.
const PLACEHOLDERS: [&str; 3] = [".gitignore", ".gitkeep", ".keep"];

/// One entry of a service's `volumes`.
#[derive(Default)]
struct Item {
    /// `volume`, `bind` or `tmpfs`.
    kind: String,
    source: String,
    target: String,
    read_only: bool,
    size_bytes: u64,
}

/// The volumes of the file, as mounts without a target.
pub(super) fn top_level(root: &Node, report: &mut Report) -> BTreeMap<String, Mount> {
    let mut found = BTreeMap::new();
    let volumes = field(root, "volumes").map_or(&[][..], |node| report.map("volumes", node));
    report.check_distinct("volumes", volumes);
    for (volume, node) in volumes {
        let path = format!("volumes.{}", volume.name);
        let (mut name, mut is_external, mut mount) = (None, false, Mount::default());
        for (key, node, path) in report.fields(&path, node) {
            match key.name.as_str() {
                "name" => name = Some(report.text(&path, node)),
                "external" => is_external = report.switch(&path, node),
                "x-per-replica" => mount.per_replica = report.switch(&path, node),
                "driver" if node.text() == Some("local") => {}
                "labels" => report.note(key.line, &path, "ignored: volumes have no labels"),
                other if other.starts_with("x-") => {}
                _ => {
                    let why = "a volume is always a directory on its worker";
                    report.unsupported(key.line, &path, why);
                }
            }
        }
        mount.volume = match name {
            Some(name) => dashed(&name),
            None if is_external => dashed(&volume.name),
            None => report.full_name(&volume.name),
        };
        if let Some(stack) = report.stack.as_mut().filter(|_| is_external) {
            stack.external_volumes.push(mount.volume.clone());
        }
        found.insert(volume.name.clone(), mount);
    }
    found
}

/// Adds one entry of a service's `volumes` to `spec`.
pub(super) fn mount(
    path: &str,
    node: &Node,
    volumes: &BTreeMap<String, Mount>,
    spec: &mut Spec,
    report: &mut Report,
) {
    let Item {
        kind,
        source,
        target,
        read_only,
        size_bytes,
    } = match node.value {
        Value::Map(_) => long(path, node, report),
        _ => short(path, node, report),
    };
    let (line, target) = (node.line, normal_path(&target));
    match kind.as_str() {
        _ if !target.starts_with('/') => {
            report.error(line, path, "the target must be an absolute path")
        }
        "tmpfs" if read_only || !source.is_empty() => {
            report.error(line, path, "a tmpfs has neither `source` nor `read_only`")
        }
        "tmpfs" => spec.container.tmpfs.push(Tmpfs { target, size_bytes }),
        _ if source.is_empty() => report.unsupported(
            line,
            path,
            "anonymous volumes do not exist here: write NAME:TARGET",
        ),
        "bind" if source.ends_with("/docker.sock") => report.unsupported(
            line,
            path,
            "tasks do not run in Docker, so its socket shows none of them",
        ),
        "bind" if source.starts_with('/') => {
            let why = format!("{source} must exist on each worker that may run the service");
            report.note(line, path, &why);
            let source = normal_path(&source);
            spec.container.binds.push(Bind {
                source,
                target,
                read_only,
            });
        }
        "bind" if !read_only && is_for_data(&source, report) => {
            match data_volume(&source, volumes, report) {
                Ok(volume) => {
                    let why =
                        format!("{source} has no files: tasks get the volume {volume} instead");
                    report.note(line, path, &why);
                    spec.volumes.push(Mount {
                        volume,
                        target,
                        ..Mount::default()
                    });
                }
                Err(why) => report.error(line, path, &why),
            }
        }
        "bind" => match local::mount(&source, &target, spec, report) {
            Ok(empty) => {
                report.note(
                    line,
                    path,
                    &format!("tasks get a read-only copy of {source}"),
                );
                for file in empty {
                    report.note(line, path, &format!("{file} is empty, and left out"));
                }
            }
            Err(why) => {
                let why = format!(
                    "{why}; tasks get only small read-only copies of local files: for data, use a named volume"
                );
                report.unsupported(line, path, &why);
            }
        },
        "volume" => match volumes.get(&source) {
            Some(volume) => spec.volumes.push(Mount {
                target,
                read_only,
                ..volume.clone()
            }),
            None => {
                let why =
                    format!("volume {source} is not defined: add it to the top-level `volumes`");
                report.error(line, path, &why);
            }
        },
        other => {
            let why = format!("mounts of type {other} do not exist here: use a volume");
            report.unsupported(line, path, &why);
        }
    }
}

/// Whether a local path is a place for data: a directory that is empty, or that Docker would
/// create. A missing `nginx.conf` is more likely a mistake.
fn is_for_data(source: &str, report: &Report) -> bool {
    report.stack.is_some()
        && match local::inspect(source, report) {
            Ok(Entry::Missing) => Path::new(source).extension().is_none(),
            Ok(Entry::Dir { entries, .. }) => {
                entries.iter().all(|name| PLACEHOLDERS.contains(&&**name))
            }
            _ => false,
        }
}

/// The volume that stands for a local directory: `STACK-dir-db-data` for `./db/data`.
fn data_volume(
    source: &str,
    volumes: &BTreeMap<String, Mount>,
    report: &mut Report,
) -> Result<String, String> {
    let words = source.split(|c: char| !c.is_ascii_alphanumeric());
    let words = Vec::from_iter(words.filter(|word| !word.is_empty()));
    let volume = report.full_name(&format!("dir-{}", words.join("-")));
    let dir = normal_path(&format!("/{source}"));
    let overlaps = |(name, other): (&String, &String)| {
        (*name == volume) != (*other == dir) || is_below(&dir, other) || is_below(other, &dir)
    };
    if report.data_dirs.iter().any(overlaps) || volumes.values().any(|mount| mount.volume == volume)
    {
        return Err(format!(
            "{source} cannot become the volume {volume}, because its name or path overlaps with another one: use a named volume"
        ));
    }
    report.data_dirs.insert(volume.clone(), dir);
    Ok(volume)
}

/// `SOURCE:TARGET:OPTIONS`.
fn short(path: &str, node: &Node, report: &mut Report) -> Item {
    let text = report.text(path, node);
    let (source, rest) = text.split_once(':').unwrap_or(("", &text));
    let (target, options) = rest.split_once(':').unwrap_or((rest, "rw"));
    let kind = if source.starts_with(['/', '.', '~']) {
        "bind"
    } else {
        "volume"
    };
    let mut item = Item {
        kind: kind.to_owned(),
        source: source.to_owned(),
        target: target.to_owned(),
        ..Item::default()
    };
    for option in options.split(',') {
        match option {
            "ro" => item.read_only = true,
            // The last three have no effect in Docker on Linux either.
            "rw" | "cached" | "delegated" | "consistent" => {}
            "z" | "Z" => report.note(
                node.line,
                path,
                "z is ignored: containers have no SELinux labels",
            ),
            _ => report.unsupported(
                node.line,
                path,
                &format!("the option {option}: use ro or rw"),
            ),
        }
    }
    item
}

fn long(path: &str, node: &Node, report: &mut Report) -> Item {
    let kind = field(node, "type").map_or("volume".to_owned(), |node| report.text(path, node));
    let mut item = Item {
        kind,
        ..Item::default()
    };
    for (key, node, path) in report.fields(path, node) {
        match key.name.as_str() {
            "type" => {}
            "source" => item.source = report.text(&path, node),
            "target" => item.target = report.text(&path, node),
            "read_only" => item.read_only = report.switch(&path, node),
            "tmpfs" if item.kind == "tmpfs" => {
                for (key, node) in report.map(&path, node) {
                    match key.name.as_str() {
                        "size" => item.size_bytes = report.parsed(&path, node, bytes).unwrap_or(0),
                        _ => report.unsupported(key.line, &path, "only `size` can be set"),
                    }
                }
            }
            "volume" | "consistency" | "bind" | "tmpfs" | "image" => {
                report.unsupported(key.line, &path, "the only option is `read_only`");
            }
            name if name.starts_with("x-") => {}
            _ => report.unknown(key, &path),
        }
    }
    item
}
