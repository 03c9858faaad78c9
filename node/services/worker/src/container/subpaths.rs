//! Mounts of a directory inside a volume.
//!
//! Another container of the volume can replace that directory by a link to `/` at any time, so the
//! runtime must never get its path. A shell enters the directory, checks where it has arrived, and
//! mounts its working directory in the bundle. As with an overlay, only the runtime sees it.

use super::files::{disk_error, make_dir};
use super::tree::{Missing, Tree};
use crate::files::volumes::{self, FILES};
use crate::task::types::ExecutorError;
use std::io;
use std::path::{Path, PathBuf};
use worker_protocol::assignment::Assignment;

/// Mounts the directory `$2` of the volume `$1` at `$3` in the bundle `$0`, and becomes the program
/// in its other arguments.
const MOUNT: &str = r#"(cd -P "$1" && top=$(readlink /proc/self/cwd) && cd -P "./$2" &&
case $(readlink /proc/self/cwd)/ in
    "$top"/*) exec mount -n --no-canonicalize --bind . "$0/$3" ;;
    *) echo "the subpath $2 is a link that leads out of its volume" >&2; exit 1 ;;
esac) 2>"$0/runtime.log" && shift 3 && exec "$@""#;

/// The source of a task's mount number `index`, relative to the bundle.
pub(super) fn source(index: usize) -> PathBuf {
    format!("subpaths/{index}").into()
}

/// The command line that runs `argv` where the subpaths of a task are mounted. Creates missing ones
/// for `owner`. `dir` is the worker's directory.
pub(super) fn mounted(
    dir: &Path,
    bundle: &Path,
    assignment: &Assignment,
    owner: Option<(u32, u32)>,
    argv: Vec<String>,
) -> Result<Vec<String>, ExecutorError> {
    let (mut front, text) = (Vec::new(), |path: &Path| path.display().to_string());
    for (index, (_, volume)) in volumes::paths(dir, assignment)?.into_iter().enumerate() {
        let Some(subpath) = &assignment.spec.volumes[index].subpath else {
            continue;
        };
        let files = volume.join(FILES);
        create(&files, Path::new(subpath), owner)
            .map_err(|error| disk_error("mount the directory", &files.join(subpath), &error))?;
        make_dir(&bundle.join(source(index)))?;
        if front.is_empty() {
            front.extend(super::overlay::UNSHARE.map(str::to_owned));
        }
        front.extend(["/bin/sh", "-c", MOUNT].map(str::to_owned));
        front.extend([bundle, &files, Path::new(subpath), &source(index)].map(text));
    }
    Ok([front, argv].concat())
}

fn create(files: &Path, subpath: &Path, owner: Option<(u32, u32)>) -> io::Result<()> {
    let tree = Tree::open(files)?;
    if tree.dir(subpath, Missing::Skip)?.is_none()
        && let Some(made) = tree.dir(subpath, Missing::Create)?
        && let Some((made, (uid, gid))) = made.open_dir(".".as_ref())?.zip(owner)
    {
        std::os::unix::fs::fchown(made, Some(uid), Some(gid))?;
    }
    Ok(())
}
