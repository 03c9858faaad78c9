//! Reads, writes and deletes the copies of volumes for managers ([`worker_protocol::volume`]).
//!
//! One loop serves all requests, one at a time. A new copy is unpacked beside the place of its
//! files, and gets their name when it is durable. Sessions are only in memory. Replicated
//! volumes and each `checksum` get a `dedicated` loop instead, and so does the import of each
//! block `image` or `patch`, which arrive as `records`.
//!
//! `pack` and `unpack` convert between a directory and a tar archive, part by part. The library's
//! reader and writer would each block a thread for a whole archive, so only its headers are used. A
//! `delta` is an archive that takes unchanged contents from the old copy.

#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "volume directories; runs on an I/O thread"
)]

mod checksum;
mod dedicated;
mod delta;
mod destination;
#[cfg(test)]
mod hostile_tests;
mod image;
mod pack;
mod patch;
mod pax;
mod records;
mod sparse;
mod staged;
#[cfg(test)]
mod tests;
mod unpack;

use crate::files::size_limit::{self, SizeLimits};
use crate::files::space::{Disk, shortages};
use crate::files::volumes::{self, CLOSED_MODE, FILES, IMPORTED, MOUNTS};
use crate::mounts::Mounts;
use crate::tree;
use base::error::{Code, Error};
use base::sync::lock;
use base::types::TaskId;
use bytes::Bytes;
use dedicated::Dedicated;
use delta::Delta;
use image::ImageImport;
pub(crate) use pack::{PackedMember, Packer, Piece};
use patch::PatchImport;
use rt::{Clock, Env, TaskGroup};
use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use unpack::Unpacker;
pub use unpack::unpack_volume;
use worker_protocol::assignment::volume_dir;
use worker_protocol::volume::{Action, PART_BYTES_MAX, Progress, Read, Request, Write};

const QUEUE_LEN_MAX: usize = 16;
/// One more ends the export that has been idle for longest.
const EXPORTS_MAX: usize = 16;
/// After this time the caller is told to ask again. The work goes on.
const WAIT_MAX: Duration = Duration::from_secs(3);
/// The files of a copy that is not complete.
const PARTIAL: &str = "partial";

type Answer = (Progress, Bytes);
type Job = (Request, Bytes, oneshot::Sender<io::Result<Answer>>);

/// What a dedicated loop does.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum LoopKind {
    Files,
    Image,
    Patch,
}

/// A handle for requests to the loop.
pub(crate) struct Transfers {
    jobs: mpsc::Sender<Job>,
    /// By directory name.
    dedicated: Mutex<BTreeMap<(String, LoopKind), mpsc::Sender<Job>>>,
    env: Env,
    tasks: TaskGroup,
    limits: SizeLimits,
    mounts: Mounts,
}

impl Transfers {
    pub(crate) fn start(env: &Env, tasks: &TaskGroup, limits: SizeLimits, mounts: Mounts) -> Self {
        let (jobs, queue) = mpsc::channel(QUEUE_LEN_MAX);
        tasks.spawn(serve(queue, env.clock.clone(), limits.clone()));
        Transfers {
            jobs,
            dedicated: Mutex::default(),
            env: env.clone(),
            tasks: tasks.clone(),
            limits,
            mounts,
        }
    }

    pub(crate) async fn run(&self, request: Request, part: Bytes) -> Result<Answer, Error> {
        let busy = || Error::new(Code::Overloaded, "the worker's disk is busy");
        let (reply, answer) = oneshot::channel();
        self.queue_for(&request)
            .try_send((request, part, reply))
            .map_err(|_| busy())?;
        let Ok(Ok(result)) = self.env.clock.timeout(WAIT_MAX, answer).await else {
            return Err(busy());
        };
        result.map_err(|error| api_error(&error))
    }

    fn queue_for(&self, request: &Request) -> mpsc::Sender<Job> {
        let kind = match request.action {
            Action::WriteImage { .. } => LoopKind::Image,
            Action::WritePatch(_) | Action::ComparePatch => LoopKind::Patch,
            Action::Checksum { .. } => LoopKind::Files,
            _ if request.replicated.is_some() => LoopKind::Files,
            _ => return self.jobs.clone(),
        };

        let mut queues = lock(&self.dedicated);
        queues.retain(|_, jobs| !jobs.is_closed());
        let entry = queues.entry((request.dir.clone(), kind));
        entry.or_insert_with(|| self.start_loop(kind)).clone()
    }

    fn start_loop(&self, kind: LoopKind) -> mpsc::Sender<Job> {
        let (jobs, queue) = mpsc::channel(QUEUE_LEN_MAX);
        let clock = self.env.clock.clone();
        let mounts = self.mounts.clone();
        let limits = || SizeLimits {
            io_thread: self.env.io_threads.open("volume"),
            ..self.limits.clone()
        };

        match kind {
            LoopKind::Files => {
                let dedicated = Dedicated {
                    clock,
                    mounts,
                    limits: limits(),
                    hold: None,
                    copies: Copies::default(),
                };
                self.tasks.spawn(dedicated.serve(queue));
            }
            LoopKind::Image => {
                let import = ImageImport {
                    clock,
                    mounts,
                    limits: limits(),
                    local: self.jobs.clone(),
                    state: image::State::New,
                };
                self.tasks.spawn(import.serve(queue));
            }
            LoopKind::Patch => {
                let import = PatchImport::new(clock, mounts);
                self.tasks.spawn(import.serve(queue));
            }
        }
        jobs
    }
}

pub(crate) fn api_error(error: &io::Error) -> Error {
    let code = match error.kind() {
        ErrorKind::InvalidData => Code::InvalidArgument,
        ErrorKind::ConnectionReset => Code::NotFound,
        _ => Code::Conflict,
    };
    Error::new(code, error.to_string())
}

/// Begins an archive of the copy `name` of the worker in `dir`.
pub(crate) fn open_packer(
    dir: &Path,
    name: &str,
    is_lost: bool,
    now_ms: u64,
) -> io::Result<Packer> {
    let volume = dir.join("volumes").join(name);
    if volumes::exists(dir, name)? {
        pack(&volume, now_ms)
    } else if is_lost {
        Err(io::Error::other(
            "the files were lost with the worker's disk",
        ))
    } else {
        Ok(Packer::empty()) // No task has started with it yet.
    }
}

/// Begins an archive of a replicated volume, or of its image, which is mounted at `volume`.
pub(crate) fn open_mounted_packer(volume: &Path, now_ms: u64) -> io::Result<Packer> {
    if volume.join(FILES).try_exists()? {
        pack(volume, now_ms)
    } else {
        fs::metadata(volume).map(|_| Packer::empty())
    }
}

fn pack(volume: &Path, now_ms: u64) -> io::Result<Packer> {
    let imported = unless_missing(fs::read(volume.join(IMPORTED)))?;
    Packer::new(&volume.join(FILES), &imported, now_ms)
}

async fn serve(mut queue: mpsc::Receiver<Job>, clock: Clock, limits: SizeLimits) {
    let mut copies = Copies {
        dir: limits.dir.clone(),
        ..Copies::default()
    };
    while let Some((request, part, reply)) = queue.recv().await {
        let (name, action) = (request.dir, request.action);
        if reply.is_closed() {
            continue;
        }
        let prepared = match action {
            Action::Read(Read {
                may_begin: true, ..
            }) => limits.mount_volume(&name, 0).await,
            Action::Write(write) if !copies.imports.contains_key(&name) => {
                limits.mount_volume(&name, write.size_bytes).await
            }
            Action::WriteDelta { write, base } if !copies.imports.contains_key(&name) => {
                let old = limits.mount_volume(&other_copy(&name, base), 0).await;
                old.and(limits.mount_volume(&name, write.size_bytes).await)
            }
            Action::Delete => limits.unmount_volume(&name).await,
            _ => Ok(()),
        };
        let now_ms = clock.wall_ms();
        let working = limits.io_thread.run(move || {
            let result = prepared.and_then(|()| match action {
                Action::Read(read) => copies.read(&name, read, now_ms),
                Action::Write(write) => Ok((copies.write(&name, write, &part)?, Bytes::new())),
                Action::WriteDelta { write, base } => {
                    let written = copies.write_with(&name, Some(base), write, &part)?;
                    Ok((written, Bytes::new()))
                }
                // See `snapshot`, `dedicated`, `image` and `patch`.
                Action::Snapshot(_)
                | Action::Check
                | Action::WriteImage { .. }
                | Action::WritePatch(_)
                | Action::ComparePatch
                | Action::Segments { .. }
                | Action::SuspendChecks
                | Action::Checksum { .. } => Err(ErrorKind::Unsupported.into()),
                Action::Delete => copies
                    .delete(&name)
                    .map(|()| (Progress::COMPLETE, Bytes::new())),
            });
            (copies, result)
        });
        let Ok((returned, result)) = working.await else {
            return;
        };
        copies = returned;
        reply.send(result).ok(); // A caller that has stopped waiting asks again.
    }
}

#[derive(Default)]
struct Copies {
    /// The worker's directory.
    dir: PathBuf,
    low_bytes: u64,
    /// Replicated copies have no records on this disk, and the caller mounts and syncs them.
    is_replicated: bool,
    /// The first one is the next to be dropped.
    exports: VecDeque<Export>,
    /// The session of each incomplete copy. An error stays: a part may be half written, and a sync
    /// that has failed may succeed the next time without the data.
    imports: BTreeMap<String, (u64, io::Result<Import>)>,
}

struct Import {
    unpacker: Unpacker,
    /// None if the parts are a plain archive.
    delta: Option<Delta>,
    /// Where the next part begins.
    offset: u64,
}

impl Import {
    fn add(&mut self, part: &[u8]) -> io::Result<()> {
        self.offset += part.len() as u64;
        match &mut self.delta {
            Some(delta) => delta.add(part, &mut self.unpacker),
            None => self.unpacker.add(part),
        }
    }
}

struct Export {
    name: String,
    session: u64,
    packer: Packer,
    last: Answer,
}

impl Copies {
    fn volume(&self, name: &str) -> PathBuf {
        self.parent().join(name)
    }

    fn parent(&self) -> PathBuf {
        let parent = if self.is_replicated {
            MOUNTS
        } else {
            "volumes"
        };
        self.dir.join(parent)
    }

    fn exists(&self, name: &str) -> io::Result<bool> {
        if self.is_replicated {
            self.volume(name).join(FILES).try_exists()
        } else {
            volumes::exists(&self.dir, name)
        }
    }

    fn read(&mut self, name: &str, read: Read, now_ms: u64) -> io::Result<Answer> {
        let is_own = |export: &Export| export.name == name && export.session == read.session;
        let known = self.exports.iter().position(is_own);
        let mut export = match known.and_then(|at| self.exports.remove(at)) {
            Some(export) => export,
            None if read.may_begin => self.begin_export(name, read, now_ms)?,
            None => return Err(interrupted()),
        };
        let (progress, part) = &mut export.last;
        if read.offset == progress.offset && !read.may_begin {
            *part = export.packer.next_part(PART_BYTES_MAX)?.into();
            progress.offset += part.len() as u64;
            progress.is_complete = export.packer.has_ended();
            progress.changed_files = export.packer.changed_files;
        } else if read.offset != progress.offset - part.len() as u64 {
            return Err(interrupted());
        }
        if self.exports.len() == EXPORTS_MAX {
            let ended = self
                .exports
                .iter()
                .position(|other| other.packer.has_ended());
            self.exports.remove(ended.unwrap_or(0));
        }
        let answer = export.last.clone();
        self.exports.push_back(export);
        Ok(answer)
    }

    fn begin_export(&self, name: &str, read: Read, now_ms: u64) -> io::Result<Export> {
        let packer = if self.is_replicated {
            open_mounted_packer(&self.volume(name), now_ms)?
        } else {
            open_packer(&self.dir, name, read.is_lost, now_ms)?
        };
        Ok(Export {
            name: name.to_owned(),
            session: read.session,
            packer,
            last: Answer::default(),
        })
    }

    fn write(&mut self, name: &str, write: Write, part: &[u8]) -> io::Result<Progress> {
        self.write_with(name, None, write, part)
    }

    /// With a `base`, the parts are a delta against that copy.
    fn write_with(
        &mut self,
        name: &str,
        base: Option<TaskId>,
        write: Write,
        part: &[u8],
    ) -> io::Result<Progress> {
        let volume = self.volume(name);
        let base = base.map(|base| self.volume(&other_copy(name, base)).join(FILES));
        let import = match self.imports.remove(name) {
            Some((session, import)) if session == write.session || import.is_err() => import,
            _ if self.exists(name)? => return self.confirm(name),
            _ => begin_import(&volume, base),
        };
        let import = import.and_then(|mut import| {
            if write.offset == import.offset {
                self.check_space()?;
                import.add(part)?;
                if write.is_last {
                    return complete(&volume, import.unpacker).map(|()| None);
                }
            }
            Ok(Some(import))
        });
        let Some(import) = import.transpose() else {
            return self.confirm(name);
        };
        let progress = match &import {
            Ok(import) => Ok(Progress {
                offset: import.offset,
                ..Progress::default()
            }),
            Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
        };
        self.imports
            .insert(name.to_owned(), (write.session, import));
        progress
    }

    /// A copy has its files. The process that has renamed them may have ended before the sync.
    fn confirm(&self, name: &str) -> io::Result<Progress> {
        if !self.is_replicated && !self.dir.join(volumes::RECORDS).join(name).try_exists()? {
            File::open(self.volume(name))?.sync_all()?;
            volumes::record(&self.dir, name)?;
        }
        Ok(Progress::COMPLETE)
    }

    /// A new copy must not take the last space of running tasks. A replicated one has its own
    /// limit.
    fn check_space(&self) -> io::Result<()> {
        if self.is_replicated {
            return Ok(());
        }
        if let Ok(disk) = Disk::read(&self.parent(), &self.dir, self.low_bytes)
            && disk.has_room_for_stacks()
            && disk.spare() < disk.reserves.divided_bytes(disk.size) / 2
        {
            let free = disk.free >> 20;
            let message = format!("the worker's disk has only {free} MiB left");
            return Err(io::Error::other(message));
        }
        match shortages(&self.parent()).first() {
            Some(free) => Err(io::Error::other(format!(
                "the worker's disk has only {free} left"
            ))),
            None => Ok(()),
        }
    }

    fn delete(&mut self, name: &str) -> io::Result<()> {
        self.imports.remove(name);
        self.exports.retain(|export| export.name != name);
        let (volume, all) = (self.volume(name), self.dir.join("volumes"));
        unless_missing(fs::remove_file(size_limit::image(&volume)))?;
        unless_missing(fs::remove_file(staged::path_of(&volume)))?;
        if let Some(mount) = tree::remove(&volume)? {
            tracing::warn!(volume = name, ?mount, "mounted files are not deleted");
        }
        unless_missing(File::open(all).and_then(|all| all.sync_all()))?;
        // Against late writes, and against a restored cluster that would start with it empty.
        volumes::record(&self.dir, name)
    }
}

/// The directory name of another copy of the volume that has the directory `name`.
pub(crate) fn other_copy(name: &str, copy: TaskId) -> String {
    let volume = name.rsplit_once('.').map_or(name, |(volume, _)| volume);
    volume_dir(volume, Some(copy))
}

fn begin_import(volume: &Path, base: Option<PathBuf>) -> io::Result<Import> {
    let partial = volume.join(PARTIAL);
    tree::remove(&partial)?;
    fs::create_dir_all(&partial)?;
    fs::set_permissions(volume, Permissions::from_mode(CLOSED_MODE))?;

    Ok(Import {
        unpacker: Unpacker::new(&partial)?,
        delta: base.map(Delta::new),
        offset: 0,
    })
}

fn complete(volume: &Path, mut unpacker: Unpacker) -> io::Result<()> {
    if !unpacker.imported.is_empty() {
        fs::write(volume.join(IMPORTED), &unpacker.imported)?;
    }
    unpacker.finish()?;
    fs::rename(volume.join(PARTIAL), volume.join(FILES))?;
    File::open(volume)?.sync_all()
}

fn unless_missing<T: Default>(result: io::Result<T>) -> io::Result<T> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(T::default()),
        other => other,
    }
}

pub(crate) fn interrupted() -> io::Error {
    let message = "the export has ended, possibly because the worker restarted: start it again";
    io::Error::new(ErrorKind::ConnectionReset, message)
}
