//! Loop devices and ext4, through util-linux and e2fsprogs.
//!
//! Any of this can block for as long as a volume has no quorum, so child processes do it.

use rt::real::TaskFence;
use std::fs::File;
use std::io;
use std::path::Path;
use std::process::Stdio;
use tokio::process::Command;

const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Each with its Debian package.
const PROGRAMS: [(&str, &str); 8] = [
    ("e2fsck", "e2fsprogs"),
    ("mkfs.ext4", "e2fsprogs"),
    ("resize2fs", "e2fsprogs"),
    ("losetup", "mount"),
    ("mount", "mount"),
    ("umount", "mount"),
    ("findmnt", "util-linux"),
    ("blockdev", "util-linux"),
];

/// Gives the image `$2` a loop device. Detaching it while it is open makes the kernel release it
/// with its last user. Its cache mode can be left from an earlier user, and would drop flushes.
/// Linux 6.1 does not ask for the size of the image by itself. A read takes longer than on a local
/// disk, so a sequential reader needs more of them in flight.
const ATTACH: &str = r#"stat --cached=never -c %s "$2"
loop=$(losetup --find --show --direct-io=on --sector-size 4096 "$2")
exec 8<"$loop"; losetup --detach "$loop"
cache=/sys/block/${loop##*/}/queue/write_cache
if grep -qs through "$cache"; then echo write back >"$cache"; fi
blockdev --setra 2048 "$loop""#;
/// The volume is all zeros, so inode tables and journal need no writes. The features are listed
/// because this machine's defaults may be too new for the kernel of the next writer. A small
/// journal bounds the time of a failover. It has as many inodes as a local volume of its size.
const FORMAT: &str = r#"journal=; [ "$(stat -c %s "$2")" -lt 4000000000 ] || journal=-Jsize=64
features=none,has_journal,ext_attr,resize_inode,dir_index,filetype,extent,64bit,flex_bg
features=$features,sparse_super,large_file,huge_file,dir_nlink,extra_isize,metadata_csum
mkfs.ext4 -q -F -m 0 -b 4096 -i 8192 -I 256 $journal -O $features \
    -E nodiscard,lazy_itable_init=1,lazy_journal_init=1 "$loop""#;
/// The kernel counts the block groups before it replays the journal. After a power cut during
/// growth it would miss some, and crash at the next resize. So e2fsck replays the journal if the
/// block count in the superblock can still change. It repairs nothing.
const RECOVER: &str = r#"blocks=$(od -An -tu4 -j1028 -N4 "$loop")
if [ $((blocks * 4096)) -ne "$(stat -c %s "$2")" ]; then
    e2fsck -p -E journal_only "$loop" >&2 || [ $? -eq 1 ]
fi"#;
/// As at a boot, makes the safe repairs if the kernel has recorded an error in the superblock. If
/// others remain, the intact files must still be readable, and the replicas report the error.
const REPAIR: &str = r#"state=$(od -An -tu2 -j1082 -N2 "$loop")
[ $((state & 2)) -eq 0 ] || e2fsck -p "$loop" >&2 || true"#;
/// Makes all repairs. One can uncover further errors, so it ends only with a run that finds none.
const CHECK: &str = r#"for run in 1 2 3; do
    status=0; e2fsck -f -y "$loop" 2>&1 || status=$?
    [ $status -eq 1 ] || break
done
if [ $status -ne 0 ]; then
    echo "e2fsck cannot repair the file system (exit code $status)" >&2; exit 1
fi"#;
/// Tasks and exports see only the directory `_data`, so files without a name go there.
const SHOW_LOST_FILES: &str = r#"if [ -n "$(ls -A "$1/lost+found")" ]; then
    mkdir -p "$1/_data"
    target=$(mktemp -d "$1/_data/lost+found.XXXX")
    chown --reference="$1/_data" "$target"
    find "$1/lost+found" -mindepth 1 -maxdepth 1 -exec mv -t "$target" {} +
    echo "Files that have lost their names are in ${target##*/}."
fi
umount -n "$1"
sync "$loop""#;
const MOUNT: &str = r#"mkdir -p "$1"
mount -n -w -t ext4 -o nodev,discard,noinit_itable,errors=remount-ro "$loop" "$1"
sync "$loop""#;
/// Online only: unlike the kernel, an offline `resize2fs` does not survive a power cut. The working
/// directory keeps the loop device ours. `stat` updates the kernel's size of the image, unless a
/// write completes meanwhile.
const GROW: &str = r#"cd "$1"; loop=$(findmnt --noheadings --output SOURCE --mountpoint "$1")
until [ "$(stat --cached=never -c %s "$2")" = "$(stat --cached=always -c %s "$2")" ]; do
    sleep 0.1
done
losetup --set-capacity "$loop"; resize2fs "$loop""#;
/// Removing a mount point also detaches its copies in other mount namespaces, and leaves no empty
/// directory that could be mistaken for the volume.
const UNMOUNT: &str = r#"path=$(realpath -m "${1%/*}")/${1##*/}
while umount -n --lazy --no-canonicalize "$path" 2>/dev/null; do :; done
rm -df "$path""#;

/// Why this machine cannot mount replicated volumes, with the remedy.
pub fn missing_prerequisite() -> Option<String> {
    if !rustix::process::geteuid().is_root() {
        return Some("the worker does not run as root".to_owned());
    }
    for (path, module) in [("/dev/fuse", "fuse"), ("/dev/loop-control", "loop")] {
        if let Err(error) = File::options().read(true).write(true).open(path) {
            return Some(format!(
                "cannot open {path} ({error}): run `modprobe {module}`, and restart the worker"
            ));
        }
    }
    for (program, package) in PROGRAMS {
        if !PATH
            .split(':')
            .any(|dir| Path::new(dir).join(program).exists())
        {
            return Some(format!(
                "{program} is missing: install {package}, and restart the worker"
            ));
        }
    }
    let error = TaskFence::new().err()?;
    Some(format!(
        "tasks cannot be frozen ({error}): the worker needs writable cgroups"
    ))
}

/// Mounts a temporary copy of a volume at `dir`. It is writable, to replay the journal.
pub async fn mount_image(image: &Path, dir: &Path) -> io::Result<()> {
    let script = r#"mkdir -p "$1"
mount -n -t ext4 -o loop,nodev,nosuid,noexec,noatime,noinit_itable "$2" "$1""#;
    run(&["loop=$2", RECOVER, script].join("\n"), &[dir, image]).await
}

/// The same for an image that FUSE serves. Even this mount writes, to replay the journal.
pub(crate) async fn mount_read_only(image: &Path, dir: &Path) -> io::Result<()> {
    let script = r#"mkdir -p "$1"
mount -n -t ext4 -o ro,nodev,nosuid,noexec "$loop" "$1""#;
    run(&[ATTACH, RECOVER, script].join("\n"), &[dir, image]).await
}

/// Detaches whatever is mounted at `path`, and removes the mount point.
pub(crate) async fn unmount(path: &Path) -> io::Result<()> {
    // After a reboot nothing is mounted. Otherwise these fail, without touching the mount.
    match std::fs::remove_dir(path).or_else(|_| std::fs::remove_file(path)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => run(UNMOUNT, &[path]).await,
        _ => Ok(()),
    }
}

/// Destroys the contents of `image`.
pub(crate) async fn format_and_mount(image: &Path, dir: &Path) -> io::Result<()> {
    run(&[ATTACH, FORMAT, MOUNT].join("\n"), &[dir, image]).await
}

pub(crate) async fn mount(image: &Path, dir: &Path) -> io::Result<()> {
    run(&[ATTACH, REPAIR, RECOVER, MOUNT].join("\n"), &[dir, image]).await
}

/// Repairs the file system in `image`, and mounts it at `dir` for a moment. Returns the output.
pub(crate) async fn check(image: &Path, dir: &Path) -> io::Result<String> {
    let script = [ATTACH, CHECK, MOUNT, SHOW_LOST_FILES].join("\n");
    let output = output_of(&script, &[dir, image]).await?;
    // The first line is the size of the image.
    let (_, output) = output.split_once('\n').unwrap_or_default();
    Ok(output.to_owned())
}

/// Makes the mounted file system as large as its image, if it is not.
pub(crate) async fn grow(image: &Path, dir: &Path) -> io::Result<()> {
    run(GROW, &[dir, image]).await
}

pub(crate) async fn sync(dir: &Path) -> io::Result<()> {
    run(r#"mountpoint "$1" >&2; sync --file-system "$1""#, &[dir]).await
}

pub(crate) async fn is_shutting_down() -> bool {
    let script = r#"[ "$(systemctl is-system-running)" = stopping ]"#;
    Path::new("/run/systemd/system").exists() && run(script, &[]).await.is_ok()
}

async fn run(script: &str, arguments: &[&Path]) -> io::Result<()> {
    output_of(script, arguments).await.map(drop)
}

async fn output_of(script: &str, arguments: &[&Path]) -> io::Result<String> {
    let output = Command::new("/bin/sh")
        .args(["-ec", script, "sh"])
        .args(arguments)
        .env_clear()
        .env("PATH", PATH)
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output()
        .await?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let message = String::from_utf8_lossy(&output.stderr);
    let message = Vec::from_iter(message.split_whitespace()).join(" ");
    Err(io::Error::other(format!("{message} ({})", output.status)))
}
