//! Root file systems as overlay mounts: tasks share the layers of images, and store only changes.
//!
//! ```text
//! bundle/l0, ...  symbolic links to the layers in the cache, the top one first, which keep them
//!                 there; the names are short because mount options are limited
//! bundle/lower    version 0.1's link to a whole image; it now dangles, so that 0.1 creates the
//!                 bundle again after a downgrade
//! bundle/exited   exists while no container runs: the links then keep nothing
//! bundle/upper    what the task's containers have changed
//! bundle/work     for the kernel
//! bundle/limited  with a size limit: the file system that has `upper` and `work` instead
//! bundle/rootfs   the mount point; empty for everybody but the runtime
//! ```
//!
//! Each runtime gets a mount namespace of its own, and the mount exists only there. So the kernel
//! removes it when the runtime and its container have ended, however they end. The worker never
//! unmounts, and cannot delete files through a mount.
//!
//! This needs root, the programs `unshare` and `mount`, and a data directory on a file system that
//! can be an upper layer. Otherwise each task gets a copy of its image.
#![expect(
    clippy::disallowed_methods,
    reason = "files below the worker's directory; runs on an I/O thread"
)]

use super::ContainerExecutor;
use super::files::container_pid;
use super::store::ROOTFS;
use crate::process::{on_io_thread, permanent_error, remove_dir};
use crate::task::types::ExecutorError;
use base::types::TaskId;
use rustix::fs::{Mode, OFlags};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// As a slave, the namespace does not keep file systems that the machine unmounts.
pub(super) const UNSHARE: [&str; 4] = ["unshare", "--mount", "--propagation", "slave"];
const LOWER: &str = "lower";
const EXITED: &str = "exited";
/// The kernel's limit.
pub(super) const LOWERS_MAX: usize = 500;
const LIMITED: &str = "limited";
const UPPER: &str = "upper";
/// Mounts the overlay of the bundle `$0`, and becomes the program in its arguments. Relative paths
/// need no escaping in the options. Without an index, the mount of the previous attempt may still
/// be ending. The newer mount API of the kernel would limit the list of layers to 255 bytes.
///
/// With a size limit, the writable files in `/etc` must not be on the worker's disk either. They
/// get a small tmpfs, because the limited file system may be full when they are written.
const MOUNT: &str = r#"(cd "$0" && top=. && if [ -e limited.img ]; then
    top=limited && mount -n -t ext4 -o loop,discard limited.img limited &&
    { [ -d limited/work ] || cp -a upper work limited; } &&
    mkdir -p etc && mount -n -t tmpfs -o size=4m tmpfs etc &&
    for file in hosts hostname resolv.conf; do
        [ ! -e $file ] || { cp -p $file etc && mount -n --bind etc/$file $file; } || exit
    done
fi && lowers=l0 && n=1 && { [ -L l0 ] || lowers=lower; } &&
while [ -L l$n ]; do lowers=$lowers:l$n; n=$((n + 1)); done &&
export LIBMOUNT_FORCE_MOUNT2=always && exec mount -n -t overlay overlay \
    -o lowerdir=$lowers,upperdir=$top/upper,workdir=$top/work,index=off rootfs
) 2>"$0/runtime.log" && exec "$@""#;

impl ContainerExecutor {
    /// Limits the files of a task's containers to `bytes`, unless that is zero.
    pub(super) async fn limit_storage(
        &self,
        task: TaskId,
        bytes: u64,
    ) -> Result<(), ExecutorError> {
        if bytes == 0 {
            return Ok(());
        }
        let bundle = self.bundle(task);
        let dir = bundle.join(LIMITED);
        if !on_io_thread(&self.io_thread, move || Ok(is_overlay(&bundle))).await? {
            return Err(permanent_error(
                "this worker cannot enforce the size limit of a container, which needs root, \
                 overlay mounts, and an image that is not `rootfs:`",
            ));
        }
        let created = self.process.size_limits().create(&dir, bytes).await;
        created.map_err(|error| permanent_error(error.to_string()))
    }

    /// Whether new tasks get overlay mounts.
    pub(super) async fn has_overlays(&self) -> bool {
        let check = || async {
            let tried = self.try_overlay().await;
            match &tried {
                Ok(()) => tracing::info!("containers share their images through overlay mounts"),
                Err(reason) => tracing::warn!(
                    reason,
                    "no overlay mounts: each container gets a copy of its image"
                ),
            }
            tried.is_ok()
        };
        *self.has_overlays.get_or_init(check).await
    }

    /// Awaits `end`, the end of a task's runtime, without waiting for the unmount of its overlay.
    ///
    /// The last user of an overlay syncs the whole file system below it, which takes seconds on a
    /// busy disk. If that were the runtime, calls would go to a dead container meanwhile. So the
    /// worker keeps the container's root open, and closes it on a thread of its own.
    pub(super) async fn before_unmount<T>(&self, task: TaskId, end: impl Future<Output = T>) -> T {
        let bundle = self.bundle(task);
        let root = self.io_thread.run(move || open_root(&bundle)).await;
        let ended = end.await;
        if let Ok(Some(root)) = root {
            let io_thread = self.store.io_threads.open("unmount");
            self.tasks.spawn(async move {
                io_thread.run(move || drop(root)).await.unwrap_or(());
            });
        }
        ended
    }

    async fn try_overlay(&self) -> Result<(), String> {
        if !self.runtime.is_root() {
            return Err("the worker does not run as root".to_owned());
        }
        let bundle = self.dir.join("overlay-check");
        let dir = bundle.clone();
        let created = self.io_thread.run(move || {
            remove_dir(&dir);
            fs::create_dir_all(dir.join("image"))?;
            create(&dir, &[dir.join("image")])
        });
        let created = created.await.map_err(|closed| closed.to_string())?;
        // The kernel mounts read-only if it cannot use the work directory.
        let file = bundle.join(ROOTFS).join("file").display().to_string();
        let write = mounted(&bundle, vec!["touch".to_owned(), file]);
        let works = created.is_ok() && self.run_plain(write).await;
        let output = self.io_thread.run(move || {
            let output = fs::read_to_string(bundle.join("runtime.log"));
            remove_dir(&bundle);
            output.unwrap_or_default()
        });
        let output = output.await.unwrap_or_default();
        match (created, output.lines().next()) {
            _ if works => Ok(()),
            (Err(error), _) => Err(format!("cannot create their directories: {error}")),
            (Ok(()), Some(line)) => Err(line.to_owned()),
            (Ok(()), None) => Err("`unshare --mount` failed, or the mount is read-only".to_owned()),
        }
    }
}

/// The root directory of a bundle's container, if that runs and has an overlay.
fn open_root(bundle: &Path) -> Option<OwnedFd> {
    if !is_overlay(bundle) {
        return None;
    }
    let pid = container_pid(bundle)?;
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    rustix::fs::open(format!("/proc/{pid}/root"), flags, Mode::empty()).ok()
}

/// Creates the directories of an overlay on `layers`, the top one first.
pub(super) fn create(bundle: &Path, layers: &[PathBuf]) -> io::Result<()> {
    for name in [UPPER, "work", ROOTFS] {
        fs::create_dir(bundle.join(name))?;
    }
    // The container's `/` has the owner and the mode of the upper layer.
    let (upper, root) = (bundle.join(UPPER), fs::metadata(&layers[0])?);
    chown(&upper, Some(root.uid()), Some(root.gid()))?;
    fs::set_permissions(&upper, root.permissions())?;
    for (number, layer) in layers.iter().enumerate() {
        symlink(layer, bundle.join(format!("l{number}")))?;
    }
    symlink("none", bundle.join(LOWER))
}

/// All names that the links to a bundle's layers can have.
fn links(bundle: &Path) -> impl Iterator<Item = PathBuf> {
    let below = (1..LOWERS_MAX).map(move |number| bundle.join(format!("l{number}")));
    let is_old = fs::symlink_metadata(bundle.join("l0")).is_err_and(|error| is_missing(&error));
    std::iter::once(bundle.join(if is_old { LOWER } else { "l0" })).chain(below)
}

pub(super) fn is_overlay(bundle: &Path) -> bool {
    bundle.join(LOWER).is_symlink()
}

/// The command line that runs `argv` where the overlay of `bundle` is mounted.
pub(super) fn mounted(bundle: &Path, argv: Vec<String>) -> Vec<String> {
    let bundle = bundle.display().to_string();
    let front = UNSHARE.into_iter().chain(["/bin/sh", "-c", MOUNT, &bundle]);
    front.map(str::to_owned).chain(argv).collect()
}

/// Notes that the bundle's container has ended. A finished task stays for its logs, and must not
/// keep an old image on the disk.
pub(super) fn release_layers(bundle: &Path) {
    // If this fails, the layers stay as long as the task.
    drop(fs::write(bundle.join(EXITED), ""));
}

/// Undoes [`release_layers`]. Returns false if a layer was deleted meanwhile.
pub(super) fn claim_layers(bundle: &Path) -> io::Result<bool> {
    match fs::remove_file(bundle.join(EXITED)) {
        Err(error) if is_missing(&error) => {}
        removed => removed?,
    }
    let mut own = links(bundle).take_while(|link| link.is_symlink());
    Ok(!own.any(|link| matches!(link.try_exists(), Ok(false))))
}

/// The layers of each bundle below `tasks`, the top one first, relative to the cache.
pub(super) fn layers_in_use(tasks: &Path) -> io::Result<Vec<Vec<PathBuf>>> {
    let mut all = Vec::new();
    let listed = match fs::read_dir(tasks) {
        Err(error) if is_missing(&error) => return Ok(all),
        listed => listed?,
    };
    for task in listed {
        let (bundle, mut layers) = (task?.path().join("bundle"), Vec::new());
        if bundle.join(EXITED).exists() {
            continue;
        }
        for link in links(&bundle) {
            let root = match fs::read_link(link) {
                Err(error) if is_missing(&error) => break,
                root => root?,
            };
            // An earlier worker may have had another path to the same directory.
            if let [.., part, name, _] = Vec::from_iter(root.iter())[..] {
                layers.push(Path::new(part).join(name));
            }
        }
        all.push(layers);
    }
    Ok(all)
}

fn is_missing(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
    )
}
