//! A minimal file system on blocks, in place of ext4.
//!
//! A mount unpacks all files to a simulated disk of their own, which is the page cache. A commit
//! appends the changes there to a log, flushes, overwrites the superblock, and flushes again. So it
//! is atomic if the device keeps its promises, and otherwise the checksum of the log is wrong.

#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the simulated kernel, which is no part of a node"
)]

use device::Device;
use prost::Message;
use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};
use storage::control::read_blocks;
use worker::files::volumes::FILES;
use workloads::stacks::volumes::Files;
use xxhash_rust::xxh3::xxh3_64;

const BLOCK_BYTES: usize = 4 << 10;
/// Shortly before the end of a replica's second extent, so that a few files span three.
const LOG_OFFSET: u64 = (4 << 20) - (64 << 10);
/// No run writes more. A longer log has a corrupt superblock.
const LOG_BYTES_MAX: u64 = 64 << 20;
/// The most blocks in one request to the storage process.
const READ_BLOCKS_MAX: u64 = 256;

#[derive(Clone, PartialEq, Message)]
struct Inode {
    #[prost(uint32, tag = "1")]
    mode: u32,
    #[prost(uint64, tag = "2")]
    modified_ns: u64,
    /// None for a directory.
    #[prost(bytes = "vec", optional, tag = "3")]
    contents: Option<Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
struct Change {
    #[prost(string, tag = "1")]
    path: String,
    /// None for a deletion.
    #[prost(message, optional, tag = "2")]
    inode: Option<Inode>,
}

/// By path.
type Tree = BTreeMap<String, Inode>;

/// The state of the blocks after a commit.
#[derive(Default)]
pub(super) struct FileSystem {
    /// The number of commits, from 1 for the empty file system.
    pub(super) commits: u64,
    log: Vec<u8>,
    tree: Tree,
}

impl FileSystem {
    pub(super) async fn format(device: &Device) -> Result<(), device::Error> {
        device.discard(0, device.size_bytes()).await?;
        FileSystem::default().write(device, Tree::new()).await?;
        device.mark_formatted().await
    }

    /// None if it is corrupt.
    pub(super) async fn read(device: &Device) -> Result<Option<Self>, device::Error> {
        let superblock = device.read(0, BLOCK_BYTES).await?;
        let log = device.read(LOG_OFFSET, log_bytes(&superblock)).await?;
        Ok(Self::parse(&superblock, log.to_vec()))
    }

    /// The same for a snapshot in the storage process.
    pub(super) async fn read_snapshot(
        control: &mut rt::Stream,
        id: u64,
    ) -> Result<Option<Self>, base::error::Error> {
        let superblock = read_blocks(control, id, 0..1).await?;
        let (mut log, len) = (Vec::new(), log_bytes(&superblock));
        while log.len() < len {
            let first = (LOG_OFFSET + log.len() as u64) / BLOCK_BYTES as u64;
            let blocks = (len - log.len()).div_ceil(BLOCK_BYTES) as u64;
            let end = first + blocks.min(READ_BLOCKS_MAX);
            log.extend_from_slice(&read_blocks(control, id, first..end).await?);
        }
        log.truncate(len);
        Ok(Self::parse(&superblock, log))
    }

    /// The same for a plain image. The file of a replica ends with its last block that is not zero.
    pub(super) fn read_image(path: &Path) -> io::Result<Option<Self>> {
        let (image, mut superblock) = (File::open(path)?, vec![0; BLOCK_BYTES]);
        image.read_exact_at(&mut superblock, 0)?;
        let mut log = vec![0; log_bytes(&superblock)];
        let stored = image
            .metadata()?
            .len()
            .saturating_sub(LOG_OFFSET)
            .min(log.len() as u64);
        image.read_exact_at(&mut log[..stored as usize], LOG_OFFSET)?;
        Ok(Self::parse(&superblock, log))
    }

    fn parse(found: &[u8], log: Vec<u8>) -> Option<Self> {
        let (commits, mut tree, mut rest) = (field(found, 0), Tree::new(), &log[..]);
        if superblock(commits, &log) != found {
            return None;
        }
        while !rest.is_empty() {
            let change = Change::decode_length_delimited(&mut rest).ok()?;
            match change.inode {
                Some(inode) => tree.insert(change.path, inode),
                None => tree.remove(&change.path),
            };
        }
        Some(FileSystem { commits, log, tree })
    }

    /// Makes the present contents of `cache` durable. It writes also if nothing has changed.
    pub(super) async fn commit(
        &mut self,
        device: &Device,
        cache: &PageCache,
    ) -> Result<(), device::Error> {
        let mut tree = Tree::new();
        scan(&cache.root, "", &mut tree).map_err(|_| device::Error::Closed)?;
        self.write(device, tree).await
    }

    async fn write(&mut self, device: &Device, tree: Tree) -> Result<(), device::Error> {
        let old_len = self.log.len();
        let deleted = self.tree.keys().filter(|path| !tree.contains_key(*path));
        let changed = tree
            .keys()
            .filter(|path| self.tree.get(*path) != tree.get(*path));
        for path in deleted.chain(changed) {
            let (path, inode) = (path.clone(), tree.get(path).cloned());
            self.log
                .extend(Change { path, inode }.encode_length_delimited_to_vec());
        }
        (self.commits, self.tree) = (self.commits + 1, tree);
        if self.log.len() > old_len {
            let start = old_len - old_len % BLOCK_BYTES;
            let mut blocks = self.log[start..].to_vec();
            blocks.resize(blocks.len().next_multiple_of(BLOCK_BYTES), 0);
            device
                .write(LOG_OFFSET + start as u64, blocks.into())
                .await?;
            device.flush().await?;
        }
        device
            .write(0, superblock(self.commits, &self.log).into())
            .await?;
        device.flush().await
    }

    /// The files that tasks see.
    pub(super) fn files(&self) -> Files {
        let files = self.tree.iter().filter_map(|(path, inode)| {
            let path = path.strip_prefix(FILES)?.strip_prefix('/')?;
            Some((path.to_owned(), inode.contents.clone()?))
        });
        files.collect()
    }
}

/// The files in the records of an image import. None if the file system is corrupt.
pub(crate) fn files_in_image(records: &[Vec<u8>]) -> Option<Files> {
    let mut image = vec![0; BLOCK_BYTES];
    for record in records {
        let (offset, rest) = record.split_first_chunk()?;
        let (offset, data) = (u64::from_le_bytes(*offset) as usize, rest.get(4..)?);
        image.resize(image.len().max(offset + data.len()), 0);
        image[offset..][..data.len()].copy_from_slice(data);
    }

    let log = LOG_OFFSET as usize..LOG_OFFSET as usize + log_bytes(&image);
    image.resize(image.len().max(log.end), 0);
    FileSystem::parse(&image[..BLOCK_BYTES], image[log].to_vec()).map(|found| found.files())
}

/// The files of a mount.
pub(super) struct PageCache {
    host_disk: simdisk::DiskHandle,
    disk: simdisk::DiskHandle,
    root: PathBuf,
    mount_point: PathBuf,
}

impl PageCache {
    /// `number` is unique in the run.
    pub(super) fn mount(
        host: &str,
        number: u64,
        dir: &Path,
        source: &FileSystem,
    ) -> io::Result<Self> {
        let name = format!("{host}-mount{number}");
        let cache = PageCache {
            host_disk: simdisk::disk(host),
            disk: simdisk::disk(&name),
            root: Path::new("/simdisk").join(&name),
            mount_point: dir.to_owned(),
        };
        cache.disk.set_costs(simdisk::Costs::free());
        for (path, inode) in &source.tree {
            let path = cache.root.join(path);
            match &inode.contents {
                Some(contents) => fs::write(&path, contents)?,
                None => fs::create_dir(&path)?,
            }
            let file = File::open(&path)?;
            file.set_permissions(Permissions::from_mode(inode.mode))?;
            file.set_modified(UNIX_EPOCH + Duration::from_nanos(inode.modified_ns))?;
        }
        fs::create_dir_all(dir)?;
        simdisk::clear_debt();
        let below = dir
            .strip_prefix(format!("/simdisk/{host}"))
            .map_err(io::Error::other)?;
        cache.host_disk.mount(&below.to_string_lossy(), cache.disk);
        Ok(cache)
    }

    pub(super) fn limit_space(&self, used_bytes_max: u64) {
        self.disk.set_capacity(used_bytes_max);
    }

    /// Drops what is not committed. Calls on open files fail from now on.
    pub(super) fn unmount(&self) {
        self.host_disk.unmount(self.disk);
        self.disk.wipe();
        fs::remove_dir(&self.mount_point).ok(); // It stays after a power loss.
        simdisk::clear_debt();
    }
}

fn scan(root: &Path, prefix: &str, tree: &mut Tree) -> io::Result<()> {
    for entry in fs::read_dir(root.join(prefix))? {
        let path = format!("{prefix}{}", entry?.file_name().to_string_lossy());
        let metadata = fs::metadata(root.join(&path))?;
        let modified = metadata.modified()?.duration_since(UNIX_EPOCH);
        let mut inode = Inode {
            mode: metadata.permissions().mode(),
            modified_ns: modified.unwrap_or_default().as_nanos() as u64,
            contents: None,
        };
        if metadata.is_dir() {
            scan(root, &format!("{path}/"), tree)?;
        } else {
            inode.contents = Some(fs::read(root.join(&path))?);
        }
        tree.insert(path, inode);
    }
    Ok(())
}

/// Its fields repeat, so that a torn block is invalid.
fn superblock(commits: u64, log: &[u8]) -> Vec<u8> {
    let fields = [commits, log.len() as u64, xxh3_64(log), !commits];
    let bytes = fields.map(u64::to_le_bytes).concat();
    let mut block = bytes.repeat(BLOCK_BYTES / bytes.len());
    block::ext4::mark_clean(&mut block);
    block
}

fn field(superblock: &[u8], index: usize) -> u64 {
    u64::from_le_bytes(superblock.as_chunks::<8>().0[index])
}

fn log_bytes(superblock: &[u8]) -> usize {
    field(superblock, 1).min(LOG_BYTES_MAX) as usize
}
