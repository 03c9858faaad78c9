//! Replicas on real files, and a log that knows the contents of the volume after each entry.

mod facts;
mod model;
mod snapshots;

use crate::image::{Image, bytes_of};
use crate::{Machine, Pass, Setup, Status};
use base::types::{ClusterId, GroupId, Index, NodeId, Term};
use block::{Attach, Attachment, BLOCK_BYTES, Change, Command, Read, ReadError, Write};
use bytes::Bytes;
use raft::eraftpb::{ConfState, Entry};
use replica::state_machine::{Committed, SnapshotTarget, StateMachine};
use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::path::{Path, PathBuf};
use tempfile::TempDir;

const GROUP: GroupId = GroupId(5);
const WRITER: Attachment = Attachment { epoch: 1, nonce: 7 };
const CHECKPOINT_BYTES: usize = 64 << 10;
const SIZE_BLOCKS: u64 = 25 << 20;

/// The byte that fills each block. Missing ones are zero.
type Contents = BTreeMap<u64, u8>;

fn write(first: u64, values: &[u8]) -> Change {
    let blocks: Vec<_> = values.iter().map(|value| [*value; BLOCK_BYTES]).collect();
    Change::write(first, blocks.concat().into())
}

fn value_of(block: &[u8]) -> u8 {
    assert!(block == [block[0]; BLOCK_BYTES], "the block is torn");
    block[0]
}

fn open(path: &Path) -> Image {
    Image::open(path, OpenOptions::new().write(true)).unwrap()
}

/// The entries from index 2 on, with the contents after each.
struct Log(Vec<(Bytes, Contents)>);

impl Log {
    fn new() -> Self {
        let attach = Command::Attach(Attach {
            attachment: WRITER,
            generation: 1,
            ..Attach::default()
        });
        let entry = |command: Command| (Bytes::from(command.to_vec()), Contents::new());
        Log(vec![entry(Command::Grow(SIZE_BLOCKS)), entry(attach)])
    }

    fn last(&self) -> u64 {
        self.0.len() as u64 + 1
    }

    fn data(&self, index: u64) -> Bytes {
        self.0[index as usize - 2].0.clone()
    }

    fn value(&self, index: u64, block: u64) -> u8 {
        let contents = &self.0[index as usize - 2].1;
        contents.get(&block).copied().unwrap_or(0)
    }

    fn push(&mut self, changes: Vec<Change>) {
        let mut contents = self.0.last().unwrap().1.clone();
        for change in &changes {
            contents.retain(|block, _| !change.range().contains(block));
            let values = change.data.chunks(BLOCK_BYTES).map(value_of);
            contents.extend(change.range().zip(values));
        }
        let command = Command::Write(Write {
            attachment: WRITER,
            sequence: self.last() - 2,
            changes,
        });
        self.0.push((command.to_vec().into(), contents));
    }
}

struct StoppedClock;

impl rt::clock::ClockDriver for StoppedClock {
    fn now(&self) -> rt::Instant {
        rt::Instant::default()
    }

    fn wall_ms(&self) -> u64 {
        0
    }

    fn sleep_until(&self, _: rt::Instant) -> rt::clock::Sleep {
        Box::pin(std::future::pending())
    }
}

fn machine(dir: &Path) -> Machine {
    Machine::new(Setup {
        cluster: ClusterId(7),
        group: GROUP,
        node: NodeId(1),
        group_dir: dir.to_owned(),
        first: ((Index(1), Term(1)), ConfState::default()),
        clock: rt::Clock::new(StoppedClock),
        checkpoint_bytes: CHECKPOINT_BYTES,
    })
}

struct Node {
    dir: TempDir,
    machine: Machine,
}

impl Node {
    fn empty() -> Self {
        // Syncs are free there.
        let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
        let dir = dir.unwrap();
        let mut machine = machine(dir.path());
        machine.load_saved(true).unwrap();
        Node { dir, machine }
    }

    /// A replica with a checkpoint at the end of `log`.
    fn with(log: &Log) -> Self {
        let mut node = Node::empty();
        node.apply(log, log.last());
        node.machine.checkpoint().unwrap();
        node
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join("volume").join(name)
    }

    fn status(&self) -> Status {
        self.machine.subscribe().borrow().clone()
    }

    fn restart(&mut self) {
        self.machine = machine(self.dir.path());
        self.machine.load_saved(true).unwrap();
    }

    fn entries(&self, log: &Log, last: u64) -> Vec<Committed> {
        let committed = |index| Committed {
            entry: Entry {
                index,
                term: 1,
                data: log.data(index),
                ..Entry::default()
            },
            conf: None,
        };
        let first = self.status().applied.0.max(1) + 1;
        (first..=last).map(committed).collect()
    }

    fn apply(&mut self, log: &Log, last: u64) {
        let entries = self.entries(log, last);
        assert!(self.machine.apply(entries).unwrap().rest.is_empty());
    }

    fn read(&mut self, block: u64) -> Result<u8, ReadError> {
        let read = Read {
            attachment: WRITER,
            sequence: 0,
            first_block: block,
            blocks: 1,
        };
        let unlocked = self.machine.prepare_read(&read)?.finish();
        let output = self.machine.read(&read);
        assert!(unlocked.as_ref() == output.as_ref().ok());
        Ok(value_of(&output?.data))
    }

    fn overwrite(&self, name: &str, block: u64, value: u8) {
        (open(&self.path(name)).write(block, &[value; BLOCK_BYTES])).unwrap();
    }

    fn snapshot(&mut self) -> PathBuf {
        let target = SnapshotTarget {
            dir: self.dir.path().to_owned(),
            group: GROUP,
            time_ms: 0,
            spare: 0,
        };
        let view = self.machine.freeze().unwrap().view.unwrap();
        let index = Machine::write(&view, &target).unwrap().index;
        target.dir.join(store::snapshot::file_name(index.0, 1))
    }

    /// Returns the number of blocks that were sent.
    fn resync(&mut self, source: &mut Node) -> u64 {
        let (mut pass, mut sent) = (Pass::new(true), 0);
        while let Some(request) = pass.request(&mut self.machine).unwrap() {
            let response = source.machine.respond(&request).unwrap();
            let changes = response.extents.iter().flat_map(|data| &data.blocks);
            sent += changes.map(|change| change.blocks).sum::<u64>();
            pass.accept(&mut self.machine, response).unwrap();
        }
        self.machine.install(&source.snapshot()).unwrap();
        sent
    }

    fn scrub(&mut self) -> u64 {
        while self.machine.scrub().unwrap().is_some() {}
        self.status().corrupt_blocks
    }

    fn repair(&mut self, source: &mut Node) {
        for number in self.machine.corrupt_extents().unwrap() {
            while let Some(request) = self.machine.repair_request(number).unwrap() {
                let response = source.machine.respond(&request).unwrap();
                if !self.machine.repair(&response).unwrap() {
                    break;
                }
            }
        }
    }
}
