//! Size limits. A directory with a limit is an ext4 file system in a sparse file beside it.
//!
//! Unlike quotas, this works on any disk, and the task sees its limit in `df`. It needs root, loop
//! devices, e2fsprogs and util-linux.

#![expect(clippy::disallowed_methods, reason = "runs on an I/O thread")]

use crate::files::volumes::{FILES, RECORDS};
use crate::process::PATH;
use rt::processes::Command;
use rt::{IoThread, Processes};
use std::path::{Path, PathBuf};
use std::{fs, io};

const SUFFIX: &str = ".img";
/// Begins each script for the directory `$0`. Tasks that share a volume start at the same time.
const LOCK: &str = r#"set -e; exec 9<"${0%/*}"; flock 9; exec 2>"$0.log""#;
/// Creates a file system of `$1` bytes. It gets its name only if it can be mounted.
const CREATE: &str = r#"if [ ! -e "$0.img" ]; then
    trap 'rm -f "$0.new"' EXIT; rm -f "$0.new"; mkdir -p "$0"
    (umask 077; truncate -s "$1" "$0.new")
    mkfs.ext4 -q -F -m 0 -b 4096 -i 8192 "$0.new"
    unshare --mount mount -n -t ext4 -o loop,ro "$0.new" "$0"
    mv "$0.new" "$0.img"; sync "${0%/*}"
fi"#;
const MOUNT: &str = r#"mkdir -p "$0"
mountpoint -q "$0" || mount -t ext4 -o loop,discard "$0.img" "$0""#;
const UNMOUNT: &str = r#"! mountpoint -q "$0" || umount -l "$0""#;

#[derive(Clone)]
pub(crate) struct SizeLimits {
    pub(crate) processes: Processes,
    pub(crate) io_thread: IoThread,
    /// The worker's directory.
    pub(crate) dir: PathBuf,
    /// `Knobs::disk_low_bytes`.
    pub(crate) low_bytes: u64,
}

/// The file with the file system of `dir`.
pub(crate) fn image(dir: &Path) -> PathBuf {
    with_suffix(dir, SUFFIX)
}

impl SizeLimits {
    /// Mounts the copy `name` of a volume if it has a limit. A new one gets the limit `bytes`.
    pub(crate) async fn mount_volume(&self, name: &str, bytes: u64) -> io::Result<()> {
        let volume = self.dir.join("volumes").join(name);
        let (dir, record) = (volume.clone(), self.dir.join(RECORDS).join(name));
        let looking = self.on_disk(move || {
            if dir.join(FILES).try_exists()? {
                return Ok(false);
            }
            let is_new = bytes > 0 && !record.try_exists()?;
            if is_new {
                fs::create_dir_all(&dir)?;
            }
            Ok(is_new || image(&dir).try_exists()?)
        });
        if looking.await? {
            self.create(&volume, bytes).await?;
            self.run(MOUNT, &volume, 0).await?;
        }
        Ok(())
    }

    pub(crate) async fn unmount_volume(&self, name: &str) -> io::Result<()> {
        let volume = self.dir.join("volumes").join(name);
        let image = image(&volume);
        if self.on_disk(move || image.try_exists()).await? {
            self.run(UNMOUNT, &volume, 0).await?;
        }
        Ok(())
    }

    /// For a worker whose tasks have ended: its directory may be deleted next.
    pub(crate) async fn unmount_volumes(&self) -> io::Result<()> {
        let dir = self.dir.join("volumes");
        let listing = self.on_disk(move || {
            let entries = fs::read_dir(dir).into_iter().flatten().flatten();
            Ok(Vec::from_iter(entries.map(|entry| entry.file_name())))
        });
        for name in listing.await? {
            if let Some(name) = name.to_str().and_then(|name| name.strip_suffix(SUFFIX)) {
                self.unmount_volume(name).await?;
            }
        }
        Ok(())
    }

    /// Creates the file system of `dir`, unless it exists.
    pub(crate) async fn create(&self, dir: &Path, bytes: u64) -> io::Result<()> {
        self.run(CREATE, dir, bytes).await.map_err(|error| {
let message = format!("this worker cannot enforce a size limit, which needs root, loop devices and mkfs.ext4: {error}");
io::Error::new(io::ErrorKind::Unsupported, message)
})
    }

    async fn run(&self, script: &str, dir: &Path, bytes: u64) -> io::Result<()> {
        let (script, bytes) = (format!("{LOCK}\n{script}"), bytes.to_string());
        let command = Command {
            argv: ["/bin/sh", "-c", &script, &dir.to_string_lossy(), &bytes]
                .map(str::to_owned)
                .into(),
            env: [("PATH".to_owned(), PATH.to_owned())].into(),
            ..Command::default()
        };
        let process = self.processes.start(command).await?;
        let (ended, log) = (self.processes.wait(process).await, with_suffix(dir, ".log"));
        self.on_disk(move || {
            let output = fs::read_to_string(&log).unwrap_or_default();
            fs::remove_file(log).ok(); // The next script may have removed it.
            match ended.code {
                Some(0) => Ok(()),
                _ => Err(io::Error::other(
                    output.lines().next().unwrap_or("a helper command failed"),
                )),
            }
        })
        .await
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        self.io_thread.run(work).await.map_err(io::Error::other)?
    }
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}
