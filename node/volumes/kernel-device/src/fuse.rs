//! A FUSE mount whose root is a regular file: the volume's image, for the loop device.
//!
//! The file has no page cache, so ext4's writes arrive in the order that its flushes define.
//! `fsync` must never fail with `ENOSYS`, which is fuser's default, or with `EINVAL`: the kernel
//! takes both for success.

use bytes::Bytes;
use device::{Device, Error};
use fuser::{
    Config, Errno, FallocateFlags, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, INodeNo,
    KernelConfig, LockOwner, MountOption, OpenFlags, ReplyAttr, ReplyData, ReplyEmpty, ReplyOpen,
    ReplyStatfs, ReplyWrite, Request, Session, WriteFlags,
};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Waker};
use std::time::{Duration, UNIX_EPOCH};
use std::{fs, io};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

const BLOCK_BYTES: u32 = 4096;
/// Their product bounds the memory of requests that wait for the device.
const REQUEST_BYTES_MAX: u32 = 256 << 10;
const REQUESTS_MAX: u16 = 16;
/// Each `mount -o loop` on the machine reads them, and must not depend on this process.
const ATTRIBUTES_TTL: Duration = Duration::from_secs(1 << 30);

/// What the file contains: a volume, or a snapshot of one.
pub(crate) trait Disk: Clone + Send + Sync + 'static {
    fn size_bytes(&self) -> u64;
    /// Copies the data of a request, for `write`.
    fn copy(&self, data: &[u8]) -> Bytes {
        Bytes::copy_from_slice(data)
    }
    fn read(&self, offset: u64, len: usize) -> impl Future<Output = Result<Bytes, Errno>> + Send;
    fn write(&self, offset: u64, data: Bytes) -> impl Future<Output = Result<(), Errno>> + Send;
    fn discard(&self, offset: u64, len: u64) -> impl Future<Output = Result<(), Errno>> + Send;
    fn flush(&self) -> impl Future<Output = Result<(), Errno>> + Send;
}

pub(crate) struct Server {
    pub(crate) has_flushed: Arc<AtomicBool>,
    /// Closed when the kernel has released or aborted the connection.
    pub(crate) ended: oneshot::Receiver<()>,
}

/// Mounts `device` at the file `path`, and serves it until this process exits.
pub(crate) fn serve(device: impl Disk, path: &Path) -> io::Result<Server> {
    fs::write(path, "")?;
    let has_flushed = Arc::<AtomicBool>::default();
    let image = Image {
        device,
        runtime: Handle::current(),
        has_flushed: Arc::clone(&has_flushed),
    };
    let mut config = Config::default();
    config.mount_options = vec![MountOption::Subtype("seaworthy".to_owned())];
    let session = Session::new(image, path, &config)?;
    let (alive, ended) = oneshot::channel();
    std::thread::Builder::new()
        .name("fuse".to_owned())
        .spawn(move || {
            let result = session.run();
            tracing::debug!(?result, "the FUSE session has closed");
            drop(alive);
        })?;
    Ok(Server { has_flushed, ended })
}

struct Image<D> {
    device: D,
    runtime: Handle,
    has_flushed: Arc<AtomicBool>,
}

impl<D> Image<D> {
    /// Begins `request` on this thread. Most writes are only buffered, and need no other one.
    fn run(&self, request: impl Future<Output = ()> + Send + 'static) {
        let _runtime = self.runtime.enter();
        let mut request = Box::pin(request);
        let mut context = Context::from_waker(Waker::noop());
        if request.as_mut().poll(&mut context).is_pending() {
            self.runtime.spawn(request);
        }
    }
}

impl<D: Disk> Filesystem for Image<D> {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        config
            .set_max_write(REQUEST_BYTES_MAX)
            .expect("it is within fuser's limits");
        config
            .set_max_background(REQUESTS_MAX)
            .expect("it is not zero");
        Ok(())
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let attributes = FileAttr {
            ino,
            size: self.device.size_bytes(),
            blocks: 0,
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind: FileType::RegularFile,
            perm: 0o600,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: BLOCK_BYTES,
            flags: 0,
        };
        reply.attr(&ATTRIBUTES_TTL, &attributes);
    }

    /// The loop device takes the granularity of discards from this.
    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        reply.statfs(0, 0, 0, 0, 0, BLOCK_BYTES, 255, BLOCK_BYTES);
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let device = self.device.clone();
        let len = device
            .size_bytes()
            .saturating_sub(offset)
            .min(u64::from(size));
        if len == 0 {
            reply.data(&[]);
            return;
        }
        self.runtime.spawn(async move {
            match device.read(offset, len as usize).await {
                Ok(data) => reply.data(&data),
                Err(errno) => reply.error(errno),
            }
        });
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let (device, data) = (self.device.clone(), self.device.copy(data));
        self.run(async move {
            let len = data.len() as u32;
            match device.write(offset, data).await {
                Ok(()) => reply.written(len),
                Err(errno) => reply.error(errno),
            }
        });
    }

    /// The block layer's flush.
    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.has_flushed.store(true, Ordering::SeqCst);
        let device = self.device.clone();
        self.runtime
            .spawn(async move { respond(device.flush().await, reply) });
    }

    /// Despite its name, this only announces a `close`.
    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.ok();
    }

    fn fallocate(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        len: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let zeroing = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_ZERO_RANGE;
        if !mode.intersects(zeroing) {
            reply.error(Errno::EOPNOTSUPP);
            return;
        }
        let device = self.device.clone();
        self.runtime
            .spawn(async move { respond(device.discard(offset, len).await, reply) });
    }
}

fn respond(result: Result<(), Errno>, reply: ReplyEmpty) {
    match result {
        Ok(()) => reply.ok(),
        Err(errno) => reply.error(errno),
    }
}

impl Disk for Device {
    fn size_bytes(&self) -> u64 {
        Device::size_bytes(self)
    }

    fn copy(&self, data: &[u8]) -> Bytes {
        Device::copy(self, data)
    }

    async fn read(&self, offset: u64, len: usize) -> Result<Bytes, Errno> {
        with_errno(Device::read(self, offset, len).await).await
    }

    async fn write(&self, offset: u64, data: Bytes) -> Result<(), Errno> {
        with_errno(Device::write(self, offset, data).await).await
    }

    async fn discard(&self, offset: u64, len: u64) -> Result<(), Errno> {
        with_errno(Device::discard(self, offset, len).await).await
    }

    async fn flush(&self) -> Result<(), Errno> {
        with_errno(Device::flush(self).await).await
    }
}

/// If the device has ended, the request waits for the exit of this process. The tasks are killed
/// before that, so they see a power cut, and cannot draw conclusions from an I/O error.
async fn with_errno<T>(result: Result<T, Error>) -> Result<T, Errno> {
    match result {
        Ok(output) => Ok(output),
        Err(error @ (Error::Corrupt | Error::OutOfRange)) => {
            tracing::error!(%error, "I/O error on a replicated volume");
            Err(Errno::EIO)
        }
        Err(_) => std::future::pending().await,
    }
}
