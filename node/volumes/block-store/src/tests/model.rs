//! Random histories of three replicas: entries, checkpoints, power losses and interrupted resyncs.
//!
//! A read returns the contents at the applied index, or fails. In the end each replica has all
//! blocks, without a repair.

use super::*;
use crate::WriteBack;
use crate::peer::Response;
use fastrand::Rng;

/// Two runs that cross the ends of extents.
const BLOCKS: [u64; 8] = [510, 511, 512, 513, 1_022, 1_023, 1_024, 1_025];
const SLOTS: [u64; 6] = [0, 1, 2, 3, 4, 5];
const SECTOR_BYTES: usize = 512;

/// The parts of a replica's files that a history changes.
struct Files {
    state: Vec<u8>,
    pages: Vec<(PathBuf, u64, Bytes)>,
}

impl Files {
    fn read(node: &Node) -> Self {
        let mut pages = Vec::new();
        for (name, blocks) in [("image", &BLOCKS[..]), ("checksums", &SLOTS[..])] {
            let file = open(&node.path(name));
            for block in blocks {
                pages.push((node.path(name), *block, file.read(*block, 1).0));
            }
        }
        let state = fs::read(node.path("state")).unwrap();
        Files { state, pages }
    }
}

struct Resync {
    pass: Pass,
    source: usize,
    snapshot: PathBuf,
    index: Index,
    in_flight: Option<Response>,
}

struct Member {
    node: Node,
    /// As of the last checkpoint.
    durable: Files,
    resync: Option<Resync>,
    write_back: Option<WriteBack>,
}

impl Member {
    fn note_checkpoint(&mut self) {
        if fs::read(self.node.path("state")).unwrap() != self.durable.state {
            self.durable = Files::read(&self.node);
        }
    }

    /// Each page since `durable` is kept, dropped or torn. If the last step has made a checkpoint,
    /// this is a power loss before its rename.
    fn lose_power(&mut self, rng: &mut Rng) {
        for (path, block, old) in &self.durable.pages {
            let mut file = open(path);
            let mut page = file.read(*block, 1).0.to_vec();
            let outcome = rng.u8(..3);
            for (new, old) in page.chunks_mut(SECTOR_BYTES).zip(old.chunks(SECTOR_BYTES)) {
                if outcome == 0 || outcome == 1 && rng.bool() {
                    new.copy_from_slice(old);
                }
            }
            file.write(*block, &page).unwrap();
        }
        fs::write(self.node.path("state"), &self.durable.state).unwrap();
        self.node.restart();
        self.durable = Files::read(&self.node);
        self.resync = None;
        self.write_back = None;
    }

    /// Begins a write-back with a checkpoint, or runs the one that has begun.
    fn step_write_back(&mut self, rng: &mut Rng) {
        let machine = &mut self.node.machine;
        let Some(write_back) = self.write_back.take() else {
            machine.unsaved_bytes = machine.unsaved_bytes.max(CHECKPOINT_BYTES);
            self.write_back = Some(machine.begin_write_back().unwrap());
            return;
        };
        write_back.run();
        if rng.bool() {
            machine.end_write_back().unwrap();
        }
    }
}

/// Few values, so that blocks often return to earlier contents.
fn random_change(rng: &mut Rng) -> Change {
    let position = rng.usize(..BLOCKS.len());
    if rng.u8(..5) == 0 {
        return Change::discard(BLOCKS[position], rng.u64(1..600));
    }
    let len = rng.usize(1..=4 - position % 4);
    let values: Vec<u8> = (0..len).map(|_| rng.u8(..4)).collect();
    write(BLOCKS[position], &values)
}

/// One step of the resync of member `id`. Returns whether it has installed a snapshot.
fn step_resync(members: &mut [Member], id: usize, rng: &mut Rng) -> bool {
    let Some(mut resync) = members[id].resync.take() else {
        let source = (id + rng.usize(1..3)) % 3;
        members[id].resync = Some(Resync {
            pass: Pass::new(true),
            source,
            snapshot: members[source].node.snapshot(),
            index: members[source].node.status().applied,
            in_flight: None,
        });
        members[source].note_checkpoint();
        return false;
    };
    let node = &mut members[id].node;
    if let Some(response) = resync.in_flight.take() {
        if resync.pass.accept(&mut node.machine, response).is_err() {
            return false;
        }
    } else if let Some(mut request) = resync.pass.request(&mut node.machine).unwrap() {
        request.update.truncate(rng.usize(1..=3));
        let source = &mut members[resync.source].node.machine;
        resync.in_flight = Some(source.respond(&request).unwrap());
    } else {
        let status = node.status();
        let is_wanted = status.applied < resync.index && resync.index <= status.covered;
        if is_wanted {
            node.machine.install(&resync.snapshot).unwrap();
        }
        return is_wanted;
    }
    members[id].resync = Some(resync);
    false
}

/// Returns the number of installed snapshots.
fn run(seed: u64) -> usize {
    let (mut rng, mut log, mut installs) = (Rng::with_seed(seed), Log::new(), 0);
    let mut members = [(); 3].map(|()| {
        let node = Node::with(&log);
        Member {
            durable: Files::read(&node),
            node,
            resync: None,
            write_back: None,
        }
    });
    for _ in 0..200 {
        let id = rng.usize(..3);
        match rng.u8(..13) {
            0 | 1 => log.push((0..rng.u8(1..4)).map(|_| random_change(&mut rng)).collect()),
            2 | 3 => {
                let last = log.last().saturating_sub(rng.u64(..=id as u64 * 4));
                members[id].node.apply(&log, last);
            }
            4 => members[id].node.machine.checkpoint().unwrap(),
            5 | 6 => members[id].step_write_back(&mut rng),
            // As if its cache of pages were full.
            7 => (members[id]
                .node
                .machine
                .volume()
                .unwrap()
                .extents
                .write_pages())
            .unwrap(),
            _ => installs += usize::from(step_resync(&mut members, id, &mut rng)),
        }
        let member = &mut members[id];
        if rng.u8(..20) == 0 {
            member.lose_power(&mut rng);
        }
        member.note_checkpoint();
        let (applied, block) = (member.node.status().applied, BLOCKS[rng.usize(..8)]);
        if let Ok(value) = member.node.read(block) {
            assert_eq!(value, log.value(applied.0, block), "seed {seed}");
        }
    }
    for Member { node, .. } in &mut members {
        node.apply(&log, log.last());
        let expected = BLOCKS.map(|block| Ok(log.value(log.last(), block)));
        assert_eq!(
            BLOCKS.map(|block| node.read(block)),
            expected,
            "seed {seed}"
        );
    }
    installs
}

#[test]
fn replicas_converge_and_never_return_other_contents() {
    let installs: usize = (0..40).map(run).sum();
    assert!(installs >= 10, "{installs}");
}
